//! Serves readers whose protocol needs another format than the one in which messages are stored.
//!
//! Converting is like reading from the store: the operation waits, and the result is cached beside the original.

use std::sync::Arc;

use queen_model::{
    id::{PartitionId, message_id},
    kafka::{aborted::BatchFilter, convert::Conversion},
    row::{DeadLetter, Failures},
    segment::{Format, Segment},
    store::{Load, Work},
};

use super::slices::LOAD_BYTES;
use crate::{
    Log,
    groups::group::Position,
    ops::{
        jobs::Job,
        operations::{OpKey, Wait},
    },
    rows::table::{GroupSlot, PartitionSlot},
    writes::batch::WritePurpose,
};

impl<T: Copy> Log<T> {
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
            && self.cache.admits(key, self.jobs.current_started_us(), self.mono_us)
        {
            self.cache.put_converted(key, segments, self.jobs.current_started_us());
        }
        self.ops.wake(wait);
    }

    /// Moves a group's cursor past a batch that cannot be read, and leaves one dead letter that says why. The pop waits for that.
    pub(crate) fn pass_unreadable(
        &mut self,
        key: OpKey,
        group: GroupSlot,
        partition: PartitionSlot,
        before: Option<Position>,
        batch: &Segment,
    ) {
        let letter = self.letter_of_unreadable(group, partition, batch);
        let tag = self.pass_offsets(key, group, partition, before, batch.next(), batch.next() - batch.base);
        self.commits.add_letters(tag, [letter]);
        self.counters.dead += 1;
    }

    /// That letter. The batch's messages are counted as dropped.
    pub(crate) fn letter_of_unreadable(
        &mut self,
        group: GroupSlot,
        partition: PartitionSlot,
        batch: &Segment,
    ) -> DeadLetter {
        let (base, next, reason) = (batch.base, batch.next(), batch.unreadable().expect("the caller has checked"));
        let id = self.new_id();
        self.reports.meters().dropped(&self.cache.queue_of(partition).row, next - base, self.mono_us);
        let row = &self.cache[partition];
        DeadLetter {
            id,
            partition: row.id,
            offset: base,
            group: Arc::clone(&self.groups[group].name),
            transaction_id: message_id(row.number, base, batch.stamp_us).to_string(),
            error: format!("Cannot read the Kafka batch at offsets {base} to {}: {reason}", next - 1),
            retries: 0,
            record: Vec::new(),
            encrypted_in: None,
        }
    }

    /// Moves a group's cursor to `next` without a delivery, past this many messages. The pop waits for that. Returns the
    /// tag of the write.
    pub(crate) fn pass_offsets(
        &mut self,
        key: OpKey,
        group: GroupSlot,
        partition: PartitionSlot,
        before: Option<Position>,
        next: u64,
        messages: u64,
    ) -> usize {
        let after = Position {
            version: self.new_version(),
            next,
            run_end: before.map_or(next, |position| position.run_end.max(next)),
            lease: None,
            failures: before.map_or(Failures::default(), |position| position.failures_at(next)),
            consumed: before.map_or(0, |position| position.consumed) + messages,
        };
        let expect = before.map(|position| position.version);
        let tag = self.plan_cursor(group, partition, expect, after, None, WritePurpose::Internal { op: key });
        self.ops.wait(key, Wait::Cursor(group, partition));
        tag
    }
}
