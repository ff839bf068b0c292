//! Percent-decoding of path segments and query parameters, and the query of an ephemeral pop.

use std::borrow::Cow;

use percent_encoding::percent_decode;

use crate::body::BodyError;
use crate::{name, time};

/// Why a path segment or a query parameter cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    /// A percent sign without two hexadecimal digits after it.
    #[error("has a malformed percent escape")]
    Escape,
    /// The decoded bytes are not UTF-8.
    #[error("is not UTF-8")]
    Utf8,
    /// It has a NUL character, which no name and no text in a database can have.
    #[error("has a NUL character")]
    Nul,
}

/// Percent-decodes one segment of a path. A plus sign stays as it is.
///
/// # Errors
/// [`TargetError`] if the segment cannot be decoded.
///
/// ```
/// use queen_wire::target::decode_segment;
/// assert_eq!(decode_segment("a%2Fb+c").unwrap(), "a/b+c");
/// ```
pub fn decode_segment(raw: &str) -> Result<Cow<'_, str>, TargetError> {
    decode(raw, Plus::Literal)
}

/// How to decode a plus sign. In a query it is a space, as HTML forms encode it.
#[derive(Clone, Copy, PartialEq)]
enum Plus {
    Literal,
    Space,
}

fn decode(raw: &str, plus: Plus) -> Result<Cow<'_, str>, TargetError> {
    let is_encoded = |byte| byte == b'%' || (byte == b'+' && plus == Plus::Space);
    if !raw.bytes().any(is_encoded) {
        return Ok(Cow::Borrowed(raw));
    }
    // `percent_decode` would keep a malformed escape as it is.
    if !memchr::memchr_iter(b'%', raw.as_bytes()).all(|at| is_escape(&raw.as_bytes()[at..])) {
        return Err(TargetError::Escape);
    }
    let mut decoded = Vec::with_capacity(raw.len());
    for (index, word) in raw.as_bytes().split(|&byte| byte == b'+' && plus == Plus::Space).enumerate() {
        if index > 0 {
            decoded.push(b' ');
        }
        decoded.extend(percent_decode(word));
    }
    if decoded.contains(&0) {
        return Err(TargetError::Nul);
    }
    String::from_utf8(decoded).map(Cow::Owned).map_err(|_| TargetError::Utf8)
}

/// Whether the text begins with a percent sign and two hexadecimal digits.
fn is_escape(text: &[u8]) -> bool {
    matches!(text, [b'%', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit())
}

/// The parameters of a query in order: `name=value`, separated by ampersands. A parameter without an equals sign has an
/// empty value. Empty parameters are skipped.
#[derive(Clone, Debug)]
pub struct Query<'a> {
    raw: RawQuery<'a>,
    /// Whether anything in it has to be decoded.
    is_encoded: bool,
}

/// The names and values of a [`Query`] as they were sent.
#[derive(Clone, Debug)]
pub struct RawQuery<'a> {
    rest: &'a str,
}

impl<'a> RawQuery<'a> {
    /// The parameters of `query`, which begins after the question mark.
    pub fn new(query: &'a str) -> Self {
        Self { rest: query }
    }
}

impl<'a> Iterator for RawQuery<'a> {
    type Item = (&'a str, &'a str);

    fn next(&mut self) -> Option<Self::Item> {
        let around = |text: &'a str, at: Option<usize>| at.map_or((text, ""), |at| (&text[..at], &text[at + 1..]));
        while !self.rest.is_empty() {
            let pair;
            (pair, self.rest) = around(self.rest, memchr::memchr(b'&', self.rest.as_bytes()));
            if !pair.is_empty() {
                return Some(around(pair, pair.bytes().position(|byte| byte == b'=')));
            }
        }
        None
    }
}

impl<'a> Query<'a> {
    /// The parameters of a query as [`crate::http::Request::query`] has it.
    pub fn new(query: Option<&'a str>) -> Self {
        let query = query.unwrap_or_default();
        Self { raw: RawQuery::new(query), is_encoded: memchr::memchr2(b'%', b'+', query.as_bytes()).is_some() }
    }

