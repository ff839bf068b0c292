//! The lines in which acquires wait for locks and semaphores, in the order of their arrival at this broker.
//!
//! A line only decides who tries when. The attempts are ordinary transactions that the waiters send. The first in line tries
//! after each release at this broker, and at intervals, which finds expiries and the releases at other brokers. The others
//! try only if their owner is seen to hold a permit.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use hashbrown::HashMap;
use queen_contracts::{
    lock_lines::{LineAsk, LinePosition, Refusal, WaiterId},
    store::{StoreAnswer, StoreProtocol},
};
use queen_coop as coop;
use queen_fabric::port::{Port, Ticket};
use queen_ids::TenantId;
use queen_model::{
    key::{Change, KeyOp},
    permit::{self, PermitChange},
    request::Request,
};

/// The time between two attempts of the first in a line.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The interval is at least this long for each line, so that all together make at most 10,000 attempts a second.
const POLL_INTERVAL_PER_LINE: Duration = Duration::from_micros(100);

type LineKey = (TenantId, Arc<str>);

/// All lines. Each waiter holds a permit for a parked request, which limits their number.
#[derive(Default)]
pub(super) struct LockLines {
    lines: BTreeMap<LineKey, Line>,
    waiters: BTreeMap<WaiterId, Waiter>,
    last_waiter: WaiterId,
    parked: HashMap<Ticket, WaiterId>,
    /// When the first of each line tries again.
    polls: BTreeSet<(Instant, WaiterId)>,
    /// The locks of which requests in progress may free a slot. A line may form before they are committed.
    releases: HashMap<Ticket, Vec<LineKey>>,
}

/// It has at least one waiter.
struct Line {
    order: BTreeSet<WaiterId>,
    by_owner: BTreeSet<(Arc<str>, WaiterId)>,
    refusal: Refusal,
}

struct Waiter {
    line: LineKey,
    owner: Option<Arc<str>>,
    state: State,
}

enum State {
    Trying,
    /// It is trying, but may have read the slots before a change.
    Outdated,
    Parked {
        ticket: Ticket,
        poll_at: Option<Instant>,
    },
}

impl LockLines {
    /// Serves a waiter's request.
    pub(super) fn ask(&mut self, ticket: Ticket, ask: LineAsk, port: &Port<StoreProtocol>) {
        match ask {
            LineAsk::Join { tenant, lock, owner } => {
                let id = self.join((tenant, lock), owner);
                self.answer(ticket, id, port);
            }
            LineAsk::Wait(id, refusal) => self.wait(ticket, id, refusal, port),
            LineAsk::Leave { waiter, has_permit } => {
                self.answer(ticket, waiter, port);
                self.leave(waiter, has_permit, port);
            }
        }
    }

    /// Ends a wait. Returns whether the ticket is that of one.
    pub(super) fn cancel(&mut self, ticket: Ticket, port: &Port<StoreProtocol>) -> bool {
        self.parked.get(&ticket).copied().inspect(|&id| self.wake(id, port)).is_some()
    }

    /// Puts the acquires of a request that does not wait behind their lines, and notes its releases.
    pub(super) fn start_request(&mut self, ticket: Ticket, request: &mut Request) {
        let Request::Transaction(transaction) = request else { return };
        let tenant = transaction.tenant;
        for op in &mut transaction.keys {
            let KeyOp::Write { name, change, .. } = op else { continue };
            match change {
                Change::Permit(PermitChange::Acquire { lock, waits: false, waiters_ahead, .. }) => {
                    *waiters_ahead =
                        self.lines.get(&(tenant, Arc::clone(lock))).map_or(0, |line| line.order.len() as u32);
                }
                Change::Permit(PermitChange::Release { .. }) | Change::Delete { .. } => {
                    if let Some(lock) = permit::lock_of(name) {
                        self.releases.entry(ticket).or_default().push((tenant, lock.into()));
                    }
                }
                _ => {}
            }
        }
    }

    /// Hands over the locks that a request may have freed, whatever its answer.
    pub(super) fn end_request(&mut self, ticket: Ticket, port: &Port<StoreProtocol>) {
        if !self.releases.is_empty() {
            self.releases.remove(&ticket).iter().flatten().for_each(|line| self.wake_first(line, port));
        }
    }

    /// Wakes the waiters whose interval is over. Returns when the next one's is.
    pub(super) fn turn(&mut self, port: &Port<StoreProtocol>) -> Option<Instant> {
        loop {
            let &(at, id) = self.polls.first()?;
            if at > Instant::now() {
                return Some(at);
            }
            self.wake(id, port);
        }
    }

