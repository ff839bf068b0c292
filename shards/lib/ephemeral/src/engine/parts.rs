//! The calls for queues that are [parts](Part) of sharded ones.

use queen_ids::TenantId;

use super::Engine;
use crate::Millis;
use crate::delivery::Sink;
use crate::part::{Part, WokenPops};
use crate::partition::PushTime;
use crate::types::{Limits, Looked, ParkId, Pop, PopError, QueueOptions, WaiterId};
use crate::waiters::Waiter;

impl Engine {
    /// The part of a sharded queue, with the queue's options. `None` for any other queue.
    pub fn part(&self, tenant: TenantId, queue: &str) -> Option<(&Part, &Limits)> {
        let queue = if self.totals.parts == 0 { None } else { self.find(tenant, queue) }?;
        Some((self.queues[queue].part()?, self.limits(queue)))
    }

    /// The options of a declared queue.
    pub fn declared(&self, tenant: TenantId, queue: &str) -> Option<&Limits> {
        Some(&self.queues[self.find(tenant, queue)?].declared.as_ref()?.limits)
    }

    /// Whether a queue holds no message.
    pub fn is_empty(&self, tenant: TenantId, queue: &str) -> bool {
        self.find(tenant, queue).is_none_or(|queue| self.queues[queue].load().0 == 0)
    }

    /// The names of a queue's partitions.
    pub fn partitions_of(&self, tenant: TenantId, queue: &str) -> impl Iterator<Item = &str> {
        let contents = self.find(tenant, queue).and_then(|queue| self.queues[queue].contents.as_deref());
        contents.into_iter().flat_map(|contents| contents.places().map(|place| contents.partition(place).name()))
    }

    /// Makes a declared queue the first of this many parts, and answers its parked pops without messages. Returns the names of
    /// its groups, which the other parts need too. The caller moves the partitions that belong there.
    pub fn shard<S: Sink>(&mut self, tenant: TenantId, name: &str, parts: usize, sink: &mut S) -> Vec<String> {
        let queue = self.find(tenant, name).expect("it is declared");
        self.release_waiters_if(queue, |_| true, sink);
        let (part, (messages, bytes)) = (Part::first_of(parts), self.queues[queue].load());
        part.add(messages, bytes);
        self.set_part(queue, part);
        let record = &self.queues[queue];
        record.group_slots().map(|group| record.group(group).name().to_owned()).collect()
    }

    /// Declares [another](Part::another) part, which starts with these groups, or gives it new options. The first part has
    /// passed the limits on queues.
    pub fn configure_part<S: Sink>(
        &mut self,
        now_ms: Millis,
        (tenant, name): (TenantId, &str),
        (part, options): (Part, QueueOptions),
        groups: &[String],
        sink: &mut S,
    ) {
        self.set_time(now_ms);
        let queue = self.find(tenant, name).unwrap_or_else(|| {
            let queue = self.create_queue(tenant, name);
            self.set_options(queue, options, sink);
            self.set_part(queue, part);
            for group in groups {
                self.create_group(queue, group);
            }
            queue
        });
        self.set_options(queue, options, sink);
    }

    fn set_part(&mut self, queue: u32, part: Part) {
        if !part.is_first {
            self.totals.further_parts += 1;
            self.tenants.count_as_further_part(self.queues[queue].tenant, true);
        }
        self.totals.parts += 1;
        self.queues[queue].declared.as_mut().expect("only a declared queue is sharded").part = Some(part);
        // Otherwise the sum of the parts' meters could lack some.
        self.add_meter(queue);
    }

    /// Makes an emptied part an ordinary queue without parked pops. Those would wait at the wrong engine from now on.
    pub(super) fn end_part<S: Sink>(&mut self, queue: u32, sink: &mut S) {
        let Some(part) = self.queues[queue].declared.as_mut().and_then(|declared| declared.part.take()) else { return };
        if !part.is_first {
            self.totals.further_parts -= 1;
            self.tenants.count_as_further_part(self.queues[queue].tenant, false);
        }
        self.totals.parts -= 1;
        self.release_waiters_if(queue, |_| true, sink);
    }

    pub(super) fn release_waiters_if<S: Sink>(&mut self, queue: u32, is_meant: impl Fn(&Waiter) -> bool, sink: &mut S) {
        if self.queues[queue].parked > 0 {
            for index in self.waiters.indexes() {
                if self.waiters.get(index).queue == queue && is_meant(self.waiters.get(index)) {
                    self.answer_empty(index, sink);
                }
            }
        }
    }

    /// Lets a part know what the others hold, before its bounds are checked.
    pub(super) fn read_other_parts(&mut self, queue: u32) {
        let record = &mut self.queues[queue];
        let load = record.load();
        if let Some(part) = record.declared.as_mut().and_then(|declared| declared.part.as_mut()) {
            part.read_others(load);
        }
    }

    pub(super) fn woken_pops(&self, queue: u32) -> Option<WokenPops> {
        Some(self.queues[queue].part()?.woken_pops(self.limits(queue).policy).clone())
    }

    /// Whether a queue is a part whose waiting pops are about to make room.
    pub(super) fn expects_room(&self, queue: u32) -> bool {
        let record = &self.queues[queue];
        record.part().is_some_and(|part| part.expects_room(self.limits(queue).policy, record.load().0))
    }

    /// The messages and bytes that a queue may hold in this engine.
    pub(super) fn bounds(&self, queue: u32) -> (u64, u64) {
        let limits = self.limits(queue);
        self.queues[queue].part().map_or((limits.max_length, limits.max_bytes), |part| part.bounds(limits))
    }

    /// Does what a pop does, but takes nothing. If it parks, [`Sink::wake`] tells when that pop would be answered.
    /// A look at a queue that is not sharded is for a pop that waits at another node, so it does not count as parked.
    ///
    /// # Errors
    /// See [`PopError`].
    pub fn look<S: Sink>(
        &mut self,
        now_ms: Millis,
        request: &Pop<'_>,
        waiter: WaiterId,
        sink: &mut S,
    ) -> Result<Looked, PopError> {
        let (queue, group) = self.admit_pop(now_ms, request)?;
        self.mark_used(queue);
        let gathers = request.wait_ms > 0 && self.limits(queue).window.is_some();
        let place = match request.partition {
            Some(name) => self.find_partition(queue, name),
            None => self.first_place(queue, group),
        };
        match place.and_then(|place| self.first_push_us(queue, group, place)).filter(|_| !gathers) {
            Some(pushed_us) => return Ok(Looked::Available { pushed_us }),
            None if request.wait_ms == 0 => return Ok(Looked::Empty),
            None => {}
        }
        let park = self.park(queue, group, request, waiter);
        self.waiters.set_look(park.index, self.queues[queue].part().is_none());
        self.update_idle(queue);
        if gathers {
            self.serve_group(queue, group, sink);
        }
        Ok(if self.waiters.find(park).is_some() { Looked::Parked(park) } else { Looked::Woken })
    }

    /// Has a look that was just parked at a part not count as parked either.
    pub fn count_elsewhere(&mut self, look: ParkId) {
        self.waiters.set_look(look.index, true);
    }

    /// When the first message that is available to a group in a partition was pushed.
    pub(super) fn first_push_us(&self, queue: u32, group: u16, place: u32) -> Option<i64> {
        let partition = self.queues[queue].contents().partition(place);
        Some(partition.ring[partition.find(partition.head(group)?)?].pushed_at.since_us(PushTime::at(0)))
    }
}
