//! The rules of the Kafka protocol as pure logic: no I/O, no clock, no runtime.
//!
//! [`queen_wire::kafka`] reads and writes the messages, [`queen_model::kafka`] stores the batches, and the data shards have
//! the connections. This crate decides what is valid, what is allowed and what a session remembers.

pub mod access;
pub mod assignment;
pub mod cluster;
pub mod config;
pub mod group;
pub mod registry;
pub mod sasl;
pub mod session;
pub mod share_session;
pub mod topic;
pub mod transaction;
pub mod validate;

use std::{borrow::Cow, fmt};

use queen_wire::kafka::{ErrorCode, error_message};

/// An error for a client: Kafka's code, and a message for the responses that have room for one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KafkaError {
    /// The code. The default is [`ErrorCode::NONE`].
    pub code: ErrorCode,
    /// What is wrong, and what would be right.
    pub message: Option<Cow<'static, str>>,
}

impl KafkaError {
    /// An error with a message, which is shortened if necessary.
    pub fn new(code: ErrorCode, message: impl fmt::Display) -> Self {
        Self { code, message: Some(error_message(message)) }
    }
}

impl From<ErrorCode> for KafkaError {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

/// Spends the [budget](queen_coop) for a look at one partition, which takes some 60 ns.
fn count_partition() {
    queen_coop::spend_bytes(64);
}
