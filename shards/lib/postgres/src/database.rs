//! The running database, as the store role sees it: starts its tasks, and takes its jobs.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
};

use queen_model::{health::Health, kafka::epochs::Restart, store::Work};
use queen_runtime as rt;
use queen_storage::{
    job::{Job, JobOutput},
    outcomes::Outcomes,
    tier::{mover::MoverThread, reader::Reader},
};

use crate::{
    bodies::{
        self, Upkeep,
        pack::{self, Packing, Unpacked},
    },
    boot::PostgresInit,
    connection::{
        access::{Access, Purpose},
        faults::Faults,
        observations::{self, Observed},
        pool::Pool,
        primary::Primary,
        standby, watch,
    },
    queries::{housekeeping::sweep_periodically, kafka_transactions},
    server::{Server, SharedConnection},
    tier,
};

/// The running database on this executor.
pub struct Postgres {
    server: Rc<Server>,
    rewriter: bodies::site::RemoteRewriter,
    _mover: Option<MoverThread>,
}

impl Postgres {
    /// Starts the database's tasks on this executor, and the threads that rewrite and move bodies.
    pub fn start(init: PostgresInit) -> Self {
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

    /// The reader of bodies in the bucket, which has the figures of tiering too.
    pub fn tier(&self) -> &Reader {
        &self.server.tier
    }

    /// The maximum number of batches in commit at a time.
    pub fn commits_in_parallel(&self) -> usize {
        self.server.access.config.pool_size
    }

    /// Where the outcomes of jobs and the health arrive.
    pub fn outcomes(&self) -> &Arc<Outcomes> {
        &self.server.outcomes
    }

    /// How often another server has taken over since the start.
    pub fn failovers(&self) -> u64 {
        self.server.access.primary.failovers()
    }

    /// What checks of the server have shown since the start.
    pub fn observed(&self) -> Observed {
        self.server.observer.observed()
    }

    /// The last event in which cached commits may have been lost.
    pub fn last_restart(&self) -> Restart {
        self.server.access.primary.last_restart()
    }

    /// Starts a job that ends when the synchronous standby, if there is one, has all commits that can be read now.
    pub fn await_standby(&self, number: u64) {
        let server = Rc::clone(&self.server);
        rt::spawn_local(async move {
            let waited =
                server.with_retries(&server.standby, true, async |session| standby::catch_up(session).await).await;
            server.outcomes.deliver([(number, waited.map(|()| JobOutput::Replicated))]);
        })
        .detach();
    }

    /// Starts a job without blocking. Its outcome arrives under `number`.
    pub fn start_job(&self, number: u64, job: Job) {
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
