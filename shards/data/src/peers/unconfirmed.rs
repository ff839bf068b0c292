//! Replies on their way to a silent node. A worker's next pop comes with the confirmation of its replies, so one caller at such a
//! node would stop it. It is told instead what it would be told of a late reply, and the reply goes on without it.

use std::{cell::Cell, future::poll_fn, rc::Rc, time::Duration};

use futures_util::FutureExt;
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
pub(super) struct Unconfirmed(Rc<Cell<usize>>);

impl Unconfirmed {
    /// Counts replies with so many bytes of payloads, until they are `sent`.
    pub(super) fn count<F: Future>(
        &self,
        replies: usize,
        payload_bytes: usize,
        sent: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let (all, bytes) = (Rc::clone(&self.0), replies * REPLY_BYTES + payload_bytes);
        all.update(|all| all + bytes);
        sent.inspect(move |_| all.update(|all| all - bytes))
    }
}

fn is_silent(link: &Link) -> bool {
    !link.is_up() || link.is_silent_for(SILENT_MAX)
}

/// Awaits a confirmation for as long as the link is not silent.
pub(super) async fn unless_silent<T>(link: &Link, mut confirmed: impl Future<Output = T> + Unpin) -> Option<T> {
    loop {
        let outcome = rt::timeout(SILENT_MAX, &mut confirmed).await;
        if outcome.is_some() || is_silent(link) {
            return outcome;
        }
    }
}

impl Peers {
    /// Sends a reply, and confirms it early if the owner of its inbox is silent. `send` does that if it `needs_check`, or has to go alone.
    pub(crate) fn send_reply(
        self: &Rc<Self>,
        owner: &Owner,
        reply: PushAsk,
        needs_check: bool,
        send: impl FnOnce(PushAsk) -> Result<Operation, ApiError>,
    ) -> Result<Operation, ApiError> {
        let Owner::Remote(member) = owner else { return send(reply) };
        let Some(link) = self.links.get(&member.id) else { return send(reply) };
        // A link on which only pops wait is silent too, but has no such replies.
        let is_given_up = link.unconfirmed.0.get() > 0 && is_silent(&link);
        if is_given_up && link.unconfirmed.0.get() >= BYTES_MAX {
            return Err(ApiError::overloaded(&format!(
                "Too many replies wait for node {}, which is silent",
                member.id
            )));
        }
        if !needs_check
            && !is_given_up
            && let Some(batched) = self.batch_reply(&link, &reply, true)
        {
            return Ok(batched);
        }
        let (messages, bytes) = (reply.ends.len() as u32, reply.bytes.len());
        let (mut sent, peers) = (send(reply)?, Rc::clone(self));
        let outcome = Box::pin(async move {
            if !is_given_up && let Some(outcome) = unless_silent(&link, poll_fn(|cx| sent.poll(cx))).await {
                return outcome;
            }
            let counted = link.unconfirmed.count(1, bytes, sent.outcome());
            let finish = async move {
                if let Outcome::Refused(_) = counted.await {
                    peers.engine.borrow_mut().count_late_replies(messages.into());
                }
            };
            rt::spawn_local(finish).detach();
            Outcome::Pushed(messages)
        });
        Ok(Operation::Steps { outcome, needs_peer: true })
    }
}
