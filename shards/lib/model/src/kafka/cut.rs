//! Cuts some records out of a stored batch, for the member of a share group that has acquired only those.
//!
//! The result is uncompressed. It keeps the batch's base offset, base time and producer, so the records are copied as they
//! are. To a client it looks like a batch that compaction has thinned out.

use std::{borrow::Cow, ops::Range};

use queen_coop as coop;

use super::{
    batch::{HEADER_BYTES, RecordBatch},
    compression::DecodeError,
};

/// Where the records of a batch are. Its methods take that same batch.
#[derive(Debug)]
pub struct RecordIndex {
    /// The records, if the batch is compressed.
    plain: Option<Box<[u8]>>,
    /// The offset delta of each record, and where it ends.
    ends: Vec<(u32, u32)>,
}

impl RecordIndex {
    /// Decompresses a batch, and finds its records.
    ///
    /// # Errors
    /// [`DecodeError`]
    pub fn of(batch: RecordBatch<'_>) -> Result<Self, DecodeError> {
        let (plain, mut ends) = (batch.decompress()?, Vec::new());
        // A record ends with its headers.
        let end_of = |headers: &[u8]| (headers.as_ptr_range().end.addr() - plain.as_ptr().addr()) as u32;
        batch.walk(&plain, |delta, record| ends.push((delta, end_of(record.headers.0))))?;
        ends.shrink_to_fit();
        Ok(Self { plain: if let Cow::Owned(plain) = plain { Some(plain.into()) } else { None }, ends })
    }

    /// Its size in memory.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.plain.as_deref().map_or(0, <[u8]>::len) + size_of_val(&self.ends[..])
    }

    /// The size of the batch that [`cut`](Self::cut) makes.
    #[must_use]
    pub fn cut_bytes(&self, batch: RecordBatch<'_>, offsets: &[Range<u64>]) -> usize {
        HEADER_BYTES + self.places(batch, offsets).map(|places| self.bytes_of(places).len()).sum::<usize>()
    }

    /// A batch of the records with these offsets, which ascend. `None` if there are no such records, or if the whole batch is
    /// no larger.
    #[must_use]
    pub fn cut(&self, batch: RecordBatch<'_>, offsets: &[Range<u64>]) -> Option<Vec<u8>> {
        let bytes = Some(self.cut_bytes(batch, offsets)).filter(|&bytes| bytes < batch.bytes().len())?;
        let plain = self.plain.as_deref().unwrap_or(&batch.bytes()[HEADER_BYTES..]);
        let (mut out, mut count, mut last_delta) = (Vec::with_capacity(bytes), 0, None);
        out.resize(HEADER_BYTES, 0);
        for places in self.places(batch, offsets) {
            (count, last_delta) = (count + places.len() as u32, Some(self.ends[places.end - 1].0));
            coop::append(&mut out, &plain[self.bytes_of(places)]);
        }
        batch.finish_excerpt(&mut out, count, last_delta?);
        Some(out)
    }

    /// The places in `ends` of each run of offsets that has records.
    fn places(&self, batch: RecordBatch<'_>, offsets: &[Range<u64>]) -> impl Iterator<Item = Range<usize>> {
        let base = batch.base();
        let place = move |offset| self.ends.partition_point(|&(delta, _)| base + u64::from(delta) < offset);
        offsets.iter().map(move |run| place(run.start)..place(run.end)).filter(|places| !places.is_empty())
    }

    fn bytes_of(&self, places: Range<usize>) -> Range<usize> {
        let start_of = |place: usize| place.checked_sub(1).map_or(0, |before| self.ends[before].1 as usize);
        start_of(places.start)..start_of(places.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka::{
        batch::{BatchRecord, Headers},
        sparse::{Packing, SparseWriter},
    };

    fn read(bytes: &[u8]) -> Vec<(u64, String)> {
        let (batch, mut records) = (RecordBatch::first(bytes).unwrap(), Vec::new());
        assert!(batch.is_intact() && batch.bytes() == bytes);
        let keep =
            |delta, record: BatchRecord<'_>| records.push((batch.base() + u64::from(delta), format!("{record:?}")));
        batch.for_each_record(keep).unwrap();
        records
    }

    #[test]
    fn a_cut_of_a_batch_with_holes_has_just_the_wanted_records_as_they_were() {
        let mut writer = SparseWriter::default();
        for offset in [10, 11, 14, 15, 19] {
            let headers = Headers(if offset % 2 == 0 { b"\x02a\x02b" } else { b"" });
            let record = BatchRecord { time_ms: 99 - offset as i64, value: Some(b"v"), key: None, headers };
            writer.push(offset, &record, Packing::PLAIN);
        }
        let bytes = writer.finish();
        let (batch, all) = (RecordBatch::first(&bytes).unwrap(), read(&bytes));
        let index = RecordIndex::of(batch).unwrap();
        for offsets in [[10..11, 12..14], [11..15, 19..20], [12..13, 15..18]] {
            let wanted = all.iter().filter(|(offset, _)| offsets.iter().any(|run| run.contains(offset)));
            assert_eq!(read(&index.cut(batch, &offsets).unwrap()), Vec::from_iter(wanted.cloned()));
        }
        assert_eq!([[12..14, 16..19], [10..14, 14..20]].map(|offsets| index.cut(batch, &offsets)), [None, None]);
    }
}
