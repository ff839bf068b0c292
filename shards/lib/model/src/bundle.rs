//! Bundles: writes that are committed together or not at all.
//!
//! A [`Batch`](crate::store::Batch) leaves out a write whose row has changed, and writes the rest. A bundle is left out as
//! a whole then, and the outcome names the first part that did not fit. Transactions are bundles, and so is a single
//! write of a key. Several bundles share a commit, and each has an outcome of its own.
//!
//! The bundles of one commit have no partition, cursor, key, timer, dead letter, receipt or state in common, and no bundle names
//! one twice. The log ensures that.
//!
//! A store that several brokers share takes its locks in one order: keys, timers and state, partitions, cursors, each sorted.
//! Then two bundles never wait for each other.

use std::sync::Arc;

use queen_ids::TenantId;

use crate::{
    id::Uuid,
    key::{Expiry, KeyName},
    row::DeadLetter,
    store::{Append, CursorWrite},
    stream::StateWrite,
    timer::{TimerChange, TimerWrite},
    transaction::Receipt,
};

/// Writes that are committed together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bundle {
    /// Segments, at most one per partition. Each has to fit, as in a batch.
    pub appends: Vec<Append>,
    /// Cursors. Each has to have the expected version. None of them names an append that it needs.
    pub cursors: Vec<CursorWrite>,
    /// Dead letters to add, each with the index in `cursors` of the write that it belongs to, unless it is a timer's.
    pub dead: Vec<(usize, DeadLetter)>,
    /// Keys.
    pub keys: Vec<KeyWrite>,
    /// Timers.
    pub timers: Vec<TimerWrite>,
    /// Dead letters to remove. Each has to exist.
    pub letters: Vec<Uuid>,
    /// Receipts to keep for [`RECEIPT_US`](crate::transaction::RECEIPT_US). None of them may exist.
    pub receipts: Vec<(TenantId, Receipt)>,
    /// The state of streams.
    pub states: Vec<StateWrite>,
}

impl Bundle {
    /// Whether it is a step of bulk work: of firing timers, or of redriving or purging dead letters.
    #[must_use]
    pub fn is_step(&self) -> bool {
        !self.letters.is_empty() || self.timers.iter().any(|write| write.change == TimerChange::RemoveInOrder)
    }
}

/// A key to write or to check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyWrite {
    /// The tenant.
    pub tenant: TenantId,
    /// The key.
    pub name: KeyName,
    /// What the key must be like at the time of the commit.
    pub expect: KeyExpectation,
    /// What becomes of it.
    pub change: KeyChange,
}

/// What a key must be like. An expired key does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyExpectation {
    /// Anything.
    Any,
    /// It does not exist.
    Absent,
    /// It has this version.
    Version(u64),
}

/// What becomes of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyChange {
    /// Nothing. It stays as it is until the commit.
    Keep,
    /// It gets a value and a new version.
    Put {
        /// JSON text.
        value: Arc<[u8]>,
        /// When it expires.
        expiry: KeyExpiry,
    },
    /// It keeps its value and its version, and lives for at least `for_us` microseconds after the commit.
    Prolong {
        /// The key as it was read. It has an expiry, and its version is the expected one.
        row: crate::key::KeyRow,
        /// Its least lifetime.
        for_us: i64,
    },
    /// It is deleted.
    Delete,
}

/// When a written key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyExpiry {
    /// Never.
    Never,
    /// At this time of the store, in microseconds since 1970.
    At(i64),
    /// This many microseconds after the commit.
    After(i64),
}

impl From<Expiry> for KeyExpiry {
    fn from(expiry: Expiry) -> Self {
        match expiry {
            Expiry::Never => Self::Never,
            Expiry::After(after_us) => Self::After(after_us),
        }
    }
}

impl KeyExpiry {
    /// When the key expires if it is written at `now_us`.
    #[must_use]
    pub fn at_us(self, now_us: i64) -> Option<i64> {
        match self {
            Self::Never => None,
            Self::At(at_us) => Some(at_us),
            Self::After(after_us) => Some(now_us.saturating_add(after_us)),
        }
    }
}

/// The outcome of several bundles, once it is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bundled {
    /// The commit's time.
    pub now_us: i64,
    /// For each bundle, what was written, or the first part that did not fit.
    pub outcomes: Vec<Result<BundleWritten, BundlePart>>,
}

/// What the store adds to a bundle that it has written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BundleWritten {
    /// The timestamp of each append.
    pub stamps: Vec<i64>,
    /// The new version of each key that was put, 0 for the others. Higher than all versions that the key has had.
    pub versions: Vec<u64>,
    /// The number of each timer that was scheduled. Higher than the numbers of all earlier timers of its queue.
    pub numbers: Vec<u64>,
}

/// A part of a bundle, by its index among the parts of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BundlePart {
    /// A segment. Another broker has appended to its partition, or the partition is gone.
    Append(usize),
    /// A cursor. Another broker has written it.
    Cursor(usize),
    /// A key that is not as expected.
    Key(usize),
    /// A dead letter that does not exist.
    Letter(usize),
    /// A receipt that exists: the request was committed before.
    Receipt(usize),
    /// A timer that is not as expected, or not the next of its partition.
    Timer(usize),
}
