//! Fires the timers of one partition in a transaction of the log's own, which appends their messages and removes them.
//!
//! If the store refuses that, a second transaction postpones them. From then on each is tried alone, and in the end it
//! becomes a dead letter. A store that is unavailable does not count as a refusal, nor does a
//! [missing key](super::keyless).

use std::sync::Arc;

use queen_model::{
    record::{Record, Records, encode},
    request::{PushPart, PushPartResult, Pushed},
    row::DeadLetter,
    store::Load,
    timer::{DEAD_GROUP, DEAD_OFFSET, TimerChange, TimerLoad, TimerName, TimerRow, TimerWrite, TimersFound},
    transaction::{Rollback, TransactionRequest},
};

use super::{Round, TimerPlan, Timers, keyless::is_missing_key};
use crate::{OpKey, Resolution, features::Core, meter::HashMap};

/// A timer that is refused this often becomes a dead letter.
const ATTEMPTS_MAX: u32 = 5;

/// The pause after the first refusal. It doubles with each, up to the maximum.
const PAUSE_FIRST_US: i64 = 1_000_000;
const PAUSE_MAX_US: i64 = 60_000_000;

/// What a transaction of the log's own does with timers.
#[derive(Debug)]
pub(crate) struct Firing {
    /// The timers, in the order in which they were due.
    rows: Vec<TimerRow>,
    action: Action,
    outcome: Outcome,
}

#[derive(Debug)]
enum Action {
    Append,
    /// They are tried again later, because of this error.
    Postpone(Box<str>),
    /// The only one becomes a dead letter with this error.
    Bury(Box<str>),
}

#[derive(Debug)]
enum Outcome {
    /// There is none yet. If the transaction ends so, the store was unavailable.
    Failed,
    /// A timer was changed by somebody else, or an earlier one has appeared.
    Lost,
    Refused(Box<str>),
    /// It is committed, with this many new messages.
    Done(u64),
}

