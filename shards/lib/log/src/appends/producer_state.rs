//! What a cached partition knows of its producers.

use queen_model::{kafka::producers::Producers, row::PartitionRow};

/// A partition's idempotent producers, after the appends in progress. Not valid once the row has to be read again.
#[derive(Debug)]
pub(crate) enum ProducerState {
    /// It has none.
    None,
    /// They have to be read before the next append.
    Unread,
    Known(Box<Producers>),
}

impl ProducerState {
    pub(crate) fn of(row: &PartitionRow) -> Self {
        if row.has_tail { Self::Unread } else { Self::None }
    }

    /// The producers, if there are any and they are read.
    pub(crate) fn known(&self) -> Option<&Producers> {
        if let Self::Known(producers) = self { Some(producers) } else { None }
    }

    /// The producers, to add a batch or a marker of the segment that is being built.
    pub(crate) fn for_append(&mut self) -> &mut Producers {
        if let Self::None = self {
            *self = Self::Known(Box::default());
        }
        let Self::Known(producers) = self else { unreachable!("they are read before an append") };
        producers
    }

    /// Ends the segment that is being built, and returns its tail.
    pub(crate) fn seal(&mut self, now_s: u64) -> Vec<u8> {
        match self {
            Self::None => Vec::new(),
            Self::Unread => unreachable!("they are read before an append"),
            Self::Known(producers) => producers.seal(now_s),
        }
    }
}
