//! What operators are told about keys.

use super::KeyId;

/// The keys of a broker, and those that the store's messages need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncryptionStatus {
    /// The key with which this broker writes.
    pub present: Option<KeyId>,
    /// Its other keys.
    pub previous: Vec<KeyId>,
    /// Whether the database was read. Until then, the fields below say nothing.
    pub is_known: bool,
    /// The keys that are in use, sorted by id. No other key is needed to read the store.
    pub in_use: Vec<KeyUse>,
    /// The number of queues with `encryptionEnabled` that may have payloads which are not encrypted.
    pub queues_with_plaintext: u64,
}

/// A key that stored payloads are encrypted with, or that a running broker writes with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyUse {
    /// The key.
    pub id: KeyId,
    /// The number of queues that may have such payloads.
    pub queues: u64,
    /// Whether a running broker writes with it.
    pub is_written: bool,
    /// Whether this broker's spool may have pushes from an earlier run that are encrypted with it.
    pub is_spooled: bool,
    /// Whether this broker lacks it.
    pub is_missing: bool,
}
