//! Direct writers beside the reaper, and directed tests of them. A writer takes its row from the real supply, and runs in its
//! broker's process, so it meets the same faults, pauses and crashes as maintenance.

use std::{sync::Arc, time::Duration};

use futures_channel::oneshot;
use futures_util::{
    FutureExt,
    future::{Either, select},
};
use queen_bucket::Bucket;
use queen_storage::{
    bodies::Reference,
    tier::{
        TierMode,
        index::ObjectState,
        names::{ObjectExtent, ObjectId},
    },
};
use queen_store::maintenance::Host;

use crate::{
    broker::{Call, ORPHAN_AFTER},
    bucket::Client,
    coverage::Seen,
    database::Data,
    faults::{Fate, millis},
    oracle::Message,
    workload::{BULK_PARTITION, records_of},
    world::World,
};

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// The commit of one message whose body was uploaded.
pub struct Append {
    base: u64,
    message: Message,
    place: ObjectExtent,
}

impl World {
    /// Has both brokers write to one partition for some time, while retention trims it.
    pub fn run_direct_writers(&mut self, time: Duration) {
        let pause = millis(&mut self.random, 1..=4000);
        let Some(left) = time.checked_sub(pause) else { return };
        self.after(pause, move |world| {
            match world.random.below(5_usize) {
                4 => world.move_log_start(BULK_PARTITION),
                turn => world.write_directly(turn % 2),
            }
            world.run_direct_writers(left);
        });
    }

    fn write_directly(&mut self, broker: usize) {
        let (base, message) = (self.database.partitions[&BULK_PARTITION].next, self.message(false));
        let body = records_of(std::slice::from_ref(&message)).contiguous().into_owned();
        let Some(process) = self.running(broker) else { return };
        let (host, supply) = (process.host.clone(), Arc::clone(process.supply()));
        process.spawn(async move {
            let Ok(row) = supply.take(|| host.now()).await else { return };
            let place = place_of(row.id(), &body);
            let upload = Client(host.calls.clone()).put(&row.id().to_string(), vec![body.into()], None);
            let Either::Left((Ok(()), _)) = select(upload, host.sleep_until(host.now() + UPLOAD_TIMEOUT)).await else {
                return;
            };
            let (reply, is_sealed) = oneshot::channel();
            host.calls.send(Call::Commit(Append { base, message, place }, reply)).expect("the process is running");
            match is_sealed.await {
                Ok(true) => row.sealed(),
                Ok(false) => supply.discard(),
                Err(_in_doubt) => {}
            }
        });
    }

    pub fn send_commit(&mut self, append: Append, reply: oneshot::Sender<bool>, fate: Fate) {
        match fate {
            Fate::Succeeds(there, back) => self.after(there, move |world| {
                let is_sealed = world.commit(append);
                world.after(back, move |_| _ = reply.send(is_sealed));
            }),
            Fate::Fails { after, applied_after } => {
                self.after(after, |_| drop(reply));
                if let Some(time) = applied_after {
                    self.after(time, |world| _ = world.commit(append));
                }
            }
        }
    }

    /// The append's statement. Returns whether it has sealed the object.
    fn commit(&mut self, Append { base, message, place }: Append) -> bool {
        self.trace(format_args!("a direct append at {base} names {}", place.object));
        if !self.database.seal_object(place.object, place.range().end) {
            self.database.coverage.note(Seen::SealRefused);
            return false;
        }
        if self.database.partitions[&BULK_PARTITION].next == base {
            self.database.append_row(BULK_PARTITION, 1, Data::Cold(place));
            self.oracle
                .logs
                .entry(BULK_PARTITION)
                .or_default()
                .push(Message { stamp_us: self.database.now_us, ..message });
            self.database.coverage.note(Seen::DirectAppend);
        } else {
            self.database.coverage.note(Seen::DirectAppendSkipped);
        }
        true
    }
}

fn place_of(object: ObjectId, body: &[u8]) -> ObjectExtent {
    let reference = Reference::to(body, object.at(0)).expect("it is a body").encode();
    ObjectExtent::of(object.holder().into(), body.len() as i64, &reference).expect("it is a reference")
}

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);

