//! Finds messages by transaction id: a push needs to know whether an id is stored already, an ack where its message is.
//!
//! The ids of the newest segments are indexed in memory. How far back to search depends on the id. A version 7 UUID
//! contains its creation time, so its message cannot be older than that, apart from clock skew. With any other id, the
//! message can be as old as the deduplication window. Indexes that are not in memory are read from the store, searched,
//! and kept if there is room.

use queen_model::{
    id::{PartitionId, Uuid, hash_of_id, offset_of_message_id},
    row::IndexRow,
    segment::{Segment, compacted, layout},
    store::{JobId, Load},
};

use crate::{
    Core, Feature, OpKey, PartitionSlot,
    meter::{HashMap, HashSet},
    rows::newest_below,
};

/// How much more the clocks may differ than has been observed.
pub(crate) const CLOCK_SKEW_US: i64 = 1_000_000;

/// A search for transaction ids in the stored indexes of a partition, starting with the newest.
#[derive(Debug)]
pub(crate) struct Probe {
    pub(crate) partition: PartitionId,
    pub(crate) hashes: HashSet<u64>,
    /// The search started below this offset.
    pub(crate) below: u64,
    /// The search has come down to this offset. No segment before it has a later timestamp than `before_us`.
    pub(crate) from: u64,
    pub(crate) before_us: i64,
    /// Hash and offset of the ids that were found.
    pub(crate) hits: Vec<(u64, u64)>,
}

/// Stored messages of a partition that have the ids of an operation's, whose segments may have left the cache again.
#[derive(Debug)]
pub(crate) struct Originals {
    pub(crate) partition: PartitionId,
    /// As in the partition when they were found. If that has changed, the store may have lost them.
    pub(crate) forgotten_by: JobId,
    /// The offset and the timestamp of each, by its id.
    pub(crate) found: HashMap<Box<[u8]>, (u64, i64)>,
}

/// The result of looking up an id.
#[derive(Debug)]
pub(crate) enum Lookup {
    /// Found at this offset, with this timestamp.
    At { offset: u64, stamp_us: i64 },
    /// Not found within the time range.
    NotFound,
    /// Something has to be read from the store first.
    Need(Load),
}

/// The time in an id if it is a version 7 UUID, in microseconds since 1970.
pub(crate) fn time_of_id(id: &[u8]) -> Option<i64> {
    let ms = Uuid::parse(std::str::from_utf8(id).ok()?)?.v7_ms()?;
    i64::try_from(ms).ok()?.checked_mul(1000)
}

impl<F: Feature> Core<F> {
    /// Looks for a stored message of a partition by its id, among those with a timestamp of `since_us` or later for
    /// whose time of push `counts` holds. One whose segment cannot be decoded is not found.
    pub(crate) fn find_id(
        &self,
        op: OpKey,
        key: PartitionSlot,
        id: &[u8],
        since_us: i64,
        counts: impl Fn(i64) -> bool,
    ) -> Lookup {
        self.find_hash(op, key, (hash_of_id(id), Some(id)), since_us, counts)
    }

    /// The same by the id's hash. Without an id, that is a [token](queen_model::homes::Terms::token).
    pub(crate) fn find_hash(
        &self,
        op: OpKey,
        key: PartitionSlot,
        (hash, id): (u64, Option<&[u8]>),
        since_us: i64,
        counts: impl Fn(i64) -> bool,
    ) -> Lookup {
        let partition = &self.cache[key];
        let segment_at = |from| crate::reads::read_ahead::segment_at(partition.id, from);
        let look_at = |offset, since_us| match partition.segment(offset).map(|cached| &cached.segment) {
            Some(segment)
                if !id.map_or(segment.hole_at(offset).is_none(), |id| segment.has_id(offset, id, partition.number)) =>
            {
                None
            }
            Some(segment) => at_if_within(segment, offset, since_us, &counts),
            None => (!self.is_absent(op, &segment_at(offset))).then(|| Lookup::Need(segment_at(offset))),
        };
        if let Some(offset) = id.and_then(|id| offset_of_message_id(str::from_utf8(id).ok()?, partition.number))
            && (partition.log_start..partition.next).contains(&offset)
        {
            // It may be a message id. Messages that are identified by it are in no index.
            if let Some(found) = look_at(offset, since_us).filter(|_| !partition.is_withheld(offset)) {
                return found;
            }
        }
        let made_us = id.and_then(time_of_id);
        let since_us = made_us.map_or(since_us, |made_us| since_us.max(made_us - partition.ahead_us - CLOCK_SKEW_US));
        let index = &partition.index;
        let probe = self.probe(op, key).filter(|probe| probe.below >= index.from());
        let probed = probe.map(|probe| probe.hits.iter()).unwrap_or_default();
        let probed = probed.filter(|hit| hit.0 == hash).map(|hit| hit.1);
        let mut offsets = index.find(hash).chain(probed).filter(|&offset| offset >= partition.log_start);
        if let Some(found) = offsets.find_map(|offset| look_at(offset, since_us)) {
            return found;
        }
        let covered =
            index.covers(since_us) || probe.is_some_and(|probe| probe.from == 0 || probe.before_us < since_us);
        if covered {
            return Lookup::NotFound;
        }
        let below = probe.map_or(index.from(), |probe| probe.from);
        // If only a gap is missing, nothing older has to be read. Without room in memory, that does not fill it.
        let is_first = probe.is_none_or(|probe| probe.before_us == i64::MAX);
        let gap_since_us = index.gap_since_us().filter(|_| is_first);
        let since_us = gap_since_us.map_or(since_us, |gap_since_us| since_us.max(gap_since_us));
        Lookup::Need(Load::Indexes { partition: partition.id, since_us, below })
    }

