//! The queues whose timers wait for an encryption key that this broker lacks.
//!
//! Their rows are not written, so they keep their order and their attempts, and a broker with the key can fire them. Looks
//! leave these queues out, so that the timers of others get their turn.

use std::{collections::BTreeMap, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    encryption::{self, MissingKey},
    timer::TimerRow,
};

/// When they are tried again, counted from the last one that was added. So finding them again never takes all of the time,
/// however many they are.
const RETRY_US: u64 = 5_000_000;

/// The queues.
#[derive(Debug, Default)]
pub(super) struct Keyless {
    /// When the first timer of each that was found to wait was due, by the store's clock.
    queues: BTreeMap<(TenantId, Arc<str>), i64>,
    /// When they are tried again, on the monotonic clock.
    retry_us: Option<u64>,
}

impl Keyless {
    /// Adds the queue of a timer.
    pub(super) fn add(&mut self, row: &TimerRow, mono_us: u64) {
        self.queues.entry((row.tenant, Arc::clone(&row.name.queue))).or_insert(row.due.at_us);
        self.retry_us = Some(mono_us + RETRY_US);
    }

    pub(super) fn has(&self, row: &TimerRow) -> bool {
        self.queues.contains_key(&(row.tenant, Arc::clone(&row.name.queue)))
    }

    /// The queues that a look at this time leaves out.
    pub(super) fn left_out(&mut self, mono_us: u64) -> Vec<(TenantId, Arc<str>)> {
        if self.retry_us.take_if(|retry_us| *retry_us <= mono_us).is_some() {
            self.queues.clear();
        }
        self.queues.keys().cloned().collect()
    }

    pub(super) fn retry_us(&self) -> Option<u64> {
        self.retry_us
    }

    /// When the timer was due that has waited longest.
    pub(super) fn first_due_us(&self) -> Option<i64> {
        self.queues.values().copied().min()
    }
}

/// Whether the reason of a failure is a missing key.
pub(super) fn is_missing_key(reason: &str) -> bool {
    reason.starts_with(MissingKey::TEXT_START)
}

/// Whether a timer's payload could not be opened for want of its key.
pub(super) fn lacks_key(row: &TimerRow) -> bool {
    row.unreadable.as_deref().map_or_else(|| encryption::is_sealed(&row.message.payload), is_missing_key)
}
