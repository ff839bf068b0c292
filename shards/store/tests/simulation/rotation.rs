//! Directed tests of key rotation: a broker wakes in the middle of a pass, and another has retired its key meanwhile.

use std::time::Duration;

use crate::{
    workload::{ORDERS, PARTITIONS},
    world::World,
};

/// The oracle fails if a payload is written under the retired key without a row in the list.
fn overtake_a_paused_pass(write: impl Fn(&mut World)) {
    let mut world = World::new(1);
    world.start(0);
    (0..4).for_each(|_| write(&mut world));
    world.brokers[0].settings.key = 1;
    world.start(0);
    let key = world.running(0).expect("it has started").keys.present();
    let is_listed = |world: &World| world.database.seals_of(ORDERS).any(|seal| seal == key);
    world.run_until(is_listed);

    world.pause(0, Duration::from_mins(1));
    world.brokers[1].settings.key = 2;
    world.start(1);
    world.run_until(|world| !is_listed(world));
    assert!(world.running(0).is_none(), "the key was retired during the pause");
    world.run_for(Duration::from_mins(1));
    world.finish_rollout();
    world.converge();
}

#[test]
fn a_pass_that_was_overtaken_leaves_no_segment_under_an_unlisted_key() {
    overtake_a_paused_pass(|world| world.append(PARTITIONS[0]));
}

#[test]
fn a_pass_that_was_overtaken_leaves_no_dead_letter_under_an_unlisted_key() {
    overtake_a_paused_pass(|world| world.change_letters(PARTITIONS[0]));
}

#[test]
fn a_pass_that_was_overtaken_leaves_no_timer_under_an_unlisted_key() {
    overtake_a_paused_pass(|world| world.change_timer(ORDERS));
}
