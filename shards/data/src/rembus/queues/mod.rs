//! Topics that are durable queues.
//!
//! A publication to a queue's name is a push, and a push is a publication. The [`Catalog`] knows which topics are
//! queues. Messages reach live subscribers through the queue's [`Tail`], and durable ones through a
//! [`DurableSubscription`] each.

mod backlog;
mod catalog;
mod durable;
mod message;
mod postponed;
mod tail;

use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, HashSet},
    future::poll_fn,
    mem,
    ops::Bound,
    pin::pin,
    rc::Rc,
    sync::Arc,
    task::Poll,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use queen_coop as coop;
use queen_fabric::budget::PoolPermit;
use queen_ids::{QueueKey, TenantId};
use queen_model::{
    groups::{GroupAction, GroupChange},
    options::{Change, OptionsPatch, QueueOptions},
    record::Records,
    request::{Answer, Failure, PushPart, PushRequest, Request, Start},
};
use queen_rembus::{
    frame::FrameId,
    json,
    router::{LinkId, Output, Since, Submission, Subscription},
};
use queen_runtime::{self as rt, Notify};

use self::{
    backlog::{Backlog, Waiting},
    catalog::{Kind, LOOK_UP_TIMEOUT, NO_QUEUES, QueueName},
    durable::DurableSubscription,
    message::{Message, SharedMessages},
    postponed::Postponed,
    tail::Tail,
};
pub(super) use self::{
    backlog::{Backlogs, Stage},
    catalog::Catalog,
};
use super::{AUDIT_TARGET, Rembus, hub::user_suffix, memory, persistence, tenant_name};
use crate::{
    peers::DEFAULT_PARTITION,
    shard::{
        Shard,
        error::{ApiError, Code},
        gate::{Admission, DurableWrite, Write, Writer},
        metrics::DropReason,
        pending::Outcome,
        protocol::PushAsk,
    },
};

/// The state of queues on the router's shard.
pub(super) struct Queues {
    pub(super) catalog: Rc<Catalog>,
    pub(super) backlogs: Rc<Backlogs>,
    /// The last topic that was looked up in case it has become a queue.
    last_looked_up: RefCell<Option<QueueKey>>,
    tails: RefCell<HashMap<QueueName, Rc<Tail>>>,
    /// The durable subscriptions, by the subscriber's name.
    durables: RefCell<HashMap<Arc<str>, Vec<Rc<DurableSubscription>>>>,
    postponed: Postponed,
    messages: SharedMessages,
    /// Publications that ephemeral queues have refused. With QoS 2, the router takes their next attempts for duplicates.
    unqueued: RefCell<HashSet<FrameId>>,
}

/// Publications that are stored together, by topic, each with its record.
type Batch = HashMap<Arc<str>, (Vec<Submission>, Records)>;

/// The retention of a queue that a subscription has created.
const RETENTION_S: i64 = 3600;

/// The most publications that are stored together.
const SUBMISSIONS_AT_ONCE: usize = 1000;

/// With this many bytes of payloads, no more are converted until they are stored. JSON may be much longer than its CBOR.
const CONVERTED_BYTES_MAX: usize = 16 << 20;

/// The most refused publications that are remembered.
const UNQUEUED_MAX: usize = 65_536;

const NOT_PUSHED: &str = "a publication was not pushed to the ephemeral queue";

/// How much of a transaction id is logged.
const LOGGED_ID_BYTES_MAX: usize = 255;

/// The maximum number of subscribed topics that are looked up at once.
const TOPICS_PER_LOOK_UP: usize = 5000;

/// How often the subscribed topics are looked up, in case they have become queues.
const LOOK_UP_INTERVAL: Duration = Duration::from_secs(1);

/// How long the response to a subscription waits for a tail to find its starting offsets.
const TAIL_START_TIMEOUT: Duration = Duration::from_secs(5);

