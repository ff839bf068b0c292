//! Which topics are queues.
//!
//! Most topics are not, and a publication must not cost a query of the database. So both positive and negative results
//! are cached.

use std::{cell::RefCell, collections::HashMap, rc::Rc, sync::Arc};

use queen_contracts::queries::reads::ListChanged;
use queen_ids::{QueueKey, TenantId};
use queen_model::read::{ChangedEntry, ChangedPartitions};
use queen_rembus::router::NO_TENANT;

use crate::shard::{
    Shard,
    protocol::{Answer, Ask, DepthAsk},
};

/// A queue's tenant and name.
pub(super) type QueueName = (TenantId, Arc<str>);

pub(crate) struct Catalog {
    shard: Rc<Shard>,
    topics: RefCell<HashMap<TenantId, HashMap<Arc<str>, Entry>>>,
    /// How many publications wait until their topic is looked up or their queue has them.
    waiting: RefCell<HashMap<QueueName, usize>>,
}

/// Which kind of queue has a topic's name, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Topic,
    EphemeralQueue,
    /// If both kinds of queues have the name, this one is meant.
    DurableQueue,
}

#[derive(Clone, Copy)]
struct Entry {
    kind: Kind,
    /// When that was found out.
    checked_ms: u64,
}

/// After this time the answer for a topic that is in use is looked up again.
const FRESH_MS: u64 = 1000;

/// After this time it is forgotten.
const KEPT_MS: u64 = 60_000;

/// The most topics of a tenant that are remembered.
const TOPICS_MAX: usize = 100_000;

/// Topics that are looked up together.
const TOPICS_AT_ONCE: usize = 1000;

impl Catalog {
    pub(super) fn new(shard: Rc<Shard>) -> Self {
        Self { shard, topics: RefCell::default(), waiting: RefCell::default() }
    }

    /// The tenant whose queues are topics of a Rembus tenant. Without the tenancy header, only names without a dot have
    /// queues.
    pub(crate) fn tenant(&self, tenant: &str) -> Option<TenantId> {
        match tenant {
            NO_TENANT => Some(TenantId::DEFAULT),
            _ if self.shard.node.config.tenancy_header => TenantId::parse(tenant.as_bytes()),
            _ => None,
        }
    }

    /// Whether a topic is a queue, or may be one. While the database cannot be reached, a topic that is not cached
    /// counts as a plain topic, so that publishing keeps working.
    pub(crate) fn may_be_queue(&self, tenant: &str, topic: &str) -> bool {
        let Some(tenant) = self.tenant(tenant) else { return false };
        if topic.is_empty() || topic.contains('\0') {
            return false;
        }
        if !self.waiting.borrow().is_empty() && self.waiting.borrow().contains_key(&(tenant, topic.into())) {
            // An earlier publication to the topic is waiting, and this one must not overtake it.
            return true;
        }
        let topics = self.topics.borrow();
        let known = topics.get(&tenant);
        match known.and_then(|topics| topics.get(topic)) {
            Some(entry) => entry.kind != Kind::Topic || self.shard.now_ms() >= entry.checked_ms + FRESH_MS,
            None => self.shard.node.is_store_connected(),
        }
    }

    /// Notes that a publication waits, until [`done`](Self::done).
    pub(super) fn wait(&self, tenant: &str, topic: &Arc<str>) {
        if let Some(tenant) = self.tenant(tenant) {
            *self.waiting.borrow_mut().entry((tenant, Arc::clone(topic))).or_default() += 1;
        }
    }

    /// Notes that a publication was delivered or stored.
    pub(super) fn done(&self, name: &QueueName) {
        let mut waiting = self.waiting.borrow_mut();
        if let Some(count) = waiting.get_mut(name) {
            *count -= 1;
            if *count == 0 {
                waiting.remove(name);
            }
        }
    }

    /// What is known about a topic.
    pub(super) fn kind(&self, (tenant, topic): &QueueName) -> Option<Kind> {
        Some(self.topics.borrow().get(tenant)?.get(topic)?.kind)
    }

    /// Whether a topic is a durable queue, as far as is known.
    pub(super) fn is_durable(&self, name: &QueueName) -> bool {
        self.kind(name) == Some(Kind::DurableQueue)
    }

