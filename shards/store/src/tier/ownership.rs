//! Whose a bucket is. Only its owner uploads and deletes; anybody may read.
//!
//! The object `owner.json` identifies its store by three fields:
//!
//! - The id of the cluster. Another cluster that is given the same prefix has another.
//! - The identity of the database. A copy that is restored from a dump or a backup has another.
//! - A token, which the owner keeps changing. A copy of the disks does not know those from after it was made.
//!
//! A token is in the database for one period before it is written to the bucket, so a failover that loses the last commits
//! does not lose it. Old ones stay valid for a while, since a mover that was paused may still write one.

use queen_bucket::{Bucket, BucketError};
use serde_json::{Value, json};

use super::{
    TierError,
    index::{Deed, Index, Outcome},
};
use crate::random;

const NAME: &str = "owner.json";
const BYTES_MAX: u64 = 4096;
const TOKENS_MAX: usize = 64;

/// Whose a bucket is, as a store sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// This store's.
    Own,
    /// Nobody's.
    Unclaimed,
    /// That of a copy of this store, or of the store that this one is a copy of.
    Copy,
    /// Another cluster's.
    Foreign,
}

impl Ownership {
    /// Why this store may not change the bucket, and what to do.
    pub(super) fn refusal(self, bucket: &dyn Bucket) -> TierError {
        let why = match self {
            Self::Own => unreachable!("the owner is not refused"),
            Self::Unclaimed => {
                "has no owner.json, so it may not be this store's bucket: check QUEEN_TIER_URL. If it is right and \
                 `queen tier check` finds nothing missing, run `queen tier adopt`"
            }
            Self::Copy => {
                "belongs to another copy of this store, as it does after a restore. If that one is gone for good, run \
                 `queen tier adopt`. Otherwise set QUEEN_TIER_MODE=hold here"
            }
            Self::Foreign => "belongs to another cluster: give each cluster a prefix of its own in QUEEN_TIER_URL",
        };
        TierError::Refused(format!("{} {why}", bucket.location()).into())
    }
}

/// Finds out whose the bucket is.
pub(super) async fn look(bucket: &dyn Bucket, deed: &Deed) -> Outcome<Ownership> {
    let owner: Value = match bucket.get(NAME, 0..BYTES_MAX).await {
        Err(BucketError::NotFound) => return Ok(Ownership::Unclaimed),
        content => serde_json::from_slice(&content?).unwrap_or_default(),
    };
    let Some(cluster) = owner["cluster"].as_str() else {
        let why = "is not what a broker writes: if the prefix is this store's, delete it and run `queen tier adopt`";
        return Err(TierError::Refused(format!("{NAME} in {} {why}", bucket.location()).into()));
    };
    Ok(if cluster != deed.cluster {
        Ownership::Foreign
    } else if owner["database"] == *deed.identity && deed.tokens.split(' ').any(|token| owner["token"] == token) {
        Ownership::Own
    } else {
        Ownership::Copy
    })
}

/// Fails with the reason unless the bucket is somebody's, as every one is that has had objects.
pub(super) async fn expect_owner(bucket: &dyn Bucket) -> Result<(), Box<str>> {
    match bucket.get(NAME, 0..BYTES_MAX).await {
        Ok(_) => Ok(()),
        Err(BucketError::NotFound) => Err(format!("it has not even {NAME}: check QUEEN_TIER_URL").into()),
        Err(BucketError::Unavailable(reason)) => Err(reason),
    }
}

/// Fails unless the bucket is this store's. A store without objects claims one that is nobody's.
pub(super) async fn confirm(bucket: &dyn Bucket, index: &impl Index) -> Outcome<Deed> {
    let deed = index.deed().await?;
    let mut found = look(bucket, &deed).await?;
    if found == Ownership::Unclaimed && !deed.has_objects {
        bucket.create(NAME, content(&deed).into()).await?;
        found = look(bucket, &deed).await?;
    }
    if found == Ownership::Own { Ok(deed) } else { Err(found.refusal(bucket)) }
}

/// The same, and changes the token.
pub(super) async fn renew(bucket: &dyn Bucket, index: &impl Index) -> Outcome<()> {
    let deed = confirm(bucket, index).await?;
    bucket.put(NAME, vec![content(&deed).into()], None).await?;
    let (before, next): (Vec<_>, _) = (deed.tokens.split(' ').collect(), random::number());
    let kept = before[before.len().saturating_sub(TOKENS_MAX - 1)..].join(" ");
    index.set_tokens(&deed.tokens, &format!("{kept} {next:016x}"), bucket.location()).await
}

/// Takes the bucket from another copy of this store, or from nobody. Returns whose it was.
pub(super) async fn adopt(bucket: &dyn Bucket, deed: &Deed) -> Outcome<Ownership> {
    let found = look(bucket, deed).await?;
    match found {
        Ownership::Own => {}
        Ownership::Foreign => return Err(found.refusal(bucket)),
        Ownership::Unclaimed | Ownership::Copy => bucket.put(NAME, vec![content(deed).into()], None).await?,
    }
    Ok(found)
}

fn content(deed: &Deed) -> String {
    json!({ "cluster": deed.cluster, "database": deed.identity, "token": deed.tokens.rsplit(' ').next() }).to_string()
}
