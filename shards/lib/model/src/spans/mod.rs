//! The unfinished messages of a cursor whose leases are per message.
//!
//! They lie between the cursor's `next` and `run_end`, in sorted spans. What no span covers is done, unless it is
//! on the cursor's [shelf].

pub mod shelf;
mod stored;

use std::{mem, ops::Range, sync::Arc};

use self::{
    shelf::Shelf,
    stored::{Changes, List},
};
use crate::{id::LeaseId, row::Lease};

/// A cursor with this many messages in its spans only delivers retries.
pub const UNFINISHED_MAX: u64 = 2000;

/// A load of many cursors [omits](Spans::is_omitted) spans that take more bytes than this.
pub const LISTED_BYTES_MAX: usize = 1024;

/// A write leaves a list of spans in place if it is larger than this, and stores what has changed. PostgreSQL keeps such a value
/// apart from its row, and does not log it again.
const KEPT_LIST_BYTES_MIN: usize = 2048;

/// With more changes than this, the list is written anew. That minimizes the bytes for each job when all of 2,000 leases change.
const CHANGES_BYTES_MAX: usize = 1400;

/// Consecutive unfinished messages with the same history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first offset.
    pub from: u64,
    /// The offset after the last.
    pub to: u64,
    /// How often a consumer has reported their failure.
    pub failures: u32,
    /// How many leases on them have expired. The one in `hold` is counted by the next claim.
    pub expiries: u32,
    /// What keeps them from being delivered.
    pub hold: Hold,
}

/// What keeps unfinished messages from being delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// Nothing.
    Due,
    /// Nothing, but this lease may still ack them: it gave them up because another of its messages failed.
    Released(LeaseId),
    /// A delay until this time, in microseconds since 1970. It may be over.
    Delayed(i64),
    /// A lease, which may have expired.
    Leased(Lease),
}

impl Hold {
    /// When the messages may be delivered again.
    #[must_use]
    pub fn due_us(&self) -> i64 {
        match self {
            Self::Due | Self::Released(_) => 0,
            Self::Delayed(until_us) | Self::Leased(Lease { until_us, .. }) => *until_us,
        }
    }

    /// The lease that had the messages last, unless it has settled them.
    #[must_use]
    pub fn lease_id(&self) -> Option<LeaseId> {
        match self {
            Self::Released(id) | Self::Leased(Lease { id, .. }) => Some(*id),
            Self::Due | Self::Delayed(_) => None,
        }
    }

    /// The lease, unless it has expired.
    #[must_use]
    pub fn live_lease(&self, now_us: i64) -> Option<Lease> {
        match self {
            Self::Leased(lease) if lease.until_us > now_us => Some(*lease),
            _ => None,
        }
    }
}

impl Span {
    /// Messages that are due, and have never failed.
    #[must_use]
    pub fn new(offsets: Range<u64>) -> Self {
        Self { from: offsets.start, to: offsets.end, failures: 0, expiries: 0, hold: Hold::Due }
    }

    /// How many deliveries have ended with a failure or an expired lease.
    #[must_use]
    pub fn attempts(&self) -> i64 {
        i64::from(self.failures) + i64::from(self.expiries)
    }

    /// The one of these sorted spans that has an offset.
    #[must_use]
    pub fn find(spans: &[Self], offset: u64) -> Option<&Self> {
        spans.get(spans.partition_point(|span| span.to <= offset)).filter(|span| span.from <= offset)
    }
}

/// Numbers of unfinished messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpanCounts {
    /// Those with a live lease.
    pub leased: u64,
    /// Those that wait for their retry.
    pub delayed: u64,
    /// Those that the next pop may take, including those whose lease has expired.
    pub due: u64,
}

/// A cursor's spans in their stored form. A clone shares the bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spans(Option<Arc<Stored>>);

#[derive(Debug, PartialEq, Eq)]
struct Stored {
    bytes: Box<[u8]>,
    /// Where the list begins, behind the changes.
    list_at: usize,
    /// Whether the store has that list, or gets it with the write of these spans.
    is_list_stored: bool,
    shelf: Option<Shelf>,
    /// The number of messages, with those on the shelf.
    unfinished: u64,
    first_due_us: i64,
}

impl Stored {
    fn new(bytes: Box<[u8]>, list_at: usize, spans: impl Iterator<Item = Span>, shelf: Option<Shelf>) -> Self {
        let (mut unfinished, mut first_due_us) = (shelf.map_or(0, |shelf| shelf.messages), i64::MAX);
        for span in spans {
            (unfinished, first_due_us) =
                (unfinished.saturating_add(span.to - span.from), first_due_us.min(span.hold.due_us()));
        }
        Self { bytes, list_at, is_list_stored: true, shelf, unfinished, first_due_us }
    }

