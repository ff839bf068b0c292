//! A client's pop at its first broker. It waits at its queue's home, and moves when that changes.
//!
//! The pop of a split group stays at this broker's share, unless another has less than half as many pops. So each share is served,
//! wherever the workers are. If its share has nothing, it goes on to the next.

use std::{
    cell::Cell,
    future::{Future, poll_fn},
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Waker},
    time::{Duration, Instant},
};

use queen_contracts::{
    homes::group_key,
    store::{StoreAnswer, StoreAsk},
};
use queen_fabric::budget::PoolPermit;
use queen_model::{
    homes::{HOMES_MAX, HomeAnswer, HomeAsk, Share, Terms, VALID_US},
    request::{Answer, Failure, PopRequest, Popped, Request},
};
use queen_runtime as rt;

use super::{
    candidate::{Attempt, Candidate, read_answer},
    doubts::Doubt,
};
use crate::{peers::Peers, shard::store::LeasedMessages};

/// How long a pop waits at one share.
const SHARE_WAIT_MS: u64 = 100;

/// One pop in this many goes to any share, to learn its load.
const SAMPLE_POPS: u64 = 32;

/// The pops at a share: this shard's, and those that others had at its last answer.
#[derive(Default)]
pub(super) struct Load {
    own: Cell<u32>,
    others: Cell<u32>,
}

/// One for each share of a group.
pub(super) type Loads = Rc<[Load]>;

/// What calls a pop back from where it waits.
#[derive(Default)]
pub(super) struct Recall {
    pub(super) queue: u64,
    is_ended: Cell<bool>,
    may_have_moved: Cell<bool>,
    waker: Cell<Option<Waker>>,
}

impl Recall {
    pub(super) fn new(queue: u64) -> Rc<Self> {
        Rc::new(Self { queue, ..Self::default() })
    }

    pub(super) fn end_wait(&self) {
        self.is_ended.set(true);
        self.reroute();
    }

    pub(super) fn reroute(&self) {
        self.may_have_moved.set(true);
        self.waker.take().into_iter().for_each(rt::wake_within_budget);
    }
}

/// Where a pop is served. It counts towards the load of its share until it is dropped.
#[derive(Default)]
struct Route {
    /// `None` if the queue has no home.
    home: Option<Rc<Candidate>>,
    share: Option<(Share, Loads)>,
    may_split: bool,
}

impl Drop for Route {
    fn drop(&mut self) {
        self.share.iter().for_each(|(share, loads)| loads[usize::from(share.index)].own.update(|pops| pops - 1));
    }
}

struct Pop {
    peers: Rc<Peers>,
    request: PopRequest,
    recall: Rc<Recall>,
    /// Its key among the waiting pops.
    key: usize,
    /// A bit for each share that has had nothing for it.
    visited: u64,
    /// Whether the present attempt was told to stop waiting.
    is_recalled: bool,
    /// The attempt at another broker, and the lease that may come of it.
    attempt: Option<Attempt>,
    doubt: Option<Doubt>,
}

/// Serves a pop that [may have a home](PopRequest::queue_for_home).
pub(super) async fn run(peers: Rc<Peers>, request: PopRequest, recall: Rc<Recall>) -> StoreAnswer {
    let (key, started) = (peers.homes.waiting.borrow_mut().insert(Rc::clone(&recall)), Instant::now());
    let (wait_ms, mut skipped, mut failures) = (request.wait_ms, 0, 0);
    let left_ms = || wait_ms.saturating_sub(started.elapsed().as_millis() as u64);
    let mut pop = Pop { peers, request, recall, key, visited: 0, is_recalled: false, attempt: None, doubt: None };
    loop {
        let route = if failures < 2 { pop.route() } else { Route::default() };
        let wait_max_ms = if pop.recall.is_ended.get() {
            0
        } else if route.share.is_some() {
            SHARE_WAIT_MS
        } else {
            u64::MAX
        };
        (pop.request.wait_ms, pop.is_recalled) = (left_ms().min(wait_max_ms), false);
        let mut answer = match route.home.as_ref().filter(|home| !home.is_me) {
            None => pop.ask_own(&route).await,
            Some(home) => match Box::pin(pop.ask_home(home, &route)).await {
                Some(popped) => StoreAnswer::Log(Box::new(Answer::Popped(popped)), PoolPermit::default()),
                None => {
                    // One that was given up has a successor.
                    failures += if home.is_usable() { 2 } else { 1 };
                    pop.peers.metrics.counters_mut().durable_repeated += 1;
                    continue;
                }
            },
        };
        let StoreAnswer::Log(logged, _) = &mut answer else { return answer };
        let Answer::Popped(popped) = &mut **logged else { return answer };
        popped.skipped += skipped;
        skipped = popped.skipped;
        let goes_on = match &route.share {
            Some((share, loads)) => {
                let load = &loads[usize::from(share.index)];
                load.others.set(popped.share_pops.saturating_sub(load.own.get() - 1));
                pop.visited |= 1 << share.index;
                pop.visited.count_ones() < share.count.into() || left_ms() > 0
            }
            // A home may end a wait early.
            None => pop.is_recalled || left_ms() > 1 && route.home.as_ref().is_some_and(|home| !home.is_me),
        };
        if pop.is_recalled {
            failures = 0;
        }
        if !goes_on || !popped.runs.is_empty() || popped.paused || pop.recall.is_ended.get() {
            return answer;
        }
    }
}

impl Pop {
    fn queue(&self) -> (&Arc<str>, Option<&str>) {
        self.request.queue_for_home().expect("the caller has checked")
    }

