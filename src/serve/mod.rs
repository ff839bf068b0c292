//! Puts the roles on their cores, and runs them until the process is told to stop.
//!
//! Called by `boot` once all checks have passed. It plans the roles, opens the store, makes the lanes, starts one
//! executor per core, and waits for them.

mod drain;
mod kafka;
mod mesh;
mod rembus;
mod roles;

use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::Poll,
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use queen_contracts::{
    mesh::{MeshProtocol, ROLE_COUNT},
    store::{Declaration, StoreProtocol},
};
use queen_data::{AccessConfig, Auth, DataConfig, KafkaConfig, Node, RembusConfig, ShardInit};
use queen_ephemeral::EngineConfig;
use queen_fabric::{
    memory::MemoryReleaser,
    placement::{Available, PlacementError, RoleLocation, Roles},
    port::{MeshOptions, PortInit, mesh as lanes},
    slice,
};
use queen_mesh::MeshConfig;
use queen_runtime::{self as rt, Executor, ExecutorError, ExecutorOptions, JoinHandle, ReservedPort};
use queen_store::{DatabaseConfig, Start, Store, StoreConfig, StoreError};

use self::drain::Drain;
use crate::{
    auth::{self, AuthError, Authentication},
    boot::{Exit, Ready},
    checks::{self, CheckError},
    jwks::Fetcher,
    settings::{Settings, SubscriptionMode},
    signals::Stop,
};

/// With this many cores or more, an executor polls for a short time before it sleeps. With fewer, that takes time from
/// other threads on the core, and made every measurement worse.
const SPIN_FROM_CPUS: usize = 4;
const SPIN_DEFAULT_US: u64 = 50;

/// How often the executors of the mesh and the store give a sign of life. Those of the data shards do it on their own.
const SIGN_OF_LIFE_INTERVAL: Duration = Duration::from_millis(500);

