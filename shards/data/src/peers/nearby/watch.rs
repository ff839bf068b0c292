//! The task of a line that has calls. It looks out for other messages in place of the line's pops, and sends calls on that no worker takes.

use std::{
    cell::{Cell, RefCell},
    future::{pending, poll_fn},
    pin::pin,
    rc::Rc,
    task::Poll,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, future::select};
use queen_fabric::ShardId;
use queen_runtime::{self as rt, Notify};
use queen_wire::peer;

use super::line::Line;
use crate::{
    peers::{DEFAULT_PARTITION, Owner, Peers, convert, detours::Watcher, link::Link},
    shard::{
        error::{ApiError, Code},
        protocol::{Answer, PopAsk},
    },
};

/// How long after its last call a line is still watched, and how often that is checked.
const IDLE: Duration = Duration::from_secs(1);

/// How often to look again while the workers are too busy to fetch. The owner then knows that they are there.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// For how long a line takes no calls after its watch has failed or has not paid.
const PAUSE: Duration = Duration::from_millis(500);

/// A message that is fetched after a look takes two more crossings than one for which a pop waits. So the watch does not pay once
/// fetches have outnumbered the deliveries nearby by this much.
const FETCHES_AHEAD_MAX: u32 = 64;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Off,
    On,
    /// The owner is quiet, so the pops also wait at its stand-in.
    Diverted,
    Paused,
}

/// Where a look has found messages.
#[derive(Clone)]
pub(super) enum Source {
    Shard(ShardId),
    Owner(Rc<Link>),
}

#[derive(Default)]
pub(super) struct Watch {
    state: Cell<State>,
    /// Why its pops may not wait any longer.
    refusal: RefCell<Option<ApiError>>,
    found: RefCell<Option<Source>>,
    /// How many more pops may fetch from there now. Each that gets messages admits two.
    fetches: Cell<u32>,
    /// Whether a fetch comes before the calls nearby.
    is_fetch_next: Cell<bool>,
    fetches_ahead: Cell<u32>,
    is_drained: Notify,
    /// When calls were last passed, and until when their callers wait.
    passed: Cell<Option<(Instant, Instant)>>,
    /// Whether the task has a timer for the first call, and what wakes it otherwise.
    is_timed: Cell<bool>,
    has_waiting_call: Notify,
}

impl Watch {
    pub(super) fn is_off(&self) -> bool {
        self.state.get() == State::Off
    }

    /// Whether the line's pops need not wait at the owner.
    pub(super) fn stands_for_pops(&self) -> bool {
        self.state.get() == State::On
    }

    /// Starts it unless it runs. Returns whether the line may take calls.
    pub(super) fn ensure(line: &Rc<Line>, peers: &Rc<Peers>) -> bool {
        if line.watch.is_off() {
            let owner = owner_of(peers, line);
            let link = match &owner {
                Owner::Local => None,
                Owner::Remote(member)
                    if let Some(link) = peers.links.get(&member.id).filter(|link| link.has_shortcuts()) =>
                {
                    Some(link)
                }
                Owner::Remote(_) | Owner::Pending => return false,
            };
            line.watch.state.set(state_of(peers, line));
            rt::spawn_local(run(Rc::clone(peers), Rc::clone(line), owner, link)).detach();
        }
        line.watch.state.get() != State::Paused
    }

    pub(super) fn check_refusal(&self) -> Result<(), ApiError> {
        self.refusal.borrow().clone().map_or(Ok(()), Err)
    }

    pub(super) fn has_messages(&self) -> bool {
        self.stands_for_pops() && self.fetches.get() > 0
    }

    /// Where the first pop has to fetch messages, if it is their turn.
    pub(super) fn begin_fetch(&self, has_calls: bool) -> Option<Source> {
        let source =
            self.found.borrow().clone().filter(|_| self.has_messages() && (self.is_fetch_next.get() || !has_calls))?;
        self.fetches.update(|fetches| fetches - 1);
        self.is_fetch_next.set(false);
        Some(source)
    }

    pub(super) fn end_fetch(&self, has_got_messages: bool) {
        self.fetches_ahead.update(|ahead| ahead + u32::from(has_got_messages));
        if has_got_messages && self.fetches_ahead.get() < FETCHES_AHEAD_MAX {
            self.fetches.update(|fetches| if self.found.borrow().is_some() { fetches + 2 } else { 0 });
        } else if self.found.take().is_some() {
            self.fetches.set(0);
            self.is_drained.notify();
        }
    }

    /// A fetch was refused. The pops go to the owner, which tells them why if that lasts.
    pub(super) fn fail(&self) {
        self.fetches_ahead.set(u32::MAX / 2);
        self.end_fetch(false);
    }

