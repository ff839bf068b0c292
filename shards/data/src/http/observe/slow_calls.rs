//! Splits slow calls into the wait for a worker, the worker's time, and the way between brokers.
//!
//! Only the broker at which a call has waited knows for how long. It is asked afterwards, and only about the calls that
//! have made the list.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use queen_ids::{NoReplyReason, TenantId};
use queen_runtime as rt;
use queen_sla::CallEnd;
use queen_wire::json::write::{Value, member};

use crate::{
    http::{
        handler::{ApiError, Edge},
        members::Question,
    },
    peers::Owner,
    shard::{
        call_meters::slow::SlowCall,
        live::{
            LiveAsk,
            slow::{SlowCallRow, WaitQuestion},
        },
        protocol::{Answer, Ask, payload_of},
    },
};

/// Most calls that make the list lose their place within this time, and need no question.
const PAUSE: Duration = Duration::from_millis(100);

impl Question for WaitQuestion {
    const KIND: &str = "wait";
    type Report = Option<u64>;

    async fn answer(self, edge: &Rc<Edge>, _: TenantId) -> Result<Self::Report, ApiError> {
        let shard = edge.owner(TenantId(self.tenant), &self.queue, &self.partition);
        if shard == edge.id() {
            return Ok(edge.waited_here(&self));
        }
        Ok(payload_of!(Answer::Waited, edge.ask(shard, Ask::Live(Box::new(LiveAsk::Waited(self))))?.await.answer))
    }
}

impl Edge {
    /// Runs for as long as the shard does.
    pub(crate) async fn explain_slow_calls(self: Rc<Self>) {
        rt::name_task("slow calls");
        loop {
            self.outlet.calls().until_slow().await;
            rt::sleep(PAUSE).await;
            let calls = self.outlet.calls().slow().take_new();
            for (call, waited_us) in calls.iter().zip(join_all(calls.iter().map(|call| self.ask_wait_of(call))).await) {
                // A reset leaves no trace of its messages.
                let is_known = |&us: &u64| us > 0 || call.end != CallEnd::Failed(NoReplyReason::Dropped);
                if let Some(waited_us) = waited_us.filter(is_known) {
                    self.outlet.calls().slow().set_queued(call.id, Duration::from_micros(waited_us));
                }
            }
        }
    }

    async fn ask_wait_of(self: &Rc<Self>, call: &SlowCall) -> Option<u64> {
        let question = WaitQuestion {
            tenant: call.tenant.0,
            queue: call.queue.to_string(),
            partition: call.partition.to_string(),
            call: call.id,
            age_us: (call.ended.elapsed() + call.took).as_micros() as u64,
        };
        let owner = self.owner_of(call.tenant, &call.queue, &call.partition);
        // A call that was not sent to another broker has waited here, unless its partition has moved.
        if (matches!(owner, Owner::Local) || call.way.is_zero())
            && let Ok(Some(waited_us)) = question.clone().answer(self, call.tenant).await
        {
            return Some(waited_us);
        }
        let Owner::Remote(owner) = owner else { return None };
        self.ask_member(&owner.id, &question).await.ok()?
    }

    pub(super) fn waited_here(&self, question: &WaitQuestion) -> Option<u64> {
        let mut engine = self.engine.borrow_mut();
        engine.set_time_us(self.clock.engine_micros(Instant::now()));
        let place = (TenantId(question.tenant), &*question.queue, &*question.partition);
        engine.waited_us(place, question.call, question.age_us)
    }
}

pub(super) fn append_call(out: &mut Vec<u8>, row: &SlowCallRow, shows_names: bool) {
    member(out, "atMs").number(row.at_ms);
    member(out, "tenant").or_null(row.tenant.as_deref().filter(|_| shows_names), Value::text);
    member(out, "queue").or_null(shows_names.then_some(&*row.queue), Value::text);
    member(out, "outcome").text(&row.outcome);
    member(out, "totalUs").number(row.total_us);
    member(out, "partsUs").or_null(row.queued_us, |value, queued_us| {
        let peer_us = row.way_us.min(row.total_us);
        let queue_us = queued_us.min(row.total_us - peer_us);
        value.object(|out| {
            member(out, "queue").number(queue_us);
            member(out, "worker").number(row.total_us - peer_us - queue_us);
            member(out, "peer").number(peer_us);
        });
    });
}
