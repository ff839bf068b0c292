//! Requests that go to every member at once: resets, dropped consumer groups, declarations, depths and listings.
//! [`administer`](super::administer) serves them at the other members.

use std::{
    future::poll_fn,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use queen_contracts::Feature;
use queen_fabric::members::Member;
use queen_ids::{GroupKey, QueueKey, TenantId};
use queen_runtime::timeout;
use queen_wire::peer::{Answer, Ask, Request};

use super::{convert, link::ConnectionLost, reports::REPORT_TIMEOUT};
use crate::{
    peers::Peers,
    shard::{
        error::{ApiError, Code},
        protocol::{self, Failed},
    },
};

/// The timeout for the answers of all members together.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

impl Peers {
    /// This node's id, if it is part of a cluster.
    pub(crate) fn node_id(&self) -> Option<&str> {
        self.node.cluster.as_ref().map(|cluster| &*cluster.me.server_id)
    }

    /// Fails unless every member could read a declaration that needs this feature. A common store has seen to that.
    pub(crate) async fn check_members_know(&self, tenant: TenantId, feature: Feature) -> Result<(), ApiError> {
        if !self.keeps_own_declarations() {
            return Ok(());
        }
        let failure = |(node, answer)| match answer {
            Ok(Answer::Declared { applied: true }) => None,
            Ok(_) => Some(Failed { node, why: ApiError::unsupported() }),
            Err(why) => Some(Failed { node, why }),
        };
        let answers = self.broadcast(tenant, Ask::Knows { feature: feature.name().to_owned() }).await;
        let failed = Vec::from_iter(answers.into_iter().filter_map(failure));
        let what =
            || format!("Nothing was declared, because every member has to know {}. Asking has failed", feature.name());
        if failed.is_empty() { Ok(()) } else { Err(partial_failure(&what(), &failed)) }
    }

    /// Sends a request to every other member. Returns the answer of each, in the order of their ids.
    pub(super) async fn broadcast(&self, tenant: TenantId, ask: Ask) -> Vec<(Arc<str>, Result<Answer, ApiError>)> {
        let members = self.mesh.members().clone();
        let Some(members) = members else { return Vec::new() };
        let request = &convert::request(tenant, ask);
        let others = members.members.iter().filter(|member| !members.is_me(member));
        join_all(others.map(|member| async move { (Arc::clone(&member.id), self.ask_one(member, request).await) }))
            .await
    }

    async fn ask_one(&self, member: &Member, request: &Request) -> Result<Answer, ApiError> {
        let mut sent = self.links.to(member).and_then(|link| link.ask(request)).map_err(|error| match error.code {
            Code::EphemeralForwardFailed => ApiError::forward_failed("The node cannot be reached"),
            _ => error,
        })?;
        let (link, until, mut answer) = (sent.link(), Instant::now() + ANSWER_TIMEOUT, None);
        let left = |until: Instant| until.saturating_duration_since(Instant::now());
        if matches!(request.ask, Ask::Depth { .. } | Ask::Queues { .. }) {
            // A long listing may take the whole timeout, but only at a member that shows signs of life.
            let hung_at = link.probe_for_view() + self.hung_after();
            answer = timeout(left(until.min(hung_at)), poll_fn(|cx| sent.poll(cx))).await;
            if answer.is_none() && link.is_hung_for(self.hung_after()) {
                return Err(ApiError::forward_failed("The node does not respond"));
            }
        }
        if answer.is_none() {
            answer = timeout(left(until), poll_fn(|cx| sent.poll(cx))).await;
        }
        match answer {
            Some(Ok(Answer::Refused(refusal))) => Err(convert::local_error(refusal)),
            Some(Ok(answer)) => Ok(answer),
            Some(Err(ConnectionLost)) => {
                Err(ApiError::forward_failed("The connection was lost before the node answered"))
            }
            None => {
                let seconds = ANSWER_TIMEOUT.as_secs();
                Err(ApiError::forward_failed(&format!("The node did not answer within {seconds} s")))
            }
        }
    }

    /// After how long a silence views give up on a member: a fifth of its TTL, and no less than a report may take.
    pub(super) fn hung_after(&self) -> Duration {
        let ttl_ms = self.node.cluster.as_ref().map_or(0, |cluster| cluster.member_ttl_ms);
        Duration::from_millis(ttl_ms / 5).max(REPORT_TIMEOUT)
    }
}

/// The outcome of dropping messages or a consumer group at every member.
pub(crate) struct DropOutcome {
    /// Whether any member had the queue or the group.
    pub(crate) existed: bool,
    /// The number of dropped messages.
    pub(crate) messages: u64,
    /// The members that failed.
    failed: Vec<Failed>,
}

impl DropOutcome {
    /// Returns an error if a member failed. The text is `done`, followed by "at node: error". So `done` tells what the
    /// other members did, for example "The group was dropped, but not".
    pub(crate) fn check(&self, done: &str) -> Result<(), ApiError> {
        if self.failed.is_empty() { Ok(()) } else { Err(partial_failure(done, &self.failed)) }
    }
}

impl Peers {
    /// Resets a queue at every member. Without a cluster, that is this node alone.
    pub(crate) async fn reset_everywhere(&self, key: &QueueKey) -> Result<DropOutcome, ApiError> {
        let theirs = Ask::Reset { queue: key.queue.clone() };
        self.drop_everywhere(key.tenant, protocol::Ask::Reset(Box::new(key.clone())), theirs).await
    }

    /// Drops a consumer group at every member.
    pub(crate) async fn drop_group_everywhere(&self, key: &GroupKey) -> Result<DropOutcome, ApiError> {
        let theirs = Ask::DropGroup { queue: key.queue.clone(), group: key.group.clone() };
        self.drop_everywhere(key.tenant, protocol::Ask::DropGroup(Box::new(key.clone())), theirs).await
    }

    /// Asks the shard of this node that owns the queue, and then every other member.
    async fn drop_everywhere(
        &self,
        tenant: TenantId,
        mine: protocol::Ask,
        theirs: Ask,
    ) -> Result<DropOutcome, ApiError> {
        let mut dropped = match self.ask_owner(mine)?.await.answer {
            protocol::Answer::Dropped { existed, messages } => DropOutcome { existed, messages, failed: Vec::new() },
            other => unreachable!("asked to drop something, got {other:?}"),
        };
        if self.node.cluster.is_none() {
            return Ok(dropped);
        }
        for (node, answer) in self.broadcast(tenant, theirs).await {
            match answer {
                Ok(Answer::Dropped { existed, messages }) => {
                    dropped.existed |= existed;
                    dropped.messages += messages;
                }
                Ok(_) => dropped.failed.push(Failed { node, why: ApiError::unsupported() }),
                Err(why) => dropped.failed.push(Failed { node, why }),
            }
        }
        Ok(dropped)
    }
}

/// The error of an operation that failed at some members. The text is `what`, followed by "at node: error" for each.
pub(super) fn partial_failure(what: &str, failed: &[Failed]) -> ApiError {
    let each: Vec<_> = failed.iter().map(|Failed { node, why }| format!("{node}: {}", why.message)).collect();
    ApiError::new(Code::EphemeralForwardFailed, format!("{what} at {}", each.join("; ")))
}
