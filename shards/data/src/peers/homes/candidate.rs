//! A member that may be a home, and the requests that it has. This shard judges it by its own link: it is usable for as long as it
//! answers requests, or gives its pulse in time.

use std::{
    cell::{Cell, OnceCell},
    future::poll_fn,
    rc::{Rc, Weak},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use queen_coop as coop;
use queen_fabric::members::Member;
use queen_ids::TenantId;
use queen_model::homes::{HomeAnswer, HomeAsk};
use queen_runtime::{self as rt, Task};
use queen_wire::peer::{Answer, Ask};

use crate::peers::{Peers, convert, link::OutstandingRequest};

/// How often to check whether it is silent.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// While it has requests, it is asked for its pulse after this long without an answer or a new request.
const BUSY_PULSE_AFTER: Duration = Duration::from_millis(60);
/// The time between pulses otherwise.
const PULSE_INTERVAL: Duration = Duration::from_secs(1);
/// The pulse has 100 ms. They pass in steps, so that a pause of this broker does not use them up.
const PULSE_STEP: Duration = Duration::from_millis(25);
const PULSE_STEPS: usize = 4;
/// A home may take its leases back after 200 ms without a frame. So they are in doubt if this broker has sent none for this long.
const OWN_SILENCE_MAX: Duration = Duration::from_millis(180);
/// The first pause before one that was never usable is asked again. It doubles up to [`PULSE_INTERVAL`].
const RETRY_MIN: Duration = Duration::from_millis(5);

pub(super) struct Candidate {
    pub(super) member: Member,
    pub(super) is_me: bool,
    /// Its place among the members.
    pub(super) place: Cell<u8>,
    /// The store's time in its last pulse, and when that came. `None` while it is not usable.
    clock: Cell<Option<(i64, Instant)>>,
    /// How often it was given up.
    lapses: Cell<u64>,
    requests: Cell<usize>,
    heard_at: Cell<Instant>,
    sent_at: Cell<Instant>,
    /// It runs for as long as a request may need it.
    watch: OnceCell<Task<()>>,
}

impl Candidate {
    pub(super) fn new(peers: &Rc<Peers>, member: &Member, is_me: bool, fingerprint: u64) -> Rc<Self> {
        let (place, clock, lapses, requests, watch) = Default::default();
        let [heard_at, sent_at] = [Instant::now(); 2].map(Cell::new);
        let candidate =
            Rc::new(Self { member: member.clone(), is_me, place, clock, lapses, requests, heard_at, sent_at, watch });
        if !is_me {
            candidate
                .watch
                .get_or_init(|| rt::spawn_local(keep_watch(Rc::clone(peers), Rc::downgrade(&candidate), fingerprint)));
        }
        candidate
    }

    pub(super) fn is_usable(&self) -> bool {
        self.is_me || self.clock.get().is_some()
    }

    /// The store's time, at the earliest. `None` unless it is another broker and usable.
    pub(super) fn store_us(&self) -> Option<i64> {
        self.clock.get().map(|(store_us, at)| store_us + at.elapsed().as_micros() as i64)
    }

    /// Sends a request. `None` if the link does not take it.
    pub(super) fn send(self: &Rc<Self>, peers: &Rc<Peers>, request: Vec<u8>) -> Option<Attempt> {
        self.check_own_silence(peers);
        let sent = self.is_usable().then(|| ask(peers, &self.member, request))??;
        self.sent_at.set(Instant::now());
        if self.requests.replace(self.requests.get() + 1) == 0 {
            self.heard_at.set(Instant::now());
        }
        peers.metrics.counters_mut().durable_forwarded += 1;
        Some(Attempt { peers: Rc::clone(peers), home: Rc::clone(self), lapses: self.lapses.get(), sent })
    }

    fn note_sending(&self, peers: &Peers) {
        self.check_own_silence(peers);
        self.sent_at.set(Instant::now());
    }

    fn check_own_silence(&self, peers: &Peers) {
        if self.requests.get() > 0 && self.sent_at.get().elapsed() >= OWN_SILENCE_MAX {
            self.give_up(peers);
        }
    }

    /// Leaves its requests in doubt, and its queues to others.
    fn give_up(&self, peers: &Peers) {
        if self.clock.take().is_some() {
            tracing::debug!(shard = peers.id(), "{} is no home of durable queues for now", self.member.id);
            self.lapses.update(|lapses| lapses + 1);
            peers.metrics.counters_mut().homes_lost += 1;
            peers.links.wake_requests(&self.member.id);
            peers.homes.recall_pops(|_| true);
        }
    }
}

fn ask(peers: &Peers, member: &Member, bytes: Vec<u8>) -> Option<OutstandingRequest> {
    peers.links.get(&member.id)?.ask(&convert::request(TenantId::DEFAULT, Ask::Durable(bytes))).ok()
}

async fn keep_watch(peers: Rc<Peers>, weak: Weak<Candidate>, fingerprint: u64) {
    let (mut retry, mut was_usable) = (RETRY_MIN, false);
    while let Some(member) = weak.upgrade().inspect(|it| it.note_sending(&peers)).map(|it| it.member.clone()) {
        let asked_at = Instant::now();
        let pulse = pulse(&peers, &member).await;
        let Some(candidate) = weak.upgrade() else { return };
        match pulse {
            Some(HomeAnswer::Pulse(pulse)) if pulse.fingerprint == fingerprint => {
                candidate.heard_at.set(Instant::now());
                if candidate.clock.replace(Some((pulse.store_us, Instant::now()))).is_none() {
                    peers.homes.recall_pops(|_| true);
                }
                was_usable = true;
            }
            None if candidate.heard_at.get() > asked_at && candidate.requests.get() > 0 => {}
            None if peers.links.get(&member.id).is_some_and(|link| link.is_receiving_since(asked_at)) => {}
            _ => candidate.give_up(&peers),
        }
        drop(candidate);
        let is_due = |it: Rc<Candidate>| {
            it.requests.get() > 0 && it.heard_at.get().min(it.sent_at.get()).elapsed() >= BUSY_PULSE_AFTER
        };
        while asked_at.elapsed() < PULSE_INTERVAL {
            if !was_usable {
                rt::sleep(retry).await;
                retry = PULSE_INTERVAL.min(2 * retry);
                break;
            }
            rt::sleep(CHECK_INTERVAL).await;
            if weak.upgrade().filter(|candidate| candidate.is_usable()).is_some_and(is_due) {
                break;
            }
        }
    }
}

/// `None` if the answer does not come in time.
async fn pulse(peers: &Peers, member: &Member) -> Option<HomeAnswer> {
    let Some(mut sent) = ask(peers, member, HomeAsk::PULSE.to_vec()) else { return Some(HomeAnswer::Declined) };
    for _ in 0..PULSE_STEPS {
        match rt::timeout(PULSE_STEP, poll_fn(|cx| sent.poll(cx))).await {
            Some(Ok(Answer::Replied(bytes))) => return HomeAnswer::read(&bytes),
            Some(_) => return Some(HomeAnswer::Declined),
            None => {}
        }
    }
    None
}

/// A request at a home. Dropping it cancels the request there.
pub(super) struct Attempt {
    peers: Rc<Peers>,
    home: Rc<Candidate>,
    lapses: u64,
    sent: OutstandingRequest,
}

impl Attempt {
    /// Ready with the bytes of the answer, or with `None` if the request is in doubt.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Vec<u8>>> {
        self.home.check_own_silence(&self.peers);
        if self.lapses != self.home.lapses.get() {
            return Poll::Ready(None);
        }
        Poll::Ready(match ready!(self.sent.poll(cx)) {
            Ok(Answer::Replied(bytes)) => {
                self.home.heard_at.set(Instant::now());
                Some(bytes)
            }
            Ok(_) => None,
            Err(_) => {
                self.home.give_up(&self.peers);
                None
            }
        })
    }

    /// Has a pop answered now.
    pub(super) fn end_wait(&self) {
        self.sent.end_wait();
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.home.requests.update(|requests| requests - 1);
    }
}

/// Reads what [`Attempt::poll`] has returned.
pub(super) async fn read_answer(bytes: Option<Vec<u8>>) -> Option<HomeAnswer> {
    let bytes = bytes?;
    rt::sliced(bytes.len() / coop::UNIT_BYTES, || HomeAnswer::read(&bytes)).await
}
