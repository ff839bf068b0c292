//! Resolves the references to bodies in the bucket. That blocks, so a thread that others wait for does not do it: its job ends
//! with [`NeedsBucket`], and is run again on one that may.

use std::sync::Arc;

use queen_model::store::StoreFailure;
use queen_storage::tier::{
    names::ObjectExtent,
    reader::{Damage, Reader, Unreadable},
};
use rusqlite::{Error, Result};

/// A job has met a body in the bucket, on a thread that must not wait for it.
#[derive(Debug, thiserror::Error)]
#[error("a body is in the bucket")]
struct NeedsBucket;

/// One thread's means to read from the bucket.
#[derive(Clone, Debug)]
pub(crate) struct ColdReader {
    reader: Arc<Reader>,
    may_wait: bool,
}

impl Default for ColdReader {
    fn default() -> Self {
        Self::waiting(&Arc::new(Reader::new(None)))
    }
}

impl ColdReader {
    pub(crate) fn waiting(reader: &Arc<Reader>) -> Self {
        Self { reader: Arc::clone(reader), may_wait: true }
    }

    /// Without a bucket there is nothing to wait for, and reads fail at once.
    pub(crate) fn passing_on(reader: &Arc<Reader>) -> Self {
        Self { reader: Arc::clone(reader), may_wait: !reader.has_bucket() }
    }

    /// Reads bodies. If one is damaged, it reads them once more.
    pub(super) fn read(&self, places: &[ObjectExtent]) -> Result<Vec<Result<Vec<u8>, Damage>>> {
        if !self.may_wait {
            return Err(Error::ToSqlConversionFailure(Box::new(NeedsBucket)));
        }
        let read =
            || queen_bucket::wait(self.reader.read(places)).map_err(|why| Error::ToSqlConversionFailure(Box::new(why)));
        let bodies = read()?;
        if bodies.iter().any(Result::is_err) { read() } else { Ok(bodies) }
    }

    pub(super) fn note_damage(&self, place: ObjectExtent, damage: Damage) {
        self.reader.note_damage(place.object, damage);
    }
}

/// Whether a job is to be run again on a thread that may wait.
pub(crate) fn needs_bucket(error: &Error) -> bool {
    matches!(error, Error::ToSqlConversionFailure(cause) if cause.is::<NeedsBucket>())
}

/// The failure of a job, if the bucket is its cause.
pub(crate) fn failure(error: &Error) -> Option<StoreFailure> {
    let Error::ToSqlConversionFailure(cause) = error else { return None };
    cause.downcast_ref().map(|Unreadable(reason)| StoreFailure::Bucket(reason.clone()))
}
