//! Runs the real maintenance of two brokers in virtual time, on a model of PostgreSQL and a bucket in memory.
//!
//! ```text
//! world     the clock and the events            broker       a process with its jobs, and their host
//! database  the model of PostgreSQL             bucket       the model of object storage
//! workload  clients and the operator            faults       what goes wrong, and when
//! oracle    what holds after every step         convergence  what holds once the faults have stopped
//! coverage  the states that runs must reach     direct       writers that upload before they commit
//! ```
//!
//! `scheduler` and `takeover` have directed tests.
//!
//! `QUEEN_SIM_SEED` runs a single seed, and prints every call and fault.

mod broker;
mod bucket;
mod convergence;
mod coverage;
mod database;
mod direct;
mod faults;
mod oracle;
mod rotation;
mod scheduler;
mod takeover;
mod workload;
mod world;

use std::time::Duration;

use queen_testing::{is_one_seed, seeds, spare_seeds};

use crate::{coverage::Coverage, faults::Faults, world::World};

/// Runs clients, the operator and faults for some time, and then lets maintenance catch up.
fn run(seed: u64, time: Duration) -> World {
    let mut world = World::new(seed);
    world.faults = Some(Faults::new(&mut world.random));
    world.start(0);
    world.start(1);
    world.run_clients(time);
    world.run_direct_writers(time);
    world.run_operator(time);
    world.run_for(time);
    world.stop_faults();
    world.finish_rollout();
    world.converge();
    world
}

#[test]
fn two_brokers_lose_nothing_under_faults_and_catch_up_afterwards() {
    let mut coverage = Coverage::default();
    let cover = |seed| run(seed, Duration::from_mins(5)).database.coverage;
    seeds(4).for_each(|seed| coverage.add(&cover(seed)));
    // Any change of the jobs changes all runs, and the first ones may then miss a rare state.
    for seed in spare_seeds(5..25) {
        if !coverage.missing().is_empty() {
            coverage.add(&cover(seed));
        }
    }
    println!("{coverage:#?}");
    assert!(is_one_seed() || coverage.missing().is_empty(), "no run has reached {:?}", coverage.missing());
}

#[test]
fn a_seed_determines_its_run() {
    let outcome = || {
        let world = run(1, Duration::from_secs(90));
        (world.now(), world.busy_time, world.bucket.contents, world.database.coverage)
    };
    assert!(outcome() == outcome(), "maintenance has used a clock or a random number that is not its host's");
}
