//! Simulates several brokers on one store in virtual time: random requests, work that is done late and out of order,
//! brokers that crash at any point, and a store that becomes unavailable. The guarantees are checked where they apply:
//! by the store when it writes, by the clients when they are answered, and at the end by consumers that drain the
//! queues. After each turn in which a log had something to do, it checks its own invariants.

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
mod homes;
mod jobs;
mod kafka;
mod late_acks;
mod letters;
mod listings;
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

use clients::{Totals, World};
use queen_testing::{is_one_seed, seeds, short_or_long, spare_seeds};

/// Runs simulations with this many brokers on one store.
fn run(brokers: usize) {
    let run = |seed| World::new(seed, brokers).run(3000);
    let mut totals: Totals = seeds(2).map(run).sum();
    if is_one_seed() {
        return;
    }
    // With many brokers, a pop seldom waits on the broker that gets the message. With two, it takes many runs.
    let lacks_claims = |totals: &Totals| totals.claims_on_append == 0 && brokers <= short_or_long(1, 2);
    // The store is so slow here that a run may commit no transaction at all.
    for seed in spare_seeds(3..short_or_long(13, 300)) {
        let lacks_moves = totals.moved_appends == 0 && brokers > 1;
        if totals.transactions == 0 || totals.redriven == 0 || lacks_moves || lacks_claims(&totals) {
            totals = [totals, run(seed)].into_iter().sum();
        }
    }
    assert!(!lacks_claims(&totals), "no waiting pop claimed messages in the commit that appended them");
    assert_eq!(totals.moved_appends > 0, brokers > 1, "appends move behind those of other brokers");
    assert!(totals.transactions > 0, "no transaction was committed");
    assert!(totals.redriven > 0, "no dead letter was put back");
}

#[test]
fn one_broker_keeps_its_guarantees() {
    run(1);
}

#[test]
fn two_brokers_on_one_store_keep_their_guarantees() {
    run(2);
}

#[test]
fn four_brokers_on_one_store_keep_their_guarantees() {
    run(4);
}

#[test]
fn brokers_with_direct_writes_keep_their_guarantees() {
    for (brokers, room) in [(1, None), (3, None), (2, Some(2))] {
        let run = |seed| World::with_room(seed, brokers, room).run_with_direct_writes(3000);
        let totals: Totals = seeds(1).map(run).sum();
        assert!(totals.direct_batches > 0 || is_one_seed(), "no batch was direct");
    }
}

/// With room for two partitions, all that is idle is evicted at once. With more, cached rows and evicted ones mix.
#[test]
fn brokers_that_evict_their_rows_keep_their_guarantees() {
    for (brokers, room) in [(1, 2), (2, 2), (1, 16), (2, 16)] {
        let _: Totals =
            seeds(1).map(|seed| World::with_room(seed, brokers, Some(room)).run(short_or_long(1500, 3000))).sum();
    }
}

/// Lost messages are stored when they are sent again. Messages that still exist are duplicates, no matter which broker
/// has written since.
#[test]
fn brokers_keep_their_guarantees_on_a_store_that_loses_messages() {
    for brokers in [2, 3] {
        let _: Totals = seeds(2).map(|seed| World::new(seed, brokers).run_with_losses(short_or_long(1000, 3000))).sum();
    }
}
