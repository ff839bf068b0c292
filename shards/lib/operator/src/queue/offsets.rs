//! Reads where the partitions of a durable queue start and end, however many there are.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    client::{Client, Request, Retry},
    error::{Error, Result, unless},
};

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Changes {
    safe_time: String,
    entries: [ChangedPage; 1],
}

#[derive(Debug, Deserialize)]
struct ChangedPage {
    /// `None` if there is no such queue.
    partitions: Option<Vec<Partition>>,
    next: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Partition {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) log_start: u64,
    /// -1 if it never had a message.
    last_offset: i64,
    pub(crate) last_write_at: String,
}

impl Partition {
    pub(crate) fn end(&self) -> u64 {
        self.last_offset.saturating_add(1).unsigned_abs()
    }
}

/// All partitions, or `only` one, which has to exist. That one may lack its id and the time of its last write.
pub(crate) fn current(client: &Client, queue: &str, only: Option<&str>, retry: Retry) -> Result<Vec<Partition>> {
    let listed = || changed(client, queue, only, None, retry).map(|(partitions, _)| partitions);
    let Some(name) = only else { return listed() };
    // A fetch beyond the end reads no message, and no other partition.
    let body = json!({ "entries": [{ "queue": queue, "partition": name, "offset": i64::MAX }] });
    let fetched = client.call::<Value>(&Request::post("/api/v1/fetch", body.to_string()).retrying(retry));
    let entry = &unless("forbidden", fetched)?.unwrap_or_default()["entries"][0];
    let found = match entry["logStartOffset"].as_u64().zip(entry["highWatermark"].as_i64()) {
        _ if entry["error"] == "UNKNOWN_TOPIC_OR_PARTITION" => Vec::new(),
        Some((log_start, end)) => {
            vec![Partition { name: name.to_owned(), log_start, last_offset: end - 1, ..Partition::default() }]
        }
        // The list needs no right to read.
        None => listed()?,
    };
    if found.is_empty() {
        Err(Error::Failed(format!("the queue {queue:?} has no partition {name:?}")))
    } else {
        Ok(found)
    }
}

/// All partitions, or `only` one, that were written to since a time, and the time for the next such question.
pub(crate) fn changed(
    client: &Client,
    queue: &str,
    only: Option<&str>,
    since: Option<&str>,
    retry: Retry,
) -> Result<(Vec<Partition>, String)> {
    let (mut partitions, mut safe_time) = (Vec::new(), None);
    let mut entry = json!({ "queue": queue });
    if let Some(since) = since {
        entry["since"] = since.into();
    }
    loop {
        let request = Request::post("/api/v1/partitions/changed", json!({ "entries": [entry] }).to_string());
        let changes: Changes = client.call(&request.retrying(retry))?;
        let ([page], first_time) = (changes.entries, safe_time.get_or_insert(changes.safe_time));
        let found = page.partitions.ok_or_else(|| Error::Failed(format!("the queue {queue:?} was deleted")))?;
        partitions.extend(found.into_iter().filter(|row| only.is_none_or(|name| row.name == name)));
        match page.next {
            Some(next) => entry["after"] = next.into(),
            None => return Ok((partitions, first_time.clone())),
        }
    }
}
