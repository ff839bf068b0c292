//! Bodies in a bucket: what both databases know of them, and how they are read. The store's maintenance moves them.
//!
//! ```text
//! index   the rows of a database      names    of objects, and of places in them
//! reader  reads bodies for loads      outages  which reads are left alone
//! supply  rows for direct writes
//! ```

mod config;
pub mod index;
pub mod names;
mod outages;
pub mod owner_file;
mod read_ahead;
pub mod reader;
pub mod supply;

use std::sync::{Mutex, MutexGuard, PoisonError};

use queen_bucket::BucketError;
use queen_contracts::tier::TierFigures;
use queen_model::store::StoreFailure;

pub use self::config::{TOKEN_PERIOD_MAX, TierConfig, TierMode};

/// What the log says while the feature for bodies cannot end.
pub const WAITS_FOR_OBJECTS: &str =
    "bodiesApart stays on until all bodies are back from object storage, which takes a broker with QUEEN_TIER_URL";

/// Why a step of tiering, or a command, has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
    /// The database cannot be used.
    #[error("the database cannot be used: {0}")]
    Database(Box<str>),
    /// The bucket cannot be used.
    #[error("the bucket cannot be used: {0}")]
    Bucket(Box<str>),
    /// The bucket is not this store's. The text has the remedy.
    #[error("{0}")]
    Refused(Box<str>),
    /// The store has moved, and may be a copy whose original still runs.
    #[error("the database runs in another place than before, so tiering waits to see whether it still runs there too")]
    Unconfirmed,
}

impl From<BucketError> for TierError {
    fn from(error: BucketError) -> Self {
        Self::Bucket(error.to_string().into())
    }
}

impl From<StoreFailure> for TierError {
    fn from(failure: StoreFailure) -> Self {
        match failure {
            StoreFailure::Bucket(reason) => Self::Bucket(reason),
            other => Self::Database(other.into_reason()),
        }
    }
}

/// The figures, which the mover and the readers write and the store role reads.
#[derive(Debug, Default)]
pub struct Report(Mutex<TierFigures>);

impl Report {
    /// The figures, for as long as the guard is kept.
    pub fn lock(&self) -> MutexGuard<'_, TierFigures> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
