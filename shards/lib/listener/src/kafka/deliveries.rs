//! What a connection has been delivered. The log needs it to tell a first delivery, which the metrics count, from a replay.

use std::{cell::RefCell, collections::HashMap, time::Instant};

use queen_model::kafka::request::{ConsumeEntry, PartitionBatches, PartitionKey};

use super::storage::{Credential, PerPartition, Refusal, Storage};

/// The number of partitions that a connection remembers. In any further ones, a record counts each time it is read.
const PARTITIONS_MAX: usize = 1024;

/// The deliveries to one connection.
pub(super) struct Deliveries {
    connected: Instant,
    /// The offset after the last record of each partition.
    delivered_until: RefCell<HashMap<PartitionKey, u64>>,
}

impl Deliveries {
    pub(super) fn new() -> Self {
        Self { connected: Instant::now(), delivered_until: RefCell::default() }
    }

    /// [Reads](Storage::read) batches for the connection.
    pub(super) async fn read(
        &self,
        storage: &impl Storage,
        credential: &Credential,
        mut entries: Vec<ConsumeEntry>,
        max_bytes: usize,
    ) -> Result<PerPartition<PartitionBatches>, Refusal> {
        let connected_for_us = self.connected.elapsed().as_micros() as u64;
        for ConsumeEntry { from, consumer, .. } in &mut entries {
            consumer.connected_for_us = connected_for_us;
            consumer.delivered_until = self.delivered_until.borrow().get(&from.key).copied().unwrap_or(0);
        }
        let keys: Vec<_> = entries.iter().map(|entry| entry.from.key).collect();
        let results = storage.read(credential, entries, max_bytes).await?;
        for (key, result) in keys.into_iter().zip(&results) {
            if let Ok(batches) = result {
                self.note(key, batches);
            }
        }
        Ok(results)
    }

    fn note(&self, key: PartitionKey, batches: &PartitionBatches) {
        let mut delivered_until = self.delivered_until.borrow_mut();
        if let Some(until) = delivered_until.get_mut(&key) {
            // The log may have been cut.
            *until = batches.next.max(*until).min(batches.watermarks.high);
        } else if delivered_until.len() < PARTITIONS_MAX {
            delivered_until.insert(key, batches.next);
        }
    }
}
