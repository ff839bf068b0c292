//! Lanes: connections that commit batches, one at a time each, and always find out whether a batch was committed.
//!
//! A lane has a row in the database with the number of its last batch with cursors. Each such batch updates that row.
//! If the connection dies during a commit, another connection closes the row: it waits for the lock of the old one,
//! which can write nothing from then on. The number in the row then tells whether the batch was committed. A batch of
//! segments alone needs no row, as it can be [sent again](append). A batch has no outcome until its fate is known.
//!
//! A batch that was in doubt counts as committed only when the [standby] has it too. Closing the row is a commit that
//! waits for that.
//!
//! A batch that must follow another one, which is still in commit, is sent behind it on the same connection without
//! waiting.

use std::{
    cell::Cell,
    collections::{HashMap, VecDeque},
    rc::Rc,
    time::{Duration, Instant},
};

use futures_channel::oneshot;
use queen_contracts::queries::{Output, Run};
use queen_model::{
    bundle::{Bundle, BundlePart, Bundled},
    id::Uuid,
    store::{Batch, Committed, Done, JobId, StoreFailure, Work},
};
use queen_runtime as rt;
use queen_runtime::Task;
use queen_storage::{facade::ReadClock, random, retention::REMOVAL_DELAY_US};
use tokio_postgres::{Row, types::Type};

use super::{append, bundles::Parts, commit, commit::Outcome, movable, write_check::CommitSize};
use crate::{
    bodies::write::Apart,
    connection::{
        access::Purpose,
        buffers,
        pool::PooledSession,
        session::{QueryError, Session, Sql},
        standby,
    },
    queries::values::Id,
    server::Server,
};

const LOG_TARGET: &str = "queen_store::postgres::lane";

/// How long a batch that was not committed waits for an unreachable server.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a batch is tried if its statement fails without any effect.
const TRIES_MAX: u32 = 20;

/// How many batches update one row before the lane begins a new one. Each leaves a dead version of the row. While
/// another client holds an old snapshot, these cannot be removed, and the next batch has to read past them all.
const BATCHES_PER_ROW_MAX: i64 = 256;

/// A number of failovers that is never current. Nothing is written of a batch that has it, so the log plans it again.
pub(crate) const OUTDATED: u64 = u64::MAX;

/// Replaces the lane's row by a new one. It commits asynchronously: the row reaches the disk before the first batch
/// that uses it.
const OPEN: Sql = Sql {
    text: "WITH before AS (DELETE FROM queen.lane WHERE id = $2)
           INSERT INTO queen.lane (id, now_us) SELECT $1, (extract(epoch FROM now()) * 1000000)::int8
           FROM set_config('synchronous_commit', 'off', true)",
    types: &[Type::UUID, Type::UUID],
};
const CLOSE: Sql = Sql {
    text: "UPDATE queen.lane SET closed = true WHERE id = $1
           RETURNING batch, now_us, left_appends, left_cursors, rejected, misfits, versions",
    types: &[Type::UUID],
};
const FORGET: Sql = Sql { text: "DELETE FROM queen.lane WHERE id = $1 AND closed", types: &[Type::UUID] };

/// All lanes, and the batches that are in commit or wait for a lane.
#[derive(Default)]
pub(crate) struct Lanes {
    waiting: VecDeque<PendingBatch>,
    active: HashMap<JobId, ActiveBatch>,
    idle: Vec<Lane>,
    /// The number of lanes, idle ones included.
    open: usize,
}

/// What a lane commits.
pub(crate) enum LaneWork {
    Batch(Rc<Batch>),
    Bundles(Rc<Vec<Bundle>>),
}

/// A batch or bundles to be committed.
struct PendingBatch {
    job: JobId,
    work: LaneWork,
    apart: Rc<Apart>,
    /// The number of failovers when it was planned.
    failovers: u64,
    /// Set if it was sent already, behind another batch.
    pipelined: Option<PipelinedAppend>,
}

/// A batch of segments that was sent behind another batch on its connection.
struct PipelinedAppend {
    session: Rc<Session>,
    outcome: Task<Result<Committed, QueryError>>,
}

