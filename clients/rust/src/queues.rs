//! Pop and ack on both kinds of queues, and the push to an ephemeral one.

use std::{fmt::Display, time::Duration};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json, value::RawValue};

use crate::{
    Client, Error, Message, Pop, PopEphemeral, PushEphemeral, Result,
    brokers::{Request, Retry, WAIT_MAX},
    json::{ephemeral_push, parse},
    message::{Lease, text_headers},
};

#[derive(Deserialize)]
struct Popped {
    messages: Vec<Delivery>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Delivery {
    id: String,
    transaction_id: Option<String>,
    partition: String,
    partition_id: Option<String>,
    lease_id: Option<String>,
    #[serde(alias = "deliveryAttempt")]
    attempts: u32,
    #[serde(alias = "data")]
    payload: Box<RawValue>,
    #[serde(default)]
    headers: Value,
}

impl Client {
    /// Leases messages of one partition of a durable queue. They come back unless they get an [`ack`](Self::ack) in
    /// time.
    pub async fn pop<'a>(&self, queue: impl Into<Pop<'a>>) -> Result<Vec<Message>> {
        self.pop_durable(queue.into(), Retry::Transient).await
    }

    pub(crate) async fn pop_durable(&self, options: Pop<'_>, retry: Retry) -> Result<Vec<Message>> {
        if options.queue.is_empty() || options.partition == Some("") {
            return Err(Error::invalid_input("the name of the queue or the partition is empty"));
        }
        let partition = optional("/partition/", options.partition.map(encoded));
        let lease = optional("&leaseSeconds=", options.lease.map(whole_seconds));
        let route = format!("pop/queue/{}{partition}?subscriptionMode=all{lease}", encoded(options.queue));
        self.pop_at(&route, options, retry).await
    }

