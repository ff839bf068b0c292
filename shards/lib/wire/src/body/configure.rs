//! The body of `configure`: `{"queue": …, "options": {…}}`. Also the options alone, which a declaration stores.
//!
//! Unknown options are refused: with a misspelled bound, a queue would look configured and behave like the default.
//! Values are kept as they were sent. The engine decides what 0 means, and applies the node's own limits.

use queen_sla::Target;

use super::fields::{self, Member, Minimum, required};
use super::{BodyError, Context};
use crate::json::{JsonError, RawString, Scanner};

/// The known options, for the error about an unknown one.
const OPTIONS: &str = "maxBytes, maxLength, policy, ttlSeconds, leaseSeconds, retryLimit, windowBuffer, sla, sharded";

/// The known members of `windowBuffer`, for the same error.
const WINDOW_BUFFER_OPTIONS: &str = "ms, count";

/// The deepest nesting that any broker accepts (`QUEEN_JSON_DEPTH_MAX`). If an option is given twice, its first value may
/// be anything.
const OPTIONS_DEPTH: u32 = 1_024;

/// A declaration of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigureBody {
    /// The queue's name.
    pub queue: String,
    /// The value of `options` exactly as it was sent, to store and to echo; `{}` if there is none.
    pub options_text: String,
    /// The same options, parsed.
    pub options: Options,
    /// Whether they are those of `changes`, which go on top of the declaration before. It wins over `options`, which a
    /// client may add for older brokers.
    pub is_amendment: bool,
}

/// The options as they were sent. `None` means absent or null.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// `maxBytes`: the bound on payload bytes.
    pub max_bytes: Option<u64>,
    /// `maxLength`: the bound on messages.
    pub max_length: Option<u64>,
    /// `policy`: what happens to a push at a bound.
    pub policy: Option<Policy>,
    /// `ttlSeconds`: the age at which a message is dropped.
    pub ttl_seconds: Option<u64>,
    /// `leaseSeconds`: how long a delivered message waits for its ack.
    pub lease_seconds: Option<u64>,
    /// `retryLimit`: how many times a message is delivered before it is dropped.
    pub retry_limit: Option<u64>,
    /// `windowBuffer`: how long a waiting pop gathers messages.
    pub window_buffer: Option<WindowBuffer>,
    /// `sla`: the target for deliveries.
    pub sla: Option<Target>,
    /// Whether `sla` is there, even as null. An older broker could not read that either.
    pub names_sla: bool,
    /// `sharded`: whether each partition is placed on a shard by itself. Null is false.
    pub sharded: Option<bool>,
}

/// What happens to a push at a bound of its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// `reject`: it is refused.
    Reject,
    /// `dropOldest`: it is accepted, and the oldest messages are dropped.
    DropOldest,
}

/// The option `windowBuffer`. A member that is not given is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WindowBuffer {
    /// The longest wait after the first message, in milliseconds.
    pub ms: u64,
    /// The number of messages that ends the wait.
    pub count: u64,
}

/// Reads the body of `configure`.
///
/// # Errors
/// [`BodyError`]; the error for an unknown option lists the known ones. `depth_max` bounds the nesting of ignored
/// members.
pub fn parse_configure(body: &[u8], context: impl Context) -> Result<ConfigureBody, BodyError> {
    let (mut queue, mut options, mut options_text) = (Ok(None), Ok(None), None);
    let (mut changes, mut changes_text) = (Ok(None), None);
    fields::body(body, context, |scanner, depth_max| {
        fields::match_members!(scanner, depth_max, |field| {
            "queue" => queue = fields::name(scanner, field, depth_max)?,
            "options" => {
                let start = scanner.offset();
                options = read_options(scanner, depth_max)?;
                options_text = Some(start..scanner.offset());
            },
            "changes" => {
                let start = scanner.offset();
                changes = read_options(scanner, depth_max)?;
                changes_text = Some(start..scanner.offset());
            },
        })
        .map(Ok)
    })?;
    let queue = required(queue, "queue", "a string")?.into_owned();
    let is_amendment = !matches!(changes, Ok(None));
    if is_amendment {
        (options, options_text) = (changes, changes_text);
    }
    let (options, options_text) = match (options?, options_text) {
        (Some(options), Some(span)) => (options, String::from_utf8_lossy(&body[span]).into_owned()),
        _ => (Options::default(), "{}".to_owned()),
    };
    Ok(ConfigureBody { queue, options_text, options, is_amendment })
}

