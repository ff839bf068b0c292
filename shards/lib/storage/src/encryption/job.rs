//! The jobs of a database for encryption: the list of keys, and the copies of messages in dead letters and timers.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    encryption::{KeyId, KeyTable, PlainWrites, QueueKeyRow, Seal},
    id::{PartitionId, QueueId, Uuid},
};

/// The maximum number of dead letters, timers or queues in a page.
pub const PAGE_ROWS: u32 = 500;

/// A page ends with the row that brings it to this size.
pub const PAGE_BYTES: u32 = 2 << 20;

/// Its number in the tables.
pub fn number_of(seal: Seal) -> i64 {
    seal.map_or(0, |key| key.number().into())
}

/// The reverse of [`number_of`].
pub fn seal_of(number: i64) -> Seal {
    KeyId::of(number as u32)
}

/// A job for encryption. Each is idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyJob {
    /// Reads the list, without the rows of one key: [`KeyOutcome::Table`].
    List {
        /// That key.
        except: Option<KeyId>,
    },
    /// Notes that this broker writes with a seal, and then reads the whole list: [`KeyOutcome::Table`].
    Renew(Seal),
    /// Lists a seal for those queues that need no other keys than these, and reads the rows of all of the queues:
    /// [`KeyOutcome::Table`].
    Register {
        /// The seal.
        seal: Seal,
        /// The keys of this broker.
        known: Vec<KeyId>,
        /// The queues.
        queues: Vec<QueueId>,
    },
    /// Lists plaintext anew for those of these queues that ask for encryption: [`KeyOutcome::Changed`].
    Relist(PlainWrites),
    /// Gives `encryptionEnabled` to a page of the queues that lack it: [`KeyOutcome::Changed`].
    Require,
    /// Takes or keeps the lead in moving payloads to a key: [`KeyOutcome::Leads`].
    Lead {
        /// The key.
        key: KeyId,
        /// A random number that stands for this broker.
        broker: i64,
    },
    /// Removes a row from the list, unless it is newer or its seal was written with lately: [`KeyOutcome::Done`].
    Retire {
        /// The row.
        row: QueueKeyRow,
        /// The store's time when the pass over the queue began.
        started_us: i64,
        /// The [server](KeyTable::server) at that time. Another one may lack what the pass has written.
        server: i64,
    },
    /// Reads a page of a partition's dead letters, by offset and id: [`KeyOutcome::Copies`].
    Letters {
        /// The partition.
        partition: PartitionId,
        /// The offset and id of the last letter of the page before.
        after: (i64, Uuid),
    },
    /// Reads a page of a queue's timers, by key: [`KeyOutcome::Copies`].
    Timers {
        /// The tenant.
        tenant: TenantId,
        /// The queue's name.
        queue: Arc<str>,
        /// The key of the last timer of the page before, or the empty text.
        after: Arc<str>,
    },
    /// Replaces the payloads of those that are still there: [`KeyOutcome::Done`].
    Replace(Copies),
}

impl KeyJob {
    /// Whether it writes nothing on SQLite, where no other broker has to be told anything.
    #[must_use]
    pub fn is_read(&self) -> bool {
        !matches!(
            self,
            Self::Register { .. } | Self::Relist(_) | Self::Require | Self::Retire { .. } | Self::Replace(_)
        )
    }
}

/// The outcome of a [`KeyJob`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyOutcome {
    /// Rows of the list.
    Table(KeyTable),
    /// Whether this broker has the lead.
    Leads(bool),
    /// Whether there was any such queue.
    Changed(bool),
    /// A page. It is empty at the end.
    Copies(Copies),
    /// It is done.
    Done,
}

/// Payloads outside of segments, as they are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Copies {
    /// Those of dead letters.
    Letters(Vec<LetterCopy>),
    /// Those of the timers of a tenant's queue.
    Timers(TenantId, Arc<str>, Vec<TimerCopy>),
}

/// The record of a dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LetterCopy {
    /// The letter's id.
    pub id: Uuid,
    /// Its offset, as the table has it.
    pub offset: i64,
    /// The record.
    pub record: Vec<u8>,
}

/// The payload of a timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimerCopy {
    /// The timer's key.
    pub key: Arc<str>,
    /// Its number, which changes when it is scheduled again.
    pub number: i64,
    /// The payload.
    pub payload: Vec<u8>,
}
