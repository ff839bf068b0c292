//! The model: every record that was ever appended, at its offset. It reads a row before compaction can touch it.

use std::collections::BTreeMap;

use queen_model::{
    kafka::{batch::BatchRecord, envelope::EnvelopeReader, transactions::Decision},
    record::Producer,
    segment::{Format, Segment},
    stored::Packer,
};

use crate::cluster::Cluster;

/// The key and the value of a record.
pub type Pair = (Option<Vec<u8>>, Option<Vec<u8>>);

/// The last value of each key that has one.
pub type Table = BTreeMap<Vec<u8>, Vec<u8>>;

pub fn pair_of(record: &BatchRecord<'_>) -> Pair {
    (record.key.map(Vec::from), record.value.map(Vec::from))
}

/// What a Kafka consumer would make of a message's payload.
pub fn pair_in(payload: &[u8]) -> Pair {
    EnvelopeReader::default().read(payload).map_or_else(|| (None, Some(payload.into())), |record| pair_of(&record))
}

pub fn apply(table: &mut Table, pair: &Pair) {
    match pair {
        (Some(key), Some(value)) => drop(table.insert(key.clone(), value.clone())),
        (Some(key), None) => drop(table.remove(key)),
        (None, _) => {}
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Counts,
    /// In the open transaction of this producer.
    Open(u64),
    Aborted,
    Marker,
}

#[derive(Debug)]
pub struct Entry {
    pub pair: Pair,
    pub stamp_us: i64,
    pub state: State,
}

#[derive(Default)]
pub struct Ledger {
    /// The partition.
    pub index: usize,
    /// By offset.
    pub entries: Vec<Entry>,
    /// The offset of each key's last record that counts.
    pub last: BTreeMap<Vec<u8>, u64>,
    /// The next sequence number of each producer id and epoch.
    pub sequences: BTreeMap<(u64, u16), u32>,
    packer: Packer,
}

impl Ledger {
    pub fn of(index: usize) -> Self {
        Self { index, ..Self::default() }
    }

    pub fn next(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Reads the rows that were appended since the last call.
    pub fn observe(&mut self, cluster: &Cluster) {
        let Some(id) = cluster.row(self.index).map(|row| row.id) else { return };
        while let Some(row) = cluster.store.segments.get(&(id, self.next())) {
            let segment = self.packer.unpack(row.clone()).expect("readable");
            if segment.format() == Format::Records {
                for offset in row.base..row.next {
                    self.push(pair_in(segment.record(offset).payload), row.stamp_us, State::Counts);
                }
            }
            self.observe_batches(&segment);
        }
    }

    fn observe_batches(&mut self, segment: &Segment) {
        for batch in segment.batches_from(segment.base) {
            let state = match (batch.producer(), batch.decision()) {
                (None, _) => State::Counts,
                (Some(Producer { id, .. }), Some(decision)) => {
                    self.end(id, decision);
                    State::Marker
                }
                (Some(Producer { id, epoch, sequence }), None) => {
                    self.sequences.insert((id, epoch), sequence + batch.count());
                    State::Open(id)
                }
            };
            let read = batch.for_each_record(|_, record| self.push(pair_of(&record), segment.stamp_us, state));
            read.expect("a valid batch");
        }
    }

    fn push(&mut self, pair: Pair, stamp_us: i64, state: State) {
        if let (Some(key), State::Counts) = (&pair.0, state) {
            self.last.insert(key.clone(), self.next());
        }
        self.entries.push(Entry { pair, stamp_us, state });
    }

    fn end(&mut self, producer: u64, decision: Decision) {
        for (offset, entry) in (0..).zip(&mut self.entries).filter(|(_, entry)| entry.state == State::Open(producer)) {
            entry.state = if decision == Decision::Commit { State::Counts } else { State::Aborted };
            if let (Some(key), State::Counts) = (&entry.pair.0, entry.state) {
                let last = self.last.entry(key.clone()).or_default();
                *last = offset.max(*last);
            }
        }
    }

    /// Checks the table of a reader who has got from 0 to an offset: it has every key right that has no later record.
    /// Returns the number of those.
    pub fn check_table(&self, table: &Table, position: u64) -> u64 {
        let settled = self.last.iter().filter(|(_, last)| **last < position).inspect(|&(key, &last)| {
            let expected = self.entries[last as usize].pair.1.as_ref();
            assert_eq!(table.get(key), expected, "key {key:?}, last written at {last}, read up to {position}");
        });
        settled.count() as u64
    }

    /// The offsets that a whole compaction leaves.
    pub fn live(&self) -> Vec<u64> {
        let is_live = |(offset, entry): &(u64, &Entry)| match &entry.pair {
            _ if entry.state != State::Counts => false,
            (Some(key), value) => value.is_some() && self.last[key] == *offset,
            (None, _) => true,
        };
        (0..).zip(&self.entries).filter(is_live).map(|(offset, _)| offset).collect()
    }
}

/// Whether the store still has a message at an offset.
pub fn is_stored(cluster: &Cluster, index: usize, offset: u64) -> bool {
    let id = cluster.row(index).expect("the partition").id;
    let (_, row) = cluster.store.segments.range(..=(id, offset)).next_back().expect("a row has every offset");
    let segment = Packer::default().unpack(row.clone()).expect("readable");
    segment.messages_in(offset..offset + 1).next().is_some()
}
