//! The bodies of acks: one ack, or `{"acknowledgments": [ack, …], "consumerGroup"?: …}`.
//!
//! Only a body of another form is refused here. The log checks each ack, and refuses those with missing or invalid
//! members.

use std::borrow::Cow;

use super::{ITEMS_MAX, free_text, text};
use crate::body::fields::{self, Member};
use crate::body::{BodyError, Context};
use crate::json::{JsonError, RawString, Scanner};
use crate::name;

/// The acks of one call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acks<'a> {
    /// The consumer group's name; `None` is queue mode.
    pub group: Option<Cow<'a, str>>,
    /// The acks, in order.
    pub acks: Vec<Ack<'a>>,
}

/// One ack, as it was sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ack<'a> {
    /// The message's transaction id.
    pub transaction_id: Option<Cow<'a, str>>,
    /// The partition's id.
    pub partition_id: Option<Cow<'a, str>>,
    /// The status.
    pub status: Option<Cow<'a, str>>,
    /// The lease's id.
    pub lease_id: Option<Cow<'a, str>>,
    /// Why it failed.
    pub error: Option<Cow<'a, str>>,
    /// The delay before it is delivered again.
    pub retry_after_ms: Option<u32>,
}

/// Reads the body of a single ack.
///
/// # Errors
/// [`BodyError`] if the body is not an object, or a member is of the wrong type. `depth_max` bounds the nesting of ignored
/// members.
pub fn parse_ack(body: &[u8], context: impl Context) -> Result<Acks<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut group, mut consumer_group, mut members) = (Ok(None), Ok(None), Members::default());
        fields::match_members!(scanner, depth_max, |field, key| {
            "consumerGroup" => consumer_group = read_group(scanner, field, depth_max)?,
            "group" => group = read_group(scanner, field, depth_max)?,
            else => members.read(scanner, key, depth_max)?,
        })?;
        Ok((|| Ok(Acks { group: fields::group(group, consumer_group)?, acks: vec![members.ack()?] }))())
    })
}

/// Reads the body of a batch of acks. Without a list, the batch is empty.
///
/// # Errors
/// As [`parse_ack`], and for more than [`ITEMS_MAX`] acks.
pub fn parse_ack_batch(body: &[u8], context: impl Context) -> Result<Acks<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut group, mut consumer_group, mut listed, mut acks) = (Ok(None), Ok(None), Ok(None), Vec::new());
        fields::match_members!(scanner, depth_max, |field| {
            "consumerGroup" => consumer_group = read_group(scanner, field, depth_max)?,
            "group" => group = read_group(scanner, field, depth_max)?,
            "acknowledgments" => {
                acks.clear();
                listed = fields::list_of(scanner, field, depth_max, ITEMS_MAX, |scanner, index| {
                    let mut members = Members::default();
                    fields::members(scanner, depth_max, |scanner, key| members.read(scanner, key, depth_max))?;
                    let ack = members.ack().map_err(|fault| fault.of_part(format!("{field}[{index}]").into()));
                    Ok(ack.map(|ack| queen_coop::push(&mut acks, ack)))
                })?;
            },
        })?;
        Ok((|| {
            listed?;
            Ok(Acks { group: fields::group(group, consumer_group)?, acks })
        })())
    })
}

/// Reads a member that is a consumer group's name.
pub(super) fn read_group<'a>(
    scanner: &mut Scanner<'a>,
    field: &'static str,
    depth_max: u32,
) -> Result<Member<Cow<'a, str>>, JsonError> {
    text(scanner, field, depth_max, name::check_partition)
}

fn read_delay_ms(scanner: &mut Scanner<'_>, depth_max: u32) -> Result<Member<u32>, JsonError> {
    let read = fields::integer(scanner, "retryAfterMs", depth_max, fields::Minimum::Zero)?;
    Ok(match read.map(|read| read.map(i32::try_from).transpose()) {
        Ok(Ok(delay_ms)) => Ok(delay_ms.map(i32::cast_unsigned)),
        _ => Err(BodyError::wrong("retryAfterMs", "a whole number from 0 to 2147483647")),
    })
}

/// The members of an ack that were read so far.
pub(super) struct Members<'a> {
    pub(super) transaction_id: Member<Cow<'a, str>>,
    partition_id: Member<Cow<'a, str>>,
    status: Member<Cow<'a, str>>,
    lease_id: Member<Cow<'a, str>>,
    error: Member<Cow<'a, str>>,
    retry_after_ms: Member<u32>,
}

impl Default for Members<'_> {
    fn default() -> Self {
        Self {
            transaction_id: Ok(None),
            partition_id: Ok(None),
            status: Ok(None),
            lease_id: Ok(None),
            error: Ok(None),
            retry_after_ms: Ok(None),
        }
    }
}

