//! Remembers what clients have written, and checks after every step that the database and the bucket still have it.
//!
//! It reads through the real formats: references, encryption, compression, the layouts of compacted rows, records and batches.
//! To save time it looks only at queues that have changed, and decodes a row once after each write.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

use queen_model::{
    compaction::Policy,
    encryption::{KeyRing, Purpose, Seal},
    id::{PartitionId, QueueId, Uuid},
    row::SegmentRow,
    segment::Format,
    stored::Packer,
};
use queen_storage::tier::{index::ObjectState, names::ObjectId, owner_file};

use crate::{
    broker::{DELETE_AFTER, key_ring},
    bucket::Objects,
    coverage::Seen,
    database::Database,
};

/// The topics' `delete.retention.ms`.
pub const TOMBSTONE_TIME: Duration = Duration::from_secs(8);

/// No run gets beyond this key.
const LAST_KEY: u8 = 63;

pub struct Message {
    pub key: Option<u8>,
    /// `None` is a tombstone.
    pub value: Option<Vec<u8>>,
    pub stamp_us: i64,
    /// Whether it was seen to be gone.
    pub is_removed: bool,
}

#[derive(Default)]
pub struct Oracle {
    /// Every message that was ever appended, at its offset.
    pub logs: BTreeMap<PartitionId, Vec<Message>>,
    pub letters: BTreeMap<(PartitionId, (i64, Uuid)), Vec<u8>>,
    pub timers: BTreeMap<(QueueId, Arc<str>), Vec<u8>>,
    keys: KeyRing,
    packer: Packer,
    /// The seal and the offsets of each row that was decoded, by its serial.
    decoded: BTreeMap<i64, (Seal, Vec<u64>)>,
    /// The objects that the bucket has to have. One that no row names any more has the time until which backups need it.
    needed: BTreeMap<ObjectId, (String, Option<i64>)>,
}

impl Oracle {
    pub fn new() -> Self {
        Self { keys: key_ring(0, LAST_KEY), ..Self::default() }
    }

    pub fn check(&mut self, database: &mut Database, bucket: &mut Objects) {
        if mem::take(&mut database.tier.is_changed) | mem::take(&mut bucket.is_changed) || !database.changed.is_empty()
        {
            self.check_objects(database, bucket);
        }
        while let Some(queue) = database.changed.pop_first() {
            let partitions = database.partitions.iter().filter(|(_, partition)| partition.queue == queue);
            for id in Vec::from_iter(partitions.map(|(&id, _)| id)) {
                let is_stored = self.read_log(database, bucket, id);
                self.check_removals(database, id, &is_stored);
                self.check_letters(database, id);
            }
            self.check_timers(database, queue);
        }
    }

    fn check_objects(&mut self, database: &Database, bucket: &Objects) {
        let named: BTreeSet<_> = database.rows().filter_map(|row| row.place()).map(|place| place.object).collect();
        for object in &named {
            let state = database.tier.objects.get(object).map(|(object, _)| object.state);
            assert_eq!(state, Some(ObjectState::Sealed), "a row names {object}");
            self.needed.entry(*object).or_insert_with(|| (object.to_string(), None)).1 = None;
        }
        let (now_us, delay_us) = (database.now_us, DELETE_AFTER.as_micros() as i64);
        self.needed
            .retain(|id, (_, until_us)| named.contains(id) || *until_us.get_or_insert(now_us + delay_us) > now_us);
        for (name, until_us) in self.needed.values() {
            let who = if until_us.is_some() { "a backup within the delay" } else { "a row" };
            assert!(bucket.contents.contains_key(name), "{who} names {name}, which the bucket lacks");
        }
        // An upload that arrives after its own deletion is left to its writer, or to `queen tier check`.
        for name in bucket.contents.keys().filter(|name| *name != owner_file::NAME) {
            let is_known = ObjectId::named(name).is_some_and(|id| database.tier.objects.contains_key(&id));
            assert!(is_known || bucket.late.contains(name), "the index does not know {name}");
        }
    }

    /// Checks the live rows of a partition, and returns for each offset whether they have its message.
    fn read_log(&mut self, database: &Database, bucket: &Objects, id: PartitionId) -> Vec<bool> {
        let (partition, log) = (&database.partitions[&id], self.logs.entry(id).or_default());
        let (mut is_stored, mut end) = (vec![false; log.len()], None);
        for (base, row) in partition.live_rows() {
            assert!(end.map_or(base <= partition.log_start, |end| end == base), "{id:?} has no row before {base}");
            end = Some(row.next);
            let (seal, offsets) = self
                .decoded
                .entry(row.serial)
                .or_insert_with(|| decode(row.read(id, base, bucket), &self.keys, &mut self.packer, log));
            assert!(is_listed(database, partition.queue, *seal), "row {base} of {id:?} has the unlisted key {seal:?}");
            offsets.iter().for_each(|&offset| is_stored[offset as usize] = true);
        }
        assert_eq!(end.unwrap_or(partition.log_start), log.len() as u64, "the end of {id:?}");
        is_stored
    }

