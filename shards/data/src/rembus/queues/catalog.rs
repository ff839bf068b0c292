//! Which topics are queues.
//!
//! Most topics are not, and a publication must not cost a query of the database. So both positive and negative results
//! are cached, and those in use are refreshed beside the traffic. They do not age while the database owes an answer.
//! A negative one ends as soon as this broker [learns of the queue](crate::shard::plain_topics).

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use hashbrown::{HashMap, HashSet};
use queen_contracts::queries::reads::ListChanged;
use queen_fabric::slice::slice;
use queen_ids::{QueueKey, TenantId};
use queen_model::read::{ChangedEntry, ChangedPartitions};
use queen_rembus::router::NO_TENANT;
use queen_runtime::{self as rt, Notify};

use crate::shard::{
    Shard,
    plain_topics::Doubt,
    protocol::{Answer, Ask, DepthAsk},
};

/// A queue's tenant and name.
pub(super) type QueueName = (TenantId, Arc<str>);

pub(crate) struct Catalog {
    shard: Rc<Shard>,
    topics: RefCell<HashMap<TenantId, HashMap<Arc<str>, Entry>>>,
    /// The topics to look up next.
    wanted: RefCell<HashSet<QueueName>>,
    has_wanted: Notify,
    /// How many queries are under way, since when the database owes an answer, and when a query has last failed.
    queries: Cell<usize>,
    unanswered_since_ms: Cell<Option<u64>>,
    failed_ms: Cell<Option<u64>>,
    /// Whether publications that wait for a lookup may be able to go on.
    has_news: Cell<bool>,
    /// Whether a tenant without queues has been logged.
    has_warned: Cell<bool>,
}

/// Which kind of queue has a topic's name, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Topic,
    EphemeralQueue {
        is_declared: bool,
    },
    /// If both kinds of queues have the name, this one is meant.
    DurableQueue,
    /// The database cannot be asked. The broker's own ephemeral queues [still can](Catalog::settle).
    Unknown,
}

struct Entry {
    kind: Kind,
    /// Until when that counts as true.
    fresh_until_ms: u64,
    /// Whether it is about to be refreshed.
    is_wanted: Cell<bool>,
    doubt: Doubt,
}

/// How long an answer counts as true. If its topic is in use, it is refreshed in the second half of that time.
const FRESH_MS: u64 = 1000;

/// A database that owes an answer for this long has stalled. Answers then last twice as long, which is still within the
/// two seconds that a new queue may take to join its topic.
pub(super) const LOOK_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// The pause after a lookup has failed.
const RETRY_MS: u64 = 100;

/// After this time it is forgotten.
const KEPT_MS: u64 = 60_000;

/// The most topics of a tenant that are remembered.
const TOPICS_MAX: usize = 100_000;

/// Topics that are looked up together.
const TOPICS_AT_ONCE: usize = 1000;

pub(super) const NO_QUEUES: &str =
    "what follows a dot in a name is a tenant, and this one has no queues. Use a name without a dot";

fn can_be_queue(topic: &str) -> bool {
    !topic.is_empty() && !topic.contains('\0')
}

impl Entry {
    fn is_due(&self, now_ms: u64) -> bool {
        now_ms + FRESH_MS / 2 >= self.fresh_until_ms || self.is_doubted()
    }

    fn is_doubted(&self) -> bool {
        self.kind != Kind::DurableQueue && self.doubt.is_raised()
    }
}

impl Catalog {
    pub(super) fn new(shard: Rc<Shard>) -> Self {
        Self {
            shard,
            topics: RefCell::default(),
            wanted: RefCell::default(),
            has_wanted: Notify::default(),
            queries: Cell::new(0),
            unanswered_since_ms: Cell::new(None),
            failed_ms: Cell::new(None),
            has_news: Cell::new(false),
            has_warned: Cell::new(false),
        }
    }

    /// The tenant whose queues are topics of a Rembus tenant. Without the tenancy header, only names without a dot have
    /// queues. The first tenant without queues is logged.
    pub(crate) fn tenant(&self, tenant: &str) -> Option<TenantId> {
        let id = match tenant {
            NO_TENANT => return Some(TenantId::DEFAULT),
            _ if self.shard.node.config.tenancy_header => TenantId::parse(tenant.as_bytes()),
            _ => None,
        };
        if id.is_none() && !self.has_warned.replace(true) {
            tracing::warn!("rembus: publications in the tenant {tenant:?} are never stored: {NO_QUEUES}");
        }
        id
    }