impl Queues {
    pub(super) fn new(shard: &Rc<Shard>) -> Self {
        Self {
            catalog: Rc::new(Catalog::new(Rc::clone(shard))),
            backlogs: Rc::default(),
            last_looked_up: RefCell::default(),
            tails: RefCell::default(),
            durables: RefCell::default(),
            postponed: Postponed::default(),
            messages: SharedMessages::default(),
            unqueued: RefCell::default(),
        }
    }

    /// The publications that wait for their durable queues.
    fn unstored(&self) -> &Backlog {
        self.backlogs.of(Stage::Store)
    }

    /// Ends all requests that wait for messages, because the broker stops.
    pub(super) fn stop(&self) {
        for tail in self.tails.borrow().values() {
            tail.is_over.set(true);
            tail.changed.notify();
        }
        for durable in self.durables.borrow().values().flatten() {
            durable.is_over.set(true);
            durable.changed.notify();
        }
    }

    /// Wakes a subscriber's durable subscriptions when it starts or stops accepting publications.
    pub(super) fn presence_changed(&self, name: &str) {
        self.durables.borrow().get(name).into_iter().flatten().for_each(|durable| durable.changed.notify());
    }

    /// Notes that a durable subscriber has acked a publication.
    pub(super) fn delivered(&self, name: &str, id: FrameId) {
        for durable in self.durables.borrow().get(name).into_iter().flatten() {
            durable.delivered.borrow_mut().insert(id);
            durable.changed.notify();
        }
    }

    /// Stops the task of a durable subscription.
    fn end_durable(&self, name: &str, queue: &QueueName) {
        if let Some(durables) = self.durables.borrow_mut().get_mut(name) {
            for durable in durables.extract_if(.., |durable| durable.queue == *queue) {
                durable.is_over.set(true);
                durable.changed.notify();
            }
        }
    }
}

impl Rembus {
    /// Starts the tasks that store publications and find new queues.
    pub(super) fn start_queues(self: &Rc<Self>) {
        rt::spawn_local(Rc::clone(self).sort_submissions()).detach();
        rt::spawn_local(Rc::clone(self).look_up_wanted()).detach();
        let rembus = Rc::clone(self);
        rt::spawn_local(async move {
            loop {
                rembus.store_submissions().await;
            }
        })
        .detach();
        let rembus = Rc::clone(self);
        rt::spawn_local(async move {
            loop {
                rt::sleep(LOOK_UP_INTERVAL).await;
                rembus.prepare_postponed().await;
                rembus.find_new_queues().await;
            }
        })
        .detach();
    }

    /// Looks up the topics of publications, for as long as the shard runs.
    async fn look_up_wanted(self: Rc<Self>) {
        let Queues { catalog, backlogs, .. } = &self.hub().queues;
        let announce = || {
            catalog.announce_news();
            backlogs.of(Stage::Sorting).wake();
        };
        loop {
            let mut look_up = pin!(self.look_up(catalog.take_wanted().await));
            let mut had_stalled = false;
            while rt::timeout(LOOK_UP_TIMEOUT / 8, look_up.as_mut()).await.is_none() {
                if had_stalled != catalog.has_stalled() {
                    had_stalled = !had_stalled;
                    announce();
                }
            }
            announce();
        }
    }

    /// Looks up topics, and follows the subscribed ones that have become queues.
    async fn look_up(self: &Rc<Self>, names: impl IntoIterator<Item = QueueName>) {
        for queue in self.hub().queues.catalog.look_up(names).await {
            if self.is_subscribed(queue.0, &queue.1) {
                // A new queue is younger than the subscription, so all its messages are delivered.
                self.tail_of(&tenant_name(queue.0), &queue, true);
            }
        }
    }

    /// Puts publications back in front of those that wait to be stored.
    fn resubmit(&self, tenant: TenantId, submissions: Vec<Submission>) {
        let arrived_ms = self.shard.now_ms();
        for submission in submissions.into_iter().rev() {
            self.hub().queues.unstored().put_back(Waiting { tenant, submission, arrived_ms });
        }
    }

