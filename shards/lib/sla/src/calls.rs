//! The calls to one queue, as their callers see them: from their arrival to their end.

use std::{ops::AddAssign, sync::Arc};

use queen_ids::{NoReplyReason, TenantId};

use crate::{
    Compliance, Reading, Tally, Target,
    budget::Budget,
    meter::{Histogram, bucket_of},
};

/// How a call has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEnd {
    /// With a reply, which may be the worker's own error.
    Replied,
    /// Without one.
    Failed(NoReplyReason),
    /// With another error, such as that of a full queue.
    Refused,
}

impl CallEnd {
    /// Its name in metrics and reports.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Replied => "replied",
            Self::Failed(reason) => reason.as_str(),
            Self::Refused => "refused",
        }
    }
}

/// The calls that have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Calls {
    /// The replies, by the time that they took.
    pub replies: Histogram,
    /// The sum of those times.
    pub replied_us: u64,
    failed: [u64; NoReplyReason::ALL.len()],
    refused: u64,
}

impl Calls {
    /// Each way to end without a reply, and how many calls have.
    pub fn failures(&self) -> impl Iterator<Item = (CallEnd, u64)> {
        NoReplyReason::ALL.into_iter().map(CallEnd::Failed).zip(self.failed).chain([(CallEnd::Refused, self.refused)])
    }

    /// All of them.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.replies.iter().chain(&self.failed).sum::<u64>() + self.refused
    }
}

impl AddAssign for Calls {
    fn add_assign(&mut self, other: Self) {
        self.replies.iter_mut().zip(other.replies).for_each(|(sum, count)| *sum += count);
        self.replied_us = self.replied_us.saturating_add(other.replied_us);
        self.failed.iter_mut().zip(other.failed).for_each(|(sum, count)| *sum += count);
        self.refused += other.refused;
    }
}

/// Counts the calls to a queue.
#[derive(Debug, Default)]
pub struct CallMeter {
    calls: Calls,
    /// Under a target on deliveries, only failures miss.
    budget: Option<Box<Budget>>,
}

impl CallMeter {
    /// The queue's target.
    #[must_use]
    pub fn target(&self) -> Option<Target> {
        self.budget.as_deref().map(Budget::target)
    }

    /// Starts with a full budget for this target.
    pub fn restart(&mut self, target: Option<Target>, now_us: u64) {
        self.budget = target.map(|target| Box::new(Budget::new(target, now_us)));
    }

    /// Whether a call of this age misses a target on replies.
    #[must_use]
    pub fn is_late(&self, age_us: u64) -> bool {
        self.target().is_some_and(|target| target.is_on_replies() && age_us > target.within_us())
    }

    /// Counts a call. The target leaves out one that its caller has cancelled in time.
    #[inline]
    pub fn ended(&mut self, end: CallEnd, took_us: u64, now_us: u64) {
        match end {
            CallEnd::Replied => {
                self.calls.replies[bucket_of(took_us)] += 1;
                self.calls.replied_us = self.calls.replied_us.saturating_add(took_us);
            }
            CallEnd::Failed(reason) => self.calls.failed[reason as usize] += 1,
            CallEnd::Refused => self.calls.refused += 1,
        }
        let is_late = self.is_late(took_us);
        if let Some(budget) = &mut self.budget
            && (is_late || end != CallEnd::Failed(NoReplyReason::Cancelled))
        {
            budget.count(1, is_late || end != CallEnd::Replied, now_us);
        }
    }

    /// Its counts.
    #[must_use]
    pub fn calls(&self) -> &Calls {
        &self.calls
    }

    /// What it adds to the reading of its queue, given the open calls that are [late](Self::is_late).
    #[must_use]
    pub fn read(&self, tenant: TenantId, queue: Arc<str>, overdue: u64, now_us: u64) -> Reading {
        let mut reading = Reading { tenant, queue, calls: Some(Box::new(self.calls)), ..Reading::default() };
        match self.budget.as_ref().map(|budget| budget.read(Some(overdue), now_us)) {
            Some((sla, hour)) if sla.target.is_on_replies() => (reading.sla, reading.hour) = (Some(sla), Some(hour)),
            Some((sla, _)) => {
                let (none, calls_1h) = (Tally::default(), sla.last_1h);
                reading.sla = Some(Compliance { total: none, last_5m: none, last_1h: none, calls_1h, ..sla });
            }
            None => {}
        }
        reading
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CANCELLED: CallEnd = CallEnd::Failed(NoReplyReason::Cancelled);

    fn compliance(target: &str, end: CallEnd, took_us: u64) -> Compliance {
        let mut meter = CallMeter::default();
        meter.restart(Target::parse(target), 0);
        meter.ended(end, took_us, took_us);
        assert_eq!(meter.calls().count(), 1);
        meter.read(TenantId::DEFAULT, "q".into(), 0, took_us).sla.expect("it has a target")
    }

    #[test]
    fn a_target_on_replies_counts_late_replies_and_failures_and_one_on_deliveries_notes_the_failures() {
        for (end, took_us, of_replies, of_deliveries) in [
            (CallEnd::Replied, 1000, [1, 0], [1, 0]),
            (CallEnd::Replied, 1001, [1, 1], [1, 0]),
            (CallEnd::Failed(NoReplyReason::NoWorker), 5, [1, 1], [1, 1]),
            (CallEnd::Refused, 5, [1, 1], [1, 1]),
            (CANCELLED, 1000, [0, 0], [0, 0]),
            (CANCELLED, 1001, [1, 1], [0, 0]),
        ] {
            assert_eq!(compliance("99% replied within 1ms", end, took_us).last_1h, of_replies.into(), "{end:?}");
            let sla = compliance("99% within 1ms", end, took_us);
            assert_eq!((sla.last_1h, sla.calls_1h), (Tally::default(), of_deliveries.into()), "{end:?}");
        }
    }
}
