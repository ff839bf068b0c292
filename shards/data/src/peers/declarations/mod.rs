//! Declares and deletes queues: first in the store, then in the engine, then at the other members.
//!
//! The shard that owns the queue does this. Every change is a [`Job`], and one task makes them in the order of their
//! requests ([`Peers::run_declarations`]). The newest declaration of a queue wins, on whichever node it was made
//! ([`known`]). What decides which one that is depends on the store:
//!
//! - **The store decides** on a single node, and in a cluster whose nodes use one database ([`common_store`]). It gets
//!   every change at once, and its answers are taken in the order of its requests. So the engine sees two declarations
//!   of the same queue in the same order as the store.
//! - **The nodes decide** if each has a store of its own ([`own_store`]). They send each other every declaration and
//!   deletion, with its time. A change reaches the store when its turn comes, because the time depends on the changes
//!   before it.
//!
//! [`announce`] sends declarations to the other members, and [`apply`] passes them to the engine.

mod announce;
mod apply;
mod common_store;
mod known;
mod own_store;

use std::{cell::RefCell, collections::VecDeque, rc::Rc};

use queen_contracts::{queries::writes::Declare, store};
use queen_fabric::port::Ticket;
use queen_ids::QueueKey;
use queen_model::request::Failure;
use queen_runtime::Notify;
use queen_wire::{body::parse_options, peer::Declaration};

pub(super) use self::announce::{Missed, undeclared_deletion};
use self::{common_store::Confirmation, known::KnownDeclarations};
use crate::{
    peers::Peers,
    shard::{
        error::{ApiError, Code},
        protocol::{Answer, ConfigureAsk},
    },
};

/// The maximum number of declarations and deletions that wait for this node's own store. Further ones are refused. The
/// lane to the store limits those that wait for a common store.
const JOBS_MAX: usize = 1_024;

/// The declarations of a shard's slice, and the changes that are being made.
#[derive(Default)]
pub(crate) struct Declarations {
    /// Empty on a single node.
    known: KnownDeclarations,
    /// The changes that are not stored yet.
    jobs: RefCell<VecDeque<Job>>,
    /// Notified when there is a new job.
    arrived: Notify,
    /// Notified when the common database may have newer declarations.
    is_stale: Notify,
}

/// A change that is not stored yet.
struct Job {
    work: Work,
    /// The request that gets the outcome. `None` if no request waits for it.
    ticket: Option<Ticket>,
}

/// What is left to do for a job.
enum Work {
    /// Wait until the common store has made the change, then make it in the engine.
    Confirm(Confirmation),
    /// Make the change in this node's own store, and then in the engine.
    Store(Change),
    /// The same for a declaration or deletion that was made on another node.
    Replicate(Box<Declaration>),
}

/// A change that is made on this node.
#[derive(Debug)]
enum Change {
    Declare(Box<ConfigureAsk>),
    Delete(Box<QueueKey>),
}

/// The outcome of a job: the answer to its request, and the announcement for the other members, if there is one.
type JobResult = Result<(Answer, Option<Declaration>), ApiError>;

impl Declarations {
    fn enqueue(&self, work: Work, ticket: Option<Ticket>) {
        self.jobs.borrow_mut().push_back(Job { work, ticket });
        self.arrived.notify();
    }
}

impl Peers {
    /// Whether this node is part of a cluster and keeps declarations in a store of its own.
    pub(super) fn keeps_own_declarations(&self) -> bool {
        self.node.cluster.as_ref().is_some_and(|cluster| !cluster.is_store_shared)
    }

    /// Declares a queue of this shard's slice.
    pub(crate) fn declare_here(&self, ask: Box<ConfigureAsk>, ticket: Option<Ticket>) {
        // A declaration that cannot be applied is not stored either.
        let sharded = if ask.is_amendment { ask.options.sharded } else { ask.options.sharded.or(Some(false)) };
        match self.check_sharding(&ask.key, sharded).and_then(|()| self.check_room(ask.key.tenant, &ask.key.queue)) {
            Ok(()) => self.start_change(Change::Declare(ask), ticket),
            Err(refusal) => self.answer(ticket, Err(refusal)),
        }
    }

