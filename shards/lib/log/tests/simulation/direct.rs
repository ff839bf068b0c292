//! The batches of queues with direct writes.

use queen_log::{Log, LogConfig};
use queen_model::{
    kafka::{
        batch::{BatchRecord, BatchWriter},
        epochs::Restart,
        request::{PartitionKey, ProducePart, ProduceRequest, TopicPartition},
    },
    options::{CLEANUP_POLICY, DIRECT_WRITES, OptionsPatch, TopicPatch},
    record::{Record, Records},
    request::{Answer, PushPart, PushRequest, Request},
    store::{StoreFailure, Work},
    transaction::TransactionRequest,
};

use crate::{
    clients::TENANT,
    directed::{Node, is_commit, pop},
    pipeline::{finish_oldest, first_offset, in_flight},
};

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;
const GATHER_US: u64 = 10_000;

fn config(name: &str, value: &str) -> OptionsPatch {
    TopicPatch { configs: vec![(name.into(), Some(value.into()))], ..TopicPatch::default() }.into()
}

/// Turns the option on or off.
pub fn switch(is_on: bool) -> OptionsPatch {
    config(DIRECT_WRITES, &is_on.to_string())
}

/// Gives a simulated broker direct writes, for which a few small messages are worth an upload.
pub fn enable(log: &mut Log<u64>) {
    log.enable_direct_writes();
    log.set_upload_bytes_min(40);
}

fn configure(node: &mut Node, queue: &str, patch: OptionsPatch) {
    node.ask(0, Request::Configure { tenant: TENANT, queue: queue.into(), patch: Box::new(patch) });
}

/// Two brokers with four lanes each. The first has direct writes for `q` and `r`, and its uploads are held back.
fn node() -> Node {
    let mut node = Node::with_config(2, |usual| LogConfig { cache_bytes: 64 * MIB, ..usual });
    // No pause for other brokers falls into the next second.
    node.now_us = node.now_us.next_multiple_of(1 << 22) + 100_000;
    node.brokers[0].enable_direct_writes();
    ["q", "r"].into_iter().for_each(|queue| configure(&mut node, queue, switch(true)));
    node.holds = Some((0, |work| matches!(work, Work::Commit(batch) if batch.is_direct)));
    node
}

fn parts(queue: &str, partition: usize, bytes: usize) -> Vec<PushPart> {
    let mut records = Records::default();
    records.push(&Record { payload: &vec![b'1'; bytes], ..Record::default() });
    vec![PushPart::new(queue.into(), partition.to_string().into(), records)]
}

fn push(node: &mut Node, queue: &str, partition: usize, bytes: usize) -> u64 {
    node.start(0, Request::Push(PushRequest { tenant: TENANT, parts: parts(queue, partition, bytes) }))
}

fn wait(node: &mut Node, for_us: u64) {
    node.now_us += for_us;
    node.run_until_idle();
}

/// Pushes a full segment, and waits until its batch is due.
fn push_segment(node: &mut Node, queue: &str, partition: usize) -> u64 {
    let token = push(node, queue, partition, MIB);
    wait(node, GATHER_US);
    token
}

/// Sends a small batch to the first partition of each topic.
fn produce(node: &mut Node, topics: &[&str]) -> u64 {
    let parts = topics.iter().map(|&name| {
        let topic = node.store.queues.values().find(|row| &*row.name == name).expect("the topic exists").id;
        let mut bytes = Vec::new();
        let mut writer = BatchWriter::new(&mut bytes);
        writer.push(&BatchRecord::default());
        writer.finish(None);
        let to = TopicPartition { name: name.into(), key: PartitionKey { topic, index: 0 } };
        ProducePart { to, bytes: bytes.into(), has_predecessor: false }
    });
    let parts = parts.collect();
    node.start(0, Request::Produce(ProduceRequest { tenant: TENANT, transaction: None, parts }))
}

#[test]
fn a_batch_gathers_one_queue_for_ten_milliseconds() {
    let mut node = node();
    push(&mut node, "q", 0, 200 * KIB);
    wait(&mut node, 1);
    push(&mut node, "r", 0, 256 * KIB);
    wait(&mut node, GATHER_US - 2);
    push(&mut node, "q", 1, 56 * KIB);
    assert_eq!((node.held.len(), node.brokers[0].next_time_us()), (0, Some(node.now_us + 1)));
    wait(&mut node, 2);
    assert_eq!(in_flight(&node), [(2, None), (1, None)]);
}

#[test]
fn full_batches_leave_at_once_on_half_the_lanes_and_plain_queues_pass_them() {
    let mut node = node();
    let pushes: Vec<_> = (0..16).map(|partition| push(&mut node, "q", partition, MIB)).collect();
    assert_eq!(in_flight(&node), [(4, None), (4, None)]);
    let plain = push(&mut node, "plain", 0, 1);
    assert_eq!(first_offset(&mut node, plain), 0);
    finish_oldest(&mut node);
    assert_eq!(in_flight(&node), [(4, None), (4, None)]);
    node.release();
    assert!(pushes.into_iter().all(|push| first_offset(&mut node, push) == 0));
}

#[test]
fn a_small_batch_goes_to_the_database() {
    let mut node = node();
    let small = push(&mut node, "q", 0, 255 * KIB);
    wait(&mut node, GATHER_US);
    assert_eq!(first_offset(&mut node, small), 0);
}

