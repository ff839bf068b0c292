//! PostgreSQL as the store's database. Lanes commit batches, a few shared connections do everything else, and all of it
//! runs on the executor of the store role.
//!
//! ```text
//! config    address and options                conninfo, parameters   the connection string
//! access    opens connections                  dial      one socket and its login, with answered
//! search    finds the primary                  primary   which server that is
//! watch     checks it all the time             standby   waits for its standby
//! settings  what sessions set                  encoding  which names the database can hold
//! tls       encryption, with certificate       session   one connection and its statements
//! socket    the executor's streams             pool      sharing at the connection limit
//! schema    migrations                         rights    what the database role may do
//! faults    errors, counted and logged         lane      connections that commit
//! commit    a batch as one statement           trial     a test write
//! caching   commits that do not wait           restarts  when those may be lost
//! features  those of the store, and older brokers
//! silence   ends single connections that hang   sequences  raises those of a logical copy
//! bodies    tables for the bodies of large segments
//! load, create, admin, retain, reclaim, read, keys, groups, letters, messages, summary, traces, declarations, control,
//! usage, survey, kafka_transactions, staged_offsets, aborted, timers, encryption: the other jobs
//! ```
//!
//! A lost connection is replaced at once. If that fails, the server counts as unreachable, and jobs fail immediately.
//! Batches are the exception: they wait for 5 s, or, if they may have been committed, until that is known.
//!
//! Meanwhile one task tries to reach the server, with a backoff from 50 ms to 2 s, or to 400 ms while no host is the
//! primary. It creates or checks the schema and writes as many bytes as the server last failed to take. Only then does
//! it report the server as connected.
//!
//! A server that answers but takes no batches, for example because its disk is full, still gets all jobs: stored
//! messages can be consumed, and queues can be deleted.

mod aborted;
mod access;
mod admin;
mod append;
pub(crate) mod bodies;
mod bundles;
mod caching;
mod certificate;
mod changes;
mod columns;
pub(crate) mod commit;
mod config;
mod conninfo;
mod control;
mod create;
mod declarations;
mod dial;
mod encoding;
mod encryption;
mod epochs;
pub(crate) mod error;
mod facade;
mod faults;
mod features;
mod groups;
mod housekeeping;
mod kafka_groups;
mod kafka_transactions;
mod keys;
mod lane;
mod letters;
mod load;
mod locks;
pub(crate) mod lookup;
mod messages;
mod observations;
mod parameters;
mod pool;
mod primary;
mod queue_mode;
mod read;
mod reclaim;
mod registry;
mod restarts;
mod retain;
mod rights;
mod schema;
mod search;
mod sequences;
mod session;
mod settings;
mod silence;
mod socket;
mod staged_offsets;
mod standby;
mod stored;
mod summary;
mod survey;
pub(crate) mod tier;
mod timer_writes;
pub(crate) mod timers;
mod tls;
mod topics;
mod traces;
mod usage;
mod values;
mod watch;
mod watched_socket;
mod write_check;

