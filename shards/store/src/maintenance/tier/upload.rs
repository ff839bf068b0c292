//! Packs bodies into an object, uploads it, and points their segments there.
//!
//! A body goes as it is stored, compressed and encrypted. Its local copy is dead space afterwards. While some objects are
//! on their way, the next one is read.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::{FutureExt, future::Shared};
use queen_bucket::{Bucket, Reply};
use queen_model::id::PartitionId;
use queen_storage::{
    bodies::{Reference, replace::StoredSegment},
    queries::{BeginObjects, PointToObject, ReadSegments},
    tier::{
        TierConfig,
        index::{Body, ObjectState, Outcome, Packed},
        names::ObjectId,
    },
};

use super::pace::{Pace, Throttle};
use crate::maintenance::scheduler::Context;

/// How many rows one commit points to the object. On SQLite all other commits wait meanwhile.
const POINT_ROWS: usize = 128;

/// How many objects are on their way at once, if the memory has room for them.
const UPLOADS_MAX: usize = 8;

/// The objects that are on their way, the oldest first. Dropping this gives them up, and their bodies stay where they are.
#[derive(Default)]
pub(super) struct Uploads {
    running: VecDeque<Upload>,
    throttle: Throttle,
}

struct Upload {
    object: ObjectId,
    bytes: u64,
    bodies: Vec<Packed>,
    pace: Pace,
    reply: Shared<Reply<()>>,
}

impl Uploads {
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.running.iter().map(|upload| upload.bytes).sum()
    }

    /// Whether the oldest is to be [finished](Self::finish) before another begins: it has ended, or there is no room.
    pub(super) fn must_finish(&self, config: &TierConfig) -> bool {
        let is_full = self.running.len() >= UPLOADS_MAX || self.bytes() + config.object_bytes() > config.upload_bytes();
        self.running.front().is_some_and(|oldest| is_full || oldest.reply.clone().now_or_never().is_some())
    }

    /// Packs bodies into a new object, and starts its upload. Those that have changed or are damaged stay where they are.
    pub(super) async fn begin(
        &mut self,
        cx: &Context,
        bucket: &dyn Bucket,
        bodies: &[Body],
        pace: Pace,
    ) -> Outcome<()> {
        let (mut parts, mut places, mut bytes) = (Vec::new(), Vec::new(), 0_u32);
        let mut source = Source::new(bodies, pace.step_bytes());
        loop {
            let (began, bytes_before) = (cx.now(), bytes);
            let Some((partition, segments)) = source.read(cx).await? else { break };
            for StoredSegment { row, version } in segments {
                let Some(reference) = Reference::to(&row.data, bytes.into()) else { continue };
                let Some(end) = u32::try_from(row.data.len()).ok().and_then(|size| bytes.checked_add(size)) else {
                    continue;
                };
                places.push((partition, version, reference, bytes..end));
                parts.push(Bytes::from(row.data));
                bytes = end;
            }
            self.throttle.rest(cx, pace, began, (bytes - bytes_before).into()).await;
        }
        if parts.is_empty() {
            return Ok(());
        }
        let Some(object) = cx.run(BeginObjects { tags: vec![cx.random() as i32], bytes: bytes.into() }).await?.pop()
        else {
            return Ok(());
        };
        let reply = bucket.put(&object.to_string(), parts, pace.upload_bytes_per_s()).shared();
        let packed = places.into_iter().map(|(partition, version, reference, range)| Packed {
            partition,
            version,
            reference: Reference { at: object.at(range.start), ..reference }.encode(),
            bytes: range.end - range.start,
        });
        self.running.push_back(Upload { object, bytes: bytes.into(), bodies: packed.collect(), pace, reply });
        Ok(())
    }

    /// Waits for the oldest upload, and points its segments to it. Returns its size.
    pub(super) async fn finish(&mut self, cx: &Context, bucket: &dyn Bucket) -> Outcome<u64> {
        let Some(Upload { object, bytes, bodies, pace, reply }) = self.running.pop_front() else { return Ok(0) };
        reply.await?;
        for some in bodies.chunks(POINT_ROWS) {
            let began = cx.now();
            match cx.run(PointToObject { object, bodies: some.to_vec() }).await? {
                Some(ObjectState::Condemned) => break,
                Some(_) => self.throttle.rest(cx, pace, began, 0).await,
                None => {
                    // It took so long that the object was given up and deleted, perhaps before it arrived.
                    let _left_to_the_check = bucket.delete(vec![object.to_string()]).await?;
                    break;
                }
            }
        }
        Ok(bytes)
    }
}

/// Reads the segments of bodies that are in the order of partition and offset, a step at a time.
pub(super) struct Source<'a> {
    left: &'a [Body],
    step_bytes: u64,
}

impl<'a> Source<'a> {
    pub(super) fn new(bodies: &'a [Body], step_bytes: u64) -> Self {
        Self { left: bodies, step_bytes }
    }

    /// Some segments of one partition. Those that were removed or have grown since they were listed are left out.
    pub(super) async fn read(&mut self, cx: &Context) -> Outcome<Option<(PartitionId, Vec<StoredSegment>)>> {
        let mut bytes = 0;
        let follows = |one: &Body, next: &Body| {
            bytes += one.bytes;
            one.partition == next.partition && one.offsets.end == next.offsets.start && bytes < self.step_bytes
        };
        let Some(run) = self.left.chunk_by(follows).next() else { return Ok(None) };
        let (partition, offsets) = (run[0].partition, run[0].offsets.start..run[run.len() - 1].offsets.end);
        let mut segments = cx.run(ReadSegments { partition, offsets: offsets.clone() }).await?;
        let end = segments.last().map_or(offsets.end, |last| last.row.next);
        self.left = &self.left[run.partition_point(|body| body.offsets.start < end).max(1)..];
        segments.retain(|StoredSegment { row, .. }| {
            let listed = run.binary_search_by_key(&row.base, |body| body.offsets.start);
            listed.is_ok_and(|at| row.data.len() as u64 <= run[at].bytes.max(Reference::BYTES_MAX as u64))
        });
        Ok(Some((partition, segments)))
    }
}
