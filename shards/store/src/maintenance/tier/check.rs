//! What `queen tier` does: it compares the bucket with the index, and hands the bucket to a restored store. It only reads the
//! database, whether or not brokers are serving. It reads both in pages, and keeps only its findings in memory.

use std::{
    collections::HashSet,
    fmt::Debug,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::{StreamExt, TryStreamExt, future::LocalBoxFuture, stream};
use queen_bucket::{Bucket, BucketError, Listed};
use queen_contracts::queries::{Output, Query};
use queen_model::store::StoreFailure;
use queen_storage::{
    queries::{AnyMaintenance, CountObjects, FindObjects, GetBucketOwner, ListBodiesIn, ListObjects},
    tier::{
        TierConfig, TierError,
        index::{Object, ObjectState, Tally},
        names::{FOLDER, ObjectExtent, ObjectId},
        owner_file,
    },
};

use super::{ownership, ownership::Ownership};

/// A check reads this much of an object at a time.
const READ_BYTES: u64 = 8 << 20;

/// It asks for so many objects at once whether they can be read.
const PROBES_MAX: usize = 16;

/// It verifies the checksums of so many at once.
const READS_MAX: usize = 4;

/// The objects in a page of the index.
const PAGE_ROWS: u32 = 10_000;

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
    /// The objects that are reserved or being uploaded, or wait for their deletion.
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
    let is_unclaimed = store.has_objects && ownership::look(bucket, &store).await? == Ownership::Unclaimed;
    if is_unclaimed && !has_known_object(database, bucket).await? {
        let why = "has none of this store's objects, so it is not its bucket: check QUEEN_TIER_URL";
        return Err(TierError::Refused(format!("{} {why}", bucket.location()).into()));
    }
    ownership::adopt(tier, &store).await
}

