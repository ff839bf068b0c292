//! A running exchange: its parts, which end at different times, and the response body that joins their results.

mod feed;

use std::{
    rc::Rc,
    task::{Context, Poll},
};

use futures_util::{
    FutureExt,
    future::{LocalBoxFuture, join_all},
};
use queen_wire::json::write::{Value, member};

pub(crate) use self::feed::{Feed, FeedItem};
use crate::{
    http::{Edge, reply::append_results},
    shard::{
        error::ApiError,
        pending::{Operation, Outcome},
        protocol::{AckResults, PopAsk},
    },
};

/// Up to this many running pushes are all polled at each wake. More are worth an allocation each, for their own wakers.
const POLLED_TOGETHER_MAX: usize = 128;

/// One part of an exchange.
pub(crate) enum Part {
    /// A pop that starts once the other parts are done.
    Deferred(Box<PopAsk>),
    /// It is still running.
    Waiting(Operation),
    /// It has this result.
    Done(Outcome),
}

impl Part {
    /// Polls the operation. Returns false while it runs.
    fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        if let Self::Waiting(operation) = self {
            let Poll::Ready(outcome) = operation.poll(cx) else { return false };
            *self = Self::Done(outcome);
        }
        true
    }

    async fn finished(self) -> Self {
        if let Self::Waiting(operation) = self { Self::Done(operation.outcome().await) } else { self }
    }

    fn outcome(self) -> Outcome {
        match self {
            Self::Done(outcome) => outcome,
            Self::Deferred(_) | Self::Waiting(_) => unreachable!("every part is done"),
        }
    }
}

/// An exchange that is not answered yet. Dropping it requeues the messages of its pop.
pub(crate) struct Exchange {
    edge: Rc<Edge>,
    acks: Option<Part>,
    pushes: Option<Vec<Part>>,
    /// Has the pushes instead, while many of them run.
    many_pushes: Option<LocalBoxFuture<'static, Vec<Part>>>,
    push_count: usize,
    pop: Option<Part>,
    has_needed_peer: bool,
}

impl Exchange {
    pub(crate) fn new(edge: &Rc<Edge>, acks: Option<Part>, mut pushes: Option<Vec<Part>>, pop: Option<Part>) -> Self {
        let mut parts = acks.iter().chain(pushes.iter().flatten()).chain(&pop);
        let has_needed_peer = parts.any(|part| matches!(part, Part::Waiting(operation) if operation.needs_peer()));
        let push_count = pushes.as_ref().map_or(0, Vec::len);
        let many_pushes = pushes
            .take_if(|pushes| {
                pushes.iter().filter(|push| matches!(push, Part::Waiting(_))).count() > POLLED_TOGETHER_MAX
            })
            .map(|pushes| join_all(pushes.into_iter().map(Part::finished)).boxed_local());
        Self { edge: Rc::clone(edge), acks, pushes, many_pushes, push_count, pop, has_needed_peer }
    }

    /// Whether a part of it was sent to another node.
    pub(super) fn has_needed_peer(&self) -> bool {
        self.has_needed_peer
    }

    /// The number of its pushes.
    pub(super) fn items(&self) -> usize {
        self.push_count
    }

    /// Ready once every part is done.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ExchangeResult> {
        if let Some(Poll::Ready(pushes)) = self.many_pushes.as_mut().map(|pushes| pushes.poll_unpin(cx)) {
            (self.pushes, self.many_pushes) = (Some(pushes), None);
        }
        let parts = self.acks.iter_mut().chain(self.pushes.iter_mut().flatten()).chain(&mut self.pop);
        let waiting = parts.map(|part| part.poll(cx)).filter(|done| !done).count();
        if waiting > 0 || self.many_pushes.is_some() {
            return Poll::Pending;
        }
        if let Some(Part::Deferred(pop)) = self.pop.take_if(|pop| matches!(pop, Part::Deferred(_))) {
            self.pop =
                Some(self.edge.route_pop(*pop).map_or_else(|error| Part::Done(Outcome::Refused(error)), Part::Waiting));
            return self.poll(cx);
        }
        Poll::Ready(ExchangeResult {
            acks: self.acks.take().map(Part::outcome),
            pushes: self.pushes.take().map(|pushes| pushes.into_iter().map(Part::outcome).collect()),
            pop: self.pop.take().map(Part::outcome),
        })
    }

    /// Ends the pop's wait. If it has no result yet, it gets `nothing`.
    pub(super) fn end_pop(&mut self, nothing: Outcome) {
        if let Some(pop @ (Part::Deferred(_) | Part::Waiting(_))) = &mut self.pop {
            *pop = Part::Done(nothing);
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if let Some(Part::Done(Outcome::Popped(_, Some(claimed)))) = self.pop.take() {
            claimed.requeue(&self.edge);
        }
    }
}

