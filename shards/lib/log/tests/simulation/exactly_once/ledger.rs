//! What the producers have asked for, and what has become of it in the store.
//!
//! Each record's value is its number here, and each committed offset is the number of its transaction. The ledger reads
//! every segment as soon as it is stored, and works out by itself which records count.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use bytes::Bytes;
use queen_model::{
    id::PartitionId,
    kafka::{
        batch::{BatchRecord, BatchWriter, RecordBatch},
        envelope::EnvelopeReader,
        transactions::{Decision, Visibility},
    },
    row::PartitionRow,
    segment::Format,
    stored::Packer,
};

use super::{
    PARTITIONS,
    events::{Event, Events},
};
use crate::{cluster::Cluster, store::visibility};

/// The groups whose offsets transactions commit have names that begin with this.
pub const GROUP_PREFIX: &str = "group-of-";

pub type RecordNumber = usize;
pub type TransactionNumber = usize;

/// A batch of these records, whose header `finish` writes.
pub fn batch(numbers: Range<RecordNumber>, finish: impl FnOnce(BatchWriter<'_>)) -> Bytes {
    let mut bytes = Vec::new();
    let mut writer = BatchWriter::new(&mut bytes);
    for number in numbers {
        writer.push(&BatchRecord { value: Some(number.to_string().as_bytes()), ..BatchRecord::default() });
    }
    finish(writer);
    bytes.into()
}

/// The records of a batch, with their offsets. A marker has none.
pub fn records_of(batch: RecordBatch<'_>) -> Vec<(u64, RecordNumber)> {
    assert!(batch.is_intact());
    let mut records = Vec::new();
    if !batch.is_control() {
        let each = |delta, record: BatchRecord<'_>| {
            records.push((batch.base() + u64::from(delta), number_in(record.value.expect("a value"))));
        };
        batch.for_each_record(each).expect("a valid batch");
    }
    records
}

/// The record in a value, in the payload of a push, or in an envelope.
pub fn number_in(payload: &[u8]) -> RecordNumber {
    let mut envelopes = EnvelopeReader::default();
    let value = envelopes.read(payload).and_then(|record| record.value).unwrap_or(payload);
    let number = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    number.unwrap_or_else(|| panic!("no producer has sent {:?}", String::from_utf8_lossy(payload)))
}

/// A transaction as its producer sees it.
#[derive(Debug, Default)]
struct Transaction {
    records: Vec<RecordNumber>,
    has_offset: bool,
    is_offset_stored: bool,
    /// Whether its producer has asked for the commit.
    may_commit: bool,
    /// The first that a marker, an offset or an answer has said of it.
    decision: Option<Decision>,
}

#[derive(Debug)]
struct SentRecord {
    transaction: Option<TransactionNumber>,
    index: usize,
    /// Where it is stored.
    offset: Option<u64>,
}

/// What a partition has at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    Marker,
    Open(RecordNumber),
    Aborted(RecordNumber),
    /// It is committed, or belongs to no transaction.
    Counts(RecordNumber),
}

#[derive(Default)]
pub struct Partition {
    pub entries: Vec<Entry>,
    /// The offsets of the open records, by producer id.
    open: BTreeMap<u64, Vec<u64>>,
    data_end: u64,
    aborted_end: u64,
    pub log_start: u64,
}

impl Partition {
    pub fn high(&self) -> u64 {
        self.entries.len() as u64
    }

    pub fn stable(&self) -> u64 {
        self.open.values().map(|offsets| offsets[0]).min().unwrap_or(self.high())
    }

    /// The entries at these offsets.
    pub fn between(&self, offsets: Range<u64>) -> impl Iterator<Item = (u64, Entry)> {
        offsets.map(|offset| (offset, self.entries[offset as usize]))
    }

    fn check_visibility(&self, row: &PartitionRow) {
        let stored = visibility(row);
        // Once the aborted records are removed, it does not matter where they have ended.
        let aborted_end = if self.aborted_end > row.log_start { self.aborted_end } else { stored.aborted_end };
        assert_eq!(stored, Visibility { stable: self.stable(), data_end: self.data_end, aborted_end });
    }
}

#[derive(Default)]
pub struct Ledger {
    transactions: Vec<Transaction>,
    records: Vec<SentRecord>,
    pub partitions: [Partition; PARTITIONS],
    /// The offsets of the transactions' groups, by partition and group.
    offsets: BTreeMap<(PartitionId, Arc<str>), u64>,
    packer: Packer,
}

impl Ledger {
    pub fn begin(&mut self) -> TransactionNumber {
        self.transactions.push(Transaction::default());
        self.transactions.len() - 1
    }

    pub fn new_records(&mut self, of: Option<TransactionNumber>, index: usize, count: usize) -> Range<RecordNumber> {
        let numbers = self.records.len()..self.records.len() + count;
        self.records.extend(numbers.clone().map(|_| SentRecord { transaction: of, index, offset: None }));
        if let Some(of) = of {
            self.transactions[of].records.extend(numbers.clone());
        }
        numbers
    }

    /// The offset that a transaction is going to commit.
    pub fn new_offset(&mut self, of: TransactionNumber) -> u64 {
        self.transactions[of].has_offset = true;
        of as u64
    }

    pub fn ask_to_commit(&mut self, number: TransactionNumber) {
        self.transactions[number].may_commit = true;
    }

    pub fn check_acknowledged_batch(&self, first: RecordNumber, base: u64) {
        assert_eq!(self.records[first].offset, Some(base), "an acknowledged batch is at its offset");
    }

