//! Operations on the queues that this shard owns. Each is one synchronous call on the engine.
//!
//! The HTTP layer calls them for clients of this shard, the pump for other shards. Before a call that may need memory
//! or another queue, the shard draws on the node's budgets. After a call, the timer of the engine is armed again.

use std::cell::RefMut;

use queen_cluster::DEFAULT_PARTITION;
use queen_coop as coop;
use queen_ephemeral::{
    AckStatus, Claim, DepthScan, Engine, GroupDrain, InboxAddress, Millis, Policy, Pop, Popped as Outcome, PushError,
    QueueRow, Request, SharedPayloads, Sink, WaiterId,
    inbox::{self, GeneratedName},
};
use queen_ids::{GroupKey, NoReplyReason, QueueKey, TenantId};
use queen_runtime as rt;
use queen_wire::peer::{DepthShare, Purpose, QueueLimits, QueueShare};

use crate::shard::{
    Shard,
    error::ApiError,
    held_pushes::Pushed,
    outlet::{ImmediateDelivery, OwnedReply},
    protocol::{AckResults, Answer, CallMessage, DepthAsk, Piece, PushAsk, ScanAsk, SharedPush},
    reply::Messages,
    waiters::{IMMEDIATE, WaitResult, WaiterPosition},
};

/// The memory that a push may need besides its messages: for a new queue, a partition and their names.
pub(super) const PUSH_RECORDS_BYTES: u64 = 1024;

/// The memory per message besides its payload, as it counts towards `QUEEN_EPHEMERAL_MAX_BYTES`.
const MESSAGE_RECORD_BYTES: u64 = 48;

/// The same for a call with a generated inbox, at most.
const CALL_RECORD_BYTES: u64 = MESSAGE_RECORD_BYTES + 96;

/// How many queue slots one piece of the listing reads.
const SCAN_SLOTS: u32 = coop::BUDGET_UNITS as u32;