    /// Notes that a topic has a subscriber, so that pushes to an ephemeral queue of that name reach the router.
    pub(crate) fn note_subscribed(&self, tenant: &str, topic: &str) {
        if let Some(tenant) = self.tenant(tenant) {
            self.shard.node.rembus_topics.insert(QueueKey { tenant, queue: topic.to_owned() }, ());
        }
    }

    pub(super) fn note(&self, (tenant, topic): &QueueName, kind: Kind) {
        let now_ms = self.shard.now_ms();
        let mut topics = self.topics.borrow_mut();
        let topics = topics.entry(*tenant).or_default();
        if topics.len() >= TOPICS_MAX && !topics.contains_key(topic) {
            topics.retain(|_, entry| now_ms <= entry.checked_ms + KEPT_MS);
            if topics.len() >= TOPICS_MAX {
                topics.clear();
            }
        }
        topics.insert(Arc::clone(topic), Entry { kind, checked_ms: now_ms });
    }

    /// Has the next [`look_up`](Self::look_up) ask for a topic again.
    pub(super) fn doubt(&self, (tenant, topic): &QueueName) {
        if let Some(entry) = self.topics.borrow_mut().get_mut(tenant).and_then(|topics| topics.get_mut(topic)) {
            entry.checked_ms = entry.checked_ms.saturating_sub(FRESH_MS);
        }
    }

    /// Looks up the topics whose entries are missing or stale. Returns those that have become durable queues since
    /// their last lookup. If a lookup fails, the entry stays as it was.
    pub(super) async fn look_up(&self, names: impl IntoIterator<Item = QueueName>) -> Vec<QueueName> {
        let mut asked: HashMap<TenantId, Vec<Arc<str>>> = HashMap::new();
        let now_ms = self.shard.now_ms();
        for (tenant, topic) in names {
            let topics = self.topics.borrow();
            let entry = topics.get(&tenant).and_then(|topics| topics.get(&topic));
            if entry.is_none_or(|entry| now_ms >= entry.checked_ms + FRESH_MS) {
                asked.entry(tenant).or_default().push(topic);
            }
        }
        let mut new = Vec::new();
        for (tenant, mut topics) in asked {
            topics.sort_unstable();
            topics.dedup();
            for topics in topics.chunks(TOPICS_AT_ONCE) {
                // This only asks whether the queues exist.
                let entry = |queue| ChangedEntry { queue, since_us: Some(i64::MAX), after: 0, limit: 1 };
                let entries = topics.iter().cloned().map(entry).collect();
                let Ok(ChangedPartitions { entries, .. }) =
                    self.shard.store.query(ListChanged { tenant, entries }).await
                else {
                    continue;
                };
                let ephemeral = self.are_ephemeral(tenant, topics).await;
                for ((topic, found), is_ephemeral) in topics.iter().zip(entries).zip(ephemeral) {
                    let name = (tenant, Arc::clone(topic));
                    let before = self.kind(&name);
                    let kind = match (found, is_ephemeral) {
                        (Some(_), _) => Kind::DurableQueue,
                        (None, true) => Kind::EphemeralQueue,
                        (None, false) => Kind::Topic,
                    };
                    self.note(&name, kind);
                    if kind == Kind::DurableQueue && before.is_some_and(|before| before != kind) {
                        new.push(name);
                    }
                }
            }
        }
        new
    }

    /// Which topics are ephemeral queues on this node.
    async fn are_ephemeral(&self, tenant: TenantId, topics: &[Arc<str>]) -> Vec<bool> {
        let ask = |topic: &Arc<str>| {
            let key = QueueKey { tenant, queue: topic.to_string() };
            let owner = self.shard.home(tenant, topic);
            self.shard.ask(owner, Ask::Depth(Box::new(DepthAsk { key, group: None })))
        };
        let asked: Vec<_> = topics.iter().map(ask).collect();
        let mut are = Vec::with_capacity(asked.len());
        for asked in asked {
            are.push(match asked {
                Ok(asked) => matches!(asked.await.answer, Answer::Depth(share) if share.is_some()),
                Err(_) => false,
            });
        }
        are
    }
}
