//! glommio's tasks, each with a guard around its future for two promises that glommio does not make.
//!
//! No task keeps the reactor waiting. glommio runs tasks until none is ready, and only then looks at sockets, timers and
//! wakes from other threads. That is one turn. So a task that is woken again and again has to wait for the next turn.
//!
//! No task outlives its executor. glommio forgets the tasks that wait when it ends, with the sockets that they hold. So
//! they are listed here, and ended while the executor still runs.

use std::{
    any::Any,
    cell::{Cell, RefCell},
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll, Waker, ready},
    thread,
    time::Instant,
};

use glommio::TaskQueueHandle;
use slab::Slab;

use super::timer::Timer;
use crate::{long_polls::restart_stopwatch, notify::Notify};

/// How often a task may run in one turn. A request that passes between a few tasks stays below it.
const RUNS_PER_TURN_MAX: u32 = 4;

thread_local! {
    static TASKS: Tasks = Tasks::default();
}

/// The tasks of this thread's executor.
#[derive(Default)]
struct Tasks {
    /// An entry for every task that has not ended, with its waker once it has run.
    wakers: RefCell<Slab<Option<Waker>>>,
    turn: Cell<u64>,
    /// Of the task that runs.
    deferral: Cell<Deferral>,
    is_stopping: Cell<bool>,
    /// Tells the supervisor to stop.
    stop: Notify,
    panic: Cell<Option<Box<dyn Any + Send>>>,
}

/// Whether the task that runs can be deferred to the end of the turn.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Deferral {
    /// No task runs, or this is the run that the task was deferred to.
    #[default]
    Impossible,
    Possible,
    Requested,
}

impl Tasks {
    /// The number of this turn.
    fn turn(&self) -> u64 {
        // glommio's statistics start anew whenever they are read. With one task queue, its scheduler picks it once a turn.
        if glommio::executor().executor_stats().scheduler_runs() > 0 {
            self.turn.set(self.turn.get() + 1);
        }
        self.turn.get()
    }

    fn stop(&self) {
        self.is_stopping.set(true);
        self.stop.notify();
    }
}

/// Runs `future` as a task until it ends or any task panics, and then ends all tasks.
pub(super) async fn supervise<T: 'static>(future: impl Future<Output = T> + 'static) -> thread::Result<T> {
    let ended = Rc::new(Cell::new(None));
    let end = Rc::clone(&ended);
    let main = async move {
        end.set(Some(future.await));
        TASKS.with(Tasks::stop);
    };
    spawn(main).detach();
    poll_fn(|cx| TASKS.with(|tasks| tasks.stop.poll_wait(cx))).await;
    loop {
        let left: Vec<_> = TASKS.with(|tasks| tasks.wakers.borrow().iter().map(|(_, waker)| waker.clone()).collect());
        let is_last_turn = left.is_empty();
        left.into_iter().flatten().for_each(Waker::wake);
        // The last turn cancels the polls of what was closed. The kernel keeps a file open for as long as it is polled.
        yield_now().await;
        if is_last_turn {
            break;
        }
    }
    match TASKS.with(|tasks| tasks.panic.take()) {
        Some(panic) => Err(panic),
        None => Ok(ended.take().expect("only the future's end or a panic stops the executor")),
    }
}

/// What is known of one task. It is listed for as long as this exists.
struct Guard {
    key: usize,
    /// The last turn in which it ran, and how often it did.
    turn: u64,
    runs: u32,
    /// Wakes it, if it has to wait for the next turn.
    next_turn: Option<Timer>,
    is_deferred: bool,
}

impl Guard {
    fn new() -> Self {
        let key = TASKS.with(|tasks| tasks.wakers.borrow_mut().insert(None));
        Self { key, turn: 0, runs: 0, next_turn: None, is_deferred: false }
    }

