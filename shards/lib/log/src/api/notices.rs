//! What the caller hears of the store and of other brokers, and tells the log.

use std::{collections::HashSet, sync::Arc};

use queen_ids::TenantId;
use queen_model::kafka::epochs::Restart;

use super::Log;
use crate::{
    peers::{PartitionName, PeerHint},
    writes::Route,
};

/// A frame that names more partitions than this starts a refresh, instead of a read for each.
const PARTITIONS_MAX: usize = 16;

impl<T: Copy> Log<T> {
    /// Tells the log that the store's clock was set back by at most this much. It may be set forward again before any
    /// outcome shows that, and what other brokers have written meanwhile would look old.
    pub fn store_clock_was_set_back(&mut self, back_us: i64) {
        self.core.refresh.rewind(back_us);
    }

    /// Tells the log that the store is available again. It then retries the pops that wait for that, acks and timers.
    pub fn store_is_back(&mut self, mono_us: u64) {
        self.core.mono_us = mono_us;
        self.features.timers.look_by(mono_us);
        self.core.retry_late_acks();
        // A change of a queue that has failed may have been stored all the same.
        self.core.listings.forget_all();
        for key in self.core.waitlists.take_awaiting_store() {
            self.core.ops.make_ready(key);
        }
    }

    /// Tells the log that a standby has taken over. Every partition is read again before it is used, so that no cursor
    /// moves past messages that are only in the cache. So is every cursor, which may be further back there.
    /// Topics that are watched are read at once, so that their consumers hear of a loss.
    pub fn store_was_replaced(&mut self) {
        self.core.cache.mark_all_stale();
        self.core.listings.forget_all();
        self.features.kafka_transactions.forget_all(&mut self.core);
        self.core.topics.forget_all(&mut self.core.ops);
        for group in self.core.groups.iter().map(|(group, _)| group).collect::<Vec<_>>() {
            self.core.forget_cursors(group);
        }
    }

    /// Tells the log of the store's last restart, before it gets any outcome from after that. The store itself must not
    /// write what it was sent before.
    pub fn store_has_restarted(&mut self, restart: Restart) {
        let Some(caching) = self.core.note_restart(restart) else { return };
        // These writes may follow lost messages, or take their offsets in the old epoch.
        self.core.give_back_unsent();
        self.features.transactions.give_back_unsent(&mut self.core);
        self.core.forget_cached_writes(&caching);
        self.store_was_replaced();
    }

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
        self.core.mono_us = mono_us;
        let mut any_tenant = HashSet::new();
        let mut queues = HashSet::new();
        for (tenant, name) in named {
            match tenant {
                Some(tenant) => queues.extend(self.core.cache.queue(tenant, &name)),
                None => drop(any_tenant.insert(name)),
            }
        }
        if !any_tenant.is_empty() {
            let named = self.core.cache.queues().filter(|(_, of)| any_tenant.contains(&of.row.name));
            queues.extend(named.map(|(key, _)| key));
        }
        for &queue in &queues {
            self.core.reports.add_changed(self.core.cache[queue].row.id);
        }
        // Operations that wait for a queue that does not exist yet may be meant, whatever the name.
        if self.core.is_relevant(hint, &queues)
            || hint == PeerHint::Available && self.core.waitlists.any_awaits_creation()
        {
            self.look_again(mono_us);
        }
    }

    /// Processes other brokers' [`News::Available`](crate::News::Available). A partition that operations wait for is read at once.
    pub fn on_available(&mut self, ends: Vec<(PartitionName, u64)>, mono_us: u64) {
        self.core.mono_us = mono_us;
        let (are_few, mut unread) = (ends.len() <= PARTITIONS_MAX, Vec::new());
        for (name, end) in ends {
            let slot = self.core.partition_named(&name);
            if let Some(slot) = slot {
                self.core.reports.add_changed(self.core.cache.queue_of(slot).row.id);
                let row = &mut self.core.cache[slot];
                row.sharing.note_hint(end, self.core.jobs.last());
                if end > row.next {
                    row.sharing.note_foreign_append();
                }
            }
            if !slot.is_some_and(|slot| are_few && self.core.follow_hint(slot)) {
                unread.push((Some(name.tenant), name.queue));
            }
        }
        if !unread.is_empty() {
            self.on_peer_hint(PeerHint::Available, unread, mono_us);
        }
    }

    /// Processes another broker's [`News::TurnWanted`](crate::News::TurnWanted).
    pub fn on_turn_wanted(&mut self, name: &PartitionName, group: Option<&str>, mono_us: u64) {
        let Some(slot) = self.core.partition_named(name) else { return };
        match group.map(|group| self.core.cache.queue_of(slot).groups.get(group)) {
            None => self.core.turns.give((slot, None), self.core.route_of(slot), mono_us),
            Some(Some(&group)) => self.core.turns.give((slot, Some(group)), Route::Plain, mono_us),
            Some(None) => {}
        }
    }

    /// Asks the store for other brokers' changes as soon as possible.
    pub fn look_again(&mut self, mono_us: u64) {
        self.core.mono_us = mono_us;
        self.core.refresh.request(self.core.config.refresh_intervals_us);
    }
}
