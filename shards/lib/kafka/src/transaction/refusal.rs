//! Why the coordinator refuses a call, and the code that says so in each version of each request.

use queen_model::kafka::transactions::{TRANSACTION_GROUPS_MAX, TRANSACTION_PARTITIONS_MAX};
use queen_wire::kafka::{Api, ErrorCode};

use super::call::ID_CHARS_MAX;

/// Why a call has changed nothing. None of the responses has room for a message, so the text is for the broker's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The transactional id is empty or too long.
    #[error("A transactional id must have 1 to {ID_CHARS_MAX} characters")]
    InvalidId,
    /// InitProducerId has a producer id without an epoch, or the reverse.
    #[error("The producer id and the epoch must both be -1, or neither negative")]
    InvalidProducer,
    /// The timeout is not positive, or above the broker's limit.
    #[error(
        "transaction.timeout.ms is {timeout_ms}, but must be 1 to {timeout_max_ms} \
         (QUEEN_KAFKA_TXN_MAX_TIMEOUT_MS)"
    )]
    InvalidTimeout {
        /// What the producer asks for.
        timeout_ms: i32,
        /// The limit.
        timeout_max_ms: u32,
    },
    /// The transactional id is unknown, or has another producer id.
    #[error("The transactional id has expired, or has another producer id")]
    UnknownProducer,
    /// The producer has lost its epoch to another one, or to a timeout.
    #[error("Another producer has the transactional id, or the transaction has timed out")]
    Fenced,
    /// No transaction is open, or it has ended the other way.
    #[error("No transaction is open, or it has ended the other way")]
    NotOpen,
    /// No open transaction has the group.
    #[error("The group has not been added to an open transaction")]
    GroupNotAdded,
    /// The transaction would have too many partitions.
    #[error("A transaction can write to at most {TRANSACTION_PARTITIONS_MAX} partitions")]
    TooManyPartitions,
    /// It would have too many groups.
    #[error("A transaction can commit offsets of at most {TRANSACTION_GROUPS_MAX} groups")]
    TooManyGroups,
    /// It has more offsets than storage that stages them can commit.
    #[error("A transaction can commit at most 62 offsets through a facade")]
    TooManyOffsets,
    /// It cannot be committed, because storage has dropped its records. The client aborts it, and goes on.
    #[error("The transaction has met a limit, or has lost its records in a restart; abort it")]
    Doomed,
    /// Too many transactions are open to begin another. The client tries again.
    #[error("Too many transactions are open (QUEEN_KAFKA_TXN_MAX_OPEN)")]
    TooManyOpen,
    /// The row keeps changing, or its last transaction is not finished. The client tries again.
    #[error("Other requests for the transactional id are in progress")]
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
