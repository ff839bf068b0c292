//! The finisher: stores the markers and the offsets of a decided transaction, both at the same time.
//!
//! The markers are the batches of a [produce](crate::appends::produce) operation without a client. A partition that has
//! its marker takes no second one, so any number of brokers may finish a transaction, as often as they like.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use queen_model::{
    kafka::{
        batch,
        participation::Marker,
        request::{ProducePart, ProduceRequest, TopicPartition},
        transactions::{Decision, Serial, TransactionState, TransactionalId},
    },
    store::StoreFailure,
};

use super::{Gathered, KafkaTransactions};
use crate::{
    Kind, OpKey, Wait,
    appends::{Markers, ProduceOp, Sender},
    features::Core,
};

/// The transactions that are being finished here.
#[derive(Debug, Default)]
pub(super) struct Finishers {
    running: BTreeMap<TransactionalId, Finisher>,
    pub(super) offsets: Gathered<(TransactionalId, Serial, Decision)>,
}

#[derive(Debug)]
pub(crate) struct Finisher {
    serial: Serial,
    /// How many of its steps, the markers and the offsets, have not ended.
    steps: usize,
    failure: Option<StoreFailure>,
}

impl Finishers {
    pub(super) fn has(&self, id: &TransactionalId) -> bool {
        self.running.contains_key(id)
    }
}

impl KafkaTransactions {
    /// Makes an operation wait if the cached row has a transaction that is decided and not finished. Returns whether it
    /// has.
    pub(super) fn await_finisher(&mut self, core: &mut Core, key: OpKey, id: &TransactionalId) -> bool {
        let waits = self.start_finisher(core, id);
        if waits {
            core.ops.wait(key, Wait::TransactionalId(id.clone()));
        }
        waits
    }

    /// Starts to finish the transaction of a cached row, unless a finisher runs for its id. Returns whether it needs
    /// one.
    pub(super) fn start_finisher(&mut self, core: &mut Core, id: &TransactionalId) -> bool {
        let time_ms = core.now_us() / 1000;
        let (rows, finishers) = (&self.rows, &mut self.finishers);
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
        core.spawn(Kind::Produce(ProduceOp::of(request, Sender::Finisher(Box::new(markers)))));
        true
    }

    /// Handles the end of an operation with markers.
    pub(crate) fn markers_ended(&mut self, core: &mut Core, id: &TransactionalId, are_stored: bool) {
        let failure = || StoreFailure::Unavailable("the markers of a transaction are not stored yet".into());
        self.finisher_step_done(core, id, (!are_stored).then(failure));
    }

    pub(super) fn finisher_step_done(&mut self, core: &mut Core, id: &TransactionalId, failure: Option<StoreFailure>) {
        let running = &mut self.finishers.running;
        let finisher = running.get_mut(id).expect("a finisher stays until its steps have ended");
        finisher.steps -= 1;
        finisher.failure = finisher.failure.take().or(failure);
        if finisher.steps > 0 {
            return;
        }
        let Finisher { serial, failure, .. } = running.remove(id).expect("just found");
        let wait = Wait::TransactionalId(id.clone());
        if let Some(failure) = failure {
            self.expiry_scan.hurry();
            core.fail_all(&wait, &failure);
        } else {
            self.transaction_finished(core, id, serial);
            core.ops.wake(&wait);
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
