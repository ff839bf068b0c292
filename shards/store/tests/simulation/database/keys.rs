//! The list of keys, who writes with them, and the payloads of dead letters and timers.

use std::{collections::BTreeMap, sync::Arc};

use queen_model::{
    encryption::{KeyId, KeyTable, QueueKeyRow, Seal},
    id::{PartitionId, QueueId, Uuid},
};
use queen_storage::encryption::{LetterCopy, ListedKey, SILENCE_MAX_US, TimerCopy};

use super::Database;
use crate::coverage::Seen;

const SERVER: i64 = 1;

#[derive(Default)]
pub struct KeyList {
    /// Since when each seal is listed for a queue.
    pub listed: BTreeMap<(QueueId, Seal), i64>,
    writers: BTreeMap<Seal, Writer>,
}

#[derive(Default)]
struct Writer {
    seen_us: i64,
    /// The broker that leads the rotation to this key, and when it last said so.
    leader: Option<(i64, i64)>,
}

impl Database {
    /// Sets a queue's option, and lists its plaintext as the trigger does.
    pub fn enable_encryption(&mut self, queue: QueueId) {
        self.queue_mut(queue).row.options.encryption_enabled = true;
        self.keys.listed.insert((queue, None), self.now_us);
    }

    pub fn renew_seal(&mut self, seal: Seal) {
        self.keys.writers.entry(seal).or_default().seen_us = self.now_us;
    }

    /// Lists a seal and returns `true`, unless the queue needs a key that is not known.
    pub fn register_seal(&mut self, queue: QueueId, seal: Seal, known: &[KeyId]) -> bool {
        let knows_all = self.seals_of(queue).flatten().all(|key| known.contains(&key));
        if knows_all {
            self.keys.listed.entry((queue, seal)).or_insert(self.now_us);
        }
        knows_all
    }

    pub fn seals_of(&self, queue: QueueId) -> impl Iterator<Item = Seal> {
        self.keys.listed.keys().filter(move |(id, _)| *id == queue).map(|&(_, seal)| seal)
    }

    pub(super) fn key_table(&self, is_wanted: impl Fn(QueueId, Seal) -> bool) -> KeyTable {
        let row = |(&(queue, seal), &since_us): (&(QueueId, Seal), &i64)| {
            let row = &self.queues[&queue].row;
            QueueKeyRow { queue, tenant: row.tenant, name: Arc::clone(&row.name), seal, since_us }
        };
        let writers = self.keys.writers.iter().filter(|(_, writer)| self.now_us - writer.seen_us < SILENCE_MAX_US);
        KeyTable {
            rows: self.keys.listed.iter().map(row).filter(|row| is_wanted(row.queue, row.seal)).collect(),
            written: writers.map(|(&seal, _)| seal).collect(),
            now_us: self.now_us,
            server: SERVER,
        }
    }

    pub(super) fn lead_rotation(&mut self, key: KeyId, broker: i64) -> bool {
        let Some(writer) = self.keys.writers.get_mut(&Some(key)) else { return false };
        if let Some((_, seen_us)) = writer.leader.filter(|&(leader, _)| leader != broker) {
            if self.now_us - seen_us < SILENCE_MAX_US {
                self.coverage.note(Seen::LeadRefused);
                return false;
            }
            self.coverage.note(Seen::LeadTakenOver);
        }
        writer.leader = Some((broker, self.now_us));
        true
    }

    pub(super) fn retire_seal(&mut self, row: &QueueKeyRow, started_us: i64, server: i64) {
        let is_written = self.keys.writers.get(&row.seal).is_some_and(|it| it.seen_us > started_us - SILENCE_MAX_US);
        if self.keys.listed.get(&(row.queue, row.seal)) == Some(&row.since_us) && !is_written && server == SERVER {
            self.keys.listed.remove(&(row.queue, row.seal));
            self.changed.insert(row.queue);
            self.coverage.note(if row.seal.is_some() { Seen::KeyRetired } else { Seen::PlaintextRetired });
        }
    }

    /// Sets a row's `since_us` to now. Returns whether the row exists.
    pub(super) fn keep_listed(&mut self, ListedKey { queue, key }: ListedKey) -> bool {
        self.keys.listed.get_mut(&(queue, Some(key))).map(|since_us| *since_us = self.now_us).is_some()
    }

    pub(super) fn letter_copies(&self, partition: PartitionId, after: (i64, Uuid)) -> Vec<LetterCopy> {
        let letters = self.partitions[&partition].letters.iter().filter(|(key, _)| **key > after).take(self.page_rows);
        letters.map(|(&(offset, id), record)| LetterCopy { id, offset, record: record.clone() }).collect()
    }

    pub(super) fn replace_letters(&mut self, letters: Vec<LetterCopy>) {
        for LetterCopy { id, offset, record, .. } in letters {
            let found = self.partitions.iter().find(|(_, partition)| partition.letters.contains_key(&(offset, id)));
            if let Some((&partition, _)) = found {
                self.partition_mut(partition).letters.insert((offset, id), record);
                self.coverage.note(Seen::LetterRotated);
            }
        }
    }

    pub(super) fn timer_copies(&self, queue: &str, after: &str) -> Vec<TimerCopy> {
        let timers = self.queues[&self.queue_named(queue)].timers.iter();
        timers
            .filter(|(key, _)| ***key > *after)
            .take(self.page_rows)
            .map(|(key, (number, payload))| TimerCopy {
                key: Arc::clone(key),
                number: *number,
                payload: payload.clone(),
            })
            .collect()
    }

    pub(super) fn replace_timers(&mut self, queue: &str, timers: Vec<TimerCopy>) {
        let queue = self.queue_named(queue);
        for copy in timers {
            let timer = self.queue_mut(queue).timers.get_mut(&copy.key);
            if let Some((_, payload)) = timer.filter(|(number, _)| *number == copy.number) {
                *payload = copy.payload;
                self.coverage.note(Seen::TimerRotated);
            }
        }
    }

    fn queue_named(&self, name: &str) -> QueueId {
        self.queues.values().find(|queue| *queue.row.name == *name).expect("queues are never deleted").row.id
    }
}