/// The result of an exchange. Parts that the request did not have are `None`.
pub(crate) struct ExchangeResult {
    pub(super) acks: Option<Outcome>,
    pub(super) pushes: Option<Vec<Outcome>>,
    pub(super) pop: Option<Outcome>,
}

impl ExchangeResult {
    /// Whether it says more than that all pushes were accepted.
    pub(super) fn has_news(&self) -> bool {
        self.acks.is_some() || self.pushes.iter().flatten().any(|push| !matches!(push, Outcome::Pushed(_)))
    }

    /// About the [work](queen_coop) of rendering it.
    pub(super) fn units(&self) -> usize {
        self.acks.iter().chain(self.pushes.iter().flatten()).chain(&self.pop).map(Outcome::units).sum()
    }

    /// Takes what the response says. The claim on the messages stays.
    pub(super) fn body<'q>(&mut self, queue: &'q str) -> ExchangeBody<'q> {
        let error = |outcome: &Outcome| match outcome {
            Outcome::Refused(error) => error.clone(),
            _ => unreachable!("a part ends with a result of its own kind or with an error"),
        };
        let acked = |outcome| if let Outcome::Acked(results) = outcome { Ok(results) } else { Err(error(&outcome)) };
        let pushed = |outcome| if let Outcome::Pushed(count) = outcome { Ok(count) } else { Err(error(&outcome)) };
        ExchangeBody {
            acks: self.acks.take().map(acked),
            pushes: self.pushes.take().map(|pushes| pushes.into_iter().map(pushed).collect()),
            queue,
            messages: self.pop.as_mut().map(|pop| match pop {
                Outcome::Popped(messages, _) => Ok(messages.take_json()),
                refused => Err(error(refused)),
            }),
        }
    }
}

/// The response to an exchange.
pub(super) struct ExchangeBody<'q> {
    acks: Option<Result<AckResults, ApiError>>,
    pushes: Option<Vec<Result<u32, ApiError>>>,
    queue: &'q str,
    messages: Option<Result<Vec<u8>, ApiError>>,
}

impl ExchangeBody<'_> {
    /// Appends `{"results":[…],"pushes":[…],"queue":…,"messages":[…]}`. A part that failed has its error instead.
    pub(super) fn render(&self, out: &mut Vec<u8>) {
        Value::new(out).object(|out| {
            match &self.acks {
                None => {}
                Some(Ok(results)) => append_results(out, results),
                Some(Err(error)) => append_error(member(out, "acksError"), error),
            }
            if let Some(pushes) = &self.pushes {
                member(out, "pushes").array(pushes, |push, value| match push {
                    Ok(messages) => value.object(|out| {
                        member(out, "status").number(201);
                        member(out, "pushed").number((*messages).into());
                    }),
                    Err(error) => append_error(value, error),
                });
            }
            match &self.messages {
                None => {}
                Some(Ok(json)) => {
                    member(out, "queue").text(self.queue);
                    member(out, "messages").list(json);
                }
                Some(Err(error)) => append_error(member(out, "popError"), error),
            }
        });
    }
}

pub(super) fn append_error(value: Value<'_>, error: &ApiError) {
    value.object(|out| append_error_members(out, error));
}

/// Appends `"status":…,"error":…,"code":…` to an object.
pub(super) fn append_error_members(out: &mut Vec<u8>, error: &ApiError) {
    member(out, "status").number(error.code.status().into());
    error.append_members(out);
}
