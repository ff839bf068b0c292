//! Counts the unfinished transactions of all brokers, and ends those that nobody else will.
//!
//! The store is asked at the start. After that it is asked each second while there is a sign of an unfinished
//! transaction: a row, a partition that is held up, or a staged offset. Otherwise it is asked rarely, and only if it
//! has other brokers.
//!
//! A store that loses writes can leave a transaction open in a partition that no row knows of. The sweep aborts it.

use std::{collections::BTreeMap, mem};

use queen_ids::TenantId;
use queen_model::{
    id::PartitionId,
    kafka::transactions::{OpenTransactions, TransactionRow, TransactionState, TransactionalId},
    segment::Format,
    store::JobId,
};

use super::{KafkaTransactions, Task, done, rows::Access};
use crate::{
    Kind, OpKey, StepResult, Wait,
    features::{Core, FeatureOp},
    meter::HashMap,
    writes::Route,
};

/// The interval while a transaction may be unfinished, the shortest one when a timeout is near, and the one otherwise.
const INTERVAL_US: u64 = 1_000_000;
const INTERVAL_MIN_US: u64 = 100_000;
const IDLE_INTERVAL_US: u64 = 60_000_000;

/// The interval while this broker appends behind an open transaction. Another broker's marker may never get in between
/// those appends, and then this one has to write it.
const APPENDING_INTERVAL_US: u64 = 200_000;

/// For this long after a decision, the broker that has stored it is left to finish the transaction.
const GRACE_US: i64 = 250_000;

/// An expiry scan starts no operations while the log has this many of its own.
const OWN_OPS_MAX: usize = 2000;

/// The unfinished transactions, and when to ask the store for them again.
#[derive(Debug)]
pub(super) struct ExpiryScan {
    due_us: Option<u64>,
    /// When the last one began.
    began_us: u64,
    is_in_flight: bool,
    /// How many each tenant has: what the store has said, and what this broker has learned since.
    counts: HashMap<TenantId, u64>,
    /// Those that are known by name, with a time that they did not begin before.
    started_us: HashMap<TransactionalId, i64>,
    /// The cached partitions with an open transaction.
    held: BTreeMap<PartitionId, Held>,
}

/// Since when a partition has had its last stable offset, as far as this broker knows.
#[derive(Clone, Copy, Debug)]
struct Held {
    stable: u64,
    last_job: JobId,
    since_us: i64,
}

/// A partition that seems to be held up by a transaction older than any that is unfinished.
#[derive(Debug)]
pub(crate) struct Suspect {
    partition: PartitionId,
    /// Where that transaction begins. It was stored before the expiry scan began.
    stable: u64,
    /// No transaction that began before this time was unfinished at the expiry scan.
    finished_before_us: i64,
}

impl Default for ExpiryScan {
    fn default() -> Self {
        Self {
            due_us: Some(0),
            began_us: 0,
            is_in_flight: false,
            counts: HashMap::default(),
            started_us: HashMap::default(),
            held: BTreeMap::new(),
        }
    }
}

impl ExpiryScan {
    pub(super) fn due_us(&self) -> Option<u64> {
        self.due_us.filter(|_| !self.is_in_flight)
    }

    /// Returns whether one begins now.
    pub(super) fn begin(&mut self, mono_us: u64) -> bool {
        let is_due = self.due_us().is_some_and(|due_us| due_us <= mono_us);
        if is_due {
            (self.due_us, self.began_us, self.is_in_flight) = (None, mono_us, true);
        }
        is_due
    }

    fn schedule(&mut self, at_us: u64) {
        self.due_us = Some(self.due_us.map_or(at_us, |due_us| due_us.min(at_us)));
    }

    /// Has the next one begin within a second of the last.
    pub(super) fn hurry(&mut self) {
        self.schedule(self.began_us + INTERVAL_US);
    }

    /// Puts off one that is due, and cannot begin.
    pub(super) fn postpone(&mut self, mono_us: u64) {
        if self.begin(mono_us) {
            self.failed();
        }
    }

    pub(super) fn failed(&mut self) {
        self.is_in_flight = false;
        self.hurry();
    }

