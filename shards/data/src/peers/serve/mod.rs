//! The end of a peer link that answers the requests of another node.
//!
//! The HTTP layer calls [`serve`] when a peer has upgraded a connection. Each request is passed to the shard that owns
//! the queue, and its reply goes back over the link. If the partition is still on its way to this node, the request is
//! deferred first ([`deferrals`](super::deferrals)). The pieces of such partitions arrive over the link too, and are put together
//! here. Operations on a whole queue are in [`administer`].

mod answers;
mod batch;

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    future::poll_fn,
    io,
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{FutureExt, future::select};
use queen_cluster::{Arrived, Pieces};
use queen_coop as coop;
use queen_fabric::ShardId;
use queen_ids::{PartitionKey, TenantId};
use queen_listener::net::stream::Stream;
use queen_model::id::hash_of_id;
use queen_runtime::{self as rt, Notify, Task, timeout};
use queen_wire::{
    mesh::Secret,
    peer::{Accepted, AcceptedEvent, Answer, Ask, Chunk, Limits, PeerError, Read, Request},
};

use self::answers::{answer_of, refusal};
use super::{
    DEFAULT_PARTITION, Owner, Reporter, administer, convert,
    deferrals::Barrier,
    detours::{self, Alarms},
    homes::serve::ForwardedRequests,
    is_offer,
    link::SILENCE_TIMEOUT,
    pipe::{FRAME_UNITS, Pipe},
    relay, reports,
};
use crate::{
    peers::Peers,
    shard::{
        claim::DeliveryClaim,
        error::ApiError,
        node::Cluster,
        owners::OwnerReply,
        pending::ParkedPermit,
        protocol::{self, AdoptAsk},
        refusal_log,
    },
};

/// The timeout of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often to check whether a link's secret is still accepted. If not, the dialer has as long again to replace the link.
const SECRET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A link that another node has opened, with its outstanding requests.
struct AcceptedLink {
    peers: Rc<Peers>,
    reporter: Rc<dyn Reporter>,
    connection: RefCell<Accepted<DeliveryClaim>>,
    /// The tasks that wait for answers, by the request's number, and whether each is a worker's pop. Dropping a task cancels the request.
    tasks: RefCell<HashMap<u32, (Task<()>, bool)>>,
    /// The durable requests among them.
    forwarded: Rc<ForwardedRequests>,
    /// The pieces of partitions that have arrived so far.
    pieces: RefCell<Pieces>,
    /// Notified when there is something to send.
    wake: Notify,
    /// Whether the other node has declared that it runs without `QUEEN_USERS`.
    lacks_users: Cell<bool>,
    /// The id of the other node, and the address that it has dialled.
    dialer: Cell<String>,
    dialled: Cell<Option<String>>,
}

/// Serves a connection that was upgraded to the protocol of peer links, until either end closes it. `early` has the
/// bytes that were already read after the upgrade request.
pub(crate) async fn serve(peers: &Rc<Peers>, reporter: Rc<dyn Reporter>, stream: &mut Stream, early: Vec<u8>) {
    rt::name_task("peer link");
    peers.accepted_links.set(peers.accepted_links.get() + 1);
    serve_link(peers, reporter, stream, early).await;
    peers.accepted_links.set(peers.accepted_links.get() - 1);
}

