//! The cached aborted transactions: [windows](AbortedWindow) of each partition, where it is read or appended to.

use std::collections::{BTreeMap, btree_map::Entry};

use queen_model::{
    id::PartitionId,
    kafka::{
        aborted::{AbortedWindow, BatchFilter},
        transactions::{AbortedRange, Visibility},
    },
    store::Load,
};

/// The windows may take this part of the cache.
const CACHE_PARTS: usize = 8;

/// They may have this size in any case. A reader needs its window to stay while its segments are being read.
const BYTES_MIN: usize = 512 * 1024;

/// A partition, and the first offset of a window.
type WindowKey = (PartitionId, u64);

/// The windows of all partitions.
#[derive(Debug, Default)]
pub(crate) struct AbortedCache {
    /// Each with its position in `order`.
    windows: BTreeMap<WindowKey, (AbortedWindow, u64)>,
    /// The windows in the order in which they were last added to.
    order: BTreeMap<u64, WindowKey>,
    last_position: u64,
    bytes: usize,
}

impl AbortedCache {
    /// The filter for a partition's batches from an offset on, or what has to be read for it.
    pub(crate) fn filter(
        &self,
        partition: PartitionId,
        visibility: Visibility,
        offset: u64,
    ) -> Result<BatchFilter<'_>, Load> {
        if offset >= visibility.aborted_end.min(visibility.stable) {
            return Ok(BatchFilter { until: visibility.stable, aborted: None });
        }
        let nearest = self.windows.range((partition, 0)..=(partition, offset)).next_back();
        let window = nearest.map(|(_, (window, _))| window).filter(|window| window.contains(offset));
        match window.map_or(0, |window| window.known_until(visibility)) {
            until if until > offset => Ok(BatchFilter { until, aborted: window }),
            _ => Err(Load::Aborted { partition, from: window.and_then(AbortedWindow::unread_from).unwrap_or(offset) }),
        }
    }

    /// Adds the next transactions whose markers are at `from` or later, to the windows that have been read up to there.
    /// Unless one of those is open, a new one begins.
    pub(crate) fn add(&mut self, partition: PartitionId, from: u64, ranges: &[AbortedRange]) {
        let is_next = |window: &AbortedWindow| window.unread_from() == Some(from);
        let keys = (partition, 0)..=(partition, from);
        if !self.windows.range(keys.clone()).any(|(_, (window, _))| is_next(window) && window.is_open())
            && let Entry::Vacant(entry) = self.windows.entry((partition, from))
        {
            self.bytes += entry.insert((AbortedWindow::starting_at(from), 0)).0.memory_bytes();
        }
        // The oldest goes last: a reader may be waiting for the end of a long transaction in it.
        for (&key, (window, position)) in self.windows.range_mut(keys).rev().filter(|(_, (window, _))| is_next(window))
        {
            self.bytes -= window.memory_bytes();
            window.add(ranges);
            self.bytes += window.memory_bytes();
            self.order.remove(position);
            self.last_position += 1;
            *position = self.last_position;
            self.order.insert(*position, key);
        }
    }

    /// Drops the windows of a partition.
    pub(crate) fn forget(&mut self, partition: PartitionId) {
        while let Some((&key, _)) = self.windows.range((partition, 0)..=(partition, u64::MAX)).next() {
            self.remove(key);
        }
    }

    fn remove(&mut self, key: WindowKey) {
        let (window, position) = self.windows.remove(&key).expect("a window is removed once");
        self.order.remove(&position);
        self.bytes -= window.memory_bytes();
    }

    /// Evicts the oldest windows beyond their part of a cache of this size. Returns what is left of it for segments.
    pub(crate) fn shrink(&mut self, cache_bytes: usize) -> usize {
        while self.bytes > bytes_max(cache_bytes)
            && let Some((_, &oldest)) = self.order.first_key_value()
        {
            self.remove(oldest);
        }
        cache_bytes - self.bytes.min(cache_bytes / CACHE_PARTS)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }
}

fn bytes_max(cache_bytes: usize) -> usize {
    (cache_bytes / CACHE_PARTS).max(BYTES_MIN)
}

#[cfg(any(test, feature = "invariants"))]
impl AbortedCache {
    /// Checks the totals against the windows and the limit.
    pub(crate) fn check(&self, cache_bytes: usize, is_cached: impl Fn(PartitionId) -> bool) {
        for (key, (_, position)) in &self.windows {
            assert!(is_cached(key.0), "a window belongs to a cached partition");
            assert_eq!(self.order.get(position), Some(key), "a window has its place in the order");
        }
        let bytes: usize = self.windows.values().map(|(window, _)| window.memory_bytes()).sum();
        assert_eq!((self.order.len(), self.bytes), (self.windows.len(), bytes), "windows and their bytes");
        assert!(bytes <= bytes_max(cache_bytes), "the windows stay within their limit");
    }
}

