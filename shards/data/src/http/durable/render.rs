//! Renders durable messages as JSON for pop and fetch. JSON payloads are copied byte for byte.

use queen_coop as coop;
use queen_model::{
    id::{Uuid, message_id},
    kafka::{envelope::EnvelopeReader, headers},
    record::{Content, Record},
    request::{Run, Slice},
};
use queen_wire::{
    json::{
        self,
        write::{Value, element, member, next_member},
    },
    time,
};

/// Size in bytes of a rendered message, without its payload and the members that its whole run shares.
const MESSAGE_BYTES: usize = 248;

/// The same for a fetched record.
const RECORD_BYTES: usize = 128;

/// Room for the head and the end of the response, so that a large buffer need not grow for them.
pub(super) const FRAME_BYTES: usize = 1024;

/// A Kafka record's value that is nested more deeply is returned as a string, so that the client can parse the response.
const VALUE_DEPTH_MAX: u32 = 100;

/// The first time that has no text form.
const YEAR_10000_MS: i64 = 253_402_300_800_000;

/// Appends a record's transaction id. A record without one has its message id instead.
pub(super) fn append_transaction_id(value: Value<'_>, record: &Record<'_>, id: Uuid) {
    match record.id {
        // A Kafka client may have sent any bytes.
        Some(own) => value.text(&String::from_utf8_lossy(own)),
        None => value.plain(id.text()),
    }
}

/// Appends a record's payload: JSON as it was pushed, bytes in base64.
pub(super) fn append_payload(value: Value<'_>, record: &Record<'_>) {
    match record.content {
        Content::Json => value.json(record.payload),
        Content::Bytes => value.base64(record.payload),
        Content::Null => value.null(),
    }
}

/// Appends the member `headers` to an object, if the record was pushed with any.
pub(super) fn append_headers(out: &mut Vec<u8>, record: &Record<'_>) {
    let mut pushed = headers::pushed(record).peekable();
    if pushed.peek().is_none() {
        return;
    }
    member(out, "headers").object(|out| {
        for (name, value) in pushed {
            // `member` takes only names that need no escapes.
            if out.last() != Some(&b'{') {
                out.push(b',');
            }
            Value::new(out).text(name);
            out.push(b':');
            Value::new(out).text(value);
        }
    });
}

/// Appends the member `headers` as Kafka's records have it: those of an envelope, then those that were pushed.
fn append_header_list<'r>(
    out: &mut Vec<u8>,
    own: impl IntoIterator<Item = (&'r [u8], Option<&'r [u8]>)>,
    record: &Record<'r>,
) {
    let pushed = headers::pushed(record).map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
    member(out, "headers").array(own.into_iter().chain(pushed), |(key, value), header| {
        header.object(|out| {
            append_bytes(member(out, "key"), key);
            member(out, "value").or_null(value, append_bytes);
        })
    });
}

/// Appends a time with the zone `+00:00`, which the published clients know in groups and keys.
pub(super) fn append_time_with_zone(value: Value<'_>, us: i64) {
    let mut text = Vec::with_capacity(32);
    time::append_us(&mut text, us);
    text.pop();
    text.extend_from_slice(b"+00:00");
    value.plain(text);
}

/// Appends payloads as they are stored, or with Kafka's records taken out of their envelopes.
pub(super) struct Payloads(Option<EnvelopeReader>);

impl Payloads {
    pub(super) fn new(are_plain: bool) -> Self {
        Self(are_plain.then(EnvelopeReader::default))
    }

    /// Appends a record's payload to an object, under each of these names. Its headers and the rest of an envelope go
    /// beside it.
    pub(super) fn append(&mut self, out: &mut Vec<u8>, names: &[&str], record: &Record<'_>) {
        let are_plain = self.0.is_some();
        let Some(kafka) =
            self.0.as_mut().filter(|_| record.content == Content::Json).and_then(|reader| reader.read(record.payload))
        else {
            names.iter().for_each(|name| append_payload(member(out, name), record));
            if record.headers.is_some() && !are_plain {
                append_headers(out, record);
            } else if record.headers.is_some() && headers::pushed(record).next().is_some() {
                append_header_list(out, None, record);
            }
            return;
        };
        for name in names {
            match kafka.value {
                Some(value) if json::validate(value, VALUE_DEPTH_MAX).is_ok() => member(out, name).json(value),
                value => member(out, name).or_null(value, append_bytes),
            }
        }
        member(out, "key").or_null(kafka.key, append_bytes);
        append_header_list(out, kafka.headers, record);
        let produced_us = (0..YEAR_10000_MS).contains(&kafka.time_ms).then(|| kafka.time_ms * 1000);
        member(out, "producedAt").or_null(produced_us, Value::time_with_ms);
    }
}