impl Shard {
    pub(crate) fn push_here<'p>(
        &self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        partition: &str,
        payloads: impl ExactSizeIterator<Item = &'p [u8]> + Clone,
    ) -> Result<Pushed, ApiError> {
        let messages = payloads.len();
        if inbox::is_inbox(queue) {
            self.push_reply_here(now_ms, tenant, queue, payloads, &mut &self.outlet);
            return Ok(Pushed::Now(messages as u32));
        }
        self.make_room_for(tenant, queue, payloads.clone());
        let push = |()| self.engine_now().push(now_ms, tenant, queue, partition, payloads.clone(), &mut &self.outlet);
        let pushed = self.held_pushes.check_order(tenant, queue).and_then(push);
        self.pushed(pushed.map(|()| messages), tenant, queue, partition, || SharedPayloads::copy(payloads))
    }

    /// The same for a large push, which must not be for an inbox.
    pub(crate) fn push_shared_here(&self, push: SharedPush) -> Result<Pushed, ApiError> {
        let (QueueKey { tenant, queue }, messages) = (&push.key, push.payloads.payloads().len());
        let pushed = self.held_pushes.check_order(*tenant, queue).and_then(|()| self.append_shared(&push, false));
        self.pushed(pushed.map(|()| messages), *tenant, queue, &push.partition, || Some(push.payloads))
    }

    pub(super) fn append_shared(&self, push: &SharedPush, is_overdue: bool) -> Result<(), PushError> {
        let (SharedPush { key, partition, payloads }, now_ms) = (push, self.engine_now_ms());
        self.make_room_for(key.tenant, &key.queue, payloads.payloads());
        let append = if is_overdue { Engine::push_overdue } else { Engine::push_shared };
        append(&mut self.engine_now(), now_ms, key.tenant, &key.queue, partition, payloads, &mut &self.outlet)
    }

    /// The same for one large message, request or reply, which keeps its buffer.
    pub(crate) fn push_large_here(&self, mut push: PushAsk) -> Result<Pushed, ApiError> {
        if inbox::is_inbox(&push.key.queue) {
            return Ok(self.push_owned_reply(push));
        }
        let payloads = SharedPayloads::of_one(std::mem::take(&mut push.bytes), push.request());
        let payloads = payloads.ok_or_else(|| ApiError::push(PushError::MessageTooLarge, &push.key.queue))?;
        self.push_shared_here(SharedPush { key: push.key, partition: push.partition, payloads })
    }

    /// Ends a call with the first message of a push, which may be a worker's error.
    pub(crate) fn push_owned_reply(&self, PushAsk { key, mut bytes, ends, purpose, .. }: PushAsk) -> Pushed {
        bytes.truncate(ends.first().copied().unwrap_or(0));
        let result = match purpose {
            Purpose::WorkerError => {
                WaitResult::Refused(ApiError::of_worker(String::from_utf8(bytes).unwrap_or_else(|_| "null".into())))
            }
            Purpose::Failure(reason, _) => WaitResult::Refused(ApiError::no_reply(reason)),
            _ => WaitResult::Replied(bytes),
        };
        let (payloads, sink) = (ends.iter().map(|_| &[][..]), &mut OwnedReply(&self.outlet, Some(result)));
        self.push_reply_here(self.engine_now_ms(), key.tenant, &key.queue, payloads, sink);
        Pushed::Now(ends.len() as u32)
    }

    /// Ends a call because the owner of its queue says so, unless its inbox is another's by now.
    pub(crate) fn fail_call_here(&self, inbox: &QueueKey, call: u64, reason: NoReplyReason) {
        let mut engine = self.engine.borrow_mut();
        let open = engine.open_inbox_at(inbox.tenant, self.address_of_inbox(&inbox.queue));
        let Some(open) = open.filter(|&open| engine.call_of(open) == call) else { return };
        if reason == NoReplyReason::BrokerStopped {
            engine.withdraw_request(self.engine_now_ms(), open);
        }
        let waiter = engine.close_inbox(open).expect("it is open");
        drop(engine);
        self.outlet.give(waiter, WaitResult::Refused(ApiError::no_reply(reason)));
        self.timers.rearm(self);
    }

    /// Whether an inbox is open on this shard.
    pub(crate) fn has_inbox(&self, tenant: TenantId, name: &str) -> bool {
        self.engine.borrow().open_inbox_at(tenant, self.address_of_inbox(name)).is_some()
    }

    fn make_room_for<'p>(&self, tenant: TenantId, queue: &str, payloads: impl ExactSizeIterator<Item = &'p [u8]>) {
        let records_bytes = payloads.len() as u64 * MESSAGE_RECORD_BYTES + PUSH_RECORDS_BYTES;
        let bytes: u64 = payloads.map(|payload| payload.len() as u64).sum();
        self.make_room(tenant, queue, bytes, bytes + records_bytes);
    }

    /// Pushes one message with the name of the inbox for its reply.
    pub(crate) fn push_request_here(
        &self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        partition: &str,
        payload: &[u8],
        request: Request<'_>,
    ) -> Result<Pushed, ApiError> {
        let bytes = payload.len() as u64;
        self.make_room(
            tenant,
            queue,
            bytes,
            bytes + request.0.len() as u64 + MESSAGE_RECORD_BYTES + PUSH_RECORDS_BYTES,
        );
        let push =
            |()| self.engine_now().push_request(now_ms, tenant, queue, partition, payload, request, &mut &self.outlet);
        let pushed = self.held_pushes.check_order(tenant, queue).and_then(push);
        let copy = || SharedPayloads::of_one(payload.to_vec(), Some(request));
        self.pushed(pushed.map(|()| 1), tenant, queue, partition, copy)
    }

    /// The engine with its clock set to the microsecond, for calls that push messages or deliver them.
    pub(super) fn engine_now(&self) -> RefMut<'_, Engine> {
        let mut engine = self.engine.borrow_mut();
        engine.set_time_us(self.clock.engine_micros(rt::poll_started()));
        engine
    }

    /// Ends a push of this many messages, or holds its `payloads`.
    fn pushed(
        &self,
        pushed: Result<usize, PushError>,
        tenant: TenantId,
        queue: &str,
        partition: &str,
        payloads: impl FnOnce() -> Option<SharedPayloads>,
    ) -> Result<Pushed, ApiError> {
        self.timers.rearm(self);
        match pushed {
            Ok(messages) => Ok(Pushed::Now(messages as u32)),
            Err(PushError::PopsUnderWay) => self.hold_push(tenant, queue, partition, coop::unpaused(payloads)),
            Err(error) => Err(self.push_refusal(error, tenant, queue)),
        }
    }

    pub(super) fn push_refusal(&self, error: PushError, tenant: TenantId, queue: &str) -> ApiError {
        match error {
            PushError::QueueFull => ApiError::queue_full(queue, self.engine.borrow().slowest_group(tenant, queue)),
            _ => self.retryable_while_counting(tenant, ApiError::push(error, queue)),
        }
    }

    /// Delivers a reply to the requester that waits at the inbox. A reply is never refused and never stored.
    fn push_reply_here<'p>(
        &self,
        now_ms: Millis,
        tenant: TenantId,
        name: &str,
        payloads: impl ExactSizeIterator<Item = &'p [u8]>,
        sink: &mut impl Sink,
    ) {
        self.engine.borrow_mut().push_reply(now_ms, tenant, self.address_of_inbox(name), payloads, sink);
    }

    /// The queue whose readers may reply to an inbox of this shard. `None` if it is not open, or if anybody may.
    pub(crate) fn queue_of_inbox(&self, tenant: TenantId, name: &str) -> Option<String> {
        self.engine.borrow().queue_of_inbox(tenant, self.address_of_inbox(name)).map(Into::into)
    }

    fn address_of_inbox<'n>(&self, name: &'n str) -> InboxAddress<'n> {
        match GeneratedName::parse(name) {
            Some(generated) if generated.epoch == self.node.boot_epoch && generated.shard == self.id() => {
                InboxAddress::GeneratedName(generated.inbox)
            }
            // This includes generated names of an earlier boot. No inbox has such a name, so the reply is late.
            _ => InboxAddress::Chosen(name),
        }
    }

    /// Pops for `waiter`. While the node stops, no pop is parked.
    pub(crate) fn pop_here(&self, now_ms: Millis, mut pop: Pop<'_>, waiter: WaiterId) -> Result<Outcome, ApiError> {
        // The shard that asks may not know yet that ephemeral queues are disabled. Here all waiters are released
        // already, and a pop that parks now would stay.
        if !self.grants.is_ephemeral_enabled() {
            return Err(ApiError::ephemeral_disabled());
        }
        if self.node.is_stopping() {
            pop.wait_ms = 0;
        }
        self.make_room(pop.tenant, pop.queue, 0, PUSH_RECORDS_BYTES);
        let popped = self.engine_now().pop(now_ms, &pop, waiter, &mut &self.outlet);
        self.timers.rearm(self);
        popped.map_err(|error| self.retryable_while_counting(pop.tenant, ApiError::pop(error, pop.queue)))
    }

    /// [Passes](Engine::pass_calls) the first of these calls to a pop. Returns their messages, if there are any.
    pub(crate) fn pass_calls_here<'c>(
        &self,
        pop: &Pop<'_>,
        calls: impl Iterator<Item = &'c CallMessage> + Clone,
    ) -> Option<Messages> {
        let (count, bytes) =
            calls.clone().fold((0, 0), |(count, bytes), call| (count + 1, bytes + call.payload_bytes as u64));
        self.make_room(pop.tenant, pop.queue, bytes, bytes + count * CALL_RECORD_BYTES + PUSH_RECORDS_BYTES);
        let (now, now_ms) = (rt::poll_started(), self.engine_now_ms());
        let calls = calls.map(|call| call.at(now));
        let passed =
            self.engine_now().pass_calls(now_ms, (pop, IMMEDIATE), DEFAULT_PARTITION, calls, &mut &self.outlet);
        self.timers.rearm(self);
        let ImmediateDelivery { messages, large, .. } = (passed > 0).then(|| self.outlet.immediate().take())?;
        let messages =
            large.map_or_else(|| Messages::charged(messages, &self.node.unsent), |popped| popped.messages)?;
        Some(messages.counted(passed))
    }

    /// Removes a waiter whose client has disconnected.
    pub(crate) fn cancel_here(&self, place: WaiterPosition) {
        match place {
            WaiterPosition::Parked(park) => {
                let now_ms = self.engine_now_ms();
                self.engine.borrow_mut().cancel(now_ms, park);
                // If the window of this pop held others back, the engine serves them at its next `advance`.
                self.timers.rearm(self);
            }
            WaiterPosition::Inbox(inbox) => {
                self.engine.borrow_mut().withdraw_request(self.engine_now_ms(), inbox);
                let waiter = self.engine.borrow_mut().close_inbox(inbox);
                if let Some(waiter) = waiter {
                    self.outlet.calls().end(waiter, || queen_sla::CallEnd::Failed(NoReplyReason::Cancelled));
                }
                self.timers.rearm(self);
            }
        }
    }

    pub(crate) fn confirm_here(&self, claim: Claim) {
        self.engine.borrow_mut().settle(claim);
        self.timers.rearm(self);
    }

    pub(crate) fn requeue_here(&self, claim: Claim) {
        let now_ms = self.engine_now_ms();
        self.engine.borrow_mut().requeue(now_ms, claim, &mut &self.outlet);
        self.pass_on_strays();
        self.timers.rearm(self);
        if self.node.cluster.is_some() {
            // The messages may be of a partition that has moved to another node in the meantime.
            self.changes.messages_requeued();
        }
    }

    /// Applies acks in the order of the request. Sliced work may pause between them.
    pub(crate) fn ack_here(
        &self,
        now_ms: Millis,
        key: &QueueKey,
        group: Option<&str>,
        acks: Vec<(String, AckStatus)>,
    ) -> AckResults {
        let ack = |id: &str, status| {
            coop::pausable(|| coop::spend_bytes(coop::UNIT_BYTES / 2));
            self.engine.borrow_mut().ack(now_ms, key.tenant, &key.queue, group, id, status, &mut &self.outlet)
        };
        // `collect` reuses the memory of the ids for the results.
        let results = acks.into_iter().map(|(id, status)| {
            let outcome = ack(&id, status);
            (id, Some(outcome))
        });
        let results = results.collect();
        self.timers.rearm(self);
        results
    }

    /// Drops all messages of a queue.
    pub(crate) fn reset_here(&self, key: &QueueKey) -> Answer {
        let now_ms = self.engine_now_ms();
        let mut engine = self.engine.borrow_mut();
        let existed = engine.has_partitions(key.tenant, &key.queue);
        let messages = engine.reset(now_ms, key.tenant, &key.queue, &mut &self.outlet);
        drop(engine);
        self.timers.rearm(self);
        Answer::Dropped { existed, messages }
    }

    /// Reads a piece of the listing of queues.
    pub(crate) fn scan_here(&self, ask: &ScanAsk) -> Piece {
        let mut rows = Vec::new();
        let next = self.engine.borrow().scan(ask.tenant, ask.from, SCAN_SLOTS, &mut |row| {
            rows.push(share_of(&row));
        });
        coop::spend(SCAN_SLOTS as usize / 16 + rows.len());
        Piece { rows, next }
    }

    /// Lets the engine grow by this queue, `payload_bytes` of the tenant's grant and `memory_bytes` of the node's
    /// memory, as far as these have room.
    pub(crate) fn make_room(&self, tenant: TenantId, queue: &str, payload_bytes: u64, memory_bytes: u64) {
        self.catch_up_with_grants();
        let mut engine = self.engine.borrow_mut();
        self.draw_on_grant(&mut engine, tenant, queue, payload_bytes);
        let memory = self.memory.cover(&self.node.memory, engine.memory_bytes() + memory_bytes);
        engine.set_memory_limit(memory);
        let queues = self.queues.cover(&self.node.queues, engine.queues() + 1);
        engine.set_queue_limit(queues);
    }

    /// Returns what the engine does not need at the moment to the node's budgets.
    pub(crate) fn return_room(&self) {
        let mut engine = self.engine.borrow_mut();
        let memory = self.memory.trim(&self.node.memory, engine.memory_bytes());
        engine.set_memory_limit(memory);
        self.adopted_memory.trim(&self.node.adopted_memory, engine.memory_bytes().saturating_sub(memory));
        let queues = self.queues.trim(&self.node.queues, engine.queues());
        engine.set_queue_limit(queues);
        self.return_grants(&mut engine);
    }

    /// Drops a consumer group of a queue.
    pub(crate) async fn drop_group_here(&self, key: &GroupKey) -> Answer {
        let mut drain = GroupDrain::default();
        let mut drain_some = || {
            let (now_ms, mut engine) = (self.engine_now_ms(), self.engine.borrow_mut());
            engine.drain_group(now_ms, key.tenant, &key.queue, &key.group, &mut drain, &mut &self.outlet)
        };
        while !drain_some() {
            rt::yield_if_spent().await;
        }
        let now_ms = self.engine_now_ms();
        let mut engine = self.engine.borrow_mut();
        let before = engine.stats().messages;
        let existed = engine.drop_group(now_ms, key.tenant, &key.queue, &key.group, &mut &self.outlet);
        let messages = drain.freed() + before - engine.stats().messages;
        drop(engine);
        self.timers.rearm(self);
        Answer::Dropped { existed, messages }
    }

    /// What this shard holds of a queue.
    pub(crate) async fn depth_here(&self, ask: &DepthAsk) -> Option<DepthShare> {
        let (key, mut scan) = (&ask.key, DepthScan::default());
        while !self.engine.borrow().scan_depth(key.tenant, &key.queue, ask.group.as_deref(), &mut scan)? {
            rt::yield_if_spent().await;
        }
        let depth = scan.finish();
        let partitions = depth.partitions.into_iter().map(|row| (row.partition, row.pending, row.bytes));
        let groups = depth.groups.into_iter().map(|row| (row.group, row.pending, row.skipped));
        Some(DepthShare {
            is_declared: depth.declared,
            pending: depth.pending,
            partitions_pending: depth.partitions_pending,
            bytes: depth.bytes,
            partitions: partitions.collect(),
            groups: groups.collect(),
        })
    }
}

/// Converts a row of the engine's listing. It is this node's share of the queue.
pub(crate) fn share_of(row: &QueueRow<'_>) -> QueueShare {
    let limits = &row.limits;
    let (window_ms, window_count) = limits.window.map_or((0, 0), |window| (window.ms, window.count));
    QueueShare {
        queue: row.queue.to_owned(),
        is_declared: row.declared,
        depth: row.depth,
        bytes: row.bytes,
        partitions: row.partitions,
        groups: row.groups,
        drops: [row.drops.bounds, row.drops.ttl, row.drops.retry],
        limits: QueueLimits {
            max_bytes: limits.max_bytes,
            max_length: limits.max_length,
            drops_oldest: limits.policy == Policy::DropOldest,
            ttl_ms: limits.ttl_ms,
            lease_ms: limits.lease_ms,
            retry_limit: limits.retry_limit,
            window_ms,
            window_count,
            sla: limits.sla,
            is_sharded: limits.is_sharded,
        },
    }
}

/// Returns an error if the name is an inbox's, which only pushes may use.
pub(crate) fn check_not_inbox(queue: &str) -> Result<(), ApiError> {
    if inbox::is_inbox(queue) { Err(ApiError::reserved_name(queue)) } else { Ok(()) }
}
