//! The writes of a batch, with what to do when they are done, and how they are handed to the store.

use std::{mem, sync::Arc};

use queen_coop as coop;
use queen_model::{
    id::{LeaseId, PartitionId},
    kafka::producers::Producers,
    request::{Acked, Run},
    row::DeadLetter,
    segment::Format,
    spans::{Spans, shelf::ShelfWrite},
    store::{Append, Batch, CursorWrite, JobId, LeaseWrite, Work},
};

use crate::{
    Core, CursorKey, Feature, GroupSlot, Job, OpKey, PartitionSlot,
    appends::{AppendBody, InflightAppend, SegmentTransactions, dedup},
    meter::HashMap,
    picker::{Ledger, Position},
    pops::{Joiner, SharedWrite},
};

/// Pushes join a segment until it has this size in bytes. A single push is never split.
const SEGMENT_BYTES: usize = 1024 * 1024;

/// A batch in commit, with what to do when it is done.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) appends: Vec<AppendPlan>,
    pub(crate) cursors: Vec<CursorPlan>,
    pub(crate) pops: Vec<PopPlan>,
}

/// A segment that is being built.
#[derive(Debug)]
pub(crate) struct AppendPlan {
    pub(crate) partition: PartitionSlot,
    pub(crate) id: PartitionId,
    pub(crate) base: u64,
    pub(crate) ahead_us: i64,
    /// The store's time, as known when the last push joined.
    pub(crate) planned_us: i64,
    /// The earliest timestamp that its ids allow, and those of the segment that it follows.
    pub(crate) floor_us: i64,
    pub(crate) mark: i64,
    pub(crate) follows: Option<i64>,
    /// Whether its timestamp has to be in a later millisecond than that of the segment before. Clients sort the messages
    /// of a millisecond by their ids, and those of timers are low.
    pub(crate) begins_millisecond: bool,
    /// Whether only [small](super::pacing::Class::Small) pushes have added to it.
    pub(crate) is_small: bool,
    pub(crate) format: Format,
    pub(crate) bytes: AppendBody,
    /// The number of records in its batches, and their latest timestamp.
    pub(crate) batched: u64,
    pub(crate) time_max_ms: Option<i64>,
    pub(crate) ends: Vec<u32>,
    pub(crate) hashes: Vec<u64>,
    /// Positions of the records whose id has this hash.
    pub(crate) ids: HashMap<u64, Vec<u32>>,
    pub(crate) parts: Vec<PartPlan>,
    pub(crate) transactions: SegmentTransactions,
}

/// One part of a push in a segment.
#[derive(Debug)]
pub(crate) struct PartPlan {
    pub(crate) op: OpKey,
    pub(crate) part: usize,
    /// Its messages. Of a Kafka batch, only the first.
    pub(crate) messages: Vec<MessagePlan>,
}

/// The result for a message, once the segment is written.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MessagePlan {
    New {
        offset: u64,
    },
    /// It has the id of an earlier message in the same segment.
    SegmentDuplicate {
        offset: u64,
    },
    /// It has the id of a stored message.
    StoredDuplicate {
        offset: u64,
        stamp_us: i64,
    },
}

/// A planned cursor write.
#[derive(Debug)]
pub(crate) struct CursorPlan {
    /// Its index among the batch's cursors, in the order in which they were planned.
    pub(crate) tag: usize,
    pub(crate) group: GroupSlot,
    pub(crate) partition: PartitionSlot,
    pub(crate) id: PartitionId,
    pub(crate) name: Arc<str>,
    pub(crate) expect: Option<i64>,
    pub(crate) after: Position,
    pub(crate) lease: Option<LeaseWrite>,
    /// Whether the append to its partition in the same batch has to be written too.
    pub(crate) needs_append: bool,
    pub(crate) spans: Spans,
    pub(crate) dead: Vec<DeadLetter>,
    pub(crate) purpose: WritePurpose,
}

