//! Acks that a [home](queen_model::homes) may have stored before it fell silent. Their lease is gone then, so they are decided again
//! without it. That writes nothing: it only tells which messages are done.

use queen_model::request::{Ack, AckRefusal, AckStatus, AckSuccess, Acked};

use super::ack::AckDecision;

impl AckDecision {
    /// Whether it refuses all acks for their lease.
    pub(super) fn lacks_lease(&self) -> bool {
        let results = match self {
            Self::Refused(refusal) => return *refusal == AckRefusal::Lease,
            Self::Unchanged(results) => results,
            Self::Shared(acks) => &acks.results,
            Self::Pending | Self::Write(_) => return false,
        };
        results.iter().all(|(_, acked)| acked.result == Err(AckRefusal::Lease))
    }

    /// Turns the decision without a lease into one that changes nothing. A message that was to come again does so in any case.
    pub(super) fn into_confirmation(self, acks: &[Ack]) -> Self {
        let confirm = |(item, acked): (usize, Acked)| {
            let is_done = acked.result.map_or_else(|refusal| refusal == AckRefusal::Committed, |success| success.noop);
            let holds = is_done || matches!(acks[item].status, AckStatus::Failed | AckStatus::Retry);
            let result = holds.then(|| AckSuccess { noop: true, ..AckSuccess::default() }).ok_or(AckRefusal::Lease);
            (item, Acked { result, lease_released: holds })
        };
        match self {
            Self::Pending | Self::Refused(_) => self,
            Self::Unchanged(results) => Self::Unchanged(results.into_iter().map(confirm).collect()),
            Self::Write(write) => Self::Unchanged(write.results.into_iter().map(confirm).collect()),
            Self::Shared(mut shared) => {
                shared.results = shared.results.drain(..).map(confirm).collect();
                shared.drop_changes();
                Self::Shared(shared)
            }
        }
    }
}
