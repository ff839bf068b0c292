//! Chooses the connection for each job that is no commit, and the query that serves it.

use std::rc::Rc;

use queen_model::{
    encryption::{KeyRing, is_sealed},
    kafka::groups::GroupJob,
    store::{Admin, Done, Load, Loaded, StoreFailure, Work},
};
use queen_runtime as rt;
use queen_storage::{
    encryption::{KeyJob, payloads},
    job::{Job, JobOutput},
};

use crate::{
    bodies,
    connection::{
        access::Purpose,
        session::{QueryError, Session},
        standby,
    },
    queries::{
        admin, control, create, declarations, encryption, housekeeping, kafka_transactions, load, read, survey, usage,
    },
    server::{LOADERS, Server},
};

impl Server {
    /// Runs any job but a batch. These jobs are idempotent, so they are retried when the connection is lost. The counts
    /// of what tenants have used are not: rather than added twice, they are lost.
    pub(crate) async fn run_job(self: &Rc<Self>, job: Job) -> Result<JobOutput, StoreFailure> {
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
