//! Runs computations that cannot pause, such as a signature, on a thread of the lowest priority. Only from such a thread does
//! the kernel always take the core when an executor wakes.
//!
//! On a full core that thread starves. So the [helper](crate::offload()) gives it one computation at a time, and does them itself
//! for a while once one has taken too long, and on an overloaded machine.

use std::{
    cell::Cell,
    ops::ControlFlow::{Break, Continue},
    sync::{
        LazyLock,
        mpsc::{self, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use async_task::Runnable;

use crate::offload::{offload, spawn_on, start_helper};

const LOWEST_PRIORITY: i32 = 19;
const STARVED_AFTER: Duration = Duration::from_millis(20);
const RETRY_AFTER: Duration = Duration::from_secs(10);

// Of the helper's thread.
thread_local! {
    static QUEUE: mpsc::Sender<Runnable> = start_helper("queen-unsliced", Some(LOWEST_PRIORITY));
    static STARVED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// As [`offload`], for work of about a millisecond that spends no budget. It must take no lock that an executor takes.
pub async fn offload_unsliced<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    run(work, is_overloaded).await
}

async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static, is_overloaded: fn() -> bool) -> T {
    let pass_on = move || {
        if STARVED_AT.get().is_some_and(|at| at.elapsed() < RETRY_AFTER) || is_overloaded() {
            return Break(work());
        }
        let (running, ended) = mpsc::channel::<()>();
        let task = spawn_on(&QUEUE, move || {
            let _running = running;
            work()
        });
        if ended.recv_timeout(STARVED_AFTER) == Err(RecvTimeoutError::Timeout) {
            STARVED_AT.set(Some(Instant::now()));
        }
        Continue(task)
    };
    match offload(pass_on).await {
        Break(output) => output,
        Continue(task) => task.await,
    }
}

/// Whether the load average is well above the number of cores. Even one computation could take seconds then.
fn is_overloaded() -> bool {
    const LOAD_OF_ONE: u64 = 1 << 16;
    // SAFETY: the call only reads a number.
    static CORES: LazyLock<u64> = LazyLock::new(|| unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) }.unsigned_abs());
    rustix::system::sysinfo().loads[0] > *CORES * LOAD_OF_ONE * 5 / 4
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Poll, Waker},
    };

    use super::*;

    #[test]
    fn a_computation_that_is_starved_does_not_hold_up_the_next() {
        let ((release, released), cx) = (mpsc::channel(), &mut Context::from_waker(Waker::noop()));
        let mut starved = pin!(run(move || released.recv_timeout(Duration::from_secs(60)), || false));
        assert!(starved.as_mut().poll(cx).is_pending());
        let mut next = pin!(run(move || release.send(()), || false));
        let _started = next.as_mut().poll(cx);
        loop {
            match starved.as_mut().poll(cx) {
                Poll::Ready(was_released) => return assert_eq!(was_released, Ok(())),
                Poll::Pending => std::thread::sleep(Duration::from_millis(1)),
            }
        }
    }
}