    /// Whether a topic is a queue, or may be one.
    pub(crate) fn may_be_queue(&self, tenant: TenantId, topic: &str) -> bool {
        let topics = self.topics.borrow();
        let Some(entry) = topics.get(&tenant).and_then(|topics| topics.get(topic)) else {
            return can_be_queue(topic);
        };
        let now_ms = self.shard.clock.millis(rt::poll_started());
        if entry.is_due(now_ms) && !entry.is_wanted.replace(true) {
            self.want((tenant, topic.into()));
        }
        entry.kind != Kind::Topic || !self.holds(entry, now_ms)
    }

    fn holds(&self, entry: &Entry, at_ms: u64) -> bool {
        let at_ms = self.unanswered_since_ms.get().map_or(at_ms, |since_ms| since_ms.min(at_ms));
        !entry.is_doubted()
            && (at_ms < entry.fresh_until_ms || at_ms < entry.fresh_until_ms + FRESH_MS && self.has_stalled())
    }

    /// Whether the database has owed an answer for the [`LOOK_UP_TIMEOUT`].
    pub(super) fn has_stalled(&self) -> bool {
        self.unanswered_since_ms
            .get()
            .is_some_and(|since_ms| self.shard.clock.instant(since_ms).elapsed() >= LOOK_UP_TIMEOUT)
    }

    /// What a topic counts as for a publication from this time. `None` if it has to be looked up first.
    pub(super) fn kind_at(&self, (tenant, topic): &QueueName, at_ms: u64) -> Option<Kind> {
        let topics = self.topics.borrow();
        let entry = topics.get(tenant).and_then(|topics| topics.get(topic));
        // A durable queue is checked again before it is pushed to.
        let known = entry.filter(|entry| entry.kind == Kind::DurableQueue || self.holds(entry, at_ms));
        let is_unreachable = || self.failed_ms.get() >= Some(at_ms) || !self.shard.node.is_store_connected();
        known.map(|entry| entry.kind).or_else(|| is_unreachable().then_some(Kind::Unknown))
    }

    /// Replaces [`Kind::Unknown`] by a guess: that no durable queue has the name. So publishing keeps working in an outage.
    pub(super) async fn settle(&self, kind: Kind, tenant: TenantId, topic: &Arc<str>) -> Kind {
        if kind == Kind::Unknown { self.local_kinds(tenant, std::slice::from_ref(topic)).await[0] } else { kind }
    }

    /// Has a topic looked up soon.
    pub(super) fn want(&self, name: QueueName) {
        self.wanted.borrow_mut().insert(name);
        self.has_wanted.notify();
    }

    /// Waits for topics that are [wanted](Self::want).
    pub(super) async fn take_wanted(&self) -> HashSet<QueueName> {
        self.has_wanted.wait().await;
        if self.failed_ms.get().is_some_and(|failed_ms| self.shard.now_ms() < failed_ms + RETRY_MS) {
            rt::sleep(Duration::from_millis(RETRY_MS)).await;
        }
        self.wanted.take()
    }

    pub(super) fn announce_news(&self) {
        self.has_news.set(true);
    }

    /// Whether [`kind_at`](Self::kind_at) may know more than at the last call.
    pub(super) fn take_news(&self) -> bool {
        self.has_news.take()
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
        let Some(tenant) = self.tenant(tenant) else { return };
        let key = QueueKey { tenant, queue: topic.to_owned() };
        // Otherwise a queue that was made since the last lookup would count as younger than the subscription.
        let is_outdated = |entry: &Entry| entry.kind != Kind::DurableQueue && !self.holds(entry, self.shard.now_ms());
        if !self.shard.node.rembus_topics.contains_key(&key)
            && let Some(topics) = self.topics.borrow_mut().get_mut(&tenant)
            && topics.get(topic).is_some_and(is_outdated)
        {
            topics.remove(topic);
        }
        self.shard.node.rembus_topics.insert(key, ());
    }

    pub(super) fn note(&self, name: &QueueName, kind: Kind) {
        self.note_at(name, kind, self.shard.now_ms(), Doubt::default());
    }

    fn note_at(&self, (tenant, topic): &QueueName, kind: Kind, now_ms: u64, doubt: Doubt) {
        let mut topics = self.topics.borrow_mut();
        let topics = topics.entry(*tenant).or_default();
        if topics.len() >= TOPICS_MAX && !topics.contains_key(topic) {
            topics.retain(|_, entry| now_ms <= entry.fresh_until_ms + KEPT_MS);
            if topics.len() >= TOPICS_MAX {
                topics.clear();
            }
        }
        let fresh_until_ms = now_ms + FRESH_MS;
        // A lookup may have been overtaken by the creation of its queue.
        if topics.get(topic).is_none_or(|entry| entry.fresh_until_ms <= fresh_until_ms) {
            topics.insert(Arc::clone(topic), Entry { kind, fresh_until_ms, is_wanted: Cell::new(false), doubt });
        }
    }

