//! News for and from the other brokers on the same store.
//!
//! Both are only hints. What gets lost is found by the regular [`refresh`](super::refresh).

use std::{collections::HashSet, hash::Hash, sync::Arc};

use queen_ids::TenantId;
use queen_model::request::{Answer, Popped};

use crate::{
    Log,
    ops::{kind::Kind, waitlists::Awaited},
    rows::{
        catch_up::ReadFor,
        table::{PartitionSlot, QueueSlot},
    },
    writes::direct::Route,
};

/// One hint has the cursors of at most this many groups read. For more, it starts a refresh.
const GROUPS_MAX: usize = 8;

/// The same if a frame names more partitions than this.
const PARTITIONS_MAX: usize = 16;

/// A partition, as all brokers name it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PartitionName {
    /// The tenant.
    pub tenant: TenantId,
    /// The queue.
    pub queue: Arc<str>,
    /// Its name there.
    pub name: Arc<str>,
}

/// Something that the other brokers on the store may need to know.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum News {
    /// A partition has messages that can be popped: it was appended to, or its lease has ended.
    Available {
        /// The partition.
        partition: PartitionName,
        /// The offset after its last message.
        end: u64,
    },
    /// This broker's writes to a partition keep losing to those of others.
    TurnWanted {
        /// The partition.
        partition: PartitionName,
        /// The group that it claims for; `None` if it appends.
        group: Option<Arc<str>>,
    },
    /// A queue's options have changed, an operator has changed a group on it, or messages were removed.
    Configured {
        /// The tenant.
        tenant: TenantId,
        /// The queue.
        queue: Arc<str>,
    },
    /// A queue was deleted.
    Deleted {
        /// The tenant.
        tenant: TenantId,
        /// The queue.
        queue: Arc<str>,
    },
}

/// What another broker has reported about a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerHint {
    /// It has messages that can be popped. Only matters if an operation waits for them.
    Available,
    /// It may have messages that no broker has checked yet, so the cached rows are read again.
    Dirty,
    /// Its options, a group on it or the starts of its logs have changed, or it was deleted.
    Changed,
}

impl<T: Copy> Log<T> {
    /// Processes a report of another broker about queues. Each is named by tenant and name, or by name alone, which
    /// means the queues of all tenants that have this name. Reads the changes from the store if they matter here.
    ///
    /// However many queues are named, the cache is only searched once.
    pub fn on_peer_hint(
        &mut self,
        hint: PeerHint,
        named: impl IntoIterator<Item = (Option<TenantId>, Arc<str>)>,
        mono_us: u64,
    ) {
        self.mono_us = mono_us;
        let mut any_tenant = HashSet::new();
        let mut queues = HashSet::new();
        for (tenant, name) in named {
            match tenant {
                Some(tenant) => queues.extend(self.cache.queue(tenant, &name)),
                None => drop(any_tenant.insert(name)),
            }
        }
        if !any_tenant.is_empty() {
            let named = self.cache.queues().filter(|(_, of)| any_tenant.contains(&of.row.name));
            queues.extend(named.map(|(key, _)| key));
        }
        for &queue in &queues {
            self.reports.add_changed(self.cache[queue].row.id);
        }
        // Operations that wait for a queue that does not exist yet may be meant, whatever the name.
        if self.is_relevant(hint, &queues) || hint == PeerHint::Available && self.waitlists.any_awaits_creation() {
            self.look_again(mono_us);
        }
    }

    /// Processes other brokers' [`News::Available`]. A partition that operations wait for is read at once.
    pub fn on_available(&mut self, ends: Vec<(PartitionName, u64)>, mono_us: u64) {
        self.mono_us = mono_us;
        let (are_few, mut unread) = (ends.len() <= PARTITIONS_MAX, Vec::new());
        for (name, end) in ends {
            let slot = self.partition_named(&name);
            if let Some(slot) = slot {
                self.reports.add_changed(self.cache.queue_of(slot).row.id);
                let row = &mut self.cache[slot];
                row.sharing.note_hint(end, self.jobs.last());
                if end > row.next {
                    row.sharing.note_foreign_append();
                }
            }
            if !slot.is_some_and(|slot| are_few && self.follow_hint(slot)) {
                unread.push((Some(name.tenant), name.queue));
            }
        }
        if !unread.is_empty() {
            self.on_peer_hint(PeerHint::Available, unread, mono_us);
        }
    }

