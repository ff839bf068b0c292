//! The deadlines of operations, and times at which candidates of groups become ready.

use std::collections::BTreeSet;

use super::OpKey;
use crate::{GroupSlot, groups::Group};

/// The times at which the log has to act. Those of operations are on the monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    ops: BTreeSet<(u64, OpKey)>,
    /// Times at which waiting operations run again.
    wakeups: BTreeSet<(u64, OpKey)>,
    /// When the next candidate of each group becomes ready, on the store's clock.
    groups: BTreeSet<(i64, GroupSlot)>,
}

impl Deadlines {
    pub(crate) fn set(&mut self, due_us: u64, key: OpKey) {
        self.ops.insert((due_us, key));
    }

    pub(crate) fn clear(&mut self, due_us: u64, key: OpKey) {
        self.ops.remove(&(due_us, key));
    }

    /// Runs an operation again at this time.
    pub(crate) fn wake_at(&mut self, at_us: u64, key: OpKey) {
        self.wakeups.insert((at_us, key));
    }

    pub(crate) fn clear_wakeup(&mut self, at_us: u64, key: OpKey) {
        self.wakeups.remove(&(at_us, key));
    }

    pub(crate) fn next_us(&self) -> Option<u64> {
        [self.ops.first(), self.wakeups.first()].into_iter().flatten().map(|&(at_us, _)| at_us).min()
    }

    /// When the first timer of a group fires, on the store's clock.
    pub(crate) fn next_group_us(&self) -> Option<i64> {
        self.groups.first().map(|&(at_us, _)| at_us)
    }

    /// Sets a group's timer to the time at which its next candidate becomes ready.
    pub(crate) fn set_group(&mut self, slot: GroupSlot, group: &mut Group) {
        let Some(at_us) = group.timed_us().filter(|&at_us| group.timer_us.is_none_or(|set_us| at_us < set_us)) else {
            return;
        };
        if let Some(set_us) = group.timer_us.replace(at_us) {
            self.clear_group(set_us, slot);
        }
        self.groups.insert((at_us, slot));
    }

    pub(crate) fn clear_group(&mut self, at_us: i64, group: GroupSlot) {
        self.groups.remove(&(at_us, group));
    }

    pub(crate) fn pop_deadline(&mut self, now_us: u64) -> Option<OpKey> {
        let &(at_us, key) = self.ops.first()?;
        (at_us <= now_us).then(|| {
            self.ops.pop_first();
            key
        })
    }

    pub(crate) fn pop_wakeup(&mut self, now_us: u64) -> Option<OpKey> {
        let &(at_us, key) = self.wakeups.first()?;
        (at_us <= now_us).then(|| {
            self.wakeups.pop_first();
            key
        })
    }

    pub(crate) fn pop_group(&mut self, now_us: i64) -> Option<GroupSlot> {
        self.groups.first().filter(|&&(at_us, _)| at_us <= now_us)?;
        self.groups.pop_first().map(|(_, group)| group)
    }
}

#[cfg(feature = "invariants")]
impl Deadlines {
    pub(crate) fn has_deadline(&self, due_us: u64, key: OpKey) -> bool {
        self.ops.contains(&(due_us, key))
    }

    pub(crate) fn deadlines(&self) -> usize {
        self.ops.len()
    }

    /// Checks that exactly these timers of groups are set.
    pub(crate) fn check_groups(&self, expected: impl Iterator<Item = (i64, GroupSlot)>) {
        let count = expected.inspect(|timer| assert!(self.groups.contains(timer), "a group's timer is set")).count();
        assert_eq!(self.groups.len(), count, "each timer belongs to a group");
    }

    pub(crate) fn has_wakeup(&self, key: OpKey) -> bool {
        self.wakeups.iter().any(|(_, woken)| *woken == key)
    }
}