use std::{
    cell::{Cell, RefCell},
    fmt,
    rc::{Rc, Weak},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use queen_contracts::{Control, Features, store::Declaration};
use queen_log::{
    encryption::{KeyRing, is_sealed},
    kafka::{epochs::Restart, groups::GroupJob},
    store::{Admin, Done, Load, Loaded, StoreFailure, Work},
};
use queen_runtime::{self as rt, Executor, ExecutorOptions, timeout};
use tokio_rustls::rustls::ClientConfig;

use self::{
    access::{Access, Purpose},
    bodies::{
        Upkeep,
        pack::{self, Packing, Unpacked},
    },
    dial::ConnectError,
    encoding::REMEDY as ENCODING_REMEDY,
    error::PostgresError,
    faults::Faults,
    lane::Lanes,
    pool::{Pool, PooledSession},
    primary::{Location, Primary},
    schema::{Apply, SchemaError},
    session::{QueryError, Session},
    write_check::CommitSize,
};
pub use self::{
    config::{PostgresConfig, PostgresConfigError, PostgresOptions, PostgresServer, SslMode, UnknownSslMode},
    conninfo::SyntaxError,
    tls::TlsError,
};
pub(crate) use self::{encoding::blame_name, observations::Observed};
use crate::{
    encryption::{KeyJob, payloads},
    health::Health,
    job::{Job, JobOutput},
    outcomes::Outcomes,
    tier::{TierConfig, mover::MoverThread, reader::Reader},
};

const LOG_TARGET: &str = "queen_store::postgres";

/// How long boot waits for the server.
const BOOT_TIMEOUT: Duration = Duration::from_secs(10);
/// The first pause before a retry; it doubles with each one.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest pause before a retry.
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The same while no host is the primary, which one may be at any moment.
const SEARCH_BACKOFF_MAX: Duration = Duration::from_millis(400);
/// Connections for loads: two, so that one long load does not hold up all others.
const LOADERS: usize = 2;
/// How long to retry at the server's connection limit while no open connection can be shared.
const CONNECTION_LIMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often an idempotent job is tried after a lost connection or a conflict.
const TRIES_MAX: u32 = 5;
/// How often obsolete rows are removed.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(60);

/// What a broker loads at boot.
type BootData = (Vec<Declaration>, Control);

/// Everything that [`Postgres::start`] needs.
pub(crate) struct PostgresInit {
    config: PostgresConfig,
    tls: Arc<ClientConfig>,
    /// Declarations from the data directory, which are imported once.
    local_declarations: Vec<Declaration>,
    /// The features that a new schema gets.
    features: Features,
    keys: KeyRing,
    tier: Option<TierConfig>,
    /// Why the server was unavailable at boot; `None` if it was available.
    unavailable: Option<Box<str>>,
    /// The primary at boot.
    location: Option<Location>,
    /// The switches and features at boot.
    control: Control,
}

impl fmt::Debug for PostgresInit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresInit")
            .field("config", &self.config)
            .field("unavailable", &self.unavailable)
            .finish_non_exhaustive()
    }
}

impl PostgresInit {
    /// Connects once, creates or checks the schema, and loads the declarations, switches and grants. They are `None` if
    /// the server is unavailable.
    ///
    /// # Errors
    /// Only those that a retry cannot fix, see [`PostgresError`].
    pub(crate) fn open(
        config: &PostgresConfig,
        local_declarations: Vec<Declaration>,
        features: Features,
        keys: KeyRing,
        tier: Option<TierConfig>,
    ) -> Result<(Self, Option<BootData>), PostgresError> {
        let tls = tls::client_config(&config.tls)?;
        if config.options.allow_lost_commits() {
            tracing::warn!(
                target: LOG_TARGET,
                "DATABASE_URL turns synchronous_commit off: a crash of PostgreSQL loses acknowledged writes"
            );
        }
        let init = Self {
            config: config.clone(),
            tls,
            local_declarations,
            features,
            keys,
            tier,
            unavailable: None,
            location: None,
            control: Control::default(),
        };
        let (at_boot, at_boot_tls, local_declarations) =
            (config.clone(), Arc::clone(&init.tls), init.local_declarations.clone());
        let executor = Executor::spawn("queen-store-boot", ExecutorOptions::default(), move || async move {
            let faults = Rc::new(Faults::new(Arc::new(Outcomes::new(Health::Connected))));
            let access = Access::new(at_boot, at_boot_tls, faults, Primary::default());
            let booted = timeout(BOOT_TIMEOUT, boot(&access, &local_declarations, features)).await;
            let booted = booted.unwrap_or_else(|| {
                let reason = format!("not ready within {} s", BOOT_TIMEOUT.as_secs());
                Err(QueryError::Unavailable(reason.into()).into())
            });
            (booted, access.primary.location())
        });
        let (booted, location) = executor?.join()?;
        let init = Self { location, ..init };
        match booted {
            Ok(data) => {
                let data = data?;
                tracing::info!(target: LOG_TARGET, "connected to PostgreSQL at {config}");
                Ok((Self { control: data.1.clone(), ..init }, Some(data)))
            }
            Err(SchemaError::Server(error)) => {
                tracing::error!(target: LOG_TARGET, "PostgreSQL at {config} is unavailable, retrying: {error}");
                Ok((Self { unavailable: Some(error.to_string().into()), ..init }, None))
            }
            Err(SchemaError::Newer(version)) => {
                Err(PostgresError::NewerSchema { server: config.to_string(), version, known: schema::VERSION })
            }
            Err(SchemaError::UnknownFeatures(features)) => {
                Err(PostgresError::UnknownFeatures { store: format!("at {config}"), features })
            }
            Err(SchemaError::Older(version)) => {
                Err(PostgresError::OlderSchema { server: config.to_string(), version, known: schema::VERSION })
            }
            Err(SchemaError::Dropped) => unreachable!("only a running broker knows that there was a schema"),
        }
    }
}

