//! Pop: takes the messages that are available to a group, or parks.

use std::num::NonZeroU32;

use queen_ids::TenantId;

use super::{Engine, LEASE_BYTES, SPARE_CLAIMS, StateTimer};
use crate::Millis;
use crate::delivery::{Claim, ClaimData, Delivery, DeliveryEntry, Run, Sink};
use crate::partition::Slot;
use crate::queue::Partition;
use crate::slab::NONE;
use crate::types::{Pop, PopError, Popped, QUEUE_MODE, WaiterId};

impl Engine {
    /// Takes up to a batch of messages for a group, or parks until there are some. The first pop of a queue or a group
    /// creates it. On an error nothing has changed, except that idle queues may have been removed to make room.
    ///
    /// On a queue with a window buffer, a pop that may wait is always parked first and served in the order of arrival.
    /// A pop that does not wait takes what is available.
    ///
    /// # Errors
    /// See [`PopError`].
    pub fn pop<S: Sink>(
        &mut self,
        now_ms: Millis,
        request: &Pop<'_>,
        waiter: WaiterId,
        sink: &mut S,
    ) -> Result<Popped, PopError> {
        let (queue, group) = self.admit_pop(now_ms, request)?;
        let has_unserved = self.unserved.iter().any(|&(of, _, to)| (of, to) == (queue, group));
        let is_behind = has_unserved
            && request.wait_ms > 0
            && request.partition.is_none()
            && self.queues[queue].group(group).waiters.head != crate::slab::NONE;
        if has_unserved && !is_behind {
            self.serve_rest(queue, sink);
        }
        let place = request.partition.map(|name| self.find_partition(queue, name));
        let windowed = self.limits(queue).window.is_some();

        let popped = if windowed && request.wait_ms > 0 {
            let park = self.park(queue, group, request, waiter);
            self.serve_group(queue, group, sink);
            if self.waiters.find(park).is_some() { Popped::Parked(park) } else { Popped::Delivered }
        } else {
            let scope = match place {
                None => Some(Scope::Any),
                Some(Some(place)) => Some(Scope::One(place)),
                Some(None) => None,
            };
            let batch = request.batch.max(1);
            let claim = scope
                .filter(|_| !is_behind)
                .and_then(|scope| self.take(queue, group, scope, batch, request.bytes_max, request.auto_ack));
            match claim {
                Some(claim) => {
                    self.deliver(queue, waiter, Some(claim), sink);
                    if windowed {
                        self.serve_group(queue, group, sink);
                    }
                    Popped::Delivered
                }
                None if request.wait_ms > 0 => Popped::Parked(self.park(queue, group, request, waiter)),
                None => Popped::Empty,
            }
        };
        self.mark_used(queue);
        Ok(popped)
    }

    /// Whether a pop that may wait would get the same messages now as one that may not: the queue exists and has no window
    /// buffer, and no parked pop is about to be served.
    pub fn serves_at_once(&self, tenant: TenantId, queue: &str) -> bool {
        self.unserved.is_empty() && self.find(tenant, queue).is_some_and(|queue| self.limits(queue).window.is_none())
    }

    /// Finds or creates the queue and the group of a pop.
    #[inline]
    pub(super) fn admit_pop(&mut self, now_ms: Millis, request: &Pop<'_>) -> Result<(u32, u16), PopError> {
        self.set_time(now_ms);
        let found = self.find(request.tenant, request.queue);
        let group_name = request.group.unwrap_or(QUEUE_MODE);
        let group = found.and_then(|queue| self.queues[queue].find_group(group_name));
        self.check_pop(found, group, request)?;

        let queue = found.unwrap_or_else(|| self.create_queue(request.tenant, request.queue));
        let group = group.unwrap_or_else(|| self.create_group(queue, group_name));
        self.queues[queue].group_mut(group).last_pop_ms = now_ms;
        self.refuse_late_calls(queue, group, request);
        Ok((queue, group))
    }

    fn check_pop(&mut self, queue: Option<u32>, group: Option<u16>, request: &Pop<'_>) -> Result<(), PopError> {
        let groups = queue.map_or(0, |queue| self.queues[queue].group_count);
        let most = self.config.max_groups_per_queue.min(u32::from(u16::MAX));
        if group.is_none() && u32::from(groups) >= most {
            return Err(PopError::GroupLimit);
        }
        if let Some(name) = request.partition
            && request.wait_ms > 0
            && queue.is_none_or(|queue| self.find_partition(queue, name).is_none())
        {
            let partitions = queue.and_then(|queue| self.queues[queue].contents.as_ref()).map_or(0, |held| held.count);
            if partitions >= self.config.max_partitions_per_queue {
                return Err(PopError::PartitionLimit);
            }
        }
        if queue.is_none() {
            if !self.make_tenant_room(request.tenant) {
                return Err(PopError::TenantQueues);
            }
            if !self.make_room(0, 1, None) {
                return Err(PopError::QueueLimit);
            }
        }
        Ok(())
    }

