//! The runtime on glommio: its executor, its reactor with three rings, its timers, its streams, and its way to wake a
//! task from another thread. What is added here are the promises of this crate that glommio does not make.
//!
//! ```text
//! executor   glommio's executor, set up for the broker
//! tasks      glommio's tasks: none keeps the reactor waiting, and none outlives its executor
//! timer      glommio's timers
//! timeline   the little that is known of the executor's past
//! stream     glommio's streams
//! source     any other descriptor that a task waits to read
//! ```

mod executor;
mod source;
mod stream;
mod tasks;
mod timeline;
mod timer;

pub(crate) use executor::Executor;
pub use executor::{RING_LOCKED_BYTES, ring_form};
pub(crate) use source::Source;
pub(crate) use stream::Stream;
pub(crate) use tasks::{Task, defer_to_turn_end, has_crowd, spawn, wake_in_crowd, yield_now};
pub use timeline::Timeline;
pub(crate) use timeline::spin_time;
pub(crate) use timer::Timer;

use crate::{driver::Runtime, ring_write::Request};

/// The runtime of this build.
pub const RUNTIME: Runtime = Runtime::Glommio;

/// glommio's rings write only from buffers of its own, which no other thread can fill.
pub(crate) fn has_ring() -> bool {
    false
}

pub(crate) fn start_write(_: &std::sync::Arc<Request>) -> bool {
    false
}
