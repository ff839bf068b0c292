//! The body that moves the starts of logs: `{"ifQueueId"?, "partitions": [{"partition" | "partitionId", "offset"}, …]}`.

use std::borrow::Cow;

use super::{fetch::partition_name, free_text, number_or_word};
use crate::body::fields::{self, required};
use crate::body::{BodyError, Context};
use crate::json::{JsonError, Scanner};

/// The maximum number of partitions in one call.
pub const LOG_STARTS_MAX: usize = 1024;

const OFFSET: &str = r#"a non-negative integer, or "end""#;

/// The new starts of some partitions of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogStarts<'a> {
    /// The text of the id that the queue must have.
    pub queue_id: Option<Cow<'a, str>>,
    /// 1 to [`LOG_STARTS_MAX`] partitions.
    pub starts: Vec<LogStart<'a>>,
}

/// The new start of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogStart<'a> {
    /// The partition.
    pub partition: PartitionRef<'a>,
    /// The oldest offset to keep. `None` is the end of the log.
    pub offset: Option<u64>,
}

/// How a body names a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartitionRef<'a> {
    /// By its name.
    Name(Cow<'a, str>),
    /// By the text of its id.
    Id(Cow<'a, str>),
}

/// Reads the body. A partition has no default here, because messages are deleted.
///
/// # Errors
/// [`BodyError`], naming the element. `depth_max` bounds the nesting of ignored members.
pub fn parse_log_starts(body: &[u8], context: impl Context) -> Result<LogStarts<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut listed, mut starts, mut queue_id) = (Ok(None), Vec::new(), Ok(None));
        fields::match_members!(scanner, depth_max, |field| {
            "partitions" => listed = fields::collect(scanner, field, depth_max, LOG_STARTS_MAX, &mut starts, start)?,
            "ifQueueId" => queue_id = free_text(scanner, field, depth_max)?,
        })?;
        Ok((|| {
            let expected = "an array of 1 to 1024 objects";
            if required(listed, "partitions", expected)? == 0 {
                return Err(BodyError::wrong("partitions", expected));
            }
            Ok(LogStarts { queue_id: queue_id?, starts })
        })())
    })
}

fn start<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Result<LogStart<'a>, BodyError>, JsonError> {
    let (mut name, mut id, mut offset) = (Ok(None), Ok(None), Ok(None));
    fields::match_members!(scanner, depth_max, |field| {
        "partition" => name = partition_name(scanner, depth_max)?,
        "partitionId" => id = free_text(scanner, field, depth_max)?,
        "offset" => offset = number_or_word(scanner, field, depth_max, "end", OFFSET)?,
    })?;
    Ok((|| {
        let partition = match (name?, id?) {
            (Some(name), None) => PartitionRef::Name(name),
            (None, Some(id)) => PartitionRef::Id(id),
            _ => return Err(BodyError::wrong("partition", "given, or else `partitionId`")),
        };
        Ok(LogStart { partition, offset: required(offset, "offset", OFFSET)? })
    })())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_names_its_partition_in_one_way_and_has_an_offset() {
        let body = br#"{"partitions":[{"partition":5,"offset":7},{"partitionId":"id","offset":"end"}]}"#;
        let expected = [
            LogStart { partition: PartitionRef::Name("5".into()), offset: Some(7) },
            LogStart { partition: PartitionRef::Id("id".into()), offset: None },
        ];
        assert_eq!(parse_log_starts(body, 8).expect("starts").starts, expected);
        for (start, field) in [
            ("", "`partitions`"),
            (r#"{"offset":0}"#, "`partition`"),
            (r#"{"partition":"p","partitionId":"id","offset":0}"#, "`partition`"),
            (r#"{"partition":"p"}"#, "`offset`"),
            (r#"{"partition":"p","offset":-1}"#, "`offset`"),
            (r#"{"partition":"p","offset":"latest"}"#, "`offset`"),
        ] {
            let body = format!(r#"{{"partitions":[{start}]}}"#);
            let message = parse_log_starts(body.as_bytes(), 8).expect_err(&body).to_string();
            assert!(message.contains(field), "{message}");
        }
    }
}
