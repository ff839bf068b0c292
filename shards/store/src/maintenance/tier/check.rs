//! What `queen tier` does: it compares the bucket with the index, and hands the bucket to a restored store. It only reads the
//! database, whether or not brokers are serving.

use std::{
    collections::{HashMap, HashSet},
    fmt::Debug,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::future::{LocalBoxFuture, join_all};
use queen_bucket::{Bucket, BucketError, Listed};
use queen_contracts::queries::{Output, Query};
use queen_model::store::StoreFailure;
use queen_storage::{
    queries::{AnyMaintenance, GetBucketOwner, ListBodiesIn, ListObjects},
    tier::{
        TierConfig, TierError,
        index::{Object, ObjectState},
        names::{FOLDER, ObjectExtent, is_of_object},
        owner_file,
    },
};

use super::{ownership, ownership::Ownership};

/// A check reads this much of an object at a time.
const READ_BYTES: u64 = 8 << 20;

/// It asks for so many objects at once whether they can be read.
const PROBES_MAX: usize = 16;

/// What a check does besides comparing names and sizes.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckOptions {
    /// Read every body, and compare its checksum.
    pub reads: bool,
    /// Delete the orphans that are older than [`TierConfig::orphan_after`].
    pub removes_orphans: bool,
}

/// What a check has found. Lists have the names of objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckReport {
    /// Whose the bucket is.
    pub ownership: Ownership,
    /// The objects that segments may name.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// The objects that are being uploaded, or wait for their deletion.
    pub pending: u64,
    /// Objects that segments name, and the bucket lacks.
    pub missing: Vec<String>,
    /// Objects that segments name, with a wrong size or checksum.
    pub damaged: Vec<String>,
    /// Objects that segments name, and that the bucket has but does not give, such as archived ones.
    pub unreadable: Vec<String>,
    /// What the bucket says about the first of them.
    pub why_unreadable: Option<String>,
    /// Objects that the index does not know, and that are still there.
    pub orphans: Vec<String>,
    /// Their size.
    pub orphan_bytes: u64,
    /// The orphans that were deleted.
    pub removed: u64,
}

/// Runs the queries of a command.
pub type Database<'a> = &'a dyn Fn(AnyMaintenance) -> LocalBoxFuture<'a, Result<Output, StoreFailure>>;

async fn ask<Q: Query + Into<AnyMaintenance>>(database: Database<'_>, query: Q) -> Result<Q::Output, StoreFailure> {
    database(query.into()).await.map(Output::take::<Q>)
}

/// Hands the bucket to this store, and returns whose it was.
pub async fn adopt(database: Database<'_>, tier: &TierConfig) -> Result<Ownership, TierError> {
    let (bucket, store) = (&*tier.bucket, ask(database, GetBucketOwner).await?);
    if store.has_objects && ownership::look(bucket, &store).await? == Ownership::Unclaimed {
        let listed: HashSet<_> = bucket.list(FOLDER).await?.into_iter().map(|listed| listed.name).collect();
        if !all_objects(database).await?.iter().any(|object| listed.contains(&object.id.to_string())) {
            let why = "has none of this store's objects, so it is not its bucket: check QUEEN_TIER_URL";
            return Err(TierError::Refused(format!("{} {why}", bucket.location()).into()));
        }
    }
    ownership::adopt(tier, &store).await
}

