//! `queen push`, `pop` and `tail`. A payload is never parsed into values, so it arrives and leaves byte for byte.

mod pop;
mod push;
mod repeats;
mod sink;
mod tail;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub(crate) use self::{pop::Pop, push::Push, tail::Tail};
use crate::queue::Durable;

/// A message, as any of the broker's routes has it, and as it is printed.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Message {
    #[serde(skip_deserializing)]
    queue: String,
    #[serde(default)]
    partition: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    transaction_id: Option<String>,
    /// When it was stored. These times sort as text.
    #[serde(alias = "ts", alias = "createdAt", skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    #[serde(alias = "attempts", alias = "deliveryAttempt", skip_serializing_if = "Option::is_none")]
    attempt: Option<u64>,
    /// Of a request: the inbox that waits for its reply.
    #[serde(skip_serializing_if = "Option::is_none")]
    reply_to: Option<String>,
    /// Of a Kafka record.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Box<RawValue>>,
    /// An object, or in a Kafka topic a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    headers: Option<Box<RawValue>>,
    #[serde(alias = "data")]
    payload: Box<RawValue>,
    #[serde(skip_serializing)]
    partition_id: Option<String>,
    #[serde(skip_serializing)]
    lease_id: Option<String>,
}

/// The next step at a damaged message.
const DAMAGE_ADVICE: &str = "the broker's log names the segment, and the offset at which to go on";

/// How messages are printed.
#[derive(Clone, Copy, Debug, clap::Args)]
struct Form {
    /// Print only payloads: a JSON string as its text, anything else as it is
    #[arg(long)]
    raw: bool,
    /// Leave Kafka's records in their envelopes, with key and value in base64
    #[arg(long)]
    envelope: bool,
}

impl Form {
    /// The parameter `kafka` of a read. Outside of topics, a payload that only looks like an envelope stays as it is.
    fn kafka(self, queue: Option<&Durable>) -> Option<&'static str> {
        if self.envelope { Some("envelope") } else { queue.is_some_and(Durable::is_topic).then_some("plain") }
    }
}
