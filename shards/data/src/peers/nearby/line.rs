//! The workers of one queue on one shard, and the calls that are about to go to them.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    task::Waker,
    time::{Duration, Instant},
};

use queen_coop as coop;
use queen_ephemeral::{PassedCall, Request};
use queen_fabric::port::Ticket;
use queen_ids::CallTerms;
use queen_runtime as rt;

use super::watch::Watch;
use crate::{
    peers::{
        DEFAULT_PARTITION, Peers,
        inbox::{Caller, OutgoingCall},
    },
    shard::{
        claim::{DeliveryClaim, RemoteClaim},
        pending::Outcome,
        protocol::{Answer, Ask, PopAsk},
    },
};

/// How long a call waits for a busy worker before it goes to the owner. It only does so if workers come back within this time.
pub(super) const HOLD: Duration = Duration::from_millis(2);

/// What the calls in all lines of a shard may take, and what each takes besides its payload.
const HELD_BYTES_MAX: usize = 4 << 20;
const CALL_BYTES: usize = 192;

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

pub(super) struct HeldCall {
    /// The payload, and behind it the name of the inbox.
    bytes: Vec<u8>,
    payload_bytes: usize,
    terms: CallTerms,
    since: Instant,
    origin: Origin,
}

/// Where a call has its inbox.
pub(super) enum Origin {
    Here(Caller),
    Shard(Ticket),
}

impl HeldCall {
    pub(super) fn new(payload: &[u8], (inbox, terms): Request<'_>, origin: Origin) -> Self {
        let (bytes, since) = ([payload, inbox.as_bytes()].concat(), rt::poll_started());
        Self { bytes, payload_bytes: payload.len(), terms, since, origin }
    }

    fn passed_at(&self, now: Instant) -> PassedCall<'_> {
        let (payload, inbox) = self.bytes.split_at(self.payload_bytes);
        let request = (str::from_utf8(inbox).expect("it was text"), self.terms);
        PassedCall { payload, request, waited_us: now.saturating_duration_since(self.since).as_micros() as u64 }
    }

    fn memory_bytes(&self) -> usize {
        CALL_BYTES + self.payload_bytes
    }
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

    fn take_calls(&self, peers: &Peers, count: usize) -> Vec<HeldCall> {
        let taken = Vec::from_iter(self.calls.borrow_mut().drain(..count));
        peers.nearby.held_bytes.update(|bytes| bytes - taken.iter().map(HeldCall::memory_bytes).sum::<usize>());
        coop::spend(count / 4);
        taken
    }

    /// Gives a ready pop its share of the calls. If the engine does not let them pass, they go to the owner, which knows what to tell their callers.
    pub(super) fn pass(self: &Rc<Self>, peers: &Rc<Peers>, pop: &PopAsk) -> Option<Outcome> {
        let (now, mut bytes) = (rt::poll_started(), 0);
        let is_alive = |call: &HeldCall| match call.origin {
            Origin::Here(caller) => peers.engine.borrow().is_inbox_open(caller.inbox),
            Origin::Shard(_) => now < call.since + Duration::from_millis(call.terms.wait_ms.into()),
        };
        while self.calls.borrow().front().is_some_and(|call| !is_alive(call)) {
            self.send_on(peers, self.take_calls(peers, 1));
        }
        let calls = self.calls.borrow();
        let fits = |call: &&HeldCall| {
            bytes += call.memory_bytes();
            is_alive(call) && bytes <= 4 * coop::STEP_BYTES
        };
        let share = calls.len().div_ceil(self.ready.borrow().len()).min(pop.batch.max(1) as usize);
        let count = calls.iter().take(share).take_while(fits).count();
        let passed = (count > 0)
            .then(|| peers.pass_calls_here(&pop.as_pop(), calls.iter().take(count).map(|call| call.passed_at(now))))?;
        drop(calls);
        let Some((count, messages)) = passed else {
            self.send_on(peers, self.take_calls(peers, count));
            return None;
        };
        let calls = self.take_calls(peers, count);
        peers.metrics.counters_mut().nearby_calls += count as u64;
        self.watch.note_passed(now, calls.iter().map(|call| call.terms.wait_ms).max().unwrap_or(0));
        let claim = PassedCalls { peers: Rc::clone(peers), line: Rc::clone(self), calls };
        Some(Outcome::Popped(messages, Some(DeliveryClaim::Elsewhere(Box::new(claim)))))
    }

    /// Sends some of the calls to the owner that have waited for too long. Returns when the next one has.
    pub(super) fn spill(&self, peers: &Rc<Peers>) -> Option<Instant> {
        let now = Instant::now();
        let overdue =
            self.calls.borrow().iter().take(coop::BUDGET_UNITS).take_while(|call| call.since + HOLD <= now).count();
        self.send_on(peers, self.take_calls(peers, overdue));
        self.calls.borrow().front().map(|call| call.since + HOLD)
    }

    fn send_on(&self, peers: &Rc<Peers>, calls: Vec<HeldCall>) {
        let (key, now) = (&self.pop.key, Instant::now());
        for call in calls {
            let PassedCall { payload, request: (inbox, mut terms), waited_us } = call.passed_at(now);
            terms.wait_ms = u64::from(terms.wait_ms).saturating_sub(waited_us / 1000) as u32;
            match call.origin {
                Origin::Here(caller) => peers.send_to_owner(key, payload, (inbox, terms), caller),
                Origin::Shard(ticket) => {
                    let (tenant, queue, request) = (key.tenant, &key.queue, (inbox, terms));
                    let call = OutgoingCall { tenant, queue, partition: DEFAULT_PARTITION, payload, request };
                    peers.lanes.answer(ticket, Answer::Moved(Box::new(Ask::Offer(call.copy()))));
                }
            }
            coop::spend(1);
        }
    }
}

/// Calls on their way to a worker. If they do not arrive, they go to the owner.
struct PassedCalls {
    peers: Rc<Peers>,
    line: Rc<Line>,
    calls: Vec<HeldCall>,
}

impl RemoteClaim for PassedCalls {
    fn confirm(self: Box<Self>) {
        for call in self.calls {
            if let Origin::Shard(ticket) = call.origin {
                self.peers.lanes.answer(ticket, Answer::Taken);
            }
        }
    }

    fn requeue(self: Box<Self>) {
        // Its caller may be in the middle of a response.
        rt::spawn_local(async move { self.line.send_on(&self.peers, self.calls) }).detach();
    }
}
