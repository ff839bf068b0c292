//! A consumer group of a queue: its cursors, and its candidates, which are the partitions with messages for it.
//!
//! A partition with messages after the cursor is a candidate. Candidates that can be popped now are in `ready`. Those
//! that a lease or a delay holds back are in `timed`, ordered by when that ends. A pop takes from the front of `ready`,
//! so it never checks partitions without messages, and every partition gets its turn.
//!
//! Only cached partitions are listed. The group's [scan](super::scan) brings in the others.

use std::{collections::VecDeque, sync::Arc};

use queen_coop as coop;
use queen_model::homes::Share;
use queen_model::{
    delay::Delay,
    row::{CursorRow, GroupRow},
    spans::Spans,
    store::JobId,
};

use super::{Scan, timed::Timed};
use crate::{
    OpKey, PartitionSlot, QueueSlot,
    meter::HashMap,
    picker::{Position, Turn},
    pops::CachedSpans,
    rows::{EvictionState, Partition, Queue, shrink},
};

/// A window buffer releases its messages early when it has this many.
const WINDOW_MESSAGES: u64 = 100;

/// A consumer group of a queue.
#[derive(Debug, Default)]
pub(crate) struct Group {
    pub(crate) queue: QueueSlot,
    pub(crate) name: Arc<str>,
    /// Its registration, once it has one.
    pub(crate) row: Option<GroupRow>,
    /// Whether the store has to be asked before `None` can be taken to mean that it has none.
    pub(crate) is_row_unread: bool,
    /// Whether its pops have been [noted](super::queue_mode), if they have to be.
    pub(crate) is_noted: bool,
    /// Only once it pops the whole queue.
    pub(crate) scan: Option<Scan>,
    /// The last job that started before an operator's change of the group was known. What it has read or written may be
    /// overwritten.
    pub(crate) changed_by: JobId,
    /// The time of that change, by which it is recognized when it is reported again.
    pub(crate) changed_us: i64,
    /// Boxed, because the map moves all its entries when it grows.
    pub(crate) cursors: HashMap<PartitionSlot, Box<Cursor>>,
    pub(crate) spans: CachedSpans,
    pub(crate) ready: VecDeque<PartitionSlot>,
    /// The digest of a share session's partitions, if it has none of those.
    pub(crate) none_ready_for: Option<u64>,
    /// Removed partitions whose entries there wait for the [sweep](Self::sweep).
    dropped: Vec<usize>,
    pub(crate) timed: Timed,
    /// The [share](super::shares) that its pops are limited to, and until which store time.
    pub(crate) share: Option<(Share, i64)>,
    /// When the log's timer for this group fires.
    pub(crate) timer_us: Option<i64>,
    /// Pops that wait for any partition, the longest waiting first. May contain operations that are gone.
    pub(crate) parked: VecDeque<OpKey>,
    /// Pops that wait for one partition.
    pub(crate) pinned: HashMap<PartitionSlot, VecDeque<OpKey>>,
    pub(crate) eviction_state: EvictionState,
    /// The size that its cursors are counted with.
    pub(crate) cursor_bytes: usize,
}

/// A group's cursor in a partition.
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    pub(crate) state: CursorState,
    /// Whether a write of it is in a batch.
    pub(crate) busy: bool,
    /// The job that read or wrote it last.
    pub(crate) confirmed_by: JobId,
    /// The version that its last write replaces. A read that began during that write may still return it.
    replaced: Option<i64>,
    /// Whether its lease ends earlier than the store says, whose clock was set back. A new read would prolong it.
    pub(crate) is_shortened: bool,
    list: CandidateList,
    /// Whether `ready` has an entry for the partition, which may be stale.
    enqueued: bool,
    /// Whether a page has brought it, and it has not had its turn since.
    pub(crate) awaits_turn: bool,
    /// Whether it was left to another broker since a page last brought it.
    pub(crate) is_aside: bool,
    /// How many claims in a row other brokers have preceded, while there were messages left.
    pub(crate) lost_claims: u8,
    /// The end of what this broker has delivered. The position forgets that when a retry takes a smaller batch.
    pub(crate) delivered_until: u64,
    /// Whether retries or new messages come next, if leases are per message.
    pub(crate) turn: Turn,
    /// The job that has last begun to read its shelf.
    pub(crate) shelf_read_by: JobId,
    /// With a partition lease, the end of a failed batch whose messages come one by one until the guilty one is found.
    pub(crate) suspects_end: u64,
    /// When a pop looks next whether compaction has removed its delayed message.
    pub(crate) recheck_delay_us: i64,
    /// How far that look has come, if it has spans.
    pub(crate) recheck_offset: u64,
}

