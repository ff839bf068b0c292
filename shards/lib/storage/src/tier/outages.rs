//! Which reads of the bucket are not even tried, because others have just failed.
//!
//! A failure counts against its object alone: that may be archived, or lie on a broken disk. It also starts a read of
//! `owner.json`, and only if that fails too is the whole bucket away. What has failed is left alone for a moment. Then one read at
//! a time tries it, and the others fail at once.

use std::{
    collections::HashMap,
    fmt,
    time::{Duration, Instant},
};

use futures_util::FutureExt;
use queen_bucket::{Bucket, Reply};

use super::{names::ObjectId, owner_file};

const LOG_TARGET: &str = "queen_store::tier::outages";

/// What has failed is left alone for this long.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The read that tries it again has this long before another one does.
const TRIAL_TIME: Duration = Duration::from_secs(6);

/// The most objects that are remembered. Reads of others are simply tried.
const OBJECTS_MAX: usize = 4096;

/// When the next read of something may be made.
#[derive(Clone, Copy, Debug)]
struct Backoff(Instant);

impl Backoff {
    /// Whether a read passes. A new one that does becomes the one that tries.
    fn admit(&mut self, is_new: bool, now: Instant) -> bool {
        let left = self.0.saturating_duration_since(now);
        if is_new && left.is_zero() {
            self.0 = now + TRIAL_TIME;
            return true;
        }
        !is_new && left > RETRY_AFTER
    }
}

#[derive(Default)]
pub(super) struct Outages {
    objects: HashMap<ObjectId, Backoff>,
    bucket: Option<Backoff>,
    /// The read that tells whether the bucket is away.
    probe: Option<Reply<()>>,
}

impl Outages {
    /// Whether a read of these objects may be made. It asks as a new one first, and again after it has waited for memory.
    pub(super) fn admit(&mut self, bucket: &dyn Bucket, objects: &[ObjectId], is_new: bool, now: Instant) -> bool {
        self.settle(bucket, now);
        // A read that one of them refuses must not count as the trial of the others.
        let passes = |backoff: Option<&Backoff>| backoff.copied().is_none_or(|mut copy| copy.admit(is_new, now));
        if !passes(self.bucket.as_ref()) || !objects.iter().all(|object| passes(self.objects.get(object))) {
            return false;
        }
        if let Some(backoff) = &mut self.bucket {
            backoff.admit(is_new, now);
        }
        for object in objects {
            self.objects.entry(*object).and_modify(|backoff| _ = backoff.admit(is_new, now));
        }
        true
    }

    /// Whether reading ahead in this object is worth a request.
    pub(super) fn is_sound(&self, object: ObjectId) -> bool {
        self.bucket.is_none() && !self.objects.contains_key(&object)
    }

    pub(super) fn succeeded(&mut self, bucket: &dyn Bucket, object: ObjectId) {
        self.objects.remove(&object);
        self.probe = None;
        self.bucket_is_back(bucket);
    }

    pub(super) fn object_failed(&mut self, bucket: &dyn Bucket, object: ObjectId, now: Instant) {
        if self.objects.len() >= OBJECTS_MAX {
            self.objects.clear();
        }
        self.objects.insert(object, Backoff(now + RETRY_AFTER));
        self.bucket = self.bucket.map(|_| Backoff(now + RETRY_AFTER));
        self.probe.get_or_insert_with(|| owner_file::probe(bucket));
    }

    pub(super) fn bucket_failed(&mut self, bucket: &dyn Bucket, reason: &str, now: Instant) {
        if self.bucket.replace(Backoff(now + RETRY_AFTER)).is_none() {
            tracing::error!(target: LOG_TARGET, bucket = bucket.location(), "the bucket cannot be read: {reason}");
        }
    }

    /// Takes the outcome of the probe, if it has one.
    pub(super) fn settle(&mut self, bucket: &dyn Bucket, now: Instant) {
        let Some(outcome) = self.probe.as_mut().and_then(FutureExt::now_or_never) else { return };
        self.probe = None;
        match outcome {
            Ok(()) => self.bucket_is_back(bucket),
            Err(error) if self.bucket.is_none() => self.bucket_failed(bucket, &error.to_string(), now),
            Err(_) => {}
        }
    }

    fn bucket_is_back(&mut self, bucket: &dyn Bucket) {
        if self.bucket.take().is_some() {
            tracing::info!(target: LOG_TARGET, bucket = bucket.location(), "the bucket can be read again");
        }
    }

    /// Lets all that has failed be tried at this time.
    #[cfg(test)]
    pub(super) fn retry_at(&mut self, at: Instant) {
        self.bucket.iter_mut().chain(self.objects.values_mut()).for_each(|backoff| *backoff = Backoff(at));
    }
}

impl fmt::Debug for Outages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outages")
            .field("objects", &self.objects.len())
            .field("bucket", &self.bucket)
            .finish_non_exhaustive()
    }
}