    fn route(&mut self) -> Route {
        let (homes, tenant, (queue, partition)) = (&self.peers.homes, self.request.tenant, self.queue());
        let Some(home) = self.peers.home_of(tenant, queue, partition) else { return Route::default() };
        let (usable, key) = (homes.usable(), (self.recall.queue, group_key(tenant, queue, &self.request.group)));
        let may_split = partition.is_none() && usable.len() > 1;
        if !may_split || !homes.with_routes(|routes| routes.splits.contains(&key)) {
            return Route { home: Some(home), share: None, may_split };
        }
        let no_loads = || (0..HOMES_MAX).map(|_| Load::default()).collect();
        let loads = Rc::clone(homes.loads.borrow_mut().entry(key).or_insert_with(no_loads));
        let (first, is_sample) =
            (rt::random::number() as usize % usable.len(), rt::random::number().is_multiple_of(SAMPLE_POPS));
        let cost = |at: usize| {
            (loads[at].own.get() + loads[at].others.get())
                * if is_sample {
                    0
                } else if usable[at].is_me {
                    1
                } else {
                    2
                }
        };
        let index = (first..usable.len()).chain(0..first).min_by_key(|&at| (self.visited >> at & 1, cost(at)));
        let index = index.expect("some are usable");
        loads[index].own.update(|pops| pops + 1);
        let share = Some((Share { index: index as u8, count: usable.len() as u8 }, loads));
        Route { may_split: Rc::ptr_eq(&home, &usable[index]), home: Some(Rc::clone(&usable[index])), share }
    }

    /// Whether to end the wait of the present attempt now. That is true at most once for each.
    fn poll_recall(&mut self, cx: &Context<'_>, route: &Route) -> bool {
        self.recall.waker.set(Some(cx.waker().clone()));
        if !self.recall.may_have_moved.take() || self.is_recalled || self.request.wait_ms == 0 {
            return false;
        }
        let has_moved = |now: Route| {
            now.share.is_some() || now.home.as_ref().map(Rc::as_ptr) != route.home.as_ref().map(Rc::as_ptr)
        };
        self.is_recalled = self.recall.is_ended.get() || route.share.is_none() && has_moved(self.route());
        self.is_recalled
    }

    fn terms(route: &Route) -> Option<Terms> {
        let (home, share) = (route.home.as_ref()?.place.get(), route.share.as_ref().map(|(share, _)| *share));
        Some(Terms { seed: rt::random::number(), home, share, may_split: route.may_split, ..Terms::default() })
    }

    async fn ask_own(&mut self, route: &Route) -> StoreAnswer {
        let ask = StoreAsk::on_terms(Request::Pop(self.request.clone()), Self::terms(route));
        let Ok(mut asked) = self.peers.store.ask_admitted(ask, self.request.wait_ms > 0) else {
            return StoreAnswer::Log(Box::new(Answer::Failed(Failure::Overloaded)), PoolPermit::default());
        };
        let answered = poll_fn(|cx| {
            if self.poll_recall(cx, route) {
                asked.cancel();
            }
            Pin::new(&mut asked).poll(cx)
        });
        answered.await.answer
    }

    /// `None` if the home has not served it, and has no lease for it.
    async fn ask_home(&mut self, home: &Rc<Candidate>, route: &Route) -> Option<Popped> {
        let PopRequest { tenant, group, clearance, wait_ms, .. } = &self.request;
        let (queue, valid_us) = (Arc::clone(self.queue().0), VALID_US + wait_ms.cast_signed() * 1000);
        let until_us = Some(home.store_us()? + valid_us);
        let terms = Terms { until_us, must_exist: !clearance.may_create(&queue), ..Self::terms(route)? };
        self.attempt = Some(home.send(&self.peers, HomeAsk::write(&Request::Pop(self.request.clone()), &terms))?);
        let until = Instant::now() + Duration::from_micros(valid_us.unsigned_abs());
        self.doubt = Some(Doubt { group: (*tenant, queue, Arc::clone(group)), tag: terms.tag(), until });
        let answered = poll_fn(|cx| {
            let is_recalled = self.poll_recall(cx, route);
            let attempt = self.attempt.as_mut().expect("just sent");
            if is_recalled {
                attempt.end_wait();
            }
            attempt.poll(cx)
        });
        let bytes = answered.await;
        self.attempt = None;
        let (answer, doubt) = (read_answer(bytes).await, self.doubt.take()?);
        match answer {
            Some(HomeAnswer::Served(Answer::Popped(popped))) => return Some(popped),
            Some(HomeAnswer::Declined) => {}
            _ => self.peers.end_doubt(doubt).await,
        }
        None
    }
}

impl Drop for Pop {
    /// The client is gone, so what a home has claimed for it goes back.
    fn drop(&mut self) {
        self.peers.homes.waiting.borrow_mut().remove(self.key);
        let (Some(doubt), attempt) = (self.doubt.take(), self.attempt.take()) else { return };
        let peers = Rc::clone(&self.peers);
        let give_back = async move {
            let mut bytes = None;
            if let Some(mut attempt) = attempt {
                attempt.end_wait();
                bytes = poll_fn(|cx| attempt.poll(cx)).await;
            }
            match read_answer(bytes).await {
                Some(HomeAnswer::Served(Answer::Popped(popped))) => {
                    LeasedMessages::of(&popped).into_iter().for_each(|leased| peers.store.requeue(leased));
                }
                Some(HomeAnswer::Declined) => {}
                _ => peers.end_doubt(doubt).await,
            }
        };
        rt::spawn_local(give_back).detach();
    }
}
