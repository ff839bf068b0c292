//! The publications that wait because their topic is a queue, or may be one.
//!
//! Each stage has a list of its own, so that a database that stalls holds up only those that need it.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    sync::Arc,
    time::Instant,
};

use hashbrown::HashMap;
use queen_coop as coop;
use queen_ids::TenantId;
use queen_rembus::router::Submission;
use queen_runtime::{self as rt, Notify};

use super::{
    super::{
        Rembus,
        backpressure::{Bottleneck, STALL_TIMEOUT, until},
        memory,
    },
    Queues,
    catalog::{Kind, QueueName},
    message,
};
use crate::shard::{metrics::DropReason, node::Node};

/// Publishers are paused when a list has more than this, until it is empty. Only then can their topics bypass it again.
fn pause_bytes(node: &Node) -> usize {
    (node.config.max_unsent_bytes as usize / 16).min(4 << 20)
}

/// A list that has stalled takes no more once all have this size together, and any other at twice the size. Publishers
/// that expect an ack resend what is dropped.
const BYTES_MAX: usize = 64 << 20;

/// What publications wait for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::rembus) enum Stage {
    /// To be delivered, or passed to another stage.
    Sorting,
    /// For the catalog.
    LookUp,
    /// For their durable queue.
    Store,
}

/// A publication in a list.
pub(super) struct Waiting {
    pub(super) tenant: TenantId,
    pub(super) submission: Submission,
    pub(super) arrived_ms: u64,
}

impl Waiting {
    pub(super) fn name(&self) -> QueueName {
        (self.tenant, Arc::clone(&self.submission.topic))
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.submission.topic.len() + self.submission.message.len()
    }
}

/// The lists of all stages.
#[derive(Default)]
pub(in crate::rembus) struct Backlogs([Backlog; 3]);

impl Backlogs {
    pub(super) fn of(&self, stage: Stage) -> &Backlog {
        &self.0[stage as usize]
    }

    /// Whether a publication to this topic waits.
    pub(in crate::rembus) fn have(&self, tenant: TenantId, topic: &str) -> bool {
        self.0.iter().any(|backlog| !backlog.counts.borrow().is_empty() && backlog.has(tenant, topic))
    }
}

/// The list of a stage.
#[derive(Default)]
pub(super) struct Backlog {
    list: RefCell<VecDeque<Waiting>>,
    bytes: Cell<usize>,
    /// How many publications are not [done](Self::done), also those that have been taken.
    counts: RefCell<HashMap<TenantId, HashMap<Arc<str>, usize>>>,
    /// When some were last worked on, or the first one came.
    moved: Cell<Option<Instant>>,
    changed: Notify,
}

impl Backlog {
    fn has(&self, tenant: TenantId, topic: &str) -> bool {
        self.counts.borrow().get(&tenant).is_some_and(|topics| topics.contains_key(topic))
    }

    fn len(&self) -> usize {
        self.list.borrow().len()
    }

    pub(super) fn note_progress(&self) {
        self.moved.set(Some(rt::poll_started()));
    }

    fn has_stalled(&self) -> bool {
        self.len() > 0 && self.moved.get().is_some_and(|moved| moved + STALL_TIMEOUT < rt::poll_started())
    }

    fn count(&self, waiting: &Waiting) {
        let (tenant, topic) = waiting.name();
        *self.counts.borrow_mut().entry(tenant).or_default().entry(topic).or_default() += 1;
    }

    fn insert(&self, at: usize, waiting: Waiting) {
        if self.len() == 0 {
            self.note_progress();
        }
        self.bytes.update(|bytes| bytes + waiting.bytes());
        self.list.borrow_mut().insert(at, waiting);
        self.changed.notify();
    }

    /// Puts a publication that was taken back in front.
    pub(super) fn put_back(&self, waiting: Waiting) {
        self.insert(0, waiting);
    }

    fn remove(&self, at: usize) -> Option<Waiting> {
        let mut list = self.list.borrow_mut();
        let waiting = list.remove(at)?;
        if list.is_empty() {
            *list = VecDeque::new();
        }
        self.bytes.update(|bytes| bytes - waiting.bytes());
        self.note_progress();
        Some(waiting)
    }

    /// Waits for publications, and takes the first ones.
    pub(super) async fn take(&self, count_max: usize) -> Vec<Waiting> {
        while self.len() == 0 {
            self.changed.wait().await;
        }
        std::iter::from_fn(|| self.remove(0)).take(count_max).collect()
    }