/// The cached state of a cursor.
#[derive(Debug, Default, Clone)]
pub(crate) enum CursorState {
    /// It has not been read yet.
    #[default]
    Unread,
    /// It does not exist. `start` is the offset at which the group starts, if that is known.
    Absent { start: Option<u64> },
    /// It exists.
    Row(Position),
}

/// The list of candidates that a partition is in.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum CandidateList {
    #[default]
    None,
    Ready,
    Timed(i64),
}

/// Whether a partition has messages for a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Availability {
    /// No messages, or the cursor is being written.
    Nothing,
    /// Messages that can be popped from this store time on.
    Later(i64),
    /// The same, where a retry waits for that time.
    Delayed(i64),
    /// Messages that can be popped now, or the partition has to be checked.
    Now,
}

impl Cursor {
    /// Whether it must not be evicted.
    pub(crate) fn must_stay(&self) -> bool {
        self.busy || self.is_shortened
    }

    pub(crate) fn is_leased(&self, now_us: i64) -> bool {
        matches!(&self.state, CursorState::Row(position) if position.live_lease(now_us).is_some())
    }

    /// Marks it as being written.
    pub(crate) fn lock(&mut self) {
        self.busy = true;
        if let CursorState::Row(position) = &self.state {
            self.replaced = Some(position.version);
        }
    }

    /// Updates the cursor from its row, which `job` has read when the store's time was `latest_us` at most.
    fn read(&mut self, row: &CursorRow, latest_us: i64, job: JobId) {
        let is_replaced = |known: &Position| known.version != row.version && self.replaced == Some(row.version);
        if matches!(&self.state, CursorState::Row(known) if is_replaced(known)) {
            return;
        }
        let mut position = Position::from(row);
        position.lease = position.lease.map(|lease| lease.shortened(latest_us));
        if let (Some(lease), CursorState::Row(Position { version, lease: Some(known), .. })) =
            (&mut position.lease, &self.state)
            && *version == row.version
        {
            // Its expiry was shortened when it was first read.
            lease.until_us = lease.until_us.min(known.until_us);
        }
        self.is_shortened = position.lease != row.lease;
        self.state = CursorState::Row(position);
        self.confirmed_by = job;
    }
}

impl Group {
    pub(crate) fn new(queue: QueueSlot, name: Arc<str>, is_row_unread: bool) -> Self {
        Self { queue, name, is_row_unread, ..Self::default() }
    }

    /// Whether an operator has paused it. None of its partitions is a candidate then.
    pub(crate) fn is_paused(&self) -> bool {
        self.row.as_ref().is_some_and(|row| row.is_paused)
    }

    /// The timestamp at which it starts where it has no cursor.
    pub(crate) fn start_us(&self) -> i64 {
        self.row.as_ref().map_or(0, |row| row.from_us)
    }

    /// Whether partitions that are not among its candidates may have messages now.
    pub(crate) fn has_unread(&self) -> bool {
        self.scan.as_ref().is_some_and(|scan| scan.unread.any())
    }

