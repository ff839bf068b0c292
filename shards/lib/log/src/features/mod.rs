//! The features above the [core](crate::core). Each is a part with private state, and gets the core as an argument.
//!
//! This hands each its steps, the outcomes of its jobs, and the events that concern it.

pub(crate) mod admin;
mod bounds;
pub(crate) mod kafka_transactions;
mod op;
mod retention;
pub(crate) mod share;
mod timers;
pub(crate) mod transactions;

pub(crate) use self::op::{FeatureJob, FeatureOp};

use queen_model::{
    request::Answer,
    store::{AdminOutcome, Done, Load, Loaded, StoreFailure, Work},
};

use self::{
    admin::answer_with_row,
    bounds::counts::Bounds,
    kafka_transactions::KafkaTransactions,
    op::start_admin,
    retention::{Retention, step_delete_records},
    share::{Shares, share_start_found},
    timers::Timers,
    transactions::{Transactions, transaction::TransactionOp},
};
use crate::{Event, Kind, LogConfig, OpKey, StepResult};

pub(crate) type Core = crate::core::Core<FeatureOp>;

pub(crate) struct Features {
    pub(crate) bounds: Bounds,
    pub(crate) retention: Retention,
    pub(crate) timers: Timers,
    pub(crate) transactions: Transactions,
    pub(crate) kafka_transactions: KafkaTransactions,
    shares: Shares,
}

impl Features {
    pub(crate) fn new(config: &LogConfig) -> Self {
        Self {
            bounds: Bounds::default(),
            retention: Retention::default(),
            timers: Timers::new(config),
            transactions: Transactions::new(config.refresh_intervals_us.is_some()),
            kafka_transactions: KafkaTransactions::default(),
            shares: Shares::default(),
        }
    }

    pub(crate) fn step(&mut self, core: &mut Core, key: OpKey, op: &mut FeatureOp) -> StepResult {
        match op {
            FeatureOp::Transaction(tx) => self.transactions.step(core, &mut self.bounds, key, tx),
            FeatureOp::Room(tenant, arrival) => self.bounds.step_room(core, key, *tenant, arrival),
            FeatureOp::Share(share) => self.shares.step(core, key, share),
            FeatureOp::Queue(tenant, name) => answer_with_row(core.confirm_queue(key, *tenant, name), core),
            FeatureOp::QueueOfPartition(tenant, id) => answer_with_row(core.resolve_queue_of(key, *tenant, *id), core),
            FeatureOp::KafkaTransaction(task) => self.kafka_transactions.step(core, key, task),
            FeatureOp::Admin(admin) => start_admin(core, key, admin.clone()),
            FeatureOp::DeleteRecords(left, _) => step_delete_records(core, key, left),
            FeatureOp::Timers(load) => {
                core.start_feature_job(FeatureJob::ReadTimers(key), Work::Load(Load::Timers((**load).clone())));
                StepResult::Pending
            }
            FeatureOp::ChangeGroup(change) => change.step(core, key),
        }
    }

    pub(crate) fn done(&mut self, core: &mut Core, job: FeatureJob, outcome: Result<Done, StoreFailure>) {
        let Self { bounds, timers, transactions, kafka_transactions, .. } = self;
        match (job, outcome) {
            (FeatureJob::Count(queue), Ok(Done::Loaded(Loaded::Pending(page)))) => {
                bounds.pending_read(core, queue, page)
            }
            (FeatureJob::Count(queue), Err(failure)) => bounds.count_failed(core, queue, &failure),
            (FeatureJob::Bundles(plans), Ok(Done::Bundled(done))) => {
                transactions.bundles_done(core, timers, plans, Ok(done))
            }
            (FeatureJob::Bundles(plans), Err(failure)) => transactions.bundles_done(core, timers, plans, Err(failure)),
            (FeatureJob::Keys(reads), Ok(Done::Loaded(loaded))) => transactions.keys_read(core, reads, Ok(loaded)),
            (FeatureJob::Keys(reads), Err(failure)) => transactions.keys_read(core, reads, Err(failure)),
            (FeatureJob::Admin(op), Ok(Done::Admin(done))) => self.admin_done(core, op, done),
            (FeatureJob::Admin(op) | FeatureJob::ReadTimers(op), Err(failure)) => core.fail(op, &failure),
            (FeatureJob::ReadTimers(op), Ok(Done::Loaded(Loaded::Timers(found)))) => {
                core.finish(op, Answer::Timers(found.into()))
            }
            (FeatureJob::Timers, Ok(Done::Loaded(Loaded::Timers(found)))) => timers.look_done(core, found),
            (FeatureJob::Timers, Err(_)) => timers.look_failed(core),
            (FeatureJob::Retention(job), outcome) => self.retention.job_done(core, job, outcome),
            (FeatureJob::KafkaTransactions(job), Ok(Done::Admin(AdminOutcome::KafkaTransactions(done)))) => {
                kafka_transactions.job_done(core, job, Ok(done))
            }
            (FeatureJob::KafkaTransactions(job), Err(failure)) => kafka_transactions.job_done(core, job, Err(failure)),
            (_, Ok(done)) => panic!("unexpected outcome from the store: {done:?}"),
        }
        self.start_firings(core);
    }

