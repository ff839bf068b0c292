//! Packs bodies into an object, uploads it, and points their segments there.
//!
//! A body goes as it is stored, compressed and encrypted. Its local copy is dead space afterwards.

use std::time::Instant;

use bytes::Bytes;
use queen_bucket::Bucket;
use queen_log::id::PartitionId;

use super::{
    index::{Body, Index, ObjectState, Outcome, Packed},
    ownership,
    pace::Pace,
};
use crate::{
    bodies::{Reference, replace::StoredSegment},
    random,
};

/// How many rows one commit points to the object. On SQLite all other commits wait meanwhile.
const POINT_ROWS: usize = 128;

/// Moves bodies to a new object, and returns its size. Those that have changed or are damaged stay where they are.
pub(super) async fn upload(index: &impl Index, bucket: &dyn Bucket, bodies: &[Body], pace: Pace) -> Outcome<u64> {
    ownership::confirm(bucket, index).await?;
    let (mut parts, mut places, mut bytes) = (Vec::new(), Vec::new(), 0_u32);
    let mut source = Source::new(bodies, pace);
    loop {
        let (began, bytes_before) = (Instant::now(), bytes);
        let Some((partition, segments)) = source.read(index).await? else { break };
        for StoredSegment { row, version } in segments {
            let Some(reference) = Reference::to(&row.data, bytes.into()) else { continue };
            let Some(end) = u32::try_from(row.data.len()).ok().and_then(|size| bytes.checked_add(size)) else {
                continue;
            };
            places.push((partition, version, reference, bytes..end));
            parts.push(Bytes::from(row.data));
            bytes = end;
        }
        pace.rest(began, (bytes - bytes_before).into()).await;
    }
    if parts.is_empty() {
        return Ok(0);
    }
    let Some(object) = index.begin_object(random::number() as i32, bytes.into()).await? else { return Ok(0) };
    bucket.put(&object.to_string(), parts, pace.bytes_per_s()).await?;
    let packed = places.into_iter().map(|(partition, version, reference, range)| Packed {
        partition,
        version,
        reference: Reference { at: object.at(range.start), ..reference }.encode(),
        bytes: range.end - range.start,
    });
    for some in packed.collect::<Vec<_>>().chunks(POINT_ROWS) {
        let began = Instant::now();
        match index.point(object, some).await? {
            Some(ObjectState::Condemned) => break,
            Some(_) => pace.rest(began, 0).await,
            None => {
                // It took so long that the object was given up and deleted, perhaps before it arrived.
                bucket.delete(vec![object.to_string()]).await?;
                break;
            }
        }
    }
    Ok(bytes.into())
}

/// Reads the segments of bodies that are in the order of partition and offset, a step at a time.
pub(super) struct Source<'a> {
    left: &'a [Body],
    step_bytes: u64,
}

impl<'a> Source<'a> {
    pub(super) fn new(bodies: &'a [Body], pace: Pace) -> Self {
        Self { left: bodies, step_bytes: pace.step_bytes() }
    }

    /// Some segments of one partition. Those that were removed or have grown since they were listed are left out.
    pub(super) async fn read(&mut self, index: &impl Index) -> Outcome<Option<(PartitionId, Vec<StoredSegment>)>> {
        let mut bytes = 0;
        let follows = |one: &Body, next: &Body| {
            bytes += one.bytes;
            one.partition == next.partition && one.offsets.end == next.offsets.start && bytes < self.step_bytes
        };
        let Some(run) = self.left.chunk_by(follows).next() else { return Ok(None) };
        let (partition, offsets) = (run[0].partition, run[0].offsets.start..run[run.len() - 1].offsets.end);
        let mut segments = index.segments(partition, offsets.clone()).await?;
        let end = segments.last().map_or(offsets.end, |last| last.row.next);
        self.left = &self.left[run.partition_point(|body| body.offsets.start < end).max(1)..];
        segments.retain(|StoredSegment { row, .. }| {
            let listed = run.binary_search_by_key(&row.base, |body| body.offsets.start);
            listed.is_ok_and(|at| row.data.len() as u64 <= run[at].bytes.max(Reference::BYTES_MAX as u64))
        });
        Ok(Some((partition, segments)))
    }
}