    /// Takes up to `batch` messages, oldest first, into `entries`, and returns the claim on them. `None` if there are
    /// none.
    pub(super) fn take(
        &mut self,
        queue: u32,
        group: u16,
        scope: Scope,
        batch: u32,
        bytes_max: Option<NonZeroU32>,
        auto_ack: bool,
    ) -> Option<Claim> {
        self.entries.clear();
        let contents = self.queues[queue].contents.as_mut()?;
        let names_partition = matches!(scope, Scope::One(_));
        let scope = match (scope, contents.only()) {
            (Scope::Any, Some(place)) => Scope::One(place),
            (scope, _) => scope,
        };
        // Most queues hold fewer bytes than an answer may have. Then there is no need to add up the messages.
        let answer_max_bytes = self.config.answer_max_bytes.min(bytes_max.map_or(u64::MAX, |bytes| bytes.get().into()));
        let mut room_bytes = (contents.bytes > answer_max_bytes).then_some(answer_max_bytes);
        let mut claim = self.spare_claims.pop().unwrap_or_default();
        claim.queue = queue;
        claim.group = group;
        claim.group_uid = self.queues[queue].group(group).uid;
        (claim.leased, claim.is_in_doubt) = (!auto_ack, false);
        claim.runs.clear();
        let batch = batch as usize;
        match scope {
            Scope::One(place) => {
                self.take_fitting(queue, place, batch, u64::MAX, &mut room_bytes, &mut claim);
            }
            Scope::Any => {
                self.ensure_ready_set(queue, group);
                while self.entries.len() < batch {
                    let Some((place, until)) = self.first_ready(queue, group) else { break };
                    let left = batch - self.entries.len();
                    if !self.take_fitting(queue, place, left, until, &mut room_bytes, &mut claim) {
                        break;
                    }
                }
            }
        }
        if self.entries.is_empty() {
            self.recycle(claim);
            return None;
        }
        self.totals.popped += self.entries.len() as u64;
        self.meter_delivery(queue);
        self.note_workers(queue, group, names_partition);
        Some(Claim(claim))
    }

    /// Takes messages from one partition, as far as they fit into the answer's byte limit, if one applies. Returns
    /// whether it took any.
    fn take_fitting(
        &mut self,
        queue: u32,
        place: u32,
        most: usize,
        until: u64,
        room_bytes: &mut Option<u64>,
        claim: &mut ClaimData,
    ) -> bool {
        let before = self.entries.len();
        let most = match *room_bytes {
            Some(bytes) => self.fitting(queue, place, claim.group, most, until, bytes),
            None => most,
        };
        self.take_from(queue, place, most, until, claim);
        let added = &self.entries[before..];
        if let Some(bytes) = room_bytes {
            *bytes = bytes.saturating_sub(added.iter().map(|entry| entry.span.payload_bytes()).sum());
        }
        !added.is_empty()
    }

    /// How many of a partition's next messages fit into `room_bytes`: at least one, if the answer is still empty.
    fn fitting(&self, queue: u32, place: u32, group: u16, most: usize, until: u64, room_bytes: u64) -> usize {
        let partition = self.queues[queue].contents().partition(place);
        let returned = partition.cursor(group).into_iter().flat_map(|cursor| cursor.returned.keys());
        let returned = returned.map(|&sequence| partition.find(sequence).expect("a returned message is live"));
        let next = returned.chain(partition.fresh_from(group)..partition.ring.len()).map(|at| &partition.ring[at]);
        let mut bytes = 0;
        let fits = next.filter(|slot| !slot.is_dead()).take(most).take_while(|slot| {
            bytes += slot.span.payload_bytes();
            slot.sequence < until && bytes <= room_bytes
        });
        fits.count().max(usize::from(self.entries.is_empty()))
    }

    /// Takes up to `most` messages from one partition. Stops at the sequence `until`, where another partition has an
    /// older message.
    fn take_from(&mut self, queue: u32, place: u32, most: usize, until: u64, claim: &mut ClaimData) {
        let group = claim.group;
        let before = self.entries.len();
        let due_ms = self.now_ms.saturating_add(self.limits(queue).lease_ms);
        self.take_returned(queue, place, most, until, due_ms, claim);
        let left = most - (self.entries.len() - before);
        self.take_fresh(queue, place, left, until, due_ms, claim);
        if claim.leased && self.entries.len() > before {
            self.arm_lease(queue, place, group);
        }
        self.queues[queue].contents_mut().note_gaps(place);
        self.refresh_age(queue, place);
        self.refresh_ready(queue, place, group);
    }

