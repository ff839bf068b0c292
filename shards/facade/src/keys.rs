//! Queen's keys, by `POST /api/v1/kv`.
//!
//! A call names only keys that begin with `qk:`. A proxy counts such a call as consuming, and Queen needs no grant for it.

use std::collections::HashSet;

use queen_listener::kafka::storage::{Cause, Credential, Refusal};
use queen_model::kafka::facade_keys::{NAMESPACE, PREFIX};
use queen_wire::{
    json::write::{Value, element, member},
    time,
};
use serde::{Deserialize, Deserializer, de::Error};
use serde_json::value::RawValue;

use crate::{
    Backend,
    queen::{Answer, Call},
};

const ROUTE: &str = "/api/v1/kv";

/// The most operations of a call, and of a transaction.
pub(crate) const OPS_MAX: usize = 256;
pub(crate) const TRANSACTION_OPS_MAX: usize = 64;

/// The most rows of a page, and the most keys that one call reads by name.
pub(crate) const PAGE_ROWS: usize = 1000;

/// A change of a key, or a check of its version.
#[derive(Clone, Debug)]
pub(crate) struct Op {
    key: String,
    change: Change,
    expect: Option<u64>,
}

#[derive(Clone, Debug)]
enum Change {
    Put { json: Vec<u8>, ttl_s: Option<u64> },
    Delete,
    Check,
}

impl Op {
    fn new(key: String, change: Change) -> Self {
        debug_assert!(key.starts_with(PREFIX));
        Self { key, change, expect: None }
    }

    /// Sets a key for ever.
    pub(crate) fn put(key: String, json: impl Into<Vec<u8>>) -> Self {
        Self::new(key, Change::Put { json: json.into(), ttl_s: None })
    }

    pub(crate) fn delete(key: String) -> Self {
        Self::new(key, Change::Delete)
    }

    /// Writes nothing, but [expects](Self::expecting) a version.
    pub(crate) fn check(key: String, version: u64) -> Self {
        Self::new(key, Change::Check).expecting(version)
    }

    /// Lets the key of a put expire after this many seconds.
    pub(crate) fn for_s(mut self, seconds: u64) -> Self {
        if let Change::Put { ttl_s, .. } = &mut self.change {
            *ttl_s = Some(seconds);
        }
        self
    }

    /// Fails the whole call with a [`Conflict`] unless the key has this version. 0 stands for no key.
    pub(crate) fn expecting(self, version: u64) -> Self {
        Self { expect: Some(version), ..self }
    }

    /// Writes it as an element of `operations`, or of a transaction's `kv`.
    pub(crate) fn append(&self, value: Value<'_>) {
        let name = match self.change {
            Change::Put { .. } => "put",
            Change::Delete => "delete",
            Change::Check => "check",
        };
        append_op(value, name, |body| {
            member(body, "key").text(&self.key);
            if let Change::Put { json, ttl_s } = &self.change {
                member(body, "value").json(json);
                match ttl_s {
                    Some(ttl_s) => member(body, "ttlSeconds").number(*ttl_s),
                    None => member(body, "forever").boolean(true),
                }
            }
            if let Some(version) = self.expect {
                member(body, "expect").number(version);
                member(body, "required").boolean(true);
            }
        });
    }
}

fn append_op(value: Value<'_>, name: &str, members: impl FnOnce(&mut Vec<u8>)) {
    value.object(|body| {
        member(body, "op").plain(name);
        member(body, "ns").plain(NAMESPACE);
        members(body);
    });
}

/// A key that exists. Its times are those of Queen's store.
#[derive(Debug, Deserialize)]
pub(crate) struct Row {
    pub(crate) key: String,
    value: Box<RawValue>,
    /// A later write of the key has a higher one.
    pub(crate) version: u64,
    #[serde(rename = "updatedAt", deserialize_with = "time_us")]
    pub(crate) updated_us: i64,
}

