//! POST request: pushes a message and waits for the reply, which arrives at a one-time inbox.
//!
//! An inbox that the broker names is on the shard of the requester's connection, so the reply crosses no lane between
//! them. An inbox that the requester names is on the shard that the name hashes to. The whole request is sent to that
//! shard, because the inbox must be open before a consumer can see the message.

use std::rc::Rc;

use queen_auth::{Operation::Write, Resource::Topic};
use queen_ephemeral::{
    WaiterId,
    inbox::{self, GeneratedName},
};
use queen_fabric::slice::slice;
use queen_ids::QueueKey;
use queen_wire::body::{RequestBody, parse_request};

use super::headers::with_headers;
use crate::{
    http::handler::{ApiError, Call, Code, Edge, HandlerResult, WaitKind},
    peers::{DEFAULT_PARTITION, InboxRequest, Owner},
    shard::{
        engine::check_not_inbox,
        pending::{EngineWait, Operation},
        protocol::RequestAsk,
    },
};

impl Edge {
    pub(crate) fn request(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let body = parse_request(call.request.body, call)?;
        let operation = self.start_request(call, &body, &|| self.outlet.waiters().borrow_mut().add_for_connection())?;
        if let Some(called) = call.called {
            called.set(&body.queue);
        }
        Ok(call.pending_as(call.frame.route, operation, WaitKind::ForReply, ""))
    }

    /// Admits a request, opens its inbox and pushes it. Calls `add_waiter` if the inbox is on this shard.
    pub(super) fn start_request(
        self: &Rc<Self>,
        call: &Call<'_>,
        body: &RequestBody<'_>,
        add_waiter: &dyn Fn() -> WaiterId,
    ) -> Result<Operation, ApiError> {
        let user = call.guard.principal().filter(|_| body.reply_to.is_some());
        let payload = with_headers(&call.request.body[std::ops::Range::from(body.payload)], body.headers);
        let request = InboxRequest {
            tenant: call.tenant,
            queue: &body.queue,
            partition: &body.partition,
            payload: &payload,
            reply_to: body.reply_to.as_deref(),
            wait_ms: body.timeout_ms,
            has_deadline: body.has_deadline,
            fails_fast: body.fails_fast,
            requester: user
                .map_or(0, |user| slice(call.tenant, user.identity().subject.as_deref().unwrap_or_default())),
        };
        check_names(&request)?;
        let check = || call.guard.check(Write, Topic(request.queue));
        // A caller without the right cannot spend a queue's budget, and one that is sent on by a stop has not failed yet.
        let count = |_: &ApiError| {
            if call.guard.allows(Write, Topic(request.queue)) {
                self.outlet.calls().refused(&self.new_call(&request));
            }
        };
        let admission = self.admit_ephemeral(call, 1, request.payload.len(), check).inspect_err(count)?;
        if self.node.is_stopping() {
            return Err(ApiError::new(Code::EphemeralUnavailable, "The node is stopping; nothing was pushed"));
        }
        let permit = self.park_permit(call.tenant).inspect_err(count)?;
        if request.reply_to.is_none() {
            let stays = request.has_deadline && self.has_workers_here(request.tenant, request.queue);
            self.note_owner(Some(if stays {
                self.id()
            } else {
                self.owner(request.tenant, request.queue, request.partition)
            }));
        }
        let inbox_owner = match request.reply_to {
            Some(name) => self.owner_of(request.tenant, name, DEFAULT_PARTITION),
            None => Owner::Local,
        };
        let ask = |name: &str| RequestAsk {
            key: QueueKey { tenant: request.tenant, queue: request.queue.to_owned() },
            partition: request.partition.to_owned(),
            payload: request.payload.to_owned(),
            reply_to: name.to_owned(),
            wait_ms: request.wait_ms,
            requester: request.requester,
            has_deadline: request.has_deadline,
            fails_fast: request.fails_fast,
        };
        let operation = match request.reply_to {
            Some(name) if inbox_owner != Owner::Local || self.home(request.tenant, name) != self.id() => {
                self.route_request(&inbox_owner, Box::new(ask(name)), permit).inspect_err(count)?
            }
            _ => {
                let waiter = add_waiter();
                self.request_here(call.now_ms, &request, waiter)?;
                Operation::Waiting(EngineWait::new(waiter, permit))
            }
        };
        Ok(admission.sent_as_request(operation))
    }
}

fn check_names(request: &InboxRequest<'_>) -> Result<(), ApiError> {
    check_not_inbox(request.queue)?;
    let Some(name) = request.reply_to else { return Ok(()) };
    let fault = if name.len() <= inbox::PREFIX.len() || !inbox::is_inbox(name) {
        "must be a name under `_inbox.`, such as `_inbox.` followed by a UUID"
    } else if GeneratedName::parse(name).is_some() {
        "has the form of the names that the broker generates; choose another name under `_inbox.`"
    } else {
        return Ok(());
    };
    Err(ApiError::new(Code::EphemeralBadRequest, format!("`replyTo` {fault}")))
}
