//! Whole frames: a length, a header and a body.

use super::{
    Api, DecodeError, REQUEST_ELEMENTS_MAX, RequestBody, ResponseBody,
    api::Format,
    field::Field,
    reader::Reader,
    text::{InvalidText, Replacements},
    writer::Writer,
};

/// The size of the length in front of every frame.
pub const LENGTH_BYTES: usize = 4;

/// A request header keeps its old encoding up to the client id, even in flexible versions.
const HEADER_FORMAT: Format = Format { version: 1, is_flexible: false };

/// How many partition indexes of an OffsetFetch or a ConsumerGroupHeartbeat count as one element. They become no
/// structs when they are read.
const OFFSET_INDEXES_PER_ELEMENT: usize = 100;

/// Returns the first frame of `input` without its length, or `None` if it is incomplete.
///
/// The frame occupies [`LENGTH_BYTES`] more than the slice. A bad length is an error as soon as it has arrived.
pub fn next_frame(input: &[u8], frame_bytes_max: usize) -> Result<Option<&[u8]>, DecodeError> {
    let Some((prefix, rest)) = input.split_first_chunk() else { return Ok(None) };
    let len = i32::from_be_bytes(*prefix);
    if len <= 0 || len as usize > frame_bytes_max {
        return Err(DecodeError::FrameLength(len));
    }
    Ok(rest.get(..len as usize))
}

/// The fields that every request begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestHeader<'a> {
    /// The kind of request.
    pub api: Api,
    /// The version of both the request and its response.
    pub version: i16,
    /// The id that the response repeats.
    pub correlation_id: i32,
    /// A name that the client chose for itself.
    pub client_id: Option<&'a str>,
}

impl<'a> RequestHeader<'a> {
    /// Splits a frame from [`next_frame`] into its header and its body. Only served versions pass.
    pub fn decode(frame: &'a [u8]) -> Result<(Self, &'a [u8]), DecodeError> {
        Self::read(frame, InvalidText::Refuse)
    }

    /// The same, but a client id that is not UTF-8 gets U+FFFD for its invalid bytes.
    pub fn decode_lossy(frame: &'a [u8], replacements: &'a Replacements) -> Result<(Self, &'a [u8]), DecodeError> {
        Self::read(frame, InvalidText::Replace(replacements))
    }

    fn read(frame: &'a [u8], invalid_text: InvalidText<'a>) -> Result<(Self, &'a [u8]), DecodeError> {
        let reader = &mut Reader { invalid_text, ..Reader::for_request(frame, HEADER_FORMAT) };
        let (api_key, version, correlation_id) = (i16::read(reader)?, i16::read(reader)?, i32::read(reader)?);
        let api = Api::from_key(api_key)
            .filter(|api| api.served_versions().contains(&version))
            .ok_or(DecodeError::Unsupported { api_key, version, correlation_id })?;
        let client_id = reader.string()?;
        reader.format = api.format(version);
        reader.skip_tagged_fields()?;
        Ok((Self { api, version, correlation_id, client_id }, reader.unread))
    }
}

/// Decodes the body that follows a [`RequestHeader`]. Bytes after the last field are ignored, as in Apache Kafka.
pub fn decode_request<'a, R: RequestBody<'a>>(body: &'a [u8], version: i16) -> Result<R, DecodeError> {
    decode_request_within(body, version, REQUEST_ELEMENTS_MAX).map(|(request, _)| request)
}

/// As [`decode_request`], for a request of at most `elements_max` array elements. Also returns how many it has.
///
/// # Errors
/// [`DecodeError`] if the body is malformed or has more elements.
pub fn decode_request_within<'a, R: RequestBody<'a>>(
    body: &'a [u8],
    version: i16,
    elements_max: usize,
) -> Result<(R, usize), DecodeError> {
    read_request(body, version, elements_max, InvalidText::Refuse)
}

/// As [`decode_request`], but strings that are not UTF-8 get U+FFFD for their invalid bytes, as in Apache Kafka.
pub fn decode_request_lossy<'a, R: RequestBody<'a>>(
    body: &'a [u8],
    version: i16,
    replacements: &'a Replacements,
) -> Result<R, DecodeError> {
    read_request(body, version, REQUEST_ELEMENTS_MAX, InvalidText::Replace(replacements)).map(|(request, _)| request)
}

