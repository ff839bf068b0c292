//! What Kafka's transactions hide from readers: open and aborted records, and markers.
//!
//! A cached partition has the [`Visibility`] that belongs to its `next`: whatever moves the one brings the other. Readers
//! of committed records stop at its stable offset, so all that they see is decided for good. A [`BatchFilter`] tells
//! which of those batches count, from the [aborted transactions](aborted) in the cache.
//!
//! Kafka's consumers filter as they read. For all other readers, the conversion to records turns hidden batches into
//! [gaps](queen_model::segment::Segment::is_gap), which cursors pass without a trace.
//!
//! Apache Kafka sends a reader of committed records the aborted batches too, with a list of what to drop. Here they are
//! left out, since readers over HTTP need that filter anyway.
//!
//! [`BatchFilter`]: queen_model::kafka::aborted::BatchFilter

mod aborted;

use std::ops::Range;

use queen_model::kafka::transactions::Visibility;

use super::Partition;

pub(crate) use self::aborted::AbortedCache;
/// What a cached partition knows of the offsets that are hidden in it.
#[derive(Debug, Default)]
pub(crate) struct Isolation {
    /// Boxed, because most partitions have no transactions.
    end: Option<Box<VisibleEnd>>,
    /// Whether a gap was ever cached. Readers of other partitions do not look for any.
    has_gaps: bool,
}

#[derive(Debug)]
struct VisibleEnd {
    visibility: Visibility,
    /// There is no message between this offset and the readable end, as far as somebody has looked.
    messages_end: u64,
}

impl Isolation {
    pub(crate) fn of(visibility: Option<Visibility>) -> Self {
        let mut isolation = Self::default();
        isolation.set(visibility);
        isolation
    }

    /// Takes the visibility of the newest segment.
    pub(crate) fn set(&mut self, visibility: Option<Visibility>) {
        let Some(visibility) = visibility else { return self.end = None };
        let new = VisibleEnd { visibility, messages_end: visibility.readable_end() };
        match &mut self.end {
            Some(end) if end.visibility.readable_end() == new.messages_end => end.visibility = visibility,
            Some(end) => **end = new,
            None => self.end = Some(Box::new(new)),
        }
    }

    pub(crate) fn note_gap(&mut self) {
        self.has_gaps = true;
    }

    /// Drops what was learned from messages that the store may have lost.
    pub(crate) fn forget_messages(&mut self) {
        *self = Self::of(self.end.as_ref().map(|end| end.visibility));
    }
}

impl Partition {
    /// What readers of committed records get of the log that ends at `next`.
    pub(crate) fn visibility(&self) -> Visibility {
        self.isolation.end.as_ref().map_or_else(|| Visibility::of_plain(self.next), |end| end.visibility)
    }

    /// The last stable offset.
    pub(crate) fn stable(&self) -> u64 {
        self.visibility().stable
    }

    /// The offset at which pops and fetches stop.
    pub(crate) fn readable_end(&self) -> u64 {
        self.visibility().readable_end()
    }

    /// The offsets of the cached gap or hole that an offset is in.
    pub(crate) fn gap(&self, offset: u64) -> Option<Range<u64>> {
        let gap = self.isolation.has_gaps.then(|| self.segment(offset)).flatten().filter(|it| it.segment.is_gap());
        gap.map(|gap| gap.segment.base..gap.segment.next()).or_else(|| self.hole(offset))
    }

    /// The first offset from this one on that is not in a cached gap or hole.
    pub(crate) fn past_gaps(&self, mut offset: u64) -> u64 {
        while let Some(gap) = self.gap(offset) {
            offset = gap.end;
        }
        offset
    }

    /// How many of these offsets have messages. Those that are not cached are taken to.
    pub(crate) fn count_messages(&self, offsets: Range<u64>) -> u64 {
        let all = offsets.end - offsets.start;
        if !self.isolation.has_gaps && !self.has_holes() {
            return all;
        }
        let (mut offset, mut hidden) = (offsets.start, 0);
        while offset < offsets.end
            && let Some(cached) = self.segment(offset)
        {
            let end = cached.segment.next().min(offsets.end);
            hidden += end - offset - if cached.segment.is_gap() { 0 } else { cached.segment.count_in(offset..end) };
            offset = end;
        }
        all - hidden
    }

    /// The offset of the newest message that can be read, or of the uncached one at which the search has to go on. The
    /// partition remembers how far it has come, because the gaps may not fit into the cache together.
    pub(crate) fn find_newest(&mut self) -> Option<u64> {
        let mut end = self.isolation.end.as_ref().map_or(self.next, |end| end.messages_end);
        while let Some(gap) = end.checked_sub(1).and_then(|last| self.gap(last)) {
            end = gap.start;
        }
        if let Some(known) = &mut self.isolation.end {
            known.messages_end = end;
        }
        end.checked_sub(1)
    }

    /// Whether an offset is in a cached batch that cannot become a message yet, because it is not stable.
    pub(crate) fn is_withheld(&self, offset: u64) -> bool {
        offset >= self.stable() && self.segment(offset).is_none() && self.stored_segment(offset).is_some()
    }
}

#[cfg(feature = "invariants")]
impl<F: crate::ops::feature::Feature> crate::core::Core<F> {
    /// Each visibility fits its partition's end, and nothing is converted for readers of records that is not decided.
    pub(crate) fn check_isolation(&self) {
        for (_, partition) in self.cache.partitions() {
            let Visibility { stable, data_end, aborted_end } = partition.visibility();
            assert!(stable.max(data_end).max(aborted_end) <= partition.next, "a visibility is that of the log's end");
            let messages_end = partition.isolation.end.as_ref().map_or(0, |end| end.messages_end);
            assert!(messages_end <= partition.readable_end(), "the newest message can be read");
            for segment in partition.converted_records() {
                assert!(segment.next() <= stable, "only stable batches are converted");
                assert!(!segment.is_gap() || partition.isolation.has_gaps, "a partition knows that it has gaps");
            }
        }
    }
}
