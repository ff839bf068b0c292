//! The body of a fetch: `{"entries": [{"queue", "partition"?, "offset", "maxBytes"?}, …], "maxBytes"?, "maxWaitMs"?,
//! "minBytes"?, "missing"?, "positions"?, "peek"?, "ifQueueIds"?}`.
//!
//! Entries may have `atTimestamp` in place of `offset`. A fetch of watermarks has `"watch": {"queue", "since"?}` in place of
//! `entries`.

use std::borrow::Cow;

use super::push::DEFAULT_PARTITION;
use super::queue_ids::{IF_QUEUE_IDS, QueueIds, queue_ids};
use super::{Choice, free_text, number_or_word, queue, text};
use crate::body::fields::{self, Member, Minimum, required};
use crate::body::{BodyError, Context};
use crate::json::{JsonError, Scanner};
use crate::name;

/// The maximum number of entries in a fetch.
pub const FETCH_ENTRIES_MAX: usize = 1024;

/// The default and the largest `maxBytes` of an entry.
const ENTRY_BYTES: u64 = 1024 * 1024;
const ENTRY_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The default and the largest `maxBytes` of a call.
const CALL_BYTES: u64 = 8 * 1024 * 1024;
const CALL_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The longest wait, in milliseconds.
pub const WAIT_MAX_MS: u64 = 30_000;

const MISSING: Choice = Choice { field: "missing", words: ["error", "empty"], expected: r#""error" or "empty""# };

/// What a fetch asks for. Defaults are filled in, and large values are clamped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetch<'a> {
    /// The partitions to read from: 1 to [`FETCH_ENTRIES_MAX`], unless there is a watch. All have an offset, or none.
    pub entries: Vec<FetchEntry<'a>>,
    /// The queue whose watermarks it asks for, instead of messages.
    pub watch: Option<FetchWatch<'a>>,
    /// The maximum number of bytes over all entries.
    pub max_bytes: u64,
    /// How long to wait, in milliseconds.
    pub max_wait_ms: u64,
    /// Payload bytes that end the wait.
    pub min_bytes: u64,
    /// Whether a partition that does not exist is empty, rather than an error.
    pub missing_is_empty: bool,
    /// Whether the answer says where to go on, and where the logs end.
    pub positions: bool,
    /// Whether it counts as no delivery.
    pub peek: bool,
    /// The ids that the queues must have.
    pub queue_ids: QueueIds<'a>,
}

/// A queue whose watermarks a fetch asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchWatch<'a> {
    /// The queue's name.
    pub queue: Cow<'a, str>,
    /// The `tag` of the last answer.
    pub since: Option<Cow<'a, str>>,
}

/// What an entry looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchFrom {
    /// The messages from this offset on.
    Offset(u64),
    /// The offset of the first record with this timestamp or a later one, in milliseconds since 1970.
    Time(i64),
    /// The offset of the first record with the latest timestamp.
    LatestTime,
}

/// A partition to read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchEntry<'a> {
    /// The queue's name.
    pub queue: Cow<'a, str>,
    /// The partition's name: `Default` if the entry names none.
    pub partition: Cow<'a, str>,
    /// Where to start.
    pub from: FetchFrom,
    /// The maximum number of bytes for this entry.
    pub max_bytes: u64,
}

