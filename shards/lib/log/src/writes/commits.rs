//! The batches that are being built and the commits in flight: decides how large a batch gets, and when it is committed.
//!
//! Writes join the next batch. Only an append that [follows one in commit](crate::appends::inflight) joins the chained batch,
//! which is sent right behind that commit.
//!
//! A store may write large batches in a pipeline: the bodies of one while it commits the one before. To keep that busy,
//! all waiting writes go behind the commit in flight as soon as they are large together. And a few small writes do not
//! wait for a large commit, because the store lets them overtake it.
//!
//! [Wide](Class::Wide) requests together have one step under way. The writes that have waited for it get a batch of their own.
//!
//! Queues with direct writes have [batches of their own](super::direct), which count towards none of the limits here.
//!
//! No other batch waits for a timer. In `perf/compare --only durable-push`, holding one for 300 µs costs 10 %, and sending
//! the chained batch at three quarters of the recent size costs 10 to 20 %.

use std::{collections::BTreeMap, mem};

use queen_model::{row::DeadLetter, small_write, store::JobId};

use super::{
    AppendPlan, Class, CursorPlan, Pacing, Plan, PopPlan, Route, WritePurpose,
    direct::{BatchKey, DirectBatches},
};
use crate::{CursorKey, GroupSlot, PartitionSlot, meter::HashMap, pops::SharedWrite};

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

/// A batch without cursors overtakes large commits only below this size in bytes. A larger one is likely to be the start
/// of the next large batch, and its partitions could not join that while it is in commit.
const OVERTAKING_BYTES: usize = small_write::BYTES_MAX;

/// The batches that are being built, and the commits in flight.
#[derive(Debug, Default)]
pub(crate) struct Commits {
    /// Maximum number of commits in flight, not counting chained ones and one that overtakes.
    lanes_max: usize,
    /// The size from which the store has a pipeline for batches, if it has one.
    large_bytes: Option<usize>,
    next: BatchBuilder,
    /// The batch that is being built to follow a commit in flight.
    chained: Option<(JobId, BatchBuilder)>,
    in_flight: Vec<Commit>,
    bisection: Option<Bisection>,
    /// Message counts of the last two batches, the newest first.
    recent_messages: [usize; 2],
    /// The size of the last batch.
    recent_bytes: usize,
    /// Whether it had a step of wide requests.
    was_step: bool,
    /// The class of the operation that is planning its writes.
    planning: Class,
    direct: DirectBatches,
}

/// A batch that is being built.
#[derive(Debug, Default)]
pub(crate) struct BatchBuilder {
    appends: HashMap<PartitionSlot, AppendPlan>,
    cursors: Vec<CursorPlan>,
    /// The tags of the shared writes among them, and the size that their ledgers began with.
    shared: BTreeMap<CursorKey, usize>,
    ledger_bytes: usize,
    pops: Vec<PopPlan>,
    bytes: usize,
    messages: usize,
    /// The rows that wide requests have added.
    step_rows: usize,
}

/// A commit in flight.
#[derive(Debug)]
struct Commit {
    job: JobId,
    /// The commit that it follows, which may be done already.
    behind: Option<JobId>,
    started_us: u64,
    bytes: usize,
    is_step: bool,
}

/// The search for a request that the store refuses. Such a request fails every batch that it is in, but the other
/// requests must not fail with it. So all of them are retried, in batches that are half as large each time. After at
/// most eleven steps the refused request is alone in a batch, and only then does it fail.
#[derive(Clone, Copy, Debug)]
struct Bisection {
    /// Maximum number of rows in a batch during the search.
    rows_max: usize,
    until_us: u64,
}

impl BatchBuilder {
    fn is_empty(&self) -> bool {
        self.appends.is_empty() && self.cursors.is_empty()
    }

    fn is_full(&self, rows_max: usize) -> bool {
        self.bytes + self.ledger_bytes >= BATCH_BYTES || self.appends.len() + self.cursors.len() >= rows_max
    }

    fn is_worth_extra_commit(&self) -> bool {
        self.bytes >= EXTRA_COMMIT_BYTES || self.appends.len() + self.cursors.len() >= EXTRA_COMMIT_ROWS
    }

    /// Takes over the appends that were to follow a commit, which is done now.
    fn join(&mut self, chained: Self) {
        self.appends.extend(chained.appends);
        self.bytes += chained.bytes;
        self.messages += chained.messages;
        self.step_rows += chained.step_rows;
    }
}

