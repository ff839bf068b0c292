//! The outcome of a [shared write](crate::pops::shared::write), for its cursor and for those that have joined it.

use queen_model::{spans::Hold, store::StoreFailure};

use crate::{
    Core, CursorKey, Event, Feature, OpKey, Wait,
    meter::HashSet,
    ops::{Awaited, CursorUse},
    pops::{Joiner, SharedWrite},
    writes::CursorPlan,
};

/// A cursor's writes begin a millisecond apart for this many bytes of spans that they store, because a database logs them whole.
const BYTES_PER_MS: usize = 4096;

impl<F: Feature> Core<F> {
    /// Caches the spans of any write that is stored, and forgets the leases that it has ended.
    pub(crate) fn spans_written(&mut self, plan: &CursorPlan) {
        let (before, now_us) = (self.groups[plan.group].spans.get(plan.partition), self.now_us());
        if before.is_none() && plan.spans.is_none() {
            return;
        }
        let (before, after) = (self.decoded.decode(&before), self.decoded.decode(&plan.spans));
        let mut seen: HashSet<_> = after.iter().filter_map(|span| span.hold.lease_id()).collect();
        for hold in before.iter().map(|span| span.hold) {
            let Some(ended) = hold.lease_id().filter(|&id| seen.insert(id)) else { continue };
            self.leases.remove(ended, plan.id);
            if (1..=now_us).contains(&hold.due_us()) {
                self.reports.meters().lease_expired(&self.cache.queue_of(plan.partition).row, self.mono_us);
            }
        }
        let group = &mut self.groups[plan.group];
        group.spans.set(plan.partition, plan.spans.clone());
        // The store's clock may have been set back between the write and its outcome.
        let latest_us = self.clock.latest_us(self.mono_us);
        if after.iter().any(|span| matches!(span.hold, Hold::Leased(lease) if lease.shortened(latest_us) != lease)) {
            group.cursor(plan.partition).is_shortened = group.spans.shorten(plan.partition, latest_us);
        }
    }

    /// Handles the store's verdict on a shared write, before the cursor is unlocked.
    pub(crate) fn shared_written(&mut self, cursor: CursorKey, write: SharedWrite, is_stored: bool) {
        let (group, partition) = cursor;
        let row = (partition, Some(group));
        if is_stored {
            let is_transaction =
                |key: &&OpKey| self.ops.get(**key).is_some_and(|op| op.kind.cursor_use() == CursorUse::Exclusive);
            let waiting = self.ops.waiters(&Wait::Cursor(group, partition)).iter().filter(is_transaction);
            self.spans_won(cursor, waiting.copied().min_by_key(|key| key.serial()));
            if write.frees_messages {
                self.tell_available(partition);
                self.waitlists.wake_fetches(Awaited::Messages(partition), &mut self.ops);
            }
        } else {
            self.write_lost(row);
        }
        self.tell_joiners(write, is_stored);
        self.order_waiters(cursor, true);
    }

    /// The same for a transaction's write of spans. One that has lost keeps its turn.
    pub(crate) fn bundled_spans_written(&mut self, cursor @ (group, partition): CursorKey, is_stored: bool) {
        if is_stored {
            self.spans_won(cursor, None);
            if self.moving.has_messages(cursor) {
                self.groups[group].wake_parked(partition, &mut self.ops);
            }
        } else {
            self.write_lost((partition, Some(group)));
        }
        self.order_waiters(cursor, !is_stored);
    }

    /// Says when the write after a stored one may begin, and whether a transaction has it.
    fn spans_won(&mut self, (group, partition): CursorKey, transaction: Option<OpKey>) {
        let spacing_us = (self.groups[group].spans.get(partition).written().bytes() / BYTES_PER_MS) as u64 * 1000;
        self.turns.pass(
            (partition, Some(group)),
            self.jobs.current_started_us() + spacing_us,
            transaction,
            self.mono_us,
            &mut self.ops,
        );
        self.write_won((partition, Some(group)));
    }

    /// Gives a write back to those that have joined it. Without a failure, they plan it again.
    pub(crate) fn shared_failed(&mut self, write: SharedWrite, failure: Option<&StoreFailure>) {
        let mut ops: Vec<_> = write.joiners.iter().map(Joiner::op).collect();
        ops.sort_unstable();
        ops.dedup();
        self.tell_joiners(write, false);
        ops.into_iter().for_each(|op| self.fail_or_retry(op, failure));
    }

    fn tell_joiners(&mut self, write: SharedWrite, is_stored: bool) {
        for joiner in write.joiners {
            match joiner {
                Joiner::Acks { op, group, results } => self.acks_written(op, group, results, is_stored),
                Joiner::Ticket(_, ticket) => self.events.push_back(Event::SharedWriteEnded(ticket, is_stored)),
                Joiner::Other(_) => {}
            }
        }
    }

    /// Puts acks before pops among those that wait for a cursor. A transaction needs it alone, so transactions take turns with
    /// all others.
    fn order_waiters(&mut self, (group, partition): CursorKey, transactions_first: bool) {
        self.ops.sort_waiters(&Wait::Cursor(group, partition), |kind| match kind.cursor_use() {
            CursorUse::Exclusive if transactions_first => 0,
            CursorUse::None | CursorUse::Settles => 1,
            CursorUse::Claims => 2,
            CursorUse::Exclusive => 3,
        });
    }
}
