//! The roles of connections. A role starts operations and handles their answers.
//!
//! A role knows nothing about sockets. Its connection passes it each event that the driver decodes, and then lets it
//! start new operations. Everything that the role appends to the output leaves in one write.

mod fill;
mod pop;
mod push;
mod read;
mod request;
mod work;

use self::{fill::Filler, pop::Popper, push::Pusher, read::Reader, request::Requester, work::Worker};
use super::{
    core::Core,
    flow::{ConnectionSpec, Job},
    sizes::Sizes,
};
use crate::driver::{Driver, Event};

/// How long an answer may take, in nanoseconds, in addition to the time that the operation itself waits.
const ANSWER_TIMEOUT_NS: u64 = 30_000_000_000;

/// How long a pop waits in the broker before it is repeated, in milliseconds. It is shorter than the answer timeout, so
/// that an empty queue does not look like a broker that does not answer.
const POP_WAIT_MS: u64 = 20_000;

/// Why a connection was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// An answer did not arrive in time.
    Timeout,
    /// The other side closed it.
    Disconnected,
    /// The other side violated the protocol.
    Garbled,
}

impl Loss {
    /// The error code in reports.
    pub(super) fn code(self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::Disconnected => "disconnected",
            Self::Garbled => "garbled",
        }
    }
}

/// The role of a connection.
pub(super) trait Role {
    /// Handles an event that the driver has decoded.
    fn on_event(&mut self, event: Event<'_>, core: &mut Core);

    /// Starts all operations that may start now, by appending them to `out`.
    fn send(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core);

    /// Gives up all operations in flight, and returns how many there were. They count as failures.
    fn on_loss(&mut self, loss: Loss, core: &mut Core) -> u64;

    /// When the oldest operation times out; `None` if none is in flight.
    fn deadline_ns(&self) -> Option<u64>;

    /// Whether an operation is in flight.
    fn is_busy(&self) -> bool {
        self.deadline_ns().is_some()
    }

    /// Whether it will not send anything more.
    fn is_exhausted(&self) -> bool {
        false
    }
}

/// Creates the role of a connection.
pub(super) fn new(spec: &ConnectionSpec, slot: usize, sizes: Sizes, core: &Core) -> Box<dyn Role> {
    match spec.job {
        Job::Push { producer } => Box::new(Pusher::new(spec.flow, slot, producer, sizes, core)),
        Job::Fill { producer, ref queues } => {
            Box::new(Filler::new(spec.flow, slot, producer, queues.clone(), sizes, core))
        }
        Job::Pop { queue, group, partition } => Box::new(Popper::new(spec.flow, slot, queue, group, partition, core)),
        Job::Request { producer } => Box::new(Requester::new(spec.flow, slot, producer, sizes, core)),
        Job::Read { queue } => Box::new(Reader::new(spec.flow, slot, queue, core)),
        Job::Work { queue } => Box::new(Worker::new(spec.flow, slot, queue, core)),
    }
}
