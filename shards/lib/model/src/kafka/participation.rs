//! What a partition knows of a producer's transactions: the open one, and the last marker. It is stored in the
//! [tails](super::producers).
//!
//! ```text
//! participation := (0 | serial epoch offset time_s) (0 | serial started_us first)        (varints)
//! ```

use super::transactions::{Decision, ProducerEpoch, Serial};
use crate::record::{Reader, put_varint, put_zigzag};

/// One of the transactions of an id, as its row has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// Its number among those of its id.
    pub serial: Serial,
    /// When it began, by the store's clock.
    pub started_us: i64,
}

/// A marker to append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// The producer and the epoch that the marker names.
    pub producer: ProducerEpoch,
    /// The transaction that it ends.
    pub serial: Serial,
    /// Whether that is committed or aborted.
    pub decision: Decision,
}

/// A producer's transactions in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Participation {
    pub(super) marker: Option<LastMarker>,
    pub(super) open: Option<OpenTransaction>,
}

/// A marker in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LastMarker {
    pub(super) serial: Serial,
    pub(super) epoch: u16,
    pub(super) offset: u64,
    /// When it was appended, in seconds since 1970 by the store's clock.
    pub(super) time_s: u64,
}

/// A transaction with records in the log, and no marker yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OpenTransaction {
    pub(super) transaction: Transaction,
    /// The offset of its first record.
    pub(super) first: u64,
}

impl Participation {
    /// Whether a transaction has its marker, or a later one has begun.
    pub(super) fn is_over(&self, serial: Serial) -> bool {
        self.marker.is_some_and(|marker| marker.serial >= serial)
            || self.open.is_some_and(|open| open.transaction.serial > serial)
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        put_varint(out, self.marker.map_or(0, |marker| marker.serial));
        if let Some(LastMarker { epoch, offset, time_s, .. }) = self.marker {
            for field in [epoch.into(), offset, time_s] {
                put_varint(out, field);
            }
        }
        put_varint(out, self.open.map_or(0, |open| open.transaction.serial));
        if let Some(open) = self.open {
            put_zigzag(out, open.transaction.started_us);
            put_varint(out, open.first);
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let mut read = Self::default();
        if let serial @ 1.. = reader.varint()? {
            let epoch = u16::try_from(reader.varint()?).ok()?;
            read.marker = Some(LastMarker { serial, epoch, offset: reader.varint()?, time_s: reader.varint()? });
        }
        if let serial @ 1.. = reader.varint()? {
            let transaction = Transaction { serial, started_us: reader.zigzag()? };
            read.open = Some(OpenTransaction { transaction, first: reader.varint()? });
        }
        Some(read)
    }
}
