//! News for and from the other brokers on the same store.
//!
//! Both are only hints. What gets lost is found by the regular [`refresh`](super::refresh).

use std::{collections::HashSet, hash::Hash, sync::Arc};

use queen_ids::TenantId;
use queen_model::request::{Answer, Popped};

use crate::{
    Log,
    ops::{kind::Kind, waitlists::Awaited},
    rows::table::{PartitionSlot, QueueSlot},
};

/// Something that the other brokers on the store may need to know.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum News {
    /// A partition has messages that can be popped: it was appended to, or its lease has ended.
    Available {
        /// The tenant.
        tenant: TenantId,
        /// The queue.
        queue: Arc<str>,
        /// The partition.
        partition: Arc<str>,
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

    /// Announces to other brokers that a partition has messages to pop.
    pub(crate) fn tell_available(&mut self, partition: PartitionSlot) {
        if !self.config.tells {
            return;
        }
        let partition = &self.cache[partition];
        let queue = &self.cache[partition.queue].row;
        self.reports.add_news(News::Available {
            tenant: queue.tenant,
            queue: Arc::clone(&queue.name),
            partition: Arc::clone(&partition.name),
        });
    }

    pub(crate) fn tell(&mut self, news: News) {
        if self.config.tells {
            self.reports.add_news(news);
        }
    }
}
