//! Keeps queues filled for the pops that are measured.
//!
//! It pushes large batches, one at a time, while the flow's queues hold less than they should. It checks that again
//! whenever the executor's timer or an answer wakes it. If the pops are faster than one such connection per executor,
//! the pushes become the bottleneck: a pop then waits for them, which its latency shows.
//!
//! If a fixed number of messages is needed before the run begins, it pushes its share of them and stops. For a log,
//! each push goes to as many partitions as it has messages, so that all partitions exist soon.

use std::sync::Arc;

use super::{
    Loss, Role,
    producer::{Producer, PushRequest},
};
use crate::{
    driver::{Driver, Event},
    run::{
        core::Core,
        flow::{Flow, FlowKind},
        sizes::Sizes,
    },
};

/// The fewest messages per push.
const BATCH_MIN: usize = 100;

/// Fills some of a flow's queues, round-robin.
pub(super) struct Filler {
    flow: Arc<Flow>,
    slot: usize,
    producer: Producer,
    queues: Vec<usize>,
    /// How many pushes were made, which determines the next queue.
    turns: usize,
    /// The last push was refused: pause until the next wake-up.
    is_paused: bool,
}

impl Filler {
    pub(super) fn new(
        flow: usize,
        slot: usize,
        producer: usize,
        queues: Vec<usize>,
        sizes: Sizes,
        core: &Core,
    ) -> Self {
        let flow = Arc::clone(&core.flows[flow]);
        let producer = Producer::new(producer, &flow, sizes, core);
        Self { flow, slot, producer, queues, turns: 0, is_paused: false }
    }

    /// Adds the next push. The positions of reserved messages determine their queue and partition, so that all are filled
    /// evenly, no matter which filler reserves which.
    fn add_push(&mut self, core: &Core) {
        let (flow, most) = (&*self.flow, core.plan.batch.max(BATCH_MIN));
        let (turn, count) = if flow.is_prefilled() {
            let reserved = flow.reserve(most as u64);
            (reserved.start as usize / most, reserved.count())
        } else {
            self.turns += 1;
            (self.turns - 1, most)
        };
        let across = if flow.kind == FlowKind::Log { count.min(flow.partitions) } else { 1 };
        let queue = self.queues[turn % self.queues.len()];
        let partition = turn / self.queues.len() * across % flow.partitions;
        if count > 0 {
            self.producer.add(flow, &PushRequest { queue, partition, across, count, due_ns: core.now_ns });
        }
    }
}

/// Releases messages that were reserved for a failed push, so that another filler can push them.
fn release(flow: &Flow, count: u64) {
    if flow.is_prefilled() {
        flow.release(count);
    }
}

impl Role for Filler {
    fn select_link(&mut self, link: usize) {
        self.producer.link = link;
    }

    fn on_event(&mut self, event: Event<'_>, core: &mut Core) {
        match event {
            Event::CallEnded { .. } => {}
            Event::Buffered => self.producer.on_buffered(&self.flow, core),
            Event::Answered { pushed } => {
                let _ = self.producer.on_answer();
                self.flow.note_filled(pushed);
            }
            Event::Refused { code } | Event::Unavailable { code } => {
                if let Some(push) = self.producer.on_answer() {
                    self.producer.mark_unconfirmed(&push, &self.flow);
                    release(&self.flow, push.count());
                }
                // A full queue needs no more messages. Any other error is a failure of the run.
                if code != "queue_full" {
                    core.recorder.failed(code, core.now_ns, 1);
                }
                self.is_paused = true;
            }
            Event::PartRefused { code } => core.recorder.failed(code, core.now_ns, 1),
            Event::Message { .. } => core.recorder.failed("unexpected_message", core.now_ns, 1),
        }
    }

    fn send(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        let flow = &*self.flow;
        if std::mem::take(&mut self.is_paused) || (flow.is_full() && !flow.is_prefilled()) {
            core.retry_soon(self.slot);
        } else if self.producer.pending() == 0 {
            self.add_push(core);
        }
        self.producer.send(&self.flow, driver, out, core);
    }

    fn on_loss(&mut self, loss: &Loss, core: &mut Core) -> u64 {
        self.producer.on_loss(loss, &self.flow, core, |push| release(&self.flow, push.count()))
    }

    fn deadline_ns(&self, timeout_ns: u64) -> Option<u64> {
        self.producer.deadline_ns(timeout_ns)
    }
}
