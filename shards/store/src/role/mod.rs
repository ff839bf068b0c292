//! The task of the store role. It drives the durable log between the data shards and the database.
//!
//! Requests arrive over the port and go into the pure [`Log`]. The log's work goes to the database, the outcomes
//! return to the log, and its answers leave over the port. [`queries`] bypass the log: those of the shards, and the
//! role's own for switches, grants ([`control`]) and [`features`], for what tenants use ([`usage`]), and for what the metrics
//! and the live report show of the store ([`survey`], [`overview`]).
//! Pushes may take a detour through the [`spool`], and reads wait for their memory in [`admission`].
//! Nothing here blocks, and long [`turns`] pause, so the task may run on a data shard's executor.

mod admission;
mod control;
mod declarations;
mod dormant_limits;
mod encryption;
mod features;
mod health_log;
mod homes;
mod leaders;
mod lock_lines;
mod meters;
mod overview;
mod peers;
mod positions;
mod queries;
mod queue_findings;
mod recount;
mod shared_queues;
mod spool;
mod storage_quota;
mod survey;
mod turns;
mod unconfirmed;
mod usage;

use std::{
    path::Path,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use hashbrown::HashMap;
use queen_contracts::{
    Control, Feature, Switch,
    mesh::MeshProtocol,
    observation::{StoreFigures, StoreLatencies, StoreObservation, TransactionCounts},
    queries::{Output, reads::FindEndedLeases},
    store::{Declaration, StoreAnswer, StoreAsk, StoreEvent, StoreProtocol},
};
use queen_coop as coop;
use queen_fabric::{
    budget::Pool,
    port::{Incoming, Port, Ticket},
};
use queen_ids::TenantId;
use queen_log::{Log, LogConfig, OpKey, PeerHint};
use queen_model::{
    health::Health,
    placement::placement_of,
    request::{Request, Skipped},
    store::Work,
    timer::TimerMode,
};
use queen_runtime::{self as rt, Deadline};
use queen_storage::job::Job;
use queen_wire::mesh::{Candidate, Message, QueueName};

use self::{
    admission::Admission,
    control::ControlState,
    declarations::DeclarationRequests,
    dormant_limits::DormantLimits,
    encryption::gate::Gate,
    features::FeatureWatch,
    overview::Overview,
    peers::Peers,
    queries::Queries,
    spool::SpoolGate,
    storage_quota::StorageQuota,
    survey::SurveyState,
    turns::Pauses,
    unconfirmed::UnconfirmedAnswers,
    usage::{UsageState, durable_limits},
};
use crate::{
    StoreError,
    config::StoreConfig,
    database::{DatabaseInit, DatabaseOptions, OpenDatabase},
};

/// Why a request that the log does not handle has failed at its timeout.
const TIMED_OUT: &str = "no answer in time";

/// What taking in a request, or sending its answer, costs of the budget.
const ENVELOPE_UNITS: usize = 1;

/// The role serves all tenants, so it shares its bulk turns with none of them.
const OWN_TENANT: u64 = u64::MAX;

/// The shortest interval between two checks for writes of other brokers.
const RECHECK_MIN: Duration = Duration::from_millis(50);

/// The shortest interval between two reloads of switches and grants.
const RECONCILE_MIN: Duration = Duration::from_millis(1);

/// A callback for changes in the state of the database, and for its errors.
pub type OnEvent = Box<dyn Fn(StoreEvent) + Send>;

/// The open store. It is opened at boot and then moved to the executor of its role. Dropping it finishes all jobs,
/// closes the database and waits for that.
pub struct Store {
    init: DatabaseInit,
    /// `None` if the database was unavailable.
    control: Option<Control>,
    spool: SpoolGate,
    config: StoreConfig,
    on_event: OnEvent,
    unsent: Pool,
}

/// The budget for unsent responses of a store that has no node.
const UNSENT_BYTES: u64 = 256 << 20;

impl Store {
    /// Opens the database; `dir` is the data directory. Returns the declarations of ephemeral queues, too. They are
    /// `None` if the database is unavailable, and data shards then [ask](StoreAsk::Declarations) for them. This blocks.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub fn open(
        config: StoreConfig,
        dir: &Path,
        on_event: OnEvent,
    ) -> Result<(Self, Option<Vec<Declaration>>), StoreError> {
        let (features, keys, tier) = (config.new_store_features, config.keys.clone(), config.tier.clone());
        let OpenDatabase { init, declarations, control } =
            DatabaseInit::open(&config.database, dir, DatabaseOptions { features, files: config.files, keys, tier })?;
        encryption::check_keys(&config, control.as_ref())?;
        let spool = SpoolGate::open(&config, dir)?;
        on_event(spool.report());
        if declarations.is_none() {
            // The shards may serve before the role's first turn.
            on_event(StoreEvent::Disconnected);
        }
        Ok((Self { init, control, spool, config, on_event, unsent: Pool::new(UNSENT_BYTES) }, declarations))
    }

    /// The same store with its node's budget for unsent responses, to which it fits what it reads at a time.
    #[must_use]
    pub fn with_unsent_budget(self, unsent: Pool) -> Self {
        Self { unsent, ..self }
    }
}

