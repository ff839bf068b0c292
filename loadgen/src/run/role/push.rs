//! Pushes due messages.

use std::{collections::VecDeque, sync::Arc};

use super::{ANSWER_TIMEOUT_NS, Loss, Role};
use crate::{
    driver::{AnswerCount, Batch, Destination, Driver, Event},
    payload::Header,
    random::{Chooser, Random},
    run::{
        core::Core,
        flow::{Flow, FlowKind},
        sizes::Sizes,
    },
};

/// Numbers the messages of each key, renders them, pushes them in batches, and tracks the pushes in flight.
pub(super) struct Producer {
    pub(super) id: usize,
    sizes: Sizes,
    pub(super) random: Random,
    /// The next sequence number of each key.
    next: Vec<u64>,
    batch: Batch,
    in_flight: VecDeque<PendingPush>,
    /// The partitions of the push under construction, if it goes to several.
    partitions: Vec<usize>,
}

/// A push that is to be sent.
pub(super) struct PushRequest<'a> {
    pub(super) to: Destination<'a>,
    /// The producer's key for this destination.
    pub(super) key: usize,
    /// How many messages.
    pub(super) count: usize,
    pub(super) due_ns: u64,
}

/// A push that is not answered yet.
pub(super) struct PendingPush {
    pub(super) due_ns: u64,
    sent_ns: u64,
    ranges: Vec<SequenceRange>,
    /// The number of messages in all ranges.
    pub(super) count: u64,
}

/// The messages of one sequence within a push.
struct SequenceRange {
    key: usize,
    first: u64,
    count: u64,
}

impl Producer {
    pub(super) fn new(id: usize, keys: usize, sizes: Sizes, core: &Core) -> Self {
        Self {
            id,
            sizes,
            random: Random::new(core.plan.seed, id as u64),
            next: vec![0; keys],
            batch: Batch::default(),
            in_flight: VecDeque::new(),
            partitions: Vec::new(),
        }
    }

    /// Appends a push of the next messages of a key.
    pub(super) fn push(
        &mut self,
        flow: &Flow,
        request: PushRequest<'_>,
        driver: &mut dyn Driver,
        out: &mut Vec<u8>,
        core: &mut Core,
    ) {
        let PushRequest { to, key, count, due_ns } = request;
        self.batch.clear();
        let range = SequenceRange { key, first: self.next[key], count: count as u64 };
        (0..count).for_each(|_| self.add(flow, key, due_ns, core));
        flow.ledger.record_sent(self.id, key, self.next[key]);
        if driver.push(to, &self.batch, out) == AnswerCount::One {
            self.in_flight.push_back(PendingPush {
                due_ns,
                sent_ns: core.now_ns,
                ranges: vec![range],
                count: count as u64,
            });
        }
    }

    /// Appends a push of `request.count` messages that go round-robin to `across` partitions of a queue, starting with
    /// the partition of `request.key`.
    pub(super) fn push_across(
        &mut self,
        flow: &Flow,
        request: PushRequest<'_>,
        across: usize,
        driver: &mut dyn Driver,
        out: &mut Vec<u8>,
        core: &mut Core,
    ) {
        let PushRequest { to, key, count, due_ns } = request;
        let (queue, first_partition) = (key / flow.partitions, key % flow.partitions);
        let across = across.min(count);
        self.partitions.clear();
        self.partitions.extend((0..across).map(|step| (first_partition + step) % flow.partitions));
        let key_of = |partition: usize| queue * flow.partitions + partition;
        let mut ranges: Vec<_> = self
            .partitions
            .iter()
            .map(|&partition| SequenceRange { key: key_of(partition), first: self.next[key_of(partition)], count: 0 })
            .collect();
        self.batch.clear();
        for number in 0..count {
            let range = &mut ranges[number % across];
            range.count += 1;
            self.add(flow, range.key, due_ns, core);
        }
        for range in &ranges {
            flow.ledger.record_sent(self.id, range.key, self.next[range.key]);
        }
        if driver.push_across(to.queue, &self.partitions, &self.batch, out) == AnswerCount::One {
            self.in_flight.push_back(PendingPush { due_ns, sent_ns: core.now_ns, ranges, count: count as u64 });
        }
    }

