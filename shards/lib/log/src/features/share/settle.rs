//! Applies a member's acks in one partition: all of them if it holds their records, and otherwise none.

use std::ops::Range;

use queen_model::{
    kafka::{
        request::PartitionError,
        share::{SettleError, ShareAck, ShareRequest, ShareSettle},
    },
    request::AckStatus,
    row::DeadLetter,
    segment::Format,
    spans::Span,
    store::Load,
};

use super::{
    Gain, ShareOp, Shares, WAITS_MAX, lease_of, limits_of,
    pick::{Stretch, stretch_at},
    read_share_cursor,
};
use crate::{
    CursorKey, OpKey, Resolution, Wait,
    features::Core,
    groups::CursorState,
    meter::tick,
    picker::{Fate, Ledger, Settlement},
    reads::segment_at,
};

const REJECTED: &str = "Rejected by a member of the share group";
const EXHAUSTED: &str = "Not accepted within share.delivery.count.limit";

/// How far the acks for a partition are.
#[derive(Clone, Copy, Debug)]
pub(super) enum SettleState {
    /// Those from this offset on are left. They take several writes if their dead letters do not fit into memory together.
    From(u64),
    Done(Result<(), SettleError>),
}

/// Why acks are not applied.
enum Hindrance {
    Pending,
    Refused(SettleError),
}

/// What one write does for them.
#[derive(Default)]
struct Changes {
    settled: Vec<(Range<u64>, Settlement)>,
    renewed: Vec<Range<u64>>,
    letters: Letters,
}

/// The dead letters of one write.
#[derive(Default)]
pub(super) struct Letters {
    pub(super) letters: Vec<DeadLetter>,
    bytes: usize,
}

impl Shares {
    /// Returns whether all of an operation's settles are done, or have joined a write.
    pub(super) fn plan_settles(&mut self, core: &mut Core, key: OpKey, op: &mut ShareOp) -> bool {
        let mut has_planned_all = true;
        for (at, state) in op.settles.iter_mut().enumerate() {
            tick();
            let SettleState::From(from) = *state else { continue };
            if core.ops[key].waits() >= WAITS_MAX || !core.can_plan_writes() {
                return false;
            }
            match self.plan_settle(core, key, &op.request, at, from) {
                Some(new) => *state = new,
                None => has_planned_all = false,
            }
        }
        has_planned_all
    }

    /// Returns the state that holds without a write, or `None` while it waits for something else than its own.
    fn plan_settle(
        &mut self,
        core: &mut Core,
        key: OpKey,
        request: &ShareRequest,
        at: usize,
        from: u64,
    ) -> Option<SettleState> {
        let ShareSettle { acks, releases_rest, .. } = &request.settles[at];
        let cursor @ (group, partition) = match settled_cursor(core, key, request, &request.settles[at]) {
            Ok(cursor) => cursor,
            Err(Hindrance::Pending) => return None,
            Err(Hindrance::Refused(_)) if acks.is_empty() => return Some(SettleState::Done(Ok(()))),
            Err(Hindrance::Refused(error)) => return Some(SettleState::Done(Err(error))),
        };
        let (ledger, lease) = (core.ledger(group, partition), lease_of(request, core.now_us()));
        let acks_left = acks.iter().map(|(offsets, ack)| (offsets.start.max(from)..offsets.end, *ack));
        let held = held_spans(core, key, request, (cursor, &ledger), acks_left);
        let (changes, state) = match held.and_then(|held| changes_for(core, key, request, cursor, held)) {
            Ok(decided) => decided,
            Err(Hindrance::Pending) => return None,
            Err(Hindrance::Refused(error)) => (Changes::default(), SettleState::Done(Err(error))),
        };
        let releases = *releases_rest
            && matches!(state, SettleState::Done(_))
            && ledger.live_lease(lease.id, core.now_us()).is_some();
        drop(ledger);
        if changes.settled.is_empty() && changes.renewed.is_empty() && !releases && !core.is_open(group, partition) {
            // Another broker may have delivered the records, or removed them.
            let is_certain = core.confirm_cursor(key, group, partition)
                && (acks.is_empty() || core.confirm_partition(key, partition));
            return is_certain.then_some(state);
        }
        if core.await_cursor_turn(key, group, partition) {
            return None;
        }
        let write = self.join_for(core, key, cursor, Gain::Settle(at, state), changes.letters.letters);
        write.frees_messages |= releases || changes.settled.iter().any(|(_, how)| *how != Settlement::Done);
        changes.settled.into_iter().for_each(|(offsets, how)| write.ledger.settle(offsets, how));
        changes.renewed.into_iter().for_each(|offsets| write.ledger.extend(offsets, lease));
        if releases {
            write.ledger.abandon(lease.id);
        }
        Some(SettleState::From(from))
    }
}

