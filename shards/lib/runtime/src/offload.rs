//! Runs computations that would hold up an executor, such as codecs on large bodies, on a helper thread.
//!
//! Each executor has its own helper. So there are as many as there are cores in use, they share no queue, and what one
//! executor offloads does not delay another.

use std::{sync::mpsc, thread};

use async_task::{Builder, Runnable};

use crate::helper::become_helper_of_executor;

thread_local! {
    /// The queue of this thread's helper, which starts with the first computation and ends with this thread.
    static QUEUE: mpsc::Sender<Runnable> = start_helper("queen-offload", None);
}

pub(crate) fn start_helper(name: &str, nice: Option<i32>) -> mpsc::Sender<Runnable> {
    let (sender, queue) = mpsc::channel::<Runnable>();
    // If the thread cannot be started, sending fails and the caller does the work.
    let _started = thread::Builder::new().name(name.into()).spawn(move || {
        become_helper_of_executor();
        if let Some(nice) = nice {
            // On Linux this concerns one thread.
            let _lowered_or_left = rustix::process::setpriority_process(None, nice);
        }
        for runnable in queue {
            runnable.run();
        }
    });
    sender
}

/// Runs `work` on this thread's helper, after the computations before it. Dropping the future cancels it unless it has
/// begun. The caller must limit how many it starts.
pub async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    spawn_on(&QUEUE, work).await
}

pub(crate) fn spawn_on<T: Send + 'static>(
    queue: &'static thread::LocalKey<mpsc::Sender<Runnable>>,
    work: impl FnOnce() -> T + Send + 'static,
) -> async_task::Task<T> {
    // The task never waits, so it is scheduled only once, and on this thread.
    let schedule = move |runnable| {
        if let Err(mpsc::SendError(runnable)) = queue.with(|queue| queue.send(runnable)) {
            runnable.run();
        }
    };
    let (runnable, task) = Builder::new().propagate_panic(true).spawn(|()| async { work() }, schedule);
    runnable.schedule();
    task
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Waker},
        time::Duration,
    };

    use super::*;

    #[test]
    fn the_computations_of_two_threads_run_at_the_same_time() {
        let ((to_first, at_first), (to_second, at_second)) = (mpsc::channel(), mpsc::channel());
        thread::scope(|scope| {
            for (to_other, from_other) in [(to_second, at_first), (to_first, at_second)] {
                scope.spawn(move || {
                    let mut meeting = pin!(offload(move || {
                        to_other.send(()).expect("the other waits");
                        from_other.recv_timeout(Duration::from_secs(30)).expect("the other runs too");
                    }));
                    while meeting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
                        thread::yield_now();
                    }
                });
            }
        });
    }
}
