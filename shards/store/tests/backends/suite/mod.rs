//! The suite, by kind of job.

pub mod admin;
pub mod bodies;
pub mod bundles;
pub mod commit;
pub mod control;
pub mod create;
pub mod groups;
pub mod kafka;
pub mod kafka_members;
pub mod letters;
pub mod load;
pub mod messages;
pub mod quota;
pub mod read;
pub mod retain;
pub mod shelves;
pub mod spans;
pub mod starts;
pub mod timers;
pub mod traces;
pub mod transactions;
pub mod visibility;
