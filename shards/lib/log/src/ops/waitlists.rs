//! The pops and fetches that wait for messages and that no [group](crate::groups::group) lists.

use std::mem;

use super::{OpKey, Operations};
use crate::{
    PartitionSlot, QueueSlot,
    meter::HashMap,
    pops::{StoredFirstPops, Turns},
    rows::shrink,
};

/// How long after a failure of the store a waiting pop is retried, even if nothing reported that the store is back: it
/// may have been available all along.
const STORE_RETRY_US: u64 = 1_000_000;

/// What a fetch waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Awaited {
    /// Messages in a partition.
    Messages(PartitionSlot),
    /// A new partition of a queue, or the queue's deletion.
    NewPartition(QueueSlot),
}

/// Lists of waiting pops and fetches. Those of pops may have keys of operations that have ended.
#[derive(Debug, Default)]
pub(crate) struct Waitlists {
    /// Pops that wait for a queue or a partition that does not exist yet, and discoveries.
    for_creation: Vec<OpKey>,
    /// Pops that failed because the store is unavailable. They are retried when it is back, or at `store_retry_due_us`
    /// at the latest.
    for_store: Vec<OpKey>,
    store_retry_due_us: u64,
    fetches: HashMap<Awaited, Vec<OpKey>>,
    /// Whether pops are answered without messages, instead of waiting.
    are_pops_paused: bool,
    turns: Turns,
    first_pops: StoredFirstPops,
}

impl Waitlists {
    /// Whose turn it is among the queues of namespaces and tasks.
    pub(crate) fn turns(&mut self) -> &mut Turns {
        &mut self.turns
    }

    pub(crate) fn first_pops(&mut self) -> &mut StoredFirstPops {
        &mut self.first_pops
    }

    pub(crate) fn pause_pops(&mut self, paused: bool) {
        self.are_pops_paused = paused;
    }

    pub(crate) fn are_pops_paused(&self) -> bool {
        self.are_pops_paused
    }

    pub(crate) fn await_creation(&mut self, pop: OpKey) {
        if !self.for_creation.contains(&pop) {
            self.for_creation.push(pop);
        }
    }

    pub(crate) fn any_awaits_creation(&self) -> bool {
        !self.for_creation.is_empty()
    }

    /// Wakes those that wait for a queue or a partition, because one was created.
    pub(crate) fn wake_awaiting_creation<F>(&mut self, ops: &mut Operations<F>) {
        mem::take(&mut self.for_creation).into_iter().for_each(|key| ops.make_ready(key));
    }

    pub(crate) fn await_store(&mut self, pop: OpKey, mono_us: u64) {
        if self.for_store.is_empty() {
            self.store_retry_due_us = mono_us + STORE_RETRY_US;
        }
        self.for_store.push(pop);
    }

    /// When the pops that wait for the store are retried, if there are any.
    pub(crate) fn store_retry_due_us(&self) -> Option<u64> {
        (!self.for_store.is_empty()).then_some(self.store_retry_due_us)
    }

    pub(crate) fn take_awaiting_store(&mut self) -> Vec<OpKey> {
        mem::take(&mut self.for_store)
    }

    pub(crate) fn add_fetch(&mut self, fetch: OpKey, awaited: Awaited) {
        let waiting = self.fetches.entry(awaited).or_default();
        if !waiting.contains(&fetch) {
            waiting.push(fetch);
        }
    }

    /// Removes a fetch from the lists that it was added to.
    pub(crate) fn remove_fetch(&mut self, fetch: OpKey, awaited: &[Awaited]) {
        for awaited in awaited {
            let Some(waiting) = self.fetches.get_mut(awaited) else { continue };
            waiting.retain(|key| *key != fetch);
            if waiting.is_empty() {
                self.fetches.remove(awaited);
            }
        }
        shrink::map(&mut self.fetches);
    }

    pub(crate) fn is_awaited(&self, awaited: Awaited) -> bool {
        self.fetches.contains_key(&awaited)
    }

    /// What fetches wait for.
    pub(crate) fn awaited_by_fetches(&self) -> impl Iterator<Item = Awaited> {
        self.fetches.keys().copied()
    }

    pub(crate) fn take_fetches(&mut self, awaited: Awaited) -> Vec<OpKey> {
        self.fetches.remove(&awaited).unwrap_or_default()
    }

    /// Wakes the fetches that wait for something, which has happened.
    pub(crate) fn wake_fetches<F>(&mut self, awaited: Awaited, ops: &mut Operations<F>) {
        for key in self.take_fetches(awaited) {
            if ops.get(key).is_some_and(|op| op.parked) {
                ops.make_ready(key);
            }
        }
    }
}

#[cfg(feature = "invariants")]
impl Waitlists {
    /// The fetches in its lists, as often as they are there.
    pub(crate) fn fetches(&self) -> impl Iterator<Item = OpKey> {
        self.fetches.values().flatten().copied()
    }

    pub(crate) fn contains(&self, key: OpKey) -> bool {
        [&self.for_creation, &self.for_store].into_iter().chain(self.fetches.values()).any(|list| list.contains(&key))
    }
}
