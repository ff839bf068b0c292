//! The cached rows of transactional ids, and their reads and writes. An id has one of those at a time.
//!
//! A cached row may be out of date. That does no harm to a write, which the store checks, nor to the admission of a
//! batch, which the partition checks. Answers and refusals rest on a row that is [fresh](super::KafkaTransactions::is_row_fresh).
//!
//! A transaction that was finished here is `Ended` in the cache at once, under the version of its decision. The store
//! is told a little later, unless the producer's next transaction has replaced the row by then. That saves a commit.

use std::collections::{BTreeMap, VecDeque};

use queen_model::{
    kafka::transactions::{
        Decision, RowWrite, Serial, TransactionAnswer, TransactionRow, TransactionState, TransactionalId,
    },
    store::{JobId, StoreFailure},
};

use super::{Gathered, KafkaTransactions, Task, answer, task};
use crate::{OpKey, Wait, features::Core};

/// How long after the end of a transaction its row is written, if nothing else has replaced it.
const SAVE_DELAY_US: u64 = 100_000;

/// How long a row stays cached after it was read or written, and the interval at which older ones are evicted.
const CACHED_US: u64 = 5_000_000;
const EVICTION_US: u64 = 1_000_000;

/// Beyond this many rows, those that are not in use are evicted whatever their age.
const ROWS_MAX: usize = 10_000;

/// The cached rows.
#[derive(Debug, Default)]
pub(super) struct Rows {
    entries: BTreeMap<TransactionalId, Entry>,
    pub(super) reads: Gathered<TransactionalId>,
    pub(super) writes: Gathered<RowWrite>,
    /// When the ends of transactions are to be stored, in that order.
    saves: VecDeque<(u64, TransactionalId, Serial)>,
    eviction_due_us: u64,
    /// The last job whose outcome may show what the store has lost since.
    forgotten_by: JobId,
}

#[derive(Debug, Default)]
struct Entry {
    known: Option<Known>,
    job: Option<RowJob>,
    /// The last transaction in which another broker may have written the row.
    shared_serial: Serial,
    /// The last one in which the cached row has proved to be stale.
    stale_serial: Option<Serial>,
}

/// What the store has said of a row.
#[derive(Debug)]
struct Known {
    row: Option<TransactionRow>,
    /// The job that has read or written it, and when that ended.
    job: JobId,
    at_us: u64,
    /// Whether the row is `Ended` here, but still `Ending` in the store.
    is_unsaved: bool,
}

/// A job that is in flight, or about to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RowJob {
    Read,
    /// A write, and the operation whose request it is.
    Write(Option<OpKey>),
}

/// What an operation is going to do with a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

impl Entry {
    fn row(&self) -> Option<&TransactionRow> {
        self.known.as_ref()?.row.as_ref()
    }

    fn is_unsaved(&self) -> bool {
        self.known.as_ref().is_some_and(|known| known.is_unsaved)
    }
}

impl Rows {
    /// A row, if it is cached and exists.
    pub(super) fn get(&self, id: &TransactionalId) -> Option<&TransactionRow> {
        self.entries.get(id)?.row()
    }

    /// A [free](Self::is_free) row, unless another broker has written it in this transaction or the one before. A read
    /// then costs less than a write that is skipped.
    pub(super) fn probably_current(&self, id: &TransactionalId) -> Option<&TransactionRow> {
        let entry = self.entries.get(id).filter(|entry| entry.job.is_none())?;
        entry.row().filter(|row| entry.stale_serial.is_none_or(|serial| serial + 1 < row.serial))
    }

    /// Whether another broker may have written the cached transaction.
    pub(super) fn is_shared(&self, id: &TransactionalId) -> bool {
        self.entries.get(id).is_some_and(|entry| entry.row().is_some_and(|row| row.serial == entry.shared_serial))
    }

