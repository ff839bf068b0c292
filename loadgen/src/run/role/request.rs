//! Sends requests and waits for their replies, one at a time.

use std::sync::Arc;

use super::{ANSWER_TIMEOUT_NS, Loss, POP_WAIT_MS, Role, pop::verified_header};
use crate::{
    check::Arrival,
    driver::{AnswerCount, Batch, Destination, Driver, Event, RoundTrip, Source},
    payload::Header,
    random::{Chooser, Random},
    run::{
        core::Core,
        flow::{self, Flow},
        sizes::Sizes,
    },
};

/// How long the broker waits for a reply, in milliseconds, if its protocol has requests. It is shorter than the answer
/// timeout.
const REPLY_TIMEOUT_MS: u64 = 25_000;

/// One requester.
pub(super) struct Requester {
    flow: Arc<Flow>,
    pacer: usize,
    slot: usize,
    producer: usize,
    sizes: Sizes,
    random: Random,
    queues: Chooser,
    steps: RoundTrip,
    /// Each request has a new inbox.
    has_new_inboxes: bool,
    /// The number of the next request.
    next: u64,
    /// When the current request was due and sent.
    due_ns: u64,
    sent_ns: u64,
    state: RequestState,
    inbox: Vec<u8>,
    batch: Batch,
}

/// The state of the current request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestState {
    /// There is no request.
    Idle,
    /// The request is being pushed.
    Pushing,
    /// The request is pushed, and its reply must be popped next.
    Pushed,
    /// A pop waits for the reply.
    Popping,
    /// The reply has arrived. The end of the pop's answer is still to come.
    ReplyPopped,
    /// The request is sent, and its answer will contain the reply.
    Requesting,
    /// The reply has arrived. The end of the answer is still to come.
    ReplyReceived,
    /// The request is sent, and the reply will arrive by subscription.
    AwaitingReply,
}

impl Requester {
    pub(super) fn new(pacer: usize, slot: usize, producer: usize, sizes: Sizes, core: &Core) -> Self {
        let flow = Arc::clone(&core.flows[pacer]);
        let queues = Chooser::new(core.plan.spread, flow.queues.len(), producer);
        Self {
            flow,
            pacer,
            slot,
            producer,
            sizes,
            random: Random::new(core.plan.seed, producer as u64),
            queues,
            steps: flow::steps(&core.plan),
            has_new_inboxes: flow::has_new_inboxes(&core.plan),
            next: 0,
            due_ns: 0,
            sent_ns: 0,
            state: RequestState::Idle,
            inbox: Vec::new(),
            batch: Batch::default(),
        }
    }

    fn number(&self) -> u64 {
        self.next - 1
    }

    fn on_message(&mut self, message: &[u8], core: &mut Core) {
        let is_current = match verified_header(message, &self.flow) {
            // A corrupt reply does not show which request it answers. It is most likely this one, and no other reply
            // would follow.
            None => self.state != RequestState::Idle,
            Some(header) => {
                let producer = header.producer as usize;
                let arrival = self.flow.ledger.record_arrival(0, producer, header.key as usize, header.sequence);
                let is_first = matches!(arrival, Ok(Arrival::InOrder | Arrival::Late));
                let is_reply = producer == self.producer && self.next > 0 && header.sequence == self.number();
                if is_first && is_reply && self.state != RequestState::Idle {
                    core.recorder.received(self.due_ns, core.now_ns, 1);
                }
                is_first && is_reply
            }
        };
        if is_current {
            self.state = match self.state {
                RequestState::Popping => RequestState::ReplyPopped,
                RequestState::Requesting => RequestState::ReplyReceived,
                RequestState::AwaitingReply => RequestState::Idle,
                other => other,
            };
        }
    }

