//! Keys with values: the operations of clients, and their results.
//!
//! A key belongs to a namespace of a tenant. Each write gives it a new version, which is higher than any version that
//! this key has had before, even if it was deleted in between.

use std::sync::Arc;

use crate::permit::{PermitChange, PermitResult};

/// The name of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyName {
    /// The namespace.
    pub namespace: Arc<str>,
    /// The key, unique within the namespace.
    pub key: Arc<str>,
}

/// An operation on keys.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyOp {
    /// Reads one key: [`KeyResult::Found`].
    Get(KeyName),
    /// Reads several keys: [`KeyResult::Many`].
    GetMany {
        /// Their namespace.
        namespace: Arc<str>,
        /// The keys. Repeated keys repeat their row.
        keys: Vec<Arc<str>>,
    },
    /// Reads keys in byte order: [`KeyResult::Page`].
    GetPrefix(KeyRange),
    /// Writes to one key, or checks it: [`KeyResult::Written`].
    Write {
        /// The key.
        name: KeyName,
        /// What to write.
        change: Change,
        /// Whether the whole call fails if this has no effect.
        required: bool,
    },
}

/// Keys of a namespace, in byte order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// The namespace.
    pub namespace: Arc<str>,
    /// How the keys begin. Not empty.
    pub prefix: Arc<str>,
    /// Only keys after this one.
    pub after: Option<Arc<str>>,
    /// Maximum number of keys.
    pub limit: u32,
    /// Whether to leave out the values.
    pub keys_only: bool,
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Sets the value.
    Put {
        /// JSON text.
        value: Arc<[u8]>,
        /// When the key expires.
        expiry: Expiry,
        /// The version that the key must have. 0 means that it must not exist.
        expect: Option<u64>,
    },
    /// Deletes the key.
    Delete {
        /// As in [`Change::Put`].
        expect: Option<u64>,
    },
    /// Adds to a number. A key that does not exist counts as 0.
    Increment {
        /// What to add.
        delta: Number,
        /// The result must not be lower.
        min: Option<Number>,
        /// The result must not be higher.
        max: Option<Number>,
        /// When the key expires, if it is created.
        expiry: Expiry,
    },
    /// Changes nothing, but fails unless the key has this version when the call is committed. 0 means that it must not
    /// exist.
    Check {
        /// The version.
        expect: u64,
    },
    /// As [`Change::Check`], with a choice of versions.
    CheckAmong {
        /// The versions. 0 stands for a key that does not exist.
        versions: Vec<u64>,
        /// Whether the key must have one of them. Otherwise it must have none of them.
        is_among: bool,
    },
    /// Acquires, renews or releases a permit of a lock: [`KeyResult::Permit`]. Made by [`PermitChange::into_op`].
    Permit(PermitChange),
}

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// Never.
    Never,
    /// After this many microseconds, counted by the store's clock from the commit on.
    After(i64),
}

/// A stored key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRow {
    /// The key.
    pub key: Arc<str>,
    /// JSON text. Empty if only keys were asked for.
    pub value: Arc<[u8]>,
    /// Its version, at least 1.
    pub version: u64,
    /// When it expires, in microseconds since 1970.
    pub expires_us: Option<i64>,
    /// When it was written, in microseconds since 1970.
    pub updated_us: i64,
}

/// The result of a [`KeyOp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyResult {
    /// The key, if it exists.
    Found(Option<KeyRow>),
    /// Several keys.
    Many {
        /// Those that exist, in byte order.
        rows: Vec<KeyRow>,
        /// Those that do not exist, in the order of the request.
        missing: Vec<Arc<str>>,
        /// Whether some were not read, because the values are too large for one answer.
        truncated: bool,
    },
    /// A page of keys.
    Page {
        /// The keys, in byte order.
        rows: Vec<KeyRow>,
        /// Whether there are more.
        truncated: bool,
        /// Where the next page starts, if there are more: the next [`KeyRange::after`].
        next_after: Option<Arc<str>>,
    },
    /// The outcome of a write or a check.
    Written(Written),
    /// The outcome of a change of a permit.
    Permit(PermitResult),
}

/// The outcome of a write or a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// Why it had no effect.
    pub refusal: Option<KeyRefusal>,
    /// The value that the key has now, or had before it was deleted.
    pub value: Option<Arc<[u8]>>,
    /// The version of that value. 0 if there is none.
    pub version: u64,
}

/// Why a write had no effect, or a check failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRefusal {
    /// The key exists, and must not.
    Exists,
    /// The key does not exist.
    Absent,
    /// The key has another version.
    Version,
    /// The result would be out of bounds.
    Limit,
    /// The value is not a number.
    Type,
}

impl KeyRefusal {
    /// The word for it in responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Exists => "exists",
            Self::Absent => "absent",
            Self::Version => "version",
            Self::Limit => "limit",
            Self::Type => "type",
        }
    }
}

pub use crate::number::Number;
