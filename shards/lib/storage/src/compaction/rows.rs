//! A partition's rows as the rules of compaction want them: decrypted on their way there, and encrypted on their way back.

use std::{ops::Range, time::Instant};

use queen_model::{
    compaction::{Figures, Outline, Rewritten, Row, Rows},
    encryption::KeyRing,
    id::PartitionId,
    kafka::transactions::AbortedRange,
    store::StoreFailure,
};

use crate::bodies::{
    bursts::Bursts,
    replace::{Replacement, StoredSegment},
    rewriter::Pace,
    site::{Claim, Site},
};

/// Commits wait for a write. So the thread rests this many times as long as the write has taken.
const REST_FACTOR: u32 = 2;

pub(super) struct PartitionRows<'a> {
    site: &'a mut dyn Site,
    partition: PartitionId,
    /// A survey has none, and writes nothing.
    claim: Option<&'a Claim>,
    keys: &'a KeyRing,
    pace: &'a Pace,
    figures: &'a mut Figures,
    bursts: Bursts,
}

impl<'a> PartitionRows<'a> {
    pub(super) fn new(
        site: &'a mut dyn Site,
        partition: PartitionId,
        claim: Option<&'a Claim>,
        keys: &'a KeyRing,
        pace: &'a Pace,
        figures: &'a mut Figures,
    ) -> Self {
        Self { site, partition, claim, keys, pace, figures, bursts: Bursts::begin() }
    }
}

impl Rows for PartitionRows<'_> {
    type Error = StoreFailure;

    fn outlines(&mut self, from: u64) -> Result<Vec<Outline>, StoreFailure> {
        self.site.outlines(self.partition, from)
    }

    fn read(&mut self, offsets: Range<u64>) -> Result<Vec<Row>, StoreFailure> {
        let stored = self.site.segments(self.partition, offsets)?;
        self.bursts = Bursts::begin();
        let open = |StoredSegment { mut row, version }| {
            self.figures.read_bytes += row.data.len() as u64;
            let key =
                self.keys.open_row(&mut row).map_err(|missing| StoreFailure::Refused(missing.to_string().into()))?;
            Ok(Row { segment: row, version, key })
        };
        stored.into_iter().map(open).collect()
    }

    fn aborted(&mut self, from: u64) -> Result<Vec<AbortedRange>, StoreFailure> {
        self.site.aborted(self.partition, from)
    }

    fn replace(&mut self, rows: Vec<Rewritten>) -> Result<bool, StoreFailure> {
        let seal = |mut row: Rewritten| {
            if let Some(key) = row.key {
                self.keys.seal_body(key, self.partition, row.sources[0].base, &mut row.data);
            }
            Replacement::from(row)
        };
        let rows: Vec<_> = rows.into_iter().map(seal).collect();
        let (bytes, began) = (rows.iter().map(|row| row.data.len() as u64).sum::<u64>(), Instant::now());
        let is_written = self.site.replace_claimed(self.partition, self.claim, rows)?;
        self.figures.written_bytes += if is_written { bytes } else { 0 };
        self.pace.sleep(began.elapsed() * REST_FACTOR);
        self.bursts = Bursts::begin();
        Ok(is_written)
    }

    fn pause(&mut self) {
        self.bursts.pause();
    }
}