    fn probe(&self, op: OpKey, key: PartitionSlot) -> Option<&Probe> {
        let id = self.cache[key].id;
        self.ops.get(op)?.probes.iter().find(|probe| probe.partition == id)
    }

    /// Notes which ids an operation is looking for, before indexes are read for it.
    pub(crate) fn start_probe(&mut self, op: OpKey, key: PartitionSlot, hashes: HashSet<u64>) {
        let partition = &self.cache[key];
        let from = partition.index.from();
        let probes = &mut self.ops[op].probes;
        if let Some(probe) = probes.iter_mut().find(|probe| probe.partition == partition.id) {
            if probe.below >= from {
                return;
            }
            // The index in memory has dropped the segments in between.
            (probe.below, probe.from, probe.before_us) = (from, from, i64::MAX);
            probe.hits.clear();
            return;
        }
        let before_us = i64::MAX;
        probes.push(Probe { partition: partition.id, hashes, below: from, from, before_us, hits: Vec::new() });
    }

    /// Processes indexes that were read from the store. The operations that waited for them search them, and the index
    /// in memory keeps them if there is room.
    pub(crate) fn take_indexes(&mut self, load: &Load, rows: &[IndexRow], waiters: &[OpKey]) {
        let &Load::Indexes { partition: id, since_us, below } = load else { unreachable!("asked for indexes") };
        let Some(key) = self.cache.partition_by_id(id) else { return };
        if self.cache[key].forgotten_by >= self.jobs.current() {
            return;
        }
        let unpacked: Vec<Vec<u64>> =
            rows.iter().map(|row| super::dedup::unpack(layout::hashes_in(&row.hashes))).collect();
        // A page may end after any row but its first.
        let is_first_of_log = |oldest: &IndexRow| rows.len() == 1 || oldest.base <= self.cache[key].log_start;
        let complete = rows.last().is_none_or(|oldest| oldest.stamp_us >= since_us && is_first_of_log(oldest));
        // The oldest row only tells how old the segments before the others are, unless it is the first of the log.
        let searched = if complete { rows.len() } else { rows.len().saturating_sub(1) };
        let (from, before_us) = match (complete, searched) {
            (true, _) => (0, i64::MIN),
            (false, 0) => (below, rows[0].stamp_us),
            (false, _) => (rows[searched - 1].base, rows[searched].stamp_us),
        };
        for waiter in waiters {
            let Some(op) = self.ops.get_mut(*waiter) else { continue };
            let Some(probe) = op.probes.iter_mut().find(|probe| probe.partition == id && probe.from == below) else {
                continue;
            };
            for (row, hashes) in rows.iter().zip(&unpacked).take(searched) {
                if compacted::is_compacted(&row.hashes) {
                    let ids = compacted::ids_in(&row.hashes, row.base..row.next).into_iter();
                    probe.hits.extend(ids.filter(|(hash, _)| probe.hashes.contains(hash)));
                    continue;
                }
                let found = (row.base..).zip(hashes).filter(|(_, hash)| probe.hashes.contains(*hash));
                probe.hits.extend(found.map(|(offset, hash)| (*hash, offset)));
            }
            (probe.from, probe.before_us) = (from, before_us);
        }
        let ids: usize = unpacked.iter().map(Vec::len).sum();
        if self.cache[key].index.from() == below && self.cache.has_room_for_ids(ids, self.config.cache_bytes) {
            for (at, (row, hashes)) in rows.iter().zip(&unpacked).take(searched).enumerate() {
                if compacted::is_compacted(&row.hashes) && !hashes.is_empty() {
                    // The index has no room for holes. These ids are out of the deduplication window anyway.
                    return;
                }
                let before_us = rows.get(at + 1).map_or(i64::MIN, |older| older.stamp_us);
                self.cache.index_loaded(key, row.base, row.stamp_us, hashes, before_us);
            }
            if complete {
                self.cache[key].index.mark_complete();
            }
        }
    }

    /// Fills the gap that other brokers' segments have left in the index of ids. The first row is the one before them.
    pub(crate) fn index_foreign(&mut self, slot: PartitionSlot, mut rows: Vec<IndexRow>) {
        let row = &self.cache[slot];
        if self.cache[row.queue].row.options.dedup_window_s > 0
            && rows.len() > 1
            && rows.last().is_some_and(|newest| newest.next == row.index.from())
        {
            rows.reverse();
            self.take_indexes(&newest_below(row.id, row.index.from()), &rows, &[]);
        }
    }
}

fn at_if_within(segment: &Segment, offset: u64, since_us: i64, counts: impl Fn(i64) -> bool) -> Option<Lookup> {
    let stamp_us = segment.stamp_at(offset);
    let pushed_us = segment.record(offset).pushed_us().unwrap_or(stamp_us);
    (stamp_us >= since_us && counts(pushed_us)).then_some(Lookup::At { offset, stamp_us })
}
