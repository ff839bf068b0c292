//! News for and from the other brokers on the same store.
//!
//! Both are only hints. What gets lost is found by the regular [`refresh`](super::refresh).

use std::{collections::HashSet, hash::Hash, sync::Arc};

use queen_ids::TenantId;

use crate::{Core, Feature, PartitionSlot, QueueSlot, ops::Awaited, rows::ReadFor};

/// One hint has the cursors of at most this many groups read. For more, it starts a refresh.
const GROUPS_MAX: usize = 8;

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

impl<F: Feature> Core<F> {
    pub(crate) fn partition_named(&self, name: &PartitionName) -> Option<PartitionSlot> {
        self.cache.partition(self.cache.queue(name.tenant, &name.queue)?, &name.name).filter(|_| self.is_store_shared())
    }

    /// Reads a partition for the pops and fetches that wait at its end. Returns `false` if there are none, or too many.
    pub(crate) fn follow_hint(&mut self, slot: PartitionSlot) -> bool {
        let row = &self.cache[slot];
        let groups = self.cache.groups_of(row.queue).into_iter().map(|group| &self.groups[group]);
        let waiting = groups.filter(|group| {
            let mut pops = group.parked.iter().rev().chain(group.pinned.get(&slot).into_iter().flatten());
            pops.any(|&pop| self.ops.get(pop).is_some())
        });
        let (leaving, waiting): (Vec<_>, Vec<_>) =
            waiting.partition(|group| group.leaves(slot, &row.name, self.now_us()));
        let mut readers: Vec<_> = waiting.into_iter().map(|group| ReadFor::Group(&group.name)).collect();
        // A watch covers the whole topic, but consumers may fetch this partition at another broker.
        let is_consumed = self.topics.is_watched(row.queue) && row.fetched_until >= row.stable();
        if is_consumed || self.waitlists.is_awaited(Awaited::Messages(slot)) {
            readers.push(ReadFor::Fetch(row.next));
        }
        if !(1..=GROUPS_MAX).contains(&readers.len()) {
            return readers.is_empty() && !leaving.is_empty();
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
            self.refresh.request(self.config.refresh_intervals_us);
        }
    }

    /// Whether a report about these queues matters to an operation or a group here.
    pub(crate) fn is_relevant(&self, hint: PeerHint, queues: &HashSet<QueueSlot>) -> bool {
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
}