/// How long a taken port is tried again, and how often. The requests of an io_uring hold their sockets until the kernel
/// has torn the ring down, which happens after the process is gone.
const PORT_TIMEOUT: Duration = Duration::from_secs(2);
const PORT_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Why the node could not serve, or stopped serving.
#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error("cannot read the CPUs that this process may use: {0}")]
    Available(io::Error),
    #[error(transparent)]
    Check(#[from] CheckError),
    #[error(transparent)]
    Cluster(#[from] mesh::ClusterError),
    #[error(transparent)]
    Rembus(#[from] rembus::RembusError),
    #[error("QUEEN_KAFKA_NODE_ID: the live broker at {0} has the same id; give each broker its own")]
    KafkaNodeId(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Auth(#[from] AuthError),
    #[error(
        "PORT, QUEEN_BIND_ADDR: cannot listen on {address}: {source}; stop the process that uses it, or set another port or address"
    )]
    Port { address: SocketAddr, source: io::Error },
    #[error(
        "QUEEN_MESH_PORT, QUEEN_MESH_BIND_ADDR: cannot listen on {address}: {source}; stop the process that uses it, or set another port or address"
    )]
    MeshPort { address: SocketAddr, source: io::Error },
    #[error(
        "{setting}: cannot listen on {address}: {source}; stop the process that uses it, or set another port or address"
    )]
    OtherPort { setting: &'static str, address: SocketAddr, source: io::Error },
    #[error("cannot listen for peers: {0}")]
    MeshListen(io::Error),
    #[error(transparent)]
    Executor(#[from] ExecutorError),
    #[error("cannot start the thread that returns freed memory: {0}")]
    Memory(io::Error),
    #[error("data shard {shard} cannot listen: {source}")]
    Listen { shard: usize, source: io::Error },
}

impl ServeError {
    /// Names the limit that has kept an executor from starting, if that was the reason.
    fn of_executor(error: ExecutorError, executors: usize) -> Self {
        match &error {
            ExecutorError::Start(source) => {
                checks::locked_memory(source, executors).map_or_else(|| error.into(), Self::from)
            }
            _ => error.into(),
        }
    }

    fn exit(&self) -> Exit {
        match self {
            Self::Placement(_)
            | Self::Port { .. }
            | Self::MeshPort { .. }
            | Self::OtherPort { .. }
            | Self::Cluster(_)
            | Self::KafkaNodeId(_)
            | Self::Rembus(_) => Exit::Configuration,
            // The limit of open files is too low for the configured number of connections: the setting is wrong.
            Self::Check(CheckError::OpenFiles { .. }) => Exit::Configuration,
            Self::Store(error) if error.is_configuration_error() => Exit::Configuration,
            Self::Auth(error) if error.is_configuration_error() => Exit::Configuration,
            _ => Exit::Failure,
        }
    }
}

/// Serves until the stop flag is set and the requests in flight are finished.
pub fn run(ready: Ready) -> Exit {
    match serve(ready) {
        Ok(()) => {
            tracing::info!("stopped");
            Exit::Clean
        }
        Err(error) => {
            tracing::error!("{error}");
            error.exit()
        }
    }
}

fn serve(ready: Ready) -> Result<(), ServeError> {
    let Ready { settings, open_files, data_dir, tls, kafka_tls, server_id, stop: signalled } = ready;
    let available = Available::of_this_thread().map_err(ServeError::Available)?;
    let cores = &settings.cores;
    let roles = Roles::plan(&available, cores.data.as_ref(), cores.mesh, cores.store)?;
    let shards = roles.data.len();
    let own = |location: &&RoleLocation| matches!(location, RoleLocation::Own { .. });
    let executors = shards + [roles.mesh, roles.store].iter().filter(own).count();
    let max_connections = checks::max_connections(open_files, executors, settings.http.max_connections)?;
    let reserved = {
        let address = SocketAddr::new(settings.listen.bind_addr, settings.listen.port);
        reserve(address).map_err(|source| ServeError::Port { address, source })?
    };
    let mesh_alone = mesh::alone(&settings);
    let mesh_address = SocketAddr::new(settings.mesh.bind_addr, settings.mesh.port);
    let mesh_reserved = mesh_alone
        .is_none()
        .then(|| reserve(mesh_address).map_err(|source| ServeError::MeshPort { address: mesh_address, source }))
        .transpose()?;
    let spin_us = cores.spin_us.unwrap_or(if available.parallelism() < SPIN_FROM_CPUS { 0 } else { SPIN_DEFAULT_US });

    let boot_epoch = boot_epoch();
    let mut rembus = rembus::config(&settings)?;
    let reserve_other = |setting, address: Option<SocketAddr>| {
        address
            .map(|address| reserve(address).map_err(|source| ServeError::OtherPort { setting, address, source }))
            .transpose()
    };
    let rembus_reserved = reserve_other("QUEEN_REMBUS_ADDR", rembus.listen)?;
    rembus.listen = rembus_reserved.as_ref().map(ReservedPort::address);
    if let Some(address) = rembus.listen {
        tracing::info!("rembus: components are served on {address}, too");
    }
    let kafka_reserved = reserve_other("QUEEN_KAFKA_ADDR", settings.kafka.listen.filter(|_| settings.kafka.enabled))?;
    let kafka = kafka_reserved.as_ref().map(|port| kafka::config(&settings, port.address(), kafka_tls));
    let config = data_config(&settings, reserved.address(), max_connections, rembus, kafka);
    let lines = roles::lines(&roles, shards);
    let (auth, _fetcher) = auth::authentication(&settings.jwt)?.map(|found| shard_auth(found, &settings)).unzip();
    let mesh_listen = mesh_reserved.as_ref().map_or(mesh_address, ReservedPort::address);
    let mesh_config = mesh::config(&settings, server_id, boot_epoch, mesh_listen, reserved.address());
    let cluster = mesh::cluster(&settings, &mesh_config)?;
    mesh::log(&settings, &mesh_config, matches!(settings.storage.config(), DatabaseConfig::Postgres(_)));
    let node =
        Node::new(config, AccessConfig { auth, tls, cluster }, lines, env!("CARGO_PKG_VERSION"), boot_epoch, shards);
    roles::log(&node, &roles);
    let on_event = {
        let node = Arc::clone(&node);
        Box::new(move |event| node.record_store_event(event))
    };
    let (store, declared) =
        Store::open(store_config(&settings), data_dir.path(), on_event).map_err(|error| match error {
            StoreError::Executor(error) => ServeError::of_executor(error, executors),
            error => error.into(),
        })?;
    tracing::info!("connections: at most {max_connections}, of {} open files", open_files);

    let stop = Stop::default();
    let mut drain = Some(Drain {
        signalled,
        stop: stop.clone(),
        node: Arc::clone(&node),
        time: Duration::from_millis(settings.process.drain_ms),
    });
    let leave_notice = LeaveNotice::default();
    let mut mesh_lanes = lanes::<MeshProtocol>(shards + ROLE_COUNT, MeshOptions::default());
    let mut mesh_role = Some(MeshRole {
        config: mesh_config,
        port: mesh_lanes.pop().expect("a port for every shard and the roles"),
        stop: stop.clone(),
        leave_notice: leave_notice.clone(),
    });
    let store_peers = mesh_lanes.pop().filter(|_| mesh_alone.is_none());
    let mut store_lanes = lanes::<StoreProtocol>(shards + 1, MeshOptions::default());
    let port = store_lanes.pop().expect("a port for every shard and the store");
    let mut store_role = Some(StoreRole { store, port, peers: store_peers });
    let mut declared = declared.map(|declared| by_owner(declared, shards));
    let engine = engine_config(&settings, boot_epoch);
    let peers = lanes(shards, MeshOptions::default());
    let launcher = Launcher {
        executors,
        node: Arc::clone(&node),
        stop,
        leave_notice,
        options: ExecutorOptions {
            spin: Duration::from_micros(spin_us),
            counts_iowait: cores.counts_iowait,
            ..ExecutorOptions::default()
        },
        listening: Arc::new(ListenCountdown { missing: AtomicUsize::new(shards), address: reserved.address() }),
    };

    let _memory = MemoryReleaser::start().map_err(ServeError::Memory)?;
    let mut running = Vec::with_capacity(executors);
    if let RoleLocation::Own { cpu } = roles.store {
        let role = store_role.take().map(|role| move || role.run());
        running.extend(role.map(|role| launcher.role("store", roles.pin(cpu), role)).transpose()?);
    }
    if let RoleLocation::Own { cpu } = roles.mesh {
        let role = mesh_role.take().map(|role| move || role.run());
        running.extend(role.map(|role| launcher.role("mesh", roles.pin(cpu), role)).transpose()?);
    }
    let runs_in = |location: RoleLocation, shard: usize| matches!(location, RoleLocation::InData { shard: host } if usize::from(host) == shard);
    for (shard, ((peers, store), mesh)) in peers.into_iter().zip(store_lanes).zip(mesh_lanes).enumerate() {
        let declared = declared.as_mut().map(|declared| std::mem::take(&mut declared[shard]));
        let init = ShardInit { node: Arc::clone(&node), engine, peers, store, mesh, declared };
        let hosted = HostedRoles {
            store: store_role.take_if(|_| runs_in(roles.store, shard)),
            mesh: mesh_role.take_if(|_| runs_in(roles.mesh, shard)),
            drain: drain.take(),
        };
        running.push(launcher.data(shard, roles.pin(roles.data[shard]), init, hosted)?);
    }
    let outcome = join(running);
    // The ports stay reserved until the last listener is gone.
    drop((reserved, mesh_reserved, rembus_reserved, kafka_reserved));
    node.kafka_duplicate().map_or(outcome, |address| Err(ServeError::KafkaNodeId(address.to_string())))
}

/// What shards need to verify tokens, and the fetcher of the keys, which runs until it is dropped.
fn shard_auth(found: Authentication, settings: &Settings) -> (Auth, Option<Fetcher>) {
    let Authentication { verifier, keys, fetcher } = found;
    (Auth { verifier, keys, skip_paths: settings.jwt.skip_paths.clone() }, fetcher)
}

/// Waits for all executors, and returns the first error.
fn join(running: Vec<JoinHandle<Result<(), ServeError>>>) -> Result<(), ServeError> {
    let mut outcome = Ok(());
    for executor in running {
        let ended = executor.join().map_err(ServeError::from).and_then(|result| result);
        outcome = outcome.and(ended);
    }
    outcome
}

/// The store and its ports, on their way to an executor.
struct StoreRole {
    store: Store,
    port: PortInit<StoreProtocol>,
    peers: Option<PortInit<MeshProtocol>>,
}

impl StoreRole {
    async fn run(self) -> Result<(), ServeError> {
        queen_store::run(self.store, self.port.open(), self.peers.map(PortInit::open)).await;
        Ok(())
    }
}

/// The mesh and its port, on their way to an executor.
struct MeshRole {
    config: MeshConfig,
    port: PortInit<MeshProtocol>,
    stop: Stop,
    leave_notice: LeaveNotice,
}

/// Set once peers have been told that this node leaves. No executor ends before that.
#[derive(Clone, Default)]
struct LeaveNotice(Arc<AtomicBool>);

impl LeaveNotice {
    fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    async fn wait(&self) {
        while !self.0.load(Ordering::Acquire) {
            rt::sleep(Duration::from_millis(1)).await;
        }
    }
}

impl MeshRole {
    async fn run(self) -> Result<(), ServeError> {
        let leave_notice = self.leave_notice;
        let outcome = queen_mesh::run(self.config, self.port.open(), self.stop.wait(), || leave_notice.set()).await;
        // Without a mesh, there are no peers to tell.
        leave_notice.set();
        outcome.map_err(ServeError::MeshListen)
    }
}

/// What else runs in a data shard's executor.
struct HostedRoles {
    store: Option<StoreRole>,
    mesh: Option<MeshRole>,
    /// In the first one.
    drain: Option<Drain>,
}

/// Starts the executors, with what they have in common.
struct Launcher {
    /// The number of executors.
    executors: usize,
    node: Arc<Node>,
    stop: Stop,
    leave_notice: LeaveNotice,
    options: ExecutorOptions,
    listening: Arc<ListenCountdown>,
}

impl Launcher {
    fn options(&self, cpu: Option<usize>) -> ExecutorOptions {
        ExecutorOptions { cpu, ..self.options }
    }

    fn data(
        &self,
        shard: usize,
        cpu: Option<usize>,
        init: ShardInit,
        hosted: HostedRoles,
    ) -> Result<JoinHandle<Result<(), ServeError>>, ServeError> {
        let end = StopOnDrop(self.stop.clone());
        let (stop, stop_all, leave_notice) = (self.stop.wait(), self.stop.clone(), self.leave_notice.clone());
        let listening = Arc::clone(&self.listening);
        let running = Executor::spawn(&format!("queen-data-{shard}"), self.options(cpu), move || async move {
            let _end = end;
            let failed = Rc::new(RefCell::new(Ok(())));
            let spawn_hosted = |role: Pin<Box<dyn Future<Output = Result<(), ServeError>>>>| {
                let (failed, stop_all) = (Rc::clone(&failed), stop_all.clone());
                rt::spawn_local(async move {
                    let ended = role.await;
                    *failed.borrow_mut() = ended;
                    stop_all.set();
                })
            };
            let _store = hosted.store.map(|role| spawn_hosted(Box::pin(role.run())));
            let _drain = hosted.drain.map(|drain| rt::spawn_local(drain.run()));
            let _mesh = hosted.mesh.map(|role| spawn_hosted(Box::pin(role.run())));
            let served = queen_data::run(init, stop, || listening.shard_listens()).await;
            served.map_err(|source| ServeError::Listen { shard, source })?;
            failed.replace(Ok(()))?;
            leave_notice.wait().await;
            Ok(())
        });
        running.map_err(|error| ServeError::of_executor(error, self.executors))
    }

    /// Starts a role on a core of its own. It runs until the last data shard has ended.
    fn role<F: Future<Output = Result<(), ServeError>> + 'static>(
        &self,
        name: &str,
        cpu: Option<usize>,
        run: impl FnOnce() -> F + Send + 'static,
    ) -> Result<JoinHandle<Result<(), ServeError>>, ServeError> {
        let end = StopOnDrop(self.stop.clone());
        let stop = self.stop.wait();
        let listening = Arc::downgrade(&self.listening);
        let node = Arc::clone(&self.node);
        let index = node.roles.iter().position(|line| line.role == name).expect("a line for every role");
        let running = Executor::spawn(&format!("queen-{name}"), self.options(cpu), move || async move {
            let _end = end;
            let _signs = rt::spawn_local(async move {
                loop {
                    node.record_sign_of_life(index);
                    rt::sleep(SIGN_OF_LIFE_INTERVAL).await;
                }
            });
            let mut role = pin!(run());
            let mut over = pin!(async move {
                stop.await;
                // Each data shard holds a reference while it runs, and so does the launcher.
                while listening.strong_count() > 1 {
                    rt::sleep(Duration::from_millis(5)).await;
                }
            });
            poll_fn(|cx| match role.as_mut().poll(cx) {
                Poll::Ready(outcome) => Poll::Ready(outcome),
                Poll::Pending => over.as_mut().poll(cx).map(Ok),
            })
            .await
        });
        running.map_err(|error| ServeError::of_executor(error, self.executors))
    }
}

