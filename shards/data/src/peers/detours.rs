//! Calls go around an owner that is quiet. Its *stand-in* is the member that would own the queue's default partition without it.
//!
//! - A pop that may be a worker's also waits at the stand-in, as a [`SecondPop`].
//! - A call with a deadline goes there, once the queue has had such a pop. Until then it waits at its caller's node.
//! - The pops of a quiet member's own workers stop waiting elsewhere, at its [`Alarms`].
//! - When the owner is heard again, the [handover](super::handover) returns the calls that are left.
//!
//! The owner may only be slow, so nothing else leaves it, and nothing is sent twice.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::Rc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::LocalBoxFuture;
use queen_ephemeral::{Millis, inbox};
use queen_ids::{QueueKey, TenantId};
use queen_listener::net::timeouts::{Slot, Timeouts};
use queen_runtime as rt;
use queen_wire::peer::{Pop, Purpose};

use super::{DEFAULT_PARTITION, Owner, Peers, request::RoutedRequest};
use crate::shard::{
    pending::Outcome,
    protocol::{PopAsk, PushAsk},
};

/// How long a pop waits at a stand-in at a time, and the pause before it does so again.
const SECOND_WAIT_MS: Millis = 1_000;
const SECOND_PAUSE: Duration = Duration::from_millis(5);

/// How often the mesh is told that there are calls with deadlines.
const TELL_EVERY_MS: Millis = 1_000;

/// The most queues for which a shard stands in. The calls of further ones wait for their owner.
const QUEUES_MAX: usize = 16_384;

#[derive(Default)]
pub(super) struct Detours {
    /// The queues that have had a second pop on this shard, and whether they have had a call too.
    queues: RefCell<HashMap<QueueKey, bool>>,
    /// The tasks that are woken when the quiet members change.
    watchers: Timeouts,
    tell_at_ms: Cell<Millis>,
}

/// Whether a pop waits at a stand-in too.
pub(super) fn may_be_workers(pop: &Pop) -> bool {
    pop.auto_ack
        && pop.wait_ms > 0
        && pop.group.is_none()
        && pop.partition.as_deref().is_none_or(|partition| partition == DEFAULT_PARTITION)
}

/// Whether a push goes to a stand-in.
pub(super) fn has_deadline(partition: &str, purpose: Purpose) -> bool {
    matches!(purpose, Purpose::Call(terms) if terms.has_deadline) && partition == DEFAULT_PARTITION
}

impl Peers {
    /// A call with a deadline has begun. The mesh looks out for quiet members only while there are such calls.
    pub(super) fn note_deadline(&self, now_ms: Millis) {
        if self.node.cluster.is_some() && now_ms >= self.detours.tell_at_ms.get() {
            self.detours.tell_at_ms.set(now_ms + TELL_EVERY_MS);
            rt::spawn_local(self.mesh.note_deadlines()).detach();
        }
    }

    /// The stand-in for a queue. `None` unless the owner of its default partition is quiet.
    pub(super) fn stand_in(&self, tenant: TenantId, queue: &str) -> Option<Owner> {
        let members = self.mesh.members();
        let members = members.as_deref().filter(|members| !members.quiet.is_empty() && !inbox::is_inbox(queue))?;
        members.owner(tenant, queue, DEFAULT_PARTITION).filter(|owner| members.is_quiet(&owner.id))?;
        let next = members.owner_among(tenant, queue, DEFAULT_PARTITION, |member| !members.is_quiet(&member.id))?;
        Some(if members.is_me(next) { Owner::Local } else { Owner::Remote(next.clone()) })
    }

    fn stands_in_for(&self, QueueKey { tenant, queue }: &QueueKey) -> bool {
        self.stand_in(*tenant, queue) == Some(Owner::Local)
            && self.owner(*tenant, queue, DEFAULT_PARTITION) == self.id()
    }

    /// Call this after each change of the members.
    pub(super) fn update_detours(&self) {
        let mut queues = self.detours.queues.borrow_mut();
        if queues.extract_if(|key, _| !self.stands_in_for(key)).filter(|(_, has_calls)| *has_calls).count() > 0 {
            self.changes.check_again();
        }
        self.detours.watchers.wake_all();
        for id in self.mesh.members().iter().flat_map(|members| &members.quiet) {
            self.engine.borrow_mut().expect_workers(self.engine_now_ms());
            self.links.wake_requests(id);
        }
    }

