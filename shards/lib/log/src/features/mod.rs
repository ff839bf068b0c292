//! The features above the core.

pub(crate) mod admin;
pub(crate) mod bounds;
pub(crate) mod kafka_transactions;
pub(crate) mod retention;
pub(crate) mod share;
pub(crate) mod timers;
pub(crate) mod transactions;
