//! A partition: its messages in the order of their sequence, and every group's cursor over them.
//!
//! A message is a [`Slot`] of 32 bytes. It is in one of three states:
//!
//! - *counted*: at least one group has not consumed it, or there is no group. It counts towards depth and bounds.
//! - *spent*: every group has consumed it, but an answer that contains it is not written yet ([`Slot::pins`]), so the
//!   message may be returned. It no longer counts, but its payload stays in memory.
//! - *dead*: its payload is freed. Dead slots are removed from the front at once, and from the middle when there are as
//!   many as live ones.
//!
//! A group's cursor has a sequence `next`, the messages that were returned to the group ([`Cursor::returned`]), and its
//! leases. The group has consumed all other messages below `next`.
//!
//! Messages from `max(next, floor)` on are *fresh* for the group: they were never delivered to it, and none of them is
//! spent. A message that every group has consumed was consumed by this one, too. And a group that is created while there are
//! spent slots gets its cursor at once ([`Partition::init_cursor`]). Only a call with a deadline leaves a dead slot among them,
//! because other drops take the oldest messages first.
//!
//! Messages that are adopted from another engine may go in front of the messages that are here already, below the
//! `next` of some groups. For these groups they become returned messages ([`Partition::import_position`]). Only then
//! can a message reach its TTL before one in front of it does. Its dead slot is then removed at once.

use std::collections::BTreeMap;

use queen_ids::CallTerms;

use crate::Millis;
use crate::paged::Paged;
use crate::parcel::GroupPosition;
use crate::payload::Span;
use crate::slab::NONE;

/// When a message was first pushed: microseconds on the engine's clock. Before the start of that clock if another engine
/// pushed the message earlier.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct PushTime(i64);

impl PushTime {
    /// Later than every push.
    pub(crate) const NEVER: Self = Self(i64::MAX);

    pub(crate) fn at(now_us: u64) -> Self {
        Self(i64::try_from(now_us).unwrap_or(i64::MAX))
    }

    /// The push time of a message that has this age now.
    pub(crate) fn ago(now_ms: Millis, age_ms: u64) -> Self {
        Self(Self::at(now_ms.saturating_mul(1000)).0.saturating_sub_unsigned(age_ms.saturating_mul(1000)))
    }

    /// The same time on a clock that is ahead by so much.
    pub(crate) const fn shifted(self, by_us: i64) -> Self {
        Self(self.0.saturating_add(by_us))
    }

    /// How far this is after another time.
    pub(crate) const fn since_us(self, other: Self) -> i64 {
        self.0.saturating_sub(other.0)
    }

    pub(crate) fn age_ms(self, now_ms: Millis) -> u64 {
        u64::try_from(i64::try_from(now_ms).unwrap_or(i64::MAX).saturating_sub(self.ms())).unwrap_or(0)
    }

    pub(crate) fn age_us(self, now_us: u64) -> u64 {
        u64::try_from(Self::at(now_us).0.saturating_sub(self.0)).unwrap_or(0)
    }

    /// The time `ms` after the push, or the clock's start if that is later.
    pub(crate) fn plus(self, ms: u64) -> Millis {
        Millis::try_from(self.ms().saturating_add_unsigned(ms)).unwrap_or(0)
    }

    /// When the caller of a message with these terms stops waiting.
    pub(crate) fn end_of(self, terms: CallTerms) -> Millis {
        self.plus(terms.wait_ms.into())
    }

    /// The millisecond of the push.
    fn ms(self) -> i64 {
        self.0.div_euclid(1000)
    }
}

/// One message.
#[derive(Clone, Debug)]
pub(crate) struct Slot {
    pub(crate) sequence: u64,
    pub(crate) pushed_at: PushTime,
    pub(crate) span: Span,
    /// Groups that have consumed it.
    pub(crate) consumed: u16,
    /// AutoAck deliveries of the message whose answers are not written yet.
    pub(crate) pins: u16,
}

impl Slot {
    pub(crate) const fn is_dead(&self) -> bool {
        self.span.chunk == NONE
    }

    /// Whether it is a live call.
    pub(crate) const fn is_call(&self) -> bool {
        self.span.is_call() && !self.is_dead()
    }

    /// Whether every one of `groups` groups has consumed it.
    pub(crate) const fn is_spent(&self, groups: u16) -> bool {
        groups > 0 && self.consumed == groups
    }

    pub(crate) const fn is_counted(&self, groups: u16) -> bool {
        !self.is_dead() && !self.is_spent(groups)
    }
}

/// A doubly linked list over a slab.
#[derive(Copy, Clone, PartialEq, Eq)]
pub(crate) struct List {
    pub(crate) head: u32,
    pub(crate) tail: u32,
}

