//! The shard's copies of the topics that its clients use.
//!
//! Each copy has a task that watches the topic in storage. While consumers read the topic, the watch covers its
//! watermarks too, so a fetch only asks storage for partitions that have something new.
//!
//! A tenant's clients share a copy, unless storage [keeps their credentials apart](Storage::SHARES_TOPICS).

use std::{
    cell::{Cell, Ref, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    pin::pin,
    rc::Rc,
    sync::Arc,
    task::{Poll, Waker},
};

use futures_util::future::{Either, select};
use queen_kafka::topic::{DefaultWidth, Topic, TopicRef, check_name, queue_id};
use queen_model::{
    kafka::request::TopicUpdate,
    options::{Indexing, QueueOptions, TopicOptions},
    row::QueueRow,
};
use queen_runtime::{self as rt, Notify};
use slab::Slab;

use super::{
    Host,
    first_contact::{FirstContact, is_settled},
    host::Millis,
    pacing,
    storage::{Credential, Refusal, Scope, Storage, TopicList},
};

/// The maximum number of copies. Beyond it, the one that has been unused for longest is dropped.
const TOPICS_MAX: usize = 10_000;

/// A copy is kept for this long after its last use, and its watermarks are followed for this long after the last fetch
/// began. No fetch waits as long.
const IDLE_MS: u64 = 60_000;

/// The copy of a topic whose first contact or first use could not be stored is used for this long. Then that is tried again.
const UNSETTLED_MS: u64 = 2000;

/// The partitions of an update that are applied without a pause.
const HEADS_PER_STEP: usize = 1000;

/// How recent a copy has to be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    /// Its watch keeps its options and its width up to date.
    Cached,
    /// Its watch keeps the watermarks up to date too, from now on.
    Followed,
    /// The topic still had its id and its options when the request came. It may lack the rows of new partitions.
    Identity,
    /// It shows everything that any broker had done when the request came, except perhaps to the watermarks.
    Confirmed,
    /// That includes the watermarks.
    Watermarks,
}

/// The copy of a topic.
pub(super) struct TopicCopy {
    topic: RefCell<Topic>,
    /// Stands for the credentials that share it.
    scope: Credential,
    /// Whether the shard has stopped keeping it up to date.
    is_dropped: Cell<bool>,
    used_ms: Cell<Millis>,
    followed_until_ms: Cell<Millis>,
    /// When it has to be loaded anew, if the topic was not [settled](is_settled).
    expires_ms: Option<Millis>,
    /// From when on a use of the topic has to be stored, unless its row shows one.
    store_use_ms: Cell<Millis>,
    /// The credential of its watch: that of the client that has loaded it, or has last had it followed anew.
    watcher: RefCell<Credential>,
    /// Makes the task start its watch again.
    rewatch: Notify,
    /// The fetches that wait for a change.
    fetches: RefCell<Slab<Waker>>,
}

impl TopicCopy {
    pub(super) fn get(&self) -> Ref<'_, Topic> {
        self.topic.borrow()
    }

    pub(super) fn name(&self) -> Arc<str> {
        Arc::clone(&self.get().row.queue.name)
    }

    /// Whether a use of the topic has to be [stored](Topics::store_use).
    pub(super) fn awaits_use(&self, now_ms: Millis) -> bool {
        !self.get().row.queue.options.topic.has_fixed_indexing() && now_ms >= self.store_use_ms.get()
    }

    /// Applies an update. Returns `false` if the topic was deleted, even if there is a new one with its name.
    async fn apply(&self, update: Option<TopicUpdate>) -> bool {
        let identity = |row: &QueueRow| (row.id, row.options.topic.indexing);
        let Some(mut update) = update.filter(|update| identity(&update.row) == identity(&self.get().row.queue)) else {
            return false;
        };
        while let Some(from @ 1..) = update.heads.len().checked_sub(HEADS_PER_STEP) {
            self.topic.borrow_mut().apply_heads(update.version, update.heads.drain(from..));
            rt::yield_if_spent().await;
        }
        self.topic.borrow_mut().apply(update);
        self.wake_fetches();
        true
    }

    /// Has the watermarks followed for longer. Returns `false` if they are not followed any more.
    pub(super) fn keep_following(&self, now_ms: Millis) -> bool {
        let is_followed = now_ms < self.followed_until_ms.get();
        if is_followed {
            self.used_ms.set(now_ms);
            self.followed_until_ms.set(now_ms + IDLE_MS);
        }
        is_followed
    }

    fn wake_fetches(&self) {
        self.fetches.borrow().iter().for_each(|(_, waker)| rt::wake_within_budget(waker.clone()));
    }

    fn name_and_version(&self) -> (Arc<str>, u64) {
        (self.name(), self.get().version)
    }

    fn keys(&self) -> [(Credential, TopicRef); 2] {
        let row = &self.get().row.queue;
        [TopicRef::Name(Arc::clone(&row.name)), TopicRef::Id(row.id)].map(|topic| (self.scope.clone(), topic))
    }
}

