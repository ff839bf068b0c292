//! Queries of compaction and of tiering, each about a few of the other rows.

use queen_model::{
    id::Uuid,
    store::{Load, Loaded},
};
use queen_storage::{
    queries::{
        AbandonObjects, BeginObjects, ClaimPartition, CondemnOpen, CountObjects, FindObjects, ForgetAborted,
        ForgetObjects, GetTierStatus, ListBodiesIn, ListBodiesOf, ListCondemned, ListGroupStarts, ListInlineBodies,
        ListObjects, ListPartitionStates, MeasureLocal, MeasureObjects, MeasureRecent, PostponeDeletion, ReadAborted,
        ReadOutlines, ReadSegments, ReleaseClaim, RenewClaim,
    },
    tier::{index::Tally, names::ObjectId},
};

use super::{OTHERS, encryption::load, meter::Meter};
use crate::rig::TENANT;

/// Later than any timestamp, and higher than any number of a partition.
const FAR: i64 = i64::MAX / 2;

/// Runs them on the queue `wide`, whose partition `2` has thousands of segments and aborted ranges.
pub async fn run_all(meter: &Meter<'_>) {
    let Loaded::Queue(Some((queue, _))) = load(meter, Load::Queue { tenant: TENANT, name: "wide".into() }).await else {
        panic!("no queue")
    };
    let Loaded::Partition(Some(row)) = load(meter, Load::Partition { queue: queue.id, name: "2".into() }).await else {
        panic!("no partition")
    };
    let (partition, token) = (row.id, 1);
    meter.query(1, ListPartitionStates { queue: queue.id, after: FAR.cast_unsigned() }).await;
    // A claim looks for the newest snapshot among the partition's segments.
    meter.query(OTHERS, ClaimPartition { partition, token }).await.expect("nobody else has it");
    assert!(meter.query(1, RenewClaim { partition, token }).await);
    meter.query(10, ReadOutlines { partition, from: OTHERS - 5 }).await;
    meter.query(10, ReadSegments { partition, offsets: OTHERS - 5..OTHERS }).await;
    meter.query(10, ReadAborted { partition, from: 2 * OTHERS - 5 }).await;
    meter.query(1, ListGroupStarts { partition }).await;
    meter.query(1, ForgetAborted { partition, below: 0 }).await;
    meter.query(1, ReleaseClaim { partition, token, progress: None }).await;

    meter.query(1, GetTierStatus).await;
    meter.query(1, MeasureLocal).await;
    meter.query(1, MeasureRecent { after_us: FAR }).await;
    meter.query(1, ListInlineBodies { after_us: 0, until_us: 1 }).await;
    meter.query(1, ListBodiesOf { holder: 1, after: Some((Uuid([0xff; 16]), 0)) }).await;
    meter.query(1, ListBodiesIn { object: ObjectId { number: 1, tag: 0 } }).await;
    run_on_objects(meter).await;
}

/// The other objects have the numbers from 1001 on.
async fn run_on_objects(meter: &Meter<'_>) {
    let listed = meter.query(4, ListObjects { after: 1000, limit: 4 }).await;
    let objects: Vec<_> = listed.iter().map(|object| object.id).collect();
    meter.query(5, CountObjects { before: Tally { last: 995 + OTHERS as i32, ..Tally::default() } }).await;
    meter.query(2, BeginObjects { tags: vec![1, 2], bytes: 0 }).await;
    meter.query(2, CondemnOpen { since_us: FAR }).await;
    meter.query(4, MeasureObjects { objects: listed }).await;
    meter.query(4, ListCondemned { since_us: FAR, limit: 4 }).await;
    meter.query(4, PostponeDeletion { objects: objects.clone(), since_us: 0 }).await;
    // A deletion that began before the uploads were abandoned must leave their rows.
    meter.query(4, AbandonObjects { objects: objects.clone(), grace_us: FAR }).await;
    meter.query(4, ForgetObjects { objects: objects.clone(), since_us: FAR }).await;
    assert_eq!(meter.query(4, FindObjects { objects: objects.clone() }).await, objects);
}