impl<'a> Members<'a> {
    /// Reads a member if an ack has it; false if not.
    pub(super) fn read(
        &mut self,
        scanner: &mut Scanner<'a>,
        key: RawString<'a>,
        depth_max: u32,
    ) -> Result<bool, JsonError> {
        if key.is("transactionId") {
            self.transaction_id = free_text(scanner, "transactionId", depth_max)?;
        } else if key.is("partitionId") {
            self.partition_id = free_text(scanner, "partitionId", depth_max)?;
        } else if key.is("status") {
            self.status = free_text(scanner, "status", depth_max)?;
        } else if key.is("leaseId") {
            self.lease_id = free_text(scanner, "leaseId", depth_max)?;
        } else if key.is("error") {
            self.error = free_text(scanner, "error", depth_max)?;
        } else if key.is("retryAfterMs") {
            self.retry_after_ms = read_delay_ms(scanner, depth_max)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    pub(super) fn ack(self) -> Result<Ack<'a>, BodyError> {
        Ok(Ack {
            transaction_id: self.transaction_id?,
            partition_id: self.partition_id?,
            status: self.status?,
            lease_id: self.lease_id?,
            error: self.error?,
            retry_after_ms: self.retry_after_ms?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Ack, Acks, parse_ack, parse_ack_batch};

    fn ack(transaction_id: &str) -> Ack<'_> {
        Ack { transaction_id: Some(transaction_id.into()), ..Ack::default() }
    }

    #[test]
    fn an_ack_has_all_its_members() {
        let body = r#"{"error":"x\ud800","leaseId":"l","consumerGroup":"","status":"COMPLETED","partitionId":"p",
            "transactionId":"t","more":[1],"retryAfterMs":5}"#;
        let expected = Ack {
            transaction_id: Some("t".into()),
            partition_id: Some("p".into()),
            status: Some("COMPLETED".into()),
            lease_id: Some("l".into()),
            error: Some("x\u{fffd}".into()),
            retry_after_ms: Some(5),
        };
        let expected = Ok(Acks { group: Some("".into()), acks: vec![expected] });
        assert_eq!(parse_ack(body.as_bytes(), 8), expected);
        assert_eq!(parse_ack(body.replace("consumerGroup", "group").as_bytes(), 8), expected);
    }

    #[test]
    fn absent_and_null_members_are_none() {
        let none = Ok(Acks { group: None, acks: vec![Ack::default()] });
        assert_eq!(parse_ack(b"{}", 8), none);
        assert_eq!(parse_ack(br#"{"transactionId":null,"leaseId":null,"consumerGroup":null}"#, 8), none);
    }

    #[test]
    fn a_batch_has_one_group_for_all() {
        let body = br#"{"acknowledgments":[{"transactionId":"a","consumerGroup":7},{"transactionId":"b"}],
            "consumerGroup":"g"}"#;
        assert_eq!(parse_ack_batch(body, 8), Ok(Acks { group: Some("g".into()), acks: vec![ack("a"), ack("b")] }));
    }

    #[test]
    fn a_group_with_both_of_its_names_is_refused() {
        let expected = "`group` and `consumerGroup` mean the same: only one of them may be given";
        let both = br#"{"group":"a","acknowledgments":[],"consumerGroup":"a"}"#;
        assert_eq!(parse_ack(both, 8).expect_err("both").to_string(), expected);
        assert_eq!(parse_ack_batch(both, 8).expect_err("both").to_string(), expected);
        let one = br#"{"group":"a","consumerGroup":null}"#;
        assert_eq!(parse_ack(one, 8).map(|acks| acks.group), Ok(Some("a".into())));
        assert_eq!(parse_ack_batch(one, 8).map(|acks| acks.group), Ok(Some("a".into())));
    }

    #[test]
    fn a_batch_without_a_list_is_empty() {
        for body in ["{}", r#"{"acks":[{}]}"#, r#"{"acknowledgments":null}"#, r#"{"acknowledgments":[]}"#] {
            assert_eq!(parse_ack_batch(body.as_bytes(), 8), Ok(Acks::default()), "{body}");
        }
    }

    #[test]
    fn a_body_of_another_form_is_refused() {
        for (body, expected) in [
            ("[]", "the body must be a JSON object"),
            (r#"{"transactionId":1}"#, "`transactionId` must be a string"),
            (r#"{"status":true}"#, "`status` must be a string"),
            (r#"{"consumerGroup":[]}"#, "`consumerGroup` must be a string"),
            (r#"{"consumerGroup":"\u0000"}"#, "`consumerGroup` holds a control character"),
        ] {
            assert_eq!(parse_ack(body.as_bytes(), 8).expect_err(body).to_string(), expected);
        }
        for (body, expected) in [
            (r#"{"acknowledgments":{}}"#, "`acknowledgments` must be an array"),
            (r#"{"acknowledgments":[5]}"#, "`acknowledgments[0]` must be an object"),
            (r#"{"acknowledgments":[{},{"leaseId":5}]}"#, "in `acknowledgments[1]`: `leaseId` must be a string"),
        ] {
            assert_eq!(parse_ack_batch(body.as_bytes(), 8).expect_err(body).to_string(), expected);
        }
    }

    #[test]
    fn a_batch_takes_20_000_acks_and_not_one_more() {
        let body = |count| format!(r#"{{"acknowledgments":[{}]}}"#, vec!["{}"; count].join(","));
        assert_eq!(parse_ack_batch(body(20_000).as_bytes(), 8).map(|acks| acks.acks.len()), Ok(20_000));
        assert_eq!(
            parse_ack_batch(body(20_001).as_bytes(), 8).expect_err("too many").to_string(),
            "`acknowledgments` has more than 20000 elements"
        );
    }
}
