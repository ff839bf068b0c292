//! The thread `queen-rewrite`, on which [compaction](crate::compaction) and the change of keys take turns.
//!
//! Both read, decode and encode far more than an executor may. One thread does for all partitions, which limits what they
//! take of the machine to one core and one map of keys.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use queen_contracts::{ControlAsk, Feature};
use queen_model::{
    compaction::Policy,
    encryption::KeyRing,
    store::{Admin, Create, Work},
};
use rustix::{
    process::getpid,
    thread::{sched_getaffinity, sched_setaffinity},
};

use super::site::Site;
use crate::{compaction::Compactor, encryption::Rotation, job::Job, outcomes::Outcomes};

const LOG_TARGET: &str = "queen_store::bodies::rewriter";

/// The pause after the start, after a notification, and after a failure. What notifies is only about to be written.
const PAUSE: Duration = Duration::from_secs(1);

/// How long the change of keys goes on before compaction has its turn.
const ROTATION_TURN: Duration = Duration::from_secs(1);

/// The handle of the thread. Dropping it stops the thread, and waits for the call to its [`Site`] that is under way.
#[derive(Debug)]
pub struct Rewriter {
    flags: Arc<Flags>,
    /// `None` once it is detached.
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Flags {
    is_notified: AtomicBool,
    is_stopped: AtomicBool,
}

/// Lets the thread's work sleep, and tells it when to give up.
#[derive(Debug)]
pub(crate) struct Pace(Arc<Flags>);

impl Pace {
    pub(crate) fn is_stopped(&self) -> bool {
        self.0.is_stopped.load(Ordering::Relaxed)
    }

    /// Sleeps for this long, unless the thread is stopped.
    pub(crate) fn sleep(&self, time: Duration) {
        self.sleep_until(Instant::now() + time, || false);
    }

    fn sleep_until(&self, deadline: Instant, is_over: impl Fn() -> bool) {
        while !self.is_stopped()
            && !is_over()
            && let Some(left) = deadline.checked_duration_since(Instant::now())
        {
            thread::park_timeout(left);
        }
    }
}

impl Rewriter {
    /// Starts the thread. `is_shared` tells whether other brokers may write to the database.
    pub fn start(
        mut site: impl Site + Send + 'static,
        keys: KeyRing,
        is_shared: bool,
        outcomes: Arc<Outcomes>,
    ) -> io::Result<Self> {
        let flags = Arc::new(Flags::default());
        let pace = Pace(Arc::clone(&flags));
        let thread = thread::Builder::new().name("queen-rewrite".into()).spawn(move || {
            // It may have inherited the core of the store role.
            let _unpinned = sched_getaffinity(Some(getpid())).and_then(|cores| sched_setaffinity(None, &cores));
            let compactor = Compactor::new(keys.clone(), is_shared, outcomes);
            run(&mut site, compactor, Rotation::new(keys, is_shared), &pace);
        })?;
        Ok(Self { flags, thread: Some(thread) })
    }

    /// Has the thread look for work soon, if this job may bring some.
    pub fn note(&self, job: &Job) {
        let is_compacted =
            |create: &Create| matches!(create, Create::Queue { options, .. } if Policy::of(options).is_some());
        let may_bring_work = match job {
            Job::Log(Work::Admin(Admin::Configure { patch, .. })) => !patch.topic.configs.is_empty(),
            Job::Log(Work::Create(creates)) => creates.iter().any(is_compacted),
            Job::Control(ControlAsk::Enable(features)) => features.contains(Feature::Compaction),
            _ => false,
        };
        if may_bring_work {
            self.raise(&self.flags.is_notified);
        }
    }

    /// Stops the thread without waiting for it, as an executor has to.
    pub fn detach(&mut self) {
        self.raise(&self.flags.is_stopped);
        self.thread = None;
    }

    fn raise(&self, flag: &AtomicBool) {
        flag.store(true, Ordering::Relaxed);
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }
}

impl Drop for Rewriter {
    fn drop(&mut self) {
        self.raise(&self.flags.is_stopped);
        if let Some(thread) = self.thread.take() {
            // The panic hook has reported a panic of the thread already.
            let _ = thread.join();
        }
    }
}

fn run(site: &mut dyn Site, mut compactor: Compactor, mut rotation: Rotation, pace: &Pace) {
    let is_notified = &pace.0.is_notified;
    let (mut compact_at, mut rotate_at) = (Instant::now() + PAUSE, Instant::now() + PAUSE);
    loop {
        pace.sleep_until(compact_at.min(rotate_at), || is_notified.load(Ordering::Relaxed));
        if pace.is_stopped() {
            return;
        }
        if is_notified.swap(false, Ordering::Relaxed) {
            compactor.expect_work();
            compact_at = compact_at.min(Instant::now() + PAUSE);
        }
        if compact_at <= Instant::now() {
            let pause = compactor.round(site, pace);
            compact_at = Instant::now() + pause;
        }
        if rotate_at <= Instant::now() {
            let pause = rotate(site, &mut rotation, pace);
            rotate_at = Instant::now() + pause;
        }
    }
}

/// Gives the change of keys a turn, and returns the pause before its next one.
fn rotate(site: &mut dyn Site, rotation: &mut Rotation, pace: &Pace) -> Duration {
    let began = Instant::now();
    while began.elapsed() < ROTATION_TURN && !pace.is_stopped() {
        match rotation.step(site) {
            Ok(None) => {}
            Ok(Some(pause)) => return pause,
            Err(failure) => {
                tracing::debug!(target: LOG_TARGET, "the change of encryption keys was interrupted: {failure}");
                return PAUSE;
            }
        }
    }
    Duration::ZERO
}
