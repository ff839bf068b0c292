//! What is measured of each queue, and the target that its deliveries are held to.
//!
//! The engines of both kinds of queues keep a [`Meter`] for each queue, and hand out [`Reading`]s of it. Times are
//! microseconds on the caller's monotonic clock.

mod budget;
pub mod cluster;
mod hour;
mod meter;
mod rates;
mod target;

pub use budget::{Compliance, State, Tally};
pub use hour::Hour;
pub use meter::{BOUNDS_US, Meter, Reading, Selection, Size, Traffic};
pub use rates::{Rates, VIEWED_MAX};
pub use target::Target;
