//! The body of a push: `{"queue": …, "partition"?: …, "messages": [{"payload": …, "headers"?: …}, …]}`. A reply may have an
//! `error` in place of its payload.

use std::borrow::Cow;
use std::ops::Range;

use queen_ids::NoReplyReason;

use super::fields::{self, required};
use super::{BodyError, Context};
use crate::headers::Headers;
use crate::json::{JsonError, RawString, Scanner};
use crate::peer::Purpose;

/// The partition of a push without a `partition`.
pub(super) const DEFAULT_PARTITION: &str = "Default";

/// Where a payload is in its body: `body[start..end]` is the JSON text exactly as it was sent, without the white space
/// around it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The offset of its first byte.
    pub start: u32,
    /// The offset after its last byte.
    pub end: u32,
}

impl From<Range<usize>> for Span {
    fn from(range: Range<usize>) -> Self {
        let offset = |at| u32::try_from(at).expect("the scanner refuses texts longer than 4 GiB");
        Self { start: offset(range.start), end: offset(range.end) }
    }
}

impl From<Span> for Range<usize> {
    fn from(span: Span) -> Self {
        span.start as usize..span.end as usize
    }
}

/// Where the messages of a push go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushBody<'a> {
    /// The queue's name.
    pub queue: Cow<'a, str>,
    /// The partition's name: `Default` if the body names none.
    pub partition: Cow<'a, str>,
    /// The messages that have headers, by their indexes.
    pub headers: Vec<(usize, Headers<'a>)>,
    /// The index of the first message that is an error, and what kind of error. Its span is that of the error.
    pub error: Option<(usize, Purpose)>,
}

/// What the messages of a push have beside their payloads.
#[derive(Default)]
struct Extras<'a> {
    headers: Vec<(usize, Headers<'a>)>,
    error: Option<(usize, Purpose)>,
}

/// Reads the body of a push. `spans` is cleared and then holds a span per message, in order.
///
/// A payload may be nested `depth_max` deep; the three levels around it do not count.
///
/// # Errors
/// [`BodyError`]; the contents of `spans` are then meaningless.
pub fn parse_push<'a>(body: &'a [u8], context: impl Context, spans: &mut Vec<Span>) -> Result<PushBody<'a>, BodyError> {
    spans.clear();
    fields::body(body, context, |scanner, depth_max| read_push(scanner, depth_max, spans))
}

/// Reads the object of a push. Appends the spans of its payloads to `spans`.
pub(super) fn read_push<'a>(
    scanner: &mut Scanner<'a>,
    depth_max: u32,
    spans: &mut Vec<Span>,
) -> Result<Result<PushBody<'a>, BodyError>, JsonError> {
    let (mut queue, mut partition, mut messages) = (Ok(None), Ok(None), Ok(None));
    let (before, mut extras) = (spans.len(), Extras::default());
    fields::match_members!(scanner, depth_max, |field| {
        "queue" => queue = fields::name(scanner, field, depth_max)?,
        "partition" => partition = fields::name(scanner, field, depth_max)?,
        "messages" => {
            spans.truncate(before);
            extras = Extras::default();
            messages = fields::list(scanner, field, depth_max, |scanner, index| {
                message(scanner, index, depth_max, spans, &mut extras)
            })?;
        },
    })?;
    Ok((|| {
        let queue = required(queue, "queue", "a string")?;
        let partition = partition?.unwrap_or(Cow::Borrowed(DEFAULT_PARTITION));
        required(messages, "messages", "an array of objects")?;
        Ok(PushBody { queue, partition, headers: extras.headers, error: extras.error })
    })())
}

fn message<'a>(
    scanner: &mut Scanner<'a>,
    index: usize,
    depth_max: u32,
    spans: &mut Vec<Span>,
    extras: &mut Extras<'a>,
) -> Result<Result<(), BodyError>, JsonError> {
    let (mut payload, mut error, mut headers) = (None, None, Headers::default());
    fields::match_members!(scanner, depth_max, |field, key| {
        "payload" => payload = Some(scanner.value(depth_max)?),
        "headers" => headers = Headers::read(scanner, key, depth_max)?,
        "error" => error = Some((key, scanner.value(depth_max)?)),
    })?;
    let span = match (payload, error) {
        (Some(span), error) => {
            error.inspect(|(key, _)| scanner.note_ignored(*key));
            span
        }
        (None, Some((_, span))) => {
            let Some(purpose) = kind_of_error(scanner.text(span.clone())) else {
                let expected = "an object with a `code` that is not empty and an optional `message`, both strings";
                return Ok(Err(BodyError::wrong(format!("messages[{index}].error"), expected)));
            };
            extras.error.get_or_insert((index, purpose));
            span
        }
        (None, None) => return Ok(Err(missing_payload(index))),
    };
    spans.push(span.into());
    if !headers.is_empty() {
        extras.headers.push((index, headers));
    }
    Ok(Ok(()))
}

/// The error for a message without a payload.
#[must_use]
pub fn missing_payload(index: usize) -> BodyError {
    BodyError::Missing { field: format!("messages[{index}].payload").into(), expected: "any JSON value" }
}

