//! The write of a cursor that all waiting claims and acks share.
//!
//! It is open until its batch is committed. Whoever comes later waits for the outcome, and shares the next one. What an
//! operation has learnt from an open write only holds if that is stored, so it is answered afterwards.

use std::mem;

use queen_model::{request::Acked, row::DeadLetter, spans::Hold, store::StoreFailure};

use super::ledger::Ledger;
use crate::{
    Log,
    groups::group::CursorState,
    kafka::share::ShareJoiner,
    meter::HashSet,
    ops::{
        kind::Kind,
        operations::{OpKey, Wait},
        waitlists::Awaited,
    },
    rows::table::{GroupSlot, PartitionSlot},
    writes::batch::{CursorPlan, WritePurpose},
};

/// A cursor's writes begin a millisecond apart for this many bytes of its spans, because a database logs them whole.
const BYTES_PER_MS: usize = 4096;

/// A shared write, with those that wait for its outcome.
#[derive(Debug)]
pub(crate) struct SharedWrite {
    /// The cursor as it is to be stored. It is empty once the write is closed.
    pub(crate) ledger: Ledger,
    pub(crate) joiners: Vec<Joiner>,
    /// Whether consumers that wait may get messages sooner than they know: it ends leases early, or the bound was full.
    pub(crate) frees_messages: bool,
}

/// An operation that has joined a shared write.
#[derive(Debug)]
pub(crate) enum Joiner {
    /// A group of acks, with their results if the write is stored.
    Acks { op: OpKey, group: usize, results: Vec<(usize, Acked)> },
    /// The acks or the claim of a share group's member.
    Share(OpKey, ShareJoiner),
    /// A pop, whose claims the batch lists, or an operation that waits for the cursor and then looks at it again.
    Other(OpKey),
}

impl Joiner {
    pub(crate) fn op(&self) -> OpKey {
        let (Self::Acks { op, .. } | Self::Share(op, _) | Self::Other(op)) = self;
        *op
    }
}

impl<T: Copy> Log<T> {
    /// Whether a cursor has an open write, and no operator has changed it since.
    pub(crate) fn is_open(&self, group: GroupSlot, partition: PartitionSlot) -> bool {
        self.commits.shared((group, partition)).is_some()
            && !matches!(self.groups[group].cursor_state(partition), CursorState::Unread)
    }

    /// Whether a cursor is being written, and nobody may join.
    pub(crate) fn is_closed(&self, group: GroupSlot, partition: PartitionSlot) -> bool {
        self.groups[group].is_busy(partition) && !self.is_open(group, partition)
    }

    /// The trimmed ledger of a cursor that is read and not closed, with the changes of its open write. If there is no cursor
    /// yet, the group's start has to be known.
    pub(crate) fn ledger(&self, group: GroupSlot, partition: PartitionSlot) -> Ledger {
        let (open, group, row) = (self.commits.shared((group, partition)), &self.groups[group], &self.cache[partition]);
        let mut ledger = match (open, group.cursor_state(partition)) {
            (Some(write), _) => write.ledger.clone(),
            (None, CursorState::Row(position)) => Ledger::of(&position, &group.spans.get(partition), &self.decoded),
            (None, CursorState::Absent { start }) => {
                Ledger::starting_at(start.or_else(|| group.start(row)).expect("the caller has checked"))
            }
            (None, CursorState::Unread) => unreachable!("the caller has read the cursor"),
        };
        ledger.trim(row.log_start, self.now_us());
        ledger
    }

    /// Makes an operation wait if it would open a write during a pause. Returns whether it has to.
    pub(crate) fn await_cursor_turn(&mut self, key: OpKey, group: GroupSlot, partition: PartitionSlot) -> bool {
        !self.is_open(group, partition) && self.await_turn(key, (partition, Some(group)))
    }

    /// Joins the write of a cursor that has a [ledger](Self::ledger), and opens one if need be. Returns its tag in the batch,
    /// the cursor's new version, and the write to change.
    pub(crate) fn join_write(
        &mut self,
        (group, partition): (GroupSlot, PartitionSlot),
        joiner: Joiner,
        letters: Vec<DeadLetter>,
    ) -> (usize, i64, &mut SharedWrite) {
        if !self.groups[group].is_busy(partition) {
            let ledger = self.ledger(group, partition);
            let after = ledger.position(self.new_version());
            let state = self.groups[group].cursor_state(partition);
            let expect = if let CursorState::Row(position) = state { Some(position.version) } else { None };
            let write = SharedWrite { frees_messages: ledger.room() == 0, ledger, joiners: Vec::new() };
            self.lock_cursor(group, partition);
            let plan = self.cursor_plan(group, partition, expect, after, None, WritePurpose::Shared(write.into()));
            self.commits.add_cursor(plan);
        }
        self.counters.dead += letters.len() as u64;
        let (log_start, now_us) = (self.cache[partition].log_start, self.now_us());
        let (tag, version, write) = self.commits.join_shared((group, partition), letters);
        write.ledger.trim(log_start, now_us);
        write.joiners.push(joiner);
        (tag, version, write)
    }