    /// Has a row read, unless it is being read or written.
    pub(super) fn start_read(&mut self, id: &TransactionalId) {
        let entry = self.entries.entry(id.clone()).or_default();
        if entry.job.is_none() {
            entry.job = Some(RowJob::Read);
            self.reads.waiting.push(id.clone());
        }
    }

    /// Whether the cached row has a finished transaction.
    pub(super) fn is_ended(&self, id: &TransactionalId) -> bool {
        self.get(id).is_some_and(|row| matches!(row.state, TransactionState::Ended(_)))
    }

    /// Whether the store has yet to be told of that.
    pub(super) fn is_unsaved(&self, id: &TransactionalId) -> bool {
        self.entries.get(id).is_some_and(Entry::is_unsaved)
    }

    /// Whether a row is cached, and is neither being read nor written.
    pub(super) fn is_free(&self, id: &TransactionalId) -> bool {
        self.entries.get(id).is_some_and(|entry| entry.known.is_some() && entry.job.is_none())
    }

    /// The row that batches have asked to be written, unless its job has started. Other batches may add to it.
    pub(super) fn unsent(&mut self, id: &TransactionalId) -> Option<&mut TransactionRow> {
        self.entries.get(id).filter(|entry| entry.job == Some(RowJob::Write(None)))?;
        let write = self.writes.waiting.iter_mut().find(|write| write.id == *id)?;
        Some(&mut write.row).filter(|row| row.state == TransactionState::Open)
    }

    /// The ids whose rows may have changed since this time, when a read of the store began. Each has its cached row, or
    /// `None` if that is being written.
    pub(super) fn newer_than(&self, at_us: u64) -> impl Iterator<Item = (&TransactionalId, Option<&TransactionRow>)> {
        self.entries.iter().filter_map(move |(id, entry)| match (entry.job, &entry.known) {
            (Some(RowJob::Write(_)), _) => Some((id, None)),
            (_, Some(known)) if known.is_unsaved || known.at_us >= at_us => Some((id, Some(known.row.as_ref()?))),
            _ => None,
        })
    }

    pub(super) fn due_us(&self) -> Option<u64> {
        let eviction_us = (!self.entries.is_empty()).then_some(self.eviction_due_us);
        self.saves.front().map(|(due_us, ..)| *due_us).into_iter().chain(eviction_us).min()
    }

    pub(super) fn forget_all(&mut self, last_job: JobId) {
        self.forgotten_by = last_job;
        self.entries.values_mut().for_each(|entry| entry.known = None);
    }

    /// Notes that the job of an id has ended. Returns its entry and the operation whose write it was.
    fn end_job(&mut self, id: &TransactionalId) -> (&mut Entry, Option<OpKey>) {
        let entry = self.entries.get_mut(id).expect("an id stays cached during its job");
        let writer = if let Some(RowJob::Write(writer)) = entry.job.take() { writer } else { None };
        (entry, writer)
    }
}

impl KafkaTransactions {
    /// Whether a cached row shows everything that any broker had done when an operation came.
    pub(super) fn is_row_fresh(&self, core: &Core, key: OpKey, id: &TransactionalId) -> bool {
        let known = self.rows.entries.get(id).and_then(|entry| entry.known.as_ref());
        known.is_some_and(|known| !core.is_store_shared() || known.job > core.ops[key].last_job_before)
    }

    /// Makes an operation wait until a row is fresh and not being written; before a write, not being read either.
    /// Returns whether it has to.
    pub(super) fn await_row(&mut self, core: &mut Core, key: OpKey, id: &TransactionalId, access: Access) -> bool {
        let is_fresh = self.is_row_fresh(core, key, id);
        let rows = &mut self.rows;
        match rows.entries.get(id).and_then(|entry| entry.job) {
            None if is_fresh => return false,
            Some(RowJob::Read) if is_fresh && access == Access::Read => return false,
            _ => rows.start_read(id),
        }
        core.ops.wait(key, Wait::TransactionalId(id.clone()));
        true
    }

