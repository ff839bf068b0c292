//! Retries acks while a database that brokers share is away. A lost ack would stop its partition for the rest of the lease,
//! and the job would run twice.
//!
//! At first the client waits. Then it is told that the ack has failed, and the log goes on trying by itself. A late ack
//! counts while the cursor still has its lease, even an expired one: nobody else has got the messages.

use queen_model::{
    request::{Ack, Answer},
    store::StoreFailure,
};

use crate::{Core, Feature, Kind, OpKey, ops::AckOp};

/// How long a client waits for retries, and the pause between them.
const CLIENT_WAIT_US: u64 = 4_000_000;
const RETRY_US: u64 = 100_000;

/// The same for a late ack, which is also retried as soon as the store is back. It may be the reason why its batch fails.
const LATE_WAIT_US: u64 = 3_600_000_000;
const LATE_RETRY_US: u64 = 10_000_000;

/// The size of all late acks, and what a request and each of its acks count besides their texts.
const LATE_BYTES_MAX: usize = 4 << 20;
const REQUEST_BYTES: usize = 4096;
const ACK_BYTES: usize = 256;

/// The retries of one request.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    next_us: u64,
    /// Its size, once its client has been answered.
    late_bytes: Option<usize>,
}

/// The acks that the log retries by itself.
#[derive(Debug, Default)]
pub(crate) struct LateAcks {
    bytes: usize,
}

impl Retries {
    pub(crate) fn is_late(&self) -> bool {
        self.late_bytes.is_some()
    }

    pub(crate) fn is_due(&self, mono_us: u64) -> bool {
        mono_us >= self.next_us
    }
}

impl LateAcks {
    pub(crate) fn ended(&mut self, ack: &AckOp) {
        self.bytes -= ack.retries.late_bytes.unwrap_or(0);
    }

    /// Returns whether it takes the request. Without its lease, a late ack could apply to a later delivery.
    fn add(&mut self, op: &mut AckOp) -> bool {
        let acks = &op.request.acks;
        let text_bytes = |ack: &Ack| ack.transaction_id.iter().chain(&ack.error).map(|text| text.len()).sum::<usize>();
        let bytes = REQUEST_BYTES + acks.iter().map(|ack| ACK_BYTES + text_bytes(ack)).sum::<usize>();
        let is_safe = acks.iter().all(|ack| ack.lease.is_some());
        let is_taken = is_safe && !op.retries.is_late() && self.bytes + bytes <= LATE_BYTES_MAX;
        if is_taken {
            (self.bytes, op.retries.late_bytes) = (self.bytes + bytes, Some(bytes));
        }
        is_taken
    }
}

impl<F: Feature> Core<F> {
    /// Handles a read or a write of an ack that has failed.
    pub(crate) fn ack_failed(&mut self, key: OpKey, failure: &StoreFailure) {
        let may_pass =
            self.is_store_shared() && matches!(failure, StoreFailure::Unavailable(_) | StoreFailure::InDoubt(_));
        let op = &mut self.ops[key];
        let Kind::Ack(ack) = &mut op.kind else { unreachable!("acks are acks") };
        if !may_pass {
            let answer = Answer::Acked(ack.unavailable());
            return self.finish(key, answer);
        }
        ack.retries.next_us = self.mono_us + if ack.retries.is_late() { LATE_RETRY_US } else { RETRY_US };
        self.deadlines.wake_at(ack.retries.next_us, key);
        let has_waited = self.mono_us + self.config.timeout_us >= op.due_us + CLIENT_WAIT_US;
        // If the write is there after all, a retry would tell the client that its lease is invalid.
        if !ack.retries.is_late() && (has_waited || matches!(failure, StoreFailure::InDoubt(_))) {
            self.ack_timed_out(key);
        }
    }

    pub(crate) fn retry_late_acks(&mut self) {
        if self.late_acks.bytes == 0 {
            return;
        }
        for key in self.ops.iter().map(|(key, _)| key).collect::<Vec<_>>() {
            if let Kind::Ack(ack) = &mut self.ops[key].kind
                && ack.retries.is_late()
            {
                self.deadlines.clear_wakeup(std::mem::take(&mut ack.retries.next_us), key);
                self.ops.make_ready(key);
            }
        }
    }

    /// Answers the client of an unfinished ack, which goes on without it if it may.
    pub(crate) fn ack_timed_out(&mut self, key: OpKey) {
        let is_shared = self.is_store_shared();
        let op = &mut self.ops[key];
        let Kind::Ack(ack) = &mut op.kind else { unreachable!("acks are acks") };
        let answer = Answer::Acked(ack.unavailable());
        if !is_shared || !self.late_acks.add(ack) {
            return self.finish(key, answer);
        }
        self.deadlines.clear(op.due_us, key);
        op.due_us = self.mono_us + LATE_WAIT_US;
        self.deadlines.set(op.due_us, key);
        self.ops.answer_and_keep(key, answer);
    }
}
