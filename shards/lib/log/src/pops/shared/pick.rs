//! Picks the messages of a pop from a shared cursor: the retries whose turn it is, then new ones up to the bound.

use std::{ops::Range, sync::Arc};

use queen_model::{
    request::Slice,
    row::{DeadLetter, Lease},
    spans::Span,
};

use crate::{
    Core, CursorKey, Feature, OpKey,
    groups::CursorState,
    meter::tick,
    picker::{Ledger, Limits, Settlement, Verdict},
    pops::{Joiner, delays::RECHECK_US},
    reads::{Obstacle, ReadRange, Taken, segments_from},
};

/// A pop gives up at most this many messages in one write.
const GIVEN_UP_MAX: usize = 64;

/// What a pop has found at a shared cursor, besides its messages.
#[derive(Default)]
pub(crate) struct Picks {
    /// The spans from which it has retries.
    pub(crate) retried: Vec<Span>,
    /// The first offset that was never delivered.
    pub(crate) run_end: u64,
    /// Whether its one message has its last attempt, so that the pop may take nothing else.
    pub(crate) is_alone: bool,
    pub(crate) ledger_bytes: usize,
    /// Offsets without a message for the group.
    empty: Vec<Range<u64>>,
    given_up: Vec<u64>,
    letters: Vec<DeadLetter>,
}

/// A pop's way through the spans.
struct Picker {
    key: OpKey,
    cursor: CursorKey,
    /// What it may still take.
    left: ReadRange,
    taken: Taken,
    picks: Picks,
}

impl Picker {
    fn has_progress(&self) -> bool {
        !(self.taken.slices.is_empty() && self.picks.empty.is_empty() && self.picks.given_up.is_empty())
    }
}

impl<F: Feature> Core<F> {
    /// Picks messages within the limits of `range`. Returns `None` while the pop waits for a read, or for a write that clears
    /// the way.
    pub(crate) fn pick(
        &mut self,
        key: OpKey,
        cursor @ (group, partition): CursorKey,
        range: ReadRange,
    ) -> Option<(Taken, Picks)> {
        if self.groups[group].is_paused() {
            return Some(Default::default());
        }
        self.cache.expire(partition, self.mono_us);
        let (ledger, now_us) = (self.ledger(group, partition), self.now_us());
        if ledger.run_end() > self.cache[partition].readable_end() && !self.confirm_partition(key, partition) {
            return None;
        }
        let picks = Picks { run_end: ledger.run_end(), ledger_bytes: ledger.memory_bytes(), ..Picks::default() };
        let (stamped_until_us, left) = (range.stamped_until_us, ReadRange { stamped_until_us: i64::MAX, ..range });
        let mut picker = Picker { key, cursor, left, taken: Taken::default(), picks };
        let (row, queue) = (&self.cache[partition], self.cache.queue_of(partition));
        let (new, takes_new) = (ledger.run_end()..row.readable_end(), self.groups[group].leases_messages(queue));
        let is_visible = self.groups[group].visible_us(new.start, row, queue) <= now_us;
        let has_new = takes_new && is_visible && !new.is_empty();
        for span in self.retries_in_turn(key, cursor, &ledger, has_new, picker.left.messages)? {
            if picker.left.messages == 0 {
                break;
            }
            self.pick_from(&mut picker, span)?;
            picker.picks.retried.push(span);
        }
        let room = if takes_new { ledger.room() } else { 0 };
        picker.left = ReadRange { messages: picker.left.messages.min(room), stamped_until_us, ..picker.left };
        if picker.left.messages > 0 && is_visible {
            self.pick_from(&mut picker, Span::new(new))?;
        } else if room == 0 && !new.is_empty() && !picker.has_progress() {
            picker.picks.empty = self.removed_from(key, cursor, &ledger)?;
        }
        let delivers = !picker.taken.slices.is_empty();
        if delivers || !picker.has_progress() && !self.is_trimmed(cursor, &ledger) {
            return Some((picker.taken, picker.picks));
        }
        drop(ledger);
        let Picks { empty, given_up, letters, .. } = picker.picks;
        let write = self.join_and_wait(key, cursor, letters);
        given_up.into_iter().for_each(|offset| write.ledger.settle(offset..offset + 1, Settlement::Done));
        empty.into_iter().for_each(|offsets| write.ledger.pass(offsets));
        None
    }

    /// Whether a cursor's row has messages that its ledger has dropped, and no write has yet.
    pub(crate) fn is_trimmed(&self, (group, partition): CursorKey, ledger: &Ledger) -> bool {
        let CursorState::Row(position) = self.groups[group].cursor_state(partition) else { return false };
        position.next < self.cache[partition].log_start
            && !self.is_open(group, partition)
            && Ledger::of(&position, &self.groups[group].spans.get(partition), &self.decoded).spans() != ledger.spans()
    }

