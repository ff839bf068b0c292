//! Holds pushes to their queues' `maxSize`.
//!
//! A push that fits by the [estimate](counts) goes on at once. Any other waits for a count that begins after it came, so
//! no push is refused for messages that were completed before. Later pushes wait behind it, and keep their order.

pub(crate) mod counts;
mod pages;

use std::{collections::BTreeMap, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    bound::{Arrival, FullQueue, PendingPage, Span},
    groups::ChangedGroup,
    id::QueueId,
    kafka::groups::GroupJob,
    request::{Answer, Failure, PushPart},
    store::{Admin, Load, StoreFailure, Work},
};

use self::counts::{Begun, Bounds};
use super::{Core, FeatureJob, FeatureOp};
use crate::{
    Kind, OpKey, QueueSlot, Resolution, StepResult, Wait,
    appends::PartCheck,
    meter::{HashSet, tick},
    ops::PushOp,
};

/// The partitions in a page of a count. Other reads wait for it.
const PAGE_PARTITIONS: u32 = 250;

/// For this long, a push waits to learn whether those that were admitted before it leave room. Then they are taken not to.
const DOUBT_US: u64 = 100_000;

/// Whether a queue takes some messages.
pub(crate) enum Verdict {
    Fits,
    Full(Failure),
    /// The queue has to be counted first.
    Unknown,
}

impl Bounds {
    /// Admits all of a push or none. Returns `None` if it may go on.
    pub(crate) fn admit_push(&mut self, core: &mut Core, key: OpKey, op: &mut PushOp) -> Option<StepResult> {
        if op.is_admitted {
            return None;
        }
        let push = &op.request;
        let (mut bounded, mut is_pending) = (BTreeMap::<_, Vec<_>>::new(), false);
        for part in push.parts.iter().inspect(|_| tick()) {
            match core.resolve_queue(key, push.tenant, &part.queue, false) {
                Resolution::Found(queue) if bound_of(core, queue).is_some() => {
                    if part.queue_id.is_none_or(|id| id == core.cache[queue].row.id) {
                        bounded.entry(queue).or_default().push(part);
                    }
                }
                Resolution::Found(_) | Resolution::Absent => {}
                Resolution::Pending => is_pending = true,
            }
        }
        if is_pending {
            return Some(StepResult::Pending);
        }
        let mut admitted = Vec::with_capacity(bounded.len());
        for (queue, parts) in bounded {
            let mut messages = parts.iter().map(|part| part.records.len() as u64).sum();
            let mut verdict = self.judge_room(core, key, queue, messages, 0);
            if matches!(verdict, Verdict::Full(_)) {
                // All parts ask for what they lack, so that it is read at once.
                let counts: Vec<_> = parts.iter().map(|part| count_new(core, key, queue, part)).collect();
                let Some(new) = counts.into_iter().sum() else { return Some(StepResult::Pending) };
                (messages, verdict) = (new, self.judge_room(core, key, queue, new, 0));
            }
            match verdict {
                Verdict::Fits => admitted.push((core.cache[queue].row.id, messages)),
                Verdict::Full(failure) => return Some(refuse_as_full(core, queue, failure)),
                Verdict::Unknown => return Some(self.await_count(core, key, queue)),
            }
        }
        self.admit(key, admitted);
        op.is_admitted = true;
        None
    }

    /// Answers whether a queue has room for messages of Kafka's producers.
    pub(crate) fn step_room(&mut self, core: &mut Core, key: OpKey, tenant: TenantId, arrival: &Arrival) -> StepResult {
        let queue = match core.resolve_queue(key, tenant, &arrival.queue, false) {
            Resolution::Pending => return StepResult::Pending,
            Resolution::Absent => return StepResult::Answer(Answer::Room),
            Resolution::Found(queue) => queue,
        };
        let exempt = if arrival.is_transactional { self.unstable(core.cache[queue].row.id) } else { 0 };
        match self.judge_room_without(core, key, queue, arrival.messages, exempt) {
            Verdict::Fits => StepResult::Answer(Answer::Room),
            Verdict::Full(failure) => refuse_as_full(core, queue, failure),
            Verdict::Unknown => self.await_count(core, key, queue),
        }
    }

    /// Whether a queue takes new messages from an operation that completes `freed` of its pending ones. What adds nothing
    /// always fits.
    pub(crate) fn judge_room(
        &mut self,
        core: &mut Core,
        key: OpKey,
        queue: QueueSlot,
        new: u64,
        freed: u64,
    ) -> Verdict {
        if new <= freed { Verdict::Fits } else { self.judge_room_without(core, key, queue, new, freed) }
    }

