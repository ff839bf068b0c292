//! The loops that run handlers: `serve` for requests, and `work` for durable messages.

use std::{
    collections::VecDeque,
    fmt::Display,
    future::pending,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt,
    future::{Fuse, FusedFuture, join_all},
    stream::FuturesUnordered,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};
use tracing::warn;

use crate::{
    Client, Error, Message, Pop, Result, Serve, Work,
    brokers::{BATCH_BYTES_MAX, Request, Retry},
    error::Outcome,
    json::{append, append_queue, ephemeral_push, parse},
    queues::whole_seconds,
};

/// The wait of a worker's pop. A stop lets the pop end, because its response may already carry messages.
const POP_WAIT: Duration = Duration::from_secs(1);
/// How long handlers that never suspend run before their replies are sent.
const SLICE: Duration = Duration::from_millis(5);
/// The largest batch that a broker pops.
const CONCURRENCY_MAX: usize = 10_000;

struct Reply {
    /// The JSON of a push to an inbox.
    push: Vec<u8>,
    /// Whether it was in a batch that one bad reply may have spoilt.
    goes_alone: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Exchanged<'a> {
    pushes: Vec<Outcome>,
    pop_error: Option<Outcome>,
    #[serde(borrow)]
    messages: Vec<Job<'a>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Job<'a> {
    #[serde(borrow)]
    payload: &'a RawValue,
    reply_to: Option<String>,
}

impl Client {
    /// Answers the requests of an ephemeral queue with what the handler returns, until
    /// [`stop_workers`](Self::stop_workers).
    ///
    /// A request is handled at most once. If it is no `T`, or the handler fails or panics, that is logged and the
    /// caller gets `no_reply` at its timeout. So put errors that the caller should see into the reply.
    ///
    /// # Errors
    /// What no retry can fix, such as 401, 403 or an invalid name. Running handlers finish first.
    pub async fn serve<'a, T, R, E, F>(&self, queue: impl Into<Serve<'a>>, handler: impl Fn(T) -> F) -> Result<()>
    where
        T: DeserializeOwned,
        R: Serialize,
        E: Display,
        F: Future<Output = Result<R, E>>,
    {
        let options = queue.into();
        let concurrency = check_concurrency(options.concurrency.unwrap_or(64))?;
        let (mut running, mut replies) = (FuturesUnordered::new(), VecDeque::new());
        // Replies go with the next pop. While that waits, they take a second connection.
        let (mut popping, mut pushing) = (pin!(Fuse::terminated()), pin!(Fuse::terminated()));
        let (mut failures, mut pause, mut result) = (0, Duration::ZERO, Ok(()));
        let mut popping_at = self.brokers.current();
        loop {
            let (slice_end, mut must_yield) = (Instant::now() + SLICE, false);
            while !must_yield && let Some(Some(reply)) = running.next().now_or_never() {
                replies.extend(reply);
                must_yield = Instant::now() > slice_end;
            }
            if popping.is_terminated() && result.is_ok() && !self.is_stopping() {
                let count = if pause.is_zero() { batch_length(&replies) } else { 0 };
                let free = concurrency.saturating_sub(running.len() + replies.len() - count);
                if free > 0 {
                    popping_at = self.brokers.current();
                    popping.set(self.exchange(replies.drain(..count).collect(), Some((options, free)), pause).fuse());
                }
            }
            if pushing.is_terminated() && !replies.is_empty() {
                let batch = replies.drain(..batch_length(&replies).max(1)).collect();
                pushing.set(self.exchange(batch, None, Duration::ZERO).fuse());
            }
            tokio::select! {
                () = yield_now(), if must_yield => {}
                Some(reply) = running.next(), if !must_yield => replies.extend(reply),
                (sent, response) = &mut pushing, if !pushing.is_terminated() => {
                    if let Err(error) = read_exchange(&response, sent, &mut replies) {
                        warn!(queue = options.queue, %error, "replies may be lost");
                    }
                }
                (sent, response) = &mut popping, if !popping.is_terminated() =>
                    match read_exchange(&response, sent, &mut replies) {
                        Ok(jobs) => {
                            (failures, pause) = (0, Duration::ZERO);
                            for job in jobs {
                                let payload = serde_json::from_str(job.payload.get());
                                running.push(answer(options.queue, &handler, payload, job.reply_to));
                            }
                        }
                        Err(error) => {
                            if response.is_ok() && error.is_transient {
                                self.brokers.fail_over(popping_at);
                            }
                            result = self.pause_after(error, &mut failures).map(|next| pause = next);
                        }
                    },
                else => return result,
            }
        }
    }

