//! What only Kafka's clients need: topics, transactions and their isolation, and leader epochs.

pub(crate) mod isolation;
pub(crate) mod kafka_transactions;
pub(crate) mod losses;
pub(crate) mod share;
pub(crate) mod topics;
