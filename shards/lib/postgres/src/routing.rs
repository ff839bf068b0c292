//! Chooses the connection for each job that is no commit, and the query that serves it.

use std::rc::Rc;

use queen_contracts::queries::{AnyRead, AnyWrite, Output, Size};
use queen_model::{
    encryption::{KeyRing, is_sealed},
    store::{Admin, Done, Load, Loaded, StoreFailure, Work},
};
use queen_storage::{
    encryption::payloads,
    job::{Job, SpaceStep},
    outcomes,
    queries::AnyMaintenance,
};

use crate::{
    bodies,
    bodies::Upkeep,
    connection::{
        access::{Access, Purpose},
        session::{QueryError, Session},
        standby,
    },
    queries::{
        Db, MaintenanceDb, admin, catch_up, changes, create, encryption, housekeeping, kafka_transactions, load,
    },
    server::{LOADERS, Server, SharedConnection},
};

impl Server {
    /// Runs any job but a batch.
    pub(crate) async fn run_job(self: &Rc<Self>, job: Job) -> Result<Output, StoreFailure> {
        let frees_bodies =
            matches!(job, Job::Maintenance(AnyMaintenance::ReplaceSegments(_) | AnyMaintenance::PointToObject(_)));
        let result = match job {
            Job::Log(Work::Admin(Admin::KafkaTransactions(job))) => {
                kafka_transactions::run(self, &job).await.map(Output::of::<Work>)
            }
            Job::Space(SpaceStep::FreeHolders) => Ok(Output::of::<SpaceStep>(Upkeep::free_holders(self).await)),
            Job::Space(SpaceStep::RemoveObsolete) => {
                Ok(Output::of::<SpaceStep>(housekeeping::remove_obsolete(self).await))
            }
            Job::Maintenance(query) if self.tier.has_bucket() => {
                let (reply, replied) = outcomes::reply();
                drop(self.maintainer.unbounded_send((query, self.access.primary.location(), reply)));
                replied.await
            }
            job => self.run_on(self.connection_for(&job), &job).await,
        };
        if frees_bodies {
            self.upkeep.note_freed();
        }
        result
    }

    /// The connection of a job's class, unless the job must not wait behind the others there, or should open no further one.
    fn connection_for(&self, job: &Job) -> &SharedConnection {
        use AnyMaintenance as M;
        use AnyRead as R;
        use AnyWrite as W;
        let next_loader = || &self.loaders[self.next_loader.replace((self.next_loader.get() + 1) % LOADERS)];
        match job {
            Job::Log(Work::Load(_)) | Job::Read(R::GetQueueRow(_) | R::FindTaggedLeases(_)) => next_loader(),
            // Every cycle of a stream waits for these.
            Job::Read(R::GetStream(_) | R::FindStream(_) | R::ReadStateStamps(_)) => next_loader(),
            Job::Read(read @ R::ReadState(_)) if read.size() == Size::Page => next_loader(),
            Job::Maintenance(M::ListQueuesLike(_)) => &self.loaders[0],
            Job::Log(Work::Admin(Admin::KafkaGroups(_)))
            | Job::Read(R::HasSnapshot(_) | R::GetCommitted(_) | R::GetFirstJoin(_))
            | Job::Write(W::TakeGroup(_)) => &self.kafka_groups,
            Job::Write(W::RenewNode(_) | W::RemoveNode(_) | W::RenewSeal(_) | W::RegisterSeal(_)) => &self.registry,
            // A revocation must not wait behind retention or a list.
            Job::Read(R::SumUserHeads(_) | R::ListUserHeads(_) | R::ReadUserRows(_))
            | Job::Write(W::StoreUserRows(_)) => &self.registry,
            // The last two wait for any other job about keys. A broker without a key need not open that connection.
            Job::Read(R::ListKeys(_)) | Job::Write(W::RelistPlaintext(_) | W::RequireEncryption(_))
                if self.keys.present().is_some() =>
            {
                &self.registry
            }
            Job::Read(R::AwaitStandby(_)) => &self.standby,
            Job::Read(
                R::ListKeys(_) | R::LoadControl(_) | R::LoadDeclarations(_) | R::LoadFeatures(_) | R::HasUsers(_),
            ) => &self.changer,
            Job::Read(_)
            | Job::Maintenance(
                M::ListPartitionStates(_)
                | M::ReadOutlines(_)
                | M::ReadSegments(_)
                | M::ReadAborted(_)
                | M::ListGroupStarts(_),
            ) => &self.reader,
            Job::Log(_) | Job::Write(_) | Job::Maintenance(_) | Job::Space(_) => &self.changer,
        }
    }

