//! Moving a partition: the rules of the model, and each half of a move on an engine together with its model.

use std::collections::BTreeMap;

use queen_ephemeral::{
    GROUP_BYTES, MESSAGE_BYTES, PARTITION_BYTES, PartitionSnapshot, PutInError, PutInLimits, QUEUE_BYTES, QUEUE_MODE,
    ScanPosition, SnapshotBuilder,
};

use super::model::{Message, Model, Waiter, reply_to_bytes};
use super::world::{GROUPS, NAMES, Outcome, QUEUES, TENANTS, World, exists};

/// The model's form of a partition snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelSnapshot {
    pub key: (usize, usize),
    pub partition: usize,
    messages: Vec<ModelMessage>,
    /// The names, in the order in which the groups are created. Of groups that have been idle equally long, the first
    /// created is removed first.
    groups: Vec<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ModelMessage {
    age_ms: u64,
    payload: Vec<u8>,
    reply_to: Option<String>,
    /// The groups that have still to consume the message, by name, with their attempts.
    pending: BTreeMap<usize, u32>,
}

impl ModelSnapshot {
    pub fn advance_age(&mut self, by_ms: u64) {
        for message in &mut self.messages {
            message.age_ms += by_ms;
        }
    }

    /// Puts the groups into the engine's order.
    fn sort_groups_as(&mut self, other: &Self) {
        self.groups.sort_by_key(|name| other.groups.iter().position(|other| other == name));
    }

    /// Reads a snapshot of the engine, piece by piece.
    fn read(parcel: &PartitionSnapshot) -> Self {
        let place = |names: &[&str], name: &str| names.iter().position(|&known| known == name).expect("a known name");
        let group_names = GROUPS.map(|name| name.unwrap_or(QUEUE_MODE));
        let mut messages: Vec<ModelMessage> = parcel
            .messages()
            .map(|message| ModelMessage {
                age_ms: message.age_ms,
                payload: message.payload.to_vec(),
                reply_to: message.reply_to.map(str::to_owned),
                pending: BTreeMap::new(),
            })
            .collect();
        let mut groups = Vec::new();
        for group in parcel.groups() {
            let name = place(&group_names, &group.name);
            groups.push(name);
            for message in &mut messages[group.fresh_from as usize..] {
                message.pending.insert(name, 0);
            }
            for returned in &group.returned {
                messages[returned.message as usize].pending.insert(name, returned.attempts);
            }
        }
        let tenant = TENANTS.iter().position(|&known| known == parcel.tenant()).expect("a known tenant");
        let key = (tenant, place(&QUEUES, parcel.queue()));
        Self { key, partition: place(&NAMES, parcel.partition()), messages, groups }
    }
}

/// Builds a snapshot again from its parts, as a decoder does.
pub fn rebuild(parcel: &PartitionSnapshot) -> PartitionSnapshot {
    let mut builder = SnapshotBuilder::new(parcel.tenant(), parcel.queue(), parcel.partition());
    for group in parcel.groups() {
        builder.group(group.clone());
    }
    for message in parcel.messages() {
        builder.message(message.age_ms, message.payload, message.reply_to);
    }
    builder.build().expect("a snapshot is well-formed")
}

impl Model {
    /// Takes out the messages that count and the pops that wait for the partition alone. Messages in unwritten answers
    /// stay, as consumed by every group.
    fn take_out(&mut self, key: (usize, usize), partition: usize) -> (Option<ModelSnapshot>, Vec<Waiter>) {
        let mut pops = Vec::new();
        while let Some(at) = self.waiters.iter().position(|w| w.key == key && w.partition == Some(partition)) {
            pops.push(self.unpark(at));
        }
        let now_ms = self.now_ms as i64;
        let Some(at) = self.find(key) else { return (None, pops) };
        let queue = &mut self.queues[at];
        let all_groups: Vec<u64> = queue.groups.iter().map(|group| group.uid).collect();
        let groups = queue.groups.iter().map(|group| group.name).collect();
        let counted: Vec<u64> = queue.counted().map(|message| message.sequence).collect();
        let mut messages = Vec::new();
        for message in &mut queue.messages {
            if message.partition != partition || !counted.contains(&message.sequence) {
                continue;
            }
            let open = queue.groups.iter().filter(|group| !message.done.contains(&group.uid));
            let attempts = |uid: u64| {
                let returned = message.returned.iter().find(|returned| returned.0 == uid).map(|returned| returned.1);
                let lease = message.leases.iter().find(|lease| lease.0 == uid).map(|lease| lease.1);
                returned.or(lease).unwrap_or(0)
            };
            messages.push(ModelMessage {
                age_ms: (now_ms - message.pushed_ms) as u64,
                payload: message.payload.clone(),
                reply_to: message.reply_to.clone(),
                pending: open.map(|group| (group.name, attempts(group.uid))).collect(),
            });
            message.done.clone_from(&all_groups);
            message.returned.clear();
            message.leases.clear();
        }
        let gone = |message: &Message| message.partition == partition && (message.pins == 0 || all_groups.is_empty());
        queue.messages.retain(|message| !gone(message));
        let snapshot = (!messages.is_empty()).then_some(ModelSnapshot { key, partition, messages, groups });
        (snapshot, pops)
    }

