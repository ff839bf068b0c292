//! Names the topics whose `retention.bytes` is [dormant](queen_model::options::QueueOptions::dormant_retention_bytes), once
//! after the start.

use queen_model::{
    id::QueueId,
    retention::QUEUES_PER_PAGE,
    store::{Done, Load, Loaded, StoreFailure, Work},
};
use queen_storage::job::{Job, JobOutput};

use crate::database::Database;

/// The job number of the search.
pub(super) const JOB: u64 = u64::MAX - 4;

/// How far the search has come.
pub(super) enum DormantLimits {
    /// It goes on behind this queue when the database is available.
    Paused(QueueId),
    Reading(QueueId),
    Finished,
}

impl Default for DormantLimits {
    fn default() -> Self {
        Self::Paused(QueueId::default())
    }
}

impl DormantLimits {
    /// Reads the next page, if the search is paused.
    pub(super) fn resume(&mut self, database: &Database) {
        if let Self::Paused(after) = *self {
            *self = Self::Reading(after);
            database.start(JOB, Job::Log(Work::Load(Load::TopicsWithRetentionBytes { after })));
        }
    }

    /// Takes a page, and reads the next one.
    pub(super) fn read(&mut self, outcome: Result<JobOutput, StoreFailure>, database: &Database) {
        let Self::Reading(after) = *self else { unreachable!("an outcome has a job") };
        let Ok(JobOutput::Log(done)) = outcome else {
            *self = Self::Paused(after);
            return;
        };
        let Done::Loaded(Loaded::Queues(page)) = *done else { panic!("a page of topics was answered with {done:?}") };
        for (row, _) in &page {
            if let Some(retention_bytes) = row.options.dormant_retention_bytes() {
                tracing::warn!(
                    topic = &*row.name,
                    tenant = %row.tenant,
                    retention_bytes,
                    "retention.bytes was stored by a release in which it had no effect, and removes nothing: set it again \
                     to apply it, or delete it"
                );
            }
        }
        *self = page.get(QUEUES_PER_PAGE as usize - 1).map_or(Self::Finished, |(last, _)| Self::Paused(last.id));
        self.resume(database);
    }
}
