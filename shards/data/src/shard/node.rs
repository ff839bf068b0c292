//! What the data shards of a node share: its settings and identity, its budgets, and the progress of a stop.
//!
//! Everything here is read-only or a lock-free counter. Requests seldom touch the counters, because shards draw on the
//! budgets in chunks.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Instant,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use crossbeam_skiplist::SkipMap;
use futures_util::future::{BoxFuture, WeakShared};
use queen_auth::{SharedKeys, UsersConfig, Verifier};
use queen_contracts::{
    spool::SpoolStatus,
    store::{StoreEvent, StoreFault},
};
use queen_fabric::budget::Pool;
use queen_ids::QueueKey;
use queen_kafka::registry::Duplicate;
use queen_listener::{
    kafka::{Departure, KafkaShared},
    net::{budget::UnsentBudget, requests::Turns, tls::Tls},
};
use queen_rembus::json;
use queen_runtime::{self as rt, LogLimit};
use queen_wire::mesh::{Identity, Secret};
use rustls::ClientConfig;

use super::worker_hints::WorkerHints;
use crate::shard::{
    child::ChildReport,
    config::DataConfig,
    grants::TenantPools,
    health::{Health, Phase},
    live::{Snapshot, load::Load},
    quotas::DurableQuotas,
    rate::Rates,
    store_health::{StoreHealth, StoreState},
};

/// Yields the text of a Rembus frame, and that frame. So no other frame gets its address while anybody has the text.
pub(crate) type Translating = BoxFuture<'static, (Result<Bytes, json::Error>, Bytes)>;

/// How all shards verify tokens.
#[derive(Debug)]
pub struct Auth {
    /// Checks a token's signature and claims. `None` if there are users, but no JWT is valid.
    pub verifier: Option<Arc<Verifier>>,
    /// Present with `QUEEN_USERS`.
    pub users: Option<UsersConfig>,
    /// The keys that are fetched from `JWT_JWKS_URL`, if it is set.
    pub keys: Option<Arc<SharedKeys>>,
    /// Paths that need no token (`JWT_SKIP_PATHS`).
    pub skip_paths: Vec<String>,
}

/// What a node needs to join a cluster.
pub struct Cluster {
    /// This node's identity.
    pub me: Identity,
    /// The secret that all nodes of the cluster share. It is replaced when its files are read again.
    pub secret: Arc<ArcSwap<Secret>>,
    /// Whether all nodes keep declarations, grants and switches in one database.
    pub is_store_shared: bool,
    /// How long a member may be silent before it is dropped.
    pub member_ttl_ms: u64,
    /// How to verify peers whose HTTP port speaks TLS.
    pub tls: Arc<ClientConfig>,
}

impl Cluster {
    /// The secret as it is now.
    pub(crate) fn secret(&self) -> Secret {
        Secret::clone(&self.secret.load())
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("me", &self.me).finish_non_exhaustive()
    }
}

/// Counts the partitions that this node has handed over with their messages, over all its shards.
#[derive(Debug, Default)]
pub(crate) struct HandoverCounts {
    /// Partitions that had to move to other nodes.
    pub(crate) rings: AtomicU64,
    /// Partitions that other nodes have adopted.
    pub(crate) delivered: AtomicU64,
    /// Partitions whose messages were dropped, because no node adopted them in time.
    pub(crate) wiped: AtomicU64,
}

impl HandoverCounts {
    /// Logs the result of the handover at the end of a stop.
    pub(crate) fn log(&self) {
        let (rings, delivered) = (self.rings.load(Ordering::Relaxed), self.delivered.load(Ordering::Relaxed));
        let lost = self.wiped.load(Ordering::Relaxed);
        if lost > 0 {
            tracing::error!("shutdown: ephemeral rings handed over rings={rings} delivered={delivered} lost={lost}");
        } else {
            tracing::info!("shutdown: ephemeral rings handed over rings={rings} delivered={delivered} lost=0");
        }
    }
}

/// One role as `/status` and the boot log show it.
#[derive(Debug, Clone)]
pub struct RoleLine {
    /// `data`, `mesh` or `store`.
    pub role: &'static str,
    /// The core that it is pinned to.
    pub cpu: Option<usize>,
    /// The data shard on whose executor it runs. `None` if it has an executor of its own.
    pub host: Option<usize>,
    /// A description of what it owns.
    pub owns: String,
}

