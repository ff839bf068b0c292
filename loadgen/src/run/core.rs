//! The state that the connections of one executor share.
//!
//! Only one thread accesses it, and never across an await.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc, sync::Arc};

use queen_runtime::{Notify, PollSet};

use super::{
    flow::Flow,
    pace::{DueTimes, Pacer},
    shared::{Shared, Timeline},
};
use crate::{
    payload::PayloadWriter,
    plan::{Pacing, Plan},
    random::Random,
    recorder::Recorder,
    schedule::Schedule,
};

/// The size of the read buffer that all connections share. Each connection keeps the rest of an incomplete answer
/// itself.
const SCRATCH_BYTES: usize = 256 * 1024;

/// Connections that ask for a retry are woken together, at the next multiple of this.
const RETRY_DELAY_NS: u64 = 1_000_000;

/// The number under which the socket of a connection's link is polled.
pub(super) fn socket_number(slot: usize, link: usize) -> u64 {
    (slot as u64) << u32::BITS | link as u64
}

/// The state that all tasks of an executor share.
pub(super) struct Local {
    pub(super) core: RefCell<Core>,
    pub(super) scratch: RefCell<Box<[u8]>>,
    /// Notified when the timer may have to fire earlier.
    pub(super) timer: Notify,
    /// The connections' sockets, each registered under its [`socket_number`].
    pub(super) sockets: PollSet,
}

/// The state that roles work with.
pub(super) struct Core {
    pub(super) executor: usize,
    pub(super) plan: Arc<Plan>,
    pub(super) flows: Arc<[Arc<Flow>]>,
    pub(super) shared: Arc<Shared>,
    /// The current time, updated once per batch of answers.
    pub(super) now_ns: u64,
    /// The end of the measured part, as last read from the shared state.
    pub(super) end_ns: u64,
    pub(super) recorder: Recorder,
    pub(super) payloads: PayloadWriter,
    /// One pacer per flow, once the run has begun; `None` if this executor has no share in the flow.
    pacers: Vec<Option<Pacer>>,
    pub(super) slots: Vec<Slot>,
    /// When to wake which connection.
    alarms: BTreeSet<(u64, usize)>,
    /// Whether a connection has begun to wait since the timer was set.
    timer_is_stale: bool,
    /// All messages are pushed, so the readers may start.
    pub(super) reads_back: bool,
}

/// The state of a connection that other tasks access.
#[derive(Default)]
pub(super) struct Slot {
    pub(super) notify: Rc<Notify>,
    /// The due time of the request that it is to send next.
    assigned_ns: Option<u64>,
    is_waiting: bool,
    /// It sends what is due. So the end of the run waits for it.
    pub(super) paced: bool,
    /// It waits for an answer.
    pub(super) busy: bool,
    /// It will not send anything more.
    pub(super) exhausted: bool,
    /// Its handshake is over and its first requests are written.
    pub(super) started: bool,
    /// If it still waits for the same answer at this time, it times out.
    pub(super) deadline_ns: Option<u64>,
    /// It has timed out.
    pub(super) timed_out: bool,
    /// For each of its links.
    pub(super) input: Vec<Input>,
}

/// What a socket has to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Input {
    Drained,
    Readable,
    /// The end of the stream follows the last bytes, and no event will tell of it again.
    Ending,
}

impl Slot {
    pub(super) fn new(paced: bool) -> Self {
        Self { paced, ..Self::default() }
    }
}

impl Local {
    pub(super) fn new(core: Core, sockets: PollSet) -> Rc<Self> {
        Rc::new(Self {
            sockets,
            core: RefCell::new(core),
            scratch: RefCell::new(vec![0; SCRATCH_BYTES].into_boxed_slice()),
            timer: Notify::default(),
        })
    }

    /// Wakes the timer's task if it may have to fire earlier.
    pub(super) fn notify_timer(&self, core: &mut Core) {
        if std::mem::take(&mut core.timer_is_stale) {
            self.timer.notify();
        }
    }
}

