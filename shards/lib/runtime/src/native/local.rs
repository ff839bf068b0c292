//! An executor on its own thread: the tasks that are ready, the poller, the timers, and the queue through which other
//! threads wake its tasks.
//!
//! A turn runs every task that was ready when it began, once and in order, and then checks the timers and the poller. So
//! no task waits longer than one run of each of the others, and a task that yields lets the executor check its sockets.
//!
//! A task that yields with its budget spent is *bulk*, and waits apart. Those run when no other task is ready, and under
//! full load after each [`SMALL_TIME_MAX`]. So a small request waits for one slice of bulk work, however much there is.
//! A [`Crowd`] of small tasks waits apart, too.
//!
//! Tasks may defer their writes to the end of the turn, so that these leave together. Such a turn goes on for a moment
//! with the tasks that were woken during it, so that their writes leave with the others.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    future::Future,
    io,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use async_task::{Runnable, ScheduleInfo, WithInfo};
use slab::Slab;

use super::{
    bulk::BulkQueue,
    crowd::Crowd,
    poller::{Poller, Sleep},
    remote::RemoteQueue,
    spin::Spin,
    timeline::Timeline,
    timers::Timers,
    watches::Watch,
};
use crate::{budget, executor::ExecutorOptions, helper::offer_core, long_polls::restart_stopwatch};

/// For how long small tasks may keep all bulk tasks waiting.
const SMALL_TIME_MAX: Duration = Duration::from_micros(500);

/// Then they run for a part of the time that they have waited, and for at least this long. One slice is usually longer.
const BULK_TIME_MIN: Duration = Duration::from_micros(50);
const BULK_PART: u32 = 4;

/// While writes are deferred, a turn runs at most this many more batches of tasks, and begins none after this time.
const EXTRA_BATCHES_MAX: usize = 3;
const EXTRA_TIME_MAX: Duration = Duration::from_micros(100);

/// If one check of a spin takes longer, the thread was off its core. Counting that as spinning would hide as much work.
const SPIN_STEP_MAX: Duration = Duration::from_micros(50);

thread_local! {
    /// This thread's executor.
    static HERE: RefCell<Option<Rc<Local>>> = const { RefCell::new(None) };
}

/// One executor, as its own thread sees it. No cell is borrowed while a waker is called or a task runs.
pub(crate) struct Local {
    remote_queue: Arc<RemoteQueue>,
    ready: RefCell<VecDeque<Runnable>>,
    bulk: RefCell<BulkQueue>,
    crowd: RefCell<Crowd>,
    /// Since when bulk tasks have been waiting, and none has run.
    bulk_waits_since: Cell<Option<Instant>>,
    /// A waker for every task that has not ended, to cancel those that are left when the executor ends.
    tasks: RefCell<Slab<Waker>>,
    pub(crate) poller: RefCell<Poller>,
    pub(crate) timers: RefCell<Timers>,
    pub(super) timeline: Rc<Timeline>,
    /// For how long it has looked for work before it slept.
    spin_time: Cell<Duration>,
    /// The poll of the remote queue's eventfd.
    remote_wakes: Watch,
    /// Kept to reuse its memory.
    woken: RefCell<Vec<Waker>>,
    /// Tasks that were deferred to the end of this turn.
    deferred: RefCell<Vec<Waker>>,
    /// The deferred tasks run: no more can be deferred.
    is_turn_ending: Cell<bool>,
}

/// Queues a task that was woken: directly if this thread is its executor's, otherwise through the remote queue.
fn schedule(remote_queue: &Arc<RemoteQueue>, runnable: Runnable, info: ScheduleInfo) {
    let is_bulk = info.woken_while_running && queen_coop::is_spent();
    let mut runnable = Some(runnable);
    Local::with(|local| local.take_own(remote_queue, &mut runnable, is_bulk));
    if let Some(runnable) = runnable {
        remote_queue.push(runnable);
    }
}

