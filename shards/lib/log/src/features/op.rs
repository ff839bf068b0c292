//! The operations and jobs of the features, as the core holds them.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    bound::Arrival,
    id::{PartitionId, QueueId},
    kafka::transactions::TransactionJob,
    key::KeyName,
    request::{Answer, Failure, PushPartResult},
    retention::{RecordDeletion, StartChange},
    store::{Admin, StoreFailure, Work},
    timer::TimerLoad,
};

use super::{
    Core,
    admin::groups::ChangeOp,
    kafka_transactions::Task,
    retention::RetentionJob,
    share::ShareOp,
    transactions::{bundles::BundlePlan, transaction::TransactionOp},
};
use crate::{Feature, OpKey, StepResult, ops::CursorUse};

/// The kind of a feature's operation, with its state.
#[derive(Debug)]
pub(crate) enum FeatureOp {
    Transaction(Box<TransactionOp>),
    Room(TenantId, Arrival),
    Share(Box<ShareOp>),
    Queue(TenantId, Arc<str>),
    QueueOfPartition(TenantId, PartitionId),
    KafkaTransaction(Box<Task>),
    /// The job is in flight.
    Admin(Admin),
    /// The partitions that no step has had yet, and the results of the others.
    DeleteRecords(RecordDeletion, Vec<StartChange>),
    Timers(Box<TimerLoad>),
    ChangeGroup(Box<ChangeOp>),
}

/// What a feature's job is for.
pub(crate) enum FeatureJob {
    /// Reads a page of a queue's pending messages.
    Count(QueueId),
    Bundles(Vec<BundlePlan>),
    /// Reads keys for several operations.
    Keys(Vec<(OpKey, Vec<KeyName>)>),
    Admin(OpKey),
    ReadTimers(OpKey),
    /// Looks for timers that are due.
    Timers,
    Retention(RetentionJob),
    KafkaTransactions(Arc<TransactionJob>),
}

impl Feature for FeatureOp {
    type Job = FeatureJob;

    fn width(&self) -> usize {
        match self {
            Self::Transaction(tx) => tx.width(),
            Self::Share(share) => share.width(),
            _ => 0,
        }
    }

    fn cursor_use(&self) -> CursorUse {
        match self {
            Self::Transaction(_) => CursorUse::Exclusive,
            Self::Share(share) if share.has_settles() => CursorUse::Settles,
            Self::Share(_) => CursorUse::Claims,
            _ => CursorUse::None,
        }
    }

    fn failed(&mut self, failure: &StoreFailure) -> Answer {
        match (self, failure) {
            (Self::Transaction(tx), StoreFailure::Refused(reason)) => tx.refused(reason),
            (Self::Share(share), _) => share.cut_short(failure.clone().into_reason()),
            _ => Answer::Failed(Failure::Unavailable(failure.clone().into_reason())),
        }
    }

    fn part_stored(&mut self, part: usize, result: PushPartResult) {
        let Self::Transaction(tx) = self else { unreachable!("only these push") };
        tx.part_done(part, result);
    }
}

/// Has the store do all that an operation asks for.
pub(super) fn start_admin(core: &mut Core, key: OpKey, admin: Admin) -> StepResult {
    core.start_feature_job(FeatureJob::Admin(key), Work::Admin(admin));
    StepResult::Pending
}