    /// Takes publications through the gate. Their links have paid the client quota by pausing.
    fn admit<'s>(
        &self,
        tenant: TenantId,
        write: Write,
        submissions: impl IntoIterator<Item = &'s Submission>,
    ) -> Result<Admission, ApiError> {
        self.shard.admit(Writer::without_quota(tenant), write, || {
            let Some(refused) = submissions.into_iter().find(|submission| !submission.may_write) else { return Ok(()) };
            Err(queen_auth::Forbidden(format!("a publisher needs Write on Topic {:?}", refused.topic)).into())
        })
    }

    /// Whether a link leads to a member of this cluster.
    fn leads_to_member(&self, link: LinkId) -> bool {
        let Some(epoch) = self.hub().router.borrow().epoch_of(link) else { return false };
        let known = self.shard.mesh.members();
        known.as_ref().is_some_and(|all| all.members.iter().chain(&all.leaving).any(|member| member.epoch == epoch))
    }

    /// Delivers a publication whose topic is no durable queue.
    async fn publish(self: &Rc<Self>, kind: Kind, tenant: TenantId, submission: &Submission) {
        let kind = self.hub().queues.catalog.settle(kind, tenant, &submission.topic).await;
        let is_new = self.hub().router.borrow_mut().note_submission(submission, self.shard.now_ms());
        // Every member knows a declared queue, so one that forwards a publication has pushed it already.
        let (unqueued, id) = (&self.hub().queues.unqueued, message::id_to_ack(submission));
        let is_resent = id.is_some_and(|id| unqueued.borrow_mut().remove(&id));
        if (is_new || is_resent)
            && let Kind::EphemeralQueue { is_declared } = kind
            && !(is_declared && self.leads_to_member(submission.link))
        {
            // It does not count for the tenant's rate: a publisher that wants no ack could not learn of that refusal.
            let is_queued = match self.admit(tenant, Write::Ephemeral { messages: 0, by_operator: false }, [submission])
            {
                Ok(admission) => self.push(admission, tenant, submission).await,
                Err(error) => {
                    self.lost(DropReason::Store, NOT_PUSHED, &submission.topic, error);
                    false
                }
            };
            if let Some(id) = id.filter(|_| !is_queued) {
                return self.publish_unqueued(id, submission, is_new);
            }
        }
        self.hub().router.borrow_mut().publish(submission, is_new, self.shard.now_ms());
        self.apply_outputs_of(Some(submission.link));
    }

    /// Subscribers get a publication that its ephemeral queue has refused, but its publisher gets no ack.
    fn publish_unqueued(self: &Rc<Self>, id: FrameId, submission: &Submission, is_new: bool) {
        let mut unqueued = self.hub().queues.unqueued.borrow_mut();
        if unqueued.len() >= UNQUEUED_MAX {
            unqueued.clear();
        }
        unqueued.insert(id);
        drop(unqueued);
        if is_new {
            self.hub().router.borrow_mut().publish_unacked(submission, self.shard.now_ms());
            self.apply_outputs_of(Some(submission.link));
        }
    }

    /// Stores the publications that wait for that, and delivers those whose queues are gone.
    async fn store_submissions(self: &Rc<Self>) {
        let queues = &self.hub().queues;
        let batch = queues.unstored().take(SUBMISSIONS_AT_ONCE).await;
        let named = Vec::from_iter(batch.into_iter().map(|waiting| (waiting.name(), waiting.submission)));
        self.look_up(named.iter().map(|(name, _)| name.clone())).await;
        let mut by_tenant: HashMap<TenantId, Batch> = HashMap::new();
        let (mut converted_bytes, mut reservations) = (0, Vec::new());
        for (name, submission) in named {
            coop::spend(1);
            self.pace().await;
            queues.unstored().note_progress();
            match queues.catalog.kind(&name) {
                Some(Kind::DurableQueue) => {
                    converted_bytes +=
                        self.convert(&name, submission, by_tenant.entry(name.0).or_default(), &mut reservations).await;
                    if converted_bytes >= CONVERTED_BYTES_MAX {
                        self.store_all(mem::take(&mut by_tenant)).await;
                        converted_bytes = 0;
                        reservations.clear();
                    }
                }
                kind => {
                    self.publish(kind.unwrap_or(Kind::Unknown), name.0, &submission).await;
                    queues.unstored().done(&name);
                }
            }
        }
        self.store_all(by_tenant).await;
    }

    /// Adds a publication to a batch, and returns the size of its payload. One that cannot be a payload gets no ack.
    async fn convert(
        &self,
        name: &QueueName,
        submission: Submission,
        batch: &mut Batch,
        reservations: &mut Vec<PoolPermit>,
    ) -> usize {
        let (submissions, records) = batch.entry(Arc::clone(&name.1)).or_default();
        let node = &self.shard.node;
        // A later reader needs several times the message's size in memory.
        let bytes_max = node.config.max_body_bytes.max(node.config.max_buffered_bytes / 3);
        let mut has_room = |bytes: usize| bytes as u64 <= bytes_max && memory::reserve_into(node, bytes, reservations);
        let units = message::translation_units(submission.message.len());
        match rt::sliced(units, || message::append(&submission, records, &mut has_room)).await {
            Ok(bytes) => {
                submissions.push(submission);
                bytes
            }
            Err(error) => {
                submission.refund();
                self.value_lost("a publication was not stored", &name.1, error);
                self.hub().queues.unstored().done(name);
                0
            }
        }
    }

    async fn store_all(self: &Rc<Self>, by_tenant: HashMap<TenantId, Batch>) {
        for (tenant, mut batch) in by_tenant {
            batch.retain(|_, (submissions, _)| !submissions.is_empty());
            if !batch.is_empty() {
                self.store(tenant, batch).await;
            }
        }
    }

    /// Reports a message of a queue that subscribers do not get. It stays in the queue for other consumers.
    fn message_lost(&self, queue: &str, message: &Message, error: json::Error) {
        let id = &message.transaction_id[..message.transaction_id.floor_char_boundary(LOGGED_ID_BYTES_MAX)];
        self.value_lost(format_args!("the pushed message {id:?} was not delivered"), queue, error);
    }

    /// Pushes a publication to the ephemeral queue of its name. Returns `false` if that fails, which it reports.
    async fn push(&self, admission: Admission, tenant: TenantId, submission: &Submission) -> bool {
        let queue = &submission.topic;
        let (node, mut reservations) = (&self.shard.node, Vec::new());
        let translate =
            || message::payload(submission, &mut |bytes| memory::reserve_into(node, bytes, &mut reservations));
        match rt::sliced(message::translation_units(submission.message.len()), translate).await {
            Ok(payload) => match self.try_push(admission, tenant, queue, payload).await {
                Ok(()) => return true,
                Err(error) => self.lost(DropReason::Store, NOT_PUSHED, queue, error),
            },
            Err(error) => self.value_lost(NOT_PUSHED, queue, error),
        }
        false
    }

    async fn try_push(
        &self,
        admission: Admission,
        tenant: TenantId,
        queue: &str,
        bytes: Vec<u8>,
    ) -> Result<(), ApiError> {
        self.shard.check_cluster_users()?;
        let key = QueueKey { tenant, queue: queue.to_owned() };
        let owner = self.shard.owner_of(tenant, &key.queue, DEFAULT_PARTITION);
        let ends = vec![bytes.len()];
        let ask = PushAsk { bytes, ends, ..PushAsk::empty(key, DEFAULT_PARTITION.to_owned()) };
        match admission.sent_as(self.shard.route_push(owner, Box::new(ask))?).outcome().await {
            Outcome::Refused(error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Pushes the publications of a tenant, and acks them.
    async fn store(self: &Rc<Self>, tenant: TenantId, batch: Batch) {
        let (mut parts, mut topics) = (Vec::with_capacity(batch.len()), HashMap::with_capacity(batch.len()));
        for (topic, (submissions, records)) in batch {
            let has_live_subscribers = self.hub().router.borrow().has_live_subscribers(&submissions[0].tenant, &topic);
            if has_live_subscribers {
                self.follow(&submissions[0].tenant, &(tenant, Arc::clone(&topic))).await;
            }
            let must_exist = submissions.iter().all(|submission| !submission.may_create);
            parts.push(PushPart { must_exist, ..PushPart::new(Arc::clone(&topic), DEFAULT_PARTITION.into(), records) });
            topics.insert(topic, submissions);
        }
        let mut names = parts.iter().map(|part| (tenant, Arc::clone(&part.queue))).collect::<Vec<_>>();
        let write = Write::Durable(DurableWrite::of_pushes(&parts));
        let outcome = match self.admit(tenant, write, topics.values().flatten()) {
            Ok(admission) => {
                let request = Request::Push(PushRequest { tenant, parts });
                match self.shard.store.request_write(admission, request).await {
                    // One of the queues was deleted, so its name is a plain topic again.
                    Err(Failure::Forbidden(_)) => {
                        names.iter().for_each(|name| self.hub().queues.catalog.doubt(name));
                        return self.resubmit(tenant, topics.into_values().flatten().collect());
                    }
                    // The other queues must not be refused with it.
                    Err(Failure::QueueFull(full)) => {
                        let others = topics.extract_if(|topic, _| *topic != full.queue);
                        self.resubmit(tenant, others.flat_map(|(_, submissions)| submissions).collect());
                        names.retain(|name| name.1 == full.queue);
                        Err(ApiError::failed(&Failure::QueueFull(full)))
                    }
                    outcome => outcome.map_err(|failure| ApiError::failed(&failure)),
                }
            }
            Err(refusal) => Err(refusal),
        };
        for name in &names {
            topics[&name.1].iter().for_each(|_| self.hub().queues.unstored().done(name));
            // Wake the tail, which polls a queue without partitions only rarely.
            if let Some(tail) = self.hub().queues.tails.borrow().get(name) {
                tail.changed.notify();
            }
        }
        match outcome {
            Ok(_) => {
                self.shard.metrics.durable_pushed(topics.values().map(|submissions| submissions.len() as u64).sum());
                let mut router = self.hub().router.borrow_mut();
                topics.values().flatten().for_each(|submission| router.stored(submission));
            }
            // Without an ack, publishers that want one send the publication again.
            Err(error) => {
                if error.code != Code::StoreUnavailable {
                    topics.values().flatten().for_each(Submission::refund);
                }
                let lost = topics.values().flatten().filter(|submission| !message::is_acked(submission)).count();
                self.count_drops(DropReason::Store, lost as u64);
                tracing::warn!("rembus: publications were not stored, of which {lost} are lost: {error}");
            }
        }
        self.apply_outputs();
    }

    /// The tail of a queue, which is started if there is none.
    fn tail_of(self: &Rc<Self>, tenant: &Arc<str>, queue: &QueueName, from_start: bool) -> Rc<Tail> {
        let known = self.hub().queues.tails.borrow().get(queue).cloned();
        known.unwrap_or_else(|| {
            let (tenant, queue) = (Arc::clone(tenant), queue.clone());
            let tail = Rc::new(Tail {
                tenant,
                queue: queue.clone(),
                has_offsets: Cell::new(false),
                changed: Notify::default(),
                is_over: Cell::new(false),
            });
            self.hub().queues.tails.borrow_mut().insert(queue, Rc::clone(&tail));
            rt::spawn_local(Rc::clone(&tail).follow(Rc::clone(self), from_start)).detach();
            tail
        })
    }

    /// Returns once the tail of a queue is sure to see every later push.
    async fn follow(self: &Rc<Self>, tenant: &Arc<str>, queue: &QueueName) {
        let tail = self.tail_of(tenant, queue, false);
        let has_offsets = async {
            while !tail.has_offsets.get() {
                rt::sleep(Duration::from_millis(1)).await;
            }
        };
        let _in_time = rt::timeout(TAIL_START_TIMEOUT, has_offsets).await;
    }

    /// Starts tails for the subscribed topics that have become queues. Each call checks a limited number of topics, and
    /// the next one continues from there.
    async fn find_new_queues(self: &Rc<Self>) {
        let Queues { catalog, last_looked_up, .. } = &self.hub().queues;
        let mut wanted = Vec::new();
        let after = last_looked_up.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut last = None;
        for entry in self.shard.node.rembus_topics.range((after, Bound::Unbounded)).take(TOPICS_PER_LOOK_UP) {
            let QueueKey { tenant, queue } = entry.key();
            let name = tenant_name(*tenant);
            if self.hub().router.borrow().has_live_subscribers(&name, queue) {
                wanted.push(((*tenant, Arc::from(queue.as_str())), name));
            } else {
                entry.remove();
            }
            last = Some(entry.key().clone());
            coop::spend(1);
            rt::yield_if_spent().await;
        }
        let topics = &self.shard.node.rembus_topics;
        last_looked_up.replace(last.filter(|last| topics.back().is_some_and(|end| end.key() > last)));
        self.look_up(wanted.iter().map(|(queue, _)| queue.clone())).await;
        for (queue, tenant) in wanted {
            if catalog.is_durable(&queue) {
                self.follow(&tenant, &queue).await;
            }
        }
    }

    /// Prepares for subscriptions, then sends the response to them.
    pub(super) async fn prepare(self: Rc<Self>, subscriptions: Vec<Subscription>, link: LinkId, mut message: Bytes) {
        let catalog = &self.hub().queues.catalog;
        let named = subscriptions.into_iter().filter_map(|subscription| {
            let (tenant, topic) = (catalog.tenant(&subscription.tenant), Arc::clone(&subscription.topic));
            if let (None, Some(name), Since::Missed(_)) = (tenant, &subscription.name, subscription.since) {
                self.warn(format_args!("{name} gets no replay of {topic:?}: {NO_QUEUES}"));
            }
            Some(((tenant?, topic), subscription))
        });
        let named: Vec<_> = named.collect();
        let mut look_up = pin!(catalog.look_up(Vec::from_iter(named.iter().map(|(name, _)| name.clone()))));
        let needs_store =
            named.iter().any(|(name, it)| matches!(it.since, Since::Missed(_)) || catalog.is_durable(name));
        let mut has_responded = false;
        if rt::timeout(LOOK_UP_TIMEOUT, look_up.as_mut()).await.is_none() {
            // Plain topics work without the database. If one turns out to be a queue, its messages begin a little later.
            if !needs_store {
                self.apply_to_link(Output::Send { link, message: message.clone(), is_droppable: false });
                has_responded = true;
            }
            look_up.await;
        }
        for (queue, subscription) in named {
            if subscription.name.is_some() && subscription.no_creation.is_some() && !catalog.is_durable(&queue) {
                message = self.hub().router.borrow_mut().refuse_creation(&subscription).unwrap_or(message);
            } else {
                self.prepare_one(&queue, &subscription).await;
            }
            self.hub().router.borrow_mut().prepared(&subscription);
        }
        self.apply_outputs();
        if !has_responded {
            self.apply_to_link(Output::Send { link, message, is_droppable: false });
        }
    }

    async fn prepare_one(self: &Rc<Self>, queue: &QueueName, subscription: &Subscription) {
        let Subscription { tenant, topic, name, user, since, no_creation } = subscription;
        if let (Some(name), Since::Now) = (name, since) {
            self.hub().queues.postponed.remove(name, queue);
        }
        let is_queue = self.hub().queues.catalog.is_durable(queue);
        let subscriber = match (name, since) {
            (Some(name), Since::Missed(ns)) => Some((name, start_at(*ns))),
            (Some(name), Since::AsBefore)
                if is_queue && persistence::has_subscription(&self.shard, queue, name).await =>
            {
                Some((name, Start::All))
            }
            (Some(name), Since::Now) if is_queue && persistence::has_subscription(&self.shard, queue, name).await => {
                self.delete_subscription(queue, name, user.as_deref()).await;
                None
            }
            _ => None,
        };
        let Some((name, start)) = subscriber else {
            if is_queue {
                self.follow(tenant, queue).await;
            }
            return;
        };
        let was_ephemeral = matches!(self.hub().queues.catalog.kind(queue), Some(Kind::EphemeralQueue { .. }));
        if !is_queue && let Err(failure) = self.make_queue(queue).await {
            tracing::warn!("rembus: cannot keep publications to {topic}: {failure}");
            if postponed::is_passing(&failure) {
                self.hub().queues.postponed.add(name, queue, subscription);
            }
            return;
        }
        if was_ephemeral {
            self.warn(format_args!(
                "the ephemeral queue {topic:?} gets no more publications: {name} has asked for a replay, so they go \
                 to a new durable queue of that name"
            ));
        }
        if *since != Since::AsBefore {
            persistence::set_subscription(&self.shard, queue, name, true).await;
        }
        let is_known = *since != Since::AsBefore && no_creation.is_none();
        self.hub().router.borrow_mut().add_durable_subscription(name, topic, is_known);
        let mut durables = self.hub().queues.durables.borrow_mut();
        let durables = durables.entry(Arc::clone(name)).or_default();
        if durables.iter().all(|durable| durable.queue != *queue) {
            let durable = Rc::new(DurableSubscription {
                queue: queue.clone(),
                name: Arc::clone(name),
                start,
                changed: Notify::default(),
                delivered: RefCell::default(),
                is_over: Cell::new(false),
            });
            rt::spawn_local(Rc::clone(&durable).serve(Rc::clone(self))).detach();
            durables.push(durable);
        }
    }

    /// Creates a queue that keeps its messages for an hour, unless it exists.
    async fn make_queue(&self, queue: &QueueName) -> Result<(), Failure> {
        let ((tenant, name), store) = (queue.clone(), &self.shard.store);
        // The catalog may not know of a queue that exists. That one has to keep its own retention.
        let options =
            Box::new(QueueOptions { retention_enabled: true, retention_s: RETENTION_S, ..QueueOptions::default() });
        let answer = store.request(Request::CreateTopic { tenant, name: Arc::clone(&name), options }).await?;
        if matches!(answer, Answer::TopicCreated(Some(_))) {
            // It has the namespace and the task that its name suggests, so pops by those would take from it.
            let (namespace, task) = (Change::Set(String::new()), Change::Set(String::new()));
            let patch = Box::new(OptionsPatch { namespace, task, ..OptionsPatch::default() });
            drop(store.request(Request::Configure { tenant, queue: name, patch }).await);
        }
        self.hub().queues.catalog.note(queue, Kind::DurableQueue);
        Ok(())
    }

    /// Ends a durable subscription, and deletes its consumer group. `user` is for the audit log.
    pub(super) async fn delete_subscription(&self, queue: &QueueName, name: &Arc<str>, user: Option<&str>) {
        self.hub().queues.end_durable(name, queue);
        persistence::set_subscription(&self.shard, queue, name, false).await;
        let action = GroupAction::Delete { registration: true };
        let (tenant, topic) = queue.clone();
        let user = user_suffix(user);
        tracing::info!(target: AUDIT_TARGET, "rembus: {name}{user} is unsubscribed from {topic}, which deletes its consumer group");
        let change = GroupChange { tenant, group: Arc::clone(name), queue: Some(topic), action };
        if let Err(failure) = self.shard.store.request(Request::ChangeGroup(change)).await {
            tracing::warn!("rembus: cannot delete the consumer group {name}: {failure}");
        }
    }
}

/// Awaits `work`. Returns `None` if `is_cancelled`, which is checked whenever `changed` is notified.
async fn cancellable<T>(is_cancelled: impl Fn() -> bool, changed: &Notify, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    poll_fn(|cx| {
        if let Poll::Ready(result) = work.as_mut().poll(cx) {
            return Poll::Ready(Some(result));
        }
        while changed.poll_wait(cx).is_ready() {}
        if is_cancelled() { Poll::Ready(None) } else { Poll::Pending }
    })
    .await
}

/// The start of a durable subscription: `ns` nanoseconds ago, or at the oldest message.
fn start_at(ns: Option<u64>) -> Start {
    let Some(ns) = ns else { return Start::All };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let start = now.saturating_sub(Duration::from_nanos(ns));
    Start::From(start.as_micros() as i64)
}