    /// When the next candidate or unread partition becomes ready.
    pub(crate) fn timed_us(&self) -> Option<i64> {
        let unread_us = self.scan.as_ref().and_then(|scan| scan.unread.timed_us());
        self.timed.first().map(|(at_us, _)| at_us).into_iter().chain(unread_us).min()
    }

    /// Keeps the number of a partition that is about to be evicted, if it may have messages. One with a lease is read again
    /// by `leased_check_us`.
    pub(crate) fn note_eviction(
        &mut self,
        key: PartitionSlot,
        partition: &Partition,
        now_us: i64,
        leased_check_us: i64,
    ) {
        let Some(Scan { unread, has_served, .. }) = &mut self.scan else { return };
        let cursor = self.cursors.get(&key);
        match cursor.map_or(CandidateList::None, |cursor| cursor.list) {
            CandidateList::Ready if *has_served && cursor.is_some_and(|cursor| cursor.awaits_turn) => {
                unread.put_back(partition.number)
            }
            CandidateList::None if !partition.stale => {}
            CandidateList::None | CandidateList::Ready => unread.add(partition.number),
            CandidateList::Timed(at_us)
                if self.spans.has(key) || cursor.is_some_and(|cursor| cursor.is_leased(now_us)) =>
            {
                unread.add_timed(partition.number, at_us.min(leased_check_us));
            }
            CandidateList::Timed(at_us) => unread.add_timed(partition.number, at_us),
        }
    }

    /// Updates a cursor and its spans from its row, as [`Cursor::read`] does.
    pub(crate) fn read_cursor(&mut self, key: PartitionSlot, row: &CursorRow, latest_us: i64, job: JobId) {
        let cursor = self.cursors.entry(key).or_default();
        let has_row =
            |cursor: &Cursor| matches!(&cursor.state, CursorState::Row(known) if known.version == row.version);
        if has_row(cursor) && !row.spans.is_none() {
            cursor.confirmed_by = job;
            return;
        }
        cursor.read(row, latest_us, job);
        if has_row(cursor) && row.spans.is_omitted() {
            cursor.state = CursorState::Unread;
        } else if has_row(cursor) {
            self.spans.set(key, row.spans.clone());
            cursor.is_shortened |= self.spans.shorten(key, latest_us);
        }
    }

    /// The cached state of the cursor in a partition.
    pub(crate) fn cursor_state(&self, key: PartitionSlot) -> CursorState {
        self.cursors.get(&key).map_or(CursorState::Unread, |cursor| cursor.state.clone())
    }

    pub(crate) fn is_busy(&self, key: PartitionSlot) -> bool {
        self.cursors.get(&key).is_some_and(|cursor| cursor.busy)
    }

    pub(crate) fn cursor(&mut self, key: PartitionSlot) -> &mut Cursor {
        self.cursors.entry(key).or_default()
    }

    /// Where the group starts in a partition without a cursor, if that can be told without reading segments. A
    /// transaction that was open at that time counts as new, so the group gets all of it.
    pub(crate) fn start(&self, partition: &Partition) -> Option<u64> {
        let row = self.row.as_ref()?;
        if row.from_us <= 0 {
            Some(partition.log_start)
        } else if partition.stamp_us < row.from_us {
            Some(partition.stable())
        } else {
            None
        }
    }