#[cfg(test)]
mod tests {
    use queen_model::{
        id::Uuid,
        kafka::batch::{self, BatchRecord, BatchWriter, RecordBatch},
        record::Producer,
        store::ABORTED_PER_PAGE,
    };

    use super::*;

    const PARTITION: PartitionId = Uuid([1; 16]);

    /// The producer with a transaction from the first offset to the last.
    const SLOW: u64 = 9;

    /// A partition's aborted transactions, and a cache that reads them.
    struct Reader {
        stored: Vec<AbortedRange>,
        cache: AbortedCache,
        loads: usize,
    }

    impl Reader {
        fn new(stored: Vec<AbortedRange>) -> Self {
            Self { stored, cache: AbortedCache::default(), loads: 0 }
        }

        fn is_aborted(&mut self, producer_id: u64, offset: u64) -> bool {
            let mut bytes = Vec::new();
            let mut writer = BatchWriter::new(&mut bytes);
            writer.push(&BatchRecord::default());
            writer.finish_transactional(Producer { id: producer_id, epoch: 0, sequence: 0 });
            batch::set_base(&mut bytes, offset, 0);
            let end = self.stored.last().unwrap().last + 1;
            let visibility = Visibility { stable: end, data_end: end, aborted_end: end };
            loop {
                let from = match self.cache.filter(PARTITION, visibility, offset) {
                    Ok(filter) => return filter.hides(RecordBatch::first(&bytes).unwrap()),
                    Err(Load::Aborted { from, .. }) => from,
                    Err(other) => panic!("{other:?}"),
                };
                let later = &self.stored[self.stored.partition_point(|range| range.last < from)..];
                self.cache.add(PARTITION, from, &later[..later.len().min(ABORTED_PER_PAGE)]);
                self.cache.shrink(0);
                self.cache.check(0, |_| true);
                self.loads += 1;
                assert!(self.loads < 1000, "the reader makes progress");
            }
        }
    }

    /// Of every 4 offsets from 4 on, producer 1 aborts the first and commits the third.
    fn alternating(count: u64, stable: impl Fn(u64) -> u64) -> Vec<AbortedRange> {
        let range = |first| AbortedRange { producer_id: 1, first, last: first + 1, stable: stable(first + 2) };
        (1..=count).map(|number| range(4 * number)).collect()
    }

    #[test]
    fn a_reader_loads_each_page_once() {
        let count = 20 * ABORTED_PER_PAGE as u64;
        let mut reader = Reader::new(alternating(count, |next| next));
        for offset in (4..4 * count).step_by(14) {
            assert_eq!(reader.is_aborted(1, offset), offset % 4 == 0, "{offset}");
            assert!(!reader.is_aborted(2, offset));
        }
        assert!(reader.loads <= 21, "{}", reader.loads);
        assert!(reader.is_aborted(1, 4), "what was evicted is read again");
    }

    #[test]
    fn a_transaction_is_found_behind_more_aborts_than_the_cache_holds() {
        let count = 20 * ABORTED_PER_PAGE as u64;
        assert!(count as usize * size_of::<AbortedRange>() > BYTES_MIN);
        let mut stored = alternating(count, |_| 0);
        stored.push(AbortedRange { producer_id: SLOW, first: 0, last: 4 * count + 4, stable: 4 * count + 5 });
        let mut reader = Reader::new(stored);
        for offset in [0, 2 * count, 4 * count] {
            assert!(reader.is_aborted(SLOW, offset + 3));
            assert!(reader.is_aborted(1, offset.max(4)));
            assert!(!reader.is_aborted(1, offset + 2));
        }
    }

    #[test]
    fn what_this_broker_appends_needs_no_load() {
        let mut reader = Reader::new(alternating(3000, |next| next));
        let mut aborted_end = 0;
        for range in reader.stored.clone() {
            reader.cache.add(PARTITION, aborted_end, &[range]);
            aborted_end = range.last + 1;
        }
        assert!((4..12_000).step_by(2).all(|offset| reader.is_aborted(1, offset) == (offset % 4 == 0)));
        assert_eq!(reader.loads, 0);
        reader.cache.forget(PARTITION);
        assert_eq!(reader.cache.memory_bytes(), 0);
    }
}