async fn serve_link(peers: &Rc<Peers>, reporter: Rc<dyn Reporter>, stream: &mut Stream, early: Vec<u8>) {
    let Some(cluster) = &peers.node.cluster else { return };
    let (secret, id) = (cluster.secret(), &*cluster.me.server_id);
    let link = Rc::new(AcceptedLink {
        peers: Rc::clone(peers),
        reporter,
        connection: RefCell::new(Accepted::new(secret.clone(), id, rt::random::salt(), Limits::default())),
        tasks: RefCell::default(),
        forwarded: ForwardedRequests::new(peers),
        pieces: RefCell::default(),
        wake: Notify::default(),
        lacks_users: Cell::new(false),
        dialer: Cell::default(),
        dialled: Cell::new(None),
    });
    let from = refusal_log::address_of(stream);
    let mut pipe = match Pipe::new(peers, stream, early, SILENCE_TIMEOUT) {
        Ok(pipe) => pipe,
        Err(error) => return tracing::debug!(shard = peers.id(), "cannot set up a peer link: {error}"),
    };
    let handshake = timeout(HANDSHAKE_TIMEOUT, poll_fn(|cx| link.poll(cx, &mut pipe, true))).await;
    let outcome = match handshake {
        None => Err(io::ErrorKind::TimedOut.into()),
        Some(Err(error)) => {
            if let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<PeerError>()) {
                refusal_log::warn(from, "refused a peer link", cause);
            }
            Err(error)
        }
        Some(Ok(())) => {
            let used = secret.only(link.connection.borrow().is_by_previous());
            let dialled = link.dialled.take().unwrap_or_default();
            let served = async {
                if let Some(to) = dialled.strip_prefix(relay::PREFIX) {
                    return Box::pin(relay::carry(peers, cluster, &mut pipe, to)).await;
                }
                peers.link_is_accepted();
                let mut alarms = Alarms::new(peers, link.dialer.take());
                let mut watch = pin!(link.forwarded.watch(|| is_output_full(&link.connection)));
                poll_fn(|cx| {
                    let Poll::Pending = watch.as_mut().poll(cx);
                    if alarms.has_new(cx) {
                        link.turn_workers_away();
                    }
                    link.poll(cx, &mut pipe, false)
                })
                .await
            };
            select(pin!(served), pin!(until_withdrawn(cluster, &used))).await.factor_first().0
        }
    };
    if let Err(error) = outcome {
        tracing::debug!(shard = peers.id(), "peer link failed: {error}");
    }
    link.end();
}

/// Fails some time after the secret that a link was authenticated with is no longer accepted.
async fn until_withdrawn(cluster: &Cluster, used: &Secret) -> io::Result<()> {
    while cluster.secret().accepts(used) {
        rt::sleep(SECRET_CHECK_INTERVAL).await;
    }
    rt::sleep(SECRET_CHECK_INTERVAL).await;
    Err(io::Error::other("its secret is no longer accepted"))
}

impl Peers {
    /// Changes the number of deliveries to other nodes' clients that are not confirmed yet.
    fn count_unconfirmed(&self, by: i64) {
        self.unconfirmed.set(self.unconfirmed.get().saturating_add_signed(by));
    }

    /// Makes two round trips to each shard. The first answer comes behind the messages of such pops, and the second behind their return.
    /// Awaiting a cancelled pop would not do: that of a sharded queue is at several shards.
    async fn until_cancelled_pops_are_requeued(self: Rc<Self>) {
        for shard in (0..self.lanes.shards() as ShardId).flat_map(|shard| [shard; 2]) {
            let nothing = PartitionKey { tenant: TenantId::DEFAULT, queue: String::new(), partition: String::new() };
            drop(self.lanes.ask_parked(shard, protocol::Ask::Inquire(Box::new(nothing))).await);
        }
    }
}

