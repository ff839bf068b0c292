//! How acks move a cursor, and what happens to messages that fail.
//!
//! A message is open if it was acked with anything but `completed`. The cursor moves past the highest completed message
//! below the lowest open one, and completes everything on the way. An open message ends the run, and everything above
//! the cursor is delivered again.
//!
//! A failure counts against the message that failed. When a message has failed more often than the queue's retry limit
//! allows, it is given up: it becomes a dead letter, or is dropped if the queue keeps none. The cursor only has one
//! counter, which leads to four rules:
//!
//! - The counter belongs to the lowest message that has failed. It ends when the cursor passes that message, and the
//!   next message's count begins at 1. So if several messages always fail, each gets its own retries, one after the
//!   other, and the cursor passes none that was neither completed nor given up.
//! - A run counts one failure: that of the lowest message in the call that ended it. Failures reported after that are
//!   for messages that will be delivered again anyway. Such a failure only counts if its message is lower than the one
//!   that the run's failure was counted against.
//! - An expired lease does not count as a failure, and neither does `retry`. [Expired leases](Position::expired) have a
//!   count of their own.
//! - A failed message may stay open forever, neither failing again nor completed, while messages above it keep failing
//!   and ending the run. So the failures of all messages are counted too, for as long as the cursor does not move. When
//!   there are [`TOTAL_FAILURES_FACTOR`] times as many as one message may have, the lowest failed message is given up.

use queen_model::{
    delay::Delay,
    request::AckStatus,
    row::{CursorRow, Failures, Lease},
};

use super::Limits;

/// Before the cursor has to move, all messages together may fail this many times as often as a single one.
const TOTAL_FAILURES_FACTOR: i64 = 10;

/// A cursor's row without its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) version: i64,
    pub(crate) next: u64,
    pub(crate) run_end: u64,
    pub(crate) lease: Option<Lease>,
    pub(crate) failures: Failures,
    pub(crate) consumed: u64,
}

impl From<&CursorRow> for Position {
    fn from(row: &CursorRow) -> Self {
        let CursorRow { version, next, run_end, lease, failures, consumed, .. } = *row;
        Self { version, next, run_end, lease, failures, consumed }
    }
}

/// The effect of acks on a cursor.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CursorUpdate {
    /// The next offset to deliver.
    pub(crate) next: u64,
    pub(crate) failures: Failures,
    /// Whether the lease ends: the run is done, or the rest of it will be delivered again.
    pub(crate) released: bool,
    /// The message that is given up, if any.
    pub(crate) dead: Option<u64>,
    /// The open message that ends the run, unless one is given up.
    pub(crate) retried: Option<Retried>,
}

/// A message that will be delivered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retried {
    pub(crate) offset: u64,
    /// Which of its failures this is, from 1, if one was counted. Above the lowest failed message, all share a count.
    pub(crate) nth_failure: Option<i64>,
}

/// Of several acks for one message, the one with the highest severity counts.
pub(crate) fn severity(status: AckStatus) -> i8 {
    match status {
        AckStatus::Completed => 0,
        AckStatus::Retry => 1,
        AckStatus::Failed => 2,
        AckStatus::Dead => 3,
    }
}