/// The number of elements of a request for [`decode_request_lossy`]. Each replacement counts as some, by its length.
///
/// # Errors
/// [`DecodeError`] if the body is malformed or has more than `elements_max`.
pub fn count_elements_lossy<'a, R: RequestBody<'a>>(
    body: &'a [u8],
    version: i16,
    elements_max: usize,
) -> Result<usize, DecodeError> {
    read_request::<R>(body, version, elements_max, InvalidText::Skip).map(|(_, elements)| elements)
}

fn read_request<'a, R: RequestBody<'a>>(
    body: &'a [u8],
    version: i16,
    elements_max: usize,
    invalid_text: InvalidText<'a>,
) -> Result<(R, usize), DecodeError> {
    let integers_per_element =
        if matches!(R::API, Api::OffsetFetch | Api::ConsumerGroupHeartbeat) { OFFSET_INDEXES_PER_ELEMENT } else { 1 };
    let mut reader = Reader {
        elements_max,
        integers_per_element,
        invalid_text,
        ..Reader::for_request(body, R::API.format(version))
    };
    Ok((R::read(&mut reader)?, reader.elements))
}

/// Decodes a frame from [`next_frame`] into a correlation id and a response. `version` is that of the request.
pub fn decode_response<'a, R: ResponseBody<'a>>(frame: &'a [u8], version: i16) -> Result<(i32, R), DecodeError> {
    let reader = &mut Reader::for_response(frame, R::API.format(version));
    let correlation_id = i32::read(reader)?;
    if response_header_can_have_tags(R::API) {
        reader.skip_tagged_fields()?;
    }
    Ok((correlation_id, R::read(reader)?))
}

/// Appends a request with its length and header.
///
/// # Panics
///
/// If the frame reaches 2 GiB.
pub fn append_request<'a, R: RequestBody<'a>>(
    out: &mut Vec<u8>,
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
    request: &R,
) {
    let mut writer = Writer::begin_frame(out, HEADER_FORMAT);
    R::API.key().write(&mut writer);
    version.write(&mut writer);
    correlation_id.write(&mut writer);
    client_id.write(&mut writer);
    writer.format = R::API.format(version);
    writer.no_tagged_fields();
    request.write(&mut writer);
    writer.finish_frame();
}

/// Appends a response with its length and header.
///
/// # Panics
///
/// If the frame reaches 2 GiB, or has external records, which need [`append_fetch_response`].
pub fn append_response<'a>(out: &mut Vec<u8>, version: i16, correlation_id: i32, response: &impl ResponseBody<'a>) {
    let gaps = append_fetch_response(out, version, correlation_id, response);
    assert!(gaps.is_empty(), "external records need append_fetch_response");
}

/// Encodes a response with its length and header. A large one comes in chunks, so that it takes about its size: one
/// buffer that doubles would take up to three times that.
///
/// # Panics
///
/// As [`append_response`].
pub fn response_chunks<'a, R: ResponseBody<'a>>(
    version: i16,
    correlation_id: i32,
    response: &R,
) -> impl Iterator<Item = Vec<u8>> + use<R> {
    let (mut full, mut last) = (Vec::new(), Vec::with_capacity(128));
    let writer = Writer::begin_frame(&mut last, R::API.format(version)).in_chunks(&mut full);
    assert!(write_response(writer, correlation_id, response).is_empty(), "external records need append_fetch_response");
    full.into_iter().chain([last])
}

/// Appends a Fetch or ShareFetch response without copying its records.
///
/// Returns one index into `out` for each [`Records::External`](super::Records::External), in order. The caller sends
/// those records just before the byte at that index. The frame's length includes them.
///
/// # Panics
///
/// If the frame reaches 2 GiB.
#[must_use]
pub fn append_fetch_response<'a, R: ResponseBody<'a>>(
    out: &mut Vec<u8>,
    version: i16,
    correlation_id: i32,
    response: &R,
) -> Vec<usize> {
    write_response(Writer::begin_frame(out, R::API.format(version)), correlation_id, response)
}

#[inline]
fn write_response<'a, R: ResponseBody<'a>>(mut writer: Writer<'_>, correlation_id: i32, response: &R) -> Vec<usize> {
    correlation_id.write(&mut writer);
    if response_header_can_have_tags(R::API) {
        writer.no_tagged_fields();
    }
    response.write(&mut writer);
    writer.finish_frame()
}

/// A client reads the ApiVersions response before it knows the broker's versions, so that header never changes.
fn response_header_can_have_tags(api: Api) -> bool {
    api != Api::ApiVersions
}