    /// Jobs are idempotent, so they are retried when the connection is lost. The counts of what tenants have used are not:
    /// rather than added twice, they are lost. Nor is an edit of users, which would take its own first attempt for a conflict.
    async fn run_on(self: &Rc<Self>, connection: &SharedConnection, job: &Job) -> Result<Output, StoreFailure> {
        let mut may_be_done = matches!(job, Job::Write(AnyWrite::Undeclare(_)));
        let attempt = async |session: &Rc<Session>| {
            // What an earlier attempt has written is not written again, and the standby may lack it.
            let awaits_standby = std::mem::replace(&mut may_be_done, true) && connection.purpose == Purpose::Change;
            let output = self.execute_on_safe_data(session, job).await?;
            if awaits_standby {
                standby::catch_up(session).await?;
            }
            if let Job::Log(Work::Admin(Admin::Delete { .. })) = job {
                self.outcomes.wakeups.obsolete.notify_one();
            }
            Ok(output)
        };
        self.with_retries(
            connection,
            !matches!(job, Job::Write(AnyWrite::AddUsage(_) | AnyWrite::StoreUserRows(_))),
            attempt,
        )
        .await
    }

    /// While the standby is known to be behind, the server may show commits that a failover would lose. So no job begins
    /// then, and a read that ends then is repeated.
    async fn execute_on_safe_data(&self, session: &Session, job: &Job) -> Result<Output, QueryError> {
        let Access { standby, primary, .. } = &self.access;
        if matches!(job, Job::Read(AnyRead::AwaitStandby(_))) {
            return execute(session, self, job).await;
        }
        loop {
            standby.until_caught_up(primary).await?;
            let output = execute(session, self, job).await?;
            if !standby.is_behind(primary) || !matches!(job, Job::Read(_) | Job::Log(Work::Load(_))) {
                return Ok(output);
            }
        }
    }
}

async fn execute(session: &Session, server: &Server, job: &Job) -> Result<Output, QueryError> {
    let Server { upkeep, keys, tier, .. } = server;
    Ok(Output::of::<Work>(match job {
        &Job::Log(Work::Load(Load::Segments { partition, from, max_bytes, limit })) => {
            let rows = load::segments(session, tier, partition, from, max_bytes, limit).await?;
            Done::Loaded(Loaded::Segments(bodies::read::unpack(keys, rows).await?))
        }
        Job::Log(Work::Load(Load::CatchUp(asked))) => {
            Done::Loaded(Loaded::CaughtUp(Box::new(catch_up::run(session, keys, asked).await?)))
        }
        Job::Log(Work::Load(Load::Changed { since_us, limit, queues })) => {
            Done::Loaded(changes::since(session, &server.safe_time, *since_us, *limit, queues.as_deref()).await?)
        }
        Job::Log(Work::Load(load)) => Done::Loaded(opened(keys, load::load(session, load).await?).await?),
        Job::Log(Work::Create(creates)) => Done::Created(create::create(session, creates).await?),
        Job::Log(Work::Admin(admin)) => Done::Admin(admin::admin(session, upkeep, admin).await?),
        Job::Read(read) => return read.run(&Db { session, server }).await,
        Job::Write(write) => return write.run(&Db { session, server }).await,
        Job::Maintenance(query) => {
            return query.run(&MaintenanceDb { session, tier, step_rows: server.outcomes.step_rows() }).await;
        }
        Job::Log(_) | Job::Space(_) => unreachable!("these take no shared connection"),
    }))
}

/// Decrypts the payloads of a load.
async fn opened(keys: &KeyRing, loaded: Loaded) -> Result<Loaded, QueryError> {
    let Loaded::Timers(found) = loaded else { return Ok(loaded) };
    let has_sealed = found.rows.iter().any(|row| is_sealed(&row.message.payload));
    let opened = encryption::open(keys, has_sealed, found, |keys, found| {
        payloads::open_timers(keys, &mut found.rows);
        Ok(())
    });
    opened.await.map(Loaded::Timers)
}