impl List {
    pub(crate) const EMPTY: Self = Self { head: NONE, tail: NONE };

    #[cfg(any(test, feature = "invariants"))]
    pub(crate) const fn is_empty(self) -> bool {
        self.head == NONE
    }
}

/// A group's position in a partition.
pub(crate) struct Cursor {
    pub(crate) group: u16,
    /// Fresh messages begin here, or at the floor if that is higher.
    pub(crate) next: u64,
    /// Messages that were returned to the group, with the attempts made so far.
    pub(crate) returned: BTreeMap<u64, u32>,
    /// Leases, in the order in which they expire.
    pub(crate) leases: List,
    pub(crate) leased: u32,
    /// The timer of the oldest lease, or of an older one that has ended since.
    pub(crate) lease_timer: u32,
    /// This partition's key in the group's ready set; `None` while nothing is available.
    pub(crate) ready_key: Option<u64>,
    /// Parked pops of the group that take from this partition alone.
    pub(crate) waiters: List,
}

impl Cursor {
    pub(crate) const fn new(group: u16) -> Self {
        Self {
            group,
            next: 0,
            returned: BTreeMap::new(),
            leases: List::EMPTY,
            leased: 0,
            lease_timer: NONE,
            ready_key: None,
            waiters: List::EMPTY,
        }
    }
}

pub(crate) struct Partition {
    /// Empty for `Default`, the name of most partitions, which saves an allocation.
    name: Box<str>,
    pub(crate) ring: Paged<Slot>,
    pub(crate) dead: u32,
    pub(crate) spent: u32,
    /// Counted messages and their payload bytes.
    pub(crate) depth: u64,
    pub(crate) bytes: u64,
    /// Messages below this were dropped, unless they were returned since.
    pub(crate) floor: u64,
    /// No slot below this is counted.
    oldest_hint: u64,
    /// Sorted by group.
    pub(crate) cursors: Vec<Cursor>,
    pub(crate) ttl_timer: u32,
    /// This partition's key in the queue's order by age, if the queue has one.
    pub(crate) age_key: Option<u64>,
    /// Parked pops that take from this partition alone.
    pub(crate) waiting: u32,
    /// Whether older messages may follow newer ones. That happens when two engines held the partition for a while and
    /// one adopted the messages of the other.
    has_mixed_ages: bool,
}

/// The partition of pushes that name none.
const DEFAULT_NAME: &str = "Default";