    /// Has a [free](Rows::is_free) row replaced. `writer` is the operation that is answered with the outcome.
    pub(super) fn write_row(
        &mut self,
        core: &mut Core,
        id: &TransactionalId,
        mut row: TransactionRow,
        writer: Option<OpKey>,
    ) {
        (row.version, row.written_us) = (core.new_version(), core.now_us());
        let entry = self.rows.entries.get_mut(id).expect("the row is cached");
        debug_assert!(entry.known.is_some() && entry.job.is_none(), "the row is free");
        let before = entry.row();
        // The start of a transaction never changes, because partitions have it too.
        row.started_us = before.filter(|old| old.serial == row.serial).map_or(row.written_us, |old| old.started_us);
        let expect = before.map(|old| old.version);
        entry.job = Some(RowJob::Write(writer));
        if row.due_us().is_some() {
            // It counts from now on, so that those that begin at the same time stay within the limit.
            self.expiry_scan.note(id, &row);
        }
        self.rows.writes.waiting.push(RowWrite { id: id.clone(), expect, row });
    }

    pub(super) fn row_read(&mut self, core: &mut Core, id: &TransactionalId, row: Option<TransactionRow>) {
        let is_shared = core.is_store_shared();
        let (entry, _) = self.rows.end_job(id);
        let version = |row: Option<&TransactionRow>| row.map(|row| row.version);
        match entry.known.take() {
            Some(known) if version(known.row.as_ref()) == version(row.as_ref()) => {
                self.put_row(core, id, known.row, known.is_unsaved);
            }
            known => {
                entry.stale_serial = known.and(row.as_ref()).map(|row| row.serial).or(entry.stale_serial);
                entry.shared_serial = row.as_ref().filter(|_| is_shared).map_or(0, |row| row.serial);
                self.put_row(core, id, row, false);
            }
        }
        core.ops.wake(&Wait::TransactionalId(id.clone()));
    }

    pub(super) fn row_written(&mut self, core: &mut Core, write: RowWrite, is_stored: bool) {
        let RowWrite { id, row, .. } = write;
        let (entry, writer) = self.rows.end_job(&id);
        entry.known = None;
        if !is_stored {
            entry.stale_serial = Some(row.serial);
        }
        let decision = if let TransactionState::Ending(decision) = row.state { Some(decision) } else { None };
        if let Some(writer) = writer {
            match task(&mut core.ops, writer) {
                _ if !is_stored => core.finish(writer, answer(TransactionAnswer::Conflict)),
                Some(task) if decision.is_some() => *task = Task::AwaitEnd(id.clone(), row.clone()),
                _ => core.finish(writer, answer(TransactionAnswer::Row(Some(row.clone())))),
            }
        }
        if is_stored {
            core.counters.transactions_committed += u64::from(decision == Some(Decision::Commit));
            core.counters.transactions_aborted += u64::from(decision == Some(Decision::Abort));
            core.counters.transactions_timed_out += u64::from(decision.is_some() && row.has_timed_out);
            self.put_row(core, &id, Some(row), false);
            self.start_finisher(core, &id);
        } else {
            core.counters.conflicts += 1;
        }
        core.ops.wake(&Wait::TransactionalId(id));
    }

    /// Handles a read or a write that has failed. A write may be stored all the same.
    pub(super) fn row_failed(&mut self, core: &mut Core, id: &TransactionalId, failure: &StoreFailure) {
        let (entry, _) = self.rows.end_job(id);
        if entry.known.take().is_some_and(|known| known.is_unsaved) {
            self.expiry_scan.hurry();
        }
        core.fail_all(&Wait::TransactionalId(id.clone()), failure);
    }

