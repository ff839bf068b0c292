//! Counts deliveries whose lease has expired, and applies a queue's delivery limit.
//!
//! An expired lease is counted by the next claim, for every message that it still held. A message has used up the limit
//! when its failures and expired leases add up to it. The pop that would deliver it again gives it up instead.
//!
//! An expired lease does not tell which message of its run was the cause. So after one, a message gets its last delivery
//! alone, and the others of the run are not given up with the one that kills its consumer.
//!
//! The retry limit counts only the failures that consumers report, so a slow consumer or a restart uses none of it up.

use queen_model::{
    options::QueueOptions,
    request::AckStatus,
    row::{DeadLetter, Failures},
};

use super::ack::CursorRef;
use crate::{
    core::Core,
    groups::group::Position,
    ops::{
        feature::Feature,
        operations::{OpKey, Wait},
    },
    rows::table::{GroupSlot, PartitionSlot},
    writes::batch::WritePurpose,
};

/// What the delivery limit allows a pop to do with the next messages of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowance {
    /// It may deliver those at this many offsets.
    Offsets(u64),
    /// It may deliver the first one, and nothing else. An expired lease does not tell which of its messages was the cause.
    LastAttempt,
    /// It has to give up the first one.
    UsedUp,
}

impl Position {
    /// The position with its lease ended, and counted as expired.
    pub(crate) fn expired(self) -> Self {
        if self.lease.is_none() || self.run_end <= self.next {
            return Self { lease: None, ..self };
        }
        let expiries = self.failures.expiries.plus_run(self.run_end);
        Self { lease: None, failures: Failures { expiries, ..self.failures }, ..self }
    }

    /// What a pop may deliver from this offset on.
    pub(crate) fn allowance(&self, options: &QueueOptions, from: u64) -> Allowance {
        let (limit, failures) = (options.delivery_limit, &self.failures);
        let is_last_after_expiry = |offset| failures.attempts(offset) == limit - 1 && failures.expiries.of(offset) > 0;
        if limit <= 0 {
            Allowance::Offsets(u64::MAX)
        } else if failures.attempts(from) >= limit {
            Allowance::UsedUp
        } else if is_last_after_expiry(from) {
            Allowance::LastAttempt
        } else if failures.offset > from
            && (failures.attempts(failures.offset) >= limit || is_last_after_expiry(failures.offset))
        {
            Allowance::Offsets(failures.offset - from)
        } else {
            Allowance::Offsets(u64::MAX)
        }
    }

    /// The retry limit for these acks. It is lower than the queue's if the failed message has few deliveries left.
    pub(crate) fn retry_limit(&self, options: &QueueOptions, acks: &[(u64, AckStatus)]) -> i64 {
        if options.delivery_limit <= 0 {
            return options.retry_limit;
        }
        let failed = acks.iter().filter(|(_, status)| *status == AckStatus::Failed).map(|(offset, _)| *offset);
        let expired = failed.min().map_or(0, |offset| self.failures.expiries.of(offset));
        options.retry_limit.min(options.delivery_limit - 1 - i64::from(expired))
    }
}

impl<F: Feature> Core<F> {
    /// The dead letter of a cached message that has used up the delivery limit, if its queue keeps any.
    pub(crate) fn letter_of_used_up(
        &mut self,
        cursor: (GroupSlot, PartitionSlot),
        offset: u64,
        deliveries: i64,
    ) -> Option<DeadLetter> {
        self.cache.queue_of(cursor.1).row.options.keeps_dead_letters().then(|| {
            let error = format!("Delivery limit reached: not completed in {deliveries} deliveries");
            self.letter_of(cursor, offset, deliveries - 1, error)
        })
    }

    /// Moves a cursor past a cached message that has used up the delivery limit. The pop waits for that.
    pub(crate) fn give_up(&mut self, key: OpKey, cursor: CursorRef, offset: u64) {
        let CursorRef { group, partition, position } = cursor;
        if !self.are_options_confirmed(key, partition) {
            return;
        }
        let letter = self.letter_of_used_up((group, partition), offset, position.failures.attempts(offset));
        let (row, reader) = (&self.cache[partition], Some(&*self.groups[group].name));
        let next = row.past_gaps_for(offset + 1, reader);
        let passed = row.count_messages_for(position.next..offset + 1, reader);
        let after = Position {
            version: self.new_version(),
            next,
            run_end: position.run_end.max(next),
            lease: None,
            failures: position.failures_at(next),
            consumed: position.consumed + passed,
        };
        let purpose = WritePurpose::Internal { op: key };
        let tag = self.plan_cursor(group, partition, Some(position.version), after, None, purpose);
        self.counters.dead += u64::from(letter.is_some());
        self.commits.add_letters(tag, letter);
        self.ops.wait(key, Wait::Cursor(group, partition));
    }
}