/// Why a cursor is written.
#[derive(Debug)]
pub(crate) enum WritePurpose {
    /// For a claim of a pop.
    Claim,
    /// For a group of acks. `results` are their results if the write succeeds.
    Ack { op: OpKey, group: usize, results: Vec<(usize, Acked)> },
    /// For a pop that creates the cursor it needs. The group skips this many messages, unless the pop said where to
    /// start.
    Start { op: OpKey, skipped: u64 },
    /// For a request that returns messages, or a pop that passes offsets. It has no result.
    Internal { op: OpKey },
    /// For a transaction. Its bundle has the result.
    Bundle,
    /// For all that want to change a cursor whose leases are per message.
    Shared(Box<SharedWrite>),
}

/// A pop whose claims are being written.
#[derive(Debug)]
pub(crate) struct PopPlan {
    pub(crate) op: OpKey,
    pub(crate) lease: Option<LeaseId>,
    pub(crate) runs: Vec<RunPlan>,
    /// Whether the writes take back its claims.
    pub(crate) is_undone: bool,
    /// The store's time after which the claims must not be stored.
    pub(crate) until_us: Option<i64>,
}

/// A claim of a pop.
#[derive(Debug)]
pub(crate) struct RunPlan {
    /// The tag of its cursor write.
    pub(crate) tag: usize,
    pub(crate) group: GroupSlot,
    pub(crate) partition: PartitionSlot,
    /// The cursor without the claim, unless the write is shared, and its version with it.
    pub(crate) before: Option<Position>,
    pub(crate) version: i64,
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// When the group was registered, or last changed by an operator; 0 if neither.
    pub(crate) group_since_us: i64,
    /// The messages to deliver. The slices are empty if the same batch appends these messages.
    pub(crate) run: Run,
}

impl AppendPlan {
    /// The number of its messages.
    pub(crate) fn len(&self) -> u64 {
        self.ends.len() as u64 + self.batched
    }

    /// The offset after its last message.
    pub(crate) fn next(&self) -> u64 {
        self.base + self.len()
    }

    /// The number of those that are not markers.
    pub(crate) fn messages(&self) -> u64 {
        self.len() - self.transactions.markers
    }

    /// Whether it is too large for another push to join.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() >= SEGMENT_BYTES
    }

    /// How many of its first records fit into an answer: at least one.
    pub(crate) fn fitting(&self, messages: u64, bytes: usize) -> u64 {
        let fitting = self.ends.partition_point(|&end| end as usize <= bytes) as u64;
        fitting.clamp(1, messages.max(1)).min(self.ends.len() as u64)
    }
}

impl CursorPlan {
    /// The operations that share it.
    pub(crate) fn joiners(&self) -> &[Joiner] {
        if let WritePurpose::Shared(write) = &self.purpose { &write.joiners } else { &[] }
    }

    /// The write for the store. `needs_append` is the index of an append that has to be written too.
    pub(crate) fn write(&self, needs_append: Option<usize>) -> CursorWrite {
        CursorWrite {
            partition: self.id,
            group: Arc::clone(&self.name),
            expect: self.expect,
            version: self.after.version,
            needs_append,
            next: self.after.next,
            run_end: self.after.run_end,
            lease: self.lease,
            failures: self.after.failures,
            consumed: self.after.consumed,
            spans: self.spans.written(),
        }
    }
}

impl Plan {
    /// Whether all its writes belong to the same request.
    pub(crate) fn is_of_one_request(&self) -> bool {
        let pushes = self.appends.iter().flat_map(|append| append.parts.iter().map(|part| part.op));
        let pops = self.pops.iter().map(|pop| pop.op);
        let acks = self.cursors.iter().filter_map(|cursor| match cursor.purpose {
            WritePurpose::Ack { op, .. } | WritePurpose::Start { op, .. } | WritePurpose::Internal { op } => Some(op),
            WritePurpose::Claim | WritePurpose::Bundle | WritePurpose::Shared(_) => None,
        });
        let joiners = self.cursors.iter().flat_map(CursorPlan::joiners).map(Joiner::op);
        let mut ops = pushes.chain(pops).chain(acks).chain(joiners);
        ops.next().is_none_or(|first| ops.all(|op| op == first))
    }
}

impl<F: Feature> Core<F> {
    /// Whether the next batch has room for more writes.
    pub(crate) fn can_plan_writes(&self) -> bool {
        self.commits.has_room(self.mono_us) && self.commits.has_room_in_step(&self.pacing, self.mono_us)
    }

