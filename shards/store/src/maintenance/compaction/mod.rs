//! Drives Kafka's compaction, on either database. [`queen_model::compaction`] has the rules.
//!
//! A round looks at every partition of every compacted topic, and compacts those that are due, one after the other. Every
//! broker makes rounds, and none leads: a [claim](Claim) in the partition's row decides which of them does the work.

mod rows;

use std::{
    collections::HashMap,
    fmt::Debug,
    mem,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_contracts::{
    ControlAsk, Feature,
    queries::{AnyWrite, reads::LoadFeatures, writes::ChangeControl},
};
use queen_model::{
    compaction::{Backlog, Figures, Limits, Policy, Progress, Reason, Run, Step},
    encryption::KeyRing,
    id::{PartitionId, QueueId},
    retention::QUEUES_PER_PAGE,
    row::QueueRow,
    segment::{SegmentError, compacted::CACHED_MAX_MS},
    store::{Admin, Create, StoreFailure, Work},
};
use queen_storage::{
    bodies::claim::{Claim, PAGE_ROWS, PartitionState},
    job::Job,
    options_text,
    outcomes::Outcomes,
    queries::{
        ClaimPartition, ForgetAborted, ListGroupStarts, ListPartitionStates, ListQueuesLike, ReleaseClaim, RenewClaim,
    },
    retention::REMOVAL_DELAY_US,
};

use self::rows::PartitionRows;
use crate::maintenance::scheduler::Context;

const LOG_TARGET: &str = "queen_store::compaction";

/// What the options of a compacted topic contain, as a pattern for `LIKE`. Those of some others do too.
const MAY_BE_COMPACTED: &str = r#"%"cleanup.policy":"%compact%"#;

/// The pause between two rounds: for some time after there was work, otherwise, and while no topic is compacted.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
const BUSY_TIME: Duration = Duration::from_secs(30);
const QUIET_PAUSE: Duration = Duration::from_secs(5);
const IDLE_PAUSE: Duration = Duration::from_secs(60);

/// Looking for work takes at most one part in this many of the time.
const LOOK_SHARE: u32 = 20;

/// How often a claim is renewed.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// How long a partition is left alone after a failure. It doubles with each further one.
const RETRY_TIME_MIN: Duration = Duration::from_secs(2);
const RETRY_TIME_MAX: Duration = Duration::from_secs(300);

/// A backlog of fewer rows is surveyed anew in each round.
const KEPT_BACKLOG_ROWS_MIN: u64 = 16;

/// The maximum number of partitions of which anything is remembered.
const NOTES_MAX: usize = 100_000;

const UNDECODABLE: &str =
    "a batch cannot be decompressed, or not within the memory limit, so compaction keeps it and all later tombstones";

/// Why a partition was not compacted.
#[derive(Debug, thiserror::Error)]
enum CompactionError {
    #[error(transparent)]
    Store(#[from] StoreFailure),
    #[error("{0}; restore it from a backup, or delete the records up to there")]
    Damaged(SegmentError),
}

/// Whether a job may give compaction work.
pub(crate) fn may_bring_work(job: &Job) -> bool {
    let is_compacted =
        |create: &Create| matches!(create, Create::Queue { options, .. } if Policy::of(options).is_some());
    match job {
        Job::Log(Work::Admin(Admin::Configure { patch, .. })) => !patch.topic.configs.is_empty(),
        Job::Log(Work::Create(creates)) => creates.iter().any(is_compacted),
        Job::Write(AnyWrite::ChangeControl(ChangeControl { ask: ControlAsk::Enable(features) })) => {
            features.contains(Feature::Compaction)
        }
        _ => false,
    }
}

/// What a round leaves for the next one about a partition.
#[derive(Clone, Copy, Debug)]
enum Note {
    Waiting(Backlog),
    Failed { at: Instant, retry_time: Duration },
}

/// A broker's compaction.
#[derive(Debug)]
pub(crate) struct Compactor {
    keys: KeyRing,
    merge_age_us: i64,
    outcomes: Arc<Outcomes>,
    figures: Figures,
    notes: HashMap<PartitionId, Note>,
    busy_until: Instant,
    /// What the runs of this round have taken.
    run_time: Duration,
    /// What the last round has taken besides its runs.
    look_time: Duration,
}

impl Compactor {
    pub(crate) fn new(keys: KeyRing, is_shared: bool, outcomes: Arc<Outcomes>, now: Instant) -> Self {
        Self {
            keys,
            merge_age_us: if is_shared { REMOVAL_DELAY_US } else { 0 },
            outcomes,
            figures: Figures::default(),
            notes: HashMap::new(),
            busy_until: now,
            run_time: Duration::ZERO,
            look_time: Duration::ZERO,
        }
    }

    /// Makes the next rounds follow each other quickly.
    pub(crate) fn expect_work(&mut self, cx: &Context) {
        self.busy_until = cx.now() + BUSY_TIME;
    }

    /// Makes a round, and returns the pause before the next one.
    pub(crate) async fn round(&mut self, cx: &Context) -> Duration {
        let (began, mut notes) = (cx.now(), HashMap::new());
        let pause = match self.visit_topics(cx, &mut notes).await {
            Ok(has_topics) => {
                self.notes = notes;
                let failed = self.notes.values().filter(|note| matches!(note, Note::Failed { .. }));
                self.figures.failing_partitions = failed.count() as u64;
                self.outcomes.set_compaction(self.figures);
                if has_topics { QUIET_PAUSE } else { IDLE_PAUSE }
            }
            Err(failure) => {
                tracing::debug!(target: LOG_TARGET, "the search for partitions to compact was interrupted: {failure}");
                QUIET_PAUSE
            }
        };
        let look_time = cx.since(began).saturating_sub(mem::take(&mut self.run_time));
        // One slow round may only have waited for the database.
        let look_time = mem::replace(&mut self.look_time, look_time).min(look_time);
        let pause = if cx.now() < self.busy_until { BUSY_PAUSE } else { pause };
        pause.max((look_time * LOOK_SHARE).min(IDLE_PAUSE))
    }

    /// Returns whether any topic is compacted.
    async fn visit_topics(
        &mut self,
        cx: &Context,
        notes: &mut HashMap<PartitionId, Note>,
    ) -> Result<bool, StoreFailure> {
        let mut has_topics = false;
        let mut after = cx.run(LoadFeatures).await?.contains(Feature::Compaction).then(QueueId::default);
        while let Some(id) = after {
            let queues = cx.run(ListQueuesLike { pattern: MAY_BE_COMPACTED, after: id }).await?;
            after = queues.get(QUEUES_PER_PAGE as usize - 1).map(|last| last.id);
            for (queue, policy) in queues.iter().filter_map(|queue| Some((queue, Policy::of(&queue.options)?))) {
                has_topics = true;
                let mut after = Some(0);
                while let Some(number) = after {
                    let partitions = cx.run(ListPartitionStates { queue: queue.id, after: number }).await?;
                    after = partitions.get(PAGE_ROWS as usize - 1).map(|last| last.number);
                    for partition in &partitions {
                        let note = self.visit(cx, queue, &policy, partition).await;
                        notes.extend(note.filter(|_| notes.len() < NOTES_MAX).map(|note| (partition.id, note)));
                    }
                }
            }
        }
        Ok(has_topics)
    }

    /// Compacts a partition if it is due.
    async fn visit(
        &mut self,
        cx: &Context,
        queue: &QueueRow,
        policy: &Policy,
        partition: &PartitionState,
    ) -> Option<Note> {
        let (mut backlog, retry_time) = match self.notes.get(&partition.id).copied() {
            Some(note @ Note::Failed { at, retry_time }) if cx.since(at) < retry_time => return Some(note),
            Some(Note::Failed { retry_time, .. }) => (Backlog::default(), RETRY_TIME_MAX.min(2 * retry_time)),
            Some(Note::Waiting(backlog)) => (backlog, RETRY_TIME_MIN),
            None => (Backlog::default(), RETRY_TIME_MIN),
        };
        let progress = Progress::from_text(partition.progress.as_deref());
        let mut rows =
            PartitionRows { cx, partition: partition.id, claim: None, keys: &self.keys, figures: &mut self.figures };
        let outcome = match backlog.survey(&mut rows, policy, &progress, &partition.head).await {
            Ok(None) => return (backlog.rows() >= KEPT_BACKLOG_ROWS_MIN).then_some(Note::Waiting(backlog)),
            Ok(Some(reason)) => {
                let began = cx.now();
                let outcome = self.claim_and_compact(cx, partition, reason).await;
                self.run_time += cx.since(began);
                outcome.map(|undecodable| {
                    if let Some(offsets) = undecodable.filter(|_| progress.undecodable.is_none()) {
                        let (tenant, queue, partition) = (queue.tenant, &queue.name, &partition.name);
                        tracing::warn!(target: LOG_TARGET, %tenant, ?queue, ?partition, ?offsets, "{UNDECODABLE}");
                    }
                })
            }
            Err(failure) => Err(failure.into()),
        };
        let Err(error) = outcome else {
            self.expect_work(cx);
            return None;
        };
        let (tenant, retry_s) = (queue.tenant, retry_time.as_secs());
        tracing::warn!(
            target: LOG_TARGET,
            %tenant, queue = ?queue.name, partition = ?partition.name, retry_s, "not compacted: {error}"
        );
        Some(Note::Failed { at: cx.now(), retry_time })
    }

    /// Returns the [offsets that it could not decode](Progress::undecodable).
    async fn claim_and_compact(
        &mut self,
        cx: &Context,
        surveyed: &PartitionState,
        reason: Reason,
    ) -> Result<Option<Range<u64>>, CompactionError> {
        let Some((claim, partition)) = cx.run(ClaimPartition { partition: surveyed.id, token: cx.random() }).await?
        else {
            return Ok(None);
        };
        // Since the survey, another broker may have done the work, or the topic may have got another policy.
        let policy =
            Policy::of(&options_text::read(&claim.options)).filter(|_| partition.progress == surveyed.progress);
        let outcome = match policy {
            Some(policy) => self.compact(cx, &claim, partition, policy, reason).await,
            None => Ok(None),
        };
        let progress = outcome.as_ref().ok().and_then(Option::as_ref).map(Progress::to_text);
        let released = cx.run(ReleaseClaim { partition: surveyed.id, token: claim.token, progress }).await;
        let progress = outcome?;
        self.figures.runs += u64::from(progress.is_some());
        self.outcomes.set_compaction(self.figures);
        released?;
        Ok(progress.and_then(|progress| progress.undecodable))
    }

    /// Returns what to store, unless the run has given way to something else.
    async fn compact(
        &mut self,
        cx: &Context,
        claim: &Claim,
        PartitionState { id, head, progress, .. }: PartitionState,
        policy: Policy,
        reason: Reason,
    ) -> Result<Option<Progress>, CompactionError> {
        let (began, began_us, progress) = (cx.now(), head.now_us, Progress::from_text(progress.as_deref()));
        // The last run has removed their records, and no cache has them any more.
        if head.visibility.aborted_end > 0 && progress.ended_us + CACHED_MAX_MS * 1000 <= began_us {
            cx.run(ForgetAborted { partition: id, below: progress.clean.end }).await?;
        }
        let limits = Limits::new(self.merge_age_us, cx.random().cast_unsigned());
        let mut run = Run::new(policy, progress, head, reason, limits);
        run.keep_apart_at(cx.run(ListGroupStarts { partition: id }).await?);
        let (mut renewed, removed_before) = (began, self.figures.removed_messages);
        loop {
            if cx.since(renewed) >= RENEW_INTERVAL {
                renewed = cx.now();
                if !cx.run(RenewClaim { partition: id, token: claim.token }).await? {
                    break;
                }
            }
            let mut rows =
                PartitionRows { cx, partition: id, claim: Some(claim), keys: &self.keys, figures: &mut self.figures };
            let step = run.step(&mut rows, began_us + cx.since(began).as_micros() as i64).await?;
            self.figures.removed_messages = removed_before + run.removed();
            self.outcomes.set_compaction(self.figures);
            match step {
                Step::More => {}
                Step::Done(progress) => return Ok(Some(progress)),
                Step::Interrupted => break,
                Step::Damaged(error) => return Err(CompactionError::Damaged(error)),
            }
        }
        Ok(None)
    }
}
