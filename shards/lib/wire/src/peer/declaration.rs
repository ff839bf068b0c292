//! Declarations of queues, as brokers without a common store keep them. The newest one wins, and a deletion leaves a
//! tombstone.

use queen_ids::QueueKey;

use super::codec::{FieldError, Reader, Writer};
use crate::{mesh::SERVER_ID_BYTES_MAX, name::NAME_BYTES_MAX};

/// The longest text of a declaration's options, in bytes.
pub const OPTIONS_BYTES_MAX: usize = 1 << 20;

/// The latest known state of a queue's declaration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declaration {
    /// The queue.
    pub key: QueueKey,
    /// When it was declared or deleted, in milliseconds since 1970: the newest wins.
    pub updated_at_ms: u64,
    /// The id of the member where that happened. Between two of the same time, the higher id wins.
    pub origin: String,
    /// Whether it was declared or deleted.
    pub state: DeclarationState,
}

/// The last change to a declaration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeclarationState {
    /// It was made or changed: its options as JSON text, as they were sent.
    Declared(String),
    /// It was deleted: a tombstone.
    Deleted,
}

const DECLARED: u8 = 1;
const DELETED: u8 = 2;

impl Declaration {
    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, FieldError> {
        Ok(Self {
            key: QueueKey { tenant: reader.tenant()?, queue: reader.text(NAME_BYTES_MAX)? },
            updated_at_ms: reader.u64()?,
            origin: reader.text(SERVER_ID_BYTES_MAX)?,
            state: match reader.u8()? {
                DECLARED => DeclarationState::Declared(reader.text(OPTIONS_BYTES_MAX)?),
                DELETED => DeclarationState::Deleted,
                _ => return Err(FieldError::Value),
            },
        })
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.tenant(self.key.tenant);
        writer.text(&self.key.queue, NAME_BYTES_MAX);
        writer.u64(self.updated_at_ms);
        writer.text(&self.origin, SERVER_ID_BYTES_MAX);
        match &self.state {
            DeclarationState::Declared(options_json) => {
                writer.u8(DECLARED);
                writer.text(options_json, OPTIONS_BYTES_MAX);
            }
            DeclarationState::Deleted => writer.u8(DELETED),
        }
    }
}
