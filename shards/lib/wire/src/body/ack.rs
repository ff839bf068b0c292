//! The body of an ack: `{"queue": …, "group"?: …, "acks": [{"id": …, "status"?: …}, …]}`.

use std::borrow::Cow;

use super::fields::{self, required};
use super::{BodyError, Context};
use crate::json::{JsonError, RawString, Scanner};

/// An ack call. It owns its strings, because it may be passed on to the shard that owns the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AckBody {
    /// The queue's name.
    pub queue: String,
    /// The consumer group's name; `None` is the queue mode.
    pub group: Option<String>,
    /// The acks, in order.
    pub acks: Vec<Ack>,
}

/// One ack of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The id as it was sent. It is not checked here.
    pub id: String,
    /// The status as it was sent.
    pub status: Option<String>,
}

/// Reads the body of an ack. Its `error` is allowed, and not kept.
///
/// # Errors
/// [`BodyError`]. `depth_max` bounds the nesting of ignored members.
pub fn parse_ack(body: &[u8], context: impl Context) -> Result<AckBody, BodyError> {
    fields::body(body, context, |scanner, depth_max| read_ack(scanner, depth_max))
}

/// Reads the object of an ack call.
pub(super) fn read_ack(scanner: &mut Scanner<'_>, depth_max: u32) -> Result<Result<AckBody, BodyError>, JsonError> {
    let (mut queue, mut group, mut consumer_group, mut listed) = (Ok(None), Ok(None), Ok(None), Ok(None));
    let mut acks = Vec::new();
    fields::match_members!(scanner, depth_max, |field| {
        "queue" => queue = fields::name(scanner, field, depth_max)?,
        "group" => group = fields::name(scanner, field, depth_max)?,
        "consumerGroup" => consumer_group = fields::name(scanner, field, depth_max)?,
        "acks" => {
            acks.clear();
            listed = fields::list(scanner, field, depth_max, |scanner, index| {
                Ok(ack(scanner, index, depth_max)?.map(|ack| queen_coop::push(&mut acks, ack)))
            })?;
        },
    })?;
    Ok((|| {
        let queue = required(queue, "queue", "a string")?.into_owned();
        let group = fields::group(group, consumer_group)?.map(Cow::into_owned);
        required(listed, "acks", "an array of objects")?;
        Ok(AckBody { queue, group, acks })
    })())
}

fn ack(scanner: &mut Scanner<'_>, index: usize, depth_max: u32) -> Result<Result<Ack, BodyError>, JsonError> {
    let path = |member: &str| Cow::Owned(format!("acks[{index}].{member}"));
    queen_coop::spend_bytes(queen_coop::UNIT_BYTES / 4);
    let (mut id, mut status) = (Ok(None), Ok(None));
    fields::match_members!(scanner, depth_max, |field| {
        "id" => id = fields::string(scanner, || path(field), depth_max)?,
        "status" => status = fields::string(scanner, || path(field), depth_max)?,
        "error" => scanner.value(depth_max)?,
    })?;
    let text = |member, raw: RawString<'_>| {
        let lone = |_| BodyError::Wrong { field: path(member), expected: "text in UTF-8" };
        raw.decode().map(Cow::into_owned).map_err(lone)
    };
    Ok((|| {
        let id = id?.ok_or_else(|| BodyError::Missing { field: path("id"), expected: "a string" })?;
        let id = text("id", id)?;
        let status = status?.map(|status| text("status", status)).transpose()?;
        Ok(Ack { id, status })
    })())
}

#[cfg(test)]
mod tests {
    use super::{Ack, AckBody, BodyError, parse_ack};

    fn ack(id: &str, status: Option<&str>) -> Ack {
        Ack { id: id.into(), status: status.map(Into::into) }
    }

    #[test]
    fn acks_are_read_in_order_with_their_status() {
        let body = r#"{"group":"g","acks":[{"id":"e:1:p:0"},{"status":"failed","error":"\ud800","id":"x"},
            {"id":"\u0079","status":null}],"queue":"q"}"#;
        assert_eq!(
            parse_ack(body.as_bytes(), 8),
            Ok(AckBody {
                queue: "q".into(),
                group: Some("g".into()),
                acks: vec![ack("e:1:p:0", None), ack("x", Some("failed")), ack("y", None)],
            })
        );
        assert_eq!(parse_ack(body.replace("group", "consumerGroup").as_bytes(), 8), parse_ack(body.as_bytes(), 8));
    }

    #[test]
    fn no_group_or_a_null_one_is_the_queue_mode() {
        for body in [r#"{"queue":"q","acks":[]}"#, r#"{"queue":"q","group":null,"acks":[]}"#] {
            assert_eq!(parse_ack(body.as_bytes(), 8).map(|ack| ack.group), Ok(None));
        }
    }

    #[test]
    fn a_group_with_both_of_its_names_is_refused() {
        let both = br#"{"queue":"q","consumerGroup":"a","group":"b","acks":[]}"#;
        assert_eq!(parse_ack(both, 8), Err(BodyError::TwoGroups));
    }

    #[test]
    fn the_last_list_of_acks_counts() {
        let body = r#"{"queue":"q","acks":[{"id":"a"},{}],"acks":[{"id":"b"}]}"#;
        assert_eq!(parse_ack(body.as_bytes(), 8).map(|body| body.acks), Ok(vec![ack("b", None)]));
    }

    #[test]
    fn missing_and_invalid_fields_are_named() {
        for (acks, expected) in [
            ("{}", "`acks` must be an array"),
            ("null", "`acks` is missing: it must be an array of objects"),
            (r#"["e:1:p:0"]"#, "`acks[0]` must be an object"),
            (r#"[{"id":"a"},{"status":"ok"}]"#, "`acks[1].id` is missing: it must be a string"),
            (r#"[{"id":1}]"#, "`acks[0].id` must be a string"),
            (r#"[{"id":"a","status":true}]"#, "`acks[0].status` must be a string"),
            (r#"[{"id":"\ud800"}]"#, "`acks[0].id` must be text in UTF-8"),
        ] {
            let body = format!(r#"{{"queue":"q","acks":{acks}}}"#);
            assert_eq!(parse_ack(body.as_bytes(), 8).expect_err(acks).to_string(), expected);
        }
    }

    #[test]
    fn an_ack_takes_10_000_ids_and_not_one_more() {
        let body = |count| {
            let acks = vec![r#"{"id":"a"}"#; count].join(",");
            format!(r#"{{"queue":"q","acks":[{acks}]}}"#)
        };
        assert_eq!(parse_ack(body(10_000).as_bytes(), 8).map(|body| body.acks.len()), Ok(10_000));
        assert_eq!(
            parse_ack(body(10_001).as_bytes(), 8).expect_err("too many").to_string(),
            "`acks` has more than 10000 elements"
        );
    }
}