/// The inner error is about the database as a whole.
async fn boot(
    access: &Access,
    local_declarations: &[Declaration],
    features: Features,
) -> Result<Result<BootData, PostgresError>, SchemaError> {
    let session = access.connect(Purpose::Change).await.map_err(|error| QueryError::Unavailable(error.reason))?;
    if session.is_pooled() {
        tracing::info!(target: LOG_TARGET, "connected through a connection pooler; prepared statements are off");
    }
    if let Some(encoding) = encoding::refused(&session).await? {
        return Ok(Err(PostgresError::Encoding { server: access.config.to_string(), encoding }));
    }
    schema::prepare(&session, access.config.apply(false), features).await?;
    sequences::raise(&session).await?;
    declarations::import(&session, local_declarations).await?;
    Ok(Ok((declarations::load(&session).await?, control::load(&session).await?)))
}

/// The running database on this executor.
pub(crate) struct Postgres {
    server: Rc<Server>,
    rewriter: bodies::site::RemoteRewriter,
    _mover: Option<MoverThread>,
}

/// The state that all tasks share.
struct Server {
    access: Access,
    pool: Pool,
    local_declarations: Vec<Declaration>,
    /// The features that a new schema gets.
    features: Features,
    keys: KeyRing,
    tier: Arc<Reader>,
    outcomes: Arc<Outcomes>,
    packing: Packing,
    lanes: RefCell<Lanes>,
    upkeep: Upkeep,
    observer: observations::Observer,
    changer: SharedConnection,
    /// For Kafka's groups, and for its registry and the list of encryption keys. Neither may wait behind retention, nor one behind the other.
    kafka_groups: SharedConnection,
    registry: SharedConnection,
    transactions: kafka_transactions::Connections,
    loaders: [SharedConnection; LOADERS],
    reader: SharedConnection,
    /// For waits for the standby, behind which no other job may queue.
    standby: SharedConnection,
    /// The index of the connection for the next load.
    next_loader: Cell<usize>,
    /// Whether the schema has been usable since the start of this broker.
    had_schema: Cell<bool>,
    /// Whether the last check found the schema unusable.
    schema_is_unusable: Cell<bool>,
    /// Whether the task that retries the server is running.
    recovering: Cell<bool>,
    /// Whether obsolete rows are being removed.
    is_sweeping: Cell<bool>,
    /// Whether the server answered last time. It may still refuse writes.
    is_reachable: Cell<bool>,
    /// The size of the largest commit that failed, until a test write of that size succeeds.
    failed_size: Cell<CommitSize>,
    /// Tasks that wait for the server to answer.
    waiting: RefCell<Vec<Waker>>,
}

impl Postgres {
    pub(crate) fn start(init: PostgresInit) -> Self {
        let PostgresInit { config, tls, local_declarations, features, keys, tier, unavailable, location, control } =
            init;
        let was_unavailable = unavailable.is_some();
        let outcomes = Arc::new(Outcomes::new(unavailable.map_or(Health::Connected, Health::Disconnected)));
        let faults = Rc::new(Faults::new(Arc::clone(&outcomes)));
        let server = Rc::new(Server {
            access: Access::new(config, Arc::clone(&tls), faults, Primary::at(location)),
            pool: Pool::default(),
            local_declarations,
            features,
            keys,
            tier: Arc::new(Reader::new(tier.as_ref())),
            outcomes,
            packing: Packing::default(),
            lanes: RefCell::default(),
            upkeep: Upkeep::default(),
            changer: SharedConnection::new(Purpose::Change),
            kafka_groups: SharedConnection::new(Purpose::Change),
            registry: SharedConnection::new(Purpose::Change),
            transactions: kafka_transactions::Connections::default(),
            loaders: std::array::from_fn(|_| SharedConnection::new(Purpose::Load)),
            reader: SharedConnection::new(Purpose::Read),
            standby: SharedConnection::new(Purpose::Watch),
            next_loader: Cell::new(0),
            had_schema: Cell::new(!was_unavailable),
            schema_is_unusable: Cell::new(false),
            recovering: Cell::new(false),
            is_sweeping: Cell::new(false),
            observer: observations::Observer::default(),
            is_reachable: Cell::new(!was_unavailable),
            failed_size: Cell::default(),
            waiting: RefCell::default(),
        });
        rt::spawn_local(sweep_periodically(Rc::downgrade(&server))).detach();
        server.upkeep.note_control(&control);
        rt::spawn_local(bodies::run_upkeep(Rc::downgrade(&server))).detach();
        rt::spawn_local(watch::run(Rc::downgrade(&server))).detach();
        if was_unavailable {
            server.start_recovery();
        }
        let rewriter = bodies::site::RemoteRewriter::start(&server);
        let mover = tier.and_then(|config| tier::start(&server, config, tls));
        Self { server, rewriter, _mover: mover }
    }

