//! The rounds of retention. Each removes expired keys, receipts and traces, and then goes over the queues that have
//! retention, page by page. It ends by having the other parts catch up on what they have left or missed.

use std::sync::Arc;

use queen_model::{
    id::QueueId,
    retention::{QUEUES_PER_PAGE, QueueName, Retain, StartChange},
    row::{GroupRow, QueueRow},
    store::{Admin, AdminOutcome, Done, Load, Loaded, Work},
};

use super::{Retention, RetentionJob};
use crate::features::{Core, FeatureJob};

/// A step goes by options that are at most this old. A round may take long, and whoever turns retention off expects it to stop.
const OPTIONS_AGE_MAX_US: u64 = 1_000_000;

/// The schedule of rounds, and what is left to do in the current one.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    interval_us: Option<u64>,
    due_us: u64,
    in_flight: bool,
    /// The next step in each queue of the page, and when its options were read.
    remaining: Vec<(QueueName, Retain, u64)>,
    /// The last queue of the page, if another page may follow.
    next_page: Option<QueueId>,
}

impl Rounds {
    pub(super) fn due_us(&self) -> Option<u64> {
        self.interval_us.filter(|_| !self.in_flight).map(|_| self.due_us)
    }

    fn next_work(&mut self, limit: u32, mono_us: u64) -> Option<Work> {
        match self.remaining.last() {
            Some((queue, _, read_us)) if mono_us > read_us + OPTIONS_AGE_MAX_US => {
                Some(Work::Load(Load::Queue { tenant: queue.tenant, name: Arc::clone(&queue.name) }))
            }
            Some((_, step, _)) => Some(Work::Admin(Admin::Retain(Retain { limit, ..*step }))),
            None => self.next_page.take().map(|after| Work::Load(Load::RetentionQueues { after })),
        }
    }
}

/// The first step in a queue, or `None` if it keeps messages and dead letters of any age. Each step gets its limit when it starts.
fn first_step(queue: &QueueRow) -> Option<Retain> {
    let micros = |seconds: i64| seconds.saturating_mul(1_000_000);
    let options = &queue.options;
    let ages_s = [options.age_limit_s(), options.consumed_age_limit_s(), options.letter_age_limit_s()];
    let [age_us, consumed_age_us, letter_age_us] = ages_s.map(|age_s| age_s.map(micros));
    let step = Retain { queue: queue.id, after: 0, age_us, consumed_age_us, letter_age_us, limit: 0 };
    ages_s.iter().any(Option::is_some).then_some(step)
}

fn prune(limit: u32) -> Work {
    Work::Admin(Admin::Prune { limit })
}

impl Retention {
    pub(crate) fn set_interval(&mut self, interval_us: u64, mono_us: u64) {
        (self.rounds.interval_us, self.rounds.due_us) = (Some(interval_us), mono_us + interval_us);
    }

    pub(super) fn start_round(&mut self, core: &mut Core) {
        self.rounds.in_flight = true;
        self.rounds.next_page = Some(QueueId::default());
        core.start_feature_job(FeatureJob::Retention(RetentionJob::Round), prune(core.pacing.step_rows(core.mono_us)));
    }

    pub(super) fn round_step_done(&mut self, core: &mut Core, done: Done) {
        let is_pruning = matches!(done, Done::Admin(AdminOutcome::Pruned { more: true }));
        match done {
            Done::Admin(AdminOutcome::Pruned { .. }) => {}
            Done::Loaded(Loaded::Queues(page)) => self.queues_loaded(core, &page),
            Done::Loaded(Loaded::Queue(found)) => self.queue_reloaded(core, found.map(|(row, _)| row)),
            Done::Admin(AdminOutcome::Retained { starts, resume_after, jumps }) => {
                core.measure_jumps(jumps, None);
                self.retained(core, &starts, resume_after);
            }
            done => panic!("a round of retention was answered with {done:?}"),
        }
        let limit = core.pacing.step_rows(core.mono_us);
        if let Some(work) = if is_pruning { Some(prune(limit)) } else { self.rounds.next_work(limit, core.mono_us) } {
            core.start_feature_job(FeatureJob::Retention(RetentionJob::Round), work);
        } else {
            self.sizes.catch_up(core.mono_us);
            self.reclaim.is_wanted = true;
            self.end_round(core);
        }
    }

    fn queues_loaded(&mut self, core: &mut Core, page: &[(QueueRow, Vec<GroupRow>)]) {
        let rounds = &mut self.rounds;
        rounds.next_page = page.get(QUEUES_PER_PAGE as usize - 1).map(|(last, _)| last.id);
        for (row, _) in page {
            rounds.remaining.extend(first_step(row).map(|step| (row.into(), step, core.mono_us)));
            self.sizes.found_limit(row, core.mono_us);
        }
    }

    fn queue_reloaded(&mut self, core: &mut Core, row: Option<QueueRow>) {
        let remaining = &mut self.rounds.remaining;
        let (queue, Retain { after, .. }, _) = remaining.pop().expect("the step that waits for it");
        let step = row.filter(|row| row.id == queue.id).as_ref().and_then(first_step);
        remaining.extend(step.map(|step| (queue, Retain { after, ..step }, core.mono_us)));
    }

    fn retained(&mut self, core: &mut Core, starts: &[StartChange], resume_after: Option<u64>) {
        let (queue, step, read_us) = self.rounds.remaining.pop().expect("the step that has ended");
        self.starts_moved(core, &queue, starts);
        // Partitions that have aged away leave the cache. They are read again when a request names them.
        let empty: Vec<_> = starts
            .iter()
            .filter_map(|start| {
                core.cache.partition_by_id(start.partition).filter(|&slot| core.cache[slot].next <= start.after)
            })
            .collect();
        if let Some(&first) = empty.first() {
            core.forget_partitions(core.cache[first].queue, &empty);
        }
        self.rounds.remaining.extend(resume_after.map(|after| (queue, Retain { after, ..step }, read_us)));
    }

    /// Ends a round, because it is complete or the store is unavailable. The next one starts after the interval.
    pub(crate) fn end_round(&mut self, core: &mut Core) {
        let interval_us = self.rounds.interval_us;
        self.rounds =
            Rounds { interval_us, due_us: core.mono_us + interval_us.unwrap_or_default(), ..Rounds::default() };
    }
}

#[cfg(feature = "invariants")]
impl Rounds {
    /// Checks it against the number of its jobs in flight.
    pub(super) fn check(&self, jobs: usize) {
        assert_eq!(usize::from(self.in_flight), jobs, "steps of a round in flight");
    }
}
