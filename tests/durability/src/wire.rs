//! A client for the routes of durable queues.

use std::net::SocketAddr;

use queen_testing::Response;
use serde_json::{Value, json};

use crate::{
    history::{AckOutcome, AckStatus, PushStatus},
    http::Connection,
};

/// Why a request failed.
#[derive(Debug)]
pub enum RequestError {
    /// No response, or one that reports a problem of the broker or its store. It is unknown whether the request had an
    /// effect.
    Unanswered,
    /// An unexpected response, as text.
    Rejected(String),
}

/// A message to push.
pub struct Item<'a> {
    /// The name of its partition.
    pub partition: String,
    /// Its transaction id.
    pub transaction_id: &'a str,
    /// Its payload as JSON.
    pub payload: String,
}

/// The result of a push for one message.
pub struct PushResult {
    /// What the broker did with the message.
    pub status: PushStatus,
    /// The message id, if the response has one.
    pub message_id: Option<String>,
    /// The offset, if the response has one.
    pub offset: Option<u64>,
}

/// The parameters of a pop.
pub struct Pop<'a> {
    /// The consumer group.
    pub group: &'a str,
    /// The largest number of messages.
    pub batch: usize,
    /// The largest number of partitions.
    pub partitions: usize,
    /// How long to wait for the first message, in milliseconds.
    pub wait_ms: u64,
    /// Duration of the lease, or `None` for auto-ack.
    pub lease_s: Option<u64>,
}

/// A popped message.
pub struct PoppedMessage {
    /// Its transaction id.
    pub transaction_id: String,
    /// Its message id.
    pub message_id: String,
    /// The name of its partition.
    pub partition: String,
    /// The id of its partition.
    pub partition_id: String,
    /// Its offset, if the response has one.
    pub offset: Option<u64>,
    /// Its payload.
    pub payload: Value,
}

/// The ack of one message.
pub struct AckRequest<'a> {
    /// Its transaction id.
    pub transaction_id: &'a str,
    /// The id of its partition.
    pub partition_id: &'a str,
    /// The reported status.
    pub status: AckStatus,
}

/// The response to a transaction.
#[derive(Debug, PartialEq, Eq)]
pub enum TransactionResult {
    /// Everything was committed.
    Committed,
    /// Nothing was, because an ack was refused, usually because the lease has expired. Contains the broker's error.
    AckRejected(String),
}

/// A client of one queue with its own connection.
pub struct Client {
    connection: Connection,
    queue: String,
}

impl Client {
    /// A client of `queue` at these brokers. The name must not need escaping in a path.
    pub fn new(addresses: impl Into<Vec<SocketAddr>>, queue: &str) -> Self {
        Self { connection: Connection::new(addresses), queue: queue.to_owned() }
    }

    /// Declares the queue with this number of retries before a message becomes a dead letter.
    pub fn declare(&mut self, retry_limit: u32) -> Result<(), RequestError> {
        let body = json!({"queue": self.queue, "options": {"retryLimit": retry_limit, "dedupWindowSeconds": 86_400}});
        self.post("/api/v1/configure", &body).map(drop)
    }

