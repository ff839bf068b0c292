//! Turns the losses that this broker notices into [leader epochs](queen_model::kafka::epochs).
//!
//! The store is told what was known here of a partition, finds out what it lacks of that, and stores the epochs in the
//! partition's row. Until it has, nothing of the queue is read or appended to. Other brokers get the epochs with the row.
//!
//! An epoch for a [restart](crate::rows::restarts) goes the same way, but pushes and pops only wait for that of their own partition.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    sync::Arc,
};

use queen_model::{
    id::{PartitionId, QueueId},
    kafka::epochs::{LogEnd, SuspectedLoss},
    row::PartitionRow,
    store::{Admin, Work},
};

use super::{PartitionSlot, QueueSlot, restarts::LastRestart};
use crate::{Core, Feature, Job, OpKey, Wait};

/// Maximum number of partitions in one piece of work.
const PARTITIONS_MAX: usize = 500;

/// The pause after a failure, unless an operation waits.
const RETRY_US: u64 = 1_000_000;

/// The losses that the store has yet to look at.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    queues: BTreeMap<QueueId, QueueLosses>,
    last_restart: LastRestart,
}

#[derive(Debug, Default)]
struct QueueLosses {
    unsent: BTreeSet<SuspectedLoss>,
    /// Whether any is more than the lack of an epoch for a restart.
    stops_queue: bool,
    is_in_flight: bool,
    due_us: u64,
}

impl Losses {
    pub(crate) fn last_restart(&self) -> &LastRestart {
        &self.last_restart
    }

    pub(crate) fn last_restart_mut(&mut self) -> &mut LastRestart {
        &mut self.last_restart
    }

    pub(crate) fn due_us(&self) -> Option<u64> {
        self.queues.values().filter(|losses| !losses.is_in_flight).map(|losses| losses.due_us).min()
    }

    pub(crate) fn stops_queue(&self, id: QueueId) -> bool {
        self.queues[&id].stops_queue
    }

    /// Notes that the store has looked at a queue's losses. With `is_final`, those that are left go too.
    pub(crate) fn sent(&mut self, id: QueueId, is_final: bool) {
        let losses = self.queues.get_mut(&id).expect("they stay while they are in flight");
        losses.is_in_flight = false;
        if losses.unsent.is_empty() || is_final {
            self.queues.remove(&id);
        }
    }

    pub(crate) fn not_sent(&mut self, id: QueueId, sent: Vec<SuspectedLoss>, mono_us: u64) {
        let losses = self.queues.get_mut(&id).expect("they stay while they are in flight");
        losses.unsent.extend(sent);
        (losses.is_in_flight, losses.due_us) = (false, mono_us + RETRY_US);
    }
}

impl<F: Feature> Core<F> {
    /// Has the store check what is known here of a partition.
    pub(crate) fn suspect_loss(&mut self, key: PartitionSlot) {
        let row = &self.cache[key];
        let ends = row.unconfirmed.into_iter().chain([(row.next, row.stamp_us)]);
        let ends = ends.map(|(next, stamp_us)| LogEnd { next, stamp_us }).collect();
        self.add_loss(key, ends).stops_queue = true;
    }

    /// Has the store begin a partition's epoch for the last restart.
    pub(crate) fn suspect_restart(&mut self, key: PartitionSlot) {
        self.add_loss(key, Vec::new());
    }

    fn add_loss(&mut self, key: PartitionSlot, ends: Vec<LogEnd>) -> &mut QueueLosses {
        let row = &self.cache[key];
        let restart_us = self.restart_without_epoch(key).unwrap_or(0);
        let loss = SuspectedLoss { partition: Arc::clone(&row.name), ends, epochs: row.epochs.clone(), restart_us };
        let losses = self.losses.queues.entry(self.cache.queue_of(key).row.id).or_default();
        losses.unsent.insert(loss);
        losses
    }

