//! Picks a member's records in one partition, from its segments as they are stored: the retries whose turn it is, then
//! new ones up to the bound. Of Kafka's batches it only reads the headers.

use std::{ops::Range, sync::Arc};

use queen_model::{
    kafka::share::Acquired,
    request::Slice,
    segment::{Format, Segment},
    spans::Span,
    store::Load,
};

use super::settle::{Letters, add_letters};
use crate::{
    CursorKey, OpKey,
    features::Core,
    meter::tick,
    picker::{Limits, Verdict},
    reads::segments_from,
};

/// One write passes at most this many stretches without records.
const EMPTY_MAX: usize = 10_000;

/// What a claim may still take.
pub(super) struct Budget {
    pub(super) records: u64,
    pub(super) bytes: usize,
    pub(super) has_first: bool,
}

/// What a claim has found at a cursor.
#[derive(Default)]
pub(super) struct Picked {
    pub(super) acquired: Vec<Acquired>,
    pub(super) bytes: usize,
    /// Offsets without a record for the group.
    pub(super) empty: Vec<Range<u64>>,
    pub(super) given_up: Vec<Range<u64>>,
    pub(super) letters: Letters,
    /// What has to be read before it can find more.
    pub(super) missing: Option<(Format, Load)>,
    /// When the queue's delay ends for the next record, if that holds it back.
    pub(super) visible_us: Option<i64>,
    /// The offset after the last stored batch that `bytes` counts.
    counted_until: u64,
}

impl Picked {
    pub(super) fn has_progress(&self) -> bool {
        !(self.acquired.is_empty() && self.empty.is_empty() && self.given_up.is_empty())
    }

    /// Takes records of a stretch, as far as the budget goes. Returns the offset after them, if there are any.
    fn take(&mut self, Slice { segment, from, mut to }: Slice, delivery: u32, budget: &mut Budget) -> Option<u64> {
        let (bytes, counted_until) = match segment.fitting(from, 0, true) {
            Some((batch, next)) => (if next > self.counted_until { batch.len() } else { 0 }, next),
            None => {
                while to > from + 1 && segment.bytes_between(from, to) > budget.bytes {
                    to = from + (to - from) / 2;
                }
                (segment.bytes_between(from, to), to)
            }
        };
        if bytes > budget.bytes && budget.has_first {
            budget.records = 0;
            return None;
        }
        (self.bytes, self.counted_until) = (self.bytes + bytes, counted_until);
        *budget = Budget {
            records: budget.records - (to - from),
            bytes: budget.bytes.saturating_sub(bytes),
            has_first: true,
        };
        match self.acquired.last_mut() {
            Some(last)
                if (last.slice.to, last.delivery) == (from, delivery) && Arc::ptr_eq(&last.slice.segment, &segment) =>
            {
                last.slice.to = to;
            }
            _ => self.acquired.push(Acquired { slice: Slice { segment, from, to }, delivery }),
        }
        Some(to)
    }
}

/// Consecutive offsets of one segment that are alike for a group.
pub(super) enum Stretch {
    /// Markers, aborted records, a hole, or messages for another group.
    Empty { to: u64 },
    /// If they are stored as batches, they are in the same one.
    Records { segment: Arc<Segment>, to: u64 },
}

/// The stretch that these readable offsets begin with, or what has to be read for it.
pub(super) fn stretch_at(core: &Core, (group, partition): CursorKey, offsets: Range<u64>) -> Result<Stretch, Load> {
    let (row, from) = (&core.cache[partition], offsets.start);
    let segment = &row.stored_segment(from).ok_or_else(|| segments_from(row.id, from))?.segment;
    let end = offsets.end.min(segment.next());
    let mut to = match segment.runs_for(from..end, Some(&core.groups[group].name)).next() {
        Some(run) if run.from == from => run.to,
        later => return Ok(Stretch::Empty { to: later.map_or(end, |run| run.from) }),
    };
    if let Some(batch) = segment.batches_from(from).next() {
        to = to.min(batch.base() + batch.offsets());
        if batch.is_transactional() && core.cache.filter(partition, from)?.hides(batch) {
            return Ok(Stretch::Empty { to });
        }
    }
    Ok(Stretch::Records { segment: Arc::clone(segment), to })
}

