//! Parked pops: parking, serving in the order of arrival, windows, cancelling.
//!
//! Without a window, no pop waits while a message is available to it. So an event in one partition concerns only the
//! first waiter for that partition ([`Engine::serve`]). With a window, a pop that has its first messages stays at the
//! head of its list, and blocks it, until the window ends. So after any change, the whole group has to be checked
//! ([`Engine::serve_group`]).

use queen_ids::TenantId;

use super::pop::Scope;
use super::{Engine, PARKED_BYTES, StateTimer, WaitTimer};
use crate::Millis;
use crate::delivery::Sink;
use crate::slab::NONE;
use crate::types::{ParkId, Pop, WaiterId};
use crate::waiters::{NewWaiter, Waiter};

/// The most pops of a group that one call serves. [`Engine::advance`] goes on with the others, and so does any call that could
/// otherwise take their messages.
const SERVED_MAX: usize = 256;

impl Engine {
    pub(super) fn park(&mut self, queue: u32, group: u16, request: &Pop<'_>, id: WaiterId) -> ParkId {
        let partition = match request.partition {
            None => NONE,
            Some(name) => self.find_partition(queue, name).unwrap_or_else(|| self.create_partition(queue, name)),
        };
        let deadline_ms = self.now_ms.saturating_add(request.wait_ms);
        let (batch, bytes_max, auto_ack) = (request.batch.max(1), request.bytes_max, request.auto_ack);
        let record = &mut self.queues[queue];
        record.parked += 1;
        record.group_mut(group).parked += 1;
        let list = if partition == NONE {
            &mut record.group_mut(group).waiters
        } else {
            let partition = record.contents_mut().partition_mut(partition);
            partition.waiting += 1;
            &mut partition.cursor_or_new(group).waiters
        };
        let waiter = NewWaiter { id, deadline_ms, queue, group, partition, batch, bytes_max, auto_ack };
        let park = self.waiters.push(list, waiter);
        self.waiters.get_mut(park.index).timer = self.wait_timers.insert(deadline_ms, WaitTimer::Pop(park.index));
        self.memory += PARKED_BYTES;
        park
    }

    /// Removes a parked pop from its list and from all counters.
    pub(super) fn unpark(&mut self, index: u32) -> Waiter {
        let waiting = self.waiters.get(index);
        let (queue, group, partition) = (waiting.queue, waiting.group, waiting.partition);
        let record = &mut self.queues[queue];
        record.parked -= 1;
        let group_record = record.group_mut(group);
        group_record.parked -= 1;
        group_record.last_pop_ms = self.now_ms;
        let list = if partition == NONE {
            &mut group_record.waiters
        } else {
            let partition = record.contents_mut().partition_mut(partition);
            partition.waiting -= 1;
            &mut partition.cursor_mut(group).expect("a parked pop has a cursor").waiters
        };
        let waiter = self.waiters.remove(list, index);
        if waiter.timer != NONE {
            self.wait_timers.cancel(waiter.timer);
        }
        self.memory -= PARKED_BYTES;
        waiter
    }

    /// Cancels a parked pop whose client has gone, in O(1). Returns whether it was still parked. The sink is not called
    /// for it. If its window held others back, the next [`Engine::advance`] serves them, which is due at once.
    pub fn cancel(&mut self, now_ms: Millis, park: ParkId) -> bool {
        self.set_time(now_ms);
        if self.waiters.find(park).is_none() {
            return false;
        }
        let waiter = self.unpark(park.index);
        if waiter.window_end_ms.is_some() {
            self.state_timers.insert(self.now_ms, StateTimer::Serve { queue: waiter.queue });
        }
        self.after_unpark(&waiter);
        true
    }

    /// Answers every parked pop with an empty delivery and every inbox without a reply, because the node stops.
    pub fn release_waiters<S: Sink>(&mut self, now_ms: Millis, sink: &mut S) {
        self.release_pops(now_ms, sink);
        self.release_inboxes(sink);
    }

    /// Answers every parked pop with an empty delivery. Inboxes stay open.
    pub fn release_pops<S: Sink>(&mut self, now_ms: Millis, sink: &mut S) {
        self.set_time(now_ms);
        for index in self.waiters.indexes() {
            self.answer_empty(index, sink);
        }
    }

    /// As [`release_waiters`](Self::release_waiters), for one tenant.
    pub fn release_waiters_of<S: Sink>(&mut self, now_ms: Millis, tenant: TenantId, sink: &mut S) {
        self.set_time(now_ms);
        for index in self.waiters.indexes() {
            let queue = self.waiters.get(index).queue;
            if self.tenants.id(self.queues[queue].tenant) == tenant {
                self.answer_empty(index, sink);
            }
        }
        self.release_inboxes_of(tenant, sink);
    }

