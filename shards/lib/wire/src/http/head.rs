//! Reads a request head: finds its end, interprets its lines, and determines how the body is framed.
//!
//! httparse parses a complete head. This module covers what httparse does not do. httparse accepts lines that end in LF
//! alone; here they are refused. It also starts over at every call, so a head that arrives in small pieces would cost
//! the square of its length. [`Scan`] therefore keeps how far the search for line ends has come, and how much text
//! httparse has already checked.
//!
//! Errors are found in the order of the bytes. Whatever ends the search (the end of the head, a bare LF, the size
//! limit), httparse first checks the text before that point. So the reason for which a head is refused does not depend
//! on how its bytes were split into reads.

use std::mem::MaybeUninit;
use std::num::NonZeroU32;
use std::ops::Range;

use super::{HttpError, Limits, Method};

/// Header slots on the stack. [`Limits::headers_max`] can only lower this number.
pub(super) const HEADER_SLOTS: usize = 128;

/// A piece of the head, as offsets into the connection's unread bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    start: u32,
    /// Never zero, so an `Option` of a piece takes no more room.
    end: NonZeroU32,
}

impl Piece {
    /// The offsets of `part`, which is a slice of `whole`.
    fn of(part: &[u8], whole: &[u8]) -> Self {
        let start = part.as_ptr().addr() - whole.as_ptr().addr();
        let end = NonZeroU32::new(offset(start + part.len())).expect("the method comes first");
        Self { start: offset(start), end }
    }

    /// The bytes of this piece in `whole`.
    pub(super) fn bytes(self, whole: &[u8]) -> &[u8] {
        &whole[Range::from(self)]
    }

    /// The text of this piece in `whole`. It must be a part of the target, which httparse has checked to be UTF-8.
    pub(super) fn text(self, whole: &[u8]) -> &str {
        std::str::from_utf8(self.bytes(whole)).expect("a target was checked when its head was read")
    }
}

impl From<Piece> for Range<usize> {
    fn from(piece: Piece) -> Self {
        piece.start as usize..piece.end.get() as usize
    }
}

/// An offset inside a head. The decoder asserts that the head limit fits.
fn offset(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("the head limit keeps offsets below 4 GiB")
}

/// How the body is framed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// This many bytes follow the head. Zero if the head has no length.
    Length(usize),
    /// Chunks follow the head.
    Chunked,
}

/// A complete and valid head.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) method: Method,
    pub(super) http10: bool,
    pub(super) keep_alive: bool,
    pub(super) expects_continue: bool,
    pub(super) framing: Framing,
    /// The offset of the value of `Content-Length`.
    pub(super) length_at: Option<NonZeroU32>,
    /// `None` for an absolute URL that has no path, which means `/`.
    pub(super) path: Option<Piece>,
    pub(super) query: Option<Piece>,
    pub(super) tenant: Option<Piece>,
    pub(super) authorization: Option<Piece>,
    pub(super) upgrade: Option<Piece>,
    pub(super) websocket_key: Option<Piece>,
    pub(super) is_websocket_13: Option<bool>,
    pub(super) host: Option<Piece>,
    pub(super) origin: Option<Piece>,
    pub(super) is_cross_origin: Option<bool>,
    pub(super) is_forwarded: bool,
    pub(super) is_json: bool,
    pub(super) conditions: Option<Piece>,
    /// The offset at which the head ends and the body begins.
    pub(super) end: u32,
}

/// How far an incomplete head has been searched and checked.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scan {
    /// Bytes searched for line ends, from the start of the head.
    searched_bytes: u32,
    /// Where the current line begins.
    line_start: u32,
    /// The length of the text when httparse last checked it.
    checked_bytes: u32,
}

/// Where and why the search for the end of a head stopped.
enum Stop {
    /// The head is complete and has this many bytes.
    End(usize),
    BareLineFeed(usize),
    Limit(usize),
    /// The text ended before the head did.
    Incomplete,
}

