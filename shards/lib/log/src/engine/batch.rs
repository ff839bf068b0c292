//! The next batch, the commits in flight, and what to do when they are done.

use std::{mem, sync::Arc};

use hashbrown::HashMap;

use super::{
    Job, Log, dedup,
    group::Position,
    inflight::InflightAppend,
    op::OpKey,
    table::{GroupSlot, PartitionSlot},
};
use crate::{
    id::{LeaseId, PartitionId},
    request::{Acked, Run},
    row::DeadLetter,
    segment::Format,
    store::{Append, Batch, JobId, LeaseWrite, Work},
};

/// Pushes join a segment until it has this size in bytes. A single push is never split.
const SEGMENT_BYTES: usize = 1024 * 1024;

/// Writes join a batch until it has this size in bytes, or this number of rows.
const BATCH_BYTES: usize = 8 * 1024 * 1024;
const BATCH_ROWS: usize = 2000;

/// How long batches stay small after the store has refused one. It ends earlier if the refused request is found.
const BISECTION_US: u64 = 1_000_000;

/// Number of commits that start whatever their size, not counting chained ones: one is made durable while the next is
/// written.
const COMMITS_EAGER: usize = 2;

/// A commit that takes longer than this no longer counts towards [`COMMITS_EAGER`]. Whatever delays it, such as a lock
/// or a dead connection, must not delay the others.
const SLOW_COMMIT_US: u64 = 100_000;

/// A further commit starts beside those only for a batch of this size in bytes or in rows. Smaller batches grow until
/// one of the others ends: each commit has a fixed cost, so two large ones cost less than eight small ones.
const EXTRA_COMMIT_BYTES: usize = 256 * 1024;
const EXTRA_COMMIT_ROWS: usize = 256;

/// A batch that is being built.
#[derive(Debug, Default)]
pub(super) struct BatchBuilder {
    pub(super) appends: HashMap<PartitionSlot, AppendPlan>,
    pub(super) cursors: Vec<CursorPlan>,
    pub(super) pops: Vec<PopPlan>,
    bytes: usize,
    messages: usize,
}

/// A batch in commit, with what to do when it is done.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) appends: Vec<AppendPlan>,
    pub(super) cursors: Vec<CursorPlan>,
    pub(super) pops: Vec<PopPlan>,
}

/// A commit in flight.
#[derive(Debug)]
pub(super) struct Commit {
    pub(super) job: JobId,
    /// The commit that it follows, which may be done already.
    pub(super) behind: Option<JobId>,
    started_us: u64,
}

/// The search for a request that the store refuses. Such a request fails every batch that it is in, but the other
/// requests must not fail with it. So all of them are retried, in batches that are half as large each time. After at
/// most eleven steps the refused request is alone in a batch, and only then does it fail.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bisection {
    /// Maximum number of rows in a batch during the search.
    rows_max: usize,
    until_us: u64,
}

/// A segment that is being built.
#[derive(Debug)]
pub(super) struct AppendPlan {
    pub(super) partition: PartitionSlot,
    pub(super) id: PartitionId,
    pub(super) base: u64,
    pub(super) ahead_us: i64,
    /// The store's time, as known when the last push joined.
    pub(super) planned_us: i64,
    pub(super) mark: i64,
    pub(super) follows: Option<i64>,
    pub(super) format: Format,
    pub(super) bytes: Vec<u8>,
    /// The number of records in its batches, and their latest timestamp.
    pub(super) batched: u64,
    pub(super) time_max_ms: Option<i64>,
    pub(super) ends: Vec<u32>,
    pub(super) hashes: Vec<u64>,
    /// Positions of the records whose id has this hash.
    pub(super) ids: HashMap<u64, Vec<u32>>,
    pub(super) parts: Vec<PartPlan>,
}

/// One part of a push in a segment.
#[derive(Debug)]
pub(super) struct PartPlan {
    pub(super) op: OpKey,
    pub(super) part: usize,
    /// Its messages. Of a Kafka batch, only the first.
    pub(super) messages: Vec<MessagePlan>,
}

