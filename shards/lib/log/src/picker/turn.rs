//! Whose turn it is at a cursor with leases per message. Retries alternate with new messages, and go in rounds by offset. So a
//! message that keeps coming back holds up neither kind.

use std::ops::Range;

use queen_model::spans::{Hold, Span};

use super::Ledger;

/// What a broker remembers of its last claim. Losing it costs one turn.
#[derive(Clone, Debug, Default)]
pub(crate) struct Turn {
    /// Whether that claim had only retries.
    favours_new: bool,
    /// The offsets that the present round of retries has yet to visit.
    round: Range<u64>,
    /// Whether the next round has got its messages from the shelf.
    has_recalled: bool,
    /// As it was before the claims that are not stored yet, if another broker's write may win over theirs.
    before: Option<Box<Self>>,
}

impl Turn {
    /// Whether the next claim leaves retries out. `has_new` says whether there are new messages that the group may have.
    pub(crate) fn skips_retries(&self, ledger: &Ledger, has_new: bool) -> bool {
        self.favours_new && has_new && ledger.room() > 0
    }

    /// Whether a full row has to shelve its retries, so that the next claim can have new messages.
    pub(crate) fn wants_room(&self, ledger: &Ledger, has_new: bool, now_us: i64) -> bool {
        (self.favours_new && has_new || ledger.due(now_us).next().is_none())
            && ledger.spans().iter().any(|span| span.hold.lease_id().is_none())
    }

    /// Whether messages may come back from the shelf. Each round begins with that.
    pub(crate) fn may_recall(&self, ledger: &Ledger, now_us: i64) -> bool {
        !self.has_recalled && !self.is_in_round(ledger, now_us) || ledger.due(now_us).next().is_none()
    }

    /// Notes that they have.
    pub(crate) fn recalled(&mut self) {
        self.has_recalled = true;
    }

    fn is_in_round(&self, ledger: &Ledger, now_us: i64) -> bool {
        let Range { start, end } = self.round;
        start < end && ledger.due(now_us).any(|span| span.to > start && span.from < end)
    }

    /// The retries that the next claim goes through, in order.
    pub(crate) fn retries(&self, ledger: &Ledger, now_us: i64) -> Vec<Span> {
        let start = if self.is_in_round(ledger, now_us) { self.round.start } else { 0 };
        let ahead = ledger.due(now_us).filter(|span| span.to > start);
        ahead.map(|span| Span { from: span.from.max(start), ..span }).collect()
    }

    /// Prepares for a claim whose write may lose.
    pub(crate) fn remember(&mut self) {
        if self.before.is_none() {
            self.before = Some(Box::new(self.clone()));
        }
    }

    /// Takes the outcome of the cursor's write. Claims that have lost use up no turn, or two brokers could always skip the same one.
    pub(crate) fn written(&mut self, is_stored: bool) {
        if let Some(before) = self.before.take().filter(|_| !is_stored) {
            *self = *before;
        }
    }

    /// Notes a claim whose first and last messages bound these offsets. The ledger does not have it yet.
    pub(crate) fn pass(&mut self, ledger: &Ledger, Range { start, end }: Range<u64>, now_us: i64) {
        self.favours_new = end <= ledger.run_end();
        if start >= ledger.run_end() {
            return;
        }
        // Their consumer has skipped them for a failure before them, and may do so again.
        let is_skipped = |span: &&Span| matches!(span.hold, Hold::Released(_)) && (start + 1..end).contains(&span.from);
        let next = ledger.spans().iter().find(is_skipped).map(|span| span.from);
        let next = next.or_else(|| ledger.due(now_us).any(|span| span.to > end).then_some(end));
        let round_end = if self.is_in_round(ledger, now_us) { self.round.end } else { ledger.run_end() };
        (self.round, self.has_recalled) = (next.map_or(0..0, |next| next..round_end), false);
    }
}
