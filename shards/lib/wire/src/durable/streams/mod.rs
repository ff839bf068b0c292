//! The bodies of the routes of streams. Their members are in snake case, but for those of messages and acks.

mod cycle;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

pub use self::cycle::{CycleAck, CycleBody, SinkItem, StateOp, parse_cycle};
use super::{ack::read_group, checked, free_text, text};
use crate::body::fields::{self, Member, Minimum, required};
use crate::body::{BodyError, Context};
use crate::json::{JsonError, Scanner};
use crate::name;

/// The longest key of a row of state, in bytes of UTF-8.
pub const STATE_KEY_BYTES_MAX: usize = 2048;

/// The longest value of a row of state, in bytes of JSON.
pub const STATE_VALUE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The most keys that a read names.
const KEYS_MAX: usize = 10_000;

/// The most partitions in a page, and their number without a `limit`.
const PAGE_MAX: u64 = 10_000;
const PAGE_DEFAULT: u64 = 1000;

/// The most partitions in a claim.
const CLAIMS_MAX: usize = 1000;

/// The longest lease of a claim, and the one without `lease_seconds`.
const LEASE_MAX_S: u64 = 600;
const LEASE_DEFAULT_S: u64 = 30;

/// The registration of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryBody<'a> {
    /// Its name.
    pub name: Cow<'a, str>,
    /// The queue that it consumes.
    pub source_queue: Cow<'a, str>,
    /// The queue that it pushes to.
    pub sink_queue: Option<Cow<'a, str>>,
    /// Identifies its operators.
    pub config_hash: Cow<'a, str>,
    /// Whether its state is to be deleted.
    pub reset: bool,
}

/// A read of state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateRead<'a> {
    /// The text of the query's id.
    pub query_id: Cow<'a, str>,
    /// The text of the partition's id.
    pub partition_id: Cow<'a, str>,
    /// Only these keys, unless there are none.
    pub keys: Vec<Cow<'a, str>>,
    /// Only keys that begin with this.
    pub key_prefix: Cow<'a, str>,
    /// Only values whose `windowEnd` is at most this, which is rounded down.
    pub ripe_at: Option<i64>,
}

/// A page of the partitions that have state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionPage<'a> {
    /// The text of the query's id.
    pub query_id: Cow<'a, str>,
    /// Only those whose state is at least this old.
    pub untouched_for_ms: u64,
    /// The text of the last id of the page before.
    pub after: Option<Cow<'a, str>>,
    /// The most partitions, from 1 to 10,000.
    pub limit: u32,
}

/// A claim of idle partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimBody<'a> {
    /// The text of the query's id.
    pub query_id: Cow<'a, str>,
    /// The texts of the partitions' ids.
    pub partition_ids: Vec<Cow<'a, str>>,
    /// The consumer group, unless it is the query's own.
    pub group: Option<Cow<'a, str>>,
    /// The duration of the lease, from 1 to 600.
    pub lease_s: u32,
}

/// Reads the registration of a query.
///
/// # Errors
/// [`BodyError`], naming the member.
pub fn parse_query(body: &[u8], context: impl Context) -> Result<QueryBody<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut own_name, mut source, mut sink, mut hash, mut reset) =
            (Ok(None), Ok(None), Ok(None), Ok(None), Ok(None));
        fields::match_members!(scanner, depth_max, |field| {
            "name" => own_name = fields::name(scanner, field, depth_max)?,
            "source_queue" => source = text(scanner, field, depth_max, name::check_queue)?,
            "sink_queue" => sink = text(scanner, field, depth_max, name::check_queue)?,
            "config_hash" => hash = fields::name(scanner, field, depth_max)?,
            "reset" => reset = fields::boolean(scanner, field, depth_max)?,
        })?;
        Ok((|| {
            Ok(QueryBody {
                name: required(own_name, "name", "a string")?,
                source_queue: required(source, "source_queue", "a string")?,
                sink_queue: sink?,
                config_hash: required(hash, "config_hash", "a string")?,
                reset: reset?.unwrap_or_default(),
            })
        })())
    })
}

/// Reads the body of a read of state.
///
/// # Errors
/// [`BodyError`], naming the member.
pub fn parse_state_read(body: &[u8], context: impl Context) -> Result<StateRead<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut query, mut partition, mut keys, mut prefix, mut ripe) =
            (Ok(None), Ok(None), Ok(None), Ok(None), Ok(None));
        fields::match_members!(scanner, depth_max, |field| {
            "query_id" => query = free_text(scanner, field, depth_max)?,
            "partition_id" => partition = free_text(scanner, field, depth_max)?,
            "keys" => keys = strings(scanner, field, depth_max, KEYS_MAX)?,
            "key_prefix" => prefix = text(scanner, field, depth_max, check_key)?,
            "ripe_at_or_before" => {
                let span = scanner.value(depth_max)?;
                let wrong = || BodyError::wrong(field, "a number");
                let given = Some(scanner.text(span)).filter(|text| *text != "null");
                ripe = given.map(|text| rounded(text, f64::floor).ok_or_else(wrong)).transpose();
            },
        })?;
        Ok((|| {
            Ok(StateRead {
                query_id: query_id(query)?,
                partition_id: partition_id(partition)?,
                keys: keys?.unwrap_or_default(),
                key_prefix: prefix?.unwrap_or_default(),
                ripe_at: ripe?,
            })
        })())
    })
}

