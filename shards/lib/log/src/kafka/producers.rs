//! The idempotent producers of a partition: which batch each has to send next, and where its last five are.
//!
//! This state is stored with the segments, in their tails. A store only writes a segment if the log ends where the
//! segment begins. So the state against which a batch was checked is still the newest when it is written, whichever
//! broker wrote before.
//!
//! ```text
//! tail    := ''  |  version:u8 (1) kind:u8 entry*
//! kind    := 0: the entries are the segment's batches  |  1: a snapshot, the entries are all that is known
//! entry   := producer epoch first_sequence count base_offset time_s        (varints)
//! ```
//!
//! An empty tail is a snapshot without producers, so a partition without Kafka pays nothing.

use std::collections::{BTreeMap, VecDeque};

use hashbrown::HashMap;

use crate::record::{Producer, Reader, put_varint};

const VERSION: u8 = 1;
const CHANGES: u8 = 0;
const SNAPSHOT: u8 = 1;

/// One of this many consecutive tails is a snapshot.
pub const TAILS_MAX: usize = 256;

/// A snapshot of at most this size is written with every segment.
const SMALL_SNAPSHOT_BYTES: usize = 512;

/// Clients have at most this many batches in flight for a partition.
const WINDOW_BATCHES: usize = 5;

/// A producer that has been idle for this long is forgotten, as with Kafka's `producer.id.expiration.ms`.
const EXPIRY_S: u64 = 24 * 3600;

/// The maximum number of producers in a snapshot. Those that have been idle for longest are forgotten.
const PRODUCERS_MAX: usize = 4096;

/// Sequence numbers wrap around to 0 after this one.
pub const SEQUENCE_MAX: u32 = i32::MAX as u32;

/// Whether a tail says everything about the producers, so that the tails before it are not needed.
#[must_use]
pub fn is_snapshot(tail: &[u8]) -> bool {
    tail.get(1) != Some(&CHANGES)
}

/// What a batch is to its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The one that its producer has to send next.
    Next,
    /// Its producer is not known.
    UnknownProducer,
    /// A repetition of the batch at this offset.
    Duplicate(u64),
    /// It leaves a gap, or repeats a batch that is older than the window.
    OutOfOrder,
    /// The producer has a newer epoch.
    OldEpoch,
}

/// A batch in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) producer: Producer,
    pub(crate) count: u32,
    pub(crate) base: u64,
    /// When it was appended, in seconds since 1970 by the store's clock.
    pub(crate) time_s: u64,
}

impl Entry {
    fn write(&self, out: &mut Vec<u8>) {
        let Producer { id, epoch, sequence } = self.producer;
        for field in [id, epoch.into(), sequence.into(), self.count.into(), self.base, self.time_s] {
            put_varint(out, field);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let (producer, count) = (reader.producer()?, u32::try_from(reader.varint()?).ok()?);
        Some(Self { producer, count, base: reader.varint()?, time_s: reader.varint()? })
    }
}

/// The producers of a partition.
#[derive(Debug, Default)]
pub(crate) struct Producers {
    /// The last batches of each producer, oldest first. There is at least one, and all have the same epoch.
    windows: BTreeMap<u64, VecDeque<Entry>>,
    /// The encoded entries that are in no tail yet.
    changes: Vec<u8>,
    /// Size of the last snapshot.
    snapshot_bytes: usize,
    /// Number and size of the tails since then.
    tails_since: usize,
    bytes_since: usize,
}

impl Producers {
    /// Restores the state from the tails back to a snapshot, newest first.
    pub(crate) fn restore(tails: &[Vec<u8>]) -> Self {
        let mut producers = Self::default();
        for tail in tails.iter().rev() {
            if let [VERSION, _, entries @ ..] = &tail[..] {
                let mut reader = Reader(entries);
                while let Some(entry) = Entry::read(&mut reader) {
                    producers.insert(entry);
                }
            }
            producers.count_tail(tail);
        }
        producers
    }

    /// Checks a batch of `count` records.
    pub(crate) fn check(&self, producer: Producer, count: u32) -> Verdict {
        let Some(window) = self.windows.get(&producer.id) else { return Verdict::UnknownProducer };
        let last = newest(window);
        if let Some(original) = window.iter().find(|entry| (entry.producer, entry.count) == (producer, count)) {
            return Verdict::Duplicate(original.base);
        }
        let expected = match producer.epoch.cmp(&last.producer.epoch) {
            std::cmp::Ordering::Less => return Verdict::OldEpoch,
            std::cmp::Ordering::Equal => last.producer.sequence.wrapping_add(last.count) & SEQUENCE_MAX,
            std::cmp::Ordering::Greater => 0,
        };
        if producer.sequence == expected { Verdict::Next } else { Verdict::OutOfOrder }
    }

    /// Adds a batch of the segment that is being built.
    pub(crate) fn append(&mut self, entry: Entry) {
        entry.write(&mut self.changes);
        self.insert(entry);
    }

    fn insert(&mut self, entry: Entry) {
        let window = self.windows.entry(entry.producer.id).or_default();
        window.retain(|older| older.producer.epoch == entry.producer.epoch);
        if window.len() == WINDOW_BATCHES {
            window.pop_front();
        }
        window.push_back(entry);
    }

