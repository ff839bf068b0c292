//! Checks the batches that producers send, in the order in which Apache Kafka reports their faults.
//!
//! Every batch is opened. A single one that consumers cannot read would stop all of them, and its producer is the only
//! one who can be told.

use queen_model::kafka::{
    batch::{HEADER_BYTES, MAGIC, MAGIC_AT, NO_TIME, RecordBatch},
    compression::{Codec, DecodeError, QUICK_PLAIN_BYTES},
    producers::SEQUENCE_MAX,
};
use queen_wire::kafka::ErrorCode;

use crate::{KafkaError, config::BatchRules};

const RECORDS_MAX: u32 = 1_000_000;

pub use queen_model::kafka::compression::fit_memory_limit;

/// The size of a record without key, value and headers.
const RECORD_BYTES_MIN: usize = 7;

/// The first version of Produce that allows zstd.
const ZSTD_VERSION: i16 = 7;

/// The maximum number of bad records that a refusal names. librdkafka's batches have at most as many by default.
pub const BAD_RECORDS_MAX: usize = 10_000;

/// Why a batch is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchError {
    /// The error.
    pub error: KafkaError,
    /// The indexes and faults of the records that have caused it, up to [`BAD_RECORDS_MAX`].
    pub records: Vec<(u32, RecordFault)>,
}

impl<E: Into<KafkaError>> From<E> for BatchError {
    fn from(error: E) -> Self {
        Self { error: error.into(), records: Vec::new() }
    }
}

/// What is wrong with a record that is well formed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordFault {
    /// The topic is compacted, and it has no key.
    NoKey,
    /// Its timestamp is too far ahead.
    Ahead,
    /// Its offset delta is not its place in the batch.
    Misplaced,
}

impl RecordFault {
    /// A sentence for the client.
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Self::NoKey => "A record in a compacted topic needs a key",
            Self::Ahead => "The record's timestamp is too far ahead of the broker's time",
            Self::Misplaced => "A record's offset delta must be its index in the batch",
        }
    }
}

/// What is known of valid records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckedRecords {
    /// Their latest timestamp.
    pub time_max_ms: i64,
    /// Their size when they are decompressed.
    pub plain_bytes: usize,
}

impl CheckedRecords {
    /// Whether they are too large for [`check_records_quickly`].
    #[must_use]
    pub fn are_large(self) -> bool {
        self.plain_bytes > QUICK_PLAIN_BYTES
    }
}

fn require(holds: bool, code: ErrorCode, message: impl std::fmt::Display) -> Result<(), KafkaError> {
    if holds { Ok(()) } else { Err(KafkaError::new(code, message)) }
}

/// Checks everything but the records of the batch in a produce request of this version.
///
/// # Errors
/// The first fault.
pub fn check_header(
    bytes: &[u8],
    version: i16,
    has_transactional_id: bool,
    rules: BatchRules,
) -> Result<RecordBatch<'_>, KafkaError> {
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
    if batch.is_transactional() {
        require(batch.producer().is_some(), INVALID, "A transactional batch needs a producer id")?;
        require(
            has_transactional_id,
            ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            "A transactional batch needs a transactional id in its request",
        )?;
    }
    Ok(batch)
}

/// Checks the records of a batch. This decompresses them, which may take long.
///
/// # Errors
/// Why they cannot be read, or else which of them are bad.
pub fn check_records(batch: RecordBatch<'_>, rules: BatchRules, now_ms: i64) -> Result<CheckedRecords, BatchError> {
    scan(batch, rules, now_ms, usize::MAX).unwrap_or_else(|error| Err(unreadable(error)))
}

/// The same, if that is quick enough for an executor. It gives up as soon as too much has come out.
#[must_use]
pub fn check_records_quickly(
    batch: RecordBatch<'_>,
    rules: BatchRules,
    now_ms: i64,
) -> Option<Result<CheckedRecords, BatchError>> {
    match batch.is_quick_to_scan().then(|| scan(batch, rules, now_ms, QUICK_PLAIN_BYTES))? {
        Ok(checked) => Some(checked),
        Err(DecodeError::TooLarge(_)) => None,
        Err(error) => Some(Err(unreadable(error))),
    }
}

fn scan(
    batch: RecordBatch<'_>,
    rules: BatchRules,
    now_ms: i64,
    plain_bytes_max: usize,
) -> Result<Result<CheckedRecords, BatchError>, DecodeError> {
    let allowed_ms = if rules.has_append_time { i64::MAX } else { now_ms + rules.ahead_max_ms };
    let (mut time_max_ms, mut records, mut is_ahead) = (NO_TIME, Vec::new(), false);
    let plain_bytes = batch.scan(plain_bytes_max, |record| {
        time_max_ms = time_max_ms.max(record.time_ms);
        let fault = if rules.needs_keys && !record.has_key {
            RecordFault::NoKey
        } else if record.time_ms > allowed_ms {
            is_ahead = true;
            RecordFault::Ahead
        } else if record.offset_delta != i64::from(record.index) {
            RecordFault::Misplaced
        } else {
            return;
        };
        if records.len() < BAD_RECORDS_MAX {
            records.push((record.index, fault));
        }
    })?;
    let error = match records.first() {
        None => return Ok(Ok(CheckedRecords { time_max_ms, plain_bytes })),
        Some(_) if is_ahead => KafkaError::new(
            ErrorCode::INVALID_TIMESTAMP,
            format_args!(
                "Timestamp {time_max_ms} is more than {} ms ahead of the broker's time, {now_ms}",
                rules.ahead_max_ms
            ),
        ),
        Some((_, fault)) => KafkaError::new(ErrorCode::INVALID_RECORD, fault.message()),
    };
    Ok(Err(BatchError { error, records }))
}

