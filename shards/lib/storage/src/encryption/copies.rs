//! What the change of keys reads of a database: seals as numbers, and the copies of messages in dead letters and timers, and
//! the state of streams.

use std::{fmt::Debug, sync::Arc};

use queen_model::{
    encryption::{KeyId, Seal},
    id::{QueueId, Uuid},
    stream::{StateRow, StreamId},
};

/// The maximum number of dead letters, timers, rows of state or queues in a page.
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

/// The row in the list that a write of rotation relies on.
///
/// While its broker stalls, another may move the queue on to a third key, or back. So in a shared database the write fails if
/// the row is gone. Otherwise it sets the row's `since_us` to now, so that no pass that has already begun can remove it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedKey {
    /// The queue.
    pub queue: QueueId,
    /// The key that is written with.
    pub key: KeyId,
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

/// A row of a stream's state, with its value as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateCopy {
    /// The query.
    pub query: StreamId,
    /// The row.
    pub row: StateRow,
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
