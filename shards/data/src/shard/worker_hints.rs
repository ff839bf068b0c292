//! Which shards of the node may have a waiting worker for a queue. A wrong hint only costs a call a trip over a lane or a link.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use queen_fabric::ShardId;

/// Queues share one by their hash.
const HINTS: usize = 1024;

/// A bit for each of the first 64 shards. It is only written when it changes, so a steady load just reads it.
#[derive(Debug)]
pub(crate) struct WorkerHints(Box<[AtomicU64]>);

impl Default for WorkerHints {
    fn default() -> Self {
        Self((0..HINTS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl WorkerHints {
    pub(crate) fn set(&self, queue_hash: u64, shard: ShardId, has_worker: bool) {
        let (shards, bit) = (&self.0[queue_hash as usize % HINTS], bit_of(shard));
        if (shards.load(Relaxed) & bit != 0) != has_worker {
            shards.fetch_xor(bit, Relaxed);
        }
    }

    /// The next shard after this one that has a worker.
    pub(crate) fn next_after(&self, queue_hash: u64, shard: ShardId) -> Option<ShardId> {
        let others = self.0[queue_hash as usize % HINTS].load(Relaxed) & !bit_of(shard);
        (others != 0).then(|| (shard + others.rotate_right(shard.into()).trailing_zeros() as ShardId) % 64)
    }
}

fn bit_of(shard: ShardId) -> u64 {
    1_u64.checked_shl(shard.into()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_finds_the_next_other_one_with_a_worker() {
        let hints = WorkerHints::default();
        [2, 5, 63, 70].into_iter().for_each(|shard| hints.set(7, shard, true));
        assert_eq!([0, 2, 5, 63, 70].map(|shard| hints.next_after(7, shard)), [2, 5, 63, 2, 63].map(Some));
        [5, 63].into_iter().for_each(|shard| hints.set(7, shard, false));
        assert_eq!(
            [(7, 2), (7, 3), (8, 3)].map(|(queue, shard)| hints.next_after(queue, shard)),
            [None, Some(2), None]
        );
    }
}
