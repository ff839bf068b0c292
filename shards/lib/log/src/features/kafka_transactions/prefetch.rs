//! Starts the reads that a transaction's next step will need, if its coordinator and its partitions' leaders are different
//! brokers. Nothing depends on them: that step reads whatever it still lacks.

use queen_model::kafka::{
    request::{PartitionKey, ProducePart},
    transactions::{Serial, TransactionRow, TransactionState, TransactionalId},
};

use crate::{Log, ops::operations::OpKey, rows::table::PartitionSlot};

/// The most partitions that one step looks at.
const PARTITIONS_MAX: usize = 64;

impl<T: Copy> Log<T> {
    /// While a decision is written, reads the partitions whose batches went to other brokers.
    pub(super) fn prefetch_for_markers(&mut self, key: OpKey, row: &TransactionRow) {
        if let TransactionState::Ending(_) = row.state {
            for &partition in row.partitions.keys().take(PARTITIONS_MAX) {
                self.prefetch_partition(key, partition, row.marker.id, Some(row.serial));
            }
        }
    }

    /// While batches wait for their row, reads the partitions that lack the marker of the previous transaction.
    pub(super) fn prefetch_for_first_batches<'a>(&mut self, key: OpKey, parts: impl Iterator<Item = &'a ProducePart>) {
        for part in parts.take(PARTITIONS_MAX) {
            if let Some(producer_id) = part.batch().producer_id() {
                self.prefetch_partition(key, part.to.key, producer_id, None);
            }
        }
    }

    /// While a stale partition is read, reads the row that has admitted these batches. The partition may have its marker.
    pub(super) fn prefetch_row(&mut self, id: &TransactionalId, parts: &[ProducePart]) {
        let is_stale = |part: &ProducePart| self.shared_partition(part.to.key).is_some_and(|it| self.cache[it].stale);
        if self.kafka_transactions.rows.is_shared(id) && parts.iter().take(PARTITIONS_MAX).any(is_stale) {
            self.kafka_transactions.rows.start_read(id);
        }
    }

    /// Reads a partition again for an operation, unless `open` is the producer's open transaction in the cache.
    fn prefetch_partition(&mut self, key: OpKey, partition: PartitionKey, producer_id: u64, open: Option<Serial>) {
        let Some(slot) = self.shared_partition(partition) else { return };
        let row = &self.cache[slot];
        let agrees = row.producers.known().is_some_and(|known| known.open_serial(producer_id) == open);
        if (row.stale || !agrees) && !row.inflight.any() {
            self.is_confirmed(key, slot);
        }
    }

    /// A numbered partition, if it is cached and other brokers may write to it.
    fn shared_partition(&self, PartitionKey { topic, index }: PartitionKey) -> Option<PartitionSlot> {
        let queue = self.cache.queue_by_id(topic).filter(|_| self.is_store_shared())?;
        self.cache.partition(queue, &index.to_string())
    }
}
