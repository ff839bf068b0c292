//! One executor of a run. It opens its connections, starts together with the other executors, runs the timer, and ends
//! when all messages have arrived.

use std::{cell::Cell, future::poll_fn, rc::Rc, sync::Arc, task::Poll, time::Duration};

use queen_runtime::{PollSet, PreciseTimer, Task, monotonic_ns, sleep, spawn_local};

use super::{
    RunError,
    connection::Connection,
    core::{Core, Local, RateShare, Slot},
    flow::{ConnectionSpec, Flow, FlowKind},
    judge::{SPOOL_TIMEOUT, refusal_of_all_pops},
    role,
    shared::{Shared, Timeline, nanos},
    sizes::Sizes,
    socket::Socket,
};
use crate::{driver::Client, plan::Plan};

/// How often an executor checks the state of the run, and after how many checks it publishes its progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const CHECKS_PER_REPORT: u32 = 5;

/// How long all connections together may take to open and to finish their handshakes.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long queues are filled before the run begins, even if they are not full.
const FILL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long it may take to push a backlog, and how often it must have grown meanwhile.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(600);
const BACKLOG_CHECK_INTERVAL: Duration = Duration::from_secs(40);

/// The pause between parking the pops and the first push.
const PARKED_PAUSE: Duration = Duration::from_secs(1);

/// How long after the end requests may still be sent that were due before it.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Once everything is sent, the run waits for missing messages until none has arrived for this long, and the broker has
/// answered meanwhile that it has none. The second is for reading back a whole log.
const QUIET_TIMEOUT: Duration = Duration::from_secs(2);
const READ_QUIET_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it waits without that answer. Until then the broker may only be slow.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit of that wait, while messages keep arriving.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(600);

/// A failover explains the messages that go missing until this long after its last failure.
const FAILOVER_MARGIN: Duration = Duration::from_secs(1);

/// Everything that an executor needs to start.
pub(super) struct Setup {
    pub(super) executor: usize,
    pub(super) plan: Arc<Plan>,
    pub(super) flows: Arc<[Arc<Flow>]>,
    pub(super) specs: Vec<ConnectionSpec>,
    pub(super) shares: Vec<RateShare>,
    pub(super) sizes: Sizes,
    pub(super) shared: Arc<Shared>,
}

/// Runs an executor's part of the run.
pub(super) async fn run(setup: Setup) -> Result<(), RunError> {
    let Setup { executor, plan, flows, specs, shares, sizes, shared } = setup;
    let mut core = Core::new(executor, Arc::clone(&plan), Arc::clone(&flows), Arc::clone(&shared));
    for spec in &specs {
        let paced = spec.job.is_paced(flows[spec.flow].kind);
        core.slots.push(Slot::new(paced));
    }
    let no_descriptor = |error| RunError::Executor(format!("{error}: raise the limit of open files (ulimit -n)"));
    let local = Local::new(core, PollSet::new().map_err(no_descriptor)?);
    let timer = PreciseTimer::new().map_err(no_descriptor)?;
    let failed = Rc::new(Cell::new(None));
    let timer = spawn_local(run_timer(Rc::clone(&local), timer, Rc::clone(&failed)));
    let sockets = spawn_local(watch_sockets(Rc::clone(&local), Rc::clone(&failed)));
    let connections = open(&local, &specs, &sizes, &plan).await?;
    let begun = begin(&local, &shared, &flows, &shares).await;
    // If the run cannot begin, the errors so far say why.
    shared.publish(executor, local.core.borrow().recorder.totals());
    let Some(timeline) = begun? else { return Ok(()) };
    supervise(&local, &shared, &flows, timeline).await;
    for connection in connections {
        connection.cancel().await;
    }
    timer.cancel().await;
    sockets.cancel().await;
    let core = &mut *local.core.borrow_mut();
    core.set_now(monotonic_ns());
    let last = core.recorder.current_second();
    core.recorder.take_second(core.now_ns, |slice| shared.second(last, slice));
    shared.publish(executor, core.recorder.totals());
    failed.take().map_or(Ok(()), |error| Err(RunError::Executor(error)))
}