    /// Deletes a queue of this shard's slice, with its declaration.
    pub(crate) fn delete_here(&self, key: Box<QueueKey>, ticket: Option<Ticket>) {
        self.start_change(Change::Delete(key), ticket);
    }

    fn start_change(&self, change: Change, ticket: Option<Ticket>) {
        if self.keeps_own_declarations() {
            return self.enqueue_own(Work::Store(change), ticket);
        }
        match self.ask_common_store(change) {
            Ok(confirmation) => self.declarations.enqueue(Work::Confirm(confirmation), ticket),
            Err(error) => self.answer(ticket, Err(error)),
        }
    }

    /// Applies a declaration or deletion of another node, if it is the newest.
    pub(crate) fn replicate_declaration(self: &Rc<Self>, declaration: Box<Declaration>, ticket: Ticket) {
        if self.keeps_own_declarations() {
            return self.enqueue_own(Work::Replicate(declaration), Some(ticket));
        }
        // The other node has stored it, so there is nothing to wait for.
        match self.apply_replicated(&declaration) {
            Ok(answer) => self.answer_after_broadcast(Some(ticket), answer, None),
            Err(error) => self.answer(Some(ticket), Err(error)),
        }
    }

    /// Queues a change for this node's own store.
    fn enqueue_own(&self, work: Work, ticket: Option<Ticket>) {
        if self.declarations.jobs.borrow().len() >= JOBS_MAX {
            return self.answer(ticket, Err(ApiError::overloaded("Too many declarations wait for the store")));
        }
        self.declarations.enqueue(work, ticket);
    }

    /// Makes the changes, one after the other, for as long as the shard runs.
    pub(crate) async fn run_declarations(self: Rc<Self>) {
        loop {
            let next = self.declarations.jobs.borrow_mut().pop_front();
            let Some(Job { work, ticket }) = next else {
                self.declarations.arrived.wait().await;
                continue;
            };
            let done = match work {
                Work::Confirm(confirmation) => self.finish_change(confirmation).await,
                Work::Store(change) => self.store_change(change).await,
                Work::Replicate(received) => self.store_replicated(&received).await.map(|answer| (answer, None)),
            };
            match done {
                // The next job does not wait for the announcement.
                Ok((answer, announcement)) => self.answer_after_broadcast(ticket, answer, announcement),
                Err(error) => self.answer(ticket, Err(error)),
            }
            if self.keeps_own_declarations() {
                self.remove_old_tombstones().await;
            }
        }
    }

    /// Answers the request of a ticket, if there is one.
    fn answer(&self, ticket: Option<Ticket>, answer: Result<Answer, ApiError>) {
        if let Some(ticket) = ticket {
            self.lanes.answer(ticket, answer.unwrap_or_else(|error| Answer::Refused(Box::new(error))));
        }
    }
}

impl ConfigureAsk {
    /// The query that stores it.
    fn to_store(&self, updated_at_ms: u64, origin: &str) -> Declare {
        let (key, options_json) = (self.key.clone(), Some(self.options_text.clone()));
        let declaration = store::Declaration { key, options_json, updated_at_ms, origin: origin.to_owned() };
        Declare { declaration, is_amendment: self.is_amendment }
    }

    /// Takes the result of that query, and returns the time of the declaration. It has all options then.
    fn confirm(&mut self, stored: Result<store::Declaration, Failure>) -> Result<u64, ApiError> {
        let stored = stored.map_err(store_unavailable)?;
        if let Some(options_json) = stored.options_json.filter(|_| self.is_amendment) {
            (self.options, self.options_text) = (parse_options(&options_json)?, options_json);
        }
        Ok(stored.updated_at_ms)
    }
}

fn store_unavailable(failure: Failure) -> ApiError {
    let why = match failure {
        Failure::Unavailable(why) => why.into(),
        other => other.to_string(),
    };
    tracing::error!("declaration not stored, or not in time: {why}");
    ApiError::new(Code::EphemeralUnavailable, format!("The store is unavailable: {why}"))
}
