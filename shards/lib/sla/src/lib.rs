//! What is measured of each queue, and the target that its deliveries are held to.
//!
//! The engines of both kinds of queues keep a [`Meter`] for each queue, and hand out [`Reading`]s of it. Times are
//! microseconds on the caller's monotonic clock.

mod budget;
mod meter;
mod target;

pub use budget::{Compliance, State, Tally};
pub use meter::{BOUNDS_US, Meter, Reading, Selection, Size, Traffic};
pub use target::Target;
