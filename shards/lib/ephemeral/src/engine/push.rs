//! Push: all or nothing. Payloads are copied once and delivered to parked pops in the same call.

use queen_ids::TenantId;

use super::messages::Cause;
use super::{Engine, MESSAGE_BYTES, PARTITION_BYTES, QUEUE_BYTES};
use crate::Millis;
use crate::delivery::Sink;
use crate::partition::{PushTime, Slot};
use crate::payload::{PAYLOAD_MAX_BYTES, Request, SharedPayloads, reply_to_bytes};
use crate::slab::NONE;
use crate::types::{Policy, PushError};

impl Engine {
    /// Appends payloads to a partition, in order, and serves the pops that wait for them. A push without payloads does
    /// nothing and creates nothing. On an error nothing has changed, except that idle queues may have been removed and
    /// waiting pops served to make room.
    ///
    /// # Errors
    /// See [`PushError`].
    pub fn push<'p, S: Sink>(
        &mut self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        partition: &str,
        payloads: impl ExactSizeIterator<Item = &'p [u8]> + Clone,
        sink: &mut S,
    ) -> Result<(), PushError> {
        self.append_and_serve(now_ms, tenant, queue, partition, payloads, Source::Push, sink)
    }

    /// The same for payloads that are copied already, so that the call is short however large they are.
    ///
    /// # Errors
    /// See [`PushError`].
    pub fn push_shared<S: Sink>(
        &mut self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        partition: &str,
        shared: &SharedPayloads,
        sink: &mut S,
    ) -> Result<(), PushError> {
        self.append_and_serve(now_ms, tenant, queue, partition, shared.payloads(), Source::Shared(shared), sink)
    }

    /// The same for a push that has waited long enough after [`PushError::PopsUnderWay`].
    ///
    /// # Errors
    /// Any other [`PushError`].
    pub fn push_overdue<S: Sink>(
        &mut self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        partition: &str,
        shared: &SharedPayloads,
        sink: &mut S,
    ) -> Result<(), PushError> {
        self.append_and_serve(now_ms, tenant, queue, partition, shared.payloads(), Source::Overdue(shared), sink)
    }

    /// Pushes one message with the name of the inbox that its reply goes to
    /// ([`Message::reply_to`](crate::Message::reply_to)). The name counts towards the node's memory, but not towards
    /// the queue's bounds. The caller opens the inbox.
    ///
    /// # Errors
    /// See [`PushError`].
    #[expect(clippy::too_many_arguments, reason = "a push and the inbox of its reply")]
    pub fn push_request<S: Sink>(
        &mut self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        partition: &str,
        payload: &[u8],
        request: Request<'_>,
        sink: &mut S,
    ) -> Result<(), PushError> {
        let source = Source::Request(request);
        self.append_and_serve(now_ms, tenant, queue, partition, [payload].into_iter(), source, sink)
    }

    #[expect(clippy::too_many_arguments, reason = "the common part of all pushes")]
    fn append_and_serve<'p, S: Sink>(
        &mut self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        partition: &str,
        payloads: impl ExactSizeIterator<Item = &'p [u8]> + Clone,
        source: Source<'_>,
        sink: &mut S,
    ) -> Result<(), PushError> {
        self.set_time(now_ms);
        if payloads.len() == 0 {
            return Ok(());
        }
        let request = source.request();
        let (found, place, plan) = loop {
            let found = self.find(tenant, queue);
            let place = found.and_then(|queue| self.find_partition(queue, partition));
            if request.is_some_and(|(_, terms)| terms.fails_fast) && !self.may_have_worker(found) {
                return Err(PushError::NoWorker);
            }
            let plan = self.plan(tenant, found, place, payloads.clone(), request.map(|(inbox, _)| inbox));
            // Messages that pops are waiting for must neither be dropped, nor take the room of these.
            if let Some(queue) = found.filter(|_| !plan.as_ref().is_ok_and(|plan| !plan.trims)) {
                if self.serve_more(queue, sink) {
                    continue;
                }
                if !matches!(source, Source::Overdue(_)) && self.expects_room(queue) {
                    return Err(PushError::PopsUnderWay);
                }
                if plan.is_err() {
                    self.meter_refusal(queue);
                }
            }
            break (found, place, plan?);
        };

        let queue = found.unwrap_or_else(|| self.create_queue(tenant, queue));
        let kept = plan.messages - plan.skipped;
        if plan.trims {
            self.trim(queue, place, kept, plan.bytes);
        }
        self.count_drop(queue, Cause::Bounds, plan.skipped);
        self.totals.pushed += plan.messages;
        self.meter_push(queue, plan.messages, plan.bytes, plan.skipped);
        if kept > 0 {
            // Other parts see these messages before the pops here have them.
            let _woken = (self.totals.parts > 0 && self.queues[queue].parked > 0).then(|| self.woken_pops(queue));
            // The trim may have removed other partitions, but not this one, so `place` is still valid.
            let place = place.unwrap_or_else(|| self.create_partition(queue, partition));
            self.append(queue, place, kept, plan.bytes, payloads.skip(plan.skipped as usize), source);
            self.refresh(queue, place);
            if !(matches!(source, Source::Request(_)) && self.serves_later(queue, place)) {
                self.serve_all(queue, place, sink);
            }
        }
        self.mark_used(queue);
        Ok(())
    }

    /// Checks every limit before the first change.
    pub(super) fn plan<'p>(
        &mut self,
        tenant: TenantId,
        queue: Option<u32>,
        place: Option<u32>,
        payloads: impl ExactSizeIterator<Item = &'p [u8]> + Clone,
        reply_to: Option<&str>,
    ) -> Result<PushPlan, PushError> {
        if let Some(queue) = queue {
            self.read_other_parts(queue);
        }
        let limits = queue.map_or(&self.implicit, |queue| self.limits(queue));
        let (max_length, max_bytes) = queue.map_or((limits.max_length, limits.max_bytes), |queue| self.bounds(queue));
        let (depth, held) = queue.map_or((0, 0), |queue| self.queues[queue].load());
        let messages = payloads.len() as u64;
        let (mut bytes, mut largest) = (0, 0);
        for payload in payloads.clone() {
            bytes += payload.len() as u64;
            largest = largest.max(payload.len() as u64);
        }
        if largest > limits.max_bytes || largest > PAYLOAD_MAX_BYTES {
            return Err(PushError::MessageTooLarge);
        }
        let mut plan = PushPlan { messages, skipped: 0, bytes, trims: false };
        if depth + messages > max_length || held + bytes > max_bytes {
            match limits.policy {
                Policy::Reject => return Err(PushError::QueueFull),
                Policy::DropOldest => {
                    plan.trims = true;
                    for payload in payloads {
                        let kept = messages - plan.skipped;
                        if kept <= limits.max_length && plan.bytes <= limits.max_bytes {
                            break;
                        }
                        plan.skipped += 1;
                        plan.bytes -= payload.len() as u64;
                    }
                }
            }
        }
        let new_queue = u64::from(queue.is_none());
        let new_partition = u64::from(place.is_none());
        if new_partition == 1 {
            let partitions = queue.and_then(|queue| self.queues[queue].contents.as_ref()).map_or(0, |held| held.count);
            if partitions >= self.config.max_partitions_per_queue {
                return Err(PushError::PartitionLimit);
            }
        }
        let kept = messages - plan.skipped;
        let over = self.bytes_over(tenant, queue, plan.bytes);
        if over > 0 {
            let trimmed = queue.filter(|_| plan.trims);
            let freed = trimmed.map_or(0, |queue| self.trim_frees(queue, place, kept, plan.bytes));
            if freed < over {
                return Err(PushError::TenantBytes);
            }
        }
        if new_queue == 1 && !self.make_tenant_room(tenant) {
            return Err(PushError::TenantQueues);
        }
        if !self.make_room(0, new_queue, queue) {
            return Err(PushError::QueueLimit);
        }
        let needed = plan.bytes
            + kept * (MESSAGE_BYTES + reply_to_bytes(reply_to) as u64)
            + new_queue * QUEUE_BYTES
            + new_partition * PARTITION_BYTES;
        if !self.make_room(needed, 0, queue) {
            return Err(PushError::NodeMemory);
        }
        Ok(plan)
    }

    pub(super) fn append<'p>(
        &mut self,
        queue: u32,
        place: u32,
        messages: u64,
        bytes: u64,
        payloads: impl Iterator<Item = &'p [u8]>,
        source: Source<'_>,
    ) {
        let request = source.request();
        let pushed_at = if let Source::Passed(_, at) = source { at } else { PushTime::at(self.now_us) };
        let name_bytes = messages * reply_to_bytes(request.map(|(inbox, _)| inbox)) as u64;
        let (partition, chunks) = self.queues[queue].contents_mut().split(place);
        partition.ring.reserve(messages as usize);
        let first = self.sequences.take_above(messages);
        let sequences = first..;
        let add = |(sequence, span)| partition.ring.push_back(Slot { sequence, pushed_at, span, consumed: 0, pins: 0 });
        if let Source::Shared(shared) | Source::Overdue(shared) = source {
            sequences.zip(chunks.adopt(shared, messages as usize)).for_each(add);
        } else {
            chunks.size_next_chunk(bytes + name_bytes);
            sequences.zip(payloads.map(|payload| chunks.insert(payload, request))).for_each(add);
        }
        let is_armed = partition.ttl_timer != NONE;
        self.count_in(queue, place, messages, bytes);
        self.memory += bytes + name_bytes + messages * MESSAGE_BYTES;
        if let Some((_, terms)) = request {
            self.queues[queue].workers_mut();
            if terms.has_deadline && !matches!(source, Source::Passed(..)) {
                self.add_deadline(queue, place, first, terms.id, pushed_at.end_of(terms));
            }
        }
        if !is_armed {
            // Otherwise the timer is armed for an older message.
            self.arm_ttl(queue, place);
        }
    }
}

/// Where the payloads of a push come from.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    Push,
    Request(Request<'a>),
    /// A call that leaves in the same step, and when it has arrived.
    Passed(Request<'a>, PushTime),
    Shared(&'a SharedPayloads),
    Overdue(&'a SharedPayloads),
}

impl<'a> Source<'a> {
    fn request(self) -> Option<Request<'a>> {
        match self {
            Self::Push => None,
            Self::Request(request) | Self::Passed(request, _) => Some(request),
            Self::Shared(shared) | Self::Overdue(shared) => shared.requests().next()?,
        }
    }
}

/// How a push fits into the queue's bounds.
pub(super) struct PushPlan {
    messages: u64,
    /// How many of the push's first messages are dropped at once, because the push alone exceeds the bounds.
    skipped: u64,
    /// Payload bytes of the messages that are kept.
    bytes: u64,
    /// Whether older messages may have to be dropped.
    pub(super) trims: bool,
}
