//! Rare operations: reading, configuring and deleting queues, deleting messages, and extending leases.

use std::{
    ops::ControlFlow::{self, Break, Continue},
    sync::Arc,
};

use queen_model::{
    kafka::transactions::TransactionOutcome,
    request::{Answer, ExtendRequest, Extended},
    store::{Admin, AdminOutcome, CursorName, Load, Work},
};

use crate::{
    Log, News, StepResult,
    groups::group::CursorState,
    ops::{jobs::Job, kind::Kind, operations::OpKey},
    pops::shared::extend::SpanExtension,
    rows::{resolve::Resolution, table::QueueSlot},
};

impl<T: Copy> Log<T> {
    pub(crate) fn start_admin(&mut self, key: OpKey, admin: Admin) -> StepResult {
        self.start(Job::Admin(key), Work::Admin(admin));
        StepResult::Pending
    }

    pub(crate) fn answer_with_row(&self, queue: Resolution<QueueSlot>) -> StepResult {
        match queue {
            Resolution::Found(queue) => StepResult::Answer(Answer::Queue(Some(self.cache[queue].row.clone().into()))),
            Resolution::Pending => StepResult::Pending,
            Resolution::Absent => StepResult::Answer(Answer::Queue(None)),
        }
    }

    /// Has the store extend a lease, or continues without it if all of the lease is known to be in spans.
    pub(crate) fn step_extend(
        &mut self,
        key: OpKey,
        extend: &ExtendRequest,
        read: Option<&[CursorName]>,
    ) -> ControlFlow<StepResult, SpanExtension> {
        let nothing = Extended { renewed: 0, until_us: None };
        let Some(lease) = extend.lease.filter(|_| read.is_none_or(|cursors| !cursors.is_empty())) else {
            return Break(StepResult::Answer(Answer::Extended(nothing)));
        };
        let for_us = i64::try_from(extend.seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000);
        let among = self.leases.cursors(lease);
        if extend.clearance.is_limited() {
            let known = read.unwrap_or(&among);
            if known.is_empty() {
                self.read_own(key, Load::Lease { tenant: extend.tenant, lease, among });
                return Break(StepResult::Pending);
            }
            let cursors = known.iter().map(|(partition, group)| (*partition, &**group));
            if let Some(step) = self.check_leased(key, extend.tenant, cursors, &extend.clearance) {
                return Break(step);
            }
        }
        if !among.is_empty() && among.iter().all(|cursor| self.is_in_spans(lease, cursor)) {
            return Continue(SpanExtension::new(extend.clone(), self.now_us(), among, nothing));
        }
        Break(self.start_admin(key, Admin::Extend { tenant: extend.tenant, lease, among, for_us }))
    }

    /// Has a deletion take its next step. Each step has a timeout of its own.
    pub(crate) fn go_on_deleting(&mut self, key: OpKey) {
        let Some(op) = self.ops.get_mut(key) else { return };
        self.deadlines.clear(op.due_us, key);
        op.due_us = self.mono_us + self.config.timeout_us;
        self.deadlines.set(op.due_us, key);
        self.ops.make_ready(key);
    }