    /// Notes that a publication that was taken has left this stage.
    pub(super) fn done(&self, (tenant, topic): &QueueName) {
        let mut counts = self.counts.borrow_mut();
        let topics = counts.get_mut(tenant).expect("it was counted");
        let count = topics.get_mut(topic).expect("it was counted");
        *count -= 1;
        if *count == 0 {
            topics.remove(topic);
        }
        if topics.is_empty() {
            counts.remove(tenant);
        }
    }

    /// Wakes the task that takes from it.
    pub(super) fn wake(&self) {
        self.changed.notify();
    }
}

impl Rembus {
    /// Takes a publication that the router cannot deliver at once.
    pub(in crate::rembus) fn submit(self: &Rc<Self>, submission: Submission) {
        let tenant = self.hub().queues.catalog.tenant(&submission.tenant).expect("other tenants have no queues");
        self.enter(Stage::Sorting, Waiting { tenant, submission, arrived_ms: self.shard.now_ms() });
    }

    fn enter(self: &Rc<Self>, stage: Stage, waiting: Waiting) {
        let (backlogs, backpressure) = (&self.hub().queues.backlogs, &self.hub().backpressure);
        let (backlog, bottleneck) = (backlogs.of(stage), Bottleneck::Backlog(stage));
        let all_bytes: usize = backlogs.0.iter().map(|backlog| backlog.bytes.get()).sum();
        let pause_bytes = pause_bytes(&self.shard.node);
        let is_long = backlog.bytes.get() > pause_bytes;
        let is_full = || all_bytes > BYTES_MAX || is_long && memory::is_short(&self.shard.node);
        if backlog.has_stalled() && is_full() || is_long && all_bytes > 2 * BYTES_MAX {
            waiting.submission.refund();
            return self.count_drops(DropReason::Store, 1);
        }
        let (link, bytes) = (waiting.submission.link, waiting.bytes());
        backlog.count(&waiting);
        backlog.insert(backlog.len(), waiting);
        if backlog.bytes.get() > pause_bytes && !backlog.has_stalled() && !backpressure.has(bottleneck) {
            backpressure.begin(bottleneck);
            let rembus = Rc::clone(self);
            rt::spawn_local(async move {
                let backlog = rembus.hub().queues.backlogs.of(stage);
                until(|| backlog.len() == 0 || backlog.has_stalled()).await;
                rembus.end_bottleneck(bottleneck);
            })
            .detach();
        }
        self.press_back(bottleneck, link, bytes);
    }

    /// Delivers the publications that need no database and passes the others on, for as long as the shard runs.
    pub(super) async fn sort_submissions(self: Rc<Self>) {
        rt::name_task("rembus sorting");
        let Queues { backlogs, catalog, .. } = &self.hub().queues;
        let (unsorted, undecided) = (backlogs.of(Stage::Sorting), backlogs.of(Stage::LookUp));
        loop {
            if catalog.take_news() {
                while let Some(waiting) = undecided.remove(undecided.len().saturating_sub(1)) {
                    undecided.done(&waiting.name());
                    unsorted.count(&waiting);
                    unsorted.put_back(waiting);
                    coop::spend(1);
                    rt::yield_if_spent().await;
                }
            }
            let Some(waiting) = unsorted.remove(0) else {
                unsorted.changed.wait().await;
                continue;
            };
            let name = waiting.name();
            let is_behind = |stage| backlogs.of(stage).has(name.0, &name.1);
            match self.kind_for(&name, &waiting).filter(|_| !is_behind(Stage::LookUp)) {
                None => {
                    catalog.want(name.clone());
                    self.enter(Stage::LookUp, waiting);
                }
                Some(kind) if kind == Kind::DurableQueue || is_behind(Stage::Store) => {
                    self.enter(Stage::Store, waiting)
                }
                Some(kind) => self.publish(kind, name.0, &waiting.submission).await,
            }
            unsorted.done(&name);
            coop::spend(1);
            self.pace().await;
        }
    }

    /// What a publication's topic counts as. `None` if it has to be looked up first.
    fn kind_for(&self, name: &QueueName, Waiting { submission, arrived_ms, .. }: &Waiting) -> Option<Kind> {
        let catalog = &self.hub().queues.catalog;
        catalog.kind_at(name, *arrived_ms).or_else(|| {
            // An ack might promise that it is stored, and without subscribers nobody gains from an old answer.
            let is_urgent = catalog.has_stalled()
                && !message::is_acked(submission)
                && self.hub().router.borrow().has_live_subscribers(&submission.tenant, &name.1);
            is_urgent.then(|| catalog.kind(name)).flatten()
        })
    }
}