/// Serves the port. This never returns: drop the future to stop it. `peers` is the store's port on the lanes to the
/// mesh role, if this broker has peers.
///
/// # Panics
/// If there is no memory for its stack.
pub async fn run(store: Store, port: Port<StoreProtocol>, peers: Option<Port<MeshProtocol>>) {
    let mut role = Role::new(store, port, peers);
    rt::name_task("store");
    rt::set_tenant(OWN_TENANT);
    let stack = rt::Stack::new().expect("memory for the stack of the store role");
    turns::run(stack, |cx, pauses| role.turn(cx, pauses)).await;
}

/// The running role.
struct Role {
    database: Queries,
    log: Log<Caller>,
    port: Port<StoreProtocol>,
    started: Instant,
    deadline: Deadline,
    /// The log's operations for unanswered durable requests, so that they can be cancelled.
    operations: HashMap<Ticket, OpKey>,
    admission: Admission,
    unconfirmed: UnconfirmedAnswers,
    /// How many failovers of the database the log knows of.
    failovers: u64,
    /// What it has been told of the checks of the server.
    observed: queen_postgres::Observed,
    declarations: DeclarationRequests,
    control: ControlState,
    features: FeatureWatch,
    usage: UsageState,
    storage_quota: StorageQuota,
    survey: SurveyState,
    overview: Overview,
    meters: meters::Meters,
    lock_lines: lock_lines::LockLines,
    dormant_limits: DormantLimits,
    encryption: Gate,
    spool: SpoolGate,
    /// The maintenance switches for pushes and pops that are in force.
    switches: Option<(bool, bool)>,
    timer_mode: Option<TimerMode>,
    peers: Option<Peers>,
    homes: Option<homes::Homes>,
    has_tenants: bool,
    /// The timeout for requests that the log does not handle.
    timeout: Duration,
    health: Health,
    health_log: health_log::HealthLog,
    on_event: OnEvent,
}

/// Who gets an answer of the log.
#[derive(Clone, Copy)]
enum Caller {
    Shard(Ticket),
    /// The spool's drain, for the request with this index.
    Drain(u32),
}

