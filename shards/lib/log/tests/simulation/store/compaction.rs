//! The rows of a partition, as compaction reads and replaces them.

use std::{
    convert::Infallible,
    future::Future,
    ops::Range,
    task::{Context, Poll, Waker},
};

use queen_model::{
    compaction::{Head, Outline, Rewritten, Row, RowVersion, Rows},
    id::PartitionId,
    kafka::{producers::is_snapshot, transactions::AbortedRange},
    row::SegmentRow,
};

use super::{Store, visibility};

/// One partition of the store, of which a read returns this many rows.
pub struct PartitionRows<'a> {
    pub store: &'a mut Store,
    pub id: PartitionId,
    pub rows_per_read: usize,
}

impl PartitionRows<'_> {
    pub fn head(&self, now_us: i64) -> Head {
        let row = &self.store.partitions[&self.id];
        let mut tails = self.store.tails.range((self.id, 0)..=(self.id, u64::MAX));
        Head {
            log_start: row.log_start,
            next: row.next,
            visibility: visibility(row),
            stamp_us: row.stamp_us,
            snapshot_base: tails.rfind(|(_, tail)| is_snapshot(tail)).map_or(0, |((_, base), _)| *base),
            epochs: row.epochs.clone(),
            now_us,
        }
    }

    fn rows_in(&self, offsets: Range<u64>) -> impl Iterator<Item = &SegmentRow> {
        let rows = self.store.segments_of(self.id);
        rows.filter(move |row| row.next > offsets.start && row.base < offsets.end).take(self.rows_per_read)
    }
}

impl Rows for PartitionRows<'_> {
    type Error = Infallible;

    async fn outlines(&mut self, from: u64) -> Result<Vec<Outline>, Infallible> {
        let outline = |row: &SegmentRow| Outline {
            next: row.next,
            stamp_us: row.stamp_us,
            bytes: row.data.len() as u64,
            hashes_bytes: row.hashes.len() as u64,
        };
        Ok(self.rows_in(from..u64::MAX).map(outline).collect())
    }

    async fn read(&mut self, offsets: Range<u64>) -> Result<Vec<Row>, Infallible> {
        // Nothing else changes a row between a step's read and its write.
        let version = |base| RowVersion { base, mark: self.store.marks[&(self.id, base)], revision: 0 };
        Ok(self
            .rows_in(offsets)
            .map(|row| Row { segment: row.clone(), version: version(row.base), key: None })
            .collect())
    }

    async fn aborted(&mut self, from: u64) -> Result<Vec<AbortedRange>, Infallible> {
        Ok(self.store.transactions.aborted_from(self.id, from))
    }

    async fn replace(&mut self, rows: Vec<Rewritten>) -> Result<bool, Infallible> {
        let (store, partition) = (&mut *self.store, self.id);
        for Rewritten { sources, next, stamp_us, hashes, data, .. } in rows {
            let base = sources[0].base;
            for merged in &sources[1..] {
                store.segments.remove(&(partition, merged.base)).expect("a source is a row");
                store.marks.remove(&(partition, merged.base));
                store.tails.remove(&(partition, merged.base));
                store.tails.insert((partition, base), Vec::new());
            }
            let data = if data.contiguous()[1] == 0 { store.bodies.stored(&data) } else { data.contiguous().into() };
            store.segments.insert((partition, base), SegmentRow { partition, base, next, stamp_us, hashes, data });
        }
        let start =
            store.segments_of(partition).next().map_or(0, |row| row.base.min(store.partitions[&partition].log_start));
        let end = store.segments_of(partition).try_fold(start, |end, row| (row.base == end).then_some(row.next));
        assert_eq!(end, Some(store.partitions[&partition].next), "the rows have every offset once");
        Ok(true)
    }
}

/// The output of work on [`PartitionRows`], which never waits.
pub fn at_once<T>(work: impl Future<Output = T>) -> T {
    match std::pin::pin!(work).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the simulated store answers at once"),
    }
}
