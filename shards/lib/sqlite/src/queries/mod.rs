//! The SQL of all jobs, in a file for each subject. The [threads](crate::threads) call these functions with their connection.

pub(crate) mod aborted;
pub(crate) mod admin;
pub(crate) mod bundles;
pub(crate) mod columns;
pub(crate) mod commit;
pub(crate) mod control;
pub(crate) mod create;
pub(crate) mod declarations;
pub(crate) mod encryption;
mod epochs;
mod facade;
pub(crate) mod features;
mod filter;
mod groups;
#[cfg(test)]
mod growth;
mod kafka_groups;
mod kafka_transactions;
mod keys;
mod letters;
pub(crate) mod load;
mod messages;
mod queue_mode;
pub(crate) mod read;
pub(crate) mod reclaim;
mod retain;
pub(crate) mod segments;
mod staged_offsets;
mod stored;
mod summary;
pub(crate) mod survey;
mod timers;
mod topics;
mod traces;
pub(crate) mod usage;
