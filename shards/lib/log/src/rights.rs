//! Checks the rights that depend on rows: on the queue behind an id, and to create a queue that is missing. These are rows that
//! the operation needs anyway, and all of it is checked before any of it is written.
//!
//! Each check returns `None` if the operation may go on.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    clearance::{Clearance, Operation, Resource},
    id::PartitionId,
    request::{Failure, PushPart},
};

use crate::{Core, Feature, OpKey, QueueSlot, Resolution, StepResult, meter::tick, ops::AckOp};

/// The queues that pushes may not create.
pub(crate) fn required_queues(parts: &[PushPart]) -> impl Iterator<Item = &Arc<str>> {
    parts.iter().filter(|part| part.must_exist).map(|part| &part.queue)
}

impl<F: Feature> Core<F> {
    /// Checks that these queues exist.
    pub(crate) fn require_queues<'n>(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        names: impl Iterator<Item = &'n Arc<str>>,
    ) -> Option<StepResult> {
        let mut step = None;
        for name in names {
            tick();
            match self.resolve_queue(key, tenant, name, false) {
                Resolution::Found(_) => {}
                Resolution::Pending => step = Some(StepResult::Pending),
                Resolution::Absent => return Some(Failure::needs_create(name).into()),
            }
        }
        step
    }

    /// Checks that the client may read the queues of its acks. Those for unknown partitions are refused later, as anybody's are.
    pub(crate) fn check_acked_queues(&mut self, key: OpKey, ack: &mut AckOp) -> Option<StepResult> {
        let (mut unchecked, mut is_pending) = (ack.unchecked, false);
        for group in ack.groups[..ack.unchecked].iter().rev() {
            match self.may_read_partition(key, ack.request.tenant, group.partition, &ack.request.clearance) {
                Some(true) => unchecked -= usize::from(!is_pending),
                Some(false) => {
                    let what = format_args!("the Topic of partition {}", group.partition);
                    return Some(Failure::needs(Operation::Read, what).into());
                }
                None => is_pending = true,
            }
        }
        ack.unchecked = unchecked;
        is_pending.then_some(StepResult::Pending)
    }

    /// Checks that the client may read the groups and the queues of the cursors that have a lease.
    pub(crate) fn check_leased<'c>(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        cursors: impl Iterator<Item = (PartitionId, &'c str)>,
        clearance: &Clearance,
    ) -> Option<StepResult> {
        let mut step = None;
        for (partition, group) in cursors {
            match self.may_read_partition(key, tenant, partition, clearance) {
                Some(true) if clearance.allows(Operation::Read, Resource::Group(group)) => {}
                Some(true) => return Some(Failure::needs(Operation::Read, "the Group of the lease").into()),
                Some(false) => return Some(Failure::needs(Operation::Read, "the Topic of the lease").into()),
                None => step = Some(StepResult::Pending),
            }
        }
        step
    }

    /// `None` while the partition is being read. Nothing forbids one that the tenant does not have.
    fn may_read_partition(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        id: PartitionId,
        clearance: &Clearance,
    ) -> Option<bool> {
        tick();
        match self.resolve_queue_of(key, tenant, id) {
            Resolution::Found(queue) => Some(self.may_read(queue, clearance)),
            Resolution::Absent => Some(true),
            Resolution::Pending => None,
        }
    }

    pub(crate) fn may_read(&self, queue: QueueSlot, clearance: &Clearance) -> bool {
        clearance.allows(Operation::Read, Resource::Topic(&self.cache[queue].row.name))
    }
}
