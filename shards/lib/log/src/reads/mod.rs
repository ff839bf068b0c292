//! Reads by offset, and what all readers of segments share: slices, formats, read-ahead, and segments that cannot be read.

pub(crate) mod answer_room;
pub(crate) mod bucket_outage;
mod consume;
pub(crate) mod damage;
mod deliveries;
mod fetch;
mod misses;
pub(crate) mod paced_loads;
pub(crate) mod read_ahead;
pub(crate) mod slices;