    /// The consumer group that a query names, as `group` or as `consumerGroup`; `None` if it names none.
    ///
    /// # Errors
    /// As [`once`](Self::once).
    pub fn group(&self) -> Result<Option<Cow<'a, str>>, BodyError> {
        match (self.once("group")?, self.once("consumerGroup")?) {
            (Some(_), Some(_)) => Err(BodyError::Repeated { parameter: "group" }),
            (group, other) => Ok(group.or(other)),
        }
    }

    /// A parameter that is a time, in microseconds since 1970; `None` if it is not given, or empty.
    ///
    /// # Errors
    /// As [`once`](Self::once), and [`BodyError::Wrong`] if it is no time.
    pub fn time_us(&self, parameter: &'static str) -> Result<Option<i64>, BodyError> {
        let Some(text) = self.once(parameter)?.filter(|text| !text.is_empty()) else { return Ok(None) };
        let wrong = || BodyError::wrong(parameter, "a time such as 2026-11-30T02:47:04.278Z");
        time::parse_query_us(&text).map(Some).ok_or_else(wrong)
    }

    /// The value of a parameter that may be given only once; `None` if it is not given.
    ///
    /// # Errors
    /// [`BodyError::Repeated`] if it is given more than once, [`BodyError::Encoding`] if any parameter of the query
    /// cannot be decoded.
    pub fn once(&self, parameter: &'static str) -> Result<Option<Cow<'a, str>>, BodyError> {
        let mut found = None;
        for pair in self.clone() {
            let (name, value) = pair?;
            if name == parameter {
                once(&mut found, parameter, value)?;
            }
        }
        Ok(found)
    }
}

impl<'a> Iterator for Query<'a> {
    /// A parameter's name and value, or [`BodyError::Encoding`] with its name.
    type Item = Result<(Cow<'a, str>, Cow<'a, str>), BodyError>;

    fn next(&mut self) -> Option<Self::Item> {
        let (name, value) = self.raw.next()?;
        if !self.is_encoded {
            return Some(Ok((name.into(), value.into())));
        }
        let decode =
            |text| decode(text, Plus::Space).map_err(|fault| BodyError::Encoding { parameter: name.to_owned(), fault });
        Some(decode(name).and_then(|name| Ok((name, decode(value)?))))
    }
}

/// The maximum number of messages in one pop; a larger `batch` is clamped to this.
pub const BATCH_MAX: u32 = 10_000;
/// The wait of a pop without a `timeout`, in milliseconds.
pub const TIMEOUT_DEFAULT_MS: u64 = 30_000;
/// The longest wait of a pop, in milliseconds; a larger `timeout` is clamped to this.
pub const TIMEOUT_MAX_MS: u64 = 300_000;

/// What a pop asks for, in its query or in an exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PopQuery<'a> {
    /// The queue's name.
    pub queue: Cow<'a, str>,
    /// The partition's name; `None` is any partition.
    pub partition: Option<Cow<'a, str>>,
    /// The consumer group's name; `None` is the queue mode.
    pub group: Option<Cow<'a, str>>,
    /// The maximum number of messages to return: 1 to [`BATCH_MAX`].
    pub batch: u32,
    /// Whether to wait for a message.
    pub wait: bool,
    /// How long to wait, in milliseconds, at most [`TIMEOUT_MAX_MS`]. 0 does not wait.
    pub timeout_ms: u64,
    /// Whether delivery counts as the ack.
    pub auto_ack: bool,
}

impl<'a> PopQuery<'a> {
    /// Parses the query of a pop. Unknown parameters are ignored.
    ///
    /// # Errors
    /// [`BodyError`] with the parameter's name: a parameter that is given twice or cannot be decoded, a boolean other
    /// than `true` and `false`, an integer that is not only digits or overflows 64 bits, a `batch` of 0, an invalid
    /// name, or a missing `queue`.
    pub fn parse(query: Option<&'a str>) -> Result<Self, BodyError> {
        let (mut queue, mut partition, mut group) = (None, None, None);
        let (mut batch, mut wait, mut timeout_ms, mut auto_ack) = (None, None, None, None);
        for parameter in Query::new(query) {
            let (parameter, value) = parameter?;
            match &*parameter {
                "queue" => once(&mut queue, "queue", name(value, "queue")?)?,
                "partition" => once(&mut partition, "partition", name(value, "partition")?)?,
                "group" | "consumerGroup" => once(&mut group, "group", name(value, "group")?)?,
                "batch" => once(&mut batch, "batch", positive(&value, "batch")?)?,
                "wait" => once(&mut wait, "wait", boolean(&value, "wait")?)?,
                "timeout" => once(&mut timeout_ms, "timeout", integer(&value, "timeout")?)?,
                "autoAck" => once(&mut auto_ack, "autoAck", boolean(&value, "autoAck")?)?,
                _ => {}
            }
        }
        let missing = BodyError::Missing { field: "queue".into(), expected: "a query parameter with the queue's name" };
        Ok(Self {
            queue: queue.ok_or(missing)?,
            partition,
            group,
            batch: effective_batch(batch),
            wait: wait.unwrap_or(false),
            timeout_ms: effective_timeout_ms(timeout_ms),
            auto_ack: auto_ack.unwrap_or(false),
        })
    }