/// The result for a message, once the segment is written.
#[derive(Debug, Clone, Copy)]
pub(super) enum MessagePlan {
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
pub(super) struct CursorPlan {
    /// Its index among the batch's cursors, in the order in which they were planned.
    pub(super) tag: usize,
    pub(super) group: GroupSlot,
    pub(super) partition: PartitionSlot,
    pub(super) id: PartitionId,
    pub(super) name: Arc<str>,
    pub(super) expect: Option<i64>,
    pub(super) after: Position,
    pub(super) lease: Option<LeaseWrite>,
    /// Whether the append to its partition in the same batch has to be written too.
    pub(super) needs_append: bool,
    pub(super) dead: Option<DeadLetter>,
    pub(super) purpose: WritePurpose,
}

/// Why a cursor is written.
#[derive(Debug)]
pub(super) enum WritePurpose {
    /// For a claim of a pop.
    Claim,
    /// For a group of acks. `results` are their results if the write succeeds.
    Ack { op: OpKey, group: usize, results: Vec<(usize, Acked)> },
    /// For a pop that creates the cursor it needs. The group skips this many messages, unless the pop said where to
    /// start.
    Start { op: OpKey, skipped: u64 },
    /// For a request that returns messages, or a pop that passes a hole. It has no result.
    Internal { op: OpKey },
    /// For a transaction. Its bundle has the result.
    Bundle,
}

/// A pop whose claims are being written.
#[derive(Debug)]
pub(super) struct PopPlan {
    pub(super) op: OpKey,
    pub(super) lease: Option<LeaseId>,
    pub(super) runs: Vec<RunPlan>,
}

/// A claim of a pop.
#[derive(Debug)]
pub(super) struct RunPlan {
    /// The tag of its cursor write.
    pub(super) tag: usize,
    pub(super) partition: PartitionSlot,
    pub(super) from: u64,
    pub(super) to: u64,
    /// When the group was registered, or last changed by an operator; 0 if neither.
    pub(super) group_since_us: i64,
    /// The messages to deliver. The slices are empty if the same batch appends these messages.
    pub(super) run: Run,
}

impl AppendPlan {
    /// The number of its messages.
    pub(super) fn len(&self) -> u64 {
        self.ends.len() as u64 + self.batched
    }

    /// The offset after its last message.
    pub(super) fn next(&self) -> u64 {
        self.base + self.len()
    }

    /// Whether it is too large for another push to join.
    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() >= SEGMENT_BYTES
    }

    /// How many of its first records fit into an answer: at least one.
    pub(super) fn fitting(&self, messages: u64, bytes: usize) -> u64 {
        let fitting = self.ends.partition_point(|&end| end as usize <= bytes) as u64;
        fitting.clamp(1, messages.max(1)).min(self.ends.len() as u64)
    }
}

impl BatchBuilder {
    pub(super) fn is_empty(&self) -> bool {
        self.appends.is_empty() && self.cursors.is_empty()
    }

    pub(super) fn is_full(&self, rows_max: usize) -> bool {
        self.bytes >= BATCH_BYTES || self.appends.len() + self.cursors.len() >= rows_max
    }

    fn is_worth_extra_commit(&self) -> bool {
        self.bytes >= EXTRA_COMMIT_BYTES || self.appends.len() + self.cursors.len() >= EXTRA_COMMIT_ROWS
    }

    /// Adds a dead letter to the write of a cursor. It is a copy of its message, so it fills the batch like one.
    pub(super) fn add_letter(&mut self, cursor: usize, letter: Option<DeadLetter>) {
        self.bytes += letter.as_ref().map_or(0, |letter| letter.record.len());
        self.cursors[cursor].dead = letter;
    }

    /// Adds what has joined an append to the totals.
    pub(super) fn grew(&mut self, bytes: usize, messages: usize) {
        self.bytes += bytes;
        self.messages += messages;
    }

    /// Removes an append.
    pub(super) fn remove(&mut self, partition: PartitionSlot) -> Option<AppendPlan> {
        let append = self.appends.remove(&partition)?;
        self.bytes -= append.bytes.len();
        self.messages -= append.len() as usize;
        Some(append)
    }

    /// Takes over the appends that were to follow a commit, which is done now.
    pub(super) fn join(&mut self, chained: Self) {
        self.appends.extend(chained.appends);
        self.bytes += chained.bytes;
        self.messages += chained.messages;
    }

