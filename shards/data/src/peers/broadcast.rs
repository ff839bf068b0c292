//! Requests that go to every member at once: resets, dropped consumer groups, declarations, depths and listings.
//! [`administer`](super::administer) serves them at the other members.

use std::{
    future::poll_fn,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_contracts::Feature;
use queen_ids::{GroupKey, QueueKey, TenantId};
use queen_runtime::timeout;
use queen_wire::peer::{Answer, Ask};

use super::{convert, link::ConnectionLost};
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
        let others: Vec<_> = members.members.iter().filter(|member| !members.is_me(member)).collect();
        let request = convert::request(tenant, ask);
        let sent: Vec<_> =
            others.iter().map(|member| self.links.to(member).and_then(|link| link.ask(&request))).collect();
        let until = Instant::now() + ANSWER_TIMEOUT;
        let mut answers = Vec::with_capacity(sent.len());
        for (member, sent) in others.into_iter().zip(sent) {
            let answer = match sent {
                Err(error) if error.code == Code::EphemeralForwardFailed => {
                    Err(ApiError::forward_failed("The node cannot be reached"))
                }
                Err(error) => Err(error),
                Ok(mut sent) => {
                    let left = until.saturating_duration_since(Instant::now());
                    match timeout(left, poll_fn(|cx| sent.poll(cx))).await {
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
            };
            answers.push((Arc::clone(&member.id), answer));
        }
        answers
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