    /// Processes another broker's [`News::TurnWanted`].
    pub fn on_turn_wanted(&mut self, name: &PartitionName, group: Option<&str>, mono_us: u64) {
        let Some(slot) = self.partition_named(name) else { return };
        match group.map(|group| self.cache.queue_of(slot).groups.get(group)) {
            None => self.turns.give((slot, None), self.route_of(slot), mono_us),
            Some(Some(&group)) => self.turns.give((slot, Some(group)), Route::Plain, mono_us),
            Some(None) => {}
        }
    }

    fn partition_named(&self, name: &PartitionName) -> Option<PartitionSlot> {
        self.cache.partition(self.cache.queue(name.tenant, &name.queue)?, &name.name).filter(|_| self.is_store_shared())
    }

    /// Reads a partition for the pops and fetches that wait at its end. Returns `false` if there are none, or too many.
    fn follow_hint(&mut self, slot: PartitionSlot) -> bool {
        let row = &self.cache[slot];
        let groups = self.cache.groups_of(row.queue).into_iter().map(|group| &self.groups[group]);
        let waiting = groups.filter(|group| {
            let mut pops = group.parked.iter().rev().chain(group.pinned.get(&slot).into_iter().flatten());
            pops.any(|&pop| self.ops.get(pop).is_some())
        });
        let mut readers: Vec<_> = waiting.map(|group| ReadFor::Group(&group.name)).collect();
        // A watch covers the whole topic, but consumers may fetch this partition at another broker.
        let is_consumed = self.topics.is_watched(row.queue) && row.fetched_until >= row.stable();
        if is_consumed || self.waitlists.is_awaited(Awaited::Messages(slot)) {
            readers.push(ReadFor::Fetch(row.next));
        }
        if !(1..=GROUPS_MAX).contains(&readers.len()) {
            return false;
        }
        // The end of the append, or of the read in flight, comes back here.
        let awaits_append = row.inflight.any() && row.is_behind_hint();
        if !awaits_append && !self.jobs.is_running(row.sharing.followed_by()) {
            let last_job = self.jobs.last();
            self.read(self.catch_up(row.id, &readers));
            if self.jobs.last() > last_job {
                self.cache[slot].sharing.note_followed(self.jobs.last());
            }
        }
        true
    }

    /// Follows a hint that has come while the partition was being read or written.
    pub(crate) fn follow_hint_again(&mut self, slot: PartitionSlot) {
        let row = &self.cache[slot];
        let queue = row.queue;
        if row.sharing.has_unfollowed_hint()
            && !self.follow_hint(slot)
            && self.cache[slot].is_behind_hint()
            && self.is_relevant(PeerHint::Available, &HashSet::from([queue]))
        {
            self.look_again(self.mono_us);
        }
    }

    /// Asks the store for other brokers' changes as soon as possible.
    pub fn look_again(&mut self, mono_us: u64) {
        self.mono_us = mono_us;
        self.refresh.request(self.config.refresh_intervals_us);
    }

    /// Whether a report about these queues matters to an operation or a group here.
    fn is_relevant(&self, hint: PeerHint, queues: &HashSet<QueueSlot>) -> bool {
        let groups = || queues.iter().flat_map(|&queue| self.cache.groups_of(queue)).map(|group| &self.groups[group]);
        match hint {
            PeerHint::Changed => !queues.is_empty(),
            PeerHint::Dirty => groups().next().is_some(),
            PeerHint::Available => {
                let fetched = |awaited| match awaited {
                    Awaited::Messages(partition) => queues.contains(&self.cache[partition].queue),
                    Awaited::NewPartition(queue) => queues.contains(&queue),
                };
                groups().any(|group| !group.parked.is_empty() || !group.pinned.is_empty())
                    || self.waitlists.awaited_by_fetches().any(fetched)
                    || self.topics.watched().any(|queue| queues.contains(&queue))
            }
        }
    }

    /// Pauses pops, or resumes them. While they are paused, every pop is answered without messages at once, also those
    /// that are waiting.
    pub fn pause_pops(&mut self, paused: bool, mono_us: u64) {
        self.mono_us = mono_us;
        self.waitlists.pause_pops(paused);
        if !paused {
            return;
        }
        let free = self.ops.iter().filter(|(_, op)| matches!(op.kind, Kind::Pop(_)) && !op.committing);
        for key in free.map(|(key, _)| key).collect::<Vec<_>>() {
            let Kind::Pop(pop) = &self.ops[key].kind else { unreachable!("just seen") };
            let nothing = Popped { paused: true, ..pop.empty() };
            self.finish(key, Answer::Popped(nothing));
        }
    }
}