    /// Whether a queue takes new messages if `exempt` of its pending ones do not count. Any number fits if none is left.
    fn judge_room_without(&mut self, core: &mut Core, key: OpKey, queue: QueueSlot, new: u64, exempt: u64) -> Verdict {
        let Some(max_size) = bound_of(core, queue) else { return Verdict::Fits };
        let (row, op) = (&core.cache[queue].row, &core.ops[key]);
        let Some(estimate) = self.estimate(row.id, op.last_job_before, core.mono_us) else {
            return Verdict::Unknown;
        };
        let must_decide = estimate.is_fresh && op.due_us + DOUBT_US <= core.mono_us + core.config.timeout_us;
        let fits = |pending: u64| pending <= exempt || pending - exempt + new <= max_size;
        if fits(estimate.most) {
            let is_first = core.ops.waiters(&Wait::Count(row.id)).iter().all(|other| other.serial() >= key.serial());
            if is_first || must_decide { Verdict::Fits } else { Verdict::Unknown }
        } else if must_decide || estimate.is_fresh && !fits(estimate.counted) {
            let pending = if fits(estimate.counted) { estimate.most } else { estimate.counted };
            let full =
                FullQueue { queue: Arc::clone(&row.name), max_size, pending, slowest: self.slowest_group(row.id) };
            Verdict::Full(Failure::QueueFull(Box::new(full)))
        } else {
            Verdict::Unknown
        }
    }

    pub(crate) fn await_count(&mut self, core: &mut Core, key: OpKey, queue: QueueSlot) -> StepResult {
        let id = core.cache[queue].row.id;
        self.want_count(id, core.mono_us);
        core.ops.wait(key, Wait::Count(id));
        StepResult::Pending
    }

    /// Notes in which partitions an operation has changed a group, if it is a commit of Kafka's offsets.
    pub(crate) fn note_committed_offsets(&mut self, core: &Core, key: OpKey, changed: &ChangedGroup) {
        if let Some(Kind::Feature(FeatureOp::Admin(Admin::KafkaGroups(job)))) = core.ops.get(key).map(|op| &op.kind)
            && let GroupJob::Write(write) = &**job
            && core.cache.queue_by_id(changed.queue).and_then(|queue| bound_of(core, queue)).is_some()
        {
            let ids = write.offsets.iter().filter(|it| it.queue == changed.queue).filter_map(|it| it.partition);
            let numbers: Option<Vec<_>> =
                ids.map(|id| Some(core.cache[core.cache.partition_by_id(id)?].number)).collect();
            self.note_group_change(changed, numbers.as_deref(), core.jobs.last());
        }
    }

    /// Begins the counts that are due.
    pub(crate) fn emit_counts(&mut self, core: &mut Core) {
        let intervals_us = core.config.refresh_intervals_us;
        self.count_consumed(core.mono_us);
        while let Some(begun) = self.begin_count(core.jobs.last() + 1, intervals_us.is_some(), core.mono_us) {
            match begun {
                Begun::NeedsRefresh => core.refresh.request(intervals_us),
                Begun::Reads(queue, span) => read_pending(core, queue, span),
            }
        }
    }

    pub(crate) fn pending_read(&mut self, core: &mut Core, queue: QueueId, page: PendingPage) {
        if let Some(span) = self.add_page(queue, page) {
            return read_pending(core, queue, span);
        }
        self.end_count(queue, true, core.mono_us);
        core.ops.wake(&Wait::Count(queue));
    }

    pub(crate) fn count_failed(&mut self, core: &mut Core, queue: QueueId, failure: &StoreFailure) {
        self.end_count(queue, false, core.mono_us);
        core.fail_all(&Wait::Count(queue), failure);
    }
}

/// The `maxSize` that is in force for a queue.
pub(crate) fn bound_of(core: &Core, queue: QueueSlot) -> Option<u64> {
    u64::try_from(core.job_options(queue)?.max_size).ok().filter(|&max| max > 0)
}

/// How many messages of a part are no duplicates. `None` while the store is asked. It creates nothing.
fn count_new(core: &mut Core, key: OpKey, queue: QueueSlot, part: &PushPart) -> Option<u64> {
    let PushPart { records, batches, .. } = part;
    if records.hashes.iter().all(|&hash| hash == 0) && batches.iter().all(|batch| batch.producer.is_none()) {
        return Some(records.len() as u64);
    }
    let known = match core.resolve_pushed(key, queue, &part.partition, false) {
        Resolution::Pending => return None,
        Resolution::Absent => vec![None; records.len()],
        Resolution::Found(partition) => {
            let PartCheck::Ready(_, known) = core.check_ids(key, partition, records) else { return None };
            // Another broker may have stored them.
            if !core.confirm_partition(key, partition) {
                return None;
            }
            if !batches.is_empty() {
                return Some(core.count_new_in_batches(partition, batches, &known));
            }
            known
        }
    };
    let mut seen = HashSet::default();
    let unknown = records.hashes.iter().zip(known).filter(|(_, original)| original.is_none());
    Some(unknown.filter(|&(&hash, _)| hash == 0 || seen.insert(hash)).count() as u64)
}

pub(crate) fn refuse_as_full(core: &mut Core, queue: QueueSlot, failure: Failure) -> StepResult {
    core.reports.meters().refused(&core.cache[queue].row, core.mono_us);
    failure.into()
}

fn read_pending(core: &mut Core, queue: QueueId, span: Span) {
    core.start_feature_job(FeatureJob::Count(queue), Work::Load(Load::Pending { queue, span, limit: PAGE_PARTITIONS }));
}