    /// Takes the news of a row.
    pub(super) fn note(&mut self, id: &TransactionalId, row: &TransactionRow) {
        self.set(id, row.due_us().map(|_| row.started_us));
    }

    /// Notes when the unfinished transaction of an id began, or that it has none.
    fn set(&mut self, id: &TransactionalId, started_us: Option<i64>) {
        if let Some(started_us) = started_us {
            let is_new = self.started_us.insert(id.clone(), started_us).is_none();
            *self.counts.entry(id.tenant).or_default() += u64::from(is_new);
            self.hurry();
        } else if self.started_us.remove(id).is_some() {
            self.counts.entry(id.tenant).and_modify(|count| *count = count.saturating_sub(1));
        }
    }
}

impl KafkaTransactions {
    #[must_use]
    pub(crate) fn open(&self, core: &Core, mono_us: u64) -> OpenTransactions {
        let expiry_scan = &self.expiry_scan;
        let age_us =
            expiry_scan.started_us.values().min().map_or(0, |started_us| core.clock.now_us(mono_us) - started_us);
        OpenTransactions { count: expiry_scan.counts.values().sum(), oldest_age_us: age_us.max(0).cast_unsigned() }
    }

    /// Whether a row would begin a transaction that its tenant has no room for.
    pub(super) fn exceeds_open_max(&self, core: &Core, id: &TransactionalId, row: &TransactionRow) -> bool {
        let (rows, expiry_scan) = (&self.rows, &self.expiry_scan);
        let begins = row.state == TransactionState::Open && rows.get(id).is_none_or(|old| old.serial != row.serial);
        let others = expiry_scan.counts.get(&id.tenant).copied().unwrap_or(0);
        let others = others.saturating_sub(u64::from(expiry_scan.started_us.contains_key(id)));
        begins && others >= core.config.transactions_open_max as u64
    }

    /// Notes the [end of a log](crate::ops::feature::Event::LogEnd).
    pub(crate) fn note_log_end(
        &mut self,
        core: &mut Core,
        partition: PartitionId,
        stable: u64,
        next: u64,
        own_base: u64,
    ) {
        let expiry_scan = &mut self.expiry_scan;
        if stable < own_base && core.is_store_shared() {
            expiry_scan.schedule(expiry_scan.began_us + APPENDING_INTERVAL_US);
        }
        if stable == next {
            expiry_scan.held.remove(&partition);
        } else if expiry_scan.held.get(&partition).is_none_or(|held| held.stable != stable) {
            let since_us = core.clock.latest_us(core.mono_us);
            expiry_scan.held.insert(partition, Held { stable, last_job: core.jobs.last(), since_us });
            expiry_scan.hurry();
        }
    }

    pub(super) fn expiry_scan_done(
        &mut self,
        core: &mut Core,
        now_us: i64,
        counts: Vec<(TenantId, u64)>,
        oldest_started_us: Option<i64>,
        first_due: &[(TransactionalId, i64)],
    ) {
        self.recount(counts, oldest_started_us.unwrap_or(now_us), first_due);
        let (due, later) = first_due.split_at(first_due.partition_point(|(_, due_us)| *due_us <= now_us));
        let due = due.iter().filter(|(id, _)| !self.finishers.has(id) && !self.rows.is_unsaved(id));
        let mut tasks: Vec<_> = due.map(|(id, _)| Task::Settle(id.clone(), now_us)).collect();
        tasks.extend(self.find_suspects(core, oldest_started_us.unwrap_or(i64::MAX)).into_iter().map(Task::Sweep));
        for task in tasks.into_iter().take(OWN_OPS_MAX.saturating_sub(core.ops.own())) {
            core.spawn(Kind::Feature(FeatureOp::KafkaTransaction(Box::new(task))));
        }
        let is_shared = core.is_store_shared();
        let expiry_scan = &mut self.expiry_scan;
        expiry_scan.is_in_flight = false;
        if oldest_started_us.is_some() || !expiry_scan.held.is_empty() {
            expiry_scan.hurry();
        }
        if let Some((_, due_us)) = later.first() {
            expiry_scan.schedule(core.mono_us + due_us.abs_diff(now_us).max(INTERVAL_MIN_US));
        }
        if is_shared {
            expiry_scan.schedule(core.mono_us + IDLE_INTERVAL_US);
        }
    }