    /// Polls the task's future if it may run. Ready without an output when the executor stops.
    fn poll<F: Future>(&mut self, tasks: &Tasks, future: Pin<&mut F>, cx: &mut Context<'_>) -> Poll<Option<F::Output>> {
        if tasks.is_stopping.get() {
            return Poll::Ready(None);
        }
        tasks.wakers.borrow_mut()[self.key].get_or_insert_with(|| cx.waker().clone());
        ready!(self.poll_may_run(tasks.turn(), cx));

        tasks.deferral.set(if self.is_deferred { Deferral::Impossible } else { Deferral::Possible });
        restart_stopwatch(Instant::now());
        let polled = catch_unwind(AssertUnwindSafe(|| future.poll(cx)));
        self.is_deferred = tasks.deferral.take() == Deferral::Requested;
        // A task cannot change its task queue. So bulk tasks do not wait for small ones, but each runs only once a turn.
        if queen_coop::is_spent() {
            self.runs = RUNS_PER_TURN_MAX;
        }
        match polled {
            Ok(polled) => polled.map(Some),
            Err(panic) => {
                tasks.panic.set(Some(panic));
                tasks.stop();
                Poll::Ready(None)
            }
        }
    }

    fn poll_may_run(&mut self, turn: u64, cx: &Context<'_>) -> Poll<()> {
        if self.turn != turn {
            (self.turn, self.runs, self.next_turn) = (turn, 0, None);
        }
        // What was deferred belongs to this turn still.
        if self.runs >= RUNS_PER_TURN_MAX && !self.is_deferred {
            self.next_turn.get_or_insert_with(|| Timer::next_turn(cx.waker()));
            return Poll::Pending;
        }
        self.runs += 1;
        Poll::Ready(())
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let _waker = TASKS.try_with(|tasks| tasks.wakers.borrow_mut().remove(self.key));
    }
}

/// A task. It has no output if its executor has stopped it.
pub(crate) struct Task<T>(glommio::Task<Option<T>>);

impl<T> Task<T> {
    pub(crate) fn detach(self) {
        drop(self.0.detach());
    }

    pub(crate) async fn cancel(self) -> Option<T> {
        self.0.cancel().await.flatten()
    }
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        // Without an output, the task that waits is stopped next.
        ready!(Pin::new(&mut self.0).poll(cx)).map_or(Poll::Pending, Poll::Ready)
    }
}

/// See [`crate::spawn_local`].
pub(crate) fn spawn<T: 'static>(future: impl Future<Output = T> + 'static) -> Task<T> {
    let mut guard = Guard::new();
    let guarded = async move {
        let mut future = pin!(future);
        poll_fn(|cx| TASKS.with(|tasks| guard.poll(tasks, future.as_mut(), cx))).await
    };
    // glommio's `spawn_local` would run the task at once, while the caller may hold a borrow.
    Task(glommio::spawn_local_into(guarded, TaskQueueHandle::default()).expect("the default task queue exists"))
}

/// See [`crate::yield_now`]. glommio's own ways to yield let other tasks run, but not the reactor.
pub(crate) async fn yield_now() {
    let turn = TASKS.with(Tasks::turn);
    let mut _next_turn = None;
    poll_fn(|cx| {
        if TASKS.with(Tasks::turn) != turn {
            return Poll::Ready(());
        }
        _next_turn = Some(Timer::next_turn(cx.waker()));
        Poll::Pending
    })
    .await;
}

/// See [`crate::wake_within_budget`]. There is only one task queue.
pub(crate) fn wake_in_crowd(waker: Waker) {
    waker.wake();
}

pub(crate) fn has_crowd() -> bool {
    false
}

/// See [`crate::defer_to_turn_end`]. A task that wakes itself goes to the end of glommio's queue. Whether others are in
/// the queue, glommio does not say.
pub(crate) fn defer_to_turn_end(cx: &Context<'_>) -> bool {
    TASKS.with(|tasks| {
        let is_possible = tasks.deferral.get() != Deferral::Impossible;
        if is_possible {
            tasks.deferral.set(Deferral::Requested);
            cx.waker().wake_by_ref();
        }
        is_possible
    })
}
