//! What the log knows of Kafka: record batches, idempotent producers, and queues as topics.
//!
//! The log stores a producer's batches as they came, and returns the same bytes to Kafka's consumers. Messages are only
//! [converted](convert) when they are read over another protocol than the one that they came by.

pub mod aborted;
pub mod batch;
pub mod buffer;
pub mod compression;
pub mod convert;
pub mod cut;
pub mod envelope;
pub mod epochs;
pub mod facade_keys;
pub mod group_json;
pub mod groups;
pub mod headers;
pub mod participation;
pub mod producers;
pub mod request;
pub mod routing;
pub mod scan;
pub mod share;
pub(crate) mod sparse;
pub mod time;
pub mod topic_json;
pub mod topic_tag;
pub mod transactions;

pub use crate::read::TOPICS_LISTED_MAX;
