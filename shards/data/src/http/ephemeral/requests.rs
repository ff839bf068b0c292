//! POST requests: starts a batch of calls, each like a [`request`](super::request) with a generated inbox. They join the
//! connection's [open calls](crate::shard::calls), whose results it then streams.

use std::rc::Rc;

use hashbrown::HashSet;
use queen_coop as coop;
use queen_wire::body::{RequestsBody, parse_requests};

use crate::{
    http::handler::{
        ApiError, Call, Code, Edge, Frame, HandlerOutcome, HandlerResult, PendingResponse, Route, WaitKind, Work,
    },
    shard::calls::OpenCalls,
};

impl Edge {
    pub(crate) fn requests(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let body = parse_requests(call.request.body, call)?;
        let mut calls = call.calls.take_for(call.tenant, call.identity.as_ref(), self);
        let started = self.start_calls(call, &body, &mut calls.open);
        call.calls.keep(calls);
        started?;
        // Each call has answered for itself.
        call.guard.checklist.waive();
        // In a stop, its open calls have to be able to pass to the next response.
        let keep_alive = call.frame.keep_alive || body.is_pipelined && call.request.keep_alive;
        let frame = Frame { route: Route::Requests, keep_alive, ..call.frame.clone() };
        let work = Work::Calls { is_pipelined: body.is_pipelined };
        Ok(HandlerOutcome::Pending(PendingResponse { work, frame, waits: WaitKind::ForReply, queue: Box::default() }))
    }

    /// After an error, nothing of the batch is done.
    fn start_calls(
        self: &Rc<Self>,
        call: &Call<'_>,
        body: &RequestsBody<'_>,
        calls: &mut OpenCalls,
    ) -> Result<(), ApiError> {
        check_ids(body, calls)?;
        calls.reserve(body.requests.len(), self)?;
        for &id in &body.cancel {
            coop::pausable(|| coop::spend(1));
            calls.cancel(id);
        }
        for (id, request) in &body.requests {
            coop::pausable(|| coop::spend(1));
            call.guard.checklist.restart(Route::Request.row().rights);
            let queue = call.called.map(|called| called.set(&request.queue));
            calls.start(*id, queue, self, |add_waiter| self.start_request(call, request, add_waiter));
        }
        Ok(())
    }
}

fn check_ids(body: &RequestsBody<'_>, calls: &OpenCalls) -> Result<(), ApiError> {
    let (ascend, mut seen) = (body.requests.is_sorted_by(|a, b| a.0 < b.0), HashSet::new());
    match body.requests.iter().find(|(id, _)| calls.has(*id) || !ascend && !seen.insert(*id)) {
        Some((id, _)) => {
            let message = format!("`id` {id} is in use: each open call of a connection needs its own");
            Err(ApiError::new(Code::EphemeralBadRequest, message))
        }
        None => Ok(()),
    }
}