/// What others need to know of a batch without an outcome.
#[derive(Default)]
struct ActiveBatch {
    /// The connection that it was sent on, if it was.
    session: Option<Rc<Session>>,
    /// The batch that the lane commits after it.
    follower: Option<PendingBatch>,
    /// See [`Lanes::watch`].
    watcher: Option<oneshot::Sender<usize>>,
}

/// A lane. Its connection may be lost.
#[derive(Default)]
struct Lane {
    session: Option<PooledSession>,
    /// The id of its row and the number of the last batch there, once it has committed a batch with cursors.
    row: Option<(Uuid, i64)>,
    /// The size of the largest batch on its connection. The client library keeps two buffers of that size.
    largest_bytes: usize,
}

/// What became of a commit that uses the lane's row.
enum Fate {
    Committed(Outcome),
    /// It was planned before a failover, or its deadline has passed. So nothing was written, and the log has to plan it again.
    Outdated {
        now_us: i64,
    },
}

/// Whether a batch is unsafe to send twice, and so needs the lane's row.
fn needs_row(batch: &Batch) -> bool {
    !batch.cursors.is_empty() || !batch.movable.is_empty()
}

/// Commits a batch on an idle lane, or queues it. A batch that must follow another one goes to the lane of that one.
pub(crate) fn start(server: &Rc<Server>, job: JobId, work: LaneWork, apart: Apart, failovers: u64) {
    let pending = PendingBatch { job, work, apart: Rc::new(apart), failovers, pipelined: None };
    let mut lanes = server.lanes.borrow_mut();
    lanes.active.insert(job, ActiveBatch::default());
    let Some(pending) = lanes.queue_behind(pending, server.access.primary.failovers()) else { return };
    let lane = match lanes.idle.pop() {
        None if lanes.open < server.access.config.pool_size => {
            lanes.open += 1;
            Lane::default()
        }
        Some(lane) => lane,
        None => return lanes.waiting.push_back(pending),
    };
    let server = Rc::clone(server);
    rt::spawn_local(async move { drive(&server, lane, pending).await }).detach();
}

/// Commits a batch and then those that wait. The lane is idle afterwards.
async fn drive(server: &Rc<Server>, mut lane: Lane, first: PendingBatch) {
    let mut next = Some(first);
    while let Some(mut pending) = next {
        let done = lane.commit(server, &mut pending).await;
        server.upkeep.note_written(pending.apart.bytes());
        let active = server.lanes.borrow_mut().active.remove(&pending.job).unwrap_or_default();
        if let (Some(watcher), Ok(Done::Committed(committed))) = (active.watcher, &done) {
            let _may_be_gone = watcher.send(committed.stamps.iter().flatten().count());
        }
        server.outcomes.deliver([(pending.job, done.map(Output::of::<Work>))]);
        next = active.follower.or_else(|| server.lanes.borrow_mut().waiting.pop_front());
    }
    server.lanes.borrow_mut().set_idle(lane);
}

impl Lanes {
    /// Tells how many appends were written of a batch that has just been started. It is cancelled if the commit fails.
    pub(crate) fn watch(&mut self, job: JobId) -> oneshot::Receiver<usize> {
        let (watcher, written) = oneshot::channel();
        self.active.entry(job).and_modify(|active| active.watcher = Some(watcher));
        written
    }

    /// Keeps a lane for later batches. Its connection is closed if the buffers of idle lanes would take too much memory.
    fn set_idle(&mut self, mut lane: Lane) {
        let kept_bytes: usize = self.idle.iter().map(|idle| idle.largest_bytes).sum();
        if buffers::is_too_large(lane.largest_bytes, kept_bytes) {
            (lane.session, lane.largest_bytes) = (None, 0);
        }
        self.idle.push(lane);
    }

