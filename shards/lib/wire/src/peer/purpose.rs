//! What a push is for, beyond its messages. Calls and all news of them travel as pushes.

use queen_ids::{CallTerms, NoReplyReason};

use super::{
    answer::CODE_BYTES_MAX,
    codec::{FieldError, Reader, Writer},
};

/// The purpose of a [`Push`](super::Push).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// Messages or a reply. From an older node, also a call.
    #[default]
    Plain,
    /// A call. An older node ignores its terms.
    Call(CallTerms),
    /// A reply whose payload is the worker's error.
    WorkerError,
    /// Tells an inbox that no reply will come. A broker names the call, and a worker cannot.
    Failure(NoReplyReason, Option<u64>),
    /// Takes the message of this call out of the queue.
    Withdrawal(u64),
}

const CALL: u8 = 1;
const WORKER_ERROR: u8 = 2;
const FAILURE: u8 = 3;
const WITHDRAWAL: u8 = 4;

impl Purpose {
    /// Whether an older node would take it for a reply or a message, and so has to refuse it.
    pub(super) fn is_notice(self) -> bool {
        !matches!(self, Self::Plain | Self::Call(_))
    }

    /// `None` if it is unknown.
    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Option<Self>, FieldError> {
        Ok(match reader.u8() {
            Err(_) => Some(Self::Plain),
            Ok(CALL) => Some(Self::Call(CallTerms::from_bytes(reader.array()?))),
            Ok(WORKER_ERROR) => Some(Self::WorkerError),
            Ok(FAILURE) => {
                let (word, call) = (reader.text(CODE_BYTES_MAX)?, reader.optional(Reader::u64)?);
                NoReplyReason::from_word(&word).map(|reason| Self::Failure(reason, call))
            }
            Ok(WITHDRAWAL) => Some(Self::Withdrawal(reader.u64()?)),
            Ok(_) => None,
        })
    }

    pub(super) fn write(self, writer: &mut Writer) {
        match self {
            Self::Plain => {}
            Self::Call(terms) => {
                writer.u8(CALL);
                writer.array(terms.to_bytes());
            }
            Self::WorkerError => writer.u8(WORKER_ERROR),
            Self::Failure(reason, call) => {
                writer.u8(FAILURE);
                writer.text(reason.as_str(), CODE_BYTES_MAX);
                writer.optional(call, Writer::u64);
            }
            Self::Withdrawal(call) => {
                writer.u8(WITHDRAWAL);
                writer.u64(call);
            }
        }
    }
}
