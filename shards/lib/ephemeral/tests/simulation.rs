//! Deterministic simulation of the engine against a tiny model: one engine alone, and two engines that exchange
//! partitions. Also of a queue that is sharded over several.
//!
//! A failure prints its seed, its step and the operations before it.

mod sim;

use queen_testing::{is_one_seed, seeds};

/// Long enough for queues to fill, age and be collected; short enough for many seeds.
const OPERATIONS_PER_SEED: u64 = 2_000;

#[test]
fn the_engine_answers_as_the_model_does() {
    let (mut runs, mut totals) = (0, [0; 9]);
    for seed in seeds(6) {
        runs += 1;
        let mut world = sim::world::World::new(seed);
        for _ in 0..OPERATIONS_PER_SEED {
            world.step();
        }
        let stats = world.stats();
        let drops = stats.dropped;
        let [bytes, queues] = world.refused();
        let counts = [
            stats.pushed,
            stats.popped,
            stats.acked,
            drops.bounds,
            drops.ttl,
            drops.retry,
            stats.late_replies,
            bytes,
            queues,
        ];
        for (sum, count) in totals.iter_mut().zip(counts) {
            *sum += count;
        }
    }
    println!(
        "pushed, popped, acked, dropped for bounds, ttl, retry, late replies, refused for a tenant's bytes, queues: \
         {totals:?}"
    );
    // If the generator no longer triggers a rule, this test says nothing about that rule.
    assert!(totals.iter().all(|&count| count > runs) || is_one_seed());
}

#[test]
fn partitions_move_between_two_engines_as_between_two_models() {
    let (mut runs, mut totals) = (0, [0; 6]);
    for seed in seeds(4) {
        runs += 1;
        let mut pair = sim::pair::Pair::new(seed);
        for _ in 0..OPERATIONS_PER_SEED {
            pair.step();
        }
        pair.drain();
        let counts = &pair.counts;
        let counts = [
            counts.adopted,
            counts.in_front,
            counts.refused,
            counts.served,
            counts.left_behind,
            counts.expired_on_the_way,
        ];
        for (sum, count) in totals.iter_mut().zip(counts) {
            *sum += count;
        }
    }
    println!("adopted, in front, refused, served a pop, left unwritten answers behind, dropped on arrival: {totals:?}");
    assert!(totals.iter().all(|&count| count > runs) || is_one_seed());
}

#[test]
fn pops_without_a_partition_get_every_message_of_a_sharded_queue_once() {
    let mut totals = [0; 3];
    for seed in seeds(24) {
        let mut node = sim::parts::Node::new(seed);
        (0..OPERATIONS_PER_SEED).for_each(|_| node.step());
        node.settle();
        totals.iter_mut().zip(node.counts).for_each(|(sum, count)| *sum += count);
    }
    println!("refused, looks cancelled, given back: {totals:?}");
    assert!(totals.iter().all(|&count| count > 0) || is_one_seed());
}

#[test]
fn each_call_ends_once_and_one_with_a_deadline_neither_runs_twice_nor_stays() {
    let mut totals = std::collections::BTreeMap::<_, u64>::new();
    for seed in seeds(12) {
        let mut brokers = sim::calls::Brokers::new(seed);
        (0..OPERATIONS_PER_SEED).for_each(|_| brokers.step());
        brokers.settle();
        brokers.counts.into_iter().for_each(|(what, count)| *totals.entry(what).or_default() += count);
    }
    let kinds = ["dropped", "full", "handed over", "in doubt", "no_worker", "too_late", "withdrawn"];
    assert!(totals.keys().eq(&kinds) || is_one_seed(), "{totals:?}");
}