    /// Goes through a span. A pop either delivers messages or gives some up, so it ends at the first of the other kind.
    fn pick_from(&mut self, picker: &mut Picker, span: Span) -> Option<()> {
        let (key, cursor @ (group, partition)) = (picker.key, picker.cursor);
        let Span { mut from, to, .. } = span;
        let verdict = Limits::of(&self.cache.queue_of(partition).row.options).verdict(span.attempts(), span.expiries);
        while from < to && picker.left.messages > 0 {
            tick();
            let row = &self.cache[partition];
            let first = row.past_gaps_for(from, Some(&self.groups[group].name)).min(to);
            if first > from {
                picker.picks.empty.push(from..first);
                from = first;
                continue;
            }
            let segment = row.segment(from).map(|cached| Arc::clone(&cached.segment));
            let unreadable = segment.as_ref().filter(|segment| segment.unreadable().is_some());
            let (has_messages, has_given_up) = (!picker.taken.slices.is_empty(), !picker.picks.given_up.is_empty());
            if segment.is_none() && (has_given_up || !picker.left.wait_for_more && picker.has_progress())
                || unreadable.is_some() && has_messages
                || !verdict.may_follow(has_messages, has_given_up)
            {
                picker.left.messages = 0;
            } else if let Some(batch) = unreadable {
                picker.picks.letters.push(self.letter_of_unreadable(cursor, batch));
                picker.picks.empty.push(from..batch.next().min(to));
                picker.left.messages = 0;
            } else if verdict == Verdict::GiveUp && segment.is_some() {
                self.confirm_options(key, partition).then_some(())?;
                let Picks { letters, given_up, .. } = &mut picker.picks;
                letters.extend(self.letter_of_used_up(cursor, from, span.attempts()));
                given_up.push(from);
                let bytes: usize = letters.iter().map(|letter| letter.record.len()).sum();
                if given_up.len() >= GIVEN_UP_MAX || bytes >= picker.left.bytes {
                    picker.left.messages = 0;
                }
                from += 1;
            } else {
                self.take_messages(picker, from..if verdict == Verdict::Deliver { to } else { from + 1 })?;
                if verdict != Verdict::Deliver && !picker.taken.slices.is_empty() {
                    (picker.picks.is_alone, picker.left.messages) = (true, 0);
                }
                break;
            }
        }
        Some(())
    }

    fn take_messages(&mut self, picker: &mut Picker, Range { mut start, end }: Range<u64>) -> Option<()> {
        let (Picker { key, cursor: (group, partition), left, taken, picks }, from) = (picker, start);
        let Taken { slices, bytes, obstacle } =
            self.slices(*key, *partition, &ReadRange { from, until: end, ..*left })?;
        if bytes > left.bytes && !taken.slices.is_empty() {
            left.messages = 0;
            return Some(());
        }
        (taken.bytes, left.bytes) = (taken.bytes + bytes, left.bytes.saturating_sub(bytes));
        if taken.obstacle != Some(Obstacle::BucketOutage) {
            taken.obstacle = obstacle.or(taken.obstacle);
        }
        for slice in slices {
            picks.empty.extend((start < slice.from).then_some(start..slice.from));
            (start, left.messages) = (slice.to, left.messages - (slice.to - slice.from));
            taken.slices.push(slice);
        }
        // Markers behind the last message must not count as pending.
        let next = self.cache[*partition].past_gaps_for(start, Some(&self.groups[*group].name)).min(end);
        picks.empty.extend((start < next).then_some(start..next));
        Some(())
    }

    /// Finds unfinished messages that have been removed, for a cursor that can take no new ones. Only their segments tell of
    /// compaction, so those are read now and then. Returns `None` while one is.
    pub(crate) fn removed_from(
        &mut self,
        key: OpKey,
        (group, partition): CursorKey,
        ledger: &Ledger,
    ) -> Option<Vec<Range<u64>>> {
        let (now_us, row, cursor) = (self.now_us(), &self.cache[partition], self.groups[group].cursor(partition));
        let mut removed = Vec::new();
        removed.extend(ledger.spans().first().map(|first| first.from..row.log_start).filter(|below| !below.is_empty()));
        if !removed.is_empty() || !self.cache[row.queue].may_be_compacted() || cursor.recheck_delay_us > now_us {
            return Some(removed);
        }
        let mut offset = cursor.recheck_offset;
        for span in ledger.spans() {
            offset = offset.max(span.from);
            while offset < span.to.min(row.next) {
                tick();
                let (cached, load) =
                    (row.stored_segment(offset).or_else(|| row.segment(offset)), segments_from(row.id, offset));
                if cached.is_none() && self.obstacle(key, &load).is_none() {
                    if !removed.is_empty() {
                        return Some(removed);
                    }
                    self.groups[group].cursor(partition).recheck_offset = offset;
                    self.need(key, load);
                    return None;
                }
                let hole =
                    cached.and_then(|cached| cached.segment.hole_at(offset)).map(|hole| offset..hole.end.min(span.to));
                offset = hole.as_ref().map_or(offset + 1, |hole| hole.end);
                removed.extend(hole);
            }
        }
        if removed.is_empty() {
            let cursor = self.groups[group].cursor(partition);
            (cursor.recheck_offset, cursor.recheck_delay_us) = (0, now_us + RECHECK_US);
        }
        Some(removed)
    }

    /// Claims what a pop has picked in this step. Returns the tag of the write, and the cursor's new version.
    pub(crate) fn claim_picked(
        &mut self,
        key: OpKey,
        cursor @ (group, partition): CursorKey,
        (slices, picks): (&[Slice], &Picks),
        lease: Option<Lease>,
    ) -> (usize, i64) {
        let (now_us, end) = (self.now_us(), self.cache[partition].readable_end());
        if let (Some(first), Some(last)) = (slices.first(), slices.last()) {
            self.pass_turn(cursor, first.from..last.to);
        }
        let (tag, version, write) = self.join_write(cursor, Joiner::Other(key), Vec::new());
        slices.iter().for_each(|slice| write.ledger.claim(slice.from..slice.to, lease));
        picks.empty.iter().for_each(|offsets| write.ledger.pass(offsets.clone()));
        if write.ledger.first_claimable(now_us).is_some_and(|offset| offset < end) {
            self.groups[group].wake_parked(partition, &mut self.ops);
        }
        (tag, version)
    }
}
