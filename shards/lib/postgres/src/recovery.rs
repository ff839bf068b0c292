//! What happens while the server is away.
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

use std::{
    rc::{Rc, Weak},
    sync::atomic::Ordering,
    task::{Poll, Waker},
    time::{Duration, Instant},
};

use queen_model::{health::Health, store::StoreFailure};
use queen_runtime::{self as rt, timeout};

use crate::{
    commits::write_check::{self, CommitSize},
    config::Apply,
    connection::{
        access::Purpose,
        encoding::{self, REMEDY as ENCODING_REMEDY},
        session::{QueryError, Session},
    },
    migrations::{
        schema::{self, SchemaError},
        sequences,
    },
    queries::{declarations, features, users::HAS_USERS},
    server::Server,
};

/// The first pause before a retry; it doubles with each one.
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(50);

/// The longest pause before a retry.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// The same while no host is the primary, which one may be at any moment.
const SEARCH_BACKOFF_MAX: Duration = Duration::from_millis(400);

impl Server {
    pub(crate) fn mark_unreachable(&self, reason: Box<str>) {
        self.is_reachable.set(false);
        self.outcomes.set_health(Health::Disconnected(reason));
    }

    /// Starts the task that retries the server until it works, unless it is running.
    pub(crate) fn start_recovery(self: &Rc<Self>) {
        if !self.recovering.replace(true) {
            rt::spawn_local(recover(Rc::downgrade(self))).detach();
        }
    }

    /// Notes the size of a commit that the server did not write, and starts the recovery.
    pub(crate) fn commit_failed(self: &Rc<Self>, size: CommitSize) {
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
        self.check_users(&session).await?;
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

    /// Fails if the database has users whom this broker would ignore.
    async fn check_users(&self, session: &Session) -> Result<(), Box<str>> {
        let Some(found) = &self.access.config.found_users else { return Ok(()) };
        let has_users = session.finds(&HAS_USERS, &[]).await.map_err(|error| error.to_string())?;
        found.store(has_users, Ordering::Relaxed);
        if has_users { Err("it has users or rules, and this broker lacks QUEEN_USERS=true".into()) } else { Ok(()) }
    }

    /// Waits until the server answers again.
    pub(crate) async fn until_reachable(&self) {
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

    /// The same, but fails with `reason` at `deadline`.
    pub(crate) async fn until_reachable_before(&self, deadline: Instant, reason: Box<str>) -> Result<(), StoreFailure> {
        let left = deadline.saturating_duration_since(Instant::now());
        let reached = if left.is_zero() { None } else { timeout(left, self.until_reachable()).await };
        reached.ok_or(StoreFailure::Unavailable(reason))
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
