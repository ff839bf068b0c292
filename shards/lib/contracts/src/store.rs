//! Messages between data shards and the store role: durable requests, the declarations of ephemeral queues, and the
//! switches and grants that operators have set.

use std::{sync::Arc, time::Duration};

use queen_fabric::{budget::PoolPermit, port::Protocol};
use queen_ids::{QueueKey, TenantId};
use queen_model::{
    groups::GroupsRequest,
    homes::{Pulse, Terms},
    id::LeaseId,
    key::{Change, Expiry, KeyName, KeyOp},
    leases::Holder,
    request::{Answer, Failure, PushRequest, Request},
};

use crate::{
    control::{Control, ControlAsk, DurableLimits},
    observation::{StoreLatencies, StoreObservation, StoreOverview, TransactionCounts},
    queries::{AnyRead, AnyWrite, Output},
    spool::{SpoolOutcome, SpoolStatus},
    usage::DurableUsage,
};

/// The mesh between data shards and the store role.
pub struct StoreProtocol;

impl Protocol for StoreProtocol {
    type Ask = StoreAsk;
    /// Nothing is sent after an answer.
    type Tell = std::convert::Infallible;
    type Answer = StoreAnswer;
}

/// The declaration of a queue as the store keeps it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declaration {
    /// The queue.
    pub key: QueueKey,
    /// The options as JSON text, as the data shard wrote them. `None` is a tombstone: the queue was deleted, and other
    /// nodes may not know that yet.
    pub options_json: Option<String>,
    /// When it was last declared or deleted, in milliseconds since the Unix epoch. In a declaration that is to be
    /// stored, 0 stands for the time of storing; a store that several brokers share always uses that time.
    pub updated_at_ms: u64,
    /// The id of the node where that happened, if nodes have stores of their own and send each other declarations.
    /// Otherwise empty.
    pub origin: String,
}

/// The operations that read the id of the database. The first broker that uses the database chooses it, as `proposal`.
#[must_use]
pub fn store_id_ops(proposal: u64) -> [KeyOp; 2] {
    // Rembus was the first to need it, and stores have it under that name.
    let name = KeyName { namespace: "$rembus".into(), key: "store".into() };
    let value = format!("\"{proposal:016x}\"").into_bytes().into();
    let change = Change::Put { value, expiry: Expiry::Never, expect: Some(0) };
    [KeyOp::Write { name: name.clone(), change, required: false }, KeyOp::Get(name)]
}

/// What the store role reports to its node about the database, and about what is in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreEvent {
    /// The database can be used.
    Connected,
    /// The database cannot be reached or used.
    Disconnected,
    /// The disk of the database is full, so pushes fail.
    Full {
        /// Whether there is room left for the positions of consumers.
        pops_work: bool,
    },
    /// The space on the disk of the database has changed. Only SQLite reports it.
    Disk(DiskUsage),
    /// Whether commits wait for a synchronous standby. Only PostgreSQL reports it.
    Replicated(bool),
    /// The durable queue with this [hash](queen_fabric::slice::slice) may exist. It comes before the answer that tells a client so.
    HasQueue(u64),
    /// The state of the spool has changed.
    Spool(SpoolStatus),
    /// The database answered with an error, or not at all.
    Failed(StoreFault),
    /// Other brokers have accepted messages of a tenant that has limits for durable queues.
    UsedElsewhere {
        /// The tenant.
        tenant: TenantId,
        /// Its limits.
        limits: DurableLimits,
        /// What the other brokers have accepted.
        usage: DurableUsage,
        /// Since how long ago.
        over: Duration,
    },
    /// A tenant with a limit on the bytes that it stores in durable queues holds about this many.
    Stored {
        /// The tenant.
        tenant: TenantId,
        /// Bytes of messages, dead letters, keys, timers and traces.
        bytes: u64,
    },
}

/// The space on the disk of an embedded database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUsage {
    /// What the broker may still use.
    pub free_bytes: u64,
    /// The size of the database, of its write-ahead log and of the files of bodies.
    pub store_bytes: u64,
    /// The files of bodies beside the database.
    pub body_files: BodyFiles,
}