impl Local {
    /// Makes this thread's executor.
    pub(crate) fn install(options: &ExecutorOptions) -> io::Result<Rc<Self>> {
        let remote_queue = Arc::new(RemoteQueue::new()?);
        let mut poller = Poller::new(options)?;
        let remote_wakes = poller.watch(remote_queue.fd());
        let local = Rc::new(Self {
            remote_queue,
            ready: RefCell::default(),
            bulk: RefCell::default(),
            crowd: RefCell::new(Crowd::new()),
            bulk_waits_since: Cell::new(None),
            tasks: RefCell::default(),
            poller: RefCell::new(poller),
            timers: RefCell::default(),
            timeline: Rc::new(Timeline::new()),
            spin_time: Cell::default(),
            remote_wakes,
            woken: RefCell::default(),
            deferred: RefCell::default(),
            is_turn_ending: Cell::new(false),
        });
        HERE.set(Some(Rc::clone(&local)));
        Ok(local)
    }

    /// Calls `body` with this thread's executor, if it has one.
    pub(crate) fn with<T>(body: impl FnOnce(&Rc<Self>) -> T) -> Option<T> {
        // The thread's variables may be gone already when a task's waker is dropped while the thread ends.
        HERE.try_with(|here| here.borrow().as_ref().map(body)).ok().flatten()
    }

    /// This thread's executor.
    ///
    /// # Panics
    ///
    /// When the thread runs none.
    pub(crate) fn here() -> Rc<Self> {
        Self::with(Rc::clone).expect("this has to be called on an executor")
    }

    /// Takes the task and queues it, if it belongs to this executor.
    fn take_own(&self, remote_queue: &Arc<RemoteQueue>, runnable: &mut Option<Runnable>, is_bulk: bool) {
        match runnable.take_if(|_| Arc::ptr_eq(remote_queue, &self.remote_queue)) {
            Some(runnable) if is_bulk => self.bulk.borrow_mut().push(budget::tenant(), runnable),
            Some(runnable) => self.ready.borrow_mut().push_back(runnable),
            None => {}
        }
    }

