//! The body of a request: `{"queue": …, "partition"?: …, "payload": …, "timeout"?: …, "replyTo"?: …}`, and
//! optionally `deadline`, `failFast` and `headers`.

use std::borrow::Cow;

use super::fields::{self, Member, Minimum, required};
use super::push::{DEFAULT_PARTITION, Span};
use super::{BodyError, Context};
use crate::headers::Headers;
use crate::json::{JsonError, RawString, Scanner};
use crate::target::effective_timeout_ms;

/// A message, and how long to wait for its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestBody<'a> {
    /// The queue's name.
    pub queue: Cow<'a, str>,
    /// The partition's name: `Default` if the body names none.
    pub partition: Cow<'a, str>,
    /// Where the payload is in the body.
    pub payload: Span,
    /// How long to wait, in milliseconds: 1 to [`TIMEOUT_MAX_MS`](crate::target::TIMEOUT_MAX_MS).
    pub timeout_ms: u64,
    /// Whether the body has a `deadline`. The wait is then that or the `timeout`, whichever is shorter.
    pub has_deadline: bool,
    /// Whether to refuse it if the queue has no worker.
    pub fails_fast: bool,
    /// The message's headers.
    pub headers: Headers<'a>,
    /// The inbox that the requester chose. Whether it is the name of an inbox is not checked here.
    pub reply_to: Option<Cow<'a, str>>,
}

/// Reads the body of a request.
///
/// # Errors
/// [`BodyError`]. `depth_max` bounds the nesting inside the payload.
pub fn parse_request(body: &[u8], context: impl Context) -> Result<RequestBody<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut members, mut reply_to) = (RequestMembers::new(), Ok(None));
        fields::match_members!(scanner, depth_max, |field, key| {
            "replyTo" => reply_to = fields::name(scanner, field, depth_max)?,
            else => members.read(scanner, key, depth_max)?,
        })?;
        Ok(members.finish().and_then(|request| Ok(RequestBody { reply_to: reply_to?, ..request })))
    })
}

/// The members that a request has both alone and in a batch.
pub(super) struct RequestMembers<'a> {
    queue: Member<Cow<'a, str>>,
    partition: Member<Cow<'a, str>>,
    payload: Option<Span>,
    timeout_ms: Member<u64>,
    deadline_ms: Member<u64>,
    fails_fast: Member<bool>,
    headers: Headers<'a>,
}

impl<'a> RequestMembers<'a> {
    pub(super) fn new() -> Self {
        Self {
            queue: Ok(None),
            partition: Ok(None),
            payload: None,
            timeout_ms: Ok(None),
            deadline_ms: Ok(None),
            fails_fast: Ok(None),
            headers: Headers::default(),
        }
    }

    /// Reads the value of a member. Returns false if it is none of these.
    pub(super) fn read(
        &mut self,
        scanner: &mut Scanner<'a>,
        key: RawString<'a>,
        depth_max: u32,
    ) -> Result<bool, JsonError> {
        if key.is("queue") {
            self.queue = fields::name(scanner, "queue", depth_max)?;
        } else if key.is("payload") {
            self.payload = Some(scanner.value(depth_max)?.into());
        } else if key.is("timeout") {
            self.timeout_ms = fields::integer(scanner, "timeout", depth_max, Minimum::One)?;
        } else if key.is("deadline") {
            self.deadline_ms = fields::integer(scanner, "deadline", depth_max, Minimum::One)?;
        } else if key.is("failFast") {
            self.fails_fast = fields::boolean(scanner, "failFast", depth_max)?;
        } else if key.is("headers") {
            self.headers = Headers::read(scanner, key, depth_max)?;
        } else if key.is("partition") {
            self.partition = fields::name(scanner, "partition", depth_max)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    pub(super) fn finish(self) -> Result<RequestBody<'a>, BodyError> {
        Ok(RequestBody {
            queue: required(self.queue, "queue", "a string")?,
            partition: self.partition?.unwrap_or(Cow::Borrowed(DEFAULT_PARTITION)),
            payload: required(Ok(self.payload), "payload", "any JSON value")?,
            has_deadline: matches!(self.deadline_ms, Ok(Some(_))),
            timeout_ms: effective_timeout_ms(self.timeout_ms?.into_iter().chain(self.deadline_ms?).min()),
            fails_fast: self.fails_fast?.unwrap_or(false),
            headers: self.headers,
            reply_to: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::parse_request;

    #[test]
    fn a_request_has_a_queue_a_payload_and_defaults() {
        let body = r#"{"payload": {"n" : 1e999} ,"queue":"rpc"}"#;
        let request = parse_request(body.as_bytes(), 8).expect("a request");
        assert_eq!((&*request.queue, &*request.partition), ("rpc", "Default"));
        assert_eq!(&body[std::ops::Range::from(request.payload)], "{\"n\" : 1e999}");
        assert_eq!((request.timeout_ms, request.reply_to), (30_000, None));
    }

    #[test]
    fn a_request_reads_every_member() {
        let body = r#"{"replyTo":"_inbox.me","timeout":400000,"payload":null,"partition":"p","queue":"q","x":[]}"#;
        let request = parse_request(body.as_bytes(), 8).expect("a request");
        assert_eq!(&*request.partition, "p");
        assert_eq!(&body[std::ops::Range::from(request.payload)], "null");
        assert_eq!((request.timeout_ms, request.reply_to.as_deref()), (300_000, Some("_inbox.me")));
    }

    #[test]
    fn missing_and_invalid_fields_are_named() {
        let timeout = "`timeout` must be an integer from 1 on, of at most 64 bits";
        for (body, expected) in [
            (r#"{"payload":1}"#, "`queue` is missing: it must be a string"),
            (r#"{"queue":"q"}"#, "`payload` is missing: it must be any JSON value"),
            (r#"{"queue":"q","payload":1,"timeout":0}"#, timeout),
            (r#"{"queue":"q","payload":1,"timeout":-5}"#, timeout),
            (r#"{"queue":"q","payload":1,"timeout":1.5}"#, timeout),
            (r#"{"queue":"q","payload":1,"timeout":"1"}"#, timeout),
            (r#"{"queue":"q","payload":1,"replyTo":7}"#, "`replyTo` must be a string"),
            (r#"{"queue":"q","payload":1,"replyTo":""}"#, "`replyTo` is empty"),
            ("7", "the body must be a JSON object"),
        ] {
            assert_eq!(parse_request(body.as_bytes(), 8).expect_err(body).to_string(), expected);
        }
    }
}
