//! Deletes objects in S3: a thousand with one request, or one by one where the store refuses that.

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::{ObjectStore, ObjectStoreExt, aws::AmazonS3, path::Path};

use super::fault::{failed, is_no_such_key, refusal};
use crate::{BucketError, Kept};

/// The most keys that S3 deletes in one request.
const KEYS_MAX: usize = 1000;

/// How many single deletions are under way at once. The other connections are left to uploads.
const SINGLES_MAX: usize = 4;

/// A store that gives a transient error for more objects of a batch is unavailable. Each takes seconds of retries.
const TRANSIENT_MAX: usize = 8;

/// Two clients of one bucket.
#[derive(Clone)]
pub(super) struct Deleter {
    /// It uses `DeleteObjects`, which not every store has.
    pub(super) bulk: AmazonS3,
    /// It uses `DeleteObject`.
    pub(super) single: AmazonS3,
}

impl Deleter {
    /// Deletes objects, each given with its name. Returns those that stay.
    pub(super) async fn delete(&self, objects: Vec<(String, Path)>) -> Result<Vec<Kept>, BucketError> {
        let mut kept = Vec::new();
        for batch in objects.chunks(KEYS_MAX) {
            let paths: Vec<_> = batch.iter().map(|(_, path)| Ok(path.clone())).collect();
            match self.bulk.delete_stream(stream::iter(paths).boxed()).try_collect::<Vec<_>>().await {
                Ok(_) => {}
                Err(error) if refusal(&error).is_some() => kept.extend(self.one_by_one(batch.to_vec()).await?),
                Err(error) => return Err(failed(error)),
            }
        }
        Ok(kept)
    }

    async fn one_by_one(&self, batch: Vec<(String, Path)>) -> Result<Vec<Kept>, BucketError> {
        let client = self.single.clone();
        let delete = move |(name, path): (String, Path)| {
            let client = client.clone();
            async move { (name, client.delete(&path).await) }
        };
        let mut outcomes = stream::iter(batch).map(delete).buffer_unordered(SINGLES_MAX);
        let (mut kept, mut transient) = (Vec::new(), 0);
        while let Some((name, outcome)) = outcomes.next().await {
            let Some(error) = outcome.err().filter(|error| !is_no_such_key(error)) else { continue };
            transient += usize::from(refusal(&error).is_none_or(|refusal| refusal.is_transient()));
            if transient > TRANSIENT_MAX {
                return Err(failed(error));
            }
            kept.push(Kept { name, reason: failed(error) });
        }
        Ok(kept)
    }
}
