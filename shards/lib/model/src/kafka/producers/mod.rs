//! The idempotent producers of a partition: which batch each has to send next, where its last five are, and
//! which [transaction](super::participation) it has open.
//!
//! This state is stored with the segments, in their tails. A store only writes a segment if the log ends where the
//! segment begins. So the state against which a batch was checked is still the newest when it is written, whichever
//! broker wrote before.
//!
//! ```text
//! tail    := ''  |  version:u8 (1) kind:u8 entry*  |  version:u8 (2) kind:u8 count (producer participation)* entry*
//! kind    := 0: the entries are the segment's batches  |  1: a snapshot, the entries are all that is known
//! entry   := producer epoch first_sequence count base_offset time_s        (varints)
//! ```
//!
//! An empty tail is a snapshot without producers, so a partition without Kafka pays nothing. Version 2 is only written
//! where there is something to say about transactions. A participation is as it is behind the segment.

mod window;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use hashbrown::HashMap;

pub use self::window::{Entry, Verdict, Window};
use super::{
    participation::{LastMarker, Marker, OpenTransaction, Participation, Transaction},
    transactions::{ActiveProducer, Decision, ProducerEpoch, Serial},
};
use crate::record::{Producer, Reader, put_varint};

const PLAIN: u8 = 1;
const TRANSACTIONAL: u8 = 2;
const CHANGES: u8 = 0;
const SNAPSHOT: u8 = 1;

/// One of this many consecutive tails is a snapshot.
pub const TAILS_MAX: usize = 256;

/// A snapshot of at most this size is written with every segment.
const SMALL_SNAPSHOT_BYTES: usize = 512;

/// A producer that has been idle for this long is forgotten, as with Kafka's `producer.id.expiration.ms`.
const EXPIRY_S: u64 = 24 * 3600;

/// The maximum number of producers in a snapshot, beside those with an open transaction or a recent marker. Those that
/// have been idle for longest are forgotten.
const PRODUCERS_MAX: usize = 4096;

/// A marker is recent for this long, which is far longer than a batch of its transaction can be on its way to the
/// store.
const RECENT_MARKER_S: u64 = 300;

/// The maximum number of producers with a recent marker in a snapshot.
const RECENT_MARKERS_MAX: usize = 16_384;

/// Sequence numbers wrap around to 0 after this one.
pub const SEQUENCE_MAX: u32 = i32::MAX as u32;

