//! Pops messages, checks them and measures their latency.

use std::{collections::VecDeque, sync::Arc};

use super::{Loss, POP_WAIT_MS, Role, note_refusal};
use crate::{
    check::{Arrival, ReaderOrder},
    driver::{AnswerCount, Driver, Event, PREFETCH, Source},
    payload,
    plan::DriverKind,
    run::{
        core::Core,
        flow::{Flow, FlowKind},
    },
};

/// How long a parked pop waits in the broker, in milliseconds: the longest that brokers allow.
const PARKED_WAIT_MS: u64 = 300_000;

const NS_PER_MS: u64 = 1_000_000;

/// Pops from one queue.
pub(super) struct Popper {
    flow: Arc<Flow>,
    pacer: usize,
    slot: usize,
    queue: usize,
    group: Option<usize>,
    /// The partition that its next pop names, if any.
    partition: Option<usize>,
    /// Whether it pops only when a pop is due, or all the time.
    is_paced: bool,
    wait_ms: u64,
    /// Messages arrive unrequested, so no more pops are needed.
    is_streaming: bool,
    /// The last pop was refused or found nothing: pause briefly before the next.
    is_paused: bool,
    in_flight: VecDeque<Pop>,
    /// How many messages the current answer has brought so far.
    popped: u64,
    /// Checks the order of messages for this consumer alone, where several consumers share a queue.
    order: Option<ReaderOrder>,
}

struct Pop {
    due_ns: u64,
    sent_ns: u64,
}

impl Popper {
    pub(super) fn new(
        pacer: usize,
        slot: usize,
        queue: usize,
        group: Option<usize>,
        partition: Option<usize>,
        core: &Core,
    ) -> Self {
        let flow = Arc::clone(&core.flows[pacer]);
        let kind = flow.kind;
        Self {
            flow,
            pacer,
            slot,
            queue,
            group,
            partition,
            is_paced: matches!(kind, FlowKind::Pop | FlowKind::Backlog),
            wait_ms: match kind {
                FlowKind::Parked => PARKED_WAIT_MS,
                // All messages are already in the queue.
                FlowKind::Backlog => 0,
                _ => POP_WAIT_MS,
            },
            is_streaming: false,
            is_paused: false,
            in_flight: VecDeque::new(),
            popped: 0,
            order: (kind == FlowKind::Backlog).then(ReaderOrder::default),
        }
    }

    fn on_message(&mut self, message: &[u8], core: &mut Core) {
        self.popped += 1;
        let Some(header) = verified_header(message, &self.flow) else { return };
        let (producer, key) = (header.producer as usize, header.key as usize);
        let arrival = self.flow.ledger.record_arrival(self.group.unwrap_or(0), producer, key, header.sequence);
        if let Some(order) = &mut self.order
            && !order.record(producer, key, header.sequence)
            && arrival != Ok(Arrival::Duplicate)
        {
            self.flow.ledger.record_reordered();
        }
        self.flow.note_arrived(producer, header.sequence);
        // A paced pop takes messages that were pushed beforehand, so the pop itself is measured instead.
        if !self.is_paced && matches!(arrival, Ok(Arrival::InOrder | Arrival::Late)) {
            core.recorder.received(header.due_ns, core.now_ns, 1);
            let partition = if self.flow.kind == FlowKind::Parked { self.queue } else { key };
            self.flow.gaps.serve(self.group.unwrap_or(0), partition, header.due_ns, core.now_ns);
        }
    }

    fn on_answer(&mut self, core: &mut Core) -> Option<Pop> {
        let pop = self.in_flight.pop_front();
        let popped = std::mem::take(&mut self.popped);
        if let Some(pop) = pop.as_ref().filter(|_| self.is_paced) {
            self.flow.note_popped(popped, core.now_ns);
            if self.flow.kind == FlowKind::Backlog && self.flow.is_backlog_popped() {
                core.shared.end_at(core.now_ns);
            }
            if popped > 0 {
                core.recorder.sent(pop.due_ns, popped);
                core.recorder.received(pop.due_ns, core.now_ns, popped);
            }
        }
        pop
    }
}