    pub(crate) fn admin_done(&mut self, key: OpKey, done: AdminOutcome) {
        match done {
            AdminOutcome::Configured(row, groups) => {
                self.reports.add_created_or_deleted(row.id);
                self.reports.meters().configured(&row, self.mono_us);
                let queue = self.put_queue(&row, groups);
                // A new window buffer or delay changes when candidates become ready.
                self.evaluate_queue(queue);
                self.wake_awaiting_creation();
                self.retention.queue_configured(&row, self.mono_us);
                self.tell(News::Configured { tenant: row.tenant, queue: Arc::clone(&row.name) });
                self.finish(key, Answer::Configured(row));
            }
            AdminOutcome::Outdated => self.finish(key, Answer::Topic(None)),
            AdminOutcome::TimersRemoved => {
                self.timers.changed(self.mono_us);
                self.go_on_deleting(key);
            }
            AdminOutcome::Deleted(id) => {
                self.timers.changed(self.mono_us);
                if let Some(Kind::Admin(Admin::Delete { tenant, name })) = self.ops.get(key).map(|op| &op.kind) {
                    self.reports.meters().deleted(&(*tenant, Arc::clone(name)));
                    let news = News::Deleted { tenant: *tenant, queue: Arc::clone(name) };
                    self.tell(news);
                }
                if let Some(id) = id {
                    self.reports.add_created_or_deleted(id);
                    self.reports.damaged_mut().forget_queue(id);
                }
                if let Some(queue) = id.and_then(|id| self.cache.queue_by_id(id)) {
                    self.forget_queue(queue);
                }
                self.finish(key, Answer::Deleted(id.is_some()));
            }
            AdminOutcome::Extended { now_us, cursors } => {
                self.read_clock(now_us);
                if let Some(Kind::Extend(ExtendRequest { lease: Some(lease), .. }, _)) =
                    self.ops.get(key).map(|op| &op.kind)
                {
                    self.leases.add(*lease, None, cursors.iter().map(|row| (row.partition, Arc::clone(&row.group))));
                }
                let (cursors, shared): (Vec<_>, Vec<_>) = cursors.into_iter().partition(|row| row.spans.is_none());
                let (latest_us, job) = (self.clock.latest_us(self.mono_us), self.jobs.current());
                for row in &cursors {
                    let Some(partition) = self.cache.partition_by_id(row.partition) else {
                        self.room.note_uncached_extension(self.jobs.last());
                        continue;
                    };
                    let group = self.group_of(self.cache[partition].queue, &row.group);
                    self.note_cursor_write(group, partition);
                    let is_outdated = job <= self.groups[group].changed_by;
                    let cursor = self.groups[group].cursor(partition);
                    if cursor.busy {
                        continue;
                    }
                    if cursor.confirmed_by > job || is_outdated {
                        // It was written meanwhile, before or after the extension.
                        cursor.state = CursorState::Unread;
                    } else {
                        self.groups[group].read_cursor(partition, row, latest_us, job);
                    }
                    self.evaluate(group, partition);
                }
                let leases = cursors.iter().filter_map(|row| row.lease);
                let until_us = leases.map(|lease| lease.shortened(latest_us).until_us).min();
                let renewed = u32::try_from(cursors.len()).unwrap_or(u32::MAX);
                let (of_runs, now_us) = (Extended { renewed, until_us }, self.now_us());
                match self.ops.get(key).map(|op| &op.kind) {
                    Some(Kind::Extend(request, _)) if !shared.is_empty() => {
                        let left = shared.into_iter().map(|row| (row.partition, row.group)).collect();
                        self.ops[key].kind =
                            Kind::ExtendSpans(SpanExtension::new(request.clone(), now_us, left, of_runs).into());
                        self.ops.make_ready(key);
                    }
                    _ => self.finish(key, Answer::Extended(of_runs)),
                }
            }
            AdminOutcome::Group(step) => self.group_step_done(key, step),
            AdminOutcome::KafkaGroups(outcome) => self.group_job_done(key, outcome),
            AdminOutcome::KafkaTransactions(TransactionOutcome::Page(page)) => self.transactions_listed(key, page),
            AdminOutcome::Traced => {
                if let Some(Kind::Admin(Admin::Trace(new))) = self.ops.get(key).map(|op| &op.kind) {
                    let id = new.id;
                    self.finish(key, Answer::Traced(id));
                }
            }
            AdminOutcome::RecordsDeleted(queue, starts, jumps) => {
                self.measure_jumps(jumps, None);
                self.records_deleted(key, &queue, starts);
            }
            AdminOutcome::Retained { .. }
            | AdminOutcome::Trimmed(_)
            | AdminOutcome::Reclaimed { .. }
            | AdminOutcome::Pruned { .. }
            | AdminOutcome::EpochsBegun(_)
            | AdminOutcome::KafkaTransactions(_)
            | AdminOutcome::QueueModeNoted => {
                panic!("a client's operation was answered with an outcome of the log's own work")
            }
        }
    }
}
