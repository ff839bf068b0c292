//! Answers requests. Each reply is a copy of the request's payload.
//!
//! A worker takes the plan's time for each request, one after the other. It does not look at deadlines.
//! With [credit](Driver::credit), each reply leaves when it is ready, and credit and unfinished work add up to a batch.

use std::{collections::VecDeque, sync::Arc};

use super::{Loss, POP_WAIT_MS, Role, note_refusal, pop::verified_header};
use crate::{
    driver::{AnswerCount, Batch, Destination, Driver, Event, Replies, RoundTrip, Source},
    run::{
        core::Core,
        flow::{self, Flow},
        shared::nanos,
    },
};

/// One worker.
pub(super) struct Worker {
    flow: Arc<Flow>,
    slot: usize,
    queue: usize,
    steps: RoundTrip,
    /// Each request has a new inbox, instead of one per requester.
    has_new_inboxes: bool,
    is_subscriber: bool,
    state: WorkerState,
    /// A request was refused: pause briefly before the next.
    is_paused: bool,
    sent_ns: u64,
    /// Replies that it still works on, oldest first. Those of a pop outlast a link.
    unfinished: VecDeque<Unfinished>,
    /// Replies that are not sent yet.
    replies: Replies,
    /// With credit: the replies of each request that has no answer yet, oldest first, and buffers to reuse.
    unanswered: VecDeque<Replies>,
    spare: Vec<Replies>,
    /// The broker has said that it stops, so it has not served what it leaves unanswered.
    is_leaving: bool,
    /// The requesters and the numbers of the requests that it has popped last.
    popped: Vec<(usize, u64)>,
    /// Where the latest reply goes.
    name: Vec<u8>,
    /// One of the replies, as a push.
    batch: Batch,
}

struct Unfinished {
    done_ns: u64,
    name: Vec<u8>,
    payload: Vec<u8>,
}

/// What the worker waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WorkerState {
    /// Nothing.
    Idle,
    /// Requests, as messages that precede the answer to the pop.
    Popping,
    /// The answers to this many replies.
    Replying(usize),
    /// Requests, which arrive by subscription.
    Streaming,
}

impl Worker {
    pub(super) fn new(flow: usize, slot: usize, queue: usize, core: &Core) -> Self {
        Self {
            flow: Arc::clone(&core.flows[flow]),
            slot,
            queue,
            steps: flow::steps(&core.plan),
            has_new_inboxes: flow::has_new_inboxes(&core.plan),
            is_subscriber: core.plan.driver.has_subscriptions(),
            state: WorkerState::Idle,
            is_paused: false,
            sent_ns: 0,
            unfinished: VecDeque::new(),
            replies: Replies::default(),
            unanswered: VecDeque::new(),
            spare: Vec::new(),
            is_leaving: false,
            popped: Vec::new(),
            name: Vec::new(),
            batch: Batch::default(),
        }
    }

    fn on_message(&mut self, message: &[u8], reply_to: Option<&[u8]>, core: &mut Core) {
        let flow = &*self.flow;
        self.name.clear();
        match self.steps {
            RoundTrip::PushPop => {
                let Some(header) = verified_header(message, flow) else { return };
                self.popped.push((header.producer as usize, header.sequence));
                let number = self.has_new_inboxes.then_some(header.sequence);
                flow.append_inbox(header.producer.into(), number, &mut self.name);
            }
            RoundTrip::OneStep => match reply_to {
                Some(name) => self.name.extend_from_slice(name),
                None => return core.recorder.failed("no_reply_to", core.now_ns, 1),
            },
        }
        if core.plan.work.is_zero() {
            return self.replies.add(|out| out.extend_from_slice(&self.name), message);
        }
        let begin_ns = self.unfinished.back().map_or(0, |last| last.done_ns).max(core.now_ns);
        let done_ns = begin_ns.saturating_add(nanos(core.plan.work));
        self.unfinished.push_back(Unfinished { done_ns, name: self.name.clone(), payload: message.to_vec() });
    }

    /// Makes the replies ready whose time is over. Unless they leave singly, those of one pop leave together.
    fn work(&mut self, leave_singly: bool, core: &mut Core) {
        while let Some(next) = if leave_singly { self.unfinished.front() } else { self.unfinished.back() } {
            if next.done_ns > core.now_ns {
                return core.wake_at(self.slot, next.done_ns);
            }
            if let Some(Unfinished { name, payload, .. }) = self.unfinished.pop_front() {
                self.replies.add(|out| out.extend_from_slice(&name), &payload);
            }
        }
    }