    pub(crate) fn tier(&self) -> &Reader {
        &self.server.tier
    }

    pub(crate) fn commits_in_parallel(&self) -> usize {
        self.server.access.config.pool_size
    }

    pub(crate) fn outcomes(&self) -> &Arc<Outcomes> {
        &self.server.outcomes
    }

    pub(crate) fn failovers(&self) -> u64 {
        self.server.access.primary.failovers()
    }

    pub(crate) fn observed(&self) -> Observed {
        self.server.observer.observed()
    }

    pub(crate) fn last_restart(&self) -> Restart {
        self.server.access.primary.last_restart()
    }

    pub(crate) fn await_standby(&self, number: u64) {
        let server = Rc::clone(&self.server);
        rt::spawn_local(async move {
            let waited =
                server.with_retries(&server.standby, true, async |session| standby::catch_up(session).await).await;
            server.outcomes.deliver([(number, waited.map(|()| JobOutput::Replicated))]);
        })
        .detach();
    }

    pub(crate) fn start_job(&self, number: u64, job: Job) {
        self.rewriter.note(&job);
        match job {
            Job::Log(Work::Commit(batch)) => pack::start(&self.server, number, Unpacked::Batch(batch)),
            Job::Log(Work::Bundles(bundles)) => pack::start(&self.server, number, Unpacked::Bundles(bundles)),
            job => {
                let server = Rc::clone(&self.server);
                rt::spawn_local(async move {
                    let outcome = server.run_job(job).await;
                    server.outcomes.deliver([(number, outcome)]);
                })
                .detach();
            }
        }
    }
}

impl Server {
    /// Runs any job but a batch. These jobs are idempotent, so they are retried when the connection is lost. The counts
    /// of what tenants have used are not: rather than added twice, they are lost.
    async fn run_job(self: &Rc<Self>, job: Job) -> Result<JobOutput, StoreFailure> {
        let connection = match &job {
            Job::Log(Work::Admin(Admin::KafkaTransactions(job))) => return kafka_transactions::run(self, job).await,
            Job::Log(Work::Load(_)) => {
                let loader = self.next_loader.get();
                self.next_loader.set((loader + 1) % LOADERS);
                &self.loaders[loader]
            }
            Job::Log(Work::Read(_)) | Job::Usage { .. } | Job::Survey(_) | Job::Queues { .. } => &self.reader,
            Job::Log(Work::Admin(Admin::KafkaGroups(job))) => match **job {
                GroupJob::TakeOver(_)
                | GroupJob::HasSnapshot(_)
                | GroupJob::Write(_)
                | GroupJob::Offsets(..)
                | GroupJob::Adopt(_)
                | GroupJob::Committed(..)
                | GroupJob::Stage(_)
                | GroupJob::Unstable(_) => &self.kafka_groups,
                GroupJob::List(..) | GroupJob::Idle { .. } | GroupJob::Unattended { .. } => &self.reader,
                GroupJob::Heartbeat(..) | GroupJob::Leave(..) => &self.registry,
            },
            Job::Encryption(KeyJob::Renew(_) | KeyJob::Register { .. }) => &self.registry,
            // Those two wait for any other job about keys. A broker without a key need not open that connection.
            Job::Encryption(_) if self.keys.present().is_some() => &self.registry,
            _ => &self.changer,
        };
        let mut may_be_done = matches!(job, Job::Remove(_));
        let attempt = async |session: &Rc<Session>| {
            // What an earlier attempt has written is not written again, and the standby may lack it.
            let awaits_standby = std::mem::replace(&mut may_be_done, true) && connection.purpose == Purpose::Change;
            let done = execute(session, self, &job).await?;
            if awaits_standby {
                standby::catch_up(session).await?;
            }
            if let Job::Log(Work::Admin(Admin::Delete { .. })) = &job {
                rt::spawn_local(housekeeping::sweep(Rc::clone(self), Rc::clone(session))).detach();
            }
            Ok(done)
        };
        self.with_retries(connection, !matches!(job, Job::AddUsage(_)), attempt).await
    }

