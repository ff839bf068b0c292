//! Serves a [batch](crate::peers::batches) of calls or replies. Those for this shard go straight into its engine.

use std::rc::Rc;

use futures_util::future::join_all;
use queen_coop as coop;
use queen_ephemeral::inbox;
use queen_ids::TenantId;
use queen_wire::peer::{Answer, Ask, BatchedPush, Purpose, Request};

use super::{AcceptedLink, Dispatch};
use crate::{
    peers::{Owner, Peers, is_offer},
    shard::{error::ApiError, held_pushes::Pushed, protocol::payload_of},
};

impl AcceptedLink {
    pub(super) fn serve_batch(self: &Rc<Self>, id: u32, Request { tenant, access, ask }: Request) {
        let (batch, now_ms) = (payload_of!(Ask::Batch, ask), self.peers.engine_now_ms());
        let start = |(index, push): (u16, BatchedPush<'_>)| {
            coop::spend(1);
            let dispatched = match self.peers.push_at_once(now_ms, tenant, &push) {
                Some(Ok(Pushed::Now(_))) => return None,
                Some(Ok(Pushed::Held(answer))) => Ok(Dispatch::Shard(answer.into_reply(&self.peers), None)),
                Some(Err(error)) => Err(error),
                None => self.dispatch(Request { tenant, access, ask: Ask::Push(push.into()) }),
            };
            Some((index, dispatched))
        };
        let others = Vec::from_iter((0..).zip(batch.iter()).filter_map(start));
        if others.is_empty() {
            return self.answer(id, Answer::Batched(Vec::new()));
        }
        self.spawn(id, false, async move |link| {
            let answer = async |(index, dispatched)| (index, link.outcome_of(dispatched).await.0);
            let mut answers = join_all(others.into_iter().map(answer)).await;
            answers.retain(|(_, answer)| !matches!(answer, Answer::Pushed(_)));
            link.answer(id, Answer::Batched(answers));
        });
    }
}

impl Peers {
    /// `None` unless it is a call or a plain reply that only needs this shard's engine.
    fn push_at_once(&self, now_ms: u64, tenant: TenantId, push: &BatchedPush<'_>) -> Option<Result<Pushed, ApiError>> {
        let (&BatchedPush { queue, partition, .. }, payload) = (push, push.payload?);
        if is_offer(partition)
            || self.owner(tenant, queue, partition) != self.id()
            || self.owner_of(tenant, queue, partition) != Owner::Local
        {
            return None;
        }
        match (inbox::is_inbox(queue), push.purpose, push.reply_to) {
            (false, Purpose::Call(terms), Some(inbox)) => {
                Some(self.push_request_here(now_ms, tenant, queue, partition, payload, (inbox, terms)))
            }
            (true, Purpose::Plain, None)
                if !self.is_guarded_inbox(tenant, queue) && !self.may_be_elsewhere(tenant, queue) =>
            {
                Some(self.push_here(now_ms, tenant, queue, partition, [payload].into_iter()))
            }
            _ => None,
        }
    }
}