    /// The same with its own copies of the names.
    pub fn into_owned(self) -> PopQuery<'static> {
        let Self { queue, partition, group, batch, wait, timeout_ms, auto_ack } = self;
        let own = |name: Cow<'_, str>| -> Cow<'static, str> { Cow::Owned(name.into_owned()) };
        let (queue, partition, group) = (own(queue), partition.map(own), group.map(own));
        PopQuery { queue, partition, group, batch, wait, timeout_ms, auto_ack }
    }
}

/// The batch size of a pop: what the client asks for, at most [`BATCH_MAX`], or 1 by default.
pub(crate) fn effective_batch(requested: Option<u64>) -> u32 {
    requested.map_or(1, |batch| u32::try_from(batch).unwrap_or(BATCH_MAX).min(BATCH_MAX))
}

/// How long a pop or a request waits, in milliseconds: what the client asks for, at most [`TIMEOUT_MAX_MS`], or
/// [`TIMEOUT_DEFAULT_MS`].
pub(crate) fn effective_timeout_ms(requested_ms: Option<u64>) -> u64 {
    requested_ms.unwrap_or(TIMEOUT_DEFAULT_MS).min(TIMEOUT_MAX_MS)
}

/// Sets the value of a parameter that may be given only once.
pub(crate) fn once<T>(slot: &mut Option<T>, parameter: &'static str, value: T) -> Result<(), BodyError> {
    match slot.replace(value) {
        None => Ok(()),
        Some(_) => Err(BodyError::Repeated { parameter }),
    }
}

fn name<'a>(value: Cow<'a, str>, parameter: &'static str) -> Result<Cow<'a, str>, BodyError> {
    name::check(parameter, &value).map(|()| value)
}

pub(crate) fn boolean(value: &str, parameter: &'static str) -> Result<bool, BodyError> {
    match value {
        "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(BodyError::wrong(parameter, "true or false")),
    }
}

pub(crate) fn integer(value: &str, parameter: &'static str) -> Result<u64, BodyError> {
    let digits = !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit());
    digits
        .then(|| value.parse().ok())
        .flatten()
        .ok_or_else(|| BodyError::wrong(parameter, "a non-negative integer of at most 64 bits"))
}

pub(crate) fn positive(value: &str, parameter: &'static str) -> Result<u64, BodyError> {
    match integer(value, parameter) {
        Ok(value @ 1..) => Ok(value),
        _ => Err(BodyError::wrong(parameter, "an integer from 1 on, of at most 64 bits")),
    }
}

#[cfg(test)]
mod tests {
    use super::{Plus, PopQuery, Query, RawQuery, TargetError, decode, decode_segment};

    fn message(query: &str) -> String {
        PopQuery::parse(Some(query)).expect_err(query).to_string()
    }

    #[test]
    fn a_segment_is_percent_decoded_and_keeps_its_plus() {
        for (raw, expected) in
            [("", ""), ("plain", "plain"), ("a%20b%2fc", "a b/c"), ("%e2%82%AC", "€"), ("a+b", "a+b"), ("é", "é")]
        {
            assert_eq!(decode_segment(raw).as_deref(), Ok(expected), "{raw}");
        }
        for raw in ["%", "%4", "%zz", "%+1", "a%2", "%%41", "%41%", "%00%"] {
            assert_eq!(decode_segment(raw), Err(TargetError::Escape), "{raw}");
        }
        for raw in ["%ff", "%ed%a0%80", "%c3"] {
            assert_eq!(decode_segment(raw), Err(TargetError::Utf8), "{raw}");
        }
        assert_eq!(decode_segment("a%00"), Err(TargetError::Nul));
    }

    #[test]
    fn in_a_query_a_plus_is_a_space_unless_it_is_escaped() {
        for (raw, expected) in [("+", " "), ("+a++b+", " a  b "), ("a%2B+%2bb", "a+ +b"), ("%2520", "%20")] {
            assert_eq!(decode(raw, Plus::Space).as_deref(), Ok(expected), "{raw}");
        }
        assert_eq!(decode("%2+0", Plus::Space), Err(TargetError::Escape));
    }

