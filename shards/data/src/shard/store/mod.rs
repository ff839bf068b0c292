//! The shard's lane to the store role. It carries durable requests, queries, and the switches and grants of operators.

use std::{cell::Cell, future::poll_fn, pin::pin, rc::Rc, sync::Arc};

use futures_channel::oneshot::Receiver;
use futures_util::{
    FutureExt,
    future::{Either, select},
};
use queen_contracts::{
    DurableUsage,
    control::Control,
    homes::Routes,
    observation::{StoreObservation, TransactionCounts},
    queries::{AnyRead, Output, Query, Size},
    spool::SpoolOutcome,
    store::{Declaration, StoreAnswer, StoreAsk, StoreProtocol},
};
use queen_fabric::{
    ShardId,
    budget::PoolPermit,
    port::{Asked, Incoming, Port, PortCounters},
};
use queen_ids::TenantId;
use queen_listener::net::shared_reads::SharedReads;
use queen_model::{
    groups::GroupsRequest,
    id::{LeaseId, PartitionId},
    request::{Answer, Failure, Popped, Request},
};
use queen_runtime as rt;

use crate::shard::{
    Shard,
    error::{ApiError, Code},
    gate::{Admission, Charge},
    protocol::payload_of,
};

/// The output of a read, which several clients may have, with its room. Other reads may wait for that.
pub(crate) type SharedList = Result<(Rc<Output>, Rc<PoolPermit>), Failure>;

/// The lane to the store role.
pub(crate) struct StoreLane {
    port: Port<StoreProtocol>,
    /// Whether the shard's own request about switches and grants is unanswered, which it nearly always is.
    is_watching_control: Cell<bool>,
    /// The same for its request about routes.
    is_watching_routes: Cell<bool>,
    lists: SharedReads<AnyRead, SharedList>,
    group_lists: SharedReads<GroupsRequest, SharedList>,
}

impl Shard {
    /// Has a long list read together with others who ask for it. `None` for other reads, or if too many lists are being read.
    pub(crate) fn join_read(self: &Rc<Self>, ask: &StoreAsk) -> Option<Receiver<SharedList>> {
        use AnyRead::{GetDepth, GetQueue, ListLags, ListQueues, ListSummaries, ListTopics};
        let shard = Rc::clone(self);
        match ask {
            StoreAsk::Read(read) if read.size() == Size::List => match **read {
                GetDepth(_) | GetQueue(_) | ListLags(_) | ListQueues(_) | ListSummaries(_) | ListTopics(_) => {
                    self.store.lists.join(read, move |read| shard.store.read(read.into()))
                }
                _ => None,
            },
            StoreAsk::Groups(request) => self
                .store
                .group_lists
                .join(request, move |request| shard.store.read(StoreAsk::Groups(Box::new(request)))),
            _ => None,
        }
    }

    /// Reads a long list, together with others if that is possible.
    pub(crate) async fn read_list(self: &Rc<Self>, read: AnyRead) -> Result<Rc<Output>, Failure> {
        let shard = Rc::clone(self);
        self.store.lists.read(read, move |read| shard.store.read(read.into())).await.map(|(list, _room)| list)
    }
}

impl StoreLane {
    pub(crate) fn new(port: Port<StoreProtocol>) -> Self {
        Self {
            port,
            is_watching_control: Cell::new(false),
            is_watching_routes: Cell::new(false),
            lists: SharedReads::default(),
            group_lists: SharedReads::default(),
        }
    }

    /// The store role's id on its lanes: the last one, after the data shards.
    fn role(&self) -> ShardId {
        self.port.shards() as ShardId - 1
    }

    /// Sends a request that is answered soon. An error means that the lane is full.
    pub(crate) fn ask(&self, ask: StoreAsk) -> Result<Asked<StoreProtocol>, ApiError> {
        self.send(without_messages(ask)?)
    }

