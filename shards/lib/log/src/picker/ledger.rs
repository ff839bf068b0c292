//! The rules for a cursor's unfinished messages: claim, settle, extend, trim, shelve and recall. They
//! know offsets and times, and no messages.

use std::{ops::Range, sync::Arc};

use queen_coop as coop;
use queen_model::{
    id::LeaseId,
    row::{Failures, Lease},
    spans::{
        Hold, Span, Spans, UNFINISHED_MAX,
        shelf::{Shelf, ShelfPage, ShelfRead, ShelfWrite, Shelved},
    },
};

use super::{DecodedSpans, Position};

/// A cursor with its spans decoded. A clone is cheap until one of the two is changed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    spans: Arc<Vec<Span>>,
    /// The first offset that was never delivered.
    run_end: u64,
    consumed: u64,
    shelf: Option<Shelf>,
    /// What its write does to the rows of the shelf.
    shelved: Option<Arc<ShelfWrite>>,
}

/// What becomes of unfinished messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settlement {
    /// They are completed, or given up.
    Done,
    /// They are delivered again, at this time or at once.
    Retry { has_failed: bool, at_us: Option<i64> },
}

/// The span without its hold. A lease counts as expired.
fn expired(span: Span) -> Span {
    let expiries = span.expiries.saturating_add(matches!(span.hold, Hold::Leased(_)).into());
    Span { expiries, hold: Hold::Due, ..span }
}

/// The spans that a run under a partition's lease becomes.
pub(crate) fn spans_of_run(&Position { next, run_end, lease, failures, .. }: &Position) -> Vec<Span> {
    let Failures { offset, delay, expiries, .. } = failures;
    let mut cuts =
        [next, offset, offset + 1, delay.offset, delay.offset + 1, run_end].map(|at| at.min(run_end).max(next));
    cuts.sort_unstable();
    let pieces = cuts.into_iter().zip(cuts.into_iter().skip(1)).filter(|(from, to)| from < to);
    let spans = pieces.map(|(from, to)| {
        let hold =
            lease.map_or(if from == delay.offset { Hold::Delayed(delay.until_us) } else { Hold::Due }, Hold::Leased);
        Span {
            from,
            to,
            failures: failures.of(from).try_into().unwrap_or(u32::MAX),
            expiries: expiries.of(to - 1),
            hold,
        }
    });
    spans.collect()
}

impl Ledger {
    pub(crate) fn of(position: &Position, spans: &Spans, decoded: &DecodedSpans) -> Self {
        let (shelf, run_end) = (spans.shelf(), position.run_end.max(position.next));
        let spans = if spans.is_none() { Arc::new(spans_of_run(position)) } else { decoded.decode(spans) };
        Self { spans, run_end, consumed: position.consumed, shelf, shelved: None }
    }

    /// That of a cursor that does not exist yet.
    pub(crate) fn starting_at(offset: u64) -> Self {
        Self { run_end: offset, ..Self::default() }
    }

    /// The rest of the row that has its [spans](Self::spans).
    pub(crate) fn position(&self, version: i64) -> Position {
        let Self { run_end, consumed, .. } = *self;
        let next = self.first_unfinished_from(0);
        Position { version, next, run_end, lease: None, failures: Failures::default(), consumed }
    }

    pub(crate) fn spans(&self) -> &[Span] {
        coop::spend_bytes(self.spans.len());
        &self.spans
    }

    /// Its spans, for the write that replaces `stored`.
    pub(crate) fn encode(&self, stored: &Spans, decoded: &DecodedSpans) -> Spans {
        let spans = stored.followed_by(&self.spans, self.shelf);
        decoded.keep(&spans, &self.spans);
        spans
    }

    pub(crate) fn shelf(&self) -> Option<Shelf> {
        self.shelf
    }

    pub(crate) fn span_at(&self, offset: u64) -> Option<&Span> {
        Span::find(&self.spans, offset)
    }

    pub(crate) fn run_end(&self) -> u64 {
        self.run_end
    }

    /// The lowest offset from `log_start` on that is not done.
    pub(crate) fn first_unfinished_from(&self, log_start: u64) -> u64 {
        let first = self.spans.iter().find(|span| span.to > log_start).map_or(self.run_end, |span| span.from);
        self.shelf.map_or(first, |shelf| shelf.first.min(first)).max(log_start)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of_val(&self.spans[..])
    }

    /// How many new messages may be claimed.
    pub(crate) fn room(&self) -> u64 {
        UNFINISHED_MAX.saturating_sub(self.spans().iter().map(|span| span.to - span.from).sum())
    }