/// The writes that are planned or in commit, in batches and in bundles.
#[cfg(feature = "invariants")]
pub(crate) struct Writes<'a> {
    pub(crate) appends: Vec<&'a AppendPlan>,
    pub(crate) cursors: Vec<&'a CursorPlan>,
    pub(crate) pops: Vec<&'a PopPlan>,
}

impl Commits {
    pub(crate) fn new(lanes_max: usize) -> Self {
        Self { lanes_max, ..Self::default() }
    }

    pub(crate) fn set_large_bytes(&mut self, bytes: Option<usize>) {
        self.large_bytes = bytes;
    }

    /// Whether the next batch has room for more writes.
    pub(crate) fn has_room(&self, mono_us: u64) -> bool {
        !self.next.is_full(self.rows_max(mono_us))
    }

    /// The same for a direct batch.
    pub(crate) fn has_room_in(&self, batch: BatchKey, mono_us: u64) -> bool {
        self.direct.has_room(batch, self.rows_max(mono_us))
    }

    pub(crate) fn direct(&self) -> &DirectBatches {
        &self.direct
    }

    pub(crate) fn direct_mut(&mut self) -> &mut DirectBatches {
        &mut self.direct
    }

    /// Says whose writes are planned from now on.
    pub(crate) fn plan_for(&mut self, class: Class) {
        self.planning = class;
    }

    /// Whether they may be planned now, as far as the steps of wide requests go. If not, a commit is under way or due.
    pub(crate) fn has_room_in_step(&self, pacing: &Pacing, mono_us: u64) -> bool {
        let Class::Wide { since_us } = self.planning else { return true };
        let unsent = || self.batches().filter(|batch| !batch.is_empty());
        let rows: usize = unsent().map(|batch| batch.step_rows).sum();
        let is_turn_of_others = self.was_step && rows == 0 && unsent().next().is_some();
        !is_turn_of_others
            && !self.in_flight.iter().any(|commit| commit.is_step)
            && rows < pacing.wide_rows(mono_us - since_us)
    }

    /// Whether another append may be planned to follow a commit. Only one plain commit at a time is followed, by one batch.
    pub(crate) fn can_follow(&self, job: JobId, mono_us: u64) -> bool {
        if self.direct.can_follow(job) {
            return !self.is_bisecting(mono_us);
        }
        let has_room = |chained: &BatchBuilder| !chained.is_full(self.rows_max(mono_us));
        // A small commit is done soon, and must not keep a large one from being followed.
        let has_large = self.in_flight.iter().any(|commit| self.is_large(commit.bytes));
        !self.is_bisecting(mono_us)
            && self.lanes().any(|commit| commit.job == job && self.is_large(commit.bytes) == has_large)
            && self.chained.as_ref().is_none_or(|(behind, chained)| *behind == job && has_room(chained))
            && !self.is_followed(job)
    }

    /// Adds an empty segment to the next batch, or to the one that follows the commit `behind`.
    pub(crate) fn begin_append(&mut self, append: AppendPlan, behind: Option<JobId>) {
        let batch = match behind {
            None => &mut self.next,
            Some(job) => &mut self.chained.get_or_insert_with(|| (job, BatchBuilder::default())).1,
        };
        batch.step_rows += usize::from(matches!(self.planning, Class::Wide { .. }));
        batch.appends.insert(append.partition, append);
    }

    /// The segment that is being built for a partition.
    pub(crate) fn open_append(&self, partition: PartitionSlot) -> Option<&AppendPlan> {
        let chained = || self.chained.as_ref().and_then(|(_, chained)| chained.appends.get(&partition));
        self.next.appends.get(&partition).or_else(chained).or_else(|| self.direct.open_append(partition))
    }

    /// Lets `add` add messages to that segment, and counts them towards its batch.
    pub(crate) fn extend_append(&mut self, partition: PartitionSlot, add: impl FnOnce(&mut AppendPlan)) {
        let batch = match &mut self.chained {
            Some((_, chained)) if chained.appends.contains_key(&partition) => chained,
            _ => &mut self.next,
        };
        let Some(append) = batch.appends.get_mut(&partition) else { return self.direct.extend_append(partition, add) };
        let (bytes, messages) = (append.bytes.len(), append.len());
        add(append);
        append.is_small &= self.planning == Class::Small;
        batch.bytes += append.bytes.len() - bytes;
        batch.messages += (append.len() - messages) as usize;
    }

    /// Removes the segment that was to follow a partition's segment in commit.
    pub(crate) fn remove_chained(&mut self, partition: PartitionSlot) -> Option<AppendPlan> {
        if let Some(append) = self.direct.remove_append(partition) {
            return Some(append);
        }
        let (_, chained) = self.chained.as_mut()?;
        let append = chained.appends.remove(&partition)?;
        chained.bytes -= append.bytes.len();
        chained.messages -= append.len() as usize;
        Some(append)
    }