    fn put_in(
        &mut self,
        snapshot: &ModelSnapshot,
        limits: PutInLimits,
        exists: &dyn Fn((usize, usize)) -> bool,
    ) -> Result<(), PutInError> {
        let ModelSnapshot { key, partition, ref messages, ref groups } = *snapshot;
        let with_headroom = |bound: u64| bound + bound / 4;
        let found = self.find(key);
        let bytes: u64 = messages.iter().map(|message| message.payload.len() as u64).sum();
        let count = messages.len() as u64;
        let partitions = found.map_or(Vec::new(), |queue| self.partitions(queue));
        let is_new = !partitions.contains(&partition);
        if is_new && partitions.len() as u64 >= with_headroom(self.config.max_partitions_per_queue.into()) {
            return Err(PutInError::PartitionLimit);
        }
        let known = found.map_or(Vec::new(), |at| self.queues[at].groups.iter().map(|group| group.name).collect());
        let new_groups: Vec<usize> = groups.iter().copied().filter(|name| !known.contains(name)).collect();
        let groups_max = with_headroom(self.config.max_groups_per_queue.into());
        if !new_groups.is_empty() && (known.len() + new_groups.len()) as u64 > groups_max {
            return Err(PutInError::GroupLimit);
        }
        let names: u64 = messages.iter().map(|message| reply_to_bytes(message.reply_to.as_deref())).sum();
        let needed = bytes
            + names
            + count * MESSAGE_BYTES
            + new_groups.len() as u64 * GROUP_BYTES
            + u64::from(found.is_none()) * QUEUE_BYTES
            + u64::from(is_new) * PARTITION_BYTES;
        let own = (self.memory_limit, self.queue_limit);
        (self.memory_limit, self.queue_limit) = (limits.memory_bytes, limits.queues);
        let has_queue = self.make_room(0, u64::from(found.is_none()), key, exists);
        let has_memory = has_queue && self.make_room(needed, 0, key, exists);
        (self.memory_limit, self.queue_limit) = own;
        if !has_memory {
            return Err(if has_queue { PutInError::NodeMemory } else { PutInError::QueueLimit });
        }

        let at = self.find(key).unwrap_or_else(|| self.create(key));
        for name in new_groups {
            self.create_group(at, name);
        }
        let in_front = self.queues[at].messages.iter().any(|message| message.partition == partition);
        let first = self.sequences(count, in_front);
        let now_ms = self.now_ms as i64;
        let queue = &mut self.queues[at];
        let uid = |name: usize| queue.groups.iter().find(|group| group.name == name).expect("it was created").uid;
        let adopted: Vec<Message> = (0..count)
            .map(|nth| first.wrapping_add(nth))
            .zip(messages)
            .map(|(sequence, message)| Message {
                sequence,
                partition,
                pushed_ms: now_ms - message.age_ms as i64,
                payload: message.payload.clone(),
                reply_to: message.reply_to.clone(),
                done: groups.iter().filter(|name| !message.pending.contains_key(name)).map(|&name| uid(name)).collect(),
                returned: message.pending.iter().map(|(&name, &attempts)| (uid(name), attempts)).collect(),
                leases: Vec::new(),
                pins: 0,
            })
            .collect();
        let place = if in_front { 0 } else { queue.messages.len() };
        queue.messages.splice(place..place, adopted);
        self.drop_expired(at, Some(partition));
        Ok(())
    }
}

