//! A worker on one connection, by the route `serve`. Replies leave without waiting for a response, and carry new credit.
//!
//! After any trouble a stream drains, and the worker goes back to `exchange`, which knows how to renew a token, retry
//! and split a batch.

use std::{
    collections::VecDeque,
    future::poll_fn,
    mem::take,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::{Instant, Sleep, sleep};
use tracing::warn;

use super::{Exchanged, Job, Reply, batch_length, exchange_body};
use crate::{
    Error, Result, Serve,
    brokers::{BATCH_BYTES_MAX, Brokers},
    calls::probe,
    connection::{Connection, Endpoint},
    json::parse,
    silence::POPS_SILENCE,
    workers::POP_WAIT,
};

const ROUTE: &str = "ephemeral/serve";
/// For how long a worker keeps to `exchange` after trouble, and at an older broker or a proxy.
pub(super) const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_UNSUPPORTED: Duration = Duration::from_mins(1);

pub(super) struct Stream<'a> {
    brokers: &'a Brokers,
    connection: Connection,
    /// The requests whose responses have not ended, oldest first.
    awaited: VecDeque<Sent>,
    /// How many more calls the broker may deliver.
    credit: usize,
    /// How much of that the current response has passed on.
    open: usize,
    state: State,
    silence: BoxFuture<'a, ()>,
    /// When the last response has to have ended. That counts from the write, which a handler that blocks may delay.
    limit: Pin<Box<Sleep>>,
    has_unwritten: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Open,
    /// It takes no more requests, and ends with its last response.
    Draining,
    /// The same, and the broker has not served what it leaves without a response.
    Closing,
}

#[derive(Default)]
struct Sent {
    /// Empty once they are known to have arrived.
    replies: Vec<Reply>,
    batch: usize,
}

impl<'a> Stream<'a> {
    /// Fails with the pause before the next attempt.
    pub async fn open(brokers: &'a Brokers, endpoint: &'a Arc<Endpoint>) -> Result<Self, Duration> {
        if brokers.token.is_missing() {
            brokers.token.replace(0).await.map_err(|_| PAUSE)?;
        }
        let mut silence = brokers.until_silent(endpoint, POPS_SILENCE).boxed();
        let connection = tokio::select! {
            biased;
            probed = probe(endpoint, ROUTE, b"{}") => match probed {
                Ok((connection, true)) => connection,
                Ok(_) | Err(Error { status: Some(404), .. }) => return Err(PAUSE_UNSUPPORTED),
                Err(_) => return Err(PAUSE),
            },
            () = &mut silence => return Err(PAUSE),
        };
        let ((awaited, credit, open), limit) = (Default::default(), Box::pin(sleep(POP_WAIT)));
        Ok(Self {
            brokers,
            connection,
            awaited,
            credit,
            open,
            state: State::Open,
            silence,
            limit,
            has_unwritten: false,
        })
    }

    /// Whether no more calls can arrive.
    pub fn has_ended(&self) -> bool {
        self.state != State::Open && self.awaited.is_empty()
    }

    pub fn drain(&mut self) {
        if self.state == State::Open {
            self.state = State::Draining;
        }
    }

    /// Queues the replies that it can take. They carry credit, which goes alone only if the broker has none left.
    /// `credit_max` takes the number of replies that stay behind.
    pub fn send(&mut self, replies: &mut VecDeque<Reply>, options: Serve<'_>, credit_max: impl Fn(usize) -> usize) {
        let is_stale = self.awaited.is_empty() && !self.connection.is_reusable(Instant::now());
        if is_stale || !Arc::ptr_eq(self.brokers.current(), &self.connection.endpoint) {
            self.drain();
        }
        if self.state != State::Open {
            return;
        }
        // The broker closes the connection of a body above its limit.
        let is_small = |reply: &Reply| !reply.goes_alone && reply.push.len() < BATCH_BYTES_MAX;
        let mut small = take(replies);
        if !small.iter().all(is_small) {
            (small, *replies) = small.into_iter().partition(is_small);
        }
        let mut batch = credit_max(replies.len()).saturating_sub(self.credit);
        while !small.is_empty() || (batch > 0 && self.credit == 0) {
            let replies: Vec<_> = small.drain(..batch_length(&small)).collect();
            let batch = if small.is_empty() { take(&mut batch) } else { 0 };
            self.connection.send("POST", ROUTE, &exchange_body(&replies, (batch > 0).then_some((options, batch))));
            self.awaited.push_back(Sent { replies, batch });
            (self.credit, self.has_unwritten) = (self.credit + batch, true);
        }
    }