    /// Sends the replies that are ready with new credit. Credit goes alone only if no response is left to deliver in.
    fn send_with_credit(&mut self, credit: usize, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        self.is_leaving = !driver.takes_calls();
        let room = core.plan.batch.saturating_sub(self.unfinished.len());
        if self.is_leaving || self.replies.is_empty() && (room == 0 || !self.unanswered.is_empty()) {
            return;
        }
        if std::mem::take(&mut self.is_paused) {
            return core.retry_soon(self.slot);
        }
        let source = Source { queue: &self.flow.queues[self.queue], partitions: 1, partitions_max: 1, group: None };
        driver.exchange(&self.replies, source, room.saturating_sub(credit), POP_WAIT_MS, out);
        self.unanswered.push_back(std::mem::replace(&mut self.replies, self.spare.pop().unwrap_or_default()));
        (self.state, self.sent_ns) = (WorkerState::Popping, core.now_ns);
    }

    fn on_answer(&mut self) {
        if let Some(mut replies) = self.unanswered.pop_front() {
            replies.clear();
            self.spare.push(replies);
        }
        self.state = match self.state {
            WorkerState::Popping if !self.unanswered.is_empty() => WorkerState::Popping,
            WorkerState::Replying(left) if left > 1 => WorkerState::Replying(left - 1),
            WorkerState::Replying(_) | WorkerState::Popping | WorkerState::Idle => WorkerState::Idle,
            WorkerState::Streaming => WorkerState::Streaming,
        };
    }
}

impl Role for Worker {
    fn on_event(&mut self, event: Event<'_>, core: &mut Core) {
        match event {
            Event::Message { payload, reply_to } => self.on_message(payload, reply_to, core),
            Event::CallEnded { .. } => {}
            Event::Buffered => {
                let WorkerState::Replying(left) = self.state else { return };
                let (producer, number) = self.popped[self.popped.len() - left];
                self.flow.ledger.mark_buffered(producer, 0, number..number + 1);
                core.recorder.buffered(1);
            }
            Event::Answered { .. } => {
                if matches!(self.state, WorkerState::Replying(_)) {
                    core.recorder.responded(self.sent_ns, core.now_ns);
                }
                self.on_answer();
            }
            Event::Refused { code } | Event::Unavailable { code } => {
                note_refusal(event, core);
                core.recorder.failed(code, core.now_ns, 1);
                self.on_answer();
                self.is_paused = true;
            }
            Event::PartRefused { code } => core.recorder.failed(code, core.now_ns, 1),
        }
    }

    fn send(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        let credit = driver.credit();
        self.work(self.is_subscriber || credit.is_some(), core);
        if let Some(credit) = credit {
            return self.send_with_credit(credit, driver, out, core);
        }
        let can_send = match self.state {
            WorkerState::Idle => self.is_subscriber || self.unfinished.is_empty(),
            WorkerState::Streaming => !self.replies.is_empty(),
            WorkerState::Popping | WorkerState::Replying(_) => false,
        };
        if !can_send {
            return;
        }
        if std::mem::take(&mut self.is_paused) {
            core.retry_soon(self.slot);
            return;
        }
        let flow = &*self.flow;
        let source = Source { queue: &flow.queues[self.queue], partitions: 1, partitions_max: 1, group: None };
        let batch = core.plan.batch;
        self.sent_ns = core.now_ns;
        self.state = match self.steps {
            RoundTrip::PushPop if self.replies.is_empty() => {
                self.popped.clear();
                driver.pop(source, batch, POP_WAIT_MS, out);
                WorkerState::Popping
            }
            RoundTrip::PushPop => {
                for (name, payload) in self.replies.iter() {
                    let queue = std::str::from_utf8(name).expect("names are ASCII");
                    self.batch.clear();
                    self.batch.add(|out| out.extend_from_slice(payload));
                    driver.push(Destination { queue, partition: None }, &self.batch, out);
                }
                WorkerState::Replying(self.replies.len())
            }
            RoundTrip::OneStep => match driver.exchange(&self.replies, source, batch, POP_WAIT_MS, out) {
                AnswerCount::One => WorkerState::Popping,
                AnswerCount::None => WorkerState::Streaming,
            },
        };
        self.replies.clear();
    }

    fn on_loss(&mut self, _loss: &Loss, _core: &mut Core) -> u64 {
        if std::mem::take(&mut self.is_leaving) {
            for (name, payload) in self.unanswered.iter().flat_map(Replies::iter) {
                self.replies.add(|out| out.extend_from_slice(name), payload);
            }
        } else {
            self.replies.clear();
        }
        self.unanswered.clear();
        if self.is_subscriber {
            self.unfinished.clear();
        }
        u64::from(std::mem::replace(&mut self.state, WorkerState::Idle) != WorkerState::Idle)
    }

    fn deadline_ns(&self, timeout_ns: u64) -> Option<u64> {
        match self.state {
            WorkerState::Popping | WorkerState::Replying(_) => Some(self.sent_ns + timeout_ns),
            WorkerState::Idle | WorkerState::Streaming => None,
        }
    }
}