    /// Whether this shard serves a pop in place of the owner.
    pub(crate) fn admit_second_pop(&self, pop: &PopAsk) -> bool {
        let mut queues = self.detours.queues.borrow_mut();
        let is_admitted = (pop.auto_ack && pop.group.is_none() && (1..=SECOND_WAIT_MS).contains(&pop.wait_ms))
            && pop.partition.as_deref() == Some(DEFAULT_PARTITION)
            && self.stands_in_for(&pop.key)
            && (queues.len() < QUEUES_MAX || queues.contains_key(&pop.key));
        if is_admitted {
            queues.entry(pop.key.clone()).or_default();
        }
        is_admitted
    }

    /// The same for a push. A stand-in does not know all workers, so it never says that there is none.
    pub(crate) fn admit_diverted_call(&self, push: &mut PushAsk) -> bool {
        let mut queues = self.detours.queues.borrow_mut();
        let has_calls = queues.get_mut(&push.key).filter(|_| has_deadline(&push.partition, push.purpose));
        let (Some(has_calls), Purpose::Call(terms)) = (has_calls, &mut push.purpose) else { return false };
        (*has_calls, terms.fails_fast) = (true, false);
        true
    }

    /// Whether a partition has had calls in place of its owner, and keeps them for now.
    pub(super) fn has_diverted_calls(&self, tenant: TenantId, queue: &str, partition: &str) -> bool {
        let queues = self.detours.queues.borrow();
        !queues.is_empty()
            && partition == DEFAULT_PARTITION
            && queues.get(&QueueKey { tenant, queue: queue.to_owned() }) == Some(&true)
    }

    /// Whether a pop from any partition has to pass this node by. It could lease such a call, and its ack would go to the owner.
    pub(crate) fn hides_calls_from(&self, pop: &PopAsk) -> bool {
        pop.unless_empty
            && (!pop.auto_ack || pop.group.is_some())
            && self.has_diverted_calls(pop.key.tenant, &pop.key.queue, DEFAULT_PARTITION)
    }
}

/// Wakes a task when the quiet members change.
pub(super) struct Watcher {
    peers: Rc<Peers>,
    slot: (usize, Rc<Slot>),
}

impl Watcher {
    pub(super) fn new(peers: &Rc<Peers>) -> Self {
        Self { peers: Rc::clone(peers), slot: peers.detours.watchers.add_slot() }
    }

    pub(super) fn arm(&self, cx: &mut Context<'_>) {
        self.slot.1.arm(Millis::MAX, cx);
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.peers.detours.watchers.remove_slot(self.slot.0);
    }
}

/// The moments at which one member becomes quiet.
pub(super) struct Alarms {
    watcher: Watcher,
    id: String,
    is_quiet: bool,
}

impl Alarms {
    pub(super) fn new(peers: &Rc<Peers>, id: String) -> Self {
        Self { watcher: Watcher::new(peers), id, is_quiet: false }
    }

    /// Whether there has been one since the last call. The task is woken at the next.
    pub(super) fn has_new(&mut self, cx: &mut Context<'_>) -> bool {
        self.watcher.arm(cx);
        let is_quiet = self.watcher.peers.mesh.members().as_ref().is_some_and(|members| members.is_quiet(&self.id));
        !std::mem::replace(&mut self.is_quiet, is_quiet) && is_quiet
    }
}

/// A pop's wait at a stand-in. Its task is woken when that may have changed.
pub(super) struct SecondPop {
    pub(super) stand_in: Owner,
    watcher: Watcher,
    popped: LocalBoxFuture<'static, Outcome>,
}

impl SecondPop {
    pub(super) fn new(peers: &Rc<Peers>, stand_in: Owner, tenant: TenantId, pop: &Pop) -> Self {
        let pop = Pop { partition: Some(DEFAULT_PARTITION.to_owned()), wait_ms: SECOND_WAIT_MS, ..pop.clone() };
        let asker = Rc::clone(peers);
        let popped = Box::pin(async move {
            loop {
                match Outcome::of(RoutedRequest::start_second(&asker, tenant, pop.clone())).await {
                    popped @ Outcome::Popped(_, Some(_)) => return popped,
                    _ => rt::sleep(SECOND_PAUSE).await,
                }
            }
        });
        Self { stand_in, watcher: Watcher::new(peers), popped }
    }

    /// Ready with messages only.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        self.watcher.arm(cx);
        self.popped.as_mut().poll(cx)
    }
}
