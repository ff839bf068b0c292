//! The structure of a scenario: flows of messages, and the connections that produce and consume them.

use std::{
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
};

use crate::{
    check::Ledger,
    driver::{OverflowPolicy, RoundTrip, Subscription, round_trip},
    gaps::Gaps,
    plan::{DriverKind, Plan, Scenario, Style},
};

/// How many messages the `pop` scenario keeps in each queue. Brokers allow more by default.
const FILL_LENGTH: u64 = 5_000;

/// One kind of message that goes through one set of queues.
pub(super) struct Flow {
    pub(super) kind: FlowKind,
    /// Names of its queues.
    pub(super) queues: Vec<String>,
    /// The common prefix of the names of its inboxes.
    inbox_prefix: String,
    pub(super) partitions: usize,
    /// The number of the run, as in its payloads.
    pub(super) run: u32,
    pub(super) ledger: Ledger,
    /// Its partitions are numbered through all queues.
    pub(super) gaps: Gaps,
    /// The most messages that pops may have taken whose answers never came.
    unanswered_pops: AtomicU64,
    /// How many messages were missing soon after the last failover.
    missing_after_failover: AtomicU64,
    /// How many messages were put into its queues to be popped, and how many were popped.
    filled: AtomicU64,
    popped: AtomicU64,
    /// When the last pop that found nothing was sent, and when the last paced pop that found something was answered.
    found_empty_ns: AtomicU64,
    found_messages_ns: AtomicU64,
    /// How many of the `prefill` messages are pushed, or reserved for a push.
    reserved: AtomicU64,
    /// How many messages are pushed before the run begins.
    prefill: u64,
    /// For `Pipe`: one above the number of the last message that arrived from each producer.
    arrived: Vec<AtomicU64>,
}

/// What happens to the messages of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlowKind {
    /// They are pushed and not popped.
    Push,
    /// They are pushed so that they can be popped. The pops are measured.
    Pop,
    /// They are pushed and popped.
    PushPop,
    /// They are requests, and each is answered.
    RequestReply,
    /// They are pushed, and each consumer group receives all of them.
    FanOut,
    /// Each is pushed to a queue on which one pop waits.
    Parked,
    /// They are pushed to durable queues, which may have messages already. All are read back after the measured part.
    Log,
    /// A fixed number is pushed beforehand and then popped. The pops are measured.
    Backlog,
    /// Each is pushed to a waiting pop, once the one before it has arrived.
    Pipe,
    /// They are pushed, popped with a lease, worked on and acknowledged.
    Jobs,
}

/// The job of one connection.
#[derive(Clone, Debug)]
pub(super) enum Job {
    /// Pushes due messages as this producer.
    Push { producer: usize },
    /// Fills these queues for the pops.
    Fill { producer: usize, queues: Vec<usize> },
    /// Pops from a queue for a consumer group: from one partition, or from all.
    Pop { queue: usize, group: Option<usize>, partition: Option<usize> },
    /// Sends requests as this producer.
    Request { producer: usize },
    /// Answers the requests of a queue.
    Work { queue: usize },
    /// Reads a queue back after everything is pushed.
    Read { queue: usize },
}

/// The specification of a connection.
#[derive(Clone, Debug)]
pub(super) struct ConnectionSpec {
    /// The index of its flow.
    pub(super) flow: usize,
    pub(super) executor: usize,
    /// The broker that it begins at.
    pub(super) broker: usize,
    pub(super) job: Job,
}

impl Flow {
    /// The flow with this number within a run.
    pub(super) fn new(
        plan: &Plan,
        kind: FlowKind,
        run: u32,
        number: usize,
        queues: usize,
        partitions: usize,
        ledger: Ledger,
    ) -> Self {
        Self {
            kind,
            queues: (0..queues).map(|queue| format!("lg-{run:06x}-{number}-{queue}")).collect(),
            inbox_prefix: format!("lg-{run:06x}-{number}-in-"),
            partitions,
            run,
            ledger,
            gaps: Gaps::new(queues * partitions, if kind == FlowKind::FanOut { plan.groups } else { 1 }),
            unanswered_pops: AtomicU64::new(0),
            missing_after_failover: AtomicU64::new(0),
            filled: AtomicU64::new(0),
            popped: AtomicU64::new(0),
            found_empty_ns: AtomicU64::new(0),
            found_messages_ns: AtomicU64::new(0),
            reserved: AtomicU64::new(0),
            prefill: plan.prefill as u64,
            arrived: if kind == FlowKind::Pipe { (0..queues).map(|_| AtomicU64::new(0)).collect() } else { Vec::new() },
        }
    }

