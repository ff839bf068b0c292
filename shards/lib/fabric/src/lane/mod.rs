//! A lane: a bounded single-producer single-consumer ring between two shards, with a doorbell.
//!
//! [`ring`] moves values, and [`wake`] tells a sleeping receiver that there are new ones. Neither needs a runtime: a
//! receiver is anything with a [`Waker`](std::task::Waker). The ports of [`port`](crate::port) combine the two.

pub mod ring;
pub mod wake;

/// How many values a lane holds. Beyond that, the sender keeps them in an outbox of its own.
pub const LANE_DEPTH: usize = 128;
