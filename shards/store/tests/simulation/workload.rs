//! What clients and the operator do, and the part of the store role that keeps the list of keys for their writes.
//!
//! Their writes are atomic and never late. The faults are for maintenance.

use std::{sync::Arc, time::Duration};

use queen_model::{
    compaction::{DELETE_RETENTION_MS, MAX_LAG_MS, SEGMENT_MS},
    encryption::{KeyRing, Purpose},
    id::{PartitionId, QueueId, Uuid},
    kafka::batch::{BatchRecord, BatchWriter},
    options::{CLEANUP_POLICY, QueueOptions},
    record::{self, Content, Record},
    segment::Format,
    stored::{Packer, StoredBody},
};
use queen_storage::{encryption::INTERVAL, retention::REMOVAL_DELAY_US, tier::TierMode};

use crate::{
    faults::millis,
    oracle::{Message, TOMBSTONE_TIME},
    world::World,
};

/// Encrypted, and trimmed by retention.
pub const ORDERS: QueueId = Uuid([1; 16]);
/// Encrypted, trimmed and compacted.
pub const PRICES: QueueId = Uuid([2; 16]);
/// Compacted. The operator turns its encryption on later.
pub const PROFILES: QueueId = Uuid([3; 16]);

/// One of [`ORDERS`], two of [`PRICES`], and one of [`PROFILES`].
pub const PARTITIONS: [PartitionId; 4] = [Uuid([11; 16]), Uuid([12; 16]), Uuid([13; 16]), Uuid([14; 16])];

/// The only partition of a queue with direct writes.
pub const BULK_PARTITION: PartitionId = Uuid([15; 16]);

const KEYS: u8 = 24;

fn compacted(policy: &str) -> QueueOptions {
    let mut options = QueueOptions::default();
    let tombstone_ms = TOMBSTONE_TIME.as_millis().to_string();
    let configs =
        [(CLEANUP_POLICY, policy), (SEGMENT_MS, "2000"), (MAX_LAG_MS, "15000"), (DELETE_RETENTION_MS, &tombstone_ms)];
    Arc::make_mut(&mut options.topic).configs.extend(configs.map(|(name, value)| (name.into(), value.into())));
    options
}

impl World {
    pub fn set_up(&mut self) {
        self.database.create_queue(ORDERS, "orders", QueueOptions::default(), &PARTITIONS[..1]);
        self.database.create_queue(PRICES, "prices", compacted("compact,delete"), &PARTITIONS[1..3]);
        self.database.create_queue(PROFILES, "profiles", compacted("compact"), &PARTITIONS[3..]);
        self.database.create_queue(Uuid([4; 16]), "bulk", QueueOptions::default(), &[BULK_PARTITION]);
        self.database.enable_encryption(ORDERS);
        self.database.enable_encryption(PRICES);
        // Until then, large bodies stay in their rows.
        let apart_after = millis(&mut self.random, 0..=20_000);
        self.after(apart_after, |world| world.database.open_holder());
        self.run_gates();
    }

    fn run_gates(&mut self) {
        (0..self.brokers.len()).for_each(|broker| self.renew_seal(broker));
        self.after(INTERVAL, Self::run_gates);
    }

    /// Tells the other broker that this one writes with its key, and lists that again wherever it has written with it.
    pub fn renew_seal(&mut self, broker: usize) {
        let Some(process) = self.running(broker) else { return };
        let (keys, used) = (process.keys.clone(), process.used_queues.clone());
        self.database.renew_seal(keys.present());
        for queue in used {
            self.database.register_seal(queue, keys.present(), &Vec::from_iter(keys.ids()));
        }
    }

    /// The keys with which one of the brokers writes to a queue, or an empty ring for plaintext. `None` if it cannot write.
    fn pass_gate(&mut self, queue: QueueId) -> Option<KeyRing> {
        let first = self.random.below(2_usize);
        let broker = [first, 1 - first].into_iter().find(|&broker| self.running(broker).is_some())?;
        if !self.database.queues[&queue].row.options.encryption_enabled {
            return Some(KeyRing::default());
        }
        let keys = self.running(broker)?.keys.clone();
        self.database.renew_seal(keys.present());
        self.database.register_seal(queue, keys.present(), &Vec::from_iter(keys.ids())).then_some(())?;
        self.running(broker)?.used_queues.insert(queue);
        Some(keys)
    }

