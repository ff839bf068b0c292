//! Routes requests of this node's clients to the owners of their partitions, as this shard knows the members.
//!
//! The HTTP handlers for ephemeral queues call this. A request for this node goes to the shard that owns the queue. One
//! that another node may have to serve becomes a [`RoutedRequest`].

use std::rc::Rc;

use futures_util::FutureExt;
use queen_cluster::{Owner, owner_of};
use queen_ephemeral::inbox;
use queen_fabric::port::Reply;
use queen_ids::{PartitionKey, TenantId};
use queen_wire::peer;

use super::{AckOwner, DEFAULT_PARTITION, convert, request::RoutedRequest};
use crate::{
    peers::Peers,
    shard::{
        error::ApiError,
        owners::OwnerReply,
        pending::{Operation, Outcome, ParkedPermit},
        protocol::{AckAsk, Answer, Ask, PopAsk, PushAsk, RequestAsk},
    },
};

/// What a request or a reply takes on its way to another shard or node, besides its payload.
pub(super) const FORWARDING_BYTES: usize = 1024;

impl Peers {
    /// The owner of a partition or an inbox.
    pub(crate) fn owner_of(&self, tenant: TenantId, queue: &str, partition: &str) -> Owner {
        if self.node.cluster.is_none() {
            return Owner::Local;
        }
        let previous = self.deferrals.previous_owners.borrow();
        // Without previous owners the time does not matter, so the clock is not read.
        let now_ms = if previous.is_empty() { 0 } else { self.now_ms() };
        let owner = owner_of(self.mesh.members().as_deref(), &previous, now_ms, (tenant, queue, partition));
        if owner == Owner::Local && self.handover.is_under_way() {
            let key = PartitionKey { tenant, queue: queue.to_owned(), partition: partition.to_owned() };
            if self.handover.may_come_back(&key) {
                return Owner::Pending;
            }
        }
        owner
    }

    /// Sends a push to the owner of its partition.
    pub(crate) fn route_push(self: &Rc<Self>, owner: Owner, push: Box<PushAsk>) -> Result<Operation, ApiError> {
        if owner != Owner::Local && inbox::is_inbox(&push.key.queue) {
            if let Owner::Remote(member) = &owner
                && let Some(batched) = self.links.get(&member.id).and_then(|link| self.batch_reply(&link, &push, false))
            {
                return Ok(batched);
            }
            return Ok(Operation::detached(self.forward_call(&owner, push)?, true));
        }
        self.send_push(&owner, push)
    }

    /// The same for a request or a reply, which may have to wait for its turn on a link. Await it in a task: a connection
    /// whose client does not read would never end that turn.
    pub(super) fn forward_call(
        self: &Rc<Self>,
        owner: &Owner,
        push: Box<PushAsk>,
    ) -> Result<impl Future<Output = Outcome> + use<>, ApiError> {
        let mut memory = self.requests.reservation();
        memory.set_ephemeral(true);
        // Its size is no reason to refuse it: the body that it came in had room.
        if !memory.try_resize(FORWARDING_BYTES) {
            return Err(ApiError::buffered());
        }
        memory.resize(FORWARDING_BYTES + push.bytes.len());
        Ok(self.send_push(owner, push)?.outcome().inspect(|_| drop(memory)))
    }

    fn send_push(self: &Rc<Self>, owner: &Owner, push: Box<PushAsk>) -> Result<Operation, ApiError> {
        match owner {
            Owner::Local => Ok(self.follow_moves(self.ask_owner(Ask::Push(push))?)),
            Owner::Remote(_) | Owner::Pending => RoutedRequest::start_push(self, *push),
        }
    }

    /// Sends a pop to the owner of its partition. A pop that waits follows the partition when it moves.
    pub(crate) fn route_pop(self: &Rc<Self>, pop: PopAsk) -> Result<Operation, ApiError> {
        let (tenant, waits) = (pop.key.tenant, pop.wait_ms > 0);
        let partition = pop.partition.as_deref().unwrap_or(DEFAULT_PARTITION);
        let may_move = self.node.cluster.is_some() && waits;
        // A pop that waits may take minutes. It counts as a parked pop, and takes no credit of the lane.
        let permit = waits.then(|| self.park_permit(tenant)).transpose()?;
        if may_move || self.owner_of(tenant, &pop.key.queue, partition) != Owner::Local {
            return RoutedRequest::start(self, tenant, peer::Ask::Pop(convert::peer_pop(pop)), permit);
        }
        let asked = self.ask_owner(Ask::Pop(Box::new(pop)))?;
        Ok(match permit {
            Some(permit) => Operation::AskedParked { asked, _permit: permit },
            None => self.follow_moves(asked),
        })
    }

    /// Awaits a shard's reply to a push, or to a pop that does not wait. That shard may have learnt of a new member before
    /// this one. It returns the request then, which goes on to the new owner.
    pub(crate) fn follow_moves(self: &Rc<Self>, asked: OwnerReply) -> Operation {
        if self.node.cluster.is_none() {
            return Operation::Asked(asked);
        }
        let peers = Rc::clone(self);
        let outcome = async move {
            let routed = match asked.await {
                Reply { answer: Answer::Moved(ask), .. } => peers.route_again(*ask),
                reply => return reply.into(),
            };
            Outcome::of(routed).await
        };
        Operation::Steps { outcome: Box::pin(outcome), needs_peer: false }
    }

    fn route_again(self: &Rc<Self>, ask: Ask) -> Result<Operation, ApiError> {
        match ask {
            Ask::Push(push) => self.route_push(Owner::Pending, push),
            Ask::PushShared(push) => RoutedRequest::start_push(self, (*push).into()),
            Ask::Pop(pop) => RoutedRequest::start(self, pop.key.tenant, peer::Ask::Pop(convert::peer_pop(*pop)), None),
            other => unreachable!("no shard returns {other:?}"),
        }
    }

    /// Sends acks to the owners of their partitions.
    pub(crate) fn route_acks(self: &Rc<Self>, to: &AckOwner, acks: Box<AckAsk>) -> Result<Operation, ApiError> {
        match to {
            AckOwner::Local => self.ask_owner(Ask::Ack(acks)).map(Operation::Asked),
            AckOwner::Pending => RoutedRequest::start(self, acks.key.tenant, convert::peer_ack(*acks), None),
            AckOwner::Remote(owners) => Ok(self.split_acks(*acks, owners)),
        }
    }

    /// Sends a request whose sender chose the inbox to the owner of that inbox.
    pub(crate) fn route_request(
        self: &Rc<Self>,
        to: &Owner,
        request: Box<RequestAsk>,
        permit: ParkedPermit,
    ) -> Result<Operation, ApiError> {
        if *to != Owner::Local {
            return RoutedRequest::start(self, request.key.tenant, convert::peer_request_reply(*request), Some(permit));
        }
        Ok(Operation::AskedParked { asked: self.ask_owner(Ask::Request(request))?, _permit: permit })
    }
}