/// Broker 1 is the mover, and broker 0 has made one direct write.
fn after_one_write() -> World {
    let mut world = World::new(1);
    world.start(1);
    world.run_for(MINUTE / 2);
    world.start(0);
    world.run_for(SECOND);
    assert!(world.database.tier.objects.is_empty(), "rows are reserved before anybody asks");
    world.write_directly(0);
    world.run_for(SECOND);
    assert_eq!((world.database.coverage.count(Seen::DirectAppend), world.database.tier.objects.len()), (1, 256));
    world
}

/// The number of a row that broker 0 gets without waiting.
fn take_at_once(world: &mut World) -> Option<i32> {
    let process = world.running(0)?;
    let row = process.supply().take(|| process.host.now()).now_or_never()?.ok()?;
    let number = row.id().number;
    row.sealed();
    Some(number)
}

#[test]
fn rows_keep_coming_at_a_thousand_a_second_although_every_call_takes_100_ms() {
    let mut world = after_one_write();
    world.latency_ms = 50..=50;
    let take = |_| {
        world.run_for(Duration::from_millis(1));
        take_at_once(&mut world)
    };
    let numbers: Vec<_> = (0..8000).map(take).collect();
    assert!(numbers[2000..].iter().all(Option::is_some), "a writer has waited after the ramp-up");
    assert!(numbers.iter().flatten().is_sorted_by(|one, next| one < next), "a row was given twice");
}

#[test]
fn unused_rows_are_dropped_at_half_the_orphan_time_and_when_the_database_restarts() {
    let mut world = after_one_write();
    assert_eq!(take_at_once(&mut world), Some(2));
    world.run_for(ORPHAN_AFTER / 2);
    assert_eq!(take_at_once(&mut world), None);
    world.run_for(SECOND);
    assert_eq!(take_at_once(&mut world), Some(257));

    let restart = |world: &mut World, at_us| world.running(0).expect("it runs").supply().note_server(at_us);
    restart(&mut world, 1);
    assert_eq!(take_at_once(&mut world), None);
    // The second restart overtakes the answer with the new rows.
    world.run_until(|world| world.database.tier.objects.len() == 3 * 256);
    restart(&mut world, 2);
    world.run_for(SECOND);
    assert_eq!(take_at_once(&mut world), None);
    world.converge();
}

#[test]
fn a_broker_that_does_not_move_bodies_reserves_no_rows() {
    for mode in [TierMode::Hold, TierMode::Recall] {
        let mut world = after_one_write();
        world.brokers[0].settings.mode = mode;
        world.start(0);
        world.write_directly(0);
        world.run_for(SECOND);
        assert_eq!(world.database.tier.objects.len(), 256, "{mode:?}");
    }
}

/// Pauses broker 0 in an upload, which arrives once its row has this state. Returns its name.
fn upload_late(world: &mut World, state: Option<ObjectState>) -> String {
    world.write_directly(0);
    let Some(Call::Bucket(upload, responder)) = world.running(0).and_then(|it| it.poll().into_iter().next()) else {
        panic!("the upload has not begun")
    };
    // The writer looks at its upload before its timer, which was dropped with the other calls.
    world.pause(0, 60 * MINUTE);
    let object = *world.database.tier.objects.keys().nth(1).expect("it is reserved");
    world.run_until(|world| world.database.tier.objects.get(&object).map(|(row, _)| row.state) == state);
    assert!(responder.send(world.bucket.apply(upload, || false)).is_ok(), "the writer still waits");
    world.brokers[0].process.as_mut().expect("it is only paused").paused_until = Duration::ZERO;
    world.run_for(SECOND);
    object.to_string()
}

#[test]
fn the_upload_of_a_paused_writer_is_not_committed_and_does_not_stay_in_the_bucket() {
    for state in [Some(ObjectState::Condemned), None] {
        let mut world = after_one_write();
        let name = upload_late(&mut world, state);
        assert_eq!(world.database.coverage.count(Seen::SealRefused), 1);
        assert!(world.bucket.contents.contains_key(&name));
        world.converge();
        assert!(!world.bucket.contents.contains_key(&name), "{state:?}");
    }
}

#[test]
#[should_panic(expected = "a row names bodies/")]
fn the_oracle_catches_an_append_that_ignores_the_state_of_its_object() {
    let mut world = after_one_write();
    world.database.tier.ignores_refused_seals = true;
    upload_late(&mut world, Some(ObjectState::Condemned));
}
