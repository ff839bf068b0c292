//! Calls between their caller and a worker nearby. One that does not reach the worker goes to the owner after all.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use queen_coop as coop;
use queen_ephemeral::{PassedCall, Request};
use queen_fabric::port::Ticket;
use queen_runtime as rt;

use super::line::Line;
use crate::{
    peers::{
        DEFAULT_PARTITION, Peers,
        inbox::{Caller, OutgoingCall},
    },
    shard::{
        claim::{DeliveryClaim, RemoteClaim},
        pending::Outcome,
        protocol::{Answer, Ask, CallMessage},
        reply::Messages,
    },
};

/// What a call takes besides its payload.
const CALL_BYTES: usize = 192;

pub(super) struct HeldCall {
    pub(super) message: CallMessage,
    origin: Origin,
}

/// Where a call has its inbox.
pub(super) enum Origin {
    Here(Caller),
    Shard(Ticket),
}

impl HeldCall {
    pub(super) fn new(payload: &[u8], request: Request<'_>, origin: Origin) -> Self {
        Self { message: CallMessage::new(payload, request, rt::poll_started()), origin }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        CALL_BYTES + self.message.payload_bytes
    }

    /// Whether its caller still waits, as far as this shard knows.
    pub(super) fn is_open(&self, peers: &Peers) -> bool {
        match self.origin {
            Origin::Here(caller) => peers.engine.borrow().is_inbox_open(caller.inbox),
            Origin::Shard(_) => rt::poll_started() < self.ends_at(),
        }
    }

    fn ends_at(&self) -> Instant {
        self.message.since + Duration::from_millis(self.message.terms.wait_ms.into())
    }
}

/// Calls that have left their line. They go to the owner when this is dropped, unless it was confirmed.
pub(super) struct TakenCalls {
    peers: Rc<Peers>,
    line: Rc<Line>,
    calls: Vec<HeldCall>,
}

impl TakenCalls {
    pub(super) fn new(peers: &Rc<Peers>, line: &Rc<Line>, calls: Vec<HeldCall>) -> Self {
        Self { peers: Rc::clone(peers), line: Rc::clone(line), calls }
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = &CallMessage> + Clone {
        self.calls.iter().map(|call| &call.message)
    }

    /// The outcome of a pop, if the engine has let any of them pass. The owner knows what to tell the callers of the others.
    pub(super) fn into_outcome(mut self, passed: Option<Messages>) -> Option<Outcome> {
        let passed = passed?;
        drop(Self::new(&self.peers, &self.line, self.calls.split_off(passed.count? as usize)));
        self.peers.metrics.counters_mut().nearby_calls += self.calls.len() as u64;
        self.line.watch.note_passed(self.calls.iter().map(HeldCall::ends_at).max()?);
        Some(Outcome::Popped(passed, Some(DeliveryClaim::Elsewhere(Box::new(self)))))
    }
}

impl RemoteClaim for TakenCalls {
    fn confirm(mut self: Box<Self>) {
        for call in self.calls.drain(..) {
            if let Origin::Shard(ticket) = call.origin {
                self.peers.lanes.answer(ticket, Answer::Taken);
            }
        }
    }

    fn requeue(self: Box<Self>) {}
}

impl Drop for TakenCalls {
    fn drop(&mut self) {
        let key = &self.line.pop.key;
        for HeldCall { message, origin } in self.calls.drain(..) {
            let PassedCall { payload, request: (inbox, mut terms), waited_us } = message.at(Instant::now());
            terms.wait_ms = u64::from(terms.wait_ms).saturating_sub(waited_us / 1000) as u32;
            match origin {
                Origin::Here(caller) => self.peers.send_to_owner(key, payload, (inbox, terms), caller),
                Origin::Shard(ticket) => {
                    let (tenant, queue, request) = (key.tenant, &key.queue, (inbox, terms));
                    let call = OutgoingCall { tenant, queue, partition: DEFAULT_PARTITION, payload, request };
                    self.peers.lanes.answer(ticket, Answer::Moved(Box::new(Ask::Offer(call.copy()))));
                }
            }
            coop::spend(1);
        }
    }
}
