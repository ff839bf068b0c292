//! Decodes HTTP/1.1 and HTTP/1.0 requests from a connection's bytes.
//!
//! Each connection has a [`Decoder`]. The caller owns the buffer of unread bytes and passes it to [`Decoder::decode`].
//! The decoder owns a few dozen bytes of progress and, for a chunked body, the part of the body that has arrived. A
//! request borrows from both.
//!
//! The decoder is strict where leniency would let two parties disagree on where a request ends; [`HttpError`] lists all
//! that it refuses. The reason for which it refuses a head does not depend on how the bytes were split into reads. How
//! early it refuses the head may depend on that.

pub mod browser;
mod chunked;
mod error;
mod head;
mod pipeline;

use browser::Provenance;
use chunked::ChunkDecoder;
pub use error::HttpError;
use head::{Framing, Head, Scan};
pub use pipeline::Pipeline;

/// What to write after [`Decoded::ExpectContinue`].
pub const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// Empty lines tolerated before a request: old clients send one after a body.
pub const BLANK_LINES_MAX: u8 = 8;

/// The bytes of a request without the empty lines that are tolerated before it.
pub fn without_blank_lines(input: &[u8]) -> &[u8] {
    let pairs = input.chunks(2).take(BLANK_LINES_MAX.into());
    &input[2 * pairs.take_while(|pair| pair == b"\r\n").count()..]
}

/// The limits of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The head with its empty line, in bytes. The same limit holds for the trailers of a chunked body, and for its
    /// chunk extensions. It must be below 1 GiB.
    pub head_bytes_max: usize,
    /// The number of header lines. A limit above 128 counts as 128.
    pub headers_max: usize,
    /// The body without its framing, in bytes.
    pub body_bytes_max: u64,
}

impl Default for Limits {
    /// 16 KiB, 100 headers, and the 64 MiB that `QUEEN_MAX_BODY_BYTES` has by default.
    fn default() -> Self {
        Self { head_bytes_max: 16 * 1024, headers_max: 100, body_bytes_max: 64 * 1024 * 1024 }
    }
}

/// A request's method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// GET
    Get,
    /// HEAD
    Head,
    /// POST
    Post,
    /// PUT
    Put,
    /// DELETE
    Delete,
    /// OPTIONS
    Options,
    /// PATCH
    Patch,
    /// Any other token.
    Other,
}

impl Method {
    fn from_token(token: &str) -> Self {
        match token {
            "GET" => Self::Get,
            "HEAD" => Self::Head,
            "POST" => Self::Post,
            "PUT" => Self::Put,
            "DELETE" => Self::Delete,
            "OPTIONS" => Self::Options,
            "PATCH" => Self::Patch,
            _ => Self::Other,
        }
    }
}

/// A complete request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// The method.
    pub method: Method,
    /// The target's path as it was sent, still percent-encoded; `*` for the asterisk form.
    pub path: &'a str,
    /// What follows the first `?` of the target, as it was sent.
    pub query: Option<&'a str>,
    /// False if the connection is to be closed after the response.
    pub keep_alive: bool,
    /// True for HTTP/1.0, whose clients need `connection: keep-alive` to know that a connection stays open.
    pub http10: bool,
    /// The value of `x-queen-tenant`.
    pub tenant: Option<&'a [u8]>,
    /// The value of `Authorization`.
    pub authorization: Option<&'a [u8]>,
    /// The value of `Upgrade`, if `Connection` lists it.
    pub upgrade: Option<&'a [u8]>,
    /// The value of `Sec-WebSocket-Key`.
    pub websocket_key: Option<&'a [u8]>,
    /// Whether `Sec-WebSocket-Version` is that of RFC 6455, if there is one.
    pub is_websocket_13: Option<bool>,
    /// What browsers and proxies say about where it comes from.
    pub provenance: Provenance<'a>,
    /// The header lines from the first to the last of `If-Match`, `If-None-Match` and `If-Unmodified-Since`, if there is
    /// one. [`Preconditions`](crate::durable::Preconditions) reads them.
    pub conditions: Option<&'a [u8]>,
    /// The body, without its framing.
    pub body: &'a [u8],
}

/// The result of [`Decoder::decode`].
#[derive(Debug, PartialEq, Eq)]
pub enum Decoded<'a> {
    /// The next request is incomplete: read more. `consumed` bytes can already be dropped.
    NeedMore {
        /// How many bytes of the input the decoder no longer needs.
        consumed: usize,
    },
    /// The client waits for permission to send the body: write [`CONTINUE`] and go on. The head is valid, and no byte
    /// of the body has arrived. This is returned at most once per request and consumes nothing.
    ExpectContinue,
    /// A complete request.
    Request {
        /// The request, borrowing the input and the decoder.
        request: Request<'a>,
        /// How many bytes of the input it took; the next request begins after them.
        consumed: usize,
    },
    /// The request is refused: send the error and close the connection. Every further call returns the same error.
    Failed(HttpError),
}