    /// Spawns a task. It first runs in the next turn.
    pub(crate) fn spawn<T: 'static>(self: &Rc<Self>, future: impl Future<Output = T> + 'static) -> async_task::Task<T> {
        let mut tasks = self.tasks.borrow_mut();
        let entry = tasks.vacant_entry();
        let registration = Registration { local: Rc::clone(self), key: entry.key() };
        let future = async move {
            let _registration = registration;
            future.await
        };
        let remote_queue = Arc::clone(&self.remote_queue);
        let on_wake = WithInfo(move |runnable, info| schedule(&remote_queue, runnable, info));
        let (runnable, task) = async_task::spawn_local(future, on_wake);
        entry.insert(runnable.waker());
        drop(tasks);
        runnable.schedule();
        task
    }

    /// Runs `future` until it ends, and all other tasks meanwhile.
    pub(crate) fn run<T: 'static>(
        self: &Rc<Self>,
        future: impl Future<Output = T> + 'static,
        mut spin: Spin,
    ) -> io::Result<T> {
        let ended = Rc::new(Cell::new(None));
        let end = Rc::clone(&ended);
        self.spawn(async move { end.set(Some(future.await)) }).detach();
        loop {
            self.run_ready();
            if let Some(output) = ended.take() {
                return Ok(output);
            }
            let has_backlog = !self.bulk.borrow().is_empty() || self.crowd.borrow().waits();
            if has_backlog { self.turn_with_backlog() } else { self.turn(&mut spin) }?;
        }
    }

    /// Cancels every task that is left, so that this thread closes what they hold.
    pub(crate) fn shut_down(&self) {
        loop {
            let left: Vec<Waker> = self.tasks.borrow_mut().drain().collect();
            left.iter().for_each(Waker::wake_by_ref);
            let mut runnables = self.ready.take();
            runnables.extend(self.bulk.take());
            self.remote_queue.take(&mut runnables);
            if runnables.is_empty() {
                break;
            }
            // Dropping a `Runnable` cancels its task and drops the future.
            drop(runnables);
        }
        self.poller.borrow_mut().unwatch(self.remote_wakes);
        // Cancels the polls of what was closed. The kernel keeps a file open for as long as it is polled.
        let _no_task_left = self.poller.borrow_mut().turn(None, &mut Crowd::new());
    }

    /// Runs the tasks that are ready now. If some are deferred, then those that were woken in the meantime, and the
    /// deferred ones last.
    fn run_ready(&self) {
        self.run_batch();
        if self.deferred.borrow().is_empty() {
            return;
        }
        let until = Instant::now() + EXTRA_TIME_MAX;
        for _ in 0..EXTRA_BATCHES_MAX {
            self.run_batch();
            if self.ready.borrow().is_empty() || Instant::now() >= until {
                break;
            }
        }
        self.is_turn_ending.set(true);
        self.wake(|woken| woken.append(&mut self.deferred.borrow_mut()));
        self.run_batch();
        self.is_turn_ending.set(false);
    }

    fn run_batch(&self) {
        let ready = self.ready.borrow().len();
        for _ in 0..ready {
            let Some(runnable) = self.ready.borrow_mut().pop_front() else { return };
            runnable.run();
        }
    }

    /// Defers a task to the end of the turn, if others are ready to run before it or several are deferred already.
    ///
    /// Beside a single deferred task it goes first. That is a lone push, whose message is more urgent than its answer.
    fn defer(&self, waker: &Waker) -> bool {
        let has_company = !self.ready.borrow().is_empty() || self.deferred.borrow().len() > 1;
        let is_deferred = has_company && !self.is_turn_ending.get();
        if is_deferred {
            self.deferred.borrow_mut().push(waker.clone());
        }
        is_deferred
    }

    /// Checks the timers and the poller, admits some of the crowd, and runs bulk tasks if it is their turn.
    fn turn_with_backlog(&self) -> io::Result<()> {
        self.poll_events(None)?;
        if self.ready.borrow().is_empty() {
            // A helper on this core may have small work too, such as a commit.
            offer_core();
            self.poll_events(None)?;
        }
        self.wake(|woken| self.crowd.borrow_mut().admit(self.ready.borrow().len(), woken));
        if self.bulk.borrow().is_empty() {
            return Ok(());
        }
        let now = self.timeline.polled_at();
        let since = self.bulk_waits_since.take().unwrap_or(now);
        if !self.ready.borrow().is_empty() && now - since < SMALL_TIME_MAX {
            self.bulk_waits_since.set(Some(since));
            return Ok(());
        }
        let mut until = now + BULK_TIME_MIN.max((now - since) / BULK_PART);
        loop {
            let Some(runnable) = self.bulk.borrow_mut().next() else { return Ok(()) };
            let ready_before = self.ready.borrow().len();
            runnable.run();
            if self.ready.borrow().len() > ready_before {
                // Its budget may have paid for the tasks that it woke, whose time is still to come.
                until -= Duration::from_micros(budget::budget_units() as u64);
            }
            if !self.ready.borrow().is_empty() && now == since || Instant::now() >= until {
                return Ok(());
            }
        }
    }

    /// Checks the timers and the poller, and sleeps if no task is ready.
    fn turn(&self, spin: &mut Spin) -> io::Result<()> {
        // Where a check costs a system call, an idle executor leaves it to the call in which it sleeps.
        if self.poller.borrow().is_free_to_check() || !self.ready.borrow().is_empty() {
            self.poll_events(None)?;
        }
        if !self.ready.borrow().is_empty() {
            return Ok(());
        }
        let started = Instant::now();
        let now = self.spin(started, spin.limit())?;
        if self.ready.borrow().is_empty() {
            self.sleep(now)?;
        }
        spin.waited(self.timeline.polled_at() - started);
        Ok(())
    }

    /// Checks the timers and the poller until a task is ready, for at most `limit`. Returns the time at which it has ended.
    fn spin(&self, mut now: Instant, limit: Duration) -> io::Result<Instant> {
        let until = now + limit;
        while now < until && self.ready.borrow().is_empty() {
            std::hint::spin_loop();
            self.poll_events(None)?;
            let before = std::mem::replace(&mut now, self.timeline.polled_at());
            self.spin_time.update(|time| time + (now - before).min(SPIN_STEP_MAX));
        }
        Ok(now)
    }

    /// Sleeps until an event, the next timer, or a wake from another thread.
    fn sleep(&self, now: Instant) -> io::Result<()> {
        self.timeline.falls_asleep(now);
        let sleep = match self.timers.borrow().next_in(now) {
            Some(time) => Sleep::AtMost(time),
            None => Sleep::UntilWoken,
        };
        let polled = self.poll_events(self.remote_queue.fall_asleep().then_some(sleep));
        self.remote_queue.take(&mut self.ready.borrow_mut());
        polled
    }

    /// Processes the events of the poller and the timers, and wakes the tasks that wait for them. With `sleep`, waits for
    /// an event first.
    fn poll_events(&self, sleep: Option<Sleep>) -> io::Result<()> {
        self.poll_descriptors(sleep)?;
        let now = Instant::now();
        self.timeline.polled(now);
        restart_stopwatch(now);
        self.crowd.borrow_mut().set_time(now);
        self.wake(|woken| self.timers.borrow_mut().take_due(now, woken));
        if self.remote_queue.has_tasks() {
            self.remote_queue.take(&mut self.ready.borrow_mut());
        }
        if self.poller.borrow().watches.has_ended(self.remote_wakes) {
            return Err(io::Error::other("cannot poll the eventfd through which other threads wake this executor"));
        }
        Ok(())
    }

    /// The same for the poller alone.
    fn poll_descriptors(&self, sleep: Option<Sleep>) -> io::Result<()> {
        self.wake(|woken| {
            let crowd = &mut *self.crowd.borrow_mut();
            let polled = self.poller.borrow_mut().turn(sleep.filter(|_| !crowd.waits()), crowd);
            crowd.take_ahead(woken);
            polled
        })
    }

    /// Calls the wakers that `collect` finds, once it has let go of its cells.
    fn wake<T>(&self, collect: impl FnOnce(&mut Vec<Waker>) -> T) -> T {
        let mut woken = self.woken.take();
        let collected = collect(&mut woken);
        woken.drain(..).for_each(Waker::wake);
        self.woken.replace(woken);
        collected
    }
}

