//! Records: the encoded messages in a segment.
//!
//! ```text
//! record  := flags:u8 [more:u8] [id] [key] [headers] [time] [producer] [trace] [sub] [own] [group] payload
//! id, key, headers, sub, group, payload := length:varint bytes
//! time    := zigzag varint, milliseconds since 1970
//! producer:= id:varint epoch:varint sequence:varint
//! trace, own := 16 bytes
//! ```
//!
//! The format has a field for everything in a Kafka record. The HTTP routes use the id and the payload, and sometimes
//! the trace id and the subject. A record without an id is identified by its [message id](crate::id::message_id).

use crate::id::{Uuid, hash_of_id};

const BYTES: u8 = 1;
const ID: u8 = 1 << 1;
const KEY: u8 = 1 << 2;
const HEADERS: u8 = 1 << 3;
const TIME: u8 = 1 << 4;
const PRODUCER: u8 = 1 << 5;
const CONTROL: u8 = 1 << 6;
const MORE: u8 = 1 << 7;

const TRACE: u8 = 1;
const SUB: u8 = 1 << 1;
const NULL: u8 = 1 << 2;
const OWN_ID: u8 = 1 << 3;
/// Older brokers ignore it.
const UNTIMED: u8 = 1 << 4;
/// Older brokers cannot read such a record, so it needs the store feature `group-redrive`.
const GROUP: u8 = 1 << 5;

/// The kind of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Content {
    /// JSON text, as the HTTP routes take it.
    #[default]
    Json,
    /// Bytes, as a Kafka client sends them.
    Bytes,
    /// No value: a Kafka tombstone.
    Null,
}

/// A record's producer and sequence number, for Kafka's idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer's id.
    pub id: u64,
    /// Its epoch.
    pub epoch: u16,
    /// The record's sequence number.
    pub sequence: u32,
}

/// One record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Record<'a> {
    /// The transaction id that the producer gave.
    pub id: Option<&'a [u8]>,
    /// Kafka's key.
    pub key: Option<&'a [u8]>,
    /// Its [headers](crate::kafka::headers), encoded as Kafka encodes them.
    pub headers: Option<&'a [u8]>,
    /// When it was pushed, if it has waited in a spool: milliseconds since 1970 by the store's clock.
    pub time_ms: Option<i64>,
    /// Kafka's idempotent producer.
    pub producer: Option<Producer>,
    /// The trace id that a transaction set.
    pub trace: Option<Uuid>,
    /// The verified subject of the token that authorized the push.
    pub sub: Option<&'a [u8]>,
    /// The id that a timer has promised for its message. Other messages' ids follow from where they lie.
    pub message_id: Option<Uuid>,
    /// The only group that gets it, after a redrive for that group. Only a transaction may push such a record.
    pub only_for: Option<&'a [u8]>,
    /// Whether the payload is the envelope of a Kafka record that has no timestamp.
    pub is_untimed: bool,
    /// Whether this is a control record: a marker, not a message.
    pub control: bool,
    /// The kind of the payload.
    pub content: Content,
    /// The payload.
    pub payload: &'a [u8],
}

impl Record<'_> {
    /// Its [time](Self::time_ms) in microseconds.
    #[must_use]
    pub fn pushed_us(&self) -> Option<i64> {
        self.time_ms.map(|time_ms| time_ms.saturating_mul(1000))
    }
}

/// The encoded records of one push to one partition, with the data that the log needs about each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    /// The records, one after the other.
    pub bytes: Vec<u8>,
    /// End of each record in `bytes`.
    pub ends: Vec<u32>,
    /// Hash of each record's transaction id, 0 if it has none.
    pub hashes: Vec<u64>,
}

impl Records {
    /// Number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there are no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Appends a record.
    ///
    /// # Panics
    /// If the records together would exceed 4 GiB.
    pub fn push(&mut self, record: &Record<'_>) {
        encode(&mut self.bytes, record);
        self.ends.push(u32::try_from(self.bytes.len()).expect("the size of a request body is limited"));
        self.hashes.push(record.id.map_or(0, hash_of_id));
    }

    /// The encoded bytes of one record.
    #[must_use]
    pub fn encoded(&self, index: usize) -> &[u8] {
        let start = if index == 0 { 0 } else { self.ends[index - 1] as usize };
        &self.bytes[start..self.ends[index] as usize]
    }

