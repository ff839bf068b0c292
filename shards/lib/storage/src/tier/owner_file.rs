//! The object that says whose a bucket is. Readers ask for it to tell a bucket that fails from an object that does.

use queen_bucket::{Bucket, BucketError};

/// Its name.
pub const NAME: &str = "owner.json";

/// The most of it that is read.
pub const BYTES_MAX: u64 = 4096;

/// Fails if the bucket as a whole cannot be read. The request is under way from the call on.
pub fn probe(bucket: &dyn Bucket) -> queen_bucket::Reply<()> {
    let read = bucket.get(NAME, 0..BYTES_MAX);
    Box::pin(async move { read.await.err().filter(|error| *error != BucketError::NotFound).map_or(Ok(()), Err) })
}

/// Fails with the reason unless the bucket is somebody's, as every one is that has had objects.
pub(super) async fn expect_owner(bucket: &dyn Bucket) -> Result<(), Box<str>> {
    match bucket.get(NAME, 0..BYTES_MAX).await {
        Ok(_) => Ok(()),
        Err(BucketError::NotFound) => Err(format!("it has not even {NAME}: check QUEEN_TIER_URL").into()),
        Err(BucketError::Unavailable(reason)) => Err(reason),
    }
}
