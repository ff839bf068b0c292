//! The checks of rights that several durable routes share. A handler checks what its request names. What only the log or
//! the store knows is checked there, by the request's [`Clearance`].

use std::rc::Rc;

use queen_auth::{Access, Operation, Principal, Resource, Rights};
use queen_contracts::{queries::Query, store::StoreAsk};
use queen_coop as coop;
use queen_ids::TenantId;
use queen_model::{
    clearance::Clearance,
    id::PartitionId,
    kafka::facade_keys::{self, KeyUse},
    key::{Change, KeyName, KeyOp},
    permit::{self, PermitChange},
    request::{AckRequest, Answer, Failure, PushPart, Request},
    timer::TimerOp,
    transaction::TransactionRequest,
};
use queen_runtime as rt;

use crate::{
    http::handler::{ApiError, Call, Edge, Guard, HandlerResult, Reply, Right},
    shard::protocol::payload_of,
};

/// Spends for one verdict, and may pause.
pub(super) fn spend_verdict() {
    coop::pausable(|| coop::spend_bytes(coop::UNIT_BYTES / 4));
}

/// The caller, for an error that names more than the request has.
pub(super) enum Viewer {
    User(Principal),
    /// Without users: whether its role lets it read.
    Role(bool),
}

impl Viewer {
    pub(super) fn of(call: &Call<'_>) -> Self {
        let may_read = || call.identity.as_ref().is_none_or(|identity| identity.roles.allow(Access::Read));
        call.guard.principal().map_or_else(|| Self::Role(may_read()), |principal| Self::User(principal.clone()))
    }

    fn may_see_group(&self, group: &str) -> bool {
        match self {
            Self::User(principal) => principal.allows(Access::Read, Operation::Describe, Resource::Group(group)),
            Self::Role(may_read) => *may_read,
        }
    }
}

/// Takes the groups out of a failure that the caller may not see, and all if the caller is unknown.
pub(super) fn hide_groups(failure: &mut Failure, viewer: Option<&Viewer>) {
    if let Failure::QueueFull(full) = failure {
        full.slowest.take_if(|group| viewer.is_none_or(|viewer| !viewer.may_see_group(group)));
    }
}

impl Guard {
    /// What the caller may do now.
    pub(super) fn clearance(&self) -> Clearance {
        self.rights().map(|rights| Clearance::new(rights, self.access())).unwrap_or_default()
    }

    /// The filter for a list that needs `operation` on each queue. A request for one queue is refused rather than filtered.
    /// Callers from whom nothing is hidden need no filter, and so share their reads.
    pub(super) fn list_filter(&self, operation: Operation, queue: Option<&str>) -> Result<Clearance, ApiError> {
        self.checklist.tick(Right::Filter(operation));
        if let Some(queue) = queue {
            return self.check(operation, Resource::Topic(queue)).map(|()| Clearance::default());
        }
        Ok(if self.allows_on_all_queues(operation) { Clearance::default() } else { self.clearance() })
    }

    /// Whether the caller may do this with every queue. It may pause.
    pub(super) fn allows_on_all_queues(&self, operation: Operation) -> bool {
        let clearance = self.clearance();
        coop::pausable(|| clearance.allows_on_all_queues(operation))
    }