/// Picks records at a cursor that has a ledger. It changes nothing, but may make the operation wait.
pub(super) fn pick_stored(
    core: &mut Core,
    key: OpKey,
    cursor: CursorKey,
    limits: Limits,
    budget: &mut Budget,
) -> Picked {
    let ((group, partition), mut picked) = (cursor, Picked::default());
    core.cache.expire(partition, core.mono_us);
    let (ledger, now_us) = (core.ledger(group, partition), core.now_us());
    let (row, queue) = (&core.cache[partition], core.cache.queue_of(partition));
    let new = ledger.run_end()..row.readable_end();
    let is_visible = core.groups[group].visible_us(new.start, row, queue) <= now_us;
    if core.groups[group].is_paused() || new.start > new.end && !core.confirm_partition(key, partition) {
        return picked;
    }
    let Some(retries) = core.retries_in_turn(key, cursor, &ledger, is_visible && !new.is_empty(), budget.records)
    else {
        return picked;
    };
    for span in retries {
        let goes_on = match limits.verdict(span.attempts(), span.expiries) {
            Verdict::GiveUp => pick_used_up(core, key, cursor, &span, &mut picked),
            // If this fetch has other records, the next one begins with it.
            Verdict::Alone => {
                let allowed = Verdict::Alone.may_follow(budget.has_first, false).into();
                pick_records(core, cursor, &span, allowed, budget, &mut picked);
                budget.records = 0;
                false
            }
            Verdict::Deliver => pick_records(core, cursor, &span, u64::MAX, budget, &mut picked),
        };
        if !goes_on {
            return picked;
        }
    }
    if ledger.room() > 0 && is_visible {
        pick_records(core, cursor, &Span::new(new), ledger.room(), budget, &mut picked);
    } else if ledger.room() == 0 && !new.is_empty() && !picked.has_progress() {
        picked.empty = core.removed_from(key, cursor, &ledger).unwrap_or_default();
    }
    if !picked.has_progress() && core.is_trimmed(cursor, &ledger) {
        picked.empty.push(0..core.cache[partition].log_start);
    }
    picked
}

/// Takes up to `allowed` records of a span. Returns whether it has come to its end.
fn pick_records(
    core: &mut Core,
    cursor: CursorKey,
    span: &Span,
    mut allowed: u64,
    budget: &mut Budget,
    picked: &mut Picked,
) -> bool {
    let (mut from, delivery) = (span.from, u32::try_from(span.attempts() + 1).unwrap_or(u32::MAX));
    let delayed_us = core.cache.queue_of(cursor.1).row.options.delayed_s * 1_000_000;
    while from < span.to && picked.empty.len() < EMPTY_MAX {
        tick();
        allowed = allowed.min(budget.records);
        core.cache.set_leader_epoch(cursor.1, from);
        match stretch_at(core, cursor, from..span.to) {
            // Markers behind the last record must not count as lag.
            Ok(Stretch::Empty { to }) => {
                picked.empty.push(from..to);
                from = to;
            }
            _ if allowed == 0 => break,
            Ok(Stretch::Records { segment, to }) => {
                let visible_us = segment.stamp_at(from) + delayed_us;
                if delayed_us > 0 && delivery == 1 && visible_us > core.now_us() {
                    picked.visible_us = Some(visible_us);
                    break;
                }
                core.cache.touch(cursor.1, (segment.format(), segment.base));
                let slice = Slice { segment, from, to: to.min(from + allowed) };
                let Some(to) = picked.take(slice, delivery, budget) else { break };
                (from, allowed) = (to, allowed - (to - from));
            }
            Err(load) => {
                picked.missing = Some((Format::Batches, load));
                break;
            }
        }
    }
    from >= span.to
}

/// Gives up a span whose last lease has expired. Returns whether it has come to its end.
fn pick_used_up(core: &mut Core, key: OpKey, cursor: CursorKey, span: &Span, picked: &mut Picked) -> bool {
    if !core.confirm_options(key, cursor.1) {
        return false;
    }
    match add_letters(core, cursor, span, false, &mut picked.letters) {
        Ok(until) => picked.given_up.push(span.from..until),
        Err(load) => picked.missing = Some((Format::Records, load)),
    }
    picked.given_up.last().is_some_and(|offsets| offsets.end == span.to)
}
