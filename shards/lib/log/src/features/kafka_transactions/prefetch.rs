//! Starts the reads that a transaction's next step will need, if its coordinator and its partitions' leaders are different
//! brokers. Nothing depends on them: that step reads whatever it still lacks.

use queen_model::kafka::{
    request::{PartitionKey, ProducePart},
    transactions::{Serial, TransactionRow, TransactionState, TransactionalId},
};

use super::KafkaTransactions;
use crate::{OpKey, PartitionSlot, features::Core};

/// The most partitions that one step looks at.
const PARTITIONS_MAX: usize = 64;

impl KafkaTransactions {
    /// While a stale partition is read, reads the row that has admitted these batches. The partition may have its marker.
    pub(super) fn prefetch_row(&mut self, core: &mut Core, id: &TransactionalId, parts: &[ProducePart]) {
        let is_stale = |part: &ProducePart| shared_partition(core, part.to.key).is_some_and(|it| core.cache[it].stale);
        if self.rows.is_shared(id) && parts.iter().take(PARTITIONS_MAX).any(is_stale) {
            self.rows.start_read(id);
        }
    }
}

/// While a decision is written, reads the partitions whose batches went to other brokers.
pub(super) fn prefetch_for_markers(core: &mut Core, key: OpKey, row: &TransactionRow) {
    if let TransactionState::Ending(_) = row.state {
        for &partition in row.partitions.keys().take(PARTITIONS_MAX) {
            prefetch_partition(core, key, partition, row.marker.id, Some(row.serial));
        }
    }
}

/// While batches wait for their row, reads the partitions that lack the marker of the previous transaction.
pub(super) fn prefetch_for_first_batches<'a>(
    core: &mut Core,
    key: OpKey,
    parts: impl Iterator<Item = &'a ProducePart>,
) {
    for part in parts.take(PARTITIONS_MAX) {
        if let Some(producer_id) = part.batch().producer_id() {
            prefetch_partition(core, key, part.to.key, producer_id, None);
        }
    }
}

/// Reads a partition again for an operation, unless `open` is the producer's open transaction in the cache.
fn prefetch_partition(core: &mut Core, key: OpKey, partition: PartitionKey, producer_id: u64, open: Option<Serial>) {
    let Some(slot) = shared_partition(core, partition) else { return };
    let row = &core.cache[slot];
    let agrees = row.producers.known().is_some_and(|known| known.open_serial(producer_id) == open);
    if (row.stale || !agrees) && !row.inflight.any() {
        core.confirm_partition(key, slot);
    }
}

/// A numbered partition, if it is cached and other brokers may write to it.
fn shared_partition(core: &Core, PartitionKey { topic, index }: PartitionKey) -> Option<PartitionSlot> {
    let queue = core.cache.queue_by_id(topic).filter(|_| core.is_store_shared())?;
    core.cache.partition(queue, &index.to_string())
}