    fn whole(spans: &[Span], shelf: Option<Shelf>) -> Self {
        let mut bytes = Vec::new();
        stored::put_list(&mut bytes, spans, shelf);
        Self::new(bytes.into(), 0, spans.iter().copied(), shelf)
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (changes, list_at) = Changes::of(bytes).map_or((None, 0), |(changes, size)| (Some(changes), size));
        let (list, named) = (&bytes[list_at..], changes.as_ref().map(|it| (it.unfinished, it.added.shelf)));
        if list.is_empty() {
            let (unfinished, shelf) = named.unwrap_or_default();
            return Some(Self { unfinished, ..Self::new(bytes.into(), list_at, [].into_iter(), shelf) });
        }
        let (mut end, mut is_sorted) = (0, true);
        let spans =
            stored::spans(changes, list).inspect(|span| is_sorted &= mem::replace(&mut end, span.to) <= span.from);
        let stored = Self::new(bytes.into(), list_at, spans, named.map_or(List::new(list).shelf, |(_, shelf)| shelf));
        let fits = stored.unfinished > 0 && named.is_none_or(|(unfinished, _)| unfinished == stored.unfinished);
        (fits && is_sorted && List::new(list).rest()?.is_empty()).then_some(stored)
    }
}

impl Spans {
    /// Nothing is unfinished, or the cursor leases whole runs.
    pub const NONE: Self = Self(None);

    /// Encodes spans that are sorted, not empty, and do not overlap.
    #[must_use]
    pub fn new(spans: &[Span]) -> Self {
        Self::NONE.followed_by(spans, None)
    }

    /// The same with a shelf, for the write that replaces these stored spans. That may have only what has changed.
    #[must_use]
    pub fn followed_by(&self, spans: &[Span], shelf: Option<Shelf>) -> Self {
        let list = self.0.as_ref().filter(|old| old.is_list_stored).map(|old| &old.bytes[old.list_at..]);
        let changed = list.filter(|list| list.len() > KEPT_LIST_BYTES_MIN).and_then(|list| {
            let counted = Stored::new(Box::default(), 0, spans.iter().copied(), shelf);
            let changes = stored::changes(list, spans, shelf, counted.unfinished);
            let is_worth_it = changes.len() <= CHANGES_BYTES_MAX.min(8 * spans.len());
            is_worth_it.then(|| Stored { bytes: [&changes, list].concat().into(), list_at: changes.len(), ..counted })
        });
        let has_any = !spans.is_empty() || shelf.is_some();
        Self(has_any.then(|| Arc::new(changed.unwrap_or_else(|| Stored::whole(spans, shelf)))))
    }

    /// Takes the columns `span_changes` and `spans`, joined, or what a write [has](Self::written). A damaged value counts as none,
    /// so that everything from `next` on is delivered again.
    #[must_use]
    pub fn from_stored(bytes: Option<&[u8]>) -> Self {
        Self(bytes.and_then(Stored::parse).map(Arc::new))
    }

    /// Those columns. They have the bytes of each lease's id and of the shelf's as they are, so a database can search them. It may
    /// find ones that have ended.
    #[must_use]
    pub fn stored(&self) -> Option<&[u8]> {
        self.0.as_ref().map(|stored| &*stored.bytes)
    }

    /// What a write of them has: only the changes, if there are any.
    #[must_use]
    pub fn written(&self) -> Self {
        match self.0.as_deref() {
            Some(stored @ &Stored { list_at: 1.., .. }) => Self(Some(Arc::new(Stored {
                bytes: stored.bytes[..stored.list_at].into(),
                first_due_us: i64::MAX,
                ..*stored
            }))),
            _ => self.clone(),
        }
    }

    /// The column `span_changes`, if it has a value. A write then leaves the column `spans` as it is. That begins with a zero
    /// byte, which no list does.
    #[must_use]
    pub fn changes(&self) -> Option<&[u8]> {
        self.0.as_ref().map(|stored| &stored.bytes[..stored.list_at]).filter(|changes| !changes.is_empty())
    }

    /// The cursor's shelf.
    #[must_use]
    pub fn shelf(&self) -> Option<Shelf> {
        self.0.as_ref()?.shelf
    }