impl Firing {
    /// The request of its transaction.
    pub(crate) fn request(&self) -> TransactionRequest {
        let pushes = if matches!(self.action, Action::Append) { vec![push_of(&self.rows)] } else { Vec::new() };
        TransactionRequest {
            tenant: self.rows[0].tenant,
            pushes,
            skips_duplicates: true,
            ..TransactionRequest::default()
        }
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &TimerName> {
        self.rows.iter().map(|row| &row.name)
    }

    pub(crate) fn lost(&mut self) {
        self.outcome = Outcome::Lost;
    }

    pub(crate) fn refused(&mut self, reason: &str) {
        self.outcome = Outcome::Refused(reason.into());
    }

    pub(crate) fn committed(&mut self, pushes: &[PushPartResult]) {
        let messages = pushes.iter().flat_map(|part| &part.messages);
        let appended = messages.filter(|message| matches!(message, Pushed::Queued { .. })).count();
        self.outcome = Outcome::Done(appended as u64);
    }

    /// Makes the timers that [follow an ack](TimerRow::follows_ack) no duplicates. `known` has the originals of its messages.
    pub(crate) fn ignore_acked_originals(&self, known: &mut [Option<(u64, i64)>]) {
        if self.rows.iter().any(|row| row.follows_ack) {
            for (row, known) in in_order_of_ids(&self.rows).into_iter().zip(known) {
                known.take_if(|_| row.follows_ack);
            }
        }
    }

    fn writes(&self) -> Vec<TimerWrite> {
        let write = |(at, row): (usize, &TimerRow)| {
            let is_last = at + 1 == self.rows.len();
            let change = match &self.action {
                Action::Append if is_last && row.attempts == 0 => TimerChange::RemoveInOrder,
                Action::Append | Action::Bury(_) => TimerChange::Remove,
                Action::Postpone(error) => TimerChange::Postpone {
                    for_us: (PAUSE_FIRST_US << row.attempts.min(6)).min(PAUSE_MAX_US),
                    attempts: row.attempts.saturating_add(1),
                    error: error.clone(),
                },
            };
            TimerWrite { tenant: row.tenant, name: row.name.clone(), expect: Some(row.number), change }
        };
        self.rows.iter().enumerate().map(write).collect()
    }

    /// Decides the writes of a firing. Returns `None` while rows are being read or created. `held` has its timers if they
    /// were read again.
    pub(crate) fn decide(
        &mut self,
        core: &mut Core,
        key: OpKey,
        held: Option<&TimersFound>,
    ) -> Result<Option<TimerPlan>, Rollback> {
        let TimerRow { tenant, name, message, .. } = &self.rows[0];
        if !matches!(self.action, Action::Postpone(_)) {
            match (core.resolve_queue(key, *tenant, &name.queue, false), held) {
                (Resolution::Found(_), _) => {}
                (Resolution::Pending, _) => return Ok(None),
                // The queue may just have been deleted with its timers. Then it must not be created again.
                (Resolution::Absent, None) => {
                    core.read_own(key, Load::Timers(TimerLoad::Named(*tenant, vec![name.clone()])));
                    return Ok(None);
                }
                (Resolution::Absent, Some(held)) if held.rows.is_empty() => {
                    self.lost();
                    return Err(Rollback::QueueGone { part: 0 });
                }
                (Resolution::Absent, Some(_)) => {}
            }
        }
        let mut letter = None;
        if let Action::Bury(error) = &self.action {
            let part = PushPart::new(Arc::clone(&name.queue), Arc::clone(&message.partition), Records::default());
            let Resolution::Found(partition) = core.resolve_part(key, *tenant, &part) else { return Ok(None) };
            let (id, row, mut record) = (core.new_id(), &self.rows[0], Vec::new());
            encode(&mut record, &Record { message_id: None, ..row.record() });
            let queue = &core.cache.queue_of(partition).row;
            letter = Some(DeadLetter {
                id,
                partition: core.cache[partition].id,
                offset: DEAD_OFFSET,
                group: DEAD_GROUP.into(),
                transaction_id: message.transaction_id.to_string(),
                error: error.to_string(),
                retries: row.attempts.into(),
                record,
                encrypted_in: (row.is_encrypted || core.encrypts(queue)).then_some(queue.id),
            });
        }
        Ok(Some(TimerPlan { writes: self.writes(), results: Vec::new(), letter }))
    }
}

/// Divides timers into those that fire together, and keeps their order. One that has failed before, or will, is alone.
pub(super) fn by_partition(rows: Vec<TimerRow>) -> Vec<Vec<TimerRow>> {
    let (mut groups, mut places) = (Vec::new(), HashMap::default());
    for row in rows {
        let target = (row.tenant, Arc::clone(&row.name.queue), Arc::clone(&row.message.partition));
        let is_alone = row.attempts > 0 || row.unreadable.is_some();
        let at = if is_alone { groups.len() } else { *places.entry(target).or_insert(groups.len()) };
        if at == groups.len() {
            groups.push(Vec::new());
        }
        groups[at].push(row);
    }
    groups
}

/// Timers in the order of their messages. That differs from the order of the rows if a delay was negative.
fn in_order_of_ids(rows: &[TimerRow]) -> Vec<&TimerRow> {
    let mut sorted: Vec<_> = rows.iter().collect();
    sorted.sort_by_key(|row| row.message_id());
    sorted
}

fn push_of(rows: &[TimerRow]) -> PushPart {
    let mut records = Records::default();
    in_order_of_ids(rows).into_iter().for_each(|row| records.push(&row.record()));
    PushPart::new(Arc::clone(&rows[0].name.queue), Arc::clone(&rows[0].message.partition), records)
}

impl Timers {
    /// Starts to fire timers that [belong together](by_partition).
    pub(super) fn fire(&mut self, rows: Vec<TimerRow>) {
        // A damaged payload stays as it is, for an operator to see.
        let action = rows[0].unreadable.clone().map_or(Action::Append, Action::Postpone);
        self.spawn_firing(rows, action);
    }

    fn spawn_firing(&mut self, rows: Vec<TimerRow>, action: Action) {
        self.unstarted.push(Firing { rows, action, outcome: Outcome::Failed });
    }

    /// Counts a firing that has ended, or goes on with the next action.
    pub(crate) fn firing_ended(&mut self, core: &mut Core, Firing { rows, action, outcome }: Firing) {
        let lacks_key = matches!(&outcome, Outcome::Refused(reason) if is_missing_key(reason));
        if lacks_key {
            self.wait_for_key(&rows[0], core.mono_us);
        }
        let Round::Firing(tally) = &mut self.round else { unreachable!("a firing is part of a round") };
        let (figures, count) = (&mut self.figures, rows.len() as u64);
        match (outcome, action) {
            _ if lacks_key => {}
            (Outcome::Refused(error), Action::Append) if rows[0].attempts >= ATTEMPTS_MAX - 1 => {
                return self.spawn_firing(rows, Action::Bury(error));
            }
            (Outcome::Refused(error), Action::Append) | (Outcome::Refused(_), Action::Bury(error)) => {
                return self.spawn_firing(rows, Action::Postpone(error));
            }
            (Outcome::Failed, _) | (Outcome::Refused(_), Action::Postpone(_)) => tally.any_failed = true,
            (Outcome::Lost, _) => tally.any_lost = true,
            (Outcome::Done(appended), action) => {
                tally.any_done = true;
                match action {
                    Action::Append => {
                        figures.fired += appended;
                        figures.duplicates += count - appended;
                    }
                    Action::Postpone(_) => figures.postponed += count,
                    Action::Bury(_) => figures.dead += count,
                }
            }
        }
        tally.running -= 1;
        self.end_round(core);
    }
}
