//! The rows of segments with their versions, and the tables that hold large bodies.

use std::{collections::BTreeMap, ops::Range};

use queen_model::{
    compaction::{Outline, RowVersion},
    id::PartitionId,
    row::SegmentRow,
};
use queen_storage::{
    bodies::{
        BODY_APART_FROM_BYTES,
        claim::Claim,
        replace::{Replacement, StoredSegment},
    },
    job::Job,
    queries::{AnyMaintenance, ReadSegments},
    tier::{
        index::{Holder, Local},
        names::ObjectExtent,
    },
};

use super::Database;
use crate::{bucket::Objects, coverage::Seen};

/// Where a body is.
pub enum Data {
    Inline(Vec<u8>),
    Held { holder: i64, body: Vec<u8> },
    Cold(ObjectExtent),
}

pub struct Row {
    pub next: u64,
    pub stamp_us: i64,
    pub data: Data,
    /// Differs after every write of the row. Only the oracle knows it.
    pub serial: i64,
    hashes: Vec<u8>,
    mark: i64,
    revision: i64,
}

impl Row {
    /// The size of its body.
    pub fn bytes(&self) -> u64 {
        match &self.data {
            Data::Inline(body) | Data::Held { body, .. } => body.len() as u64,
            Data::Cold(place) => place.range().end - place.range().start,
        }
    }

    pub fn place(&self) -> Option<ObjectExtent> {
        if let Data::Cold(place) = self.data { Some(place) } else { None }
    }

    pub(super) fn is_in(&self, number: i64) -> bool {
        matches!(self.data, Data::Held { holder, .. } if holder == number)
    }

    pub(super) fn has(&self, version: RowVersion) -> bool {
        (self.mark, self.revision) == (version.mark, version.revision)
    }

    /// With its body, wherever that is.
    pub fn read(&self, partition: PartitionId, base: u64, bucket: &Objects) -> SegmentRow {
        let data = match &self.data {
            Data::Inline(body) | Data::Held { body, .. } => body.clone(),
            Data::Cold(place) => bucket.body(place),
        };
        SegmentRow { partition, base, next: self.next, stamp_us: self.stamp_us, hashes: self.hashes.clone(), data }
    }
}

#[derive(Default)]
pub(super) struct Holders {
    /// `None` until the feature `bodiesApart` is on.
    pub(super) open: Option<i64>,
    /// The size of each, with its dead space.
    bytes: BTreeMap<i64, u64>,
}

impl Database {
    pub fn append(&mut self, id: PartitionId, count: u64, body: Vec<u8>) {
        let data = self.store(body);
        self.append_row(id, count, data);
    }

    pub fn append_row(&mut self, id: PartitionId, count: u64, data: Data) {
        let (mark, stamp_us) = (self.new_number(), self.now_us);
        let partition = self.partition_mut(id);
        let (base, next) = (partition.next, partition.next + count);
        partition.rows.insert(base, Row { next, stamp_us, data, serial: mark, hashes: Vec::new(), mark, revision: 0 });
        (partition.next, partition.stamp_us) = (next, stamp_us);
    }

    fn store(&mut self, body: Vec<u8>) -> Data {
        let Some(holder) = self.holders.open.filter(|_| body.len() >= BODY_APART_FROM_BYTES) else {
            return Data::Inline(body);
        };
        *self.holders.bytes.entry(holder).or_default() += body.len() as u64;
        Data::Held { holder, body }
    }