/// Applies acks to a cursor. Their offsets have to be in the cursor's run: at or above `next` and below `run_end`.
pub(crate) fn apply_acks(position: &Position, retry_limit: i64, acks: &[(u64, AckStatus)]) -> CursorUpdate {
    let open = acks.iter().filter(|(_, status)| *status != AckStatus::Completed);
    let stop = open.min_by_key(|&&(offset, status)| (offset, -severity(status))).copied();
    let below = |offset: u64| stop.is_none_or(|(stop, _)| offset < stop);
    let completed = acks.iter().filter(|&&(offset, status)| status == AckStatus::Completed && below(offset));
    let next = completed.map(|&(offset, _)| offset + 1).max().unwrap_or(position.next);
    let failures = position.failures_at(next);
    let Some((stop, status)) = stop else {
        return CursorUpdate { next, failures, released: next >= position.run_end, dead: None, retried: None };
    };
    let mut nth_failure = None;
    let (failures, dead) = match status {
        AckStatus::Failed => {
            let charged = charge(failures, stop, position.lease.is_some());
            let is_exceeded = charged != failures && exceeds_limit(&charged, retry_limit);
            let nth = if charged.offset == stop { charged.count } else { charged.since_move - charged.count };
            nth_failure = (charged != failures).then_some(nth);
            (charged, is_exceeded.then_some(charged.offset))
        }
        AckStatus::Dead => (failures, Some(stop)),
        AckStatus::Retry | AckStatus::Completed => (failures, None),
    };
    match dead {
        Some(dead) => {
            let next = dead + 1;
            CursorUpdate { next, failures: position.failures_at(next), released: true, dead: Some(dead), retried: None }
        }
        None => {
            let retried = Some(Retried { offset: stop, nth_failure });
            CursorUpdate { next, failures, released: true, dead: None, retried }
        }
    }
}

impl Position {
    /// The failures that still count when the cursor has moved to `next`.
    pub(crate) fn failures_at(&self, next: u64) -> Failures {
        if next == self.next {
            return self.failures;
        }
        let expiries = self.failures.expiries.since(next);
        let delay = if self.failures.delay.offset < next { Delay::NONE } else { self.failures.delay };
        if self.failures.offset < next {
            Failures { expiries, delay, ..Failures::default() }
        } else {
            Failures { since_move: self.failures.count, expiries, delay, ..self.failures }
        }
    }

    /// The lease, unless it has expired.
    pub(crate) fn live_lease(&self, now_us: i64) -> Option<Lease> {
        self.lease.filter(|lease| lease.until_us > now_us)
    }

    /// The delay, unless it is over or its message lies below the start of the log.
    pub(crate) fn live_delay(&self, log_start: u64, now_us: i64) -> Option<Delay> {
        Some(self.failures.delay).filter(|delay| delay.holds(log_start, now_us))
    }

    /// The position with its lease ended, and counted as expired.
    pub(crate) fn expired(self) -> Self {
        if self.lease.is_none() || self.run_end <= self.next {
            return Self { lease: None, ..self };
        }
        let expiries = self.failures.expiries.plus_run(self.run_end);
        Self { lease: None, failures: Failures { expiries, ..self.failures }, ..self }
    }

    /// The retry limit for these acks. It is lower than the queue's if the failed message has few deliveries left.
    pub(crate) fn retry_limit(&self, limits: Limits, acks: &[(u64, AckStatus)]) -> i64 {
        let failed = acks.iter().filter(|(_, status)| *status == AckStatus::Failed).map(|(offset, _)| *offset);
        limits.retries(failed.min().map_or(0, |offset| self.failures.expiries.of(offset)))
    }
}

/// Adds a failure of a message. `ends_run` is `false` if it was reported after the run had ended.
fn charge(failures: Failures, offset: u64, ends_run: bool) -> Failures {
    let since_move = failures.since_move + i64::from(ends_run);
    if failures.count > 0 && offset > failures.offset {
        return Failures { since_move, ..failures };
    }
    let count = failures.of(offset);
    // Failures that were counted against other messages.
    let others = failures.since_move - count;
    if ends_run || others > 0 { Failures { offset, count: count + 1, since_move, ..failures } } else { failures }
}

/// Whether the lowest failed message is to be given up.
fn exceeds_limit(failures: &Failures, retry_limit: i64) -> bool {
    let limit = retry_limit.max(0);
    failures.count > limit || failures.since_move >= limit.saturating_add(1).saturating_mul(TOTAL_FAILURES_FACTOR)
}

#[cfg(test)]
mod tests {
    use AckStatus::{Completed, Dead, Failed, Retry};
    use queen_model::{expiries::Expiries, id::Uuid, row::Lease};

    use super::*;