    /// Repeats an attempt after a conflict, and after a lost connection if it is idempotent.
    async fn with_retries<T>(
        self: &Rc<Self>,
        connection: &SharedConnection,
        is_idempotent: bool,
        mut attempt: impl AsyncFnMut(&Rc<Session>) -> Result<T, QueryError>,
    ) -> Result<T, StoreFailure> {
        let mut tries = 0;
        loop {
            let session = connection.session(self).await.map_err(StoreFailure::Unavailable)?;
            tries += 1;
            match attempt(&session).await {
                Ok(done) => return Ok(done),
                Err(QueryError::Rejected(reason)) => return Err(StoreFailure::Refused(reason)),
                Err(QueryError::Bucket(reason)) => return Err(StoreFailure::Bucket(reason)),
                Err(QueryError::Conflict(_)) if tries < TRIES_MAX => {}
                Err(QueryError::ConnectionLost(_)) if tries < TRIES_MAX && is_idempotent => {}
                Err(error) => {
                    self.start_recovery();
                    return Err(self.final_failure(&error));
                }
            }
        }
    }

    /// Fails while the schema is unusable. Open connections are not used either, as an administrator may be restoring
    /// it.
    fn check_schema(&self) -> Result<(), Box<str>> {
        match self.outcomes.health() {
            Health::Disconnected(reason) if self.schema_is_unusable.get() => Err(reason),
            _ => Ok(()),
        }
    }

    /// Opens a connection. At the server's connection limit it shares an open one instead, and retries for
    /// [`CONNECTION_LIMIT_TIMEOUT`] if there is none. A failure marks the server as unreachable, and while it is
    /// unreachable this fails at once.
    async fn connect(self: &Rc<Self>, purpose: Purpose) -> Result<(Rc<Session>, PooledSession), Box<str>> {
        let deadline = Instant::now() + CONNECTION_LIMIT_TIMEOUT;
        loop {
            match self.outcomes.health() {
                Health::Disconnected(reason) if !self.is_reachable.get() => return Err(reason),
                _ => {}
            }
            match self.acquire(purpose).await {
                Ok(pooled) => {
                    self.pool.add(&pooled);
                    if let Some(session) = pooled.session() {
                        return Ok((session, pooled));
                    }
                }
                Err(error) if error.is_connection_limit() && Instant::now() < deadline => rt::sleep(BACKOFF_MIN).await,
                Err(error) => {
                    self.mark_unreachable(error.reason.clone());
                    self.start_recovery();
                    return Err(error.reason);
                }
            }
        }
    }

    /// A new connection, or a shared one if the server refuses another.
    async fn acquire(&self, purpose: Purpose) -> Result<PooledSession, ConnectError> {
        if let Some(shared) = self.pool.share() {
            return Ok(shared);
        }
        match self.access.connect(purpose).await {
            Ok(session) => Ok(PooledSession::new(session)),
            Err(error) if error.code.is_some() => self.pool.share_after_refusal(&error.reason).ok_or(error),
            Err(error) => Err(error),
        }
    }

    fn mark_unreachable(&self, reason: Box<str>) {
        self.is_reachable.set(false);
        self.outcomes.set_health(Health::Disconnected(reason));
    }

    /// Starts the task that retries the server until it works, unless it is running.
    fn start_recovery(self: &Rc<Self>) {
        if !self.recovering.replace(true) {
            rt::spawn_local(recover(Rc::downgrade(self))).detach();
        }
    }

    /// The failure of a job that is not retried any more. A conflict is counted and logged only here.
    fn final_failure(&self, error: &QueryError) -> StoreFailure {
        if let QueryError::Conflict(reason) = error {
            self.access.faults.conflicts(reason);
        }
        StoreFailure::Unavailable(error.to_string().into())
    }