/// Opens all connections one by one, since a listener's backlog is limited.
async fn open(
    local: &Rc<Local>,
    specs: &[ConnectionSpec],
    sizes: &Sizes,
    plan: &Plan,
) -> Result<Vec<Task<()>>, RunError> {
    let mut connections = Vec::with_capacity(specs.len());
    for (slot, spec) in specs.iter().enumerate() {
        let brokers = if plan.leaders.is_some() { 0..plan.brokers().len() } else { spec.broker..spec.broker + 1 };
        let mut sockets = Vec::new();
        for broker in brokers {
            let socket = Socket::connect(plan, broker).await.map_err(|error| {
                let (all, url) = (specs.len(), &plan.brokers()[broker].url);
                RunError::Unreachable(format!(
                    "opened only {slot} of {all} connections to {url} ({error}): check that the broker still runs, and how \
                     many connections it and this shell (ulimit -n) allow"
                ))
            })?;
            sockets.push((broker, socket));
        }
        let (client, role) = {
            let core = local.core.borrow();
            let flow = &core.flows[spec.flow];
            let (subscription, overflow) = (flow.subscription(&spec.job), flow.overflow_policy());
            (Client { subscription, overflow, ..Client::default() }, role::new(spec, slot, sizes.clone(), &core))
        };
        connections.push(spawn_local(Connection::new(local, slot, client, role, sockets).work()));
    }
    Ok(connections)
}

/// Waits until this executor and all others are ready, and starts the clocks. `None` if another executor has failed.
async fn begin(
    local: &Rc<Local>,
    shared: &Shared,
    flows: &[Arc<Flow>],
    shares: &[RateShare],
) -> Result<Option<Timeline>, RunError> {
    let have_started = || local.core.borrow().slots.iter().all(|slot| slot.started);
    if !wait_until(START_TIMEOUT, || have_started() || shared.is_finished()).await {
        return Err(RunError::Unreachable(format!(
            "not all connections were ready within {} seconds: see the log of the broker",
            START_TIMEOUT.as_secs()
        )));
    }
    let is_filled = |flow: &Flow| !(flow.kind == FlowKind::Pop || flow.is_prefilled()) || flow.is_full();
    let are_filled = || flows.iter().all(|flow| is_filled(flow));
    let is_over = || are_filled() || shared.is_finished();
    // A bounded queue may accept fewer messages, and is then as full as it gets. But a backlog must be complete.
    if let Some(backlog) = flows.iter().find(|flow| flow.is_prefilled()) {
        let (mut filled, mut waited) = (0, Duration::ZERO);
        while !wait_until(BACKLOG_CHECK_INTERVAL, is_over).await {
            waited += BACKLOG_CHECK_INTERVAL;
            if std::mem::replace(&mut filled, backlog.filled()) == filled || waited >= BACKLOG_TIMEOUT {
                return Err(RunError::Unreachable(format!(
                    "the backlog had only {filled} messages after {} seconds: lower --prefill, or see the log of the \
                     broker",
                    waited.as_secs()
                )));
            }
        }
    } else {
        wait_until(FILL_TIMEOUT, is_over).await;
    }
    if flows.iter().any(|flow| flow.kind == FlowKind::Parked) {
        sleep(PARKED_PAUSE).await;
    }
    shared.ready();
    let timeline = loop {
        if shared.is_finished() {
            return Ok(None);
        }
        match shared.timeline() {
            Some(timeline) => break timeline,
            None => sleep(Duration::from_millis(1)).await,
        }
    };
    let core = &mut *local.core.borrow_mut();
    core.set_now(monotonic_ns());
    core.begin(timeline, shares);
    local.timer.notify();
    Ok(Some(timeline))
}