    /// The same for a client's write. The caller settles the charge by [`is_refusal`].
    pub(crate) fn write(
        &self,
        admission: Admission,
        ask: StoreAsk,
    ) -> Result<(Asked<StoreProtocol>, Charge), ApiError> {
        Ok((self.send(ask)?, admission.sent()))
    }

    /// Sends a client's write like a [`request`](Self::request), and settles its charge.
    pub(crate) fn request_write(
        &self,
        admission: Admission,
        request: Request,
    ) -> impl Future<Output = Result<Answer, Failure>> + use<> {
        let (asked, charge) = (self.port.ask_parked(self.role(), StoreAsk::Log(Box::new(request))), admission.sent());
        asked.map(|answered| settled(answered.answer, charge))
    }

    fn send(&self, ask: StoreAsk) -> Result<Asked<StoreProtocol>, ApiError> {
        self.port.ask(self.role(), ask).map_err(|_| ApiError::overloaded("The lane to the store is full"))
    }

    /// Sends a request that may stay unanswered for long. If it is a client's, the caller holds a
    /// [`ParkedPermit`](crate::shard::pending::ParkedPermit).
    pub(crate) fn ask_parked(&self, request: Request) -> Result<Asked<StoreProtocol>, ApiError> {
        Ok(self.port.ask_parked(self.role(), without_messages(StoreAsk::Log(Box::new(request)))?))
    }

    /// Sends a request that has been admitted, here or at its first broker. One that `waits` takes no credit.
    pub(crate) fn ask_admitted(&self, ask: StoreAsk, waits: bool) -> Result<Asked<StoreProtocol>, ApiError> {
        if waits { Ok(self.port.ask_parked(self.role(), ask)) } else { self.send(ask) }
    }

    /// Waits for a version of the routes other than `seen`. `None` if there never are any.
    pub(crate) async fn routes_after(&self, seen: u64) -> Option<Arc<Routes>> {
        self.is_watching_routes.set(true);
        let answer = self.port.ask_parked(self.role(), StoreAsk::WatchRoutes { seen }).await.answer;
        self.is_watching_routes.set(false);
        payload_of!(StoreAnswer::Routes, answer)
    }

    /// Reports the messages that a home has stored for a client.
    pub(crate) fn count_forwarded(&self, tenant: TenantId, messages: DurableUsage) {
        drop(self.port.ask_parked(self.role(), StoreAsk::CountForwarded(Box::new((tenant, messages)))));
    }

    /// Sends a request without a credit, so that it gets through while the store has too much to do. The caller limits
    /// their number.
    pub(crate) fn ask_for_report(&self, ask: StoreAsk) -> Asked<StoreProtocol> {
        assert!(!matches!(ask, StoreAsk::Log(_) | StoreAsk::Push(_)), "a request to the log is no report");
        self.port.ask_parked(self.role(), ask)
    }

    /// Sends a request for a task of this shard, at once. The future waits for the answer, however long it takes.
    pub(crate) fn request(&self, request: Request) -> impl Future<Output = Result<Answer, Failure>> + use<> {
        let asked = self.ask_parked(request).map_err(|error| Failure::Unavailable(error.to_string().into()));
        async move { logged(asked?.await.answer) }
    }

    /// The same for a request that is cancelled once `cancel` is ready. Its answer has what could not be undone.
    pub(crate) async fn request_until(
        &self,
        request: Request,
        cancel: impl Future<Output = ()>,
    ) -> Result<Answer, Failure> {
        let mut asked = self.ask_parked(request).map_err(|error| Failure::Unavailable(error.to_string().into()))?;
        if let Either::Left((reply, _)) = select(&mut asked, pin!(cancel)).await {
            return logged(reply.answer);
        }
        asked.cancel();
        logged(asked.await.answer)
    }

    /// Sends a query for a task of this shard, at once. A caller that keeps the room must not wait for another read.
    pub(crate) fn query_with_room<Q: Query<Class: Into<StoreAsk>>>(
        &self,
        query: Q,
    ) -> impl Future<Output = Result<(Q::Output, PoolPermit), Failure>> + use<Q> {
        let asked = self.port.ask_parked(self.role(), Q::Class::from(query).into());
        asked.map(|answered| queried(answered.answer).map(|(output, room)| (output.take::<Q>(), room)))
    }

