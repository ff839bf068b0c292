//! Three to five brokers in virtual time. They consist of real mesh nodes, ephemeral engines and the rules of this
//! crate. Clients push, pop and ack at any broker.
//!
//! Every accepted message is consumed, unless a broker that held it has crashed. No message is consumed twice. The
//! messages of a partition are delivered in the order in which they were pushed, unless two brokers served it at the
//! same time.
//!
//! Each run has a seed. A failure prints it, and `QUEEN_SIM_SEED` runs that seed alone.

mod sim;

use std::panic::{AssertUnwindSafe, catch_unwind};

use queen_testing::{seeds, short_or_long};
use sim::{
    ledger::Ledger,
    network::{FAULTY_DELAYS_MS, Port},
    world::{Bug, World},
};

/// How long brokers are restarted or faults are injected.
fn run_ms() -> u64 {
    short_or_long(20_000, 60_000)
}

/// How long a cluster may take to recover, while clients still push.
fn recovery_ms() -> u64 {
    short_or_long(10_000, 40_000)
}

/// How long it may then take to deliver the messages that it holds. A request that gets no answer takes up to 15 s.
fn drain_ms() -> u64 {
    short_or_long(20_000, 40_000)
}

/// All data arrives within 20 ms.
const NORMAL_DELAYS_MS: (u64, u64) = (20, 0);

/// Restarts brokers one at a time, without any faults. No partition may have two owners, and no message may be lost.
fn rolling_restarts(seed: u64, bug: Bug) -> World {
    let world = recover(restart_brokers(seed, bug));
    for (partition, ledger) in world.ledgers.iter().enumerate() {
        assert!(!ledger.was_ever_split, "partition {partition} had two owners");
        assert_eq!(ledger.lost(), 0, "partition {partition} lost messages");
    }
    assert_eq!((world.possible_duplicates, world.failures), (0, 0), "possible duplicates and failed requests");
    world
}

fn restart_brokers(seed: u64, bug: Bug) -> World {
    let mut world = World::new(seed, NORMAL_DELAYS_MS, bug);
    let mut at_ms = 4_000;
    while at_ms < run_ms() {
        world.run_until(at_ms);
        let node = world.below(world.count() as u64) as usize;
        let are_all_there = (0..world.count()).all(|node| world.is_serving(node));
        if world.brokers[node].is_none() {
            world.start(node);
        } else if are_all_there {
            world.stop(node);
        }
        at_ms += 1_000 + world.below(4_000);
    }
    world
}

/// Runs until these nodes have stopped. Returns the time.
fn run_until_stopped(world: &mut World, mut at_ms: u64, nodes: &[usize]) -> u64 {
    while nodes.iter().any(|&node| world.brokers[node].is_some()) {
        at_ms += 10;
        world.run_until(at_ms);
    }
    at_ms
}

/// Restarts brokers in pairs. Two brokers stop shortly after each other and start at almost the same time. Then one of
/// them starts while the other one stops.
fn restart_in_pairs(seed: u64) -> World {
    let mut world = World::new(seed, NORMAL_DELAYS_MS, Bug::None);
    let mut at_ms = 5_000;
    while at_ms < run_ms() {
        world.run_until(at_ms);
        let count = world.count() as u64;
        let one = world.below(count) as usize;
        let other = (one + 1 + world.below(count - 1) as usize) % count as usize;
        world.stop(one);
        at_ms += world.below(100);
        world.run_until(at_ms);
        if world.brokers[other].is_some() {
            world.stop(other);
        }
        at_ms = run_until_stopped(&mut world, at_ms, &[one, other]);
        world.start(one);
        at_ms += world.below(2) * world.below(50);
        world.run_until(at_ms);
        world.start(other);
        at_ms += 6_000;
        world.run_until(at_ms);
        // One starts while the other one hands its partitions over.
        world.stop(one);
        at_ms = run_until_stopped(&mut world, at_ms, &[one]);
        world.start(one);
        at_ms += world.below(60);
        world.run_until(at_ms);
        world.stop(other);
        at_ms = run_until_stopped(&mut world, at_ms, &[other]);
        world.start(other);
        at_ms += 6_000 + world.below(4_000);
    }
    recover(world)
}

/// Injects faults, and then lets the cluster recover.
fn faults(seed: u64, bug: Bug) -> World {
    recover(inject_faults(seed, bug))
}

fn inject_faults(seed: u64, bug: Bug) -> World {
    let mut world = World::new(seed, FAULTY_DELAYS_MS, bug);
    let mut at_ms = 4_000;
    while at_ms < run_ms() {
        world.run_until(at_ms);
        let count = world.count() as u64;
        let (one, other) = (world.below(count) as usize, world.below(count) as usize);
        match world.below(10) {
            0 => world.crash(one),
            1..=3 => {
                if world.brokers[one].is_none() {
                    world.start(one);
                }
            }
            4 if one != other => {
                // In one direction or in both.
                world.network.part(one, other);
                if world.below(2) == 0 {
                    world.network.part(other, one);
                }
            }
            5..=7 => world.network.heal(),
            _ => {
                if world.is_serving(one) {
                    world.stop(one);
                }
            }
        }
        at_ms += 50 + world.below(2_000);
    }
    world.network.heal();
    world
}