/// Waits until `condition` holds, and checks it every millisecond. False if that takes longer than `timeout`.
async fn wait_until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let until_ns = monotonic_ns() + nanos(timeout);
    while !condition() {
        if monotonic_ns() > until_ns {
            return false;
        }
        sleep(Duration::from_millis(1)).await;
    }
    true
}

/// Assigns due requests to waiting connections at their due times.
async fn run_timer(local: Rc<Local>, mut timer: PreciseTimer, failed: Rc<Cell<Option<String>>>) {
    let ended = poll_fn(|cx| {
        loop {
            // Polls until it is pending: only then does the next notification wake this task.
            while local.timer.poll_wait(cx).is_ready() {}
            let at_ns = local.core.borrow().timer_at_ns();
            let fired = timer.set(at_ns).map_or_else(|error| Poll::Ready(Err(error)), |()| timer.poll(cx));
            match fired {
                Poll::Ready(Ok(())) => {
                    let core = &mut *local.core.borrow_mut();
                    core.set_now(monotonic_ns());
                    core.dispatch();
                }
                Poll::Ready(Err(error)) => return Poll::Ready(error),
                Poll::Pending => return Poll::Pending,
            }
        }
    })
    .await;
    failed.set(Some(format!("the timer failed: {ended}")));
    local.core.borrow().shared.finish();
}

/// Wakes connections whose sockets have become readable or writable.
async fn watch_sockets(local: Rc<Local>, failed: Rc<Cell<Option<String>>>) {
    let wake = |number, has_ended| local.core.borrow_mut().on_ready(number, has_ended);
    let error = loop {
        if let Err(error) = local.sockets.wait(wake).await {
            break error;
        }
    };
    failed.set(Some(format!("polling the sockets failed: {error}")));
    local.core.borrow().shared.finish();
}

/// Monitors the run until it is over.
async fn supervise(local: &Rc<Local>, shared: &Shared, flows: &[Arc<Flow>], timeline: Timeline) {
    let mut drain = Drain::default();
    let is_parked = flows.iter().any(|flow| flow.kind == FlowKind::Parked);
    let (mut is_exhausted, mut leader_changes, mut busy) = (false, 0, BusyMeter::Waiting);
    let mut failover_noted_ns = 0;
    for check in 0_u32.. {
        sleep(CHECK_INTERVAL).await;
        {
            let core = &mut *local.core.borrow_mut();
            core.set_now(monotonic_ns());
            core.update_end();
            time_out_connections(core);
            busy.update(core, timeline);
            let changes = core.plan.leaders.as_ref().map_or(0, |leaders| leaders.changes());
            if std::mem::replace(&mut leader_changes, changes) != changes {
                core.slots.iter().for_each(|slot| slot.notify.notify());
            }
            if check.is_multiple_of(CHECKS_PER_REPORT) {
                shared.publish(core.executor, core.recorder.totals());
                if shared.failover_ns().is_some_and(|at_ns| failover_noted_ns < at_ns + nanos(FAILOVER_MARGIN)) {
                    flows.iter().for_each(|flow| flow.note_failover());
                    failover_noted_ns = core.now_ns;
                }
            }
            if is_parked && !is_exhausted && core.now_ns >= timeline.begin_ns {
                is_exhausted = core.is_exhausted() && core.has_sent_all();
                if is_exhausted {
                    shared.exhausted();
                }
            }
            if core.now_ns >= core.end_ns {
                drain.check(core, shared, flows);
            }
        }
        // The end may have moved. Then some connections no longer have a request to wait for.
        local.timer.notify();
        if shared.is_finished() {
            return;
        }
    }
}

/// Times out connections that have waited too long for an answer.
fn time_out_connections(core: &mut Core) {
    for slot in &mut core.slots {
        if slot.deadline_ns.is_some_and(|deadline_ns| deadline_ns <= core.now_ns) {
            slot.deadline_ns = None;
            slot.timed_out = true;
            slot.notify.notify();
        }
    }
}

/// Measures [`Strain::busy_share`](crate::outcome::Strain::busy_share).
enum BusyMeter {
    Waiting,
    Measuring { from_ns: u64, busy_before_ns: u64 },
    Done,
}

