//! Executors and the tasks on them.

use std::{
    future::Future,
    io,
    pin::Pin,
    sync::mpsc,
    task::{Context, Poll, Waker},
    thread,
    time::Duration,
};

use rustix::thread::{CpuSet, sched_setaffinity};

use crate::{
    backend,
    budget::Budgeted,
    driver::{Driver, RingForm},
};

/// Why an executor gave no result.
#[derive(Debug, thiserror::Error)]
pub enum ExecutorError {
    /// The thread or its driver could not be created, or the thread could not be pinned.
    #[error("the executor could not start: {0}")]
    Start(#[source] io::Error),
    /// The driver failed under the executor.
    #[error("the executor's driver failed: {0}")]
    Driver(#[source] io::Error),
    /// A task panicked; the panic's message is on standard error.
    #[error("the executor panicked")]
    Panicked,
}

/// How an executor runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExecutorOptions {
    /// The CPU that its thread is pinned to, if any.
    pub cpu: Option<usize>,
    /// How long it looks for work before it sleeps.
    pub spin: Duration,
    /// The same while work keeps arriving, if it is longer. glommio ignores this.
    pub busy_spin: Duration,
    /// Its driver. `None` takes the one of the process, see [`choose_driver`](crate::choose_driver).
    pub driver: Option<Driver>,
    /// The form of its ring, if it has one. glommio ignores this and the next.
    pub ring: RingForm,
    /// Whether the kernel counts its sleep as waiting for a disk, as kernels before 6.15 always do. Some machines run
    /// an idle core at a higher clock then.
    pub counts_iowait: bool,
}

/// Starts executors.
pub struct Executor;

impl Executor {
    /// Starts an executor on a thread of its own, and runs the future of `make_future` there until it ends. Tasks that
    /// are left then are cancelled.
    ///
    /// The thread is called `name`.
    ///
    /// # Errors
    ///
    /// [`ExecutorError::Start`] when the thread or its driver cannot be created, or the CPU does not exist. Later errors
    /// are returned by [`JoinHandle::join`].
    pub fn spawn<G, F, T>(name: &str, options: ExecutorOptions, make_future: G) -> Result<JoinHandle<T>, ExecutorError>
    where
        G: FnOnce() -> F + Send + 'static,
        F: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        let (start_sender, started) = mpsc::sync_channel(1);
        let body = move || {
            pin_to(options.cpu).map_err(ExecutorError::Start)?;
            let executor = backend::Executor::new(&options).map_err(ExecutorError::Start)?;
            start_sender.send(()).expect("the spawner waits for this");
            let main = async move {
                crate::name_task("main");
                // It is large, and each copy on the way into its task would keep that much of the stack in memory.
                Box::pin(make_future()).await
            };
            executor.run(Budgeted::new(main)).map_err(ExecutorError::Driver)
        };
        let thread = thread::Builder::new().name(name.to_owned()).spawn(body).map_err(ExecutorError::Start)?;
        let handle = JoinHandle(thread);
        if started.recv().is_ok() {
            return Ok(handle);
        }
        Err(handle.join().err().unwrap_or(ExecutorError::Panicked))
    }
}

fn pin_to(cpu: Option<usize>) -> io::Result<()> {
    let Some(cpu) = cpu else { return Ok(()) };
    if cpu >= CpuSet::MAX_CPU {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("there is no CPU {cpu}")));
    }
    let mut cpus = CpuSet::new();
    cpus.set(cpu);
    Ok(sched_setaffinity(None, &cpus)?)
}

/// A running executor.
#[must_use = "join it to find out whether it failed"]
pub struct JoinHandle<T: Send + 'static>(thread::JoinHandle<Result<T, ExecutorError>>);

impl<T: Send + 'static> JoinHandle<T> {
    /// Waits until the executor's future ends. Blocks the thread.
    ///
    /// # Errors
    ///
    /// [`ExecutorError`], when there is no result.
    pub fn join(self) -> Result<T, ExecutorError> {
        self.0.join().map_err(|_| ExecutorError::Panicked)?
    }
}

/// A task on the executor where it was spawned, and a future of its output. Dropping it cancels the task.
#[must_use = "dropping a task cancels it: detach() lets it run"]
pub struct Task<T>(backend::Task<T>);

impl<T> Task<T> {
    /// Lets the task run to its end on its own.
    pub fn detach(self) {
        self.0.detach();
    }

    /// Cancels the task and waits until its future is dropped. Returns the output if it had ended before.
    pub async fn cancel(self) -> Option<T> {
        self.0.cancel().await
    }
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        Pin::new(&mut self.0).poll(cx)
    }
}

/// Spawns a task on this executor. It first runs after the current task has returned to the executor, so the caller may
/// hold a borrow.
///
/// # Panics
///
/// When called outside an executor. The same goes for everything else in this crate that needs one.
pub fn spawn_local<T: 'static>(future: impl Future<Output = T> + 'static) -> Task<T> {
    Task(backend::spawn(Budgeted::new(future)))
}

/// Lets all other ready tasks run, and the executor check its sockets and timers soon. Long loops call
/// [`yield_if_spent`](crate::yield_if_spent) instead.
pub async fn yield_now() {
    backend::yield_now().await;
}

/// Wakes one of what may be thousands of tasks, and pays for its run. Beyond the budget a turn admits only some, so those
/// that are woken later may overtake them.
pub fn wake_within_budget(waker: Waker) {
    const RUN_UNITS: usize = 10;
    // While a crowd waits, only a few may pass it.
    const PASSING_UNITS: usize = 70;
    if queen_coop::is_spent() {
        return backend::wake_in_crowd(waker);
    }
    waker.wake();
    queen_coop::spend(if backend::has_crowd() { PASSING_UNITS } else { RUN_UNITS });
}

/// Defers the current task to the end of this turn, when the other ready tasks have run. Returns false if there is
/// nothing to wait for, because the turn has hardly anything else to do or is at its end.
#[must_use]
pub fn defer_to_turn_end(cx: &Context<'_>) -> bool {
    backend::defer_to_turn_end(cx)
}

/// For how long this thread's executor has [spun](ExecutorOptions::spin) in all. Zero on glommio, and outside an executor.
#[must_use]
pub fn spin_time() -> Duration {
    backend::spin_time()
}

/// The time for which this thread has had a core.
#[must_use]
pub fn cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
