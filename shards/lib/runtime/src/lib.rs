//! The runtime: executors, tasks, timers and sockets as the shards use them.
//!
//! Each executor has a pinned thread and an io_uring, or an epoll instance where io_uring is forbidden. Tasks never
//! leave their thread. Nothing outside this crate knows what the runtime is built on.
//!
//! ```text
//! executor   threads, spawning, joining
//! local      one thread's executor: ready tasks, its turns, wakes from other threads
//! poller     watches descriptors, and lets the thread sleep: by ring or by epoll, as driver says
//! watches    which descriptors are ready, and who waits for them
//! timers     the armed timers, by time
//! source     a polled descriptor; net, poll_set and precise_timer use it
//! resolve    from a host name to a connection
//! offload    long computations, on a helper thread for each executor
//! random     random numbers from the operating system
//! file       small files that settings name
//! ```

mod deadline;
mod driver;
mod epoll;
mod executor;
mod file;
mod local;
mod net;
mod notify;
mod offload;
mod poll_set;
mod poller;
mod port;
mod precise_timer;
pub mod random;
mod resolve;
mod ring;
mod source;
mod timers;
mod watches;

pub use deadline::{Deadline, sleep, sleep_until, timeout};
pub use driver::{Driver, DriverChoice, NoRing, choose_driver, driver, fallback_cause};
pub use executor::{Executor, ExecutorError, ExecutorOptions, JoinHandle, Task, spawn_local};
pub use file::parse_file;
pub use local::{defer_to_turn_end, yield_now};
pub use net::{TcpListener, TcpStream, UnixStream};
pub use notify::Notify;
pub use offload::offload;
pub use poll_set::PollSet;
pub use port::{ReservedPort, reserve_port};
pub use precise_timer::{PreciseTimer, monotonic_ns};
pub use resolve::resolve;
pub use ring::{RING_LOCKED_BYTES, RingForm, ring_form};
