//! Segments and aborted transactions that the store has read: they are decoded, checked and cached.

use std::{ops::Range, sync::Arc};

use queen_coop as coop;
use queen_model::{
    id::PartitionId,
    kafka::transactions::AbortedRange,
    row::{IndexRow, QueueRow, SegmentRow},
    segment::{Segment, SegmentError, compacted, layout},
    store::{Load, Loaded, StoreFailure},
    stored::{Packer, is_encrypted},
};

use crate::{
    Core, Feature, PartitionSlot, Wait,
    appends::dedup,
    reads::{Chunk, DamagedSegment, limit_for},
};

/// A segment, and the hashes of its messages' ids.
type HashedSegment = (Segment, Arc<[u64]>);

impl<F: Feature> Core<F> {
    /// Caches segments. Returns `false` if the one that holds `from` cannot be decoded.
    pub(crate) fn take_segments(
        &mut self,
        load: &Load,
        id: PartitionId,
        from: u64,
        rows: Vec<SegmentRow>,
        is_ahead: bool,
    ) -> bool {
        let job = self.jobs.current();
        let is_current = |&key: &PartitionSlot| {
            // A log that was empty when it was read may have grown since. The next read tells where it starts.
            self.cache[key].forgotten_by < job && (!rows.is_empty() || self.cache[key].known_by < job)
        };
        let (key, as_of_us) = (self.cache.partition_by_id(id).filter(is_current), self.jobs.current_started_us());
        let Some(key) = key.filter(|&key| self.cache.try_admit(key, as_of_us, self.mono_us)) else {
            self.note_load_end(load, None);
            return true;
        };
        let log_start = rows.first().map_or(self.cache[key].next, |first| first.base);
        if log_start > from {
            // Retention has removed the requested messages meanwhile.
            self.cache.set_log_start(key, log_start.min(self.cache[key].next));
            self.topics.publish_head(&self.cache[key], &mut self.ops);
        }
        let (mut read, is_readable) = self.unpack_rows(key, from, rows);
        let stable = self.cache[key].stable();
        if let Some(beyond) = read.iter().position(|(segment, _)| segment.is_compacted() && segment.next() > stable) {
            // Another broker has written and compacted since. The known end may lie inside this segment.
            read.truncate(beyond);
            self.cache[key].stale = true;
            self.read(Load::PartitionById(id));
        }
        let bytes = read.iter().map(|(segment, _)| segment.memory_bytes()).sum();
        let chunk = read.last().filter(|_| is_readable).map(|(last, _)| Chunk { end: last.next(), bytes, is_ahead });
        if chunk.is_some() {
            self.cache[key].load_limit = limit_for(read.len(), bytes);
        }
        if self.note_load_end(load, chunk) {
            self.cache.put_read(key, read, as_of_us);
        }
        is_readable
    }

    /// Decodes rows into segments with their hashes, and reports those that are damaged. Also returns whether the one
    /// that holds `from` is not.
    fn unpack_rows(&mut self, key: PartitionSlot, from: u64, rows: Vec<SegmentRow>) -> (Vec<HashedSegment>, bool) {
        let (mut packer, mut is_readable) = (Packer::default(), true);
        // Segments may be small when compressed and too large for the cache when decoded. One answer, or the acks for
        // one, need no more than this.
        let (mut read, mut behind_first) = (Vec::new(), 0);
        for row in rows {
            if behind_first > self.config.answer_bytes_max {
                break;
            }
            coop::spend_bytes(row.data.len() / 4);
            let (offsets, hashes) = (row.base..row.next, hashes_of(&row));
            let unpacked = packer.unpack_in(self.cache[key].epochs.at(row.base), row);
            match unpacked.and_then(|segment| Ok((segment, hashes?))) {
                Ok((segment, hashes)) => {
                    self.counters.segments_loaded += 1;
                    self.reports.damaged_mut().note_sound(self.cache[key].id, offsets.start);
                    behind_first += if read.is_empty() { 0 } else { segment.len_bytes() };
                    read.push((segment, hashes));
                }
                Err(error) => {
                    is_readable &= offsets.start > from;
                    self.report_damage(key, offsets, error);
                }
            }
        }
        (read, is_readable)
    }