impl Role {
    fn new(store: Store, port: Port<StoreProtocol>, peers: Option<Port<MeshProtocol>>) -> Self {
        let Store { init, control, spool, config, on_event, unsent } = store;
        let database = Queries::new(init.start(), config.requests_max);
        let refresh_intervals_us = database.is_shared().then(|| {
            let most_us = micros(config.refresh_interval_max).max(1000);
            (micros(RECHECK_MIN).min(most_us), most_us)
        });
        let mut log = Log::new(LogConfig {
            cache_bytes: config.cache_bytes,
            commits_max: database.commits_in_parallel(),
            ops_max: config.requests_max,
            timeout_us: micros(config.request_timeout),
            refresh_intervals_us,
            tells: refresh_intervals_us.is_some() && peers.is_some(),
            answer_bytes_max: config.answer_bytes_max,
            default_start: config.default_start,
            placement: placement_of,
            transactions_open_max: config.transactions_open_max,
            seed: config.seed,
        });
        log.queue_meters().set_limit(config.metrics_names_max);
        log.set_spare_bytes(config.spare_bytes);
        log.set_large_commit_bytes(database.large_commit_bytes());
        if database.is_shared() && config.tier.as_ref().is_some_and(|tier| tier.mode == crate::TierMode::Move) {
            log.enable_direct_writes();
        }
        if config.requires_encryption {
            log.require_encryption();
        }
        if config.has_job_options {
            log.enable_job_options();
        }
        log.set_retention_interval(micros(config.retention_interval), 0);
        let reconcile_interval = config.reconcile_interval.max(RECONCILE_MIN);
        let control = ControlState::new(control, database.is_shared().then_some(reconcile_interval));
        let homes = (database.is_shared() && peers.is_some()).then(|| homes::Homes::new(&config));
        let health = database.health();
        on_event(event_of(&health));
        let mut dormant_limits = DormantLimits::new();
        if !matches!(health, Health::Disconnected(_)) {
            dormant_limits.resume(&database);
        }
        Self {
            database,
            log,
            port,
            started: Instant::now(),
            deadline: Deadline::default(),
            operations: HashMap::new(),
            admission: Admission::new(unsent, config.tier.is_some()),
            unconfirmed: UnconfirmedAnswers::default(),
            failovers: 0,
            observed: Default::default(),
            declarations: DeclarationRequests::default(),
            control,
            features: FeatureWatch::new(config.new_store_features),
            usage: UsageState::default(),
            storage_quota: StorageQuota::default(),
            survey: SurveyState::new(config.metrics_names_max),
            overview: Overview::new(),
            meters: meters::Meters::new(config.metrics_names_max),
            lock_lines: Default::default(),
            dormant_limits,
            encryption: Gate::new(config.keys, config.requires_encryption),
            spool,
            switches: None,
            timer_mode: None,
            peers: peers.map(Peers::new),
            homes,
            has_tenants: config.has_tenants,
            timeout: config.request_timeout,
            health,
            health_log: health_log::HealthLog::default(),
            on_event,
        }
    }