    /// The segments of the next batch, in no particular order.
    pub(crate) fn next_appends(&self) -> impl Iterator<Item = &AppendPlan> {
        self.next.appends.values()
    }

    /// Adds the write of a cursor to the next batch. Returns its tag.
    pub(crate) fn add_cursor(&mut self, mut plan: CursorPlan) -> usize {
        let tag = self.next.cursors.len();
        plan.tag = tag;
        if let WritePurpose::Shared(write) = &plan.purpose {
            self.next.shared.insert((plan.group, plan.partition), tag);
            self.next.ledger_bytes += write.ledger.memory_bytes();
        }
        self.next.step_rows += usize::from(matches!(self.planning, Class::Wide { .. }));
        self.next.cursors.push(plan);
        tag
    }

    /// Adds dead letters to the write of a cursor. Each is a copy of its message, so it fills the batch like one.
    pub(crate) fn add_letters(&mut self, tag: usize, letters: impl IntoIterator<Item = DeadLetter>) {
        self.next.cursors[tag]
            .dead
            .extend(letters.into_iter().inspect(|letter| self.next.bytes += letter.record.len()));
    }

    /// The shared write of a cursor in the next batch.
    pub(crate) fn shared(&self, cursor: CursorKey) -> Option<&SharedWrite> {
        let purpose = &self.next.cursors[*self.next.shared.get(&cursor)?].purpose;
        if let WritePurpose::Shared(write) = purpose { Some(write) } else { None }
    }

    /// The partitions in which a group has one.
    pub(crate) fn shared_of(&self, group: GroupSlot) -> Vec<PartitionSlot> {
        let cursors = self.next.shared.range((group, 0.into())..).map(|(&cursor, _)| cursor);
        cursors.take_while(|cursor| cursor.0 == group).map(|(_, partition)| partition).collect()
    }

    /// Adds dead letters to such a write. Returns its tag, the cursor's new version, and the write.
    pub(crate) fn join_shared(
        &mut self,
        cursor: CursorKey,
        letters: Vec<DeadLetter>,
    ) -> (usize, i64, &mut SharedWrite) {
        let tag = self.next.shared[&cursor];
        self.add_letters(tag, letters);
        let CursorPlan { after, purpose: WritePurpose::Shared(write), .. } = &mut self.next.cursors[tag] else {
            unreachable!("only shared writes are listed")
        };
        (tag, after.version, write)
    }

    /// Makes the write of a cursor depend on the append to its partition in the same batch.
    pub(crate) fn require_append(&mut self, tag: usize) {
        self.next.cursors[tag].needs_append = true;
    }

    /// Adds a pop whose cursors are written in the next batch.
    pub(crate) fn add_pop(&mut self, pop: PopPlan) {
        self.next.pops.push(pop);
    }

    /// Takes the batch that follows a commit, with that commit, if it has about as many messages as recent batches had.
    /// A smaller one waits for more messages, until that commit ends at the latest: sixteen clients that wait for answers
    /// are better served by two batches of eight than by one of fifteen and one of one.
    pub(crate) fn take_chained(&mut self) -> Option<(JobId, Plan)> {
        let (behind, chained) = self.chained.take().filter(|(_, chained)| !chained.is_empty())?;
        if !self.is_in_flight(behind) {
            self.next.join(chained);
        } else if !self.is_for_pipeline(behind, &chained) && 2 * chained.messages >= self.recent_messages.iter().sum() {
            return Some((behind, self.seal(chained)));
        } else {
            self.chained = Some((behind, chained));
        }
        None
    }

    /// Takes the other segments out of the next batch, if small pushes would wait for large bodies and can go ahead instead.
    /// The caller commits what is left, and [puts them back](Self::put_back).
    pub(crate) fn set_large_aside(&mut self, mono_us: u64) -> Option<BatchBuilder> {
        let has_lane =
            self.lanes().count() <= self.lanes_max && self.in_flight.iter().all(|commit| self.is_large(commit.bytes));
        let has_large = self.is_large(self.batches().map(|batch| batch.bytes).sum());
        if !has_large || !has_lane || self.next.step_rows > 0 || self.is_bisecting(mono_us) {
            return None;
        }
        let small_bytes: usize =
            self.next_appends().filter(|append| append.is_small).map(|append| append.bytes.len()).sum();
        if !(1..=OVERTAKING_BYTES).contains(&small_bytes) || self.is_large(small_bytes) {
            return None;
        }
        let appends: HashMap<_, _> = self.next.appends.extract_if(|_, append| !append.is_small).collect();
        let bytes = appends.values().map(|append| append.bytes.len()).sum();
        let messages = appends.values().map(|append| append.len() as usize).sum();
        self.next.bytes -= bytes;
        self.next.messages -= messages;
        Some(BatchBuilder { appends, bytes, messages, ..BatchBuilder::default() })
    }

