//! Pushes due messages.

use std::sync::Arc;

use super::{
    Loss, Role,
    producer::{Producer, PushRequest},
};
use crate::{
    driver::{Driver, Event},
    random::Chooser,
    run::{
        core::Core,
        flow::{Flow, FlowKind},
        sizes::Sizes,
    },
};

/// Pushes due messages, with up to `depth` pushes in flight.
pub(super) struct Pusher {
    flow: Arc<Flow>,
    pacer: usize,
    slot: usize,
    producer: Producer,
    targets: Targets,
    /// For a pipe: admits one message at a time.
    gate: Option<Gate>,
}

/// Where the pushes go.
enum Targets {
    /// To any partition of any queue, by the spread of the plan.
    Spread(Chooser),
    /// Once to each queue of the pusher's share.
    Each { next: usize, step: usize },
    /// To the only queue of its pipe.
    Own { queue: usize },
}

/// Holds back the next message of a pipe until the previous one has arrived and the next pop waits.
#[derive(Default)]
struct Gate {
    /// The sequence number of the message in flight.
    in_flight: Option<u64>,
    pushed_at_ns: u64,
    /// When its arrival was noticed.
    arrived_at_ns: Option<u64>,
}

/// The pause of a pipe after each message, in nanoseconds: long enough for the broker to park the next pop.
const PIPE_PAUSE_NS: u64 = 5_000_000;

impl Gate {
    /// Whether the next message may be pushed.
    fn is_open(&mut self, flow: &Flow, producer: usize, core: &Core) -> bool {
        let Some(sequence) = self.in_flight else { return true };
        let now_ns = core.now_ns;
        // The message may have gone with the answer to a pop.
        let is_in_doubt = core.shared.failover_ns() >= Some(self.pushed_at_ns);
        if self.arrived_at_ns.is_none() && (flow.has_arrived(producer, sequence) || is_in_doubt) {
            self.arrived_at_ns = Some(now_ns);
        }
        self.arrived_at_ns.is_some_and(|arrived_at_ns| now_ns >= arrived_at_ns + PIPE_PAUSE_NS)
    }

    /// Notes that a message is pushed.
    fn pass(&mut self, sequence: u64, pushed_at_ns: u64) {
        *self = Self { in_flight: Some(sequence), pushed_at_ns, arrived_at_ns: None };
    }

    /// Stops waiting for the message, because it was refused or its outcome is unknown.
    fn open(&mut self) {
        self.in_flight = None;
    }
}

impl Pusher {
    pub(super) fn new(pacer: usize, slot: usize, producer: usize, sizes: Sizes, core: &Core) -> Self {
        let flow = Arc::clone(&core.flows[pacer]);
        let keys = flow.queues.len() * flow.partitions;
        let targets = match flow.kind {
            FlowKind::Parked => Targets::Each { next: producer, step: core.plan.connections.min(flow.queues.len()) },
            FlowKind::Pipe => Targets::Own { queue: producer },
            // A push to several partitions covers `across` of them, so one choice stands for that many keys.
            _ => Targets::Spread(Chooser::new(core.plan.spread, keys.div_ceil(core.plan.across), producer)),
        };
        let gate = (flow.kind == FlowKind::Pipe).then(Gate::default);
        Self { producer: Producer::new(producer, &flow, sizes, core), flow, pacer, slot, targets, gate }
    }
}

impl Role for Pusher {
    fn select_link(&mut self, link: usize) {
        self.producer.link = link;
    }

    fn on_event(&mut self, event: Event<'_>, core: &mut Core) {
        match event {
            Event::CallEnded { .. } => {}
            Event::Buffered => self.producer.on_buffered(&self.flow, core),
            Event::Answered { pushed } => {
                let Some(push) = self.producer.on_answer() else { return };
                core.recorder.responded(push.sent_ns, core.now_ns);
                if pushed != push.count() {
                    self.producer.mark_unconfirmed(&push, &self.flow);
                    core.recorder.failed("short_push", core.now_ns, 1);
                }
                if matches!(self.flow.kind, FlowKind::Push | FlowKind::Log) {
                    core.recorder.received(push.due_ns, core.now_ns, pushed);
                    push.parts
                        .iter()
                        .for_each(|part| self.flow.gaps.serve(0, part.partition, push.due_ns, core.now_ns));
                }
            }
            Event::Refused { code } | Event::Unavailable { code } => {
                let Some(push) = self.producer.on_answer() else { return };
                self.producer.mark_unconfirmed(&push, &self.flow);
                self.gate.iter_mut().for_each(Gate::open);
                core.recorder.failed(code, core.now_ns, 1);
            }
            Event::PartRefused { code } => core.recorder.failed(code, core.now_ns, 1),
            Event::Message { .. } => core.recorder.failed("unexpected_message", core.now_ns, 1),
        }
    }

    fn send(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        let flow = &*self.flow;
        let depth = if self.gate.is_some() { 1 } else { core.plan.depth };
        while self.producer.pending() < depth && !self.targets.are_exhausted(flow) {
            if let Some(gate) = &mut self.gate
                && !gate.is_open(flow, self.producer.id, core)
            {
                core.retry_soon(self.slot);
                break;
            }
            let Some(due_ns) = core.take(self.pacer, self.slot) else { break };
            let (across, count) = (core.plan.across, flow.messages_per_request(&core.plan));
            let (queue, partition) = match &mut self.targets {
                Targets::Spread(chooser) => {
                    let key = chooser.choose(&mut self.producer.random) * across;
                    (key / flow.partitions, key % flow.partitions)
                }
                Targets::Each { next, step } => (std::mem::replace(next, *next + *step), 0),
                Targets::Own { queue } => (*queue, 0),
            };
            let push = self.producer.add(flow, &PushRequest { queue, partition, across, count, due_ns });
            push.parts.iter().for_each(|part| flow.gaps.want(part.partition, due_ns));
            if let Some(gate) = &mut self.gate {
                gate.pass(push.parts[0].numbers.start, core.now_ns);
            }
            core.recorder.sent(due_ns, count as u64);
        }
        self.producer.send(flow, driver, out, core);
    }

    fn on_loss(&mut self, loss: &Loss, core: &mut Core) -> u64 {
        self.producer.on_loss(loss, &self.flow, core, |_| self.gate.iter_mut().for_each(Gate::open))
    }

    fn is_busy(&self) -> bool {
        self.producer.pending() > 0
    }

    fn deadline_ns(&self, timeout_ns: u64) -> Option<u64> {
        self.producer.deadline_ns(timeout_ns)
    }

    fn is_exhausted(&self) -> bool {
        self.targets.are_exhausted(&self.flow)
    }
}

impl Targets {
    /// Whether every queue that gets a single push has received it.
    fn are_exhausted(&self, flow: &Flow) -> bool {
        match self {
            Self::Spread(_) | Self::Own { .. } => false,
            Self::Each { next, .. } => *next >= flow.queues.len(),
        }
    }
}
