//! Locks and semaphores: the operations of clients on permits, their results, and the keys that hold permits.
//!
//! A permit is the key `<name>#<slot>` in [`NAMESPACE`], with a lifetime. Its version is the fencing token, so a
//! transaction is guarded by an ordinary check of that key. A lock is a semaphore whose only slot is 0.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::key::{Change, KeyName, KeyOp, KeyRange, KeyRow};

/// The namespace of permits.
pub const NAMESPACE: &str = "queen-locks";

/// The namespace of the keys that put the acquires of a semaphore in order, and of [marks](repeat_mark). No client can
/// name it.
const TURNS: &str = "_semaphores";

/// The most permits of a semaphore.
pub const SLOTS_MAX: u32 = 1024;

/// No permit has a longer value, in bytes. Clients can write longer ones into the namespace, and these have no owner.
const VALUE_BYTES_MAX: usize = 1024;

/// What a client does with a permit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PermitChange {
    /// Takes the lowest free slot. An owner that holds one already keeps it, with its token.
    Acquire {
        /// The name of the lock or semaphore.
        lock: Arc<str>,
        /// The number of its slots, at least 1.
        limit: u32,
        /// Who asks.
        owner: Option<Arc<str>>,
        /// The lifetime from the commit on, in microseconds.
        ttl_us: i64,
        /// Whether it is an attempt of an acquire that waits. Its grant may be [taken back](take_back).
        waits: bool,
        /// How many acquires wait before it at this broker. It leaves a free slot for each. The store role sets it for an
        /// acquire that does not wait.
        waiters_ahead: u32,
    },
    /// Gives a permit a new lifetime and a new token.
    Renew {
        /// Its slot.
        slot: u32,
        /// Its token. An older one will do if `owner` holds the permit.
        token: u64,
        /// Who asks.
        owner: Option<Arc<str>>,
        /// The lifetime from the commit on, in microseconds.
        ttl_us: i64,
    },
    /// Frees a slot.
    Release {
        /// The slot.
        slot: u32,
        /// The token of its permit.
        token: u64,
    },
}

impl PermitChange {
    /// The operation on keys that makes this change to `lock`. A call may have one for each lock.
    #[must_use]
    pub fn into_op(self, lock: &str) -> KeyOp {
        let name = match self {
            Self::Acquire { limit: 1, .. } => slot_key(lock, 0),
            Self::Acquire { .. } => KeyName { namespace: TURNS.into(), key: lock.into() },
            Self::Renew { slot, .. } | Self::Release { slot, .. } => slot_key(lock, slot),
        };
        KeyOp::Write { name, change: Change::Permit(self), required: false }
    }
}

/// The result of a [`PermitChange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PermitResult {
    /// The permit was acquired or renewed.
    Granted {
        /// Its slot.
        slot: u32,
        /// Its token.
        token: u64,
        /// Whether the owner of an acquire held it before.
        already: bool,
    },
    /// The slot is free now.
    Released,
    /// Nothing was changed. These hold the slots that were asked for.
    Refused(Vec<Holder>),
}

/// A permit that is held. Its times are in microseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// Its slot.
    pub slot: u32,
    /// Who holds it, if the acquire has said so.
    pub owner: Option<Arc<str>>,
    /// Its fencing token.
    pub token: u64,
    /// When it was acquired.
    pub since_us: i64,
    /// When it got its token.
    pub renewed_us: i64,
    /// When it expires. `None` for a key that a client has written without an expiry.
    pub expires_us: Option<i64>,
}

impl Holder {
    /// The permit in a key of [`NAMESPACE`]. `None` if the key is not that of a slot.
    #[must_use]
    pub fn of(row: &KeyRow) -> Option<Self> {
        let (_, number) = row.key.split_once('#')?;
        let slot = number.parse().ok().filter(|slot: &u32| *slot < SLOTS_MAX && slot.to_string() == number)?;
        let value = Some(&row.value).filter(|value| value.len() <= VALUE_BYTES_MAX);
        let value: Value = value.and_then(|value| serde_json::from_slice(value).ok()).unwrap_or_default();
        Some(Self {
            slot,
            owner: value["owner"].as_str().map(Arc::from),
            token: row.version,
            // A permit that was never renewed was written once, when it was acquired.
            since_us: value["since"].as_i64().filter(|us| (0..=row.updated_us).contains(us)).unwrap_or(row.updated_us),
            renewed_us: row.updated_us,
            expires_us: row.expires_us,
        })
    }
}

/// The key of a slot.
#[must_use]
pub fn slot_key(lock: &str, slot: u32) -> KeyName {
    KeyName { namespace: NAMESPACE.into(), key: format!("{lock}#{slot}").into() }
}

/// The lock of which a key is a slot.
#[must_use]
pub fn lock_of(name: &KeyName) -> Option<&str> {
    (&*name.namespace == NAMESPACE).then(|| name.key.split_once('#')).flatten().map(|(lock, _)| lock)
}

/// The operations that release a waiter's permit, because its client has gone. They are rolled back if the permit has a
/// [mark](repeat_mark).
#[must_use]
pub fn take_back(lock: &str, slot: u32, token: u64) -> Vec<KeyOp> {
    let name = repeat_mark(lock, slot, token);
    let unmarked = KeyOp::Write { name, change: Change::Check { expect: 0 }, required: true };
    vec![unmarked, PermitChange::Release { slot, token }.into_op(lock)]
}

/// The key that says that the owner of a waiter's permit has asked again, at any broker. A client whose connection has broken
/// gets the same token that way, and relies on it.
#[must_use]
pub fn repeat_mark(lock: &str, slot: u32, token: u64) -> KeyName {
    KeyName { namespace: TURNS.into(), key: format!("{lock}#{slot}#{token}").into() }
}

/// The operation that reads all permits of a lock. [`Holder::of`] reads the rows of its result.
#[must_use]
pub fn read_holders(lock: &str) -> KeyOp {
    let (namespace, prefix) = (NAMESPACE.into(), format!("{lock}#").into());
    KeyOp::GetPrefix(KeyRange { namespace, prefix, after: None, limit: SLOTS_MAX, keys_only: false })
}

/// Whether a key with this value can be one that an operation on a lock writes.
#[must_use]
pub fn is_of_lock(name: &KeyName, value: &[u8]) -> bool {
    is_in_namespace(name) && value.len() <= VALUE_BYTES_MAX
}

/// Whether a key is in a namespace of locks.
pub(crate) fn is_in_namespace(name: &KeyName) -> bool {
    [NAMESPACE, TURNS].contains(&&*name.namespace)
}

/// The value of a permit. `since_us` is `None` for a new one, because only the commit knows its time.
pub fn value(owner: Option<&str>, since_us: Option<i64>) -> Arc<[u8]> {
    let value = match since_us {
        Some(since_us) => json!({"owner": owner, "since": since_us}),
        None => json!({"owner": owner}),
    };
    value.to_string().into_bytes().into()
}

/// The value of a new permit for an acquire that waits. A renewal gives it an ordinary one.
#[must_use]
pub fn value_for_waiter(owner: Option<&str>) -> Arc<[u8]> {
    json!({"owner": owner, "waited": true}).to_string().into_bytes().into()
}

/// Whether a permit has [such a value](value_for_waiter).
#[must_use]
pub fn is_of_waiter(row: &KeyRow) -> bool {
    row.value.ends_with(br#""waited":true}"#)
}
