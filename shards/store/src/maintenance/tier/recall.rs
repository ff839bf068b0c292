//! Brings the bodies of an object back to the database, where they are written as those of a push are.
//!
//! They move again later, packed with their neighbours. Compaction and key rotation write locally too. So there is one
//! way into the bucket, and one order of steps that has to survive a crash. In return these bytes pass through the WAL
//! again.

use std::fmt::Debug;

use queen_storage::{
    bodies::{
        Reference,
        replace::{Replacement, StoredSegment},
    },
    queries::{ListBodiesIn, ReplaceSegments},
    tier::{index::Outcome, names::ObjectId},
};

use super::upload::Source;
use crate::maintenance::scheduler::Context;

/// What has come of a recall.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Recalled {
    pub(super) bytes: u64,
    /// Whether a body stays because it is missing or damaged. A copy would get a new checksum, and look good.
    pub(super) has_damage: bool,
}

/// Rows that change meanwhile are left for another time.
pub(super) async fn recall(cx: &Context, object: ObjectId) -> Outcome<Recalled> {
    let mut bodies = cx.run(ListBodiesIn { object }).await?;
    bodies.sort_unstable_by_key(|body| (body.partition, body.offsets.start));
    let (mut source, mut recalled) = (Source::new(&bodies, u64::MAX), Recalled::default());
    loop {
        let Some((partition, mut segments)) = source.read(cx).await? else { return Ok(recalled) };
        let count = segments.len();
        segments.retain(|segment| Reference::decode(&segment.row.data).is_none());
        recalled.has_damage |= segments.len() < count;
        let bytes: u64 = segments.iter().map(|segment| segment.row.data.len() as u64).sum();
        let same = |mut segment: StoredSegment| {
            let data = std::mem::take(&mut segment.row.data);
            Replacement::of_body(&segment, data)
        };
        let rows: Vec<_> = segments.into_iter().map(same).collect();
        if !rows.is_empty() && cx.run(ReplaceSegments { partition, claim: None, key: None, rows }).await? {
            recalled.bytes += bytes;
        }
    }
}
