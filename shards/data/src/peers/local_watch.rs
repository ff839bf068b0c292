//! Watches this node's partitions for a pop without a partition, while that waits at the owner of the default one.
//!
//! The watch only [looks](queen_ephemeral::Engine::look), so it can be dropped at no cost when the other node answers. The pops
//! of a group watch one after the other, so a push wakes one of them on each shard. [`request`](super::request) drives it.

use std::{
    cell::Cell,
    future::{pending, poll_fn},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::future::LocalBoxFuture;
use queen_ephemeral::{Millis, QUEUE_MODE};
use queen_fabric::ShardId;
use queen_ids::{GroupKey, QueueKey};
use queen_runtime as rt;
use queen_wire::peer;

use super::{DEFAULT_PARTITION, Peers, convert, link::Link, wait_lists::Turn};
use crate::shard::{
    error::Code,
    pending::{Outcome, Pending},
    protocol::{Answer, Ask, PopAsk},
};

/// The pause after a look that a change of owners has ended.
const MOVED_PAUSE_MS: Millis = 5;

/// The pause after any other that has found nothing. If the group was deleted, the other node ends the pop meanwhile.
const ENDED_PAUSE_MS: Millis = 1_000;

/// How long messages of this node wait for the other node to confirm a cancellation.
const CANCEL_TIMEOUT: Duration = Duration::from_millis(250);

/// The watch of one pop.
pub(super) struct LocalWatch {
    taken: LocalBoxFuture<'static, Outcome>,
    is_taking: Rc<Cell<bool>>,
}

impl LocalWatch {
    pub(super) fn new(peers: &Rc<Peers>, pop: PopAsk, end_ms: Millis) -> Self {
        let is_taking = Rc::default();
        Self { taken: Box::pin(watch(Rc::clone(peers), pop, end_ms, Rc::clone(&is_taking))), is_taking }
    }

    /// Whether messages may be on their way. If it were dropped now, newer ones could overtake them.
    pub(super) fn is_taking(&self) -> bool {
        self.is_taking.get()
    }

    /// Ready with messages only. The other node's answer ends the wait.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        self.taken.as_mut().poll(cx)
    }
}

impl Peers {
    /// Waits until a shard of this node would answer a pop. Returns that shard, and what it has said.
    pub(super) fn look_at_shards(&self, pop: &PopAsk) -> impl Future<Output = (ShardId, Answer)> + use<> {
        let sole = self.owner_of_pop(pop.key.tenant, &pop.key.queue, pop.partition.as_deref());
        let shards = sole.map_or(0..self.lanes.shards() as ShardId, |owner| owner..owner + 1);
        let look = || Ask::Look(Box::new(PopAsk { unless_empty: true, ..pop.clone() }), None);
        let mut looks = Vec::from_iter(shards.map(|to| (to, self.lanes.ask_parked(to, look()))));
        poll_fn(move |cx| {
            let mut polled =
                looks.iter_mut().map(|(to, look)| Pin::new(look).poll(cx).map(|reply| (*to, reply.answer)));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
    }
}

async fn watch(peers: Rc<Peers>, pop: PopAsk, end_ms: Millis, is_taking: Rc<Cell<bool>>) -> Outcome {
    let entry = WatchEntry::join(&peers, &pop);
    poll_fn(|cx| peers.local_watches.poll_turn(&entry.key, &entry.turn, cx)).await;
    let ask = |wait_ms| Box::new(PopAsk { wait_ms, unless_empty: true, ..pop.clone() });
    let left_ms = || end_ms.saturating_sub(peers.now_ms());
    while left_ms() > 0 {
        let (shard, looked) = peers.look_at_shards(&ask(left_ms())).await;
        let answer = if matches!(looked, Answer::Looked { .. }) {
            is_taking.set(true);
            let reply = peers.lanes.ask_parked(shard, Ask::Take(ask(0))).await;
            is_taking.set(false);
            match &reply.answer {
                Answer::Popped(popped) if popped.claim.is_some() => return reply.into(),
                // Another pop was first.
                Answer::Popped(_) => continue,
                _ => reply.answer,
            }
        } else {
            looked
        };
        let has_moved = matches!(answer, Answer::Refused(error) if error.code == Code::OwnerMoved);
        let pause_ms = if has_moved { MOVED_PAUSE_MS } else { ENDED_PAUSE_MS };
        rt::sleep(Duration::from_millis(pause_ms.min(left_ms()))).await;
    }
    drop(entry);
    pending().await
}

/// A pop's entry in the wait list of its group.
struct WatchEntry<'a> {
    peers: &'a Peers,
    key: GroupKey,
    turn: Turn,
}

impl<'a> WatchEntry<'a> {
    fn join(peers: &'a Peers, PopAsk { key, group, .. }: &PopAsk) -> Self {
        let group = group.as_deref().unwrap_or(QUEUE_MODE).to_owned();
        let key = GroupKey { tenant: key.tenant, queue: key.queue.clone(), group };
        Self { peers, turn: peers.local_watches.join(&key), key }
    }
}

impl Drop for WatchEntry<'_> {
    fn drop(&mut self) {
        self.peers.local_watches.leave(&self.key, &self.turn);
    }
}

/// Messages that a watch has taken. They are held until the other node has requeued what it may have delivered to the
/// cancelled pop, or else the client's next pop could overtake that.
pub(super) struct HeldMessages {
    peers: Rc<Peers>,
    outcome: Option<Outcome>,
    cancelled: LocalBoxFuture<'static, Option<()>>,
}

impl HeldMessages {
    /// The pop on `link` has to be cancelled before this is polled.
    pub(super) fn new(peers: &Rc<Peers>, outcome: Outcome, link: Rc<Link>, key: QueueKey) -> Self {
        let inquire = peer::Ask::Inquire { queue: key.queue, partition: DEFAULT_PARTITION.to_owned() };
        let request = convert::request(key.tenant, inquire);
        // These take the pop's way. The first answer comes behind its messages, and the second behind their return.
        let round_trips = async move {
            for _ in 0..2 {
                let Ok(mut sent) = link.ask(&request) else { return };
                drop(poll_fn(|cx| sent.poll(cx)).await);
            }
        };
        let cancelled = Box::pin(rt::timeout(CANCEL_TIMEOUT, round_trips));
        Self { peers: Rc::clone(peers), outcome: Some(outcome), cancelled }
    }
}

impl Pending for HeldMessages {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        ready!(self.cancelled.as_mut().poll(cx));
        Poll::Ready(self.outcome.take().expect("it is not polled after its result"))
    }
}

impl Drop for HeldMessages {
    fn drop(&mut self) {
        if let Some(Outcome::Popped(_, Some(claim))) = self.outcome.take() {
            claim.requeue(&self.peers);
        }
    }
}