    /// Processes outcomes, requests, answers and peer messages, up to a limit per turn.
    fn turn(&mut self, cx: &mut Context<'_>, pauses: &Pauses) {
        // Polls every source before it returns, so that each has the waker.
        let mut more = false;
        // Taken first, because the log must know of a failover before any outcome from after it.
        let done = self.database.poll_done(cx);
        self.check_failover();
        self.report_answer_budget();
        if let Poll::Ready(outcomes) = done {
            for (job, outcome) in outcomes {
                self.log.done(job, outcome.map(Output::take::<Work>), self.now_us());
                self.admission.job_ended(job);
                self.homes.iter_mut().for_each(homes::Homes::note_outcome);
                self.encryption.job_ended(job, &self.database);
            }
        }
        while let Some(then) = self.database.poll(cx) {
            coop::spend(ENVELOPE_UNITS);
            self.check_failover();
            then(self);
        }
        self.check_health();
        self.admit_waiting();
        pauses.repeat(|| self.port.poll_incoming(cx).map(|incoming| self.on_incoming(incoming)).is_ready());
        self.apply_switches();
        let spool = self.turn_spool(cx);
        // Before any answer, so that a client's next request finds the new routes.
        self.publish_routes();
        self.log.turn(self.now_us());
        self.database.set_step_rows(self.log.step_rows());
        for (job, work) in self.log.take_work() {
            coop::spend(ENVELOPE_UNITS);
            if let Some(work) = self.admission.keep_load(job, work) {
                self.with_homes(|homes, now_us| homes.note_work(&work, now_us));
                self.encryption.start(job, work, self.failovers, &self.database);
            }
        }
        more |= self.start_loads();
        for (tenant, queue) in self.log.reports_mut().take_found_queues() {
            self.note_queue(Some(tenant), &queue);
        }
        for (caller, mut answer) in self.log.take_answers() {
            coop::spend(ENVELOPE_UNITS);
            match caller {
                Caller::Shard(ticket) => {
                    self.operations.remove(&ticket);
                    self.with_homes(|homes, now_us| homes.note_answer(ticket, &mut answer, now_us));
                    self.count_growth(ticket, &answer);
                    self.lock_lines.end_request(ticket, &self.port);
                    let room = self.admission.room_of(ticket, &answer);
                    self.unconfirmed.send(ticket, answer, room, &self.database, &self.port);
                }
                Caller::Drain(index) => self.spool.answered(index, answer),
            }
        }
        // The answers need not wait for the rest of this turn and the start of the next.
        self.port.flush();
        let standby = self.unconfirmed.turn(self.timeout, &self.database, &self.port);
        for (partition_id, damaged) in self.log.reports_mut().take_corrupt_segments() {
            tracing::error!(
                tenant = %damaged.tenant,
                queue = &*damaged.queue,
                partition = &*damaged.partition,
                first_offset = damaged.offsets.start,
                resume_offset = damaged.offsets.end,
                %partition_id,
                error = %damaged.error,
                "a stored segment cannot be decoded; consumers stop before it until it is restored or their groups are \
                 moved to resume_offset"
            );
        }
        for partition in self.log.reports_mut().take_lost_partitions() {
            tracing::error!(%partition, "the database lost committed messages; the partition continues without them");
        }
        for Skipped { tenant, queue, group, messages } in self.log.reports_mut().take_skipped() {
            tracing::info!(
                queue = &*queue,
                group = &*group,
                %tenant,
                messages,
                "new consumer group skips older messages; subscriptionMode=all at its first pop would have delivered them"
            );
        }
        for (tenant, queue, partition) in self.log.reports_mut().take_hidden_pushes() {
            let warning = queen_model::kafka::routing::HIDDEN_WARNING;
            tracing::warn!(queue = &*queue, partition = &*partition, %tenant, "a message was pushed or scheduled, but {warning}");
        }
        let routes = self.publish_routes().map(|at_us| self.started + Duration::from_micros(at_us));
        more |= self.exchange_with_peers(cx, pauses);
        if self.control.due().is_some_and(|due| due <= Instant::now()) {
            // This finds changes of other brokers even if their messages were lost.
            self.control.reload(&self.database);
            self.log.look_again(self.now_us());
            self.load_declarations();
            more = true;
        }
        let features = self.features.turn(&mut self.control, &self.database);
        let keys = self.encryption.turn(self.control.known(), self.spool.seals(), &self.database);
        let surveys = self.count_and_survey();
        self.watch_targets();
        self.sweep_leases();
        let overview = self.answer_overviews();
        let timeout = self.expire_requests();
        let log_time = self.log.next_time_us().map(|at_us| self.started + Duration::from_micros(at_us));
        let hints = self.peers.as_ref().and_then(Peers::due);
        let (control, room) = (self.control.due(), self.admission.due());
        let lines = self.lock_lines.turn(&self.port);
        let due =
            [log_time, routes, control, features, keys, surveys, overview, hints, timeout, standby, spool, room, lines];
        self.deadline.set(due.iter().flatten().min().copied());
        more |= self.deadline.poll(cx).is_ready() || self.database.has_new();
        if more {
            cx.waker().wake_by_ref();
        }
    }

    /// Sends news to peers and processes their messages. True if there may be more.
    fn exchange_with_peers(&mut self, cx: &mut Context<'_>, pauses: &Pauses) -> bool {
        let Some(peers) = &mut self.peers else { return false };
        for news in self.log.reports_mut().take_news() {
            peers.tell(news);
        }
        let mut has_received = false;
        pauses.repeat(|| {
            let Some(Poll::Ready(message)) = self.peers.as_mut().map(|peers| peers.poll(cx)) else { return false };
            self.on_message(message);
            has_received = true;
            true
        });
        has_received
    }