impl BusyMeter {
    fn update(&mut self, core: &mut Core, timeline: Timeline) {
        match *self {
            Self::Waiting if core.now_ns >= timeline.measured_from_ns => {
                *self = Self::Measuring { from_ns: core.now_ns, busy_before_ns: Self::busy_ns() };
            }
            Self::Measuring { from_ns, busy_before_ns } if core.now_ns >= core.end_ns => {
                let busy_ns = Self::busy_ns().saturating_sub(busy_before_ns);
                core.recorder.was_busy(busy_ns as f64 / (core.now_ns - from_ns) as f64);
                *self = Self::Done;
            }
            _ => {}
        }
    }

    /// How long this thread has run or waited for a core. 0 if the kernel does not tell.
    fn busy_ns() -> u64 {
        let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        text.split(' ').take(2).filter_map(|field| field.parse::<u64>().ok()).sum()
    }
}

/// The wait for the last messages.
#[derive(Default)]
struct Drain {
    /// How many messages were missing at the last check, and since when that number has not changed.
    missing: u64,
    since_ns: u64,
    has_sent_all: bool,
    /// Whether no executor had to give up on a request.
    is_all_answered: bool,
}

impl Drain {
    /// Checks whether all messages have arrived, or no more arrive.
    fn check(&mut self, core: &mut Core, shared: &Shared, flows: &[Arc<Flow>]) {
        let gives_up = core.now_ns >= core.end_ns + nanos(SEND_TIMEOUT);
        if !self.has_sent_all && (core.has_sent_all() || gives_up) {
            core.give_up();
            self.has_sent_all = true;
            shared.sent_all();
        }
        let reads_back = flows.iter().any(|flow| flow.kind == FlowKind::Log);
        if reads_back && !core.reads_back && shared.all_have_sent() {
            core.reads_back = true;
            core.slots.iter().filter(|slot| !slot.paced).for_each(|slot| slot.notify.notify());
        }
        let is_over = core.now_ns >= core.end_ns + nanos(SEND_TIMEOUT + DRAIN_TIMEOUT);
        let missing =
            flows.iter().filter(|flow| flow.has_lost_the_rest(&core.plan)).map(|flow| flow.ledger.missing()).sum();
        if self.since_ns == 0 || missing != self.missing {
            (self.missing, self.since_ns) = (missing, core.now_ns);
        }
        self.is_all_answered |= shared.all_have_sent() && !gives_up;
        let has_no_more = |flow: &Arc<Flow>| match flow.kind {
            // An empty answer says nothing about a partition that has no leader.
            _ if shared.failover_ns().is_some() && core.plan.leaders.is_some() => false,
            // Their messages come only in answers to what was due.
            FlowKind::Backlog | FlowKind::RequestReply => self.is_all_answered,
            _ => !flow.must_deliver_all() || flow.was_empty_since(self.since_ns) || flow.ledger.missing() == 0,
        };
        let lease_ns = core.plan.lease().map_or(0, nanos);
        let has_been_quiet = |time| core.now_ns >= self.since_ns + lease_ns + nanos(time);
        let is_hopeless = shared.denial().is_some() || refusal_of_all_pops(shared, flows).is_some();
        let is_spooled = |flow: &Arc<Flow>| flow.is_consumed_to_the_end() && flow.ledger.still_buffered() > 0;
        let is_quiet = has_been_quiet(if reads_back { READ_QUIET_TIMEOUT } else { QUIET_TIMEOUT })
            && (has_been_quiet(SILENCE_TIMEOUT) || is_hopeless || flows.iter().all(has_no_more))
            && (has_been_quiet(SPOOL_TIMEOUT) || is_hopeless || !flows.iter().any(is_spooled));
        if is_over || (shared.all_have_sent() && (missing == 0 || is_quiet)) {
            if !flows.iter().all(has_no_more) {
                shared.note_silence();
            }
            shared.finish();
        }
    }
}
