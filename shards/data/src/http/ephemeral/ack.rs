//! POST ack: acknowledges messages that a pop delivered, or reports that they failed.

use std::rc::Rc;

use queen_ephemeral::AckStatus;
use queen_ids::QueueKey;
use queen_wire::body::{AckBody, parse_ack};

use crate::{
    http::handler::{ApiError, Call, Edge, HandlerOutcome, HandlerResult, ResponseBuffer},
    peers::AckOwner,
    shard::{pending::Operation, protocol::AckAsk},
};

impl Edge {
    pub(crate) fn ack(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        let body = parse_ack(call.request.body, call)?;
        match self.forward_acks(ack_ask(call, body)?)? {
            AckRoute::Local(ask) => {
                out.acked(&call.frame, &self.ack_owned(call.now_ms, ask));
                Ok(HandlerOutcome::Done)
            }
            AckRoute::Forwarded(operation) => Ok(call.pending(operation)),
        }
    }

    /// Sends acks to the owners of their partitions. Acks that are all for this shard are returned instead.
    pub(super) fn forward_acks(self: &Rc<Self>, ask: AckAsk) -> Result<AckRoute, ApiError> {
        let is_here = self.note_owner(self.sole_owner(ask.key.tenant, &ask.key.queue));
        match self.owner_of_acks(&ask) {
            AckOwner::Local if is_here => Ok(AckRoute::Local(ask)),
            owner => self.route_acks(&owner, Box::new(ask)).map(AckRoute::Forwarded),
        }
    }
}

/// Where acks are applied.
pub(super) enum AckRoute {
    /// In this shard's engine, which the caller has to call.
    Local(AckAsk),
    /// At their owners, which have been asked.
    Forwarded(Operation),
}

/// The acks of a body, as they are sent to an owner, if the caller may send them.
pub(super) fn ack_ask(call: &Call<'_>, body: AckBody) -> Result<AckAsk, ApiError> {
    call.check_consumer(&body.queue, body.group.as_deref())?;
    let statuses = body.acks.iter().filter_map(|ack| ack.status.as_deref());
    call.name_unknown_status(statuses.filter(|status| AckStatus::from_word(Some(status)) != AckStatus::Unread));
    let acks = body.acks.into_iter().map(|ack| (ack.id, AckStatus::from_word(ack.status.as_deref())));
    let key = QueueKey { tenant: call.checked_tenant()?, queue: body.queue };
    Ok(AckAsk { key, group: body.group, acks: acks.collect() })
}
