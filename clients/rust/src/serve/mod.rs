//! The worker's side of calls. It uses a [`Stream`] where it can, and otherwise `exchange`.

mod stream;

use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    fmt::Display,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt, TryFutureExt,
    future::{Fuse, FusedFuture, OptionFuture},
    stream::FuturesUnordered,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};
use tracing::warn;

use self::stream::Stream;
use crate::{
    Client, Error, Result, Serve, WorkerError,
    brokers::{self, BATCH_BYTES_MAX, Retry},
    error::Outcome,
    json::{append, append_queue, ephemeral_push, parse},
    workers::{POP_WAIT, check_concurrency, guarded},
};

/// How long handlers that never suspend run before their replies are sent.
const SLICE: Duration = Duration::from_millis(5);

/// A pop takes only as many calls as can start within this time, judged by the last batch. The first takes one.
const START_MAX: Duration = Duration::from_millis(20);

const REPLY_REFUSED: &str = "reply_refused";

/// A call, as a handler of [`serve_calls`](Client::serve_calls) gets it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Request<T> {
    /// What the caller has sent.
    pub payload: T,
    /// Its headers.
    pub headers: BTreeMap<String, String>,
    deadline: Option<Instant>,
}

impl<T> Request<T> {
    /// For how long the caller still waits, if it has set a deadline. Pass it on to further calls.
    pub fn deadline(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }
}

struct Reply {
    /// The JSON of a push to an inbox.
    push: Vec<u8>,
    /// Whom to tell if the broker refuses it. An older one refuses that too.
    inbox: Option<String>,
    /// Whether it was in a batch that one bad reply may have spoilt.
    goes_alone: bool,
}

/// The response to an exchange, or a line of a stream.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Exchanged<'a> {
    pushes: Vec<Outcome>,
    pop_error: Option<Outcome>,
    #[serde(borrow)]
    messages: Vec<Job<'a>>,
    open: usize,
    stopping: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Job<'a> {
    #[serde(borrow)]
    payload: &'a RawValue,
    reply_to: Option<String>,
    deadline_ms: Option<u64>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
}

impl<'a> Exchanged<'a> {
    /// Logs the replies that were refused, and returns the result of the pop.
    fn into_jobs(self) -> Result<Vec<Job<'a>>> {
        for push in self.pushes.into_iter().filter(|push| push.status >= 300) {
            warn!(error = %Error::from(push), "the broker has refused a reply");
        }
        self.pop_error.map_or(Ok(self.messages), |outcome| Err(outcome.into()))
    }
}

impl Job<'_> {
    /// Also returns its inbox.
    fn into_request<T: DeserializeOwned>(self, now: Instant) -> (serde_json::Result<Request<T>>, Option<String>) {
        let Self { payload, reply_to, deadline_ms, headers } = self;
        let deadline = deadline_ms.map(|left_ms| now + Duration::from_millis(left_ms));
        (serde_json::from_str(payload.get()).map(|payload| Request { payload, headers, deadline }), reply_to)
    }
}

