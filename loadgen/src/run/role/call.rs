//! Makes calls whose replies arrive in any order: by subscription, or as the lines of a streamed response.
//!
//! With a deadline, only a reply in time counts as received. A failure counts where its call was due, as a reply does.

use std::collections::VecDeque;

use super::{
    Loss, Role,
    requests::{Reply, Request, Requests},
};
use crate::{
    driver::{Driver, Event},
    plan::Style,
    run::{core::Core, flow::calls_per_connection, shared::nanos, sizes::Sizes},
};

/// One caller.
pub(super) struct Caller {
    requests: Requests,
    slot: usize,
    /// In the order of their numbers.
    in_flight: VecDeque<Request>,
    /// How long a call may stay open on a healthy link, if anything ends it.
    wait_ns: u64,
    /// Whether it ends its calls at their deadline itself, because the broker does not.
    has_timer: bool,
    /// When it is woken for that.
    alarm_ns: u64,
}

impl Caller {
    pub(super) fn new(pacer: usize, slot: usize, producer: usize, sizes: Sizes, core: &Core) -> Self {
        let plan = &core.plan;
        let is_pipelined = plan.style == Style::Pipelined;
        Self {
            requests: Requests::new(pacer, slot, producer, sizes, core),
            slot,
            in_flight: VecDeque::new(),
            wait_ns: if is_pipelined { nanos(plan.reply_timeout()) } else { plan.deadline.map_or(0, nanos) },
            has_timer: !is_pipelined && plan.deadline.is_some(),
            alarm_ns: 0,
        }
    }

    fn remove(&mut self, number: u64) -> Option<Request> {
        let at = self.in_flight.binary_search_by_key(&number, |request| request.number).ok()?;
        self.in_flight.remove(at)
    }

    fn on_reply(&self, request: &Request, core: &mut Core) {
        if core.plan.deadline.is_some_and(|deadline| core.now_ns > request.due_ns + nanos(deadline)) {
            self.fail(request, "late_reply", core);
        } else {
            self.requests.record_reply(request, core);
        }
    }

    fn fail(&self, request: &Request, code: &str, core: &mut Core) {
        core.recorder.failed(code, request.due_ns, 1);
        self.requests.mark_unconfirmed(request);
    }

    fn on_end(&mut self, id: u64, result: Result<&[u8], &str>, core: &mut Core) {
        // A second reply has to reach the ledger too.
        let reply = result.map(|payload| self.requests.on_message(payload));
        let Some(request) = self.remove(id) else { return core.recorder.failed("wrong_reply", core.now_ns, 1) };
        match reply {
            Ok(Reply::To(number)) if number == id => self.on_reply(&request, core),
            Ok(Reply::Corrupt) => {}
            Ok(Reply::To(_) | Reply::Stray) => self.fail(&request, "wrong_reply", core),
            Err(code) => self.fail(&request, code, core),
        }
    }

    /// When the oldest call has waited for long enough.
    fn first_end_ns(&self) -> Option<u64> {
        self.in_flight.front().map(|request| request.sent_ns + self.wait_ns)
    }
}

impl Role for Caller {
    fn on_event(&mut self, event: Event<'_>, core: &mut Core) {
        match event {
            Event::Message { payload, .. } => match self.requests.on_message(payload) {
                Reply::To(number) => {
                    if let Some(request) = self.remove(number) {
                        self.on_reply(&request, core);
                    }
                }
                Reply::Corrupt => _ = self.in_flight.pop_front(),
                Reply::Stray => {}
            },
            Event::CallEnded { id, result } => self.on_end(id, result, core),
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
        if !driver.takes_calls() {
            return core.stop_waiting(self.slot);
        }
        while self.has_timer
            && self.first_end_ns().is_some_and(|end_ns| end_ns <= core.now_ns)
            && let Some(request) = self.in_flight.pop_front()
        {
            self.fail(&request, "timeout", core);
        }
        while self.in_flight.len() < calls_per_connection(&core.plan)
            && let Some(request) = self.requests.take(core)
        {
            driver.call(request.number, &self.requests.flow.queues[request.queue], self.requests.payload(), out);
            self.in_flight.push_back(request);
        }
        driver.flush_calls(out);
        if self.has_timer
            && self.alarm_ns <= core.now_ns
            && let Some(end_ns) = self.first_end_ns()
        {
            self.alarm_ns = end_ns;
            core.wake_at(self.slot, end_ns);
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
        self.first_end_ns().map(|end_ns| end_ns + timeout_ns)
    }
}