    /// Queues a batch behind the one that it must follow. If it has segments alone, it is sent at once on the same
    /// connection. Returns the batch if it need not follow any other.
    fn queue_behind(&mut self, mut pending: PendingBatch, failovers: u64) -> Option<PendingBatch> {
        let LaneWork::Batch(batch) = &pending.work else { return Some(pending) };
        let Some(before) = batch.behind.and_then(|behind| self.active.get_mut(&behind)) else {
            return Some(pending);
        };
        debug_assert!(before.follower.is_none(), "only one batch may follow another");
        // The batch before may not be sent yet while its statement is being prepared.
        if let Some(session) = &before.session
            && !session.is_preparing()
            && !needs_row(batch)
            && pending.failovers == failovers
        {
            let (here, batch, apart) = (Rc::clone(session), Rc::clone(batch), Rc::clone(&pending.apart));
            let outcome = rt::spawn_local(async move { append::append(&here, &batch, &apart, false).await });
            pending.pipelined = Some(PipelinedAppend { session: Rc::clone(session), outcome });
        }
        before.follower = Some(pending);
        None
    }

    /// Notes on which connection a batch is sent.
    fn note_session(&mut self, job: JobId, session: &Rc<Session>) {
        let active = self.active.get_mut(&job).expect("the batch has no outcome yet");
        active.session = Some(Rc::clone(session));
    }
}

impl Lane {
    /// Commits a batch or bundles. Returns only once it is known whether they were committed.
    async fn commit(&mut self, server: &Rc<Server>, pending: &mut PendingBatch) -> Result<Done, StoreFailure> {
        let (job, failovers, apart) = (pending.job, pending.failovers, &*pending.apart);
        match &pending.work {
            LaneWork::Batch(batch) if !needs_row(batch) => {
                let (batch, pipelined) = (Rc::clone(batch), pending.pipelined.take());
                self.largest_bytes = self.largest_bytes.max(CommitSize::of(batch.appends.iter(), apart).bytes());
                self.append(server, job, failovers, &batch, apart, pipelined).await.map(Done::Committed)
            }
            LaneWork::Batch(batch) => {
                let (statement, columns) = commit::statement(batch, apart);
                let size = CommitSize::of(batch.appends.iter(), apart);
                let passed = Cell::new(None);
                let send = async |session: &Session, id: Id, number: i64| {
                    let number = [Some(number), batch.until_us];
                    let (rows, found) =
                        commit::send(session, statement, &columns.after(&[&id, &number.as_slice()]), batch, apart)
                            .await?;
                    passed.set(rows.first().and(found));
                    rows.first().map(Outcome::of).transpose()
                };
                Ok(Done::Committed(
                    match self.commit_with_row(server, job, (failovers, batch.until_us), size, send).await? {
                        Fate::Committed(outcome) => {
                            self.locate(server, batch, outcome.committed(batch), passed.take()).await?
                        }
                        Fate::Outdated { now_us } => append::skipped(batch, now_us),
                    },
                ))
            }
            LaneWork::Bundles(bundles) => {
                let parts = Parts::of(bundles, apart);
                let send = async |session: &Session, id: Id, number: i64| parts.commit(session, id, number).await;
                Ok(Done::Bundled(
                    match self.commit_with_row(server, job, (failovers, None), parts.size(), send).await? {
                        Fate::Committed(outcome) => parts.bundled(&outcome),
                        // No transaction is blamed for a segment.
                        Fate::Outdated { now_us } => {
                            Bundled { now_us, outcomes: vec![Err(BundlePart::Append(0)); bundles.len()] }
                        }
                    },
                ))
            }
        }
    }

    /// Finds the offsets of a batch's movable appends. `passed` is `None` if the commit's response was lost.
    async fn locate(
        &mut self,
        server: &Rc<Server>,
        batch: &Batch,
        committed: Committed,
        mut passed: Option<Vec<Row>>,
    ) -> Result<Committed, StoreFailure> {
        while passed.is_none() && !batch.movable.is_empty() {
            if let Ok(session) = self.connect(server).await {
                passed = session.query(&movable::PASSED, &movable::marks(batch).after(&[])).await.ok();
            }
            if passed.is_none() {
                tracing::warn!(target: LOG_TARGET, "batch in doubt was committed, asking again for its offsets");
                server.until_reachable().await;
            }
        }
        let located = movable::locate(committed, batch, &passed.unwrap_or_default());
        located.map_err(|error| StoreFailure::InDoubt(error.to_string().into()))
    }