    /// Sends replies, and maybe pops so many requests. Returns the replies with the response.
    async fn exchange(
        &self,
        replies: Vec<Reply>,
        pop: Option<(Serve<'_>, usize)>,
        pause: Duration,
    ) -> (Vec<Reply>, Result<Bytes>) {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        // A repeated reply could answer the next request of a caller that reuses its inbox.
        let retry = if replies.is_empty() { Retry::Never } else { Retry::NoEffect };
        let (body, wait) = (exchange_body(&replies, pop), if pop.is_some() { POP_WAIT } else { Duration::ZERO });
        let request = Request { route: "ephemeral/exchange", body: &body, retry, wait, timeout: None };
        (replies, self.brokers.send(request).await)
    }

    /// Runs the handler for each message of a durable queue, until [`stop_workers`](Self::stop_workers). The lease is
    /// renewed meanwhile. Then the message gets an ack, or a nack if the handler has failed or panicked. A message is
    /// handled at least once.
    ///
    /// # Errors
    /// As for [`serve`](Self::serve).
    pub async fn work<'a, E, F>(&self, queue: impl Into<Work<'a>>, handler: impl Fn(Message) -> F) -> Result<()>
    where
        E: Display,
        F: Future<Output = Result<(), E>>,
    {
        let Work { queue, group, concurrency, lease } = queue.into();
        let lease = Duration::from_secs(lease.map_or(30, whole_seconds));
        let pop = Pop { group, ..Pop::new(queue) }.wait(POP_WAIT).lease(lease);
        let has_failed = AtomicBool::new(false);
        let consume = |_| async {
            let mut failures = 0;
            while !self.is_stopping() && !has_failed.load(Relaxed) {
                match self.pop_durable(pop, Retry::Never).await {
                    Ok(messages) => {
                        failures = 0;
                        for message in messages {
                            self.process(&message, lease, guarded(|| handler(message.clone()))).await;
                        }
                    }
                    Err(error) => {
                        sleep(self.pause_after(error, &mut failures).inspect_err(|_| has_failed.store(true, Relaxed))?)
                            .await;
                    }
                }
            }
            Ok(())
        };
        join_all((0..check_concurrency(concurrency.unwrap_or(1))?).map(consume)).await.into_iter().collect()
    }

    async fn process(&self, message: &Message, lease: Duration, handling: impl Future<Output = Result<(), String>>) {
        let renewing = async {
            loop {
                sleep(lease / 3).await;
                while let Err(error) = self.extend(message, lease).await {
                    warn!(queue = message.queue, id = message.id, %error, "cannot renew a lease");
                    if error.code == "lease_lost" {
                        return pending().await;
                    }
                    sleep(lease / 20).await;
                }
            }
        };
        let settling = async {
            match handling.await {
                Ok(()) => self.ack(message).await,
                Err(error) => {
                    warn!(queue = message.queue, id = message.id, error, "a handler has failed");
                    self.nack(message, &error[..error.floor_char_boundary(4096)], None).await
                }
            }
        };
        if let Err(error) = tokio::select! { biased; result = settling => result, never = renewing => never } {
            warn!(queue = message.queue, id = message.id, %error, "a message may be delivered again");
        }
    }

    /// Makes every [`serve`](Self::serve) and [`work`](Self::work) of this client and its clones return, now and later.
    /// They first finish their pop, which waits up to a second, and what they have taken. Dropping their futures
    /// abandons that.
    pub fn stop_workers(&self) {
        self.is_stopping.store(true, Relaxed);
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }

    /// The pause after a worker's request has failed, or the error if it ends the worker.
    fn pause_after(&self, error: Error, failures: &mut usize) -> Result<Duration> {
        if !error.is_transient && error.status != Some(429) {
            return Err(error);
        }
        warn!(%error, "a worker's request has failed");
        *failures += 1;
        Ok(self.brokers.backoff(*failures, &error))
    }
}

fn check_concurrency(concurrency: usize) -> Result<usize> {
    match concurrency {
        1..=CONCURRENCY_MAX => Ok(concurrency),
        _ => Err(Error::invalid_input(format!("the concurrency must be from 1 to {CONCURRENCY_MAX}"))),
    }
}

/// Runs a handler, and turns its error or panic into text.
async fn guarded<R, E: Display, F: Future<Output = Result<R, E>>>(start: impl FnOnce() -> F) -> Result<R, String> {
    match AssertUnwindSafe(async { start().await }).catch_unwind().await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err("the handler has panicked".to_owned()),
    }
}

/// Handles a request, and returns the push of its reply if it has one.
async fn answer<T, R: Serialize, E: Display, F: Future<Output = Result<R, E>>>(
    queue: &str,
    handler: &impl Fn(T) -> F,
    payload: serde_json::Result<T>,
    inbox: Option<String>,
) -> Option<Reply> {
    let payload = payload.inspect_err(|error| warn!(queue, %error, "a request has the wrong type")).ok()?;
    let reply =
        guarded(|| handler(payload)).await.inspect_err(|error| warn!(queue, error, "a handler has failed")).ok()?;
    let push = ephemeral_push(&inbox?, None, reply).inspect_err(|error| warn!(queue, %error, "a reply is not JSON"));
    Some(Reply { push: push.ok()?, goes_alone: false })
}

/// How many of the first replies fit into a batch.
fn batch_length(replies: &VecDeque<Reply>) -> usize {
    let mut bytes = 0;
    let fits = |reply: &&Reply| {
        bytes += reply.push.len() + 1;
        bytes <= BATCH_BYTES_MAX && !reply.goes_alone
    };
    replies.iter().take_while(fits).count()
}

fn exchange_body(replies: &[Reply], pop: Option<(Serve<'_>, usize)>) -> Vec<u8> {
    let mut body = Vec::with_capacity(256 * (replies.len() + 1));
    body.extend_from_slice(br#"{"pushes":["#);
    for reply in replies {
        body.extend_from_slice(&reply.push);
        body.push(b',');
    }
    body.pop_if(|last| *last == b',');
    body.push(b']');
    if let Some((options, batch)) = pop {
        append_queue(&mut body, r#","pop":{"#, options.queue, options.partition);
        append(&mut body, r#","batch":"#, batch);
        append(&mut body, r#","autoAck":true,"wait":true,"timeout":"#, POP_WAIT.as_millis() as u64);
        body.push(b'}');
    }
    body.push(b'}');
    body
}

/// Returns the requests that were popped. The replies of a spoilt batch go back to `unsent`.
fn read_exchange<'a>(
    response: &'a Result<Bytes>,
    sent: Vec<Reply>,
    unsent: &mut VecDeque<Reply>,
) -> Result<Vec<Job<'a>>> {
    let is_refused = matches!(response, Err(Error { status: Some(400 | 413), .. }));
    if is_refused && sent.first().is_some_and(|reply| !reply.goes_alone) {
        unsent.extend(sent.into_iter().map(|reply| Reply { goes_alone: true, ..reply }));
        return Ok(Vec::new());
    }
    let exchanged: Exchanged<'_> = parse(response.as_ref().map_err(Error::clone)?)?;
    for push in exchanged.pushes.into_iter().filter(|push| push.status >= 300) {
        warn!(error = %Error::from(push), "the broker has refused a reply");
    }
    exchanged.pop_error.map_or(Ok(exchanged.messages), |outcome| Err(outcome.into()))
}