async fn has_known_object(database: Database<'_>, bucket: &dyn Bucket) -> Result<bool, TierError> {
    let mut pages = bucket.list(FOLDER);
    while let Some(page) = pages.try_next().await? {
        if !known_among(database, &page).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn known_among(database: Database<'_>, page: &[Listed]) -> Result<HashSet<ObjectId>, TierError> {
    let objects = page.iter().filter_map(|listed| ObjectId::named(&listed.name)).collect();
    Ok(ask(database, FindObjects { objects }).await?.into_iter().collect())
}

/// Compares the bucket with the index. `on_object` is told how many objects are done, and how many there are.
pub async fn check(
    database: Database<'_>,
    tier: &TierConfig,
    options: CheckOptions,
    on_object: impl FnMut(u64, u64),
) -> Result<CheckReport, TierError> {
    let bucket = &*tier.bucket;
    let ownership = ownership::look(bucket, &ask(database, GetBucketOwner).await?).await?;
    if options.removes_orphans && ownership != Ownership::Own {
        return Err(ownership.refusal(bucket));
    }
    let is_removed = |orphan: &Listed| options.removes_orphans && age(orphan) >= tier.orphan_after;
    let (removed, kept): (Vec<_>, Vec<_>) = find_orphans(database, bucket).await?.into_iter().partition(is_removed);
    let tally = count(database).await?;
    let mut report = CheckReport {
        ownership,
        objects: tally.counts.objects,
        bytes: tally.counts.bytes,
        pending: tally.counts.open + tally.counts.condemned,
        missing: Vec::new(),
        damaged: Vec::new(),
        unreadable: Vec::new(),
        why_unreadable: None,
        orphan_bytes: kept.iter().map(|orphan| orphan.bytes).sum(),
        orphans: kept.into_iter().map(|orphan| orphan.name).collect(),
        removed: removed.len() as u64,
    };
    report.orphans.sort();
    find_faults(database, bucket, options.reads, tally.last, &mut report, on_object).await?;
    let refused = bucket.delete(removed.into_iter().map(|orphan| orphan.name).collect()).await?;
    if let Some(first) = refused.first() {
        let (count, name, reason) = (refused.len(), &first.name, &first.reason);
        let why = format!("{count} of {} orphans stay, such as {name}: {reason}", report.removed);
        return Err(TierError::Bucket(why.into()));
    }
    Ok(report)
}

/// An object has its row from before its upload until after its deletion. So an orphan is one that is there both before and
/// after the index was found to lack it.
async fn find_orphans(database: Database<'_>, bucket: &dyn Bucket) -> Result<Vec<Listed>, TierError> {
    let (mut pages, mut orphans) = (bucket.list(FOLDER), Vec::new());
    while let Some(mut page) = pages.try_next().await? {
        let known = known_among(database, &page).await?;
        page.retain(|listed| ObjectId::named(&listed.name).is_some_and(|id| !known.contains(&id)));
        let if_still_there = async |listed: Listed| {
            (bucket.get(&listed.name, 0..1).await != Err(BucketError::NotFound)).then_some(listed)
        };
        let probed: Vec<_> = stream::iter(page).map(if_still_there).buffered(PROBES_MAX).collect().await;
        orphans.extend(probed.into_iter().flatten());
    }
    Ok(orphans)
}

async fn count(database: Database<'_>) -> Result<Tally, TierError> {
    let mut before = Tally::default();
    loop {
        let tally = ask(database, CountObjects { before }).await?;
        if tally.is_complete_after(&before) {
            return Ok(tally);
        }
        before = tally;
    }
}

/// Examines the sealed objects up to the number `last`. Brokers may add later ones faster than they can be checked.
async fn find_faults(
    database: Database<'_>,
    bucket: &dyn Bucket,
    reads: bool,
    last: i32,
    report: &mut CheckReport,
    mut on_object: impl FnMut(u64, u64),
) -> Result<(), TierError> {
    let (mut after, mut done) = (0, 0);
    while after < last {
        let mut page = ask(database, ListObjects { after, limit: PAGE_ROWS }).await?;
        after = page.last().map_or(last, |object| object.id.number);
        page.retain(|object| object.state == ObjectState::Sealed && object.id.number <= last);
        let examined = async |object: Object| (object.id, examine(database, bucket, &object, reads).await);
        let mut verdicts = stream::iter(page).map(examined).buffered(if reads { READS_MAX } else { PROBES_MAX });
        while let Some((object, fault)) = verdicts.next().await {
            done += 1;
            on_object(done, report.objects.max(done));
            match fault? {
                None => {}
                Some(Fault::Missing) => report.missing.push(object.to_string()),
                Some(Fault::Damaged) => report.damaged.push(object.to_string()),
                Some(Fault::Unreadable(reason)) => {
                    owner_file::probe(bucket).await?;
                    report.why_unreadable.get_or_insert(reason.into_string());
                    report.unreadable.push(object.to_string());
                }
            }
        }
    }
    Ok(())
}

enum Fault {
    Missing,
    Damaged,
    Unreadable(Box<str>),
}

/// What is wrong with an object, if segments still name it.
async fn examine(
    database: Database<'_>,
    bucket: &dyn Bucket,
    object: &Object,
    reads: bool,
) -> Result<Option<Fault>, TierError> {
    // An object of the right size has exactly one byte in this range. A listing would not tell that it is archived.
    let fault = match bucket.get(&object.id.to_string(), object.bytes.saturating_sub(1)..object.bytes + 1).await {
        Err(BucketError::NotFound) => Fault::Missing,
        Err(BucketError::Unavailable(reason)) => Fault::Unreadable(reason),
        Ok(end) if end.len() != 1 => Fault::Damaged,
        Ok(_) if !reads => return Ok(None),
        Ok(_) => match has_sound_bodies(database, bucket, object).await {
            Ok(true) => return Ok(None),
            Ok(false) => Fault::Damaged,
            Err(TierError::Bucket(reason)) => Fault::Unreadable(reason),
            Err(error) => return Err(error),
        },
    };
    Ok((!ask(database, ListBodiesIn { object: object.id }).await?.is_empty()).then_some(fault))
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