    fn on_message(&mut self, message: Message) {
        coop::spend(ENVELOPE_UNITS);
        match message {
            Message::Available(places) => {
                let (mut ends, mut queues) = (Vec::new(), Vec::new());
                for place in places {
                    self.note_queue(place.tenant, &place.queue);
                    self.note_hint(&place);
                    match peers::partition_of(&place).zip(place.end) {
                        Some(end) => ends.push(end),
                        None => queues.push(place.queue_name()),
                    }
                }
                self.log.on_available(ends, self.now_us());
                if !queues.is_empty() {
                    self.on_remote_change(PeerHint::Available, queues);
                }
            }
            Message::Dirty(mut candidates) => {
                candidates.iter().for_each(|candidate| self.note_hint(&candidate.place));
                for Candidate { place, group } in candidates.extract_if(.., |candidate| candidate.place.wants_turn) {
                    if let Some(partition) = peers::partition_of(&place) {
                        self.log.on_turn_wanted(&partition, group.as_deref(), self.now_us());
                    }
                }
                let queues = candidates.into_iter().map(|candidate| candidate.place.queue_name());
                self.on_remote_change(PeerHint::Dirty, queues);
            }
            Message::ConfigSet(queue) | Message::ConfigDelete(queue) => {
                self.note_queue(queue.tenant, &queue.queue);
                self.on_remote_change(PeerHint::Changed, [queue])
            }
            Message::Shared(notice) => self.with_homes(|homes, now_us| homes.queues.apply(notice, now_us)),
            Message::Maintenance(on) => self.on_remote_switch(Switch::PushMaintenance, on),
            Message::PopMaintenance(on) => self.on_remote_switch(Switch::PopMaintenance, on),
            Message::Heartbeat
            | Message::Leaving
            | Message::HasUsers(_)
            | Message::View(_)
            | Message::EphemeralAdmin(..) => {}
        }
    }

    /// Tells the node that a durable queue may exist.
    fn note_queue(&self, tenant: Option<TenantId>, queue: &str) {
        (self.on_event)(StoreEvent::HasQueue(queen_fabric::slice::slice(tenant.unwrap_or(TenantId::DEFAULT), queue)));
    }

    fn on_remote_change(&mut self, hint: PeerHint, queues: impl IntoIterator<Item = QueueName>) {
        // A message without a tenant is about all tenants. Without tenancy, that is only the default one.
        let all = (!self.has_tenants).then_some(TenantId::DEFAULT);
        let named = queues.into_iter().map(|name| (name.tenant.or(all), Arc::from(name.queue)));
        let now_us = self.now_us();
        self.log.on_peer_hint(hint, named, now_us);
    }

    /// Applies a switch that another broker has set. Brokers share switches only if they share the database.
    fn on_remote_switch(&mut self, switch: Switch, on: bool) {
        if self.database.is_shared() {
            self.control.set_by_peer(switch, on, &self.database, &self.port);
            // Each connection of a peer begins with the switches, and its hints were lost while it had none.
            self.log.look_again(self.now_us());
        }
    }

    /// Puts the maintenance switches in force, and sends them to peers that share the database.
    fn apply_switches(&mut self) {
        if let Some(confirmed) = self.control.take_confirmed()
            && self.database.is_shared()
            && let Some(peers) = &mut self.peers
        {
            peers.set_switches(confirmed);
        }
        let Some(control) = self.control.known() else { return };
        if control.features.contains(Feature::JobControl) {
            self.log.enable_job_control();
        }
        let timer_mode = timer_mode(control);
        if self.timer_mode.replace(timer_mode) != Some(timer_mode) {
            self.log.set_timer_mode(timer_mode, self.now_us());
        }
        let now = (control.push_maintenance, control.pop_maintenance);
        if self.switches == Some(now) {
            return;
        }
        let before = self.switches.replace(now).unwrap_or_default();
        if before.0 != now.0 {
            tracing::warn!(on = now.0, "push maintenance: durable pushes do not reach the database while it is on");
        }
        if before.1 != now.1 {
            tracing::warn!(on = now.1, "pop maintenance: durable pops get nothing while it is on");
            self.log.pause_pops(now.1, self.now_us());
        }
    }

    /// Fails the requests that have timed out. Returns when the next one will.
    fn expire_requests(&mut self) -> Option<Instant> {
        if let Some(since) = Instant::now().checked_sub(self.timeout) {
            self.control.expire_requests(since, &self.port);
        }
        self.control.waiting_since().map(|since| since + self.timeout)
    }

