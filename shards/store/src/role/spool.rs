//! Decides whether a push goes to the log or to the [spool](crate::spool), and serves the requests of the spool's drain.
//!
//! While the spool has anything, pushes go behind it. Under steady load it would then never run empty. So when little is
//! left and the drain no longer gains, new pushes wait here until it is done, and go on to the log in their order.
//!
//! A push that is in flight when the database fails is not spooled. It may have been committed, and keeping a copy for
//! that case would cost every push.

use std::{
    collections::VecDeque,
    mem,
    path::Path,
    sync::mpsc::Sender,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use queen_contracts::{
    DurableUsage,
    spool::SpoolOutcome,
    store::{StoreAnswer, StoreEvent},
};
use queen_fabric::port::Ticket;
use queen_ids::TenantId;
use queen_model::{
    health::Health,
    request::{Answer, PushRequest, Request},
};

use super::{Caller, Role, usage::durable_limits};
use crate::{
    config::StoreConfig,
    database::DatabaseConfig,
    spool::{Call, Event, Progress, ROUND_BYTES, Seals, Shares, Spool, SpoolError},
};

/// How long a push waits for the drain's last rounds before it is spooled after all.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// A round of less than this takes hardly longer than a commit.
const SMALL_ROUND_BYTES: u64 = 64 << 10;

/// The spool, and the requests that wait for it. Each of those is unanswered, which limits their number and size.
pub(super) struct SpoolGate {
    // These two have to be dropped before the spool.
    /// Requests of the drain that may not be served yet.
    paused: Option<Call>,
    serving: Option<Serving>,
    spool: Spool,
    on_maintenance: bool,
    on_outage: bool,
    progress: Progress,
    seals: Seals,
    /// What earlier runs have left, until it counts as stored by its tenants.
    recovered: Option<Shares>,
    /// Whether the threads have nothing to say until they get a push.
    is_idle: bool,
    /// Pushes that are being written, with their tenants and the bytes that count as stored, and since when.
    writing: VecDeque<(Ticket, TenantId, u64, Instant)>,
    /// How many pushes before those have timed out.
    overdue: usize,
    /// Pushes that wait until the spool is empty, and since when.
    held: VecDeque<(Ticket, PushRequest, Instant)>,
    /// Whether the drain has kept held pushes waiting too long, and has not got further since.
    is_slow: bool,
    /// What the drain's last round has left, and whether that was clearly less than the round before had left.
    left_bytes: u64,
    is_gaining: bool,
}

/// Requests of the drain that the log has.
struct Serving {
    answers: Vec<Option<Answer>>,
    reply: Sender<Vec<Answer>>,
}

/// What keeps the database from taking pushes.
#[derive(Clone, Copy)]
struct Conditions {
    is_maintenance: bool,
    is_away: bool,
}

/// Where a push goes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Log,
    Spool,
    Hold,
    Refused(&'static str),
}

impl SpoolGate {
    /// Opens the spool of a broker with this data directory. This blocks.
    pub(super) fn open(config: &StoreConfig, data_dir: &Path) -> Result<Self, SpoolError> {
        let has_store = matches!(config.database, DatabaseConfig::Sqlite);
        let (spool, progress, seals, recovered) = Spool::open(&config.spool, config.keys.clone(), data_dir, has_store)?;
        Ok(Self {
            paused: None,
            serving: None,
            spool,
            on_maintenance: config.spool.on_maintenance,
            on_outage: config.spool.on_outage,
            progress,
            seals,
            recovered: Some(recovered),
            is_idle: false,
            writing: VecDeque::new(),
            overdue: 0,
            held: VecDeque::new(),
            is_slow: false,
            left_bytes: 0,
            is_gaining: false,
        })
    }

    /// Its state, for the node.
    pub(super) fn report(&self) -> StoreEvent {
        StoreEvent::Spool(self.progress.status)
    }

    /// What its pushes may be encrypted with.
    pub(super) fn seals(&self) -> &Seals {
        &self.seals
    }

    /// Takes the log's answer to a request of the drain.
    pub(super) fn answered(&mut self, index: u32, answer: Answer) {
        let serving = self.serving.as_mut().expect("the drain has asked");
        serving.answers[index as usize] = Some(answer);
        if let Some(Serving { answers, reply }) = self.serving.take_if(|it| it.answers.iter().all(Option::is_some)) {
            // The drain waits for this, unless it has panicked.
            let _sent = reply.send(answers.into_iter().flatten().collect());
        }
    }

    fn is_empty(&self) -> bool {
        self.progress.pending_bytes == 0 && self.writing.is_empty() && self.overdue == 0
    }

    /// The way of a push that no held one is ahead of.
    fn way(&self, Conditions { is_maintenance, is_away }: Conditions) -> Way {
        if is_maintenance && self.on_maintenance || is_away && self.on_outage {
            Way::Spool
        } else if self.is_empty() {
            Way::Log
        } else if is_maintenance {
            Way::Refused("push maintenance is on")
        } else if is_away {
            Way::Refused("the database cannot be reached")
        } else if self.progress.status.is_stalled {
            if self.on_outage { Way::Spool } else { Way::Refused("earlier pushes in the spool cannot be stored") }
        } else if self.progress.pending_bytes <= ROUND_BYTES && !self.is_slow && !self.is_gaining {
            Way::Hold
        } else {
            Way::Spool
        }
    }

    /// When the oldest waiting push has waited too long.
    fn due(&self, timeout: Duration) -> Option<Instant> {
        let written = self.writing.front().map(|&(.., since)| since + timeout);
        written.into_iter().chain(self.held.front().map(|&(.., since)| since + HOLD_MAX)).min()
    }
}

impl Role {
    fn conditions(&self) -> Conditions {
        let is_maintenance = self.control.latest().push_maintenance;
        Conditions { is_maintenance, is_away: matches!(self.health, Health::Disconnected(_)) }
    }

    /// Whether the database takes pushes, and no spooled one has to go first.
    pub(super) fn are_pushes_stored(&self) -> bool {
        self.health == Health::Connected && self.spool.is_empty() && self.spool.held.is_empty()
    }

    /// Takes a push that may be spooled.
    pub(super) fn on_push(&mut self, ticket: Ticket, push: PushRequest) {
        if let Some(why) = self.encryption.refusal_of_push(&push) {
            return self.port.answer(ticket, StoreAnswer::Unavailable(why));
        }
        let way = if self.spool.held.is_empty() { self.spool.way(self.conditions()) } else { Way::Hold };
        self.send_push(way, ticket, push);
    }

    fn send_push(&mut self, way: Way, ticket: Ticket, push: PushRequest) {
        let refusal = match way {
            Way::Log => return self.submit(ticket, Request::Push(push)),
            Way::Hold => return self.spool.held.push_back((ticket, push, Instant::now())),
            Way::Refused(why) => StoreAnswer::Unavailable(why.into()),
            Way::Spool if push.tenant != TenantId::DEFAULT && self.control.known().is_none() => {
                StoreAnswer::Unavailable("the tenant's limits could not be read yet, so nothing was spooled".into())
            }
            // The drain could only set it aside.
            Way::Spool if self.observed.lacks_characters && !has_ascii_names(&push) => StoreAnswer::Unavailable(
                "the database's encoding is not UTF-8, so names with other than ASCII characters are not spooled"
                    .into(),
            ),
            // The drain creates what is missing, and nobody is there to be refused then.
            Way::Spool if self.log.unknown_queues(&push).next().is_some() => {
                if !self.conditions().is_away {
                    self.log.read_unknown_queues(&push, self.now_us());
                }
                let why =
                    "without Create, a push is only spooled for queues that this broker has seen; nothing was spooled";
                StoreAnswer::Unavailable(why.into())
            }
            Way::Spool if self.spool.overdue > 0 => slow_disk(),
            Way::Spool => {
                let bytes = if self.counts_usage() { self.usage.count_spooled(&push, &self.on_event) } else { 0 };
                let bytes_max =
                    durable_limits(&self.control).get(&push.tenant).and_then(|limits| limits.max_spool_bytes);
                self.spool.is_idle = false;
                self.spool.seals.note(&push);
                self.spool.writing.push_back((ticket, push.tenant, bytes, Instant::now()));
                return self.spool.spool.write(push, self.log.store_time_us(self.now_us()), bytes_max);
            }
        };
        self.port.answer(ticket, refusal);
    }

    /// Processes what the spool's threads have sent, and moves waiting pushes on. Returns when it is due again.
    pub(super) fn turn_spool(&mut self, cx: &mut Context<'_>) -> Option<Instant> {
        if self.spool.is_idle {
            return None;
        }
        if let Some(recovered) = self.spool.recovered.take() {
            recovered
                .iter()
                .for_each(|(tenant, bytes)| self.usage.add_spooled(tenant, bytes.cast_signed(), &self.on_event));
        }
        while let Poll::Ready(event) = self.spool.spool.poll_event(cx) {
            self.on_spool_event(event);
        }
        if self.spool.is_empty() {
            self.spool.seals.drained(self.spool.progress.status.failed_files > 0);
        }
        self.serve_drain();
        while let Some((ticket, ..)) = self.spool.writing.pop_front_if(|(.., since)| since.elapsed() >= self.timeout) {
            self.spool.overdue += 1;
            self.port.answer(ticket, slow_disk());
        }
        self.spool.is_slow |= self.spool.held.front().is_some_and(|(.., since)| since.elapsed() >= HOLD_MAX);
        let way = self.spool.way(self.conditions());
        if way != Way::Hold {
            for (ticket, push, _) in mem::take(&mut self.spool.held) {
                self.send_push(way, ticket, push);
            }
        }
        self.spool.due(self.timeout)
    }

    fn on_spool_event(&mut self, event: Event) {
        let gate = &mut self.spool;
        gate.is_idle = matches!(event, Event::Idle) && gate.is_empty();
        match event {
            Event::Written(outcomes) => {
                let overdue = gate.overdue.min(outcomes.len());
                gate.overdue -= overdue;
                for outcome in outcomes.into_iter().skip(overdue) {
                    let (ticket, tenant, bytes, _) = gate.writing.pop_front().expect("an outcome has a push");
                    if bytes > 0 && !matches!(outcome, SpoolOutcome::Buffered(_)) {
                        self.usage.add_spooled(tenant, -bytes.cast_signed(), &self.on_event);
                    }
                    self.port.answer(ticket, StoreAnswer::Spooled(outcome));
                }
            }
            Event::Changed(progress) => {
                let before = mem::replace(&mut gate.progress, progress);
                gate.is_slow &= progress.pending_bytes >= before.pending_bytes;
                if progress.pending_bytes < before.pending_bytes {
                    let left_before = mem::replace(&mut gate.left_bytes, progress.pending_bytes);
                    gate.is_gaining =
                        (SMALL_ROUND_BYTES..left_before.saturating_sub(SMALL_ROUND_BYTES)).contains(&gate.left_bytes);
                }
                match (before.pending_bytes > 0, progress.pending_bytes > 0) {
                    (false, true) => tracing::warn!("spool: durable pushes are buffered on this broker's disk"),
                    (true, false) => {
                        tracing::info!("spool: empty again");
                        self.usage.spool_is_empty();
                    }
                    _ => {}
                }
                (self.on_event)(gate.report());
            }
            Event::Call(call) => gate.paused = Some(call),
            Event::Idle => {}
        }
    }

    /// Hands the drain's requests to the log, once the database may get them.
    fn serve_drain(&mut self) {
        let Conditions { is_maintenance, is_away } = self.conditions();
        let may_push = !is_maintenance && self.control.known().is_some();
        let has_pushes = |request: &Request| matches!(request, Request::Transaction(it) if !it.pushes.is_empty());
        let may_serve = |call: &mut Call| !is_away && (may_push || !call.requests.iter().any(has_pushes));
        let Some(Call { requests, reply }) = self.spool.paused.take_if(may_serve) else { return };
        self.spool.serving = Some(Serving { answers: requests.iter().map(|_| None).collect(), reply });
        for (index, request) in (0..).zip(requests) {
            if let Request::Transaction(transaction) = &request {
                self.usage.count_drained(transaction.tenant, DurableUsage::of_messages(&transaction.pushes).bytes);
            }
            self.log.submit(Caller::Drain(index), request, self.now_us());
        }
    }
}

fn has_ascii_names(push: &PushRequest) -> bool {
    push.parts.iter().all(|part| part.queue.is_ascii() && part.partition.is_ascii())
}

fn slow_disk() -> StoreAnswer {
    StoreAnswer::Spooled(SpoolOutcome::Full("its disk does not answer in time".into()))
}