    /// How many messages one due request carries.
    pub(super) fn messages_per_request(&self, plan: &Plan) -> usize {
        match self.kind {
            FlowKind::RequestReply | FlowKind::Parked | FlowKind::Pipe => 1,
            FlowKind::Push
            | FlowKind::Pop
            | FlowKind::PushPop
            | FlowKind::FanOut
            | FlowKind::Log
            | FlowKind::Jobs
            | FlowKind::Backlog => plan.batch,
        }
    }

    /// The partition to name in a request; `None` if there is only one.
    pub(super) fn partition(&self, number: usize) -> Option<usize> {
        (self.partitions > 1).then_some(number)
    }

    /// Whether all messages must have arrived when the run is over. Those of `Push` are not popped, and some of those
    /// of `Pop` are left over.
    pub(super) fn must_deliver_all(&self) -> bool {
        !matches!(self.kind, FlowKind::Push | FlowKind::Pop)
    }

    /// Whether its consumers go on after the measured part, so that they get what arrives late.
    pub(super) fn is_consumed_to_the_end(&self) -> bool {
        self.must_deliver_all() && self.kind != FlowKind::Backlog
    }

    /// Whether the messages that are missing at the end are lost. A backlog may outlast the run.
    pub(super) fn has_lost_the_rest(&self, plan: &Plan) -> bool {
        // One leader may have no more while another still delivers.
        let margin_ns = if plan.leaders.is_some() { 1_000_000_000 } else { 0 };
        let was_emptied = || self.was_empty_since(self.found_messages_ns.load(Ordering::Relaxed).max(1) + margin_ns);
        self.must_deliver_all() && (self.kind != FlowKind::Backlog || was_emptied())
    }

    /// Whether a pop that was sent at this time or later has found nothing.
    pub(super) fn was_empty_since(&self, since_ns: u64) -> bool {
        self.found_empty_ns.load(Ordering::Relaxed) >= since_ns
    }

    pub(super) fn note_empty(&self, sent_ns: u64) {
        self.found_empty_ns.fetch_max(sent_ns, Ordering::Relaxed);
    }

    /// Appends the name of a requester's inbox. With a `number`, each request has an inbox of its own.
    pub(super) fn append_inbox(&self, producer: u64, number: Option<u64>, out: &mut Vec<u8>) {
        use std::io::Write;
        // Writing to a vector never fails.
        let _ = match number {
            Some(number) => write!(out, "{}{producer}-{number}", self.inbox_prefix),
            None => write!(out, "{}{producer}", self.inbox_prefix),
        };
    }

    /// The inboxes that its requesters have used as queues. Not the ephemeral ones of `churn`: they are very many, and
    /// the broker removes them when they are idle.
    pub(super) fn inboxes_to_remove(&self, plan: &Plan) -> Vec<String> {
        let stay = plan.driver == DriverKind::Durable || plan.driver == DriverKind::Queen && !has_new_inboxes(plan);
        if self.kind != FlowKind::RequestReply || steps(plan) != RoundTrip::PushPop || !stay {
            return Vec::new();
        }
        let name = |producer, number| {
            let mut name = Vec::new();
            self.append_inbox(producer, number, &mut name);
            String::from_utf8_lossy(&name).into_owned()
        };
        let mut names = Vec::new();
        for (producer, sent) in (0..).zip(self.ledger.sent_by_sequence()) {
            match has_new_inboxes(plan) {
                true => names.extend((0..sent).map(|number| name(producer, Some(number)))),
                false => names.extend((sent > 0).then(|| name(producer, None))),
            }
        }
        names
    }

    /// The overflow policy of its queues.
    pub(super) fn overflow_policy(&self) -> OverflowPolicy {
        match self.kind {
            FlowKind::Push => OverflowPolicy::DropOldest,
            _ => OverflowPolicy::Reject,
        }
    }

    /// Whether its queues are declared before the run. `Parked` has many queues with one message each, so they are not.
    pub(super) fn is_declared(&self) -> bool {
        self.kind != FlowKind::Parked
    }

    /// Notes that pops for this many messages were not answered, although they may have taken them.
    pub(super) fn note_unanswered_pops(&self, messages: u64) {
        self.unanswered_pops.fetch_add(messages, Ordering::Relaxed);
    }

    pub(super) fn unanswered_pops(&self) -> u64 {
        self.unanswered_pops.load(Ordering::Relaxed)
    }

    pub(super) fn note_failover(&self) {
        self.missing_after_failover.store(self.ledger.missing(), Ordering::Relaxed);
    }