    /// Commits a batch of segments alone.
    async fn append(
        &mut self,
        server: &Rc<Server>,
        job: JobId,
        failovers: u64,
        batch: &Batch,
        apart: &Apart,
        mut pipelined: Option<PipelinedAppend>,
    ) -> Result<Committed, StoreFailure> {
        let deadline = Instant::now() + UNREACHABLE_TIMEOUT;
        // Whether it may be committed already. Then this must not give up before it has found out.
        let mut in_doubt = false;
        let mut tries = 0;
        loop {
            let appended = if let Some(PipelinedAppend { session, outcome }) = pipelined.take() {
                server.lanes.borrow_mut().note_session(job, &session);
                outcome.await
            } else {
                let session = match self.connect(server).await {
                    Ok(session) => session,
                    Err(_) if in_doubt => {
                        server.until_reachable().await;
                        continue;
                    }
                    Err(reason) => {
                        server.until_reachable_before(deadline, reason).await?;
                        continue;
                    }
                };
                server.lanes.borrow_mut().note_session(job, &session);
                let appended = if server.access.primary.failovers() != failovers {
                    // The log plans again what is not there. It may have to begin a leader epoch first.
                    append::find_committed(&session, batch).await
                } else if tries < TRIES_MAX {
                    append::append(&session, batch, apart, in_doubt).await
                } else {
                    // No statement runs for this long, see `retention`. What is not there afterwards never will be.
                    rt::sleep(Duration::from_micros(REMOVAL_DELAY_US.unsigned_abs())).await;
                    append::find_committed(&session, batch).await
                };
                match appended {
                    Ok(committed) if in_doubt => standby::catch_up(&session).await.map(|()| committed),
                    appended => appended,
                }
            };
            let error = match appended {
                Ok(committed) => return Ok(committed),
                Err(error) => error,
            };
            tries += 1;
            match error {
                QueryError::Rejected(reason) if !in_doubt => return Err(StoreFailure::Refused(reason)),
                QueryError::Rejected(_) => {}
                QueryError::ConnectionLost(reason) => {
                    tracing::debug!(target: LOG_TARGET, "connection lost during a commit: {reason}");
                    self.session = None;
                    in_doubt = true;
                }
                QueryError::Unavailable(reason) | QueryError::Bucket(reason) => {
                    server.commit_failed(CommitSize::of(batch.appends.iter(), apart));
                    if !in_doubt {
                        return Err(StoreFailure::Unavailable(reason));
                    }
                    tracing::warn!(
                        target: LOG_TARGET,
                        "batch in doubt, checking again whether it was committed: {reason}"
                    );
                    server.until_reachable().await;
                }
                QueryError::Conflict(_) if tries >= TRIES_MAX && !in_doubt => return Err(server.final_failure(&error)),
                QueryError::Conflict(_) => {}
            }
        }
    }

