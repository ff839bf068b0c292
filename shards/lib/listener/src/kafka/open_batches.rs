//! The batches that share groups take a few records at a time. All shards share them, so each is decompressed once.
//!
//! One is dropped when as many records were cut from it as it has. If memory runs out before, an arbitrary one goes: members
//! take turns among their partitions, so the one that was used longest ago is the next to be needed.

use std::{
    hash::{BuildHasher, RandomState},
    ops::{Bound, Range},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use crossbeam_skiplist::SkipMap;
use queen_fabric::budget::{Pool, PoolPermit};
use queen_model::kafka::{
    batch::RecordBatch,
    compression::{Codec, QUICK_PLAIN_BYTES},
    convert::QUICK_BYTES,
    cut::RecordIndex,
    request::PartitionKey,
};
use queen_runtime as rt;

use super::KafkaConfig;

/// The memory for all of them, and what one takes besides its index. A larger batch is kept alone.
const MEMORY_BYTES_MAX: usize = 64 * 1024 * 1024;
const ENTRY_BYTES: usize = 512;

/// A hash, which shuffles them, and the partition, base offset, checksum and size. Compaction changes the last two.
type Key = (u64, (PartitionKey, u64, u32, usize));

#[derive(Debug)]
pub(super) struct OpenBatches {
    /// The list drops a removed value at some later time, so an entry is taken out of it first.
    entries: SkipMap<Key, ArcSwapOption<Entry>>,
    hasher: RandomState,
    memory: Pool,
}

#[derive(Debug, Default)]
struct Entry {
    /// `None` if the batch cannot be read. Only helper threads set it, or wait for it.
    index: OnceLock<Option<RecordIndex>>,
    cut_records: AtomicU64,
    memory: OnceLock<PoolPermit>,
}

fn batch_of(bytes: &[u8]) -> RecordBatch<'_> {
    RecordBatch::first(bytes).expect("a stored batch is whole")
}

impl OpenBatches {
    pub(super) fn new(config: &KafkaConfig) -> Arc<Self> {
        Self::with_memory(config.within_limit(MEMORY_BYTES_MAX))
    }

    fn with_memory(bytes: usize) -> Arc<Self> {
        Arc::new(Self { entries: SkipMap::new(), hasher: RandomState::new(), memory: Pool::new(bytes as u64) })
    }

    /// The records with these offsets as a batch. That is the stored one if it is no larger, or cannot be read.
    pub(super) async fn cut(
        self: &Arc<Self>,
        partition: PartitionKey,
        stored: Bytes,
        offsets: Vec<Range<u64>>,
    ) -> Bytes {
        let (batch, records) = (batch_of(&stored), offsets.iter().map(|run| run.end - run.start).sum::<u64>());
        if records >= batch.count().into() {
            return stored;
        }
        if batch.codec() == Some(Codec::None) && stored.len() <= QUICK_BYTES {
            return cut_by(RecordIndex::of(batch).ok().as_ref(), stored, &offsets);
        }
        let key = self.key(partition, batch);
        if let Some(entry) = self.entries.get(&key).and_then(|listed| listed.value().load_full())
            && let Some(index) = entry.index.get().map(Option::as_ref)
            && index.is_none_or(|index| index.cut_bytes(batch, &offsets) <= QUICK_PLAIN_BYTES)
        {
            self.count_cut(&key, &entry, batch, records);
            return cut_by(index, stored, &offsets);
        }
        let this = Arc::clone(self);
        rt::offload(move || {
            let entry = this.open(key, batch_of(&stored));
            this.count_cut(&key, &entry, batch_of(&stored), records);
            cut_by(entry.index.get().and_then(Option::as_ref), stored, &offsets)
        })
        .await
    }

    fn key(&self, partition: PartitionKey, batch: RecordBatch<'_>) -> Key {
        let identity = (partition, batch.base(), batch.checksum(), batch.bytes().len());
        (self.hasher.hash_one(identity), identity)
    }

    /// Finds or makes the entry of a batch, with its index. This blocks.
    fn open(&self, key: Key, batch: RecordBatch<'_>) -> Arc<Entry> {
        let entry = self.entries.get_or_insert_with(key, || ArcSwapOption::from_pointee(Entry::default()));
        let entry = entry.value().load_full().unwrap_or_default();
        let index = entry.index.get_or_init(|| RecordIndex::of(batch).ok());
        let bytes = (ENTRY_BYTES + index.as_ref().map_or(0, RecordIndex::memory_bytes)) as u64;
        entry.memory.get_or_init(|| {
            while self.memory.free() < bytes && self.evict_beside(&key) {}
            PoolPermit::charge(&self.memory, bytes)
        });
        entry
    }

    /// Returns `false` if there is no other entry.
    fn evict_beside(&self, key: &Key) -> bool {
        let other = self.entries.lower_bound(Bound::Excluded(key)).or_else(|| self.entries.front());
        other.filter(|other| other.key() != key).map(|other| self.remove(other.key())).is_some()
    }

    fn count_cut(&self, key: &Key, entry: &Entry, batch: RecordBatch<'_>, records: u64) {
        if entry.cut_records.fetch_add(records, Relaxed) + records >= batch.count().into() {
            self.remove(key);
        }
    }

    fn remove(&self, key: &Key) {
        if let Some(listed) = self.entries.remove(key) {
            listed.value().store(None);
        }
    }
}

fn cut_by(index: Option<&RecordIndex>, stored: Bytes, offsets: &[Range<u64>]) -> Bytes {
    index.and_then(|index| index.cut(batch_of(&stored), offsets)).map_or(stored, Bytes::from)
}

#[cfg(test)]
mod tests {
    use queen_model::{
        id::Uuid,
        kafka::batch::{BatchRecord, BatchWriter},
    };

    use super::*;

    #[test]
    fn a_batch_is_opened_once_until_it_is_used_up_or_memory_runs_out() {
        let mut bytes = Vec::new();
        let mut writer = BatchWriter::new(&mut bytes);
        (0..64).for_each(|_| writer.push(&BatchRecord::default()));
        writer.finish(None);
        let (batch, batches) = (batch_of(&bytes), OpenBatches::with_memory(3 * 1024));
        let key = |index| batches.key(PartitionKey { topic: Uuid([1; 16]), index }, batch);
        let first = batches.open(key(0), batch);
        batches.count_cut(&key(0), &first, batch, 63);
        assert!(Arc::ptr_eq(&first, &batches.open(key(0), batch)));
        batches.count_cut(&key(0), &first, batch, 1);
        drop(first);
        assert_eq!((batches.entries.len(), batches.memory.free()), (0, 3 * 1024));
        (0..10).for_each(|index| drop(batches.open(key(index), batch)));
        assert_eq!((batches.entries.len(), batches.memory.overdrawn()), (3, 0));
    }
}
