//! Passes outcomes of jobs and the health of the database from its workers to the task of the store role, or to
//! whoever waits for a query.

use std::{
    future::Future,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    task::{Context, Poll, Waker},
};

use futures_channel::oneshot;
use hashbrown::HashMap;
use queen_contracts::{
    queries::Output,
    store::{BodyFiles, DiskUsage, StoreFault},
};
use queen_model::{health::Health, store::StoreFailure};
use tokio::sync::Notify;

use crate::job::Outcome;

/// A queue of outcomes. Workers on any thread fill it, and the role's task empties it.
#[derive(Debug)]
pub struct Outcomes {
    state: Mutex<State>,
    step_rows: AtomicU32,
    /// For maintenance.
    pub wakeups: Wakeups,
}

/// Tells the jobs of maintenance that they may have work. Any number of notifications count as one.
#[derive(Debug, Default)]
pub struct Wakeups {
    /// A topic may be about to get a policy of compaction.
    pub compaction: Notify,
    /// Bodies may have died, or something else has changed for their holders.
    pub holders: Notify,
    /// A queue was deleted.
    pub obsolete: Notify,
}

/// Where the result of a query goes.
pub type Reply = oneshot::Sender<Result<Output, StoreFailure>>;

/// A reply, and the future of what is sent with it.
pub fn reply() -> (Reply, impl Future<Output = Result<Output, StoreFailure>>) {
    let (reply, replied) = oneshot::channel();
    (reply, async { replied.await.unwrap_or_else(|_| Err(StoreFailure::Unavailable("the broker is stopping".into()))) })
}

/// The jobs of the log have lower numbers.
const FIRST_QUERY: u64 = 1 << 63;

#[derive(Debug, Default)]
struct State {
    done: Vec<Outcome>,
    replies: HashMap<u64, Reply>,
    queries: u64,
    health: Health,
    is_replicated: Option<bool>,
    /// Errors since the last [`take_faults`](Outcomes::take_faults).
    faults: Vec<StoreFault>,
    disk_usage: Option<DiskUsage>,
    /// Whether that has changed since the last [`take_disk_usage`](Outcomes::take_disk_usage).
    is_disk_usage_new: bool,
    /// Goes out with the next disk usage.
    body_files: BodyFiles,
    compaction: queen_model::compaction::Figures,
    /// Wakes the role's task while it waits.
    waker: Option<Waker>,
}

impl Outcomes {
    /// An empty queue, for a database with this health.
    pub fn new(health: Health) -> Self {
        let state = State { health, ..State::default() };
        Self { state: Mutex::new(state), step_rows: AtomicU32::new(1000), wakeups: Wakeups::default() }
    }

    /// How many rows a transaction of maintenance should write now. They are few while clients' writes may wait for it.
    pub fn step_rows(&self) -> u32 {
        self.step_rows.load(Ordering::Relaxed)
    }

    /// Sets that.
    pub fn set_step_rows(&self, rows: u32) {
        self.step_rows.store(rows, Ordering::Relaxed);
    }

    /// Numbers a query. Its outcome goes to `reply`, and not into the queue.
    pub fn expect(&self, reply: Reply) -> u64 {
        let mut state = self.lock();
        let number = FIRST_QUERY + state.queries;
        state.queries += 1;
        state.replies.insert(number, reply);
        number
    }

    /// All finished outcomes, at least one. It wakes `cx` when there are more, or the health changes.
    pub fn poll(&self, cx: &mut Context<'_>) -> Poll<Vec<Outcome>> {
        let mut state = self.lock();
        state.waker.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
        if state.done.is_empty() { Poll::Pending } else { Poll::Ready(std::mem::take(&mut state.done)) }
    }

    /// Wakes nobody until the next [`poll`](Self::poll), which the caller is about to make.
    pub fn forget_waker(&self) {
        let _dropped_outside_the_lock = self.lock().waker.take();
    }

    /// The health of the database.
    pub fn health(&self) -> Health {
        self.lock().health.clone()
    }

    /// Adds outcomes and wakes the task.
    pub fn deliver(&self, outcomes: impl IntoIterator<Item = Outcome>) {
        self.change(|state| {
            for (number, result) in outcomes {
                match (number >= FIRST_QUERY).then(|| state.replies.remove(&number)).flatten() {
                    Some(reply) => drop(reply.send(result)),
                    None => state.done.push((number, result)),
                }
            }
            !state.done.is_empty()
        });
    }

    /// Sets the health, and wakes the task if it has changed.
    pub fn set_health(&self, health: Health) {
        self.change(|state| {
            let changed = state.health != health;
            state.health = health;
            changed
        });
    }

    /// Whether commits wait for a synchronous standby, if the database has told.
    pub fn is_replicated(&self) -> Option<bool> {
        self.lock().is_replicated
    }

    /// Sets that, and wakes the task if it has changed.
    pub fn set_replicated(&self, is_replicated: bool) {
        self.change(|state| state.is_replicated.replace(is_replicated) != Some(is_replicated));
    }

    /// Sets the space on the disk, and wakes the task if it has changed.
    pub fn set_disk_usage(&self, usage: Option<DiskUsage>) {
        self.change(|state| {
            let usage = usage.map(|usage| DiskUsage { body_files: state.body_files, ..usage });
            state.is_disk_usage_new |= std::mem::replace(&mut state.disk_usage, usage) != usage;
            state.is_disk_usage_new
        });
    }

    /// Sets what every further [`set_disk_usage`](Self::set_disk_usage) says about the files of bodies.
    pub fn set_body_files(&self, files: BodyFiles) {
        self.lock().body_files = files;
    }

    /// Sets what compaction has done.
    pub fn set_compaction(&self, figures: queen_model::compaction::Figures) {
        self.lock().compaction = figures;
    }

    /// What compaction has done.
    pub fn compaction(&self) -> queen_model::compaction::Figures {
        self.lock().compaction
    }

    /// The space on the disk, if it has changed since the last call.
    pub fn take_disk_usage(&self) -> Option<DiskUsage> {
        let mut state = self.lock();
        if std::mem::take(&mut state.is_disk_usage_new) { state.disk_usage } else { None }
    }

    /// Records an error.
    pub fn count(&self, fault: StoreFault) {
        self.change(|state| {
            state.faults.push(fault);
            true
        });
    }

    /// Errors since the last call.
    pub fn take_faults(&self) -> Vec<StoreFault> {
        std::mem::take(&mut self.lock().faults)
    }

    fn change(&self, change: impl FnOnce(&mut State) -> bool) {
        let waker = {
            let mut state = self.lock();
            if change(&mut state) { state.waker.take() } else { None }
        };
        // Outside the lock, which the woken task takes at once.
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
