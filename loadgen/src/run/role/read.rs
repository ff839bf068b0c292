//! Reads a queue back after the measured part, to check the messages that were pushed.
//!
//! One reader per queue reads all of its partitions, so that it sees the order of all messages. Nothing of this is
//! measured, so it uses batches as large as a broker answers without trouble.

use std::sync::Arc;

use super::{Loss, Role, note_refusal, pop::verified_header};
use crate::{
    driver::{Driver, Event, Source},
    run::{core::Core, flow::Flow},
};

/// The maximum number of messages in a pop, and of partitions that they come from.
const BATCH: usize = 1_000;

/// One reader.
pub(super) struct Reader {
    flow: Arc<Flow>,
    slot: usize,
    queue: usize,
    /// When the pop in flight was sent.
    sent_ns: Option<u64>,
    /// How many messages the current answer has brought so far.
    popped: u64,
    /// The last pop found nothing or was refused: pause briefly before the next.
    is_paused: bool,
}

impl Reader {
    pub(super) fn new(flow: usize, slot: usize, queue: usize, core: &Core) -> Self {
        Self { flow: Arc::clone(&core.flows[flow]), slot, queue, sent_ns: None, popped: 0, is_paused: false }
    }
}

impl Role for Reader {
    fn on_event(&mut self, event: Event<'_>, core: &mut Core) {
        match event {
            Event::Message { payload, .. } => {
                self.popped += 1;
                let Some(header) = verified_header(payload, &self.flow) else { return };
                // The ledger counts unknown messages.
                let _ =
                    self.flow.ledger.record_arrival(0, header.producer as usize, header.key as usize, header.sequence);
            }
            Event::Answered { .. } => {
                self.is_paused = std::mem::take(&mut self.popped) == 0;
                if let Some(sent_ns) = self.sent_ns.take().filter(|_| self.is_paused) {
                    self.flow.note_empty(sent_ns);
                }
            }
            Event::Refused { code } | Event::Unavailable { code } => {
                note_refusal(event, core);
                core.recorder.failed(code, core.now_ns, 1);
                self.sent_ns = None;
                self.is_paused = true;
            }
            Event::PartRefused { code } => core.recorder.failed(code, core.now_ns, 1),
            Event::Buffered | Event::CallEnded { .. } => {}
        }
    }

    fn send(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        if !core.reads_back || self.sent_ns.is_some() {
            return;
        }
        if std::mem::take(&mut self.is_paused) {
            core.retry_soon(self.slot);
            return;
        }
        let flow = &*self.flow;
        let partitions_max = flow.partitions.min(BATCH);
        let source =
            Source { queue: &flow.queues[self.queue], partitions: flow.partitions, partitions_max, group: None };
        driver.pop(source, BATCH, 0, out);
        self.sent_ns = Some(core.now_ns);
    }

    fn on_loss(&mut self, loss: &Loss, _core: &mut Core) -> u64 {
        self.popped = 0;
        if self.sent_ns.is_some() && *loss != Loss::End {
            self.flow.note_unanswered_pops(BATCH as u64);
        }
        u64::from(self.sent_ns.take().is_some())
    }

    fn deadline_ns(&self, timeout_ns: u64) -> Option<u64> {
        self.sent_ns.map(|sent_ns| sent_ns + timeout_ns)
    }
}
