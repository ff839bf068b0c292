//! Transactions: pushes, acks and operations on keys and timers that are committed together or not at all.

use std::sync::Arc;

use queen_ids::TenantId;

use crate::{
    clearance::Clearance,
    id::{LeaseId, Uuid},
    key::{KeyOp, KeyResult, Written},
    quota::StoredBytes,
    request::{AckRefusal, AckRequest, Acked, PushPart, PushPartResult},
    stream::{Claimed, Cycle, StreamStep},
    timer::{PendingTimers, TimerOps, TimerResult},
};

/// A transaction. A call that only reads or writes keys or timers is one, too.
#[derive(Debug, Default)]
pub struct TransactionRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// The pushes, one part per partition.
    pub pushes: Vec<PushPart>,
    /// The acks, one request per consumer group, each for this tenant.
    pub acks: Vec<AckRequest>,
    /// Leases that must be valid when the transaction is committed. `None` for text that is not a UUID.
    pub leases: Vec<Option<LeaseId>>,
    /// The key operations. Each key is written at most once.
    pub keys: Vec<KeyOp>,
    /// The operations on timers.
    pub timers: TimerOps,
    /// What it does for a stream.
    pub stream: Option<Box<StreamStep>>,
    /// By how much its keys, timers and state may grow. `None` if the tenant has no limit.
    pub storage_left: Option<StoredBytes>,
    /// Whether duplicates are left out, as in a push. Otherwise one rolls the transaction back.
    pub skips_duplicates: bool,
    /// Dead letters that the transaction removes, each named once.
    pub letters: Vec<Uuid>,
    /// Identifies the request, so that a client may send it again if the answer was lost. `None` if two equal requests
    /// may be meant as two.
    pub receipt: Option<Receipt>,
    /// A required lease needs Read on its group and its queues. A timer needs Create for a missing queue, and Read to replace
    /// another. Pages of keys leave out those without Read.
    pub clearance: Clearance,
}

impl TransactionRequest {
    /// The cycle that it commits.
    #[must_use]
    pub fn cycle(&self) -> Option<&Cycle> {
        match self.stream.as_deref()? {
            StreamStep::Cycle(cycle) => Some(cycle),
            StreamStep::Claim(_) => None,
        }
    }
}

/// A digest of a request's tenant and body. The store keeps it for [`RECEIPT_US`] after the commit.
pub type Receipt = Uuid;

/// How long a request can be recognized when it is sent again, in microseconds.
pub const RECEIPT_US: i64 = 60_000_000;

/// The outcome of a transaction.
#[derive(Clone, Debug)]
pub enum TransactionOutcome {
    /// Everything was committed.
    Committed(Committed),
    /// Nothing was written.
    RolledBack(Rollback),
}

/// The results of a transaction.
#[derive(Clone, Debug, Default)]
pub struct Committed {
    /// For each part of the pushes. A message that had been stored when the request was sent before may have the number
    /// 0, if its id is unknown.
    pub pushes: Vec<PushPartResult>,
    /// For each ack request.
    pub acks: Vec<Vec<Acked>>,
    /// For each key operation.
    pub keys: Vec<KeyResult>,
    /// For each operation on a timer.
    pub timers: Vec<TimerResult>,
    /// Of a stream's claim.
    pub claimed: Option<Box<Claimed>>,
    /// By how much its keys, timers and state have grown, if it had a [limit](TransactionRequest::storage_left).
    pub growth: StoredBytes,
    /// Whether it asked for writes and needed none. Its results then rest on what others have written.
    pub wrote_nothing: bool,
}

/// Why nothing was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rollback {
    /// A message with the same transaction id is stored already.
    Duplicate {
        /// The part of the pushes.
        part: usize,
        /// The message in it.
        message: usize,
    },
    /// The queue that a part of the pushes demands is gone.
    QueueGone {
        /// The part.
        part: usize,
    },
    /// An ack was refused.
    Ack {
        /// The ack request.
        request: usize,
        /// The ack in it.
        ack: usize,
        /// Why.
        refusal: AckRefusal,
    },
    /// A required lease is not valid.
    Lease {
        /// Its place in the request.
        lease: usize,
    },
    /// A required write had no effect, or a required check failed.
    Key {
        /// The operation.
        op: usize,
        /// What it met.
        written: Written,
    },
    /// The tenant would have too many timers, or too many bytes in them.
    TimerLimit {
        /// What they would amount to.
        wanted: PendingTimers,
        /// The limit.
        limit: PendingTimers,
    },
    /// Its keys, timers and state would grow by more than is [left](TransactionRequest::storage_left).
    StorageQuota {
        /// Whether the [reserved](crate::quota) keys would.
        is_reserved: bool,
    },
    /// The store refuses it, and would do so again. Only if it [skips duplicates](TransactionRequest::skips_duplicates):
    /// other transactions fail then.
    Refused {
        /// Why.
        reason: Box<str>,
    },
    /// A dead letter is gone.
    Letter {
        /// Its place in the request.
        letter: usize,
    },
    /// The acks would make too many bytes of dead letters.
    LetterBytes {
        /// The limit.
        bytes_max: usize,
    },
    /// The names in the request are not stored together.
    Placement {
        /// A name that is stored elsewhere than the first one.
        name: Arc<str>,
    },
}