/// Whether a tail says everything about the producers, so that the tails before it are not needed.
#[must_use]
pub fn is_snapshot(tail: &[u8]) -> bool {
    tail.get(1) != Some(&CHANGES)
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

/// What is known of a producer: a batch or a marker at least.
#[derive(Debug, Default, PartialEq, Eq)]
struct Known {
    /// Its sequence goes on after a marker, and begins at 0 in a new epoch.
    window: Window,
    participation: Option<Box<Participation>>,
}

impl Known {
    fn marker(&self) -> Option<LastMarker> {
        self.participation.as_ref()?.marker
    }

    fn open(&self) -> Option<OpenTransaction> {
        self.participation.as_ref()?.open
    }

    fn epoch(&self) -> u16 {
        let of_batch = self.window.last().map(|last| last.producer.epoch);
        of_batch.or_else(|| Some(self.marker()?.epoch)).unwrap_or_default()
    }

    /// The offset and the time of its last batch or marker.
    fn last_write(&self) -> (u64, u64) {
        let batch = self.window.last().map(|last| (last.base, last.time_s));
        batch.max(self.marker().map(|marker| (marker.offset, marker.time_s))).unwrap_or_default()
    }
}

/// The producers of a partition.
#[derive(Debug, Default)]
pub struct Producers {
    known: BTreeMap<u64, Known>,
    /// The producers with an open transaction, by its first offset.
    open: BTreeMap<u64, u64>,
    /// The encoded entries that are in no tail yet, and the producers whose participation is in none.
    changes: Vec<u8>,
    changed: BTreeSet<u64>,
    /// Size of the last snapshot.
    snapshot_bytes: usize,
    /// Number and size of the tails since then.
    tails_since: usize,
    bytes_since: usize,
}

impl Producers {
    /// How many there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.known.len()
    }

    /// Restores the state from the tails back to a snapshot, newest first.
    pub fn restore(tails: &[Vec<u8>]) -> Self {
        let mut producers = Self::default();
        for tail in tails.iter().rev() {
            if let [version @ (PLAIN | TRANSACTIONAL), _, rest @ ..] = &tail[..] {
                let mut reader = Reader(rest);
                let count = if *version == PLAIN { 0 } else { reader.varint().unwrap_or_default() };
                let participations: Vec<_> =
                    (0..count).map_while(|_| Some((reader.varint()?, Participation::read(&mut reader)?))).collect();
                while let Some(entry) = Entry::read(&mut reader) {
                    producers.insert(entry);
                }
                for (id, participation) in participations {
                    producers.set_participation(id, participation);
                }
            }
            producers.count_tail(tail);
        }
        producers
    }

    /// Checks a batch of `count` records.
    pub fn check(&self, producer: Producer, count: u32) -> Verdict {
        let Some(known) = self.known.get(&producer.id) else { return Verdict::UnknownProducer };
        known.window.check_in_epoch(known.epoch(), producer, count)
    }

    /// Whether a batch leaves a gap that a loss at this offset explains: its producer has written nothing since then.
    pub fn skips_lost(&self, producer: Producer, lost_at: u64) -> bool {
        let Some(known) = self.known.get(&producer.id).filter(|known| known.last_write().0 < lost_at) else {
            return false;
        };
        let skipped = producer.sequence.wrapping_sub(known.window.next_sequence().unwrap_or(0)) & SEQUENCE_MAX;
        producer.epoch > known.epoch() && producer.sequence > 0
            || producer.epoch == known.epoch() && (1..SEQUENCE_MAX / 2).contains(&skipped)
    }

    fn participation(&self, id: u64) -> Participation {
        self.known.get(&id).and_then(|known| known.participation.as_deref().copied()).unwrap_or_default()
    }

    /// A producer's open transaction.
    pub fn open_serial(&self, id: u64) -> Option<Serial> {
        self.first_open()?;
        Some(self.participation(id).open?.transaction.serial)
    }

    /// Whether a producer's transaction takes neither batches nor a marker any more.
    pub fn is_over(&self, id: u64, serial: Serial) -> bool {
        self.participation(id).is_over(serial)
    }

    /// Where the oldest open transaction begins.
    pub fn first_open(&self) -> Option<u64> {
        self.open.keys().next().copied()
    }

    /// The producer whose open transaction begins at an offset.
    pub fn opened_at(&self, first: u64) -> Option<u64> {
        self.open.get(&first).copied()
    }

    /// The marker that aborts a producer's open transaction, if it has one and nobody else will end that.
    pub fn abort_if(&self, id: u64, is_abandoned: impl FnOnce(Transaction) -> bool) -> Option<Marker> {
        let known = self.known.get(&id)?;
        let transaction = known.open()?.transaction;
        let producer = ProducerEpoch { id, epoch: known.epoch() };
        is_abandoned(transaction).then_some(Marker { producer, serial: transaction.serial, decision: Decision::Abort })
    }

    /// All of them, by id.
    pub fn list(&self) -> Vec<ActiveProducer> {
        let listed = self.known.iter().map(|(&id, known)| ActiveProducer {
            producer: ProducerEpoch { id, epoch: known.epoch() },
            last_sequence: known.window.next_sequence().map(|next| next.wrapping_sub(1) & SEQUENCE_MAX),
            time_s: known.last_write().1,
            open_from: known.open().map(|open| open.first),
        });
        listed.collect()
    }

    /// Adds a batch of the segment that is being built.
    pub fn append(&mut self, entry: Entry, transaction: Option<Transaction>) {
        entry.write(&mut self.changes);
        self.insert(entry);
        let Some(transaction) = transaction else { return };
        let (id, before) = (entry.producer.id, self.participation(entry.producer.id));
        let open = Some(OpenTransaction { transaction, first: before.open.map_or(entry.base, |open| open.first) });
        if open != before.open {
            self.set_participation(id, Participation { open, ..before });
            self.changed.insert(id);
        }
    }

    /// Adds a marker of the segment that is being built. Returns the offsets between which the records are that it
    /// ends.
    pub fn end(&mut self, marker: Marker, offset: u64, time_s: u64) -> Option<Range<u64>> {
        let Marker { producer: ProducerEpoch { id, epoch }, serial, .. } = marker;
        let known = self.known.entry(id).or_default();
        let last = known.window.last();
        let records = known.open().zip(last).map(|(open, last)| open.first..last.base + u64::from(last.count));
        let marker = LastMarker { serial, epoch: epoch.max(known.epoch()), offset, time_s };
        self.set_participation(id, Participation { marker: Some(marker), open: None });
        self.changed.insert(id);
        records
    }

    fn insert(&mut self, entry: Entry) {
        self.known.entry(entry.producer.id).or_default().window.insert(entry);
    }

    fn set_participation(&mut self, id: u64, participation: Participation) {
        let known = self.known.entry(id).or_default();
        if let Some(before) = known.open() {
            self.open.remove(&before.first);
        }
        self.open.extend(participation.open.map(|open| (open.first, id)));
        known.window.0.retain(|entry| participation.marker.is_none_or(|marker| entry.producer.epoch >= marker.epoch));
        **known.participation.get_or_insert_default() = participation;
    }

    /// Ends the segment that is being built, and returns its tail.
    pub fn seal(&mut self, now_s: u64) -> Vec<u8> {
        let is_snapshot_due = self.snapshot_bytes <= SMALL_SNAPSHOT_BYTES
            || self.tails_since + 1 >= TAILS_MAX
            || self.bytes_since + self.changes.len() >= 2 * self.snapshot_bytes;
        let tail = if is_snapshot_due {
            self.snapshot(now_s)
        } else {
            let mut tail = self.begin_tail(CHANGES, &self.changed.iter().copied());
            tail.extend_from_slice(&self.changes);
            tail
        };
        self.changes.clear();
        self.changed.clear();
        self.count_tail(&tail);
        tail
    }

    /// A tail up to its entries, with the participations of these producers.
    fn begin_tail(&self, kind: u8, ids: &(impl Iterator<Item = u64> + Clone)) -> Vec<u8> {
        let count = ids.clone().count();
        if count == 0 {
            return vec![PLAIN, kind];
        }
        let mut tail = vec![TRANSACTIONAL, kind];
        put_varint(&mut tail, count as u64);
        for id in ids.clone() {
            put_varint(&mut tail, id);
            self.participation(id).write(&mut tail);
        }
        tail
    }

    /// Producers are only forgotten here, so that every broker knows the same ones. One with an open transaction never
    /// is.
    fn snapshot(&mut self, now_s: u64) -> Vec<u8> {
        let is_recent = |known: &Known| known.marker().is_some_and(|marker| marker.time_s + RECENT_MARKER_S > now_s);
        self.known.retain(|_, known| known.open().is_some() || known.last_write().1 + EXPIRY_S > now_s);
        self.keep_newest(PRODUCERS_MAX, |known| known.open().is_none() && !is_recent(known));
        self.keep_newest(RECENT_MARKERS_MAX, |known| known.open().is_none() && is_recent(known));
        if self.known.is_empty() {
            return Vec::new();
        }
        let participants = self.known.iter().filter(|(_, known)| known.participation.is_some()).map(|(&id, _)| id);
        let mut tail = self.begin_tail(SNAPSHOT, &participants);
        self.known.values().flat_map(|known| &known.window.0).for_each(|entry| entry.write(&mut tail));
        tail
    }

    /// Of some of the producers, forgets all but those that have written last.
    fn keep_newest(&mut self, count: usize, is_meant: impl Fn(&Known) -> bool) {
        if self.known.len() <= count {
            return;
        }
        let meant = self.known.values().filter(|known| is_meant(known));
        let mut offsets: Vec<_> = meant.map(|known| known.last_write().0).collect();
        if let Some(excess @ 1..) = offsets.len().checked_sub(count) {
            let oldest_kept = *offsets.select_nth_unstable(excess).1;
            self.known.retain(|_, known| !is_meant(known) || known.last_write().0 >= oldest_kept);
        }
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

/// The oldest batch that a connection has sent to each partition and that is not settled yet. The caller chooses a
/// number for each partition.
///
/// A partition accepts any sequence number from a producer that it does not know. If the first batch of a producer
/// fails and the second were accepted, the first could never be stored. Only the connection knows that there was a
/// first.
///
/// That holds only for a failure after which the batch comes again. Behind one that is refused for good, the producer
/// may go on at any sequence number, as with Apache Kafka.
#[derive(Debug, Default)]
pub struct Pipeline(HashMap<u64, Unsettled>);

#[derive(Clone, Copy, Debug)]
struct Unsettled {
    producer: Producer,
    has_failed: bool,
}

/// Whether a batch comes after another one of the same producer and epoch.
#[must_use]
pub fn is_behind(batch: Producer, other: Producer) -> bool {
    let ahead = batch.sequence.wrapping_sub(other.sequence) & SEQUENCE_MAX;
    (other.id, other.epoch) == (batch.id, batch.epoch) && (1..SEQUENCE_MAX / 2).contains(&ahead)
}

impl Pipeline {
    /// The maximum number of partitions that are remembered.
    const PARTITIONS_MAX: usize = 100_000;

    fn note(&mut self, partition: u64, producer: Producer, has_failed: bool) {
        if self.0.len() < Self::PARTITIONS_MAX {
            self.0.insert(partition, Unsettled { producer, has_failed });
        }
    }

    /// Whether an earlier batch of its producer has to be stored before this one.
    #[must_use]
    pub fn has_predecessor(&self, partition: u64, producer: Producer) -> bool {
        self.0.get(&partition).is_some_and(|oldest| is_behind(producer, oldest.producer))
    }

    /// Notes a batch that has arrived. Returns whether an earlier one of its producer has to be stored first.
    pub fn arrived(&mut self, partition: u64, producer: Producer) -> bool {
        let has_predecessor = self.has_predecessor(partition, producer);
        if !has_predecessor {
            self.note(partition, producer, false);
        }
        has_predecessor
    }

    /// Notes that a batch will come again. It takes the place of one before it that is still under way, so that it is
    /// remembered when that has been stored.
    pub fn failed(&mut self, partition: u64, producer: Producer) {
        if !self.0.get(&partition).is_some_and(|oldest| oldest.has_failed && is_behind(producer, oldest.producer)) {
            self.note(partition, producer, true);
        }
    }

    /// Notes that a batch will not come again: it is stored, or refused for good.
    pub fn settled(&mut self, partition: u64, producer: Producer) {
        if self.0.get(&partition).is_some_and(|oldest| oldest.producer == producer) {
            self.0.remove(&partition);
        }
    }

    /// Notes that a batch is stored. So are those before it, which may have gone over another connection.
    pub fn stored(&mut self, partition: u64, producer: Producer) {
        let oldest = self.0.get(&partition);
        if oldest.is_some_and(|oldest| oldest.producer == producer || is_behind(producer, oldest.producer)) {
            self.0.remove(&partition);
        }
    }
}

#[cfg(test)]
mod tests;
