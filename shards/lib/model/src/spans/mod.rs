//! The unfinished messages of a cursor whose leases are per message.
//!
//! They lie between the cursor's `next` and `run_end`, in sorted spans. What no span covers is done.

mod stored;

use std::{ops::Range, sync::Arc};

use crate::{id::LeaseId, row::Lease};

/// A cursor with this many unfinished messages only delivers retries.
pub const UNFINISHED_MAX: u64 = 2000;

/// A load of many cursors [omits](Spans::is_omitted) spans that take more bytes than this.
pub const LISTED_BYTES_MAX: usize = 1024;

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
    unfinished: u64,
    first_due_us: i64,
}

impl Stored {
    const fn empty(bytes: Box<[u8]>) -> Self {
        Self { bytes, unfinished: 0, first_due_us: i64::MAX }
    }

    fn count(mut self, span: Span) -> Self {
        self.unfinished += span.to - span.from;
        self.first_due_us = self.first_due_us.min(span.hold.due_us());
        self
    }
}

impl Spans {
    /// Nothing is unfinished, or the cursor leases whole runs.
    pub const NONE: Self = Self(None);

    /// Encodes spans that are sorted, not empty, and do not overlap.
    #[must_use]
    pub fn new(spans: &[Span]) -> Self {
        let stored = || spans.iter().copied().fold(Stored::empty(stored::encode(spans).into()), Stored::count);
        Self((!spans.is_empty()).then(|| Arc::new(stored())))
    }

    /// Takes the column `spans`. A damaged value counts as none, so that everything from `next` on is delivered again.
    #[must_use]
    pub fn from_stored(bytes: Option<&[u8]>) -> Self {
        Self(bytes.and_then(|bytes| {
            let mut decoder = stored::Decoder::new(bytes);
            let stored = decoder.by_ref().fold(Stored::empty(bytes.into()), Stored::count);
            decoder.is_at_end().then(|| Arc::new(stored))
        }))
    }

    /// The column `spans`. It has the 16 bytes of each lease's id as they are, so a database can search it.
    #[must_use]
    pub fn stored(&self) -> Option<&[u8]> {
        self.0.as_ref().map(|stored| &*stored.bytes)
    }

    /// The size of that.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.stored().map_or(0, <[u8]>::len)
    }

    /// The column `unfinished`: the number of messages.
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

    /// When the first of the messages may be delivered again.
    #[must_use]
    pub fn first_due_us(&self) -> Option<i64> {
        self.0.as_ref().map(|stored| stored.first_due_us)
    }

    /// The spans, in order.
    pub fn iter(&self) -> impl Iterator<Item = Span> {
        stored::Decoder::new(self.stored().unwrap_or_default())
    }

    /// Counts the messages from `log_start` on.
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
        self.iter().any(|span| shorten(span) != span).then(|| Self::new(&self.iter().map(shorten).collect::<Vec<_>>()))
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