/// Reads the body of a fetch.
///
/// # Errors
/// [`BodyError`], naming the entry. `depth_max` bounds the nesting of ignored members.
pub fn parse_fetch(body: &[u8], context: impl Context) -> Result<Fetch<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut listed, mut entries, mut peek) = (Ok(None), Vec::new(), Ok(None));
        let (mut max_bytes, mut max_wait_ms, mut min_bytes) = (Ok(None), Ok(None), Ok(None));
        let (mut watch, mut missing, mut positions, mut ids) = (Ok(None), Ok(None), Ok(None), Ok(None));
        fields::match_members!(scanner, depth_max, |field| {
            "entries" => listed = fields::collect(scanner, field, depth_max, FETCH_ENTRIES_MAX, &mut entries, entry)?,
            "maxBytes" => max_bytes = fields::integer(scanner, field, depth_max, Minimum::Zero)?,
            "maxWaitMs" => max_wait_ms = fields::integer(scanner, field, depth_max, Minimum::Zero)?,
            "minBytes" => min_bytes = fields::integer(scanner, field, depth_max, Minimum::Zero)?,
            "watch" => watch = fields::part(scanner, field, depth_max, |scanner| read_watch(scanner, depth_max))?,
            MISSING.field => missing = MISSING.read(scanner, depth_max)?,
            "positions" => positions = fields::boolean(scanner, field, depth_max)?,
            "peek" => peek = fields::boolean(scanner, field, depth_max)?,
            IF_QUEUE_IDS => ids = queue_ids(scanner, depth_max)?,
        })?;
        Ok((|| {
            let watch = watch?;
            if watch.is_none() {
                required(listed, "entries", "an array of objects")?;
                check_entries(&entries)?;
            } else if listed?.is_some() {
                return Err(BodyError::wrong("watch", "in place of `entries`, not beside them"));
            }
            Ok(Fetch {
                entries,
                watch,
                max_bytes: max_bytes?.unwrap_or(CALL_BYTES).min(CALL_BYTES_MAX),
                max_wait_ms: max_wait_ms?.unwrap_or(0).min(WAIT_MAX_MS),
                min_bytes: min_bytes?.unwrap_or(1),
                missing_is_empty: missing?.unwrap_or(false),
                positions: positions?.unwrap_or(false),
                peek: peek?.unwrap_or(false),
                queue_ids: ids?.unwrap_or_default(),
            })
        })())
    })
}

fn check_entries(entries: &[FetchEntry<'_>]) -> Result<(), BodyError> {
    let wrong = |expected| Err(BodyError::wrong("entries", expected));
    match entries.iter().filter(|entry| matches!(entry.from, FetchFrom::Offset(_))).count() {
        _ if entries.is_empty() => wrong("an array of 1 to 1024 objects"),
        offsets if offsets == 0 || offsets == entries.len() => Ok(()),
        _ => wrong("all with `offset`, or all with `atTimestamp`"),
    }
}

fn read_watch<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Result<FetchWatch<'a>, BodyError>, JsonError> {
    let (mut queue_name, mut since) = (Ok(None), Ok(None));
    fields::match_members!(scanner, depth_max, |field| {
        "queue" => queue_name = queue(scanner, depth_max)?,
        "since" => since = free_text(scanner, field, depth_max)?,
    })?;
    Ok(required(queue_name, "queue", "a string").and_then(|queue| Ok(FetchWatch { queue, since: since? })))
}

fn entry<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Result<FetchEntry<'a>, BodyError>, JsonError> {
    let (mut queue_name, mut partition, mut offset, mut max_bytes) = (Ok(None), Ok(None), Ok(None), Ok(None));
    let mut time_ms = Ok(None);
    fields::match_members!(scanner, depth_max, |field| {
        "queue" => queue_name = queue(scanner, depth_max)?,
        "atTimestamp" => {
            time_ms = number_or_word(scanner, field, depth_max, "max", r#"milliseconds since 1970, or "max""#)?;
        },
        "partition" => partition = partition_name(scanner, depth_max)?,
        "offset" => offset = fields::integer(scanner, field, depth_max, Minimum::Zero)?,
        "maxBytes" => max_bytes = fields::integer(scanner, field, depth_max, Minimum::Zero)?,
    })?;
    Ok((|| {
        Ok(FetchEntry {
            queue: required(queue_name, "queue", "a string")?,
            partition: partition?.unwrap_or(Cow::Borrowed(DEFAULT_PARTITION)),
            from: match (offset?, time_ms?) {
                (offset, None) => {
                    FetchFrom::Offset(required(Ok(offset), "offset", "a non-negative integer of at most 64 bits")?)
                }
                (None, Some(time_ms)) => time_ms.map_or(FetchFrom::LatestTime, FetchFrom::Time),
                (Some(_), Some(_)) => {
                    return Err(BodyError::wrong("atTimestamp", "in place of `offset`"));
                }
            },
            max_bytes: max_bytes?.unwrap_or(ENTRY_BYTES).min(ENTRY_BYTES_MAX),
        })
    })())
}

