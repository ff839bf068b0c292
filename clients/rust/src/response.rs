//! Splits the bytes of a connection into HTTP/1.1 responses. It uses nothing else of this crate, because the fuzz
//! target `client_response` includes the file.

use std::{mem::MaybeUninit, time::Duration};

use bytes::{Buf, BytesMut};
use httparse::Status::{Complete, Partial};

const HEAD_BYTES_MAX: usize = 64 << 10;
const BODY_BYTES_MAX: usize = 256 << 20;

/// What the client needs of a response's head.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Head {
    pub status: u16,
    pub closes: bool,
    pub retry_after: Option<Duration>,
    /// The options that the broker did not apply.
    pub ignored: Option<String>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Expecting {
    #[default]
    Head,
    Body(u64),
    BodyUntilEnd,
    ChunkSize,
    Chunk(u64),
    ChunkEnd,
    Trailers,
}

/// Append to `input`, call `advance`, and take from `body`.
#[derive(Default)]
pub(crate) struct Decoder {
    pub input: BytesMut,
    /// Whether no more input will come.
    pub has_ended: bool,
    /// The latest head.
    pub head: Head,
    pub body: BytesMut,
    expecting: Expecting,
}

impl Decoder {
    /// Decodes up to the end of a response, and returns whether it got there.
    pub fn advance(&mut self) -> Result<bool, String> {
        while self.expecting != Expecting::Body(0) {
            let step = if self.input.is_empty() { None } else { self.step()? };
            match step {
                Some((bytes, next)) => {
                    self.input.advance(bytes);
                    self.expecting = next;
                }
                None if self.has_ended && self.expecting == Expecting::BodyUntilEnd => break,
                None if self.input.len() > HEAD_BYTES_MAX => return Err("a head is longer than 64 KiB".into()),
                None => return Ok(false),
            }
        }
        self.expecting = Expecting::Head;
        Ok(true)
    }

    /// The number of bytes used and what follows them, or `None` if more are needed.
    fn step(&mut self) -> Result<Option<(usize, Expecting)>, String> {
        Ok(match self.expecting {
            Expecting::Head => self.read_head()?,
            Expecting::Body(left) => Some(self.read_body(left, Expecting::Body)?),
            Expecting::BodyUntilEnd => Some(self.read_body(u64::MAX, |_| Expecting::BodyUntilEnd)?),
            Expecting::ChunkSize => match httparse::parse_chunk_size(&self.input).map_err(|error| error.to_string())? {
                Complete((bytes, 0)) => Some((bytes, Expecting::Trailers)),
                Complete((bytes, size)) => Some((bytes, Expecting::Chunk(size))),
                Partial => None,
            },
            Expecting::Chunk(0) => Some((0, Expecting::ChunkEnd)),
            Expecting::Chunk(left) => Some(self.read_body(left, Expecting::Chunk)?),
            Expecting::ChunkEnd => match self.input.get(..2) {
                Some(b"\r\n") => Some((2, Expecting::ChunkSize)),
                Some(_) => return Err("a chunk is longer than its size".into()),
                None => None,
            },
            Expecting::Trailers => memchr::memchr(b'\n', &self.input)
                .map(|end| (end + 1, if end <= 1 { Expecting::Body(0) } else { Expecting::Trailers })),
        })
    }

    fn read_body(&mut self, left: u64, next: fn(u64) -> Expecting) -> Result<(usize, Expecting), String> {
        let bytes = left.min(self.input.len() as u64) as usize;
        if self.body.len() + bytes > BODY_BYTES_MAX {
            return Err("a response is longer than 256 MiB".into());
        }
        self.body.extend_from_slice(&self.input[..bytes]);
        Ok((bytes, next(left - bytes as u64)))
    }

    fn read_head(&mut self) -> Result<Option<(usize, Expecting)>, String> {
        let mut headers = [const { MaybeUninit::uninit() }; 100];
        let mut response = httparse::Response::new(&mut []);
        let parsed = httparse::ParserConfig::default().parse_response_with_uninit_headers(
            &mut response,
            &self.input,
            &mut headers,
        );
        let Complete(bytes) = parsed.map_err(|error| error.to_string())? else { return Ok(None) };
        let header = |name| {
            let header = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
            header.map(|header| str::from_utf8(header.value).unwrap_or_default())
        };
        let status = response.code.unwrap_or_default();
        let next = match (status, header("transfer-encoding"), header("content-length")) {
            (..200, ..) => Expecting::Head,
            (204 | 304, ..) => Expecting::Body(0),
            (_, Some(coding), _) if coding.eq_ignore_ascii_case("chunked") => Expecting::ChunkSize,
            (_, Some(coding), _) => return Err(format!("unknown Transfer-Encoding {coding:?}")),
            (_, None, Some(length)) => Expecting::Body(length.parse().map_err(|_| "invalid Content-Length")?),
            (_, None, None) => Expecting::BodyUntilEnd,
        };
        let says_close = |value: &str| value.split(',').any(|word| word.trim().eq_ignore_ascii_case("close"));
        self.head = Head {
            status,
            closes: response.version == Some(0) || header("connection").is_some_and(says_close),
            retry_after: header("retry-after").and_then(|seconds| seconds.parse().ok()).map(Duration::from_secs),
            ignored: header("x-queen-ignored").map(str::to_owned),
        };
        Ok(Some((bytes, next)))
    }
}