    /// Has clients write for some time from now on.
    pub fn run_clients(&mut self, time: Duration) {
        let pause = millis(&mut self.random, 1..=1600);
        let Some(left) = time.checked_sub(pause) else { return };
        self.after(pause, move |world| {
            let partition = world.random.pick(&PARTITIONS);
            match world.random.below(100) {
                0..70 => world.append(partition),
                70..80 => world.change_letters(partition),
                80..90 => world.change_timer(world.database.partitions[&partition].queue),
                _ => world.move_log_start(partition),
            }
            world.run_clients(left);
        });
    }

    /// Most do not compress, so that their bodies are large enough to move.
    fn payload(&mut self) -> Vec<u8> {
        let words = if self.random.one_in(4) { self.random.within(1..=8) } else { self.random.within(60..=200) };
        let word = self.random.next_u64().to_le_bytes();
        if self.random.one_in(5) {
            return word.repeat(words as usize);
        }
        let mut payload = Vec::new();
        (0..words).for_each(|_| payload.extend_from_slice(&self.random.next_u64().to_le_bytes()));
        payload
    }

    /// Appends a Kafka batch with keys, or pushes messages without any.
    pub fn append(&mut self, partition: PartitionId) {
        let (queue, base) = (self.database.partitions[&partition].queue, self.database.partitions[&partition].next);
        let Some(keys) = self.pass_gate(queue) else { return };
        let has_keys = self.random.chance(if queue == ORDERS { 30 } else { 92 });
        let messages: Vec<_> = (0..self.random.within(1..=4)).map(|_| self.message(has_keys)).collect();
        let mut body = if has_keys { batch_of(&messages) } else { records_of(&messages) };
        Packer::default().compress(&mut body);
        if let Some(key) = keys.present() {
            keys.seal_body(key, partition, base, &mut body);
        }
        self.trace(format_args!("{} messages at {base} of {partition:?}, under {:?}", messages.len(), keys.present()));
        self.database.append(partition, messages.len() as u64, body.contiguous().into_owned());
        self.oracle.logs.entry(partition).or_default().extend(messages);
    }

    pub fn message(&mut self, has_key: bool) -> Message {
        // Low keys change often, and high ones stay for long.
        let bound = 1 + self.random.below(KEYS);
        let key = has_key.then(|| self.random.below(bound));
        let is_tombstone = has_key && self.random.one_in(7);
        Message {
            key,
            value: (!is_tombstone).then(|| self.payload()),
            stamp_us: self.database.now_us,
            is_removed: false,
        }
    }

    /// Adds a dead letter, or removes one.
    pub fn change_letters(&mut self, partition: PartitionId) {
        let letters = &self.database.partitions[&partition].letters;
        if let Some(&key) = letters.keys().nth(self.random.below(6)) {
            self.database.partition_mut(partition).letters.remove(&key);
            self.oracle.letters.remove(&(partition, key));
        } else if let Some(keys) = self.pass_gate(self.database.partitions[&partition].queue) {
            let id = Uuid::v7(self.database.new_number().cast_unsigned(), 0);
            let (key, mut record) = ((self.random.below(4), id), self.random.next_u64().to_string().into_bytes());
            self.oracle.letters.insert((partition, key), record.clone());
            keys.seal(Purpose::Letter(id), &mut record);
            self.database.partition_mut(partition).letters.insert(key, record);
        }
    }

