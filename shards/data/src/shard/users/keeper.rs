//! The task that makes all edits of a broker, and [follows](super::follower) the store between them. The edits of a tenant are
//! made one after the other, and tenants take turns, a step at a time.
//!
//! An edit is planned on the latest rows, and stored only if the tenant's head is still the same. Otherwise another broker was
//! faster, and it is planned again. A large one is written in steps, and other brokers hold their edits of that tenant back
//! meanwhile. It comes into force here as it does there: by being read.

use std::{
    collections::VecDeque,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use futures_channel::oneshot;
use queen_auth::Users;
use queen_contracts::{
    Feature,
    queries::writes::StoreUserRows,
    users::{Head, Step},
};
use queen_runtime as rt;

use super::{
    EditAsk, EditResult, KeeperConfig, UsersError, follower::Follower, queue::Waiting, replica::PlannedEdit,
    worker::Worker,
};
use crate::shard::{
    Shard,
    error::{ApiError, Code},
};

/// How long an edit may wait for others before it is refused.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// A large edit of another broker counts as given up once it has made no step for so long.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);
const STEP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The most tenants that take turns. Each has a plan in memory.
const UNDER_WAY_MAX: usize = 32;

/// An edit that is under way.
struct Job {
    ask: Arc<EditAsk>,
    reply: oneshot::Sender<EditResult>,
    /// When it is refused, unless it has begun to write.
    deadline: Instant,
    /// It has no turn before this.
    due: Instant,
    /// The tenant's head at its last turn, and since when that is known.
    seen: Option<(Head, Instant)>,
    /// What is left, once its first step is stored.
    rest: Option<PlannedEdit>,
}

impl Job {
    fn finish(self, result: EditResult) {
        let _unless_it_has_gone = self.reply.send(result);
    }
}

/// The keeper of the table.
pub(super) struct Keeper {
    shard: Rc<Shard>,
    users: Rc<Users>,
    worker: Rc<Worker>,
    follower: Follower,
    /// Whether a stored operator is the only kind that there can be, until that has been checked.
    needs_operator: bool,
    /// The error that the log has last named, while it lasts.
    logged: Option<UsersError>,
}

impl Keeper {
    pub(super) fn new(shard: Rc<Shard>, users: Rc<Users>, config: KeeperConfig) -> Result<Self, UsersError> {
        let worker = Rc::new(Worker::start().map_err(|error| UsersError::Thread(error.to_string()))?);
        let follower = Follower::new(Rc::clone(&shard), Rc::clone(&users), Rc::clone(&worker), config.marker);
        Ok(Self { shard, users, worker, follower, needs_operator: config.needs_stored_operator, logged: None })
    }

    /// Puts what has changed in force, and checks the first table for an operator.
    pub(super) async fn follow(&mut self) -> Result<(), UsersError> {
        self.follower.follow().await?;
        if std::mem::take(&mut self.needs_operator) && !self.worker.run(|replica| replica.table().has_operator()).await
        {
            return Err(UsersError::NoOperator);
        }
        Ok(())
    }

    /// Runs for as long as the shard does.
    pub(super) async fn run(mut self) {
        rt::name_task("users");
        if !self.users.are_known() {
            tracing::warn!(
                "users and rules are not read yet: until they are, only operators with a key or token are served"
            );
        }
        let mut jobs = VecDeque::new();
        loop {
            self.admit(&mut jobs);
            let now = Instant::now();
            if let Some(mut job) = jobs.iter().position(|job| job.due <= now).and_then(|at| jobs.remove(at)) {
                match self.take_turn(&mut job).await {
                    None => jobs.push_back(job),
                    // Freeing it may take long, and so may freeing a result that nobody waits for.
                    Some(result) => self.worker.run(move |_| job.finish(result)).await,
                }
            } else {
                self.shard
                    .user_edits
                    .wait(jobs.iter().map(|job| job.due).fold(self.follower.due(), Instant::min))
                    .await;
            }
            self.follow_if_due().await;
        }
    }

    /// Begins the next edit of each tenant that has none under way.
    fn admit(&self, jobs: &mut VecDeque<Job>) {
        let mut busy = Vec::from_iter(jobs.iter().map(|job| job.ask.tenant));
        while busy.len() < UNDER_WAY_MAX
            && let Some(Waiting { ask, since, reply }) = self.shard.user_edits.pop_except(&busy)
        {
            busy.push(ask.tenant);
            jobs.push_back(Job {
                ask: Arc::new(ask),
                reply,
                deadline: since + WAIT_MAX,
                due: since,
                seen: None,
                rest: None,
            });
        }
    }

    async fn follow_if_due(&mut self) {
        if Instant::now() < self.follower.due() {
            return;
        }
        match self.follow().await {
            // The store role reports outages.
            Err(UsersError::Unavailable(why)) => tracing::debug!("users and rules cannot be read: {why}"),
            Err(error) if self.logged.as_ref() == Some(&error) => {}
            Err(error) => tracing::error!("{}", self.logged.insert(error)),
            Ok(()) => self.logged = None,
        }
        let is_damaged = matches!(self.logged, Some(UsersError::Damaged { .. }));
        self.shard.node.has_damaged_users.store(is_damaged, Ordering::Relaxed);
    }

    /// Stores one step at most. Returns the result if the edit has ended.
    async fn take_turn(&mut self, job: &mut Job) -> Option<EditResult> {
        let (ask, rest) = (Arc::clone(&job.ask), job.rest.take());
        let is_first = rest.is_none();
        if is_first {
            match self.may_begin(job).await {
                Ok(true) => {}
                Ok(false) => return None,
                Err(error) => return Some(Err(error)),
            }
        }
        let next = self.worker.run(move |replica| {
            let mut rest = rest.unwrap_or_else(|| replica.plan(&ask));
            (replica.next_step(&mut rest), rest)
        });
        let (step, rest) = next.await;
        let Some(step) = step else { return Some(Ok(rest.outcomes)) };
        let (after, rest) = (step.after, job.rest.insert(rest));
        let why = match self.store(step).await {
            Ok(true) if after.is_open => return None,
            Ok(true) => match self.follower.follow_tenant(job.ask.tenant).await {
                Ok(head) if head.version < after.version => "the store has lost its latest commits".to_owned(),
                Ok(_) => return Some(Ok(std::mem::take(&mut rest.outcomes))),
                Err(error) => error.for_clients(),
            },
            Ok(false) if is_first => {
                let outdated = job.rest.take();
                self.worker.run(move |_| drop(outdated)).await;
                return None;
            }
            Ok(false) => "another broker has interrupted it".to_owned(),
            Err(error) => error.for_clients(),
        };
        let message = format!("The edit may have been made, in whole or in part; check, and send it again: {why}");
        Some(Err(ApiError::new(Code::StoreUnavailable, message)))
    }

    /// Puts the tenant's latest rows in force. While another broker is in the middle of an edit, the job is put off.
    async fn may_begin(&mut self, job: &mut Job) -> Result<bool, ApiError> {
        if Instant::now() >= job.deadline {
            return Err(unchanged("earlier edits are taking too long; try again"));
        }
        let head =
            self.follower.follow_tenant(job.ask.tenant).await.map_err(|error| unchanged(&error.for_clients()))?;
        job.seen.take_if(|(seen, _)| *seen != head);
        let (_, since) = job.seen.get_or_insert((head, Instant::now()));
        if head.is_open && since.elapsed() < ABANDONED_AFTER {
            job.due = Instant::now() + STEP_CHECK_INTERVAL;
            return Ok(false);
        }
        self.check_feature().await.map(|()| true)
    }

    async fn check_feature(&self) -> Result<(), ApiError> {
        match self.shard.confirm_feature(Feature::Access).await {
            Some(true) => Ok(()),
            Some(false) => {
                let (name, remedy) = (Feature::Access.name(), Feature::Access.remedy());
                let message = format!("Users, rules and client quotas need the store feature {name}: {remedy}");
                Err(ApiError::new(Code::UsersOff, message))
            }
            None => Err(unchanged("the store is unavailable; try again")),
        }
    }

    /// `false` if the tenant's head has moved.
    async fn store(&self, step: Step) -> Result<bool, UsersError> {
        Ok(self.shard.store.query(StoreUserRows { step: Box::new(step) }).await?)
    }
}

fn unchanged(why: &str) -> ApiError {
    ApiError::new(Code::StoreUnavailable, format!("Nothing was changed: {why}"))
}