    /// Only compaction removes a message, and the messages of a key go in their order. The last goes only as an old tombstone.
    fn check_removals(&mut self, database: &mut Database, id: PartitionId, is_stored: &[bool]) {
        let (partition, log) = (&database.partitions[&id], self.logs.entry(id).or_default());
        let start = partition.log_start as usize;
        for offset in start..log.len() {
            let Message { key, ref value, stamp_us, is_removed } = log[offset];
            assert!(!(is_removed && is_stored[offset]), "offset {offset} of {id:?} has come back");
            if is_removed || is_stored[offset] {
                continue;
            }
            let is_compacted = Policy::of(&database.queues[&partition.queue].row.options).is_some();
            assert!(is_compacted && key.is_some(), "offset {offset} of {id:?} is lost");
            let older = (start..offset).find(|&older| is_stored[older] && log[older].key == key);
            assert_eq!(older, None, "offset {offset} of {id:?} has gone before an older one of its key");
            if log[offset + 1..].iter().any(|later| later.key == key) {
                database.coverage.note(Seen::ValueRemoved);
            } else {
                let has_expired = value.is_none() && database.now_us - stamp_us >= TOMBSTONE_TIME.as_micros() as i64;
                assert!(has_expired, "offset {offset} of {id:?} is lost, although it is the last of its key");
                database.coverage.note(Seen::TombstoneExpired);
            }
            log[offset].is_removed = true;
        }
    }

    fn check_letters(&self, database: &Database, id: PartitionId) {
        let partition = &database.partitions[&id];
        for ((_, key), written) in self.letters.iter().filter(|((partition, _), _)| *partition == id) {
            let seal = self.open(Purpose::Letter(key.1), &partition.letters[key], written);
            assert!(is_listed(database, partition.queue, seal), "a letter of {id:?} has the unlisted key {seal:?}");
        }
    }

    fn check_timers(&self, database: &Database, id: QueueId) {
        let queue = &database.queues[&id];
        for ((_, key), written) in self.timers.iter().filter(|((queue, _), _)| *queue == id) {
            let purpose = Purpose::Timer { tenant: queue.row.tenant, queue: &queue.row.name, key };
            let seal = self.open(purpose, &queue.timers[key].1, written);
            assert!(is_listed(database, id, seal), "{purpose:?} has the unlisted key {seal:?}");
        }
    }

    /// Compares a payload with what was written, and returns its seal.
    fn open(&self, purpose: Purpose<'_>, stored: &[u8], written: &[u8]) -> Seal {
        let mut payload = stored.to_vec();
        let seal = self.keys.open(purpose, &mut payload).unwrap_or_else(|error| panic!("{purpose:?}: {error}"));
        assert!(payload == written, "{purpose:?} has other bytes");
        seal
    }
}

/// Plaintext is listed only for a queue that asks for encryption.
fn is_listed(database: &Database, queue: QueueId, seal: Seal) -> bool {
    database.keys.listed.contains_key(&(queue, seal))
        || seal.is_none() && !database.queues[&queue].row.options.encryption_enabled
}

/// Compares the messages of a row with those that were written, and returns its seal and their offsets.
fn decode(mut row: SegmentRow, keys: &KeyRing, packer: &mut Packer, log: &[Message]) -> (Seal, Vec<u64>) {
    let (id, span) = (row.partition, row.base..row.next);
    let seal = keys.open_row(&mut row).expect("the oracle has every key");
    let segment = packer.unpack(row).unwrap_or_else(|error| panic!("{id:?}: {error}"));
    let mut offsets = Vec::new();
    let mut compare = |offset: u64, key: Option<&[u8]>, value: Option<&[u8]>| {
        let written = &log[offset as usize];
        assert!(key.unwrap_or_default() == written.key.as_slice(), "offset {offset} of {id:?} has another key");
        assert!(value == written.value.as_deref(), "offset {offset} of {id:?} has another value");
        assert_eq!(segment.stamp_at(offset), written.stamp_us, "the timestamp of offset {offset} of {id:?}");
        offsets.push(offset);
    };
    if segment.format() == Format::Records {
        for (offset, _) in segment.messages_in(span.clone()) {
            let record = segment.record(offset);
            compare(offset, record.key, Some(record.payload));
        }
    }
    for batch in segment.batches_from(span.start) {
        assert!(batch.is_intact(), "the checksum at offset {} of {id:?} is wrong", batch.base());
        let each = batch.for_each_record(|delta, it| compare(batch.base() + u64::from(delta), it.key, it.value));
        each.expect("a batch can be decoded");
    }
    let laid_out: Vec<_> = segment.messages_in(span).map(|(offset, _)| offset).collect();
    assert_eq!(offsets, laid_out, "a row of {id:?} has other messages than its layout");
    (seal, offsets)
}
