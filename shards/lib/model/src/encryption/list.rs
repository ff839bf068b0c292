//! The list of the keys that each queue's payloads may be sealed with, as a database has it.

use std::sync::Arc;

use queen_ids::TenantId;

use super::KeyId;
use crate::id::QueueId;

/// What payloads are sealed with: a key, or nothing.
pub type Seal = Option<KeyId>;

/// Rows of the list of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyTable {
    /// The rows, sorted by queue. There are none of deleted queues.
    pub rows: Vec<QueueKeyRow>,
    /// What running brokers write with. A database that only one broker uses reports nothing.
    pub written: Vec<Seal>,
    /// The store's time, in microseconds since 1970.
    pub now_us: i64,
    /// Differs after a restart or a failover of a database that other brokers use too.
    pub server: i64,
}

/// A queue may have payloads with this seal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueKeyRow {
    /// The queue.
    pub queue: QueueId,
    /// Its tenant.
    pub tenant: TenantId,
    /// Its name.
    pub name: Arc<str>,
    /// The seal.
    pub seal: Seal,
    /// When the row was written.
    pub since_us: i64,
}