    const NONE: Failures =
        Failures { offset: 0, count: 0, since_move: 0, expiries: Expiries::NONE, delay: Delay::NONE };

    /// A cursor with a leased run and failures of one message.
    fn at(next: u64, run_end: u64, offset: u64, count: i64) -> Position {
        let lease = Some(Lease { id: Uuid([1; 16]), until_us: 1, length_us: None });
        Position { version: 0, next, run_end, lease, failures: failures(offset, count), consumed: 0 }
    }

    /// Failures of one message since the cursor last moved.
    fn failures(offset: u64, count: i64) -> Failures {
        Failures { offset, count, since_move: count, ..NONE }
    }

    fn update(next: u64, failures: Failures, released: bool, dead: Option<u64>) -> CursorUpdate {
        CursorUpdate { next, failures, released, dead, retried: None }
    }

    /// An update without the message that is retried.
    fn apply_acks(position: &Position, retry_limit: i64, acks: &[(u64, AckStatus)]) -> CursorUpdate {
        CursorUpdate { retried: None, ..super::apply_acks(position, retry_limit, acks) }
    }

    #[test]
    fn a_retried_message_is_named_with_the_failure_that_was_counted() {
        let retried = |position: Position, acks: &[(u64, AckStatus)]| {
            super::apply_acks(&position, 3, acks).retried.map(|retried| (retried.offset, retried.nth_failure))
        };
        assert_eq!(retried(at(0, 3, 1, 2), &[(0, Completed), (1, Failed), (2, Failed)]), Some((1, Some(3))));
        assert_eq!(retried(at(0, 3, 1, 2), &[(2, Failed)]), Some((2, Some(1))));
        assert_eq!(retried(at(0, 3, 1, 2), &[(1, Retry)]), Some((1, None)));
        assert_eq!(retried(Position { lease: None, ..at(0, 3, 1, 2) }, &[(1, Failed)]), Some((1, None)));
        assert_eq!(retried(at(0, 3, 1, 3), &[(1, Failed)]), None);
    }

    #[test]
    fn acking_a_message_completes_those_below_it() {
        assert_eq!(apply_acks(&at(0, 5, 0, 1), 3, &[(2, Completed)]), update(3, NONE, false, None));
        assert_eq!(apply_acks(&at(0, 5, 0, 1), 3, &[(4, Completed), (0, Completed)]), update(5, NONE, true, None));
    }

    #[test]
    fn the_cursor_stops_at_the_lowest_failed_message() {
        let acks = [(0, Completed), (1, Failed), (2, Completed)];
        assert_eq!(apply_acks(&at(0, 3, 0, 0), 3, &acks), update(1, failures(1, 1), true, None));
        assert_eq!(apply_acks(&at(0, 3, 0, 0), 3, &[(2, Failed)]), update(0, failures(2, 1), true, None));
        assert_eq!(apply_acks(&at(0, 3, 0, 2), 3, &[(2, Retry)]), update(0, failures(0, 2), true, None));
    }

    #[test]
    fn a_message_that_exceeds_the_retry_limit_is_given_up() {
        assert_eq!(apply_acks(&at(0, 3, 1, 2), 3, &[(1, Failed)]), update(0, failures(1, 3), true, None));
        assert_eq!(apply_acks(&at(0, 3, 1, 3), 3, &[(1, Failed)]), update(2, NONE, true, Some(1)));
        assert_eq!(apply_acks(&at(0, 3, 0, 0), -1, &[(0, Failed)]), update(1, NONE, true, Some(0)));
    }

    #[test]
    fn a_dead_letter_completes_the_messages_below_it() {
        assert_eq!(apply_acks(&at(0, 3, 0, 1), 3, &[(2, Dead)]), update(3, NONE, true, Some(2)));
        assert_eq!(apply_acks(&at(0, 3, 0, 0), 3, &[(1, Dead), (2, Dead)]), update(2, NONE, true, Some(1)));
    }

