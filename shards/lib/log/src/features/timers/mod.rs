//! [Timers](queen_model::timer): when the log looks for those that are due, and what it counts.
//!
//! Pending timers are in the store alone. The log works in rounds: it reads the timers that are due and the times of the
//! next few, [fires](firing) them, and sleeps until the next is due. Clients [schedule and cancel](ops) them in
//! transactions.
//!
//! Any broker may fire any timer. So that they seldom get in each other's way, a broker leaves those that another one has
//! scheduled alone until they are overdue.

mod firing;
mod keyless;
pub(crate) mod ops;
mod turns;

use std::{collections::VecDeque, mem};

use queen_model::{
    store::{Load, Work},
    timer::{Due, TimerChange, TimerFigures, TimerLoad, TimerMode, TimerRow, TimerWrite, TimersFound, first_due_us},
};

use self::{keyless::Keyless, turns::Turns};
use super::{Core, FeatureJob};
use crate::LogConfig;

pub(crate) use self::{firing::Firing, ops::TimerPlan};
/// The most timers in a round. After rounds that were lost, as few as a sixteenth: a small one is lost less often.
const ROUND_TIMERS: u32 = 256;
const HALVINGS_MAX: u32 = 4;

/// What the segment of a firing counts as in a step.
const SEGMENT_ROWS: usize = 2;

/// For how long a timer is left to the broker that has scheduled it, and by how much more the others differ.
const GRACE_US: i64 = 250_000;
const JITTER_US: u64 = 20_000;

/// Of how many timers a look reads the times, to find the next of this broker among those of others.
const UPCOMING_SHARED: u32 = 64;

/// The longest time between two looks. Another broker may have scheduled a timer and died.
const INTERVAL_SHARED_US: u64 = 2_000_000;

/// The same without other brokers, while timers are pending. The store's clock may have been set forward.
const INTERVAL_ALONE_US: u64 = 10_000_000;

/// The pause after a failure of the store, and between looks while firing is paused.
const RETRY_US: u64 = 1_000_000;

/// The pause while more timers are due than a look has read, and those are left to other brokers.
const BEHIND_OTHERS_US: u64 = 10_000;

/// A broker pauses for up to this long for each round that it has lost in a row, and so lets the winner go on.
const LOSS_PAUSE_US: u64 = 20_000;

/// The shortest time between two counts of the pending timers.
const COUNT_INTERVAL_US: u64 = 500_000;

/// The state of the rounds.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    mode: TimerMode,
    /// This broker's number in the rows that it schedules.
    broker: i64,
    /// The store's time at the first look. Older timers may be this broker's, from before its start.
    started_us: Option<i64>,
    /// When to look next, once the round has ended.
    look_us: Option<u64>,
    round: Round,
    /// Rounds that were lost lately, less those that were not.
    losses: u32,
    /// When the pending timers were last counted, and whether this broker has changed them since.
    counted_us: Option<u64>,
    is_count_stale: bool,
    figures: TimerFigures,
    keyless: Keyless,
    turns: Turns,
    unstarted: Vec<Firing>,
}

/// How far a round is.
#[derive(Debug, Default)]
enum Round {
    #[default]
    Idle,
    /// The timers that are due are being read.
    Looking,
    /// They are being fired.
    Firing(Tally),
}

/// What has become of the firings of a round so far.
#[derive(Debug, Default)]
struct Tally {
    running: usize,
    /// The firings of its later steps, and the rows of a step.
    waiting: VecDeque<Vec<TimerRow>>,
    step_rows: usize,
    /// Whether more timers were due than the round has.
    more: bool,
    any_done: bool,
    any_lost: bool,
    any_failed: bool,
}

fn broker_number(config: &LogConfig) -> i64 {
    (config.seed | 1).cast_signed()
}

impl Timers {
    pub(crate) fn new(config: &LogConfig) -> Self {
        Self { broker: broker_number(config), ..Self::default() }
    }

    pub(crate) fn set_mode(&mut self, mode: TimerMode, mono_us: u64) {
        if mem::replace(&mut self.mode, mode) != mode {
            self.is_count_stale = true;
            self.look_by(mono_us);
        }
    }

    pub(crate) fn figures(&self) -> TimerFigures {
        self.figures
    }

    /// Takes the firings that have yet to get their transactions.
    pub(crate) fn take_firings(&mut self) -> Vec<Firing> {
        mem::take(&mut self.unstarted)
    }