impl Client {
    /// Answers the requests of an ephemeral queue with what the handler returns, until
    /// [`stop_workers`](Self::stop_workers).
    ///
    /// A request is handled at most once. If it is no `T`, or the handler fails or panics, that is logged and the
    /// caller gets `no_reply` with the reason `handler_failed`. No handler starts after its call's deadline.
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
        let failed = |error| WorkerError::new(WorkerError::HANDLER_FAILED, error);
        self.serve_calls(queue, move |request| handler(request.payload).map_err(failed)).await
    }

    /// The same for a handler that reads headers or the deadline, or has errors of its own for the caller.
    ///
    /// # Errors
    /// As for [`serve`](Self::serve).
    pub async fn serve_calls<'a, T, R, F>(
        &self,
        queue: impl Into<Serve<'a>>,
        handler: impl Fn(Request<T>) -> F,
    ) -> Result<()>
    where
        T: DeserializeOwned,
        R: Serialize,
        F: Future<Output = Result<R, WorkerError>>,
    {
        self.run_worker(self.answer_calls(queue.into(), handler)).await
    }

    async fn answer_calls<T, R, F>(&self, options: Serve<'_>, handler: impl Fn(Request<T>) -> F) -> Result<()>
    where
        T: DeserializeOwned,
        R: Serialize,
        F: Future<Output = Result<R, WorkerError>>,
    {
        let (handler, unstarted) = (&handler, &AtomicUsize::new(0));
        let concurrency = check_concurrency(options.concurrency.unwrap_or(64))?;
        let batch_max = &AtomicUsize::new(1);
        let (mut running, mut replies) = (FuturesUnordered::new(), VecDeque::new());
        // Without a stream, replies go with the next pop. While that waits, they take a second connection.
        let (mut popping, mut pushing) = (pin!(Fuse::terminated()), pin!(Fuse::terminated()));
        let (mut failures, mut pause, mut result) = (0, Duration::ZERO, Ok(()));
        let mut popping_at = self.brokers.current();
        let (mut opening, mut stream) = (pin!(Fuse::terminated()), None::<Stream<'_>>);
        // Where and until when there is no new stream. After each, an exchange has to succeed first.
        let (mut paused, mut may_stream) = ((popping_at, Instant::now()), true);
        let mut jobs = Vec::new();
        loop {
            let (slice_end, mut must_yield) = (Instant::now() + SLICE, false);
            while !must_yield && let Some(Some(reply)) = running.next().now_or_never() {
                replies.extend(reply);
                must_yield = Instant::now() > slice_end;
            }
            // Requests wait better in their queue, where other workers can take them and the broker sees an overload.
            let is_behind = must_yield && unstarted.load(Relaxed) > 0;
            let may_pop = result.is_ok() && !self.is_stopping();
            let room = |unsent| concurrency.saturating_sub(running.len() + unsent).min(batch_max.load(Relaxed));
            if let Some(stream) = &mut stream {
                if !may_pop {
                    stream.drain();
                }
                stream.send(&mut replies, options, |unsent| if is_behind { 0 } else { room(unsent) });
            }
            if stream.take_if(|stream| stream.has_ended()).is_some() {
                paused.1 = Instant::now() + stream::PAUSE;
            }
            if may_pop && !is_behind && stream.is_none() && opening.is_terminated() && popping.is_terminated() {
                let count = if pause.is_zero() { batch_length(&replies) } else { 0 };
                let (free, current) = (room(replies.len() - count), self.brokers.current());
                if may_stream && (!Arc::ptr_eq(paused.0, current) || paused.1 <= Instant::now()) {
                    (paused.0, may_stream) = (current, false);
                    opening.set(Stream::open(&self.brokers, current).fuse());
                } else if free > 0 {
                    popping_at = current;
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
                opened = &mut opening, if may_pop && !opening.is_terminated() => match opened {
                    Ok(opened) => stream = Some(opened),
                    Err(pause) => paused.1 = Instant::now() + pause,
                },
                Some(input) = OptionFuture::from(stream.as_mut().map(Stream::input)) => {
                    let (stream, now) = (stream.as_mut().expect("it has input"), Instant::now());
                    stream.read(input, &mut replies, |job| jobs.push(job.into_request(now)));
                }
                (sent, response) = &mut pushing, if !pushing.is_terminated() => {
                    if let Err(error) = read_exchange(&response, sent, &mut replies) {
                        warn!(queue = options.queue, %error, "replies may be lost");
                    }
                }
                (sent, response) = &mut popping, if !popping.is_terminated() =>
                    match read_exchange(&response, sent, &mut replies) {
                        Ok(popped) => {
                            (failures, pause, may_stream) = (0, Duration::ZERO, true);
                            let now = Instant::now();
                            jobs.extend(popped.into_iter().map(|job| job.into_request(now)));
                        }
                        Err(error) => {
                            may_stream = false;
                            if response.is_ok() && error.is_transient && !error.is_about_owner() {
                                self.brokers.fail_over(popping_at);
                            }
                            result = self.pause_after(error, &mut failures).map(|next| pause = next);
                        }
                    },
                else => return result,
            }
            unstarted.fetch_add(jobs.len(), Relaxed);
            let (now, batch) = (Instant::now(), jobs.len());
            running.extend(jobs.drain(..).map(|(request, inbox)| async move {
                if unstarted.fetch_sub(1, Relaxed) == 1 {
                    fit_batch(batch_max, batch, now.elapsed());
                }
                answer(options.queue, handler, request, inbox).await
            }));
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
        let (route, body) = ("ephemeral/exchange", &body);
        let request = brokers::Request { route, body, retry, wait, is_movable: true, ..brokers::Request::default() };
        (replies, self.brokers.send(request).await)
    }
}

/// Takes the time until the last handler of a batch has started.
fn fit_batch(batch_max: &AtomicUsize, batch: usize, start: Duration) {
    if start > START_MAX {
        batch_max.store(((batch as f64 * START_MAX.div_duration_f64(start)) as usize).max(1), Relaxed);
    } else {
        batch_max.fetch_max(2 * batch, Relaxed);
    }
}

/// Handles a request, and returns the push of its reply if it has one.
async fn answer<T, R: Serialize, F: Future<Output = Result<R, WorkerError>>>(
    queue: &str,
    handler: &impl Fn(Request<T>) -> F,
    request: serde_json::Result<Request<T>>,
    inbox: Option<String>,
) -> Option<Reply> {
    let result = match request {
        Ok(request) if request.deadline() == Some(Duration::ZERO) => return None,
        Ok(request) => guarded(|| handler(request).map(Ok::<_, Infallible>)).await,
        Err(error) => Err(format!("the request has the wrong type: {error}")),
    };
    let result =
        result.unwrap_or_else(|text| Err(WorkerError::new(WorkerError::HANDLER_FAILED, text))).map_err(|mut error| {
            if error.code == WorkerError::HANDLER_FAILED {
                warn!(queue, error = std::mem::take(&mut error.message), "a handler has failed");
            }
            error
        });
    let inbox = inbox?;
    Some(match result.map(|reply| ephemeral_push(&inbox, None, reply, &[])) {
        Ok(Ok(push)) => Reply { push, inbox: Some(inbox), goes_alone: false },
        Ok(Err(error)) => {
            warn!(queue, %error, "a reply is not JSON");
            Reply::of_error(inbox, &WorkerError::new(REPLY_REFUSED, ""))
        }
        Err(error) => Reply::of_error(inbox, &error),
    })
}

impl Reply {
    fn of_error(inbox: String, error: &WorkerError) -> Self {
        let mut push = Vec::new();
        append_queue(&mut push, "{", &inbox, None);
        append(&mut push, r#","messages":[{"error":"#, error);
        push.extend_from_slice(b"}]}");
        Self { push, inbox: (error.code != REPLY_REFUSED).then_some(inbox), goes_alone: false }
    }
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
    let refusal = |inbox| Reply { goes_alone: true, ..Reply::of_error(inbox, &WorkerError::new(REPLY_REFUSED, "")) };
    if is_refused {
        unsent.extend(sent.into_iter().filter_map(|reply| reply.inbox).map(refusal));
    }
    parse::<Exchanged<'_>>(response.as_ref().map_err(Error::clone)?)?.into_jobs()
}
