//! A broker's copies of what other processes have counted in the last hour.

use std::{cmp::Ordering, collections::BTreeMap, mem};

use queen_coop as coop;
use serde::{Deserialize, Serialize};

use super::{Process, QueueKey};
use crate::{Hour, Tally, Target};

/// The most replicas. Each takes up to about 2 KiB.
pub(super) const REPLICAS_MAX: usize = 50_000;

/// How long the end of a target is remembered. Members that have not heard of it yet may still send its replicas.
const ENDED_RETENTION_US: u64 = 120_000_000;

/// Some or all minutes that a process has counted for a queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Replica {
    /// The queue.
    pub queue: QueueKey,
    /// Who has counted.
    pub process: Process,
    /// The minutes.
    pub hour: Hour,
}

/// The replicas that a broker holds. They may arrive repeatedly and in any order.
#[derive(Debug, Default)]
pub struct Replicas {
    held: BTreeMap<(QueueKey, Process), Held>,
    /// This broker's own targets at the last [`expire`](Self::expire), and since when it has counted for each.
    own_since_us: BTreeMap<(QueueKey, Target), u64>,
    /// When targets were changed, removed or set anew here. Replicas that were read before that are void.
    ended_us: BTreeMap<(QueueKey, Target), u64>,
}

#[derive(Debug)]
struct Held {
    hour: Hour,
    /// On this broker's clock.
    advanced_us: u64,
}

impl Held {
    fn advance_to(&mut self, now_us: u64) {
        self.hour.advance(now_us.saturating_sub(mem::replace(&mut self.advanced_us, now_us)));
    }
}

impl Replicas {
    /// Takes a replica. Returns `false` if there is no room for it.
    pub fn insert(&mut self, Replica { queue, process, hour }: Replica, now_us: u64) -> bool {
        coop::spend(2);
        let key = (queue, process);
        if let Some(held) = self.held.get_mut(&key) {
            held.advance_to(now_us);
            match hour.since_us.cmp(&held.hour.since_us) {
                Ordering::Less => {}
                // A minute's tally only grows.
                Ordering::Equal => held.hour.merge(&hour, Tally::max),
                Ordering::Greater => held.hour = hour,
            }
        } else if !hour.minutes.is_empty() {
            if self.held.len() >= REPLICAS_MAX {
                return false;
            }
            self.held.insert(key, Held { hour, advanced_us: now_us });
        }
        true
    }

    /// Drops what is older than an hour, and what was counted for a target that has ended at this broker. `own` has all its
    /// queues with a target. One that was never among them may only not be known here yet, and keeps its replicas.
    pub fn expire<'a>(&mut self, own: impl Iterator<Item = (QueueKey, &'a Hour)>, now_us: u64) {
        self.note_ended_targets(own, now_us);
        self.held.retain(|(queue, _), held| {
            coop::spend(1);
            held.advance_to(now_us);
            let ended_us = self.ended_us.get(&(queue.clone(), held.hour.target));
            !held.hour.minutes.is_empty() && ended_us.is_none_or(|at_us| at_us + held.hour.staleness_us() <= now_us)
        });
    }

    fn note_ended_targets<'a>(&mut self, own: impl Iterator<Item = (QueueKey, &'a Hour)>, now_us: u64) {
        let mut before = mem::take(&mut self.own_since_us);
        for (queue, hour) in own {
            coop::spend(1);
            let key = (queue, hour.target);
            if before.remove(&key).is_some_and(|since_us| since_us != hour.since_us) {
                self.ended_us.insert(key.clone(), now_us.saturating_sub(hour.age_us()));
            }
            self.own_since_us.insert(key, hour.since_us);
        }
        self.ended_us.extend(before.into_keys().inspect(|_| coop::spend(1)).map(|key| (key, now_us)));
        self.ended_us.retain(|_, at_us| {
            coop::spend(1);
            now_us < *at_us + ENDED_RETENTION_US
        });
    }

    /// Its entries, which is what [`expire`](Self::expire) costs.
    #[must_use]
    pub fn count(&self) -> usize {
        self.held.len() + self.own_since_us.len() + self.ended_us.len()
    }

    /// All of them, to pass on to another broker.
    pub fn all(&self) -> impl Iterator<Item = Replica> {
        self.held.iter().map(|((queue, process), held)| Replica {
            queue: queue.clone(),
            process: *process,
            hour: held.hour.clone(),
        })
    }

    pub(super) fn of(&self, queue: &QueueKey) -> impl Iterator<Item = (Process, &Hour)> {
        let range = (queue.clone(), Process::MIN)..=(queue.clone(), Process::MAX);
        self.held.range(range).map(|((_, process), held)| (*process, &held.hour))
    }
}
