//! Finds the transaction that each transactional batch of a request belongs to, and adds partitions to it (KIP-890).
//!
//! That begins when the request arrives, wherever its batches are in their produce queues, so that producers share the commit.
//!
//! A cached row may admit a batch. If its transaction is over by now, the partition has the marker, and the batch is
//! admitted again by a fresh row. Only a fresh row may refuse one.

use std::sync::Arc;

use queen_model::kafka::{
    participation::Transaction,
    request::{PartitionError, ProducePart},
    transactions::{
        FENCING_EPOCH, ProducerEpoch, TRANSACTION_PARTITIONS_MAX, TransactionRow, TransactionState, TransactionalId,
    },
};

use super::{KafkaTransactions, prefetch::prefetch_for_first_batches, rows::Access};
use crate::{
    OpKey, Wait,
    appends::{BatchState, ProduceOp, Sender},
    features::Core,
};

/// What a row says of a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AdmitDecision {
    Admit(Transaction),
    /// Its partition has to be added.
    Add,
    /// The last transaction has to be finished first.
    Finish,
    Refuse(PartitionError),
}

fn producer_of(part: &ProducePart) -> Option<ProducerEpoch> {
    part.batch().producer().map(|producer| ProducerEpoch { id: producer.id, epoch: producer.epoch })
}

fn rule(row: Option<&TransactionRow>, part: &ProducePart, adds_partitions: bool) -> AdmitDecision {
    let (Some(row), Some(producer)) = (row, producer_of(part)) else {
        return AdmitDecision::Refuse(PartitionError::UnknownTransaction);
    };
    if producer != row.producer || producer.epoch >= FENCING_EPOCH {
        let is_known = producer.id == row.producer.id || Some(producer) == row.previous;
        return AdmitDecision::Refuse(if is_known {
            PartitionError::OldEpoch
        } else {
            PartitionError::UnknownTransaction
        });
    }
    match row.state {
        TransactionState::Open if row.partitions.contains_key(&part.to.key) => {
            AdmitDecision::Admit(Transaction { serial: row.serial, started_us: row.started_us })
        }
        TransactionState::Ending(_) => AdmitDecision::Finish,
        _ if !adds_partitions => AdmitDecision::Refuse(PartitionError::NotInTransaction),
        _ if row.partitions.len() >= TRANSACTION_PARTITIONS_MAX => {
            AdmitDecision::Refuse(PartitionError::TransactionFull)
        }
        _ => AdmitDecision::Add,
    }
}

/// Adds the partitions of its producer's batches to a row, as far as there is room.
fn add_partitions<'a>(row: &mut TransactionRow, parts: impl Iterator<Item = &'a ProducePart>) {
    for part in parts {
        if rule(Some(row), part, true) == AdmitDecision::Add {
            row.partitions.insert(part.to.key, Arc::clone(&part.to.name));
        }
    }
}

impl KafkaTransactions {
    /// Admits or refuses the transactional batches that have no transaction yet, or makes their operation wait.
    pub(crate) fn admit(&mut self, core: &mut Core, key: OpKey, produce: &mut ProduceOp) {
        let ProduceOp { request, parts: states, sender: Sender::Transactional(admissions) } = produce else { return };
        let is_fresh = self.is_row_fresh(core, key, &admissions.id);
        let row = self.rows.get(&admissions.id).filter(|_| is_fresh || !admissions.needs_fresh_row);
        let mut left = Vec::new();
        for (index, part) in request.parts.iter().enumerate() {
            let is_waiting = states[index] == BatchState::Queued && admissions.parts[index].is_none();
            if is_waiting && part.batch().is_transactional() {
                match rule(row, part, admissions.adds_partitions) {
                    AdmitDecision::Admit(transaction) => admissions.parts[index] = Some((transaction, is_fresh)),
                    admit_decision => left.push((index, admit_decision)),
                }
            }
        }
        if left.is_empty() {
            if !is_fresh && states.contains(&BatchState::Queued) {
                self.prefetch_row(core, &admissions.id, &request.parts);
            }
            return;
        }
        prefetch_for_first_batches(core, key, left.iter().map(|(index, _)| &request.parts[*index]));
        let id = &admissions.id.clone();
        let to_add = left
            .iter()
            .filter(|(_, admit_decision)| *admit_decision == AdmitDecision::Add)
            .map(|(index, _)| &request.parts[*index]);
        if self.start_adding(core, id, to_add) {
            core.ops.wait(key, Wait::TransactionalId(id.clone()));
            return;
        }
        if self.await_row(core, key, id, Access::Write) {
            return;
        }
        for (index, admit_decision) in left {
            let error = match admit_decision {
                AdmitDecision::Refuse(error) => error,
                // The row is fresh and free, so only the limit was in the way.
                AdmitDecision::Add => PartitionError::TransactionBusy,
                AdmitDecision::Finish | AdmitDecision::Admit(_) => {
                    self.await_finisher(core, key, id);
                    continue;
                }
            };
            core.refuse_batch(key, produce, index, error);
        }
    }

    /// Has the partitions of these batches written to the row. Returns `false` if there are none, or that cannot be
    /// done now.
    fn start_adding<'a>(
        &mut self,
        core: &mut Core,
        id: &TransactionalId,
        parts: impl Iterator<Item = &'a ProducePart>,
    ) -> bool {
        let (rows, mut parts) = (&mut self.rows, parts.peekable());
        if parts.peek().is_none() {
            return false;
        }
        if let Some(row) = rows.unsent(id) {
            add_partitions(row, parts);
            return true;
        }
        let Some(mut row) = rows.get(id).filter(|_| rows.is_free(id)).cloned() else { return false };
        row.begin();
        if self.exceeds_open_max(core, id, &row) {
            return false;
        }
        add_partitions(&mut row, parts);
        self.write_row(core, id, row, None);
        true
    }
}