    /// Plans a cursor's write in the next batch, and locks the cursor. Returns the write's tag in the batch.
    pub(crate) fn plan_cursor(
        &mut self,
        group: GroupSlot,
        partition: PartitionSlot,
        expect: Option<i64>,
        after: Position,
        lease: Option<LeaseWrite>,
        purpose: WritePurpose,
    ) -> usize {
        debug_assert!(expect.is_none() || !self.groups[group].spans.has(partition), "it would drop the spans");
        self.lock_cursor(group, partition);
        // Until an ack is answered, its partition counts as leased.
        if lease.is_none() && !matches!(purpose, WritePurpose::Ack { .. }) {
            self.moving.begin((group, partition), after.next, self.cache[partition].readable_end());
        }
        self.commits.add_cursor(self.cursor_plan(group, partition, expect, after, lease, purpose))
    }

    /// The write of a cursor.
    pub(crate) fn cursor_plan(
        &self,
        group: GroupSlot,
        partition: PartitionSlot,
        expect: Option<i64>,
        after: Position,
        lease: Option<LeaseWrite>,
        purpose: WritePurpose,
    ) -> CursorPlan {
        let id = self.cache[partition].id;
        let name = Arc::clone(&self.groups[group].name);
        let (tag, needs_append, spans, dead) = (0, false, Spans::NONE, Vec::new());
        CursorPlan { tag, group, partition, id, name, expect, after, lease, needs_append, spans, dead, purpose }
    }

    /// Locks a cursor until its write is done.
    pub(crate) fn lock_cursor(&mut self, group: GroupSlot, partition: PartitionSlot) {
        let group = &mut self.groups[group];
        group.take(partition);
        group.cursor(partition).lock();
    }

    /// Commits the plain batches that are due.
    pub(crate) fn emit_commit(&mut self) {
        if let Some((behind, plan)) = self.commits.take_chained() {
            self.send(plan, Some(behind));
        }
        if let Some(large) = self.commits.set_large_aside(self.mono_us) {
            self.claim_on_append();
            let plan = self.commits.take_next();
            self.send(plan, None);
            self.commits.put_back(large);
        }
        if let Some(behind) = self.commits.ahead_in_pipeline(self.mono_us) {
            self.claim_on_append();
            let plan = self.commits.take_unsent();
            self.send(plan, Some(behind));
        }
        if !self.commits.may_start_next(|group| self.groups[group].share(self.now_us()).is_some(), self.mono_us) {
            return;
        }
        if !self.commits.is_bisecting(self.mono_us) {
            self.claim_on_append();
        }
        let plan = self.commits.take_next();
        self.send(plan, None);
    }

    /// A finished segment, as the store takes it.
    pub(crate) fn segment_to_append(&mut self, append: &mut AppendPlan) -> Append {
        coop::spend(1);
        let now_s = self.now_s();
        let row = &self.cache.queue_of(append.partition).row;
        let (queue, is_encrypted) = (row.id, self.encrypts(row));
        let partition = &mut self.cache[append.partition];
        append.seal_visibility(partition.producers.known().and_then(Producers::first_open), partition.log_start);
        Append {
            partition: append.id,
            queue,
            base: append.base,
            next: append.next(),
            floor_us: append.floor_us.max(if append.begins_millisecond {
                (partition.stamp_us / 1000 + 1) * 1000
            } else {
                partition.stamp_us
            }),
            ahead_us: append.ahead_us,
            mark: append.mark,
            follows: append.follows,
            hashes: dedup::pack(&append.hashes),
            data: append.bytes.seal(append.base, &append.ends).encrypted_if(is_encrypted),
            tail: partition.producers.seal(now_s),
            time_max_ms: append.time_max_ms,
            visibility: append.visibility(),
            aborted: append.transactions.aborted.clone(),
            has_only_markers: append.messages() == 0,
        }
    }

    /// Commits a plain batch, behind the commit that it follows, if any.
    fn send(&mut self, plan: Plan, behind: Option<JobId>) {
        let job = self.start_commit(plan, behind, false);
        self.commits.started(job, behind, self.mono_us);
    }