impl Core {
    pub(super) fn new(executor: usize, plan: Arc<Plan>, flows: Arc<[Arc<Flow>]>, shared: Arc<Shared>) -> Self {
        let payloads = PayloadWriter::new(Random::new(plan.seed, 0x1000 + executor as u64), plan.incompressible);
        // Nothing is measured until the run has begun.
        let recorder = Recorder::new(u64::MAX..u64::MAX).with_brokers(plan.brokers().len());
        Self {
            executor,
            pacers: flows.iter().map(|_| None).collect(),
            plan,
            flows,
            shared,
            now_ns: 0,
            end_ns: u64::MAX,
            recorder,
            payloads,
            slots: Vec::new(),
            alarms: BTreeSet::new(),
            timer_is_stale: false,
            reads_back: false,
        }
    }

    /// Starts the clocks. `shares` holds this executor's share of each flow's rate.
    pub(super) fn begin(&mut self, timeline: Timeline, shares: &[RateShare]) {
        self.end_ns = self.shared.end_ns();
        self.recorder.measure(timeline.measured_from_ns..self.end_ns.max(timeline.measured_from_ns));
        self.flows.iter().for_each(|flow| flow.gaps.begin(timeline.measured_from_ns));
        for (number, (pacer, share)) in self.pacers.iter_mut().zip(shares).enumerate() {
            if share.fraction == 0.0 {
                continue;
            }
            let due_times = match self.plan.pacing {
                Pacing::Closed => DueTimes::Closed { begin_ns: timeline.begin_ns },
                Pacing::Open { rate_per_s, arrivals } => {
                    let messages = self.flows[number].messages_per_request(&self.plan) as f64;
                    let rate_per_s = rate_per_s * share.fraction / messages;
                    let name = 0x2000 + (self.executor * self.flows.len() + number) as u64;
                    let random = Random::new(self.plan.seed, name);
                    DueTimes::Open(Schedule::new(arrivals, rate_per_s, timeline.begin_ns, share.phase, random))
                }
            };
            *pacer = Some(Pacer::new(due_times));
        }
        for slot in &mut self.slots {
            slot.is_waiting = false;
            slot.notify.notify();
        }
    }

    /// Sets the current time, and publishes the second that has ended.
    pub(super) fn set_now(&mut self, now_ns: u64) {
        self.now_ns = now_ns;
        if self.shared.is_interrupted() {
            // A request that is due after the interruption must not be sent.
            self.update_end();
        }
        if let Some(second) = self.recorder.ended_second(now_ns) {
            self.recorder.take_second(now_ns, |slice| self.shared.second(second, slice));
        }
    }

    /// Updates the end of the measured part, which may have moved to an earlier time.
    pub(super) fn update_end(&mut self) {
        self.end_ns = self.shared.end_ns();
        self.recorder.end_at(self.end_ns);
    }

    /// Takes a due request for a connection, and returns its due time. `None` if nothing is due; then the connection is
    /// woken as soon as something is.
    pub(super) fn take(&mut self, flow: usize, slot: usize) -> Option<u64> {
        let own = &mut self.slots[slot];
        if let Some(due_ns) = own.assigned_ns.take() {
            self.recorder.taken(due_ns, self.now_ns, true);
            return Some(due_ns);
        }
        let pacer = self.pacers[flow].as_mut()?;
        let taken = pacer.take(self.now_ns, self.end_ns);
        if let Some(due_ns) = taken {
            self.recorder.taken(due_ns, self.now_ns, pacer.has_waiting());
        } else if !own.is_waiting {
            own.is_waiting = true;
            pacer.wait(slot);
            self.timer_is_stale = true;
        }
        taken
    }

