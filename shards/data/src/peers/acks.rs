//! Routes the acks of one call, whose partitions may be on several nodes.
//!
//! If the owner of an id cannot be reached, the outcome of that id is `unavailable`, and the other acks are applied all
//! the same. The client then sends the id again. The second ack is applied unless the first one was.

use std::{
    rc::Rc,
    task::{Context, Poll},
};

use queen_ephemeral::{AckOutcome, Millis, id::MessageId};
use queen_ids::QueueKey;

use super::{Owner, convert, request::RoutedRequest};
use crate::{
    peers::Peers,
    shard::{
        error::Code,
        pending::{Operation, Outcome, Pending},
        protocol::{AckAsk, AckResults, Ask},
    },
};

/// The owners of the partitions that the acks of a call are for.
pub(crate) enum AckOwner {
    /// This node owns all of them.
    Local,
    /// This node is starting and does not know yet. The acks are deferred.
    Pending,
    /// Other nodes own some or all of them: the owner for each ack.
    Remote(Vec<Owner>),
}

/// The acks of one call, split by the nodes that own their partitions.
struct SplitAcks {
    /// All ids of the call, in its order.
    ids: Vec<String>,
    parts: Vec<Part>,
}

/// The acks for one node.
struct Part {
    /// Their indexes in the call.
    indexes: Vec<usize>,
    operation: Operation,
    outcome: Option<Outcome>,
}

impl Peers {
    /// Finds the owners of the partitions of a call's acks. An id that names no partition is invalid, so any node can
    /// answer it, and this one does.
    pub(crate) fn owner_of_acks(&self, ask: &AckAsk) -> AckOwner {
        if self.node.cluster.is_none() {
            return AckOwner::Local;
        }
        let owners: Vec<_> = ask.acks.iter().map(|(id, _)| self.owner_of_ack(&ask.key, id)).collect();
        if owners.contains(&Owner::Pending) {
            AckOwner::Pending
        } else if owners.iter().all(|owner| *owner == Owner::Local) {
            AckOwner::Local
        } else {
            AckOwner::Remote(owners)
        }
    }

    fn owner_of_ack(&self, key: &QueueKey, id: &str) -> Owner {
        let Some(id) = MessageId::parse(id) else { return Owner::Local };
        match self.owner_of(key.tenant, &key.queue, id.partition) {
            // The partition may still be handed over to this node, but an ack does not depend on that. It applies to a
            // lease of this incarnation, or it is stale.
            Owner::Pending if !self.is_starting() => Owner::Local,
            owner => owner,
        }
    }

    /// Applies acks in this shard. A partition may have moved since they were routed, and its leases have ended with that.
    pub(crate) fn ack_owned(&self, now_ms: Millis, ask: AckAsk) -> AckResults {
        let mut results = self.ack_here(now_ms, &ask.key, ask.group.as_deref(), ask.acks);
        mark_stale(&mut results, |id| self.node.cluster.is_some() && self.owner_of_ack(&ask.key, id) != Owner::Local);
        results
    }

    /// The first partition for which a call's acks are deferred.
    pub(super) fn pending_partition<'a>(&self, ask: &'a AckAsk) -> Option<&'a str> {
        let mut ids = ask.acks.iter().map(|(id, _)| &**id);
        let pending = ids.find(|id| self.owner_of_ack(&ask.key, id) == Owner::Pending)?;
        MessageId::parse(pending).map(|id| id.partition)
    }

    /// Sends each ack to its owner.
    pub(super) fn split_acks(self: &Rc<Self>, ask: AckAsk, owners: &[Owner]) -> Operation {
        let AckAsk { key, group, acks } = ask;
        let ids = acks.iter().map(|(id, _)| id.clone()).collect();
        let mut grouped: Vec<(&Owner, Vec<usize>, AckAsk)> = Vec::new();
        for (index, (ack, owner)) in acks.into_iter().zip(owners).enumerate() {
            let at = grouped.iter().position(|(other, ..)| *other == owner).unwrap_or_else(|| {
                grouped.push((owner, Vec::new(), AckAsk { key: key.clone(), group: group.clone(), acks: Vec::new() }));
                grouped.len() - 1
            });
            grouped[at].1.push(index);
            grouped[at].2.acks.push(ack);
        }
        let parts = grouped.into_iter().map(|(owner, indexes, part)| {
            let started = match owner {
                Owner::Remote(_) => RoutedRequest::start(self, part.key.tenant, convert::peer_ack(part), None),
                Owner::Local | Owner::Pending => self.ask_owner(Ask::Ack(Box::new(part))).map(Operation::Asked),
            };
            let operation = started.unwrap_or_else(|error| Operation::Ended(Some(Outcome::Refused(error))));
            Part { indexes, operation, outcome: None }
        });
        Operation::Remote(Box::new(SplitAcks { ids, parts: parts.collect() }))
    }
}

impl Pending for SplitAcks {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        for part in self.parts.iter_mut().filter(|part| part.outcome.is_none()) {
            if let Poll::Ready(outcome) = part.operation.poll(cx) {
                part.outcome = Some(outcome);
            }
        }
        if self.parts.iter().any(|part| part.outcome.is_none()) {
            return Poll::Pending;
        }
        Poll::Ready(self.gather())
    }
}

impl SplitAcks {
    /// Merges the results in the order of the call. If a node was reached and refused its acks, the whole call is
    /// refused.
    fn gather(&mut self) -> Outcome {
        let mut results: Vec<_> = std::mem::take(&mut self.ids).into_iter().map(|id| (id, None)).collect();
        for part in &mut self.parts {
            match part.outcome.take() {
                Some(Outcome::Acked(acked)) => {
                    for (&index, (_, outcome)) in part.indexes.iter().zip(acked) {
                        results[index].1 = outcome;
                    }
                }
                Some(Outcome::Refused(error)) if is_unreached(error.code) => {}
                Some(refused @ Outcome::Refused(_)) => return refused,
                _ => unreachable!("acks have results or are refused"),
            }
        }
        Outcome::Acked(results)
    }
}

/// Whether the error means that the owner was not reached, or not in time.
fn is_unreached(code: Code) -> bool {
    matches!(code, Code::EphemeralForwardFailed | Code::OwnerMoved | Code::Overloaded)
}

/// The engine does not know the messages of a partition that has moved, but their new owner delivers them again.
fn mark_stale(results: &mut AckResults, has_moved: impl Fn(&str) -> bool) {
    for (id, outcome) in results {
        if *outcome == Some(AckOutcome::Unknown) && has_moved(id) {
            *outcome = Some(AckOutcome::Stale);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        AckOutcome::{Acked, Stale, Unknown},
        mark_stale,
    };

    #[test]
    fn an_ack_that_crosses_a_handover_is_stale_unless_it_was_applied_before() {
        for (id, of_engine, expected) in
            [("moved", Unknown, Stale), ("moved", Acked, Acked), ("here", Unknown, Unknown)]
        {
            let mut results = vec![(id.to_owned(), Some(of_engine))];
            mark_stale(&mut results, |id| id == "moved");
            assert_eq!(results[0].1, Some(expected));
        }
    }
}
