//! What producers ask of the coordinator, and what they get.

use std::sync::Arc;

use queen_model::kafka::{
    request::PartitionKey,
    transactions::{Decision, ProducerEpoch, Serial},
};

use super::Refusal;

/// The maximum length of a transactional id, in characters.
pub(super) const ID_CHARS_MAX: usize = 255;

/// The first version of EndTxn and of TxnOffsetCommit that belongs to the second protocol.
const SECOND_PROTOCOL_VERSION: i16 = 5;

/// A request about a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionCall {
    /// InitProducerId: aborts the open transaction, and fences all earlier epochs.
    Init {
        /// How long the producer's transactions may stay open.
        timeout_ms: u32,
        /// What the producer has had so far. It is refused if another one has taken its place (KIP-360).
        given: Option<ProducerEpoch>,
    },
    /// AddPartitionsToTxn: adds partitions, each with the name of its topic. Begins a transaction if none is open.
    AddPartitions(ProducerEpoch, Vec<(PartitionKey, Arc<str>)>),
    /// AddOffsetsToTxn: adds a group. Begins a transaction if none is open.
    AddGroup(ProducerEpoch, Arc<str>),
    /// Checks that the open transaction has a group.
    CheckGroup(ProducerEpoch, Arc<str>),
    /// EndTxn. The producer's id and epoch are all that it takes, so another process may send it.
    End {
        /// The producer.
        producer: ProducerEpoch,
        /// How the transaction is to end.
        decision: Decision,
        /// Whether the producer expects a new epoch.
        raises_epoch: bool,
    },
}

impl TransactionCall {
    /// An InitProducerId with these fields, at a broker that allows timeouts up to `timeout_max_ms`.
    ///
    /// # Errors
    /// The field that is invalid.
    pub fn init(timeout_ms: i32, producer_id: i64, epoch: i16, timeout_max_ms: u32) -> Result<Self, Refusal> {
        let given = match (producer_id, epoch) {
            (-1, -1) => None,
            (0.., 0..) => Some(producer_of(producer_id, epoch)),
            _ => return Err(Refusal::InvalidProducer),
        };
        match u32::try_from(timeout_ms) {
            Ok(timeout_ms) if (1..=timeout_max_ms).contains(&timeout_ms) => Ok(Self::Init { timeout_ms, given }),
            _ => Err(Refusal::InvalidTimeout { timeout_ms, timeout_max_ms }),
        }
    }

    /// What a TxnOffsetCommit of this version has to pass before its offsets are staged.
    #[must_use]
    pub fn commit_offsets(producer: ProducerEpoch, group: Arc<str>, version: i16) -> Self {
        if version >= SECOND_PROTOCOL_VERSION {
            Self::AddGroup(producer, group)
        } else {
            Self::CheckGroup(producer, group)
        }
    }

    /// An EndTxn of this version.
    #[must_use]
    pub fn end(producer: ProducerEpoch, is_commit: bool, version: i16) -> Self {
        let decision = if is_commit { Decision::Commit } else { Decision::Abort };
        Self::End { producer, decision, raises_epoch: version >= SECOND_PROTOCOL_VERSION }
    }
}

/// The answer to a call that has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// The id and the epoch with which the producer goes on.
    pub producer: ProducerEpoch,
    /// Its open transaction, or else its last one.
    pub serial: Serial,
}

/// The producer that a request names. Negative numbers give one that no row has.
#[must_use]
pub fn producer_of(id: i64, epoch: i16) -> ProducerEpoch {
    ProducerEpoch { id: id.cast_unsigned(), epoch: epoch.cast_unsigned() }
}

/// Checks a transactional id.
///
/// # Errors
/// [`Refusal::InvalidId`].
pub fn check_id(name: &str) -> Result<(), Refusal> {
    if (1..=ID_CHARS_MAX).contains(&name.chars().count()) { Ok(()) } else { Err(Refusal::InvalidId) }
}
