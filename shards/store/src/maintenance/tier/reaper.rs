//! Gets the space of dead bodies in the bucket back.
//!
//! Nothing tells it when retention, compaction or a deletion lets go of a body. It goes round all objects, and sums their live
//! bytes over the index. Those without any are condemned, and deleted after the delay.
//!
//! The survivors of an object that is more than half dead are [recalled](super::recall), and move again later. So the bucket
//! has at most twice the live bytes. That waits until two rounds have found the same, as retention may be on its way through.
//!
//! An object that cannot be deleted or recalled is tried again in a later round, and holds up nothing else.

use std::{
    fmt::Debug,
    time::{Duration, Instant},
};

use queen_storage::{
    queries::{CondemnOpen, ForgetObjects, ListCondemned, ListObjects, MeasureObjects, PostponeDeletion},
    tier::{
        Report, TierConfig, TierError,
        index::{Apart, Object, ObjectState, Outcome, Status},
        names::ObjectId,
    },
};

use super::{
    mover::{Progress, micros},
    ownership::Claim,
    recall::recall,
};
use crate::maintenance::scheduler::Context;

/// One step sums at most so many objects, and stops at so many live bytes, which bounds the segments that it reads.
const MEASURED_MAX: u32 = 1000;
const MEASURED_BYTES_MAX: u64 = 1 << 30;

/// As many as S3 deletes with one request.
const DELETED_MAX: u32 = 1000;

/// A round begins this part of the delay after the last one, within these bounds.
const ROUND_PARTS: u32 = 10;
const ROUND_PAUSE_MIN: Duration = Duration::from_secs(1);
const ROUND_PAUSE_MAX: Duration = Duration::from_mins(10);

/// Summing takes at most one part in this many of the time, and so do deletions that fail.
const MEASURE_SHARE: u32 = 20;

/// With millions of objects, that pause could be far longer than the deletion delay. It then shrinks, at most to this many times
/// the time spent summing.
const HURRIED_PAUSE_FACTOR: u32 = 2;

/// Where the round is.
#[derive(Debug, Default)]
pub(super) struct Reaper {
    /// The last object that it has passed. 0 between two rounds.
    after: i32,
    /// The time that it has spent summing.
    measured_for: Duration,
    round_at_us: i64,
    /// Whether the last round was one that recalls everything.
    recalls_all: bool,
    /// The objects whose bodies are to come back.
    to_recall: Vec<Object>,
    /// An object with damaged bodies that this round has met, and one that the last has.
    damaged: [Option<ObjectId>; 2],
    /// The same for the failures of recalls.
    recall_failures: [Option<String>; 2],
    /// Why a deletion has failed, until that has been tried again.
    deletion_failure: Option<(String, i64)>,
    /// No deletion begins before this.
    delete_at: Option<Instant>,
    /// Whether the last step has found more due for deletion than it could take.
    has_backlog: bool,
}

