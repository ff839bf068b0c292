//! Members of a share group whose claims name a topic, and not each of its partitions.

use queen_coop as coop;
use queen_log::LogConfig;
use queen_model::{
    id::Uuid,
    kafka::{
        request::{PartitionKey, TopicPartition},
        share::{Indexes, ShareRequest, ShareTerms, TopicClaim},
    },
    request::{Answer, PushPart, PushRequest, Request, Start},
};

use super::{alone, parts};
use crate::directed::{Node, TENANT, is_commit};

/// Gives each of these partitions a record.
fn push(node: &mut Node, indexes: impl Iterator<Item = u32>) {
    let part = |index: u32| PushPart { partition: index.to_string().into(), ..parts(b"1", 1).remove(0) };
    node.ask(0, Request::Push(PushRequest { tenant: TENANT, parts: indexes.map(part).collect() }));
}

fn claim(node: &Node, indexes: &Indexes, records_max: u32, wait_ms: u64) -> Request {
    let key = PartitionKey { topic: node.store.queue(TENANT, "q").expect("the queue").id, index: 0 };
    Request::Share(Box::new(ShareRequest {
        tenant: TENANT,
        group: "g".into(),
        lease: Uuid([1; 16]),
        terms: ShareTerms { start: Start::All, lock_ms: 30_000, deliveries_max: 5 },
        settles: Vec::new(),
        claims: Vec::new(),
        topics: vec![TopicClaim { first: TopicPartition { name: "q".into(), key }, indexes: indexes.clone() }],
        records_max,
        bytes_max: 1 << 20,
        wait_ms,
    }))
}

fn served(answer: Answer) -> Vec<u32> {
    let Answer::Shared(answer) = answer else { panic!("{answer:?}") };
    answer.claimed.iter().map(|(key, _)| key.index).collect()
}

/// The partitions that a claim gets records of.
fn take(node: &mut Node, broker: usize, indexes: &Indexes, records_max: u32) -> Vec<u32> {
    served(node.ask(broker, claim(node, indexes, records_max, 0)))
}

fn drain(node: &mut Node, broker: usize, indexes: &Indexes) -> Vec<u32> {
    let mut all = Vec::new();
    while let more @ [_, ..] = &take(node, broker, indexes, 500)[..] {
        all.extend(more);
    }
    all.sort_unstable();
    all
}

#[test]
fn an_empty_claim_costs_the_same_with_8_and_with_2000_partitions_even_if_others_have_records() {
    let units = [8, 2000].map(|width| {
        let mut node = Node::with_config(1, |usual| LogConfig { cache_bytes: 256 << 20, ..alone(usual) });
        push(&mut node, 0..width);
        node.now_us += 1_000_000;
        let indexes = Indexes::new((0..width).filter(|index| index % 50 != 1).collect());
        let Request::Share(mut request) = claim(&node, &indexes, 500, 0) else { unreachable!("a claim") };
        request.terms.start = Start::New;
        assert!(served(node.ask(0, Request::Share(request.clone()))).is_empty());
        node.now_us += 1000;
        push(&mut node, (1..width).step_by(50));
        assert!(take(&mut node, 0, &indexes, 500).is_empty());
        // The node's own turns would check the log's invariants.
        let log = &mut node.brokers[0];
        coop::refill(1 << 30);
        for token in 0..100 {
            log.submit(token, Request::Share(request.clone()), node.now_us);
            log.turn(node.now_us);
            assert!(served(log.take_answers().remove(0).1).is_empty());
        }
        (1 << 30) - coop::left_units()
    });
    assert!(units[0] > 0 && units[1] <= units[0] + units[0] / 4, "{units:?}");
}

#[test]
fn partitions_take_turns() {
    let (mut node, indexes) = (Node::with_config(1, alone), Indexes::new((0..32).collect()));
    (0..3).for_each(|_| push(&mut node, 0..32));
    let mut turns = Vec::from_iter((0..32).flat_map(|_| take(&mut node, 0, &indexes, 1)));
    turns.sort_unstable();
    assert_eq!(turns, Vec::from_iter(0..32));
}

#[test]
fn each_new_record_wakes_a_member_and_an_expired_one_returns() {
    let (mut node, indexes) = (Node::with_config(1, alone), Indexes::new((0..100).collect()));
    push(&mut node, 0..1);
    assert_eq!(drain(&mut node, 0, &indexes), [0]);
    let tokens = [(); 3].map(|()| node.start(0, claim(&node, &indexes, 1, 5000)));
    push(&mut node, [0, 70].into_iter());
    let mut woken = Vec::from_iter(tokens.into_iter().filter_map(|token| node.answer(token)).flat_map(served));
    woken.sort_unstable();
    assert_eq!(woken, [0, 70]);
    node.now_us += 6_000_000;
    node.run_until_idle();
    node.now_us += 25_000_000;
    assert_eq!(drain(&mut node, 0, &indexes), [0, 70]);
}

#[test]
fn no_record_is_missed_if_another_broker_writes_it_or_its_partition_does_not_fit_into_memory() {
    let (mut node, indexes) = (Node::with_memory(2, 1 << 20, 1 << 20), Indexes::new((0..4000).collect()));
    for (width, step) in [(3000, 1), (4000, 7)] {
        push(&mut node, (0..width).step_by(step));
        assert_eq!(drain(&mut node, 1, &indexes), Vec::from_iter((0..width).step_by(step)));
    }
}

#[test]
fn a_claim_that_is_cancelled_during_its_commit_still_gets_its_records() {
    let (mut node, indexes) = (Node::with_config(1, alone), Indexes::new(vec![0]));
    push(&mut node, 0..1);
    node.holds = Some((0, is_commit));
    let request = claim(&node, &indexes, 1, 5000);
    let key = node.brokers[0].submit(u64::MAX, request, node.now_us);
    node.run_until_idle();
    node.brokers[0].cancel(key, node.now_us);
    node.release();
    assert_eq!(node.answer(u64::MAX).map(served), Some(vec![0]));
}