    pub(super) fn missing_after_failover(&self) -> u64 {
        self.missing_after_failover.load(Ordering::Relaxed)
    }

    pub(super) fn note_filled(&self, messages: u64) {
        self.filled.fetch_add(messages, Ordering::Relaxed);
    }

    pub(super) fn filled(&self) -> u64 {
        self.filled.load(Ordering::Relaxed)
    }

    pub(super) fn note_popped(&self, messages: u64, now_ns: u64) {
        if messages > 0 {
            self.found_messages_ns.fetch_max(now_ns, Ordering::Relaxed);
        }
        self.popped.fetch_add(messages, Ordering::Relaxed);
    }

    /// Reserves up to `count` of the `prefill` messages that are not pushed yet, and returns their positions among all
    /// of them.
    pub(super) fn reserve(&self, count: u64) -> Range<u64> {
        let before = self.reserved.fetch_add(count, Ordering::Relaxed);
        let reserved = self.prefill.saturating_sub(before).min(count);
        self.release(count - reserved);
        before..before + reserved
    }

    /// Whether a fixed number of messages is pushed before the run begins, and none later.
    pub(super) fn is_prefilled(&self) -> bool {
        matches!(self.kind, FlowKind::Backlog | FlowKind::Log)
    }

    /// Releases messages that were reserved but could not be pushed.
    pub(super) fn release(&self, count: u64) {
        self.reserved.fetch_sub(count, Ordering::Relaxed);
    }

    /// Whether every message of a backlog has been popped.
    pub(super) fn is_backlog_popped(&self) -> bool {
        self.popped.load(Ordering::Relaxed) >= self.prefill
    }

    /// Notes that a message has arrived at the end of a pipe.
    pub(super) fn note_arrived(&self, producer: usize, sequence: u64) {
        if let Some(arrived) = self.arrived.get(producer) {
            arrived.fetch_max(sequence + 1, Ordering::Relaxed);
        }
    }

    /// Whether a message has arrived at the end of its pipe.
    pub(super) fn has_arrived(&self, producer: usize, sequence: u64) -> bool {
        self.arrived[producer].load(Ordering::Relaxed) > sequence
    }

    /// The maximum number of partitions that one pop takes messages from. A measured pop takes them from one, which is
    /// the default of the broker.
    pub(super) fn partitions_per_pop(&self) -> usize {
        if self.kind == FlowKind::Backlog { 1 } else { self.partitions }
    }

    /// Whether its queues hold as many messages as they should before pops begin.
    pub(super) fn is_full(&self) -> bool {
        if self.is_prefilled() {
            return self.filled.load(Ordering::Relaxed) >= self.prefill;
        }
        let queued = self.filled.load(Ordering::Relaxed).saturating_sub(self.popped.load(Ordering::Relaxed));
        queued >= FILL_LENGTH * self.queues.len() as u64
    }

    /// The subscription of one of its connections.
    pub(super) fn subscription(&self, job: &Job) -> Subscription {
        match *job {
            Job::Push { .. } | Job::Fill { .. } | Job::Read { .. } => Subscription::None,
            Job::Pop { queue, group, .. } => {
                Subscription::Queue { queue: self.queues[queue].clone(), partitions: self.partitions, group }
            }
            Job::Work { queue } => {
                Subscription::Queue { queue: self.queues[queue].clone(), partitions: self.partitions, group: None }
            }
            Job::Request { producer } => {
                let mut name = Vec::new();
                self.append_inbox(producer as u64, None, &mut name);
                Subscription::Inbox(String::from_utf8_lossy(&name).into_owned())
            }
        }
    }
}

impl Job {
    /// Whether it performs due requests, so that the end of the run waits for it.
    pub(super) fn is_paced(&self, kind: FlowKind) -> bool {
        match self {
            Self::Push { .. } | Self::Request { .. } => true,
            Self::Pop { .. } => matches!(kind, FlowKind::Pop | FlowKind::Backlog),
            Self::Fill { .. } | Self::Work { .. } | Self::Read { .. } => false,
        }
    }
}

/// How many steps the round trips of this plan take.
pub(super) fn steps(plan: &Plan) -> RoundTrip {
    round_trip(plan.driver, plan.style)
}

/// Whether each request of this plan uses a new inbox.
pub(super) fn has_new_inboxes(plan: &Plan) -> bool {
    plan.scenario == Scenario::Churn
}

/// How many requests a requester has in flight. Other drivers open a connection for each.
pub(super) fn calls_per_connection(plan: &Plan) -> usize {
    if plan.driver == DriverKind::Nats || plan.style == Style::Pipelined { plan.depth } else { 1 }
}