/// What a connection is in the middle of. The caller's timeouts depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Between requests, no byte of the next one read.
    Idle,
    /// A head has begun.
    Head,
    /// The head is complete, the body is not.
    Body {
        /// Bytes received after the head so far, chunk framing included.
        received_bytes: u64,
    },
}

/// The progress of one connection.
#[derive(Debug)]
pub struct Decoder {
    state: State,
    blank_lines: u8,
}

#[derive(Debug)]
enum State {
    Head(Scan),
    /// The head is complete; it and the body are still in the caller's buffer.
    Body {
        head: Head,
        continue_sent: bool,
        received_bytes: u64,
    },
    /// The head and the chunks so far were copied out of the caller's buffer. After the last chunk the request borrows
    /// from here, and the next call drops it.
    Chunked(Box<Assembly>),
    Failed(HttpError),
}

/// A request whose body comes in chunks.
#[derive(Debug)]
struct Assembly {
    head: Head,
    head_bytes: Vec<u8>,
    body: Vec<u8>,
    chunks: ChunkDecoder,
    received_bytes: u64,
}

/// The result of a call, before anything is borrowed for it.
enum Progress {
    NeedMore {
        consumed: usize,
    },
    ExpectContinue,
    /// The request is in the input.
    InPlace {
        head: Head,
        consumed: usize,
    },
    /// The request is in [`State::Chunked`].
    Assembled {
        consumed: usize,
    },
}

impl Default for Decoder {
    fn default() -> Self {
        Self::new()
    }
}

impl Decoder {
    /// A decoder for a new connection.
    pub fn new() -> Self {
        Self { state: State::Head(Scan::default()), blank_lines: 0 }
    }

    /// Decodes the next request. `input` holds all unread bytes of the connection: those that the last call did not
    /// consume, and those that were read since. The limits must stay the same for the life of a connection.
    ///
    /// Calling again with the same bytes is harmless: the result is [`Decoded::NeedMore`] again.
    pub fn decode<'a>(&'a mut self, input: &'a [u8], limits: &Limits) -> Decoded<'a> {
        let progress = self.advance(input, limits);
        self.finish(progress, input)
    }

    #[inline]
    fn finish<'a>(&'a mut self, progress: Result<Progress, HttpError>, input: &'a [u8]) -> Decoded<'a> {
        match progress {
            Ok(Progress::NeedMore { consumed }) => Decoded::NeedMore { consumed },
            Ok(Progress::ExpectContinue) => Decoded::ExpectContinue,
            Ok(Progress::InPlace { head, consumed }) => {
                let body = &input[head.end as usize..consumed];
                Decoded::Request { request: head.request(input, body), consumed }
            }
            Ok(Progress::Assembled { consumed }) => {
                let State::Chunked(assembly) = &self.state else {
                    unreachable!("an assembled request is kept until the next call")
                };
                let request = assembly.head.request(&assembly.head_bytes, &assembly.body);
                Decoded::Request { request, consumed }
            }
            Err(error) => {
                self.state = State::Failed(error);
                Decoded::Failed(error)
            }
        }
    }

    /// Bytes of a chunked request that the decoder is putting together. It allocates no other memory.
    pub fn buffered_bytes(&self) -> usize {
        match &self.state {
            State::Chunked(assembly) => assembly.head_bytes.len() + assembly.body.len(),
            State::Head(_) | State::Body { .. } | State::Failed(_) => 0,
        }
    }

    /// The memory that the decoder has, or will have after a read of up to 64 KiB that adds no more than it has already.
    pub fn memory_bytes(&self, limits: &Limits) -> usize {
        let State::Chunked(assembly) = &self.state else { return 0 };
        let body_bytes = assembly.body.len();
        assembly.head_bytes.len() + chunked::capacity_for(body_bytes + body_bytes.min(64 * 1024), limits)
    }

    /// Frees the chunked request that was returned last. The next [`Decoder::decode`] does that too.
    pub fn forget_request(&mut self) {
        if matches!(&self.state, State::Chunked(assembly) if assembly.chunks.is_ended()) {
            self.state = State::Head(Scan::default());
        }
    }

    /// The size of the incomplete request with its head, if that is complete and declares a length.
    pub fn declared_bytes(&self) -> Option<usize> {
        match &self.state {
            State::Body { head: Head { framing: Framing::Length(length), end, .. }, .. } => {
                Some(*end as usize + length)
            }
            _ => None,
        }
    }

    /// The incomplete request without its body, if its head is complete. `input` holds the bytes that the last
    /// [`Decoder::decode`] did not consume.
    pub fn head<'a>(&'a self, input: &'a [u8]) -> Option<Request<'a>> {
        match &self.state {
            State::Body { head, .. } => Some(head.request(input, &[])),
            State::Chunked(assembly) => Some(assembly.head.request(&assembly.head_bytes, &[])),
            State::Head(_) | State::Failed(_) => None,
        }
    }