    pub(crate) fn put_back(&mut self, large: BatchBuilder) {
        self.next.join(large);
    }

    /// The commit that all waiting writes should follow now, as one batch for the store's pipeline. They have to be large,
    /// and half as large as that commit: a much smaller batch would be written long before its turn to commit.
    pub(crate) fn ahead_in_pipeline(&self, mono_us: u64) -> Option<JobId> {
        let bytes = self.batches().map(|batch| batch.bytes).sum();
        let ahead = match &self.chained {
            Some((job, _)) => self.lanes().find(|commit| commit.job == *job),
            None => self.lanes().max_by_key(|commit| commit.bytes),
        }?;
        let is_due = self.is_large(bytes) && 2 * bytes >= ahead.bytes;
        (is_due && !self.is_followed(ahead.job) && !self.is_bisecting(mono_us)).then_some(ahead.job)
    }

    /// Whether the next batch has any writes, and its commit may start. Every broker commits for a group that `is_split`, so each
    /// does so one batch at a time.
    pub(crate) fn may_start_next(&self, is_split: impl Fn(GroupSlot) -> bool, mono_us: u64) -> bool {
        let is_of_shares =
            || self.next.appends.is_empty() && self.next.cursors.iter().all(|cursor| is_split(cursor.group));
        let running = self.eager(mono_us).count();
        self.has_lane_for_next()
            && (running == 0 || self.next.is_worth_extra_commit() || running < COMMITS_EAGER && !is_of_shares())
    }

    /// When the next batch can be committed at the latest, even if no commit ends before.
    pub(crate) fn next_due_us(&self, mono_us: u64) -> Option<u64> {
        let first = self.eager(mono_us).map(|commit| commit.started_us + SLOW_COMMIT_US).min();
        let direct = self.direct.next_due().map(|(due_us, _)| due_us);
        first.filter(|_| self.has_lane_for_next()).into_iter().chain(direct).min()
    }

    /// Takes the next batch, to commit it.
    pub(crate) fn take_next(&mut self) -> Plan {
        let batch = mem::take(&mut self.next);
        self.seal(batch)
    }

    /// Takes all plain writes that are not in commit yet.
    pub(crate) fn take_unsent(&mut self) -> Plan {
        if let Some((_, chained)) = self.chained.take() {
            self.next.join(chained);
        }
        self.take_next()
    }

    /// Ends a batch, and sorts its writes as the store expects them.
    fn seal(&mut self, batch: BatchBuilder) -> Plan {
        self.recent_messages = [batch.messages, self.recent_messages[0]];
        self.recent_bytes = batch.bytes;
        self.was_step = batch.step_rows > 0;
        let mut plan =
            Plan { appends: batch.appends.into_values().collect(), cursors: batch.cursors, pops: batch.pops };
        plan.appends.sort_unstable_by_key(|append| append.id);
        plan.cursors.sort_by(|a, b| {
            crate::meter::tick();
            (a.id, &a.name).cmp(&(b.id, &b.name))
        });
        plan
    }

    /// Notes that the batch that was taken last was sent to the store.
    pub(crate) fn started(&mut self, job: JobId, behind: Option<JobId>, mono_us: u64) {
        self.in_flight.push(Commit {
            job,
            behind,
            started_us: mono_us,
            bytes: self.recent_bytes,
            is_step: self.was_step,
        });
    }

    /// Notes that a commit is done. Returns which kind it was.
    pub(crate) fn ended(&mut self, job: JobId) -> Route {
        self.in_flight.retain(|commit| commit.job != job);
        if self.direct.ended(job) { Route::Direct } else { Route::Plain }
    }

    /// The large commit that was sent behind this one. It may have partitions that this one has not.
    pub(crate) fn large_follower(&self, job: JobId) -> Option<JobId> {
        let follower = self.in_flight.iter().find(|commit| commit.behind == Some(job))?;
        self.is_large(follower.bytes).then_some(follower.job)
    }

