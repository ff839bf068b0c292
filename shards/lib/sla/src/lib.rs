//! What is measured of each queue, and the target that its deliveries or replies are held to.
//!
//! The engines of both kinds of queues keep a [`Meter`] for each queue, and hand out [`Reading`]s of it. Times are
//! microseconds on the caller's monotonic clock.

mod budget;
mod calls;
pub mod cluster;
mod hour;
mod meter;
mod rates;
mod target;

pub use budget::{Compliance, State, Tally};
pub use calls::{CallEnd, CallMeter, Calls};
pub use hour::Hour;
pub use meter::{BOUNDS_US, Histogram, Meter, Reading, Selection, Size, Traffic};
pub use rates::{Counts, Rates, VIEWED_MAX};
pub use target::Target;