/// Compares the bucket with the index. `on_object` is told how many objects are done, and how many there are.
///
/// An object has its row from before its upload until after its deletion. So the index is read before the listing to find
/// what is missing, and after it to find orphans.
pub async fn check(
    database: Database<'_>,
    tier: &TierConfig,
    options: CheckOptions,
    mut on_object: impl FnMut(u64, u64),
) -> Result<CheckReport, TierError> {
    let bucket = &*tier.bucket;
    let ownership = ownership::look(bucket, &ask(database, GetBucketOwner).await?).await?;
    if options.removes_orphans && ownership != Ownership::Own {
        return Err(ownership.refusal(bucket));
    }
    let before = all_objects(database).await?;
    let mut listed: HashMap<_, _> = bucket.list(FOLDER).await?.into_iter().map(|it| (it.name.clone(), it)).collect();
    let sealed: Vec<_> = before.iter().filter(|object| object.state == ObjectState::Sealed).collect();
    let (mut missing, mut damaged, mut unreadable, mut why_unreadable) = (Vec::new(), Vec::new(), Vec::new(), None);
    for (done, some) in (0..).step_by(PROBES_MAX).zip(sealed.chunks(PROBES_MAX)) {
        // A listing does not tell that an object is archived, or under a key that is gone.
        let first_bytes = join_all(some.iter().map(|object| bucket.get(&object.id.to_string(), 0..1))).await;
        for ((done, object), first_byte) in (done..).zip(some).zip(first_bytes) {
            on_object(done, sealed.len() as u64);
            let name = object.id.to_string();
            let is_sound = match (listed.get(&name), first_byte) {
                (None, _) | (_, Err(BucketError::NotFound)) => Ok(None),
                (Some(found), _) if found.bytes != object.bytes => Ok(Some(false)),
                (_, Err(error)) => Err(error.into()),
                _ if options.reads => has_sound_bodies(database, bucket, object).await.map(Some),
                _ => continue,
            };
            if is_sound == Ok(Some(true)) || ask(database, ListBodiesIn { object: object.id }).await?.is_empty() {
                continue;
            }
            match is_sound {
                Ok(None) => missing.push(name),
                Ok(Some(_)) => damaged.push(name),
                Err(TierError::Bucket(reason)) => {
                    owner_file::probe(bucket).await?;
                    why_unreadable.get_or_insert(reason.into_string());
                    unreadable.push(name);
                }
                Err(error) => return Err(error),
            }
        }
    }
    for object in before.iter().chain(&all_objects(database).await?) {
        listed.remove(&object.id.to_string());
    }
    listed.retain(|name, _| is_of_object(name));
    let is_removed = |orphan: &Listed| options.removes_orphans && age(orphan) >= tier.orphan_after;
    let (removed, kept): (Vec<_>, Vec<_>) = listed.into_values().partition(is_removed);
    let refused = bucket.delete(removed.iter().map(|orphan| orphan.name.clone()).collect()).await?;
    if let Some(first) = refused.first() {
        let (count, name, reason) = (refused.len(), &first.name, &first.reason);
        return Err(TierError::Bucket(
            format!("{count} of {} orphans stay, such as {name}: {reason}", removed.len()).into(),
        ));
    }
    let mut orphans: Vec<_> = kept.iter().map(|orphan| orphan.name.clone()).collect();
    orphans.sort();
    Ok(CheckReport {
        ownership,
        objects: sealed.len() as u64,
        bytes: sealed.iter().map(|object| object.bytes).sum(),
        pending: (before.len() - sealed.len()) as u64,
        missing,
        damaged,
        unreadable,
        why_unreadable,
        orphans,
        orphan_bytes: kept.iter().map(|orphan| orphan.bytes).sum(),
        removed: removed.len() as u64,
    })
}

async fn all_objects(database: Database<'_>) -> Result<Vec<Object>, TierError> {
    let mut all: Vec<Object> = Vec::new();
    loop {
        let page = ask(
            database,
            ListObjects { state: None, after: all.last().map_or(0, |last| last.id.number), limit: 10_000 },
        )
        .await?;
        if page.is_empty() {
            return Ok(all);
        }
        all.extend(page);
    }
}

async fn has_sound_bodies(database: Database<'_>, bucket: &dyn Bucket, object: &Object) -> Result<bool, TierError> {
    let mut places: Vec<ObjectExtent> =
        ask(database, ListBodiesIn { object: object.id }).await?.iter().filter_map(|body| body.place).collect();
    places.sort_by_key(|place| place.range().start);
    for together in places.chunk_by(|one, next| one.range().start / READ_BYTES == next.range().start / READ_BYTES) {
        let range = together[0].range().start..together[together.len() - 1].range().end;
        let read = match bucket.get(&object.id.to_string(), range.clone()).await {
            Err(BucketError::NotFound) => return Ok(false),
            read => read?,
        };
        if !together.iter().all(|place| place.body_in(range.start, &read).is_some()) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn age(listed: &Listed) -> Duration {
    let written = UNIX_EPOCH + Duration::from_micros(listed.written_us.max(0).cast_unsigned());
    SystemTime::now().duration_since(written).unwrap_or_default()
}
