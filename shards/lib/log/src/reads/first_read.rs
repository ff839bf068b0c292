//! A client's wait limits how long its pop or fetch waits for messages, not how long the first read may take. A wait that
//! ends before that read gives way to a later deadline, so that messages that are there are returned.

use crate::{
    Log,
    ops::{kind::Kind, operations::OpKey},
};

/// How long after the end of its wait a pop may still be read. The published clients give it 5 seconds.
const POP_OVERTIME_US: u64 = 4_000_000;

/// How far a pop is with its first look at the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstRead {
    /// It does not know yet whether there are messages for it.
    Pending,
    /// The same, and its wait is over: it is answered as soon as it knows.
    Late,
    /// It has found no messages, or the store is unavailable.
    Done,
}

impl<T: Copy> Log<T> {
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
}