    /// When the next look is due, on the monotonic clock.
    pub(crate) fn due_us(&self) -> Option<u64> {
        self.look_us.filter(|_| self.mode != TimerMode::Off && matches!(self.round, Round::Idle))
    }

    /// Has the log look at this time at the latest.
    pub(crate) fn look_by(&mut self, mono_us: u64) {
        self.look_us = Some(self.look_us.map_or(mono_us, |look_us| look_us.min(mono_us)));
    }

    /// Notes that the store's time could not be read, without which nothing begins.
    pub(crate) fn clock_failed(&mut self, mono_us: u64) {
        self.look_us = Some(mono_us + RETRY_US);
    }

    /// Notes that this broker has added or removed timers.
    pub(crate) fn changed(&mut self, mono_us: u64) {
        self.is_count_stale = true;
        self.look_by(mono_us + COUNT_INTERVAL_US);
    }

    /// Leaves the timers of this one's queue alone for a while, and goes on with those behind them.
    fn wait_for_key(&mut self, row: &TimerRow, mono_us: u64) {
        self.keyless.add(row, mono_us);
        self.look_by(mono_us);
    }

    /// From when on this broker fires a timer, by the store's clock.
    fn turn_us(&self, due: Due, is_shared: bool) -> i64 {
        let is_older = self.started_us.is_some_and(|started_us| due.written_us < started_us);
        let is_own = !is_shared || due.broker == self.broker || is_older;
        if is_own { due.at_us } else { due.at_us + GRACE_US }
    }

    /// Begins a round and returns what it reads.
    fn begin(&mut self, is_shared: bool, mono_us: u64) -> TimerLoad {
        (self.round, self.look_us) = (Round::Looking, None);
        let count_us = self.counted_us.map_or(0, |counted_us| counted_us + COUNT_INTERVAL_US);
        let counts = (is_shared || self.is_count_stale) && count_us <= mono_us;
        if counts {
            (self.counted_us, self.is_count_stale) = (Some(mono_us), false);
        } else if self.is_count_stale {
            self.look_by(count_us);
        }
        let limit = if self.mode == TimerMode::Firing { ROUND_TIMERS >> self.losses.saturating_sub(1) } else { 1 };
        let except = self.keyless.left_out(mono_us);
        if let Some(retry_us) = self.keyless.retry_us() {
            self.look_by(retry_us);
        }
        let from_tenant = self.turns.next_tenant();
        TimerLoad::Due { limit, upcoming: if is_shared { UPCOMING_SHARED } else { 1 }, counts, except, from_tenant }
    }

    /// Begins a round if one is due.
    pub(crate) fn emit(&mut self, core: &mut Core) {
        if self.due_us().is_some_and(|due_us| due_us <= core.mono_us) {
            let load = self.begin(core.is_store_shared(), core.mono_us);
            core.start_feature_job(FeatureJob::Timers, Work::Load(Load::Timers(load)));
        }
    }

    /// Handles a look that has failed.
    pub(crate) fn look_failed(&mut self, core: &mut Core) {
        (self.round, self.is_count_stale) = (Round::Idle, true);
        self.look_us = Some(core.mono_us + RETRY_US);
    }

