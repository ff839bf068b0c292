//! Puts the roles on their cores, and runs them until the process is told to stop.
//!
//! Called by `boot` once all checks have passed. It plans the roles, opens the store, makes the lanes, starts one
//! executor per core, and waits for them.

mod config;
mod drain;
mod error;
mod executors;
pub mod facade;
mod kafka;
mod mesh;
pub mod notify;
mod port;
mod rembus;
mod roles;
mod service;
mod unix_socket;

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::AtomicUsize},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use queen_auth::{Secret, UsersConfig};
use queen_contracts::{
    mesh::{MeshProtocol, ROLE_COUNT},
    store::{Declaration, StoreProtocol},
};
use queen_data::{AccessConfig, Auth, KeeperConfig, Node, ShardInit, UsersMarker};
use queen_fabric::{
    memory::MemoryReleaser,
    placement::{Available, RoleLocation, Roles},
    port::{MeshOptions, mesh as lanes},
    slice,
};
use queen_runtime::{self as rt, ExecutorOptions, ReservedPort};
use queen_store::{DatabaseConfig, PostgresError, SqliteError, Store, StoreError};

use self::{
    config::{data_config, engine_config, store_config, store_lane_options},
    drain::Drain,
    error::ServeError,
    executors::{HostedRoles, Launcher, LeaveNotice, ListenCountdown, MeshRole, StoreRole, join},
    notify::Manager,
    port::reserve,
};
use crate::{
    auth::{self, Authentication},
    boot::{self, Exit, Ready},
    checks,
    child::{Binary, Child},
    cores,
    jwks::Fetcher,
    settings::{Program, Settings},
    signals::Stop,
};

/// With this many cores or more, an executor polls for a short time before it sleeps. With fewer, that takes time from
/// other threads on the core, and made every measurement worse.
const SPIN_FROM_CPUS: usize = 4;
const SPIN_DEFAULT_US: u64 = 50;

/// How long a shard polls instead while requests keep coming. Of 5,000 random arrivals a second, under 1 % follow a longer gap.
const BUSY_SPIN_US: u64 = 1000;

/// Serves until the stop flag is set and the requests in flight are finished.
pub fn run(ready: Ready) -> Exit {
    finish(Program::Broker, serve(ready))
}

/// Logs how serving has ended.
fn finish(program: Program, outcome: Result<(), ServeError>) -> Exit {
    match outcome {
        Ok(()) => {
            tracing::info!("stopped");
            Exit::Clean
        }
        Err(error) => {
            boot::log_fatal(program, &error);
            error.exit()
        }
    }
}

