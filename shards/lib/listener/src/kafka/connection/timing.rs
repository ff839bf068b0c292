//! Times a connection's requests for the shard's list of [slow ones](crate::slow).
//!
//! Each frame gets a stopwatch when its first bytes arrive. A handler says in [`Client::wait`] what it waits for, and a lap
//! ends whenever that changes.

use std::{collections::VecDeque, sync::Arc, time::Instant};

use queen_wire::kafka::Api;

use crate::{
    kafka::{
        Host,
        client::{Client, Wait},
    },
    net::stream::Stream,
    slow::{Cause, LARGE_RESPONSE_BYTES, SlowRequests, Stopwatch, Subject},
};

/// What is known of the time of a connection's requests.
pub(super) struct Timing<'c> {
    slow: &'c SlowRequests,
    /// Of the incomplete frame.
    receiving: Option<Stopwatch>,
    /// Of the frames that have not started, in their order.
    queued: VecDeque<Stopwatch>,
    /// Of the request whose handler is running, and of the produce requests before it.
    current: Option<Timed>,
    committing: VecDeque<Option<Timed>>,
    /// When the last wait ended that the client had asked for. A request behind it was meant to wait, too.
    wished_until: Option<Instant>,
    /// The last request with a large response, until that is written.
    sending: Option<(Stopwatch, Subject)>,
}

/// A request that has started.
struct Timed {
    watch: Stopwatch,
    api: Api,
    bytes: usize,
    topic: Option<Arc<str>>,
    /// What it has waited for since the last lap. `None` during the first run of its handler.
    wait: Option<Wait>,
}

impl<'c> Timing<'c> {
    pub(super) fn new(slow: &'c SlowRequests) -> Self {
        let (queued, committing) = Default::default();
        Self { slow, receiving: None, queued, current: None, committing, wished_until: None, sending: None }
    }

    /// Is called after a read. `frames` have not started, and another may be incomplete.
    pub(super) fn has_read(&mut self, stream: &Stream, frames: usize, has_partial_frame: bool) {
        let arrival = stream.tcp().arrival().unwrap_or_else(Instant::now);
        if let Some(watch) = &mut self.receiving {
            watch.awaited(Cause::Socket, arrival, self.slow.timeline());
        }
        while self.queued.len() < frames {
            self.queued.push_back(self.receiving.take().unwrap_or_else(|| Stopwatch::new(arrival)));
        }
        if has_partial_frame {
            self.receiving.get_or_insert_with(|| Stopwatch::new(arrival));
        }
    }

    /// Is called when the next frame starts.
    pub(super) fn starts(&mut self, client: &Client<'_, impl Host>, frame: &[u8]) {
        let api = frame.first_chunk().and_then(|key| Api::from_key(i16::from_be_bytes(*key)));
        self.current = self.queued.pop_front().zip(api).map(|(mut watch, api)| {
            watch.wished(self.wished_until.unwrap_or(watch.at()));
            watch.ran(Cause::Turn, Instant::now(), self.slow.timeline());
            client.wait.set(Wait::For(if api == Api::Heartbeat { Cause::Lane } else { Cause::Store }));
            Timed { watch, api, bytes: frame.len(), topic: None, wait: None }
        });
        client.topic.take();
    }

    /// Is called when the running handler has to wait.
    pub(super) fn waits(&mut self, wait: Wait) {
        if let Some(timed) = self.current.as_mut().filter(|timed| timed.wait != Some(wait)) {
            self.wished_until = timed.lap(self.slow).or(self.wished_until);
            timed.wait = Some(wait);
        }
    }

    /// Is called when the running handler has handed its batches to storage.
    pub(super) fn commits(&mut self, client: &Client<'_, impl Host>) {
        self.waits(Wait::For(Cause::Store));
        self.committing.push_back(self.current.take().map(|timed| Timed { topic: client.topic.take(), ..timed }));
    }

    /// Is called when a request has ended: the first one that was committing, or else the running one.
    pub(super) fn ends(&mut self, client: &Client<'_, impl Host>, has_committed: bool, response_bytes: usize) {
        let timed = if has_committed {
            self.committing.pop_front().flatten()
        } else {
            self.current.take().map(|timed| Timed { topic: client.topic.take(), ..timed })
        };
        let Some(mut timed) = timed else { return };
        self.wished_until = timed.lap(self.slow).or(self.wished_until);
        let subject = || Subject {
            protocol: "kafka",
            route: timed.api.name(),
            tenant: client.principal.get().map(|principal| principal.tenant),
            queue: timed.topic.as_deref().map(Into::into),
            bytes: timed.bytes,
        };
        if response_bytes < LARGE_RESPONSE_BYTES {
            self.slow.record(&timed.watch, subject);
        } else if let Some((watch, subject)) = self.sending.replace((timed.watch.clone(), subject())) {
            self.slow.record(&watch, || subject);
        }
    }

    /// Is called before and after the socket is written to. `cause` is what the time up to now was spent on.
    pub(super) fn writing(&mut self, cause: Cause) {
        if let Some((watch, _)) = &mut self.sending {
            match cause {
                Cause::Socket => watch.awaited(cause, Instant::now(), self.slow.timeline()),
                _ => watch.ran(cause, Instant::now(), self.slow.timeline()),
            }
        }
    }

    /// Is called when all responses are written.
    pub(super) fn written(&mut self) {
        if let Some((watch, subject)) = self.sending.take() {
            self.slow.record(&watch, || subject);
        }
    }
}

impl Drop for Timing<'_> {
    fn drop(&mut self) {
        self.writing(Cause::Socket);
        self.written();
    }
}

impl Timed {
    /// Ends a lap. Returns the time, if the client has asked for that wait.
    fn lap(&mut self, slow: &SlowRequests) -> Option<Instant> {
        let now = Instant::now();
        match self.wait {
            None => self.watch.ran(Cause::Work, now, slow.timeline()),
            Some(Wait::For(cause)) => self.watch.awaited(cause, now, slow.timeline()),
            Some(Wait::Wished) => self.watch.wished(now),
        }
        (self.wait == Some(Wait::Wished)).then_some(now)
    }
}