impl AcceptedLink {
    /// Ready at the end of the connection. With `until_authenticated`, ready as soon as the peer is authenticated.
    fn poll(
        self: &Rc<Self>,
        cx: &mut Context<'_>,
        pipe: &mut Pipe<'_>,
        until_authenticated: bool,
    ) -> Poll<io::Result<()>> {
        while self.wake.poll_wait(cx).is_ready() {}
        loop {
            let is_authenticated = ready!(self.receive(cx, pipe))?;
            let written = pipe.poll_write(cx, |out, bytes_max| self.connection.borrow_mut().output(out, bytes_max));
            if let Poll::Ready(written) = written {
                written?;
            }
            if is_authenticated && until_authenticated {
                return Poll::Ready(Ok(()));
            }
            if is_output_full(&self.connection) {
                return Poll::Pending;
            }
            let parts_bytes = self.connection.borrow().unfinished_bytes();
            let mut scratch = self.peers.scratch.borrow_mut();
            if !ready!(pipe.poll_read(cx, &mut scratch, parts_bytes))? {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Handles the frames that have arrived. Returns whether one of them authenticated the peer.
    fn receive(self: &Rc<Self>, cx: &Context<'_>, pipe: &mut Pipe<'_>) -> Poll<io::Result<bool>> {
        let (mut start, mut is_authenticated) = (0, false);
        let frame_bytes = loop {
            if !is_authenticated {
                ready!(pipe.poll_budget(cx, start));
            }
            let read = self.connection.borrow_mut().read(&pipe.input[start..]).map_err(io::Error::other)?;
            match read {
                Read::NeedMore { bytes } => break bytes,
                Read::Hold => break 0,
                Read::Frame { consumed, event } => {
                    start += consumed;
                    coop::spend(FRAME_UNITS);
                    self.peers.metrics.counters_mut().link_frames += 1;
                    self.forwarded.note_frame();
                    match event {
                        None => {}
                        Some(AcceptedEvent::Proved(peer)) => {
                            self.lacks_users.set(peer.lacks_users);
                            self.forwarded.origin.set(hash_of_id(peer.server_id.as_bytes()));
                            self.dialer.set(peer.server_id);
                            self.dialled.set(peer.dialled);
                            is_authenticated = true;
                        }
                        Some(AcceptedEvent::Request { id, request }) => self.serve(id, request),
                        Some(AcceptedEvent::Cancel { id }) => {
                            // Dropping the task cancels the request at the shard.
                            drop(self.tasks.borrow_mut().remove(&id));
                            self.forwarded.cancel(id);
                            self.answer(id, Answer::Cancelled);
                        }
                        Some(AcceptedEvent::EndWait { id }) => self.forwarded.end_wait(id),
                        Some(AcceptedEvent::Settled(claimed)) => {
                            self.peers.count_unconfirmed(-1);
                            claimed.confirm(&self.peers);
                        }
                        Some(AcceptedEvent::Requeue(claimed)) => {
                            self.peers.count_unconfirmed(-1);
                            claimed.requeue(&self.peers);
                        }
                    }
                }
            }
        };
        pipe.consume(start, frame_bytes);
        Poll::Ready(Ok(is_authenticated))
    }

    fn serve(self: &Rc<Self>, id: u32, request: Request) {
        let is_workers = matches!(&request.ask, Ask::Pop(pop) if detours::may_be_workers(pop));
        match self.dispatch(request) {
            Ok(waiting @ (Dispatch::Deferred(..) | Dispatch::Shard(..))) => {
                self.spawn(id, is_workers, async move |link| match link.outcome_of(Ok(waiting)).await {
                    (answer, None) => link.answer(id, answer),
                    (Answer::Popped { messages, .. }, Some(claimed)) => link.deliver(id, messages, claimed),
                    (other, Some(_)) => unreachable!("{other:?} has no claim"),
                });
            }
            Ok(Dispatch::Batch(request)) => self.serve_batch(id, *request),
            Ok(Dispatch::Task(answer)) => self.spawn(id, false, async move |link| link.answer(id, answer.await)),
            Ok(Dispatch::Answer(answer)) => self.answer(id, answer),
            Ok(Dispatch::Durable(bytes)) => {
                let weak = Rc::downgrade(self);
                let served = self
                    .forwarded
                    .serve(id, bytes, move || weak.upgrade().is_some_and(|link| is_output_full(&link.connection)));
                self.spawn(id, false, async move |link| match served.await {
                    (bytes, Some(claimed)) => link.deliver(id, bytes, claimed),
                    (bytes, None) => link.answer(id, Answer::Replied(bytes)),
                });
            }
            Err(error) => self.refuse(id, &error),
        }
    }

    /// Serves a request in a task, which is dropped if the peer cancels the request.
    fn spawn(self: &Rc<Self>, id: u32, is_workers: bool, serve: impl AsyncFnOnce(&Self) + 'static) {
        let link = Rc::clone(self);
        let task = rt::spawn_local(async move {
            serve(&link).await;
            link.forget_task(id);
        });
        self.tasks.borrow_mut().insert(id, (task, is_workers));
    }

    /// The other node is quiet, so a call for one of its waiting workers would be lost. If it runs, it sends their pops again.
    fn turn_workers_away(self: &Rc<Self>) {
        let pops = Vec::from_iter(self.tasks.borrow_mut().extract_if(|_, (_, is_workers)| *is_workers));
        // A pop may have messages on their way from its shard, which its retry must not overtake.
        let requeued = Rc::clone(&self.peers).until_cancelled_pops_are_requeued().shared();
        for (id, task) in pops {
            drop(task);
            let requeued = requeued.clone();
            self.spawn(id, false, async move |link| {
                requeued.await;
                link.answer(id, refusal(&ApiError::owner_moved()));
            });
        }
    }

    /// Awaits the answer to a request, and the claim on its messages. A deferred one is served once this node may.
    async fn outcome_of(&self, mut dispatched: Result<Dispatch, ApiError>) -> (Answer, Option<DeliveryClaim>) {
        loop {
            dispatched = match dispatched {
                Ok(Dispatch::Deferred(mut barrier, mut request)) => {
                    poll_fn(|cx| barrier.poll(cx)).await.and_then(|()| {
                        if let Some(wait_ms) = request.ask.wait_ms() {
                            request.ask.shorten_wait(wait_ms.saturating_sub(barrier.held_for_ms()));
                        }
                        self.dispatch(*request)
                    })
                }
                Ok(Dispatch::Shard(asked, _permit)) => return answer_of(asked.await),
                Ok(Dispatch::Task(answer)) => return (answer.await, None),
                Ok(Dispatch::Answer(answer)) => return (answer, None),
                Ok(Dispatch::Durable(_) | Dispatch::Batch(_)) => unreachable!("neither is deferred"),
                Err(error) => return (Answer::Refused(convert::peer_refusal(&error)), None),
            };
        }
    }

    /// Removes the task of an answered request. The task itself calls this, so it is detached: dropping would cancel
    /// it.
    fn forget_task(&self, id: u32) {
        let task = self.tasks.borrow_mut().remove(&id);
        if let Some((task, _)) = task {
            task.detach();
        }
    }

    fn refuse(&self, id: u32, error: &ApiError) {
        self.answer(id, Answer::Refused(convert::peer_refusal(error)));
    }

    /// Checks a request and passes it on, usually to the shard that owns the queue.
    fn dispatch(&self, request: Request) -> Result<Dispatch, ApiError> {
        let peers = &self.peers;
        let tenant = request.tenant;
        convert::check_access(&request)?;
        // Such a node may still hand over what it holds.
        if self.lacks_users.get()
            && peers.mesh.requires_users()
            && !matches!(request.ask, Ask::Chunk(_) | Ask::Inquire { .. })
        {
            return Err(ApiError::ignores_cluster_users());
        }
        if let Ask::Durable(bytes) = request.ask {
            return Ok(Dispatch::Durable(bytes));
        }
        if let Ask::Report(ask) = request.ask {
            return Ok(Dispatch::Task(Box::pin(reports::serve(Rc::clone(&self.reporter), tenant, ask))));
        }
        if administer::is_broadcast(&request.ask) {
            return administer::dispatch(peers, tenant, request.ask);
        }
        if !matches!(request.ask, Ask::Chunk(_)) {
            peers.check_ephemeral(tenant, false)?;
        }
        if let Ask::Batch(_) = request.ask {
            return Ok(Dispatch::Batch(Box::new(request)));
        }
        if let Ask::Inquire { queue, partition } = request.ask {
            let ask = protocol::Ask::Inquire(Box::new(PartitionKey { tenant, queue, partition }));
            return Ok(Dispatch::Shard(peers.ask_owner(ask)?, None));
        }
        let Some((queue, partition)) = convert::routing_key(&request.ask) else {
            return Err(ApiError::unsupported());
        };
        let waits = request.ask.waits();
        match peers.owner_of(tenant, queue, partition.unwrap_or(DEFAULT_PARTITION)) {
            _ if partition.is_some_and(is_offer) => {}
            // The partition may have been adopted in an earlier attempt whose answer was lost.
            Owner::Remote(_) if let Ask::Chunk(chunk) = &request.ask => {
                let ask = AdoptAsk { transfer: chunk.transfer, parcel: None };
                let asked =
                    peers.ask(peers.owner(tenant, queue, &chunk.partition), protocol::Ask::Adopt(Box::new(ask)));
                let asked = asked.map(OwnerReply::One);
                return Ok(Dispatch::Shard(asked.map_err(|_| ApiError::piece_failed("the node is busy"))?, None));
            }
            // The shard decides which of these it serves.
            Owner::Remote(_)
                if partition == Some(DEFAULT_PARTITION) && peers.stand_in(tenant, queue) == Some(Owner::Local) => {}
            // A pop that waits here without a partition would miss the messages that are pushed at the new owner.
            Owner::Remote(owner) if partition.is_some() || waits => {
                return Ok(Dispatch::Answer(Answer::Moved { owner: owner.id.to_string() }));
            }
            // Chunks are not deferred, because the deferred requests wait for them.
            Owner::Pending if !matches!(request.ask, Ask::Chunk(_) | Ask::Ack(_)) => {
                let barrier = Barrier::new(peers, tenant, queue, partition.unwrap_or(DEFAULT_PARTITION))?;
                return Ok(Dispatch::Deferred(Box::new(barrier), Box::new(request)));
            }
            Owner::Remote(_) | Owner::Pending | Owner::Local => {}
        }
        if peers.node.is_stopping() && matches!(&request.ask, Ask::Pop(pop) | Ask::Look(pop) if pop.wait_ms > 0) {
            // No pop waits on a stopping node. The node that sent this one may not know yet that this node is leaving.
            return Ok(Dispatch::Answer(Answer::Moved { owner: String::new() }));
        }
        if let Ask::Chunk(chunk) = request.ask {
            return self.take_piece(tenant, chunk);
        }
        if let Ask::Look(pop) = request.ask {
            let looked = peers.look_at_shards(&convert::local_pop(tenant, pop));
            return Ok(Dispatch::Task(Box::pin(looked.map(|(_, looked)| match looked {
                protocol::Answer::Looked { .. } => Answer::Coming,
                _ => Answer::Empty,
            }))));
        }
        let ask = convert::local_ask(tenant, request.ask).ok_or_else(ApiError::unsupported)?;
        let permit = waits.then(|| peers.park_permit(tenant)).transpose()?;
        Ok(Dispatch::Shard(peers.ask_owner(ask)?, permit))
    }

    /// Takes a piece of a partition. After the last one, the shard that owns the queue adopts the partition.
    fn take_piece(&self, tenant: TenantId, chunk: Chunk) -> Result<Dispatch, ApiError> {
        let peers = &self.peers;
        let Chunk { transfer, index, last, queue, partition, bytes, .. } = chunk;
        let bytes_max = peers.node.config.ephemeral_max_bytes.saturating_mul(2);
        let arrived = self.pieces.borrow_mut().take((transfer, index), last, bytes, bytes_max);
        Ok(match arrived.map_err(|misfit| ApiError::piece_failed(&misfit.to_string()))? {
            Arrived::Piece => Dispatch::Answer(Answer::Adopted),
            Arrived::Whole(pieces) => {
                let adopted = Rc::clone(peers).adopt(transfer, PartitionKey { tenant, queue, partition }, pieces);
                Dispatch::Task(Box::pin(async {
                    adopted.await.map_or_else(|error| refusal(&error), |()| Answer::Adopted)
                }))
            }
        })
    }

    /// Answers with messages whose claim waits for the other node's confirmation.
    fn deliver(&self, id: u32, messages: Vec<u8>, claimed: DeliveryClaim) {
        let delivered = self.connection.borrow_mut().deliver(id, messages, claimed);
        match delivered {
            Ok(()) => self.peers.count_unconfirmed(1),
            Err((_, claimed)) => claimed.requeue(&self.peers),
        }
        self.wake.notify();
    }

    fn answer(&self, id: u32, answer: Answer) {
        // An error needs nothing more: the request was cancelled, or the peer gets a refusal instead of the answer.
        let _error = self.connection.borrow_mut().answer(id, answer);
        self.wake.notify();
    }

    /// Cancels all requests at the end of the connection, and requeues the messages of unconfirmed deliveries.
    fn end(&self) {
        drop(self.tasks.take());
        self.forwarded.requeue_unconfirmed();
        let ended = self.connection.replace(Accepted::new(
            self.peers.node.cluster.as_ref().expect("links exist only in a cluster").secret(),
            "",
            [0; 16],
            Limits::default(),
        ));
        for claimed in ended.end().claims {
            self.peers.count_unconfirmed(-1);
            claimed.requeue_in_doubt(&self.peers);
        }
    }
}

/// Where a request was passed to.
pub(super) enum Dispatch {
    /// A shard of this node serves it. A request that may wait has a permit.
    Shard(OwnerReply, Option<ParkedPermit>),
    /// A future that produces the answer. It runs as a task of this shard.
    Task(Pin<Box<dyn Future<Output = Answer>>>),
    /// Each of its pushes is served by itself.
    Batch(Box<Request>),
    /// The store role serves it.
    Durable(Vec<u8>),
    /// It is answered already.
    Answer(Answer),
    /// It is dispatched again when the barrier is ready.
    Deferred(Box<Barrier>, Box<Request>),
}

/// Whether so many bytes wait to be sent that no further requests are read.
fn is_output_full(connection: &RefCell<Accepted<DeliveryClaim>>) -> bool {
    connection.borrow().waiting_bytes() >= Limits::default().waiting_bytes_max
}