    /// All rows, also those below the starts of their logs.
    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.partitions.values().flat_map(|partition| partition.rows.values())
    }

    pub(super) fn outlines(&self, id: PartitionId, from: u64) -> Vec<Outline> {
        let rows = self.partitions[&id].rows.values().filter(|row| row.next > from).take(self.page_rows);
        let outline = |row: &Row| Outline {
            next: row.next,
            stamp_us: row.stamp_us,
            bytes: row.bytes(),
            hashes_bytes: row.hashes.len() as u64,
        };
        rows.map(outline).collect()
    }

    fn page(&self, id: PartitionId, offsets: &Range<u64>) -> impl Iterator<Item = (u64, &Row)> {
        let rows = self.partitions[&id].live_rows();
        rows.filter(|(base, row)| *base < offsets.end && row.next > offsets.start).take(self.page_rows)
    }

    /// Whether a job would read bodies from the bucket now.
    pub fn needs_bucket(&self, job: &Job) -> bool {
        let Job::Maintenance(AnyMaintenance::ReadSegments(ReadSegments { partition, offsets })) = job else {
            return false;
        };
        self.page(*partition, offsets).any(|(_, row)| row.place().is_some())
    }

    pub(super) fn read_segments(&self, id: PartitionId, offsets: &Range<u64>, bucket: &Objects) -> Vec<StoredSegment> {
        let read = |(base, row): (u64, &Row)| StoredSegment {
            row: row.read(id, base, bucket),
            version: RowVersion { base, mark: row.mark, revision: row.revision },
        };
        self.page(id, offsets).map(read).collect()
    }

    pub(super) fn replace_segments(
        &mut self,
        id: PartitionId,
        claim: Option<&Claim>,
        rows: Vec<Replacement>,
        bucket: &Objects,
    ) -> bool {
        if claim.is_some_and(|claim| !self.holds(id, claim)) {
            self.coverage.note(Seen::ClaimLostBeforeWrite);
            return false;
        }
        let partition = &self.partitions[&id];
        let is_unchanged = |source: &RowVersion| {
            partition.rows.get(&source.base).is_some_and(|row| row.has(*source) && row.next > partition.log_start)
        };
        if !rows.iter().flat_map(|row| &row.sources).all(is_unchanged) {
            self.coverage.note(Seen::RowChangedBeforeWrite);
            return false;
        }
        rows.into_iter().for_each(|row| self.replace(id, row, bucket));
        true
    }

    fn replace(&mut self, id: PartitionId, replacement: Replacement, bucket: &Objects) {
        let (base, body) = (replacement.base(), replacement.data.contiguous().into_owned());
        if let Some(place) = self.partitions[&id].rows[&base].place() {
            self.coverage.note(match replacement.contents {
                Some(_) => Seen::ColdRowCompacted,
                None if bucket.body(&place) == body => Seen::BodyRecalled,
                None => Seen::ColdRowRotated,
            });
        }
        self.coverage.note_if(replacement.sources.len() > 1, Seen::RowsMerged);
        let (data, serial) = (self.store(body), self.new_number());
        let rows = &mut self.partition_mut(id).rows;
        let mut sources = replacement.sources.iter().filter_map(|source| rows.remove(&source.base));
        let first = sources.next().expect("a replacement has a source");
        let (next, stamp_us) = sources.fold((first.next, first.stamp_us), |_, last| (last.next, last.stamp_us));
        let hashes = replacement.contents.map_or(first.hashes, |contents| contents.hashes);
        rows.insert(base, Row { next, stamp_us, data, serial, hashes, mark: first.mark, revision: first.revision + 1 });
    }

    /// Opens the lowest number that is free. The first call turns the feature `bodiesApart` on.
    pub fn open_holder(&mut self) {
        self.holders.open = (1..=64).find(|number| !self.holders.bytes.contains_key(number)).or(self.holders.open);
        self.holders.bytes.entry(self.holders.open.expect("the first is free")).or_default();
    }

    pub(super) fn seal_holder(&mut self, holder: i64) {
        if self.holders.open == Some(holder) {
            self.open_holder();
        }
    }

    pub(super) fn free_holders(&mut self) {
        self.coverage.note(Seen::HoldersStep);
        let mut bytes = std::mem::take(&mut self.holders.bytes);
        bytes.retain(|&number, _| self.holders.open == Some(number) || self.rows().any(|row| row.is_in(number)));
        self.holders.bytes = bytes;
    }

    pub(super) fn measure_local(&self) -> Local {
        let mut local = Local::default();
        for (&number, &bytes) in &self.holders.bytes {
            let smallest = self.rows().filter(|row| row.is_in(number)).min_by_key(|row| row.bytes());
            let holder = smallest.map(|row| Holder { number, bytes, stamp_us: row.stamp_us });
            local.bytes += bytes;
            if self.holders.open == Some(number) {
                local.open = holder;
            } else {
                local.sealed.extend(holder);
            }
        }
        local
    }
}