    /// Answers one parked pop with an empty delivery.
    pub(super) fn answer_empty<S: Sink>(&mut self, index: u32, sink: &mut S) -> Waiter {
        let waiter = self.unpark(index);
        self.deliver(waiter.queue, waiter.id, None, sink);
        self.after_unpark(&waiter);
        waiter
    }

    fn after_unpark(&mut self, waiter: &Waiter) {
        if waiter.partition != NONE {
            self.tidy(waiter.queue, waiter.partition);
        }
        self.update_idle(waiter.queue);
    }

    /// From now on, the last pop that waits at a queue gets a call only at the next [`Engine::advance`], which is due at once. So it
    /// gets the calls of a batch together, although they are pushed one by one.
    pub const fn gather_calls(&mut self) {
        self.gathers_calls = true;
    }

    /// Whether that applies to a call that was just appended. It does for one queue at a time.
    pub(super) fn serves_later(&mut self, queue: u32, place: u32) -> bool {
        let record = &self.queues[queue];
        let Some(group) = record.group_slots().next().filter(|_| self.gathers_calls && record.parked == 1) else {
            return false;
        };
        let (first, target) = (record.group(group).waiters.head, (queue, place, group));
        let has_room = first != NONE
            && u64::from(self.waiters.get(first).batch) > record.contents().partition(place).available(group);
        if has_room && self.unserved.is_empty() && record.part().is_none() {
            self.unserved.push(target);
        }
        has_room && self.unserved == [target]
    }

    /// Serves the pops of all groups, after messages may have become available in a partition.
    pub(super) fn serve_all<S: Sink>(&mut self, queue: u32, place: u32, sink: &mut S) {
        if self.queues[queue].parked == 0 {
            return;
        }
        for group in 0..self.queues[queue].groups.len() as u16 {
            self.serve(queue, place, group, sink);
        }
    }

    /// Serves the pops of one group, after messages may have become available in a partition or have gone from it.
    pub(super) fn serve<S: Sink>(&mut self, queue: u32, place: u32, group: u16, sink: &mut S) {
        if self.queues[queue]
            .groups
            .get(usize::from(group))
            .and_then(Option::as_ref)
            .is_none_or(|group| group.parked == 0)
        {
            return;
        }
        if self.limits(queue).window.is_some() {
            self.serve_group(queue, group, sink);
            return;
        }
        if self.unserved.iter().any(|&(of, other, to)| (of, to) == (queue, group) && other != place) {
            self.serve_rest(queue, sink);
        }
        for _ in 0..SERVED_MAX {
            let record = &self.queues[queue];
            let Some(partition) = record.contents.as_ref().and_then(|contents| contents.get(place)) else { return };
            let any = record.group(group).waiters.head;
            let one = partition.cursor(group).map_or(NONE, |cursor| cursor.waiters.head);
            let first = self.earlier(any, one);
            if first == NONE || partition.available(group) == 0 {
                return;
            }
            self.answer(first, sink);
        }
        if !self.unserved.contains(&(queue, place, group)) {
            self.unserved.push((queue, place, group));
        }
    }

    pub(super) fn serve_rest<S: Sink>(&mut self, queue: u32, sink: &mut S) {
        while self.serve_more(queue, sink) {}
    }

    /// Goes on with pops of a queue that [`serve`](Self::serve) has left. Returns whether there were any.
    pub(super) fn serve_more<S: Sink>(&mut self, queue: u32, sink: &mut S) -> bool {
        let Some(at) = self.unserved.iter().position(|target| target.0 == queue) else { return false };
        let (_, place, group) = self.unserved.remove(at);
        self.serve(queue, place, group, sink);
        true
    }

    /// Serves the pops of all groups in all partitions, after the queue's options changed or it was emptied.
    pub(super) fn serve_queue<S: Sink>(&mut self, queue: u32, sink: &mut S) {
        for group in 0..self.queues[queue].groups.len() as u16 {
            if self.queues[queue].groups[usize::from(group)].is_some() {
                self.serve_group(queue, group, sink);
            }
        }
    }

    /// Serves the pops of a group, in the order of arrival, until none can be served. Also opens and closes windows.
    /// Reads every partition.
    pub(super) fn serve_group<S: Sink>(&mut self, queue: u32, group: u16, sink: &mut S) {
        while self.queues[queue].group(group).parked > 0 {
            let heads = self.list_heads(queue, group);
            let Some(first) = heads.into_iter().find(|head| self.can_answer(head)) else { return };
            self.answer(first.waiter, sink);
        }
    }