    /// Takes the store's counts, and corrects them for the ids whose rows are newer here.
    fn recount(&mut self, counts: Vec<(TenantId, u64)>, oldest_started_us: i64, listed: &[(TransactionalId, i64)]) {
        let (rows, expiry_scan) = (&self.rows, &mut self.expiry_scan);
        let listed = listed.iter().map(|(id, _)| (id.clone(), oldest_started_us)).collect();
        let before = mem::replace(&mut expiry_scan.started_us, listed);
        expiry_scan.counts = counts.into_iter().collect();
        for (id, row) in rows.newer_than(expiry_scan.began_us) {
            match row {
                Some(row) => expiry_scan.note(id, row),
                None => expiry_scan.set(id, before.get(id).copied()),
            }
        }
    }

    /// The partitions that have been held up since before the oldest unfinished transaction began. Most often, the
    /// cache has only missed the marker of another broker.
    fn find_suspects(&mut self, core: &mut Core, finished_before_us: i64) -> Vec<Suspect> {
        let held = &mut self.expiry_scan.held;
        held.retain(|id, _| core.cache.partition_by_id(*id).is_some());
        let is_older = |held: &Held| held.last_job < core.jobs.current() && held.since_us < finished_before_us;
        let older = held.iter().filter(|(_, held)| is_older(held));
        older.map(|(&partition, held)| Suspect { partition, stable: held.stable, finished_before_us }).collect()
    }

    /// Aborts the transaction of an id if its time was over at `now_us`, or has it finished if it is decided.
    pub(super) fn settle_transaction(
        &mut self,
        core: &mut Core,
        key: OpKey,
        id: &TransactionalId,
        now_us: i64,
    ) -> StepResult {
        if self.await_row(core, key, id, Access::Write) {
            return StepResult::Pending;
        }
        let Some(row) = self.rows.get(id) else { return done() };
        if row.state == TransactionState::Open && row.due_us() <= Some(now_us) {
            let mut row = row.clone();
            row.time_out();
            self.write_row(core, id, row, None);
            // After a conflict, it looks again.
            core.ops.wait(key, Wait::TransactionalId(id.clone()));
            return StepResult::Pending;
        }
        if row.written_us + GRACE_US <= now_us {
            self.start_finisher(core, id);
        }
        done()
    }

    /// Reads a suspect again, and aborts its transaction if that is still open.
    ///
    /// If the row has ever had the transaction, all its markers were stored before the expiry scan. So either the store
    /// skips this one, because the cached log end is out of date, or nobody else will end the transaction.
    pub(super) fn sweep(&mut self, core: &mut Core, key: OpKey, suspect: &Suspect) -> StepResult {
        let Some(slot) = core.cache.partition_by_id(suspect.partition) else { return done() };
        if !core.confirm_partition(key, slot) {
            return StepResult::Pending;
        }
        self.note_log_end(core, suspect.partition, core.cache[slot].stable(), core.cache[slot].next, 0);
        if core.cache[slot].stable() != suspect.stable || suspect.stable == core.cache[slot].next {
            return done();
        }
        if core.wait_for_segment(key, slot, Format::Batches, Route::Plain) || core.read_log_end(key, slot) {
            return StepResult::Pending;
        }
        if !core.can_plan_writes() {
            return StepResult::Stalled;
        }
        if let Some(id) = core.cache[slot].producers.known().and_then(|known| known.opened_at(suspect.stable)) {
            core.abort_abandoned(slot, Route::Plain, id, |open| open.started_us < suspect.finished_before_us);
        }
        done()
    }
}

#[cfg(feature = "invariants")]
impl ExpiryScan {
    /// Checks it against the number of its jobs in flight.
    pub(super) fn check(&self, jobs: usize) {
        assert_eq!(usize::from(self.is_in_flight), jobs, "expiry scans in flight");
        let is_soon = self.is_in_flight || self.due_us.is_some_and(|due_us| due_us <= self.began_us + INTERVAL_US);
        assert!(is_soon || self.started_us.is_empty() && self.held.is_empty(), "unfinished transactions are watched");
    }
}