    fn now_us(&self) -> u64 {
        micros(self.started.elapsed())
    }

    fn on_incoming(&mut self, incoming: Incoming<StoreProtocol>) {
        coop::spend(ENVELOPE_UNITS);
        match incoming {
            Incoming::Ask { ticket, ask } => match ask {
                StoreAsk::Log(request) => self.submit(ticket, *request),
                StoreAsk::Push(push) => self.on_push(ticket, *push),
                StoreAsk::Homed(homed) => self.serve_homed(ticket, *homed),
                StoreAsk::Pulse => {
                    let pulse = self.pulse().map(Box::new);
                    self.port.answer(ticket, StoreAnswer::Pulse(pulse));
                }
                StoreAsk::WatchRoutes { seen } => self.watch_routes(ticket, seen),
                StoreAsk::CountForwarded(used) => {
                    self.usage.count_forwarded(used.0, used.1);
                    self.port.answer(ticket, StoreAnswer::Counted);
                }
                StoreAsk::Read(read) => self.admit_read(ticket, read),
                StoreAsk::Groups(request) => self.admit_groups(ticket, request),
                StoreAsk::Write(write) => {
                    self.serve(ticket, Default::default(), |database| database.run(Job::Write(*write)))
                }
                StoreAsk::Declarations => {
                    self.declarations.waiting.push(ticket);
                    self.load_declarations();
                }
                StoreAsk::Control(ask) => self.control.ask(ticket, *ask, &self.database, &self.port),
                StoreAsk::WatchControl { seen } => self.control.watch(ticket, seen, &self.port),
                StoreAsk::ControlApplied { version } => self.control.applied(ticket, version, &self.port),
                StoreAsk::Observe => {
                    let delivered = self.log.reports().delivery_times();
                    let [commits, reads] = self.database.times(|times| times.coarse);
                    let observation = StoreObservation { delivered, commits, reads, backlogs: self.survey.watch() };
                    self.port.answer(ticket, StoreAnswer::Observed(Box::new(observation)));
                }
                StoreAsk::Figures => {
                    let figures = StoreFigures {
                        timers: self.log.timer_figures(),
                        compaction: self.database.compaction(),
                        damaged_segments: self.log.damaged_segments(),
                        commits: self.log.counters().batches,
                        conflicts: self.log.counters().conflicts,
                        moved_appends: self.log.counters().moved_appends,
                        encryption: self.encryption.status(self.spool.seals()),
                        tier: self.database.tier(),
                    };
                    self.port.answer(ticket, StoreAnswer::Figures(Box::new(figures)));
                }
                StoreAsk::Rates(queue) => self.read_rates(ticket, *queue),
                StoreAsk::Meters(selection, from) => self.read_meters(ticket, selection, from.map(|from| *from)),
                StoreAsk::LockLine(ask) => self.lock_lines.ask(ticket, *ask, &self.port),
                StoreAsk::Overview => self.ask_overview(ticket),
                StoreAsk::Holders(leases) => {
                    let holders = leases.iter().map(|&lease| self.log.leases().holder(lease)).collect();
                    self.port.answer(ticket, StoreAnswer::Holders(holders));
                }
                StoreAsk::Latencies => {
                    let [commits, reads] = self.database.times(|times| times.fine.clone());
                    let latencies =
                        StoreLatencies { deliveries: self.log.reports().delivery_latencies().clone(), commits, reads };
                    self.port.answer(ticket, StoreAnswer::Latencies(Box::new(latencies)));
                }
                StoreAsk::CountTransactions => {
                    self.port.answer(ticket, StoreAnswer::Transactions(Box::new(self.count_transactions())))
                }
            },
            // A query cannot be cancelled, as it may be in a commit already. It is answered as usual.
            Incoming::Cancel { ticket } => match self.operations.get(&ticket) {
                Some(&key) => self.log.cancel(key, self.now_us()),
                None if self.lock_lines.cancel(ticket, &self.port) => {}
                None => self.control.cancel(ticket, &self.port),
            },
            Incoming::Tell { tell, .. } => match tell {},
            Incoming::Orphan { .. } => unreachable!("the store sends no requests here"),
        }
    }

