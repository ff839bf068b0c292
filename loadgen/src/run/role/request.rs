//! Sends requests and waits for their replies, one at a time.

use super::{
    Loss, POP_WAIT_MS, Role,
    requests::{Reply, Request, Requests},
};
use crate::{
    driver::{Destination, Driver, Event, RoundTrip, Source},
    plan::REPLY_TIMEOUT_MAX,
    run::{core::Core, flow, sizes::Sizes},
};

/// One requester.
pub(super) struct Requester {
    requests: Requests,
    steps: RoundTrip,
    /// Each request has a new inbox.
    has_new_inboxes: bool,
    current: Request,
    state: RequestState,
    inbox: Vec<u8>,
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
}

impl Requester {
    pub(super) fn new(pacer: usize, slot: usize, producer: usize, sizes: Sizes, core: &Core) -> Self {
        Self {
            requests: Requests::new(pacer, slot, producer, sizes, core),
            steps: flow::steps(&core.plan),
            has_new_inboxes: flow::has_new_inboxes(&core.plan),
            current: Request::default(),
            state: RequestState::Idle,
            inbox: Vec::new(),
        }
    }

    fn on_message(&mut self, message: &[u8], core: &mut Core) {
        match self.requests.on_message(message) {
            _ if self.state == RequestState::Idle => return,
            Reply::To(number) if number == self.current.number => self.requests.record_reply(&self.current, core),
            Reply::Corrupt => {}
            Reply::To(_) | Reply::Stray => return,
        }
        self.state = match self.state {
            RequestState::Popping => RequestState::ReplyPopped,
            RequestState::Requesting => RequestState::ReplyReceived,
            other => other,
        };
    }

    fn on_answer(&mut self, core: &mut Core) {
        self.state = match self.state {
            RequestState::Pushing => {
                core.recorder.responded(self.current.sent_ns, core.now_ns);
                RequestState::Pushed
            }
            RequestState::Popping => RequestState::Pushed,
            RequestState::ReplyPopped | RequestState::ReplyReceived => RequestState::Idle,
            RequestState::Requesting => {
                core.recorder.failed("wrong_reply", core.now_ns, 1);
                RequestState::Idle
            }
            other @ (RequestState::Idle | RequestState::Pushed) => other,
        };
    }

    /// Sends the next request, if one is due.
    fn send_request(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        let Some(request) = self.requests.take(core) else { return };
        self.current = request;
        let queue = self.requests.flow.queues[request.queue].as_str();
        self.state = match self.steps {
            RoundTrip::PushPop => {
                driver.push(Destination { queue, partition: None }, &self.requests.batch, out);
                RequestState::Pushing
            }
            RoundTrip::OneStep => {
                driver.request(queue, self.requests.payload(), REPLY_TIMEOUT_MAX.as_millis() as u64, out);
                RequestState::Requesting
            }
        };
    }

    fn pop_reply(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>) {
        self.inbox.clear();
        let number = self.has_new_inboxes.then_some(self.current.number);
        self.requests.flow.append_inbox(self.requests.producer as u64, number, &mut self.inbox);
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
            Event::Refused { code } | Event::Unavailable { code } => {
                core.recorder.failed(code, core.now_ns, 1);
                if self.state != RequestState::Idle {
                    self.requests.mark_unconfirmed(&self.current);
                    self.state = RequestState::Idle;
                }
            }
            Event::PartRefused { code } => core.recorder.failed(code, core.now_ns, 1),
            Event::CallEnded { .. } => {}
            Event::Buffered => {
                let number = self.current.number;
                self.requests.flow.ledger.mark_buffered(self.requests.producer, 0, number..number + 1);
                core.recorder.buffered(1);
            }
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
            | RequestState::ReplyReceived => {}
        }
    }

    fn on_loss(&mut self, loss: &Loss, core: &mut Core) -> u64 {
        let state = std::mem::replace(&mut self.state, RequestState::Idle);
        match (state, loss) {
            (RequestState::Idle, _) => return 0,
            // The broker accepted the request and answered everything else. So the reply is missing, and counts as lost
            // unless it arrives later.
            (RequestState::Pushed | RequestState::Popping, Loss::Timeout | Loss::End) if !core.plan.is_cluster() => {}
            // The reply may have been sent to the lost connection, or the request may never have arrived.
            _ => self.requests.mark_unconfirmed(&self.current),
        }
        1
    }

    fn retries(&self) -> bool {
        false
    }

    fn deadline_ns(&self, timeout_ns: u64) -> Option<u64> {
        (self.state != RequestState::Idle).then_some(self.current.sent_ns + timeout_ns)
    }
}
