//! Record batches, uncompressed: written as a producer does, and read as a consumer does.

use super::wire::{Fields, Reader, fields, text, varint};

/// The timestamp of records, unless a test gives them another.
pub const TIME_MS: i64 = 1_700_000_000_000;

/// Attributes of a batch.
const TRANSACTIONAL: i16 = 0x10;
const CONTROL: i16 = 0x20;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Record {
    pub key: Option<String>,
    pub value: Option<String>,
    pub headers: Vec<(String, Option<String>)>,
    pub time_ms: i64,
}

/// A record with only a value.
pub fn record(value: &str) -> Record {
    Record { value: Some(value.into()), time_ms: TIME_MS, ..Record::default() }
}

/// Who writes a batch.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Producer {
    pub transactional_id: Option<&'static str>,
    pub id: i64,
    pub epoch: i16,
}

impl Producer {
    /// One that is not idempotent. Its sequence is -1.
    pub const PLAIN: Self = Self { transactional_id: None, id: -1, epoch: -1 };
}

pub fn encode(producer: Producer, sequence: i32, records: &[Record]) -> Vec<u8> {
    let sized = |bytes: &[u8]| fields![varint(bytes.len() as i64), Fields(bytes.to_vec())];
    let nullable = |text: &Option<String>| text.as_ref().map_or(varint(-1), |text| sized(text.as_bytes()));
    let (count, first_ms) = (records.len() as i32, records[0].time_ms);
    let latest_ms = records.iter().map(|record| record.time_ms).fold(first_ms, i64::max);
    let attributes = if producer.transactional_id.is_some() { TRANSACTIONAL } else { 0 };
    let mut checked = fields![attributes, count - 1, first_ms, latest_ms, producer.id, producer.epoch, sequence, count];
    for (delta, Record { key, value, headers, time_ms }) in (0..).zip(records) {
        let start = fields![0_i8, varint(time_ms - first_ms), varint(delta), nullable(key), nullable(value)];
        let each = headers.iter().flat_map(|(name, value)| fields![sized(name.as_bytes()), nullable(value)].0);
        checked.0.extend(sized(&fields![start, varint(headers.len() as i64), Fields(each.collect())].0).0);
    }
    let (base_offset, leader_epoch, magic) = (0_i64, -1, 2_i8);
    fields![base_offset, &fields![leader_epoch, magic, crc32c(&checked.0), checked].0[..]].0
}

/// The records of fetched batches, with their offsets. Left out are markers, and the transactions that `aborted` names by
/// producer id and first offset.
pub fn decode(bytes: &[u8], mut aborted: Vec<(i64, i64)>) -> Vec<(i64, Record)> {
    let (mut batches, mut records) = (Reader(bytes), Vec::new());
    while !batches.0.is_empty() {
        let (base_offset, mut batch) = (batches.i64(), Reader(batches.bytes()));
        let (_leader_epoch, magic, crc) = (batch.i32(), batch.i8(), batch.u32());
        assert_eq!((magic, crc), (2, crc32c(batch.0)), "the format and the CRC of a fetched batch");
        let (attributes, _last_delta, first_ms, _latest_ms) = (batch.i16(), batch.i32(), batch.i64(), batch.i64());
        let (producer_id, _epoch, _sequence) = (batch.i64(), batch.i16(), batch.i32());
        let covers = |&(id, first_offset): &(i64, i64)| id == producer_id && first_offset <= base_offset;
        if attributes & CONTROL != 0 {
            aborted.retain(|transaction| !covers(transaction));
        } else if attributes & TRANSACTIONAL == 0 || !aborted.iter().any(covers) {
            records.extend(batch.array(|batch| decode_record(batch, base_offset, first_ms)));
        }
    }
    records
}

fn decode_record(batch: &mut Reader, base_offset: i64, first_ms: i64) -> (i64, Record) {
    let nullable = |batch: &mut Reader| usize::try_from(batch.varint()).ok().map(|length| text(batch.take(length)));
    let length = batch.varint() as usize;
    let record = &mut Reader(batch.take(length));
    let (_attributes, time_ms, offset) = (record.i8(), first_ms + record.varint(), base_offset + record.varint());
    let (key, value) = (nullable(record), nullable(record));
    let headers = (0..record.varint()).map(|_| (nullable(record).expect("a name"), nullable(record))).collect();
    (offset, Record { key, value, headers, time_ms })
}

fn crc32c(bytes: &[u8]) -> u32 {
    let step = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    !bytes.iter().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), step))
}