    /// Checks an operation on each of these queues.
    pub(super) fn check_queues<'q>(
        &self,
        operation: Operation,
        queues: impl IntoIterator<Item = &'q str>,
    ) -> Result<(), ApiError> {
        if self.principal().is_none() {
            return Ok(());
        }
        for queue in queues {
            spend_verdict();
            self.check(operation, Resource::Topic(queue))?;
        }
        self.checklist.tick(Right::Queue(operation));
        Ok(())
    }

    /// Checks that the caller may write the queues of these parts, and marks those that it may not create.
    pub(super) fn check_pushes(&self, parts: &mut [PushPart]) -> Result<(), ApiError> {
        let Some(principal) = self.principal() else { return Ok(()) };
        for of_queue in parts.chunk_by_mut(|one, next| one.queue == next.queue) {
            let PushPart { queue, queue_id, .. } = &of_queue[0];
            self.check(Operation::Write, Resource::Topic(queue))?;
            let must_exist = queue_id.is_none() && !principal.may_create(self.access(), queue);
            of_queue.iter_mut().for_each(|part| part.must_exist = must_exist);
            spend_verdict();
        }
        Ok(())
    }

    /// Checks the group of acks, and leaves their queues to the log.
    pub(super) fn check_acks(&self, request: &mut AckRequest) -> Result<(), ApiError> {
        request.clearance = self.clearance();
        self.check(Operation::Read, Resource::Group(&request.group))
    }

    /// Checks all that a transaction names, and leaves the rest to the log.
    pub(super) fn check_transaction(&self, request: &mut TransactionRequest) -> Result<(), ApiError> {
        if let Some(rights) = self.rights() {
            self.check_pushes(&mut request.pushes)?;
            request.acks.iter_mut().inspect(|_| spend_verdict()).try_for_each(|acks| self.check_acks(acks))?;
            request.keys.iter().try_for_each(|op| self.check_key_op(&rights, op))?;
            let timers = || request.timers.ops.iter();
            self.check_queues(Operation::Write, timers().map(|op| &*op.name().queue))?;
            let cancels = timers().filter(|op| matches!(op, TimerOp::Cancel(_)));
            self.check_queues(Operation::Read, cancels.map(|op| &*op.name().queue))?;
            request.clearance = Clearance::new(rights, self.access());
        }
        self.checklist.tick(Right::Items);
        Ok(())
    }

    fn check_key_op(&self, rights: &Rights, op: &KeyOp) -> Result<(), ApiError> {
        let check = |name: &KeyName, key_use| self.check_key(rights, &name.namespace, &name.key, key_use);
        match op {
            KeyOp::Get(name) => check(name, KeyUse::Read),
            KeyOp::GetMany { namespace, keys } => {
                keys.iter().try_for_each(|key| self.check_key(rights, namespace, key, KeyUse::Read))
            }
            KeyOp::GetPrefix(_) => Ok(()),
            KeyOp::Write { name, change, .. } => match change {
                Change::Check { .. } | Change::CheckAmong { .. } => check(name, KeyUse::Read),
                Change::Put { value, .. } => check(name, KeyUse::Put(value)),
                Change::Delete { .. } => check(name, KeyUse::Delete),
                // It may take any slot, and is told who holds the others.
                Change::Permit(PermitChange::Acquire { lock, limit, .. }) => {
                    (0..*limit).try_for_each(|slot| check(&permit::slot_key(lock, slot), KeyUse::Put(b"")))
                }
                Change::Increment { .. } | Change::Permit(_) => check(name, KeyUse::Put(b"")),
            },
        }
    }

    /// A write needs Read too, because its result has the key's value.
    fn check_key(&self, rights: &Rights, namespace: &str, key: &str, key_use: KeyUse<'_>) -> Result<(), ApiError> {
        spend_verdict();
        let (resource, is_write) = (Resource::Key(namespace, key), !matches!(key_use, KeyUse::Read));
        if let Some(verdict) = facade_keys::authorize(rights, self.access(), namespace, key, key_use) {
            return Ok(verdict?);
        }
        if is_write {
            self.check(Operation::Write, resource)?;
        }
        self.check(Operation::Read, resource)
    }
}

impl Edge {
    /// Checks operations on the queue of a partition. The refusal is the same whether or not the partition exists, so one that is
    /// gone needs them on all queues.
    pub(super) async fn check_partition(
        &self,
        guard: &Guard,
        tenant: TenantId,
        partition: PartitionId,
        operations: &[Operation],
    ) -> Result<(), ApiError> {
        let clearance = guard.clearance();
        let row = match clearance.is_limited() {
            true => payload_of!(Answer::Queue, self.ask_log(Request::QueueOfPartition(tenant, partition)).await?),
            false => None,
        };
        for &operation in operations {
            let is_allowed = match &row {
                Some(row) => clearance.allows(operation, Resource::Topic(&row.name)),
                None => clearance.allows_on_all_queues(operation),
            };
            if !is_allowed {
                let what = format_args!("the Topic of partition {partition}");
                return Err(ApiError::failed(&Failure::needs(operation, what)));
            }
            guard.checklist.tick(Right::Partition(operation));
        }
        Ok(())
    }

    /// Serves a read that needs Read on the queue of a partition. The response is the error of `check`, or else an object whose
    /// members `append` writes.
    pub(super) fn serve_of_partition<Q: Query<Class: Into<StoreAsk>, Output: Sync> + 'static>(
        self: &Rc<Self>,
        call: &Call<'_>,
        partition: PartitionId,
        read: Q,
        check: fn(&Q::Output) -> Result<(), ApiError>,
        append: impl FnOnce(&mut Vec<u8>, &Q::Output) + Send + 'static,
    ) -> HandlerResult {
        if call.guard.allows_on_all_queues(Operation::Read) {
            call.guard.checklist.tick(Right::Partition(Operation::Read));
            return self.serve_read(call, read, move |output, frame, out| match check(output) {
                Ok(()) => out.object(frame, 200, |body| append(body, output)),
                Err(error) => out.reply(frame, &error.into()),
            });
        }
        let (edge, tenant, guard) = (Rc::clone(self), call.tenant, call.guard.clone());
        Ok(call.respond_with(async move {
            edge.check_partition(&guard, tenant, partition, &[Operation::Read]).await?;
            let (output, _room) =
                edge.store.query_with_room(read).await.map_err(|failure| ApiError::failed(&failure))?;
            check(&output)?;
            // Its size is not known before it is written.
            Ok(rt::sliced(2 * coop::BUDGET_UNITS, || Reply::object(200, |body| append(body, &output))).await)
        }))
    }
}