    /// Writes what is queued, and waits for something to [`read`](Self::read).
    pub fn input(&mut self) -> impl Future<Output = Result<()>> {
        poll_fn(|context| self.poll_input(context))
    }

    fn poll_input(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        if take(&mut self.has_unwritten) {
            self.limit.as_mut().reset(Instant::now() + POP_WAIT + self.brokers.timeout);
        }
        let polled = self.connection.poll_input(context);
        let is_waiting = polled.is_pending() && !self.awaited.is_empty();
        if is_waiting && (self.silence.poll_unpin(context).is_ready() || self.limit.poll_unpin(context).is_ready()) {
            return Poll::Ready(Err(Error::silent()));
        }
        polled
    }

    /// Passes on the calls that have arrived. Replies that the broker has not served go back to `unsent`.
    pub fn read(&mut self, input: Result<()>, unsent: &mut VecDeque<Reply>, on_job: impl FnMut(Job<'_>)) {
        let Err(error) = input.and_then(|()| self.read_responses(unsent, on_job)) else { return };
        let awaited = take(&mut self.awaited);
        if self.state == State::Closing {
            unsent.extend(awaited.into_iter().flat_map(|sent| sent.replies));
        } else if !awaited.is_empty() {
            warn!(%error, "a worker's request has failed");
            self.brokers.fail_over(&self.connection.endpoint);
        }
        self.drain();
    }

    fn read_responses(&mut self, unsent: &mut VecDeque<Reply>, mut on_job: impl FnMut(Job<'_>)) -> Result<()> {
        loop {
            let searched = self.connection.decoder.body.len();
            let is_complete = self.connection.advance()?;
            if self.connection.decoder.head.status == 200
                && let Some(end) = memchr::memrchr(b'\n', &self.connection.decoder.body[searched..])
            {
                let (lines, mut start) = (self.connection.take(searched + end + 1), 0);
                for end in memchr::memchr_iter(b'\n', &lines) {
                    self.read_line(parse(&lines[std::mem::replace(&mut start, end + 1)..end])?, &mut on_job);
                }
            }
            if !is_complete {
                return Ok(());
            }
            let sent = self.awaited.pop_front().ok_or_else(|| Error::bad_response("a response without a request"))?;
            self.credit = take(&mut self.open) + self.awaited.iter().map(|sent| sent.batch).sum::<usize>();
            if self.connection.finish().is_err() {
                unsent.extend(sent.replies);
                self.drain();
            }
            if self.connection.decoder.head.closes {
                self.state = State::Closing;
                return Err(Error::new("connection_lost", "the broker has closed the connection"));
            }
        }
    }

    fn read_line(&mut self, line: Exchanged<'_>, on_job: impl FnMut(Job<'_>)) {
        if let Some(sent) = self.awaited.front_mut() {
            sent.replies.clear();
        }
        (self.credit, self.open) = (self.credit.saturating_sub(line.messages.len()), line.open);
        if line.stopping {
            self.state = State::Closing;
            self.brokers.fail_over(&self.connection.endpoint);
        }
        match line.into_jobs() {
            Ok(jobs) => jobs.into_iter().for_each(on_job),
            Err(_) => self.drain(),
        }
    }
}
