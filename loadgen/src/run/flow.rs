//! The structure of a scenario: flows of messages, and the connections that produce and consume them.

use std::{
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
};

use super::RunError;
use crate::{
    check::Ledger,
    driver::{OverflowPolicy, RoundTrip, Subscription, round_trip},
    payload,
    plan::{DriverKind, Plan, Scenario, Size, Style},
};

/// How many messages the `pop` scenario keeps in each queue. Brokers allow more by default.
const FILL_LENGTH: u64 = 5_000;

/// How many connections push a backlog, and how many push the messages that are in a log beforehand. A log may have
/// very many partitions, and each producer keeps a sequence for each of them.
const BACKLOG_FILLERS: usize = 16;
const LOG_FILLERS: usize = 2;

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
    pub(super) job: Job,
}

/// The flows and connections of a plan.
pub(super) struct Layout {
    pub(super) flows: Vec<Flow>,
    pub(super) specs: Vec<ConnectionSpec>,
}

impl Flow {
    /// How many messages one due request carries.
    pub(super) fn messages_per_request(&self, plan: &Plan) -> usize {
        match self.kind {
            FlowKind::RequestReply | FlowKind::Parked | FlowKind::Pipe => 1,
            FlowKind::Push
            | FlowKind::Pop
            | FlowKind::PushPop
            | FlowKind::FanOut
            | FlowKind::Log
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

    /// Whether the messages that are missing at the end are lost. A backlog may outlast the run.
    pub(super) fn has_lost_the_rest(&self) -> bool {
        let was_emptied = || self.was_empty_since(self.found_messages_ns.load(Ordering::Relaxed).max(1));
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

    pub(super) fn note_filled(&self, messages: u64) {
        self.filled.fetch_add(messages, Ordering::Relaxed);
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

/// Checks that the plan is possible.
pub(super) fn check(plan: &Plan) -> Result<(), RunError> {
    let refuse = |text: String| Err(RunError::Unsupported(text));
    let counts = [
        ("connections", plan.connections),
        ("pairs", plan.pairs),
        ("depth", plan.depth),
        ("batch", plan.batch),
        ("queues", plan.queues),
        ("partitions", plan.partitions),
        ("groups", plan.groups),
        ("parked", plan.parked),
        ("across", plan.across),
    ];
    if let Some((name, _)) = counts.into_iter().find(|(_, count)| *count == 0) {
        return refuse(format!("{name} is 0, but must be at least 1"));
    }
    if plan.queues.saturating_mul(plan.partitions) > payload::IDS_MAX {
        return refuse(format!(
            "{} queues of {} partitions are too many: use at most {} partitions in all",
            plan.queues,
            plan.partitions,
            payload::IDS_MAX
        ));
    }
    let smallest = match &plan.size {
        Size::Fixed(bytes) => *bytes,
        Size::Uniform { min, .. } => *min,
        // The file is read and checked when the run starts.
        Size::File(_) => payload::BYTES_MIN,
    };
    if smallest < payload::BYTES_MIN {
        let least = payload::BYTES_MIN;
        return refuse(format!("a payload of {smallest} bytes has no room for its checksum: use {least} or more"));
    }
    if plan.across > plan.partitions {
        return refuse(format!(
            "--across {} is more than the {} partitions: raise --partitions",
            plan.across, plan.partitions
        ));
    }
    if plan.across > 1 && !matches!(plan.driver, DriverKind::Durable | DriverKind::Kafka) {
        return refuse(
            "only durable queues support a push to several partitions: use durable-push, or --across 1".into(),
        );
    }
    if !plan.topic_configs.0.is_empty() && plan.driver != DriverKind::Kafka {
        return refuse("only Kafka has topic configs: use a kafka:// target, or leave out --topic-configs".into());
    }
    if plan.is_sharded && plan.driver != DriverKind::Queen {
        return refuse("only Queen's ephemeral queues can be sharded: leave out --sharded".into());
    }
    if !(0.0..=1.0).contains(&plan.incompressible) {
        return refuse(format!("the incompressible share is {}, but must be from 0 to 1", plan.incompressible));
    }
    match (plan.driver, plan.scenario, plan.style) {
        (DriverKind::Queen | DriverKind::Nats | DriverKind::Redis | DriverKind::Rembus, scenario, _)
            if scenario.is_durable() =>
        {
            refuse(
                "durable scenarios need durable queues: use --driver durable, the default for http:// targets".into(),
            )
        }
        (DriverKind::Durable, Scenario::RequestReply | Scenario::Churn, Style::Verbs) => {
            refuse("durable queues have no request and exchange: use --style push-pop".into())
        }
        (DriverKind::Kafka, Scenario::Push | Scenario::DurablePush, _) => Ok(()),
        (
            DriverKind::Kafka,
            Scenario::Pop | Scenario::RequestReply | Scenario::Churn | Scenario::Parked | Scenario::Mixed,
            _,
        ) => refuse("the Kafka driver runs only push, push-pop, fan-out and the durable scenarios".into()),
        (DriverKind::Kafka, ..) if plan.depth > 1 => {
            refuse("a Kafka fetch needs the offsets from the previous one: use --depth 1".into())
        }
        (DriverKind::Nats, Scenario::Pop, _) => {
            refuse("core NATS stores no messages to pop: use push-pop, or another driver".into())
        }
        (DriverKind::Rembus, scenario, _)
            if plan.partitions > 1
                || !matches!(scenario, Scenario::RequestReply | Scenario::Churn | Scenario::FanOut) =>
        {
            refuse("Rembus has methods and topics, not queues: use request-reply or fan-out, without partitions".into())
        }
        (DriverKind::Redis, Scenario::FanOut | Scenario::Mixed, _) => {
            refuse("Redis lists have no consumer groups: use push-pop or request-reply, or another driver".into())
        }
        (DriverKind::Redis, Scenario::RequestReply | Scenario::Churn, Style::Verbs) => {
            refuse("Redis has no request and exchange: use --style push-pop".into())
        }
        _ => Ok(()),
    }
}

/// The layout of a valid plan over this many executors, for the run of this number.
pub(super) fn lay_out(plan: &Plan, executors: usize, run: u32) -> Layout {
    let kinds: &[FlowKind] = match plan.scenario {
        Scenario::Push => &[FlowKind::Push],
        Scenario::Pop => &[FlowKind::Pop],
        Scenario::PushPop => &[FlowKind::PushPop],
        Scenario::RequestReply | Scenario::Churn => &[FlowKind::RequestReply],
        Scenario::FanOut => &[FlowKind::FanOut],
        Scenario::Parked => &[FlowKind::Parked],
        Scenario::DurablePush => &[FlowKind::Log],
        Scenario::DurablePop => &[FlowKind::Backlog],
        Scenario::DurablePipe => &[FlowKind::Pipe],
        Scenario::Mixed => &[FlowKind::PushPop, FlowKind::RequestReply, FlowKind::FanOut],
    };
    let mut layout = Layout { flows: Vec::new(), specs: Vec::new() };
    for &kind in kinds {
        let connections = plan.connections.div_ceil(kinds.len());
        let pairs = plan.pairs.div_ceil(kinds.len());
        add_flow(&mut layout, plan, kind, connections, pairs, executors, run);
    }
    layout
}

fn add_flow(
    layout: &mut Layout,
    plan: &Plan,
    kind: FlowKind,
    connections: usize,
    pairs: usize,
    executors: usize,
    run: u32,
) {
    let queues = match kind {
        FlowKind::Parked => plan.parked,
        FlowKind::Pipe => pairs,
        _ => plan.queues,
    };
    let partitions = match kind {
        FlowKind::RequestReply | FlowKind::Parked | FlowKind::Pipe => 1,
        _ => plan.partitions,
    };
    let mut jobs = Vec::new();
    let mut add = |executor: usize, job: Job| jobs.push((executor % executors, job));
    // Consumers first, so that they wait before anything is sent.
    let mut consumers = 0;
    match kind {
        FlowKind::Push => {}
        FlowKind::Log => (0..queues).for_each(|queue| add(queue, Job::Read { queue })),
        FlowKind::Pop | FlowKind::PushPop | FlowKind::Backlog => {
            // Without a consumer group, Kafka consumers cannot share a topic.
            consumers = if plan.driver == DriverKind::Kafka { queues } else { connections.max(queues) };
            (0..consumers).for_each(|consumer| {
                add(consumer, Job::Pop { queue: consumer % queues, group: None, partition: None })
            });
        }
        FlowKind::FanOut => {
            for queue in 0..queues {
                let groups = (0..plan.groups).map(Some);
                groups.for_each(|group| add(queue + group.unwrap_or(0), Job::Pop { queue, group, partition: None }));
            }
        }
        FlowKind::Parked | FlowKind::Pipe => {
            (0..queues).for_each(|queue| add(queue, Job::Pop { queue, group: None, partition: None }));
        }
        FlowKind::RequestReply => {
            let workers = pairs.max(queues);
            (0..workers).for_each(|worker| add(worker, Job::Work { queue: worker % queues }));
        }
    }
    let producers = match kind {
        FlowKind::Log => {
            (0..connections).for_each(|producer| add(producer, Job::Push { producer }));
            let fillers = if plan.prefill > 0 { LOG_FILLERS } else { 0 };
            (connections..connections + fillers).for_each(|producer| {
                add(producer, Job::Fill { producer, queues: (0..queues).collect() });
            });
            connections + fillers
        }
        FlowKind::Push | FlowKind::PushPop => {
            (0..connections).for_each(|producer| add(producer, Job::Push { producer }));
            connections
        }
        FlowKind::FanOut => {
            add(0, Job::Push { producer: 0 });
            1
        }
        FlowKind::Parked => {
            let pushers = connections.min(queues);
            (0..pushers).for_each(|producer| add(producer, Job::Push { producer }));
            pushers
        }
        FlowKind::Backlog if plan.prefill == 0 => 0,
        FlowKind::Backlog => {
            (0..BACKLOG_FILLERS).for_each(|producer| {
                add(producer, Job::Fill { producer, queues: (0..queues).collect() });
            });
            BACKLOG_FILLERS
        }
        FlowKind::Pipe => {
            (0..pairs).for_each(|producer| add(producer, Job::Push { producer }));
            pairs
        }
        FlowKind::Pop => {
            let fillers = executors.min(queues);
            (0..fillers).for_each(|producer| {
                let queues = (producer..queues).step_by(fillers).collect();
                add(producer, Job::Fill { producer, queues });
            });
            fillers
        }
        FlowKind::RequestReply => {
            let requesters = pairs * plan.depth;
            (0..requesters).for_each(|producer| add(producer % pairs, Job::Request { producer }));
            requesters
        }
    };
    let flow = layout.flows.len();
    layout.specs.extend(jobs.into_iter().map(|(executor, job)| ConnectionSpec { flow, executor, job }));
    // With one consumer per queue, the messages of each partition arrive in order. A requester has one round trip at a
    // time, and a late reply belongs to an earlier request that it gave up.
    let is_ordered = match kind {
        FlowKind::Pop | FlowKind::PushPop => consumers == queues,
        FlowKind::FanOut | FlowKind::Log | FlowKind::Pipe => true,
        // Here each consumer checks the order that it sees.
        FlowKind::Backlog => false,
        FlowKind::Push | FlowKind::Parked | FlowKind::RequestReply => false,
    };
    let keys = match kind {
        FlowKind::RequestReply | FlowKind::Parked => 1,
        _ => queues * partitions,
    };
    let groups = if kind == FlowKind::FanOut { plan.groups } else { 1 };
    layout.flows.push(Flow {
        kind,
        queues: (0..queues).map(|queue| format!("lg-{run:06x}-{flow}-{queue}")).collect(),
        inbox_prefix: format!("lg-{run:06x}-{flow}-in-"),
        partitions,
        run,
        ledger: Ledger::new(producers, keys, groups, is_ordered),
        filled: AtomicU64::new(0),
        popped: AtomicU64::new(0),
        found_empty_ns: AtomicU64::new(0),
        found_messages_ns: AtomicU64::new(0),
        reserved: AtomicU64::new(0),
        prefill: plan.prefill as u64,
        arrived: if kind == FlowKind::Pipe { (0..producers).map(|_| AtomicU64::new(0)).collect() } else { Vec::new() },
    });
}

/// How many steps the round trips of this plan take.
pub(super) fn steps(plan: &Plan) -> RoundTrip {
    round_trip(plan.driver, plan.style)
}

/// Whether each request of this plan uses a new inbox.
pub(super) fn has_new_inboxes(plan: &Plan) -> bool {
    plan.scenario == Scenario::Churn
}
