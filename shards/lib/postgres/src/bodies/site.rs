//! PostgreSQL for the [rewriter](queen_storage::bodies::rewriter). The connections live on the store role's executor, so the thread
//! hands each call to a task there, and waits. That task only moves bytes, and needs no connection of its own.

use std::{
    ops::Range,
    rc::{Rc, Weak},
    sync::{Arc, mpsc::sync_channel},
};

use futures_channel::mpsc::{UnboundedSender, unbounded};
use futures_util::{StreamExt, future::LocalBoxFuture};
use queen_contracts::Features;
use queen_model::{
    compaction::Outline,
    id::{PartitionId, QueueId},
    kafka::transactions::AbortedRange,
    row::QueueRow,
    store::{Loaded, StoreFailure},
};
use queen_runtime as rt;
use queen_storage::{
    bodies::{
        replace::{Replacement, StoredSegment},
        rewriter::Rewriter,
        site::{Claim, PartitionState, Site},
    },
    encryption::{KeyJob, KeyOutcome},
    job::Job,
};

use super::{claims, replace};
use crate::{
    connection::session::Session,
    queries::{aborted, encryption, features},
    server::Server,
};

const LOG_TARGET: &str = "queen_store::postgres::bodies::site";

type Call = Box<dyn FnOnce(Rc<Server>) -> LocalBoxFuture<'static, ()> + Send>;

/// The rewriter of a server, if its thread could be started. Dropping it does not wait, since the thread may be waiting
/// for this executor.
pub(crate) struct RemoteRewriter(Option<Rewriter>);

impl RemoteRewriter {
    pub(crate) fn start(server: &Rc<Server>) -> Self {
        // It never has more than one call, because the thread waits for each.
        let (calls, mut incoming) = unbounded::<Call>();
        let weak = Rc::downgrade(server);
        rt::spawn_local(async move {
            while let Some((call, server)) = incoming.next().await.zip(Weak::upgrade(&weak)) {
                call(server).await;
            }
        })
        .detach();
        let started = Rewriter::start(PostgresSite(calls), server.keys.clone(), true, Arc::clone(&server.outcomes));
        let report = |error: &_| {
            tracing::error!(
                target: LOG_TARGET,
                "no thread for compaction and the change of encryption keys: {error}"
            )
        };
        Self(started.inspect_err(report).ok())
    }

    /// See [`Rewriter::note`].
    pub(crate) fn note(&self, job: &Job) {
        if let Some(rewriter) = &self.0 {
            rewriter.note(job);
        }
    }
}

impl Drop for RemoteRewriter {
    fn drop(&mut self) {
        if let Some(rewriter) = &mut self.0 {
            rewriter.detach();
        }
    }
}

struct PostgresSite(UnboundedSender<Call>);

impl PostgresSite {
    fn call<T: Send + 'static, F: Future<Output = Result<T, StoreFailure>> + 'static>(
        &self,
        run: impl FnOnce(Rc<Server>) -> F + Send + 'static,
    ) -> Result<T, StoreFailure> {
        let (answer, answered) = sync_channel(1);
        let call: Call = Box::new(move |server| {
            Box::pin(async move {
                let _received = answer.send(run(server).await);
            })
        });
        // A call that finds the task gone is dropped, and its sender with it.
        drop(self.0.unbounded_send(call));
        answered.recv().unwrap_or_else(|_| Err(StoreFailure::Unavailable("the broker is stopping".into())))
    }
}

/// Runs a query on one of the server's connections. Every one of them may be repeated.
macro_rules! query {
    ($site:expr, $connection:ident $([$index:literal])?, |$session:ident| $query:expr) => {
        $site.call(move |server| async move {
            server.with_retries(&server.$connection$([$index])?, true, async |$session| $query.await).await
        })
    };
}

impl Site for PostgresSite {
    fn features(&mut self) -> Result<Features, StoreFailure> {
        query!(self, loaders[0], |session| features::load_known(session)).map(|stored| stored.on)
    }

    fn queues(&mut self, pattern: &'static str, after: QueueId) -> Result<Vec<QueueRow>, StoreFailure> {
        query!(self, loaders[0], |session| claims::queues(session, pattern, after))
    }

    fn partitions(&mut self, queue: QueueId, after: u64) -> Result<Vec<PartitionState>, StoreFailure> {
        query!(self, reader, |session| claims::partitions(session, queue, after))
    }

    fn outlines(&mut self, partition: PartitionId, from: u64) -> Result<Vec<Outline>, StoreFailure> {
        query!(self, reader, |session| claims::outlines(session, partition, from))
    }

    fn segments(&mut self, partition: PartitionId, offsets: Range<u64>) -> Result<Vec<StoredSegment>, StoreFailure> {
        self.call(move |server| async move {
            let read =
                async |session: &Rc<Session>| replace::segments(session, &server.tier, partition, &offsets).await;
            server.with_retries(&server.reader, true, read).await
        })
    }

    fn aborted(&mut self, partition: PartitionId, from: u64) -> Result<Vec<AbortedRange>, StoreFailure> {
        match query!(self, reader, |session| aborted::load(session, partition, from))? {
            Loaded::Aborted { ranges, .. } => Ok(ranges),
            _ => unreachable!("asked for aborted ranges"),
        }
    }

    fn group_starts(&mut self, partition: PartitionId) -> Result<Vec<i64>, StoreFailure> {
        query!(self, reader, |session| claims::group_starts(session, partition))
    }

    fn forget_aborted(&mut self, partition: PartitionId, below: u64) -> Result<(), StoreFailure> {
        query!(self, changer, |session| claims::forget_aborted(session, partition, below))
    }

    fn claim(&mut self, partition: PartitionId, token: i64) -> Result<Option<(Claim, PartitionState)>, StoreFailure> {
        query!(self, changer, |session| claims::claim(session, partition, token))
    }

    fn renew(&mut self, partition: PartitionId, &Claim { token, .. }: &Claim) -> Result<bool, StoreFailure> {
        query!(self, changer, |session| claims::renew(session, partition, token))
    }

    fn release(&mut self, partition: PartitionId, claim: &Claim, progress: Option<String>) -> Result<(), StoreFailure> {
        let token = claim.token;
        query!(self, changer, |session| claims::release(session, partition, token, progress.as_deref()))
    }

    fn replace_claimed(
        &mut self,
        partition: PartitionId,
        claim: Option<&Claim>,
        rows: Vec<Replacement>,
    ) -> Result<bool, StoreFailure> {
        if rows.is_empty() {
            return Ok(true);
        }
        let references: Vec<_> = rows.iter().map(|row| replace::reference_to(&row.data)).collect();
        let claim = claim.cloned();
        self.call(move |server| async move {
            let outcome = server
                .with_retries(&server.changer, true, async |session| {
                    replace::replace(session, partition, claim.as_ref(), &rows, &references).await
                })
                .await;
            server.upkeep.note_freed();
            outcome
        })
    }

    fn encryption(&mut self, job: KeyJob) -> Result<KeyOutcome, StoreFailure> {
        query!(self, changer, |session| encryption::run(session, &job))
    }
}
