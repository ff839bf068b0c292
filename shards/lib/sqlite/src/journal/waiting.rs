//! The jobs that change guarded rows and have not started yet, and those of them that are under way in SQL.
//!
//! A job may pass earlier ones, unless it has a row in common with them or is a batch [behind](Batch::behind) one.

use std::{collections::VecDeque, mem};

use queen_model::store::{Batch, Work};
use queen_storage::job::Job;

use super::{frame::Packed, guards::Scope};
use crate::threads::write::Write;

/// What decides the order of a job.
#[derive(Debug)]
pub(super) struct Ticket {
    pub(super) number: u64,
    behind: Option<u64>,
    pub(super) scope: Scope,
}

impl Ticket {
    pub(super) fn new(write: &Write, scope: Scope) -> Self {
        let behind = if let Job::Log(Work::Commit(Batch { behind, .. })) = &write.job { *behind } else { None };
        Self { number: write.number, behind, scope }
    }

    /// Whether it must not pass any of these.
    pub(super) fn follows<'a>(&self, earlier: impl IntoIterator<Item = &'a Self>) -> bool {
        earlier.into_iter().any(|other| self.behind == Some(other.number) || self.scope.overlaps(&other.scope))
    }
}

/// A batch with its frame.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) write: Box<Write>,
    pub(super) packed: Packed,
    /// Whether its guards have been loaded. If it still lacks some, their partitions are gone.
    pub(super) is_loaded: bool,
}

#[derive(Debug, Default)]
pub(super) enum Stage {
    /// A batch that may become a frame.
    New(Box<Write>),
    /// The helper has it.
    #[default]
    Packing,
    Packed(Candidate),
    Loading(Candidate),
    ForSql(Box<Write>),
}

/// What a job has to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Behind {
    Nothing,
    /// A job in SQL. Another one can follow it there.
    Sql,
    Waiting,
}

/// Those who start jobs limit their number.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    jobs: VecDeque<(Ticket, Stage)>,
    in_sql: Vec<Ticket>,
}

impl Waiting {
    pub(super) fn push(&mut self, ticket: Ticket, stage: Stage) {
        self.jobs.push_back((ticket, stage));
    }

    /// Takes back a job that was started before all that wait.
    pub(super) fn push_front(&mut self, ticket: Ticket, stage: Stage) {
        self.jobs.push_front((ticket, stage));
    }

    /// Takes out the job at this index, with what it has to wait for.
    pub(super) fn take(&mut self, index: usize) -> Option<(Ticket, Stage, Behind)> {
        let (ticket, stage) = self.jobs.remove(index)?;
        let behind = if ticket.follows(self.jobs.range(..index).map(|(earlier, _)| earlier)) {
            Behind::Waiting
        } else if ticket.follows(&self.in_sql) {
            Behind::Sql
        } else {
            Behind::Nothing
        };
        Some((ticket, stage, behind))
    }

    pub(super) fn put_back(&mut self, index: usize, ticket: Ticket, stage: Stage) {
        self.jobs.insert(index, (ticket, stage));
    }

    /// Moves on a job for which a helper has worked.
    pub(super) fn change(&mut self, number: u64, change: impl FnOnce(Stage) -> Stage) {
        let (_, stage) =
            self.jobs.iter_mut().find(|(ticket, _)| ticket.number == number).expect("it waits for its helper");
        *stage = change(mem::take(stage));
    }

    pub(super) fn started_in_sql(&mut self, ticket: Ticket) {
        self.in_sql.push(ticket);
    }

    pub(super) fn in_sql(&self) -> &[Ticket] {
        &self.in_sql
    }

    pub(super) fn ended_in_sql(&mut self, number: u64) {
        self.in_sql.retain(|ticket| ticket.number != number);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }
}