impl DiskUsage {
    /// Stands for the free space of a file system that reports no size.
    pub const UNKNOWN_BYTES: u64 = u64::MAX;
}

/// The sealed files of bodies of an embedded database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BodyFiles {
    /// How many there are.
    pub sealed: u64,
    /// Their size.
    pub sealed_bytes: u64,
    /// How much of that is in use.
    pub live_bytes: u64,
    /// The size of the bodies that were moved out of files since the start.
    pub rewritten_bytes: u64,
}

/// Why the database failed, for the counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFault {
    /// A connection was lost, or could not be made.
    Connection,
    /// The database user lacks rights that the broker needs.
    Rights,
    /// Tables or statements are not what the broker expects.
    Schema,
    /// The rows that were to be written were not accepted.
    Rows,
    /// Connections, memory or disk space are used up.
    Resources,
    /// The request took too long, was cancelled, or conflicted with others in every attempt.
    Timeout,
    /// Stored data is damaged, or the server has a problem of its own.
    Internal,
}

impl StoreFault {
    /// Every kind with its name, in the enum's order.
    pub const WORDS: [(Self, &'static str); 7] = [
        (Self::Connection, "connection"),
        (Self::Rights, "rights"),
        (Self::Schema, "schema"),
        (Self::Rows, "rows"),
        (Self::Resources, "resources"),
        (Self::Timeout, "timeout"),
        (Self::Internal, "internal"),
    ];
}

/// A request to the store.
#[derive(Debug)]
pub enum StoreAsk {
    /// Run a read. Answered by [`StoreAnswer::Queried`], as are the next two.
    Read(Box<AnyRead>),
    /// Run a write.
    Write(Box<AnyWrite>),
    /// Read the positions of consumer groups, which takes a read for each page of partitions.
    Groups(Box<GroupsRequest>),
    /// Send all declarations of queues that the asking shard owns. Answered by [`StoreAnswer::Declarations`], once the
    /// database can be reached.
    Declarations,
    /// Serve a durable request. Answered by [`StoreAnswer::Log`]. A request that waits may be cancelled.
    Log(Box<Request>),
    /// Serve a push that may be spooled. Answered by [`StoreAnswer::Log`] or [`StoreAnswer::Spooled`].
    Push(Box<PushRequest>),
    /// Serve a request for a queue that has a [home](queen_model::homes). Answered by [`StoreAnswer::Log`].
    /// The number tells its first broker from others, and is 0 for this one.
    Homed(Box<(Request, Terms, u64)>),
    /// Send this broker's pulse. Answered at once, by [`StoreAnswer::Pulse`].
    Pulse,
    /// Send the routes as soon as their version is not `seen`. Answered by [`StoreAnswer::Routes`].
    WatchRoutes {
        /// The version that the asker has, or 0 if it has none.
        seen: u64,
    },
    /// Count messages that a home has stored for a client of this broker. Answered at once, by [`StoreAnswer::Counted`].
    CountForwarded(Box<(TenantId, DurableUsage)>),
    /// Change or read switches and grants. Answered by [`StoreAnswer::Control`].
    Control(Box<ControlAsk>),
    /// Send the switches and grants as soon as the role knows a version other than `seen`. That may be never;
    /// cancelling the request gets an answer at once. Answered by [`StoreAnswer::Control`].
    WatchControl {
        /// The version that the asker has, or 0 if it has none.
        seen: u64,
    },
    /// The asking shard applies this version of the switches and grants. Answered by [`StoreAnswer::ControlApplied`]
    /// once every data shard applies it.
    ControlApplied {
        /// The version.
        version: u64,
    },
    /// Send what the role has measured. It is answered at once. The backlogs are only counted while somebody asks for
    /// them. Answered by [`StoreAnswer::Observed`].
    Observe,
    /// Count Kafka's transactions. Answered at once, by [`StoreAnswer::Transactions`].
    CountTransactions,
    /// Send the figures of the role's parts. Answered at once, by [`StoreAnswer::Figures`].
    Figures,
    /// Count what is due of the durable queues, and send the results. Answered by [`StoreAnswer::Overview`] within half a
    /// second, with older results if the database takes longer.
    Overview,
    /// Send the times of deliveries and of the database. Answered at once, by [`StoreAnswer::Latencies`].
    Latencies,
    /// Read a page of the queues' meters, from this queue on. Answered at once, by [`StoreAnswer::Meters`].
    Meters(crate::meters::Selection, Option<Box<(TenantId, Arc<str>)>>),
    /// Say who has taken these leases at this broker. Answered at once, by [`StoreAnswer::Holders`].
    Holders(Box<[LeaseId]>),
    /// Read a queue's recent rates. Answered at once, by [`StoreAnswer::Rates`].
    Rates(Box<(TenantId, Arc<str>)>),
    /// Join the line for a lock, wait in it, or leave it. Answered by [`StoreAnswer::LockLine`].
    LockLine(Box<crate::lock_lines::LineAsk>),
}

impl StoreAsk {
    /// A durable request, with its terms if it has any.
    #[must_use]
    pub fn on_terms(request: Request, terms: Option<Terms>) -> Self {
        match (request, terms) {
            (request, Some(terms)) => Self::Homed(Box::new((request, terms, 0))),
            (request, None) => Self::Log(Box::new(request)),
        }
    }
}

impl From<AnyRead> for StoreAsk {
    fn from(query: AnyRead) -> Self {
        Self::Read(Box::new(query))
    }
}

impl From<AnyWrite> for StoreAsk {
    fn from(query: AnyWrite) -> Self {
        Self::Write(Box::new(query))
    }
}

impl From<GroupsRequest> for StoreAsk {
    fn from(query: GroupsRequest) -> Self {
        Self::Groups(Box::new(query))
    }
}

/// An answer of the store, sent once the result is durable.
#[derive(Debug)]
pub enum StoreAnswer {
    /// The output of a query. The receiver keeps the room as for [`Log`](Self::Log).
    Queried(Box<Result<Output, Failure>>, PoolPermit),
    /// Declarations.
    Declarations(Vec<Declaration>),
    /// The answer to a durable request. The receiver keeps the room for as long as nothing else counts the answer's memory.
    Log(Box<Answer>, PoolPermit),
    /// `None` if this broker cannot be a home now.
    Pulse(Option<Box<Pulse>>),
    /// `None` if no other broker can use the database.
    Routes(Option<Arc<crate::homes::Routes>>),
    /// The messages are counted.
    Counted,
    /// A push went to the spool.
    Spooled(SpoolOutcome),
    /// The switches and grants.
    Control {
        /// All of them.
        control: Arc<Control>,
        /// Raised by every change that the role learns of; 0 while it has never read the store.
        version: u64,
        /// Whether the request changed anything: for a grant that is removed, whether there was one.
        changed: bool,
    },
    /// No feature was turned on, because of these brokers. Each is described for an operator.
    OlderBrokers(Vec<String>),
    /// The answer to [`StoreAsk::ControlApplied`].
    ControlApplied {
        /// Whether every data shard applies the version. If not, a newer one is known.
        everywhere: bool,
    },
    /// What the role has measured.
    Observed(Box<StoreObservation>),
    /// The counts of Kafka's transactions.
    Transactions(Box<TransactionCounts>),
    /// The figures of the role's parts.
    Figures(Box<crate::observation::StoreFigures>),
    /// The role's part of the live report.
    Overview(Box<StoreOverview>),
    /// The times of deliveries and of the database.
    Latencies(Box<StoreLatencies>),
    /// A page of the queues' meters.
    Meters(Box<crate::meters::MeterPage>),
    /// The holder of each lease, if it is known.
    Holders(Box<[Option<Arc<Holder>>]>),
    /// A queue's recent rates, unless it is measured only from now on.
    Rates(Option<Box<queen_sla::Rates>>),
    /// A waiter's place in the line for a lock.
    LockLine(Box<crate::lock_lines::LinePosition>),
    /// The store cannot do it now. Nothing was changed. If the store failed while committing, the outcome is unknown.
    Unavailable(Box<str>),
}
