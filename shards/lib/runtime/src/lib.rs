//! The runtime: executors, tasks, timers and sockets as the shards use them.
//!
//! Each executor has a pinned thread, which its tasks never leave. Nothing outside this crate depends on what the runtime
//! is built on: the folder `native`, or with the feature of that name the folder `glommio`. A build has one of the two,
//! as `backend`, and both export the same names.
//!
//! ```text
//! executor       threads, spawning, joining
//! budget         how much a task may do in one poll; long_polls records those that did more
//! sliced         long synchronous code, paused whenever the budget is spent
//! helper         how threads share a core; sqlite_io makes SQLite take part
//! driver         which runtime and which driver this process uses
//! deadline       waiting for a point in time; precise_timer does so on a descriptor
//! net            listeners and streams; port reserves their address, and poll_set waits for many at once
//! resolve        from a host name to a connection
//! ring_write     synced writes to files; huge_page makes the buffers of large ones faster
//! notify         a wake-up between two tasks of an executor
//! offload        long computations, on a helper thread for each executor
//! random         random numbers from the operating system
//! log_limit      how often a line that repeats is logged
//! file           small files that settings name
//! mapped_writes  what happens when a mapped file has no space; sqlite_freeze, when its file system is frozen
//!
//! backend::Executor, Task, spawn, yield_now, defer_to_turn_end
//! backend::Timeline when the executor was busy, asleep, or off its core
//! backend::Timer    wakes a task at a time
//! backend::Stream   a connected socket
//! backend::Source   any other descriptor that a task waits to read
//! ```

#[cfg_attr(not(feature = "glommio"), path = "native/mod.rs")]
#[cfg_attr(feature = "glommio", path = "glommio/mod.rs")]
mod backend;
mod budget;
mod deadline;
mod driver;
mod executor;
mod file;
mod helper;
mod huge_page;
mod log_limit;
mod long_polls;
pub mod mapped_writes;
mod net;
mod notify;
mod offload;
mod offload_unsliced;
mod poll_set;
mod port;
mod precise_timer;
pub mod random;
mod resolve;
mod ring_write;
mod sliced;
mod sole_descriptor;
#[cfg(feature = "sqlite")]
mod sqlite_freeze;
#[cfg(feature = "sqlite")]
mod sqlite_io;

pub use backend::{RING_LOCKED_BYTES, RUNTIME, Timeline, ring_form};
pub use budget::{budget_units, drop_all, name_task, poll_budget, set_tenant, yield_if_spent};
pub use deadline::{Deadline, sleep, sleep_until, timeout};
pub use driver::{Driver, DriverChoice, NoRing, RingForm, Runtime, choose_driver, driver, fallback_cause};
pub use executor::{
    Executor, ExecutorError, ExecutorOptions, JoinHandle, Task, cpu_time, defer_to_turn_end, spawn_local, spin_time,
    wake_within_budget, yield_now,
};
pub use file::parse_file;
pub use helper::{become_helper, confine_helpers, with_process_cpus};
pub use huge_page::{HUGE_PAGE_BYTES, move_to_huge_page};
pub use log_limit::LogLimit;
pub use long_polls::{LongPolls, long_polls, poll_started, stalls_here};
pub use net::{TcpListener, TcpStream, UnixStream};
pub use notify::Notify;
pub use offload::offload;
pub use offload_unsliced::offload_unsliced;
pub use poll_set::PollSet;
pub use port::{ReservedPort, reserve_port};
pub use precise_timer::{PreciseTimer, monotonic_ns};
pub use resolve::{is_refusal, resolve};
pub use ring_write::RingWrite;
pub use sliced::{Stack, sliced, sliced_in_parts};
pub use sole_descriptor::is_sole_descriptor;
#[cfg(feature = "sqlite")]
pub use sqlite_io::{install_sqlite_hooks, take_sqlite_written_bytes};