    fn join(&mut self, key: LineKey, owner: Option<Arc<str>>) -> WaiterId {
        self.last_waiter += 1;
        let id = self.last_waiter;
        let new = || Line { order: BTreeSet::new(), by_owner: BTreeSet::new(), refusal: Ok(Arc::default()) };
        let line = self.lines.entry(key.clone()).or_insert_with(new);
        line.order.insert(id);
        line.by_owner.extend(owner.clone().map(|owner| (owner, id)));
        self.waiters.insert(id, Waiter { line: key, owner, state: State::Trying });
        id
    }

    fn wait(&mut self, ticket: Ticket, id: WaiterId, refusal: Option<Refusal>, port: &Port<StoreProtocol>) {
        let interval = POLL_INTERVAL.max(POLL_INTERVAL_PER_LINE * self.lines.len() as u32);
        let waiter = self.waiters.get_mut(&id).expect("it has joined");
        let key = waiter.line.clone();
        let line = self.lines.get_mut(&key).expect("a waiter has a line");
        if let Some(refusal) = &refusal {
            line.refusal.clone_from(refusal);
        }
        let poll_at = (line.order.first() == Some(&id)).then(|| Instant::now() + interval);
        let (is_outdated, has_owner) = (matches!(waiter.state, State::Outdated), waiter.owner.is_some());
        waiter.state = State::Parked { ticket, poll_at };
        self.parked.insert(ticket, id);
        self.polls.extend(poll_at.map(|at| (at, id)));
        if is_outdated {
            self.wake(id, port);
        }
        match refusal {
            Some(Ok(holders)) => {
                holders.iter().filter_map(|it| it.owner.as_ref()).for_each(|owner| self.wake_owner(&key, owner, port));
            }
            // The next attempt of the first shows whether that owner holds a permit. Many arrivals share it.
            None if has_owner => self.wake_first(&key, port),
            Some(Err(_)) | None => {}
        }
    }

    fn leave(&mut self, id: WaiterId, has_permit: bool, port: &Port<StoreProtocol>) {
        let Waiter { line: key, owner, .. } = self.waiters.remove(&id).expect("it has joined");
        let line = self.lines.get_mut(&key).expect("a waiter has a line");
        let was_first = line.order.first() == Some(&id);
        line.order.remove(&id);
        if line.order.is_empty() {
            self.lines.remove(&key);
            return;
        }
        if let Some(owner) = owner {
            line.by_owner.remove(&(Arc::clone(&owner), id));
            if has_permit {
                self.wake_owner(&key, &owner, port);
            }
        }
        if was_first {
            self.wake_first(&key, port);
        }
    }

    fn wake_first(&mut self, key: &LineKey, port: &Port<StoreProtocol>) {
        if let Some(&id) = self.lines.get(key).and_then(|line| line.order.first()) {
            self.wake(id, port);
        }
    }

    /// Wakes the first waiter with this owner. When that one leaves with the permit, it wakes the next.
    fn wake_owner(&mut self, key: &LineKey, owner: &Arc<str>, port: &Port<StoreProtocol>) {
        coop::spend(1);
        let first = self.lines[key].by_owner.range((Arc::clone(owner), 0)..).next();
        if let Some(&(_, id)) = first.filter(|(found, _)| found == owner) {
            self.wake(id, port);
        }
    }

    /// Lets a waiter try again, now or after its present attempt.
    fn wake(&mut self, id: WaiterId, port: &Port<StoreProtocol>) {
        coop::spend(1);
        let state = &mut self.waiters.get_mut(&id).expect("it has joined").state;
        let State::Parked { ticket, poll_at } = *state else {
            *state = State::Outdated;
            return;
        };
        *state = State::Trying;
        self.parked.remove(&ticket);
        if let Some(at) = poll_at {
            self.polls.remove(&(at, id));
        }
        self.answer(ticket, id, port);
    }

    fn answer(&self, ticket: Ticket, id: WaiterId, port: &Port<StoreProtocol>) {
        let line = &self.lines[&self.waiters[&id].line];
        let ahead = if line.order.first() == Some(&id) { 0 } else { line.order.len() as u32 - 1 };
        let place = LinePosition { waiter: id, ahead, refusal: line.refusal.clone() };
        port.answer(ticket, StoreAnswer::LockLine(Box::new(place)));
    }
}
