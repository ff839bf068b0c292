//! The [queries](mod@queen_contracts::queries) of maintenance. Each is one transaction, and may be repeated.

use std::{ops::Range, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    compaction::Outline,
    encryption::{KeyId, QueueKeyRow},
    id::{PartitionId, QueueId, Uuid},
    kafka::transactions::AbortedRange,
    row::QueueRow,
    stream::StreamId,
};

use crate::{
    bodies::{
        claim::{Claim, PartitionState},
        replace::{Replacement, StoredSegment},
    },
    encryption::{LetterCopy, ListedKey, StateCopy, TimerCopy},
    tier::{
        index::{Body, BucketOwner, HolderPage, Key, Local, Object, ObjectState, Packed, Recent, Status, Tally},
        names::ObjectId,
    },
};

queen_contracts::queries! {
    /// Any query of maintenance.
    enum AnyMaintenance;

    /// A [page](queen_model::retention::QUEUES_PER_PAGE) of the queues whose options are `LIKE` a pattern, by id.
    ListQueuesLike { pattern: &'static str, after: QueueId } -> Vec<QueueRow>;
    /// A [page](crate::bodies::claim::PAGE_ROWS) of a queue's partitions, by number.
    ListPartitionStates { queue: QueueId, after: u64 } -> Vec<PartitionState>;
    /// Some consecutive rows that hold these offsets, from the first on that reaches beyond the start of the log.
    ReadSegments { partition: PartitionId, offsets: Range<u64> } -> Vec<StoredSegment>;
    /// [Replaces](crate::bodies::replace) all of these rows, which are in order. Or none, and returns `false`: one of them has
    /// changed, or the claim no longer holds. Rotation names the key of the new bodies.
    ReplaceSegments { partition: PartitionId, claim: Option<Claim>, key: Option<ListedKey>, rows: Vec<Replacement> } -> bool;

    /// A page of outlines, from the row that holds an offset on.
    ReadOutlines { partition: PartitionId, from: u64 } -> Vec<Outline>;
    /// As [`Load::Aborted`](queen_model::store::Load::Aborted).
    ReadAborted { partition: PartitionId, from: u64 } -> Vec<AbortedRange>;
    /// The times from which the groups start that have no cursor in a partition.
    ListGroupStarts { partition: PartitionId } -> Vec<i64>;
    /// Removes a page of the aborted ranges that end below an offset, but never a partition's newest.
    ForgetAborted { partition: PartitionId, below: u64 } -> ();
    /// Claims a partition for compaction, and reads it. `None` if it is gone, or another broker has it.
    ClaimPartition { partition: PartitionId, token: i64 } -> Option<(Claim, PartitionState)>;
    /// Keeps other brokers away for another while. `false` if one has taken over.
    RenewClaim { partition: PartitionId, token: i64 } -> bool;
    /// Ends a claim that still holds, and stores the progress if there is any.
    ReleaseClaim { partition: PartitionId, token: i64, progress: Option<String> } -> ();

    /// Takes or keeps the lead in moving payloads to a key. `broker` is a random number that stands for this one.
    LeadRotation { key: KeyId, broker: i64 } -> bool;
    /// Removes a row from the list of keys, unless it is newer or its seal was written with lately. The pass over its queue began
    /// at this time of this [server](queen_model::encryption::KeyTable::server). Another one may lack what the pass has written.
    RetireSeal { row: QueueKeyRow, started_us: i64, server: i64 } -> ();
    /// A [page](crate::encryption::PAGE_ROWS) of a partition's dead letters, by offset and id.
    ReadLetterCopies { partition: PartitionId, after: (i64, Uuid) } -> Vec<LetterCopy>;
    /// Replaces the records of those that are still there.
    ReplaceLetterCopies { key: ListedKey, letters: Vec<LetterCopy> } -> ();
    /// A page of a queue's timers, by key.
    ReadTimerCopies { tenant: TenantId, queue: Arc<str>, after: Arc<str> } -> Vec<TimerCopy>;
    /// Replaces the payloads of those that are still there.
    ReplaceTimerCopies { key: ListedKey, tenant: TenantId, queue: Arc<str>, timers: Vec<TimerCopy> } -> ();
    /// A page of the state that streams have in a partition, by query and key.
    ReadStateCopies { partition: PartitionId, after: (StreamId, Vec<u8>) } -> Vec<StateCopy>;
    /// Replaces the values of those that have not been written since.
    ReplaceStateCopies { key: ListedKey, partition: PartitionId, states: Vec<StateCopy> } -> ();

    /// What ties this store to its bucket.
    GetBucketOwner -> BucketOwner;
    /// Changes the owner's tokens if they are still `before`, and notes the bucket's URL.
    SetTokens { before: String, tokens: String, location: String } -> ();
    /// Takes or renews the mover's lease. `false` if another broker has it. The lease only saves work: whatever two movers do at
    /// once is safe, because each change names the state that it expects.
    TakeLease { token: i64 } -> bool;
    /// The database's time, and how far bodies have moved.
    GetTierStatus -> Status;
    /// What the database's disk has.
    MeasureLocal -> Local;
    /// The segments from after this time, or the [newest](crate::tier::index::RECENT_ROWS) of them.
    MeasureRecent { after_us: i64 } -> Recent;
    /// Seals this holder if it is the open one, and another can take its place.
    SealHolder { holder: i64 } -> ();
    /// A page of the bodies in a holder. It has whole ranges of keys, in any order.
    ListBodiesOf { holder: i64, after: Option<Key> } -> HolderPage;
    /// The bodies that lie in their rows and are worth moving, from after one timestamp up to the one that is returned. That is
    /// `until_us`, unless this makes more than a page.
    ListInlineBodies { after_us: i64, until_us: i64 } -> (Vec<Body>, i64);
    /// Notes that the bodies in rows have moved up to this timestamp.
    SetInlineTime { inline_us: i64 } -> ();

    /// A page of objects, by number.
    ListObjects { after: i32, limit: u32 } -> Vec<Object>;
    /// Those of these objects that have a row.
    FindObjects { objects: Vec<ObjectId> } -> Vec<ObjectId>;
    /// The bodies in an object, in any order.
    ListBodiesIn { object: ObjectId } -> Vec<Body>;
    /// Adds the next [page](crate::tier::index::COUNTED_ROWS) of objects to a count.
    CountObjects { before: Tally } -> Tally;
    /// Adds an open object for each tag, or none unless the feature is on. Skipping numbers in use takes further transactions.
    BeginObjects { tags: Vec<i32>, bytes: u64 } -> Vec<ObjectId>;
    /// Notes that uploads were given up, and may still arrive within `grace_us`. Their deletion waits for that, and those that
    /// have lost their rows get condemned ones. Sealed objects are left alone.
    AbandonObjects { objects: Vec<ObjectId>, grace_us: i64 } -> ();
    /// Seals an object, and points to it those of these segments that are local and still have their bodies. It does nothing if
    /// the object is condemned. Returns the state that it has then, or `None` if it has no row.
    PointToObject { object: ObjectId, bodies: Vec<Packed> } -> Option<ObjectState>;
    /// Sums and stores the live bytes of sealed objects, and condemns those that no segment names. Returns the sums.
    MeasureObjects { objects: Vec<Object> } -> Vec<u64>;
    /// Condemns the objects that have been open since this time.
    CondemnOpen { since_us: i64 } -> ();
    /// Some of the objects that have been condemned since this time. To be safe, it checks that no segment names them.
    ListCondemned { since_us: i64, limit: u32 } -> Vec<ObjectId>;
    /// Has condemned objects count as condemned since this later time.
    PostponeDeletion { objects: Vec<ObjectId>, since_us: i64 } -> ();
    /// Removes the rows of deleted objects, if they still count as condemned since this time.
    ForgetObjects { objects: Vec<ObjectId>, since_us: i64 } -> ();
}