fn serve(ready: Ready) -> Result<(), ServeError> {
    let Ready { settings, open_files, data_dir, tls, kafka_tls, server_id, mesh_updates, stop: signalled } = ready;
    let child_binary = Binary::find(&settings)?;
    let available = cores::available().map_err(ServeError::Available)?;
    let roles = cores::roles(&settings, &available)?;
    let _memory = MemoryReleaser::start().map_err(ServeError::Memory)?;
    queen_runtime::confine_helpers(roles.helper_cpus(&available));
    let shards = roles.data.len();
    let own = |location: &&RoleLocation| matches!(location, RoleLocation::Own { .. });
    let executors = shards + [roles.mesh, roles.store].iter().filter(own).count();
    let max_connections = checks::max_connections(open_files, executors, settings.http.max_connections)?;
    let reserved = {
        let address = SocketAddr::new(settings.listen.bind_addr, settings.listen.port);
        reserve(address).map_err(|source| ServeError::Port { address, source })?
    };
    let listen = |path: &String| {
        let listening = unix_socket::listen(path.as_ref()).inspect(|_| tracing::info!("unix socket: {path}"));
        listening.map_err(|source| ServeError::UnixSocket { path: path.clone(), source })
    };
    let (_socket_file, mut unix_socket) = settings.listen.unix_socket.as_ref().map(listen).transpose()?.unzip();
    let mesh_alone = mesh::alone(&settings);
    let mesh_address = SocketAddr::new(settings.mesh.bind_addr, settings.mesh.port);
    let mesh_reserved = mesh_alone
        .is_none()
        .then(|| reserve(mesh_address).map_err(|source| ServeError::MeshPort { address: mesh_address, source }))
        .transpose()?;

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
    let kafka_reserved = kafka::reserve_ports(&settings)?;
    let kafka = settings.kafka.enabled.then(|| kafka::config(&settings, &kafka_reserved, kafka_tls));
    let descriptor_max = open_files - checks::reserved_files(executors) / 2;
    let config = data_config(&settings, reserved.address(), max_connections, descriptor_max, rembus, kafka);
    let lines = roles::lines(&roles, shards);
    let (auth, _fetcher) = shard_auth(auth::authentication(&settings)?, &settings);
    let mesh_listen = mesh_reserved.as_ref().map_or(mesh_address, ReservedPort::address);
    let mesh_config = mesh::config(&settings, server_id, boot_epoch, mesh_listen, reserved.address());
    let cluster = mesh::cluster(&settings, &mesh_config, mesh_updates.secret)?;
    let is_store_shared = matches!(settings.storage.config(), DatabaseConfig::Postgres(_));
    mesh::log(&settings, &mesh_config, is_store_shared);
    let needs_stored_operator = settings.users.operator_key.is_none() && !settings.jwt.enabled;
    let marker = if is_store_shared { UsersMarker::find(data_dir.path()) } else { UsersMarker::default() };
    let keeper = KeeperConfig { is_store_shared, needs_stored_operator, store_found_users: Arc::default(), marker };
    let node =
        Node::new(config, AccessConfig { auth, tls, cluster }, lines, env!("CARGO_PKG_VERSION"), boot_epoch, shards);
    roles::log(&node, &roles);
    let on_event = {
        let node = Arc::clone(&node);
        Box::new(move |event| node.record_store_event(event))
    };
    let tier = settings.tier.config()?;
    let mut store_config = store_config(&settings, tier);
    if let (DatabaseConfig::Postgres(postgres), false) = (&mut store_config.database, settings.users.enabled) {
        postgres.refuse_users(Arc::clone(&keeper.store_found_users));
    }
    let (store, declared) = Store::open(store_config, data_dir.path(), on_event).map_err(|error| match error {
        StoreError::Sqlite(SqliteError::Executor(error))
        | StoreError::Postgres(PostgresError::Executor(error))
        | StoreError::Maintenance(error) => ServeError::of_executor(error, executors),
        error => error.into(),
    })?;
    tracing::info!("connections: at most {max_connections}, of {} open files", open_files);
    if option_env!("LIBSQLITE3_FLAGS").is_none() && matches!(settings.storage.config(), DatabaseConfig::Sqlite) {
        // `cargo install --git` does not read .cargo/config.toml.
        tracing::info!("built without LIBSQLITE3_FLAGS, so commits are slower: see docs/start/install.md");
    }

    let child = child_binary.map(|binary| Child::new(binary, &settings, reserved.address(), Arc::clone(&node)));
    let child = child.transpose()?;
    let stop = Stop::default();
    let mut drain = Some(Drain {
        signalled: signalled.clone(),
        stop: stop.clone(),
        node: Arc::clone(&node),
        time: Duration::from_millis(settings.process.drain_ms),
        child: child.as_ref().filter(|_| settings.kafka.node_id.is_some()).map(Child::stopper),
    });
    let leave_notice = LeaveNotice::default();
    let listening = Arc::new(ListenCountdown { missing: AtomicUsize::new(shards + 1), address: reserved.address() });
    let mut mesh_lanes = lanes::<MeshProtocol>(shards + ROLE_COUNT, MeshOptions::default());
    let mut mesh_role = Some(MeshRole {
        config: mesh_config,
        reloads: mesh_updates.reloads,
        port: mesh_lanes.pop().expect("a port for every shard and the roles"),
        stop: stop.clone(),
        leave_notice: leave_notice.clone(),
        listening: Arc::downgrade(&listening),
    });
    let store_peers = mesh_lanes.pop().filter(|_| mesh_alone.is_none());
    let mut store_lanes = lanes::<StoreProtocol>(shards + 1, store_lane_options(&settings, shards));
    let port = store_lanes.pop().expect("a port for every shard and the store");
    let mut store_role =
        Some(StoreRole { store: store.with_unsent_budget(node.unsent_pool()), port, peers: store_peers });
    let mut declared = declared.map(|declared| by_owner(declared, shards));
    let engine = engine_config(&settings, boot_epoch);
    let peers = lanes(shards, MeshOptions::default());
    let launcher = Launcher {
        executors,
        node: Arc::clone(&node),
        stop,
        leave_notice,
        options: executor_options(&settings, &available, &roles),
        listening,
    };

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
        let init = ShardInit {
            node: Arc::clone(&node),
            engine,
            peers,
            store,
            mesh,
            declared,
            keeper: keeper.clone(),
            unix_socket: unix_socket.take(),
        };
        let hosted = HostedRoles {
            store: store_role.take_if(|_| runs_in(roles.store, shard)),
            mesh: mesh_role.take_if(|_| runs_in(roles.mesh, shard)),
            drain: drain.take(),
        };
        running.push(launcher.data(shard, roles.pin(roles.data[shard]), init, hosted)?);
    }
    if let Some(child) = child.as_ref().filter(|_| launcher.wait_until_listening()) {
        child.start();
    }
    if let Some(manager) = Manager::of_this_process() {
        service::report(manager, &settings, &launcher, child.as_ref(), &signalled);
    }
    let outcome = join(running);
    let outcome = node.users_error().map_or(outcome, |error| Err(error.clone().into()));
    drop(child);
    // The ports stay reserved until the last listener and the child are gone.
    drop((reserved, mesh_reserved, rembus_reserved, kafka_reserved));
    node.kafka_duplicate().map_or(outcome, |address| Err(ServeError::KafkaNodeId(address.to_string())))
}

