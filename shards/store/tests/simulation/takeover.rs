//! Directed tests of what seeds seldom reach: a broker wakes just before a write, and the other has done its work meanwhile.

use std::time::Duration;

use crate::{
    coverage::Seen,
    workload::{PARTITIONS, PRICES},
    world::World,
};

const MINUTE: Duration = Duration::from_mins(1);

#[test]
fn a_late_write_of_rotation_brings_back_nothing_that_compaction_has_removed() {
    let (mut world, partition) = (World::new(1), PARTITIONS[1]);
    world.database.page_rows = 256;
    world.start(0);
    (0..10).for_each(|_| world.append(partition));
    world.brokers.iter_mut().for_each(|broker| broker.settings.key = 1);
    world.start(0);
    // A pass lists its key between its first read and its first write.
    let key = world.running(0).expect("it has started").keys.present();
    world.run_until(|world| world.database.seals_of(PRICES).any(|seal| seal == key));

    // The rows stay too young to be merged, so only their revisions tell.
    world.pause(0, MINUTE / 3);
    world.start(1);
    (0..10).for_each(|_| world.append(partition));
    world.run_until(|world| world.database.coverage.count(Seen::RowChangedBeforeWrite) > 0);
    world.converge();
}

#[test]
fn an_upload_that_arrives_after_its_deletion_is_deleted_by_the_mover_that_waits_for_it() {
    let mut world = World::new(1);
    (world.database.page_rows, world.brokers[0].settings.bytes_per_s_min) = (256, 8 << 20);
    world.start(0);
    (0..10).for_each(|_| world.append(PARTITIONS[0]));
    world.run_until(|world| !world.database.tier.objects.is_empty());
    world.stalled = Some(Vec::new());
    world.run_for(Duration::from_secs(1));
    let (upload, responder) = world.stalled.take().and_then(|mut all| all.pop()).expect("the upload has begun");

    world.pause(0, MINUTE);
    world.start(1);
    world.run_until(|world| world.database.coverage.count(Seen::ObjectDeleted) > 0);
    assert!(responder.send(world.bucket.apply(upload, || false)).is_ok(), "the mover still waits");
    let name = world.bucket.late.first().expect("the upload is late").clone();
    world.run_until(|world| !world.bucket.contents.contains_key(&name));
    world.converge();
}
