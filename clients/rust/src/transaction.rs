//! Acks, pushes and operations on keys that succeed or fail together.

use serde::Serialize;
use serde_json::{
    Value, json,
    value::{RawValue, to_raw_value},
};

use crate::{
    Client, Error, Message, Push, Result,
    brokers::{Request, Retry},
    json::{joined, parse},
};

/// What [`Client::transaction`] does, all or nothing.
///
/// ```no_run
/// # use queen_client::{Client, Error, Message, Transaction};
/// # async fn pass_on(client: Client, message: Message) -> Result<(), Error> {
/// client.transaction(Transaction::new().ack(&message).push("invoices", &7)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Default)]
#[must_use]
pub struct Transaction<'a> {
    acks: Vec<&'a Message>,
    pushes: Vec<(Push<'a>, serde_json::Result<Box<RawValue>>)>,
    keys: Vec<serde_json::Result<Vec<u8>>>,
}

impl<'a> Transaction<'a> {
    /// One that does nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Completes a durable message. A handler of [`work`](Client::work) may ack its own message this way.
    pub fn ack(mut self, message: &'a Message) -> Self {
        self.acks.push(message);
        self
    }

    /// Stores a message, as [`Client::push`] does.
    pub fn push(mut self, queue: impl Into<Push<'a>>, payload: &(impl Serialize + ?Sized)) -> Self {
        self.pushes.push((queue.into(), to_raw_value(payload)));
        self
    }

    /// Adds an operation of the broker's route `kv`.
    pub fn key(mut self, operation: &(impl Serialize + ?Sized)) -> Self {
        self.keys.push(serde_json::to_vec(operation));
        self
    }
}

impl Client {
    /// Commits a transaction, and returns the results of its operations on keys.
    ///
    /// # Errors
    /// The cause of a rollback, such as `lease_lost` or `kv_precondition`.
    pub async fn transaction(&self, transaction: Transaction<'_>) -> Result<Vec<Value>> {
        let Transaction { acks, pushes, keys } = transaction;
        let mut operations = acks.iter().map(|message| ack_of(message)).collect::<Result<Vec<_>>>()?;
        let mut timers = Vec::new();
        for (options, payload) in pushes {
            let (_, item) = self.encode_push(options, None, payload.map_err(Error::invalid_input)?)?;
            match options.delay {
                Some(_) => timers.push(item),
                None => operations.push(joined(r#"{"type":"push","items":["#, &[item], "]}")),
            }
        }
        let keys = keys.into_iter().collect::<Result<Vec<_>, _>>().map_err(Error::invalid_input)?;
        let mut body = joined(r#"{"operations":["#, &operations, "]");
        for (prefix, parts) in [(r#","kv":["#, &keys), (r#","timers":["#, &timers)] {
            if !parts.is_empty() {
                body.extend(joined(prefix, parts, "]"));
            }
        }
        body.push(b'}');
        // The broker only knows a repeat by its pushes and acks.
        let retry = if operations.is_empty() && !keys.is_empty() { Retry::NoEffect } else { Retry::Transient };
        let request = Request { route: "transaction", body: &body, retry, ..Request::default() };
        let response: Value = parse(&self.brokers.send(request).await?)?;
        if response["success"] != true {
            let reason = response["reason"].as_str().unwrap_or("bad_response");
            let code = if reason == "ack_rejected" { "lease_lost" } else { reason };
            return Err(Error::new(code, response["error"].as_str().unwrap_or_default()));
        }
        acks.into_iter().for_each(Message::note_settled);
        let results = response["results"].as_array().into_iter().flatten();
        Ok(results.filter(|result| result["type"] == "kv").cloned().collect())
    }
}

fn ack_of(message: &Message) -> Result<Vec<u8>> {
    let lease =
        message.lease.as_ref().ok_or_else(|| Error::invalid_input("a transaction takes only durable messages"))?;
    let ack = json!({
        "type": "ack", "status": "completed", "consumerGroup": message.group,
        "transactionId": message.id, "partitionId": lease.partition_id, "leaseId": lease.id,
    });
    Ok(ack.to_string().into_bytes())
}