/// How clients and other nodes gain access to a node.
#[derive(Debug, Default)]
pub struct AccessConfig {
    /// How tokens are verified, if clients need one.
    pub auth: Option<Auth>,
    /// The certificate of the HTTP port, if it speaks TLS.
    pub tls: Option<Arc<Tls>>,
    /// What the node needs to join a cluster, if it may.
    pub cluster: Option<Cluster>,
}

/// A node. Its data shards share it through an `Arc`.
#[derive(Debug)]
pub struct Node {
    /// The settings.
    pub config: DataConfig,
    /// How tokens are verified, if clients need one.
    pub auth: Option<Auth>,
    /// The certificate of the HTTP port, if it speaks TLS.
    pub tls: Option<Arc<Tls>>,
    /// What the node needs to join a cluster, if it may.
    pub cluster: Option<Cluster>,
    /// The roles and their cores, as planned at boot. The data shards come first, in the order of their ids.
    pub roles: Vec<RoleLine>,
    /// The broker's version.
    pub version: &'static str,
    /// Identifies this incarnation of the node. Every message id contains it.
    pub boot_epoch: u64,
    /// When the node started. Its uptime and the engines' clocks count from here.
    pub boot: Instant,
    /// The state of the facade, if the broker runs it as a child.
    pub kafka_child: ChildReport,
    pub(crate) memory: Pool,
    /// The quarter by which adopted partitions may exceed that.
    pub(crate) adopted_memory: Pool,
    pub(crate) queues: Pool,
    pub(crate) parked: Pool,
    pub(crate) connections: Pool,
    pub(crate) kafka: Option<KafkaShared>,
    pub(crate) buffered: Pool,
    /// Which link of another broker may complete a large message when `buffered` is used up.
    pub(crate) link_turns: Turns,
    pub(crate) worker_hints: WorkerHints,
    /// What open calls hold of `buffered`.
    pub(super) calls_share: Pool,
    pub(crate) unsent: UnsentBudget,
    pub(crate) rates: Rates,
    pub(crate) tenants: TenantPools,
    pub(crate) quotas: DurableQuotas,
    pub(super) tenant_counts: super::tenant_counts::TenantCounts,
    /// The topics that Rembus components subscribe to, with the tenant whose queues have these names.
    pub(crate) rembus_topics: SkipMap<QueueKey, ()>,
    pub(crate) plain_topics: super::plain_topics::PlainTopics,
    pub(crate) targets: super::call_meters::Targets,
    /// Limits the warnings of all shards about their Rembus links. The first shard resets it at intervals.
    pub(crate) rembus_log: LogLimit<20>,
    /// The texts of large Rembus frames that any shard holds or makes, by the frame's address and length.
    pub(crate) rembus_texts: SkipMap<(usize, usize), WeakShared<Translating>>,
    /// Counts the partitions that were handed over to other nodes.
    pub(crate) handed: HandoverCounts,
    pub(crate) broken_links: super::broken_links::BrokenLinks,
    /// What the first shard has last gathered for the live report.
    pub(crate) live_snapshot: ArcSwapOption<Snapshot>,
    /// What it has last gathered from all members.
    pub(crate) cluster_snapshot: ArcSwapOption<super::live::cluster::ClusterSnapshot>,
    pub(crate) cluster_slow: ArcSwapOption<super::live::slow::ClusterSlow>,
    /// In the order of `roles`.
    loads: Box<[Load]>,
    health: Health,
    /// Whether the broker knows the keys and private topics of Rembus components.
    rembus_ready: AtomicBool,
    stopping: AtomicBool,
    /// The store has users or rules, and this node runs without `QUEEN_USERS`.
    pub(crate) ignores_users: AtomicBool,
    /// Some tenant's stored users cannot be read, so its last table holds.
    pub(crate) has_damaged_users: AtomicBool,
    /// Set once the boot has looked at the stored users.
    pub(super) users_at_boot: OnceLock<Result<(), super::users::UsersError>>,
    /// The state of the database of the durable queues.
    pub(crate) store_health: StoreHealth,
    spool: ArcSwap<SpoolStatus>,
    /// Errors of the store's database, by kind.
    store_faults: [AtomicU64; StoreFault::WORDS.len()],
    /// During a stop, the number of data shards that still have connections to serve.
    undrained_shards: AtomicUsize,
    /// The shards that may have open calls. It falls only in a stop.
    shards_with_calls: AtomicUsize,
    /// During a stop, the number of data shards that may still hand over partitions.
    remaining_shards: AtomicUsize,
    /// Data shards that may still return messages to the store, counted down at the end of a stop.
    open_shards: AtomicUsize,
}

