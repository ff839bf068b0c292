//! Gives a claim at a shared cursor the retries whose [turn](crate::picker::Turn) it is.

use std::ops::Range;

use queen_model::spans::Span;

use crate::{Core, CursorKey, Feature, OpKey, picker::Ledger, reads::segments_from};

impl<F: Feature> Core<F> {
    /// The retries that a claim takes before new messages. Returns `None` while the operation waits.
    pub(crate) fn retries_in_turn(
        &mut self,
        key: OpKey,
        (group, partition): CursorKey,
        ledger: &Ledger,
        has_new: bool,
    ) -> Option<Vec<Span>> {
        let (now_us, first_new) = (self.now_us(), segments_from(self.cache[partition].id, ledger.run_end()));
        let has_new = has_new && self.obstacle(key, &first_new).is_none();
        let turn = &self.groups[group].cursor(partition).turn;
        Some(if turn.skips_retries(ledger, has_new) { Vec::new() } else { turn.retries(ledger, now_us) })
    }

    /// Notes a claim that is about to join its write, with the offsets from its first message to its last.
    pub(crate) fn pass_turn(&mut self, (group, partition): CursorKey, offsets: Range<u64>) {
        let (ledger, now_us) = (self.ledger(group, partition), self.now_us());
        self.groups[group].cursor(partition).turn.pass(&ledger, offsets, now_us);
    }
}
