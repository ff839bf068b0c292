//! The finisher: stores the markers and the offsets of a decided transaction, both at the same time.
//!
//! The markers are the batches of a [produce](crate::appends::produce) operation without a client. A partition that has
//! its marker takes no second one, so any number of brokers may finish a transaction, as often as they like.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use queen_model::{
    id::QueueId,
    kafka::{
        batch,
        participation::Marker,
        request::{PartitionError, ProducePart, ProduceRequest, TopicPartition},
        transactions::{Decision, Serial, TransactionState, TransactionalId},
    },
    row::{GroupRow, QueueRow},
    store::{Load, StoreFailure, Work},
};

use super::{Gathered, TransactionsJob};
use crate::{
    Log,
    appends::produce::{BatchState, ProduceOp, Sender},
    ops::{
        jobs::Job,
        kind::Kind,
        operations::{OpKey, Wait},
    },
};

/// The transactions that are being finished here.
#[derive(Debug, Default)]
pub(super) struct Finishers {
    running: BTreeMap<TransactionalId, Finisher>,
    pub(super) offsets: Gathered<(TransactionalId, Serial, Decision)>,
}

#[derive(Debug)]
struct Finisher {
    serial: Serial,
    /// How many of its steps, the markers and the offsets, have not ended.
    steps: usize,
    failure: Option<StoreFailure>,
}

/// The state of an operation whose batches are markers.
#[derive(Debug)]
pub(crate) struct Markers {
    pub(crate) id: TransactionalId,
    pub(crate) marker: Marker,
    /// The topics that the store was asked for, and whether they exist.
    checked: BTreeMap<QueueId, bool>,
}

impl Finishers {
    pub(super) fn has(&self, id: &TransactionalId) -> bool {
        self.running.contains_key(id)
    }
}

impl<T: Copy> Log<T> {
    /// Makes an operation wait if the cached row has a transaction that is decided and not finished. Returns whether it
    /// has.
    pub(super) fn await_finisher(&mut self, key: OpKey, id: &TransactionalId) -> bool {
        let waits = self.start_finisher(id);
        if waits {
            self.ops.wait(key, Wait::TransactionalId(id.clone()));
        }
        waits
    }

    /// Starts to finish the transaction of a cached row, unless a finisher runs for its id. Returns whether it needs
    /// one.
    pub(super) fn start_finisher(&mut self, id: &TransactionalId) -> bool {
        let time_ms = self.now_us() / 1000;
        let (rows, finishers) = (&self.kafka_transactions.rows, &mut self.kafka_transactions.finishers);
        let Some(row) = rows.get(id) else { return false };
        let TransactionState::Ending(decision) = row.state else { return false };
        if finishers.has(id) {
            return true;
        }
        let (serial, has_offsets) = (row.serial, !row.groups.is_empty());
        finishers.running.insert(id.clone(), Finisher { serial, steps: 1 + usize::from(has_offsets), failure: None });
        finishers.offsets.waiting.extend(has_offsets.then(|| (id.clone(), serial, decision)));
        let bytes = Bytes::from(batch::marker(row.marker, decision, time_ms));
        let parts = row.partitions.iter().map(|(&key, name)| ProducePart {
            to: TopicPartition { name: Arc::clone(name), key },
            bytes: bytes.clone().into(),
            has_predecessor: false,
        });
        let request = ProduceRequest { tenant: id.tenant, transaction: None, parts: parts.collect() };
        let marker = Marker { producer: row.marker, serial, decision };
        let markers = Markers { id: id.clone(), marker, checked: BTreeMap::new() };
        self.spawn(Kind::Produce(ProduceOp::of(request, Sender::Finisher(Box::new(markers)))));
        true
    }

    /// Whether a partition that was not found is certainly gone, and needs no marker. If that is not known yet, the
    /// operation waits. The cache may have an older topic of that name, or lack a partition that another broker has
    /// made.
    pub(crate) fn is_gone(&mut self, key: OpKey, markers: &Markers, of: &TopicPartition) -> bool {
        let tenant = markers.id.tenant;
        let is_cached = self.cache.queue(tenant, &of.name).is_some_and(|it| self.cache[it].row.id == of.key.topic);
        if markers.checked.get(&of.key.topic).is_some_and(|&exists| !exists || is_cached) {
            return true;
        }
        if self.ops.wait(key, Wait::Own(key)) {
            let load = Load::Queue { tenant, name: Arc::clone(&of.name) };
            self.start(Job::KafkaTransactions(TransactionsJob::Topic(key, of.key.topic)), Work::Load(load));
        }
        false
    }

    pub(super) fn topic_checked(&mut self, key: OpKey, topic: QueueId, found: Option<(QueueRow, Vec<GroupRow>)>) {
        let found = found.filter(|(row, _)| row.id == topic);
        if let Some(Kind::Produce(ProduceOp { sender: Sender::Finisher(markers), .. })) =
            self.ops.get_mut(key).map(|op| &mut op.kind)
        {
            markers.checked.insert(topic, found.is_some());
        }
        if let Some((row, groups)) = found {
            let queue = self.put_queue(&row, groups);
            self.forget_topic(queue);
        }
        self.ops.wake(&Wait::Own(key));
    }

    /// Handles the end of an operation with markers.
    pub(crate) fn markers_ended(&mut self, id: &TransactionalId, parts: &[BatchState]) {
        let is_marked = |part| matches!(part, &BatchState::Done(Ok(_) | Err(PartitionError::UnknownTopic)));
        let failure = || StoreFailure::Unavailable("the markers of a transaction are not stored yet".into());
        self.finisher_step_done(id, (!parts.iter().all(is_marked)).then(failure));
    }

    pub(super) fn finisher_step_done(&mut self, id: &TransactionalId, failure: Option<StoreFailure>) {
        let running = &mut self.kafka_transactions.finishers.running;
        let finisher = running.get_mut(id).expect("a finisher stays until its steps have ended");
        finisher.steps -= 1;
        finisher.failure = finisher.failure.take().or(failure);
        if finisher.steps > 0 {
            return;
        }
        let Finisher { serial, failure, .. } = running.remove(id).expect("just found");
        let wait = Wait::TransactionalId(id.clone());
        if let Some(failure) = failure {
            self.kafka_transactions.expiry_scan.hurry();
            self.fail_all(&wait, &failure);
        } else {
            self.transaction_finished(id, serial);
            self.ops.wake(&wait);
        }
    }
}

#[cfg(feature = "invariants")]
impl Finishers {
    /// Checks that each step that a finisher waits for is under way.
    pub(super) fn check(
        &self,
        jobs: &[&queen_model::kafka::transactions::TransactionJob],
        marking: &[&TransactionalId],
    ) {
        let in_flight = jobs.iter().flat_map(|job| match job {
            queen_model::kafka::transactions::TransactionJob::EndOffsets(ends) => &ends[..],
            _ => &[],
        });
        let offsets = in_flight.chain(&self.offsets.waiting).map(|(id, ..)| id);
        let mut steps: Vec<_> = offsets.chain(marking.iter().copied()).collect();
        steps.sort_unstable();
        let counted = self.running.iter().flat_map(|(id, finisher)| std::iter::repeat_n(id, finisher.steps));
        assert!(counted.eq(steps), "a finisher counts its steps");
    }
}