    /// Notes the size of a commit that the server did not write, and starts the recovery.
    fn commit_failed(self: &Rc<Self>, size: CommitSize) {
        self.failed_size.set(self.failed_size.get().max(size));
        self.start_recovery();
    }

    /// Checks the server. The outer error means that it does not answer or that its schema is unusable; the inner one,
    /// that it cannot write batches. The connection is kept for jobs that change rows.
    async fn probe(&self) -> Result<Result<(), QueryError>, Box<str>> {
        let pooled = self.acquire(Purpose::Change).await.map_err(|error| error.reason)?;
        let session = pooled.session().ok_or("the connection was lost")?;
        if !self.had_schema.get()
            && let Some(name) = encoding::refused(&session).await.map_err(|error| error.to_string())?
        {
            return Err(format!("the database has the encoding {name}: {ENCODING_REMEDY}").into());
        }
        // A migration's transaction needs a connection of its own.
        let apply = if pooled.is_shared() { Apply::Nothing } else { self.access.config.apply(self.had_schema.get()) };
        let prepared = schema::prepare(&session, apply, self.features).await;
        self.schema_is_unusable.set(prepared.is_err());
        prepared.map_err(|error| match error {
            SchemaError::Server(error) => error.to_string().into(),
            SchemaError::Newer(version) => {
                format!("the schema queen has version {version}, this broker supports up to {}", schema::VERSION)
                    .into_boxed_str()
            }
            SchemaError::Older(version) => {
                let needed = schema::VERSION;
                format!("the schema queen has version {version}, this broker needs {needed} and cannot migrate it now")
                    .into()
            }
            SchemaError::UnknownFeatures(unknown) => features::reason(&unknown),
            SchemaError::Dropped => {
                "the schema queen is missing or incomplete; restore it and the broker uses it again".into()
            }
        })?;
        if !self.had_schema.get() {
            sequences::raise(&session).await.map_err(|error| error.to_string())?;
        }
        self.had_schema.set(true);
        declarations::import(&session, &self.local_declarations).await.map_err(|error| error.to_string())?;
        let written = write_check::check_write(&session, self.failed_size.get(), pooled.is_shared()).await;
        self.pool.add(&pooled);
        self.changer.pooled.replace(Some(pooled));
        Ok(written)
    }

