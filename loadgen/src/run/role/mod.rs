//! The roles of connections. A role starts operations and handles their answers.
//!
//! A role knows nothing about sockets. Its connection passes it each event that the driver decodes, and then lets it
//! start new operations. Everything that the role appends to the output leaves in one write.

mod call;
mod fill;
mod job;
mod per_leader;
mod pop;
mod producer;
mod push;
mod read;
mod request;
mod requests;
mod work;

use self::{
    call::Caller, fill::Filler, job::JobWorker, pop::Popper, push::Pusher, read::Reader, request::Requester,
    work::Worker,
};
use super::{
    core::Core,
    flow::{ConnectionSpec, Job},
    sizes::Sizes,
};
use crate::{
    driver::{Driver, Event},
    plan::Style,
};

/// How long a pop waits in the broker before it is repeated, in milliseconds. It is shorter than the answer timeout, so
/// that an empty queue does not look like a broker that does not answer.
const POP_WAIT_MS: u64 = 20_000;

/// Why a link was lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// An answer did not arrive in time.
    Timeout,
    /// The other side closed it.
    Disconnected,
    /// The other side violated the protocol.
    Garbled,
    /// A broker of a cluster has said, with this code, that it cannot serve now.
    Unavailable(String),
    /// The broker has refused the handshake with this code, as when it has too many connections.
    Refused(String),
    /// It could not be reopened.
    NotConnected,
    /// The run is over.
    End,
}

impl Loss {
    /// The error code in reports.
    pub(super) fn code(&self) -> &str {
        match self {
            Self::Timeout => "timeout",
            Self::Disconnected => "disconnected",
            Self::Garbled => "garbled",
            Self::Unavailable(code) | Self::Refused(code) => code,
            Self::NotConnected => "not_connected",
            Self::End => "unanswered",
        }
    }
}

/// The role of a connection.
pub(super) trait Role {
    /// Makes the following calls refer to this link. Only the clients of a Kafka cluster have several.
    fn select_link(&mut self, _link: usize) {}

    /// Handles an event that the driver has decoded.
    fn on_event(&mut self, event: Event<'_>, core: &mut Core);

    /// Starts all operations that may start now, by appending them to `out`.
    fn send(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core);

    /// Ends all operations in flight, and returns how many there were.
    fn on_loss(&mut self, loss: &Loss, core: &mut Core) -> u64;

    /// Whether it repeats such operations in a cluster. A call may have been served, so it is not repeated.
    fn retries(&self) -> bool {
        true
    }

    /// When the oldest operation times out, if an answer may take `timeout_ns`; `None` if none is in flight.
    fn deadline_ns(&self, timeout_ns: u64) -> Option<u64>;

    /// Whether an operation is in flight.
    fn is_busy(&self) -> bool {
        self.deadline_ns(0).is_some()
    }

    /// Whether it will not send anything more.
    fn is_exhausted(&self) -> bool {
        false
    }
}

/// Notes that a consumer's request has failed, unless the broker expects that to pass.
fn note_refusal(event: Event<'_>, core: &Core) {
    if let Event::Refused { code } = event {
        core.shared.note_consumer_refusal(code);
    }
}

/// Creates the role of a connection.
pub(super) fn new(spec: &ConnectionSpec, slot: usize, sizes: Sizes, core: &Core) -> Box<dyn Role> {
    let flow = &core.flows[spec.flow];
    match spec.job {
        Job::Push { producer } => Box::new(Pusher::new(spec.flow, slot, producer, sizes, core)),
        Job::Fill { producer, ref queues } => {
            Box::new(Filler::new(spec.flow, slot, producer, queues.clone(), sizes, core))
        }
        Job::Pop { queue, .. } if core.plan.lease().is_some() => Box::new(JobWorker::new(spec.flow, slot, queue, core)),
        Job::Pop { queue, group, partition } => per_leader::consumer(&flow.queues[queue], core, || {
            Box::new(Popper::new(spec.flow, slot, queue, group, partition, core))
        }),
        Job::Request { producer } if core.plan.style == Style::Pipelined || core.plan.driver.has_subscriptions() => {
            Box::new(Caller::new(spec.flow, slot, producer, sizes, core))
        }
        Job::Request { producer } => Box::new(Requester::new(spec.flow, slot, producer, sizes, core)),
        Job::Read { queue } => {
            per_leader::consumer(&flow.queues[queue], core, || Box::new(Reader::new(spec.flow, slot, queue, core)))
        }
        Job::Work { queue } => Box::new(Worker::new(spec.flow, slot, queue, core)),
    }
}
