//! The rules for what a group gets next, as pure functions: what may be delivered, when a message comes alone, what a failure
//! costs, and when a message is given up. Partition leases, leases per message and share groups all go by them.
//!
//! A delivery ends badly by a failure that the consumer reports, or by an expired lease. The retry limit counts only failures,
//! so a slow consumer or a restart uses none of it up. The delivery limit counts both. The next claim counts an expired lease, for
//! every message that it still held. A claim that would exceed the limit gives the message up instead.
//!
//! Neither an expired lease nor a batch that fails as a whole tells which of its messages was the cause. So a message gets its
//! last retry alone, and the others are not given up with the guilty one.
//!
//! The counts are in a cursor's [`run`] under a partition lease, and in its [`ledger`] otherwise.

mod decoded;
pub(crate) mod ledger;
mod run;
mod turn;

pub(crate) use self::{
    decoded::DecodedSpans,
    ledger::{Ledger, Settlement, spans_of_run},
    run::{CursorUpdate, Position, Retried, apply_acks, severity},
    turn::Turn,
};

use queen_model::{delay::Backoff, options::QueueOptions, request::AckStatus, row::Failures, spans::Span};

/// When messages are given up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// How often a failed message is retried.
    retries: i64,
    /// A message is given up after this many failed or expired deliveries. 0 means no limit.
    deliveries: i64,
}

/// What a claim may do with a message whose turn it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Deliver,
    /// It is delivered with no other.
    Alone,
    GiveUp,
}

/// What an ack makes of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Done,
    /// Its consumer asks for a dead letter, and gets one even if the queue keeps none of its own accord.
    Rejected,
    GivenUp,
    Retry {
        has_failed: bool,
    },
}

impl Limits {
    pub(crate) fn of(options: &QueueOptions) -> Self {
        Self { retries: options.retry_limit, deliveries: options.delivery_limit }
    }

    /// A share group has only a delivery limit.
    pub(crate) fn of_share(deliveries: i64) -> Self {
        Self { retries: i64::MAX, deliveries }
    }

    /// For a message with this many failures and expired leases together, and of the latter alone.
    pub(crate) fn verdict(self, attempts: i64, expiries: u32) -> Verdict {
        if self.deliveries > 0 && attempts >= self.deliveries {
            Verdict::GiveUp
        } else if attempts > 0 && attempts - i64::from(expiries) >= self.retries(expiries) {
            Verdict::Alone
        } else {
            Verdict::Deliver
        }
    }

    /// The same for the messages of a run from an offset on, with the offset up to which a claim may take them. Those below
    /// `suspects_end` come alone, because a run counts the failures of one message only.
    pub(crate) fn verdict_in_run(self, failures: &Failures, from: u64, suspects_end: u64) -> (Verdict, u64) {
        let at = |offset| self.verdict(failures.attempts(offset), failures.expiries.of(offset));
        match at(from) {
            Verdict::Deliver if from < suspects_end => (Verdict::Alone, from + 1),
            Verdict::Deliver if failures.offset > from && at(failures.offset) != Verdict::Deliver => {
                (Verdict::Deliver, failures.offset)
            }
            Verdict::Deliver => (Verdict::Deliver, u64::MAX),
            verdict => (verdict, from + 1),
        }
    }

    /// How often a message may fail and be retried, after this many expired leases.
    pub(crate) fn retries(self, expiries: u32) -> i64 {
        if self.deliveries > 0 { self.retries.min(self.deliveries - 1 - i64::from(expiries)) } else { self.retries }
    }

    /// A delivery fails once, however often that is reported.
    pub(crate) fn fate(self, span: &Span, status: AckStatus) -> Fate {
        let has_failed = status == AckStatus::Failed && span.hold.lease_id().is_some();
        match status {
            AckStatus::Completed => Fate::Done,
            AckStatus::Dead => Fate::Rejected,
            _ if has_failed && i64::from(span.failures) >= self.retries(span.expiries) => Fate::GivenUp,
            _ => Fate::Retry { has_failed },
        }
    }
}