    /// Whether the spans have as many messages as they may.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.unfinished().unwrap_or(0).saturating_sub(self.shelf().map_or(0, |shelf| shelf.messages)) >= UNFINISHED_MAX
    }

    /// The size of the stored form.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.stored().map_or(0, <[u8]>::len)
    }

    /// The column `unfinished`: the number of messages, with those on the shelf.
    #[must_use]
    pub fn unfinished(&self) -> Option<u64> {
        self.0.as_ref().map(|stored| stored.unfinished)
    }

    /// Whether the cursor has no spans.
    #[must_use]
    pub fn is_none(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the cursor has spans, but the load has returned an empty value in their place.
    #[must_use]
    pub fn is_omitted(&self) -> bool {
        self.stored().is_some_and(<[u8]>::is_empty)
    }

    /// When the first of the messages in the spans may be delivered again.
    #[must_use]
    pub fn first_due_us(&self) -> Option<i64> {
        self.0.as_ref().map(|stored| stored.first_due_us).filter(|&due_us| due_us < i64::MAX)
    }

    /// The spans, in order.
    pub fn iter(&self) -> impl Iterator<Item = Span> {
        let (bytes, list_at) = self.0.as_ref().map_or((&[][..], 0), |stored| (&stored.bytes, stored.list_at));
        stored::spans(Changes::of(bytes).map(|(changes, _)| changes), &bytes[list_at..])
    }

    /// Counts the messages in the spans from `log_start` on.
    #[must_use]
    pub fn counts(&self, log_start: u64, now_us: i64) -> SpanCounts {
        let mut counts = SpanCounts::default();
        for Span { from, to, hold, .. } in self.iter() {
            *match hold {
                Hold::Leased(lease) if lease.until_us > now_us => &mut counts.leased,
                Hold::Delayed(until_us) if until_us > now_us => &mut counts.delayed,
                _ => &mut counts.due,
            } += to.saturating_sub(from.max(log_start));
        }
        counts
    }

    /// The spans with their leases [shortened](Lease::shortened), if that changes any.
    #[must_use]
    pub fn shortened(&self, latest_us: i64) -> Option<Self> {
        let shorten = |span: Span| match span.hold {
            Hold::Leased(lease) => Span { hold: Hold::Leased(lease.shortened(latest_us)), ..span },
            _ => span,
        };
        self.iter().any(|span| shorten(span) != span).then(|| {
            let shortened = Stored::whole(&Vec::from_iter(self.iter().map(shorten)), self.shelf());
            Self(Some(Arc::new(Stored { is_list_stored: false, ..shortened })))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Uuid;

    const NOW_US: i64 = 1_800_000_000_000_000;

    fn leased(until_us: i64) -> Hold {
        Hold::Leased(Lease { id: Uuid([7; 16]), until_us, length_us: Some(60_000_000) })
    }

    fn spans(holds: &[Hold]) -> Vec<Span> {
        let span = |(&hold, at): (_, u64)| Span { from: 5 + 3 * at, to: 7 + 3 * at, failures: 2, expiries: 1, hold };
        holds.iter().zip(0..).map(span).collect()
    }

    #[test]
    fn spans_are_read_as_they_were_stored() {
        let spans = spans(&[leased(i64::MAX), Hold::Due, Hold::Delayed(NOW_US), Hold::Released(Uuid([9; 16]))]);
        let read = Spans::from_stored(Spans::new(&spans).stored());
        assert_eq!((read.iter().collect::<Vec<_>>(), read.unfinished()), (spans, Some(8)));
    }

    #[test]
    fn a_write_beside_many_leases_has_only_its_changes_and_is_read_whole() {
        let mut spans = spans(&[leased(NOW_US); 1900]);
        let (mut stored, mut written_bytes) = (Spans::new(&spans), 0);
        for job in 0..1000 {
            let ended = spans.remove(job * 7 % 1800);
            spans.push(Span { from: 6000 + 3 * job as u64, to: 6001 + 3 * job as u64, ..ended });
            let shelf = (job % 3 > 0).then_some(Shelf {
                id: -1,
                revision: 2,
                messages: 3,
                first: 4,
                removed_end: 1,
                due_us: NOW_US,
            });
            let next = stored.followed_by(&spans, shelf);
            assert_eq!(Spans::from_stored(next.written().stored()).unfinished(), next.unfinished());
            written_bytes += next.written().bytes();
            stored = Spans::from_stored(next.stored());
            assert_eq!((Vec::from_iter(stored.iter()), stored.shelf()), (spans.clone(), shelf));
        }
        assert!(written_bytes < 1000 * 2000, "{written_bytes}");
    }

    #[test]
    fn shortened_spans_are_written_whole_because_the_store_has_others() {
        let spans = spans(&[leased(NOW_US); 100]);
        let shortened = Spans::new(&spans).shortened(0).expect("the clock was set back");
        assert_eq!(shortened.followed_by(&Vec::from_iter(shortened.iter()), None).changes(), None);
    }

    #[test]
    fn a_value_that_is_cut_off_counts_as_no_spans() {
        let whole = Spans::new(&spans(&[Hold::Due, leased(NOW_US), Hold::Due]));
        assert!((1..whole.bytes()).all(|end| Spans::from_stored(whole.stored().map(|bytes| &bytes[..end])).is_none()));
    }

    #[test]
    fn expired_and_delayed_messages_do_not_count_as_leased_nor_removed_ones_at_all() {
        let holds = [leased(NOW_US + 1), leased(NOW_US), Hold::Delayed(NOW_US + 1), Hold::Delayed(NOW_US)];
        assert_eq!(Spans::new(&spans(&holds)).counts(6, NOW_US), SpanCounts { leased: 1, delayed: 2, due: 4 });
    }

    #[test]
    fn a_lease_takes_30_bytes_and_a_delay_8() {
        for (hold, bytes) in [(leased as fn(i64) -> Hold, 30), (Hold::Delayed, 8)] {
            let holds: Vec<_> = (0..100).map(|at| hold(NOW_US + at * 100_000)).collect();
            assert!(Spans::new(&spans(&holds)).bytes() <= 101 * bytes);
        }
    }
}