    /// The heads of the group's wait lists, in the order of arrival.
    fn list_heads(&mut self, queue: u32, group: u16) -> Vec<ListHead> {
        let record = &self.queues[queue];
        let any = record.group(group).waiters.head;
        let mut heads = Vec::new();
        // The first pop of any partition can be answered if it is first in line for at least one partition with
        // messages.
        let (mut available, mut is_first) = (0, false);
        for place in record.contents.iter().flat_map(|contents| contents.places()) {
            let partition = record.contents().partition(place);
            let here = partition.available(group);
            let one = partition.cursor(group).map_or(NONE, |cursor| cursor.waiters.head);
            let first = self.earlier(any, one);
            available += here;
            is_first |= here > 0 && first == any;
            if one != NONE {
                heads.push(ListHead { waiter: one, available: here, is_first: here > 0 && first == one });
            }
        }
        if any != NONE {
            heads.push(ListHead { waiter: any, available, is_first });
        }
        heads.sort_by_key(|head| self.waiters.get(head.waiter).ticket);
        heads
    }

    /// Whether the head of a wait list can be answered now. Opens or closes its window if not.
    fn can_answer(&mut self, head: &ListHead) -> bool {
        let waiter = self.waiters.get(head.waiter);
        let (queue, batch, deadline_ms, end_ms) =
            (waiter.queue, waiter.batch, waiter.deadline_ms, waiter.window_end_ms);
        if head.available == 0 {
            if end_ms.is_some() {
                self.set_window(head.waiter, None, deadline_ms);
            }
            return false;
        }
        if !head.is_first {
            return false;
        }
        let Some(window) = self.limits(queue).window else { return true };
        if head.available >= u64::from(window.count.min(batch)) {
            return true;
        }
        if end_ms.is_none() {
            let end_ms = self.now_ms.saturating_add(window.ms).min(deadline_ms);
            self.set_window(head.waiter, Some(end_ms), end_ms);
        }
        false
    }

    fn set_window(&mut self, index: u32, end_ms: Option<Millis>, due_ms: Millis) {
        let timer = self.waiters.get(index).timer;
        if timer != NONE {
            self.wait_timers.cancel(timer);
        }
        let timer = self.wait_timers.insert(due_ms, WaitTimer::Pop(index));
        let waiter = self.waiters.get_mut(index);
        (waiter.window_end_ms, waiter.timer) = (end_ms, timer);
    }

    /// Handles the timer of a parked pop: its window or its timeout has ended.
    pub(super) fn on_wait_timer<S: Sink>(&mut self, index: u32, sink: &mut S) {
        let waiter = self.waiters.get_mut(index);
        waiter.timer = NONE;
        let (queue, group, windowed) = (waiter.queue, waiter.group, waiter.window_end_ms.is_some());
        if windowed && self.answer(index, sink) {
            self.serve_group(queue, group, sink);
            return;
        }
        let waiter = self.waiters.get(index);
        if waiter.deadline_ms > self.now_ms {
            self.set_window(index, None, waiter.deadline_ms);
            return;
        }
        self.answer_empty(index, sink);
        if windowed && self.queues.get(queue).is_some() {
            self.serve_group(queue, group, sink);
        }
    }

    /// Answers a parked pop with the messages that are available to it. Returns whether there were any.
    fn answer<S: Sink>(&mut self, index: u32, sink: &mut S) -> bool {
        let waiter = self.waiters.get(index);
        let (queue, group, id) = (waiter.queue, waiter.group, waiter.id);
        let scope = if waiter.partition == NONE { Scope::Any } else { Scope::One(waiter.partition) };
        let (batch, bytes_max, auto_ack) = (waiter.batch, waiter.bytes_max, waiter.auto_ack);
        if waiter.is_look {
            let place = if let Scope::One(place) = scope { Some(place) } else { self.first_place(queue, group) };
            let Some(pushed_us) = place.and_then(|place| self.first_push_us(queue, group, place)) else { return false };
            self.unpark(index);
            sink.wake(id, pushed_us, self.woken_pops(queue));
            return true;
        }
        let Some(claim) = self.take(queue, group, scope, batch, bytes_max, auto_ack) else { return false };
        self.unpark(index);
        self.deliver(queue, id, Some(claim), sink);
        self.update_idle(queue);
        true
    }

    /// Of the heads of two wait lists, the one that arrived first.
    fn earlier(&self, one: u32, other: u32) -> u32 {
        if one == NONE || other == NONE {
            return if one == NONE { other } else { one };
        }
        if self.waiters.get(one).ticket < self.waiters.get(other).ticket { one } else { other }
    }
}

/// The head of a wait list.
struct ListHead {
    waiter: u32,
    /// The number of messages that are available to it.
    available: u64,
    /// Whether it is first in line for a partition with available messages.
    is_first: bool,
}
