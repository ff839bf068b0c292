//! The running database, as the store role sees it: starts its tasks, and takes its jobs.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
};

use queen_model::{health::Health, kafka::epochs::Restart, store::Work};
use queen_runtime as rt;
use queen_storage::job::Job;

use crate::{
    bodies::{
        Upkeep,
        direct::DirectWrites,
        pack,
        pack::{Packing, Unpacked},
    },
    boot::PostgresInit,
    connection::{
        access::{Access, Link, Purpose},
        observations,
        observations::Observed,
        pool::Pool,
        watch,
    },
    queries::{kafka_transactions, safe_time::SafeTime},
    server::{Server, SharedConnection},
};

/// The running database on this executor.
pub struct Postgres {
    server: Rc<Server>,
}

impl Postgres {
    /// Starts the database's tasks on this executor.
    pub fn start(init: PostgresInit) -> Self {
        let PostgresInit { link, local_declarations, features, keys, maintainer, location, control } = init;
        let access = Access::new(&link, location);
        let Link { outcomes, tier, .. } = link;
        let was_unavailable = outcomes.health() != Health::Connected;
        let server = Rc::new(Server {
            access,
            pool: Pool::default(),
            local_declarations,
            features,
            keys,
            direct: DirectWrites::new(Arc::clone(&tier)),
            tier,
            upkeep: Upkeep::new(Arc::clone(&outcomes)),
            outcomes,
            packing: Packing::default(),
            lanes: RefCell::default(),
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
            sweep: Cell::default(),
            maintainer,
            observer: observations::Observer::default(),
            safe_time: SafeTime::default(),
            is_reachable: Cell::new(!was_unavailable),
            failed_size: Cell::default(),
            waiting: RefCell::default(),
        });
        server.upkeep.note_control(&control);
        rt::spawn_local(watch::run(Rc::downgrade(&server))).detach();
        if was_unavailable {
            server.start_recovery();
        }
        Self { server }
    }

    /// The maximum number of batches in commit at a time.
    pub fn commits_in_parallel(&self) -> usize {
        self.server.access.config.pool_size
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

    /// Starts a job without blocking. Its outcome arrives under `number`.
    pub fn start_job(&self, number: u64, job: Job) {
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
