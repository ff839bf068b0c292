//! Delays before retries. A failed message holds its partition for its group, so the messages behind it keep their order.
//!
//! The ack that ends a run stores the [`Delay`] with the cursor. From then on the partition is a
//! [timed](crate::groups::timed) candidate, as it was during its lease.

use queen_model::{
    delay::Delay,
    request::{Ack, AckStatus},
    row::Failures,
};

use super::{AckTarget, CursorRef};
use crate::{
    Core, Feature, GroupSlot, OpKey, PartitionSlot,
    groups::CursorState,
    picker::{self, CursorUpdate, Retried},
    reads::segment_at,
};

/// A group looks this often whether compaction has removed a delayed message, and at one partition per step at most.
pub(crate) const RECHECK_US: i64 = 5_000_000;
const RECHECK_STEP_US: i64 = 10_000;

/// What a pop has found out about a partition's delay.
pub(crate) enum DelayCheck {
    Over,
    Holds,
    /// The message is being read.
    Pending,
}

impl<F: Feature> Core<F> {
    /// The failures of a cursor after an update, with the delay that its acks begin.
    pub(crate) fn with_delay(
        &mut self,
        cursor: CursorRef,
        update: &CursorUpdate,
        acks: &[Ack],
        found: &[(usize, AckTarget)],
    ) -> Failures {
        let failures = update.failures;
        // Behind a dead letter no failure is counted, but the first open message can still name its delay.
        let behind_dead = |dead| {
            let open = found.iter().filter(|&&(item, _)| acks[item].status != AckStatus::Completed);
            let offsets =
                open.filter_map(|&(_, target)| if let AckTarget::InRun(at) = target { Some(at) } else { None });
            offsets.filter(|&offset| offset > dead).min().map(|offset| Retried { offset, nth_failure: None })
        };
        let Some(retried) = update.retried.or_else(|| behind_dead(update.dead?)) else { return failures };
        let own = found.iter().filter(|(_, target)| *target == AckTarget::InRun(retried.offset));
        let own = own.map(|&(item, _)| &acks[item]).filter(|ack| ack.status != AckStatus::Completed);
        let named_ms = own.filter_map(|ack| ack.retry_after_ms).max().map(u64::from);
        let Some(delay_ms) = self.retry_delay_ms(cursor.partition, named_ms, retried.nth_failure) else {
            return failures;
        };
        let until_us = self.delay_end_us(delay_ms);
        let new = if delay_ms == 0 { Delay::NONE } else { Delay { offset: retried.offset, until_us } };
        // An ack that comes after the end of the run does not shorten the delay of another message.
        let keeps_old = failures.delay.offset != retried.offset && failures.delay.until_us > new.until_us;
        if keeps_old { failures } else { Failures { delay: new, ..failures } }
    }

    /// When a delay ends that begins now, by the latest possible time, so that no broker retries early.
    pub(crate) fn delay_end_us(&self, delay_ms: u64) -> i64 {
        self.clock.latest_us(self.mono_us).saturating_add_unsigned(delay_ms * 1000)
    }

    pub(crate) fn retry_delay_ms(
        &mut self,
        partition: PartitionSlot,
        named_ms: Option<u64>,
        nth: Option<i64>,
    ) -> Option<u64> {
        let queue = self.cache[partition].queue;
        let fixed_ms = self.job_options(queue).map_or(0, |options| options.fixed_delay_ms());
        let of_queue = (self.cache[queue].row.options.backoff, fixed_ms);
        picker::delay_ms(named_ms, nth, of_queue, || self.draw())
    }

    /// Checks the delay of an available partition. It only has one if compaction may have removed the message, which
    /// nothing but its segment tells.
    pub(crate) fn check_delay(
        &mut self,
        key: OpKey,
        group: GroupSlot,
        partition: PartitionSlot,
        may_wait: bool,
    ) -> DelayCheck {
        let now_us = self.now_us();
        let delay = self.groups[group].cursors.get(&partition).and_then(|cursor| match &cursor.state {
            CursorState::Row(position) => position.live_delay(self.cache[partition].log_start, now_us),
            CursorState::Unread | CursorState::Absent { .. } => None,
        });
        let Some(Delay { offset, .. }) = delay else { return DelayCheck::Over };
        self.cache.expire(partition, self.mono_us);
        let row = &self.cache[partition];
        if row.hole(offset).is_some() {
            return DelayCheck::Over;
        }
        let load = segment_at(row.id, offset);
        if row.segment(offset).is_none() && may_wait && self.obstacle(key, &load).is_none() {
            self.need(key, load);
            return DelayCheck::Pending;
        }
        let group_row = &mut self.groups[group];
        let pause_us = RECHECK_US.max(RECHECK_STEP_US * group_row.timed.delayed() as i64);
        group_row.cursor(partition).recheck_delay_us = now_us + pause_us;
        self.evaluate(group, partition);
        DelayCheck::Holds
    }
}