/// Appends bytes as a string if they are UTF-8, and otherwise as `{"$base64":…}`.
fn append_bytes(value: Value<'_>, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => value.text(text),
        Err(_) => value.object(|out| member(out, "$base64").base64(bytes)),
    }
}

/// Calls `each` for every message of the slices, with its offset, its timestamp in microseconds and as text, and its
/// record. Control records are skipped.
fn for_each_message<'s>(slices: &'s [Slice], mut each: impl FnMut(u64, i64, &[u8], Record<'s>)) {
    let mut timestamp = Vec::with_capacity(32);
    for slice in slices {
        let stamp_us = slice.segment.stamp_at(slice.from);
        timestamp.clear();
        time::append_us(&mut timestamp, stamp_us);
        for offset in slice.from..slice.to {
            let record = slice.segment.record(offset);
            if !record.control {
                each(offset, stamp_us, &timestamp, record);
            }
        }
    }
}

/// Size in bytes of the encoded records in the slices.
fn encoded_bytes(slices: &[Slice]) -> usize {
    slices.iter().map(|slice| slice.segment.bytes_between(slice.from, slice.to)).sum()
}

/// About the [work](coop) of rendering the messages of the slices.
pub(super) fn units(slices: &[Slice]) -> usize {
    let messages: u64 = slices.iter().map(|slice| slice.to - slice.from).sum();
    messages as usize / 2 + encoded_bytes(slices).div_ceil(coop::UNIT_BYTES)
}

/// Appends the messages of a claimed run to an array and returns their number.
///
/// `lease` is the lease id as text, empty with autoAck. `group` is the group as a JSON string.
pub(super) fn append_run(out: &mut Vec<u8>, run: &Run, lease: &[u8], group: &[u8], mut payloads: Payloads) -> u64 {
    // The members that all these messages share are rendered once.
    let mut shared = Vec::with_capacity(160 + run.partition.len() + group.len());
    shared.push(b'{');
    member(&mut shared, "partitionId").plain(run.partition_id.text());
    member(&mut shared, "partition").text(&run.partition);
    member(&mut shared, "leaseId").plain(lease);
    member(&mut shared, "consumerGroup").json(group);
    let shared = &shared[1..];

    let length: u64 = run.slices.iter().map(|slice| slice.to - slice.from).sum();
    coop::reserve(out, encoded_bytes(&run.slices) + length as usize * (MESSAGE_BYTES + shared.len()) + FRAME_BYTES);
    let mut count = 0;
    for_each_message(&run.slices, |offset, stamp_us, timestamp, record| {
        count += 1;
        let id = record.message_id.unwrap_or_else(|| message_id(run.number, offset, stamp_us));
        element(out).object(|out| {
            member(out, "id").plain(id.text());
            append_transaction_id(next_member(out, "transactionId"), &record, id);
            next_member(out, "traceId").or_null(record.trace, |value, trace| value.plain(trace.text()));
            payloads.append(out, &["data"], &record);
            next_member(out, "producerSub").or_null(record.sub, |value, sub| value.text(&String::from_utf8_lossy(sub)));
            next_member(out, "createdAt").plain(timestamp);
            out.push(b',');
            out.extend_from_slice(shared);
            next_member(out, "deliveryAttempt").number(run.attempt(offset));
            next_member(out, "offset").number(offset);
        });
    });
    count
}

