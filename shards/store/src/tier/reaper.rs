//! Gets the space of dead bodies in the bucket back.
//!
//! Nothing tells it when retention, compaction or a deletion lets go of a body. It goes round all objects, and sums their live
//! bytes over the index. Those without any are condemned, and deleted after the delay.
//!
//! The survivors of an object that is more than half dead are [recalled](super::recall), and move again later. So the bucket
//! has at most twice the live bytes. That waits until two rounds have found the same, as retention may be on its way through.

use std::time::{Duration, Instant};

use queen_bucket::Bucket;

use super::{
    Report, TierConfig,
    index::{Apart, Index, Object, ObjectState, Outcome, Status},
    mover::{Progress, micros},
    names::ObjectId,
    ownership,
    recall::recall,
};

/// So many objects are summed in one step.
const MEASURED_MAX: u32 = 16;

/// As many as S3 deletes with one request.
const DELETED_MAX: u32 = 1000;

/// A round begins this part of the delay after the last one, within these bounds.
const ROUND_PARTS: u32 = 10;
const ROUND_PAUSE_MIN: Duration = Duration::from_secs(1);
const ROUND_PAUSE_MAX: Duration = Duration::from_mins(10);

/// Summing takes at most one part in this many of the time.
const MEASURE_SHARE: u32 = 20;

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
}

impl Reaper {
    /// Takes a step.
    pub(super) async fn step(
        &mut self,
        index: &impl Index,
        config: &TierConfig,
        status: &Status,
        recalls_all: bool,
        report: &Report,
    ) -> Outcome<Progress> {
        if recalls_all != self.recalls_all {
            *self = Self { recalls_all, ..Self::default() };
        }
        let has_deleted = delete_due(index, config, status.now_us, report).await?;
        if let Some(object) = self.to_recall.pop() {
            let recalled = recall(index, object.id).await?;
            report.lock().recalled_bytes += recalled.bytes;
            self.damaged[0] = self.damaged[0].or(recalled.has_damage.then_some(object.id));
            index.measure(&[object]).await?;
            return Ok(Progress::Worked);
        }
        if status.apart == Apart::Off || self.after == 0 && status.now_us < self.round_at_us {
            return Ok(if has_deleted { Progress::Worked } else { Progress::Idle });
        }
        self.go_round(index, config, status.now_us)
            .await
            .map(|()| if has_deleted { Progress::Worked } else { Progress::Looked })
    }

    /// An object that cannot be recalled.
    pub(super) fn damaged(&self) -> Option<ObjectId> {
        self.damaged[0].or(self.damaged[1])
    }

    async fn go_round(&mut self, index: &impl Index, config: &TierConfig, now_us: i64) -> Outcome<()> {
        if self.after == 0 {
            // A database that is being restored has its objects before its segments. It is not the owner.
            ownership::confirm(&*config.bucket, index).await?;
            let unfinished_us = if self.recalls_all { 0 } else { micros(config.orphan_after) };
            index.condemn_open(now_us.saturating_sub(unfinished_us)).await?;
        }
        let began = Instant::now();
        let objects = index.objects(Some(ObjectState::Sealed), self.after, MEASURED_MAX).await?;
        let Some(last) = objects.last() else {
            let pause = if self.recalls_all { Duration::ZERO } else { config.delete_after / ROUND_PARTS };
            let pause = pause.clamp(ROUND_PAUSE_MIN, ROUND_PAUSE_MAX).max(self.measured_for * MEASURE_SHARE);
            (self.after, self.measured_for, self.round_at_us) = (0, Duration::ZERO, now_us + micros(pause));
            self.damaged = [None, self.damaged[0]];
            return Ok(());
        };
        let live_bytes = index.measure(&objects).await?;
        (self.after, self.measured_for) = (last.id.number, self.measured_for + began.elapsed());
        let is_due = |(object, live_bytes): &(Object, u64)| {
            *live_bytes > 0 && (self.recalls_all || *live_bytes == object.live_bytes && 2 * live_bytes < object.bytes)
        };
        self.to_recall = objects.into_iter().zip(live_bytes).rev().filter(is_due).map(|(object, _)| object).collect();
        Ok(())
    }
}

/// Deletes some objects whose delay is over, and only then their rows. Returns whether there were any.
async fn delete_due(index: &impl Index, config: &TierConfig, now_us: i64, report: &Report) -> Outcome<bool> {
    let due = index.condemned(now_us.saturating_sub(micros(config.delete_after)), DELETED_MAX).await?;
    if due.is_empty() {
        return Ok(false);
    }
    let bucket: &dyn Bucket = &*config.bucket;
    ownership::confirm(bucket, index).await?;
    bucket.delete(due.iter().map(ObjectId::to_string).collect()).await?;
    index.forget(&due).await?;
    report.lock().deleted_objects += due.len() as u64;
    Ok(true)
}
