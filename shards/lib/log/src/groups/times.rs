//! What the store's time does to groups: candidates become ready, and a clock that was set back shortens leases.

use super::{CursorState, Group};
use crate::{Core, Feature, GroupSlot, picker::Position};

/// All leases are checked when the store's clock was set back by more than this. The normal drift between two clocks is
/// smaller.
const CLOCK_STEP_US: i64 = 1_000_000;

impl<F: Feature> Core<F> {
    /// Takes the store's time from the outcome that is being processed.
    pub(crate) fn read_clock(&mut self, store_us: i64) {
        self.clock.note_read_by(self.jobs.current());
        if let Some(back_us) = self.clock.read(store_us, self.jobs.current_started_us(), self.mono_us) {
            // Whatever other brokers write from now on has timestamps that are earlier by this much.
            self.refresh.rewind(back_us);
            if back_us > CLOCK_STEP_US {
                self.shorten_leases();
            }
        }
    }

    /// Shortens leases that were granted before the store's clock was set back, so that they last no longer than
    /// intended.
    fn shorten_leases(&mut self) {
        let latest_us = self.clock.latest_us(self.mono_us);
        let mut shortened = Vec::new();
        for (group, Group { cursors, spans, .. }) in self.groups.iter_mut() {
            for (&partition, cursor) in cursors {
                if let CursorState::Row(Position { lease: Some(lease), .. }) = &mut cursor.state
                    && lease.shortened(latest_us) != *lease
                {
                    *lease = lease.shortened(latest_us);
                } else if !spans.shorten(partition, latest_us) {
                    continue;
                }
                cursor.is_shortened = true;
                shortened.push((group, partition));
            }
        }
        // In an order that does not depend on hashing, so that simulations are reproducible.
        shortened.sort_unstable();
        for (group, partition) in shortened {
            self.evaluate(group, partition);
        }
        for group in self.groups.iter().map(|(group, _)| group).collect::<Vec<_>>() {
            self.change_unread(group, |unread| unread.pass_time(i64::MAX));
        }
    }

    /// Checks the candidates of a group whose time has come.
    pub(crate) fn evaluate_timed(&mut self, group: GroupSlot, now_us: i64) {
        self.groups[group].timer_us = None;
        while let Some((at_us, partition)) = self.groups[group].timed.first()
            && at_us <= now_us
        {
            // The partition becomes ready or gets a later time, because both are computed from the same clock.
            self.evaluate(group, partition);
        }
        self.change_unread(group, |unread| unread.pass_time(now_us));
        self.deadlines.set_group(group, &mut self.groups[group]);
    }
}