impl World {
    /// Takes a partition out of the engine and the model.
    pub fn take_out(&mut self, key: (usize, usize), partition: usize) -> Option<(PartitionSnapshot, ModelSnapshot)> {
        let mut outcome = Outcome::default();
        let now_ms = self.model.now_ms;
        let (tenant, queue) = (TENANTS[key.0], QUEUES[key.1]);
        let taken = self.engine.take_out(now_ms, tenant, queue, NAMES[partition], &mut outcome);
        assert!(outcome.popped.is_empty(), "taking out answers no pop");
        let (mut snapshot, pops) = self.model.take_out(key, partition);
        let read = taken.parcel.as_ref().map(ModelSnapshot::read);
        if let (Some(snapshot), Some(read)) = (&mut snapshot, &read) {
            snapshot.sort_groups_as(read);
        }
        assert_eq!(read, snapshot);
        assert_eq!(taken.pops.len(), pops.len());
        for (unparked, pop) in taken.pops.iter().zip(pops) {
            self.parks.retain(|known| known.1 != pop.id);
            assert_eq!((unparked.waiter.0, unparked.batch as usize), (pop.id, pop.batch));
            assert_eq!((unparked.auto_ack, unparked.wait_ms), (pop.auto_ack, pop.deadline_ms - now_ms));
            let at = self.model.find(key).expect("a queue with a parked pop exists");
            let group = self.model.queues[at].groups.iter().find(|group| group.uid == pop.group);
            let group = GROUPS[group.expect("a group with a parked pop exists").name];
            assert_eq!(unparked.group, group.unwrap_or(QUEUE_MODE));
        }
        self.finish(None, outcome);
        self.compare();
        let rows = self.partitions();
        assert!(!rows.iter().any(|row| (row.0, row.1) == (key, partition)), "nothing is left to move");
        taken.parcel.zip(snapshot)
    }

    /// Puts a partition into the engine and the model.
    pub fn put_in(
        &mut self,
        parcel: &PartitionSnapshot,
        snapshot: &ModelSnapshot,
        limits: PutInLimits,
    ) -> Result<(), PutInError> {
        let mut outcome = Outcome::default();
        let before = self.engine.stats();
        let answer = self.engine.put_in(self.model.now_ms, &mut parcel.clone(), limits, &mut outcome);
        let engine = &self.engine;
        assert_eq!(answer, self.model.put_in(snapshot, limits, &|key| exists(engine, key)));
        let grown = self.engine.memory_bytes().saturating_sub(before.memory_bytes);
        let leases = self.engine.stats().leases.saturating_sub(before.leases);
        assert!(grown <= parcel.memory_bytes() + leases * queen_ephemeral::LEASE_BYTES, "it needs more than it says");
        self.finish(answer.is_ok().then_some(snapshot.key), outcome);
        self.compare();
        answer
    }

    /// The partitions that hold messages or parked pops, listed in pieces of random size: key, partition, depth, parked
    /// pops.
    pub fn partitions(&mut self) -> Vec<((usize, usize), usize, u64, u32)> {
        let mut rows = Vec::new();
        let mut from = ScanPosition::default();
        loop {
            let piece = 1 + self.random.below(5) as u32;
            let next = self.engine.scan_partitions(from, piece, &mut |row| {
                let tenant = TENANTS.iter().position(|&known| known == row.tenant).expect("a known tenant");
                let queue = QUEUES.iter().position(|&known| known == row.queue).expect("a known queue");
                let partition = NAMES.iter().position(|&known| known == row.partition).expect("a known partition");
                rows.push(((tenant, queue), partition, row.depth, row.parked));
            });
            let Some(next) = next else { break };
            from = next;
        }
        rows.sort_unstable();
        let mut expected = Vec::new();
        for (at, queue) in self.model.queues.iter().enumerate() {
            for partition in self.model.partitions(at) {
                let depth = queue.counted().filter(|message| message.partition == partition).count() as u64;
                let here = |waiter: &&Waiter| waiter.key == queue.key && waiter.partition == Some(partition);
                let parked = self.model.waiters.iter().filter(here).count() as u32;
                if depth > 0 || parked > 0 {
                    expected.push((queue.key, partition, depth, parked));
                }
            }
        }
        expected.sort_unstable();
        assert_eq!(rows, expected);
        rows
    }
}
