//! Makes the requests of one requester, and recognises their replies.

use std::sync::Arc;

use super::pop::verified_header;
use crate::{
    check::Arrival,
    driver::Batch,
    payload::Header,
    random::{Chooser, Random},
    run::{core::Core, flow::Flow, sizes::Sizes},
};

/// The source of a requester's requests.
pub(super) struct Requests {
    pub(super) flow: Arc<Flow>,
    pub(super) producer: usize,
    /// The payload of the latest request.
    pub(super) batch: Batch,
    pacer: usize,
    slot: usize,
    sizes: Sizes,
    random: Random,
    queues: Chooser,
    /// The number of the next request.
    next: u64,
}

/// A request in flight.
#[derive(Clone, Copy, Default)]
pub(super) struct Request {
    pub(super) number: u64,
    pub(super) queue: usize,
    pub(super) due_ns: u64,
    pub(super) sent_ns: u64,
}

/// What a message is to a requester.
pub(super) enum Reply {
    /// The first reply to its request with this number.
    To(u64),
    /// It does not show which request it answers. Most likely that is the oldest, and no other reply will follow.
    Corrupt,
    Stray,
}

impl Requests {
    pub(super) fn new(pacer: usize, slot: usize, producer: usize, sizes: Sizes, core: &Core) -> Self {
        let flow = Arc::clone(&core.flows[pacer]);
        let queues = Chooser::new(core.plan.spread, flow.queues.len(), producer);
        let random = Random::new(core.plan.seed, producer as u64);
        Self { flow, producer, batch: Batch::default(), pacer, slot, sizes, random, queues, next: 0 }
    }

    /// Makes the next request, if one is due.
    pub(super) fn take(&mut self, core: &mut Core) -> Option<Request> {
        let (due_ns, number) = (core.take(self.pacer, self.slot)?, self.next);
        self.next += 1;
        let header = Header { run: self.flow.run, producer: self.producer as u32, key: 0, sequence: number, due_ns };
        let bytes = self.sizes.next(&mut self.random);
        self.batch.clear();
        self.batch.add(|batch| core.payloads.append(&header, bytes, batch));
        self.flow.ledger.record_sent(self.producer, 0, self.next);
        core.recorder.sent(due_ns, 1);
        let queue = self.queues.choose(&mut self.random);
        self.flow.gaps.want(queue, due_ns);
        Some(Request { number, queue, due_ns, sent_ns: core.now_ns })
    }

    pub(super) fn payload(&self) -> &[u8] {
        self.batch.iter().next().unwrap_or_default()
    }

    /// Checks a message, and enters it into the ledger.
    pub(super) fn on_message(&self, message: &[u8]) -> Reply {
        let Some(header) = verified_header(message, &self.flow) else { return Reply::Corrupt };
        let producer = header.producer as usize;
        match self.flow.ledger.record_arrival(0, producer, header.key as usize, header.sequence) {
            Ok(Arrival::InOrder | Arrival::Late) if producer == self.producer => Reply::To(header.sequence),
            _ => Reply::Stray,
        }
    }

    pub(super) fn record_reply(&self, request: &Request, core: &mut Core) {
        core.recorder.received(request.due_ns, core.now_ns, 1);
        self.flow.gaps.serve(0, request.queue, request.due_ns, core.now_ns);
    }

    pub(super) fn mark_unconfirmed(&self, request: &Request) {
        self.flow.ledger.mark_unconfirmed(self.producer, 0, request.number, 1);
    }
}