/// A task's entry in the list of tasks that have not ended.
struct Registration {
    local: Rc<Local>,
    key: usize,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let _waker = self.local.tasks.borrow_mut().try_remove(self.key);
    }
}

/// See [`crate::yield_now`].
pub(crate) async fn yield_now() {
    let mut yielded = false;
    std::future::poll_fn(|cx: &mut Context<'_>| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// See [`crate::defer_to_turn_end`].
pub(crate) fn defer_to_turn_end(cx: &Context<'_>) -> bool {
    Local::with(|local| local.defer(cx.waker())).unwrap_or(false)
}

/// See [`crate::wake_within_budget`].
pub(crate) fn wake_in_crowd(waker: Waker) {
    Local::here().crowd.borrow_mut().add_woken(waker);
}

pub(crate) fn has_crowd() -> bool {
    Local::with(|local| local.crowd.borrow().waits()).unwrap_or(false)
}

/// See [`crate::spin_time`].
pub(crate) fn spin_time() -> Duration {
    Local::with(|local| local.spin_time.get()).unwrap_or_default()
}

/// Processes the events that the kernel has at this moment, instead of at the end of the turn.
pub(crate) fn poll_events_now() {
    Local::with(|local| {
        // An error comes up again at the end of the turn, which reports it.
        let _reported_later = local.poll_descriptors(None);
    });
}
