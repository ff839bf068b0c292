//! Checks the batches that producers send, in the order in which Apache Kafka reports their faults.
//!
//! The header and the checksum are always checked. The records are checked if they are not compressed, if the topic
//! needs their keys, and in a connection's first batch of each codec, so that a client with a broken codec is told at
//! once. A fault in any other batch shows when it is read.

use queen_log::kafka::{
    batch::{HEADER_BYTES, MAGIC, MAGIC_AT, NO_TIME, RecordBatch},
    compression::{Codec, DecodeError},
    producers::SEQUENCE_MAX,
};
use queen_wire::kafka::ErrorCode;

use crate::{KafkaError, config::BatchRules};

const RECORDS_MAX: u32 = 1_000_000;

pub use queen_log::kafka::compression::fit_memory_limit;

/// The size of a record without key, value and headers.
const RECORD_BYTES_MIN: usize = 7;

/// The first version of Produce that allows zstd.
const ZSTD_VERSION: i16 = 7;

/// Why a batch is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchError {
    /// The error.
    pub error: KafkaError,
    /// The index of the record that has caused it, if it is a single one.
    pub record: Option<u32>,
}

impl<E: Into<KafkaError>> From<E> for BatchError {
    fn from(error: E) -> Self {
        Self { error: error.into(), record: None }
    }
}

fn require(holds: bool, code: ErrorCode, message: impl std::fmt::Display) -> Result<(), KafkaError> {
    if holds { Ok(()) } else { Err(KafkaError::new(code, message)) }
}

/// Checks everything but the records of the batch in a produce request of this version.
///
/// # Errors
/// The first fault.
pub fn check_header(bytes: &[u8], version: i16, rules: BatchRules) -> Result<(RecordBatch<'_>, Codec), KafkaError> {
    const INVALID: ErrorCode = ErrorCode::INVALID_RECORD;
    const CORRUPT: ErrorCode = ErrorCode::CORRUPT_MESSAGE;
    require(bytes.get(MAGIC_AT) == Some(&MAGIC), INVALID, "The records must be one batch with magic 2")?;
    let batch = RecordBatch::first(bytes).ok_or_else(|| KafkaError::new(CORRUPT, "The batch's length is wrong"))?;
    let (len, bytes_max, count) = (batch.bytes().len(), rules.bytes_max, batch.count());
    require(RecordBatch::first(&bytes[len..]).is_none(), INVALID, "A partition takes one batch per request")?;
    require(len == bytes.len() && batch.is_intact(), CORRUPT, "The batch's length or checksum is wrong")?;
    require(
        len <= bytes_max,
        ErrorCode::MESSAGE_TOO_LARGE,
        format_args!("The batch has {len} bytes, but max.message.bytes is {bytes_max}"),
    )?;
    require((1..=RECORDS_MAX).contains(&count), INVALID, "A batch must have 1 to 1000000 records")?;
    require(batch.offsets() == u64::from(count), INVALID, "The last offset delta must be the record count less 1")?;
    require(!batch.is_control(), INVALID, "Clients cannot write control batches")?;
    let codec = batch.codec().ok_or_else(|| KafkaError::new(INVALID, "The codec must be gzip, snappy, lz4 or zstd"))?;
    let has_room = codec != Codec::None || len >= HEADER_BYTES + count as usize * RECORD_BYTES_MIN;
    require(has_room, INVALID, "The batch is too short for its record count")?;
    require(
        codec != Codec::Zstd || version >= ZSTD_VERSION,
        ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
        "zstd needs version 7 of Produce",
    )?;
    let is_numbered =
        batch.producer().is_none_or(|producer| producer.sequence <= SEQUENCE_MAX && producer.epoch.cast_signed() >= 0);
    require(is_numbered, INVALID, "With a producer id, the epoch and the sequence number cannot be negative")?;
    require(!batch.is_transactional(), ErrorCode::INVALID_TXN_STATE, "This broker does not support transactions")?;
    Ok((batch, codec))
}

/// Checks the records of a batch, and returns their latest timestamp. This decompresses them.
///
/// # Errors
/// The first fault.
pub fn check_records(batch: RecordBatch<'_>, rules: BatchRules) -> Result<i64, BatchError> {
    let (mut time_max_ms, mut keyless) = (NO_TIME, None);
    let read = batch.for_each_record(|index, record| {
        time_max_ms = time_max_ms.max(record.time_ms);
        if rules.needs_keys && record.key.is_none() {
            keyless.get_or_insert(index);
        }
    });
    if let Err(error) = read {
        let code =
            if let DecodeError::TooLarge(_) = error { ErrorCode::MESSAGE_TOO_LARGE } else { ErrorCode::INVALID_RECORD };
        return Err(KafkaError::new(code, format_args!("Cannot read the batch: {error}")).into());
    }
    require(keyless.is_none(), ErrorCode::INVALID_RECORD, "A record in a compacted topic needs a key")
        .map_err(|error| BatchError { error, record: keyless })?;
    Ok(time_max_ms)
}

/// Checks the latest timestamp of a batch. Returns a copy to store instead if its header has to say another time.
///
/// # Errors
/// `INVALID_TIMESTAMP`
pub fn settle_time(
    batch: RecordBatch<'_>,
    time_max_ms: i64,
    rules: BatchRules,
    now_ms: i64,
) -> Result<Option<Vec<u8>>, KafkaError> {
    if rules.has_append_time {
        return Ok(Some(batch.with_time_max(now_ms, true)));
    }
    let ahead_max_ms = rules.ahead_max_ms;
    require(
        time_max_ms <= now_ms + ahead_max_ms,
        ErrorCode::INVALID_TIMESTAMP,
        format_args!("Timestamp {time_max_ms} is more than {ahead_max_ms} ms ahead of the broker's time, {now_ms}"),
    )?;
    Ok((time_max_ms != batch.time_max_ms()).then(|| batch.with_time_max(time_max_ms, false)))
}
