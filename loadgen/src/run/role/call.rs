//! Sends requests whose replies arrive by subscription, in any order.

use std::collections::VecDeque;

use super::{
    Loss, Role,
    requests::{Reply, Request, Requests},
};
use crate::{
    driver::{Driver, Event},
    run::{core::Core, flow::calls_per_connection, sizes::Sizes},
};

/// One caller.
pub(super) struct Caller {
    requests: Requests,
    /// In the order of their numbers.
    in_flight: VecDeque<Request>,
}

impl Caller {
    pub(super) fn new(pacer: usize, slot: usize, producer: usize, sizes: Sizes, core: &Core) -> Self {
        Self { requests: Requests::new(pacer, slot, producer, sizes, core), in_flight: VecDeque::new() }
    }
}

impl Role for Caller {
    fn on_event(&mut self, event: Event<'_>, core: &mut Core) {
        match event {
            Event::Message { payload, .. } => match self.requests.on_message(payload) {
                Reply::To(number) => {
                    let at = self.in_flight.binary_search_by_key(&number, |request| request.number);
                    if let Some(request) = at.ok().and_then(|at| self.in_flight.remove(at)) {
                        self.requests.record_reply(&request, core);
                    }
                }
                Reply::Corrupt => _ = self.in_flight.pop_front(),
                Reply::Stray => {}
            },
            Event::Buffered | Event::Answered { .. } => {}
            Event::Refused { code } | Event::Unavailable { code } | Event::PartRefused { code } => {
                core.recorder.failed(code, core.now_ns, 1);
                // With one call at a time, it is clear which one has failed.
                if calls_per_connection(&core.plan) == 1 {
                    self.in_flight.drain(..).for_each(|request| self.requests.mark_unconfirmed(&request));
                }
            }
        }
    }

    fn send(&mut self, driver: &mut dyn Driver, out: &mut Vec<u8>, core: &mut Core) {
        while self.in_flight.len() < calls_per_connection(&core.plan)
            && let Some(request) = self.requests.take(core)
        {
            driver.request(&self.requests.flow.queues[request.queue], self.requests.payload(), 0, out);
            self.in_flight.push_back(request);
        }
    }

    fn on_loss(&mut self, loss: &Loss, _core: &mut Core) -> u64 {
        // A reply that has not come over a healthy link counts as lost. The others may have been under way.
        let overdue = usize::from(matches!(loss, Loss::Timeout | Loss::End));
        self.in_flight.iter().skip(overdue).for_each(|request| self.requests.mark_unconfirmed(request));
        self.in_flight.drain(..).len() as u64
    }

    fn retries(&self) -> bool {
        false
    }

    fn deadline_ns(&self, timeout_ns: u64) -> Option<u64> {
        self.in_flight.front().map(|request| request.sent_ns + timeout_ns)
    }
}
