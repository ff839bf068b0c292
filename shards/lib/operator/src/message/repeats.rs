//! Whether the messages that `queen push --id` has skipped are those that the queue has.
//!
//! An id goes by the position in the input. If the input has changed since the first run, the broker takes a new message for
//! the one that stood there before.

use serde::Deserialize;
use serde_json::{json, value::RawValue};

use crate::{
    client::{Client, Request},
    output::{counted, note},
};

/// A message whose id the queue has already.
pub(super) struct Skipped<'a> {
    /// Its position in the input, from 1.
    pub(super) number: u64,
    pub(super) payload: &'a str,
    /// Where the message with its id is.
    pub(super) offset: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Repeats {
    skipped: u64,
    compared: u64,
    differing: u64,
    first_differing: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct Fetched {
    entries: [Entry; 1],
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    records: Vec<Record>,
    log_start_offset: u64,
}

#[derive(Debug, Deserialize)]
struct Record {
    offset: u64,
    #[serde(alias = "data")]
    payload: Box<RawValue>,
}

impl Repeats {
    pub(super) fn skipped(&self) -> u64 {
        self.skipped
    }

    pub(super) fn differing(&self) -> u64 {
        self.differing
    }

    /// Compares messages with the stored ones, as far as those can be read.
    pub(super) fn compare(&mut self, client: &Client, queue: &str, partition: &str, mut skipped: Vec<Skipped<'_>>) {
        self.skipped += skipped.len() as u64;
        skipped.retain(|message| message.offset.is_some());
        skipped.sort_by_key(|message| message.offset);
        let mut rest = &skipped[..];
        while let Some(offset) = rest.first().and_then(|first| first.offset) {
            let entry = json!({ "queue": queue, "partition": partition, "offset": offset });
            let body = json!({ "entries": [entry], "peek": true });
            let request = Request::post("/api/v1/fetch", body.to_string()).with("kafka", Some("envelope"));
            let Ok(Fetched { entries: [entry] }) = client.call(&request) else { return };
            let end = entry.records.last().map_or(entry.log_start_offset, |last| last.offset + 1);
            if end <= offset {
                return;
            }
            let (read, later) = rest.split_at(rest.partition_point(|message| message.offset < Some(end)));
            for message in read {
                if let Ok(at) = entry.records.binary_search_by_key(&message.offset, |record| Some(record.offset)) {
                    self.note_compared(message, entry.records[at].payload.get());
                }
            }
            rest = later;
        }
    }

    fn note_compared(&mut self, message: &Skipped<'_>, stored: &str) {
        self.compared += 1;
        if message.payload != stored {
            self.differing += 1;
            self.first_differing = Some(self.first_differing.map_or(message.number, |first| first.min(message.number)));
        }
    }

    /// Warns of messages that were skipped and differ, or may. `buffered` are in the spool, which looks for duplicates later.
    pub(super) fn warn(&self, buffered: u64) {
        const RULE: &str = "--id goes by the position in the input, so changed input needs another id";
        if let Some(first) = self.first_differing {
            let count = counted(self.differing, "message");
            note(&format!(
                "not pushed: {count}, from message {first} on, whose ids have other payloads in the queue. {RULE}"
            ));
        }
        if self.compared < self.skipped {
            let count = counted(self.skipped - self.compared, "skipped message");
            note(&format!("{count} could not be compared with the queue. {RULE}"));
        }
        if buffered > 0 {
            note(&format!("the spool will drop the messages whose ids the queue has. {RULE}"));
        }
    }
}
