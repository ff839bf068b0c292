//! Measures how long the database takes for the log's commits and reads, for the metrics and the live report.

use std::time::Instant;

use hashbrown::HashMap;
use queen_contracts::observation::{Latencies, TimeHistogram};
use queen_model::{
    kafka::groups::GroupJob,
    store::{Admin, Work},
};
use queen_storage::job::Outcome;

/// The times of one kind of job, in the buckets of the metrics and in those of the live report.
#[derive(Default)]
pub(crate) struct Times {
    pub(crate) coarse: TimeHistogram,
    pub(crate) fine: Latencies,
}

#[derive(Clone, Copy)]
enum Kind {
    Commit,
    Read,
}

/// The times since the start, and the jobs that are being measured.
#[derive(Default)]
pub(crate) struct JobTimes {
    running: HashMap<u64, (Kind, Instant)>,
    commits: Times,
    reads: Times,
}

impl JobTimes {
    /// Notes that the database has got a job. Retention and other rare work may take long, and is left out.
    pub(crate) fn start(&mut self, job: u64, work: &Work) {
        let kind = match work {
            Work::Commit(_) | Work::Bundles(_) | Work::Create(_) | Work::Admin(Admin::Extend { .. }) => Kind::Commit,
            Work::Admin(Admin::KafkaGroups(job)) if matches!(**job, GroupJob::Write(_)) => Kind::Commit,
            Work::Load(_) => Kind::Read,
            Work::Admin(_) | Work::Convert(_) => return,
        };
        self.running.insert(job, (kind, Instant::now()));
    }

    /// Counts the jobs that have ended, also those that have failed.
    pub(crate) fn end(&mut self, outcomes: &[Outcome]) {
        let now = Instant::now();
        for (kind, started) in outcomes.iter().filter_map(|(job, _)| self.running.remove(job)) {
            let times = match kind {
                Kind::Commit => &mut self.commits,
                Kind::Read => &mut self.reads,
            };
            let took_us = (now - started).as_micros() as u64;
            times.coarse.record(took_us, 1);
            times.fine.record(took_us, 1);
        }
    }

    /// What `of` takes of the times of commits, and of those of reads.
    pub(crate) fn read<T>(&self, of: fn(&Times) -> T) -> [T; 2] {
        [&self.commits, &self.reads].map(of)
    }
}