    /// Hands a shard's request to the log.
    fn submit(&mut self, ticket: Ticket, mut request: Request) {
        if let Request::Delete { tenant, queue } = &request {
            self.encryption.note_deletion(*tenant, queue, self.log.is_known_as_encrypted(*tenant, queue));
        }
        if let Some(why) = self.encryption.refusal(&request) {
            return self.port.answer(ticket, StoreAnswer::Unavailable(why));
        }
        self.with_homes(|homes, now_us| homes.note_request(&request, 0, now_us));
        self.mark_limited(&mut request);
        self.admit_request(ticket, request);
    }

    /// Hands the log a request that has room for what it reads.
    fn start_request(&mut self, ticket: Ticket, mut request: Request) {
        self.lock_lines.start_request(ticket, &mut request);
        if self.counts_usage() {
            self.limit_growth(ticket, &mut request);
            self.count_usage(ticket, &request);
        }
        let key = self.log.submit(Caller::Shard(ticket), request, self.now_us());
        self.operations.insert(ticket, key);
    }

    /// Has the log forget the leases that have ended without its notice.
    fn sweep_leases(&mut self) {
        let Some(leases) = self.log.leases().next_sweep_page() else { return };
        self.database
            .ask(FindEndedLeases { leases }, |role, ended| role.log.leases().swept(&ended.unwrap_or_default()));
    }

    fn counts_usage(&self) -> bool {
        self.has_tenants || !durable_limits(&self.control).is_empty()
    }

    fn count_transactions(&self) -> TransactionCounts {
        let counters = self.log.counters();
        TransactionCounts {
            open: self.log.open_transactions(self.now_us()),
            committed: counters.transactions_committed,
            aborted: counters.transactions_aborted,
            timed_out: counters.transactions_timed_out,
        }
    }

    fn check_failover(&mut self) {
        // One that comes during a pause below is left to the next check.
        let failovers = self.database.failovers();
        self.log.store_has_restarted(self.database.last_restart());
        let before = std::mem::replace(&mut self.observed, self.database.observed());
        if self.observed.restores != before.restores {
            tracing::info!("PostgreSQL has restarted or was restored, so partitions and cursors are read again");
            self.log.store_was_replaced();
        }
        if self.observed.clock_back_us != before.clock_back_us {
            self.log.store_clock_was_set_back(self.observed.clock_back_us - before.clock_back_us);
        }
        if std::mem::replace(&mut self.failovers, failovers) != failovers {
            self.log.store_was_replaced();
            self.unconfirmed.failed_over(self.operations.keys().copied(), &self.port);
        }
    }

    fn check_health(&mut self) {
        for fault in self.database.take_faults() {
            (self.on_event)(StoreEvent::Failed(fault));
        }
        if let Some(usage) = self.database.take_disk_usage() {
            (self.on_event)(StoreEvent::Disk(usage));
        }
        if let Some(is_replicated) = self.database.is_replicated().filter(|is| self.health_log.note_replicated(*is)) {
            (self.on_event)(StoreEvent::Replicated(is_replicated));
        }
        let health = self.database.health();
        if health == self.health {
            return;
        }
        self.health_log.note(&self.health, &health);
        (self.on_event)(event_of(&health));
        let connected = matches!(health, Health::Connected | Health::Full { pops_work: true });
        self.health = health;
        if connected {
            self.log.store_is_back(self.now_us());
            self.load_declarations();
            self.control.reload(&self.database);
            self.dormant_limits.resume(&self.database);
        }
    }
}

fn timer_mode(control: &Control) -> TimerMode {
    if !control.features.contains(Feature::Timers) {
        TimerMode::Off
    } else if control.push_maintenance || !control.timers_fire {
        TimerMode::Paused
    } else {
        TimerMode::Firing
    }
}

fn event_of(health: &Health) -> StoreEvent {
    match health {
        Health::Connected => StoreEvent::Connected,
        Health::Full { pops_work } => StoreEvent::Full { pops_work: *pops_work },
        Health::Disconnected(_) => StoreEvent::Disconnected,
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
