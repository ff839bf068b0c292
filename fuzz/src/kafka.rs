//! Kafka's frames and batches. Whatever decodes can be encoded, and then decodes to the same message.

use queen_model::kafka::{
    batch::{BatchWriter, HEADER_BYTES, RecordBatch},
    compression::{self, Codec, QUICK_PLAIN_BYTES},
    scan::RecordOutline,
};
use queen_wire::kafka::{
    DecodeError, LENGTH_BYTES, REQUEST_ELEMENTS_MAX, Replacements, RequestBody, RequestHeader, ResponseBody, Visitor,
    append_request, append_response, count_elements_lossy, decode_request, decode_request_lossy, decode_response,
};

/// Reads a request header, then the remaining bytes both as a request and as a response of that API and version.
pub fn kafka(data: &[u8]) {
    let replacements = &Replacements::default();
    let Ok((header, rest)) = RequestHeader::decode_lossy(data, replacements) else { return };
    // The codec shortens a replacement that is longer than a string may be.
    let header = RequestHeader { client_id: header.client_id.filter(|id| id.len() <= i16::MAX as usize), ..header };
    header.api.visit(RoundTrip {
        header,
        rest,
        replacements,
        request_frame: &mut Vec::new(),
        response_frame: &mut Vec::new(),
    });
}

/// Reads a codec, a number of records, and then the body of a batch.
pub fn kafka_batch(data: &[u8]) {
    let [codec, count @ 1..=u8::MAX, ref body @ ..] = *data else { return };
    let mut bytes = [&[0; HEADER_BYTES], body].concat();
    let length = bytes.len() as u32 - 12;
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    // The lowest bytes of the attributes, the last offset delta and the count.
    (bytes[22], bytes[26], bytes[60]) = (codec, count - 1, count);
    if let Some(plain) = rewritten(&bytes) {
        assert_eq!(rewritten(&plain), Some(plain));
    }
    compare_scan_with_reader(RecordBatch::first(&bytes).expect("its length is right"));
}

/// The reader of whole batches is the oracle of the scan, which sees them as a stream.
fn compare_scan_with_reader(batch: RecordBatch<'_>) {
    let (mut scanned, mut read) = (Vec::new(), Vec::new());
    let scan = batch.scan(usize::MAX, |record| scanned.push(record));
    let reading = batch.for_each_record(|index, record| {
        let (time_ms, has_key) = (record.time_ms, record.key.is_some());
        read.push(RecordOutline { index, offset_delta: index.into(), time_ms, has_key });
    });
    match scan {
        Ok(_) if scanned.iter().any(|record| record.offset_delta != i64::from(record.index)) => {
            assert!(reading.is_err())
        }
        Ok(_) => assert_eq!((reading, read), (Ok(()), scanned)),
        // The reader also takes what earlier releases have stored.
        Err(compression::DecodeError::Varint(_)) => {}
        Err(compression::DecodeError::Codec) if batch.codec() == Some(Codec::Lz4) => {}
        Err(_) => assert!(reading.is_err()),
    }
    if batch.is_quick_to_scan() {
        let quick = batch.scan(QUICK_PLAIN_BYTES, |_| {});
        assert!(quick == scan || quick == Err(compression::DecodeError::TooLarge(QUICK_PLAIN_BYTES)));
    }
}

/// The records of a batch in a new one, if they can be read.
fn rewritten(batch: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut writer = BatchWriter::new(&mut bytes);
    RecordBatch::first(batch).expect("its length is right").for_each_record(|_, record| writer.push(&record)).ok()?;
    writer.finish(None);
    Some(bytes)
}

struct RoundTrip<'a> {
    header: RequestHeader<'a>,
    rest: &'a [u8],
    replacements: &'a Replacements,
    request_frame: &'a mut Vec<u8>,
    response_frame: &'a mut Vec<u8>,
}

impl<'a> Visitor<'a> for RoundTrip<'a> {
    fn visit<Request: RequestBody<'a>, Response: ResponseBody<'a>>(self) {
        let RequestHeader { version, correlation_id, client_id, .. } = self.header;
        let strict = decode_request::<Request>(self.rest, version);
        let lossy = decode_request_lossy::<Request>(self.rest, version, self.replacements);
        assert!(lossy == strict || strict == Err(DecodeError::InvalidUtf8));
        assert_ne!(lossy, Err(DecodeError::InvalidUtf8));
        assert_eq!(count_elements_lossy::<Request>(self.rest, version, REQUEST_ELEMENTS_MAX).err(), lossy.err());
        if let Ok(request) = strict {
            append_request(self.request_frame, version, correlation_id, client_id, &request);
            let (header, body) = RequestHeader::decode(&self.request_frame[LENGTH_BYTES..]).expect("a valid header");
            assert_eq!(header, self.header);
            assert!(body.len() <= self.rest.len(), "the codec writes the shortest encoding");
            assert_eq!(decode_request(body, version), Ok(request));
        }
        if let Ok((correlation_id, response)) = decode_response::<Response>(self.rest, version) {
            append_response(self.response_frame, version, correlation_id, &response);
            assert_eq!(decode_response(&self.response_frame[LENGTH_BYTES..], version), Ok((correlation_id, response)));
        }
    }
}