/// Counts the shards that do not listen yet. The last one to listen logs the driver and the node's address.
struct ListenCountdown {
    missing: AtomicUsize,
    address: SocketAddr,
}

impl ListenCountdown {
    fn shard_listens(&self) {
        if self.missing.fetch_sub(1, Ordering::AcqRel) == 1 {
            roles::log_driver();
            tracing::info!("listening on {}", self.address);
        }
    }
}

/// Stops the other executors when one ends, whatever the reason: a node serves completely or not at all.
struct StopOnDrop(Stop);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.set();
    }
}

/// Reserves a port for this process. If it is taken, this tries again for a short time: the last process may have been
/// killed a moment ago, and the kernel closes its sockets a little later.
fn reserve(address: SocketAddr) -> io::Result<ReservedPort> {
    let give_up = Instant::now() + PORT_TIMEOUT;
    loop {
        match rt::reserve_port(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < give_up => {
                thread::sleep(PORT_RETRY_INTERVAL);
            }
            outcome => return outcome,
        }
    }
}

/// Sorts the declarations by the shard that owns the queue.
fn by_owner(declared: Vec<Declaration>, shards: usize) -> Vec<Vec<Declaration>> {
    let mut owned: Vec<Vec<Declaration>> = (0..shards).map(|_| Vec::new()).collect();
    for declaration in declared {
        let owner = slice::owner(slice::slice(declaration.key.tenant, &declaration.key.queue), shards);
        owned[usize::from(owner)].push(declaration);
    }
    owned
}

