//! The write of a cursor that all waiting claims and acks share.
//!
//! It is open until its batch is committed. Whoever comes later waits for the outcome, and shares the next one. What an
//! operation has learnt from an open write only holds if that is stored, so it is answered afterwards.

use queen_model::{request::Acked, row::DeadLetter};

use crate::{
    Core, CursorKey, Feature, GroupSlot, OpKey, PartitionSlot, Wait, groups::CursorState, picker::Ledger,
    writes::WritePurpose,
};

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
    /// A feature's operation, with a number by which that hears of the outcome.
    Ticket(OpKey, usize),
    /// A pop, whose claims the batch lists, or an operation that waits for the cursor and then looks at it again.
    Other(OpKey),
}

impl Joiner {
    pub(crate) fn op(&self) -> OpKey {
        let (Self::Acks { op, .. } | Self::Ticket(op, _) | Self::Other(op)) = self;
        *op
    }
}

impl<F: Feature> Core<F> {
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
        (group, partition): CursorKey,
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
        cursor: CursorKey,
        letters: Vec<DeadLetter>,
    ) -> &mut SharedWrite {
        self.ops.wait(key, Wait::Cursor(cursor.0, cursor.1));
        self.join_write(cursor, Joiner::Other(key), letters).2
    }
}
