//! The task that makes all edits of a broker, one after the other, and [follows](super::follower) the store between them.
//!
//! An edit is planned on the latest rows, and stored only if the tenant's head is still the same. Otherwise another broker was
//! faster, and it is planned again. A large one is written in steps, and other brokers hold their edits of that tenant back
//! meanwhile. It comes into force here as it does there: by being read.

use std::{
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use queen_auth::Users;
use queen_contracts::{Feature, queries::writes::StoreUserRows, users::Step};
use queen_ids::TenantId;
use queen_runtime as rt;

use super::{EditAsk, EditResult, UsersError, follower::Follower, queue::Waiting, worker::Worker};
use crate::shard::{
    Shard,
    error::{ApiError, Code},
};

/// How long an edit may wait for others before it is refused.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// A large edit of another broker counts as given up once it has made no step for so long.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);
const STEP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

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
    pub(super) fn new(shard: Rc<Shard>, users: Rc<Users>, needs_operator: bool) -> Result<Self, UsersError> {
        let worker = Rc::new(Worker::start().map_err(|error| UsersError::Thread(error.to_string()))?);
        let follower = Follower::new(Rc::clone(&shard), Rc::clone(&users), Rc::clone(&worker));
        Ok(Self { shard, users, worker, follower, needs_operator, logged: None })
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
        loop {
            if let Some(Waiting { ask, since, reply }) = self.shard.user_edits.pop(self.follower.due()).await {
                let ask = Arc::new(ask);
                let _unless_it_has_gone = reply.send(self.edit(&ask, since + WAIT_MAX).await);
                self.worker.run(move |_| drop(ask)).await;
            }
            self.follow_if_due().await;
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

    async fn edit(&mut self, ask: &Arc<EditAsk>, deadline: Instant) -> EditResult {
        loop {
            self.wait_for_turn(ask.tenant, deadline).await?;
            self.check_feature().await?;
            let planned = Arc::clone(ask);
            let (mut steps, outcomes) = self.worker.run(move |replica| replica.plan(&planned)).await;
            let Some(first) = steps.pop_front() else { return Ok(outcomes) };
            let mut stored = self.store(first).await;
            if stored == Ok(false) {
                self.worker.run(move |_| drop((steps, outcomes))).await;
                continue;
            }
            while stored == Ok(true)
                && let Some(step) = steps.pop_front()
            {
                self.follow_if_due().await;
                stored = self.store(step).await;
            }
            let why = match stored {
                Ok(true) => match self.follower.follow_tenant(ask.tenant).await {
                    Ok(_) => return Ok(outcomes),
                    Err(error) => error.for_clients(),
                },
                Ok(false) => "another broker has interrupted it".to_owned(),
                Err(error) => error.for_clients(),
            };
            self.worker.run(move |_| drop((steps, outcomes))).await;
            let message = format!("The edit may have been made, in whole or in part; check, and send it again: {why}");
            return Err(ApiError::new(Code::StoreUnavailable, message));
        }
    }

    /// Returns once the tenant's latest rows are in force, and no other broker is in the middle of an edit.
    async fn wait_for_turn(&mut self, tenant: TenantId, deadline: Instant) -> Result<(), ApiError> {
        let mut last_step = None;
        while Instant::now() < deadline {
            let head = self.follower.follow_tenant(tenant).await.map_err(|error| unchanged(&error.for_clients()))?;
            last_step.take_if(|(seen, _)| *seen != head);
            let (_, since) = last_step.get_or_insert((head, Instant::now()));
            if !head.is_open || since.elapsed() >= ABANDONED_AFTER {
                return Ok(());
            }
            rt::sleep(STEP_CHECK_INTERVAL).await;
            self.follow_if_due().await;
        }
        Err(unchanged("earlier edits are taking too long; try again"))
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