/// Waits until one of these copies has another version than the one beside it, or is dropped.
pub(super) async fn until_changed(seen: &[(Rc<TopicCopy>, u64)]) {
    struct Registration<'a>(&'a TopicCopy, usize);
    impl Drop for Registration<'_> {
        fn drop(&mut self) {
            self.0.fetches.borrow_mut().remove(self.1);
        }
    }
    let mut registrations = Vec::new();
    poll_fn(|cx| {
        if seen.iter().any(|(copy, version)| copy.is_dropped.get() || copy.get().version != *version) {
            return Poll::Ready(());
        }
        for (copy, _) in &seen[registrations.len()..] {
            registrations.push(Registration(copy, copy.fetches.borrow_mut().insert(cx.waker().clone())));
        }
        Poll::Pending
    })
    .await;
}

/// The copies of a shard, each under its name and under its id.
pub(super) struct Topics<H> {
    host: Rc<H>,
    default_width: DefaultWidth,
    first_contact: Rc<FirstContact<H>>,
    /// A hash map would move all of them at once when it grows.
    copies: RefCell<BTreeMap<(Credential, TopicRef), Rc<TopicCopy>>>,
}

impl<H: Host> Topics<H> {
    pub(super) fn new(host: Rc<H>, default_width: DefaultWidth) -> Rc<Self> {
        let first_contact = FirstContact::new(Rc::clone(&host), default_width);
        Rc::new(Self { host, default_width, first_contact, copies: RefCell::default() })
    }

    /// All queues of a tenant.
    pub(super) async fn list(&self, credential: &Credential) -> Result<TopicList, Refusal> {
        self.first_contact.list(credential).await
    }

    /// The row of a topic, for a request that only needs to know whether it exists. This makes no copy and stores nothing.
    pub(super) async fn row(&self, credential: &Credential, topic: &TopicRef) -> Result<Option<QueueRow>, Refusal> {
        let storage = self.host.storage();
        let row = match topic {
            TopicRef::Name(name) if check_name(name).is_err() => None,
            TopicRef::Name(name) => {
                storage.topic(credential, Arc::clone(name), Scope::Metadata, 0).await?.map(|update| update.row)
            }
            TopicRef::Id(id) => storage.topic_by_id(credential, queue_id(*id)).await?.map(|row| row.queue),
        };
        Ok(row.filter(|row| check_name(&row.name).is_ok()))
    }