impl Node {
    /// Its budget for unsent responses, for the store role.
    #[must_use]
    pub fn unsent_pool(&self) -> Pool {
        self.unsent.pool().clone()
    }

    /// A node with `data_shards` data shards, which do not serve yet.
    pub fn new(
        config: DataConfig,
        access: AccessConfig,
        roles: Vec<RoleLine>,
        version: &'static str,
        boot_epoch: u64,
        data_shards: usize,
    ) -> Arc<Self> {
        Arc::new(Self {
            memory: Pool::new(config.ephemeral_max_bytes),
            adopted_memory: Pool::new(config.ephemeral_max_bytes / 4),
            queues: Pool::new(config.ephemeral_max_queues),
            parked: Pool::new(config.ephemeral_max_parked),
            connections: Pool::new(config.max_connections),
            kafka: config.kafka.as_deref().map(KafkaShared::new),
            buffered: Pool::new(config.max_buffered_bytes),
            link_turns: Turns::default(),
            worker_hints: WorkerHints::default(),
            calls_share: super::calls::assured_share(config.max_buffered_bytes),
            unsent: UnsentBudget::new(config.max_unsent_bytes),
            rates: Rates::default(),
            tenants: TenantPools::default(),
            quotas: DurableQuotas::default(),
            tenant_counts: Default::default(),
            rembus_topics: SkipMap::new(),
            plain_topics: Default::default(),
            targets: Default::default(),
            broken_links: super::broken_links::BrokenLinks::default(),
            rembus_log: LogLimit::default(),
            rembus_texts: SkipMap::new(),
            handed: HandoverCounts::default(),
            live_snapshot: ArcSwapOption::empty(),
            cluster_snapshot: ArcSwapOption::empty(),
            cluster_slow: ArcSwapOption::empty(),
            loads: roles.iter().map(|_| Load::default()).collect(),
            health: Health::new(roles.len(), data_shards),
            config,
            auth: access.auth,
            tls: access.tls,
            cluster: access.cluster,
            roles,
            version,
            boot_epoch,
            boot: Instant::now(),
            kafka_child: ChildReport::default(),
            rembus_ready: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            ignores_users: AtomicBool::new(false),
            has_damaged_users: AtomicBool::new(false),
            users_at_boot: OnceLock::new(),
            store_health: StoreHealth::default(),
            spool: ArcSwap::default(),
            store_faults: Default::default(),
            undrained_shards: AtomicUsize::new(data_shards),
            shards_with_calls: AtomicUsize::new(data_shards),
            remaining_shards: AtomicUsize::new(data_shards),
            open_shards: AtomicUsize::new(data_shards),
        })
    }

    /// Records an event of the store of the durable queues, for `/health`, the metrics and the tenants' limits. The store
    /// counts as connected until the store role reports otherwise.
    pub fn record_store_event(&self, event: StoreEvent) {
        match event {
            StoreEvent::Connected => self.store_health.set_state(StoreState::Connected),
            StoreEvent::Disconnected => self.store_health.set_state(StoreState::Disconnected),
            StoreEvent::Full { pops_work: true } => self.store_health.set_state(StoreState::Full),
            StoreEvent::Full { pops_work: false } => self.store_health.set_state(StoreState::Exhausted),
            StoreEvent::Disk(usage) => self.store_health.set_disk_usage(usage),
            StoreEvent::Replicated(is_replicated) => self.store_health.set_replicated(is_replicated),
            StoreEvent::HasQueue(hash) => self.plain_topics.note_queue(hash),
            StoreEvent::Spool(status) => self.spool.store(Arc::new(status)),
            StoreEvent::Failed(fault) => drop(self.store_faults[fault as usize].fetch_add(1, Ordering::Relaxed)),
            StoreEvent::UsedElsewhere { tenant, limits, usage, over } => {
                let since = self.boot.elapsed().saturating_sub(over);
                self.quotas.charge(tenant, limits, usage, since.as_nanos() as u64);
            }
            StoreEvent::Stored { tenant, bytes } => self.quotas.set_stored(tenant, bytes),
        }
    }

    /// What the store role has last reported about the spool.
    pub(crate) fn spool_status(&self) -> SpoolStatus {
        **self.spool.load()
    }

    /// The number of errors of the store's database, by kind.
    pub(crate) fn store_faults(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let words = StoreFault::WORDS.iter().map(|(_, word)| *word);
        words.zip(self.store_faults.iter().map(|count| count.load(Ordering::Relaxed)))
    }