/// Finds the cursor of some acks, once it has a ledger.
fn settled_cursor(
    core: &mut Core,
    key: OpKey,
    request: &ShareRequest,
    settle: &ShareSettle,
) -> Result<CursorKey, Hindrance> {
    fn found<S>(resolution: Resolution<S>, absent: SettleError) -> Result<S, Hindrance> {
        match resolution {
            Resolution::Found(slot) => Ok(slot),
            Resolution::Pending => Err(Hindrance::Pending),
            Resolution::Absent => Err(Hindrance::Refused(absent)),
        }
    }
    let (index, unknown) = (settle.of.key.index, SettleError::Partition(PartitionError::UnknownTopic));
    let queue = found(core.resolve_topic(key, request.tenant, &settle.of), unknown)?;
    let partition = match settle.acks[..] {
        [] => core.resolve_unwritten_index(key, queue, index),
        _ => core.resolve_index(key, queue, index, false),
    };
    let partition = found(partition, SettleError::NotHeld)?;
    let group = core.resolve_group(key, queue, &request.group).ok_or(Hindrance::Pending)?;
    if core.is_closed(group, partition) {
        core.ops.wait(key, Wait::Cursor(group, partition));
    } else if !read_share_cursor(core, key, (group, partition)) {
        let has_row = matches!(core.groups[group].cursor_state(partition), CursorState::Row(_));
        if has_row || core.is_open(group, partition) {
            return Ok((group, partition));
        } else if core.confirm_cursor(key, group, partition) {
            return Err(Hindrance::Refused(SettleError::NotHeld));
        }
    }
    Err(Hindrance::Pending)
}

/// The member's spans, cut to its acks. They may also name offsets without a record, and those below the group's start.
fn held_spans(
    core: &mut Core,
    key: OpKey,
    request: &ShareRequest,
    (cursor, ledger): (CursorKey, &Ledger),
    acks: impl Iterator<Item = (Range<u64>, ShareAck)>,
) -> Result<Vec<(Span, ShareAck)>, Hindrance> {
    let (spans, log_start, now_us) = (ledger.spans(), core.cache[cursor.1].log_start, core.now_us());
    let start = ledger.first_unfinished_from(log_start);
    let is_own = |span: &&Span| span.hold.live_lease(now_us).is_some_and(|lease| lease.id == request.lease);
    let (mut own, mut held) = (spans.iter().filter(is_own).peekable(), Vec::new());
    for (Range { start: mut from, end }, ack) in acks {
        while from < end {
            tick();
            while own.next_if(|span| span.to <= from).is_some() {}
            let others_end = own.peek().map_or(end, |span| span.from.min(end));
            from = match own.peek() {
                Some(&span) if span.from <= from => {
                    held.push((Span { from, to: span.to.min(end), ..*span }, ack));
                    span.to
                }
                _ if from < start => others_end.min(start),
                _ if others_end > ledger.run_end() => return Err(Hindrance::Refused(SettleError::NotHeld)),
                _ if from >= core.cache[cursor.1].readable_end() => {
                    return Err(Hindrance::Refused(SettleError::NotHeld));
                }
                _ => match stretch_at(core, cursor, from..others_end) {
                    Ok(Stretch::Empty { to }) => to,
                    Ok(Stretch::Records { .. }) => return Err(Hindrance::Refused(SettleError::NotHeld)),
                    Err(load) => return Err(need_for_acks(core, key, Format::Batches, load)),
                },
            };
        }
    }
    Ok(held)
}

