//! How other threads wake the tasks of an executor.
//!
//! They put the task into a queue, which the executor takes in each turn. Only a sleeping executor costs them a system
//! call: they write to an eventfd that it polls. Nobody reads the eventfd, because every write is an event, and its
//! counter has 64 bits.
//!
//! The queue has a lock, which a waker takes briefly: once for each batch of a lane, never for each message.

use std::{
    collections::VecDeque,
    io, mem,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use async_task::Runnable;
use rustix::event::{EventfdFlags, eventfd};

/// The tasks of an executor that other threads have woken.
pub(crate) struct RemoteQueue {
    state: Mutex<State>,
    /// Whether `state` has tasks, so that a busy executor need not lock it. It may lag, but a sleep never relies on it.
    has_tasks: AtomicBool,
    eventfd: OwnedFd,
}

#[derive(Default)]
struct State {
    tasks: Vec<Runnable>,
    /// The executor sleeps or is about to, and nobody has woken it yet.
    is_asleep: bool,
}

impl RemoteQueue {
    pub(crate) fn new() -> io::Result<Self> {
        let eventfd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self { state: Mutex::default(), has_tasks: AtomicBool::new(false), eventfd })
    }

    /// The descriptor that has an event when the executor is to wake up.
    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.eventfd.as_fd()
    }

    /// Adds a task, and wakes the executor if it sleeps.
    pub(crate) fn push(&self, task: Runnable) {
        let was_asleep = {
            let mut state = self.lock();
            state.tasks.push(task);
            self.has_tasks.store(true, Ordering::Relaxed);
            mem::take(&mut state.is_asleep)
        };
        if was_asleep {
            rustix::io::write(&self.eventfd, &1_u64.to_ne_bytes()).expect("the counter never fills");
        }
    }

    pub(crate) fn has_tasks(&self) -> bool {
        self.has_tasks.load(Ordering::Relaxed)
    }

    /// Announces that the executor goes to sleep, until it [takes](Self::take) the tasks. Returns false if there are
    /// some: then it must stay awake.
    pub(crate) fn fall_asleep(&self) -> bool {
        let mut state = self.lock();
        state.is_asleep = state.tasks.is_empty();
        state.is_asleep
    }

    /// Moves all tasks to the end of `ready`, and announces that the executor is awake.
    pub(crate) fn take(&self, ready: &mut VecDeque<Runnable>) {
        let mut state = self.lock();
        state.is_asleep = false;
        self.has_tasks.store(false, Ordering::Relaxed);
        ready.extend(state.tasks.drain(..));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // A panic while it is locked leaves a valid state behind.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