/// Reads the options of a stored declaration, which are [`ConfigureBody::options_text`].
///
/// # Errors
/// As [`parse_configure`], for options that it would refuse.
pub fn parse_options(text: &str) -> Result<Options, BodyError> {
    let mut scanner = Scanner::new(text.as_bytes())?;
    let options = read_options(&mut scanner, OPTIONS_DEPTH)?;
    scanner.end()?;
    Ok(options?.unwrap_or_default())
}

fn read_options(scanner: &mut Scanner<'_>, depth_max: u32) -> Result<Member<Options>, JsonError> {
    if scanner.peek() != Some(b'{') {
        return fields::null_or(scanner, depth_max, || BodyError::wrong("options", "an object"));
    }
    // One variable per option: if an option is given twice, the last one counts.
    let (mut max_bytes, mut max_length, mut policy) = (Ok(None), Ok(None), Ok(None));
    let (mut ttl_seconds, mut lease_seconds) = (Ok(None), Ok(None));
    let (mut retry_limit, mut window_buffer, mut sla) = (Ok(None), Ok(None), Ok(None));
    let (mut names_sla, mut sharded, mut unknown) = (false, Ok(None), Ok(()));
    scanner.members(|scanner, key| {
        let mut read = |field| fields::integer(scanner, field, depth_max, Minimum::Zero);
        if key.is("maxBytes") {
            max_bytes = read("options.maxBytes")?;
        } else if key.is("maxLength") {
            max_length = read("options.maxLength")?;
        } else if key.is("ttlSeconds") {
            ttl_seconds = read("options.ttlSeconds")?;
        } else if key.is("leaseSeconds") {
            lease_seconds = read("options.leaseSeconds")?;
        } else if key.is("retryLimit") {
            retry_limit = read("options.retryLimit")?;
        } else if key.is("policy") {
            policy = read_policy(scanner, depth_max)?;
        } else if key.is("sla") {
            (sla, names_sla) = (fields::sla(scanner, "options.sla", Target::parse, depth_max)?, true);
        } else if key.is("sharded") {
            sharded = fields::boolean(scanner, "options.sharded", depth_max)?.map(|value| value.or(Some(false)));
        } else if key.is("windowBuffer") {
            window_buffer = read_window_buffer(scanner, depth_max)?;
        } else {
            unknown = Err(unknown_option(key, OPTIONS));
            scanner.value(depth_max)?;
        }
        Ok(())
    })?;
    Ok((|| {
        unknown?;
        Ok(Some(Options {
            max_bytes: max_bytes?,
            max_length: max_length?,
            policy: policy?,
            ttl_seconds: ttl_seconds?,
            lease_seconds: lease_seconds?,
            retry_limit: retry_limit?,
            window_buffer: window_buffer?,
            sla: sla?,
            names_sla,
            sharded: sharded?,
        }))
    })())
}

fn read_window_buffer(scanner: &mut Scanner<'_>, depth_max: u32) -> Result<Member<WindowBuffer>, JsonError> {
    if scanner.peek() != Some(b'{') {
        return fields::null_or(scanner, depth_max, || BodyError::wrong("options.windowBuffer", "an object"));
    }
    let (mut ms, mut count, mut unknown) = (Ok(None), Ok(None), Ok(()));
    scanner.members(|scanner, key| {
        if key.is("ms") {
            ms = fields::integer(scanner, "options.windowBuffer.ms", depth_max, Minimum::Zero)?;
        } else if key.is("count") {
            count = fields::integer(scanner, "options.windowBuffer.count", depth_max, Minimum::Zero)?;
        } else {
            unknown = Err(unknown_option(key, WINDOW_BUFFER_OPTIONS));
            scanner.value(depth_max)?;
        }
        Ok(())
    })?;
    Ok((|| {
        unknown?;
        Ok(Some(WindowBuffer { ms: ms?.unwrap_or(0), count: count?.unwrap_or(0) }))
    })())
}

fn read_policy(scanner: &mut Scanner<'_>, depth_max: u32) -> Result<Member<Policy>, JsonError> {
    let word = fields::string(scanner, || "options.policy".into(), depth_max)?;
    Ok(match word {
        Ok(None) => Ok(None),
        Ok(Some(word)) if word.is("reject") => Ok(Some(Policy::Reject)),
        Ok(Some(word)) if word.is("dropOldest") => Ok(Some(Policy::DropOldest)),
        _ => Err(BodyError::wrong("options.policy", "\"reject\" or \"dropOldest\"")),
    })
}

