//! Consumers that die while they hold a lease: how their deliveries are counted, and what `deliveryLimit` does.

use queen_model::{
    options::{Change, OptionsPatch},
    request::{Ack, AckRequest, AckStatus, Answer, PopRequest, Popped, Request},
    row::QUEUE_MODE,
};
use queen_testing::{Random, seeds};

use crate::directed::{Node, TENANT, pop};

/// Two brokers and a queue with messages whose ids are their offsets.
fn with_messages(count: u64, patch: OptionsPatch) -> Node {
    let mut node = Node::new(2);
    node.ask(0, Request::Configure { tenant: TENANT, queue: "q".into(), patch: Box::new(patch) });
    let ids: Vec<_> = (0..count).map(|offset| offset.to_string()).collect();
    node.push(0, &ids.iter().map(String::as_str).collect::<Vec<_>>());
    node
}

fn limit(deliveries: i64) -> OptionsPatch {
    OptionsPatch { delivery_limit: Change::Set(deliveries), ..OptionsPatch::default() }
}

/// Pops after all earlier leases have expired.
fn pop_later(node: &mut Node, broker: usize, batch: u32) -> Popped {
    node.now_us += 400_000_000;
    let Request::Pop(request) = pop(0, false) else { unreachable!("a pop") };
    match node.ask(broker, Request::Pop(PopRequest { batch, ..request })) {
        Answer::Popped(popped) => popped,
        other => panic!("{other:?}"),
    }
}

/// The offset and the attempt of each message.
fn attempts(popped: &Popped) -> Vec<(u64, u64)> {
    let Some(run) = popped.runs.first() else { return Vec::new() };
    run.slices.iter().flat_map(|slice| slice.from..slice.to).map(|offset| (offset, run.attempt(offset))).collect()
}

fn ack(node: &mut Node, broker: usize, popped: &Popped, offset: u64, status: AckStatus) {
    let (partition, lease) = (Some(popped.runs[0].partition_id), Some(popped.lease));
    let acks = vec![Ack {
        partition,
        transaction_id: Some(offset.to_string().into()),
        status,
        lease,
        error: None,
        retry_after_ms: None,
    }];
    let answer = node.ask(
        broker,
        Request::Ack(AckRequest { tenant: TENANT, group: QUEUE_MODE.into(), acks, clearance: Default::default() }),
    );
    assert!(matches!(&answer, Answer::Acked(acked) if acked[0].result.is_ok()), "{answer:?}");
}

fn dead_offsets(node: &Node) -> Vec<u64> {
    node.store.dead.iter().map(|letter| letter.offset).collect()
}

#[test]
fn every_expired_lease_counts_for_the_messages_that_it_held() {
    let mut node = with_messages(3, OptionsPatch::default());
    assert_eq!(attempts(&pop_later(&mut node, 0, 2)), [(0, 1), (1, 1)]);
    assert_eq!(attempts(&pop_later(&mut node, 1, 1)), [(0, 2)]);
    for attempt in 3..20 {
        let popped = pop_later(&mut node, attempt as usize % 2, 3);
        assert_eq!(attempts(&popped), [(0, attempt), (1, attempt - 1), (2, attempt - 2)]);
    }
    assert!(node.store.dead.is_empty(), "there is no limit by default");
}

#[test]
fn failures_and_expired_leases_share_the_delivery_limit() {
    for dies_first in [true, false] {
        let mut node = with_messages(2, limit(2));
        for (attempt, dies) in [(1, dies_first), (2, !dies_first)] {
            let popped = pop_later(&mut node, 0, 1);
            assert_eq!(attempts(&popped), [(0, attempt)]);
            if !dies {
                ack(&mut node, 0, &popped, 0, AckStatus::Failed);
            }
        }
        assert_eq!(attempts(&pop_later(&mut node, 1, 1)), [(1, 1)]);
        assert_eq!(dead_offsets(&node), [0]);
    }
}

#[test]
fn a_queue_without_dead_letters_drops_the_message() {
    let off = Change::Set(false);
    let mut node = with_messages(2, OptionsPatch { dead_letter_queue: off, dlq_after_max_retries: off, ..limit(1) });
    pop_later(&mut node, 0, 1);
    assert_eq!(attempts(&pop_later(&mut node, 0, 1)), [(1, 1)]);
    assert!(node.store.dead.is_empty());
}

#[test]
fn a_returned_lease_counts_only_if_its_messages_had_reached_the_consumer() {
    for had_reached in [false, true] {
        let mut node = with_messages(1, limit(1));
        let popped = pop_later(&mut node, 0, 1);
        let (tenant, group, lease) = (TENANT, QUEUE_MODE.into(), popped.lease.expect("a lease"));
        let partitions = vec![popped.runs[0].partition_id];
        node.ask(
            0,
            if had_reached {
                Request::Abandon { tenant, group, lease, partitions }
            } else {
                Request::Requeue { tenant, group, lease, partitions }
            },
        );
        assert_eq!(node.pop(0).runs.is_empty(), had_reached);
        assert_eq!(node.store.dead.len(), usize::from(had_reached));
    }
}

#[test]
fn only_the_messages_that_kill_their_consumer_become_dead_letters() {
    const MESSAGES: u64 = 30;
    for seed in seeds(6) {
        let (mut random, deliveries_max) = (Random::new(seed), 2 + seed % 3);
        let mut node = with_messages(MESSAGES, limit(deliveries_max.cast_signed()));
        let fatal: Vec<_> = (0..MESSAGES).filter(|_| random.chance(15)).collect();
        let (mut deliveries, mut done) = ([0; MESSAGES as usize], Vec::new());
        let batch = 1 + random.below(8_u32);
        while let popped = pop_later(&mut node, random.below(2), batch)
            && !popped.runs.is_empty()
        {
            let run = attempts(&popped);
            for &(offset, attempt) in &run {
                deliveries[offset as usize] += 1;
                assert_eq!(attempt, deliveries[offset as usize], "seed {seed}, offset {offset}");
                assert!(attempt <= deliveries_max, "seed {seed}, offset {offset}");
            }
            // The consumer acks each message, or the whole run at its end.
            let alive: Vec<_> = run.iter().map(|(offset, _)| *offset).take_while(|at| !fatal.contains(at)).collect();
            if let Some(&last) = alive.last().filter(|_| alive.len() == run.len() || seed % 2 == 0) {
                ack(&mut node, random.below(2), &popped, last, AckStatus::Completed);
                done.extend(alive);
            }
        }
        assert_eq!(dead_offsets(&node), fatal, "seed {seed}");
        assert_eq!(done.len() + fatal.len(), MESSAGES as usize, "seed {seed}");
    }
}