    /// Whether a partition has messages for the group at `now_us`.
    pub(crate) fn availability(
        &self,
        key: PartitionSlot,
        partition: &Partition,
        queue: &Queue,
        now_us: i64,
    ) -> Availability {
        if self.is_busy(key) || self.is_paused() {
            return Availability::Nothing;
        }
        let (next, lease, delay) = match self.cursor_state(key) {
            CursorState::Unread => return Availability::Now,
            CursorState::Absent { start } => match start.or_else(|| self.start(partition)) {
                Some(start) => (start, None, None),
                None => return Availability::Now,
            },
            CursorState::Row(position) if self.is_shared(key, queue) => {
                return self.shared_availability((key, &position), partition, queue, now_us);
            }
            CursorState::Row(position) => {
                (position.next, position.lease, position.live_delay(partition.log_start, now_us))
            }
        };
        let next = next.max(partition.log_start);
        // If the row is stale, the end of the log is unknown.
        let end = partition.readable_end();
        if next >= end && !partition.stale {
            return Availability::Nothing;
        }
        if let Some(Delay { until_us, .. }) = delay {
            let at_us =
                if queue.may_be_compacted() { until_us.min(self.cursors[&key].recheck_delay_us) } else { until_us };
            return if at_us > now_us { Availability::Delayed(at_us) } else { Availability::Now };
        }
        let from_us = lease.map_or(0, |lease| lease.until_us).max(self.visible_us(next, partition, queue));
        if from_us > now_us { Availability::Later(from_us) } else { Availability::Now }
    }

    /// When the queue's delay and window buffer let the messages from `next` on go, or 0.
    pub(crate) fn visible_us(&self, next: u64, partition: &Partition, queue: &Queue) -> i64 {
        let options = &queue.row.options;
        if options.delayed_s <= 0 && options.window_buffer_s <= 0 {
            return 0;
        }
        let next = partition.past_gaps_for(next, Some(&self.name));
        let is_collecting = partition.readable_end().saturating_sub(next) < WINDOW_MESSAGES;
        let wait_s = options.delayed_s.max(if is_collecting { options.window_buffer_s } else { 0 });
        // A segment that is not cached has to be checked. Old messages are not delayed for long anyway.
        partition.segment(next).map_or(0, |cached| cached.segment.stamp_at(next) + wait_s * 1_000_000)
    }

    /// Moves a partition to the list that fits its availability. Returns whether it can be popped now.
    pub(crate) fn update_candidate(&mut self, key: PartitionSlot, availability: Availability) -> bool {
        let list = match availability {
            Availability::Nothing => CandidateList::None,
            Availability::Later(at_us) | Availability::Delayed(at_us) => CandidateList::Timed(at_us),
            Availability::Now => CandidateList::Ready,
        };
        let before = self.cursors.get(&key).map_or(CandidateList::None, |cursor| cursor.list);
        if before == list {
            return list == CandidateList::Ready;
        }
        // If it was ready, its entry in `ready` stays and is skipped later.
        if let CandidateList::Timed(at_us) = before {
            self.timed.remove((at_us, key));
        }
        self.cursor(key).list = list;
        match list {
            CandidateList::None => {}
            CandidateList::Ready => {
                self.none_ready_for = None;
                if !std::mem::replace(&mut self.cursor(key).enqueued, true) {
                    self.ready.push_back(key);
                }
            }
            CandidateList::Timed(at_us) => {
                self.timed.insert((at_us, key), availability == Availability::Delayed(at_us))
            }
        }
        list == CandidateList::Ready
    }

    /// Whether a partition in `ready` still belongs there.
    pub(crate) fn is_ready(&self, key: PartitionSlot) -> bool {
        self.cursors.get(&key).is_some_and(|cursor| cursor.list == CandidateList::Ready)
    }

    /// Removes stale entries from the front of `ready`.
    pub(crate) fn tidy(&mut self) {
        while let Some(&first) = self.ready.front()
            && !self.is_ready(first)
        {
            self.ready.pop_front();
            self.mark_dequeued(first);
        }
    }

    /// Removes a claimed partition from the candidates.
    pub(crate) fn take(&mut self, key: PartitionSlot) {
        if let Some(scan) = &mut self.scan
            && let Some(cursor) = self.cursors.get_mut(&key).filter(|cursor| cursor.list == CandidateList::Ready)
        {
            (cursor.awaits_turn, scan.turns, scan.has_served) = (false, scan.turns.saturating_sub(1), true);
        }
        self.update_candidate(key, Availability::Nothing);
        if self.ready.front() == Some(&key) {
            self.ready.pop_front();
            self.mark_dequeued(key);
        }
    }

