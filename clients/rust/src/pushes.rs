//! Durable pushes: at once, after a delay, and by a timer that has a key.

use std::{
    collections::HashSet,
    sync::{Mutex, PoisonError},
    time::{Duration, SystemTime},
};

use ring::rand::{SecureRandom, SystemRandom};
use serde::Serialize;
use serde_json::json;

use crate::{
    Client, Error, Push, Result, Schedule,
    batcher::{BATCH_ITEMS_MAX, Receipt, batch_length},
    brokers::Retry,
    json::{append, append_payload, append_queue, joined},
};

/// The broker's limits.
const TIMERS_MAX: usize = 256;
const DELAY_MAX: Duration = Duration::from_hours(90 * 24);

/// The queues for which the warning of a push has been logged.
#[derive(Default)]
pub(crate) struct WarnedQueues(Mutex<HashSet<String>>);

impl WarnedQueues {
    /// Beyond this many, all are forgotten.
    const MAX: usize = 1000;

    fn warn(&self, queue: &str, warning: Option<&str>) {
        let Some(warning) = warning.filter(|_| self.insert(queue)) else { return };
        tracing::warn!(queue, "a push is stored, but {warning}");
    }

    /// Returns whether the queue is new.
    fn insert(&self, queue: &str) -> bool {
        let mut queues = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if queues.contains(queue) {
            return false;
        }
        if queues.len() >= Self::MAX {
            queues.clear();
        }
        queues.insert(queue.to_owned())
    }
}