    /// What the connection is in the middle of, as of the last [`Decoder::decode`].
    pub fn phase(&self) -> Phase {
        match &self.state {
            State::Head(scan) if scan.is_empty() => Phase::Idle,
            State::Chunked(assembly) if assembly.chunks.is_ended() => Phase::Idle,
            State::Head(_) | State::Failed(_) => Phase::Head,
            State::Body { received_bytes, .. } => Phase::Body { received_bytes: *received_bytes },
            State::Chunked(assembly) => Phase::Body { received_bytes: assembly.received_bytes },
        }
    }

    fn advance(&mut self, input: &[u8], limits: &Limits) -> Result<Progress, HttpError> {
        debug_assert!(limits.head_bytes_max < 1 << 30, "offsets inside a head are 32 bits");
        if let State::Failed(error) = self.state {
            return Err(error);
        }
        self.forget_request();
        if let State::Head(_) = self.state {
            let start = self.skip_blank_lines(input)?;
            if matches!(&input[start..], b"" | b"\r") {
                return Ok(Progress::NeedMore { consumed: start });
            }
            let State::Head(scan) = &mut self.state else {
                unreachable!("skipping blank lines leaves the state alone")
            };
            let head = match scan.read(input, start, limits)? {
                Some(head) => head,
                None => return Ok(Progress::NeedMore { consumed: start }),
            };
            self.blank_lines = 0;
            if let Framing::Length(length) = head.framing {
                if length as u64 > limits.body_bytes_max {
                    return Err(HttpError::BodyTooLarge);
                }
                let consumed = head.end as usize + length;
                if input.len() >= consumed {
                    self.state = State::Head(Scan::default());
                    return Ok(Progress::InPlace { head, consumed });
                }
            }
            self.state = State::Body { head, continue_sent: false, received_bytes: 0 };
        }
        let mut consumed = 0;
        if let State::Body { head, continue_sent, received_bytes } = &mut self.state {
            let head = *head;
            let received = input.len() - head.end as usize;
            if head.expects_continue && received == 0 && !*continue_sent {
                *continue_sent = true;
                return Ok(Progress::ExpectContinue);
            }
            if let Framing::Length(length) = head.framing {
                if received < length {
                    *received_bytes = received as u64;
                    return Ok(Progress::NeedMore { consumed: 0 });
                }
                self.state = State::Head(Scan::default());
                return Ok(Progress::InPlace { head, consumed: head.end as usize + length });
            }
            consumed = head.end as usize;
            self.state = State::Chunked(Box::new(Assembly {
                head,
                head_bytes: input[..consumed].to_vec(),
                body: Vec::new(),
                chunks: ChunkDecoder::new(),
                received_bytes: 0,
            }));
        }
        self.assemble(input, consumed, limits)
    }

    /// Continues with a chunked body, whose next bytes begin at `consumed` in `input`.
    fn assemble(&mut self, input: &[u8], consumed: usize, limits: &Limits) -> Result<Progress, HttpError> {
        let State::Chunked(assembly) = &mut self.state else {
            unreachable!("a head without a length is followed by chunks")
        };
        let Assembly { body, chunks, received_bytes, .. } = &mut **assembly;
        let read = chunks.feed(&input[consumed..], body, limits)?;
        *received_bytes += read as u64;
        let consumed = consumed + read;
        if !chunks.is_ended() {
            return Ok(Progress::NeedMore { consumed });
        }
        Ok(Progress::Assembled { consumed })
    }

    /// The offset of the first byte that is not part of an empty line before the request.
    fn skip_blank_lines(&mut self, input: &[u8]) -> Result<usize, HttpError> {
        let mut start = 0;
        while matches!(input[start..], [b'\r', b'\n', ..]) {
            start += 2;
            self.blank_lines += 1;
            if self.blank_lines > BLANK_LINES_MAX {
                return Err(HttpError::BlankLines);
            }
        }
        match &input[start..] {
            [b'\n', ..] | [b'\r', _, ..] => Err(HttpError::LineEnd),
            _ => Ok(start),
        }
    }
}

impl Head {
    /// The request with this head and `body`. The head's offsets refer to `whole`.
    fn request<'a>(&self, whole: &'a [u8], body: &'a [u8]) -> Request<'a> {
        Request {
            method: self.method,
            path: self.path.map_or("/", |path| path.text(whole)),
            query: self.query.map(|query| query.text(whole)),
            keep_alive: self.keep_alive,
            http10: self.http10,
            tenant: self.tenant.map(|tenant| tenant.bytes(whole)),
            authorization: self.authorization.map(|value| value.bytes(whole)),
            upgrade: self.upgrade.map(|value| value.bytes(whole)),
            websocket_key: self.websocket_key.map(|value| value.bytes(whole)),
            is_websocket_13: self.is_websocket_13,
            provenance: Provenance {
                host: self.host.map(|value| value.bytes(whole)),
                origin: self.origin.map(|value| value.bytes(whole)),
                is_cross_origin: self.is_cross_origin,
                is_forwarded: self.is_forwarded,
                is_json: self.is_json,
            },
            conditions: self.conditions.map(|lines| lines.bytes(whole)),
            body,
        }
    }
}