    /// Caches a row that the current job has read or written.
    fn put_row(&mut self, core: &mut Core, id: &TransactionalId, row: Option<TransactionRow>, is_unsaved: bool) {
        let (part, job) = (&mut *self, core.jobs.current());
        if job <= part.rows.forgotten_by {
            return;
        }
        if let Some(row) = &row {
            part.expiry_scan.note(id, row);
        }
        let entry = part.rows.entries.get_mut(id).expect("an id stays cached during its job");
        entry.known = Some(Known { row, job, at_us: core.mono_us, is_unsaved });
    }

    /// Notes that the markers and offsets of a transaction are stored.
    pub(super) fn transaction_finished(&mut self, core: &mut Core, id: &TransactionalId, serial: Serial) {
        let Some(entry) = self.rows.entries.get_mut(id) else { return };
        let Some(Known { row: Some(row), is_unsaved, .. }) = &mut entry.known else { return };
        if row.serial != serial || !matches!(row.state, TransactionState::Ending(_)) {
            return;
        }
        row.finish();
        *is_unsaved = true;
        self.expiry_scan.note(id, row);
        if entry.shared_serial == serial {
            // The next transaction may begin at another broker, which would have to finish this one again.
            self.save_end(core, id.clone(), serial);
        } else {
            self.rows.saves.push_back((core.mono_us + SAVE_DELAY_US, id.clone(), serial));
        }
    }

    /// Stores the end of a transaction, unless its row has been replaced.
    fn save_end(&mut self, core: &mut Core, id: TransactionalId, serial: Serial) {
        let rows = &mut self.rows;
        let Some(row) = rows.get(&id).filter(|row| row.serial == serial && rows.is_unsaved(&id)).cloned() else {
            return;
        };
        if rows.is_free(&id) {
            self.write_row(core, &id, row, None);
        } else {
            rows.saves.push_back((core.mono_us + SAVE_DELAY_US, id, serial));
        }
    }

    /// Stores the ends that are due, and evicts old rows.
    pub(super) fn tend_rows(&mut self, core: &mut Core) {
        let mono_us = core.mono_us;
        while let Some((_, id, serial)) = self.rows.saves.pop_front_if(|save| save.0 <= mono_us) {
            self.save_end(core, id, serial);
        }
        let (rows, finishers) = (&mut self.rows, &self.finishers);
        if rows.eviction_due_us <= mono_us {
            rows.eviction_due_us = mono_us + EVICTION_US;
            let cached_us = if rows.entries.len() > ROWS_MAX { 0 } else { CACHED_US };
            rows.entries.retain(|id, entry| {
                let is_recent = entry.known.as_ref().is_some_and(|known| mono_us < known.at_us + cached_us);
                is_recent || entry.job.is_some() || entry.is_unsaved() || finishers.has(id)
            });
        }
    }
}

#[cfg(feature = "invariants")]
impl Rows {
    pub(super) fn is_busy(&self, id: &TransactionalId) -> bool {
        self.entries.get(id).is_some_and(|entry| entry.job.is_some())
    }

    /// Checks that each id knows of its read or write, and that each end will be stored.
    pub(super) fn check(&self, jobs: &[&queen_model::kafka::transactions::TransactionJob]) {
        use queen_model::kafka::transactions::TransactionJob;
        let mut busy: Vec<_> = self.reads.waiting.iter().chain(self.writes.waiting.iter().map(|it| &it.id)).collect();
        for job in jobs {
            match job {
                TransactionJob::Read(ids) => busy.extend(ids),
                TransactionJob::Write(writes) => busy.extend(writes.iter().map(|write| &write.id)),
                _ => {}
            }
        }
        busy.sort_unstable();
        assert!(self.entries.keys().filter(|id| self.is_busy(id)).eq(busy), "an id has one job at a time");
        for (id, entry) in self.entries.iter().filter(|(_, entry)| entry.is_unsaved()) {
            let is_due = self.saves.iter().any(|(_, of, _)| of == id);
            assert!(is_due || matches!(entry.job, Some(RowJob::Write(_))), "the end of a transaction will be stored");
        }
    }
}
