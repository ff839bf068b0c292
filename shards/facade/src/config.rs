//! The settings of the facade. They are computed once at boot, and all executors share them.

use std::sync::Arc;

use queen_listener::kafka::KafkaConfig;

use crate::queen::QueenConfig;

/// The settings of the facade.
#[derive(Debug)]
pub struct FacadeConfig {
    /// Those of its listener.
    pub kafka: Arc<KafkaConfig>,
    /// Where Queen is, and the token of the process.
    pub queen: Arc<QueenConfig>,
    /// Whether Queen is told how to know a repeated batch (`QUEEN_KAFKA_DEDUPLICATE`).
    pub deduplicates: bool,
    /// What open transactions may hold.
    pub staging: StagingLimits,
    /// Memory for requests, and for what is made from them. The listener's own budget is a part of it.
    pub max_buffered_bytes: u64,
    /// Memory for responses that clients have not read yet (`QUEEN_HTTP_MAX_UNSENT_BYTES`).
    pub max_unsent_bytes: u64,
    /// How long a stop waits for requests in flight (`QUEEN_SHUTDOWN_GRACE_MS`).
    pub shutdown_grace_ms: u64,
}

/// What open transactions may hold in memory.
#[derive(Clone, Copy, Debug)]
pub struct StagingLimits {
    /// The bytes of the records of one (`QUEEN_KAFKA_TXN_MAX_BYTES`).
    pub transaction_bytes: u64,
    /// The records of one (`QUEEN_KAFKA_TXN_MAX_RECORDS`).
    pub transaction_records: u64,
    /// The bytes of all in the process (`QUEEN_KAFKA_TXN_MAX_STAGED_BYTES`).
    pub process_bytes: u64,
    /// How many the process holds (`QUEEN_KAFKA_TXN_MAX_OPEN`).
    pub open: u64,
}

impl StagingLimits {
    /// The most records that Queen takes in a transaction.
    pub const RECORDS_MAX: u64 = queen_wire::durable::STEPS_MAX as u64;
    /// The most bytes of records that fit into a transaction with Queen's default limit for a body.
    pub const USUAL_BYTES_MAX: u64 = 31 << 20;
}
