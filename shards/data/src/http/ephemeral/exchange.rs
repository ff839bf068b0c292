//! POST exchange: acks, pushes and a pop in one request, in this order. If one part fails, the others are still done.
//!
//! Parts that belong to this shard are done immediately. The others are sent to their owners, in order. Lanes preserve
//! that order, so each owner does its parts in the order of the exchange.

use std::rc::Rc;

use queen_coop as coop;
use queen_wire::body::{ExchangeBody, Span, parse_exchange};

use super::{
    ack::{AckRoute, ack_ask},
    pop::pop_ask,
    push::{Publications, PushProgress},
};
use crate::{
    http::{
        exchange::{Exchange, Part},
        handler::{ApiError, Call, Edge, Frame, HandlerOutcome, HandlerResult, PendingResponse, Route, WaitKind, Work},
    },
    shard::pending::{Operation, Outcome},
};

impl Edge {
    pub(crate) fn exchange(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let mut spans = self.spans.take();
        let body = parse_exchange(call.request.body, call, &mut spans);
        let handled = body.map(|body| self.start_exchange(call, body, &spans));
        self.keep_spans(spans);
        Ok(handled?)
    }

    /// Starts the acks and the pushes. Also returns whether a pop has to wait for them.
    pub(super) fn start_writes(
        self: &Rc<Self>,
        call: &Call<'_>,
        body: &mut ExchangeBody<'_>,
        spans: &[Span],
    ) -> (Option<Part>, Option<Vec<Part>>, bool) {
        call.guard.checklist.restart(Route::Ack.row().rights);
        let acks = body.acks.take().map(|acks| match ack_ask(call, acks).and_then(|ask| self.forward_acks(ask)) {
            Ok(AckRoute::Local(ask)) => Part::Done(Outcome::Acked(self.ack_owned(call.now_ms, ask))),
            Ok(AckRoute::Forwarded(operation)) => Part::Waiting(operation),
            Err(error) => part(Err(error)),
        });
        let mut is_reply_under_way = false;
        let pushes = body.pushes.take().map(|pushes| {
            let mut publications = Publications::default();
            let push = |push: queen_wire::body::ExchangePush<'_>| {
                coop::pausable(|| coop::spend(1));
                let may_be_screened = self.may_be_screened(&push.push.queue);
                call.guard.checklist.restart(Route::Push.row().rights);
                match self.start_push(call, push.push, &spans[push.spans], &mut publications) {
                    Ok(PushProgress::Done(messages)) => Part::Done(Outcome::Pushed(messages)),
                    Ok(PushProgress::Forwarded(operation)) => {
                        is_reply_under_way |= may_be_screened;
                        Part::Waiting(operation)
                    }
                    Err(error) => Part::Done(Outcome::Refused(error)),
                }
            };
            pushes.into_iter().map(push).collect()
        });
        (acks, pushes, is_reply_under_way)
    }

    fn start_exchange(self: &Rc<Self>, call: &Call<'_>, mut body: ExchangeBody<'_>, spans: &[Span]) -> HandlerOutcome {
        let (acks, pushes, is_reply_under_way) = self.start_writes(call, &mut body, spans);
        let (mut route, mut waits, mut queue) = (Route::Exchange, WaitKind::No, Box::default());
        call.guard.checklist.restart(Route::Pop.row().rights);
        let pop = body.pop.map(|query| {
            let pop = match self.pop_request(call, &query) {
                Ok(pop) => pop,
                Err(error) => return part(Err(error)),
            };
            queue = pop.queue.into();
            if pop.wait_ms == 0 && !is_reply_under_way && self.is_local(&pop) {
                return match self.pop_now(call, pop) {
                    Ok(popped) => Part::Done(popped),
                    Err(error) => part(Err(error)),
                };
            }
            if pop.wait_ms > 0 {
                (route, waits) = (Route::WaitingExchange, WaitKind::ForMessages);
            }
            if is_reply_under_way {
                Part::Deferred(Box::new(pop_ask(&pop)))
            } else {
                part(self.pending_pop(call.now_ms, pop))
            }
        });
        // Each part has answered for itself.
        call.guard.checklist.waive();
        let work = Work::Exchange(Box::new(Exchange::new(self, acks, pushes, pop)));
        HandlerOutcome::Pending(PendingResponse { work, frame: Frame { route, ..call.frame.clone() }, waits, queue })
    }
}

fn part(started: Result<Operation, ApiError>) -> Part {
    match started {
        Ok(operation) => Part::Waiting(operation),
        Err(error) => Part::Done(Outcome::Refused(error)),
    }
}