/// Reads a partition's name: a string, or a whole number, whose decimal digits are then the name.
pub(super) fn partition_name<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Member<Cow<'a, str>>, JsonError> {
    if scanner.peek().is_some_and(|byte| byte == b'-' || byte.is_ascii_digit()) {
        let span = scanner.value(depth_max)?;
        let digits = scanner.text(span);
        return Ok(match digits.parse::<i64>() {
            Ok(number) => Ok(Some(Cow::Owned(number.to_string()))),
            Err(_) => Err(BodyError::wrong("partition", "a string or a whole number")),
        });
    }
    text(scanner, "partition", depth_max, name::check_partition)
}

#[cfg(test)]
mod tests {
    use super::{Fetch, FetchEntry, FetchFrom, parse_fetch};

    #[test]
    fn a_fetch_has_defaults_for_everything_but_queue_and_offset() {
        assert_eq!(
            parse_fetch(br#"{"entries":[{"offset":0,"queue":"q","x":{}}]}"#, 8),
            Ok(Fetch {
                entries: vec![FetchEntry {
                    queue: "q".into(),
                    partition: "Default".into(),
                    from: FetchFrom::Offset(0),
                    max_bytes: 1024 * 1024
                }],
                max_bytes: 8 * 1024 * 1024,
                max_wait_ms: 0,
                min_bytes: 1,
                watch: None,
                missing_is_empty: false,
                positions: false,
                peek: false,
                queue_ids: Vec::new(),
            })
        );
    }

    #[test]
    fn a_fetch_reads_and_clamps_everything() {
        let body = br#"{"minBytes":0,"maxWaitMs":60000,"maxBytes":99999999999,
            "entries":[{"queue":"q","partition":7,"offset":18446744073709551615,"maxBytes":99999999},
            {"queue":"q","partition":"","offset":1,"maxBytes":5}]}"#;
        let fetch = parse_fetch(body, 8).expect("a fetch");
        assert_eq!((fetch.max_bytes, fetch.max_wait_ms, fetch.min_bytes), (64 * 1024 * 1024, 30_000, 0));
        assert_eq!((&*fetch.entries[0].partition, fetch.entries[0].from), ("7", FetchFrom::Offset(u64::MAX)));
        assert_eq!(fetch.entries[0].max_bytes, 8 * 1024 * 1024);
        assert_eq!((&*fetch.entries[1].partition, fetch.entries[1].max_bytes), ("", 5));
    }

    #[test]
    fn a_fetch_takes_1_to_1024_entries() {
        let body = |count| format!(r#"{{"entries":[{}]}}"#, vec![r#"{"queue":"q","offset":0}"#; count].join(","));
        assert_eq!(parse_fetch(body(1024).as_bytes(), 8).map(|fetch| fetch.entries.len()), Ok(1024));
        for (count, expected) in
            [(0, "`entries` must be an array of 1 to 1024 objects"), (1025, "`entries` has more than 1024 elements")]
        {
            assert_eq!(parse_fetch(body(count).as_bytes(), 8).expect_err("refused").to_string(), expected);
        }
    }

    #[test]
    fn missing_and_invalid_fields_are_named() {
        let whole = "a non-negative integer of at most 64 bits";
        for (entry, expected) in [
            (r#"{"offset":0}"#, "`queue` is missing: it must be a string".to_owned()),
            (r#"{"queue":"q"}"#, format!("`offset` is missing: it must be {whole}")),
            (r#"{"queue":"q","offset":-1}"#, format!("`offset` must be {whole}")),
            (r#"{"queue":"q","offset":"latest"}"#, format!("`offset` must be {whole}")),
            (r#"{"queue":"q","offset":0,"partition":1.5}"#, "`partition` must be a string or a whole number".into()),
            (r#"{"queue":"q","offset":0,"partition":[]}"#, "`partition` must be a string".into()),
            (r#"{"queue":"q","offset":0,"maxBytes":-1}"#, format!("`maxBytes` must be {whole}")),
        ] {
            let body = format!(r#"{{"entries":[{entry}]}}"#);
            let error = parse_fetch(body.as_bytes(), 8).expect_err(&body).to_string();
            assert_eq!(error, format!("in `entries[0]`: {expected}"));
        }
        assert_eq!(
            parse_fetch(b"{}", 8).expect_err("no entries").to_string(),
            "`entries` is missing: it must be an array of objects"
        );
    }
}
