//! The way of writes to the store: batches and bundles, their commits, and what follows from the outcome.

pub(crate) mod batch;
pub(crate) mod commits;
pub(crate) mod direct;
mod movable;
pub(crate) mod pacing;
pub(crate) mod turns;