impl Client {
    /// Stores a message in a durable queue or the broker's spool, and returns its transaction id. Retries carry the
    /// same id, so they store it once unless the queue has `dedupWindowSeconds` 0. Concurrent pushes are batched, in no
    /// particular order.
    ///
    /// # Errors
    /// After `timeout`, `connection_lost` or a 5xx, it may be stored. To push again safely then, choose the id
    /// yourself.
    pub async fn push<'a>(&self, queue: impl Into<Push<'a>>, payload: &(impl Serialize + ?Sized)) -> Result<String> {
        let options = queue.into();
        let (id, item) = self.encode_push(options, None, payload)?;
        match options.delay {
            Some(_) => self.set_timers(options.queue, &[item]).await?,
            None => self.check_receipt(options.queue, self.batcher.push(options.queue, item).await?)?,
        }
        Ok(id)
    }

    /// Stores messages in this order, and returns their transaction ids.
    ///
    /// # Errors
    /// `invalid_input` if the options have a transaction id. After other errors, the first messages may be stored.
    pub async fn push_many<'a>(
        &self,
        queue: impl Into<Push<'a>>,
        payloads: impl IntoIterator<Item = impl Serialize>,
    ) -> Result<Vec<String>> {
        let options = queue.into();
        if options.transaction_id.is_some() {
            return Err(Error::invalid_input("several messages cannot share a transaction id"));
        }
        let (ids, items): (Vec<_>, Vec<_>) =
            payloads.into_iter().map(|payload| self.encode_push(options, None, payload)).collect::<Result<_>>()?;
        let (mut left, count_max) = (&items[..], if options.delay.is_some() { TIMERS_MAX } else { BATCH_ITEMS_MAX });
        while let Some(batch @ [_, ..]) = left.split_off(..batch_length(left, count_max)) {
            if options.delay.is_some() {
                self.set_timers(options.queue, batch).await?;
            } else {
                let receipts = self.batcher.send(batch, Retry::Transient, None, None).await?;
                receipts.into_iter().try_for_each(|receipt| self.check_receipt(options.queue, receipt))?;
            }
        }
        Ok(ids)
    }

    /// Sets a timer that pushes a message after the delay, of 90 days at most. It replaces the queue's pending timer with
    /// this key.
    pub async fn schedule<'a>(
        &self,
        queue: impl Into<Schedule<'a>>,
        key: &str,
        payload: &(impl Serialize + ?Sized),
        delay: Duration,
    ) -> Result<()> {
        let Schedule { queue, partition, headers } = queue.into();
        let push = Push { partition, headers, ..Push::new(queue) }.delay(delay);
        let (_, timer) = self.encode_push(push, Some(key), payload)?;
        self.set_timers(queue, &[timer]).await
    }

    /// Cancels a timer. Returns false if none was pending, so it may have fired.
    pub async fn cancel(&self, queue: &str, key: &str) -> Result<bool> {
        let body = json!({ "operations": [{ "op": "cancel", "queue": queue, "timerKey": key }] }).to_string();
        Ok(self.post("timers", body.as_bytes(), None).await?["results"][0]["status"] == "cancelled")
    }

    /// Returns the transaction id and the JSON: an item of the route `push`, or with a delay an operation of `timers`.
    pub(crate) fn encode_push(
        &self,
        options: Push<'_>,
        key: Option<&str>,
        payload: impl Serialize,
    ) -> Result<(String, Vec<u8>)> {
        if options.transaction_id == Some("") {
            return Err(Error::invalid_input("the transaction id is empty"));
        }
        let id = options.transaction_id.map_or_else(uuid_v7, str::to_owned);
        let mut json = Vec::with_capacity(256);
        append_queue(&mut json, "{", options.queue, options.partition);
        self.append_headers(&mut json, options.headers);
        match options.delay {
            None => {
                append(&mut json, r#","transactionId":"#, &id);
                append_payload(&mut json, r#","payload":"#, payload, "")?;
            }
            Some(delay) if delay > DELAY_MAX => return Err(Error::invalid_input("the delay is longer than 90 days")),
            Some(delay) => {
                let payload = serde_json::to_vec(&payload).map_err(Error::invalid_input)?;
                // Without a key, it is named after its message and that one's partition, so that only a repeat replaces it.
                let partition = options.partition.unwrap_or_default();
                let key = key.map_or_else(|| format!("push:{}:{partition}:{id}", partition.len()), str::to_owned);
                append(&mut json, r#","op":"schedule","timerKey":"#, &key);
                append(&mut json, r#","txn":"#, &id);
                append(&mut json, r#","delayMs":"#, delay.as_nanos().div_ceil(1_000_000) as u64);
                append(&mut json, r#","payload":"#, base64(&payload));
            }
        }
        json.push(b'}');
        Ok((id, json))
    }

    async fn set_timers(&self, queue: &str, timers: &[Vec<u8>]) -> Result<()> {
        let response = self.post("timers", &joined(r#"{"operations":["#, timers, "]}"), None).await?;
        let result = response["results"].get(0).ok_or_else(|| Error::bad_response("a timer has no result"))?;
        self.warned_queues.warn(queue, result["warning"].as_str());
        Ok(())
    }

    fn check_receipt(&self, queue: &str, Receipt { status, code, warning }: Receipt) -> Result<()> {
        if !matches!(&*status, "queued" | "duplicate" | "buffered") {
            let code = code.as_deref().unwrap_or("bad_response");
            return Err(Error::new(code, format!("not stored: the push has the status {status:?}")));
        }
        self.warned_queues.warn(queue, warning.as_deref());
        Ok(())
    }
}

/// The broker deduplicates such ids without reading its store, because they begin with their time.
fn uuid_v7() -> String {
    let mut random = [0; 16];
    SystemRandom::new().fill(&mut random).expect("the system has random numbers");
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let bits = now_ms << 80 | 0x7000_8000_0000_0000_0000 | u128::from_ne_bytes(random) & 0x0fff_3fff_ffff_ffff_ffff;
    let hex = format!("{bits:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let digits = |chunk: &[u8]| {
        let bits = chunk.iter().fold(0, |bits, &byte| bits << 8 | usize::from(byte)) << (8 * (3 - chunk.len()));
        [0, 1, 2, 3].map(|at| if at <= chunk.len() { char::from(DIGITS[bits >> (18 - 6 * at) & 63]) } else { '=' })
    };
    bytes.chunks(3).flat_map(digits).collect()
}