    /// Takes messages that were returned to the group. They go ahead of newer messages, in the order of their sequence.
    fn take_returned(
        &mut self,
        queue: u32,
        place: u32,
        most: usize,
        until: u64,
        due_ms: Millis,
        claim: &mut ClaimData,
    ) {
        for _ in 0..most {
            let partition = self.queues[queue].contents_mut().partition_mut(place);
            let Some(cursor) = partition.cursor_mut(claim.group) else { return };
            let Some(first) = cursor.returned.first_entry() else { return };
            let sequence = *first.key();
            if sequence >= until {
                return;
            }
            let attempts = first.remove() + 1;
            let at = partition.find(sequence).expect("a returned message is live");
            let Slot { span, pushed_at, .. } = partition.ring[at];
            if claim.leased {
                let cursor = partition.cursor_mut(claim.group).expect("the cursor has a returned message");
                self.leases.insert(cursor, sequence, attempts, due_ms);
                self.memory += LEASE_BYTES;
            } else {
                partition.ring[at].pins += 1;
                self.consume(queue, place, at);
            }
            self.entries.push(DeliveryEntry { sequence, span, pushed_at, partition: place, attempts });
            claim.runs.push(Run::of_one(sequence, place, attempts));
        }
    }

    /// Takes messages that were never delivered to the group. They are the live slots at the end of the ring.
    fn take_fresh(&mut self, queue: u32, place: u32, most: usize, until: u64, due_ms: Millis, claim: &mut ClaimData) {
        let record = &mut self.queues[queue];
        let (groups, tenant) = (record.group_count, record.tenant);
        let contents = record.contents_mut();
        let partition = contents.partition_mut(place);
        let from = partition.fresh_from(claim.group);
        let to = partition.ring.len();
        if from >= to || most == 0 || partition.ring[from].sequence >= until {
            return;
        }
        let cursor_at = partition.cursor_index(claim.group);
        let Partition { ring, cursors, spent, depth, bytes, .. } = partition;
        let cursor = &mut cursors[cursor_at];
        let first = ring[from].sequence;
        let (mut last, mut gone, mut gone_bytes, mut taken) = (first, 0, 0, 0_u64);
        for at in from..to {
            let slot = &mut ring[at];
            if slot.sequence >= until || taken == most as u64 {
                break;
            }
            if slot.is_dead() {
                continue;
            }
            last = slot.sequence;
            if claim.leased {
                self.leases.insert(cursor, last, 1, due_ms);
            } else {
                slot.pins += 1;
                slot.consumed += 1;
                if slot.is_spent(groups) {
                    gone += 1;
                    gone_bytes += slot.span.payload_bytes();
                }
            }
            taken += 1;
            let Slot { span, pushed_at, .. } = *slot;
            self.entries.push(DeliveryEntry { sequence: last, span, pushed_at, partition: place, attempts: 1 });
        }
        cursor.next = last + 1;
        if claim.leased {
            self.memory += taken * LEASE_BYTES;
        }
        *spent += gone as u32;
        *depth -= gone;
        *bytes -= gone_bytes;
        contents.depth -= gone;
        contents.bytes -= gone_bytes;
        record.share_removal(gone, gone_bytes);
        self.tenants.remove_bytes(tenant, gone_bytes);
        self.totals.messages -= gone;
        self.totals.payload_bytes -= gone_bytes;
        claim.runs.push(Run { first, last, partition: place, attempts: 1 });
    }

    /// Arms the cursor's lease timer for its first lease, unless it is armed already.
    pub(super) fn arm_lease(&mut self, queue: u32, place: u32, group: u16) {
        let lease_ms = self.limits(queue).lease_ms;
        let partition = self.queues[queue].contents_mut().partition_mut(place);
        let Some(cursor) = partition.cursor_mut(group) else { return };
        if cursor.lease_timer != NONE {
            return;
        }
        if let Some(first) = self.leases.first(cursor) {
            // After the lease time was shortened, a lease that is yet to come may expire before it.
            let due_ms = first.due_ms.min(self.now_ms.saturating_add(lease_ms));
            let timer = StateTimer::Lease { queue, partition: place, group };
            cursor.lease_timer = self.state_timers.insert(due_ms, timer);
        }
    }

    /// Passes a delivery to the sink: the messages taken, or none without a claim.
    pub(super) fn deliver<S: Sink>(&mut self, queue: u32, waiter: WaiterId, claim: Option<Claim>, sink: &mut S) {
        let record = &self.queues[queue];
        let (entries, now_us) = (if claim.is_some() { &self.entries[..] } else { &[] }, self.now_us);
        let mut claim = claim;
        sink.deliver(
            waiter,
            Delivery { queue: record.name(), contents: record.contents.as_deref(), entries, now_us, claim: &mut claim },
        );
        if let Some(unclaimed) = claim {
            self.settle(unclaimed);
        }
    }

    /// Keeps the allocation of a claim for a later one.
    pub(super) fn recycle(&mut self, claim: Box<ClaimData>) {
        if self.spare_claims.len() < SPARE_CLAIMS && claim.runs.capacity() <= SPARE_CLAIMS {
            self.spare_claims.push(claim);
        }
    }
}

/// The partitions that a pop takes from.
#[derive(Copy, Clone)]
pub(super) enum Scope {
    Any,
    One(u32),
}
