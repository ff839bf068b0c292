//! Whose a bucket is. Only its owner uploads and deletes; anybody may read.
//!
//! The object `owner.json` identifies its store by these fields:
//!
//! - The id of the cluster. Another cluster that is given the same prefix has another.
//! - The identity of the database. A copy that is restored from a dump or a backup has another, or at least
//!   another `system_identifier`. Older brokers neither write nor compare that.
//! - A token, which the owner keeps changing. A copy of the disks does not know those from after it was made.
//! - The instance of the database. A fresh copy of the disks has another, but so has the owner after a failover. Either waits
//!   until the object has not changed for two periods. An original that still runs shuts its copy out in that time.
//!
//! A token is in the database for one period before it is written to the bucket, so a failover that loses the last commits
//! does not lose it. Old ones stay valid for a while, since a mover that was paused may still write one. So may a
//! request that arrives late, at a store without conditional writes.
//!
//! Without an owner, a restored copy of a store would delete what its original still needs: it has the same index, and
//! often the same credentials.

use std::{
    cell::RefCell,
    fmt::Debug,
    time::{Duration, Instant},
};

use queen_bucket::{Bucket, BucketError};
use queen_storage::{
    queries::{GetBucketOwner, SetTokens},
    tier::{
        TOKEN_PERIOD_MAX, TierConfig, TierError,
        index::{BucketOwner, LEASE_US, Outcome},
        owner_file::{BYTES_MAX, NAME},
    },
};
use serde_json::{Value, json};

use crate::maintenance::scheduler::Context;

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
pub(super) async fn look(bucket: &dyn Bucket, store: &BucketOwner) -> Outcome<Ownership> {
    Ok(read(bucket, store).await?.0)
}

/// The same, with the content of the object.
async fn read(bucket: &dyn Bucket, store: &BucketOwner) -> Outcome<(Ownership, Value)> {
    let owner: Value = match bucket.get(NAME, 0..BYTES_MAX).await {
        Err(BucketError::NotFound) => return Ok((Ownership::Unclaimed, Value::Null)),
        content => serde_json::from_slice(&content?).unwrap_or_default(),
    };
    let Some(cluster) = owner["cluster"].as_str() else {
        let why = "is not what a broker writes: if the prefix is this store's, delete it and run `queen tier adopt`";
        return Err(TierError::Refused(format!("{NAME} in {} {why}", bucket.location()).into()));
    };
    let is_same_database = owner["database"] == *store.identity
        && owner["system_identifier"].as_str().is_none_or(|system| Some(system) == store.system_identifier.as_deref());
    let found = if cluster != store.cluster {
        Ownership::Foreign
    } else if is_same_database && store.tokens.split(' ').any(|token| owner["token"] == token) {
        Ownership::Own
    } else {
        Ownership::Copy
    };
    Ok((found, owner))
}

fn is_of_another_instance(owner: &Value, store: &BucketOwner) -> bool {
    owner["instance"].as_str().is_some_and(|instance| instance != store.instance)
}

/// A mover's claim to the bucket.
#[derive(Debug, Default)]
pub(super) struct Claim {
    /// What another instance has written, and when that was first seen.
    watched: RefCell<Option<(Value, Instant)>>,
}

impl Claim {
    /// Fails unless the bucket is this store's. A store without objects claims one that is nobody's.
    pub(super) async fn confirm(&self, config: &TierConfig, cx: &Context) -> Outcome<BucketOwner> {
        let (bucket, store, asked_at) = (&*config.bucket, cx.run(GetBucketOwner).await?, cx.now());
        let (mut found, mut owner) = read(bucket, &store).await?;
        if found == Ownership::Unclaimed && !store.has_objects {
            bucket.create(NAME, content(config, &store).into()).await?;
            (found, owner) = read(bucket, &store).await?;
        }
        if found != Ownership::Own {
            return Err(found.refusal(bucket));
        }
        if is_of_another_instance(&owner, &store) && !self.is_abandoned(owner, asked_at, cx.now()) {
            return Err(TierError::Unconfirmed);
        }
        Ok(store)
    }

    /// Whether the instance that wrote this had stopped changing it when it was asked for.
    fn is_abandoned(&self, owner: Value, asked_at: Instant, now: Instant) -> bool {
        let period = owner["period_ms"].as_u64().map_or(TOKEN_PERIOD_MAX, Duration::from_millis).min(TOKEN_PERIOD_MAX);
        let mut watched = self.watched.borrow_mut();
        watched.take_if(|(before, _)| *before != owner);
        let (_, since) = watched.get_or_insert((owner, now));
        // Its mover may just be handing over to another.
        asked_at.saturating_duration_since(*since) >= 2 * period + Duration::from_micros(LEASE_US.cast_unsigned())
    }

    /// Confirms the claim, and changes the token.
    pub(super) async fn renew(&self, config: &TierConfig, cx: &Context) -> Outcome<()> {
        let (bucket, store) = (&*config.bucket, self.confirm(config, cx).await?);
        write(config, &store).await?;
        let (before, next): (Vec<_>, _) = (store.tokens.split(' ').collect(), cx.random());
        let kept = before[before.len().saturating_sub(TOKENS_MAX - 1)..].join(" ");
        let tokens = format!("{kept} {next:016x}");
        Ok(cx.run(SetTokens { before: store.tokens, tokens, location: bucket.location().into() }).await?)
    }
}

/// Takes the bucket from another copy of this store, or from nobody. Returns whose it was.
pub(super) async fn adopt(config: &TierConfig, store: &BucketOwner) -> Outcome<Ownership> {
    let bucket = &*config.bucket;
    let found = match read(bucket, store).await? {
        (Ownership::Own, owner) if is_of_another_instance(&owner, store) => Ownership::Copy,
        (Ownership::Own, _) => return Ok(Ownership::Own),
        (Ownership::Foreign, _) => return Err(Ownership::Foreign.refusal(bucket)),
        (found, _) => found,
    };
    // The other copy may just be changing its token.
    if write(config, store).await.is_err() {
        write(config, store).await?;
    }
    Ok(found)
}

async fn write(config: &TierConfig, store: &BucketOwner) -> Outcome<()> {
    let is_written = config.bucket.replace(NAME, content(config, store).into()).await?;
    is_written.then_some(()).ok_or_else(|| TierError::Bucket(format!("another broker has just changed {NAME}").into()))
}

fn content(config: &TierConfig, store: &BucketOwner) -> String {
    let mut owner = json!({
        "cluster": store.cluster,
        "database": store.identity,
        "token": store.tokens.rsplit(' ').next(),
        "instance": store.instance,
        "period_ms": config.token_period().as_millis() as u64,
    });
    if let Some(system) = &store.system_identifier {
        owner["system_identifier"] = system.as_str().into();
    }
    owner.to_string()
}