    /// Finds a topic of a tenant. Any id that it has had leads to it.
    pub(super) async fn find(
        self: &Rc<Self>,
        credential: &Credential,
        topic: &TopicRef,
        freshness: Freshness,
    ) -> Result<Option<Rc<TopicCopy>>, Refusal> {
        let now_ms = self.host.now_ms();
        let found = match (self.cached(credential, topic), freshness) {
            (Some(copy), _) if copy.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms) => {
                self.remove(&copy);
                Box::pin(self.load(credential, topic, None, freshness)).await?
            }
            (Some(copy), Freshness::Cached) => Some(copy),
            (Some(copy), Freshness::Followed) if copy.keep_following(now_ms) => Some(copy),
            (copy, _) => Box::pin(self.load(credential, topic, copy, freshness)).await?,
        };
        if let Some(copy) = &found {
            copy.used_ms.set(now_ms);
            if freshness == Freshness::Followed && !copy.keep_following(now_ms) {
                copy.watcher.replace(credential.clone());
                copy.rewatch.notify();
                copy.followed_until_ms.set(now_ms + IDLE_MS);
            }
        }
        Ok(found)
    }

    /// Fixes the indexing of a topic, because a client produces, fetches, commits or joins. If storage refuses, the client
    /// goes on, and a later use tries again.
    pub(super) async fn store_use(&self, credential: &Credential, copy: &TopicCopy) {
        if copy.awaits_use(self.host.now_ms()) {
            let (queue, indexing) = (copy.get().row.queue.clone(), copy.get().row.indexing());
            let is_stored = Box::pin(self.first_contact.store_use(credential, queue, indexing)).await;
            copy.store_use_ms.set(if is_stored { Millis::MAX } else { self.host.now_ms() + UNSETTLED_MS });
        }
    }

    fn scope(credential: &Credential) -> Credential {
        if H::Storage::SHARES_TOPICS { Credential::on_behalf_of(credential.tenant) } else { credential.clone() }
    }

    /// The copy of a topic, however old it is.
    pub(super) fn cached(&self, credential: &Credential, topic: &TopicRef) -> Option<Rc<TopicCopy>> {
        self.copies.borrow().get(&(Self::scope(credential), topic.of_queue())).cloned()
    }

    /// The name of a topic, if that is known without asking storage.
    pub(super) fn name_of(&self, credential: &Credential, topic: TopicRef) -> Option<Arc<str>> {
        match topic {
            TopicRef::Name(name) => Some(name),
            TopicRef::Id(_) => self.cached(credential, &topic).map(|copy| copy.name()),
        }
    }

    /// Brings a copy up to date, or makes a new one.
    async fn load(
        self: &Rc<Self>,
        credential: &Credential,
        topic: &TopicRef,
        copy: Option<Rc<TopicCopy>>,
        freshness: Freshness,
    ) -> Result<Option<Rc<TopicCopy>>, Refusal> {
        let (storage, topic) = (self.host.storage(), &topic.of_queue());
        let needs_watermarks = matches!(freshness, Freshness::Followed | Freshness::Watermarks);
        if let Some(copy) = copy {
            let row = copy.get().row.queue.clone();
            let exists = freshness == Freshness::Identity && storage.confirms_row(&row).await?
                || self.refresh(credential, &copy, needs_watermarks).await?;
            if exists && !copy.is_dropped.get() {
                return Ok(Some(copy));
            }
            self.remove(&copy);
        }
        let name = match topic {
            TopicRef::Name(name) => Some(Arc::clone(name)),
            TopicRef::Id(id) => storage.topic_by_id(credential, *id).await?.map(|row| row.queue.name),
        };
        let Some(name) = name.filter(|name| check_name(name).is_ok()) else { return Ok(None) };
        let update = self.first_contact.topic(credential, name).await?;
        let Some(update) = update else { return Ok(None) };
        let copy = Some(self.insert(credential, update).await);
        let copy = copy.filter(|copy| copy.keys().iter().any(|(_, key)| key == topic));
        if let Some(copy) = copy.as_ref().filter(|_| needs_watermarks && !H::Storage::TOPICS_HAVE_WATERMARKS)
            && !self.refresh(credential, copy, true).await?
        {
            self.remove(copy);
            return Ok(None);
        }
        Ok(copy)
    }

    /// Asks storage what has changed. Returns `false` if the topic was deleted.
    async fn refresh(&self, credential: &Credential, copy: &TopicCopy, with_watermarks: bool) -> Result<bool, Refusal> {
        let (storage, (name, seen)) = (self.host.storage(), copy.name_and_version());
        let scope = if with_watermarks { Scope::Watermarks } else { Scope::Metadata };
        Ok(copy.apply(storage.topic(credential, name, scope, seen).await?).await)
    }

    async fn insert(self: &Rc<Self>, credential: &Credential, update: TopicUpdate) -> Rc<TopicCopy> {
        // Another request may have loaded it meanwhile.
        if let Some(copy) = self.cached(credential, &TopicRef::Name(Arc::clone(&update.row.name)))
            && copy.apply(Some(update.clone())).await
            && !copy.is_dropped.get()
        {
            return copy;
        }
        let default_width = self.default_width;
        let topic = pacing::sliced(update.heads.len(), || Topic::new(update, default_width)).await;
        self.forget(credential, &topic.row.queue);
        if self.copies.borrow().len() >= 2 * TOPICS_MAX {
            // Each search reads all of them, so it makes room for several.
            let mut copies: Vec<_> = self.copies.borrow().values().cloned().collect();
            let (oldest, ..) = copies.select_nth_unstable_by_key(TOPICS_MAX / 100, |copy| copy.used_ms.get());
            oldest.iter().filter(|copy| !copy.is_dropped.get()).for_each(|copy| self.remove(copy));
        }
        let copy = Rc::new(TopicCopy {
            expires_ms: (!is_settled(&topic.row.queue.options.topic)).then(|| self.host.now_ms() + UNSETTLED_MS),
            topic: RefCell::new(topic),
            scope: Self::scope(credential),
            is_dropped: Cell::new(false),
            used_ms: Cell::new(self.host.now_ms()),
            followed_until_ms: Cell::new(0),
            store_use_ms: Cell::new(0),
            watcher: RefCell::new(credential.clone()),
            rewatch: Notify::default(),
            fetches: RefCell::default(),
        });
        self.copies.borrow_mut().extend(copy.keys().map(|key| (key, Rc::clone(&copy))));
        rt::spawn_local(Rc::clone(self).watch(Rc::clone(&copy))).detach();
        copy
    }

    /// Drops a copy. The next request for its topic asks storage.
    fn remove(&self, copy: &TopicCopy) {
        if !copy.is_dropped.replace(true) {
            for key in copy.keys() {
                self.copies.borrow_mut().remove(&key);
            }
            copy.rewatch.notify();
            copy.wake_fetches();
        }
    }

    /// Drops the copy of a queue that has been deleted, if there is one.
    pub(super) fn forget(&self, credential: &Credential, row: &QueueRow) {
        if let Some(copy) = self.cached(credential, &TopicRef::Name(Arc::clone(&row.name))) {
            self.remove(&copy);
        }
    }

    /// Drops all copies, which ends their watches.
    pub(super) fn clear(&self) {
        self.copies.take().values().for_each(|copy| self.remove(copy));
    }

    /// Keeps a copy up to date while it is in use. If storage refuses, the copy is dropped.
    async fn watch(self: Rc<Self>, copy: Rc<TopicCopy>) {
        rt::set_tenant(copy.scope.tenant.turn_key());
        while let now_ms = self.host.now_ms()
            && now_ms < copy.used_ms.get() + IDLE_MS
            && !copy.is_dropped.get()
            && !self.host.is_stopping()
        {
            if let Either::Right((update, _)) =
                select(pin!(copy.rewatch.wait()), pin!(self.next_update(&copy, now_ms))).await
                && !copy.apply(update.ok().flatten()).await
            {
                break;
            }
        }
        self.remove(&copy);
    }

    /// Waits for a copy's next update. Its watermarks only count while they are followed.
    async fn next_update(&self, copy: &TopicCopy, now_ms: Millis) -> Result<Option<TopicUpdate>, Refusal> {
        let (storage, credential) = (self.host.storage(), copy.watcher.borrow().clone());
        let (name, seen) = copy.name_and_version();
        let scope = if now_ms < copy.followed_until_ms.get() { Scope::Watermarks } else { Scope::Metadata };
        storage.watch_topic(&credential, name, scope, seen).await
    }

    /// Notes that a topic has been created with the default width.
    pub(super) fn note_default_width(&self, name: &str) {
        self.first_contact.note_default_width(name, self.default_width.of_new());
    }

    /// The options of a new topic. Its width is stored, so that it does not change with the broker's default.
    pub(super) fn options(&self, width: Option<u32>) -> QueueOptions {
        let (partitions, indexing) = (Some(width.unwrap_or(self.default_width.of_new())), Some(Indexing::Numbered));
        QueueOptions {
            topic: Arc::new(TopicOptions { partitions, indexing, is_unused: true, ..TopicOptions::default() }),
            ..QueueOptions::implicit()
        }
    }
}
