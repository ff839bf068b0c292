//! Directed tests of the scheduler, with one broker: no job holds up another, and all share one budget.

use std::{mem, time::Duration};

use queen_storage::tier::TierMode;

use crate::{
    coverage::{Coverage, Seen},
    workload::{ORDERS, PARTITIONS, PRICES, PROFILES},
    world::World,
};

const MINUTE: Duration = Duration::from_mins(1);

/// Half, and what one turn of each job adds to a second.
const BUSY_SHARE_MAX: f64 = 0.56;

/// A world in which every job has work when the broker starts again: it has held its bodies, and has got a new key. The mover's
/// rate is so low that it cannot fall behind.
fn with_backlog() -> World {
    let mut world = World::new(1);
    world.database.page_rows = 3;
    let settings = &mut world.brokers[0].settings;
    (settings.mode, settings.local_bytes_max, settings.bytes_per_s_min) = (TierMode::Hold, None, 500);
    world.start(0);
    world.run_for(MINUTE / 3);
    for _ in 0..40 {
        PARTITIONS.into_iter().for_each(|partition| world.append(partition));
    }
    world.brokers[0].process = None;
    world.run_for(MINUTE / 3);
    let settings = &mut world.brokers[0].settings;
    (settings.mode, settings.key) = (TierMode::Move, 1);
    world.database.coverage = Coverage::default();
    world
}

/// Has the steps of space ask for all the time that they can get, and returns the database's busy share of each second.
fn busy_shares(world: &mut World, seconds: usize) -> Vec<f64> {
    // Beside all other jobs, slower queries would put the mover a second behind between two objects, at any rate.
    (world.latency_ms, world.database.space_pause, world.busy_time) = (3..=3, Duration::ZERO, Duration::ZERO);
    let second = |_| {
        world.run_for(Duration::from_secs(1));
        mem::take(&mut world.busy_time).as_secs_f64()
    };
    (0..seconds).map(second).collect()
}

#[test]
fn an_upload_that_never_ends_holds_up_no_other_job() {
    let mut world = with_backlog();
    world.start(0);
    world.run_until(|world| !world.database.tier.objects.is_empty());
    world.stalled = Some(Vec::new());
    world.run_clients(MINUTE);
    world.run_for(2 * MINUTE);

    for queue in [ORDERS, PRICES, PROFILES] {
        assert_eq!((world.left_to_rotate(queue), world.left_to_compact(queue)), (None, None));
    }
    let seen = mem::take(&mut world.database.coverage);
    assert!(seen.count(Seen::KeyRetired) > 0 && seen.count(Seen::ValueRemoved) > 0);
    assert_eq!(seen.count(Seen::HeldBodyMoved), 0);
    world.run_for(MINUTE);
    assert!([Seen::HoldersStep, Seen::ObsoleteStep].iter().all(|&step| world.database.coverage.count(step) >= 19));
    assert!(world.stalled.iter().flatten().any(|(_, responder)| !responder.is_canceled()), "the mover still waits");
}

#[test]
fn queues_whose_bodies_are_in_a_stalled_bucket_hold_up_no_other_queue() {
    let mut world = World::new(1);
    world.start(0);
    for _ in 0..10 {
        PARTITIONS[..3].iter().for_each(|&partition| world.append(partition));
    }
    world.converge();
    world.stalled = Some(Vec::new());
    world.database.enable_encryption(PROFILES);
    for _ in 0..10 {
        PARTITIONS.into_iter().for_each(|partition| world.append(partition));
    }
    world.brokers[0].settings.key = 1;
    world.start(0);
    world.run_for(2 * MINUTE);

    assert!(world.left_to_rotate(ORDERS).is_some() && world.left_to_compact(PRICES).is_some());
    assert_eq!((world.left_to_rotate(PROFILES), world.left_to_compact(PROFILES)), (None, None));
}

#[test]
fn a_wake_up_during_a_round_of_removals_starts_another() {
    let mut world = World::new(1);
    world.database.space_pause = Duration::ZERO;
    world.start(0);
    world.run_for(Duration::from_secs(1));
    world.running(0).unwrap().outcomes.wakeups.obsolete.notify_one();
    world.run_for(Duration::from_secs(1));

    (world.database.space_pause, world.database.coverage) = (MINUTE, Coverage::default());
    world.run_for(MINUTE / 2);
    assert_eq!(world.database.coverage.count(Seen::ObsoleteStep), 2, "the last step of that round, and the next round");
}

#[test]
fn all_jobs_together_keep_the_database_busy_for_half_of_the_time() {
    let mut world = with_backlog();
    world.start(0);
    let shares = busy_shares(&mut world, 40);
    assert!(shares.iter().all(|share| (0.44..=BUSY_SHARE_MAX).contains(share)), "{shares:?}");
    for work in [Seen::ValueRemoved, Seen::KeyRetired, Seen::HeldBodyMoved, Seen::HoldersStep, Seen::ObsoleteStep] {
        assert!(world.database.coverage.count(work) > 0, "{work:?} had no turn");
    }
}

fn exceeds_the_budget_until_it_has_caught_up(mut world: World) {
    world.start(0);
    let shares = busy_shares(&mut world, 8);
    assert!(shares.iter().any(|&share| share > 0.9), "{shares:?}");
    world.database.space_pause = Duration::from_secs(1);
    world.converge();
    let shares = busy_shares(&mut world, 4);
    assert!(shares.iter().all(|&share| share <= BUSY_SHARE_MAX), "{shares:?}");
}

#[test]
fn the_mover_exceeds_the_budget_while_the_disk_is_filling_up() {
    let mut world = with_backlog();
    world.brokers[0].settings.local_bytes_max = Some(16 << 10);
    exceeds_the_budget_until_it_has_caught_up(world);
}

#[test]
fn the_mover_exceeds_the_budget_while_it_is_behind_its_rate() {
    let mut world = with_backlog();
    world.brokers[0].settings.bytes_per_s_min = 8 << 20;
    exceeds_the_budget_until_it_has_caught_up(world);
}
