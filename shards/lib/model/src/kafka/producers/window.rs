//! The last batches of one producer in one partition, by which its next one is judged.

use std::{cmp::Ordering, collections::VecDeque};

use super::SEQUENCE_MAX;
use crate::record::Producer;

/// Clients have at most this many batches in flight for a partition.
const WINDOW_BATCHES: usize = 5;

/// What a batch is to its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The one that its producer has to send next.
    Next,
    /// Its producer is not known.
    UnknownProducer,
    /// A repetition of the batch at this offset.
    Duplicate(u64),
    /// It leaves a gap, or has a sequence number from before the window. That need not be a retry: franz-go starts again
    /// at 0 when a topic is purged from the client. To confirm such a batch as a duplicate would lose its records.
    OutOfOrder,
    /// The producer has a newer epoch.
    OldEpoch,
}

/// A batch in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its producer, with the sequence number of its first record.
    pub producer: Producer,
    /// The number of its records.
    pub count: u32,
    /// The offset of the first.
    pub base: u64,
    /// When it was appended, in seconds since 1970.
    pub time_s: u64,
}

/// A producer's last batches, oldest first. All have its latest epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Window(pub(super) VecDeque<Entry>);

impl Window {
    /// Its newest batch.
    #[must_use]
    pub fn last(&self) -> Option<&Entry> {
        self.0.back()
    }

    /// The sequence number of the record after that batch.
    #[must_use]
    pub fn next_sequence(&self) -> Option<u32> {
        self.last().map(|last| last.producer.sequence.wrapping_add(last.count) & SEQUENCE_MAX)
    }

    /// Checks a batch of `count` records. An empty window does not know its producer.
    #[must_use]
    pub fn check(&self, producer: Producer, count: u32) -> Verdict {
        self.last().map_or(Verdict::UnknownProducer, |last| self.check_in_epoch(last.producer.epoch, producer, count))
    }

    /// The same for a producer that is known to be in this epoch, even if it has no batch in it yet.
    pub(super) fn check_in_epoch(&self, epoch: u16, producer: Producer, count: u32) -> Verdict {
        if let Some(original) = self.0.iter().find(|entry| (entry.producer, entry.count) == (producer, count)) {
            return Verdict::Duplicate(original.base);
        }
        let expected = match producer.epoch.cmp(&epoch) {
            Ordering::Less => return Verdict::OldEpoch,
            Ordering::Equal => self.next_sequence().unwrap_or(0),
            Ordering::Greater => 0,
        };
        if producer.sequence == expected { Verdict::Next } else { Verdict::OutOfOrder }
    }

    /// Adds a batch that is stored.
    pub fn insert(&mut self, entry: Entry) {
        self.0.retain(|older| older.producer.epoch == entry.producer.epoch);
        if self.0.len() == WINDOW_BATCHES {
            self.0.pop_front();
        }
        self.0.push_back(entry);
    }
}