    /// Notes what this node knows without the database. The entry gets no fresher.
    fn note_local(&self, tenant: TenantId, topic: &str, kind: Kind) {
        if let Some(entry) = self.topics.borrow_mut().get_mut(&tenant).and_then(|topics| topics.get_mut(topic))
            && entry.kind != Kind::DurableQueue
        {
            entry.kind = kind;
        }
    }

    /// Has the next [`look_up`](Self::look_up) ask for a topic again.
    pub(super) fn doubt(&self, (tenant, topic): &QueueName) {
        if let Some(entry) = self.topics.borrow_mut().get_mut(tenant).and_then(|topics| topics.get_mut(topic)) {
            entry.fresh_until_ms = 0;
        }
    }

    /// Looks up the topics whose entries are missing or stale. Returns those that have become durable queues since
    /// their last lookup. If a lookup fails, the entry learns only of an ephemeral queue.
    pub(super) async fn look_up(&self, names: impl IntoIterator<Item = QueueName>) -> Vec<QueueName> {
        let mut asked: HashMap<TenantId, Vec<Arc<str>>> = HashMap::new();
        let now_ms = self.shard.now_ms();
        // The database may refuse a name that no queue can have.
        for (tenant, topic) in names.into_iter().filter(|(_, topic)| can_be_queue(topic)) {
            let topics = self.topics.borrow();
            let entry = topics.get(&tenant).and_then(|topics| topics.get(&topic));
            if entry.is_none_or(|entry| entry.is_due(now_ms)) {
                asked.entry(tenant).or_default().push(topic);
            }
        }
        let mut new = Vec::new();
        for (tenant, mut topics) in asked {
            topics.sort_unstable();
            topics.dedup();
            for topics in topics.chunks(TOPICS_AT_ONCE) {
                let asked_ms = self.shard.now_ms();
                let doubts =
                    Vec::from_iter(topics.iter().map(|topic| self.shard.node.plain_topics.watch(slice(tenant, topic))));
                let found = self.query(tenant, topics).await;
                let local = self.local_kinds(tenant, topics).await;
                let Some(ChangedPartitions { entries, .. }) = found else {
                    topics.iter().zip(local).for_each(|(topic, kind)| self.note_local(tenant, topic, kind));
                    continue;
                };
                for (((topic, found), local), doubt) in topics.iter().zip(entries).zip(local).zip(doubts) {
                    let name = (tenant, Arc::clone(topic));
                    let before = self.kind(&name);
                    let kind = if found.is_some() { Kind::DurableQueue } else { local };
                    self.note_at(&name, kind, asked_ms, doubt);
                    if kind == Kind::DurableQueue && before.is_some_and(|before| before != kind) {
                        new.push(name);
                    }
                }
            }
        }
        new
    }

    /// Asks only whether durable queues exist.
    async fn query(&self, tenant: TenantId, topics: &[Arc<str>]) -> Option<ChangedPartitions> {
        let entry = |queue| ChangedEntry { queue, since_us: Some(i64::MAX), after: 0, limit: 1 };
        let entries = topics.iter().cloned().map(entry).collect();
        self.unanswered_since_ms.update(|since_ms| since_ms.or(Some(self.shard.now_ms())));
        self.queries.update(|queries| queries + 1);
        let found = self.shard.store.query(ListChanged { tenant, entries }).await.ok();
        self.queries.update(|queries| queries - 1);
        if found.is_some() {
            self.unanswered_since_ms.set((self.queries.get() > 0).then(|| self.shard.now_ms()));
        } else {
            self.failed_ms.set(Some(self.shard.now_ms()));
            // Entries age again only once a query has succeeded.
            let is_known = |topic: &&Arc<str>| self.kind(&(tenant, Arc::clone(topic))).is_some();
            topics.iter().filter(is_known).chain(&topics[..1]).for_each(|topic| self.want((tenant, Arc::clone(topic))));
        }
        found
    }

    /// Which topics are ephemeral queues on this node.
    async fn local_kinds(&self, tenant: TenantId, topics: &[Arc<str>]) -> Vec<Kind> {
        let ask = |topic: &Arc<str>| {
            let key = QueueKey { tenant, queue: topic.to_string() };
            let owner = self.shard.home(tenant, topic);
            self.shard.ask(owner, Ask::Depth(Box::new(DepthAsk { key, group: None })))
        };
        let asked: Vec<_> = topics.iter().map(ask).collect();
        let mut kinds = vec![Kind::Topic; asked.len()];
        for (kind, asked) in kinds.iter_mut().zip(asked) {
            if let Ok(asked) = asked
                && let Answer::Depth(share) = asked.await.answer
                && let Some(share) = *share
            {
                *kind = Kind::EphemeralQueue { is_declared: share.is_declared };
            }
        }
        kinds
    }
}