    /// Adds a message to an ephemeral queue. After `timeout`, `connection_lost` or a 5xx, it may have been added.
    pub async fn push_ephemeral<'a>(
        &self,
        queue: impl Into<PushEphemeral<'a>>,
        payload: &(impl Serialize + ?Sized),
    ) -> Result<()> {
        let options = queue.into();
        let mut headers = Vec::new();
        self.append_headers(&mut headers, options.headers);
        let body = ephemeral_push(options.queue, options.partition, payload, &headers)?;
        self.brokers.send(Request { route: "ephemeral/push", body: &body, ..Request::default() }).await.map(drop)
    }

    /// Leases messages of an ephemeral queue, or takes them with `auto_ack`.
    pub async fn pop_ephemeral<'a>(&self, queue: impl Into<PopEphemeral<'a>>) -> Result<Vec<Message>> {
        let PopEphemeral { queue, group, partition, batch, wait, auto_ack } = queue.into();
        let query = optional("&partition=", partition.map(encoded)) + &optional("&autoAck=", auto_ack);
        let route = format!("ephemeral/pop?queue={}{query}", encoded(queue));
        self.pop_at(&route, Pop { queue, group, partition, batch, wait, lease: None }, Retry::NoEffect).await
    }

    /// Adds the parameters that both kinds of pops have, and pops.
    async fn pop_at(&self, route: &str, options: Pop<'_>, retry: Retry) -> Result<Vec<Message>> {
        if options.batch == Some(0) {
            return Err(Error::invalid_input("the batch must be at least 1"));
        }
        let wait = options.wait.unwrap_or_default().min(WAIT_MAX);
        let group = optional("&group=", options.group.map(encoded));
        let route = format!("{route}{group}&batch={}", options.batch.unwrap_or(1));
        let body = self.brokers.send(Request { route: &route, retry, wait, ..Request::default() }).await?;
        let deliveries = if body.is_empty() { Vec::new() } else { parse::<Popped>(&body)?.messages };
        let message = |delivery: Delivery| Message {
            id: delivery.transaction_id.unwrap_or(delivery.id),
            queue: options.queue.to_owned(),
            partition: delivery.partition,
            headers: text_headers(&delivery.headers),
            attempts: delivery.attempts,
            payload: delivery.payload,
            group: options.group.map(str::to_owned),
            lease: delivery.lease_id.zip(delivery.partition_id).map(Lease::new),
        };
        Ok(deliveries.into_iter().map(message).collect())
    }

    /// Completes a message. Under the lease of a durable partition, that also completes the earlier ones.
    ///
    /// # Errors
    /// `lease_lost` if its lease has ended: by expiry, or by an earlier attempt of this ack whose response was lost.
    pub async fn ack(&self, message: &Message) -> Result<()> {
        self.settle(message, "completed", None, None).await
    }

    /// Fails a message, which is redelivered while it has retries left. A dead letter keeps the `error`. `retry_after`
    /// replaces the backoff of a durable queue, and is `invalid_input` for an ephemeral one. Fails like
    /// [`ack`](Self::ack).
    pub async fn nack(&self, message: &Message, error: &str, retry_after: Option<Duration>) -> Result<()> {
        self.settle(message, "failed", Some(error), retry_after).await
    }

    async fn settle(
        &self,
        message: &Message,
        status: &str,
        error: Option<&str>,
        delay: Option<Duration>,
    ) -> Result<()> {
        let Message { id, queue, group, .. } = message;
        if let Some(lease) = &message.lease {
            let body = json!({
                "transactionId": id, "partitionId": lease.partition_id, "leaseId": lease.id, "group": group,
                "status": status, "error": error.map(|text| text.replace('\0', "?")),
                "retryAfterMs": delay.map(|delay| delay.as_millis().min(i64::MAX as u128) as u64),
            });
            check_lease(&self.post("ack", body.to_string().as_bytes(), None).await?[0])?;
            message.note_settled();
            return Ok(());
        }
        if delay.is_some() {
            return Err(Error::invalid_input("an ephemeral message cannot be delayed"));
        }
        let body = json!({ "queue": queue, "group": group, "acks": [{ "id": id, "status": status }] }).to_string();
        // The id names no lease, so a repeated nack could fail the message's next delivery.
        let retry = if error.is_some() { Retry::NoEffect } else { Retry::Transient };
        let request = Request { route: "ephemeral/ack", body: body.as_bytes(), retry, ..Request::default() };
        match parse::<Value>(&self.brokers.send(request).await?)?["results"][0]["outcome"].as_str() {
            Some("acked" | "redelivered") => Ok(()),
            Some("unavailable") => Err(Error::new("ephemeral_forward_failed", "the message's broker is unreachable")),
            _ => Err(Error::new("lease_lost", "the lease has ended")),
        }
    }

    /// Makes the lease of a durable message last so long from now.
    pub(crate) async fn extend(&self, message: &Message, length: Duration) -> Result<()> {
        let lease = message.lease.as_ref().ok_or_else(|| Error::bad_response("a message has no lease"))?;
        let route = format!("lease/{}/extend", encoded(&lease.id));
        let body = json!({ "seconds": whole_seconds(length) }).to_string();
        check_lease(&self.post(&route, body.as_bytes(), Some(length / 2)).await?)
    }

    /// Sends a request that is safe to repeat.
    pub(crate) async fn post(&self, route: &str, body: &[u8], timeout: Option<Duration>) -> Result<Value> {
        parse(
            &self.brokers.send(Request { route, body, retry: Retry::Transient, timeout, ..Request::default() }).await?,
        )
    }
}

fn check_lease(result: &Value) -> Result<()> {
    let cause = result["error"].as_str().unwrap_or("the lease has ended");
    if result["success"] == true { Ok(()) } else { Err(Error::new("lease_lost", cause)) }
}

pub(crate) fn encoded(name: &str) -> impl Display {
    utf8_percent_encode(name, NON_ALPHANUMERIC)
}

pub(crate) fn optional(prefix: &str, value: Option<impl Display>) -> String {
    value.map(|value| format!("{prefix}{value}")).unwrap_or_default()
}

pub(crate) fn whole_seconds(lease: Duration) -> u64 {
    lease.as_millis().div_ceil(1000).clamp(1, i32::MAX as u128) as u64
}