impl Reaper {
    /// Takes a step.
    pub(super) async fn step(
        &mut self,
        cx: &Context,
        config: &TierConfig,
        claim: &Claim,
        status: &Status,
        recalls_all: bool,
        report: &Report,
    ) -> Outcome<Progress> {
        if recalls_all != self.recalls_all {
            *self = Self { recalls_all, ..Self::default() };
        }
        let has_deleted = self.delete_due(cx, config, claim, status.now_us, report).await?;
        if let Some(object) = self.to_recall.pop() {
            match recall(cx, object.id).await {
                Err(TierError::Bucket(reason)) => {
                    report.lock().failed_steps += 1;
                    self.recall_failures[0] = Some(format!("{} cannot be recalled: {reason}", object.id));
                }
                recalled => {
                    let recalled = recalled?;
                    report.lock().recalled_bytes += recalled.bytes;
                    self.damaged[0] = self.damaged[0].or(recalled.has_damage.then_some(object.id));
                }
            }
            cx.run(MeasureObjects { objects: vec![object] }).await?;
            return Ok(Progress::Worked);
        }
        if status.apart == Apart::Off || self.after == 0 && status.now_us < self.round_at_us {
            return Ok(if has_deleted { Progress::Worked } else { Progress::Idle });
        }
        self.go_round(cx, config, claim, status.now_us)
            .await
            .map(|()| if has_deleted { Progress::Worked } else { Progress::Looked })
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// An object that cannot be recalled.
    pub(super) fn damaged(&self) -> Option<ObjectId> {
        self.damaged[0].or(self.damaged[1])
    }

    /// What the bucket has refused lately.
    pub(super) fn failure(&self) -> Option<&String> {
        let of_deletion = self.deletion_failure.as_ref().map(|(why, _)| why);
        of_deletion.or(self.recall_failures.iter().flatten().next())
    }

    async fn go_round(&mut self, cx: &Context, config: &TierConfig, claim: &Claim, now_us: i64) -> Outcome<()> {
        if self.after == 0 {
            // A database that is being restored has its objects before its segments. It is not the owner.
            claim.confirm(config, cx).await?;
            let unfinished_us = if self.recalls_all { 0 } else { micros(config.orphan_after) };
            cx.run(CondemnOpen { since_us: now_us.saturating_sub(unfinished_us) }).await?;
        }
        let began = cx.now();
        let listed = cx.run(ListObjects { after: self.after, limit: MEASURED_MAX }).await?;
        let Some((objects, after)) = next_to_measure(listed) else {
            let pause = if self.recalls_all { ROUND_PAUSE_MIN } else { round_pause(config) };
            let rest =
                config.delete_after.clamp(self.measured_for * HURRIED_PAUSE_FACTOR, self.measured_for * MEASURE_SHARE);
            let pause = pause.max(rest);
            (self.after, self.measured_for, self.round_at_us) = (0, Duration::ZERO, now_us + micros(pause));
            self.damaged = [None, self.damaged[0]];
            self.recall_failures = [None, self.recall_failures[0].take()];
            return Ok(());
        };
        let live_bytes = cx.run(MeasureObjects { objects: objects.clone() }).await?;
        // More than a second is a stall of this broker or of the server, and no reason to put the next round off.
        self.measured_for += cx.since(began).min(Duration::from_secs(1));
        self.after = after;
        let is_due = |(object, live_bytes): &(Object, u64)| {
            *live_bytes > 0 && (self.recalls_all || *live_bytes == object.live_bytes && 2 * live_bytes < object.bytes)
        };
        self.to_recall = objects.into_iter().zip(live_bytes).rev().filter(is_due).map(|(object, _)| object).collect();
        Ok(())
    }

    /// Deletes some objects whose delay is over, and only then their rows. Returns whether there were any.
    async fn delete_due(
        &mut self,
        cx: &Context,
        config: &TierConfig,
        claim: &Claim,
        now_us: i64,
        report: &Report,
    ) -> Outcome<bool> {
        let (began, since_us) = (cx.now(), now_us.saturating_sub(micros(config.delete_after)));
        if self.delete_at.is_some_and(|at| began < at) {
            return Ok(false);
        }
        let mut due = cx.run(ListCondemned { since_us, limit: DELETED_MAX }).await?;
        self.has_backlog = due.len() == DELETED_MAX as usize;
        if due.is_empty() {
            self.deletion_failure.take_if(|(_, retry_us)| *retry_us <= now_us);
            return Ok(false);
        }
        claim.confirm(config, cx).await?;
        let (kept, why) = match config.bucket.delete(due.iter().map(ObjectId::to_string).collect()).await {
            Ok(kept) => {
                let is_kept = |object: &mut ObjectId| {
                    let name = object.to_string();
                    kept.iter().any(|kept| kept.name == name)
                };
                let why = kept.first().map(|kept| format!("{} cannot be deleted: {}", kept.name, kept.reason));
                (due.extract_if(.., is_kept).collect(), why)
            }
            Err(error) => (std::mem::take(&mut due), Some(format!("objects cannot be deleted: {error}"))),
        };
        let deleted = due.len() as u64;
        cx.run(ForgetObjects { objects: due, since_us }).await?;
        report.lock().deleted_objects += deleted;
        if let Some(why) = why {
            // They go behind the others, or a thousand of them would be all that is ever tried.
            let pause_us = micros(round_pause(config));
            cx.run(PostponeDeletion { objects: kept, since_us: since_us + pause_us }).await?;
            report.lock().failed_steps += 1;
            self.deletion_failure = Some((why, now_us + pause_us));
            self.delete_at = Some(cx.now() + (cx.since(began) * MEASURE_SHARE).min(round_pause(config)));
        }
        Ok(true)
    }
}

/// The sealed objects of a page that one step sums, and the number after which the round goes on. `None` for an empty page.
fn next_to_measure(mut page: Vec<Object>) -> Option<(Vec<Object>, i32)> {
    // A short page is the last. Otherwise a round could follow fast writers for ever.
    let last = page.last()?.id.number;
    let mut after = if page.len() < MEASURED_MAX as usize { i32::MAX } else { last };
    page.retain(|object| object.state == ObjectState::Sealed);
    let mut live_bytes = 0;
    let fills_step = |object: &Object| {
        live_bytes += object.live_bytes;
        live_bytes >= MEASURED_BYTES_MAX
    };
    if let Some(at) = page.iter().position(fills_step) {
        after = page[at].id.number;
        page.truncate(at + 1);
    }
    Some((page, after))
}

fn round_pause(config: &TierConfig) -> Duration {
    (config.delete_after / ROUND_PARTS).clamp(ROUND_PAUSE_MIN, ROUND_PAUSE_MAX)
}
