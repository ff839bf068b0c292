//! The way of writes to the store: batches and bundles, their commits, and what follows from the outcome.

pub(crate) mod batch;
mod bundle_commit;
pub(crate) mod bundles;
pub(crate) mod caching;
pub(crate) mod commits;
mod committed;
mod contention;
pub(crate) mod direct;
pub(crate) mod pacing;