/// What the next write does to these spans, and how far the acks are after it.
fn changes_for(
    core: &mut Core,
    key: OpKey,
    request: &ShareRequest,
    cursor: CursorKey,
    held: Vec<(Span, ShareAck)>,
) -> Result<(Changes, SettleState), Hindrance> {
    let mut changes = Changes::default();
    for (span @ Span { from, to, .. }, ack) in held {
        match ack {
            ShareAck::Accept => changes.settled.push((from..to, Settlement::Done)),
            ShareAck::Renew => changes.renewed.push(from..to),
            ShareAck::Release if limits_of(request).fate(&span, AckStatus::Failed) != Fate::GivenUp => {
                changes.settled.push((from..to, core.retry_of(cursor.1, &span, true, None)));
            }
            ShareAck::Release | ShareAck::Reject => {
                if ack == ShareAck::Release && !core.confirm_options(key, cursor.1) {
                    return Err(Hindrance::Pending);
                }
                let until = add_letters(core, cursor, &span, ack == ShareAck::Reject, &mut changes.letters);
                let until = until.map_err(|load| need_for_acks(core, key, Format::Records, load))?;
                changes.settled.push((from..until, Settlement::Done));
                if until < to {
                    return Ok((changes, SettleState::From(until)));
                }
            }
        }
    }
    Ok((changes, SettleState::Done(Ok(()))))
}

fn need_for_acks(core: &mut Core, key: OpKey, format: Format, load: Load) -> Hindrance {
    if core.obstacle(key, &load).is_some() {
        return Hindrance::Refused(SettleError::Partition(PartitionError::Unreadable));
    }
    core.need_in(key, format, load);
    Hindrance::Pending
}

/// Makes the dead letters of a span that is rejected or has reached its limit, as far as they are cached and fit. Returns
/// the offset that it has come to, or what has to be read for the write's first letter.
pub(super) fn add_letters(
    core: &mut Core,
    cursor @ (_, partition): CursorKey,
    span: &Span,
    is_rejected: bool,
    made: &mut Letters,
) -> Result<u64, Load> {
    if !is_rejected && !core.cache.queue_of(partition).row.options.keeps_dead_letters() {
        return Ok(span.to);
    }
    // Unless the span is still leased, its last delivery is counted already.
    let retries = span.attempts() - i64::from(span.hold.lease_id().is_none());
    let mut offset = span.from.max(core.cache[partition].log_start);
    loop {
        let row = &core.cache[partition];
        offset = row.past_gaps(offset);
        if offset >= span.to || made.bytes >= core.config.answer_bytes_max {
            return Ok(offset.min(span.to));
        }
        let Some(segment) = row.segment(offset).map(|cached| cached.segment.clone()) else {
            return if made.letters.is_empty() { Err(segment_at(row.id, offset)) } else { Ok(offset) };
        };
        let error = if is_rejected { REJECTED } else { EXHAUSTED };
        let (letter, next) = match segment.unreadable() {
            Some(_) => (core.letter_of_unreadable(cursor, &segment), segment.next()),
            None => (core.letter_of(cursor, offset, retries, error.into()), offset + 1),
        };
        let bytes = size_of_val(&letter) + letter.record.len();
        queen_coop::spend_bytes(bytes);
        (offset, made.bytes) = (next, made.bytes + bytes);
        made.letters.push(letter);
    }
}