    /// Pushes these messages in one request.
    pub fn push(&mut self, items: &[Item<'_>]) -> Result<Vec<PushResult>, RequestError> {
        let item = |item: &Item<'_>| {
            // The payload is JSON already and is sent unchanged.
            format!(
                r#"{{"queue":"{}","partition":"{}","transactionId":"{}","payload":{}}}"#,
                self.queue, item.partition, item.transaction_id, item.payload
            )
        };
        let body = format!(r#"{{"items":[{}]}}"#, items.iter().map(item).collect::<Vec<_>>().join(","));
        let answer =
            self.connection.request("POST", "/api/v1/push", Some(&body)).map_err(|_| RequestError::Unanswered)?;
        let answer = parse_body(&answer, "push")?;
        let results = answer.as_array().filter(|results| results.len() == items.len());
        let results =
            results.ok_or_else(|| RequestError::Rejected(format!("unexpected response to a push: {answer}")))?;
        results.iter().map(push_answer).collect()
    }

    /// Pops messages and returns them with the lease id.
    pub fn pop(&mut self, pop: &Pop<'_>) -> Result<(String, Vec<PoppedMessage>), RequestError> {
        let Pop { group, batch, partitions, wait_ms, lease_s } = pop;
        let wait = if *wait_ms > 0 { format!("&wait=true&timeout={wait_ms}") } else { String::new() };
        let lease = lease_s.map_or("&autoAck=true".to_owned(), |seconds| format!("&leaseSeconds={seconds}"));
        let path = format!(
            "/api/v1/pop/queue/{}?consumerGroup={group}&subscriptionMode=all&batch={batch}&partitions={partitions}{wait}{lease}",
            self.queue
        );
        let answer = self.connection.request("GET", &path, None).map_err(|_| RequestError::Unanswered)?;
        if answer.status == 204 {
            return Ok((String::new(), Vec::new()));
        }
        let mut answer = parse_body(&answer, "pop")?;
        let lease = text(&answer, "leaseId");
        let messages = answer["messages"].take();
        let Value::Array(messages) = messages else {
            return Err(RequestError::Rejected(format!("unexpected response to a pop: {answer}")));
        };
        Ok((lease, messages.into_iter().map(popped).collect()))
    }

    /// Whether the broker closed the connection after the last response, as a broker does that is stopping.
    pub fn was_closed(&self) -> bool {
        self.connection.was_closed()
    }

    /// The broker that the next request goes to.
    pub fn broker(&self) -> SocketAddr {
        self.connection.broker()
    }

    /// Acks messages under one lease and returns the result for each.
    pub fn ack(
        &mut self,
        group: &str,
        lease_id: &str,
        items: &[AckRequest<'_>],
    ) -> Result<Vec<AckOutcome>, RequestError> {
        let item = |item: &AckRequest<'_>| {
            json!({"transactionId": item.transaction_id, "partitionId": item.partition_id, "leaseId": lease_id,
                "status": item.status.text(), "consumerGroup": group})
        };
        let answer = match items {
            [one] => self.post("/api/v1/ack", &item(one))?,
            many => {
                let acknowledgments: Vec<_> = many.iter().map(item).collect();
                self.post("/api/v1/ack/batch", &json!({"acknowledgments": acknowledgments, "consumerGroup": group}))?
            }
        };
        let results = answer.as_array().filter(|results| results.len() == items.len());
        let results =
            results.ok_or_else(|| RequestError::Rejected(format!("unexpected response to an ack: {answer}")))?;
        // If the store is unavailable, the errors are in the body, and it is unknown whether the ack was applied.
        let is_store_unavailable =
            |result: &Value| matches!(result["error"].as_str(), Some(text) if is_store_unavailable(text));
        if results.iter().any(is_store_unavailable) {
            return Err(RequestError::Unanswered);
        }
        let outcome = |result: &Value| match (result["success"] == true, result["dlq"] == true) {
            (true, true) => AckOutcome::DeadLetter,
            (true, false) if result["noop"] == true => AckOutcome::Repeated,
            (true, false) => AckOutcome::Accepted,
            (false, _) => AckOutcome::Rejected(text(result, "error")),
        };
        Ok(results.iter().map(outcome).collect())
    }

    /// Sends a transaction with this body.
    pub fn transact(&mut self, body: &str) -> Result<TransactionResult, RequestError> {
        let answer = self.send("POST", "/api/v1/transaction", Some(body))?;
        match (answer["success"].as_bool(), answer["reason"].as_str()) {
            (Some(true), _) => Ok(TransactionResult::Committed),
            (_, Some("ack_rejected")) => Ok(TransactionResult::AckRejected(text(&answer, "error"))),
            _ => Err(RequestError::Rejected(format!("unexpected response to a transaction: {answer}"))),
        }
    }

    /// The number that a key holds, or 0 if it does not exist.
    pub fn counter(&mut self, namespace: &str, key: &str) -> Result<u64, RequestError> {
        let answer = self.send("GET", &format!("/api/v1/kv/{namespace}/{key}"), None)?;
        match (answer["found"].as_bool(), answer["value"].as_u64()) {
            (Some(false), _) => Ok(0),
            (Some(true), Some(number)) => Ok(number),
            _ => Err(RequestError::Rejected(format!("{key} is not a counter: {answer}"))),
        }
    }

    /// Adds 1 to the number that a key holds, and returns the sum.
    pub fn count_up(&mut self, namespace: &str, key: &str) -> Result<u64, RequestError> {
        let operation = json!({"op": "incr", "ns": namespace, "key": key, "delta": 1, "forever": true});
        let answer = self.post("/api/v1/kv", &json!({"operations": [operation]}))?;
        let sum = answer["results"][0]["value"].as_u64();
        sum.ok_or_else(|| RequestError::Rejected(format!("unexpected response to an incr: {answer}")))
    }

    fn post(&mut self, path: &str, body: &Value) -> Result<Value, RequestError> {
        self.send("POST", path, Some(&body.to_string()))
    }

    fn send(&mut self, method: &str, path: &str, body: Option<&str>) -> Result<Value, RequestError> {
        let answer = self.connection.request(method, path, body).map_err(|_| RequestError::Unanswered)?;
        parse_body(&answer, path)
    }
}

/// Whether the error of an ack means that the store is unavailable.
fn is_store_unavailable(error: &str) -> bool {
    ["pool", "db error", "ack flush failed", "store", "unavailable"].iter().any(|word| error.contains(word))
}

fn parse_body(answer: &Response, what: &str) -> Result<Value, RequestError> {
    match answer.status {
        200..300 => serde_json::from_slice(&answer.body)
            .map_err(|error| RequestError::Rejected(format!("{what}: the response is not JSON: {error}"))),
        500.. => Err(RequestError::Unanswered),
        status => Err(RequestError::Rejected(format!("{what}: {status} {}", String::from_utf8_lossy(&answer.body)))),
    }
}

/// The message id in a response if the message can no longer be read.
const NO_ID: &str = "00000000-0000-0000-0000-000000000000";

fn push_answer(result: &Value) -> Result<PushResult, RequestError> {
    let status = match result["status"].as_str() {
        Some("queued") => PushStatus::Queued,
        Some("duplicate") => PushStatus::Duplicate,
        Some("buffered") => PushStatus::Buffered,
        _ => return Err(RequestError::Rejected(format!("unexpected result of a push: {result}"))),
    };
    let message_id = result["message_id"].as_str().filter(|id| *id != NO_ID && status != PushStatus::Buffered);
    Ok(PushResult { status, message_id: message_id.map(Into::into), offset: result["offset"].as_u64() })
}

fn popped(mut message: Value) -> PoppedMessage {
    PoppedMessage {
        transaction_id: text(&message, "transactionId"),
        message_id: text(&message, "id"),
        partition: text(&message, "partition"),
        partition_id: text(&message, "partitionId"),
        offset: message["offset"].as_u64(),
        payload: message["data"].take(),
    }
}

fn text(value: &Value, key: &str) -> String {
    value[key].as_str().unwrap_or_default().to_owned()
}