/// The header of a message. `None` if it is corrupt or from another run, which the ledger counts.
pub(super) fn verified_header(message: &[u8], flow: &Flow) -> Option<payload::Header> {
    match payload::parse(message) {
        Ok(header) if header.run == flow.run => Some(header),
        Ok(_) | Err(payload::CorruptPayload) => {
            flow.ledger.record_corrupted();
            None
        }
    }
}

impl Role for Popper {
    fn on_event(&mut self, event: Event<'_>, core: &mut Core) {
        match event {
            Event::Message { payload, .. } => self.on_message(payload, core),
            Event::Answered { .. } => {
                let is_empty = self.popped == 0;
                let pop = self.on_answer(core);
                if let Some(pop) = pop.as_ref().filter(|_| is_empty) {
                    self.flow.note_empty(pop.sent_ns);
                }
                if let Some(pop) = pop.as_ref().filter(|_| self.is_paced && !is_empty) {
                    self.flow.gaps.serve(0, self.queue * self.flow.partitions, pop.due_ns, core.now_ns);
                }
                let is_pop = pop.is_some();
                if is_pop && is_empty && self.flow.kind == FlowKind::Backlog {
                    // Other consumers have the remaining messages, or the broker has not made them available yet.
                    self.is_paused = true;
                } else if is_pop && is_empty && self.is_paced {
                    core.recorder.failed("empty", core.now_ns, 1);
                }
            }
            Event::Refused { code } | Event::Unavailable { code } => {
                note_refusal(event, core);
                core.recorder.failed(code, core.now_ns, 1);
                self.on_answer(core);
                self.is_paused = !self.is_paced;
            }
            Event::PartRefused { code } => core.recorder.failed(code, core.now_ns, 1),
            Event::Buffered | Event::CallEnded { .. } => {}
        }
    }

    fn send(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        if self.is_streaming {
            return;
        }
        if std::mem::take(&mut self.is_paused) {
            core.retry_soon(self.slot);
            return;
        }
        let flow = &*self.flow;
        let source = Source {
            queue: &flow.queues[self.queue],
            partitions: flow.partitions,
            partitions_max: flow.partitions_per_pop(),
            group: self.group,
        };
        // With one message at a time, a second pop would only wait behind the first one.
        let depth = if matches!(flow.kind, FlowKind::Parked | FlowKind::Pipe) || core.plan.driver.pops_serially() {
            1
        } else {
            core.plan.depth
        };
        while self.in_flight.len() < depth {
            let due_ns = match self.is_paced {
                true => match core.take(self.pacer, self.slot) {
                    Some(due_ns) => due_ns,
                    None => return,
                },
                false => core.now_ns,
            };
            if self.is_paced {
                flow.gaps.want(self.queue * flow.partitions, due_ns);
            }
            if let Some(partition) = &mut self.partition {
                driver.name_partition(*partition);
                *partition = (*partition + usize::from(self.is_paced)) % flow.partitions;
            }
            match driver.pop(source, core.plan.batch, self.wait_ms, out) {
                AnswerCount::One => self.in_flight.push_back(Pop { due_ns, sent_ns: core.now_ns }),
                AnswerCount::None => {
                    self.is_streaming = true;
                    return;
                }
            }
        }
    }

    fn on_loss(&mut self, loss: &Loss, core: &mut Core) -> u64 {
        self.popped = 0;
        let lost = self.in_flight.len() as u64;
        self.in_flight.clear();
        if *loss != Loss::End {
            let least = if core.plan.driver == DriverKind::JetStream { PREFETCH } else { 1 };
            self.flow.note_unanswered_pops(lost * core.plan.batch.max(least) as u64);
        }
        lost
    }

    fn deadline_ns(&self, timeout_ns: u64) -> Option<u64> {
        let oldest = self.in_flight.front()?;
        let extra_wait_ms = self.wait_ms.saturating_sub(POP_WAIT_MS);
        // Pops on one connection wait one after the other, each for its own time.
        let waits = self.in_flight.len() as u64;
        Some(oldest.sent_ns + waits * timeout_ns + extra_wait_ms * NS_PER_MS)
    }
}
