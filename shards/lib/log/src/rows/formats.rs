//! Serves readers whose protocol needs another format than the one in which messages are stored.
//!
//! Converting is like reading from the store: the operation waits, and the result is cached beside the original.

use std::sync::Arc;

use queen_model::{
    id::PartitionId,
    kafka::{aborted::BatchFilter, convert::Conversion},
    segment::{Format, Segment},
    store::{Load, Work},
};

use super::PartitionSlot;
use crate::{Core, Feature, Job, OpKey, Wait, reads::LOAD_BYTES};

impl<F: Feature> Core<F> {
    /// Reads rows for an operation and makes it wait for them. Segments that are cached in the other format are
    /// converted instead. For records, the aborted transactions among them are read first.
    pub(crate) fn need_in(&mut self, key: OpKey, format: Format, mut load: Load) {
        if let Load::Segments { partition: id, from, .. } = load
            && let Some(partition) = self.cache.partition_by_id(id)
        {
            let filter = match format {
                Format::Records => self.cache.filter(partition, from),
                Format::Batches => Ok(BatchFilter { until: u64::MAX, aborted: None }),
            };
            match filter.map(|filter| self.conversion(partition, from, format, filter)) {
                Ok(Some(conversion)) => {
                    let wait = Wait::Conversion(id, format, from);
                    if self.ops.wait(key, wait.clone()) {
                        self.start(Job::Convert(id, wait), Work::Convert(conversion));
                    }
                    return;
                }
                Ok(None) => {}
                Err(aborted) => load = aborted,
            }
        }
        self.read(load.clone());
        self.ops.wait(key, Wait::Load(load));
    }

    /// The conversion that provides the messages from an offset on, if they are cached in the other format.
    fn conversion(&self, key: PartitionSlot, from: u64, format: Format, filter: BatchFilter<'_>) -> Option<Conversion> {
        let row = &self.cache[key];
        let (mut sources, mut offset, mut bytes) = (Vec::new(), from, 0);
        while bytes < LOAD_BYTES as usize
            && offset < filter.until
            && let Some(stored) = row.stored_segment(offset)
        {
            if row.segment_in(format, offset).is_none() {
                sources.push(Arc::clone(&stored.segment));
            }
            bytes += stored.segment.memory_bytes();
            offset = stored.segment.next();
        }
        let hidden = sources.iter().flat_map(|source| filter.hidden_in(source, from)).collect();
        (!sources.is_empty()).then_some(Conversion { from, until: filter.until, hidden, sources })
    }

    pub(crate) fn converted(&mut self, id: PartitionId, wait: &Wait, segments: Vec<Segment>) {
        if let Some(key) = self.cache.partition_by_id(id)
            && self.cache[key].forgotten_by < self.jobs.current()
            && self.cache.try_admit(key, self.jobs.current_started_us(), self.mono_us)
        {
            self.cache.put_converted(key, segments, self.jobs.current_started_us());
        }
        self.ops.wake(wait);
    }
}
