//! The timers of a data shard: one for its engine, and a sweep for the timeouts of its connections.
//!
//! The engine has a timer wheel of its own and reports its next deadline. One task sleeps until then. Connections have
//! no timers of their own: each records its deadline, and a sweep checks all of them at least twice a second.

use std::{cell::Cell, future::poll_fn, rc::Rc, task::Poll, time::Duration};

use queen_ephemeral::Millis;
use queen_runtime as rt;

use crate::shard::Shard;

/// The longest interval between sweeps. It is shorter if the timeouts of connections are short.
const SWEEP_MAX: Duration = Duration::from_millis(500);
const SWEEP_MIN: Duration = Duration::from_millis(10);

/// How many sweeps pass before the shard returns unused units to the node's budgets.
const SWEEPS_PER_RETURN: u32 = 4;

/// How many sweeps pass before the rate limits drop tenants that are idle.
const SWEEPS_PER_RATE_CLEANUP: u32 = 128;

/// The timers of a shard.
pub(crate) struct Timers {
    /// When the engine's task will wake. `Millis::MAX` if the engine has no deadline.
    armed_ms: Cell<Millis>,
    /// Wakes the engine's task before that time.
    earlier: rt::Notify,
    /// Wakes the task that sends the engine's notices.
    notices: rt::Notify,
}

impl Timers {
    pub(crate) fn new() -> Self {
        Self { armed_ms: Cell::new(Millis::MAX), earlier: rt::Notify::default(), notices: rt::Notify::default() }
    }

    /// Wakes the engine's task if the engine's deadline is earlier than before. Call it after every engine call.
    pub(crate) fn rearm(&self, shard: &Shard) {
        let engine = shard.engine.borrow();
        if engine.next_deadline_ms().is_some_and(|at| at < self.armed_ms.get()) {
            self.earlier.notify();
        }
        self.wake_for_notices(&engine);
    }

    fn wake_for_notices(&self, engine: &queen_ephemeral::Engine) {
        if engine.has_notices() {
            self.notices.notify();
        }
    }

    pub(crate) async fn until_notices(&self) {
        self.notices.wait().await;
    }

    /// Makes the engine's task compute its wait again, because the engine's clock was stopped or continues.
    pub(crate) fn restart_wait(&self) {
        self.earlier.notify();
    }
}

/// Calls the engine whenever something in it is due.
pub(crate) async fn run_engine(shard: Rc<Shard>) {
    let mut sleep = rt::Deadline::default();
    loop {
        let now_ms = shard.engine_now_ms();
        let more = shard.engine.borrow_mut().advance(now_ms, rt::budget_units(), &mut &shard.outlet);
        shard.timers.wake_for_notices(&shard.engine.borrow());
        if more {
            queen_coop::spend(rt::budget_units());
            rt::yield_if_spent().await;
            continue;
        }
        let next_ms = shard.engine.borrow().next_deadline_ms();
        shard.timers.armed_ms.set(next_ms.unwrap_or(Millis::MAX));
        // The engine acts once its clock has reached the deadline's millisecond.
        sleep.set(next_ms.and_then(|at_ms| shard.clock.engine_instant(at_ms)));
        poll_fn(|cx| match sleep.poll(cx) {
            Poll::Ready(()) => Poll::Ready(()),
            Poll::Pending => shard.timers.earlier.poll_wait(cx),
        })
        .await;
    }
}

/// Wakes connections that have reached their deadline, measures how late the executor runs, gives its sign of life, and
/// returns unused units to the node's budgets.
pub(crate) async fn run_sweep(shard: Rc<Shard>) {
    let config = &shard.node.config;
    let shortest = Duration::from_millis(config.header_timeout_ms.min(config.idle_timeout_ms));
    let interval = (shortest / 20).clamp(SWEEP_MIN, SWEEP_MAX);
    let mut sweeps = 0u32;
    loop {
        // The live report's history is sampled at each whole second. One wake-up serves both.
        let uptime = shard.node.boot.elapsed();
        let due = shard.node.boot + (uptime + interval).min(Duration::from_secs(uptime.as_secs() + 1));
        rt::sleep_until(due).await;
        shard.metrics.observe_lag(due.elapsed());
        shard.timeouts.wake_due(shard.now_ms());
        if let (Some(kafka), Some(cluster)) = (&shard.node.kafka, &shard.node.cluster) {
            kafka.hangs.tick(shard.now_ms(), cluster.member_ttl_ms);
        }
        shard.node.record_sign_of_life(shard.id().into());
        sweeps = sweeps.wrapping_add(1);
        if sweeps.is_multiple_of(SWEEPS_PER_RETURN) {
            shard.return_room();
        }
        if shard.id() == 0 && sweeps.is_multiple_of(SWEEPS_PER_RATE_CLEANUP) {
            let now_ns = shard.node.boot.elapsed().as_nanos() as u64;
            shard.node.rates.forget_idle(now_ns);
            shard.node.quotas.forget_idle(now_ns);
        }
    }
}
