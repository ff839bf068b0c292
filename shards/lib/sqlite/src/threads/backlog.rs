//! The orders that wait for the writer, and which of them share its next transaction.
//!
//! Small commits overtake bulk work, but at most twice in a row, so neither starves. All else keeps its order. The log has one
//! write to a partition, a cursor or a key under way at a time, unless a batch says that it is behind another.

use std::{collections::VecDeque, sync::mpsc::SyncSender};

use queen_contracts::queries::AnyWrite;
use queen_model::{
    small_write,
    store::{Admin, Batch, ROW_BYTES, Work},
};
use queen_storage::job::Job;

use super::{
    write::Write,
    writer::{Order, Task},
};

/// Jobs join a transaction until it has this many: enough to share the cost of a commit, few enough to keep it short.
const JOBS_MAX: usize = 256;

/// A commit is bulk work from this many rows on. Between commits of about the same size, overtaking is not worth another sync.
const BULK_ROWS_MIN: usize = 32;

/// The second time is for the pushes that the log has held back during the first.
const OVERTAKES_MAX: u8 = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Small,
    /// It neither overtakes, nor is it overtaken.
    Ordinary,
    Bulk,
}

fn class_of(write: &Write, last_small: Option<u64>) -> Class {
    match &write.job {
        _ if write.is_maintenance() => Class::Bulk,
        Job::Log(Work::Admin(Admin::DeleteRecords(_))) | Job::Write(AnyWrite::ClearState(_)) => Class::Bulk,
        Job::Write(AnyWrite::StoreUserRows(write)) if write.step.rows.len() >= BULK_ROWS_MIN => Class::Bulk,
        Job::Log(Work::Bundles(all)) if all.iter().all(queen_model::bundle::Bundle::is_step) => Class::Bulk,
        Job::Log(work @ (Work::Commit(_) | Work::Bundles(_) | Work::Create(_))) => {
            // The rows of bodies in a file keep their place among the tasks that seal files.
            let is_bound = !write.places.is_empty()
                || matches!(work, Work::Commit(Batch { behind: Some(job), .. }) if Some(*job) != last_small);
            match work.rows() + write.inline_bytes() as usize / ROW_BYTES {
                BULK_ROWS_MIN.. => Class::Bulk,
                ..=small_write::COMMIT_ROWS_MAX if !is_bound => Class::Small,
                _ => Class::Ordinary,
            }
        }
        _ => Class::Ordinary,
    }
}

/// What the writer does next.
pub(super) enum Next {
    /// One transaction.
    Writes(Vec<Write>),
    Task(Task),
}

enum Waiting {
    Write(Class, Box<Write>),
    Task(Task),
}

impl Waiting {
    fn class(&self) -> Class {
        if let Self::Write(class, _) = self { *class } else { Class::Bulk }
    }
}

/// Those who send orders limit their number.
#[derive(Default)]
pub(super) struct Backlog {
    waiting: VecDeque<Waiting>,
    /// How many transactions in a row went ahead of bulk work.
    overtakes: u8,
    /// The last small job. A batch behind it can be small too, because those keep their order.
    last_small: Option<u64>,
    /// Readers that wait for the journal to be applied. They go first.
    fences: Vec<SyncSender<()>>,
}

impl Backlog {
    pub(super) fn add(&mut self, order: Order) {
        match order {
            Order::Write(write) => self.add_write(write),
            Order::Group(group) => group.into_iter().for_each(|write| self.add_write(write)),
            Order::Task(task) => self.waiting.push_back(Waiting::Task(task)),
            Order::Apply(fence) => self.fences.extend(fence),
        }
    }

    pub(super) fn take_fences(&mut self) -> Vec<SyncSender<()>> {
        std::mem::take(&mut self.fences)
    }

    fn add_write(&mut self, write: Write) {
        let class = class_of(&write, self.last_small);
        if class == Class::Small {
            self.last_small = Some(write.number);
        }
        self.waiting.push_back(Waiting::Write(class, Box::new(write)));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// If `holds_bulk`, bulk work stays, unless an ordinary write is behind it.
    pub(super) fn take(&mut self, holds_bulk: bool) -> Option<Next> {
        let free =
            || self.waiting.iter().take(JOBS_MAX).map(Waiting::class).take_while(|class| *class != Class::Ordinary);
        let (count, small) = (free().count(), free().filter(|class| *class == Class::Small).count());
        let is_held = holds_bulk && count == self.waiting.len();
        let overtakes = small < count && (is_held || small > 0 && self.overtakes < OVERTAKES_MAX);
        self.overtakes = if overtakes { self.overtakes + u8::from(!is_held) } else { 0 };
        if overtakes {
            self.waiting.make_contiguous()[..count].sort_by_key(|waiting| waiting.class() != Class::Small);
        }
        let mut writes = Vec::new();
        while writes.len() < if overtakes { small } else { JOBS_MAX } {
            match self.waiting.pop_front_if(|next| writes.is_empty() || matches!(next, Waiting::Write(..))) {
                Some(Waiting::Write(_, write)) => writes.push(*write),
                Some(Waiting::Task(task)) => return Some(Next::Task(task)),
                None => break,
            }
        }
        (!writes.is_empty()).then_some(Next::Writes(writes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(number: u64, behind: Option<u64>) -> Order {
        Order::Write(Write::new(number, Work::Commit(Batch { behind, ..Batch::default() }).into()))
    }

    fn admin(number: u64, admin: Admin) -> Order {
        Order::Write(Write::new(number, Work::Admin(admin).into()))
    }

    /// The jobs of the next transaction after these orders. A task has none.
    fn next(backlog: &mut Backlog, orders: impl IntoIterator<Item = Order>) -> Vec<u64> {
        orders.into_iter().for_each(|order| backlog.add(order));
        match backlog.take(false).unwrap() {
            Next::Writes(writes) => writes.iter().map(|write| write.number).collect(),
            Next::Task(_) => Vec::new(),
        }
    }

    #[test]
    fn small_commits_and_bulk_work_take_turns() {
        let (backlog, task) = (&mut Backlog::default(), Order::Task(Box::new(|_| {})));
        assert_eq!(
            next(backlog, [task, commit(1, None), admin(2, Admin::Reclaim { limit: 1 }), commit(3, None)]),
            [1, 3]
        );
        assert_eq!(next(backlog, [commit(4, Some(3))]), [4]);
        assert!(next(backlog, [commit(5, None)]).is_empty());
        assert_eq!(next(backlog, []), [5]);
        assert_eq!(next(backlog, []), [2]);
        assert!(backlog.take(false).is_none());
    }

    #[test]
    fn bulk_work_that_is_held_keeps_no_other_write_waiting() {
        let mut backlog = Backlog::default();
        let mut taken_after = |order| {
            backlog.add(order);
            if let Some(Next::Writes(writes)) = backlog.take(true) { writes.len() } else { 0 }
        };
        assert_eq!(taken_after(admin(1, Admin::Reclaim { limit: 1 })), 0);
        assert!((2..9).all(|number| taken_after(commit(number, None)) == 1));
        assert_eq!(taken_after(admin(9, Admin::NoteQueueMode(Vec::new()))), 2);
    }

    #[test]
    fn a_batch_behind_another_and_an_operators_change_keep_their_places() {
        for second in [commit(2, Some(1)), admin(2, Admin::NoteQueueMode(Vec::new()))] {
            let orders = [admin(1, Admin::Reclaim { limit: 1 }), second, commit(3, None)];
            assert_eq!(next(&mut Backlog::default(), orders), [1, 2, 3]);
        }
    }
}