    /// The spans that may be delivered again, in order, with their expired leases counted.
    pub(crate) fn due(&self, now_us: i64) -> impl Iterator<Item = Span> {
        self.spans().iter().filter(move |span| span.hold.due_us() <= now_us).copied().map(expired)
    }

    /// The lowest offset that a claim could take if the partition had it.
    pub(crate) fn first_claimable(&self, now_us: i64) -> Option<u64> {
        let shelved = self.shelf.filter(|shelf| shelf.due_us <= now_us).map(|shelf| shelf.first);
        let others = || (self.room() > 0).then_some(shelved.unwrap_or(self.run_end));
        self.due(now_us).next().map(|span| span.from).or_else(others)
    }

    /// A lease that has messages and has not expired.
    pub(crate) fn live_lease(&self, id: LeaseId, now_us: i64) -> Option<Lease> {
        self.spans().iter().find_map(|span| span.hold.live_lease(now_us).filter(|lease| lease.id == id))
    }

    /// Leases these messages, which are either all due or all new. Without a lease, as for `autoAck`, it completes them.
    /// Undelivered offsets below them are skipped.
    pub(crate) fn claim(&mut self, offsets: Range<u64>, lease: Option<Lease>) {
        if offsets.start >= self.run_end {
            Arc::make_mut(&mut self.spans).push(Span::new(offsets.clone()));
            self.run_end = offsets.end;
        }
        match lease {
            Some(lease) => self.update(offsets, |span| Some(Span { hold: Hold::Leased(lease), ..expired(span) })),
            None => self.settle(offsets, Settlement::Done),
        }
    }

    /// Takes back a claim without a lease.
    pub(crate) fn restore(&mut self, span: Span) {
        let at = self.spans.partition_point(|other| other.from < span.from);
        Arc::make_mut(&mut self.spans).insert(at, span);
        self.consumed -= span.to - span.from;
    }

    /// Settles the unfinished messages among these offsets.
    pub(crate) fn settle(&mut self, offsets: Range<u64>, settlement: Settlement) {
        let mut done = 0;
        self.update(offsets, |span| match settlement {
            Settlement::Done => {
                done += span.to - span.from;
                None
            }
            Settlement::Retry { has_failed, at_us } => {
                let failures = span.failures.saturating_add(has_failed.into());
                Some(Span { failures, hold: at_us.map_or(Hold::Due, Hold::Delayed), ..span })
            }
        });
        self.consumed += done;
    }

    /// Skips offsets that have no message for the group, and all undelivered offsets below them.
    pub(crate) fn pass(&mut self, offsets: Range<u64>) {
        self.run_end = self.run_end.max(offsets.end);
        self.update(offsets, |_| None);
    }

    /// Makes the messages of a lease due, without counting their delivery. Its acks count until they are claimed.
    pub(crate) fn release(&mut self, id: LeaseId) {
        self.update_leased(0..u64::MAX, id, |span, _| Span { hold: Hold::Released(id), ..span });
    }

    /// Makes the messages of some leases due, without counting their delivery. Their acks are refused.
    pub(crate) fn revoke(&mut self, is_meant: impl Fn(&Span) -> bool) {
        self.update(0..u64::MAX, |span| Some(if is_meant(&span) { Span { hold: Hold::Due, ..span } } else { span }));
    }

    /// Lets a lease expire now.
    pub(crate) fn abandon(&mut self, id: LeaseId) {
        self.update_leased(0..u64::MAX, id, |span, _| expired(span));
    }

    /// Gives the messages of a lease among these offsets its new end, unless theirs is later.
    pub(crate) fn extend(&mut self, offsets: Range<u64>, new: Lease) {
        let later = |old: Lease| Hold::Leased(if new.until_us > old.until_us { new } else { old });
        self.update_leased(offsets, new.id, |span, old| Span { hold: later(old), ..span });
    }

    /// Drops the messages below the start of the log. Those with a live lease stay for their acks, unless the bound is full.
    pub(crate) fn trim(&mut self, log_start: u64, now_us: i64) {
        self.run_end = self.run_end.max(log_start);
        if self.spans.first().is_some_and(|first| first.from < log_start) {
            let has_room = self.room() > 0;
            self.update(0..log_start, |span| (has_room && span.hold.live_lease(now_us).is_some()).then_some(span));
        }
    }

