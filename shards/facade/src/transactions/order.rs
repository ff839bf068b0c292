//! The order of the staged offsets of each partition. One executor keeps it for all transactions of a tenant.
//!
//! Of two offsets for a partition, the one that came later counts, whichever is committed first. So a commit removes the
//! offsets that were staged before it. A call to Queen cannot be taken back, so only one transaction at a time may have
//! sent its offset for a partition.

use std::{collections::BTreeMap, sync::Arc};

use queen_ids::TenantId;
use queen_model::{id::QueueId, kafka::transactions::TransactionalId};

/// A transaction's offset in a partition.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// The transactional id.
    pub(super) id: Arc<str>,
    /// The topic and the index.
    pub(super) partition: (QueueId, u32),
    /// Whether it is in a commit that Queen has taken, or may still take.
    pub(super) is_sent: bool,
}

/// What has become of a transaction's offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Their commit has been stopped, and may be sent again.
    Stopped,
    Committed,
    Dropped,
}

/// The entries for each key of an offset, oldest first.
#[derive(Default)]
pub(super) struct Order(BTreeMap<(TenantId, String), Vec<Entry>>);

impl Order {
    pub(super) fn add(&mut self, id: &TransactionalId, offsets: Vec<(String, (QueueId, u32))>) {
        for (key, partition) in offsets {
            let entries = self.0.entry((id.tenant, key)).or_default();
            entries.retain(|entry| entry.id != id.name);
            entries.push(Entry { id: Arc::clone(&id.name), partition, is_sent: false });
        }
    }

    /// The entries whose keys begin with a prefix, each with its key.
    pub(super) fn with_prefix(&self, tenant: TenantId, prefix: &str) -> Vec<(String, Entry)> {
        let all = self.0.range((tenant, prefix.to_owned())..);
        let found = all.take_while(|((owner, key), _)| *owner == tenant && key.starts_with(prefix));
        found.flat_map(|((_, key), entries)| entries.iter().map(|entry| (key.clone(), entry.clone()))).collect()
    }

    /// Marks those of a transaction's offsets that still count as sent, and returns their keys. The error is another
    /// transactional id, whose commit has to end first.
    pub(super) fn send(&mut self, id: &TransactionalId, keys: Vec<String>) -> Result<Vec<String>, Arc<str>> {
        let is_own = |entry: &Entry| entry.id == id.name;
        let mut counting = Vec::new();
        for key in keys.into_iter().map(|key| (id.tenant, key)) {
            let Some(entries) = self.0.get(&key).filter(|entries| entries.iter().any(is_own)) else { continue };
            if let Some(other) = entries.iter().find(|entry| entry.is_sent && !is_own(entry)) {
                return Err(Arc::clone(&other.id));
            }
            counting.push(key);
        }
        for key in &counting {
            self.0.get_mut(key).into_iter().flatten().for_each(|entry| entry.is_sent = is_own(entry));
        }
        Ok(counting.into_iter().map(|(_, key)| key).collect())
    }

    pub(super) fn settle(&mut self, id: &TransactionalId, keys: Vec<String>, outcome: Outcome) {
        self.change(id.tenant, keys, |entries| {
            let Some(own) = entries.iter().position(|entry| entry.id == id.name) else { return };
            match outcome {
                Outcome::Stopped => entries[own].is_sent = false,
                Outcome::Committed if entries[own].is_sent => drop(entries.drain(..=own)),
                Outcome::Committed | Outcome::Dropped => drop(entries.remove(own)),
            }
        });
    }

    /// Removes the entries of these keys, unless they are sent. Returns the transactional ids of those.
    pub(super) fn overtake(&mut self, tenant: TenantId, keys: Vec<String>) -> Vec<Arc<str>> {
        let mut sent = Vec::new();
        self.change(tenant, keys, |entries| {
            entries.retain(|entry| entry.is_sent);
            sent.extend(entries.iter().map(|entry| Arc::clone(&entry.id)));
        });
        sent.sort_unstable();
        sent.dedup();
        sent
    }

    fn change(&mut self, tenant: TenantId, keys: Vec<String>, mut change: impl FnMut(&mut Vec<Entry>)) {
        for key in keys.into_iter().map(|key| (tenant, key)) {
            let Some(entries) = self.0.get_mut(&key) else { continue };
            change(entries);
            if entries.is_empty() {
                self.0.remove(&key);
            }
        }
    }
}
