//! The queries that the role waits for: its own, and those of data shards. None of them passes the log.

use std::{
    cell::{Cell, RefCell},
    future::Future,
    ops::Deref,
    pin::pin,
    task::{Context, Poll},
};

use futures_util::{FutureExt, StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use queen_contracts::{
    queries::{Output, Query},
    store::{StoreAnswer, StoreProtocol},
};
use queen_fabric::{
    budget::{Pool, PoolPermit},
    port::{Port, Ticket},
};
use queen_model::{request::Failure, store::StoreFailure};
use queen_postgres::blame_name;
use queen_runtime as rt;
use queen_storage::job::Job;

use super::{Role, TIMED_OUT};
use crate::database::Database;

/// What the role does when a query has ended.
type Then = Box<dyn FnOnce(&mut Role)>;

/// The database, and the work that waits for it.
pub(super) struct Queries {
    running: RefCell<FuturesUnordered<LocalBoxFuture<'static, Then>>>,
    /// Whether some of that has not been polled yet.
    has_new: Cell<bool>,
    /// A unit for each query of a shard that the database has.
    served: Pool,
    database: Database,
}

impl Deref for Queries {
    type Target = Database;

    fn deref(&self) -> &Database {
        &self.database
    }
}

impl Queries {
    pub(super) fn new(database: Database, served_max: usize) -> Self {
        Self { running: RefCell::default(), has_new: Cell::new(false), served: Pool::new(served_max as u64), database }
    }

    /// Starts a query. `then` gets its result in a later turn.
    pub(super) fn ask<Q: Query<Class: Into<Job>> + 'static>(
        &self,
        query: Q,
        then: impl FnOnce(&mut Role, Result<Q::Output, StoreFailure>) + 'static,
    ) {
        self.spawn(self.query(query), then);
    }

    /// The same for work that takes several queries.
    pub(super) fn spawn<T: 'static>(
        &self,
        work: impl Future<Output = T> + 'static,
        then: impl FnOnce(&mut Role, T) + 'static,
    ) {
        self.running.borrow().push(Box::pin(work.map(|output| Box::new(|role: &mut Role| then(role, output)) as Then)));
        self.has_new.set(true);
    }

    /// Whether there is work that would not wake the role yet.
    pub(super) fn has_new(&self) -> bool {
        self.has_new.get()
    }

    /// What to do for the next query that has ended.
    pub(super) fn poll(&self, cx: &mut Context<'_>) -> Option<Then> {
        self.has_new.set(false);
        let mut running = self.running.borrow_mut();
        match (!running.is_empty()).then(|| running.poll_next_unpin(cx)) {
            Some(Poll::Ready(then)) => then,
            _ => None,
        }
    }
}

impl Role {
    /// Answers a shard with the output of some work, or with a failure at its timeout. `room` goes with the answer, and `turn`
    /// is kept until the database is done.
    pub(super) fn serve<F>(
        &self,
        ticket: Ticket,
        (room, turn): (PoolPermit, PoolPermit),
        start: impl FnOnce(&Database) -> F,
    ) where
        F: Future<Output = Result<Output, StoreFailure>> + 'static,
    {
        let Some(unit) = PoolPermit::take(&self.database.served, 1) else {
            return refuse(ticket, Failure::Overloaded, &self.port);
        };
        let (work, timeout, port) = (start(&self.database), self.timeout, self.port.clone());
        let answer = async move {
            let mut work = pin!(work);
            let Some(result) = rt::timeout(timeout, &mut work).await else {
                drop(room);
                refuse(ticket, Failure::Unavailable(TIMED_OUT.into()), &port);
                return drop(work.await);
            };
            let result = result.map_err(|failure| blame_name(Failure::Unavailable(failure.into_reason())));
            port.answer(ticket, StoreAnswer::Queried(Box::new(result), room));
        };
        self.database.spawn(answer, |_, ()| drop((unit, turn)));
    }
}

/// Answers a shard's query with a failure.
pub(super) fn refuse(ticket: Ticket, failure: Failure, port: &Port<StoreProtocol>) {
    port.answer(ticket, StoreAnswer::Queried(Box::new(Err(failure)), PoolPermit::default()));
}
