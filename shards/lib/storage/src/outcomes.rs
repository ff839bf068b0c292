//! Passes outcomes of jobs and the health of the database from its workers to the task of the store role.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
};

use queen_contracts::store::{BodyFiles, DiskUsage, StoreFault};
use queen_model::health::Health;

use crate::job::Outcome;

/// A queue of outcomes. Workers on any thread fill it, and the role's task empties it.
#[derive(Debug)]
pub struct Outcomes(Mutex<State>);

#[derive(Debug)]
struct State {
    done: Vec<Outcome>,
    health: Health,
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
        Self(Mutex::new(State {
            done: Vec::new(),
            health,
            faults: Vec::new(),
            disk_usage: None,
            is_disk_usage_new: false,
            body_files: BodyFiles::default(),
            compaction: queen_model::compaction::Figures::default(),
            waker: None,
        }))
    }

    /// All finished outcomes, at least one. While pending, it wakes `cx` when there are some or the health changes.
    pub fn poll(&self, cx: &mut Context<'_>) -> Poll<Vec<Outcome>> {
        let mut state = self.lock();
        if state.done.is_empty() {
            state.waker.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
            return Poll::Pending;
        }
        Poll::Ready(std::mem::take(&mut state.done))
    }

    /// The health of the database.
    pub fn health(&self) -> Health {
        self.lock().health.clone()
    }

    /// Adds outcomes and wakes the task.
    pub fn deliver(&self, outcomes: impl IntoIterator<Item = Outcome>) {
        self.change(|state| {
            state.done.extend(outcomes);
            true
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
    pub(crate) fn set_compaction(&self, figures: queen_model::compaction::Figures) {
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

    /// Records an error. It does not wake the task, since an outcome or a change of health follows every error.
    pub fn count(&self, fault: StoreFault) {
        self.lock().faults.push(fault);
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