fn unknown_option(key: RawString<'_>, known: &'static str) -> BodyError {
    BodyError::UnknownOption { name: crate::name::excerpt(key.as_sent()), known }
}

#[cfg(test)]
mod tests {
    use super::{ConfigureBody, Options, Policy, WindowBuffer, parse_configure, parse_options};

    fn message(options: &str) -> String {
        let body = format!(r#"{{"queue":"q","options":{options}}}"#);
        parse_configure(body.as_bytes(), 8).expect_err(options).to_string()
    }

    #[test]
    fn every_option_is_read_and_the_text_kept_as_sent() {
        let text = r#"{ "maxBytes":1, "maxLength" : 2,"policy":"dropOldest","ttlSeconds":3,"sla":"99% within 1s",
            "sharded":true,"leaseSeconds":4,"retryLimit":18446744073709551615,"windowBuffer":{"count":6,"ms":5} }"#;
        let options = Options {
            max_bytes: Some(1),
            max_length: Some(2),
            policy: Some(Policy::DropOldest),
            ttl_seconds: Some(3),
            lease_seconds: Some(4),
            retry_limit: Some(u64::MAX),
            window_buffer: Some(WindowBuffer { ms: 5, count: 6 }),
            sla: queen_sla::Target::parse("99% within 1s"),
            names_sla: true,
            sharded: Some(true),
        };
        let body = format!(r#"{{"options" : {text} ,"queue":"q"}}"#);
        assert_eq!(
            parse_configure(body.as_bytes(), 8),
            Ok(ConfigureBody { queue: "q".into(), options_text: text.into(), options, is_amendment: false })
        );
        assert_eq!(parse_options(text), Ok(options));
    }

    #[test]
    fn no_options_and_null_are_the_empty_declaration() {
        for body in [r#"{"queue":"q"}"#, r#"{"queue":"q","options":null}"#] {
            let declared = parse_configure(body.as_bytes(), 8).expect(body);
            assert_eq!(declared.options_text, "{}");
            assert_eq!(declared.options, Options::default());
        }
        let nulls = r#"{"maxBytes":null,"policy":null,"windowBuffer":null}"#;
        assert_eq!(parse_options(nulls), Ok(Options::default()));
    }

    #[test]
    fn the_last_duplicate_of_an_option_counts() {
        let options = parse_options(r#"{"maxLength":[[[1]]],"maxLength":7,"policy":"reject"}"#);
        let expected = Options { max_length: Some(7), policy: Some(Policy::Reject), ..Options::default() };
        assert_eq!(options, Ok(expected));
    }

    #[test]
    fn the_error_for_an_unknown_option_lists_the_known_ones() {
        assert_eq!(
            message(r#"{"maxlength":1}"#),
            "unknown option `maxlength`: the options are maxBytes, maxLength, policy, ttlSeconds, \
             leaseSeconds, retryLimit, windowBuffer, sla, sharded"
        );
        assert_eq!(
            message(r#"{"windowBuffer":{"ms":1,"size":2}}"#),
            "unknown option `size`: the options are ms, count"
        );
    }

    #[test]
    fn numbers_are_non_negative_integers() {
        for value in ["1.5", "1.0", "-1", "-0", "\"3\"", "1e2", "true", "[]", "{}"] {
            assert_eq!(
                message(&format!(r#"{{"ttlSeconds":{value}}}"#)),
                "`options.ttlSeconds` must be a non-negative integer of at most 64 bits",
                "{value}"
            );
        }
        assert_eq!(
            message(r#"{"maxBytes":18446744073709551616}"#),
            "`options.maxBytes` must be a non-negative integer of at most 64 bits"
        );
        assert_eq!(
            message(r#"{"windowBuffer":{"ms":1.5}}"#),
            "`options.windowBuffer.ms` must be a non-negative integer of at most 64 bits"
        );
    }

    #[test]
    fn errors_say_what_a_value_must_be() {
        assert_eq!(message("[]"), "`options` must be an object");
        assert_eq!(message(r#"{"windowBuffer":5}"#), "`options.windowBuffer` must be an object");
        for value in ["\"drop\"", "1"] {
            assert_eq!(
                message(&format!(r#"{{"policy":{value}}}"#)),
                "`options.policy` must be \"reject\" or \"dropOldest\""
            );
        }
    }
}
