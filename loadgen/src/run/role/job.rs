//! Pops jobs with a lease, takes the plan's time for each, and acknowledges them. A job counts when its ack is answered.
//!
//! In a backlog the pops are paced, and a job's latency counts from when its pop was due.

use std::sync::Arc;

use super::{Loss, POP_WAIT_MS, Role, note_refusal, pop::verified_header};
use crate::{
    check::Arrival,
    driver::{Batch, Driver, Event, Source},
    payload::Header,
    run::{
        core::Core,
        flow::{Flow, FlowKind},
        shared::nanos,
    },
};

/// One worker.
pub(super) struct JobWorker {
    flow: Arc<Flow>,
    pacer: usize,
    slot: usize,
    queue: usize,
    /// The jobs that it holds, and what their acks need.
    jobs: Vec<Header>,
    receipts: Batch,
    /// When it has worked on all of them, or has paused long enough after a refusal.
    free_at_ns: u64,
    /// Whether an ack for them may have succeeded without an answer.
    is_ack_in_doubt: bool,
    /// The request in flight, and when it was sent.
    request: Option<(Request, u64)>,
    /// In a backlog: when its last pop was due.
    pop_due_ns: Option<u64>,
}

#[derive(Clone, Copy)]
enum Request {
    Pop,
    Ack,
}

const REFUSAL_PAUSE_NS: u64 = 1_000_000;

/// The end of a run waits for the last pops of a backlog.
const BACKLOG_WAIT_MS: u64 = 100;

impl JobWorker {
    pub(super) fn new(pacer: usize, slot: usize, queue: usize, core: &Core) -> Self {
        let flow = Arc::clone(&core.flows[pacer]);
        Self {
            flow,
            pacer,
            slot,
            queue,
            jobs: Vec::new(),
            receipts: Batch::default(),
            free_at_ns: 0,
            is_ack_in_doubt: false,
            request: None,
            pop_due_ns: None,
        }
    }

    fn on_acked(&mut self, core: &mut Core) {
        self.receipts.clear();
        for job in self.jobs.drain(..) {
            let arrival = self.flow.ledger.record_arrival(0, job.producer as usize, job.key as usize, job.sequence);
            if matches!(arrival, Ok(Arrival::InOrder | Arrival::Late)) {
                core.recorder.received(job.due_ns, core.now_ns, 1);
                self.flow.gaps.serve(0, job.key as usize, job.due_ns, core.now_ns);
                if self.pop_due_ns.is_some() {
                    core.recorder.sent(job.due_ns, 1);
                    self.flow.note_popped(1, core.now_ns);
                }
            }
        }
        if self.pop_due_ns.is_some() && self.flow.is_backlog_popped() {
            core.shared.end_at(core.now_ns);
        }
    }

    /// The jobs have to come again, unless an earlier attempt to acknowledge them has succeeded.
    fn give_up(&mut self) {
        self.receipts.clear();
        for job in self.jobs.drain(..).filter(|_| self.is_ack_in_doubt) {
            self.flow.ledger.mark_unconfirmed(job.producer as usize, job.key as usize, job.sequence, 1);
        }
    }
}

impl Role for JobWorker {
    fn on_event(&mut self, event: Event<'_>, core: &mut Core) {
        match event {
            Event::Message { payload, reply_to: Some(receipt) } => {
                self.receipts.add(|out| out.extend_from_slice(receipt));
                self.free_at_ns = self.free_at_ns.max(core.now_ns).saturating_add(nanos(core.plan.work));
                let Some(mut job) = verified_header(payload, &self.flow) else { return };
                job.due_ns = self.pop_due_ns.unwrap_or(job.due_ns);
                self.flow.gaps.serve(0, job.key as usize, job.due_ns, core.now_ns);
                self.flow.gaps.extend_service(job.key as usize, self.free_at_ns);
                self.jobs.push(job);
            }
            Event::Message { reply_to: None, .. } => core.recorder.failed("no_lease", core.now_ns, 1),
            Event::Answered { .. } => match self.request.take() {
                Some((Request::Pop, sent_ns)) if self.receipts.is_empty() => self.flow.note_empty(sent_ns),
                Some((Request::Ack, sent_ns)) => {
                    core.recorder.responded(sent_ns, core.now_ns);
                    self.on_acked(core);
                }
                _ => {}
            },
            Event::Refused { code } | Event::Unavailable { code } => {
                note_refusal(event, core);
                let was_ack = matches!(self.request.take(), Some((Request::Ack, _)));
                if was_ack {
                    self.is_ack_in_doubt |= matches!(event, Event::Unavailable { .. });
                    self.give_up();
                }
                if was_ack && core.shared.failover_ns().is_some() {
                    core.recorder.retried(code, core.now_ns, 1);
                } else {
                    core.recorder.failed(code, core.now_ns, 1);
                }
                self.free_at_ns = self.free_at_ns.max(core.now_ns + REFUSAL_PAUSE_NS);
            }
            Event::PartRefused { code } => core.recorder.failed(code, core.now_ns, 1),
            Event::Buffered | Event::CallEnded { .. } => {}
        }
    }

    fn send(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        if self.request.is_some() {
            return;
        }
        if core.now_ns < self.free_at_ns {
            core.wake_at(self.slot, self.free_at_ns);
        } else if self.receipts.is_empty() {
            if self.flow.kind == FlowKind::Backlog {
                let Some(due_ns) = core.take(self.pacer, self.slot) else { return };
                self.pop_due_ns = Some(due_ns);
            }
            let wait_ms = if self.pop_due_ns.is_some() { BACKLOG_WAIT_MS } else { POP_WAIT_MS };
            let (queue, partitions) = (&self.flow.queues[self.queue], self.flow.partitions);
            driver.pop(Source { queue, partitions, partitions_max: 1, group: None }, core.plan.batch, wait_ms, out);
            self.is_ack_in_doubt = false;
            self.request = Some((Request::Pop, core.now_ns));
        } else {
            driver.ack(&self.receipts, out);
            self.request = Some((Request::Ack, core.now_ns));
        }
    }

    /// It keeps its jobs, and acknowledges them on the next link.
    fn on_loss(&mut self, _loss: &Loss, _core: &mut Core) -> u64 {
        self.is_ack_in_doubt |= matches!(self.request, Some((Request::Ack, _)));
        u64::from(self.request.take().is_some())
    }

    fn is_busy(&self) -> bool {
        self.request.is_some() || !self.receipts.is_empty()
    }

    fn deadline_ns(&self, timeout_ns: u64) -> Option<u64> {
        self.request.map(|(_, sent_ns)| sent_ns + timeout_ns)
    }
}