/// `None` unless the JSON text is a worker's error. Two codes stand for reasons.
fn kind_of_error(json: &str) -> Option<Purpose> {
    let mut scanner = Scanner::new(json.as_bytes()).ok().filter(|_| json.starts_with('{'))?;
    let (mut code, mut is_valid) = (None, true);
    let read = scanner.members(|scanner, key| {
        let value = scanner.value(u32::MAX)?;
        let text = scanner.text(value);
        if key.is("code") {
            code = RawString::of(text).and_then(|code| code.decode().ok());
        }
        is_valid &= !key.is("message") || text == "null" || text.starts_with('"');
        Ok(())
    });
    let code = code.filter(|code| read.is_ok() && is_valid && !code.is_empty())?;
    Some(match NoReplyReason::from_word(&code) {
        Some(reason @ (NoReplyReason::HandlerFailed | NoReplyReason::ReplyRefused)) => Purpose::Failure(reason, None),
        _ => Purpose::WorkerError,
    })
}

#[cfg(test)]
mod tests {
    use super::{BodyError, parse_push};
    use crate::json::JsonErrorKind;

    type Push = (String, String, Vec<String>);

    fn push(body: &str) -> Result<Push, BodyError> {
        let mut spans = Vec::new();
        let push = parse_push(body.as_bytes(), 8, &mut spans)?;
        let payloads = spans.iter().map(|span| body[std::ops::Range::from(*span)].to_owned());
        Ok((push.queue.into(), push.partition.into(), payloads.collect()))
    }

    fn expected(queue: &str, partition: &str, payloads: &[&str]) -> Result<Push, BodyError> {
        let payloads = payloads.iter().map(|payload| payload.to_string()).collect();
        Ok((queue.into(), partition.into(), payloads))
    }

    fn message(body: &str) -> String {
        push(body).expect_err(body).to_string()
    }

    #[test]
    fn payloads_are_cut_byte_for_byte() {
        let payload = "{\"b\" : 1e999,\t\"a\":[ \"\\ud800\", \"\\u0041\", 1.0, 1.00 ]\n}";
        let body = format!(
            r#"{{"queue":"q","messages":[{{"payload": {payload} }} , {{"payload":null}},{{"payload":"é\"" }}]}}"#
        );
        assert_eq!(push(&body), expected("q", "Default", &[payload, "null", r#""é\"""#]));
    }

    #[test]
    fn members_come_in_any_order_and_the_last_duplicate_counts() {
        let body = r#"{"messages":[{"payload":1},5],"x":{"queue":"no"},"partition":"p","queue":3,
            "messages":[{"payload":2,"y":[],"payload":3}],"queue":"\u0071"}"#;
        assert_eq!(push(body), expected("q", "p", &["3"]));
    }

    #[test]
    fn a_null_partition_is_the_default_one() {
        let body = r#"{"queue":"q","partition":null,"messages":[]}"#;
        assert_eq!(push(body), expected("q", "Default", &[]));
    }

    #[test]
    fn missing_and_invalid_fields_are_named() {
        let queue = "\"queue\":\"q\"";
        for (body, expected) in [
            (r#"{"messages":[]}"#.into(), "`queue` is missing: it must be a string"),
            (format!("{{{queue}}}"), "`messages` is missing: it must be an array of objects"),
            (format!("{{{queue},\"messages\":null}}"), "`messages` is missing: it must be an array of objects"),
            (format!("{{{queue},\"messages\":{{}}}}"), "`messages` must be an array"),
            (format!("{{{queue},\"messages\":[1]}}"), "`messages[0]` must be an object"),
            (
                format!("{{{queue},\"messages\":[{{\"payload\":1}},{{\"p\":1}},2]}}"),
                "`messages[1].payload` is missing: it must be any JSON value",
            ),
            (format!("{{{queue},\"partition\":1,\"messages\":[]}}"), "`partition` must be a string"),
            (format!("{{{queue},\"partition\":\"a\\nb\",\"messages\":[]}}"), "`partition` holds a control character"),
            ("[1]".into(), "the body must be a JSON object"),
        ] {
            assert_eq!(message(&body), expected, "{body}");
        }
        let long = format!(r#"{{"queue":"{}","messages":[]}}"#, "q".repeat(513));
        assert_eq!(message(&long), "`queue` is longer than 512 bytes");
    }

    #[test]
    fn invalid_json_is_reported_before_an_invalid_field() {
        let error = push(r#"{"queue":1,"messages":[}"#).expect_err("not JSON");
        assert_eq!(error.to_string(), "the body is not valid JSON: expected a value at byte 23");
    }

    #[test]
    fn a_push_takes_10_000_messages_and_not_one_more() {
        let body = |count| {
            let messages = vec![r#"{"payload":1}"#; count].join(",");
            format!(r#"{{"queue":"q","messages":[{messages}]}}"#)
        };
        assert_eq!(push(&body(10_000)).map(|(_, _, payloads)| payloads.len()), Ok(10_000));
        assert_eq!(message(&body(10_001)), "`messages` has more than 10000 elements");
    }

    #[test]
    fn the_depth_limit_counts_from_the_payload() {
        let body = |depth| {
            let payload = "[".repeat(depth) + &"]".repeat(depth);
            format!(r#"{{"queue":"q","messages":[{{"payload":{payload}}}]}}"#)
        };
        assert!(push(&body(8)).is_ok());
        match push(&body(9)) {
            Err(BodyError::Json(error)) => assert_eq!(error.kind, JsonErrorKind::TooDeep),
            other => panic!("{other:?}"),
        }
        assert!(push(&body(100_000)).is_err());
    }
}