/// Appends the records of a fetched entry to an array.
/// `fits` gets the place of each in `out` and about its size. Returns the offset of the first that is left out.
pub(super) fn append_records(
    out: &mut Vec<u8>,
    number: u64,
    slices: &[Slice],
    mut payloads: Payloads,
    mut fits: impl FnMut(usize, usize) -> bool,
) -> Option<u64> {
    let length: u64 = slices.iter().map(|slice| slice.to - slice.from).sum();
    coop::reserve(out, encoded_bytes(slices) + length as usize * RECORD_BYTES + FRAME_BYTES);
    let mut left_out = None;
    for_each_message(slices, |offset, stamp_us, timestamp, record| {
        if left_out.is_some() || !fits(out.len(), RECORD_BYTES + record.payload.len()) {
            left_out.get_or_insert(offset);
            return;
        }
        element(out).object(|out| {
            member(out, "offset").number(offset);
            append_transaction_id(member(out, "transactionId"), &record, message_id(number, offset, stamp_us));
            payloads.append(out, &["payload"], &record);
            member(out, "ts").plain(timestamp);
        });
    });
    left_out
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use queen_model::{record::Records, row::Failures, segment::Segment};

    use super::*;

    /// A slice of all these records. `base` is the offset of the first.
    pub(in crate::http::durable) fn slice(base: u64, stamp_us: i64, records: &[Record<'_>]) -> Slice {
        let mut encoded = Records::default();
        for record in records {
            encoded.push(record);
        }
        let segment = Segment::of_records(base, stamp_us, encoded.bytes, encoded.ends);
        let to = segment.next();
        Slice { segment: Arc::new(segment), from: base, to }
    }

    pub(in crate::http::durable) fn run(slices: Vec<Slice>) -> Run {
        Run {
            queue: "q".into(),
            partition: "p\"".into(),
            partition_id: Uuid([0x11; 16]),
            number: 3,
            plain_payloads: false,
            redelivered_below: u64::MAX,
            retried: None,
            failures: Failures::default(),
            slices,
        }
    }

    fn rendered(run: &Run) -> String {
        let mut out = b"[".to_vec();
        append_run(&mut out, run, b"L", b"\"g\"", Payloads::new(false));
        out.push(b']');
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn a_message_has_every_member_and_its_payload_byte_for_byte() {
        let payload = b"{\"b\" : 1.50,\t\"a\":[ \"\\ud800\" ]\n}";
        let given = Record { id: Some(b"t\""), sub: Some(b"me"), payload, ..Record::default() };
        let given = Record { trace: Some(Uuid([0x22; 16])), ..given };
        let plain = Record { payload: b"null", ..Record::default() };
        let id = message_id(3, 9, 1_500_000);
        let shared = r#""partitionId":"11111111-1111-1111-1111-111111111111","partition":"p\"","leaseId":"L","consumerGroup":"g","deliveryAttempt":2"#;
        assert_eq!(
            rendered(&run(vec![slice(8, 1_500_000, &[given, plain])])),
            format!(
                r#"[{{"id":"{}","transactionId":"t\"","traceId":"22222222-2222-2222-2222-222222222222","data":{},"producerSub":"me","createdAt":"1970-01-01T00:00:01.500000Z",{shared},"offset":8}},{{"id":"{id}","transactionId":"{id}","traceId":null,"data":null,"producerSub":null,"createdAt":"1970-01-01T00:00:01.500000Z",{shared},"offset":9}}]"#,
                message_id(3, 8, 1_500_000),
                std::str::from_utf8(payload).expect("text"),
            )
        );
    }

    #[test]
    fn bytes_are_base64_tombstones_null_and_control_records_skipped() {
        let bytes = Record { content: Content::Bytes, payload: b"\xfb\xff", ..Record::default() };
        let tombstone = Record { content: Content::Null, key: Some(b"k"), ..Record::default() };
        let control = Record { control: true, payload: b"x", ..Record::default() };
        let mut out = b"[".to_vec();
        append_records(&mut out, 3, &[slice(0, 0, &[bytes, control, tombstone])], Payloads::new(false), |_, _| true);
        let ids = [message_id(3, 0, 0), message_id(3, 2, 0)];
        assert_eq!(
            String::from_utf8(out).expect("text"),
            format!(
                r#"[{{"offset":0,"transactionId":"{}","payload":"+/8=","ts":"1970-01-01T00:00:00.000000Z"}},{{"offset":2,"transactionId":"{}","payload":null,"ts":"1970-01-01T00:00:00.000000Z"}}"#,
                ids[0], ids[1]
            )
        );
    }

    #[test]
    fn a_slice_is_a_part_of_its_segment() {
        let one = Record { payload: b"1", ..Record::default() };
        let whole = slice(4, 0, &[one; 5]);
        let part = Slice { from: 6, to: 8, ..whole };
        let text = rendered(&run(vec![part]));
        assert_eq!(text.matches("\"offset\":").count(), 2);
        assert!(text.contains("\"offset\":6}") && text.contains("\"offset\":7}"), "{text}");
    }
}
