//! Rare operations: configuring and deleting queues, extending leases, and retention.

use std::sync::Arc;

use super::{Log, News, StepResult, group::CursorState, jobs::Job, kind::Kind, operations::OpKey};
use crate::{
    id::QueueId,
    options::QueueOptions,
    request::{Answer, ExtendRequest, Extended},
    row::{GroupRow, QueueRow},
    store::{Admin, AdminOutcome, Load, Retain, Work},
};

/// Maximum number of segments that one step of retention removes.
const RETAIN_LIMIT: u32 = 1000;

/// The schedule of retention, and what is left to do in the current round.
#[derive(Debug, Default)]
pub(super) struct Retention {
    interval_us: Option<u64>,
    due_us: u64,
    in_flight: bool,
    /// Each step with the news for other brokers, if it removes messages.
    remaining: Vec<(Retain, News)>,
}

impl Retention {
    pub(super) fn due_us(&self) -> Option<u64> {
        self.interval_us.filter(|_| !self.in_flight).map(|_| self.due_us)
    }

    pub(super) fn is_due(&self, mono_us: u64) -> bool {
        self.due_us().is_some_and(|due_us| due_us <= mono_us)
    }
}

/// The retention request for a queue, or `None` if it keeps all messages.
fn retain(queue: QueueId, options: &QueueOptions) -> Option<Retain> {
    let seconds = |seconds: i64| (seconds > 0).then(|| seconds.saturating_mul(1_000_000));
    let age_us = options.retention_enabled.then(|| seconds(options.retention_s)).flatten();
    let age_us = [age_us, seconds(options.max_wait_s)].into_iter().flatten().min();
    let consumed_age_us = options.retention_enabled.then(|| seconds(options.completed_retention_s)).flatten();
    let limit = RETAIN_LIMIT;
    (age_us.is_some() || consumed_age_us.is_some()).then_some(Retain { queue, age_us, consumed_age_us, limit })
}

impl<T: Copy> Log<T> {
    /// Sets the interval at which retention runs over all queues of the store.
    pub fn set_retention_interval(&mut self, interval_us: u64, mono_us: u64) {
        self.retention.interval_us = Some(interval_us);
        self.retention.due_us = mono_us + interval_us;
    }

    pub(super) fn start_admin(&mut self, key: OpKey, admin: Admin) -> StepResult {
        self.start(Job::Admin(key), Work::Admin(admin));
        StepResult::Pending
    }

    pub(super) fn step_extend(&mut self, key: OpKey, extend: ExtendRequest) -> StepResult {
        let Some(lease) = extend.lease else {
            return StepResult::Answer(Answer::Extended(Extended { renewed: 0, until_us: None }));
        };
        let for_us = i64::try_from(extend.seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000);
        self.start_admin(key, Admin::Extend { tenant: extend.tenant, lease, for_us })
    }

    pub(super) fn admin_done(&mut self, key: OpKey, done: AdminOutcome) {
        match done {
            AdminOutcome::Configured(row, groups) => {
                let queue = self.put_queue(&row, groups);
                // A new window buffer or delay changes when candidates become ready.
                let partitions = self.cache.partitions_of(queue);
                for partition in partitions {
                    self.evaluate_groups(partition);
                }
                self.wake_awaiting_creation();
                self.tell(News::Configured { tenant: row.tenant, queue: Arc::clone(&row.name) });
                self.finish(key, Answer::Configured(row));
            }
            AdminOutcome::QueueGone => self.finish(key, Answer::Topic(None)),
            AdminOutcome::Deleted(id) => {
                if let Some(Kind::Admin(Admin::Delete { tenant, name })) = self.ops.get(key).map(|op| &op.kind) {
                    let news = News::Deleted { tenant: *tenant, queue: Arc::clone(name) };
                    self.tell(news);
                }
                if let Some(queue) = id.and_then(|id| self.cache.queue_by_id(id)) {
                    self.forget_queue(queue);
                }
                self.finish(key, Answer::Deleted(id.is_some()));
            }
            AdminOutcome::Extended { now_us, cursors } => {
                self.read_clock(now_us);
                let (latest_us, job) = (self.clock.latest_us(self.mono_us), self.jobs.current());
                for row in &cursors {
                    let Some(partition) = self.cache.partition_by_id(row.partition) else { continue };
                    let group = self.group_of(self.cache[partition].queue, &row.group);
                    let is_outdated = job <= self.groups[group].changed_by;
                    let cursor = self.groups[group].cursor(partition);
                    if cursor.busy {
                        continue;
                    }
                    if cursor.confirmed_by > job || is_outdated {
                        // It was written meanwhile, before or after the extension.
                        cursor.state = CursorState::Unread;
                    } else {
                        cursor.read(row, latest_us, job);
                    }
                    self.evaluate(group, partition);
                }
                let leases = cursors.iter().filter_map(|row| row.lease);
                let until_us = leases.map(|lease| lease.shortened(latest_us).until_us).min();
                let renewed = u32::try_from(cursors.len()).unwrap_or(u32::MAX);
                self.finish(key, Answer::Extended(Extended { renewed, until_us }));
            }
            AdminOutcome::Group(step) => self.group_step_done(key, step),
            AdminOutcome::KafkaGroups(outcome) => self.group_job_done(key, outcome),
            AdminOutcome::Traced => {
                if let Some(Kind::Admin(Admin::Trace(new))) = self.ops.get(key).map(|op| &op.kind) {
                    let id = new.id;
                    self.finish(key, Answer::Traced(id));
                }
            }
            AdminOutcome::Retained { .. }
            | AdminOutcome::Pruned { .. }
            | AdminOutcome::EpochsBegun(_)
            | AdminOutcome::QueueModeNoted => {
                panic!("a client's operation was answered with an outcome of the log's own work")
            }
        }
    }