/// A number that no other start of this node has: the time in milliseconds, and 20 random bits.
fn boot_epoch() -> u64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    (since_1970.as_millis() as u64) << 20 | rt::random::number() & 0xf_ffff
}

fn data_config(
    settings: &Settings,
    listen: SocketAddr,
    max_connections: u64,
    rembus: RembusConfig,
    kafka: Option<Arc<KafkaConfig>>,
) -> DataConfig {
    let (http, ephemeral) = (&settings.http, &settings.ephemeral);
    DataConfig {
        listen,
        max_body_bytes: http.max_body_bytes,
        max_buffered_bytes: http.max_buffered_bytes,
        max_unsent_bytes: http.max_unsent_bytes,
        min_read_rate: http.min_read_rate,
        max_connections,
        header_timeout_ms: http.header_timeout_ms,
        idle_timeout_ms: http.idle_timeout_ms,
        json_depth_max: saturated(http.json_depth_max),
        tenancy_header: http.tenancy_header,
        ephemeral_require_grant: settings.requires_grant(),
        ephemeral_max_bytes: ephemeral.max_bytes,
        ephemeral_max_queues: ephemeral.max_queues,
        ephemeral_max_parked: ephemeral.max_parked,
        ephemeral_rate: ephemeral.rate,
        ephemeral_burst: ephemeral.burst(),
        shutdown_grace_ms: settings.process.shutdown_grace_ms,
        health_needs_store: settings.process.health_needs_store,
        rembus,
        kafka,
    }
}

