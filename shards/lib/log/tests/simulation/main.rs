//! Simulates several brokers on one store in virtual time: random requests, work that is done late and out of order,
//! brokers that crash at any point, and a store that becomes unavailable. The guarantees are checked where they apply:
//! by the store when it writes, by the clients when they are answered, and at the end by consumers that drain the
//! queues. After each turn in which a log had something to do, it checks its own invariants.
//!
//! `QUEEN_SIM_SEED` runs a single seed, `QUEEN_SIM_RUNS` sets the number of seeds.

mod buffers;
mod caching;
mod cancelled;
mod changes;
mod clients;
mod clock_steps;
mod cluster;
mod compaction;
mod damage;
mod deferred_ends;
mod direct;
mod directed;
mod epochs;
mod eviction;
mod exactly_once;
mod expiries;
mod finisher;
mod jobs;
mod kafka;
mod late_acks;
mod letters;
mod mesh;
mod message_leases;
mod one_group;
mod pipeline;
mod read_ahead;
mod renewal;
mod retention;
mod retries;
mod searches;
mod shares;
mod short_waits;
mod stale_options;
mod starts;
mod steps;
mod store;
mod timed;
mod timers;
mod transactions;

use std::{iter::Sum, ops::Range, panic::RefUnwindSafe};

use clients::{Totals, World};
use queen_testing::{is_one_seed, seeds, short_or_long};

/// Runs one seed after the other, and prints the seed of a failure. Returns the sum of the runs' results.
fn for_seeds<R: Sum>(seeds: Range<u64>, run: impl Fn(u64) -> R + RefUnwindSafe) -> R {
    let run_one = |seed| match std::panic::catch_unwind(|| run(seed)) {
        Ok(count) => count,
        Err(_) => panic!("reproduce with QUEEN_SIM_SEED={seed}"),
    };
    seeds.map(run_one).sum()
}

/// Runs simulations with this many brokers on one store.
fn run(brokers: usize, steps: u64, seeds: Range<u64>) {
    let run = |seeds: Range<u64>| -> Totals { for_seeds(seeds, |seed| World::new(seed, brokers).run(steps)) };
    let mut totals = run(seeds.clone());
    if is_one_seed() {
        return;
    }
    // The store is so slow here that a run may commit no transaction at all.
    for seed in seeds.end..seeds.end + 10 {
        if totals.transactions == 0 || totals.redriven == 0 || totals.moved_appends == 0 && brokers > 1 {
            totals = [totals, run(seed..seed + 1)].into_iter().sum();
        }
    }
    // With many brokers, a pop seldom waits on the broker that gets the message. With two, it takes many runs.
    assert!(
        totals.claims_on_append > 0 || brokers > short_or_long(1, 2),
        "no waiting pop claimed messages in the commit that appended them"
    );
    assert_eq!(totals.moved_appends > 0, brokers > 1, "appends move behind those of other brokers");
    assert!(totals.transactions > 0, "no transaction was committed");
    assert!(totals.redriven > 0, "no dead letter was put back");
}

#[test]
fn one_broker_keeps_its_guarantees() {
    run(1, 3000, seeds(2, 60));
}

#[test]
fn two_brokers_on_one_store_keep_their_guarantees() {
    // Sixty runs may not have a single claim on append.
    run(2, 3000, seeds(2, 300));
}

#[test]
fn four_brokers_on_one_store_keep_their_guarantees() {
    run(4, 3000, seeds(2, 20));
}

#[test]
fn brokers_with_direct_writes_keep_their_guarantees() {
    for (brokers, room) in [(1, None), (3, None), (2, Some(2))] {
        let run = |seed| World::with_room(seed, brokers, room).run_with_direct_writes(3000);
        let totals: Totals = for_seeds(seeds(1, 60), run);
        assert!(totals.direct_batches > 0 || is_one_seed(), "no batch was direct");
    }
}

/// With room for two partitions, all that is idle is evicted at once. With more, cached rows and evicted ones mix.
#[test]
fn brokers_that_evict_their_rows_keep_their_guarantees() {
    for (brokers, room) in [(1, 2), (2, 2), (1, 16), (2, 16)] {
        let _: Totals =
            for_seeds(seeds(1, 100), |seed| World::with_room(seed, brokers, Some(room)).run(short_or_long(1500, 3000)));
    }
}

/// Lost messages are stored when they are sent again. Messages that still exist are duplicates, no matter which broker
/// has written since.
#[test]
fn brokers_keep_their_guarantees_on_a_store_that_loses_messages() {
    for brokers in [2, 3] {
        let _: Totals =
            for_seeds(seeds(2, 10), |seed| World::new(seed, brokers).run_with_losses(short_or_long(1000, 3000)));
    }
}
