//! Checks the right to reply to a request. The replier needs Read on the queue that the request was sent to. Knowing the
//! name of the inbox is not enough, because that can be guessed.
//!
//! The replier's broker checks its rights, but only the shard that owns the inbox knows the queue. If that is another shard,
//! a reply takes two pushes:
//!
//! 1. An empty push, with an empty `reply_to`. The owner refuses it, and the error's message is the name of the queue.
//! 2. The reply, with the queue that was checked in `reply_to`. The owner refuses it if the inbox has another queue by then.

use std::rc::Rc;

use queen_auth::{Operation::Read, Resource::Topic};
use queen_ephemeral::inbox::{self, GeneratedName};

use crate::{
    http::handler::{ApiError, Call, Code, Edge, Guard, Right},
    peers::Owner,
    shard::{
        pending::{Operation, Outcome},
        protocol::PushAsk,
    },
};

impl Guard {
    /// Checks a reply to an inbox that remembers this queue, or none. The error does not name it. Returns what the sender is
    /// cleared for.
    pub(super) fn check_reply(&self, queue: Option<String>) -> Result<String, ApiError> {
        if queue.as_ref().is_some_and(|queue| !self.allows(Read, Topic(queue))) {
            return Err(not_a_reader());
        }
        self.checklist.tick(Right::Inbox);
        Ok(queue.unwrap_or_default())
    }
}

fn not_a_reader() -> ApiError {
    ApiError::new(Code::Forbidden, "Insufficient permissions: a reply needs Read on the Topic of its request")
}

impl Edge {
    /// At the owner of an inbox: refuses a reply whose sender is not cleared for its queue, and leaves a plain push.
    pub(crate) fn admit_reply(&self, push: &mut PushAsk) -> Result<(), ApiError> {
        let Some(cleared) = push.reply_to.take_if(|_| inbox::is_inbox(&push.key.queue)) else { return Ok(()) };
        let other = self.queue_of_inbox(push.key.tenant, &push.key.queue).filter(|queue| *queue != cleared);
        other.map_or(Ok(()), |queue| Err(ApiError::new(Code::Forbidden, queue)))
    }

    /// Sends a reply to the owner of its inbox.
    pub(super) fn route_reply(
        self: &Rc<Self>,
        call: &Call<'_>,
        owner: &Owner,
        reply: PushAsk,
    ) -> Result<Operation, ApiError> {
        let needs_check = call.guard.has_limits();
        if !needs_check {
            call.guard.checklist.require_all()?;
        }
        let send = |reply| {
            if needs_check {
                return Ok(self.forward_reply(call.guard.clone(), reply));
            }
            self.route_push(owner.clone(), Box::new(reply))
        };
        if self.may_be_screened(&reply.key.queue) {
            send(reply)
        } else {
            self.send_reply(owner, reply, needs_check, send)
        }
    }

    /// Whether a push is a reply that may be late, and meet another user's inbox of the same name. It has to be screened before
    /// its worker gets the next request with that inbox.
    pub(super) fn may_be_screened(&self, queue: &str) -> bool {
        self.users.is_some() && inbox::is_inbox(queue) && GeneratedName::parse(queue).is_none()
    }

    /// Sends a reply to an inbox elsewhere, if the caller may.
    fn forward_reply(self: &Rc<Self>, guard: Guard, reply: PushAsk) -> Operation {
        let edge = Rc::clone(self);
        let send = async move |push: PushAsk| {
            let owner = edge.owner_of(push.key.tenant, &push.key.queue, &push.partition);
            Outcome::of(edge.route_push(owner, Box::new(push))).await
        };
        let outcome = Box::pin(async move {
            let (key, partition) = (reply.key.clone(), reply.partition.clone());
            let question = PushAsk { reply_to: Some(String::new()), ..PushAsk::empty(key, partition) };
            let queue = match send(question).await {
                Outcome::Refused(ApiError { code: Code::Forbidden, message, .. }) => Some(message),
                Outcome::Refused(error) => return Outcome::Refused(error),
                _ => None,
            };
            let Ok(cleared) = guard.check_reply(queue) else { return Outcome::Refused(not_a_reader()) };
            match send(PushAsk { reply_to: Some(cleared), ..reply }).await {
                Outcome::Refused(error) if error.code == Code::Forbidden => Outcome::Refused(not_a_reader()),
                outcome => outcome,
            }
        });
        Operation::Steps { outcome, needs_peer: true }
    }
}
