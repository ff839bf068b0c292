//! Lists dead letters, and puts them back.

use std::{collections::BTreeMap, time::Duration};

use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};

use crate::{
    Client, DeadLetters, Error, Redrive, Result,
    brokers::{Request, Retry},
    json::parse,
    message::text_headers,
    queues::{encoded, optional},
};

const NO_GROUP: &str = "__QUEUE_MODE__";
const LETTERS_MAX: usize = 1000;
/// A redrive responds after this time at the latest.
const REDRIVE_WAIT: Duration = Duration::from_secs(10);
/// The broker counts no further.
const REMAINING_MAX: u64 = 10_000;

/// A message that a group has given up.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    /// What [`Redrive::ids`] takes.
    pub id: String,
    /// Its partition.
    pub partition: String,
    /// Its headers that are text.
    pub headers: BTreeMap<String, String>,
    /// The consumer group, if its pops had one.
    pub group: Option<String>,
    /// Why its last attempt failed.
    pub error: String,
    payload: Box<RawValue>,
}

impl DeadLetter {
    /// Parses the payload. Fails with `bad_payload` if it is no `T`.
    pub fn payload<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        serde_json::from_str(self.payload.get()).map_err(|error| Error::new("bad_payload", error))
    }
}

#[derive(Deserialize)]
struct Listed {
    messages: Vec<Row>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    id: String,
    partition: String,
    #[serde(default)]
    headers: Value,
    consumer_group: Option<String>,
    error_message: Option<String>,
    data: Box<RawValue>,
}

#[derive(Deserialize)]
struct Redriven {
    redriven: u64,
    remaining: u64,
}

impl Client {
    /// Lists a queue's newest dead letters.
    pub async fn dead_letters<'a>(&self, queue: impl Into<DeadLetters<'a>>) -> Result<Vec<DeadLetter>> {
        let DeadLetters { queue, group, limit } = queue.into();
        let limit = limit.unwrap_or(100);
        if queue.is_empty() || !(1..=LETTERS_MAX).contains(&limit) {
            return Err(Error::invalid_input(format!("it takes a queue's name, and a limit from 1 to {LETTERS_MAX}")));
        }
        let route = format!("dlq?queue={}&limit={limit}", encoded(queue));
        let route = route + &optional("&consumerGroup=", group.map(encoded));
        let request = Request { method: Some("GET"), route: &route, retry: Retry::Transient, ..Request::default() };
        let letter = |row: Row| DeadLetter {
            id: row.id,
            partition: row.partition,
            headers: text_headers(&row.headers),
            group: row.consumer_group.filter(|group| group != NO_GROUP),
            error: row.error_message.unwrap_or_default(),
            payload: row.data,
        };
        Ok(parse::<Listed>(&self.brokers.send(request).await?)?.messages.into_iter().map(letter).collect())
    }

    /// Puts dead letters back into their queue, and returns their number.
    pub async fn redrive<'a>(&self, queue: impl Into<Redrive<'a>>) -> Result<u64> {
        let Redrive { queue, group, ids } = queue.into();
        let mut body = json!({ "queue": queue });
        if let Some(group) = group {
            (body["consumerGroup"], body["groupOnly"]) = (group.into(), true.into());
        }
        match ids {
            Some([]) => return Ok(0),
            Some(ids) => body["ids"] = ids.into(),
            None => {}
        }
        let (body, mut total, mut before) = (&body.to_string().into_bytes(), 0, u64::MAX);
        loop {
            let (retry, wait) = (Retry::Transient, REDRIVE_WAIT);
            let request = Request { route: "dlq/redrive", body, retry, wait, ..Request::default() };
            let Redriven { redriven, remaining } = parse(&self.brokers.send(request).await?)?;
            total += redriven;
            // Jobs that fail again at once would keep it going.
            if redriven == 0 || remaining == 0 || (before..REMAINING_MAX).contains(&remaining) {
                return Ok(total);
            }
            before = remaining;
        }
    }
}