    /// Fires what a look has found, and decides when to look again.
    pub(crate) fn look_done(&mut self, core: &mut Core, found: TimersFound) {
        let TimersFound { mut rows, more, upcoming, pending, now_us } = found;
        core.read_clock(now_us);
        let (is_shared, mono_us) = (core.is_store_shared(), core.mono_us);
        self.round = Round::Idle;
        self.started_us.get_or_insert(now_us);
        self.figures.pending = pending.unwrap_or(self.figures.pending);
        let first_us = rows.first().map(|first| first.due.at_us).into_iter().chain(self.keyless.first_due_us()).min();
        if self.turns.next_tenant().is_some() {
            // Other tenants have timers left, and perhaps older ones.
            self.look_by(mono_us);
        } else {
            self.figures.overdue_us = first_us.map_or(0, |first_us| now_us.abs_diff(first_us));
        }
        self.turns.advance(&rows, more && self.mode == TimerMode::Firing);
        if is_shared {
            self.look_by(mono_us + INTERVAL_SHARED_US);
        } else if !rows.is_empty() || !upcoming.is_empty() {
            self.look_by(mono_us + INTERVAL_ALONE_US);
        }
        if self.mode != TimerMode::Firing {
            if !rows.is_empty() || !upcoming.is_empty() {
                self.look_by(mono_us + RETRY_US);
            }
            return;
        }
        rows.iter().filter(|row| keyless::lacks_key(row)).for_each(|row| self.wait_for_key(row, mono_us));
        rows.retain(|row| !self.keyless.has(row));
        let jitter_us = (core.draw() % JITTER_US).cast_signed();
        let mut next_us = Vec::new();
        let mut wait_for = |due: Due, turn_us: i64| {
            next_us.push(if turn_us > due.at_us { turn_us + jitter_us } else { turn_us });
        };
        let mut tally = Tally { more, step_rows: core.pacing.step_rows(core.mono_us) as usize, ..Tally::default() };
        for rows in firing::by_partition(rows) {
            let turns = rows.iter().map(|row| (row.due, self.turn_us(row.due, is_shared)));
            let (due, turn_us) = turns.min_by_key(|(_, turn_us)| *turn_us).expect("no group is empty");
            if turn_us <= now_us {
                tally.waiting.push_back(rows);
            } else {
                wait_for(due, turn_us);
            }
        }
        upcoming.iter().for_each(|&due| wait_for(due, self.turn_us(due, is_shared)));
        // Behind those that were read may be one of this broker.
        next_us.extend(upcoming.get(UPCOMING_SHARED as usize - 1).map(|last| last.at_us));
        if let Some(at_us) = next_us.into_iter().min() {
            self.look_by(core.clock.mono_of(at_us, mono_us));
        }
        if !tally.waiting.is_empty() {
            self.fire_step(tally);
        } else if more {
            self.look_by(mono_us + BEHIND_OTHERS_US);
        }
    }

    /// Starts the next firings of a round. No two are of the same partition, unless one has failed before.
    fn fire_step(&mut self, mut tally: Tally) {
        let mut rows_left = tally.step_rows;
        while rows_left > 0
            && let Some(mut rows) = tally.waiting.pop_front()
        {
            if rows.len() > tally.step_rows {
                tally.waiting.push_front(rows.split_off(tally.step_rows));
            }
            rows_left = rows_left.saturating_sub(rows.len() + SEGMENT_ROWS);
            tally.running += 1;
            self.fire(rows);
        }
        self.round = Round::Firing(tally);
    }

    /// Takes the next step or ends the round, if no firing is running. After a mishap the rest is read again.
    fn end_round(&mut self, core: &mut Core) {
        let Round::Firing(tally @ Tally { running: 0, .. }) = &mut self.round else { return };
        let tally = mem::take(tally);
        let Tally { any_done, any_lost, any_failed, .. } = tally;
        if !(tally.waiting.is_empty() || any_lost || any_failed) && self.mode == TimerMode::Firing {
            return self.fire_step(tally);
        }
        let more = tally.more || !tally.waiting.is_empty();
        let (random, is_shared, mono_us) = (core.draw(), core.is_store_shared(), core.mono_us);
        self.round = Round::Idle;
        if any_done {
            self.losses = self.losses.saturating_sub(1);
        } else if any_lost {
            self.losses = (self.losses + 1).min(HALVINGS_MAX + 1);
        }
        if is_shared && any_lost && !any_done && self.losses > 1 {
            self.look_us = Some(mono_us + random % (u64::from(self.losses) * LOSS_PAUSE_US));
        } else if any_lost || more && any_done {
            self.look_by(mono_us);
        } else if any_failed {
            self.look_by(mono_us + RETRY_US);
        }
    }

    /// Notes the writes of timers that were committed at `now_us`.
    pub(crate) fn note_written(&mut self, core: &mut Core, writes: &[TimerWrite], now_us: i64) {
        for write in writes {
            self.changed(core.mono_us);
            let due_us = match write.change {
                TimerChange::Schedule { delay_us, .. } => first_due_us(now_us, delay_us),
                TimerChange::Postpone { for_us, .. } => now_us + for_us,
                TimerChange::Remove | TimerChange::RemoveInOrder => continue,
            };
            self.look_by(core.clock.mono_of(due_us, core.mono_us));
        }
    }
}

#[cfg(feature = "invariants")]
impl Timers {
    /// Checks the round against the looks in flight and the transactions that fire timers.
    pub(crate) fn check(&self, looks: usize, firings: usize) {
        let expected = match &self.round {
            Round::Idle => (0, 0),
            Round::Looking => (1, 0),
            Round::Firing(tally) => (0, tally.running.max(1)),
        };
        assert_eq!((looks, firings), expected, "the work of a round of timers");
    }
}
