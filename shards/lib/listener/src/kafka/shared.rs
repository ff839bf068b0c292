//! What the shards of a node share for Kafka's clients.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize},
};

use arc_swap::ArcSwap;
use queen_fabric::budget::Pool;
use queen_kafka::registry::{Duplicate, View};

use super::{
    KafkaConfig, departure::Departure, groups::GroupUsage, hangs::Hangs, open_batches::OpenBatches,
    share_sessions::ShareSessions, signal::Signal,
};
use crate::net::requests::Turns;

const GROUP_REQUESTS_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The node's state for Kafka's clients.
#[derive(Debug)]
pub struct KafkaShared {
    pub(super) connections: Pool,
    pub(super) groups: GroupUsage,
    /// The bytes of large JoinGroup and SyncGroup requests that no coordinator has taken yet.
    pub(super) group_requests: Pool,
    /// The bytes of requests, and those of buffers that are made before their frames have arrived.
    pub(super) buffered: Pool,
    pub(super) in_advance: Pool,
    /// The number of partitions in all fetch sessions.
    pub(super) session_partitions: AtomicUsize,
    pub(super) share_sessions: ShareSessions,
    pub(super) open_batches: Arc<OpenBatches>,
    /// Who may complete a frame, and who may serve a request, when memory is short.
    pub(super) reading_turns: Turns,
    pub(super) serving_turns: Turns,
    /// Who may keep a Produce with `acks=0` beyond the limit, by the hash of its credential.
    pub(super) holding_turns: Vec<Turns>,
    /// The bytes that are kept with those turns.
    pub(super) holding: Pool,
    /// The first shard replaces it after every heartbeat.
    pub(super) view: ArcSwap<View>,
    /// Asks for the next heartbeat ahead of its time.
    pub(super) heartbeat_wanted: Signal,
    /// When the brokers that lead partitions last changed.
    pub(super) leaders_changed_ms: AtomicU64,
    /// The highest fence that has stopped a write. The next heartbeat gets a higher one, whatever the clock says.
    pub(super) fence_seen: AtomicI64,
    /// Whether connections are closed, so that their clients go to brokers that have the database.
    pub(super) sends_clients_away: AtomicBool,
    /// Whether the log has the hint about the default number of partitions.
    pub(super) has_hinted_at_width: AtomicBool,
    /// Another live broker with this one's node id. The node stops if there is one.
    pub duplicate: OnceLock<Duplicate>,
    /// Takes this broker out of the registry when the node stops.
    pub departure: Departure,
    /// When another broker or this one has hung.
    pub hangs: Hangs,
}

impl KafkaShared {
    /// The state before the first connection and the first heartbeat.
    pub fn new(config: &KafkaConfig) -> Self {
        Self {
            connections: Pool::new(config.max_connections),
            groups: GroupUsage::default(),
            group_requests: Pool::new(config.within_limit(GROUP_REQUESTS_BYTES_MAX) as u64),
            buffered: Pool::new(config.max_buffered_bytes),
            in_advance: Pool::new(config.max_buffered_bytes / 4),
            session_partitions: AtomicUsize::new(0),
            share_sessions: ShareSessions::new(config),
            open_batches: OpenBatches::new(config),
            reading_turns: Turns::default(),
            serving_turns: Turns::default(),
            holding_turns: (0..1024).map(|_| Turns::default()).collect(),
            holding: Pool::new(config.max_buffered_bytes),
            view: ArcSwap::from_pointee(View::new(config.node.clone(), config.cluster.is_some())),
            heartbeat_wanted: Signal::default(),
            leaders_changed_ms: AtomicU64::new(0),
            fence_seen: AtomicI64::new(0),
            sends_clients_away: AtomicBool::new(false),
            has_hinted_at_width: AtomicBool::new(false),
            duplicate: OnceLock::new(),
            departure: Departure::default(),
            hangs: Hangs::default(),
        }
    }

    /// Whether requests have used up the memory that Kafka's may take.
    pub fn is_short_of_memory(&self) -> bool {
        self.buffered.free() == 0
    }
}
