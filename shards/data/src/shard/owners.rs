//! Which data shard of this node serves a request for an ephemeral queue, and the way there.
//!
//! A queue belongs to its *home* shard, by the hash of its name. A [sharded](super::sharded) one has only its declaration there:
//! each partition belongs to a shard by a hash of its own, and a request for the whole queue goes to all of them.

use std::{
    collections::BTreeMap,
    mem,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
};

use futures_util::future::LocalBoxFuture;
use queen_coop as coop;
use queen_ephemeral::{
    MessageId,
    inbox::{self, GeneratedName},
};
use queen_fabric::{
    ShardId,
    port::{Asked, Reply},
    slice,
};
use queen_ids::{QueueKey, TenantId};
use queen_runtime as rt;

use crate::shard::{
    Shard,
    error::ApiError,
    protocol::{AckAsk, Answer, Ask, DataProtocol, payload_of},
    sums::DepthSum,
};

/// The most acks that another shard is asked to apply in one step.
const ACKS_AT_ONCE: usize = 2 * coop::BUDGET_UNITS;

/// The reply that is still to come from the shards that serve a request. Dropping it cancels what can be cancelled.
pub(crate) enum OwnerReply {
    One(Asked<DataProtocol>),
    Several(LocalBoxFuture<'static, Reply<DataProtocol>>),
}

impl Future for OwnerReply {
    type Output = Reply<DataProtocol>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::One(asked) => Pin::new(asked).poll(cx),
            Self::Several(reply) => reply.as_mut().poll(cx),
        }
    }
}

impl Shard {
    /// The home of a queue. Every shard computes the same, also after a restart. If this node generated the name of an inbox,
    /// the name contains its shard.
    pub(crate) fn home(&self, tenant: TenantId, queue: &str) -> ShardId {
        if self.lanes.shards() == 1 {
            return 0;
        }
        if inbox::is_inbox(queue)
            && let Some(generated) = GeneratedName::parse(queue)
            && generated.epoch == self.node.boot_epoch
            && usize::from(generated.shard) < self.lanes.shards()
        {
            return generated.shard;
        }
        slice::owner(slice::slice(tenant, queue), self.lanes.shards())
    }

    pub(crate) fn is_sharded(&self, tenant: TenantId, queue: &str) -> bool {
        self.engine.borrow().part(tenant, queue).is_some()
    }

    /// The shard that owns a partition.
    pub(crate) fn owner(&self, tenant: TenantId, queue: &str, partition: &str) -> ShardId {
        if self.is_sharded(tenant, queue) {
            slice::owner(slice::of_partition(tenant, queue, partition), self.lanes.shards())
        } else {
            self.home(tenant, queue)
        }
    }

    /// The same for a pop. `None` if it reads all parts of a sharded queue.
    pub(crate) fn owner_of_pop(&self, tenant: TenantId, queue: &str, partition: Option<&str>) -> Option<ShardId> {
        match partition {
            Some(partition) => Some(self.owner(tenant, queue, partition)),
            None => self.sole_owner(tenant, queue),
        }
    }

    /// The shard that owns all of a queue, unless that is sharded.
    pub(crate) fn sole_owner(&self, tenant: TenantId, queue: &str) -> Option<ShardId> {
        (!self.is_sharded(tenant, queue)).then(|| self.home(tenant, queue))
    }

    /// Sends a request to a shard. An error means that the lane to it is full.
    pub(crate) fn ask(&self, to: ShardId, ask: Ask) -> Result<Asked<DataProtocol>, ApiError> {
        self.lanes.ask(to, ask).map_err(|_| ApiError::overloaded("The lane to the shard that owns the queue is full"))
    }

    /// Sends a request for a queue to the shards that serve it. One that may wait takes no credit of a lane, so its caller needs
    /// a [permit](Self::park_permit).
    pub(crate) fn ask_owner(self: &Rc<Self>, ask: Ask) -> Result<OwnerReply, ApiError> {
        let of_partition = |key: &QueueKey, partition: &str| Some(self.owner(key.tenant, &key.queue, partition));
        let (to, is_bounded) = match &ask {
            // One batch may have more calls than a lane has credits. The budget for requests bounds them, or their link.
            Ask::Push(push) => (of_partition(&push.key, &push.partition), push.is_of_call()),
            Ask::PushShared(push) => (of_partition(&push.key, &push.partition), false),
            Ask::Inquire(key) => (Some(self.owner(key.tenant, &key.queue, &key.partition)), false),
            Ask::Pop(pop) => {
                (self.owner_of_pop(pop.key.tenant, &pop.key.queue, pop.partition.as_deref()), pop.wait_ms > 0)
            }
            Ask::Request(request) => (Some(self.home(request.key.tenant, &request.reply_to)), true),
            Ask::Ack(ack) if ack.acks.len() > ACKS_AT_ONCE => (None, false),
            Ask::Ack(ack) => (self.sole_owner(ack.key.tenant, &ack.key.queue), false),
            Ask::Reset(key) => (self.sole_owner(key.tenant, &key.queue), false),
            Ask::DropGroup(key) => (self.sole_owner(key.tenant, &key.queue), false),
            Ask::Depth(depth) => (self.sole_owner(depth.key.tenant, &depth.key.queue), false),
            Ask::Configure(configure) => (Some(self.home(configure.key.tenant, &configure.key.queue)), false),
            Ask::Delete(key) => (Some(self.home(key.tenant, &key.queue)), false),
            Ask::Replicate(declared) => (Some(self.home(declared.key.tenant, &declared.key.queue)), false),
            other => unreachable!("{other:?} names no queue"),
        };
        match (to, ask) {
            (Some(to), ask) if is_bounded => Ok(OwnerReply::One(self.lanes.ask_parked(to, ask))),
            (Some(to), ask) => self.ask(to, ask).map(OwnerReply::One),
            (None, Ask::Pop(pop)) => Ok(OwnerReply::Several(Box::pin(Rc::clone(self).pop_any_part(*pop)))),
            (None, Ask::Ack(ack)) => self.ack_in_pieces(*ack),
            (None, Ask::Reset(key)) => self.drop_in_parts(|| Ask::Reset(key.clone())),
            (None, Ask::DropGroup(key)) => self.drop_in_parts(|| Ask::DropGroup(key.clone())),
            (None, Ask::Depth(depth)) => self.depth_of_parts(|| Ask::Depth(depth.clone())),
            (None, other) => unreachable!("{other:?} has an owner"),
        }
    }

