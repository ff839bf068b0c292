//! Returns freed memory to the operating system, even while the process is idle.
//!
//! Two things get in the way. The first is the allocator, mimalloc. It purges a page one second after the page became
//! free, so that pages that are reused soon cost no system call. But it checks only when a thread has allocated a lot.
//! After a large deletion no thread does, and the freed memory would stay with the process for as long as it is quiet.
//! And purging many megabytes takes milliseconds, which no executor can spare. So a thread of its own does all of it.
//!
//! The second is huge pages. One small page in use keeps 2 MiB resident, and what was returned around it comes back
//! within minutes. The remains of many queues are scattered like that. So the process runs without huge pages: see
//! [`disable_huge_pages`].
//!
//! Under `RLIMIT_DATA` purging is not enough, because that limit counts what is mapped: see [`Allocator`].

mod allocator;

use std::{convert::Infallible, ffi::c_long, io, thread, time::Duration};

pub use self::allocator::{Allocator, has_data_limit};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use libmimalloc_sys::{mi_option_allow_thp, mi_option_arena_purge_immediate_size, mi_option_purge_delay};

/// How often the thread purges.
const INTERVAL: Duration = Duration::from_secs(1);

/// A busy process soon needs the pages again, and its executors would wait for the faults. So this many purges are left
/// out while an interval takes more than this CPU time.
const SKIPPED_MAX: u32 = 4;
const QUIET_CPU_TIME: Duration = Duration::from_millis(100);

/// After how long any thread that allocates may purge. Each purge starts that time anew.
const PURGE_DELAY_MS: c_long = 60_000;
/// The thread that frees a block of this size purges it itself. No block is that large.
const PURGE_AT_ONCE_KIB: c_long = 1 << 30;

/// Disables transparent huge pages for this process. Call it before the process has much memory.
///
/// With huge pages an idle broker took 21 MiB instead of 11, one with 100,000 messages in 10,000 partitions 88 instead
/// of 64, and after retention 41 to 56 instead of 20. CPU time was the same.
pub fn disable_huge_pages() {
    // If the kernel refuses, the process uses more memory and otherwise works the same.
    let _refused = rustix::thread::disable_transparent_huge_pages(true);
    // SAFETY: the option exists, and is a plain number that may change at any time. With it on, mimalloc purges only whole huge pages.
    unsafe { libmimalloc_sys::mi_option_set(mi_option_allow_thp, 0) };
}

/// Returns freed memory to the operating system within a few seconds, until it is dropped.
///
/// It does nothing in a program with another allocator.
#[derive(Debug)]
#[must_use = "dropping it ends the thread"]
pub struct MemoryReleaser {
    /// Nothing is ever sent: the thread runs until this end is dropped.
    _alive: Sender<Infallible>,
}

impl MemoryReleaser {
    /// Starts the thread. While nothing becomes free, it runs for a few microseconds each second.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub fn start() -> io::Result<Self> {
        let (alive, dropped) = unbounded();
        thread::Builder::new().name("queen-memory".into()).spawn(move || purge_until(&dropped))?;
        Ok(Self { _alive: alive })
    }
}

fn process_cpu_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

fn purge_until(dropped: &Receiver<Infallible>) {
    // SAFETY: any thread may call it, any number of times. The allocator does nothing for a thread that it does not
    // know, and this thread may never have allocated anything.
    unsafe { libmimalloc_sys::mi_thread_init() };
    for (option, value) in
        [(mi_option_purge_delay, PURGE_DELAY_MS), (mi_option_arena_purge_immediate_size, PURGE_AT_ONCE_KIB)]
    {
        // SAFETY: the option exists, and is a plain number that may change at any time.
        unsafe { libmimalloc_sys::mi_option_set_default(option, value) };
    }
    let (mut before, mut skipped) = (process_cpu_time(), 0);
    while dropped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let now = process_cpu_time();
        let is_busy = now > std::mem::replace(&mut before, now) + QUIET_CPU_TIME;
        skipped = if is_busy && skipped < SKIPPED_MAX { skipped + 1 } else { 0 };
        if skipped > 0 {
            continue;
        }
        // SAFETY: any thread may call it at any time. It touches the calling thread's own free lists, and of other
        // threads' memory only what is free, under the allocator's own synchronisation.
        unsafe { libmimalloc_sys::mi_collect(true) };
    }
}