fn unreadable(error: DecodeError) -> BatchError {
    let code =
        if let DecodeError::TooLarge(_) = error { ErrorCode::MESSAGE_TOO_LARGE } else { ErrorCode::INVALID_RECORD };
    KafkaError::new(code, format_args!("Cannot read the batch: {error}")).into()
}

/// A copy of a valid batch to store instead, if an older broker would refuse to decompress it. This may take long.
///
/// # Errors
/// The records are not those that were checked.
pub fn repack(batch: RecordBatch<'_>, checked: CheckedRecords) -> Result<Option<Vec<u8>>, BatchError> {
    batch.repacked(checked.plain_bytes).map_err(unreadable)
}

/// A copy of a valid batch to store instead, if its header has to say another time. Searches by time rely on that.
#[must_use]
pub fn settle_time(batch: RecordBatch<'_>, time_max_ms: i64, rules: BatchRules, now_ms: i64) -> Option<Vec<u8>> {
    if rules.has_append_time {
        return Some(batch.with_time_max(now_ms, true));
    }
    (time_max_ms != batch.declared_time_max_ms()).then(|| batch.with_time_max(time_max_ms, false))
}

#[cfg(test)]
mod tests {
    use queen_model::{
        kafka::{
            batch::{BatchRecord, BatchWriter, marker},
            transactions::{Decision, ProducerEpoch},
        },
        record::Producer,
    };

    use super::*;

    const RULES: BatchRules =
        BatchRules { bytes_max: 1 << 20, ahead_max_ms: 10, has_append_time: false, needs_keys: true };

    fn written<'a>(records: impl IntoIterator<Item = BatchRecord<'a>>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = BatchWriter::new(&mut bytes);
        records.into_iter().for_each(|record| writer.push(&record));
        writer.finish(None);
        bytes
    }

    #[test]
    fn a_transactional_batch_needs_a_producer_and_a_transactional_id_and_a_marker_never_passes() {
        let check = |bytes: &[u8], has_id| check_header(bytes, 12, has_id, RULES).err().map(|error| error.code);
        let of_producer = |id| {
            let mut bytes = Vec::new();
            let mut writer = BatchWriter::new(&mut bytes);
            writer.push(&BatchRecord::default());
            writer.finish_transactional(Producer { id, epoch: 0, sequence: 0 });
            bytes
        };
        assert_eq!(check(&of_producer(7), true), None);
        assert_eq!(check(&of_producer(7), false), Some(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED));
        assert_eq!(check(&of_producer(u64::MAX), true), Some(ErrorCode::INVALID_RECORD));
        let marker = marker(ProducerEpoch::default(), Decision::Commit, 0);
        assert_eq!(check(&marker, true), Some(ErrorCode::INVALID_RECORD));
    }

    #[test]
    fn bad_records_are_named_up_to_a_bound_and_a_late_timestamp_decides_the_code() {
        let late = BatchRecord { time_ms: 11, key: Some(b""), ..BatchRecord::default() };
        let bytes = written(std::iter::repeat_n(BatchRecord::default(), BAD_RECORDS_MAX + 1).chain([late]));
        let refusal = check_records(RecordBatch::first(&bytes).unwrap(), RULES, 0).unwrap_err();
        assert_eq!(refusal.error.code, ErrorCode::INVALID_TIMESTAMP);
        assert!(refusal.records.into_iter().eq((0..BAD_RECORDS_MAX as u32).map(|index| (index, RecordFault::NoKey))));
    }

    #[test]
    fn a_quick_check_gives_up_on_a_small_batch_out_of_which_much_comes() {
        let value = vec![0; QUICK_PLAIN_BYTES];
        let plain = written([BatchRecord { key: Some(b""), value: Some(&value), ..BatchRecord::default() }]);
        // A zstd frame: the record's start as it is, then its zeros as blocks that repeat one byte.
        let start = &plain[HEADER_BYTES..plain.len() - value.len() - 1];
        let blocks = b"\x02\0\x10\0\x02\0\x10\0\x0b\0\0\0";
        let frame = [b"\x28\xb5\x2f\xfd\0\x88", &[(start.len() as u8) << 3, 0, 0][..], start, blocks].concat();
        let mut bytes = [&plain[..HEADER_BYTES], &frame].concat();
        (bytes[22], bytes[11]) = (Codec::Zstd as u8, (bytes.len() - 12) as u8);
        bytes[8..11].fill(0);
        let batch = RecordBatch::first(&bytes).unwrap();
        assert_eq!(check_records_quickly(batch, RULES, 0), None);
        assert_eq!(
            check_records(batch, RULES, 0),
            Ok(CheckedRecords { time_max_ms: 0, plain_bytes: plain.len() - HEADER_BYTES })
        );
    }
}