fn engine_config(settings: &Settings, boot_epoch: u64) -> EngineConfig {
    let ephemeral = &settings.ephemeral;
    EngineConfig {
        boot_epoch,
        queue_max_bytes: ephemeral.queue_max_bytes,
        queue_max_length: ephemeral.queue_max_length,
        answer_max_bytes: settings.http.max_answer_bytes,
        lease_ms: ephemeral.lease_s.saturating_mul(1000),
        retry_limit: saturated(ephemeral.retry_limit),
        implicit_idle_ms: ephemeral.implicit_idle_s.saturating_mul(1000),
        group_idle_ms: ephemeral.group_idle_s.saturating_mul(1000),
        keeps_declared_groups: ephemeral.keep_declared_groups,
        max_partitions_per_queue: saturated(ephemeral.max_partitions_per_queue),
        max_groups_per_queue: saturated(ephemeral.max_groups_per_queue),
    }
}

fn store_config(settings: &Settings) -> StoreConfig {
    let storage = &settings.storage;
    StoreConfig {
        database: storage.config(),
        cache_bytes: usize::try_from(storage.cache_bytes).unwrap_or(usize::MAX),
        requests_max: STORE_REQUESTS_MAX + usize::try_from(settings.ephemeral.max_parked).unwrap_or(usize::MAX),
        request_timeout: STORE_TIMEOUT,
        answer_bytes_max: usize::try_from(settings.http.max_answer_bytes).unwrap_or(usize::MAX),
        refresh_interval_max: Duration::from_millis(storage.pop_wait_max_interval_ms),
        retention_interval: Duration::from_millis(storage.retention_interval_ms),
        reconcile_interval: Duration::from_millis(storage.cache_refresh_interval_ms),
        has_tenants: settings.http.tenancy_header,
        metrics_names_max: usize::try_from(storage.metrics_queues_max).unwrap_or(usize::MAX),
        default_start: match storage.subscription_mode {
            SubscriptionMode::New => Start::New,
            SubscriptionMode::All => Start::All,
        },
        seed: rt::random::number(),
    }
}

/// The maximum number of durable requests in flight, besides those that wait for messages. The lanes to the store have
/// credits for this many.
const STORE_REQUESTS_MAX: usize = 65_536;

/// How long a durable request may wait for an answer from the database: less than clients wait.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Narrows a setting to 32 bits. Its range was checked when it was read.
fn saturated(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}
