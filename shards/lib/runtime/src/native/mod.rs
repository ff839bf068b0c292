//! The runtime of our own, and the default. Each executor has an io_uring, or an epoll instance where io_uring is
//! forbidden.
//!
//! ```text
//! local      one thread's executor: ready tasks and its turns
//! bulk       the tasks that have spent their budget
//! remote     wakes from other threads
//! poller     watches descriptors, and lets the thread sleep: by ring or by epoll, as the driver says
//! watches    which descriptors are ready, and who waits for them
//! spin       how long to look for work before sleeping
//! timers     the armed timers, by time
//! timeline   when the executor was busy, asleep, or off its core
//! source     a polled descriptor
//! stream     a connected socket
//! arrival    reads that tell when their bytes have arrived
//! ```

mod arrival;
mod bulk;
mod crowd;
mod epoll;
mod local;
mod poller;
mod remote;
mod ring;
mod source;
mod spin;
mod stream;
mod timeline;
mod timers;
mod watches;

use std::{io, rc::Rc, sync::Arc};

pub(crate) use async_task::Task;
use local::Local;
pub(crate) use local::{defer_to_turn_end, has_crowd, spin_time, wake_in_crowd, yield_now};
pub use ring::{RING_LOCKED_BYTES, ring_form};
pub(crate) use source::Source;
use spin::Spin;
pub(crate) use stream::Stream;
pub use timeline::Timeline;
pub(crate) use timers::Timer;

use crate::{driver::Runtime, executor::ExecutorOptions, ring_write::Request};

/// The runtime of this build.
pub const RUNTIME: Runtime = Runtime::Native;

/// This thread's executor, before it runs.
pub(crate) struct Executor {
    local: Rc<Local>,
    spin: Spin,
}

impl Executor {
    pub(crate) fn new(options: &ExecutorOptions) -> io::Result<Self> {
        Ok(Self { local: Local::install(options)?, spin: Spin::new(options.spin, options.busy_spin) })
    }

    /// Runs `future` until it ends, and then cancels the tasks that are left.
    pub(crate) fn run<T: 'static>(self, future: impl Future<Output = T> + 'static) -> io::Result<T> {
        let output = self.local.run(future, self.spin);
        self.local.shut_down();
        output
    }
}

/// See [`crate::spawn_local`].
pub(crate) fn spawn<T: 'static>(future: impl Future<Output = T> + 'static) -> Task<T> {
    Local::here().spawn(future)
}

/// See [`crate::RingWrite::is_possible`].
pub(crate) fn has_ring() -> bool {
    Local::with(|local| local.poller.borrow_mut().ring().is_some()).unwrap_or(false)
}

/// Submits a write to this thread's ring. Returns false if the thread has none.
pub(crate) fn start_write(request: &Arc<Request>) -> bool {
    Local::with(|local| local.poller.borrow_mut().ring().map(|ring| ring.write(Arc::clone(request))))
        .flatten()
        .is_some()
}

/// Tests that open hundreds of descriptors, or need certain numbers, take turns. Two of them at once would take each
/// other's numbers, and exceed a limit of 1,024.
#[cfg(test)]
fn take_turn() -> std::sync::MutexGuard<'static, ()> {
    static TURN: std::sync::Mutex<()> = std::sync::Mutex::new(());
    TURN.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
