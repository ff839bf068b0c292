//! Ends the operations whose time is up.
//!
//! A client's wait limits how long its pop or fetch waits for messages, not how long the first read may take. A wait that
//! ends before that read gives way to a later deadline, so that messages that are there are returned.

use std::mem;

use queen_model::{
    request::{Answer, Failure},
    store::StoreFailure,
};

use crate::{Core, Feature, Kind, OpKey, pops::FirstRead};

/// How long after the end of its wait a pop may still be read. The published clients give it 5 seconds.
const POP_OVERTIME_US: u64 = 4_000_000;

impl<F: Feature> Core<F> {
    pub(crate) fn pass_deadlines(&mut self) {
        while let Some(key) = self.deadlines.pop_deadline(self.mono_us) {
            if !self.extend_for_first_read(key) {
                self.finish_early(key);
            }
        }
        while let Some(key) = self.deadlines.pop_wakeup(self.mono_us) {
            self.ops.make_ready(key);
        }
        let now_us = self.now_us();
        while let Some(group) = self.deadlines.pop_group(now_us) {
            self.evaluate_timed(group, now_us);
        }
    }

    /// Gives an operation whose deadline has come a later one, if that was the end of its wait and its first read has not
    /// ended. Returns whether it has a new deadline.
    pub(crate) fn extend_for_first_read(&mut self, key: OpKey) -> bool {
        let (mono_us, timeout_us) = (self.mono_us, self.config.timeout_us);
        let Some(op) = self.ops.get_mut(key) else { return false };
        let rest_of_timeout_us = |wait_ms: u64| timeout_us.saturating_sub(wait_ms * 1000);
        let overtime_us = match &op.kind {
            Kind::Pop(pop) if pop.request.wait_ms > 0 && pop.first_read == FirstRead::Pending => {
                rest_of_timeout_us(pop.request.wait_ms).min(POP_OVERTIME_US)
            }
            Kind::Fetch(fetch) if fetch.request.max_wait_ms > 0 && fetch.last.is_empty() => {
                rest_of_timeout_us(fetch.request.max_wait_ms)
            }
            _ => return false,
        };
        let due_us = op.due_us + overtime_us;
        if due_us <= mono_us {
            return false;
        }
        op.due_us = due_us;
        match &mut op.kind {
            Kind::Pop(pop) => pop.first_read = FirstRead::Late,
            Kind::Fetch(fetch) => fetch.request.max_wait_ms = 0,
            _ => unreachable!("only these wait for messages"),
        }
        // A pop that has found messages and waits for a fuller batch takes them now.
        if op.parked {
            self.ops.make_ready(key);
        }
        self.deadlines.set(due_us, key);
        true
    }

    /// Answers an operation that has timed out or was cancelled. If it waits for messages, it gets what there is;
    /// otherwise it fails.
    pub(crate) fn finish_early(&mut self, key: OpKey) {
        let Some(op) = self.ops.get_mut(key).filter(|op| !op.is_claiming()) else { return };
        let answer = match &mut op.kind {
            Kind::Ack(_) => return self.ack_timed_out(key),
            Kind::Produce(produce) => produce.answer(),
            Kind::Feature(op) => op.failed(&StoreFailure::Unavailable("no answer in time".into())),
            Kind::Pop(pop) if pop.request.wait_ms > 0 => Answer::Popped(pop.empty()),
            Kind::Fetch(fetch) if fetch.request.max_wait_ms > 0 && !fetch.last.is_empty() => {
                Answer::Fetched(mem::take(&mut fetch.last))
            }
            _ => Answer::Failed(Failure::Unavailable("no answer in time".into())),
        };
        self.finish(key, answer);
    }

    /// Has an operation take its next step, with a timeout of its own.
    pub(crate) fn continue_with_new_timeout(&mut self, key: OpKey) {
        let Some(op) = self.ops.get_mut(key) else { return };
        self.deadlines.clear(op.due_us, key);
        op.due_us = self.mono_us + self.config.timeout_us;
        self.deadlines.set(op.due_us, key);
        self.ops.make_ready(key);
    }
}