    /// Waits until the server answers again.
    async fn until_reachable(&self) {
        if self.is_reachable.get() {
            // It answers but has just refused something: the caller may retry after a short pause.
            return rt::sleep(BACKOFF_MIN).await;
        }
        std::future::poll_fn(|cx| {
            if self.is_reachable.get() {
                return Poll::Ready(());
            }
            self.waiting.borrow_mut().push(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// The same, but fails at `deadline`.
    async fn until_reachable_before(&self, deadline: Instant) -> Result<(), ()> {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(());
        }
        timeout(left, self.until_reachable()).await.ok_or(())
    }
}

/// Checks the server until it works, with a growing pause.
async fn recover(server: Weak<Server>) {
    let mut pause = BACKOFF_MIN;
    while let Some(server) = server.upgrade() {
        let outcome = server.probe().await;
        if outcome.is_ok() {
            server.is_reachable.set(true);
            server.waiting.take().into_iter().for_each(Waker::wake);
        }
        match outcome {
            Ok(Ok(())) => {
                if server.outcomes.health() != Health::Connected {
                    server.access.faults.forget();
                }
                server.failed_size.set(CommitSize::default());
                server.outcomes.set_health(Health::Connected);
                server.recovering.set(false);
                return;
            }
            Ok(Err(error)) => server.outcomes.set_health(Health::Disconnected(error.to_string().into())),
            Err(reason) => server.mark_unreachable(reason),
        }
        pause = pause.min(if server.access.awaits_server() { SEARCH_BACKOFF_MAX } else { BACKOFF_MAX });
        drop(server);
        rt::sleep(pause).await;
        pause *= 2;
    }
}

/// Removes obsolete rows every [`HOUSEKEEPING_INTERVAL`] until the database is dropped.
async fn sweep_periodically(server: Weak<Server>) {
    loop {
        rt::sleep(HOUSEKEEPING_INTERVAL).await;
        let Some(server) = server.upgrade() else { return };
        if let Ok(session) = server.changer.session(&server).await {
            housekeeping::sweep(server, session).await;
        }
    }
}

async fn execute(session: &Session, server: &Server, job: &Job) -> Result<JobOutput, QueryError> {
    let Server { upkeep, keys, tier, .. } = server;
    let done = match job {
        &Job::Log(Work::Load(Load::Segments { partition, from, max_bytes, limit })) => {
            let rows = load::segments(session, tier, partition, from, max_bytes, limit).await?;
            Done::Loaded(Loaded::Segments(bodies::read::unpack(keys, rows).await?))
        }
        Job::Log(Work::Load(load)) => Done::Loaded(opened(keys, load::load(session, load).await?).await?),
        Job::Log(Work::Create(creates)) => Done::Created(create::create(session, creates).await?),
        Job::Log(Work::Admin(admin)) => Done::Admin(admin::admin(session, upkeep, admin).await?),
        Job::Log(Work::Read(read)) => {
            let answer = read::read(session, keys, tier, read).await?;
            Done::Read(encryption::open(keys, payloads::has_sealed(&answer), answer, payloads::open_answer).await?)
        }
        Job::Log(Work::Convert(_)) => unreachable!("it needs no database"),
        Job::Log(Work::Commit(_) | Work::Bundles(_)) => unreachable!("lanes commit these"),
        Job::Declare(declaration) => return declarations::declare(session, declaration).await,
        Job::Amend(changes) => return declarations::amend(session, changes).await,
        Job::Remove(key) => return declarations::remove(session, key).await,
        Job::Declarations => return declarations::load(session).await.map(JobOutput::Declarations),
        Job::Control(ask) => return control::control(session, upkeep, ask).await,
        Job::AddUsage(used) => return usage::add(session, used).await.map(JobOutput::Usage),
        Job::Usage { after, limit } => return usage::load(session, *after, *limit).await.map(JobOutput::Usage),
        Job::Survey(page) => return survey::survey(session, page).await,
        Job::Queues { limit } => return survey::queues(session, *limit).await.map(JobOutput::Queues),
        Job::Encryption(job) => return encryption::run(session, job).await.map(JobOutput::Encryption),
    };
    Ok(JobOutput::Log(Box::new(done)))
}

/// Decrypts the payloads of a load.
async fn opened(keys: &KeyRing, loaded: Loaded) -> Result<Loaded, QueryError> {
    Ok(match loaded {
        Loaded::Timers(found) => {
            let has_sealed = found.rows.iter().any(|row| is_sealed(&row.message.payload));
            let opened = encryption::open(keys, has_sealed, found, |keys, found| {
                payloads::open_timers(keys, &mut found.rows);
                Ok(())
            });
            Loaded::Timers(opened.await?)
        }
        other => other,
    })
}

/// A connection that several jobs share. The first job that needs it opens it, and opens it again when it is lost.
struct SharedConnection {
    purpose: Purpose,
    pooled: RefCell<Option<PooledSession>>,
    /// Whether a job is opening it.
    connecting: Cell<bool>,
    /// Jobs that wait for that.
    waiting: RefCell<Vec<Waker>>,
    /// Why the last attempt to open it failed, if it did.
    failure: RefCell<Option<Box<str>>>,
}

impl SharedConnection {
    fn new(purpose: Purpose) -> Self {
        Self {
            purpose,
            pooled: RefCell::default(),
            connecting: Cell::new(false),
            waiting: RefCell::default(),
            failure: RefCell::default(),
        }
    }

    async fn session(&self, server: &Rc<Server>) -> Result<Rc<Session>, Box<str>> {
        loop {
            server.check_schema()?;
            if let Some(session) = self.pooled.borrow().as_ref().and_then(PooledSession::session) {
                return Ok(session);
            }
            if !self.connecting.replace(true) {
                let connected = server.connect(self.purpose).await;
                *self.failure.borrow_mut() = connected.as_ref().err().cloned();
                let connected = connected.map(|(session, pooled)| {
                    *self.pooled.borrow_mut() = Some(pooled);
                    session
                });
                self.connecting.set(false);
                self.waiting.take().into_iter().for_each(Waker::wake);
                return connected;
            }
            std::future::poll_fn(|cx: &mut Context<'_>| {
                if !self.connecting.get() {
                    return Poll::Ready(());
                }
                self.waiting.borrow_mut().push(cx.waker().clone());
                Poll::Pending
            })
            .await;
            if let Some(reason) = self.failure.borrow().clone() {
                return Err(reason);
            }
        }
    }
}
