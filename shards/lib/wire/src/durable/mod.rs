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
mod keys;
mod lease;
mod letters;
mod list;
mod pop;
mod push;
mod trace;
mod transaction;

use std::borrow::Cow;

pub use ack::{Ack, Acks, parse_ack, parse_ack_batch};
pub use changed::{CHANGED_ENTRIES_MAX, CHANGED_ROWS_MAX, ChangedEntry, parse_changed};
pub use configure::{Configure, Given, Number, Switch, parse_configure};
pub use fetch::{FETCH_ENTRIES_MAX, Fetch, FetchEntry, parse_fetch};
pub use groups::{SeekTo, Timestamp, parse_seek, parse_subscription};
pub use keys::{
    KEY_BYTES_MAX, KeyAction, KeyChange, KeyFault, KeyOp, KeyReason, KeyVerb, Preconditions, Tags, VALUE_BYTES_MAX,
    parse_key, parse_keys,
};
pub use lease::{EXTEND_DEFAULT_S, parse_extend};
pub use letters::{LETTER_IDS_MAX, LetterQuery, LetterSelection};
pub use list::{MessageQuery, PAGE_OFFSET_MAX, PAGE_ROWS_MAX, Page};
pub use pop::{PopQuery, Start};
pub use push::{Item, parse_push};
pub use trace::{TRACE_BYTES_MAX, TRACE_NAMES_MAX, TraceBody, parse_trace};
pub use transaction::{LEASES_MAX, Step, Transaction, TransactionFault, TransactionPush, parse_transaction};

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

/// Reads a member that is any string. Half of a surrogate pair becomes U+FFFD.
fn free_text<'a>(
    scanner: &mut Scanner<'a>,
    field: &'static str,
    depth_max: u32,
) -> Result<Member<Cow<'a, str>>, JsonError> {
    let raw = fields::string(scanner, || field.into(), depth_max)?;
    Ok(raw.map(|raw| raw.map(RawString::decode_lossy)))
}