impl Scan {
    /// True until the first byte of the head has arrived.
    pub(super) fn is_empty(self) -> bool {
        self.searched_bytes == 0
    }

    /// Reads the head that begins at `start` in `input`. `None` if it is incomplete.
    pub(super) fn read(&mut self, input: &[u8], start: usize, limits: &Limits) -> Result<Option<Head>, HttpError> {
        let text = &input[start..];
        let window = &text[..text.len().min(limits.head_bytes_max)];
        if self.is_empty() {
            // The common case: the whole head came in one read. Anything unusual takes the slow path, which finds out
            // what exactly is wrong.
            let mut slots = [const { MaybeUninit::uninit() }; HEADER_SLOTS];
            let mut request = httparse::Request::new(&mut []);
            let slots = &mut slots[..limits.headers_max.min(HEADER_SLOTS)];
            if let Ok(httparse::Status::Complete(bytes)) = request.parse_with_uninit_headers(window, slots)
                && every_line_ends_in_crlf(window, bytes, request.headers)
            {
                return Head::new(input, start + bytes, &request).map(Some);
            }
        }
        match self.search(window, limits) {
            Stop::Incomplete => {
                // Checking the text again each time it has doubled costs at most twice its length in total, and refuses
                // early what cannot become a request.
                if window.len() >= 2 * self.checked_bytes as usize {
                    check_beginning(window, limits)?;
                    self.checked_bytes = offset(window.len());
                }
                Ok(None)
            }
            Stop::BareLineFeed(at) => check_beginning(&window[..at], limits).and(Err(HttpError::LineEnd)),
            Stop::Limit(at) => check_beginning(&window[..at], limits).and(Err(HttpError::HeadTooLarge)),
            Stop::End(bytes) => {
                let mut slots = [const { MaybeUninit::uninit() }; HEADER_SLOTS];
                let mut request = httparse::Request::new(&mut []);
                let slots = &mut slots[..limits.headers_max.min(HEADER_SLOTS)];
                let head = &window[..bytes];
                match request.parse_with_uninit_headers(head, slots) {
                    Ok(httparse::Status::Complete(_)) => Head::new(input, start + bytes, &request).map(Some),
                    // The empty line came inside the request line or a header.
                    Ok(httparse::Status::Partial) => Err(HttpError::Header),
                    Err(error) => Err(http_error(error, head)),
                }
            }
        }
    }

    /// Continues the search for the empty line that ends the head.
    fn search(&mut self, window: &[u8], limits: &Limits) -> Stop {
        while let Some(distance) = memchr::memchr(b'\n', &window[self.searched_bytes as usize..]) {
            let line_feed = self.searched_bytes as usize + distance;
            let line = &window[self.line_start as usize..=line_feed];
            self.searched_bytes = offset(line_feed + 1);
            self.line_start = self.searched_bytes;
            match line {
                b"\r\n" => return Stop::End(line_feed + 1),
                [.., b'\r', b'\n'] => {}
                _ => return Stop::BareLineFeed(line_feed),
            }
        }
        self.searched_bytes = offset(window.len());
        if window.len() >= limits.head_bytes_max { Stop::Limit(window.len()) } else { Stop::Incomplete }
    }
}

/// Refuses the beginning of a head if no continuation can make it valid.
fn check_beginning(beginning: &[u8], limits: &Limits) -> Result<(), HttpError> {
    let mut slots = [const { MaybeUninit::uninit() }; HEADER_SLOTS];
    let slots = &mut slots[..limits.headers_max.min(HEADER_SLOTS)];
    httparse::Request::new(&mut [])
        .parse_with_uninit_headers(beginning, slots)
        .map(drop)
        .map_err(|error| http_error(error, beginning))
}

fn http_error(error: httparse::Error, head: &[u8]) -> HttpError {
    match error {
        httparse::Error::Version if names_another_version(head) => HttpError::Version,
        httparse::Error::TooManyHeaders => HttpError::TooManyHeaders,
        httparse::Error::HeaderName | httparse::Error::HeaderValue => HttpError::Header,
        httparse::Error::NewLine => HttpError::LineEnd,
        _ => HttpError::RequestLine,
    }
}