#[test]
fn compacted_topics_transactions_and_brokers_without_a_bucket_write_as_usual() {
    let mut node = node();
    configure(&mut node, "r", config(CLEANUP_POLICY, "compact,delete"));
    let compacted = push(&mut node, "r", 0, MIB);
    assert_eq!(first_offset(&mut node, compacted), 0);
    let transaction = TransactionRequest { tenant: TENANT, pushes: parts("q", 0, MIB), ..Default::default() };
    node.ask(0, Request::Transaction(Box::new(transaction)));
    let elsewhere = node.start(1, Request::Push(PushRequest { tenant: TENANT, parts: parts("q", 0, MIB) }));
    assert_eq!((first_offset(&mut node, elsewhere), node.store.direct_batches), (1, 0));
}

#[test]
fn a_partition_has_two_segments_under_way() {
    let mut node = node();
    let pushes = [(); 3].map(|()| push(&mut node, "q", 0, MIB));
    (0..3).for_each(|_| wait(&mut node, GATHER_US));
    assert_eq!(in_flight(&node), [(1, None), (1, Some(0))]);
    finish_oldest(&mut node);
    wait(&mut node, GATHER_US);
    assert_eq!(in_flight(&node), [(1, None), (1, Some(0))]);
    node.release();
    assert_eq!(pushes.map(|push| first_offset(&mut node, push)), [0, 1, 2]);
}

#[test]
fn a_small_follower_joins_the_next_batch() {
    let mut node = node();
    push_segment(&mut node, "q", 0);
    push(&mut node, "q", 0, 200 * KIB);
    wait(&mut node, GATHER_US);
    push(&mut node, "q", 1, 200 * KIB);
    finish_oldest(&mut node);
    assert_eq!(in_flight(&node), [(2, None)]);
}

#[test]
fn busy_partitions_leave_a_lane_to_another_queue() {
    let mut node = node();
    for at in 0..20 {
        push_segment(&mut node, "q", at % 2);
    }
    let other = push(&mut node, "r", 0, 1);
    for _ in 0..6 {
        finish_oldest(&mut node);
        wait(&mut node, GATHER_US);
    }
    assert_eq!(first_offset(&mut node, other), 0);
}

#[test]
fn a_waiting_pop_claims_after_the_upload() {
    let mut node = node();
    let waiting = node.start(0, pop(5000, false));
    push_segment(&mut node, "q", 0);
    finish_oldest(&mut node);
    assert!(matches!(node.answer(waiting), Some(Answer::Popped(popped)) if popped.runs.len() == 1));
    assert_eq!(node.brokers[0].counters().claims_on_append, 0);
}

#[test]
fn a_request_that_waits_for_an_upload_does_not_block_its_plain_partitions() {
    let mut node = node();
    configure(&mut node, "plain", switch(false));
    push_segment(&mut node, "q", 0);
    push_segment(&mut node, "q", 0);
    // Its plain partition has yet to be created, so it waits for both.
    let mixed = produce(&mut node, &["q", "plain"]);
    let behind = produce(&mut node, &["plain"]);
    assert!(matches!(node.answer(behind), Some(Answer::Produced(results)) if results[0].is_ok_and(|it| it.base == 1)));
    assert!(node.answer(mixed).is_none());
}

#[test]
fn no_plain_batch_follows_an_upload_when_the_option_is_turned_off() {
    let mut node = node();
    push_segment(&mut node, "q", 0);
    configure(&mut node, "q", switch(false));
    node.holds = Some((0, is_commit));
    let later = push_segment(&mut node, "q", 0);
    assert_eq!(in_flight(&node), [(1, None)]);
    node.release();
    assert_eq!((first_offset(&mut node, later), node.store.direct_batches), (1, 1));
}

#[test]
fn an_append_whose_uploads_keep_losing_to_another_broker_goes_to_the_database() {
    let mut node = node();
    // An encrypted segment cannot move behind the others.
    node.brokers[0].require_encryption();
    let slow = push_segment(&mut node, "q", 0);
    for _ in 0..6 {
        node.ask(1, Request::Push(PushRequest { tenant: TENANT, parts: parts("q", 0, 1) }));
        finish_oldest(&mut node);
        wait(&mut node, GATHER_US);
    }
    assert_eq!(first_offset(&mut node, slow), 6);
}

#[test]
fn the_requests_of_a_refused_batch_are_tried_in_smaller_ones() {
    let mut node = node();
    push(&mut node, "q", 0, MIB);
    push_segment(&mut node, "q", 1);
    let (job, _) = node.held.remove(0);
    node.brokers[0].done(job, Err(StoreFailure::Refused("no".into())), node.now_us);
    (0..3).for_each(|_| wait(&mut node, GATHER_US));
    assert_eq!(in_flight(&node), [(1, None), (1, None)]);
}

#[test]
fn an_unsent_batch_is_planned_again_after_a_restart_of_the_store() {
    let mut node = node();
    push(&mut node, "q", 0, MIB);
    node.brokers[0].store_has_restarted(Restart { at_us: node.now_us.cast_signed(), last_partition: 1 });
    wait(&mut node, GATHER_US);
    assert_eq!(in_flight(&node), []);
    wait(&mut node, GATHER_US);
    assert_eq!(in_flight(&node), [(1, None)]);
}
