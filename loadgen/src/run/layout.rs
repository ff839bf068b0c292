//! The flows and connections that a scenario has, and the executor and broker of each connection.

use super::flow::{ConnectionSpec, Flow, FlowKind, Job, calls_per_connection};
use crate::{
    check::Ledger,
    plan::{DriverKind, Plan, Scenario},
};

/// How many connections push a backlog, and how many push the messages that are in a log beforehand. A log may have
/// very many partitions, and each producer keeps a sequence for each of them.
const BACKLOG_FILLERS: usize = 16;
const LOG_FILLERS: usize = 2;

/// The flows and connections of a plan.
pub(super) struct Layout {
    pub(super) flows: Vec<Flow>,
    pub(super) specs: Vec<ConnectionSpec>,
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
        Scenario::Jobs if plan.prefill > 0 => &[FlowKind::Backlog],
        Scenario::Jobs => &[FlowKind::Jobs],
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

/// Gives each connection its first broker. The first consumer is not where the first producer is, so that even the
/// messages of a single pair cross brokers.
pub(super) fn spread(specs: &mut [ConnectionSpec], brokers: usize) {
    let (mut producers, mut consumers) = (0, 1);
    for spec in specs {
        let is_producer = matches!(spec.job, Job::Push { .. } | Job::Fill { .. } | Job::Request { .. });
        let next = if is_producer { &mut producers } else { &mut consumers };
        spec.broker = *next % brokers;
        *next += 1;
    }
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
        FlowKind::Pop | FlowKind::PushPop | FlowKind::Backlog | FlowKind::Jobs => {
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
        FlowKind::Push | FlowKind::PushPop | FlowKind::Jobs => {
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
            let requesters = pairs * plan.depth / calls_per_connection(plan);
            (0..requesters).for_each(|producer| add(producer % pairs, Job::Request { producer }));
            requesters
        }
    };
    let flow = layout.flows.len();
    layout.specs.extend(jobs.into_iter().map(|(executor, job)| ConnectionSpec { flow, executor, broker: 0, job }));
    // With one consumer per queue, the messages of each partition arrive in order. Replies come in any order.
    let is_ordered = match kind {
        FlowKind::Pop | FlowKind::PushPop => consumers == queues,
        FlowKind::FanOut | FlowKind::Log | FlowKind::Pipe => true,
        // Here each consumer checks the order that it sees.
        FlowKind::Backlog => false,
        FlowKind::Push | FlowKind::Parked | FlowKind::RequestReply | FlowKind::Jobs => false,
    };
    let keys = match kind {
        FlowKind::RequestReply | FlowKind::Parked => 1,
        _ => queues * partitions,
    };
    let groups = if kind == FlowKind::FanOut { plan.groups } else { 1 };
    let ledger = Ledger::new(producers, keys, groups, is_ordered);
    layout.flows.push(Flow::new(plan, kind, run, flow, queues, partitions, ledger));
}
