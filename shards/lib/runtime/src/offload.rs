//! Runs computations that would hold up an executor, such as codecs on large bodies, on a thread of their own.

use std::{
    sync::{LazyLock, mpsc},
    thread,
};

use async_task::{Builder, Runnable};
use rustix::{
    process::getpid,
    thread::{sched_getaffinity, sched_setaffinity},
};

/// The queue of the thread, which starts with the first computation.
static QUEUE: LazyLock<mpsc::Sender<Runnable>> = LazyLock::new(|| {
    let (sender, queue) = mpsc::channel::<Runnable>();
    // If the thread cannot be started, sending fails and the callers do the work.
    let _started = thread::Builder::new().name("queen-offload".into()).spawn(move || {
        // It has inherited the core of the executor that started it.
        let _unpinned = sched_getaffinity(Some(getpid())).and_then(|cores| sched_setaffinity(None, &cores));
        for runnable in queue {
            runnable.run();
        }
    });
    sender
});

/// Runs `work` on another thread, after the computations before it. Dropping the future cancels it unless it has begun.
/// The caller must limit how many it starts.
pub async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let schedule = |runnable| {
        if let Err(mpsc::SendError(runnable)) = QUEUE.send(runnable) {
            runnable.run();
        }
    };
    let (runnable, task) = Builder::new().propagate_panic(true).spawn(|()| async { work() }, schedule);
    runnable.schedule();
    task.await
}