    /// Number of messages in all its appends.
    pub(super) fn messages(&self) -> usize {
        self.messages
    }
}

impl Plan {
    /// Whether all its writes belong to the same request.
    fn is_of_one_request(&self) -> bool {
        let pushes = self.appends.iter().flat_map(|append| append.parts.iter().map(|part| part.op));
        let pops = self.pops.iter().map(|pop| pop.op);
        let acks = self.cursors.iter().filter_map(|cursor| match cursor.purpose {
            WritePurpose::Ack { op, .. } | WritePurpose::Start { op, .. } | WritePurpose::Internal { op } => Some(op),
            WritePurpose::Claim | WritePurpose::Bundle => None,
        });
        let mut ops = pushes.chain(pops).chain(acks);
        ops.next().is_none_or(|first| ops.all(|op| op == first))
    }
}

impl<T: Copy> Log<T> {
    /// Whether the next batch has room for more writes.
    pub(super) fn can_plan_writes(&self) -> bool {
        !self.next_batch.is_full(self.rows_max())
    }

    /// Maximum number of rows in a batch.
    pub(super) fn rows_max(&self) -> usize {
        self.bisection().map_or(BATCH_ROWS, |bisection| bisection.rows_max)
    }

    /// The search for a refused request, if there is one.
    pub(super) fn bisection(&self) -> Option<Bisection> {
        self.bisection.filter(|bisection| self.mono_us < bisection.until_us)
    }

    /// Starts or narrows the search for a refused request, after the store has refused a batch. Returns whether to
    /// retry the requests of the batch: not if there is only one.
    pub(super) fn bisect(&mut self, plan: &Plan) -> bool {
        if plan.is_of_one_request() {
            self.bisection = None;
            return false;
        }
        let half = (plan.appends.len() + plan.cursors.len()) / 2;
        let rows_max = half.clamp(1, self.rows_max());
        self.bisection = Some(Bisection { rows_max, until_us: self.mono_us + BISECTION_US });
        true
    }

    /// Plans a cursor's write in the next batch.
    pub(super) fn plan_cursor(
        &mut self,
        group: GroupSlot,
        partition: PartitionSlot,
        expect: Option<i64>,
        after: Position,
        lease: Option<LeaseWrite>,
        purpose: WritePurpose,
    ) -> usize {
        self.write_cursor(self.cursor_plan(group, partition, expect, after, lease, purpose))
    }

    /// The write of a cursor.
    pub(super) fn cursor_plan(
        &self,
        group: GroupSlot,
        partition: PartitionSlot,
        expect: Option<i64>,
        after: Position,
        lease: Option<LeaseWrite>,
        purpose: WritePurpose,
    ) -> CursorPlan {
        let id = self.cache.partitions[partition].id;
        let name = Arc::clone(&self.groups[group].name);
        let (tag, needs_append, dead) = (0, false, None);
        CursorPlan { tag, group, partition, id, name, expect, after, lease, needs_append, dead, purpose }
    }

    /// Plans a cursor write and locks the cursor. Returns the write's tag in the batch.
    fn write_cursor(&mut self, mut plan: CursorPlan) -> usize {
        let tag = self.next_batch.cursors.len();
        plan.tag = tag;
        self.lock_cursor(plan.group, plan.partition);
        self.next_batch.cursors.push(plan);
        tag
    }

    /// Locks a cursor until its write is done.
    pub(super) fn lock_cursor(&mut self, group: GroupSlot, partition: PartitionSlot) {
        let group = &mut self.groups[group];
        group.take(partition);
        group.cursor(partition).lock();
    }

    /// Commits the next batch, if it has any writes and a commit may start.
    pub(super) fn emit_commit(&mut self) {
        self.emit_chained();
        if self.next_batch.is_empty() || !self.may_start() {
            return;
        }
        if self.bisection().is_none() {
            self.claim_on_append();
        }
        let batch = mem::take(&mut self.next_batch);
        self.send(batch, None);
    }

    fn may_start(&self) -> bool {
        let most = self.config.commits_max;
        let lanes = self.lanes().count();
        lanes < most && (self.eager().count() < COMMITS_EAGER || self.next_batch.is_worth_extra_commit())
    }