    /// The address of another broker with this one's Kafka node id, if that has made the node stop.
    pub fn kafka_duplicate(&self) -> Option<&Duplicate> {
        self.kafka.as_ref()?.duplicate.get()
    }

    /// Returns when the other brokers of a Kafka cluster no longer send clients here. The node serves on meanwhile.
    pub async fn leave_kafka_cluster(&self) {
        if let Some(kafka) = &self.kafka {
            kafka.departure.leave(self.config.shutdown_grace_ms).await;
        }
    }

    /// The longest that [leaving](Self::leave_kafka_cluster) takes.
    pub fn kafka_departure_ms(&self) -> u64 {
        if self.kafka.is_some() { Departure::timeout_ms(self.config.shutdown_grace_ms) } else { 0 }
    }

    /// Records that the broker knows the keys and private topics of Rembus components.
    pub(crate) fn rembus_is_ready(&self) {
        self.rembus_ready.store(true, Ordering::Release);
    }

    /// Whether links of Rembus components can be accepted.
    pub(crate) fn is_rembus_ready(&self) -> bool {
        self.rembus_ready.load(Ordering::Acquire)
    }

    /// Whether the store of the durable queues can be reached.
    pub fn is_store_connected(&self) -> bool {
        self.store_health.state() != StoreState::Disconnected
    }

    /// Records that the executor of a role makes progress, and its load. Call it on that executor, at least once a second.
    /// `role` is its index in [`roles`](Self::roles).
    pub fn record_sign_of_life(&self, role: usize) {
        let uptime = self.boot.elapsed();
        self.health.record_sign(role, uptime.as_millis() as u64);
        self.loads[role].record(rt::cpu_time(), rt::spin_time(), uptime);
    }

    /// When the executor that has been silent for longest gave its last sign of life, in milliseconds since boot.
    pub fn oldest_sign_of_life_ms(&self) -> u64 {
        self.health.oldest_sign_ms()
    }

    /// The load of a role, if it has an executor of its own.
    pub(crate) fn load_of(&self, role: usize) -> Option<&Load> {
        self.roles[role].host.is_none().then(|| &self.loads[role])
    }

    /// The roles whose executors make no progress.
    pub(crate) fn stalled_roles(&self) -> impl Iterator<Item = String> {
        let is_stalled = |&(index, line): &(usize, &RoleLine)| self.health.is_stalled(line.host.unwrap_or(index));
        self.roles.iter().enumerate().filter(is_stalled).map(|(index, line)| match line.role {
            "data" => format!("data shard {index}"),
            role => role.to_owned(),
        })
    }

    /// Records that a data shard serves clients.
    pub(crate) fn shard_serves(&self, shard: usize) {
        self.health.shard_serves(shard);
    }

    /// Whether the node takes clients.
    pub(crate) fn phase(&self) -> Phase {
        self.health.phase()
    }

    /// Tells probes that the node will stop soon. Clients are served as before.
    pub fn announce_stop(&self) {
        self.health.announce_stop();
    }

    /// Begins to stop the node. From now on no pop waits, and connections are closed after their response.
    pub(crate) fn stop(&self) {
        self.announce_stop();
        self.stopping.store(true, Ordering::Release);
    }

    /// Whether the node is stopping.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Records that a shard has served its last connection.
    pub(crate) fn shard_is_drained(&self) {
        self.undrained_shards.fetch_sub(1, Ordering::AcqRel);
    }

    pub(crate) fn shard_has_finished_calls(&self) {
        self.shards_with_calls.fetch_sub(1, Ordering::AcqRel);
    }

    /// In a stop: whether a call may still wait for its reply.
    pub(crate) fn has_last_calls(&self) -> bool {
        self.shards_with_calls.load(Ordering::Acquire) > 0
    }

    /// Records that a shard has handed over what it could. Returns whether it is the last one.
    pub(crate) fn shard_has_handed_over(&self) -> bool {
        self.remaining_shards.fetch_sub(1, Ordering::AcqRel) == 1
    }

    /// Whether every shard has served its last connection. Then no shard needs another one any more.
    pub(crate) fn all_drained(&self) -> bool {
        self.undrained_shards.load(Ordering::Acquire) == 0
    }

    /// Records that a shard has no connections left and needs the store no more.
    pub(crate) fn shard_is_closed(&self) {
        self.open_shards.fetch_sub(1, Ordering::AcqRel);
    }

    /// Whether no shard needs the store any more. Until then, the shard that runs the store role has to stay.
    pub(crate) fn all_closed(&self) -> bool {
        self.open_shards.load(Ordering::Acquire) == 0
    }
}