    /// Moves the retries that are due after a time to the shelf, if they are enough. `version` is that of the write.
    pub(crate) fn shelve(&mut self, after_us: i64, messages_min: u64, now_us: i64, version: i64) {
        self.trim(self.shelf.map_or(0, |shelf| shelf.removed_end), now_us);
        let is_meant = |span: &Span| span.hold.lease_id().is_none() && span.hold.due_us() > after_us;
        if self.spans().iter().filter(|span| is_meant(span)).map(|span| span.to - span.from).sum::<u64>() < messages_min
        {
            return;
        }
        let empty =
            Shelf { id: version, revision: version, messages: 0, first: u64::MAX, removed_end: 0, due_us: i64::MAX };
        let (mut shelf, mut put) = (self.shelf.unwrap_or(empty), Vec::new());
        for Span { from, to, failures, expiries, hold } in
            Arc::make_mut(&mut self.spans).extract_if(.., |span| is_meant(span))
        {
            // One that was recalled in vain keeps its place. Those without a delay go behind all that are due.
            let due_us = if let Hold::Delayed(until_us) = hold { until_us } else { hold.due_us().max(now_us) };
            put.extend((from..to).map(|offset| Shelved { offset, due_us, failures, expiries }));
            (shelf.first, shelf.due_us) = (shelf.first.min(from), shelf.due_us.min(due_us));
        }
        self.shelf = Some(Shelf { revision: version, messages: shelf.messages + put.len() as u64, ..shelf });
        self.shelved = Some(Arc::new(ShelfWrite { shelf: shelf.id, put, taken: Vec::new() }));
    }

    /// Moves a page of the shelf into the spans, as far as there is room, or all of it for acks. `version` is that of the write.
    pub(crate) fn recall(&mut self, read: &ShelfRead, page: &ShelfPage, version: i64) {
        let shelf = self.shelf.filter(|shelf| *shelf == read.shelf).expect("the page is from it");
        let removed_end = if page.removed > 0 { read.from } else { shelf.removed_end };
        let mut messages = page.messages.clone();
        // Another broker may have shelved more since the cursor was read. This write then fails.
        messages.retain(|message| message.offset < self.run_end && self.span_at(message.offset).is_none());
        messages.sort_unstable_by_key(|message| (message.due_us, message.offset));
        let left = messages.split_off(messages.len().min(if read.offsets.is_empty() {
            self.room() as usize
        } else {
            usize::MAX
        }));
        let rest = left.iter().map(|message| (message.offset, message.due_us)).chain(page.rest);
        let rest = rest.reduce(|one, other| (one.0.min(other.0), one.1.min(other.1)));
        let messages_left = shelf.messages.saturating_sub(page.removed + messages.len() as u64).max(1);
        self.shelf = rest.map(|(first, due_us)| Shelf {
            revision: version,
            messages: messages_left,
            first,
            removed_end,
            due_us,
            ..shelf
        });
        let spans = Arc::make_mut(&mut self.spans);
        spans.extend(messages.iter().map(|&Shelved { offset, due_us, failures, expiries }| Span {
            from: offset,
            to: offset + 1,
            failures,
            expiries,
            hold: Hold::Delayed(due_us),
        }));
        spans.sort_by_key(|span| span.from);
        self.update(0..u64::MAX, Some);
        let taken = messages.iter().map(|message| message.offset).collect();
        self.shelved = Some(Arc::new(ShelfWrite { shelf: shelf.id, put: Vec::new(), taken }));
    }

    /// What its write does to the rows of the shelf, if it changes that.
    pub(crate) fn shelf_write(&self) -> Option<&ShelfWrite> {
        self.shelved.as_deref()
    }

    fn update_leased(&mut self, offsets: Range<u64>, id: LeaseId, change: impl Fn(Span, Lease) -> Span) {
        self.update(offsets, |span| match span.hold {
            Hold::Leased(lease) if lease.id == id => Some(change(span, lease)),
            _ => Some(span),
        });
    }

    /// Changes or removes the parts of spans that lie within these offsets, and merges equal neighbours.
    fn update(&mut self, Range { start, end }: Range<u64>, mut change: impl FnMut(Span) -> Option<Span>) {
        let spans = Arc::make_mut(&mut self.spans);
        let touched = spans.partition_point(|span| span.to < start)..spans.partition_point(|span| span.from <= end);
        coop::spend_bytes(spans.len() + touched.len() * size_of::<Span>() / 4);
        let mut changed: Vec<Span> = Vec::with_capacity(touched.len() + 2);
        for &span in &spans[touched.clone()] {
            let part = |from: u64, to: u64| {
                Some(Span { from: from.max(span.from), to: to.min(span.to), ..span }).filter(|part| part.from < part.to)
            };
            for part in
                [part(0, start), part(start, end).and_then(&mut change), part(end, u64::MAX)].into_iter().flatten()
            {
                match changed.last_mut() {
                    Some(last) if *last == (Span { from: last.from, to: part.from, ..part }) => last.to = part.to,
                    _ => changed.push(part),
                }
            }
        }
        spans.splice(touched, changed);
    }
}