    /// The same for a caller that is done with the output before it waits for anything else.
    pub(crate) async fn query<Q: Query<Class: Into<StoreAsk>>>(&self, query: Q) -> Result<Q::Output, Failure> {
        self.query_with_room(query).await.map(|(output, _room)| output)
    }

    /// Sends a client's query, at once. An error means that the lane is full.
    pub(crate) fn try_query<Q: Query<Class: Into<StoreAsk>>>(
        &self,
        query: Q,
    ) -> Result<impl Future<Output = Result<Q::Output, Failure>> + use<Q>, ApiError> {
        let asked = self.ask(Q::Class::from(query).into())?;
        Ok(asked.map(|answered| queried(answered.answer).map(|(output, _room)| output.take::<Q>())))
    }

    fn read(&self, read: StoreAsk) -> impl Future<Output = SharedList> + use<> {
        self.port.ask_parked(self.role(), read).map(|answered| shared(answered.answer))
    }

    /// Reads the declarations of this shard's queues. Waits for as long as the database cannot be reached.
    pub(crate) async fn declarations(&self) -> Vec<Declaration> {
        let answered = self.port.ask_parked(self.role(), StoreAsk::Declarations).await;
        payload_of!(StoreAnswer::Declarations, answered.answer)
    }

    /// Waits for a version of the switches and grants other than `seen`, and returns them with it.
    pub(crate) async fn control_after(&self, seen: u64) -> (Arc<Control>, u64) {
        self.is_watching_control.set(true);
        let answer = self.port.ask_parked(self.role(), StoreAsk::WatchControl { seen }).await.answer;
        self.is_watching_control.set(false);
        match answer {
            StoreAnswer::Control { control, version, .. } => (control, version),
            other => unreachable!("asked for the switches and grants, got {other:?}"),
        }
    }

    /// Reports that this shard has applied a version, and waits until every data shard has. Returns false if there is a
    /// newer version by then.
    pub(crate) async fn control_applied(&self, version: u64) -> bool {
        self.is_watching_control.set(true);
        let answer = self.port.ask_parked(self.role(), StoreAsk::ControlApplied { version }).await.answer;
        self.is_watching_control.set(false);
        match answer {
            StoreAnswer::ControlApplied { everywhere } => everywhere,
            other => unreachable!("asked whether a version is applied everywhere, got {other:?}"),
        }
    }

    /// What the store role has measured.
    pub(crate) async fn observe(&self) -> StoreObservation {
        // This takes no credit, so that the metrics can be read while the store has too much to do.
        *payload_of!(StoreAnswer::Observed, self.ask_for_report(StoreAsk::Observe).await.answer)
    }

    /// The counts of Kafka's transactions. Like [`observe`](Self::observe), this takes no credit.
    pub(crate) async fn count_transactions(&self) -> TransactionCounts {
        *payload_of!(StoreAnswer::Transactions, self.ask_for_report(StoreAsk::CountTransactions).await.answer)
    }

    /// Asks for the switches and grants that the role has now.
    pub(crate) fn control_now(&self) -> Result<Asked<StoreProtocol>, ApiError> {
        // No version has this number, so the role answers at once.
        self.ask(StoreAsk::WatchControl { seen: u64::MAX })
    }

    /// The lane's counters. The shard's own requests about switches, grants and routes do not count as unanswered.
    pub(crate) fn counters(&self) -> PortCounters {
        let counters = self.port.counters();
        PortCounters {
            unanswered: counters.unanswered
                - usize::from(self.is_watching_control.get())
                - usize::from(self.is_watching_routes.get()),
            ..counters
        }
    }

    /// Makes messages that did not reach their client available again, before their lease expires.
    pub(crate) fn requeue(&self, leased: LeasedMessages) {
        let LeasedMessages { tenant, group, lease, partitions } = leased;
        let asked = self.request(Request::Requeue { tenant, group, lease, partitions });
        // The answer does not matter: if this fails, the messages are available again once the lease expires.
        rt::spawn_local(async move { drop(asked.await) }).detach();
    }
}