    /// One record.
    ///
    /// # Panics
    /// Never for what [`push`](Self::push) encoded.
    #[must_use]
    pub fn get(&self, index: usize) -> Record<'_> {
        decode(self.encoded(index)).expect("encoded by `push`").0
    }
}

/// Encodes a record and appends it to `out`.
pub fn encode(out: &mut Vec<u8>, record: &Record<'_>) {
    let mut more = 0;
    more |= if record.trace.is_some() { TRACE } else { 0 };
    more |= if record.sub.is_some() { SUB } else { 0 };
    more |= if record.content == Content::Null { NULL } else { 0 };
    more |= if record.message_id.is_some() { OWN_ID } else { 0 };
    more |= if record.is_untimed { UNTIMED } else { 0 };
    more |= if record.only_for.is_some() { GROUP } else { 0 };
    let mut flags = 0;
    flags |= if record.content == Content::Bytes { BYTES } else { 0 };
    flags |= if record.id.is_some() { ID } else { 0 };
    flags |= if record.key.is_some() { KEY } else { 0 };
    flags |= if record.headers.is_some() { HEADERS } else { 0 };
    flags |= if record.time_ms.is_some() { TIME } else { 0 };
    flags |= if record.producer.is_some() { PRODUCER } else { 0 };
    flags |= if record.control { CONTROL } else { 0 };
    flags |= if more != 0 { MORE } else { 0 };
    out.push(flags);
    if more != 0 {
        out.push(more);
    }
    for field in [record.id, record.key, record.headers].into_iter().flatten() {
        put_bytes(out, field);
    }
    if let Some(time_ms) = record.time_ms {
        put_zigzag(out, time_ms);
    }
    if let Some(producer) = record.producer {
        put_varint(out, producer.id);
        put_varint(out, u64::from(producer.epoch));
        put_varint(out, u64::from(producer.sequence));
    }
    if let Some(trace) = record.trace {
        out.extend_from_slice(&trace.0);
    }
    if let Some(sub) = record.sub {
        put_bytes(out, sub);
    }
    if let Some(message_id) = record.message_id {
        out.extend_from_slice(&message_id.0);
    }
    if let Some(group) = record.only_for {
        put_bytes(out, group);
    }
    put_bytes(out, record.payload);
}

/// Decodes the record at the start of `bytes`. Returns it with its encoded length, or `None` if the record is
/// incomplete.
#[must_use]
pub fn decode(bytes: &[u8]) -> Option<(Record<'_>, usize)> {
    let mut reader = Reader(bytes);
    let flags = reader.byte()?;
    let more = if flags & MORE != 0 { reader.byte()? } else { 0 };
    let id = reader.field(flags & ID)?;
    let key = reader.field(flags & KEY)?;
    let headers = reader.field(flags & HEADERS)?;
    let time_ms = if flags & TIME != 0 { Some(reader.zigzag()?) } else { None };
    let producer = if flags & PRODUCER != 0 { Some(reader.producer()?) } else { None };
    let trace = if more & TRACE != 0 { Some(Uuid(reader.take(16)?.try_into().ok()?)) } else { None };
    let sub = reader.field(more & SUB)?;
    let message_id = if more & OWN_ID != 0 { Some(Uuid(reader.take(16)?.try_into().ok()?)) } else { None };
    let only_for = reader.field(more & GROUP)?;
    let payload = reader.bytes()?;
    let content = match (flags & BYTES != 0, more & NULL != 0) {
        (_, true) => Content::Null,
        (true, false) => Content::Bytes,
        (false, false) => Content::Json,
    };
    let (control, is_untimed) = (flags & CONTROL != 0, more & UNTIMED != 0);
    let record = Record {
        id,
        key,
        headers,
        time_ms,
        producer,
        trace,
        sub,
        message_id,
        only_for,
        is_untimed,
        control,
        content,
        payload,
    };
    Some((record, bytes.len() - reader.0.len()))
}