    /// Number of commits in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len() + self.direct.in_flight().len()
    }

    pub(crate) fn is_in_flight(&self, job: JobId) -> bool {
        self.in_flight.iter().any(|commit| commit.job == job) || self.direct.in_flight().any(|other| other == job)
    }

    /// Commits that do not follow another one. Each has a database connection of its own.
    fn lanes(&self) -> impl Iterator<Item = &Commit> {
        self.in_flight.iter().filter(|commit| commit.behind.is_none_or(|behind| !self.is_in_flight(behind)))
    }

    fn has_lane_for_next(&self) -> bool {
        !self.next.is_empty() && (self.lanes().count() < self.lanes_max || self.may_next_overtake())
    }

    /// Whether the next batch is small, and only large commits are in its way.
    fn may_next_overtake(&self) -> bool {
        let BatchBuilder { bytes, cursors, .. } = &self.next;
        !self.is_large(*bytes)
            && (*bytes < OVERTAKING_BYTES || !cursors.is_empty())
            && self.lanes().count() == self.lanes_max
            && self.lanes().all(|commit| self.is_large(commit.bytes))
    }

    fn is_large(&self, bytes: usize) -> bool {
        self.large_bytes.is_some_and(|large_bytes| bytes >= large_bytes.max(1))
    }

    /// Whether it is up to [`ahead_in_pipeline`](Self::ahead_in_pipeline) when a chained batch is sent.
    fn is_for_pipeline(&self, behind: JobId, chained: &BatchBuilder) -> bool {
        self.is_large(chained.bytes + self.next.bytes)
            || self.in_flight.iter().any(|commit| commit.job == behind && self.is_large(commit.bytes))
    }

    fn is_followed(&self, job: JobId) -> bool {
        self.in_flight.iter().any(|commit| commit.behind == Some(job))
    }

    fn batches(&self) -> impl Iterator<Item = &BatchBuilder> {
        [&self.next].into_iter().chain(self.chained.as_ref().map(|(_, chained)| chained))
    }

    /// The commits that count towards [`COMMITS_EAGER`].
    fn eager(&self, mono_us: u64) -> impl Iterator<Item = &Commit> {
        self.lanes().filter(move |commit| mono_us < commit.started_us + SLOW_COMMIT_US)
    }

    /// Starts or narrows the search for a refused request, after the store has refused a batch. Returns whether to
    /// retry the requests of the batch: not if there is only one.
    pub(crate) fn bisect(&mut self, plan: &Plan, mono_us: u64) -> bool {
        if plan.is_of_one_request() {
            self.bisection = None;
            return false;
        }
        let half = (plan.appends.len() + plan.cursors.len()) / 2;
        let rows_max = half.clamp(1, self.rows_max(mono_us));
        self.bisection = Some(Bisection { rows_max, until_us: mono_us + BISECTION_US });
        true
    }

    /// Whether a refused request is being searched for.
    pub(crate) fn is_bisecting(&self, mono_us: u64) -> bool {
        self.bisection(mono_us).is_some()
    }

    fn bisection(&self, mono_us: u64) -> Option<Bisection> {
        self.bisection.filter(|bisection| mono_us < bisection.until_us)
    }

    /// Maximum number of rows in a batch.
    fn rows_max(&self, mono_us: u64) -> usize {
        self.bisection(mono_us).map_or(BATCH_ROWS, |bisection| bisection.rows_max)
    }
}

#[cfg(feature = "invariants")]
impl Commits {
    /// Checks it against the number of commits in flight, and the totals of the batches that are being built.
    pub(crate) fn check(&self, jobs: usize) {
        assert_eq!(self.in_flight(), jobs, "commits in flight");
        self.direct.check();
        let lanes_max = self.lanes_max + usize::from(self.large_bytes.is_some());
        assert!(self.lanes().count() <= lanes_max, "commits stay within their limit");
        for batch in self.batches() {
            let letters = batch.cursors.iter().flat_map(|cursor| &cursor.dead).map(|letter| letter.record.len());
            let bytes: usize = batch.appends.values().map(|append| append.bytes.len()).chain(letters).sum();
            let messages: u64 = batch.appends.values().map(AppendPlan::len).sum();
            assert_eq!(
                (batch.bytes, batch.messages as u64),
                (bytes, messages),
                "a batch counts its bytes and messages"
            );
        }
    }

    /// The writes of the batches that are being built.
    pub(crate) fn writes(&self) -> Writes<'_> {
        Writes {
            appends: self
                .batches()
                .flat_map(|batch| batch.appends.values())
                .chain(self.direct.open_appends())
                .collect(),
            cursors: self.next.cursors.iter().collect(),
            pops: self.next.pops.iter().collect(),
        }
    }
}