    /// A producer is told that its transaction has ended. Whoever reads after a commit finds all of it.
    pub fn check_acknowledged_end(&mut self, number: TransactionNumber, decision: Decision) {
        self.decide(number, decision);
        if decision == Decision::Commit {
            self.check_whole(&self.transactions[number]);
        }
    }

    fn decide(&mut self, number: TransactionNumber, decision: Decision) {
        let transaction = &mut self.transactions[number];
        assert!(decision == Decision::Abort || transaction.may_commit, "nobody has asked to commit {transaction:?}");
        let first = *transaction.decision.get_or_insert(decision);
        assert_eq!(first, decision, "it ends one way: {transaction:?}");
    }

    fn check_whole(&self, transaction: &Transaction) {
        for &number in &transaction.records {
            let SentRecord { index, offset, .. } = self.records[number];
            let entry = offset.map(|offset| self.partitions[index].entries[offset as usize]);
            assert_eq!(entry, Some(Entry::Counts(number)), "all records of a commit count: {transaction:?}");
        }
        assert_eq!(transaction.is_offset_stored, transaction.has_offset, "and its offset: {transaction:?}");
    }

    /// Takes note of what the store's last piece of work has written.
    pub fn observe(&mut self, cluster: &Cluster, events: &mut Events) {
        for row in cluster.store.partitions.values() {
            let index: usize = row.name.parse().expect("an index");
            if row.next > self.partitions[index].high() {
                self.read_segment(cluster, row, index, events);
            }
            let partition = &mut self.partitions[index];
            if row.log_start > std::mem::replace(&mut partition.log_start, row.log_start) {
                assert!(row.log_start <= partition.stable(), "no record of an open transaction is removed");
                events.note_if(row.log_start == partition.stable() && row.log_start < row.next, Event::RetentionHeldUp);
            }
        }
        for (key, cursor) in cluster.store.cursors.iter().filter(|((_, group), _)| group.starts_with(GROUP_PREFIX)) {
            let before = self.offsets.get(key).copied();
            if before != Some(cursor.next) {
                assert!(before < Some(cursor.next), "an offset is not replaced by that of an earlier transaction");
                self.offsets.insert(key.clone(), cursor.next);
                self.decide(cursor.next as usize, Decision::Commit);
                self.transactions[cursor.next as usize].is_offset_stored = true;
                events.note(Event::OffsetCommitted);
            }
        }
    }

    fn read_segment(&mut self, cluster: &Cluster, row: &PartitionRow, index: usize, events: &mut Events) {
        let stored = &cluster.store.segments[&(row.id, self.partitions[index].high())];
        let segment = self.packer.unpack(stored.clone()).expect("readable");
        if segment.format() == Format::Records {
            for offset in stored.base..stored.next {
                self.append(index, number_in(segment.record(offset).payload), None, events);
            }
        }
        for batch in segment.batches_from(0) {
            let producer_id = batch.producer_id().filter(|_| batch.is_transactional());
            for (_, number) in records_of(batch) {
                self.append(index, number, producer_id, events);
            }
            if let Some(decision) = batch.decision() {
                self.end(index, producer_id.expect("a marker has a producer"), decision, events);
            }
        }
        assert_eq!(self.partitions[index].high(), row.next);
        self.partitions[index].check_visibility(row);
    }

    fn append(&mut self, index: usize, number: RecordNumber, producer_id: Option<u64>, events: &mut Events) {
        let partition = &mut self.partitions[index];
        let (offset, record) = (partition.high(), &mut self.records[number]);
        assert_eq!((record.index, record.offset.replace(offset)), (index, None), "record {number} is stored once");
        let Some(transaction) = record.transaction else {
            partition.entries.push(Entry::Counts(number));
            partition.data_end = offset + 1;
            events.note_if(!partition.open.is_empty(), Event::PlainBehindOpen);
            return;
        };
        let earlier = self.transactions[transaction].records.iter().take_while(|&&earlier| earlier < number);
        let is_in_order =
            earlier.map(|&earlier| &self.records[earlier]).all(|it| it.index != index || it.offset.is_some());
        assert!(is_in_order, "record {number} overtakes none of its transaction");
        partition.entries.push(Entry::Open(number));
        partition.open.entry(producer_id.expect("its batch is transactional")).or_default().push(offset);
    }

    fn end(&mut self, index: usize, producer_id: u64, decision: Decision, events: &mut Events) {
        self.partitions[index].entries.push(Entry::Marker);
        for offset in self.partitions[index].open.remove(&producer_id).unwrap_or_default() {
            let partition = &mut self.partitions[index];
            let Entry::Open(number) = partition.entries[offset as usize] else { unreachable!("it was open") };
            if decision == Decision::Commit {
                partition.entries[offset as usize] = Entry::Counts(number);
                partition.data_end = partition.data_end.max(offset + 1);
                events.note_if(partition.stable() < offset, Event::Interleaved);
            } else {
                partition.entries[offset as usize] = Entry::Aborted(number);
                partition.aborted_end = partition.high();
            }
            self.decide(self.records[number].transaction.expect("it was open"), decision);
        }
    }

    pub fn has_open_records(&self) -> bool {
        self.partitions.iter().any(|partition| !partition.open.is_empty())
    }

    /// Nothing is unfinished, and no transaction is committed in part.
    pub fn check_end(&self, cluster: &Cluster) {
        let tables = &cluster.store.transactions;
        assert!(tables.rows.values().all(|row| row.due_us().is_none()), "unfinished: {:?}", tables.rows);
        assert!(tables.staged.is_empty() && !self.has_open_records());
        let committed = self.transactions.iter().filter(|transaction| transaction.decision == Some(Decision::Commit));
        committed.for_each(|transaction| self.check_whole(transaction));
    }
}