/// Refuses what may only be sent with an [`Admission`].
fn without_messages(ask: StoreAsk) -> Result<StoreAsk, ApiError> {
    let is_write = match &ask {
        StoreAsk::Log(request) => match &**request {
            Request::Transaction(transaction) => DurableUsage::of_transaction(transaction) != DurableUsage::default(),
            request => matches!(request, Request::Push(_) | Request::Produce(_)),
        },
        ask => matches!(ask, StoreAsk::Push(_)),
    };
    if is_write { Err(ApiError::new(Code::Internal, "A bug in the broker: a write was not admitted")) } else { Ok(ask) }
}

/// Whether it is certain that nothing of a write was stored.
pub(crate) fn is_refusal(answer: &StoreAnswer) -> bool {
    match answer {
        StoreAnswer::Log(answer, _) => answer.is_refusal(),
        answer => !matches!(answer, StoreAnswer::Spooled(SpoolOutcome::Buffered(_))),
    }
}

/// The log's answer to a write, which settles its charge.
pub(crate) fn settled(answer: StoreAnswer, mut charge: Charge) -> Result<Answer, Failure> {
    charge.settle(|| is_refusal(&answer));
    logged(answer)
}

/// The log's answer, without its room.
pub(crate) fn logged(answer: StoreAnswer) -> Result<Answer, Failure> {
    match answer {
        StoreAnswer::Log(answer, _room) => match *answer {
            Answer::Failed(failure) => Err(failure),
            answer => Ok(answer),
        },
        StoreAnswer::Unavailable(why) => Err(Failure::Unavailable(why)),
        other => unreachable!("asked the log, got {other:?}"),
    }
}

fn queried(answer: StoreAnswer) -> Result<(Output, PoolPermit), Failure> {
    match answer {
        StoreAnswer::Queried(result, room) => result.map(|output| (output, room)),
        other => unreachable!("sent a query, got {other:?}"),
    }
}

/// The answer to a read, for any number of clients.
pub(crate) fn shared(answer: StoreAnswer) -> SharedList {
    queried(answer).map(|(output, room)| (Rc::new(output), Rc::new(room)))
}

/// The lease on the messages of a durable pop.
#[derive(Debug)]
pub(crate) struct LeasedMessages {
    tenant: TenantId,
    group: Arc<str>,
    lease: LeaseId,
    partitions: Vec<PartitionId>,
}

impl LeasedMessages {
    /// What to requeue if the messages do not reach their client. `None` if there are none, or if they were
    /// acknowledged by autoAck already.
    pub(crate) fn of(popped: &Popped) -> Option<Self> {
        let lease = popped.lease.filter(|_| !popped.runs.is_empty())?;
        Some(Self {
            tenant: popped.tenant,
            group: Arc::clone(&popped.group),
            lease,
            partitions: popped.runs.iter().map(|run| run.partition_id).collect(),
        })
    }
}

/// Receives the store's answers, for as long as the shard runs. The lane passes them on to the tasks that wait for
/// them. Only those that no task waits for any more are handled here.
pub(crate) async fn run(shard: Rc<Shard>) {
    loop {
        let incoming = poll_fn(|cx| shard.store.port.poll_incoming(cx)).await;
        match incoming {
            Incoming::Orphan { answer: StoreAnswer::Log(answer, _), .. } => {
                if let Answer::Popped(popped) = &*answer
                    && let Some(leased) = LeasedMessages::of(popped)
                {
                    // The client disconnected while its messages were on the way.
                    shard.store.requeue(leased);
                }
            }
            Incoming::Orphan { .. } => {}
            Incoming::Ask { .. } | Incoming::Cancel { .. } | Incoming::Tell { .. } => {
                debug_assert!(false, "the store sends no requests to data shards");
            }
        }
    }
}