    /// Joins the cursor's next write, and suspends the operation until that has ended. It is then planned again.
    pub(crate) fn join_and_wait(
        &mut self,
        key: OpKey,
        cursor: (GroupSlot, PartitionSlot),
        letters: Vec<DeadLetter>,
    ) -> &mut SharedWrite {
        self.ops.wait(key, Wait::Cursor(cursor.0, cursor.1));
        self.join_write(cursor, Joiner::Other(key), letters).2
    }

    /// Closes a write whose batch is about to be committed, if it is a shared one.
    pub(crate) fn close_write(&mut self, plan: &mut CursorPlan) {
        let WritePurpose::Shared(write) = &mut plan.purpose else { return };
        let ledger = mem::take(&mut write.ledger);
        (plan.after, plan.spans) = (ledger.position(plan.after.version), ledger.encode(&self.decoded));
        self.note_claimable((plan.group, plan.partition), &ledger);
    }

    /// Lets pops wait for a closed cursor, if it will have messages for them.
    pub(crate) fn note_claimable(&mut self, cursor: (GroupSlot, PartitionSlot), ledger: &Ledger) {
        if let Some(offset) = ledger.first_claimable(self.now_us()) {
            self.moving.begin(cursor, offset, self.cache[cursor.1].readable_end());
        }
    }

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
    pub(crate) fn shared_written(&mut self, cursor: (GroupSlot, PartitionSlot), write: SharedWrite, is_stored: bool) {
        let (group, partition) = cursor;
        let row = (partition, Some(group));
        if is_stored {
            let is_transaction =
                |key: &&OpKey| self.ops.get(**key).is_some_and(|op| matches!(op.kind, Kind::Transaction(_)));
            let waiting = self.ops.waiters(&Wait::Cursor(group, partition)).iter().filter(is_transaction);
            self.spans_won(cursor, waiting.copied().min_by_key(|key| key.serial()));
            if write.frees_messages {
                self.tell_available(partition);
                self.wake_fetches(Awaited::Messages(partition));
            }
        } else {
            self.write_lost(row);
        }
        self.tell_joiners(write, is_stored);
        self.order_waiters(cursor, true);
    }

    /// The same for a transaction's write of spans. One that has lost keeps its turn.
    pub(crate) fn bundled_spans_written(
        &mut self,
        cursor @ (group, partition): (GroupSlot, PartitionSlot),
        is_stored: bool,
    ) {
        if is_stored {
            self.spans_won(cursor, None);
            if self.moving.has_messages(cursor) {
                self.wake_parked(group, partition);
            }
        } else {
            self.write_lost((partition, Some(group)));
        }
        self.order_waiters(cursor, !is_stored);
    }

    /// Says when the write after a stored one may begin, and whether a transaction has it.
    fn spans_won(&mut self, (group, partition): (GroupSlot, PartitionSlot), transaction: Option<OpKey>) {
        let spacing_us = (self.groups[group].spans.get(partition).bytes() / BYTES_PER_MS) as u64 * 1000;
        self.pass_turn((partition, Some(group)), self.jobs.current_started_us() + spacing_us, transaction);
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
                Joiner::Share(op, joiner) if is_stored => self.share_written(op, joiner),
                Joiner::Share(..) | Joiner::Other(_) => {}
            }
        }
    }

    /// Puts acks before pops among those that wait for a cursor. A transaction needs it alone, so transactions take turns with
    /// all others.
    fn order_waiters(&mut self, (group, partition): (GroupSlot, PartitionSlot), transactions_first: bool) {
        self.ops.sort_waiters(&Wait::Cursor(group, partition), |kind| match kind {
            Kind::Transaction(_) if transactions_first => 0,
            Kind::Transaction(_) => 3,
            Kind::Pop(_) => 2,
            Kind::Share(share) if !share.has_settles() => 2,
            _ => 1,
        });
    }
}
