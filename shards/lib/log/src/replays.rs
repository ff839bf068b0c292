//! Tells a replay from a first delivery after a seek, in queues with a target. The seek has overwritten the cursors that knew.
//!
//! The broker that makes a seek gets its [jumps](queen_model::jumps). After any other change of a group, all older messages are
//! taken for a replay, except those that were overdue at the last look before it.

use std::{mem, sync::Arc};

use queen_model::{
    groups::ChangedGroup,
    id::{PartitionId, QueueId},
    jumps::Jump,
};

use crate::meter::HashMap;

/// With this many groups and partitions, all are forgotten.
const ENTRIES_MAX: usize = 100_000;

/// A group's overdue messages in a partition.
#[derive(Clone, Debug)]
pub struct Overdue {
    /// The partition.
    pub partition: PartitionId,
    /// The first offset that it has not been delivered.
    pub from: u64,
    /// The store's time when that was read.
    pub read_us: i64,
}

/// What the groups replay that were changed.
#[derive(Debug, Default)]
pub struct Replays {
    groups: HashMap<(QueueId, Arc<str>), Replay>,
    entries: usize,
    overdue: HashMap<(QueueId, Arc<str>), Vec<Overdue>>,
}

#[derive(Debug, Default)]
struct Replay {
    changed_us: i64,
    /// The offsets at which first deliveries go on.
    ends: HashMap<PartitionId, u64>,
    /// In other partitions, they go on at this timestamp: that of the last change without jumps. Then the one before.
    since_us: i64,
    earlier_since_us: i64,
}

impl Replays {
    /// Takes what a look at all queues with a target has found, by queue and group.
    pub fn set_overdue(&mut self, found: impl Iterator<Item = ((QueueId, Arc<str>), Vec<Overdue>)>) {
        for (key, before) in mem::replace(&mut self.overdue, found.collect()) {
            let Some(now) = self.overdue.get_mut(&key) else { continue };
            let mut before: HashMap<_, _> = before.into_iter().map(|it| (it.partition, it)).collect();
            for now in now {
                // The look may have come after a seek that is not reported yet.
                if let Some(before) = before.remove(&now.partition).filter(|before| before.from >= now.from) {
                    *now = before;
                }
            }
        }
    }

    /// The offset and the timestamp from which on a group's deliveries are first ones, if it is known to have been changed.
    pub(crate) fn end(&self, queue: QueueId, group: &Arc<str>, partition: PartitionId) -> Option<(u64, i64)> {
        if self.groups.is_empty() {
            return None;
        }
        let replay = self.groups.get(&(queue, Arc::clone(group)))?;
        Some(replay.ends.get(&partition).map_or((0, replay.since_us), |&end| (end, 0)))
    }

    /// Notes a seek by this broker.
    pub(crate) fn note_seek(&mut self, changed: &ChangedGroup, jumps: &[Jump]) {
        self.update(changed, |replay| {
            // A refresh has reported it first.
            if replay.since_us == changed.changed_us {
                replay.since_us = replay.earlier_since_us;
            }
            for jump in jumps {
                let end = replay.ends.entry(jump.partition).or_default();
                *end = jump.from.max(jump.to).max(*end);
            }
        });
    }

    /// Notes any change, unless it is known.
    pub(crate) fn note_change(&mut self, changed: &ChangedGroup, has_target: bool) {
        let key = (changed.queue, Arc::clone(&changed.group));
        let is_wanted = has_target || self.overdue.contains_key(&key);
        if !self.groups.get(&key).map_or(is_wanted, |known| known.changed_us < changed.changed_us) {
            return;
        }
        let overdue = self.overdue.remove(&key).unwrap_or_default();
        self.update(changed, |replay| {
            replay.earlier_since_us = mem::replace(&mut replay.since_us, changed.changed_us);
            let end =
                |it: &Overdue| (it.partition, replay.ends.get(&it.partition).map_or(it.from, |&end| end.max(it.from)));
            replay.ends = overdue.iter().filter(|it| it.read_us < changed.changed_us).map(end).collect();
        });
    }

    fn update(&mut self, changed: &ChangedGroup, change: impl FnOnce(&mut Replay)) {
        if self.groups.len() + self.entries >= ENTRIES_MAX {
            (self.groups, self.entries) = Default::default();
        }
        let replay = self.groups.entry((changed.queue, Arc::clone(&changed.group))).or_default();
        replay.changed_us = changed.changed_us;
        self.entries -= replay.ends.len();
        change(replay);
        self.entries += replay.ends.len();
    }
}
