//! Checks the batches of a transactional producer against its row and its sequence numbers, and stages them.

use std::{collections::HashMap, rc::Rc, sync::Arc};

use queen_kafka::transaction::{self, Step, TransactionCall, step};
use queen_listener::kafka::storage::{Credential, PerPartition, Refusal};
use queen_model::{
    kafka::{
        producers::{Entry, Verdict, Window},
        request::{BatchOffsets, PartitionError, PartitionKey, ProducePart, TopicPartition},
        transactions::{ProducerEpoch, TransactionAnswer},
    },
    record::Producer,
};

use super::{
    calls, is_overdue, now_us,
    stage::{Excess, PARTITIONS_MAX, TOO_LONG_BODY, TOPIC_DELETED},
    state::{IdState, READS_MAX, contended},
};
use crate::produce;

/// The transactional batches of a produce request.
pub(super) struct Batches {
    pub(super) parts: Vec<ProducePart>,
    /// Whether a batch adds its partition to the transaction (KIP-890).
    pub(super) adds_partitions: bool,
    /// Whether Queen is of a release that takes fewer items in a transaction.
    pub(super) is_queen_older: bool,
}

/// The last batches of the producer of a transactional id.
#[derive(Default)]
pub(super) struct Sequences {
    producer_id: u64,
    /// The number of the transaction that last wrote to each partition, and its window.
    windows: HashMap<PartitionKey, (u64, Window)>,
}

/// Why a batch is not staged.
enum Rejection {
    /// Because of the batch, or of its transaction.
    Batch(PartitionError),
    /// Because of Queen. The whole request is repeated, and the batches before this one are duplicates then.
    Queen(Refusal),
}

impl From<PartitionError> for Rejection {
    fn from(error: PartitionError) -> Self {
        Self::Batch(error)
    }
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Self {
        Self::Queen(refusal)
    }
}

impl Batches {
    pub(super) async fn stage(
        self,
        state: &mut IdState,
        sequences: &mut Sequences,
        credential: &Credential,
    ) -> Result<PerPartition<BatchOffsets>, Refusal> {
        // Another credential will commit these batches, so Queen would never see this one.
        if state.open_stage().is_some_and(|stage| stage.credential != *credential) {
            calls::check_may_commit(state.backend(), credential).await?;
        }
        let mut results = Vec::with_capacity(self.parts.len());
        for part in &self.parts {
            results.push(match self.stage_one(state, sequences, credential, part).await {
                Ok(is_duplicate) => Ok(BatchOffsets { base: BatchOffsets::UNKNOWN_BASE, log_start: 0, is_duplicate }),
                Err(Rejection::Batch(error)) => {
                    // After its abort, one client counts the refused batches and another does not.
                    if state.is_doomed() {
                        sequences.windows.clear();
                    }
                    Err(error)
                }
                Err(Rejection::Queen(refusal)) => return Err(refusal),
            });
        }
        Ok(results)
    }

    /// Returns whether the batch was staged before.
    async fn stage_one(
        &self,
        state: &mut IdState,
        sequences: &mut Sequences,
        credential: &Credential,
        part: &ProducePart,
    ) -> Result<bool, Rejection> {
        let (producer, count) =
            (part.batch().producer().ok_or(PartitionError::UnknownTransaction)?, part.batch().count());
        self.admit(state, credential, ProducerEpoch { id: producer.id, epoch: producer.epoch }, &part.to).await?;
        if state.is_doomed() {
            let error = if state.take_excess() { PartitionError::TooLarge } else { PartitionError::TransactionDoomed };
            return Err(error.into());
        }
        let backend = Rc::clone(state.backend());
        let stage = state.open_stage().ok_or(PartitionError::NotInTransaction)?;
        match sequences.check(part.to.key, producer, count) {
            Verdict::Duplicate(_) => return Ok(true),
            Verdict::OldEpoch => return Err(PartitionError::OldEpoch.into()),
            Verdict::OutOfOrder => return Err(PartitionError::OutOfOrder.into()),
            Verdict::UnknownProducer if part.follows_another(self.adds_partitions) => {
                return Err(PartitionError::OutOfOrder.into());
            }
            Verdict::Next | Verdict::UnknownProducer => {}
        }
        if stage.has_predecessor_of(&part.to) {
            state.doom(TOPIC_DELETED);
            return Err(PartitionError::TransactionDoomed.into());
        }
        let added: Result<(), Excess> = match stage.room_for(count, self.is_queen_older) {
            Ok(bytes_max) => match produce::items_of(&backend, credential, part, bytes_max).await? {
                Ok(items) if backend.has_users() => {
                    stage.add_writer(credential, &part.to.name).and_then(|()| stage.add_items(&part.to, items))
                }
                Ok(items) => stage.add_items(&part.to, items),
                Err(PartitionError::TooLarge) => Err(TOO_LONG_BODY),
                Err(error) => return Err(error.into()),
            },
            Err(excess) => Err(excess),
        };
        if let Err(excess) = added {
            state.doom(excess);
            return Err(PartitionError::TooLarge.into());
        }
        sequences.insert(part.to.key, stage.serial, producer, count);
        Ok(false)
    }

    /// Checks that the producer has an open transaction, and that this has the partition unless it is doomed.
    async fn admit(
        &self,
        state: &mut IdState,
        credential: &Credential,
        producer: ProducerEpoch,
        to: &TopicPartition,
    ) -> Result<(), Rejection> {
        for attempt in 0..READS_MAX {
            // If another facade has changed the key of a transaction that is open here, the commit finds out.
            let is_current = state.row().is_some_and(|row| row.producer == producer && !is_overdue(row, now_us()));
            if attempt > 0 || !is_current || state.open_stage().is_none() {
                state.read(credential).await?;
            } else if state.row().is_some_and(|row| row.partitions.contains_key(&to.key)) {
                return Ok(());
            }
            let add = TransactionCall::AddPartitions(producer, vec![(to.key, Arc::clone(&to.name))]);
            let row = match step(state.row(), &add, 0) {
                Err(transaction::Refusal::Fenced) => return Err(PartitionError::OldEpoch.into()),
                Err(_) => return Err(PartitionError::UnknownTransaction.into()),
                Ok(Step::Write(row)) if !state.is_doomed() => row,
                Ok(_) => return Ok(()),
            };
            if !self.adds_partitions {
                return Err(PartitionError::NotInTransaction.into());
            }
            match state.write(credential, Some(row.version), row).await? {
                TransactionAnswer::Conflict => {}
                TransactionAnswer::TooManyOpen => return Err(PartitionError::TransactionBusy.into()),
                _ => return Ok(()),
            }
        }
        Err(contended().into())
    }
}

impl Sequences {
    fn check(&self, partition: PartitionKey, producer: Producer, count: u32) -> Verdict {
        let known = self.windows.get(&partition).filter(|_| producer.id == self.producer_id);
        known.map_or(Verdict::UnknownProducer, |(_, window)| window.check(producer, count))
    }

    /// Notes a batch of the transaction with this number. The windows of earlier ones stay as long as there is room.
    fn insert(&mut self, partition: PartitionKey, serial: u64, producer: Producer, count: u32) {
        if producer.id != self.producer_id {
            *self = Self { producer_id: producer.id, ..Self::default() };
        } else if self.windows.len() >= 2 * PARTITIONS_MAX {
            self.windows.retain(|_, (last, _)| *last == serial);
        }
        let (last, window) = self.windows.entry(partition).or_default();
        *last = serial;
        window.insert(Entry { producer, count, base: BatchOffsets::UNKNOWN_BASE, time_s: 0 });
    }
}