/// Whether any of the records with these ends is [for one group](Record::only_for). It reads only their flags.
#[must_use]
pub fn any_for_one_group(records: &[u8], ends: &[u32]) -> bool {
    let mut starts = std::iter::once(&0).chain(ends).take(ends.len());
    starts.any(|&start| {
        matches!(records.get(start as usize..), Some([flags, more, ..]) if flags & MORE != 0 && more & GROUP != 0)
    })
}

/// Where each record ends, of which there should be `count`. `None` if the last is truncated.
pub(crate) fn ends_of(records: &[u8], count: u64) -> Option<Vec<u32>> {
    let (mut ends, mut at) = (Vec::with_capacity(count.min(records.len() as u64) as usize), 0);
    while at < records.len() {
        at += decode(&records[at..])?.1;
        ends.push(at as u32);
    }
    Some(ends)
}

/// Appends a length prefix and the bytes.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    queen_coop::append(out, bytes);
}

/// Appends an integer, seven bits per byte, lowest bits first.
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a signed integer, with its sign in the lowest bit.
pub(crate) fn put_zigzag(out: &mut Vec<u8>, value: i64) {
    put_varint(out, ((value << 1) ^ (value >> 63)) as u64);
}

/// The bytes that are left to read.
#[derive(Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads one byte.
    pub fn byte(&mut self) -> Option<u8> {
        let (&first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(first)
    }

    /// Reads what [`put_varint`] wrote. `None` if it is cut off or has more than 64 bits.
    pub fn varint(&mut self) -> Option<u64> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return None;
            }
            value |= bits << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    pub(crate) fn zigzag(&mut self) -> Option<i64> {
        self.varint().map(|raw| (raw >> 1) as i64 ^ -((raw & 1) as i64))
    }

    pub(crate) fn producer(&mut self) -> Option<Producer> {
        let (id, epoch) = (self.varint()?, u16::try_from(self.varint()?).ok()?);
        Some(Producer { id, epoch, sequence: u32::try_from(self.varint()?).ok()? })
    }

    pub(crate) fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    /// Reads what [`put_bytes`] wrote. `None` if it is cut off.
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.varint()?).ok()?;
        self.take(length)
    }

    /// Reads an optional field, which is present if its flag is set.
    fn field(&mut self, flag: u8) -> Option<Option<&'a [u8]>> {
        if flag == 0 { Some(None) } else { self.bytes().map(Some) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> Record<'static> {
        Record {
            id: Some(b"order-1"),
            key: Some(b""),
            headers: Some(b"hh"),
            time_ms: Some(-5),
            producer: Some(Producer { id: u64::MAX, epoch: 3, sequence: 1 << 30 }),
            trace: Some(Uuid([9; 16])),
            sub: Some(b"me"),
            message_id: Some(Uuid([8; 16])),
            only_for: Some(b"billing"),
            is_untimed: true,
            control: true,
            content: Content::Bytes,
            payload: b"\0\xff",
        }
    }

    #[test]
    fn records_round_trip() {
        let plain = Record { payload: b"{}", ..Record::default() };
        let null = Record { content: Content::Null, ..Record::default() };
        let mut records = Records::default();
        for record in [plain, full(), null] {
            records.push(&record);
        }
        assert_eq!([records.get(0), records.get(1), records.get(2)], [plain, full(), null]);
        assert_eq!(records.hashes[0], 0);
        assert_eq!(records.hashes[1], hash_of_id(b"order-1"));
        assert_eq!(records.encoded(0).len(), 4, "a plain message has an overhead of two bytes");
    }

    #[test]
    fn a_truncated_record_is_not_decoded() {
        let mut bytes = Vec::new();
        encode(&mut bytes, &full());
        assert_eq!(decode(&bytes).map(|(_, length)| length), Some(bytes.len()));
        for length in 0..bytes.len() {
            assert_eq!(decode(&bytes[..length]), None, "{length}");
        }
    }

    #[test]
    fn a_varint_of_more_than_64_bits_is_rejected() {
        let mut bytes = Vec::new();
        put_varint(&mut bytes, u64::MAX);
        assert_eq!(Reader(&bytes).varint(), Some(u64::MAX));
        *bytes.last_mut().expect("ten bytes") = 2;
        assert_eq!(Reader(&bytes).varint(), None);
        assert_eq!(Reader(&[0x80; 11]).varint(), None);
    }
}
