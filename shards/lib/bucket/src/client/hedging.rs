//! Hedged requests: a request that takes much longer than usual is sent again on a new connection, and the first answer counts.
//!
//! Each request earns a fraction of a hedge, so a store that is slow as a whole gets little extra load. A request is hedged at
//! most twice: early, and again when it is about to fail its caller. Early hedges leave a reserve for the late ones, so that
//! requests which are merely slow do not use up what one that hangs needs.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, TryFutureExt, future::Either, stream::FuturesUnordered};
use hyper::Method;
use tokio::time::{Instant, timeout_at};

use super::{Limits, fault::Kind};

/// A request earns one credit, and a hedge costs this many.
const HEDGE_CREDITS: u32 = 12;
const CREDITS_MAX: u32 = 10 * HEDGE_CREDITS;
const RESERVED_CREDITS: u32 = CREDITS_MAX / 2;

/// The early hedge goes out after this many times the usual latency, within the bounds of [`Limits`].
const LATENCY_FACTOR: u32 = 4;

/// The usual latency is a moving average, in which the last request has one part in this many.
const AVERAGE_PARTS: u32 = 8;

/// What is assumed until a request of a group has succeeded.
const UNKNOWN_LATENCY: Duration = Duration::from_millis(100);

/// Below twice this size, the size of a request matters little.
const SMALL_BYTES: u64 = 256 << 10;

/// Requests that take about equally long: they have one method, and their sizes differ by less than a factor of two.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Group(Method, u32);

impl Group {
    pub(super) fn of(method: &Method, bytes: u64) -> Self {
        Self(method.clone(), (bytes / SMALL_BYTES).max(1).ilog2())
    }
}

/// Which connection an attempt uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Connection {
    Pooled,
    /// What has stalled one connection of the pool may have stalled the others.
    New,
}

/// The latencies and the credits of one class of requests.
#[derive(Debug)]
pub(super) struct Hedging {
    limits: Limits,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    usual: HashMap<Group, Duration>,
    credits: u32,
    hedges: u64,
}

/// When a hedge is due, and the credits that it has to leave.
struct Turn {
    at: Instant,
    reserved_credits: u32,
}

impl Hedging {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, state: Mutex::new(State { usual: HashMap::new(), credits: CREDITS_MAX, hedges: 0 }) }
    }

    /// How many hedges were sent.
    pub(super) fn hedges(&self) -> u64 {
        self.state().hedges
    }

    /// Makes a request, whose upload sleeps for `paced` in all. `send` gives the head of an answer, and `receive` the rest.
    ///
    /// An attempt that gets its head ends all others, also one that is still receiving. So only one body is in memory.
    pub(super) async fn run<H, T, S, R>(
        &self,
        group: Group,
        paced: Duration,
        send: impl Fn(Connection) -> S,
        receive: impl Fn(H) -> R,
    ) -> Result<T, Kind>
    where
        S: Future<Output = Result<H, Kind>>,
        R: Future<Output = Result<T, Kind>>,
    {
        let began = Instant::now();
        let mut turns = self.begin(&group, began + paced).into_iter().peekable();
        let step = |connection: Connection, sent_at: Instant, head: Option<H>| {
            let step = match head {
                None => send(connection).map_ok(Either::Left).left_future(),
                Some(head) => receive(head).map_ok(Either::Right).right_future(),
            };
            step.map(move |outcome| (connection, sent_at, outcome))
        };
        let mut attempts = FuturesUnordered::new();
        attempts.push(step(Connection::Pooled, began, None));
        loop {
            let ended = match turns.peek() {
                Some(turn) => timeout_at(turn.at, attempts.next()).await.ok().flatten(),
                None => attempts.next().await,
            };
            let is_hedged = match ended {
                None => turns.next().is_some_and(|turn| self.spend(turn.reserved_credits)),
                Some((connection, sent_at, Ok(Either::Left(head)))) => {
                    attempts.clear();
                    attempts.push(step(connection, sent_at, Some(head)));
                    false
                }
                Some((_, sent_at, Ok(Either::Right(answer)))) => {
                    self.note_latency(group, sent_at.elapsed().saturating_sub(paced));
                    return Ok(answer);
                }
                Some((connection, _, Err(kind))) => {
                    let is_stalled_hedge = connection == Connection::New && matches!(kind, Kind::Stalled(_));
                    if !attempts.is_empty() && (kind.is_transient() || is_stalled_hedge) {
                        continue;
                    }
                    // `object_store` repeats only what fails soon after its start.
                    let is_left_to_us = kind.is_transient() && began.elapsed() >= self.limits.retry;
                    if !(is_left_to_us && turns.next().is_some() && self.spend(0)) {
                        return Err(kind);
                    }
                    true
                }
            };
            if is_hedged {
                attempts.push(step(Connection::New, Instant::now(), None));
            }
        }
    }

    /// Earns the credit of a request that will have been sent at this time, and plans its hedges.
    fn begin(&self, group: &Group, sent_at: Instant) -> [Turn; 2] {
        let mut state = self.state();
        state.credits = CREDITS_MAX.min(state.credits + 1);
        let usual = state.usual.get(group).copied().unwrap_or(UNKNOWN_LATENCY);
        let (least, most) = self.limits.hedge_after;
        [
            Turn {
                at: sent_at + usual + (usual * (LATENCY_FACTOR - 1)).clamp(least, most),
                reserved_credits: RESERVED_CREDITS,
            },
            Turn { at: sent_at + usual + 2 * most, reserved_credits: 0 },
        ]
    }

    /// Pays for a hedge, if that leaves so many credits.
    fn spend(&self, reserved_credits: u32) -> bool {
        let mut state = self.state();
        let can_pay = state.credits >= reserved_credits + HEDGE_CREDITS;
        if can_pay {
            state.credits -= HEDGE_CREDITS;
            state.hedges += 1;
        }
        can_pay
    }

    fn note_latency(&self, group: Group, latency: Duration) {
        let mut state = self.state();
        let usual = state.usual.entry(group).or_insert(latency);
        *usual = (*usual * (AVERAGE_PARTS - 1) + latency) / AVERAGE_PARTS;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics with it")
    }
}