/// How the executors wait, whatever their cores.
fn executor_options(settings: &Settings, available: &Available, roles: &Roles) -> ExecutorOptions {
    // Spinning would use up a quota. A child runs on the cores of its broker.
    let shares_cores = available.cpus.len() < SPIN_FROM_CPUS
        || available.quota.is_some()
        || !roles.shared_cpus().is_empty()
        || settings.facade.is_child;
    let (spin_us, busy_spin_us) = match settings.cores.spin_us {
        Some(fixed_us) => (fixed_us, fixed_us),
        None if shares_cores => (0, 0),
        None => (SPIN_DEFAULT_US, BUSY_SPIN_US),
    };
    ExecutorOptions {
        spin: Duration::from_micros(spin_us),
        busy_spin: Duration::from_micros(busy_spin_us),
        counts_iowait: settings.cores.counts_iowait,
        ..ExecutorOptions::default()
    }
}

/// What shards need to verify tokens, and the fetcher of the keys, which runs until it is dropped.
fn shard_auth(jwt: Option<Authentication>, settings: &Settings) -> (Option<Auth>, Option<Fetcher>) {
    let operator_key = settings.users.operator_key.as_ref().map(|key| Secret::new(key.reveal()));
    let users = settings.users.enabled.then(|| UsersConfig::new(operator_key.as_ref()));
    let (verifier, keys, fetcher) = match jwt {
        Some(Authentication { verifier, keys, fetcher }) => (Some(verifier), keys, fetcher),
        None if users.is_some() => (None, None, None),
        None => return (None, None),
    };
    (Some(Auth { verifier, keys, users, skip_paths: settings.jwt.skip_paths.clone() }), fetcher)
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
