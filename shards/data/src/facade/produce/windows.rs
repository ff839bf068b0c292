//! The sequence windows of the idempotent producers of an executor's topics.
//!
//! They are only in memory. A producer that is not known may go on at any sequence number, so a window that is lost
//! refuses nothing, and lets at most five batches be stored twice.

use std::collections::BTreeMap;

use queen_log::kafka::{
    producers::{Entry, SEQUENCE_MAX, Window},
    request::PartitionKey,
    transactions::{ActiveProducer, ProducerEpoch},
};

/// Beyond this many windows, the half that has been idle for longest is forgotten.
const WINDOWS_MAX: usize = 65_536;

/// The windows by partition and producer id, each with the number of its last write.
#[derive(Default)]
pub(super) struct Windows {
    windows: BTreeMap<(PartitionKey, u64), (Window, u64)>,
    writes: u64,
}

impl Windows {
    pub(super) fn get(&self, partition: PartitionKey, producer_id: u64) -> Option<&Window> {
        self.windows.get(&(partition, producer_id)).map(|(window, _)| window)
    }

    /// Adds a batch that is stored.
    pub(super) fn insert(&mut self, partition: PartitionKey, entry: Entry) {
        if self.windows.len() >= WINDOWS_MAX {
            let mut writes: Vec<_> = self.windows.values().map(|(_, write)| *write).collect();
            let median = *writes.select_nth_unstable(WINDOWS_MAX / 2).1;
            self.windows.retain(|_, (_, write)| *write > median);
        }
        self.writes += 1;
        let (window, write) = self.windows.entry((partition, entry.producer.id)).or_default();
        window.insert(entry);
        *write = self.writes;
    }

    /// The producers of a partition, by id.
    pub(super) fn list(&self, partition: PartitionKey) -> Vec<ActiveProducer> {
        let listed = self.windows.range((partition, 0)..=(partition, u64::MAX)).filter_map(|(_, (window, _))| {
            let Entry { producer, time_s, .. } = *window.last()?;
            Some(ActiveProducer {
                producer: ProducerEpoch { id: producer.id, epoch: producer.epoch },
                last_sequence: window.next_sequence().map(|next| next.wrapping_sub(1) & SEQUENCE_MAX),
                time_s,
                open_from: None,
            })
        });
        listed.collect()
    }
}

#[cfg(test)]
mod tests {
    use queen_log::{id::QueueId, record::Producer};

    use super::*;

    #[test]
    fn a_producer_that_keeps_writing_outlasts_any_number_of_others() {
        let (mut windows, partition) = (Windows::default(), PartitionKey { topic: QueueId::default(), index: 0 });
        let entry = |id| Entry { producer: Producer { id, epoch: 0, sequence: 0 }, count: 1, base: 0, time_s: 0 };
        for id in 1..=WINDOWS_MAX as u64 + 1 {
            windows.insert(partition, entry(id));
            if id % 1000 == 0 {
                windows.insert(partition, entry(0));
            }
        }
        assert!(windows.windows.len() < WINDOWS_MAX);
        assert!(windows.get(partition, 0).is_some() && windows.get(partition, 1).is_none());
    }
}
