//! Takes the message of a call with a deadline out of its queue when the call ends.
//!
//! Each such message has a [`Deadline`] until its payload is freed. One that a worker holds when its call ends stays, so that the
//! worker's ack counts, and is dropped if it comes back.

use queen_ids::{CallTerms, TenantId};

use super::{Engine, StateTimer, messages::Cause};
use crate::{
    Millis,
    delivery::Run,
    index::Index,
    slab::{NONE, Slab},
};

#[derive(Copy, Clone)]
struct Deadline {
    call: u64,
    queue: u32,
    place: u32,
    sequence: u64,
    timer: u32,
    has_ended: bool,
}

/// The deadlines of an engine, by the ids of their calls. During a handover, two messages may be of one call.
pub(super) struct Deadlines {
    slab: Slab<Deadline>,
    index: Index,
}

/// Brokers choose the ids, and count them up.
const fn hash_of(call: u64) -> u64 {
    call.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26)
}

impl Deadlines {
    pub(super) fn new() -> Self {
        Self { slab: Slab::new(), index: Index::default() }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.slab.len() == 0
    }

    fn find(&self, call: u64, is_it: impl Fn(&Deadline) -> bool) -> Option<u32> {
        self.index.find(hash_of(call), |&index| self.slab[index].call == call && is_it(&self.slab[index]))
    }

    /// That of a message, if it has one.
    fn of(&self, terms: Option<CallTerms>, sequence: u64) -> Option<u32> {
        self.find(terms.filter(|terms| terms.has_deadline)?.id, |deadline| deadline.sequence == sequence)
    }

    /// Forgets the deadline of a message whose payload is about to be freed, if it has one.
    pub(super) fn remove(&mut self, terms: Option<CallTerms>, sequence: u64, timers: &mut super::Wheel<StateTimer>) {
        let Some(index) = self.of(terms, sequence) else { return };
        self.index.remove(index, |&index| hash_of(self.slab[index].call));
        let timer = self.slab.remove(index).timer;
        if timer != NONE {
            timers.cancel(timer);
        }
    }
}

impl Engine {
    /// Watches the deadline of a message that was just pushed or adopted.
    pub(super) fn add_deadline(&mut self, queue: u32, place: u32, sequence: u64, call: u64, due_ms: Millis) {
        let Deadlines { slab, index } = &mut self.deadlines;
        let new = slab.insert(Deadline { call, queue, place, sequence, timer: NONE, has_ended: false });
        index.insert(new, |&index| hash_of(slab[index].call));
        slab[new].timer = self.state_timers.insert(due_ms, StateTimer::Deadline(new));
    }

    /// Ends a call with a deadline whose caller has left, in O(1). Returns whether its message was here.
    pub fn withdraw(&mut self, now_ms: Millis, tenant: TenantId, call: u64) -> bool {
        self.set_time(now_ms);
        let is_own = |deadline: &Deadline| self.tenants.id(self.queues[deadline.queue].tenant) == tenant;
        let found = self.deadlines.find(call, is_own);
        found.inspect(|&index| self.end_deadline(index, Cause::Withdrawn)).is_some()
    }

    /// Returns the queue of the call.
    pub(super) fn on_deadline_timer(&mut self, index: u32) -> u32 {
        let deadline = &mut self.deadlines.slab[index];
        deadline.timer = NONE;
        let queue = deadline.queue;
        self.end_deadline(index, Cause::Deadline);
        queue
    }

    fn end_deadline(&mut self, index: u32, cause: Cause) {
        let Deadline { queue, place, sequence, timer, .. } = self.deadlines.slab[index];
        let record = &self.queues[queue];
        let partition = record.contents().partition(place);
        let at = partition.find(sequence).expect("a message with a deadline is live");
        let is_leased = || record.group_slots().all(|group| self.leases.attempts(group, sequence).is_some());
        if partition.ring[at].is_spent(record.group_count) || record.group_count > 0 && is_leased() {
            if timer == NONE {
                // It may also come back by a way that does not look, as when its group is removed.
                let due_ms = self.now_ms.saturating_add(self.limits(queue).lease_ms);
                self.deadlines.slab[index].timer = self.state_timers.insert(due_ms, StateTimer::Deadline(index));
            }
            self.deadlines.slab[index].has_ended = true;
            return;
        }
        self.note_missed_deadline(queue, place, at);
        self.drop_call(queue, place, at, cause);
        self.refresh(queue, place);
        self.tidy(queue, place);
        self.update_idle(queue);
    }

    /// Drops a counted message wherever it stands. The caller refreshes and tidies the partition.
    pub(super) fn drop_call(&mut self, queue: u32, place: u32, at: usize, cause: Cause) {
        self.drop_message(queue, place, at, cause);
        self.queues[queue].contents_mut().partition_mut(place).skip_dead();
    }

    /// Drops those of a run of returned messages whose calls have ended. If the worker may have got them, all with a deadline have.
    pub(super) fn drop_ended_calls(&mut self, queue: u32, run: Run, is_in_doubt: bool) {
        if self.deadlines.is_empty() {
            return;
        }
        let (place, groups) = (run.partition, self.queues[queue].group_count);
        let partition = self.queues[queue].contents().partition(place);
        for at in partition.lower_bound(run.first)..partition.lower_bound(run.last + 1) {
            let contents = self.queues[queue].contents();
            let slot = &contents.partition(place).ring[at];
            let terms = slot.is_counted(groups).then(|| contents.chunks.terms(slot.span)).flatten();
            let deadline = self.deadlines.of(terms, slot.sequence);
            if deadline.is_some_and(|index| is_in_doubt || self.deadlines.slab[index].has_ended) {
                self.drop_call(queue, place, at, Cause::Withdrawn);
            }
        }
    }

    /// Checks that the deadlines are those of the live messages.
    #[cfg(any(test, feature = "invariants"))]
    pub(super) fn check_deadlines(&self) {
        let mut count = 0;
        for queue in 0..self.queues.slots() {
            let Some(contents) = self.queues.get(queue).and_then(|queue| queue.contents.as_ref()) else { continue };
            for place in contents.places() {
                for slot in contents.partition(place).ring.iter().filter(|slot| !slot.is_dead()) {
                    let Some(terms) = contents.chunks.terms(slot.span).filter(|it| it.has_deadline) else { continue };
                    let deadline =
                        self.deadlines.slab[self.deadlines.of(Some(terms), slot.sequence).expect("it is watched")];
                    assert!((deadline.queue, deadline.place) == (queue, place) && deadline.timer != NONE);
                    count += 1;
                }
            }
        }
        assert_eq!(self.deadlines.slab.len(), count, "a deadline goes with its message");
    }
}
