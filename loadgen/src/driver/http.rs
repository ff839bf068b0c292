//! Splits the input of a connection into HTTP/1.1 responses.
//!
//! Supports what servers send on connections that stay open: headers in any letter case, and bodies by length or in
//! chunks. A body that ends with its connection is not supported: a client that pipelines requests could not use it.

use super::{ProtocolError, parse_number};

const OK: u16 = 200;

/// The status of responses without a body and without a length.
const NO_CONTENT: u16 = 204;

const HEADERS_MAX: usize = 32;

/// A larger head is a protocol error.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Splits a connection's input into responses.
#[derive(Debug, Default)]
pub(super) struct Responses {
    /// The body of a chunked response, reassembled.
    joined: Vec<u8>,
    /// Whether [`next_piece`](Self::next_piece) is within a chunked response.
    is_streaming: bool,
}

/// A complete response, or a piece of a streamed one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Response<'a> {
    /// The status code.
    pub(super) status: u16,
    /// The body.
    pub(super) body: &'a [u8],
    /// Its size in the input, with its head.
    pub(super) bytes: usize,
}

struct Head {
    status: u16,
    framing: Framing,
    bytes: usize,
}

enum Framing {
    Length(usize),
    Chunked,
}

impl Responses {
    /// The response at the start of `input`; `None` while it is incomplete.
    pub(super) fn next<'a>(&'a mut self, input: &'a [u8]) -> Result<Option<Response<'a>>, ProtocolError> {
        head(input)?.map_or(Ok(None), |head| self.whole(head, input))
    }

    /// The same, but a chunked response with the status 200 comes piece by piece. True for a response's last piece.
    pub(super) fn next_piece<'a>(&'a mut self, input: &'a [u8]) -> Result<Option<(Response<'a>, bool)>, ProtocolError> {
        if self.is_streaming {
            let Some((body, bytes)) = chunk(input)? else { return Ok(None) };
            self.is_streaming = !body.is_empty();
            return Ok(Some((Response { status: OK, body, bytes }, body.is_empty())));
        }
        match head(input)? {
            None => Ok(None),
            Some(Head { status: OK, framing: Framing::Chunked, bytes }) => {
                self.is_streaming = true;
                Ok(Some((Response { status: OK, body: &[], bytes }, false)))
            }
            Some(head) => Ok(self.whole(head, input)?.map(|response| (response, true))),
        }
    }

    fn whole<'a>(&'a mut self, head: Head, input: &'a [u8]) -> Result<Option<Response<'a>>, ProtocolError> {
        let Head { status, framing, bytes: head_bytes } = head;
        let rest = &input[head_bytes..];
        match framing {
            Framing::Length(length) => {
                Ok(rest.get(..length).map(|body| Response { status, body, bytes: head_bytes + length }))
            }
            Framing::Chunked => {
                self.joined.clear();
                let Some(bytes) = join_chunks(rest, &mut self.joined)? else { return Ok(None) };
                Ok(Some(Response { status, body: &self.joined, bytes: head_bytes + bytes }))
            }
        }
    }
}

/// The head at the start of `input`; `None` while it is incomplete.
fn head(input: &[u8]) -> Result<Option<Head>, ProtocolError> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let bytes = match head.parse(input) {
        Ok(httparse::Status::Complete(bytes)) => bytes,
        Ok(httparse::Status::Partial) if input.len() <= HEAD_BYTES_MAX => return Ok(None),
        Ok(httparse::Status::Partial) | Err(_) => return Err(ProtocolError),
    };
    let status = head.code.ok_or(ProtocolError)?;
    let framing = if status == NO_CONTENT { Framing::Length(0) } else { framing(head.headers)? };
    Ok(Some(Head { status, framing, bytes }))
}

