//! glommio's executor, set up for the broker. It looks for work before it sleeps only if it is pinned.

use std::{io, panic, time::Duration};

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use io_uring::IoUring;
use rustix::{
    io::Errno,
    process::{Resource, getrlimit},
    thread,
};

use super::tasks;
use crate::{
    driver::{self, Driver, RingForm},
    executor::ExecutorOptions,
};

/// The locked memory to allow for each executor, in bytes. glommio does not start with a lower limit. Its rings and the
/// buffer that it registers with each of them take about three quarters of that.
pub const RING_LOCKED_BYTES: u64 = 512 * 1024;

/// Requests that fit into each ring. A connection needs one in every turn in which it has read something.
const RING_DEPTH: usize = 512;

/// glommio's timer for preemption must not fire. If it does so just before the first task of a turn, as it may when the
/// thread has lost its core, the executor skips all tasks and sleeps although they are ready. `tasks` keeps turns short
/// instead.
const PREEMPT_AFTER: Duration = Duration::from_hours(24 * 365);

/// Checks that rings can be created. glommio has one form of them on all kernels, which counts as the newest.
///
/// # Errors
///
/// When no ring can be created.
pub fn ring_form() -> io::Result<RingForm> {
    // A filter of system calls may allow a ring, and forbid entering it or asking what it can do.
    let ring = IoUring::new(1)?;
    ring.submit()?;
    ring.submitter().register_probe(&mut io_uring::Probe::new())?;
    Ok(RingForm::Newest)
}

/// This thread's executor, before it runs.
pub(crate) struct Executor(LocalExecutor);

impl Executor {
    pub(crate) fn new(options: &ExecutorOptions) -> io::Result<Self> {
        if options.driver.unwrap_or_else(driver::driver) == Driver::Epoll {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "glommio has no driver for epoll"));
        }
        if getrlimit(Resource::Memlock).current.is_some_and(|bytes| bytes < RING_LOCKED_BYTES) {
            return Err(Errno::NOMEM.into());
        }
        // glommio would panic.
        ring_form().map(drop).or_else(driver::fall_back)?;
        let builder = LocalExecutorBuilder::new(options.cpu.map_or(Placement::Unbound, Placement::Fixed))
            .spin_before_park(options.spin)
            .preempt_timer(PREEMPT_AFTER)
            .ring_depth(RING_DEPTH)
            // The buffer is for files, which the broker does not open through glommio. The default would lock 10 MiB.
            .io_memory(0);
        // glommio starts a thread for calls that block, which would have this thread's name.
        let name = thread::name()?;
        thread::set_name(c"glommio-blocks")?;
        let made = builder.make();
        thread::set_name(&name)?;
        Ok(Self(made?))
    }

    /// Runs `future` until it ends, and then cancels the tasks that are left.
    #[expect(clippy::unnecessary_wraps, reason = "where the other runtime fails, glommio panics")]
    pub(crate) fn run<T: 'static>(self, future: impl Future<Output = T> + 'static) -> io::Result<T> {
        Ok(self.0.run(tasks::supervise(future)).unwrap_or_else(|panic| panic::resume_unwind(panic)))
    }
}