    /// Schedules a timer, perhaps in the place of another, or has one fire.
    pub fn change_timer(&mut self, queue: QueueId) {
        let key: Arc<str> = self.random.pick(&["a", "b", "c", "d"]).into();
        if self.random.one_in(5) {
            self.database.queue_mut(queue).timers.remove(&key);
            self.oracle.timers.remove(&(queue, key));
        } else if let Some(keys) = self.pass_gate(queue) {
            let (number, mut payload) = (self.database.new_number(), self.random.next_u64().to_string().into_bytes());
            self.oracle.timers.insert((queue, Arc::clone(&key)), payload.clone());
            let stored = self.database.queue_mut(queue);
            keys.seal(Purpose::Timer { tenant: stored.row.tenant, queue: &stored.row.name, key: &key }, &mut payload);
            stored.timers.insert(key, (number, payload));
        }
    }

    /// Moves it to any offset, as Kafka's `DeleteRecords` may. The rows below it go later.
    pub fn move_log_start(&mut self, id: PartitionId) {
        let partition = self.database.partition_mut(id);
        if partition.queue == PROFILES {
            return;
        }
        let start = self.random.within(partition.log_start..=partition.next);
        partition.log_start = start;
        self.trace(format_args!("{id:?} starts at {start}"));
        self.after(Duration::from_micros(REMOVAL_DELAY_US.cast_unsigned()), move |world| {
            world.database.partition_mut(id).rows.retain(|_, row| row.next > start);
        });
    }

    /// Has the operator encrypt [`PROFILES`] within some time, and change keys until the faults stop.
    pub fn run_operator(&mut self, time: Duration) {
        let encrypt_after = millis(&mut self.random, 0..=time.as_millis() as u64 / 2);
        self.after(encrypt_after, |world| world.database.enable_encryption(PROFILES));
        self.keep_changing_keys();
    }

    fn keep_changing_keys(&mut self) {
        let is_half_done = self.brokers[0].settings.key != self.brokers[1].settings.key;
        let pause = millis(&mut self.random, if is_half_done { 1000..=40_000 } else { 20_000..=80_000 });
        self.after(pause, |world| {
            if world.faults.is_some() {
                let broker = world.random.below(2);
                let _has_changed = world.change_key(broker) || world.change_key(1 - broker);
                world.keep_changing_keys();
            }
        });
    }

    /// Restarts a broker with the next key, unless it is ahead of the other one or does not respond.
    pub fn change_key(&mut self, broker: usize) -> bool {
        if self.brokers[broker].settings.key > self.brokers[1 - broker].settings.key || self.running(broker).is_none() {
            return false;
        }
        let settings = &mut self.brokers[broker].settings;
        (settings.key, settings.has_next_key) = (settings.key + 1, !self.random.one_in(4));
        settings.mode = match self.random.below(10) {
            0 => TierMode::Recall,
            1 => TierMode::Hold,
            _ => TierMode::Move,
        };
        self.start(broker);
        true
    }

    /// Has all brokers move bodies, and write with the newest key. It restarts no other, since that may cure a job that is stuck.
    pub fn finish_rollout(&mut self) {
        let key = self.brokers[0].settings.key.max(self.brokers[1].settings.key);
        for broker in 0..self.brokers.len() {
            let settings = &mut self.brokers[broker].settings;
            if (settings.key, settings.mode) != (key, TierMode::Move) {
                (settings.key, settings.mode) = (key, TierMode::Move);
                self.start(broker);
            }
        }
    }
}

fn batch_of(messages: &[Message]) -> StoredBody {
    let mut bytes = Vec::new();
    let mut writer = BatchWriter::new(&mut bytes);
    for Message { key, value, stamp_us, .. } in messages {
        let (key, value) = (Some(key.as_slice()), value.as_deref());
        writer.push(&BatchRecord { time_ms: stamp_us / 1000, key, value, ..BatchRecord::default() });
    }
    writer.finish(None);
    StoredBody::plain(Format::Batches, vec![bytes.into()])
}

pub fn records_of(messages: &[Message]) -> StoredBody {
    let mut bytes = Vec::new();
    for payload in messages.iter().filter_map(|message| message.value.as_deref()) {
        record::encode(&mut bytes, &Record { content: Content::Bytes, payload, ..Record::default() });
    }
    StoredBody::plain(Format::Records, vec![bytes.into()])
}
