//! Tiering: old bodies move to a bucket in object storage, and the database stays the index.
//!
//! An object is one more kind of [holder](crate::bodies). It has a row from before its upload until after its deletion, so a
//! crash at any step leaves nothing in the bucket that the index does not know:
//!
//! ```text
//! open ──► upload ──► sealed ──► condemned ──► delete ──► no row
//!   │                 rows name it   ▲      after a delay
//!   └────── unfinished for long ─────┘
//! ```
//!
//! No commit waits for the bucket. Only readers of moved bodies do, and they hold up nobody else.
//!
//! ```text
//! mover      its steps, and the lease         index      the rows of a database
//! selection  which bodies are due             upload     packs them into an object
//! reaper     frees and deletes objects        recall     brings bodies back
//! ownership  whose the bucket is              names      of objects, and of places in them
//! reader     reads bodies for loads           check      the operator's commands
//! pace       how fast bodies move             outages    which reads are left alone
//! ```
//!
//! Tiering needs no store feature of its own: `bodiesApart` already keeps out the releases that know no holders. Bodies
//! in rows move too, or a queue with small commits would never leave the disk.

pub mod check;
mod config;
pub mod index;
pub mod mover;
pub mod names;
mod outages;
pub(crate) mod ownership;
mod pace;
mod read_ahead;
pub mod reader;
mod reaper;
mod recall;
mod selection;
mod upload;

use std::sync::{Mutex, MutexGuard, PoisonError};

use queen_bucket::BucketError;
use queen_contracts::tier::TierFigures;
use queen_model::store::StoreFailure;

pub use self::{
    check::{CheckOptions, CheckReport},
    config::{TierConfig, TierMode},
    ownership::Ownership,
};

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
pub(crate) struct Report(Mutex<TierFigures>);

impl Report {
    pub(crate) fn lock(&self) -> MutexGuard<'_, TierFigures> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