fn framing(headers: &[httparse::Header<'_>]) -> Result<Framing, ProtocolError> {
    let mut length = None;
    for header in headers {
        if header.name.eq_ignore_ascii_case("content-length") {
            let bytes = parse_number(header.value.trim_ascii()).ok_or(ProtocolError)?;
            length = Some(usize::try_from(bytes).map_err(|_| ProtocolError)?);
        } else if header.name.eq_ignore_ascii_case("transfer-encoding") {
            return match header.value.trim_ascii().eq_ignore_ascii_case(b"chunked") {
                true => Ok(Framing::Chunked),
                false => Err(ProtocolError),
            };
        }
    }
    length.map(Framing::Length).ok_or(ProtocolError)
}

/// Appends the chunks at the start of `input` to `body`, and returns how many bytes they take with their trailer;
/// `None` while the last chunk or its trailer is incomplete.
fn join_chunks(input: &[u8], body: &mut Vec<u8>) -> Result<Option<usize>, ProtocolError> {
    let mut at = 0;
    while let Some((data, bytes)) = chunk(&input[at..])? {
        at += bytes;
        if data.is_empty() {
            return Ok(Some(at));
        }
        body.extend_from_slice(data);
    }
    Ok(None)
}

/// The data of the chunk at the start of `input`, and how many bytes it takes; `None` while it is incomplete. The last
/// chunk has no data, and takes its trailer too.
fn chunk(input: &[u8]) -> Result<Option<(&[u8], usize)>, ProtocolError> {
    let (at, size) = match httparse::parse_chunk_size(input).map_err(|_| ProtocolError)? {
        httparse::Status::Complete(found) => found,
        httparse::Status::Partial => return Ok(None),
    };
    if size == 0 {
        return Ok(skip_trailer(input, at)?.map(|end| (&input[..0], end)));
    }
    let size = usize::try_from(size).map_err(|_| ProtocolError)?;
    let Some(end) = at.checked_add(size).filter(|end| end.saturating_add(2) <= input.len()) else {
        return Ok(None);
    };
    if &input[end..end + 2] != b"\r\n" {
        return Err(ProtocolError);
    }
    Ok(Some((&input[at..end], end + 2)))
}

/// The end of the trailer: the lines after the last chunk, up to an empty one.
fn skip_trailer(input: &[u8], mut at: usize) -> Result<Option<usize>, ProtocolError> {
    loop {
        let Some(length) = memchr::memchr(b'\n', &input[at..]) else { return Ok(None) };
        let line = &input[at..at + length];
        at += length + 1;
        match line {
            b"\r" => return Ok(Some(at)),
            [.., b'\r'] => {}
            _ => return Err(ProtocolError),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response_at_every_split(input: &[u8]) -> (u16, Vec<u8>) {
        let mut responses = Responses::default();
        for bytes in 0..input.len() {
            assert_eq!(responses.next(&input[..bytes]), Ok(None), "after {bytes} bytes");
        }
        let mut longer = input.to_vec();
        longer.extend_from_slice(b"HTTP/1.1 404 x\r\n");
        let response = responses.next(&longer).unwrap().unwrap();
        assert_eq!(response.bytes, input.len());
        (response.status, response.body.to_vec())
    }

    #[test]
    fn the_content_length_is_found_in_any_letter_case() {
        for name in ["Content-Length", "content-length", "CONTENT-LENGTH"] {
            let input = format!("HTTP/1.1 201 Created\r\n{name}: 5\r\nx: y\r\n\r\nhello");
            assert_eq!(response_at_every_split(input.as_bytes()), (201, b"hello".to_vec()));
        }
    }

    #[test]
    fn a_204_response_has_no_body() {
        assert_eq!(response_at_every_split(b"HTTP/1.1 204 No Content\r\nx: y\r\n\r\n"), (204, Vec::new()));
    }

    #[test]
    fn chunks_are_joined_and_the_trailer_is_skipped() {
        let input =
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhell\r\n1;x=y\r\no\r\n0\r\nt: u\r\n\r\n";
        assert_eq!(response_at_every_split(input), (200, b"hello".to_vec()));
    }

    #[test]
    fn input_that_is_not_http_is_a_protocol_error() {
        for input in [
            &b"INFO {\"server_id\":\"x\"}\r\n"[..],
            b"-ERR unknown command\r\n",
            b"HTTP/1.1 200 OK\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nabc\r\n",
        ] {
            assert_eq!(Responses::default().next(input), Err(ProtocolError), "{}", String::from_utf8_lossy(input));
        }
    }
}
