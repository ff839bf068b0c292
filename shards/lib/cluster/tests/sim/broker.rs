//! A broker of the simulated cluster. It holds the state that a data shard has: an engine, and the rules of this crate.
//! `world.rs` drives it.

use std::collections::{BTreeMap, VecDeque};

use queen_cluster::{Adopted, Gate, OutgoingTransfers, Owner, Pieces, PreviousOwners, Search, owner_of};
use queen_ephemeral::{
    Claim, Delivery, Engine, EngineConfig, MessageId, ParkId, PartitionSnapshot, PutInLimits, Sink, WaiterId,
};
use queen_fabric::members::Members;
use queen_ids::{PartitionKey, TenantId};

pub const TENANT: TenantId = TenantId::DEFAULT;

/// The size of a piece in bytes. It is so small that partitions are sent in several pieces.
const PIECE_BYTES: usize = 200;

pub const LIMITS: PutInLimits = PutInLimits { memory_bytes: u64::MAX, queues: u64::MAX };

/// The full name of the partition with this number.
pub fn key(partition: usize) -> PartitionKey {
    PartitionKey { tenant: TENANT, queue: format!("q{}", partition % 2), partition: format!("p{partition}") }
}

/// The number of the partition with this name.
pub fn number_of(partition: &str) -> usize {
    partition[1..].parse().expect("a name from `key`")
}

/// The numbers of a snapshot's partition and of its messages.
pub fn contents(snapshot: &PartitionSnapshot) -> (usize, Vec<u64>) {
    let number = |payload: &[u8]| u64::from_be_bytes(*payload.first_chunk().expect("a number"));
    (number_of(snapshot.partition()), snapshot.messages().map(|message| number(message.payload)).collect())
}

/// A client's request. Nodes forward it to the owner of the partition.
#[derive(Clone, Debug)]
pub enum Op {
    Push { partition: usize, number: u64 },
    Pop { partition: usize, auto_ack: bool, wait_ms: u64 },
    Ack { partition: usize, ids: Vec<String> },
}

impl Op {
    pub const fn partition(&self) -> usize {
        match self {
            Self::Push { partition, .. } | Self::Pop { partition, .. } | Self::Ack { partition, .. } => *partition,
        }
    }
}

/// The answer to an [`Op`].
#[derive(Clone, Debug)]
pub enum Answer {
    Pushed,
    /// The numbers of the messages, each with the id to ack it by.
    Popped(Vec<(u64, String)>),
    Acked,
    /// Another node owns the partition. `None` if it is not known which.
    Moved(Option<usize>),
    /// The request failed. If its link was lost, it may have been served anyway.
    Failed,
}

/// Where an answer goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Requester {
    /// To a client of this node. Has the number of its request.
    Client(u64),
    /// To the node at the other end of a link. Has the link and the number of the node's request.
    Peer(u64, u64),
}

/// A request that waits until its partition can be served.
pub struct HeldRequest {
    pub requester: Requester,
    pub op: Op,
    pub gate: Gate,
    /// The number of the last inquiry to a previous owner.
    pub inquiry: u64,
}

/// Messages that were delivered and may still be requeued, because the client may not have received them.
pub struct OpenDelivery {
    pub claim: Claim,
    pub partition: usize,
    pub numbers: Vec<u64>,
    pub auto_ack: bool,
}

pub struct Broker {
    pub engine: Engine,
    pub members: Option<Members>,
    pub previous: PreviousOwners,
    pub outgoing: OutgoingTransfers,
    pub search: Search,
    pub adopted: Adopted,
    /// The pieces that have arrived, by link.
    pub pieces: BTreeMap<u64, Pieces>,
    pub held: Vec<HeldRequest>,
    /// The pops that wait in the engine.
    pub parked: BTreeMap<Requester, (ParkId, WaiterId)>,
    pub waiters: BTreeMap<u64, Requester>,
    pub open_deliveries: BTreeMap<Requester, OpenDelivery>,
    pub is_stopping: bool,
    pub out: ResponseSink,
    next_waiter: u64,
}

/// Collects the messages that the engine delivers.
#[derive(Default)]
pub struct ResponseSink {
    pub epoch: u64,
    pub results: VecDeque<PopResult>,
}