    pub(super) fn start_retention(&mut self) {
        if !self.retention.is_due(self.mono_us) {
            return;
        }
        self.retention.in_flight = true;
        self.prune();
    }

    /// Removes expired keys, receipts and traces. The queues come after that.
    fn prune(&mut self) {
        self.start(Job::Retain, Work::Admin(Admin::Prune { limit: RETAIN_LIMIT }));
    }

    pub(super) fn retention_queues_loaded(&mut self, queues: Vec<(QueueRow, Vec<GroupRow>)>) {
        let steps = queues.into_iter().filter_map(|(row, _)| {
            Some((retain(row.id, &row.options)?, News::Configured { tenant: row.tenant, queue: row.name }))
        });
        self.retention.remaining = steps.collect();
        self.next_retain();
    }

    fn next_retain(&mut self) {
        match self.retention.remaining.last() {
            Some((retain, _)) => {
                self.start(Job::Retain, Work::Admin(Admin::Retain(retain.clone())));
            }
            None => self.end_retention_round(),
        }
    }

    pub(super) fn retention_step_done(&mut self, done: AdminOutcome) {
        let (starts, messages, more) = match done {
            AdminOutcome::Retained { starts, messages, more } => (starts, messages, more),
            AdminOutcome::Pruned { more: true } => return self.prune(),
            AdminOutcome::Pruned { more: false } => {
                self.start(Job::RetentionQueues, Work::Load(Load::RetentionQueues));
                return;
            }
            done => panic!("retention was answered with {done:?}"),
        };
        self.counters.retained += messages;
        if let Some((_, news)) = self.retention.remaining.last().filter(|_| !starts.is_empty()) {
            self.tell(news.clone());
        }
        let mut empty = Vec::new();
        for (id, log_start) in starts {
            if let Some(partition) = self.cache.partition_by_id(id) {
                self.cache.set_log_start(partition, log_start);
                self.publish_head(partition);
                if self.cache[partition].next <= log_start {
                    empty.push(partition);
                } else {
                    self.evaluate_groups(partition);
                }
            }
        }
        // These partitions are empty. They are read again when a request names them.
        if let Some(&first) = empty.first() {
            self.forget_partitions(self.cache[first].queue, &empty);
        }
        if !more {
            self.retention.remaining.pop();
        }
        self.next_retain();
    }

    /// Ends a round of retention, because it is complete or the store is unavailable. The next one starts after the
    /// interval.
    pub(super) fn end_retention_round(&mut self) {
        self.retention.in_flight = false;
        self.retention.remaining.clear();
        self.retention.due_us = self.mono_us + self.retention.interval_us.unwrap_or_default();
    }
}

#[cfg(feature = "invariants")]
impl Retention {
    /// Checks it against the number of its jobs in flight.
    pub(super) fn check(&self, jobs: usize) {
        assert_eq!(usize::from(self.in_flight), jobs, "steps of retention in flight");
    }
}