    /// Adds the next message of a sequence to the batch.
    fn add(&mut self, flow: &Flow, key: usize, due_ns: u64, core: &mut Core) {
        let sequence = self.next[key];
        self.next[key] += 1;
        let bytes = self.sizes.next(&mut self.random);
        let header = Header { run: flow.run, producer: self.id as u32, key: key as u32, sequence, due_ns };
        self.batch.add(|batch| core.payloads.append(&header, bytes, batch));
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Removes the oldest push, because it is answered.
    pub(super) fn on_answer(&mut self) -> Option<PendingPush> {
        self.in_flight.pop_front()
    }

    /// Marks the messages of a push as unconfirmed, because it was refused or its outcome is unknown.
    pub(super) fn mark_unconfirmed(&self, push: &PendingPush, flow: &Flow) {
        for range in &push.ranges {
            flow.ledger.mark_unconfirmed(self.id, range.key, range.first, range.count);
        }
    }

    /// The number of messages in all unanswered pushes.
    pub(super) fn messages_in_flight(&self) -> u64 {
        self.in_flight.iter().map(|push| push.count).sum()
    }

    /// Gives up all unanswered pushes, and returns how many there were.
    pub(super) fn on_loss(&mut self, flow: &Flow) -> u64 {
        let lost = self.in_flight.len() as u64;
        for push in &self.in_flight {
            self.mark_unconfirmed(push, flow);
        }
        self.in_flight.clear();
        lost
    }

    pub(super) fn deadline_ns(&self) -> Option<u64> {
        self.in_flight.front().map(|push| push.sent_ns + ANSWER_TIMEOUT_NS)
    }
}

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
    /// When its arrival was noticed.
    arrived_at_ns: Option<u64>,
}

/// The pause of a pipe after each message, in nanoseconds: long enough for the broker to park the next pop.
const PIPE_PAUSE_NS: u64 = 5_000_000;

impl Gate {
    /// Whether the next message may be pushed.
    fn is_open(&mut self, flow: &Flow, producer: usize, now_ns: u64) -> bool {
        let Some(sequence) = self.in_flight else { return true };
        if self.arrived_at_ns.is_none() && flow.has_arrived(producer, sequence) {
            self.arrived_at_ns = Some(now_ns);
        }
        self.arrived_at_ns.is_some_and(|arrived_at_ns| now_ns >= arrived_at_ns + PIPE_PAUSE_NS)
    }

    /// Notes that a message is pushed.
    fn pass(&mut self, sequence: u64) {
        *self = Self { in_flight: Some(sequence), arrived_at_ns: None };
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
        let (keys, targets) = match flow.kind {
            FlowKind::Parked => {
                (1, Targets::Each { next: producer, step: core.plan.connections.min(flow.queues.len()) })
            }
            FlowKind::Pipe => (keys, Targets::Own { queue: producer }),
            // A push to several partitions covers `across` of them, so one choice stands for that many keys.
            _ => (keys, Targets::Spread(Chooser::new(core.plan.spread, keys.div_ceil(core.plan.across), producer))),
        };
        let gate = (flow.kind == FlowKind::Pipe).then(Gate::default);
        Self { flow, pacer, slot, producer: Producer::new(producer, keys, sizes, core), targets, gate }
    }
}

impl Role for Pusher {
    fn on_event(&mut self, event: Event<'_>, core: &mut Core) {
        match event {
            Event::Answered { pushed } => {
                let Some(push) = self.producer.on_answer() else { return };
                if pushed != push.count {
                    core.recorder.failed("short_push", core.now_ns, 1);
                }
                if matches!(self.flow.kind, FlowKind::Push | FlowKind::Log) {
                    core.recorder.received(push.due_ns, core.now_ns, pushed);
                    // The client has waited for those that were spooled, too.
                    core.recorder.waited(push.due_ns, core.now_ns, push.count.saturating_sub(pushed));
                }
            }
            Event::Refused { code } => {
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
        while self.producer.in_flight() < core.plan.depth && !self.targets.are_exhausted(flow) {
            if let Some(gate) = &mut self.gate
                && !gate.is_open(flow, self.producer.id, core.now_ns)
            {
                core.retry_soon(self.slot);
                return;
            }
            let Some(due_ns) = core.take(self.pacer, self.slot) else { return };
            let across = core.plan.across;
            let (queue, partition, key) = match &mut self.targets {
                Targets::Spread(chooser) => {
                    let key = chooser.choose(&mut self.producer.random) * across;
                    (key / flow.partitions, flow.partition(key % flow.partitions), key)
                }
                Targets::Each { next, step } => {
                    let queue = *next;
                    *next += *step;
                    (queue, None, 0)
                }
                Targets::Own { queue } => (*queue, None, *queue),
            };
            let to = Destination { queue: &flow.queues[queue], partition };
            let count = flow.messages_per_request(&core.plan);
            let request = PushRequest { to, key, count, due_ns };
            if let Some(gate) = &mut self.gate {
                gate.pass(self.producer.next[key]);
            }
            if across > 1 {
                self.producer.push_across(flow, request, across, driver, out, core);
            } else {
                self.producer.push(flow, request, driver, out, core);
            }
            core.recorder.sent(due_ns, count as u64);
        }
    }

    fn on_loss(&mut self, _loss: Loss, _core: &mut Core) -> u64 {
        self.gate.iter_mut().for_each(Gate::open);
        self.producer.on_loss(&self.flow)
    }

    fn deadline_ns(&self) -> Option<u64> {
        self.producer.deadline_ns()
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