    /// Ends the segment that is being built, and returns its tail.
    pub(crate) fn seal(&mut self, now_s: u64) -> Vec<u8> {
        let is_snapshot_due = self.snapshot_bytes <= SMALL_SNAPSHOT_BYTES
            || self.tails_since + 1 >= TAILS_MAX
            || self.bytes_since + self.changes.len() >= 2 * self.snapshot_bytes;
        let tail = if is_snapshot_due { self.snapshot(now_s) } else { [&[VERSION, CHANGES], &*self.changes].concat() };
        self.changes.clear();
        self.count_tail(&tail);
        tail
    }

    /// Producers are only forgotten here, so that every broker knows the same ones.
    fn snapshot(&mut self, now_s: u64) -> Vec<u8> {
        self.windows.retain(|_, window| newest(window).time_s + EXPIRY_S > now_s);
        if self.windows.len() > PRODUCERS_MAX {
            let mut bases: Vec<_> = self.windows.values().map(|window| newest(window).base).collect();
            let oldest_kept = *bases.select_nth_unstable(self.windows.len() - PRODUCERS_MAX).1;
            self.windows.retain(|_, window| newest(window).base >= oldest_kept);
        }
        let mut tail = if self.windows.is_empty() { Vec::new() } else { vec![VERSION, SNAPSHOT] };
        self.windows.values().flatten().for_each(|entry| entry.write(&mut tail));
        tail
    }

    fn count_tail(&mut self, tail: &[u8]) {
        if is_snapshot(tail) {
            (self.snapshot_bytes, self.tails_since, self.bytes_since) = (tail.len(), 0, 0);
        } else {
            self.tails_since += 1;
            self.bytes_since += tail.len();
        }
    }
}

fn newest(window: &VecDeque<Entry>) -> &Entry {
    window.back().expect("a window is never empty")
}

/// The oldest batch that a connection has sent to each partition and that is not settled yet. The caller chooses a
/// number for each partition.
///
/// A partition accepts any sequence number from a producer that it does not know. If the first batch of a producer fails
/// and the second were accepted, the first could never be stored. Only the connection knows that there was a first.
///
/// That holds only for a failure after which the batch comes again. Behind one that is refused for good, the producer
/// may go on at any sequence number, as with Apache Kafka.
#[derive(Debug, Default)]
pub struct Pipeline(HashMap<u64, Producer>);

impl Pipeline {
    /// The maximum number of partitions that are remembered.
    const PARTITIONS_MAX: usize = 100_000;

    fn has_predecessor(&self, partition: u64, producer: Producer) -> bool {
        self.0.get(&partition).is_some_and(|oldest| {
            let ahead = producer.sequence.wrapping_sub(oldest.sequence) & SEQUENCE_MAX;
            (oldest.id, oldest.epoch) == (producer.id, producer.epoch) && (1..SEQUENCE_MAX / 2).contains(&ahead)
        })
    }

    /// Notes a batch that has arrived. Returns whether an earlier one of its producer has to be stored first.
    pub fn arrived(&mut self, partition: u64, producer: Producer) -> bool {
        let has_predecessor = self.has_predecessor(partition, producer);
        if !has_predecessor && self.0.len() < Self::PARTITIONS_MAX {
            self.0.insert(partition, producer);
        }
        has_predecessor
    }

    /// Notes that a batch will not come again: it is stored, or refused for good.
    pub fn settled(&mut self, partition: u64, producer: Producer) {
        if self.0.get(&partition) == Some(&producer) {
            self.0.remove(&partition);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: u64, sequence: u32, base: u64) -> Entry {
        Entry { producer: Producer { id, epoch: 1, sequence }, count: 2, base, time_s: 0 }
    }

    #[test]
    fn a_batch_is_judged_by_epoch_and_sequence() {
        let mut producers = Producers::default();
        (0..6).for_each(|n| producers.append(entry(7, 2 * n, 100 + u64::from(n))));
        let check = |epoch, sequence, count| producers.check(Producer { id: 7, epoch, sequence }, count);
        assert_eq!([check(1, 12, 9), check(2, 0, 1)], [Verdict::Next; 2]);
        assert_eq!(check(1, 2, 2), Verdict::Duplicate(101));
        assert_eq!([check(1, 0, 2), check(1, 2, 1), check(1, 13, 1), check(2, 12, 1)], [Verdict::OutOfOrder; 4]);
        assert_eq!(check(0, 12, 1), Verdict::OldEpoch);
    }

    #[test]
    fn sequence_numbers_wrap_around() {
        let mut producers = Producers::default();
        producers.append(entry(7, SEQUENCE_MAX, 0));
        assert_eq!(producers.check(entry(7, 1, 0).producer, 1), Verdict::Next);
    }

    #[test]
    fn the_tails_since_a_snapshot_restore_everything_and_are_bounded() {
        let (mut producers, mut tails) = (Producers::default(), Vec::new());
        for id in 0..5000 {
            producers.append(entry(id, 0, id));
            tails.insert(0, producers.seal(0));
            tails.truncate(tails.iter().position(|tail| is_snapshot(tail)).unwrap() + 1);
            assert!(tails.len() <= TAILS_MAX && producers.windows.len() < PRODUCERS_MAX + TAILS_MAX);
            if id % 97 == 0 {
                assert_eq!(Producers::restore(&tails).windows, producers.windows);
            }
        }
        assert!(producers.windows.contains_key(&1000) && !producers.windows.contains_key(&0));
        assert!(producers.snapshot(EXPIRY_S).is_empty());
    }
}
