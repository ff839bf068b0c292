//! Gives the jobs of maintenance their turns, within one budget: together they keep the database busy for half of the time at
//! most, since commits may wait for their queries. A job that waits, as for its bucket, holds up no other.

use std::{
    cell::Cell,
    pin::pin,
    rc::Rc,
    time::{Duration, Instant},
};

use futures_util::future::{Either, LocalBoxFuture, pending, select};
use queen_contracts::queries::{Output, Query};
use queen_model::store::StoreFailure;
use queen_storage::job::Job;
use tokio::sync::Notify;

/// A query that takes longer has been waiting for something, as a rule.
const CHARGE_MAX: Duration = Duration::from_millis(500);

/// Timers are no finer than this, so shorter rests add up.
const REST_MIN: Duration = Duration::from_millis(1);

/// The world of maintenance.
pub trait Host {
    /// Has the database do a job.
    fn run(&self, job: Job) -> LocalBoxFuture<'static, Result<Output, StoreFailure>>;

    /// The time.
    fn now(&self) -> Instant;

    /// Waits for a time.
    fn sleep_until(&self, at: Instant) -> LocalBoxFuture<'static, ()>;

    /// A random number.
    fn random(&self) -> i64;
}

/// The host and the budget of all jobs.
#[derive(Clone)]
pub(crate) struct Scheduler {
    host: Rc<dyn Host>,
    /// When the database has had its rest for all queries so far.
    rested_at: Rc<Cell<Instant>>,
}

impl Scheduler {
    pub(crate) fn new(host: Rc<dyn Host>) -> Self {
        Self { rested_at: Rc::new(Cell::new(host.now())), host }
    }

    /// For a new job.
    pub(crate) fn context(&self) -> Context {
        Context { scheduler: self.clone(), is_urgent: Cell::new(false) }
    }
}

/// What one job does everything with.
pub(crate) struct Context {
    scheduler: Scheduler,
    is_urgent: Cell<bool>,
}

impl Context {
    /// Runs a query once the budget allows it.
    pub(crate) async fn run<Q: Query<Class: Into<Job>>>(&self, query: Q) -> Result<Q::Output, StoreFailure> {
        self.run_job(Q::Class::from(query).into()).await.map(Output::take::<Q>)
    }

    async fn run_job(&self, job: Job) -> Result<Output, StoreFailure> {
        let Scheduler { host, rested_at } = &self.scheduler;
        if self.is_urgent.get() {
            return host.run(job).await;
        }
        if rested_at.get() >= host.now() + REST_MIN {
            host.sleep_until(rested_at.get()).await;
        }
        let began = host.now();
        // A failure may have waited for the bucket.
        let output = host.run(job).await?;
        let took = self.since(began).min(CHARGE_MAX);
        rested_at.set((rested_at.get() + took).max(host.now()) + took);
        Ok(output)
    }

    /// Takes this job out of the budget, or back in. The disk would fill up otherwise.
    pub(crate) fn set_urgent(&self, is_urgent: bool) {
        self.is_urgent.set(is_urgent);
    }

    /// Waits for a pause to end or for a wake-up, and returns whether it was that. A wake-up ends no pause before `pause_min`.
    pub(crate) async fn wait(&self, pause: Option<Duration>, wakeup: &Notify, pause_min: Duration) -> bool {
        let end = pause.map(|pause| self.now() + pause);
        self.sleep(pause.map_or(pause_min, |pause| pause.min(pause_min))).await;
        let timer = end.map_or_else(|| Box::pin(pending()) as _, |end| self.scheduler.host.sleep_until(end));
        matches!(select(pin!(wakeup.notified()), timer).await, Either::Left(_))
    }

    pub(crate) async fn sleep(&self, time: Duration) {
        if !time.is_zero() {
            self.scheduler.host.sleep_until(self.now() + time).await;
        }
    }

    pub(crate) fn now(&self) -> Instant {
        self.scheduler.host.now()
    }

    pub(crate) fn since(&self, earlier: Instant) -> Duration {
        self.now() - earlier
    }

    pub(crate) fn random(&self) -> i64 {
        self.scheduler.host.random()
    }
}