    /// Commits something that notes its outcome in the lane's row. `send` gets the row's id and the number
    /// of this commit there, and returns `None` if the row is not as expected.
    async fn commit_with_row(
        &mut self,
        server: &Rc<Server>,
        job: JobId,
        (failovers, until_us): (u64, Option<i64>),
        size: CommitSize,
        send: impl AsyncFn(&Session, Id, i64) -> Result<Option<Outcome>, QueryError>,
    ) -> Result<Fate, StoreFailure> {
        self.largest_bytes = self.largest_bytes.max(size.bytes());
        let deadline = Instant::now() + UNREACHABLE_TIMEOUT;
        let mut tries = 0;
        loop {
            let (session, id, last) = match self.session_and_row(server).await {
                Ok(ready) => ready,
                Err(reason) => {
                    server.until_reachable_before(deadline, reason).await?;
                    continue;
                }
            };
            if server.access.primary.failovers() != failovers {
                // It may move a cursor past messages that only the former primary had. Unlike a segment, a cursor does
                // not name what it follows.
                let now_us = session.run(&ReadClock).await.map_err(|error| server.final_failure(&error))?;
                return Ok(Fate::Outdated { now_us });
            }
            let number = last + 1;
            server.lanes.borrow_mut().note_session(job, &session);
            let error = match send(&session, Id(id), number).await {
                Ok(Some(outcome)) => {
                    self.row = Some((id, number));
                    return Ok(Fate::Committed(outcome));
                }
                Ok(None) => {
                    if let Some(until_us) = until_us
                        && let Ok(now_us) = session.run(&ReadClock).await
                        && now_us > until_us
                    {
                        return Ok(Fate::Outdated { now_us });
                    }
                    // No broker closes the row of a live lane, but housekeeping removes it after a day without batches.
                    self.row = None;
                    QueryError::Conflict("the lane's row in queen.lane is missing".into())
                }
                Err(QueryError::ConnectionLost(reason)) => {
                    tracing::debug!(target: LOG_TARGET, "connection lost during a commit: {reason}");
                    self.session = None;
                    self.row = None;
                    match resolve(server, id).await {
                        Some(outcome) if outcome.batch == number => return Ok(Fate::Committed(outcome)),
                        Some(_) => QueryError::ConnectionLost(reason),
                        // The new primary lacks the row, and so all that was written with it.
                        None if server.access.primary.failovers() != failovers => QueryError::ConnectionLost(reason),
                        None => {
                            return Err(StoreFailure::Unavailable(
                                "it is unknown whether the batch was committed".into(),
                            ));
                        }
                    }
                }
                Err(error) => error,
            };
            tries += 1;
            match error {
                QueryError::Rejected(reason) => return Err(StoreFailure::Refused(reason)),
                QueryError::Unavailable(reason) | QueryError::Bucket(reason) => {
                    server.commit_failed(size);
                    return Err(StoreFailure::Unavailable(reason));
                }
                QueryError::Conflict(_) | QueryError::ConnectionLost(_) if tries == TRIES_MAX => {
                    return Err(server.final_failure(&error));
                }
                QueryError::Conflict(_) | QueryError::ConnectionLost(_) => {}
            }
        }
    }

    /// The lane's connection, opened if necessary.
    async fn connect(&mut self, server: &Rc<Server>) -> Result<Rc<Session>, Box<str>> {
        server.check_schema()?;
        if let Some(session) = self.session.as_ref().and_then(PooledSession::session) {
            return Ok(session);
        }
        // The lane keeps its row: the outcome of every batch there is known.
        let (session, pooled) = server.connect(Purpose::Commit).await?;
        self.session = Some(pooled);
        Ok(session)
    }

    /// The lane's connection, the id of its row, and the number of the last batch there. Creates the row if necessary.
    async fn session_and_row(&mut self, server: &Rc<Server>) -> Result<(Rc<Session>, Uuid, i64), Box<str>> {
        let session = self.connect(server).await?;
        let (id, last) = match self.row {
            Some((id, last)) if last < BATCHES_PER_ROW_MAX => (id, last),
            before => {
                let id = Uuid(random::bytes());
                session.query(&OPEN, &[&Id(id), &before.map(|(id, _)| Id(id))]).await.map_err(|error| {
                    server.start_recovery();
                    error.to_string()
                })?;
                (id, 0)
            }
        };
        self.row = Some((id, last));
        Ok((session, id, last))
    }
}

/// Closes a lane's row and returns its last outcome, however long the server is unreachable. `None` if the row is gone.
async fn resolve(server: &Rc<Server>, id: Uuid) -> Option<Outcome> {
    loop {
        let close = async {
            let (session, _pooled) = server.connect(Purpose::Commit).await?;
            let rows = session.query(&CLOSE, &[&Id(id)]).await.map_err(|error| error.to_string())?;
            Ok::<_, Box<str>>((session, rows))
        };
        match close.await {
            Ok((session, rows)) => {
                let outcome = rows.first().and_then(|row| Outcome::of(row).ok());
                // If this fails, housekeeping removes the row after a day.
                if let Err(error) = session.query(&FORGET, &[&Id(id)]).await {
                    tracing::debug!(target: LOG_TARGET, "closed row in queen.lane not removed yet: {error}");
                }
                return outcome;
            }
            Err(reason) => {
                tracing::warn!(target: LOG_TARGET, "batch in doubt, checking again whether it was committed: {reason}");
                server.start_recovery();
                server.until_reachable().await;
            }
        }
    }
}
