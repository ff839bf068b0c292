//! Leases per message: a [seeded simulation](world) with its [model], [single rules](rules), [bad jobs](bad_jobs), and
//! [many workers](load).

mod bad_jobs;
mod consumers;
mod load;
mod model;
mod rules;
mod wide;
mod world;

use queen_log::LogConfig;
use queen_model::{
    id::message_id,
    options::{Change, OptionsPatch},
    record::{Record, Records},
    request::{Ack, AckRequest, AckStatus, Answer, PopRequest, Popped, PushPart, PushRequest, Request},
    row::CursorRow,
    transaction::TransactionRequest,
};

use crate::{
    directed::{self, Node, TENANT},
    stale_options::configure,
};

/// The configuration of a broker that has its store to itself.
fn alone(usual: LogConfig) -> LogConfig {
    LogConfig { refresh_intervals_us: None, tells: false, ..usual }
}

fn mode(has_message_leases: bool) -> OptionsPatch {
    OptionsPatch { has_message_leases: Change::Set(has_message_leases), ..Default::default() }
}

fn parts(payload: &[u8], jobs: u64) -> Vec<PushPart> {
    let mut records = Records::default();
    (0..jobs).for_each(|_| records.push(&Record { payload, ..Record::default() }));
    vec![PushPart::new("q".into(), "0".into(), records)]
}

fn push(node: &mut Node, payload: &[u8], jobs: u64) {
    for pushed in (0..jobs).step_by(500) {
        node.ask(0, Request::Push(PushRequest { tenant: TENANT, parts: parts(payload, 500.min(jobs - pushed)) }));
    }
}

/// Gives a node one partition with leases per message.
fn with_jobs(mut node: Node, jobs: u64) -> Node {
    configure(&mut node, 0, mode(true));
    push(&mut node, b"1", jobs);
    node
}

/// The only cursor of a node.
fn cursor(node: &Node) -> &CursorRow {
    node.store.cursors.values().next().expect("the group has popped")
}

pub fn pop(batch: u64, wait_ms: u64) -> PopRequest {
    let Request::Pop(usual) = directed::pop(wait_ms, false) else { unreachable!("a pop") };
    PopRequest { batch: batch as u32, ..usual }
}

fn take(node: &mut Node, broker: usize, batch: u64) -> Popped {
    match node.ask(broker, Request::Pop(pop(batch, 0))) {
        Answer::Popped(popped) => popped,
        other => panic!("{other:?}"),
    }
}

fn offsets(popped: &Popped) -> Vec<u64> {
    popped.runs.iter().flat_map(|run| &run.slices).flat_map(|slice| slice.from..slice.to).collect()
}

/// The acks that complete the messages of a pop.
fn completions(popped: &Popped) -> Vec<Ack> {
    let slices = popped.runs.iter().flat_map(|run| run.slices.iter().map(move |slice| (run, slice)));
    let messages = slices.flat_map(|(run, slice)| (slice.from..slice.to).map(move |at| (run, &slice.segment, at)));
    let acks = messages.map(|(run, segment, offset)| {
        let own = segment.record(offset).id.map(|id| String::from_utf8_lossy(id).into_owned());
        let id = own.unwrap_or_else(|| message_id(run.number, offset, segment.stamp_at(offset)).to_string());
        let (partition, lease, status) = (Some(run.partition_id), Some(popped.lease), AckStatus::Completed);
        Ack { partition, transaction_id: Some(id.into()), status, lease, error: None, retry_after_ms: None }
    });
    acks.collect()
}

fn delayed(ack: &Ack, delay_ms: u32) -> Ack {
    Ack { status: AckStatus::Failed, retry_after_ms: Some(delay_ms), ..ack.clone() }
}

fn acks_of(group: &str, acks: Vec<Ack>) -> AckRequest {
    AckRequest { tenant: TENANT, group: group.into(), acks, clearance: Default::default() }
}

fn transaction(acks: AckRequest) -> Box<TransactionRequest> {
    Box::new(TransactionRequest { tenant: TENANT, acks: vec![acks], ..Default::default() })
}