    #[test]
    fn the_most_severe_status_of_a_message_counts() {
        let acks = [(1, Retry), (1, Dead), (1, Failed)];
        assert_eq!(apply_acks(&at(0, 3, 0, 0), 3, &acks), update(2, NONE, true, Some(1)));
        assert_eq!(apply_acks(&at(0, 3, 0, 0), 3, &acks[..1]), update(0, NONE, true, None));
        assert_eq!(apply_acks(&at(0, 3, 0, 0), 3, &[(1, Retry), (1, Failed)]), update(0, failures(1, 1), true, None));
    }

    /// The count of a message that fails and then succeeds does not pass on to the next one.
    #[test]
    fn each_message_has_a_failure_count_of_its_own() {
        let (passed, reached) = (at(0, 5, 0, 3), at(0, 5, 2, 3));
        assert_eq!(apply_acks(&passed, 3, &[(0, Completed)]), update(1, NONE, false, None));
        assert_eq!(apply_acks(&passed, 3, &[(0, Completed), (1, Failed)]), update(1, failures(1, 1), true, None));
        let passed_two = apply_acks(&reached, 3, &[(1, Completed)]);
        assert_eq!(passed_two, update(2, failures(2, 3), false, None), "the failed message is still ahead");
        let both = Failures { offset: 1, count: 1, since_move: 4, ..NONE };
        assert_eq!(apply_acks(&reached, 3, &[(1, Failed)]), update(0, both, true, None));
        let last = apply_acks(&at(0, 5, 2, 3), 3, &[(1, Completed), (2, Failed)]);
        assert_eq!(last, update(3, NONE, true, Some(2)), "it keeps its own count");
    }

    #[test]
    fn a_failure_reported_after_the_run_ended_does_not_count() {
        let given_back = Position { lease: None, ..at(0, 3, 0, 3) };
        assert_eq!(apply_acks(&given_back, 3, &[(1, Failed)]), update(0, failures(0, 3), true, None));
        assert_eq!(apply_acks(&given_back, 3, &[(1, Dead)]), update(2, NONE, true, Some(1)));
    }

    /// Acks runs until a message is given up. Returns that message and the number of runs.
    fn given_up(retry_limit: i64, mut ack: impl FnMut(i64) -> Vec<u64>) -> (u64, i64) {
        let mut position = at(0, 5, 0, 0);
        for run in 1.. {
            position.lease = at(0, 5, 0, 0).lease;
            for failed in ack(run) {
                let update = apply_acks(&position, retry_limit, &[(failed, Failed)]);
                if let Some(dead) = update.dead {
                    assert_eq!(update.next, dead + 1);
                    return (dead, run);
                }
                assert_eq!(update.next, 0);
                (position.failures, position.lease) = (update.failures, None);
            }
        }
        unreachable!("runs have no end")
    }

    /// Otherwise the cursor would pass the lower one without a dead letter.
    #[test]
    fn the_lowest_of_several_failing_messages_is_given_up_first() {
        for retry_limit in [0, 1, 3, 100] {
            let tries = retry_limit + 1;
            let in_turn = given_up(retry_limit, |run| vec![[1, 3, 4][(run - 1) as usize % 3]]);
            assert_eq!(in_turn, (1, 3 * tries - 2));
            // All failures of a run are reported, the highest first.
            assert_eq!(given_up(retry_limit, |_| vec![3, 1]), (1 + 2 * u64::from(tries == 1), tries));
        }
    }

    #[test]
    fn a_message_that_stays_open_does_not_block_the_others_forever() {
        for retry_limit in [1, 3, 100] {
            let failed_once = given_up(retry_limit, |run| vec![if run == 1 { 1 } else { 4 }]);
            assert_eq!(failed_once, (1, TOTAL_FAILURES_FACTOR * (retry_limit + 1)));
        }
        let forever = apply_acks(&at(0, 5, 1, i64::MAX / 2), i64::MAX, &[(1, Failed)]);
        assert_eq!(forever.dead, None);
    }
}
