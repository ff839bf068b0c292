//! Sharing of connections at the connection limit of the server or of the database role. Jobs then share the
//! connections that are open, and one job per second tries to open another.

use std::{
    cell::{Cell, RefCell},
    rc::{Rc, Weak},
    time::{Duration, Instant},
};

use super::session::Session;

const LOG_TARGET: &str = "queen_store::postgres::pool";

/// The time between two attempts to open one more connection.
const GROW_INTERVAL: Duration = Duration::from_secs(1);

/// A connection in use: the caller's own, or a shared one until `shared_until`.
pub(crate) struct PooledSession {
    session: Rc<Session>,
    shared_until: Option<Instant>,
}

impl PooledSession {
    /// A new connection. It is not shared until it is [added](Pool::add) to the pool.
    pub(crate) fn new(session: Rc<Session>) -> Self {
        Self { session, shared_until: None }
    }

    /// The connection, while it can be used.
    pub(crate) fn session(&self) -> Option<Rc<Session>> {
        let is_over = self.shared_until.is_some_and(|until| until <= Instant::now()) || self.session.is_closed();
        (!is_over).then(|| Rc::clone(&self.session))
    }

    /// Whether it was opened for another job, which may be using it too.
    pub(crate) fn is_shared(&self) -> bool {
        self.shared_until.is_some()
    }
}

/// All open connections.
#[derive(Default)]
pub(crate) struct Pool {
    open: RefCell<Vec<Weak<Session>>>,
    /// When to try to open another connection, after the server has refused one.
    grow_at: Cell<Option<Instant>>,
    /// Whether the log says already that connections are shared.
    is_logged: Cell<bool>,
}

impl Pool {
    /// Adds a new connection, which others may share from now on.
    pub(crate) fn add(&self, pooled: &PooledSession) {
        if !pooled.is_shared() {
            let mut open = self.open.borrow_mut();
            open.retain(|session| session.strong_count() > 0);
            open.push(Rc::downgrade(&pooled.session));
            self.grow_at.set(None);
            self.is_logged.set(false);
        }
    }

    /// An open connection to share, if the limit was reached lately. Once per [`GROW_INTERVAL`] it returns `None` to
    /// one caller, who then tries to open another connection.
    pub(crate) fn share(&self) -> Option<PooledSession> {
        let (grow_at, now) = (self.grow_at.get()?, Instant::now());
        if grow_at <= now {
            self.grow_at.set(Some(now + GROW_INTERVAL));
            return None;
        }
        let open = self.open.borrow();
        // The one with the fewest users.
        let live = open.iter().filter_map(Weak::upgrade).filter(|session| !session.is_closed());
        let session = live.min_by_key(Rc::strong_count)?;
        Some(PooledSession { session, shared_until: Some(grow_at) })
    }

    /// An open connection to share after the server has refused a new one.
    pub(crate) fn share_after_refusal(&self, reason: &str) -> Option<PooledSession> {
        self.grow_at.set(Some(Instant::now() + GROW_INTERVAL));
        let shared = self.share()?;
        if !self.is_logged.replace(true) {
            tracing::warn!(
                target: LOG_TARGET,
                "PostgreSQL refused another connection; requests share the open ones: {reason}"
            );
        }
        Some(shared)
    }
}
