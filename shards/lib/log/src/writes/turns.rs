//! Lets brokers take turns at a partition's end or at a cursor.
//!
//! The loser of a race has to read before it writes again, and by then a busy winner has moved on. So a broker that has lost
//! twice in a row asks the others to pause. They do so for a few commits' time.
//!
//! That is only a hint: there may be no mesh, and older brokers never ask. So a busy row also pauses now and then unasked.
//! Those pauses go by the store's clock, so that all brokers make them together.
//!
//! A request waits for at most one pause, except at a shared cursor. That also pauses between large writes, and for a
//! transaction.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use super::{Route, direct::GATHER_US};
use crate::{Core, Feature, GroupSlot, News, OpKey, Operations, PartitionSlot, Wait};

/// A first loss may only mean that the cached row was old.
const LOSSES_TO_ASK: u8 = 2;

/// A pause has room for two attempts of a read and a commit each. Where no other broker is known, it has a lower limit.
const PAUSE_COMMITS: u64 = 4;
const PAUSE_MAX_US: u64 = 250_000;
const UNCONTENDED_PAUSE_MAX_US: u64 = 20_000;

/// With direct writes, an attempt takes as long as an upload. A pause has room for those under way and two attempts.
const PAUSE_UPLOADS: u64 = 3;
const DIRECT_PAUSE_MAX_US: u64 = 2_000_000;

/// The time between two unasked pauses after a conflict, and without any. As powers of two, all periods have common ends.
const CONTENDED_PERIOD_US: u64 = 1 << 20;
const UNCONTENDED_PERIOD_US: u64 = 1 << 22;

/// Without a mesh, or with direct writes, the former is only this many pauses long.
const PERIOD_PAUSES: u64 = 8;

/// And the latter this many at a cursor with spans, whose workers never leave it free.
const SPANS_PERIOD_PAUSES: u64 = 64;

/// The longest wait for the pushes of the next segment.
const GATHER_MAX_US: u64 = 3_000;

/// The end of a partition, or a group's cursor there.
pub(crate) type Row = (PartitionSlot, Option<GroupSlot>);

/// The rows that this broker does not write just now.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    pauses: BTreeMap<Row, Pause>,
    ends: BTreeSet<(u64, Row)>,
    /// The moving average of a commit's duration.
    commit_us: u64,
    /// The same for direct batches, whose uploads must not lengthen the pauses of other rows.
    direct_commit_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    until_us: u64,
    reason: Reason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    OtherBroker,
    /// It ends early once this many pushes wait.
    Gathering(usize),
    /// The cursor has large spans. Afterwards it is reserved for this transaction.
    Spacing(Option<OpKey>),
    /// A transaction needs all its cursors at once, and shared ones may never be free together by chance.
    Reserved(OpKey),
}

fn moving_average(average_us: u64, took_us: u64) -> u64 {
    if average_us == 0 { took_us } else { (3 * average_us + took_us) / 4 }
}

impl Turns {
    pub(crate) fn note_commit(&mut self, took_us: u64) {
        self.commit_us = moving_average(self.commit_us, took_us);
    }

    pub(crate) fn note_direct_commit(&mut self, took_us: u64) {
        self.direct_commit_us = moving_average(self.direct_commit_us, took_us);
    }

    pub(crate) fn due_us(&self) -> Option<u64> {
        self.ends.first().map(|(until_us, _)| *until_us)
    }

    #[cfg(feature = "invariants")]
    pub(crate) fn is_paused(&self, row: Row) -> bool {
        self.pauses.contains_key(&row)
    }

    /// Leaves a row to another broker.
    pub(crate) fn give(&mut self, row: Row, route: Route, mono_us: u64) {
        self.begin(row, Pause { until_us: mono_us + self.pause_on_us(route), reason: Reason::OtherBroker });
    }

    /// Keeps a shared cursor free for a transaction, if one waits for it.
    fn reserve(&mut self, row: Row, transaction: Option<OpKey>, mono_us: u64) {
        if let Some(key) = transaction.filter(|_| self.pause_us() > 0) {
            self.begin(row, Pause { until_us: mono_us + self.pause_us(), reason: Reason::Reserved(key) });
        }
    }

    /// Holds back a partition's next segment until this many pushes wait for it. The commits of all brokers to a partition
    /// run one after the other, so a client that misses its broker's has to wait for all of them.
    pub(crate) fn gather(&mut self, partition: PartitionSlot, pushes: usize, mono_us: u64) {
        let until_us = mono_us + self.commit_us.min(GATHER_MAX_US);
        if pushes > 1 {
            self.begin((partition, None), Pause { until_us, reason: Reason::Gathering(pushes) });
        }
    }

    fn pause_us(&self) -> u64 {
        (PAUSE_COMMITS * self.commit_us).min(PAUSE_MAX_US)
    }

    fn pause_on_us(&self, route: Route) -> u64 {
        match route {
            Route::Plain => self.pause_us(),
            Route::Direct => (PAUSE_UPLOADS * (GATHER_US + self.direct_commit_us)).min(DIRECT_PAUSE_MAX_US),
        }
    }

    /// A pause for another broker is neither prolonged nor cut short.
    fn begin(&mut self, row: Row, pause: Pause) {
        if self.pauses.get(&row).is_none_or(|running| running.reason != Reason::OtherBroker) {
            self.end(row);
            self.pauses.insert(row, pause);
            self.ends.insert((pause.until_us, row));
        }
    }

