//! Why the coordinator refuses a call, and the code that says so in each version of each request.

use std::fmt;

use queen_model::kafka::transactions::{TRANSACTION_GROUPS_MAX, TRANSACTION_PARTITIONS_MAX};
use queen_wire::kafka::{Api, ErrorCode};

use super::call::ID_CHARS_MAX;

/// Why a call has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The transactional id is empty or too long.
    InvalidId,
    /// InitProducerId has a producer id without an epoch, or the reverse.
    InvalidProducer,
    /// The timeout is not positive, or above the broker's limit.
    InvalidTimeout {
        /// What the producer asks for.
        timeout_ms: i32,
        /// The limit.
        timeout_max_ms: u32,
    },
    /// The transactional id is unknown, or has another producer id.
    UnknownProducer,
    /// The producer has lost its epoch to another one, or to a timeout.
    Fenced,
    /// No transaction is open, or it has ended the other way.
    NotOpen,
    /// No open transaction has the group.
    GroupNotAdded,
    /// The transaction would have too many partitions.
    TooManyPartitions,
    /// It would have too many groups.
    TooManyGroups,
    /// It has more offsets than storage that stages them can commit.
    TooManyOffsets,
    /// It cannot be committed, because storage has dropped its records. The client aborts it, and goes on.
    Doomed,
    /// Too many transactions are open to begin another. The client tries again.
    TooManyOpen,
    /// The row keeps changing, or its last transaction is not finished. The client tries again.
    Busy,
}

impl Refusal {
    /// The code in the response to a request. Clients give up on one that the version of their request does not have.
    #[must_use]
    pub fn code(self, api: Api, version: i16) -> ErrorCode {
        let has_fenced = match api {
            Api::InitProducerId => version >= 4,
            Api::TxnOffsetCommit => false,
            _ => version >= 2,
        };
        let has_abortable = matches!(api, Api::AddOffsetsToTxn | Api::TxnOffsetCommit | Api::EndTxn) && version >= 4;
        match self {
            Self::InvalidId | Self::InvalidProducer => ErrorCode::INVALID_REQUEST,
            Self::InvalidTimeout { .. } => ErrorCode::INVALID_TRANSACTION_TIMEOUT,
            Self::UnknownProducer => ErrorCode::INVALID_PRODUCER_ID_MAPPING,
            Self::Fenced if has_fenced => ErrorCode::PRODUCER_FENCED,
            Self::Fenced => ErrorCode::INVALID_PRODUCER_EPOCH,
            Self::GroupNotAdded | Self::TooManyGroups | Self::TooManyOffsets | Self::Doomed if has_abortable => {
                ErrorCode::TRANSACTION_ABORTABLE
            }
            // Older clients abort after this one, and give up after the next.
            Self::Doomed | Self::TooManyPartitions | Self::TooManyGroups => ErrorCode::UNKNOWN_PRODUCER_ID,
            Self::NotOpen | Self::GroupNotAdded => ErrorCode::INVALID_TXN_STATE,
            Self::TooManyOffsets => ErrorCode::INVALID_COMMIT_OFFSET_SIZE,
            // Older clients do not expect the next code from a group's coordinator.
            Self::TooManyOpen | Self::Busy if api == Api::TxnOffsetCommit => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            Self::TooManyOpen | Self::Busy => ErrorCode::CONCURRENT_TRANSACTIONS,
        }
    }
}

/// None of the responses has room for a message, so this is for the broker's log.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidId => write!(f, "A transactional id must have 1 to {ID_CHARS_MAX} characters"),
            Self::InvalidProducer => f.write_str("The producer id and the epoch must both be -1, or neither negative"),
            Self::InvalidTimeout { timeout_ms, timeout_max_ms } => write!(
                f,
                "transaction.timeout.ms is {timeout_ms}, but must be 1 to {timeout_max_ms} \
                 (QUEEN_KAFKA_TXN_MAX_TIMEOUT_MS)"
            ),
            Self::UnknownProducer => f.write_str("The transactional id has expired, or has another producer id"),
            Self::Fenced => f.write_str("Another producer has the transactional id, or the transaction has timed out"),
            Self::NotOpen => f.write_str("No transaction is open, or it has ended the other way"),
            Self::GroupNotAdded => f.write_str("The group has not been added to an open transaction"),
            Self::TooManyPartitions => {
                write!(f, "A transaction can write to at most {TRANSACTION_PARTITIONS_MAX} partitions")
            }
            Self::TooManyGroups => {
                write!(f, "A transaction can commit offsets of at most {TRANSACTION_GROUPS_MAX} groups")
            }
            Self::TooManyOffsets => f.write_str("A transaction can commit at most 62 offsets through a facade"),
            Self::Doomed => {
                f.write_str("The transaction has met a limit, or has lost its records in a restart; abort it")
            }
            Self::TooManyOpen => f.write_str("Too many transactions are open (QUEEN_KAFKA_TXN_MAX_OPEN)"),
            Self::Busy => f.write_str("Other requests for the transactional id are in progress"),
        }
    }
}