    fn mark_dequeued(&mut self, key: PartitionSlot) {
        if let Some(cursor) = self.cursors.get_mut(&key) {
            cursor.enqueued = false;
        }
    }

    /// Removes a partition, except for its entry in `ready`. [`sweep`](Self::sweep) removes those for many partitions
    /// at once. Returns the pops that wait for the partition.
    pub(crate) fn drop_partition(&mut self, key: PartitionSlot) -> VecDeque<OpKey> {
        self.update_candidate(key, Availability::Nothing);
        if self.cursors.remove(&key).is_some_and(|cursor| cursor.enqueued) {
            self.dropped.push(key.into());
        }
        self.spans.set(key, Spans::NONE);
        shrink::map(&mut self.cursors);
        self.pinned.remove(&key).unwrap_or_default()
    }

    /// Removes the entries of removed partitions from `ready`, before other partitions can get their keys.
    pub(crate) fn sweep(&mut self) {
        let Some(&last) = self.dropped.iter().max() else { return };
        // Each small step of retention comes here, so a look-up for each entry would cost too much.
        let mut is_dropped = vec![false; last + 1];
        std::mem::take(&mut self.dropped).into_iter().for_each(|slot| is_dropped[slot] = true);
        coop::spend_bytes(2 * self.ready.len());
        self.ready.retain(|&ready| is_dropped.get(usize::from(ready)) != Some(&true));
        shrink::queue(&mut self.ready);
    }
}

#[cfg(feature = "invariants")]
impl Group {
    /// Checks the lists of candidates against the cursors.
    pub(crate) fn check(&self) {
        let (mut enqueued, mut timed) = (0, 0);
        for (&partition, cursor) in &self.cursors {
            enqueued += usize::from(cursor.enqueued);
            assert!(!cursor.busy || cursor.list == CandidateList::None, "a locked cursor is no candidate");
            match cursor.list {
                CandidateList::None => {}
                CandidateList::Ready => assert!(self.ready.contains(&partition), "a ready candidate is listed"),
                CandidateList::Timed(at_us) => {
                    assert!(self.timed.contains((at_us, partition)), "a timed candidate is listed");
                    assert!(self.timer_us.is_some_and(|timer_us| timer_us <= at_us), "the timer fires in time");
                    timed += 1;
                }
            }
        }
        let is_in_time = |at_us| self.timer_us.is_some_and(|timer_us| timer_us <= at_us);
        assert!(self.timed_us().is_none_or(is_in_time), "the timer fires in time for unread partitions");
        assert_eq!((self.ready.len(), self.timed.len()), (enqueued, timed), "ready and timed candidates");
    }

    /// Whether a pop is in one of its waiting lists.
    pub(crate) fn has_waiting(&self, key: OpKey) -> bool {
        self.parked.contains(&key) || self.pinned.values().any(|waiting| waiting.contains(&key))
    }
}

#[cfg(test)]
mod tests {
    use queen_model::{id::Uuid, row::Failures};

    use super::*;

    fn row(version: i64) -> CursorRow {
        let (partition, failures) = (Uuid([1; 16]), Failures::default());
        CursorRow {
            partition,
            group: "g".into(),
            version,
            next: 0,
            run_end: 0,
            lease: None,
            failures,
            consumed: 0,
            spans: Spans::NONE,
        }
    }

    #[test]
    fn a_read_that_began_during_a_write_does_not_undo_it() {
        let mut cursor = Cursor::default();
        cursor.read(&row(7), 0, 1);
        cursor.lock();
        cursor.state = CursorState::Row(Position::from(&row(8)));
        for (found, known) in [(7, 8), (9, 9)] {
            cursor.read(&row(found), 0, 3);
            assert!(matches!(cursor.state, CursorState::Row(position) if position.version == known), "{cursor:?}");
        }
    }
}