    /// Stops waiting for due requests, because the connection is lost. Others take them instead.
    pub(super) fn stop_waiting(&mut self, slot: usize) {
        if std::mem::take(&mut self.slots[slot].is_waiting) {
            self.pacers.iter_mut().flatten().for_each(|pacer| pacer.leave(slot));
        }
    }

    /// Wakes a connection after a short delay, because no event will.
    pub(super) fn retry_soon(&mut self, slot: usize) {
        self.wake_at(slot, (self.now_ns + 1).next_multiple_of(RETRY_DELAY_NS));
    }

    /// Wakes a connection at this time.
    pub(super) fn wake_at(&mut self, slot: usize, at_ns: u64) {
        self.timer_is_stale |= self.alarms.insert((at_ns, slot));
    }

    /// Wakes the connection that has the socket with this [`socket_number`].
    pub(super) fn on_ready(&mut self, number: u64, has_ended: bool) {
        let slot = &mut self.slots[(number >> u32::BITS) as usize];
        slot.input[number as u32 as usize] = if has_ended { Input::Ending } else { Input::Readable };
        slot.notify.notify();
    }

    /// When the next waiting connection has something to do.
    pub(super) fn timer_at_ns(&self) -> Option<u64> {
        let due = self.pacers.iter().flatten().filter_map(|pacer| pacer.next_wake_ns(self.now_ns, self.end_ns)).min();
        due.into_iter().chain(self.alarms.first().map(|(at_ns, _)| *at_ns)).min()
    }

    /// Assigns due requests to waiting connections, and wakes those whose alarm is due.
    pub(super) fn dispatch(&mut self) {
        while let Some(&(at_ns, slot)) = self.alarms.first()
            && at_ns <= self.now_ns
        {
            self.alarms.pop_first();
            self.slots[slot].notify.notify();
        }
        for pacer in self.pacers.iter_mut().flatten() {
            while let Some((slot, due_ns)) = pacer.dispatch(self.now_ns, self.end_ns) {
                let slot = &mut self.slots[slot];
                slot.is_waiting = false;
                slot.assigned_ns = Some(due_ns);
                slot.notify.notify();
            }
        }
    }

    /// Whether no paced connection will send anything more.
    pub(super) fn is_exhausted(&self) -> bool {
        self.slots.iter().filter(|slot| slot.paced).all(|slot| slot.exhausted)
    }

    /// Whether everything that was due before the end has been sent and answered.
    pub(super) fn has_sent_all(&self) -> bool {
        let behind = |pacer: &Pacer| pacer.is_behind(self.now_ns, self.end_ns);
        let is_active = |slot: &Slot| slot.paced && (slot.busy || slot.assigned_ns.is_some());
        let is_behind = !self.is_exhausted() && self.pacers.iter().flatten().any(behind);
        !is_behind && !self.slots.iter().any(is_active)
    }

    /// Gives up on requests that were due and could not be sent in time. Each counts as a failure.
    pub(super) fn give_up(&mut self) {
        if self.is_exhausted() {
            return;
        }
        let mut left = 0;
        for (pacer, flow) in self.pacers.iter_mut().zip(self.flows.iter()) {
            let mut due_times = pacer.iter_mut().flat_map(|pacer| pacer.give_up(self.end_ns)).peekable();
            if let Some(&first_ns) = due_times.peek() {
                flow.gaps.want_any(first_ns);
            }
            for due_ns in due_times {
                left += 1;
                self.recorder.unsent(due_ns, flow.messages_per_request(&self.plan) as u64);
            }
        }
        let assigned = self.slots.iter_mut().filter_map(|slot| slot.assigned_ns.take()).count();
        self.recorder.select(None);
        self.recorder.failed("not_sent", self.now_ns, left + assigned as u64);
    }
}

/// An executor's share of the rate of a flow.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct RateShare {
    /// The fraction of the whole rate, 0 to 1.
    pub(super) fraction: f64,
    /// When its first request is due, as a fraction of the gap between two requests, 0 to 1.
    pub(super) phase: f64,
}
