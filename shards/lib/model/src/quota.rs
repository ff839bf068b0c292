//! What a tenant's keys, timers, traces and streams count toward its limit on stored bytes.
//!
//! Locks and the keys of Kafka's facade are *reserved*: they have a bound of their own, because a tenant that is over its
//! limit needs them to consume what it stores.

use std::ops::{AddAssign, SubAssign};

use crate::{
    kafka::facade_keys,
    key::{Change, KeyName, KeyOp},
    permit,
    timer::TimerOp,
    trace::Trace,
    transaction::TransactionRequest,
};

/// What each key, trace and row of a stream counts besides its text.
pub const ROW_BYTES: i64 = 64;

/// The reserved keys of a tenant may have as many bytes as its limit, or this many if that is more.
pub const RESERVED_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// The number of keys in a [`StoredPage`].
pub const KEYS_PER_PAGE: u32 = 1000;

/// Stored bytes, or a change of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredBytes {
    /// Those that count toward the limit.
    pub counted: i64,
    /// Those of reserved keys.
    pub reserved: i64,
}

/// What a page of a tenant's keys amounts to. The first page includes its timers, traces and streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredPage {
    /// Their size.
    pub bytes: StoredBytes,
    /// The last key, if the page is full.
    pub next: Option<KeyName>,
}

impl StoredBytes {
    /// A key with a value of this size. The broker's own keys count nothing.
    #[must_use]
    pub fn of_key(name: &KeyName, value_bytes: usize) -> Self {
        let bytes = ROW_BYTES + (name.namespace.len() + name.key.len() + value_bytes) as i64;
        let is_of_facade = &*name.namespace == facade_keys::NAMESPACE && name.key.starts_with(facade_keys::PREFIX);
        if name.namespace.starts_with('$') {
            Self::default()
        } else if is_of_facade || permit::is_in_namespace(name) {
            Self { counted: 0, reserved: bytes }
        } else {
            Self { counted: bytes, reserved: 0 }
        }
    }

    /// A trace.
    #[must_use]
    pub fn of_trace(trace: &Trace) -> Self {
        let names: usize = trace.names.iter().chain(&trace.group).map(|name| name.len()).sum();
        let text = trace.data.len() + trace.transaction_id.len() + trace.event.len() + names;
        Self { counted: ROW_BYTES + text as i64, reserved: 0 }
    }

    /// About the most that a transaction's keys, timers and state can add.
    #[must_use]
    pub fn most_added_by(transaction: &TransactionRequest) -> Self {
        let mut sum = Self::default();
        for op in &transaction.keys {
            match op {
                KeyOp::Write { name, change: Change::Put { value, .. }, .. } => sum += Self::of_key(name, value.len()),
                KeyOp::Write { name, change: Change::Increment { .. } | Change::Permit(_), .. } => {
                    sum += Self::of_key(name, 0);
                }
                _ => {}
            }
        }
        for op in &transaction.timers.ops {
            if let TimerOp::Schedule { message, .. } = op {
                sum.counted += message.bytes().cast_signed();
            }
        }
        sum.counted += transaction.cycle().map_or(0, |cycle| cycle.growth_bytes.max(0));
        sum
    }
}

impl StoredPage {
    /// From `other_bytes` and from keys, each with the size of its value unless it is deleted.
    #[must_use]
    pub fn new(other_bytes: i64, mut keys: Vec<(KeyName, Option<i64>)>) -> Self {
        let mut bytes = StoredBytes { counted: other_bytes, reserved: 0 };
        for (name, value_bytes) in &keys {
            bytes += value_bytes.map_or_else(StoredBytes::default, |value| StoredBytes::of_key(name, value as usize));
        }
        let is_full = keys.len() == KEYS_PER_PAGE as usize;
        Self { bytes, next: keys.pop().filter(|_| is_full).map(|(name, _)| name) }
    }
}

impl AddAssign for StoredBytes {
    fn add_assign(&mut self, other: Self) {
        self.counted += other.counted;
        self.reserved += other.reserved;
    }
}

impl SubAssign for StoredBytes {
    fn sub_assign(&mut self, other: Self) {
        self.counted -= other.counted;
        self.reserved -= other.reserved;
    }
}