    /// A pop has got calls, whose callers wait `until` then.
    pub(super) fn note_passed(&self, until: Instant) {
        let now = rt::poll_started();
        self.passed.update(|before| Some((now, before.map_or(until, |(_, other)| until.max(other)))));
        self.fetches_ahead.update(|ahead| ahead.saturating_sub(1));
        self.is_fetch_next.set(true);
    }

    /// The line has a call for which no pop is ready.
    pub(super) fn note_waiting_call(&self) {
        if !self.is_timed.get() {
            self.has_waiting_call.notify();
        }
    }

    /// Whether no calls arrive, and no worker may still be busy with one.
    fn is_idle(&self, has_pops: bool) -> bool {
        let now = Instant::now();
        self.passed.get().is_none_or(|(at, until)| now > at + IDLE && (has_pops || now > until))
    }
}

fn owner_of(peers: &Peers, line: &Line) -> Owner {
    peers.owner_of(line.pop.key.tenant, &line.pop.key.queue, DEFAULT_PARTITION)
}

fn state_of(peers: &Peers, line: &Line) -> State {
    if peers.stand_in(line.pop.key.tenant, &line.pop.key.queue).is_some() { State::Diverted } else { State::On }
}

async fn run(peers: Rc<Peers>, line: Rc<Line>, owner: Owner, link: Option<Rc<Link>>) {
    rt::name_task("nearby");
    let watch = &line.watch;
    let watched = async {
        let until_idle = async {
            rt::sleep(IDLE).await;
            while line.has_calls() || !watch.is_idle(line.pops.get() > 0) {
                rt::sleep(IDLE).await;
            }
            true
        };
        let until_failed = async {
            select(pin!(look_out(&peers, &line, link)), pin!(follow_members(&peers, &line, &owner))).await;
            false
        };
        let is_idle = select(pin!(until_idle), pin!(until_failed)).await.factor_first().0;
        watch.state.set(State::Paused);
        line.wake_all();
        is_idle
    };
    let ended = watched.then(async |is_idle| {
        if !is_idle {
            rt::sleep(PAUSE).await;
        }
        while line.spill(&peers).is_some() {
            rt::yield_now().await;
        }
    });
    select(pin!(ended), pin!(spill(&peers, &line))).await;
    watch.state.set(State::Off);
    watch.refusal.take();
    watch.found.take();
    watch.fetches.set(0);
    watch.fetches_ahead.set(0);
    watch.is_timed.set(false);
    peers.nearby.remove_if_unused(&line);
}

/// Ends if a look fails, or if most messages come from elsewhere.
async fn look_out(peers: &Rc<Peers>, line: &Line, link: Option<Rc<Link>>) {
    let (watch, pop) = (&line.watch, PopAsk { wait_ms: u64::MAX, ..line.pop.clone() });
    let request = convert::request(pop.key.tenant, peer::Ask::Look(convert::peer_pop(pop.clone())));
    while watch.fetches_ahead.get() < FETCHES_AHEAD_MAX {
        let at_owner = async {
            let Some(link) = &link else { return pending().await };
            let mut sent = link.ask(&request).ok()?;
            (poll_fn(|cx| sent.poll(cx)).await == Ok(peer::Answer::Coming)).then(|| Source::Owner(Rc::clone(link)))
        };
        let here = peers.look_at_shards(&pop).map(|(shard, answer)| match answer {
            Answer::Looked { .. } => Some(Source::Shard(shard)),
            Answer::Refused(error) if matches!(error.code, Code::FeatureGated | Code::EphemeralDisabled) => {
                watch.refusal.replace(Some(*error));
                None
            }
            _ => None,
        });
        let Some(source) = select(pin!(at_owner), here).await.factor_first().0 else { return };
        watch.found.replace(Some(source));
        watch.fetches.update(|fetches| fetches.max(1));
        watch.is_fetch_next.set(true);
        line.wake_first();
        rt::timeout(LOOK_AGAIN, watch.is_drained.wait()).await;
    }
}

/// Ends when the queue has another owner.
async fn follow_members(peers: &Rc<Peers>, line: &Line, owner: &Owner) {
    let watcher = Watcher::new(peers);
    poll_fn(|cx| {
        watcher.arm(cx);
        let state = state_of(peers, line);
        if line.watch.state.replace(state) != state {
            line.wake_all();
        }
        if owner_of(peers, line) == *owner { Poll::Pending } else { Poll::Ready(()) }
    })
    .await;
}

/// Never ends.
async fn spill(peers: &Rc<Peers>, line: &Rc<Line>) {
    loop {
        line.watch.has_waiting_call.wait().await;
        line.watch.is_timed.set(true);
        while let Some(next) = line.spill(peers) {
            rt::sleep_until(next).await;
            rt::yield_if_spent().await;
        }
        line.watch.is_timed.set(false);
    }
}
