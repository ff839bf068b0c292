//! The pop of a worker on the route `serve`. It pops again after each delivery, and passes from one request of its connection to the next.
//! So a reply disturbs no pop that waits, wherever that is.

use std::{
    mem,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use queen_ephemeral::{Millis, Pop};
use queen_runtime::Deadline;
use queen_wire::body::ITEMS_MAX;

use super::{Exchange, ExchangeResult};
use crate::shard::{
    error::ApiError,
    pending::{Operation, Outcome},
    protocol::PopAsk,
};

/// How long a pop goes on while its client is in the middle of a request, or does not read. Most requests arrive within this time, and
/// in a cluster a pause lets newer messages overtake those on their way.
const STALL_MAX: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(crate) struct Feed {
    /// As the latest request with a pop has asked for it.
    pop: Option<PopAsk>,
    ends_ms: Millis,
    /// How many more messages the client takes.
    credit: u32,
    popping: Option<Operation>,
    /// When the pop pauses, while the connection waits for its client.
    stall: Option<Deadline>,
    /// Whether the pop has been tried since that request.
    is_tried: bool,
    /// The acks and pushes of the current request, and whether the pop has to wait for them.
    writes: Option<Exchange>,
    waits_for_writes: bool,
    /// Whether that request is empty. Its client wants to hear from the broker.
    is_ping: bool,
    /// How many requests it has had.
    requests: u64,
}

/// What a line of the response is about.
pub(crate) enum FeedItem {
    Writes(Box<ExchangeResult>),
    /// Messages, or the pop's error.
    Popped(Outcome),
}

impl FeedItem {
    /// About the [work](queen_coop) of its line.
    pub(crate) fn units(&self) -> usize {
        match self {
            Self::Writes(result) => result.units(),
            Self::Popped(outcome) => 2 * outcome.units(),
        }
    }
}

impl Feed {
    pub(crate) fn pop(&self) -> Option<&PopAsk> {
        self.pop.as_ref()
    }

    pub(crate) fn credit(&self) -> u32 {
        self.credit
    }

    pub(crate) fn is_ping(&self) -> bool {
        self.is_ping
    }

    /// Whether its client has sent a request behind another, and so knows what to do if the pop ends early.
    pub(crate) fn is_pipelined(&self) -> bool {
        self.requests > 1
    }

    pub(crate) fn begin_response(&mut self, writes: Option<Exchange>, pop_has_to_wait: bool, has_pop: bool) {
        (self.is_ping, self.waits_for_writes) = (writes.is_none() && !has_pop, pop_has_to_wait);
        (self.writes, self.requests) = (writes, self.requests + 1);
        self.popping.take_if(|_| pop_has_to_wait);
    }

    /// Adds credit. A pop that waits goes on unless the new one is for other messages: a new one could overtake those on their way to it.
    pub(crate) fn renew(&mut self, pop: PopAsk, credit: u32, now_ms: Millis) {
        let is_same = |old: &PopAsk| {
            (&old.key, &old.partition, &old.group, old.auto_ack) == (&pop.key, &pop.partition, &pop.group, pop.auto_ack)
        };
        self.popping.take_if(|_| !self.pop.as_ref().is_some_and(is_same));
        (self.ends_ms, self.credit, self.is_tried) = (now_ms + pop.wait_ms, self.credit.saturating_add(credit), false);
        self.pop = Some(pop);
    }

    /// Ends the pop with an error.
    pub(crate) fn refuse(&mut self, error: ApiError) {
        self.stop();
        self.popping = Some(Operation::Ended(Some(Outcome::Refused(error))));
    }

    /// Says that the next poll has to wait for the client. If that lasts, the pop pauses, and its messages go to other workers.
    pub(crate) fn step_aside(&mut self, cx: &mut Context<'_>) {
        if let Some(Operation::Remote(pending)) = &mut self.popping {
            pending.step_aside();
        }
        let start = || Deadline::until(Instant::now() + STALL_MAX);
        // Without a pop, `popping` holds a refusal that the client has yet to get.
        if self.pop.is_some() && self.is_popping() && self.stall.get_or_insert_with(start).poll(cx).is_ready() {
            self.pause();
        }
    }

    pub(crate) fn is_popping(&self) -> bool {
        self.popping.is_some()
    }

    /// Takes the pop out of its queue until the next poll.
    pub(crate) fn pause(&mut self) {
        self.popping = None;
    }

    /// Ends the pop.
    pub(crate) fn stop(&mut self) {
        (self.pop, self.popping, self.credit) = (None, None, 0);
    }

    /// Counts a delivery. A client quota is charged when the response ends, so that has to be now.
    pub(crate) fn note_delivery(&mut self, messages: u32) {
        self.credit = self.credit.saturating_sub(messages);
        if self.pop.as_ref().is_some_and(|pop| pop.bytes_max.is_some()) {
            self.stop();
        }
    }

    /// Whether the acks and pushes of the current request are done.
    pub(crate) fn may_pass_on(&self) -> bool {
        self.writes.is_none()
    }

    /// Whether the response has no more lines.
    pub(crate) fn is_done(&self) -> bool {
        self.writes.is_none() && self.popping.is_none() && self.credit == 0
    }

    /// Ready with `None` when the response has no more lines. `start` starts a pop.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        now_ms: impl Fn() -> Millis,
        start: impl Fn(Pop<'_>) -> Result<Operation, ApiError>,
    ) -> Poll<Option<FeedItem>> {
        self.stall = None;
        if let Some(Poll::Ready(result)) = self.writes.as_mut().map(|writes| writes.poll(cx)) {
            self.writes = None;
            if result.has_news() {
                return Poll::Ready(Some(FeedItem::Writes(Box::new(result))));
            }
        }
        while !(self.waits_for_writes && self.writes.is_some()) {
            if self.popping.is_none() {
                let (Some(pop), 1..) = (&self.pop, self.credit) else { break };
                let wait_ms = self.ends_ms.saturating_sub(now_ms());
                if mem::replace(&mut self.is_tried, true) && wait_ms == 0 {
                    break;
                }
                let batch = self.credit.min(if pop.bytes_max.is_some() { pop.batch } else { ITEMS_MAX as u32 });
                let started = start(Pop { batch, wait_ms, ..pop.as_pop() });
                self.popping = Some(started.unwrap_or_else(|error| Operation::Ended(Some(Outcome::Refused(error)))));
            }
            let outcome = ready!(self.popping.as_mut().expect("it was started").poll(cx));
            self.popping = None;
            match outcome {
                Outcome::Popped(_, None) if self.is_tried => self.stop(),
                // It was an earlier request's.
                Outcome::Popped(_, None) => {}
                outcome => {
                    if matches!(outcome, Outcome::Refused(_)) {
                        self.stop();
                    }
                    return Poll::Ready(Some(FeedItem::Popped(outcome)));
                }
            }
        }
        if self.writes.is_some() { Poll::Pending } else { Poll::Ready(None) }
    }
}
