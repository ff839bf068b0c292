//! Messages about the lines in which acquires wait for a lock or semaphore.
//!
//! The store role keeps the lines, because it sees the requests of all shards. A waiter is a task of its client's shard. It
//! joins, tries to acquire, waits and tries again as often as it likes, and always leaves.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{permit::Holder, request::Failure};

/// The number of a waiter. A later arrival has a higher one.
pub type WaiterId = u64;

/// Why an attempt has got no permit: these hold the slots, or the store has failed.
pub type Refusal = Result<Arc<[Holder]>, Failure>;

/// A waiter's request. Each is answered with its [`LinePosition`].
#[derive(Debug)]
pub enum LineAsk {
    /// Join the end of a line. Answered at once.
    Join {
        /// The tenant.
        tenant: TenantId,
        /// The name of the lock or semaphore.
        lock: Arc<str>,
        /// The owner in the acquire.
        owner: Option<Arc<str>>,
    },
    /// Report the last attempt, if there was one, and wait until one may succeed. Cancelling the request gets an answer at once.
    Wait(WaiterId, Option<Refusal>),
    /// Leave the line. Answered at once.
    Leave {
        /// The waiter.
        waiter: WaiterId,
        /// Whether it has got a permit.
        has_permit: bool,
    },
}

/// Where a waiter stands.
#[derive(Debug)]
pub struct LinePosition {
    /// The waiter.
    pub waiter: WaiterId,
    /// At most this many are before it.
    pub ahead: u32,
    /// What a waiter of its line has reported last.
    pub refusal: Refusal,
}
