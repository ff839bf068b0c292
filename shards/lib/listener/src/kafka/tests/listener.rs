//! The listener on a port of its own, with two shards that have nothing but what [`Host`] asks for.
//!
//! Both run on one executor. Only the first has the port, so requests for the groups of the second are forwarded.
//! Nobody wakes connections that are due, so a slow machine makes none of them time out.

use std::{
    cell::{OnceCell, RefCell},
    io,
    net::SocketAddr,
    rc::Rc,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use futures_channel::oneshot;
use queen_fabric::{ShardId, budget::Pool};
use queen_ids::TenantId;
use queen_kafka::{
    cluster::{Address, KafkaNode},
    group::{GroupConfig, consumer::ConsumerConfig},
    sasl::Mechanism,
    topic::DefaultWidth,
};
use queen_runtime::{Executor, ExecutorOptions, JoinHandle, ReservedPort, reserve_port};
use queen_testing::TIMEOUT;

use super::memory::Memory;
use crate::{
    kafka::{self, GroupAsk, GroupResult, Host, Kafka, KafkaConfig, KafkaShared},
    net::{budget::UnsentBudget, requests::RequestBudget, timeouts::Timeouts},
};

pub(super) const SHARDS: usize = 2;

pub(super) const THREAD: &str = "kafka-test";

const BUDGET_BYTES: u64 = 64 << 20;

/// A running listener. It stops when it is dropped.
pub(super) struct Listener {
    pub(super) storage: Memory,
    port: ReservedPort,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Listener {
    pub(super) fn start() -> Self {
        Self::start_with(|_| {})
    }

    /// One whose clients need tokens.
    pub(super) fn start_with_tokens() -> Self {
        Self::start_with(|config| config.listeners[0].sasl = vec![Mechanism::Plain])
    }

    pub(super) fn start_with(change: impl FnOnce(&mut KafkaConfig)) -> Self {
        let port = reserve_port(([127, 0, 0, 1], 0).into()).expect("a port");
        let mut config = config(port.address());
        change(&mut config);
        let (storage, (stop, stopped), (listening, is_listening)) =
            (Memory::default(), oneshot::channel(), mpsc::channel());
        let (config, for_shards) = (Arc::new(config), storage.clone());
        let serve = move || async move {
            let port = start_shards(&config, for_shards).open().expect("the port is reserved");
            listening.send(()).expect("the test waits");
            let _dropped = stopped.await;
            port.close().await;
        };
        let executor = Executor::spawn(THREAD, ExecutorOptions::default(), serve).expect("an executor");
        is_listening.recv_timeout(TIMEOUT).expect("the listener starts");
        Self { storage, port, running: Some((stop, executor)) }
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.port.address()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let (stop, executor) = self.running.take().expect("it is dropped once");
        drop(stop);
        let ended = executor.join();
        assert!(ended.is_ok() || std::thread::panicking(), "the listener has failed: {ended:?}");
    }
}

fn config(listen: SocketAddr) -> KafkaConfig {
    KafkaConfig {
        listeners: vec![kafka::Listener { name: None, listen, sasl: Vec::new(), tls: None }],
        node: KafkaNode::new(7, Address { host: listen.ip().to_string(), port: listen.port() }),
        cluster_id: "test".to_owned(),
        cluster: None,
        groups: GroupConfig { join_delay_ms: 0, session_min_ms: 1, session_max_ms: 3_600_000 },
        consumer_groups: ConsumerConfig { heartbeat_interval_ms: 5000, session_timeout_ms: 45_000 },
        offsets_retention: None,
        transaction_timeout_max_ms: 900_000,
        default_retention_ms: None,
        direct_writes_obstacle: None,
        store: "memory",
        default_partitions: DefaultWidth::Set(1),
        auto_creates_topics: true,
        max_connections: 100,
        max_buffered_bytes: BUDGET_BYTES,
        max_request_bytes: 1 << 20,
        memory_limit_bytes: None,
        salt_seed: queen_auth::SaltSeed::new(None, [0; 32]),
    }
}

/// What the shards share.
struct Node {
    storage: Memory,
    shared: KafkaShared,
    boot: Instant,
    unsent: UnsentBudget,
    shards: OnceCell<[Rc<Kafka<BareHost>>; SHARDS]>,
}

struct BareHost {
    node: Rc<Node>,
    id: ShardId,
    requests: Rc<RequestBudget>,
    timeouts: Timeouts,
    scratch: RefCell<Box<[u8]>>,
}

/// Returns the first.
fn start_shards(config: &Arc<KafkaConfig>, storage: Memory) -> Rc<Kafka<BareHost>> {
    let (shared, unsent, pool) = (KafkaShared::new(config), UnsentBudget::new(BUDGET_BYTES), Pool::new(BUDGET_BYTES));
    let node = Rc::new(Node { storage, shared, boot: Instant::now(), unsent, shards: OnceCell::new() });
    let shard = |id| {
        let host = BareHost {
            node: Rc::clone(&node),
            id: id as ShardId,
            requests: RequestBudget::new(&pool, SHARDS),
            timeouts: Timeouts::default(),
            scratch: RefCell::new(vec![0; 4096].into()),
        };
        Kafka::new(host, Arc::clone(config))
    };
    Rc::clone(&node.shards.get_or_init(|| std::array::from_fn(shard))[0])
}

impl Host for BareHost {
    type Storage = Memory;

    fn storage(&self) -> &Memory {
        &self.node.storage
    }

    fn id(&self) -> ShardId {
        self.id
    }

    fn shards(&self) -> usize {
        SHARDS
    }

    fn shared(&self) -> &KafkaShared {
        &self.node.shared
    }

    async fn ask_shard(&self, shard: ShardId, ask: GroupAsk) -> GroupResult {
        self.node.shards.get().expect("all have started")[usize::from(shard)].ask_here(ask).await
    }

    fn now_ms(&self) -> u64 {
        self.node.boot.elapsed().as_millis() as u64
    }

    fn instant(&self, at_ms: u64) -> Instant {
        self.node.boot + Duration::from_millis(at_ms)
    }

    fn timeouts(&self) -> &Timeouts {
        &self.timeouts
    }

    /// The tests' clients have gone by the time that the port is closed.
    fn is_stopping(&self) -> bool {
        false
    }

    fn is_one_of_many(&self, _: TenantId) -> bool {
        true
    }

    fn requests(&self) -> &Rc<RequestBudget> {
        &self.requests
    }

    fn unsent(&self) -> &UnsentBudget {
        &self.node.unsent
    }

    fn scratch(&self) -> &RefCell<Box<[u8]>> {
        &self.scratch
    }

    fn accept_failed(&self, error: &io::Error) {
        panic!("cannot accept a connection: {error}");
    }
}
