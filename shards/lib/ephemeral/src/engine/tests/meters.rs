//! What the meters of queues count.

use queen_sla::{Reading, Selection, Size, Target};

use super::*;
use crate::MeterScan;

fn with_target(options: QueueOptions) -> Bench {
    let mut bench = bench();
    bench.configure(QueueOptions { sla: Target::parse("99% within 5ms"), ..options });
    bench
}

impl Bench {
    /// All readings, and the calls that they take with the smallest budget.
    fn readings(&self) -> (Vec<Reading>, usize) {
        let (mut scan, mut readings) = (MeterScan::default(), Vec::new());
        let calls = (1..100).find(|_| {
            queen_coop::refill(1);
            self.engine.read_meters(Selection::All, &mut scan, &mut readings)
        });
        queen_coop::refill(1 << 30);
        (readings, calls.expect("each call gets further"))
    }

    /// The messages that were counted, those that have missed the target, and those that are overdue.
    fn tally(&self) -> [u64; 3] {
        let sla = self.readings().0[0].sla.expect("a target");
        [sla.total.messages, sla.total.missed, sla.overdue.expect("it is known")]
    }
}

#[test]
fn a_late_message_is_overdue_until_it_is_delivered_and_then_missed_once() {
    let mut bench = with_target(QueueOptions::default());
    bench.push(&["late", "late"]);
    bench.wait(1);
    bench.push(&["just in time"]);
    bench.wait(5);
    assert_eq!(bench.tally(), [0, 0, 2]);
    bench.pop(POP);
    assert_eq!(bench.tally(), [3, 2, 0]);
    bench.wait(30_000);
    assert_eq!((bench.tally(), bench.pop(POP).len(), bench.tally()), ([3, 2, 0], 3, [3, 2, 0]));
}

#[test]
fn a_dropped_message_is_missed_by_the_groups_that_never_had_it() {
    let options =
        QueueOptions { ttl_ms: Some(100), max_length: Some(2), policy: Policy::DropOldest, ..Default::default() };
    let mut bench = with_target(options);
    bench.push(&["does not fit", "1", "2"]);
    bench.pop(Pop { group: Some("dies"), batch: 1, ..POP });
    bench.pop(POP);
    bench.wait(50);
    assert_eq!(bench.tally(), [4, 1, 1]);
    bench.wait(50);
    assert_eq!(bench.tally(), [5, 2, 0]);
}

#[test]
fn a_scan_pauses_within_a_queue() {
    let mut bench = with_target(QueueOptions::default());
    for partition in ["a", "b", "c"] {
        bench.try_push("q", partition, &["1"]).expect("room");
    }
    bench.wait(6);
    assert_eq!((bench.tally(), bench.readings().1), ([0, 0, 3], 3));
}

#[test]
fn a_queue_gets_a_meter_once_there_is_room() {
    let mut bench = with_target(QueueOptions::default());
    bench.engine.set_meter_limit(1);
    bench.try_push("other", "p", &["1"]).expect("room");
    assert_eq!(bench.readings().0.len(), 1);
    bench.engine.delete(bench.now_ms, TENANT, "q", &mut bench.sink);
    bench.try_push("other", "p", &["22"]).expect("room");
    let [Reading { traffic, size, .. }] = bench.readings().0[..] else { panic!("one meter") };
    assert_eq!((traffic.pushed, size), (Size { bytes: 2, messages: 1 }, Some(Size { bytes: 3, messages: 2 })));
}