impl Row {
    pub(crate) fn json(&self) -> &[u8] {
        self.value.get().as_bytes()
    }
}

fn time_us<'de, D: Deserializer<'de>>(input: D) -> Result<i64, D::Error> {
    time::parse_us(&String::deserialize(input)?).ok_or_else(|| D::Error::custom("not a time"))
}

/// Nothing is written, because a key does not have the version that an operation expects.
#[derive(Debug, Deserialize)]
pub(crate) struct Conflict {
    /// The place of that operation.
    #[serde(rename = "failedIndex")]
    pub(crate) op: usize,
    /// The version that the key has, or 0 if there is none.
    pub(crate) version: u64,
    value: Box<RawValue>,
}

impl Conflict {
    /// Reads the answer to a call or a transaction that was rolled back for this reason.
    pub(crate) fn parse(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok()
    }

    /// The key's value, or `null`.
    pub(crate) fn json(&self) -> &[u8] {
        self.value.get().as_bytes()
    }
}

/// Keys with one prefix, in the order of their bytes.
pub(crate) struct Page {
    pub(crate) rows: Vec<Row>,
    /// Where the next page begins, unless this is the last.
    pub(crate) next: Option<String>,
}

#[derive(Deserialize)]
struct Results {
    results: Vec<Outcome>,
}

/// What is used of the result of any operation.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Outcome {
    version: u64,
    rows: Vec<Row>,
    missing: Vec<String>,
    truncated: bool,
    next_after: Option<String>,
}

impl From<Outcome> for Page {
    fn from(Outcome { rows, next_after, .. }: Outcome) -> Self {
        Self { rows, next: next_after }
    }
}

pub(crate) async fn get(backend: &Backend, credential: &Credential, key: &str) -> Result<Option<Row>, Refusal> {
    Ok(get_many(backend, credential, &[key.to_owned()]).await?.pop())
}

/// Those of the keys that exist, in any order. A few keys are read at one moment, many in several calls.
pub(crate) async fn get_many(backend: &Backend, credential: &Credential, keys: &[String]) -> Result<Vec<Row>, Refusal> {
    let mut wanted: Vec<&str> = keys.iter().map(String::as_str).collect();
    wanted.sort_unstable();
    wanted.dedup();
    let mut found = Vec::new();
    while !wanted.is_empty() {
        let asked = wanted.split_off(wanted.len().saturating_sub(PAGE_ROWS));
        let append = |value: Value<'_>| {
            append_op(value, "getMany", |body| member(body, "keys").array(&asked, |key, value| value.text(key)));
        };
        let Outcome { rows, missing, truncated, .. } = read(backend, credential, append).await?;
        if truncated {
            // The values have used up the budget of a call.
            let answered: HashSet<_> =
                rows.iter().map(|row| &*row.key).chain(missing.iter().map(|key| &**key)).collect();
            let before = wanted.len();
            wanted.extend(asked.iter().filter(|key| !answered.contains(*key)));
            if wanted.len() - before == asked.len() {
                return Err(malformed());
            }
        }
        found.extend(rows);
    }
    Ok(found)
}

/// The keys with this prefix that come after `after`, at most [`PAGE_ROWS`].
pub(crate) async fn page(
    backend: &Backend,
    credential: &Credential,
    prefix: &str,
    after: Option<&str>,
) -> Result<Page, Refusal> {
    let page = Page::from(read(backend, credential, |value| append_page(value, prefix, after, PAGE_ROWS)).await?);
    let goes_on = page.next.as_deref().is_none_or(|next| Some(next) > after);
    if goes_on { Ok(page) } else { Err(malformed()) }
}

/// The keys with this prefix, as far as the page that has row number `rows_max`.
pub(crate) async fn scan(
    backend: &Backend,
    credential: &Credential,
    prefix: &str,
    rows_max: usize,
) -> Result<Vec<Row>, Refusal> {
    let Page { mut rows, mut next } = page(backend, credential, prefix, None).await?;
    while let Some(after) = next.filter(|_| rows.len() < rows_max) {
        let page = page(backend, credential, prefix, Some(&after)).await?;
        rows.extend(page.rows);
        next = page.next;
    }
    Ok(rows)
}

