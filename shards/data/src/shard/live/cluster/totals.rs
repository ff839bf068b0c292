//! The messages that a cluster has pushed and popped.
//!
//! A plain sum would fall whenever a member restarts or does not answer. So brokers keep the highest counts that they have
//! seen of each run of a member, and pass them on with their reports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The most runs that are remembered. The oldest ones are forgotten first.
const RUNS_MAX: usize = 256;

/// Pushed and popped messages, by the boot epoch of a member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct MessageTotals(BTreeMap<u64, (u64, u64)>);

impl MessageTotals {
    pub(crate) fn note(&mut self, boot_epoch: u64, (pushed, popped): (u64, u64)) {
        let highest = self.0.entry(boot_epoch).or_default();
        *highest = (highest.0.max(pushed), highest.1.max(popped));
    }

    /// Merges what the members know. Each comes with the boot epoch of its current run, which is never forgotten.
    pub(super) fn merged<'a>(members: impl Iterator<Item = (u64, &'a Self)>) -> Self {
        let (mut merged, mut running) = (Self::default(), Vec::new());
        for (boot_epoch, known) in members {
            running.push(boot_epoch);
            known.0.iter().for_each(|(&run, &counts)| merged.note(run, counts));
        }
        let excess = merged.0.len().saturating_sub(RUNS_MAX);
        merged.0.extract_if(.., |run, _| !running.contains(run)).take(excess).for_each(drop);
        merged
    }

    pub(super) fn sum(&self) -> (u64, u64) {
        self.0.values().fold((0, 0), |sum, counts| (sum.0 + counts.0, sum.1 + counts.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_in_a_crash_loop_does_not_push_out_the_counts_of_another() {
        let stable = MessageTotals([(0, (1_000, 7))].into());
        let crashing = MessageTotals((0..=500).map(|run| (run, (1, 0))).collect());
        assert_eq!(MessageTotals::merged([(0, &stable), (500, &crashing)].into_iter()).sum(), (1_255, 7));
    }
}