impl Partition {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: if name == DEFAULT_NAME { Box::default() } else { name.into() },
            ring: Paged::new(),
            dead: 0,
            spent: 0,
            depth: 0,
            bytes: 0,
            floor: 0,
            oldest_hint: 0,
            cursors: Vec::new(),
            ttl_timer: NONE,
            age_key: None,
            waiting: 0,
            has_mixed_ages: false,
        }
    }

    pub(crate) fn name(&self) -> &str {
        if self.name.is_empty() { DEFAULT_NAME } else { &self.name }
    }

    /// The index of the first slot at or after a sequence.
    pub(crate) fn lower_bound(&self, sequence: u64) -> usize {
        let Some(front) = self.ring.front() else { return 0 };
        if sequence <= front.sequence {
            return 0;
        }
        // Sequences are consecutive where pushes went to this partition alone. Then the guess is right.
        let guess = (sequence - front.sequence).min(self.ring.len() as u64) as usize;
        let fits = self.ring.get(guess).is_none_or(|slot| slot.sequence >= sequence)
            && self.ring[guess - 1].sequence < sequence;
        if fits { guess } else { self.ring.partition_point(|slot| slot.sequence < sequence) }
    }

    /// The index of a message that is not dead.
    pub(crate) fn find(&self, sequence: u64) -> Option<usize> {
        let at = self.lower_bound(sequence);
        self.ring.get(at).filter(|slot| slot.sequence == sequence && !slot.is_dead()).map(|_| at)
    }

    pub(crate) fn cursor(&self, group: u16) -> Option<&Cursor> {
        let at = self.cursors.binary_search_by_key(&group, |cursor| cursor.group).ok()?;
        Some(&self.cursors[at])
    }

    pub(crate) fn cursor_mut(&mut self, group: u16) -> Option<&mut Cursor> {
        let at = self.cursors.binary_search_by_key(&group, |cursor| cursor.group).ok()?;
        Some(&mut self.cursors[at])
    }

    /// The group's cursor, created if it has none yet.
    pub(crate) fn cursor_or_new(&mut self, group: u16) -> &mut Cursor {
        let at = self.cursor_index(group);
        &mut self.cursors[at]
    }

    /// The index of the group's cursor, created if it has none yet.
    pub(crate) fn cursor_index(&mut self, group: u16) -> usize {
        match self.cursors.binary_search_by_key(&group, |cursor| cursor.group) {
            Ok(at) => at,
            Err(at) => {
                if self.cursors.capacity() == 0 {
                    self.cursors.reserve_exact(1);
                }
                self.cursors.insert(at, Cursor::new(group));
                at
            }
        }
    }

    /// The index of the first message that was never delivered to the group.
    pub(crate) fn fresh_from(&self, group: u16) -> usize {
        let next = self.cursor(group).map_or(0, |cursor| cursor.next);
        self.first_live(next)
    }

    #[inline]
    fn first_live(&self, sequence: u64) -> usize {
        let from = self.lower_bound(sequence.max(self.floor));
        if self.dead == 0 { from } else { from + self.ring.iter_from(from).take_while(|slot| slot.is_dead()).count() }
    }

    /// Moves the cursors past the dead slots before their fresh messages, so that these are passed only once.
    pub(crate) fn skip_dead(&mut self) {
        for index in 0..self.cursors.len() {
            let next = self.cursors[index].next;
            let passed = self.first_live(next).checked_sub(1).map(|at| &self.ring[at]).filter(|slot| slot.is_dead());
            self.cursors[index].next = passed.map_or(next, |slot| next.max(slot.sequence + 1));
        }
    }

    /// Whether no group has had a live message.
    pub(crate) fn is_undelivered(&self, slot: &Slot) -> bool {
        let lacks = |cursor: &Cursor| slot.sequence >= cursor.next || cursor.returned.get(&slot.sequence) == Some(&0);
        slot.pins == 0 && self.cursors.iter().all(lacks)
    }

    /// The number of messages that are available to the group. While some are, it may include calls that have ended.
    pub(crate) fn available(&self, group: u16) -> u64 {
        let (returned, leased) = self.cursor(group).map_or((0, 0), |cursor| (cursor.returned.len(), cursor.leased));
        ((returned + self.ring.len() - self.fresh_from(group)) as u64).min(self.depth - u64::from(leased))
    }

    /// The sequence of the first message that is available to the group.
    pub(crate) fn head(&self, group: u16) -> Option<u64> {
        if let Some(cursor) = self.cursor(group)
            && let Some((&sequence, _)) = cursor.returned.first_key_value()
        {
            return Some(sequence);
        }
        self.ring.get(self.fresh_from(group)).map(|slot| slot.sequence)
    }

    /// The number of messages that the group has not consumed, including leased ones.
    pub(crate) fn pending(&self, group: u16) -> u64 {
        self.available(group) + self.cursor(group).map_or(0, |cursor| u64::from(cursor.leased))
    }

    /// The index of the first counted message.
    pub(crate) fn oldest(&mut self, groups: u16) -> Option<usize> {
        let from = self.lower_bound(self.oldest_hint);
        let found = (from..self.ring.len()).find(|&at| self.ring[at].is_counted(groups));
        self.oldest_hint = match found {
            Some(at) => self.ring[at].sequence,
            None => self.ring.back().map_or(0, |slot| slot.sequence + 1),
        };
        found
    }

    /// The index of the counted message that was pushed first.
    pub(crate) fn first_pushed(&mut self, groups: u16) -> Option<usize> {
        if !self.has_mixed_ages {
            return self.oldest(groups);
        }
        let counted = (0..self.ring.len()).filter(|&at| self.ring[at].is_counted(groups));
        counted.min_by_key(|&at| self.ring[at].pushed_at)
    }

    /// Whether older messages may follow newer ones.
    pub(crate) const fn has_mixed_ages(&self) -> bool {
        self.has_mixed_ages
    }

    /// Checks again whether older messages follow newer ones.
    pub(crate) fn update_mixed_ages(&mut self) {
        self.has_mixed_ages = !self.ring.iter().is_sorted_by_key(|slot| slot.pushed_at);
    }

    /// Lowers the hint to a message that was adopted or that counts again.
    pub(crate) fn lower_oldest_hint(&mut self, sequence: u64) {
        self.oldest_hint = self.oldest_hint.min(sequence);
    }

    /// Removes dead slots: from the front at once, from the middle once they outnumber the live ones.
    pub(crate) fn sweep(&mut self) {
        while self.dead > 0 && self.ring.front().is_some_and(Slot::is_dead) {
            self.ring.pop_front();
            self.dead -= 1;
        }
        if self.dead as usize > self.ring.len() / 2 + 16 {
            self.remove_dead();
        }
        self.ring.shrink();
    }

    /// Removes all dead slots. This must happen at once where they may be among a group's fresh messages.
    pub(crate) fn remove_dead(&mut self) {
        self.ring.retain(|slot| !slot.is_dead());
        self.dead = 0;
    }

    /// Sets a group's position among messages that were just adopted: `count` consecutive ones from the sequence
    /// `first` on. Without a `position`, the group has consumed none of them.
    pub(crate) fn import_position(&mut self, group: u16, first: u64, count: u64, position: Option<&GroupPosition>) {
        let (fresh_from, returned) =
            position.map_or((0, &[][..]), |position| (u64::from(position.fresh_from), &position.returned[..]));
        let next = self.cursor(group).map_or(0, |cursor| cursor.next);
        // All messages after a fresh one are fresh too. So the adopted messages can be fresh only if those after them
        // are.
        let rest_is_fresh = next.max(self.floor) <= first;
        if rest_is_fresh && fresh_from == 0 {
            return;
        }
        let cursor = self.cursor_or_new(group);
        if rest_is_fresh {
            cursor.next = first + fresh_from;
        } else {
            cursor.next = cursor.next.max(first + count);
            cursor.returned.extend((first + fresh_from..first + count).map(|sequence| (sequence, 0)));
        }
        let came_back = returned.iter().map(|back| (first + u64::from(back.message), back.attempts));
        cursor.returned.extend(came_back);
    }

    /// Whether a new group may need a [cursor of its own](Self::init_cursor).
    pub(crate) fn has_gaps(&self) -> bool {
        self.spent + self.dead > 0 || self.floor > 0 && self.ring.front().is_some_and(|slot| slot.sequence < self.floor)
    }

    /// Creates a new group's cursor where the default, everything from the floor on, would be wrong: the group must not
    /// get spent and dead slots, and it must get messages that were returned below the floor. `groups` includes the new
    /// group.
    pub(crate) fn init_cursor(&mut self, group: u16, groups: u16) {
        let earlier = groups - 1;
        let restored = self.floor > 0 && self.oldest(earlier).is_some_and(|at| self.ring[at].sequence < self.floor);
        if self.spent == 0 && self.dead == 0 && !restored {
            return;
        }
        let (mut next, mut returned, mut uncounted) = (0, BTreeMap::new(), self.spent + self.dead);
        for at in 0..self.ring.len() {
            let slot = &mut self.ring[at];
            if uncounted == 0 && slot.sequence >= self.floor {
                break;
            }
            next = slot.sequence + 1;
            if slot.is_counted(earlier) {
                returned.insert(slot.sequence, 0);
            } else {
                slot.consumed += u16::from(!slot.is_dead());
                uncounted -= 1;
            }
        }
        let cursor = self.cursor_or_new(group);
        (cursor.next, cursor.returned) = (next, returned);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_32_bytes() {
        assert_eq!(size_of::<Slot>(), 32);
    }

    #[test]
    fn a_message_may_be_older_than_the_clock() {
        let pushed_at = PushTime::ago(5, 600);
        assert_eq!((pushed_at.age_ms(5), pushed_at.age_ms(6)), (600, 601));
        assert_eq!((pushed_at.plus(601), pushed_at.plus(600), pushed_at.plus(10)), (6, 5, 0));
        assert_eq!(PushTime::ago(7, 0), PushTime::at(7_000));
        let longest_ms = i64::MAX as u64 / 1000 + 1;
        assert_eq!(
            (PushTime::ago(0, u64::MAX).age_ms(0), PushTime::at(u64::MAX).plus(u64::MAX)),
            (longest_ms, i64::MAX as u64)
        );
    }

    #[test]
    fn the_millisecond_of_a_push_counts_for_its_age_and_the_microsecond_for_its_wait() {
        let pushed_at = PushTime::at(5_999);
        assert_eq!((pushed_at.age_ms(6), pushed_at.plus(1)), (1, 6));
        assert_eq!((pushed_at.age_us(6_001), pushed_at.age_us(5_000)), (2, 0));
    }

    #[test]
    fn a_message_is_found_whether_sequences_are_consecutive_or_not() {
        for step in [1, 3, 7] {
            let mut partition = Partition::new("p");
            for n in 0..50 {
                partition.ring.push_back(Slot {
                    sequence: 10 + n * step,
                    pushed_at: PushTime::at(0),
                    span: Span::EMPTY,
                    consumed: 0,
                    pins: 0,
                });
            }
            for sequence in 0..500 {
                let expected = partition.ring.iter().position(|slot| slot.sequence >= sequence).unwrap_or(50);
                assert_eq!(partition.lower_bound(sequence), expected);
            }
        }
    }
}