    /// Sends all of at least one request or none, and has `merge` make one answer of theirs. They count as one towards the
    /// lanes' credits.
    fn ask_each(
        &self,
        asks: impl IntoIterator<Item = (ShardId, Ask)>,
        merge: impl AsyncFnOnce(Vec<Answer>) -> Answer + 'static,
    ) -> Result<OwnerReply, ApiError> {
        let mut asks = asks.into_iter();
        let (to, ask) = asks.next().expect("at least one request");
        let first = self.ask(to, ask)?;
        let others = Vec::from_iter(asks.map(|(to, ask)| self.lanes.ask_parked(to, ask)));
        Ok(OwnerReply::Several(Box::pin(async move {
            let Reply { answer, follow } = first.await;
            let mut answers = vec![answer];
            for asked in others {
                answers.push(asked.await.answer);
            }
            Reply { answer: merge(answers).await, follow }
        })))
    }

    fn to_all(&self, ask: impl Fn() -> Ask) -> impl Iterator<Item = (ShardId, Ask)> {
        (0..self.lanes.shards() as ShardId).map(move |to| (to, ask()))
    }

    fn drop_in_parts(&self, ask: impl Fn() -> Ask) -> Result<OwnerReply, ApiError> {
        self.ask_each(self.to_all(ask), async |answers| {
            let (mut existed, mut messages) = (false, 0);
            for answer in answers {
                let Answer::Dropped { existed: there, messages: more } = answer else { unreachable!("got {answer:?}") };
                (existed, messages) = (existed || there, messages + more);
            }
            Answer::Dropped { existed, messages }
        })
    }

    fn depth_of_parts(&self, ask: impl Fn() -> Ask) -> Result<OwnerReply, ApiError> {
        self.ask_each(self.to_all(ask), async |answers| {
            let (mut sum, mut partitions) = (DepthSum::default(), Vec::new());
            for answer in answers {
                let Some(mut share) = *payload_of!(Answer::Depth, answer) else { continue };
                coop::spend(share.groups.len() + share.partitions.len() / 64);
                // No two parts have the same partition.
                partitions.append(&mut share.partitions);
                sum.add(Some(share));
                rt::yield_if_spent().await;
            }
            let mut sum = sum.share();
            sum.iter_mut().for_each(|sum| sum.partitions = mem::take(&mut partitions));
            Answer::Depth(Box::new(sum))
        })
    }

    /// Sends each ack to the shard of its partition, a step's worth at a time. Any shard can answer an invalid id.
    fn ack_in_pieces(&self, AckAsk { key, group, acks }: AckAsk) -> Result<OwnerReply, ApiError> {
        let (home, is_sharded) = (self.home(key.tenant, &key.queue), self.is_sharded(key.tenant, &key.queue));
        let (shards, mut pieces, mut open) =
            (self.lanes.shards(), vec![(home, Vec::new())], BTreeMap::from([(home, 0)]));
        let to_piece = |ack: (String, _)| {
            coop::spend_bytes(coop::UNIT_BYTES / 8);
            let id = if is_sharded { MessageId::parse(&ack.0) } else { None };
            let to =
                id.map_or(home, |id| slice::owner(slice::of_partition(key.tenant, &key.queue, id.partition), shards));
            let at = open.entry(to).or_insert(usize::MAX);
            if pieces.get(*at).is_none_or(|(_, acks)| acks.len() == ACKS_AT_ONCE) {
                *at = pieces.len();
                pieces.push((to, Vec::new()));
            }
            pieces[*at].1.push(ack);
            *at
        };
        let piece_of = coop::pausable(|| Vec::from_iter(acks.into_iter().map(to_piece)));
        let ask = |(to, acks)| (to, Ask::Ack(Box::new(AckAsk { key: key.clone(), group: group.clone(), acks })));
        self.ask_each(pieces.into_iter().map(ask), async move |answers| {
            let mut results =
                Vec::from_iter(answers.into_iter().map(|answer| payload_of!(Answer::Acked, answer).into_iter()));
            Answer::Acked(piece_of.into_iter().map(|at| results[at].next().expect("a result for each ack")).collect())
        })
    }
}