impl Verdict {
    /// Whether a claim may act on it, if it has messages already, or has given some up.
    pub(crate) fn may_follow(self, has_messages: bool, has_given_up: bool) -> bool {
        match self {
            Self::Deliver => !has_given_up,
            Self::Alone => !has_messages && !has_given_up,
            Self::GiveUp => !has_messages,
        }
    }
}

/// The delay of a retry: the one that its consumer names, or else what this failure costs, if one was counted.
pub(crate) fn delay_ms(
    named_ms: Option<u64>,
    nth_failure: Option<i64>,
    (backoff, fixed_ms): (Backoff, u64),
    random: impl FnOnce() -> u64,
) -> Option<u64> {
    named_ms.or_else(|| nth_failure.map(|nth| if backoff.is_on() { backoff.delay_ms(nth, random()) } else { fixed_ms }))
}

#[cfg(test)]
mod tests {
    use queen_model::{expiries::Expiries, id::Uuid, row::Lease, spans::Hold};

    use super::{Verdict::*, *};

    const LIMITS: Limits = Limits { retries: 2, deliveries: 4 };

    #[test]
    fn a_message_has_its_last_retry_alone_and_is_given_up_at_the_limit() {
        let table = [
            (0, 0, Deliver),
            (1, 0, Deliver),
            (2, 2, Deliver),
            (2, 0, Alone),
            (3, 3, Alone),
            (4, 0, GiveUp),
            (9, 9, GiveUp),
        ];
        for (attempts, expiries, verdict) in table {
            assert_eq!(LIMITS.verdict(attempts, expiries), verdict, "{attempts} with {expiries} expired");
            assert_eq!(Limits::of_share(0).verdict(attempts, expiries), Deliver);
        }
    }

    #[test]
    fn a_run_ends_before_a_message_that_is_not_delivered_with_others() {
        let failures = Failures { offset: 5, count: 2, expiries: Expiries::NONE.plus_run(9), ..Failures::default() };
        for (from, wanted) in [(0, (Deliver, 5)), (5, (Alone, 6)), (6, (Deliver, u64::MAX))] {
            assert_eq!(LIMITS.verdict_in_run(&failures, from, 0), wanted, "from {from}");
        }
        assert_eq!(LIMITS.verdict_in_run(&failures, 6, 7), (Alone, 7));
    }

    #[test]
    fn a_claim_has_ordinary_messages_or_one_alone_or_gives_up() {
        for (verdict, wanted) in
            [(Deliver, [true, true, false]), (Alone, [true, false, false]), (GiveUp, [true, false, true])]
        {
            assert_eq!(
                [(false, false), (true, false), (false, true)].map(|has| verdict.may_follow(has.0, has.1)),
                wanted
            );
        }
    }

    #[test]
    fn a_failure_counts_once_and_towards_both_limits() {
        let leased = Hold::Leased(Lease { id: Uuid([1; 16]), until_us: 1, length_us: None });
        for (failures, expiries, hold, status, fate) in [
            (1, 1, leased, AckStatus::Failed, Fate::Retry { has_failed: true }),
            (2, 0, leased, AckStatus::Failed, Fate::GivenUp),
            (1, 2, leased, AckStatus::Failed, Fate::GivenUp),
            (2, 0, Hold::Due, AckStatus::Failed, Fate::Retry { has_failed: false }),
            (2, 0, leased, AckStatus::Retry, Fate::Retry { has_failed: false }),
            (0, 0, leased, AckStatus::Dead, Fate::Rejected),
            (2, 1, leased, AckStatus::Completed, Fate::Done),
        ] {
            assert_eq!(LIMITS.fate(&Span { from: 0, to: 1, failures, expiries, hold }, status), fate);
        }
    }

    #[test]
    fn a_named_delay_goes_before_that_of_the_queue() {
        for (named, nth, wanted) in [(Some(0), Some(1), Some(0)), (None, Some(1), Some(7)), (None, None, None)] {
            assert_eq!(delay_ms(named, nth, (Backoff::default(), 7), || 0), wanted);
        }
    }
}