    fn end(&mut self, row: Row) {
        if let Some(pause) = self.pauses.remove(&row) {
            self.ends.remove(&(pause.until_us, row));
        }
    }

    /// Holds back the next write of a shared cursor until this time, and then leaves it to a transaction, if one is named.
    pub(crate) fn pass<F>(
        &mut self,
        row: Row,
        from_us: u64,
        transaction: Option<OpKey>,
        mono_us: u64,
        ops: &mut Operations<F>,
    ) {
        if self.pauses.get(&row).is_some_and(|pause| pause.reason != Reason::OtherBroker) {
            self.end_pause(row, ops);
        }
        if from_us > mono_us {
            self.begin(row, Pause { until_us: from_us, reason: Reason::Spacing(transaction) });
        } else {
            self.reserve(row, transaction, mono_us);
        }
    }

    /// Frees the cursors that a finished transaction has not used.
    pub(crate) fn end_reservations<F>(&mut self, key: OpKey, ops: &mut Operations<F>) {
        let own = self.pauses.iter().filter(|(_, pause)| pause.reason == Reason::Reserved(key));
        Vec::from_iter(own.map(|(&row, _)| row)).into_iter().for_each(|row| self.end_pause(row, ops));
    }

    pub(crate) fn end_due_pauses<F>(&mut self, mono_us: u64, ops: &mut Operations<F>) {
        while let Some(&(_, row)) = self.ends.first().filter(|(until_us, _)| *until_us <= mono_us) {
            let reason = self.pauses[&row].reason;
            self.end_pause(row, ops);
            if let Reason::Spacing(transaction) = reason {
                self.reserve(row, transaction, mono_us);
            }
        }
    }

    fn end_pause<F>(&mut self, row: Row, ops: &mut Operations<F>) {
        self.end(row);
        ops.wake(&Wait::Turn(row));
    }
}

impl<F: Feature> Core<F> {
    /// Makes an operation wait while a row is paused, unless the write has lost so often that the turn is its own. Returns
    /// whether it has to.
    pub(crate) fn await_turn(&mut self, key: OpKey, row: Row) -> bool {
        let Some(&Pause { reason, .. }) = self.turns.pauses.get(&row) else { return false };
        if matches!(reason, Reason::OtherBroker | Reason::Gathering(_))
            && (*self.losses_at(row) >= LOSSES_TO_ASK || mem::replace(&mut self.ops[key].has_paused, true))
        {
            return false;
        }
        self.ops.wait(key, Wait::Turn(row));
        if matches!(reason, Reason::Gathering(enough) if self.ops.waiters(&Wait::Turn(row)).len() >= enough) {
            self.turns.end_pause(row, &mut self.ops);
        }
        true
    }

    /// The same for a transaction at a shared cursor. It only yields to an older one, so that no two wait for each other.
    pub(crate) fn await_transactions_turn(&mut self, key: OpKey, row: Row) -> bool {
        let reason = self.turns.pauses.get(&row).map(|pause| pause.reason);
        !matches!(reason, Some(Reason::Reserved(other)) if key.serial() <= other.serial()) && self.await_turn(key, row)
    }

    /// How many writes of a row have lost since the last one that was stored.
    fn losses_at(&mut self, (partition, group): Row) -> &mut u8 {
        match group {
            None => &mut self.cache[partition].sharing.lost_appends,
            Some(group) => &mut self.groups[group].cursor(partition).lost_claims,
        }
    }

    /// Notes that another broker has written a row first.
    pub(crate) fn write_lost(&mut self, row @ (partition, group): Row) {
        let losses = self.losses_at(row);
        *losses = losses.saturating_add(1);
        if *losses >= LOSSES_TO_ASK {
            self.cache[partition].sharing.note_conflict(self.mono_us);
            let group = group.map(|group| Arc::clone(&self.groups[group].name));
            self.tell(News::TurnWanted { partition: self.partition_name(partition), group });
        }
    }

    /// Notes that a row is written. It pauses unasked if a period has ended during its commit or just before.
    pub(crate) fn write_won(&mut self, row: Row) {
        *self.losses_at(row) = 0;
        if !self.is_store_shared() {
            return;
        }
        let route = if row.1.is_none() { self.route_of(row.0) } else { Route::Plain };
        let pause_us = self.turns.pause_on_us(route);
        let (period_us, pause_us) = if !self.cache[row.0].sharing.had_conflict(self.mono_us) {
            let pause_us = pause_us.min(UNCONTENDED_PAUSE_MAX_US);
            if !self.config.tells && row.1.is_some_and(|group| self.groups[group].spans.has(row.0)) {
                ((SPANS_PERIOD_PAUSES * pause_us).next_power_of_two(), pause_us)
            } else {
                (UNCONTENDED_PERIOD_US, pause_us)
            }
        } else if route == Route::Plain && (self.config.tells || row.1.is_none() && self.appends_may_move(row.0)) {
            (CONTENDED_PERIOD_US, pause_us)
        } else {
            ((PERIOD_PAUSES * pause_us).next_power_of_two(), pause_us)
        };
        let took_us = self.mono_us - self.jobs.current_started_us();
        if self.now_us().unsigned_abs() % period_us < took_us + pause_us / 2 {
            self.turns.begin(row, Pause { until_us: self.mono_us + pause_us, reason: Reason::OtherBroker });
        }
    }
}