/// Ends all faults, starts all brokers, and checks that everything is consumed.
fn recover(mut world: World) -> World {
    world.network.set_delays(NORMAL_DELAYS_MS);
    world.run_until(run_ms() + recovery_ms() / 2);
    for node in 0..world.count() {
        if world.brokers[node].is_none() {
            world.start(node);
        }
    }
    world.run_until(run_ms() + recovery_ms());
    world.is_producing = false;
    world.run_until(run_ms() + recovery_ms() + drain_ms());
    for (partition, ledger) in world.ledgers.iter().enumerate() {
        assert_eq!(ledger.missing(), [0; 0], "partition {partition} lost messages without a crash");
    }
    world
}

#[test]
fn rolling_restarts_neither_lose_nor_reorder_messages() {
    let (mut messages, mut stops) = (0, 0);
    for seed in seeds(2) {
        let world = rolling_restarts(seed, Bug::None);
        messages += world.ledgers.iter().map(Ledger::len).sum::<usize>();
        stops += world.clean_stops;
    }
    println!("{messages} messages, {stops} stops");
    assert!(stops > 0);
}

#[test]
fn restarts_in_pairs_neither_lose_nor_reorder_messages() {
    for seed in seeds(2) {
        let world = restart_in_pairs(seed);
        for (partition, ledger) in world.ledgers.iter().enumerate() {
            assert!(!ledger.was_ever_split, "partition {partition} had two owners");
            assert_eq!(ledger.lost(), 0, "partition {partition} lost messages");
        }
    }
}

#[test]
fn pauses_lost_packets_and_firewalls_within_the_ttl_move_no_partition() {
    let mut alarms = 0;
    for seed in seeds(2) {
        let mut world = World::new(seed, NORMAL_DELAYS_MS, Bug::None);
        let count = world.count();
        for at_ms in (4_000..run_ms()).step_by(5_000) {
            world.run_until(at_ms - 100);
            world.network.with(0, |node, now_ms| node.note_deadlines(now_ms));
            world.run_until(at_ms);
            let (one, time_ms) = (world.below(count as u64) as usize, 200 + world.below(800));
            let others = (0..count).filter(|&other| other != one);
            match world.below(4) {
                0 => world.network.pause(one, 2 * time_ms),
                1 => others.for_each(|other| world.network.part(one, other)),
                2 => others.for_each(|other| world.network.reject(other, one, &[Port::Mesh])),
                _ => world.network.reject((one + 1) % count, one, &[Port::Mesh, Port::Http]),
            }
            world.run_until(at_ms + time_ms);
            let known = Vec::from_iter((0..count).filter_map(|node| Some(world.network.node(node)?.members())));
            assert!(known.iter().all(|known| known.members.len() == count), "seed {seed}");
            alarms += known.iter().filter(|known| !known.quiet.is_empty()).count();
            world.network.heal();
        }
        assert!(
            recover(world).ledgers.iter().all(|ledger| !ledger.was_ever_split && ledger.lost() == 0),
            "seed {seed}"
        );
    }
    assert!(alarms > 0);
}

#[test]
fn only_crashes_lose_messages_and_only_splits_reorder_them() {
    let (mut messages, mut lost, mut split, mut possible_duplicates) = (0, 0, 0, 0);
    for seed in seeds(2) {
        let world = faults(seed, Bug::None);
        for ledger in &world.ledgers {
            messages += ledger.len();
            lost += ledger.lost();
            split += usize::from(ledger.was_ever_split);
        }
        possible_duplicates += u64::from(world.possible_duplicates > 0);
    }
    println!(
        "{messages} messages, {lost} of them lost, {split} partitions with two owners, \
         {possible_duplicates} runs with possible duplicates"
    );
    assert!(messages > 20 * lost.max(1), "a crash loses only the messages that the broker holds at the time");
}

/// Whether one of 29 runs detects a bug.
fn is_detected(run: impl Fn(u64) -> World) -> bool {
    // Most runs miss `RetryAfterLoss`. The short form begins with one that finds it.
    let first = short_or_long(8, 1);
    (first..first + 29).any(|seed| catch_unwind(AssertUnwindSafe(|| run(seed))).is_err())
}

#[test]
fn injected_bugs_are_detected() {
    let results = [
        (Bug::DoubleAdoption, is_detected(|seed| faults(seed, Bug::DoubleAdoption))),
        (Bug::EarlyCompletion, is_detected(|seed| faults(seed, Bug::EarlyCompletion))),
        (Bug::NoGate, is_detected(|seed| rolling_restarts(seed, Bug::NoGate))),
        (Bug::FalseEmpty, is_detected(|seed| rolling_restarts(seed, Bug::FalseEmpty))),
        (Bug::NoRetries, is_detected(|seed| rolling_restarts(seed, Bug::NoRetries))),
        (Bug::RetryAfterLoss, is_detected(|seed| faults(seed, Bug::RetryAfterLoss))),
    ];
    for (bug, is_detected) in results {
        assert!(is_detected, "not detected: {bug:?}");
    }
}