    #[test]
    fn a_query_is_its_parameters_in_order() {
        let pairs: Vec<_> = Query::new(Some("&a=1&&b&c=x+y%26=z&a="))
            .map(|pair| pair.expect("decodes"))
            .map(|(name, value)| format!("{name}:{value}"))
            .collect();
        assert_eq!(pairs, ["a:1", "b:", "c:x y&=z", "a:"]);
        let raw: Vec<_> = RawQuery::new("&a=%31&&é&=c=d&").collect();
        assert_eq!(raw, [("a", "%31"), ("é", ""), ("", "c=d")]);
        assert_eq!(Query::new(None).count(), 0);
        assert_eq!(Query::new(Some("")).count(), 0);
    }

    #[test]
    fn one_parameter_is_found_among_others() {
        let query = Query::new(Some("a=1&gr%6fup=g+h&b=2"));
        assert_eq!(query.once("group"), Ok(Some("g h".into())));
        assert_eq!(query.once("limit"), Ok(None));
        assert_eq!(query.group(), Ok(Some("g h".into())));
        assert_eq!(Query::new(Some("consumerGroup=g")).group(), Ok(Some("g".into())));
        assert!(Query::new(Some("consumerGroup=g&group=g")).group().is_err());
        let twice = Query::new(Some("group=g&group=g")).once("group").expect_err("given twice");
        assert_eq!(twice.to_string(), "the query parameter `group` is given more than once");
        assert!(Query::new(Some("group=g&x=%")).once("group").is_err());
    }

    #[test]
    fn a_pop_has_defaults_for_everything_but_its_queue() {
        assert_eq!(
            PopQuery::parse(Some("queue=q&unknown=%41")),
            Ok(PopQuery {
                queue: "q".into(),
                partition: None,
                group: None,
                batch: 1,
                wait: false,
                timeout_ms: 30_000,
                auto_ack: false,
            })
        );
    }

    #[test]
    fn a_pop_reads_every_parameter() {
        let query = "autoAck=true&timeout=0&wait=true&batch=7&group=g+1&partition=room%2D7&%71ueue=q";
        assert_eq!(PopQuery::parse(Some(query)), PopQuery::parse(Some(&query.replace("group", "consumerGroup"))));
        assert_eq!(
            PopQuery::parse(Some(query)),
            Ok(PopQuery {
                queue: "q".into(),
                partition: Some("room-7".into()),
                group: Some("g 1".into()),
                batch: 7,
                wait: true,
                timeout_ms: 0,
                auto_ack: true,
            })
        );
    }

    #[test]
    fn large_numbers_are_clamped() {
        let pop = PopQuery::parse(Some("queue=q&batch=18446744073709551615&timeout=300001"));
        let pop = pop.expect("both are numbers");
        assert_eq!((pop.batch, pop.timeout_ms), (10_000, 300_000));
    }

    #[test]
    fn an_invalid_parameter_is_named() {
        for (query, expected) in [
            ("", "`queue` is missing: it must be a query parameter with the queue's name"),
            ("queue=", "`queue` is empty"),
            ("queue=a%01", "`queue` holds a control character"),
            ("queue=a%00", "the query parameter `queue` has a NUL character"),
            ("queue=q&partition=", "`partition` is empty"),
            ("queue=q&queue=q", "the query parameter `queue` is given more than once"),
            ("queue=q&group=a&consumerGroup=a", "the query parameter `group` is given more than once"),
            ("queue=q&wait=true&wait=true", "the query parameter `wait` is given more than once"),
            ("queue=q&wait=1", "`wait` must be true or false"),
            ("queue=q&wait", "`wait` must be true or false"),
            ("queue=q&autoAck=True", "`autoAck` must be true or false"),
            ("queue=q&timeout=-1", "`timeout` must be a non-negative integer of at most 64 bits"),
            ("queue=q&timeout=", "`timeout` must be a non-negative integer of at most 64 bits"),
            ("queue=q&timeout=+1", "`timeout` must be a non-negative integer of at most 64 bits"),
            ("queue=q&timeout=18446744073709551616", "`timeout` must be a non-negative integer of at most 64 bits"),
            ("queue=q&batch=0", "`batch` must be an integer from 1 on, of at most 64 bits"),
            ("queue=q&batch=x", "`batch` must be an integer from 1 on, of at most 64 bits"),
            ("queue=%ff", "the query parameter `queue` is not UTF-8"),
            ("queue=q&x=%g", "the query parameter `x` has a malformed percent escape"),
        ] {
            assert_eq!(message(query), expected, "{query}");
        }
    }
}