    /// Hands a batch to the store.
    pub(super) fn start_commit(&mut self, mut plan: Plan, behind: Option<JobId>, is_direct: bool) -> JobId {
        let shelves = (plan.cursors.iter_mut().enumerate())
            .filter_map(|(at, cursor)| Some((at, self.close_write(cursor)?)))
            .collect();
        let may_be_cached = self.may_be_cached(&plan);
        let appends = plan.appends.iter_mut().map(|append| self.segment_to_append(append)).collect();
        let appended = &plan.appends;
        let place = |id| appended.binary_search_by_key(&id, |append| append.id).ok();
        let mut dead = Vec::new();
        let cursors = plan.cursors.iter_mut().enumerate().map(|(at, cursor)| {
            dead.extend(cursor.dead.drain(..).map(|letter| (at, letter)));
            cursor.write(cursor.needs_append.then(|| place(cursor.id).expect("the append is in the same batch")))
        });
        let cursors: Vec<_> = cursors.collect();
        let claimed: Vec<_> = cursors.iter().filter_map(|cursor| cursor.needs_append).collect();
        let is_movable = |at: &usize| self.is_movable(&appended[*at]) && claimed.binary_search(at).is_err();
        let movable: Vec<_> = (0..appended.len()).filter(is_movable).collect();
        let until_us = plan.pops.iter().filter_map(|pop| pop.until_us).min();
        let batch = Batch {
            behind,
            appends,
            movable: movable.clone(),
            cursors,
            dead,
            shelves,
            may_be_cached,
            is_direct,
            until_us,
        };
        let job = self.start(Job::Commit(Box::new(plan)), Work::Commit(batch));
        let sent = self.jobs.plan_of(job).appends.iter().enumerate();
        for (_, append) in sent.filter(|(at, _)| movable.binary_search(at).is_err()) {
            let (next, visibility) = (append.next(), append.transactions.visibility);
            let &AppendPlan { mark, ahead_us, floor_us, .. } = append;
            let sent = InflightAppend { job, mark, next, ahead_us, floor_us, visibility };
            self.cache[append.partition].inflight.sent(sent);
        }
        job
    }

    /// Whether the store may answer a batch before the disk has it. Kafka's transactions would not be atomic then, and a
    /// dead letter may be the last copy of its message.
    pub(crate) fn may_be_cached(&self, plan: &Plan) -> bool {
        let caches = |partition| self.cache.queue_of(partition).row.options.write_caching();
        plan.appends.iter().all(|append| caches(append.partition) && !append.transactions.any)
            && plan.cursors.iter().all(|cursor| caches(cursor.partition) && cursor.dead.is_empty())
    }

    /// Closes a write whose batch is about to be committed, if it is a shared one. Returns what it does to its shelf.
    fn close_write(&mut self, plan: &mut CursorPlan) -> Option<ShelfWrite> {
        let WritePurpose::Shared(write) = &mut plan.purpose else { return None };
        let (cursor, mut ledger) = ((plan.group, plan.partition), mem::take(&mut write.ledger));
        self.shelve(cursor, &mut ledger, plan.after.version);
        (plan.after, plan.spans) = (ledger.position(plan.after.version), self.encode_spans(cursor, &ledger));
        self.note_claimable(cursor, &ledger);
        ledger.shelf_write().cloned()
    }

    /// The spans for the next write of a cursor. It may have only their changes, if the store has the feature for that.
    pub(crate) fn encode_spans(&self, (group, partition): CursorKey, ledger: &Ledger) -> Spans {
        let stored = if self.shelving.is_some() { self.groups[group].spans.get(partition) } else { Spans::NONE };
        ledger.encode(&stored, &self.decoded)
    }

    /// Lets pops wait for a closed cursor, if it will have messages for them.
    pub(crate) fn note_claimable(&mut self, cursor: CursorKey, ledger: &Ledger) {
        if let Some(offset) = ledger.first_claimable(self.now_us()) {
            self.moving.begin(cursor, offset, self.cache[cursor.1].readable_end());
        }
    }
}
