//! Turns signals into one stop flag that executors can await.
//!
//! The first SIGTERM or SIGINT sets the flag and wakes all tasks that await it. The second one ends the process at
//! once, from within the signal handler, so that this works even if everything else is stuck. SIGHUP reloads what can
//! be reloaded. SIGXFSZ is handled because it would kill the process, where a failed write can be dealt with.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::iterator::Signals;

/// The exit code of a process that a second signal ended.
const EXIT_AT_ONCE: i32 = 1;

/// A flag that is set once, when the process is to stop. Clones share it. It needs no runtime.
#[derive(Clone, Debug, Default)]
pub struct Stop {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    set: AtomicBool,
    /// One waker per pending [`StopWait`], at its index. The call that sets the flag takes them all.
    waiting: Mutex<Vec<Option<Waker>>>,
}

impl Stop {
    /// Sets the flag and wakes all tasks that wait. A second call has no effect.
    pub fn set(&self) {
        let waiting = {
            let mut waiting = self.shared.waiting();
            self.shared.set.store(true, Ordering::Release);
            std::mem::take(&mut *waiting)
        };
        // Outside the lock: a waker may run code of any runtime.
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    /// Whether the flag is set.
    pub fn is_set(&self) -> bool {
        self.shared.set.load(Ordering::Acquire)
    }

    /// Returns a future that resolves when the flag is set, on any executor or thread.
    #[must_use]
    pub fn wait(&self) -> StopWait {
        StopWait { shared: Arc::clone(&self.shared), index: None }
    }
}

impl Shared {
    fn waiting(&self) -> std::sync::MutexGuard<'_, Vec<Option<Waker>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Resolves when the [`Stop`] it came from is set.
#[derive(Debug)]
pub struct StopWait {
    shared: Arc<Shared>,
    /// Its index in the list of wakers, from the first poll on.
    index: Option<usize>,
}

impl Future for StopWait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        let mut waiting = this.shared.waiting();
        // Check this under the lock. `set` stores the flag under it too, so a waker that is left here is never missed.
        if this.shared.set.load(Ordering::Acquire) {
            return Poll::Ready(());
        }
        let index = *this.index.get_or_insert_with(|| {
            let free = waiting.iter().position(Option::is_none);
            free.unwrap_or_else(|| {
                waiting.push(None);
                waiting.len() - 1
            })
        });
        let waker = waiting[index].get_or_insert_with(|| cx.waker().clone());
        waker.clone_from(cx.waker());
        Poll::Pending
    }
}

impl Drop for StopWait {
    fn drop(&mut self) {
        if let Some(index) = self.index
            // `set` takes the whole list, so the entry may be gone.
            && let Some(waker) = self.shared.waiting().get_mut(index)
        {
            *waker = None;
        }
    }
}

/// Blocks this thread until one of the flags is set, for `timeout` at most. Returns whether one is set.
pub fn block_until_any(stops: &[&Stop], timeout: Duration) -> bool {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut waits: Vec<_> = stops.iter().map(|stop| stop.wait()).collect();
    if waits.iter_mut().all(|wait| Pin::new(wait).poll(&mut context).is_pending()) {
        thread::park_timeout(timeout);
    }
    stops.iter().any(|stop| stop.is_set())
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Installs the handlers and returns the flag that they set. May be called once per process. `hang_up` is called at
/// every SIGHUP, on the thread that handles signals.
///
/// # Errors
/// When a handler cannot be installed or the thread cannot be started.
pub fn install(hang_up: impl Fn() + Send + 'static) -> io::Result<Stop> {
    let stop = Stop::default();
    let stopping = Arc::new(AtomicBool::new(false));
    for signal in [SIGTERM, SIGINT] {
        // This order makes the first signal pass the exit before it arms it.
        signal_hook::flag::register_conditional_shutdown(signal, EXIT_AT_ONCE, Arc::clone(&stopping))?;
        signal_hook::flag::register(signal, Arc::clone(&stopping))?;
    }
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP, SIGXFSZ])?;
    let setter = stop.clone();
    thread::Builder::new().name("queen-signals".into()).spawn(move || {
        for signal in signals.forever() {
            match signal {
                SIGTERM | SIGINT => {
                    let signal = if signal == SIGTERM { "SIGTERM" } else { "SIGINT" };
                    tracing::info!(signal, "stopping; a second signal ends the process at once");
                    setter.set();
                }
                SIGXFSZ => tracing::error!("a file reached the size limit (ulimit -f)"),
                _ => hang_up(),
            }
        }
    })?;
    Ok(stop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicUsize;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn poll(stopped: &mut StopWait, count: &Arc<Count>) -> Poll<()> {
        let waker = Waker::from(Arc::clone(count));
        Pin::new(stopped).poll(&mut Context::from_waker(&waker))
    }

    #[test]
    fn setting_the_flag_wakes_every_waiting_task_once() {
        let stop = Stop::default();
        let counts: Vec<_> = (0..3).map(|_| Arc::new(Count::default())).collect();
        let mut waits: Vec<_> = counts.iter().map(|_| stop.wait()).collect();
        for (wait, count) in waits.iter_mut().zip(&counts) {
            assert!(poll(wait, count).is_pending());
            assert!(poll(wait, count).is_pending());
        }
        stop.set();
        stop.set();
        for (wait, count) in waits.iter_mut().zip(&counts) {
            assert_eq!(count.0.load(Ordering::SeqCst), 1);
            assert!(poll(wait, count).is_ready());
        }
    }

    #[test]
    fn a_wait_that_begins_after_the_stop_ends_at_once() {
        let stop = Stop::default();
        stop.set();
        assert!(poll(&mut stop.wait(), &Arc::new(Count::default())).is_ready());
    }

    #[test]
    fn a_wait_that_moved_to_another_task_wakes_that_one() {
        let stop = Stop::default();
        let (first, second) = (Arc::new(Count::default()), Arc::new(Count::default()));
        let mut wait = stop.wait();
        assert!(poll(&mut wait, &first).is_pending());
        assert!(poll(&mut wait, &second).is_pending());
        stop.set();
        assert_eq!(first.0.load(Ordering::SeqCst), 0);
        assert_eq!(second.0.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn a_wait_that_was_dropped_is_not_woken() {
        let stop = Stop::default();
        let count = Arc::new(Count::default());
        let mut wait = stop.wait();
        assert!(poll(&mut wait, &count).is_pending());
        drop(wait);
        stop.set();
        assert_eq!(count.0.load(Ordering::SeqCst), 0);
    }
}