    /// Handles a partition that the store does not have. Its queue was deleted, or its row is lost, and perhaps those of
    /// others too.
    pub(crate) fn suspect_lost_rows(&mut self, id: PartitionId) {
        let queue = self.cache.partition_by_id(id).map(|key| self.cache[key].queue);
        let Some(queue) = queue.filter(|&queue| self.topics.has_kafka_clients(queue, &self.cache)) else { return };
        for key in self.cache.partitions_of(queue) {
            if self.cache[key].next > 0 || self.cache[key].epochs.current() > 0 {
                self.suspect_loss(key);
            }
        }
    }

    /// Compares a partition's row with what is cached, before it is cached itself.
    pub(crate) fn check_for_loss(&mut self, row: &PartitionRow, queue: QueueSlot) {
        let Some(key) = self.cache.partition_by_id(row.id) else {
            if let Some(lost) = self.cache.partition(queue, &row.name) {
                // Its row was lost, and another broker has made a new one.
                self.suspect_loss(lost);
                self.reports.add_lost(self.cache[lost].id);
                self.forget_partitions(queue, &[lost]);
                self.topics.forget(queue, &mut self.ops);
            }
            return;
        };
        if !row.epochs.follows(&self.cache[key].epochs) {
            self.suspect_loss(key);
        }
        let mark = self.cache[key].mark;
        if self.has_lost(key, row.next, mark.is_none() || mark == row.mark) {
            self.suspect_loss(key);
            self.forget_messages(key, row.next, row.stamp_us);
        }
        let partition = &mut self.cache[key];
        if row.epochs.current() >= partition.epochs.current() && row.epochs != partition.epochs {
            partition.epochs = row.epochs.clone();
            // If the row is too old to tell whether cached messages are lost, the next one will.
            partition.stale = true;
        }
    }

    /// Makes an operation wait until the epochs of a queue are stored. Returns whether it has to.
    pub(crate) fn await_epochs(&mut self, key: OpKey, queue: QueueSlot) -> bool {
        let id = self.cache[queue].row.id;
        let Some(losses) = self.losses.queues.get_mut(&id) else { return false };
        losses.due_us = 0;
        self.ops.wait(key, Wait::Epochs(id));
        true
    }

    /// The same for an operation that only needs one partition.
    pub(crate) fn await_epoch_of(&mut self, key: OpKey, partition: PartitionSlot) -> bool {
        let row = &self.cache[partition];
        let lacks_epoch = self.restart_without_epoch(partition).is_some();
        if lacks_epoch && row.stale && row.inflight.any() {
            // Its row cannot be read before the append from before the restart is over.
            self.ops.wait(key, Wait::Append(partition));
            return true;
        }
        let losses = self.losses.queues.get(&self.cache[row.queue].row.id);
        losses.is_some_and(|losses| losses.stops_queue || lacks_epoch) && self.await_epochs(key, row.queue)
    }

    /// Sends the losses that are due to the store.
    pub(crate) fn emit_losses(&mut self) {
        let mut due = Vec::new();
        for (&queue, losses) in &mut self.losses.queues {
            if !losses.is_in_flight && losses.due_us <= self.mono_us {
                losses.is_in_flight = true;
                due.push((queue, iter::from_fn(|| losses.unsent.pop_first()).take(PARTITIONS_MAX).collect::<Vec<_>>()));
            }
        }
        for (queue, losses) in due {
            let with_ids = losses.iter().map(|loss| (self.new_id(), loss.clone())).collect();
            self.start(Job::Epochs(queue, losses), Work::Admin(Admin::BeginEpochs(queue, with_ids)));
        }
    }
}

#[cfg(feature = "invariants")]
impl Losses {
    /// Checks them against the number of their jobs in flight.
    pub(crate) fn check(&self, jobs: usize) {
        assert_eq!(self.queues.values().filter(|losses| losses.is_in_flight).count(), jobs, "losses in flight");
        assert!(
            self.queues.values().all(|losses| losses.is_in_flight || !losses.unsent.is_empty()),
            "a queue has losses"
        );
    }
}
