//! A partition's rows as the rules of compaction want them: decrypted on their way there, and encrypted on their way back.

use std::ops::Range;

use queen_model::{
    compaction::{Figures, Outline, Rewritten, Row, Rows},
    encryption::KeyRing,
    id::PartitionId,
    kafka::transactions::AbortedRange,
    store::StoreFailure,
};
use queen_storage::{
    bodies::{
        claim::Claim,
        replace::{Replacement, StoredSegment},
    },
    queries::{ReadAborted, ReadOutlines, ReadSegments, ReplaceSegments},
};

use crate::maintenance::scheduler::Context;

pub(super) struct PartitionRows<'a> {
    pub(super) cx: &'a Context,
    pub(super) partition: PartitionId,
    /// A survey has none, and writes nothing.
    pub(super) claim: Option<&'a Claim>,
    pub(super) keys: &'a KeyRing,
    pub(super) figures: &'a mut Figures,
}

impl Rows for PartitionRows<'_> {
    type Error = StoreFailure;

    async fn outlines(&mut self, from: u64) -> Result<Vec<Outline>, StoreFailure> {
        self.cx.run(ReadOutlines { partition: self.partition, from }).await
    }

    async fn read(&mut self, offsets: Range<u64>) -> Result<Vec<Row>, StoreFailure> {
        let stored = self.cx.run(ReadSegments { partition: self.partition, offsets }).await?;
        let open = |StoredSegment { mut row, version }| {
            self.figures.read_bytes += row.data.len() as u64;
            let key =
                self.keys.open_row(&mut row).map_err(|missing| StoreFailure::Refused(missing.to_string().into()))?;
            Ok(Row { segment: row, version, key })
        };
        stored.into_iter().map(open).collect()
    }

    async fn aborted(&mut self, from: u64) -> Result<Vec<AbortedRange>, StoreFailure> {
        self.cx.run(ReadAborted { partition: self.partition, from }).await
    }

    async fn replace(&mut self, rows: Vec<Rewritten>) -> Result<bool, StoreFailure> {
        let seal = |mut row: Rewritten| {
            if let Some(key) = row.key {
                self.keys.seal_body(key, self.partition, row.sources[0].base, &mut row.data);
            }
            Replacement::from(row)
        };
        let rows: Vec<_> = rows.into_iter().map(seal).collect();
        let bytes = rows.iter().map(|row| row.data.len() as u64).sum::<u64>();
        let is_written = self
            .cx
            .run(ReplaceSegments { partition: self.partition, claim: self.claim.cloned(), key: None, rows })
            .await?;
        self.figures.written_bytes += if is_written { bytes } else { 0 };
        Ok(is_written)
    }
}
