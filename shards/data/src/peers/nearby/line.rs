//! The workers of one queue on one shard, and the calls that are about to go to them.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    task::Waker,
    time::{Duration, Instant},
};

use queen_coop as coop;
use queen_runtime as rt;

use super::{
    calls::{HeldCall, TakenCalls},
    watch::Watch,
};
use crate::{peers::Peers, shard::protocol::PopAsk};

/// How long a call waits for a busy worker before it goes to the owner. It only does so if workers come back within this time.
pub(super) const HOLD: Duration = Duration::from_millis(2);

/// What the calls in all lines of a shard may take.
const HELD_BYTES_MAX: usize = 4 << 20;

pub(super) struct Line {
    /// The pop that has opened it. The others name the same partition, or none as well.
    pub(super) pop: PopAsk,
    pub(super) hash: u64,
    pub(super) watch: Watch,
    /// The pops that could take a call now, in the order of their arrival, and the sum of their batches.
    ready: RefCell<BTreeMap<u64, Waker>>,
    room: Cell<usize>,
    tickets: Cell<u64>,
    /// Those and the ones that are fetching messages.
    pub(super) pops: Cell<usize>,
    calls: RefCell<VecDeque<HeldCall>>,
    /// When a pop last got messages, and whether the pop after that came within [`HOLD`].
    served_at: Cell<Option<Instant>>,
    is_quick: Cell<bool>,
}

impl Line {
    pub(super) fn new(pop: PopAsk, hash: u64) -> Self {
        let (watch, ready, room, tickets, pops, calls, served_at, is_quick) = Default::default();
        Self { pop, hash, watch, ready, room, tickets, pops, calls, served_at, is_quick }
    }

    pub(super) fn is_unused(&self) -> bool {
        self.pops.get() == 0 && self.watch.is_off()
    }

    /// Notes a new pop.
    pub(super) fn join(&self) {
        self.pops.update(|pops| pops + 1);
        self.is_quick.set(self.was_just_served());
    }

    pub(super) fn note_served(&self) {
        self.served_at.set(Some(rt::poll_started()));
    }

    fn was_just_served(&self) -> bool {
        self.served_at.get().is_some_and(|at| rt::poll_started() < at + HOLD)
    }

    /// Adds a pop to the ready ones, and returns its ticket.
    pub(super) fn stand(&self, batch: u32, waker: &Waker) -> u64 {
        let ticket = self.tickets.replace(self.tickets.get() + 1);
        self.ready.borrow_mut().insert(ticket, waker.clone());
        self.room.update(|room| room + batch.max(1) as usize);
        ticket
    }

    /// Whether it is a ready pop's turn. Its task is woken when that may change.
    pub(super) fn is_first(&self, ticket: u64, waker: &Waker) -> bool {
        let mut ready = self.ready.borrow_mut();
        ready.get_mut(&ticket).expect("it is ready").clone_from(waker);
        ready.first_key_value().is_some_and(|(first, _)| *first == ticket)
    }

    pub(super) fn leave(&self, ticket: u64, batch: u32) {
        self.ready.borrow_mut().remove(&ticket);
        self.room.update(|room| room - batch.max(1) as usize);
        if self.has_calls() || self.watch.has_messages() {
            self.wake_first();
        }
        if self.calls.borrow().len() > self.room.get() {
            self.watch.note_waiting_call();
        }
    }

    pub(super) fn wake_first(&self) {
        self.ready.borrow().values().take(1).for_each(Waker::wake_by_ref);
    }

    pub(super) fn wake_all(&self) {
        self.ready.borrow().values().cloned().for_each(rt::wake_within_budget);
    }

    pub(super) fn has_calls(&self) -> bool {
        !self.calls.borrow().is_empty()
    }

    /// Whether a worker would get a call now, or in a moment.
    pub(super) fn takes_call(self: &Rc<Self>, peers: &Rc<Peers>) -> bool {
        let expects_worker =
            || self.is_quick.get() && self.watch.stands_for_pops() && (self.room.get() > 0 || self.was_just_served());
        (self.calls.borrow().len() < self.room.get() || expects_worker())
            && peers.nearby.held_bytes.get() < HELD_BYTES_MAX
            && Watch::ensure(self, peers)
    }

    pub(super) fn hold(&self, peers: &Peers, call: HeldCall) {
        peers.nearby.held_bytes.update(|bytes| bytes + call.memory_bytes());
        let mut calls = self.calls.borrow_mut();
        calls.push_back(call);
        if calls.len() == 1 {
            self.wake_first();
        }
        if calls.len() > self.room.get() {
            self.watch.note_waiting_call();
        }
    }

    fn take_calls(self: &Rc<Self>, peers: &Rc<Peers>, count: usize) -> TakenCalls {
        let taken = Vec::from_iter(self.calls.borrow_mut().drain(..count));
        peers.nearby.held_bytes.update(|bytes| bytes - taken.iter().map(HeldCall::memory_bytes).sum::<usize>());
        coop::spend(count / 4);
        TakenCalls::new(peers, self, taken)
    }

    /// Takes a ready pop's share of the calls. `None` if all have ended.
    pub(super) fn take_share(self: &Rc<Self>, peers: &Rc<Peers>, pop: &PopAsk) -> Option<TakenCalls> {
        let ended = self.calls.borrow().iter().take_while(|call| !call.is_open(peers)).count();
        drop(self.take_calls(peers, ended));
        let calls = self.calls.borrow();
        let share = calls.len().div_ceil(self.ready.borrow().len()).min(pop.batch.max(1) as usize);
        let mut room_bytes = pop.bytes_max.map_or(usize::MAX, |bytes| bytes.get() as usize).min(4 * coop::STEP_BYTES);
        let fits = |call: &&HeldCall| {
            let has_room = room_bytes > 0;
            room_bytes = room_bytes.saturating_sub(call.memory_bytes());
            has_room && call.is_open(peers)
        };
        let count = calls.iter().take(share).take_while(fits).count();
        drop(calls);
        (count > 0).then(|| self.take_calls(peers, count))
    }

    /// Sends some of the calls to the owner that have waited for too long. Returns when the next one has.
    pub(super) fn spill(self: &Rc<Self>, peers: &Rc<Peers>) -> Option<Instant> {
        let (now, due) = (Instant::now(), |call: &HeldCall| call.message.since + HOLD);
        let overdue = self.calls.borrow().iter().take(coop::BUDGET_UNITS).take_while(|call| due(call) <= now).count();
        drop(self.take_calls(peers, overdue));
        self.calls.borrow().front().map(due)
    }
}