    /// Passes on all that has happened in the core.
    pub(crate) fn take_events(&mut self, core: &mut Core) {
        while let Some(event) = core.next_event() {
            self.take_event(core, event);
        }
    }

    fn take_event(&mut self, core: &mut Core, event: Event<FeatureOp>) {
        let Self { bounds, retention, kafka_transactions, .. } = self;
        let (mono_us, last_job) = (core.mono_us, core.jobs.last());
        match event {
            Event::Producing(key) => {
                if let Some(Kind::Produce(produce)) = core.ops.get(key).map(|op| &op.kind) {
                    bounds.admit(
                        key,
                        produce.request.parts.iter().map(|part| (part.to.key.topic, part.batch().offsets())),
                    );
                }
            }
            Event::Ended(key, op) => self.ended(core, key, op),
            Event::MarkersEnded(id, are_stored) => kafka_transactions.markers_ended(core, &id, are_stored),
            Event::Appended { queue, partition, number, messages, bytes } => {
                bounds.note_appended(queue, number, messages);
                if let Some(queue) = core.cache.queue_by_id(queue) {
                    retention.appended(&core.cache[queue].row, partition, bytes, mono_us);
                }
            }
            Event::LogEnd { partition, stable, next, own_base } => {
                kafka_transactions.note_log_end(core, partition, stable, next, own_base)
            }
            Event::CursorWritten(queue, number) => bounds.note_cursor_write(queue, number, mono_us),
            Event::MorePending(queue, number) => {
                bounds.outdate(queue, number.as_ref().map(std::slice::from_ref), last_job)
            }
            Event::GroupChanged(changed) => bounds.note_group_change(&changed, None, last_job),
            Event::Refreshed(has_found_all) => bounds.refresh_ended(core.jobs.current(), has_found_all, mono_us),
            Event::AppendsReported(partitions) => {
                for changed in partitions {
                    bounds.append_reported(changed.queue, changed.number);
                    retention.append_reported(changed.queue, changed.partition, mono_us);
                }
            }
            Event::SharedWriteEnded(ticket, is_stored) => self.shares.write_ended(core, ticket, is_stored),
            Event::StartFound(key, partition, offset) => share_start_found(core, key, partition, offset),
            Event::OwnRead(key, read) => {
                if let Some(tx) = TransactionOp::of(&mut core.ops, key) {
                    tx.loaded(&read.0, read.1);
                }
            }
            Event::ClockFailed => {
                if retention.is_round_due(mono_us) {
                    retention.end_round(core);
                }
                kafka_transactions.clock_failed(mono_us);
                self.timers.clock_failed(mono_us);
            }
        }
    }

    fn ended(&mut self, core: &mut Core, key: OpKey, op: Option<FeatureOp>) {
        self.bounds.release(key);
        match op {
            Some(FeatureOp::Share(mut share)) => share.hand_on_waiting(core, key),
            Some(FeatureOp::Transaction(tx)) => {
                self.transactions.unlock(core, tx.locks);
                core.turns.end_reservations(key, &mut core.ops);
                if let Some(firing) = tx.firing {
                    self.timers.firing_ended(core, *firing);
                    self.start_firings(core);
                }
            }
            _ => {}
        }
    }

    fn start_firings(&mut self, core: &mut Core) {
        for firing in self.timers.take_firings() {
            core.spawn(Kind::Feature(FeatureOp::Transaction(Box::new(TransactionOp::of_firing(firing)))));
        }
    }

    /// Starts the jobs that are due.
    pub(crate) fn emit(&mut self, core: &mut Core) {
        self.transactions.emit_bundles(core);
        self.transactions.emit_key_reads(core);
        self.kafka_transactions.emit(core);
        self.bounds.emit_counts(core);
    }

    /// The same for work that no request waits for.
    pub(crate) fn emit_own(&mut self, core: &mut Core) {
        self.retention.emit(core);
        self.timers.emit(core);
    }

    /// When a feature has to run next.
    pub(crate) fn due_us(&self) -> Option<u64> {
        [self.retention.due_us(), self.bounds.due_us(), self.timers.due_us(), self.kafka_transactions.due_us()]
            .into_iter()
            .flatten()
            .min()
    }

    /// When one first needs the store's time, if no request comes.
    pub(crate) fn first_due_us(&self) -> Option<u64> {
        let due = [self.retention.round_due_us(), self.kafka_transactions.expiry_scan_due_us(), self.timers.due_us()];
        due.into_iter().flatten().min()
    }
}
