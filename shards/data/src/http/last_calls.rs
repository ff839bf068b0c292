//! The calls that are open when the node stops. It takes no new ones, and passes replies to these until its grace period is nearly
//! over. Meanwhile it accepts connections that bring replies.

use std::time::Duration;

use queen_ephemeral::{Millis, inbox::is_inbox};
use queen_ids::NoReplyReason;
use queen_runtime as rt;
use queen_wire::{
    body::{parse_exchange, parse_push},
    http::Request,
};

use super::Edge;
use crate::shard::error::ApiError;

/// What is left of the grace period for the errors of calls without a reply: this, or a tenth if that is less.
const RESPONSE_MS_MAX: Millis = 500;

const TICK: Duration = Duration::from_millis(5);

/// The last node looks for calls without a worker at once, and again after this time for those that were on a lane.
const SECOND_LOOK_MS: Millis = 50;

impl Edge {
    /// Answers the parked pops, and returns when all shards are done with their calls. No pop parks from now on (see `pop_here`).
    pub(crate) async fn finish_calls(&self, deadline_ms: Millis) {
        if self.node.cluster.is_some() {
            // Pops of other nodes continue at the next owners of their partitions. Those of this node's clients are
            // answered.
            self.release_parked_pops();
        }
        self.engine.borrow_mut().release_pops(self.engine_now_ms(), &mut &self.outlet);
        self.timeouts.wake_all();
        let end_ms = deadline_ms - RESPONSE_MS_MAX.min(self.node.config.shutdown_grace_ms / 10);
        let (mut has_calls, mut looks_ms) = (true, None);
        loop {
            // A call whose inbox is at another node has only its permit here.
            let is_waiting =
                self.engine.borrow().stats().inboxes > 0 || self.node.cluster.is_some() && self.parked.used() > 0;
            if has_calls && (!is_waiting || self.now_ms() >= end_ms) {
                has_calls = false;
                self.node.shard_has_finished_calls();
            }
            if !self.node.has_last_calls() || self.now_ms() >= end_ms {
                break;
            }
            let look_ms = looks_ms.unwrap_or(0);
            if self.is_last_node() && self.now_ms() >= look_ms {
                looks_ms = Some(if looks_ms.is_none() { self.now_ms() + SECOND_LOOK_MS } else { Millis::MAX });
                self.engine.borrow_mut().fail_undelivered_calls(NoReplyReason::BrokerStopped);
                self.timers.rearm(self);
            }
            rt::sleep(TICK).await;
            self.timeouts.wake_due(self.now_ms());
        }
        self.are_calls_over.set(true);
        self.outlet.set_release_error(Some(ApiError::no_reply(NoReplyReason::BrokerStopped)));
        self.engine.borrow_mut().release_inboxes(&mut &self.outlet);
        self.outlet.set_release_error(None);
        self.timers.rearm(self);
        self.timeouts.wake_all();
    }

    fn is_last_node(&self) -> bool {
        self.mesh.members().as_ref().is_none_or(|members| members.members.iter().all(|member| members.is_me(member)))
    }

    /// Whether a request on a connection that was made during the stop brings replies that somebody may wait for.
    pub(super) fn brings_last_replies(&self, request: &Request<'_>) -> bool {
        let (body, depth_max, spans) = (request.body, self.node.config.json_depth_max, &mut Vec::new());
        self.node.has_last_calls()
            && match request.path.strip_prefix("/api/v1/ephemeral/") {
                Some("push") => parse_push(body, depth_max, spans).is_ok_and(|push| is_inbox(&push.queue)),
                Some("exchange" | "serve") => parse_exchange(body, depth_max, spans).is_ok_and(|exchange| {
                    exchange.pushes.is_some_and(|all| !all.is_empty() && all.iter().all(|it| is_inbox(&it.push.queue)))
                }),
                _ => false,
            }
    }
}
