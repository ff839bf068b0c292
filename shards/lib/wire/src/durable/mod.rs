//! The request bodies and queries of the durable routes.
//!
//! The rules of [`crate::body`] hold here too: members may come in any order, the last duplicate counts, unknown
//! members are ignored, and null means absent. The limits of names differ: a queue's name has up to 255 characters, and
//! a partition's may be empty. An unknown member that looks like a condition of a write is refused.

mod ack;
mod changed;
mod conditions;
mod configure;
mod fetch;
mod groups;
mod kafka_batches;
mod keys;
mod lease;
mod letter_errors;
mod letters;
mod list;
mod locks;
mod log_start;
mod operations;
mod pop;
mod push;
mod queue_ids;
pub mod streams;
mod switches;
mod timers;
mod trace;
mod transaction;

use std::{borrow::Cow, str::FromStr};

pub use ack::{Ack, Acks, parse_ack, parse_ack_batch};
pub use changed::{CHANGED_ENTRIES_MAX, CHANGED_ROWS_MAX, ChangedEntry, parse_changed};
pub use configure::{Configure, ConfigureConditions, Given, KafkaConfigs, Number, Preset, Switch, parse_configure};
pub use fetch::{FETCH_ENTRIES_MAX, Fetch, FetchEntry, FetchFrom, FetchWatch, WAIT_MAX_MS, parse_fetch};
pub use groups::{LetterChoice, SeekTo, Timestamp, parse_release, parse_seek, parse_subscription};
pub use kafka_batches::{BatchProducer, KafkaBatch};
pub use keys::{
    KEY_BYTES_MAX, KeyAction, KeyChange, KeyFault, KeyOp, KeyReason, KeyVerb, Preconditions, Tags, VALUE_BYTES_MAX,
    parse_key, parse_keys,
};
pub use lease::{EXTEND_DEFAULT_S, parse_extend};
pub use letter_errors::{ErrorId, ErrorQuery};
pub use letters::{LETTER_IDS_MAX, LetterQuery, LetterSelection};
pub use list::{MessageQuery, PAGE_OFFSET_MAX, PAGE_ROWS_MAX, Page};
pub use locks::{LOCK_NAME_BYTES_MAX, LockAction, LockFault, LockOp, parse_locks};
pub use log_start::{LOG_STARTS_MAX, LogStart, LogStarts, PartitionRef, parse_log_starts};
pub use pop::{PopQuery, Start};
pub use push::{Item, Push, parse_push};
pub use queue_ids::{QUEUE_IDS_MAX, QueueIds};
pub use switches::{KeyTimerSwitches, parse_key_timer_switches};
pub use timers::{
    Schedule, TIMER_HORIZON_MS, TIMER_KEY_BYTES_MAX, TIMER_PAYLOAD_BYTES_MAX, TimerAction, TimerFault, TimerOp,
    TimerReason, check_timer_key, parse_timers,
};
pub use trace::{TRACE_BYTES_MAX, TRACE_NAMES_MAX, TraceBody, parse_trace};
pub use transaction::{LEASES_MAX, STEPS_MAX, Step, Transaction, TransactionFault, TransactionPush, parse_transaction};

use crate::body::BodyError;
use crate::body::fields::{self, Member};
use crate::json::{JsonError, RawString, Scanner};
use crate::name::{self, NameError};

/// The maximum number of messages in a push, and of acks in a batch.
pub const ITEMS_MAX: usize = 20_000;

/// The longest duration that the routes accept, in seconds: 68 years.
pub const SECONDS_MAX: i64 = i32::MAX as i64;

/// Reads a member that is a string and must pass `check`.
fn text<'a>(
    scanner: &mut Scanner<'a>,
    field: &'static str,
    depth_max: u32,
    check: fn(&'static str, &str) -> Result<(), BodyError>,
) -> Result<Member<Cow<'a, str>>, JsonError> {
    let raw = fields::string(scanner, || field.into(), depth_max)?;
    Ok(raw.and_then(|raw| raw.map(|raw| checked(raw, field, check)).transpose()))
}

/// Decodes a string that must pass `check`.
fn checked<'a>(
    raw: RawString<'a>,
    field: &'static str,
    check: fn(&'static str, &str) -> Result<(), BodyError>,
) -> Result<Cow<'a, str>, BodyError> {
    let text = raw.decode().map_err(|_| BodyError::Name { field, fault: NameError::LoneSurrogate })?;
    check(field, &text)?;
    Ok(text)
}

/// Reads a member that is a queue's name.
fn queue<'a>(scanner: &mut Scanner<'a>, depth_max: u32) -> Result<Member<Cow<'a, str>>, JsonError> {
    text(scanner, "queue", depth_max, name::check_queue)
}

/// Reads a member that is a whole number, or one word, for which it gives `None`.
fn number_or_word<N: FromStr>(
    scanner: &mut Scanner<'_>,
    field: &'static str,
    depth_max: u32,
    word: &str,
    expected: &'static str,
) -> Result<Member<Option<N>>, JsonError> {
    let span = scanner.value(depth_max)?;
    Ok(match scanner.text(span) {
        "null" => Ok(None),
        text if RawString::of(text).is_some_and(|text| text.is(word)) => Ok(Some(None)),
        text => text.parse().map(|number| Some(Some(number))).map_err(|_| BodyError::wrong(field, expected)),
    })
}

/// Reads `kafkaTimestamp`: milliseconds since 1970, or -1 for a record without a timestamp.
fn kafka_timestamp(scanner: &mut Scanner<'_>, depth_max: u32) -> Result<Member<i64>, JsonError> {
    let span = scanner.value(depth_max)?;
    let wrong = |_| BodyError::wrong("kafkaTimestamp", "a whole number of milliseconds");
    Ok(Some(scanner.text(span)).filter(|text| *text != "null").map(str::parse).transpose().map_err(wrong))
}

/// A member that is one of two words.
struct Choice {
    field: &'static str,
    words: [&'static str; 2],
    expected: &'static str,
}

impl Choice {
    /// Reads whether it is the second word.
    fn read(&self, scanner: &mut Scanner<'_>, depth_max: u32) -> Result<Member<bool>, JsonError> {
        Ok(match fields::string(scanner, || self.field.into(), depth_max)? {
            Ok(None) => Ok(None),
            Ok(Some(word)) if self.words.iter().any(|known| word.is(known)) => Ok(Some(word.is(self.words[1]))),
            _ => Err(BodyError::Wrong { field: self.field.into(), expected: self.expected }),
        })
    }
}

/// Reads a member that is any string. Half of a surrogate pair becomes U+FFFD.
fn free_text<'a>(
    scanner: &mut Scanner<'a>,
    field: &'static str,
    depth_max: u32,
) -> Result<Member<Cow<'a, str>>, JsonError> {
    let raw = fields::string(scanner, || field.into(), depth_max)?;
    Ok(raw.map(|raw| raw.map(RawString::decode_lossy)))
}
