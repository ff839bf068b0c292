//! The bodies of changes of consumer groups: a seek, the time from which a group starts in new partitions, and the
//! release of a lease.

use std::borrow::Cow;

use super::free_text;
use crate::body::fields::{self, Minimum, required};
use crate::body::{BodyError, Context};
use crate::{json, time};

/// What a timestamp must be.
const TIME: &str = "a time such as 2026-11-30T02:47:04.278123Z";

/// Where a seek moves a consumer group to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeekTo<'a> {
    /// Behind the newest message.
    End,
    /// To the first message with this timestamp or a later one.
    Time(Timestamp<'a>),
    /// To this offset. Only for a seek in one partition.
    Offset(u64),
}

/// A timestamp, which is returned as the client wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timestamp<'a> {
    /// Microseconds since 1970.
    pub us: i64,
    /// As it was sent.
    pub text: Cow<'a, str>,
}

/// Reads the body of a seek: `{"toEnd": true}` or `{"timestamp": …}`, or for one partition also `{"offset": …}`. For one
/// partition, an empty body means the end.
///
/// # Errors
/// [`BodyError`] if the body does not have exactly one destination.
pub fn parse_seek(body: &[u8], context: impl Context, in_one_partition: bool) -> Result<SeekTo<'_>, BodyError> {
    if in_one_partition && json::is_blank(body) {
        return Ok(SeekTo::End);
    }
    fields::body(body, context, |scanner, depth_max| {
        let (mut to_end, mut timestamp, mut offset) = (Ok(None), Ok(None), Ok(None));
        fields::members(scanner, depth_max, |scanner, key| {
            if key.is("toEnd") {
                to_end = fields::boolean(scanner, "toEnd", depth_max)?;
            } else if key.is("timestamp") {
                timestamp = free_text(scanner, "timestamp", depth_max)?;
            } else if key.is("offset") && in_one_partition {
                offset = fields::integer(scanner, "offset", depth_max, Minimum::Zero)?;
            } else {
                return Ok(false);
            }
            Ok(true)
        })?;
        Ok((|| match (to_end?.unwrap_or(false), timestamp?, offset?) {
            (true, None, None) => Ok(SeekTo::End),
            (false, Some(text), None) => Ok(SeekTo::Time(parse_timestamp("timestamp", text)?)),
            (false, None, Some(offset)) => Ok(SeekTo::Offset(offset)),
            _ => Err(BodyError::Wrong {
                field: "toEnd".into(),
                expected: if in_one_partition {
                    "true, or `timestamp` or `offset` must be given instead of it"
                } else {
                    "true, or `timestamp` must be given instead of it"
                },
            }),
        })())
    })
}

/// Reads the body of a change of the time from which a group starts: `{"subscriptionTimestamp": …}`.
///
/// # Errors
/// [`BodyError`] if there is no valid timestamp.
pub fn parse_subscription(body: &[u8], context: impl Context) -> Result<Timestamp<'_>, BodyError> {
    const FIELD: &str = "subscriptionTimestamp";
    fields::body(body, context, |scanner, depth_max| {
        let mut timestamp = Ok(None);
        fields::match_members!(scanner, depth_max, |field| {
            FIELD => timestamp = free_text(scanner, field, depth_max)?,
        })?;
        Ok(required(timestamp, FIELD, TIME).and_then(|text| parse_timestamp(FIELD, text)))
    })
}

/// Which message of a lease becomes a dead letter: the first unfinished one in a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LetterChoice {
    /// That partition. `None` means the lease's first one that has messages.
    pub partition: Option<String>,
    /// The offset at which the lease must still begin there.
    pub first_offset: Option<u64>,
}