/// True if the version in the request line begins with `HTTP/` and a digit.
fn names_another_version(head: &[u8]) -> bool {
    head.splitn(3, |byte| *byte == b' ')
        .nth(2)
        .and_then(|version| version.strip_prefix(b"HTTP/"))
        .and_then(<[u8]>::first)
        .is_some_and(u8::is_ascii_digit)
}

/// True if every line ends in CR LF; httparse accepts LF alone too. Each header's name follows the end of the previous
/// line, so the byte two places before the name must be CR. The text must also end with the empty line in full.
fn every_line_ends_in_crlf(text: &[u8], bytes: usize, headers: &[httparse::Header<'_>]) -> bool {
    headers.iter().all(|header| {
        let name = header.name.as_ptr().addr() - text.as_ptr().addr();
        text[name - 2] == b'\r'
    }) && text[..bytes].last_chunk() == Some(b"\r\n\r\n")
}

impl Head {
    /// Interprets the request line and the headers. `end` is the offset in `input` after the empty line.
    fn new(input: &[u8], end: usize, request: &httparse::Request<'_, '_>) -> Result<Self, HttpError> {
        let method = Method::from_token(request.method.unwrap_or_default());
        let http10 = request.version == Some(0);
        let (path, query) = split_target(request.path.unwrap_or_default())?;
        let fields = Fields::read(request.headers, http10)?;
        Ok(Self {
            method,
            http10,
            keep_alive: if http10 { fields.keep_alive && !fields.close } else { !fields.close },
            expects_continue: fields.expects_continue && !http10,
            framing: match fields.length {
                _ if fields.chunked => Framing::Chunked,
                length => Framing::Length(length.map_or(0, |(bytes, _)| bytes)),
            },
            length_at: fields.length.and_then(|(_, digits)| NonZeroU32::new(Piece::of(digits, input).start)),
            path: path.map(|path| Piece::of(path.as_bytes(), input)),
            query: query.map(|query| Piece::of(query.as_bytes(), input)),
            tenant: fields.tenant.map(|tenant| Piece::of(tenant, input)),
            authorization: fields.authorization.map(|value| Piece::of(value, input)),
            upgrade: fields.upgrade.filter(|_| fields.upgrades).map(|value| Piece::of(value, input)),
            websocket_key: fields.websocket_key.map(|value| Piece::of(value, input)),
            is_websocket_13: fields.is_websocket_13,
            host: fields.host.map(|value| Piece::of(value, input)),
            origin: fields.origin.map(|value| Piece::of(value, input)),
            is_cross_origin: fields.is_cross_origin,
            is_forwarded: fields.is_forwarded,
            is_json: fields.is_json,
            conditions: fields
                .conditions
                .map(|(first, last)| Piece { start: Piece::of(first, input).start, end: Piece::of(last, input).end }),
            end: offset(end),
        })
    }
}

/// Path and query of a request target in origin, absolute or asterisk form. No path means `/`.
fn split_target(target: &str) -> Result<(Option<&str>, Option<&str>), HttpError> {
    if memchr::memchr(b'#', target.as_bytes()).is_some() {
        return Err(HttpError::Target);
    }
    let origin = if target.starts_with('/') || target == "*" {
        target
    } else {
        let (scheme, rest) = target.split_once("://").ok_or(HttpError::Target)?;
        let is_http = scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
        let authority_bytes = rest.find(['/', '?']).unwrap_or(rest.len());
        if !is_http || authority_bytes == 0 {
            return Err(HttpError::Target);
        }
        &rest[authority_bytes..]
    };
    let (path, query) = match memchr::memchr(b'?', origin.as_bytes()) {
        Some(at) => (&origin[..at], Some(&origin[at + 1..])),
        None => (origin, None),
    };
    Ok(((!path.is_empty()).then_some(path), query))
}

/// The headers that make a write conditional.
const CONDITIONS: [&str; 3] = ["if-match", "if-none-match", "if-unmodified-since"];

/// The headers that proxies add. A page of another origin cannot send them without a preflight.
const FORWARDING: [&str; 6] =
    ["via", "forwarded", "x-real-ip", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto"];

/// The headers that the broker uses.
#[derive(Default)]
struct Fields<'a> {
    host: Option<&'a [u8]>,
    /// As a number, and as it was sent.
    length: Option<(usize, &'a [u8])>,
    chunked: bool,
    close: bool,
    keep_alive: bool,
    expects_continue: bool,
    tenant: Option<&'a [u8]>,
    authorization: Option<&'a [u8]>,
    upgrade: Option<&'a [u8]>,
    /// `Connection` lists `upgrade`, which means that `Upgrade` is meant for this server.
    upgrades: bool,
    websocket_key: Option<&'a [u8]>,
    is_websocket_13: Option<bool>,
    origin: Option<&'a [u8]>,
    is_cross_origin: Option<bool>,
    is_forwarded: bool,
    is_json: bool,
    /// The name of the first conditional header, and the value of the last.
    conditions: Option<(&'a [u8], &'a [u8])>,
}

impl<'a> Fields<'a> {
    fn read(headers: &[httparse::Header<'a>], http10: bool) -> Result<Self, HttpError> {
        let mut fields = Self::default();
        for header in headers {
            fields.take(header.name, header.value)?;
        }
        if fields.origin.is_some() {
            fields.take_from_browser(headers);
        }
        if fields.host.is_none() && !http10 {
            return Err(HttpError::HostMissing);
        }
        if fields.chunked && fields.length.is_some() {
            return Err(HttpError::LengthAndTransferEncoding);
        }
        if fields.chunked && http10 {
            return Err(HttpError::TransferEncodingInHttp10);
        }
        Ok(fields)
    }

    /// Reads the headers that neither a form nor a fetch without CORS can send. Programs do not pay for this pass.
    #[cold]
    fn take_from_browser(&mut self, headers: &[httparse::Header<'a>]) {
        for header in headers {
            if header.name.eq_ignore_ascii_case("content-type") {
                let media_type = header.value.split(|&byte| byte == b';').next().unwrap_or_default();
                self.is_json = media_type.trim_ascii().eq_ignore_ascii_case(b"application/json");
            } else if header.name.eq_ignore_ascii_case("x-queen-page") {
                // Over plain HTTP, behind a proxy that rewrites `Host`, nothing else tells the live page from others.
                self.is_cross_origin.get_or_insert(false);
            }
        }
    }

    fn take(&mut self, name: &'a str, value: &'a [u8]) -> Result<(), HttpError> {
        // The length rules out most other headers, so each of them costs one comparison.
        match name.len() {
            4 if name.eq_ignore_ascii_case("host") => once(&mut self.host, value, HttpError::HostRepeated),
            6 if name.eq_ignore_ascii_case("expect") => {
                if !value.eq_ignore_ascii_case(b"100-continue") {
                    return Err(HttpError::Expectation);
                }
                self.expects_continue = true;
                Ok(())
            }
            6 if name.eq_ignore_ascii_case("origin") => {
                // Two origins are no valid one.
                self.origin = Some(if self.origin.is_some() { &value[..0] } else { value });
                Ok(())
            }
            7 if name.eq_ignore_ascii_case("upgrade") => {
                self.upgrade = Some(value);
                Ok(())
            }
            8 | 13 | 19 if CONDITIONS.iter().any(|condition| name.eq_ignore_ascii_case(condition)) => {
                self.conditions = Some((self.conditions.map_or(name.as_bytes(), |(first, _)| first), value));
                Ok(())
            }
            10 if name.eq_ignore_ascii_case("connection") => {
                for option in value.split(|byte| *byte == b',') {
                    let option = option.trim_ascii();
                    self.close |= option.eq_ignore_ascii_case(b"close");
                    self.keep_alive |= option.eq_ignore_ascii_case(b"keep-alive");
                    self.upgrades |= option.eq_ignore_ascii_case(b"upgrade");
                }
                Ok(())
            }
            13 if name.eq_ignore_ascii_case("authorization") => {
                once(&mut self.authorization, value, HttpError::AuthorizationRepeated)
            }
            14 if name.eq_ignore_ascii_case("content-length") => {
                once(&mut self.length, (length(value)?, value), HttpError::ContentLengthRepeated)
            }
            14 if name.eq_ignore_ascii_case("x-queen-tenant") => {
                once(&mut self.tenant, value, HttpError::TenantRepeated)
            }
            14 if name.eq_ignore_ascii_case("sec-fetch-site") => {
                // `none` is an address that the user has typed.
                let is_own = matches!(value, b"same-origin" | b"none") && self.is_cross_origin != Some(true);
                self.is_cross_origin = Some(!is_own);
                Ok(())
            }
            17 if name.eq_ignore_ascii_case("sec-websocket-key") => {
                // Two keys are no valid one.
                self.websocket_key = Some(if self.websocket_key.is_some() { &value[..0] } else { value });
                Ok(())
            }
            21 if name.eq_ignore_ascii_case("sec-websocket-version") => {
                self.is_websocket_13 = Some(value == b"13" && self.is_websocket_13.is_none());
                Ok(())
            }
            17 if name.eq_ignore_ascii_case("transfer-encoding") => {
                if self.chunked || !value.eq_ignore_ascii_case(b"chunked") {
                    return Err(HttpError::TransferEncoding);
                }
                self.chunked = true;
                Ok(())
            }
            3 | 9 | 15 | 16 | 17 if FORWARDING.iter().any(|known| name.eq_ignore_ascii_case(known)) => {
                self.is_forwarded = true;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// Sets the value of a header that may be given only once.
fn once<T>(slot: &mut Option<T>, value: T, repeated: HttpError) -> Result<(), HttpError> {
    match slot.replace(value) {
        None => Ok(()),
        Some(_) => Err(repeated),
    }
}

/// Parses a Content-Length, which must be only digits. A length that overflows is a body that is too large.
pub(super) fn length(value: &[u8]) -> Result<usize, HttpError> {
    if value.is_empty() || !value.iter().all(u8::is_ascii_digit) {
        return Err(HttpError::ContentLength);
    }
    value
        .iter()
        .try_fold(0usize, |sum, digit| sum.checked_mul(10)?.checked_add(usize::from(digit - b'0')))
        .ok_or(HttpError::BodyTooLarge)
}

#[cfg(test)]
mod tests {
    use super::{HttpError, length, split_target};

    #[test]
    fn a_target_is_a_path_a_url_or_an_asterisk() {
        let cases = [
            ("/", (Some("/"), None)),
            ("/a/b?c=d?e", (Some("/a/b"), Some("c=d?e"))),
            ("/a?", (Some("/a"), Some(""))),
            ("*", (Some("*"), None)),
            ("http://host:6632/a?b", (Some("/a"), Some("b"))),
            ("HTTPS://host", (None, None)),
            ("http://host?b", (None, Some("b"))),
        ];
        for (target, expected) in cases {
            assert_eq!(split_target(target), Ok(expected), "{target}");
        }
        for target in ["", "a", "host:443", "ftp://host/a", "http://", "http:///a", "/a#b", "**"] {
            assert_eq!(split_target(target), Err(HttpError::Target), "{target}");
        }
    }

    #[test]
    fn a_length_is_digits_alone() {
        assert_eq!(length(b"0"), Ok(0));
        assert_eq!(length(b"00042"), Ok(42));
        for invalid in ["", "+1", "-1", "1 ", "1,1", "0x10", "1.0"] {
            assert_eq!(length(invalid.as_bytes()), Err(HttpError::ContentLength), "{invalid}");
        }
        assert_eq!(length(b"99999999999999999999999"), Err(HttpError::BodyTooLarge));
    }
}