    fn report_damage(&mut self, key: PartitionSlot, offsets: Range<u64>, error: SegmentError) {
        let row = &self.cache[key];
        let QueueRow { id, tenant, name, .. } = &self.cache[row.queue].row;
        let (tenant, queue, partition) = (*tenant, Arc::clone(name), Arc::clone(&row.name));
        self.reports.damaged_mut().add(
            *id,
            row.id,
            DamagedSegment { tenant, queue, partition, offsets, error },
            self.mono_us,
        );
    }

    /// Caches a page of the aborted transactions whose markers are at `from` or later.
    pub(crate) fn aborted_read(&mut self, id: PartitionId, from: u64, ranges: &[AbortedRange], log_start: u64) {
        let Some(key) = self.cache.partition_by_id(id) else { return };
        if self.cache[key].forgotten_by >= self.jobs.current() {
            return;
        }
        // Those below the start are no longer listed, so their records must not be read from the cache either.
        self.set_start(key, log_start);
        let row = &self.cache[key];
        // Nothing would tell if the store lost what lies beyond the known end.
        let ranges = &ranges[..ranges.partition_point(|range| range.last < row.next)];
        if !ranges.is_empty() {
            self.cache.put_aborted(key, from, ranges);
        } else if from.max(row.log_start) < row.visibility().aborted_end && self.jobs.current() > row.known_by {
            // The store has lost the end of the log. Its row will tell, and nothing is delivered until then.
            self.cache[key].stale = true;
            self.read(Load::PartitionById(id));
            let failure = StoreFailure::Unavailable("an aborted transaction of the partition is not listed".into());
            self.fail_all(&Wait::Load(Load::Aborted { partition: id, from }), &failure);
        }
    }

    /// Compares the cached messages, which end at `end`, with the newest segment that the store has below that offset.
    /// They are valid if it is the same segment. If there is none, retention has removed it and all before it.
    pub(crate) fn confirm_messages(&mut self, id: PartitionId, end: u64, newest: Option<&IndexRow>) {
        let Some(key) = self.cache.partition_by_id(id) else { return };
        let partition = &self.cache[key];
        let Some(known) = partition.unconfirmed.filter(|(next, _)| *next == end) else { return };
        // Two segments may have the same timestamp if the store's clock was set back.
        let is_cached = |newest: &IndexRow| {
            let cached = newest.next.checked_sub(1).and_then(|last| partition.stored_segment(last));
            cached
                .is_none_or(|cached| cached.segment.base == newest.base && dedup::pack(&cached.hashes) == newest.hashes)
        };
        let differs = |newest: &IndexRow| {
            if compacted::is_compacted(&newest.hashes) {
                // What has replaced lost messages is newer than they. If none of that is left, nobody can miss it.
                return compacted::last_stamp_below(&newest.hashes, newest.base..newest.next, end) > Some(known.1);
            }
            (newest.next, newest.stamp_us) != known || !is_cached(newest)
        };
        if newest.is_some_and(differs) {
            let (next, stamp_us, mark) = (partition.next, partition.stamp_us, partition.mark);
            self.suspect_loss(key);
            self.forget_messages(key, next, stamp_us);
            // Only messages before the newest segment were lost. The next append has to follow that one.
            self.cache[key].mark = mark;
            self.evaluate_groups(key);
        }
        self.cache[key].unconfirmed = None;
    }

    /// Notes whether segments that were read are stored encrypted, because their dead letters have to be too.
    pub(crate) fn note_encrypted(&mut self, loaded: &Loaded) {
        if let Loaded::Segments(rows) = loaded
            && let Some(row) = rows.iter().find(|row| is_encrypted(row))
        {
            self.cache.note_encrypted(row.partition);
        }
    }
}

/// The hashes of a segment's transaction ids: one for each message, or none.
fn hashes_of(row: &SegmentRow) -> Result<Arc<[u64]>, SegmentError> {
    if layout::is_compacted(&row.hashes) {
        return Ok(dedup::unpack(layout::hashes_in(&row.hashes)).into());
    }
    if !row.hashes.is_empty() && row.hashes.len() as u64 != 8 * (row.next - row.base) {
        return Err(SegmentError::Damaged { base: row.base, what: "its index differs from its record count" });
    }
    Ok(dedup::unpack(&row.hashes).into())
}