    /// Commits that do not follow another one. Each has a database connection of its own.
    pub(super) fn lanes(&self) -> impl Iterator<Item = &Commit> {
        self.commits.iter().filter(|commit| commit.behind.is_none_or(|behind| !self.is_in_commit(behind)))
    }

    fn eager(&self) -> impl Iterator<Item = &Commit> {
        self.lanes().filter(|commit| self.mono_us < commit.started_us + SLOW_COMMIT_US)
    }

    /// When the next batch can be committed at the latest, even if no commit ends before.
    pub(super) fn next_batch_due_us(&self) -> Option<u64> {
        let waits = !self.next_batch.is_empty() && self.lanes().count() < self.config.commits_max;
        let first = self.eager().map(|commit| commit.started_us + SLOW_COMMIT_US).min();
        first.filter(|_| waits)
    }

    /// Whether a job is a commit in flight.
    pub(super) fn is_in_commit(&self, job: JobId) -> bool {
        self.commits.iter().any(|commit| commit.job == job)
    }

    /// Removes a commit that is done.
    pub(super) fn commit_is_over(&mut self, job: JobId) {
        self.commits.retain(|commit| commit.job != job);
    }

    /// A finished segment, as the store takes it.
    pub(super) fn segment_to_append(&mut self, append: &AppendPlan) -> Append {
        let now_s = self.now_s();
        let partition = &mut self.cache.partitions[append.partition];
        Append {
            partition: append.id,
            queue: self.cache.queues[partition.queue].row.id,
            base: append.base,
            next: append.next(),
            floor_us: partition.stamp_us,
            ahead_us: append.ahead_us,
            mark: append.mark,
            follows: append.follows,
            hashes: dedup::pack(&append.hashes),
            data: self.packer.pack(append.format, &append.bytes),
            tail: partition.producers.seal(now_s),
            time_max_ms: append.time_max_ms,
        }
    }

    /// Commits a batch, behind the commit that it follows, if any.
    pub(super) fn send(&mut self, batch: BatchBuilder, behind: Option<JobId>) {
        self.recent_messages = [batch.messages, self.recent_messages[0]];
        let mut plan =
            Plan { appends: batch.appends.into_values().collect(), cursors: batch.cursors, pops: batch.pops };
        plan.appends.sort_unstable_by_key(|append| append.id);
        plan.cursors.sort_by(|a, b| (a.id, &a.name).cmp(&(b.id, &b.name)));
        let appends = plan.appends.iter().map(|append| self.segment_to_append(append)).collect();
        let appended = &plan.appends;
        let place = |id| appended.binary_search_by_key(&id, |append| append.id).ok();
        let mut dead = Vec::new();
        let cursors = plan.cursors.iter_mut().enumerate().map(|(at, cursor)| {
            dead.extend(cursor.dead.take().map(|letter| (at, letter)));
            cursor.write(cursor.needs_append.then(|| place(cursor.id).expect("the append is in the same batch")))
        });
        let cursors = cursors.collect();
        let job = self.start(Job::Commit(Box::new(plan)), Work::Commit(Batch { behind, appends, cursors, dead }));
        self.commits.push(Commit { job, behind, started_us: self.mono_us });
        let Job::Commit(plan) = &self.jobs[&job].job else { unreachable!("just started") };
        for append in &plan.appends {
            let next = append.next();
            let sent = InflightAppend { job, mark: append.mark, next, ahead_us: append.ahead_us };
            self.cache.partitions[append.partition].inflight.sent(sent);
        }
    }
}

#[cfg(feature = "invariants")]
impl BatchBuilder {
    /// Checks its totals, and adds its writes to `writes`.
    pub(super) fn check<'a>(&'a self, writes: &mut super::check::Writes<'a>) {
        let letters = self.cursors.iter().filter_map(|cursor| cursor.dead.as_ref()).map(|letter| letter.record.len());
        let bytes: usize = self.appends.values().map(|append| append.bytes.len()).chain(letters).sum();
        let messages: u64 = self.appends.values().map(AppendPlan::len).sum();
        assert_eq!((self.bytes, self.messages as u64), (bytes, messages), "a batch counts its bytes and messages");
        writes.appends.extend(self.appends.values());
        writes.cursors.extend(&self.cursors);
        writes.pops.extend(&self.pops);
    }
}
