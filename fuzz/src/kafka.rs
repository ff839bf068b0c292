//! Kafka's frames and batches. Whatever decodes can be encoded, and then decodes to the same message.

use queen_log::kafka::batch::{BatchWriter, HEADER_BYTES, RecordBatch};
use queen_wire::kafka::{
    LENGTH_BYTES, RequestBody, RequestHeader, ResponseBody, Visitor, append_request, append_response, decode_request,
    decode_response,
};

/// Reads a request header, then the remaining bytes both as a request and as a response of that API and version.
pub fn kafka(data: &[u8]) {
    let Ok((header, rest)) = RequestHeader::decode(data) else { return };
    header.api.visit(RoundTrip { header, rest, request_frame: &mut Vec::new(), response_frame: &mut Vec::new() });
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
    request_frame: &'a mut Vec<u8>,
    response_frame: &'a mut Vec<u8>,
}

impl<'a> Visitor<'a> for RoundTrip<'a> {
    fn visit<Request: RequestBody<'a>, Response: ResponseBody<'a>>(self) {
        let RequestHeader { version, correlation_id, client_id, .. } = self.header;
        if let Ok(request) = decode_request::<Request>(self.rest, version) {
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
