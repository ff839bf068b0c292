//! The request bodies of the ephemeral routes, and those of the operators' switches and grants. Each is parsed in one
//! pass.
//!
//! The same rules hold for all of them. Members may come in any order. If a member is given twice, the last one counts.
//! Unknown members are ignored, except among the options of `configure` and in a grant, where they are errors. An
//! optional member may be `null`. A byte order mark is skipped.
//! Invalid JSON is [`BodyError::Json`] wherever in the body the error is, even if a
//! member before it is invalid too.
//!
//! simd-json is not used here. It refuses a lone surrogate or `1e999` even in a member that is ignored, and it
//! unescapes in place, which destroys the spans of payloads.

mod ack;
mod configure;
mod control;
mod error;
mod exchange;
mod features;
pub(crate) mod fields;
mod push;
mod request;
mod requests;

use std::borrow::Cow;

pub use ack::{Ack, AckBody, parse_ack};
pub use configure::{ConfigureBody, Options, Policy, WindowBuffer, parse_configure, parse_options};
pub use control::{DurableLimits, Grant, parse_durable_limits, parse_grant, parse_switch};
pub use error::BodyError;
pub use exchange::{ExchangeBody, ExchangePush, parse_exchange};
pub use features::{FeatureChange, parse_features};
pub use push::{PushBody, Span, missing_payload, parse_push};
pub use request::{RequestBody, parse_request};
pub use requests::{RequestsBody, parse_requests};

use fields::required;

/// The maximum number of messages in a push, and of acks in an ack call.
pub const ITEMS_MAX: usize = 10_000;

/// What the parser of a body learns from its caller, and what it tells the caller. A number is a context too: it limits
/// the nesting, and is told nothing.
pub trait Context {
    /// The deepest nesting of a payload, and of a member that is ignored.
    fn depth_max(&self) -> u32;

    /// Unknown members were ignored. These are their names as they were sent, each once, in the order of the body.
    fn members_ignored(&self, _names: &[&str]) {}
}

impl Context for u32 {
    fn depth_max(&self) -> u32 {
        *self
    }
}

/// Reads `{"queue": …}`, the body of `reset`, and returns the queue's name.
///
/// # Errors
/// [`BodyError`], as for the other bodies. `depth_max` bounds the nesting of ignored members.
pub fn parse_reset(body: &[u8], context: impl Context) -> Result<String, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let mut queue = Ok(None);
        fields::match_members!(scanner, depth_max, |field| {
            "queue" => queue = fields::name(scanner, field, depth_max)?,
        })?;
        Ok(required(queue, "queue", "a string").map(Cow::into_owned))
    })
}

#[cfg(test)]
mod tests {
    use super::{BodyError, parse_reset};
    use crate::name::NameError;

    #[test]
    fn a_reset_names_its_queue() {
        assert_eq!(parse_reset(br#" {"queue" : "a\u0062c" , "x":[1]} "#, 8), Ok("abc".into()));
        assert_eq!(parse_reset(br#"{"queue":1,"\u0071ueue":"q"}"#, 8), Ok("q".into()));
    }

    #[test]
    fn a_reset_without_a_valid_name_is_refused() {
        for (body, message) in [
            ("{}", "`queue` is missing: it must be a string"),
            (r#"{"queue":null}"#, "`queue` is missing: it must be a string"),
            (r#"{"queue":7}"#, "`queue` must be a string"),
            (r#"{"queue":""}"#, "`queue` is empty"),
            ("[]", "the body must be a JSON object"),
            ("", "the body is not valid JSON: unexpected end at byte 0"),
            (r#"{"queue":7"#, "the body is not valid JSON: unexpected end at byte 10"),
            ("{}x", "the body is not valid JSON: unexpected text after the value at byte 2"),
        ] {
            let error = parse_reset(body.as_bytes(), 8).expect_err(body);
            assert_eq!(error.to_string(), message, "{body}");
        }
    }

    #[test]
    fn half_of_a_surrogate_pair_is_no_name() {
        assert_eq!(
            parse_reset(br#"{"queue":"\ud800"}"#, 8),
            Err(BodyError::Name { field: "queue", fault: NameError::LoneSurrogate })
        );
    }
}
