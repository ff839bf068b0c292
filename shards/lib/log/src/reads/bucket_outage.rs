//! Remembers which segments could not be read because their bucket is away.
//!
//! A pop or a fetch may cover partitions with old messages and others with new ones. It goes on without the old ones, and fails
//! only if it has nothing else to give. So an outage of the bucket starves no partition that the database can serve.

use queen_model::{
    request::{Answer, Failure},
    store::{JobId, Load},
};

use crate::{Core, Feature, OpKey, StepResult, meter::HashMap};

/// A load that has failed is not made again for this long.
const RETRY_US: u64 = 1_000_000;

/// The most loads that are remembered. Beyond that, an operation fails with its load.
const FAILED_MAX: usize = 65_536;

/// All are forgotten after this long, so that those which nobody asks for again do not pile up.
const FORGET_US: u64 = 60_000_000;

#[derive(Debug, Default)]
pub(crate) struct BucketOutage {
    /// The job of each load that has failed, and when it did.
    failed: HashMap<Load, (JobId, u64)>,
    forget_at_us: u64,
    reason: Box<str>,
}

impl BucketOutage {
    /// Remembers a failed load. Returns `false` if [`FAILED_MAX`] are remembered already.
    pub(crate) fn note(&mut self, load: &Load, job: JobId, reason: &str, mono_us: u64) -> bool {
        if mono_us >= self.forget_at_us {
            (self.failed, self.forget_at_us) = (HashMap::default(), mono_us + FORGET_US);
        }
        if self.failed.len() >= FAILED_MAX {
            return false;
        }
        self.failed.insert(load.clone(), (job, mono_us));
        self.reason = reason.into();
        true
    }
}

impl<F: Feature> Core<F> {
    /// Whether a load has failed within the last second or since the operation came, so that it is not made again.
    pub(crate) fn is_unreachable(&self, key: OpKey, load: &Load) -> bool {
        let failed = self.jobs.bucket_outage().failed.get(load);
        failed.is_some_and(|&(job, at_us)| self.mono_us < at_us + RETRY_US || job > self.ops[key].last_job_before)
    }

    /// Fails an operation whose only messages are in the bucket.
    pub(crate) fn fail_for_bucket(&self) -> StepResult {
        StepResult::Answer(Answer::Failed(Failure::Unavailable(self.jobs.bucket_outage().reason.clone())))
    }
}
