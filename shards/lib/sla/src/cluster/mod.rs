//! One verdict for all brokers of a cluster.
//!
//! Each member reports a [`Share`], and [`merge`] sums them. So that a broker's counts outlive it, the others keep
//! [`Replicas`] of them. Every tally stays filed under the process that counted it, so none is added twice.

mod replicas;
mod shares;
#[cfg(test)]
mod tests;

use queen_ids::TenantId;
use serde::{Deserialize, Serialize};

pub use self::{
    replicas::{Replica, Replicas},
    shares::{Share, merge},
};
use crate::Reading;

/// A broker process, by its boot epoch.
pub type Process = u64;

/// A queue of either kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QueueKey {
    name: String,
    tenant: u128,
    is_durable: bool,
}

impl QueueKey {
    /// The queue of a reading.
    #[must_use]
    pub fn of(reading: &Reading, is_durable: bool) -> Self {
        Self { name: reading.queue.to_string(), tenant: u128::from_be_bytes(reading.tenant.0), is_durable }
    }

    fn tenant(&self) -> TenantId {
        TenantId(self.tenant.to_be_bytes())
    }
}
