//! The two kinds of buckets, and what they share: a thread, and limits.

mod bursts;
mod deletion;
mod directory;
mod fault;
mod hedging;
mod s3;
#[cfg(test)]
mod tests;
mod transport;
mod upload;
mod worker;

use std::{sync::Arc, time::Duration};

use self::{directory::Directory, s3::S3};
use crate::{Bucket, BucketConfig, OpenError, config::BucketKind};

/// A transfer that is slower than this on average fails, though it never stalls.
const BYTES_PER_S_MIN: u64 = 32 << 10;

/// The most objects in a page of a listing.
const LISTED_MAX: usize = 1000;

/// The limits of one class of requests. The classes share nothing, so stuck writes leave reads alone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// How long a request may go without progress. Its wait for a connection counts.
    stall: Duration,
    /// For how long after its start a request that has failed is sent again.
    retry: Duration,
    /// The pause before it is sent again for the first time. Later pauses are up to about seven times as long.
    pause: Duration,
    /// The least and the most by which a request exceeds the usual latency before it is [hedged](hedging) for the first time.
    /// The second time comes at twice the most.
    hedge_after: (Duration, Duration),
    /// How many are under way at once, not counting hedges.
    requests_max: usize,
}

impl Limits {
    /// A client waits for these. Direct writes are a class of their own with the same limits.
    pub(crate) const READS: Self = Self {
        stall: Duration::from_secs(4),
        retry: Duration::from_secs(1),
        pause: Duration::from_millis(50),
        hedge_after: (Duration::from_millis(50), Duration::from_millis(500)),
        requests_max: 64,
    };
    /// Uploads, deletions and listings.
    pub(crate) const WRITES: Self = Self {
        stall: Duration::from_secs(25),
        retry: Duration::from_secs(5),
        pause: Duration::from_millis(250),
        hedge_after: (Duration::from_secs(1), Duration::from_secs(3)),
        requests_max: 8,
    };

    /// How long a request of this size may take in all.
    fn total(self, bytes: u64) -> Duration {
        self.retry + self.stall * 2 + Duration::from_secs(bytes / BYTES_PER_S_MIN)
    }
}

pub(crate) fn open(config: &BucketConfig, reads: Limits, writes: Limits) -> Result<Arc<dyn Bucket>, OpenError> {
    Ok(match &config.location.place {
        BucketKind::S3 { bucket, prefix } => {
            Arc::new(S3::open(config, bucket, prefix, reads, writes, &|name| std::env::var(name).ok())?)
        }
        BucketKind::Directory(root) => Arc::new(Directory::open(config.location.to_string(), root, reads, writes)?),
    })
}