/// The messages for one pop: partition, number and id of each.
pub struct PopResult {
    pub waiter: WaiterId,
    pub messages: Vec<(usize, u64, String)>,
    pub claim: Option<Claim>,
}

impl Sink for ResponseSink {
    fn deliver(&mut self, waiter: WaiterId, mut delivery: Delivery<'_>) {
        let claim = delivery.take_claim();
        let messages = delivery.messages().map(|message| {
            let (sequence, attempts) = (message.sequence, message.attempts);
            let id = MessageId { epoch: self.epoch, partition: message.partition, sequence, attempts };
            let number = u64::from_be_bytes(*message.payload.first_chunk().expect("a number"));
            (number_of(message.partition), number, id.to_string())
        });
        let messages = messages.collect();
        self.results.push_back(PopResult { waiter, messages, claim });
    }
}

impl Broker {
    pub fn new(epoch: u64, seed: u64) -> Self {
        let engine = Engine::new(EngineConfig {
            boot_epoch: epoch,
            queue_max_bytes: u64::MAX >> 1,
            queue_max_length: u64::MAX >> 1,
            answer_max_bytes: u64::MAX,
            lease_ms: 3_000,
            retry_limit: u32::MAX >> 1,
            implicit_idle_ms: u64::MAX >> 1,
            group_idle_ms: 0,
            keeps_declared_groups: false,
            max_partitions_per_queue: 1_000,
            max_groups_per_queue: 1_000,
        });
        Self {
            engine,
            members: None,
            previous: PreviousOwners::default(),
            outgoing: OutgoingTransfers::new(seed, PIECE_BYTES),
            search: Search::default(),
            adopted: Adopted::default(),
            pieces: BTreeMap::new(),
            held: Vec::new(),
            parked: BTreeMap::new(),
            waiters: BTreeMap::new(),
            open_deliveries: BTreeMap::new(),
            is_stopping: false,
            out: ResponseSink { epoch, results: VecDeque::new() },
            next_waiter: 0,
        }
    }

    pub fn owner_of(&self, now_ms: u64, partition: usize) -> Owner {
        let key = key(partition);
        let owner = owner_of(self.members.as_ref(), &self.previous, now_ms, (key.tenant, &key.queue, &key.partition));
        if owner == Owner::Local && self.outgoing.may_come_back(&key) { Owner::Pending } else { owner }
    }

    /// Whether this node holds messages of a partition, in its engine or in a transfer.
    pub fn holds(&self, partition: usize) -> bool {
        let key = key(partition);
        self.outgoing.contains(&key) || self.engine.holds_messages(key.tenant, &key.queue, &key.partition)
    }

    /// Registers a pop and returns its id for the engine.
    pub fn add_waiter(&mut self, requester: Requester) -> WaiterId {
        self.next_waiter += 1;
        self.waiters.insert(self.next_waiter, requester);
        WaiterId(self.next_waiter)
    }

    /// Whether this node holds no partition of another node any more.
    pub fn has_handed_over_all(&self) -> bool {
        self.search.is_over() && self.outgoing.is_empty()
    }

    /// The numbers of all messages in memory, by partition.
    pub fn contents(mut self, now_ms: u64) -> Vec<(usize, u64)> {
        let mut all = Vec::new();
        let mut note = |snapshot: &PartitionSnapshot| {
            let (partition, numbers) = contents(snapshot);
            all.extend(numbers.into_iter().map(|number| (partition, number)));
        };
        self.outgoing.parcels().for_each(&mut note);
        self.search.begin();
        while !self.search.is_over() {
            let Some((key, _)) = self.search.take(|_| true) else {
                self.search.step(&self.engine, |_| Some("any owner".into()));
                continue;
            };
            let (queue, partition) = (&key.queue, &key.partition);
            let taken = self.engine.take_out(now_ms, key.tenant, queue, partition, &mut self.out);
            taken.parcel.iter().for_each(&mut note);
        }
        let unconfirmed = self.open_deliveries.into_values().filter(|delivery| delivery.auto_ack);
        all.extend(
            unconfirmed
                .flat_map(|delivery| delivery.numbers.into_iter().map(move |number| (delivery.partition, number))),
        );
        all
    }
}
