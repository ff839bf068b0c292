//! Lists and counts, which the store answers by itself.

use std::collections::VecDeque;

use queen_model::{read::Read, store::Work};

use crate::{
    Log, StepResult,
    ops::{jobs::Job, operations::OpKey},
};

/// Reads whose answers may have tens of megabytes, which nobody knows beforehand. They run one at a time, so that the
/// memory for them does not grow with the number of clients.
#[derive(Debug, Default)]
pub(crate) struct LargeReads {
    running: Option<OpKey>,
    /// In the order of their arrival. Each belongs to a request, which limits their number: those of requests that have
    /// ended are dropped when another one arrives.
    waiting: VecDeque<(OpKey, Read)>,
}

impl LargeReads {
    /// Returns the read if it may start now, and keeps it otherwise.
    fn admit(&mut self, key: OpKey, read: Read, is_wanted: impl Fn(OpKey) -> bool) -> Option<Read> {
        if !matches!(read, Read::Traces { .. } | Read::Messages(_) | Read::Message(_)) {
            return Some(read);
        }
        if self.running.is_some() {
            self.waiting.retain(|(key, _)| is_wanted(*key));
            self.waiting.push_back((key, read));
            return None;
        }
        self.running = Some(key);
        Some(read)
    }

    /// Notes that an operation's read has ended. Returns whether it was the large one.
    fn end(&mut self, key: OpKey) -> bool {
        self.running.take_if(|running| *running == key).is_some()
    }
}

impl<T: Copy> Log<T> {
    pub(crate) fn start_read(&mut self, key: OpKey, read: Option<Read>) -> StepResult {
        let is_wanted = |key| self.ops.get(key).is_some();
        if let Some(read) = read.and_then(|read| self.jobs.large_reads_mut().admit(key, read, is_wanted)) {
            self.start(Job::Read(key), Work::Read(read));
        }
        StepResult::Pending
    }

    /// Starts the next large read whose operation still waits, if this operation's read was the one that ran.
    pub(crate) fn read_ended(&mut self, key: OpKey) {
        if !self.jobs.large_reads_mut().end(key) {
            return;
        }
        while let Some((key, read)) = self.jobs.large_reads_mut().waiting.pop_front() {
            if self.ops.get(key).is_some() {
                self.start_read(key, Some(read));
                return;
            }
        }
    }
}

#[cfg(feature = "invariants")]
impl LargeReads {
    /// Checks that reads only wait behind one that is in flight.
    pub(crate) fn check(&self, is_in_flight: impl Fn(OpKey) -> bool) {
        assert!(self.running.map_or(self.waiting.is_empty(), is_in_flight), "large reads wait for one in flight");
    }

    pub(crate) fn is_waiting(&self, key: OpKey) -> bool {
        self.waiting.iter().any(|(waiting, _)| *waiting == key)
    }
}