    fn on_answer(&mut self, core: &mut Core) {
        self.state = match self.state {
            RequestState::Pushing => RequestState::Pushed,
            RequestState::Popping => RequestState::Pushed,
            RequestState::ReplyPopped | RequestState::ReplyReceived => RequestState::Idle,
            RequestState::Requesting => {
                core.recorder.failed("wrong_reply", core.now_ns, 1);
                RequestState::Idle
            }
            other @ (RequestState::Idle | RequestState::Pushed | RequestState::AwaitingReply) => other,
        };
    }

    fn mark_unconfirmed(&self) {
        self.flow.ledger.mark_unconfirmed(self.producer, 0, self.number(), 1);
    }

    /// Sends the next request, if one is due.
    fn send_request(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        let Some(due_ns) = core.take(self.pacer, self.slot) else { return };
        let flow = &*self.flow;
        (self.due_ns, self.sent_ns) = (due_ns, core.now_ns);
        let sequence = self.next;
        self.next += 1;
        let header = Header { run: flow.run, producer: self.producer as u32, key: 0, sequence, due_ns };
        let bytes = self.sizes.next(&mut self.random);
        self.batch.clear();
        self.batch.add(|batch| core.payloads.append(&header, bytes, batch));
        flow.ledger.record_sent(self.producer, 0, self.next);
        core.recorder.sent(due_ns, 1);
        let queue = flow.queues[self.queues.choose(&mut self.random)].as_str();
        self.state = match self.steps {
            RoundTrip::PushPop => {
                driver.push(Destination { queue, partition: None }, &self.batch, out);
                RequestState::Pushing
            }
            RoundTrip::OneStep => {
                let payload = self.batch.iter().next().unwrap_or_default();
                match driver.request(queue, payload, REPLY_TIMEOUT_MS, out) {
                    AnswerCount::One => RequestState::Requesting,
                    AnswerCount::None => RequestState::AwaitingReply,
                }
            }
        };
    }

    fn pop_reply(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>) {
        self.inbox.clear();
        let number = self.has_new_inboxes.then(|| self.number());
        self.flow.append_inbox(self.producer as u64, number, &mut self.inbox);
        let queue = std::str::from_utf8(&self.inbox).expect("names are ASCII");
        driver.pop(Source { queue, partitions: 1, partitions_max: 1, group: None }, 1, POP_WAIT_MS, out);
        self.state = RequestState::Popping;
    }
}

impl Role for Requester {
    fn on_event(&mut self, event: Event<'_>, core: &mut Core) {
        match event {
            Event::Message { payload, .. } => self.on_message(payload, core),
            Event::Answered { .. } => self.on_answer(core),
            Event::Refused { code } => {
                core.recorder.failed(code, core.now_ns, 1);
                if self.state != RequestState::Idle {
                    self.mark_unconfirmed();
                    self.state = RequestState::Idle;
                }
            }
            Event::PartRefused { code } => core.recorder.failed(code, core.now_ns, 1),
        }
    }

    fn send(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        match self.state {
            RequestState::Idle => self.send_request(driver, out, core),
            RequestState::Pushed => self.pop_reply(driver, out),
            RequestState::Pushing
            | RequestState::Popping
            | RequestState::ReplyPopped
            | RequestState::Requesting
            | RequestState::ReplyReceived
            | RequestState::AwaitingReply => {}
        }
    }

    fn on_loss(&mut self, loss: Loss, _core: &mut Core) -> u64 {
        let state = std::mem::replace(&mut self.state, RequestState::Idle);
        match (state, loss) {
            (RequestState::Idle, _) => return 0,
            // The broker accepted the request and answered everything else. So the reply is missing, and counts as lost
            // unless it arrives later.
            (RequestState::Pushed | RequestState::Popping | RequestState::AwaitingReply, Loss::Timeout) => {}
            // The reply may have been sent to the lost connection, or the request may never have arrived.
            _ => self.mark_unconfirmed(),
        }
        1
    }

    fn deadline_ns(&self) -> Option<u64> {
        (self.state != RequestState::Idle).then_some(self.sent_ns + ANSWER_TIMEOUT_NS)
    }
}