/// Reads the body of a list of the partitions that have state. A larger `limit` than the maximum is clamped.
///
/// # Errors
/// [`BodyError`], naming the member.
pub fn parse_partition_page(body: &[u8], context: impl Context) -> Result<PartitionPage<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut query, mut untouched, mut after, mut limit) = (Ok(None), Ok(None), Ok(None), Ok(None));
        fields::match_members!(scanner, depth_max, |field| {
            "query_id" => query = free_text(scanner, field, depth_max)?,
            "untouched_for_ms" => untouched = fields::integer(scanner, field, depth_max, Minimum::Zero)?,
            "after" => after = free_text(scanner, field, depth_max)?,
            "limit" => limit = fields::integer(scanner, field, depth_max, Minimum::One)?,
        })?;
        Ok((|| {
            Ok(PartitionPage {
                query_id: query_id(query)?,
                untouched_for_ms: untouched?.unwrap_or_default(),
                after: after?,
                limit: limit?.unwrap_or(PAGE_DEFAULT).min(PAGE_MAX) as u32,
            })
        })())
    })
}

/// Reads the body of a claim. A longer lease than the maximum is clamped.
///
/// # Errors
/// [`BodyError`], naming the member.
pub fn parse_claim(body: &[u8], context: impl Context) -> Result<ClaimBody<'_>, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut query, mut partitions, mut group, mut lease_s) = (Ok(None), Ok(None), Ok(None), Ok(None));
        fields::match_members!(scanner, depth_max, |field| {
            "query_id" => query = free_text(scanner, field, depth_max)?,
            "partition_ids" => partitions = strings(scanner, field, depth_max, CLAIMS_MAX)?,
            "consumer_group" => group = read_group(scanner, field, depth_max)?,
            "lease_seconds" => lease_s = fields::integer(scanner, field, depth_max, Minimum::One)?,
        })?;
        Ok((|| {
            Ok(ClaimBody {
                query_id: query_id(query)?,
                partition_ids: required(partitions, "partition_ids", "an array of partitions' ids")?,
                group: group?,
                lease_s: lease_s?.unwrap_or(LEASE_DEFAULT_S).min(LEASE_MAX_S) as u32,
            })
        })())
    })
}

fn query_id(member: Member<Cow<'_, str>>) -> Result<Cow<'_, str>, BodyError> {
    required(member, "query_id", "the `query_id` that the registration has returned")
}

fn partition_id(member: Member<Cow<'_, str>>) -> Result<Cow<'_, str>, BodyError> {
    required(member, "partition_id", "the `partitionId` of a popped message")
}

/// A key may have any characters: clients join its parts with U+001F.
fn check_key(field: &'static str, key: &str) -> Result<(), BodyError> {
    if key.len() > STATE_KEY_BYTES_MAX {
        return Err(BodyError::wrong(field, "at most 2048 bytes long"));
    }
    Ok(())
}

/// The whole number that `round` makes of JSON text, if that is a number.
fn rounded(json: &str, round: fn(f64) -> f64) -> Option<i64> {
    json.parse().ok().or_else(|| json.parse().ok().map(|number| round(number) as i64))
}

/// Reads a member that is an array of at most `max` strings, none of them longer than a key.
fn strings<'a>(
    scanner: &mut Scanner<'a>,
    field: &'static str,
    depth_max: u32,
    max: usize,
) -> Result<Member<Vec<Cow<'a, str>>>, JsonError> {
    let wrong = || BodyError::wrong(field, "an array of strings");
    if scanner.peek() != Some(b'[') {
        return fields::null_or(scanner, depth_max, wrong);
    }
    let mut all = Ok(Vec::new());
    scanner.elements(|scanner| {
        let read = fields::string(scanner, || field.into(), depth_max)?;
        let Ok(strings) = &mut all else { return Ok(()) };
        match read.ok().flatten().ok_or_else(wrong).and_then(|raw| checked(raw, field, check_key)) {
            Ok(_) if strings.len() == max => all = Err(BodyError::TooMany { field, max }),
            Ok(string) => strings.push(string),
            Err(fault) => all = Err(fault),
        }
        Ok(())
    })?;
    Ok(all.map(Some))
}
