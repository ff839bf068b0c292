//! Replies on their way to a silent node. A worker's next pop comes with the confirmation of its replies, so one caller at such a
//! node would stop it. It is told instead what it would be told of a late reply, and the reply goes on without it.

use std::{cell::Cell, future::poll_fn, rc::Rc, time::Duration};

use queen_runtime as rt;

use super::{Owner, Peers, link::Link};
use crate::shard::{
    error::ApiError,
    pending::{Operation, Outcome},
    protocol::PushAsk,
};

/// How long a reply waits for a node that sends nothing at all.
const SILENT_MAX: Duration = Duration::from_millis(50);

/// What the unconfirmed replies of a link may take, and what each takes besides its payload.
const BYTES_MAX: usize = 8 << 20;
const REPLY_BYTES: usize = 1024;

/// The bytes of a link's replies whose senders no longer wait.
#[derive(Default)]
pub(super) struct Unconfirmed(Cell<usize>);

fn is_silent(link: &Link) -> bool {
    !link.is_up() || link.is_silent_for(SILENT_MAX)
}

impl Peers {
    /// Sends a reply with `send`, and confirms it early if the owner of its inbox is silent.
    pub(crate) fn send_reply(
        self: &Rc<Self>,
        owner: &Owner,
        reply: PushAsk,
        send: impl FnOnce(PushAsk) -> Result<Operation, ApiError>,
    ) -> Result<Operation, ApiError> {
        let Owner::Remote(member) = owner else { return send(reply) };
        let Some(link) = self.links.get(&member.id) else { return send(reply) };
        // A link on which only pops wait is silent too, but has no such replies.
        let mut is_given_up = link.unconfirmed.0.get() > 0 && is_silent(&link);
        if is_given_up && link.unconfirmed.0.get() >= BYTES_MAX {
            return Err(ApiError::overloaded(&format!(
                "Too many replies wait for node {}, which is silent",
                member.id
            )));
        }
        let (messages, bytes) = (reply.ends.len() as u32, REPLY_BYTES + reply.bytes.len());
        let (mut sent, peers) = (send(reply)?, Rc::clone(self));
        let outcome = Box::pin(async move {
            while !is_given_up {
                if let Some(outcome) = rt::timeout(SILENT_MAX, poll_fn(|cx| sent.poll(cx))).await {
                    return outcome;
                }
                is_given_up = is_silent(&link);
            }
            link.unconfirmed.0.update(|all| all + bytes);
            let finish = async move {
                if let Outcome::Refused(_) = sent.outcome().await {
                    peers.engine.borrow_mut().count_late_replies(messages.into());
                }
                link.unconfirmed.0.update(|all| all - bytes);
            };
            rt::spawn_local(finish).detach();
            Outcome::Pushed(messages)
        });
        Ok(Operation::Steps { outcome, needs_peer: true })
    }
}