/// For each prefix, whether any key has it.
pub(crate) async fn are_used(
    backend: &Backend,
    credential: &Credential,
    prefixes: &[String],
) -> Result<Vec<bool>, Refusal> {
    /// With values of the largest size, this many rows are within what a call may read.
    const PREFIXES_MAX: usize = 50;
    let mut used = Vec::with_capacity(prefixes.len());
    for prefixes in prefixes.chunks(PREFIXES_MAX) {
        let call = call(|list| prefixes.iter().for_each(|prefix| append_page(element(list), prefix, None, 1)));
        let answer = backend.queen.call(credential, call.repeatable()).await?.success()?;
        let pages = outcomes(&answer, prefixes.len())?.map_err(|_| malformed())?;
        used.extend(pages.iter().map(|page| page.truncated || !page.rows.is_empty()));
    }
    Ok(used)
}

/// Applies at most [`OPS_MAX`] operations, all or none. Returns the version that each has left.
pub(crate) async fn write(
    backend: &Backend,
    credential: &Credential,
    ops: &[Op],
) -> Result<Result<Vec<u64>, Conflict>, Refusal> {
    debug_assert!(ops.len() <= OPS_MAX);
    let answer =
        backend.queen.call(credential, call(|list| ops.iter().for_each(|op| op.append(element(list))))).await?;
    Ok(outcomes(&answer.success()?, ops.len())?.map(|outcomes| outcomes.iter().map(|op| op.version).collect()))
}

/// Applies an operation, and in the same moment reads at most `rows_max` keys with a prefix.
pub(crate) async fn write_and_list(
    backend: &Backend,
    credential: &Credential,
    op: &Op,
    prefix: &str,
    rows_max: usize,
) -> Result<Result<Vec<Row>, Conflict>, Refusal> {
    let call = call(|list| {
        op.append(element(list));
        append_page(element(list), prefix, None, rows_max);
    });
    let answer = backend.queen.call(credential, call).await?.success()?;
    Ok(outcomes(&answer, 2)?.map(|mut outcomes| outcomes.swap_remove(1).rows))
}

fn append_page(value: Value<'_>, prefix: &str, after: Option<&str>, rows_max: usize) {
    debug_assert!(prefix.starts_with(PREFIX));
    append_op(value, "getPrefix", |body| {
        member(body, "prefix").text(prefix);
        member(body, "limit").number(rows_max as u64);
        if let Some(after) = after {
            member(body, "after").text(after);
        }
    });
}

/// Makes a call with one operation that only reads.
async fn read(backend: &Backend, credential: &Credential, op: impl FnOnce(Value<'_>)) -> Result<Outcome, Refusal> {
    let answer = backend.queen.call(credential, call(|list| op(element(list))).repeatable()).await?.success()?;
    outcomes(&answer, 1)?.ok().and_then(|mut outcomes| outcomes.pop()).ok_or_else(malformed)
}

fn call(append_ops: impl FnOnce(&mut Vec<u8>)) -> Call {
    let mut body = Vec::new();
    Value::new(&mut body).object(|body| member(body, "operations").elements(append_ops));
    Call::post(ROUTE, body)
}

/// Reads the answer to a call with this many operations.
fn outcomes(answer: &Answer, ops: usize) -> Result<Result<Vec<Outcome>, Conflict>, Refusal> {
    match answer.json() {
        Ok(Results { results }) if results.len() == ops => Ok(Ok(results)),
        Ok(_) => Err(malformed()),
        Err(refusal) => Conflict::parse(&answer.body).filter(|conflict| conflict.op < ops).map(Err).ok_or(refusal),
    }
}

fn malformed() -> Refusal {
    Refusal::new(Cause::Unavailable, "Queen's answer does not fit the keys that were asked for")
}