/// Reads the body of a lease's release: `{"dlq"?: …, "partition"?: …, "firstOffset"?: …}`, or nothing. `None` without `dlq`.
///
/// # Errors
/// [`BodyError`] if a member has the wrong type, or comes without `dlq`.
pub fn parse_release(body: &[u8], context: impl Context) -> Result<Option<LetterChoice>, BodyError> {
    if json::is_blank(body) {
        return Ok(None);
    }
    fields::body(body, context, |scanner, depth_max| {
        let (mut dlq, mut partition, mut first_offset) = (Ok(None), Ok(None), Ok(None));
        fields::match_members!(scanner, depth_max, |field| {
            "dlq" => dlq = fields::boolean(scanner, field, depth_max)?,
            "partition" => partition = free_text(scanner, field, depth_max)?,
            "firstOffset" => first_offset = fields::integer(scanner, field, depth_max, Minimum::Zero)?,
        })?;
        Ok((|| {
            let choice = LetterChoice { partition: partition?.map(Cow::into_owned), first_offset: first_offset? };
            match dlq? {
                Some(true) => Ok(Some(choice)),
                _ if choice == LetterChoice::default() => Ok(None),
                _ => Err(BodyError::wrong("dlq", "true if there is a `partition` or a `firstOffset`")),
            }
        })())
    })
}

fn parse_timestamp<'a>(field: &'static str, text: Cow<'a, str>) -> Result<Timestamp<'a>, BodyError> {
    let us = time::parse_us(&text).ok_or(BodyError::wrong(field, TIME))?;
    Ok(Timestamp { us, text })
}

#[cfg(test)]
mod tests {
    use super::{SeekTo, Timestamp, parse_seek, parse_subscription};

    fn timestamp(us: i64, text: &str) -> Timestamp<'_> {
        Timestamp { us, text: text.into() }
    }

    #[test]
    fn a_seek_has_one_destination() {
        for (body, in_one_partition, expected) in [
            (r#"{"toEnd":true}"#, false, SeekTo::End),
            (r#"{"toEnd":true,"timestamp":null,"position":"x"}"#, true, SeekTo::End),
            (
                r#"{"toEnd":false,"timestamp":"1970-01-02"}"#,
                false,
                SeekTo::Time(timestamp(86_400_000_000, "1970-01-02")),
            ),
            (r#"{"offset":7}"#, true, SeekTo::Offset(7)),
            (" ", true, SeekTo::End),
        ] {
            assert_eq!(parse_seek(body.as_bytes(), 8, in_one_partition), Ok(expected), "{body}");
        }
    }

    #[test]
    fn a_seek_without_one_destination_is_refused() {
        for (body, in_one_partition) in [
            ("{}", true),
            ("", false),
            ("[]", true),
            (r#"{"position":"earliest"}"#, false),
            (r#"{"toEnd":false}"#, false),
            (r#"{"toEnd":"yes"}"#, false),
            (r#"{"toEnd":true,"timestamp":"1970-01-01"}"#, false),
            (r#"{"timestamp":"yesterday"}"#, false),
            (r#"{"timestamp":7}"#, false),
            (r#"{"offset":7}"#, false),
            (r#"{"offset":-7}"#, true),
            (r#"{"offset":7,"toEnd":true}"#, true),
        ] {
            assert!(parse_seek(body.as_bytes(), 8, in_one_partition).is_err(), "{body}");
        }
        assert_eq!(
            parse_seek(b"{}", 8, false).expect_err("no destination").to_string(),
            "`toEnd` must be true, or `timestamp` must be given instead of it"
        );
    }

    #[test]
    fn a_subscription_needs_a_timestamp() {
        let body = br#"{"subscriptionTimestamp":"1970-01-01T00:00:01Z"}"#;
        assert_eq!(parse_subscription(body, 8), Ok(timestamp(1_000_000, "1970-01-01T00:00:01Z")));
        for body in ["{}", "", r#"{"subscriptionTimestamp":"new"}"#, r#"{"subscriptionTimestamp":null}"#] {
            assert!(parse_subscription(body.as_bytes(), 8).is_err(), "{body}");
        }
    }
}
