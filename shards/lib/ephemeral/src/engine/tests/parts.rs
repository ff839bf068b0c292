//! The parts of a sharded queue. Their simulation has the pops.

use super::{RecordingSink, config};
use crate::{Engine, Looked, Policy, Pop, QueueOptions, WaiterId};
use queen_ids::TenantId;

const TENANT: TenantId = TenantId([1; 16]);

fn two_parts(options: QueueOptions) -> [Engine; 2] {
    let ([mut home, mut other], sink) = ([(); 2].map(|()| Engine::new(config())), &mut RecordingSink::default());
    home.configure(0, TENANT, "q", options, sink).unwrap();
    home.shard(TENANT, "q", 2, sink);
    other.configure_part(0, (TENANT, "q"), (home.part(TENANT, "q").unwrap().0.another(), options), &[], sink);
    [home, other]
}

fn push(engine: &mut Engine, count: usize) -> u64 {
    engine.push(0, TENANT, "q", "p", std::iter::repeat_n(&b"1"[..], count), &mut RecordingSink::default()).unwrap();
    engine.check_invariants();
    engine.stats().messages
}

#[test]
fn a_part_that_drops_its_oldest_keeps_its_share_or_its_last_push_beside_a_full_one() {
    let options = QueueOptions { max_length: Some(10), policy: Policy::DropOldest, ..QueueOptions::default() };
    let [mut one, mut other] = two_parts(options);
    assert_eq!([6, 6].map(|count| push(&mut one, count)), [6, 10]);
    assert_eq!([3, 3, 7, 1].map(|count| push(&mut other, count)), [3, 5, 7, 5]);
    assert_eq!(push(&mut one, 1), 5);
}

#[test]
fn a_deleted_part_ends_its_waits_and_leaves_nothing() {
    let ([mut home, mut other], mut sink) = (two_parts(QueueOptions::default()), RecordingSink::default());
    let pop = Pop {
        tenant: TENANT,
        queue: "q",
        partition: None,
        group: None,
        batch: 1,
        bytes_max: None,
        auto_ack: true,
        wait_ms: u64::MAX,
    };
    assert!(matches!(other.look(0, &pop, WaiterId(7), &mut sink), Ok(Looked::Parked(_))));
    push(&mut home, 2);
    for engine in [&mut home, &mut other] {
        engine.delete(0, TENANT, "q", &mut sink);
        engine.check_invariants();
        assert_eq!((engine.memory_bytes(), engine.queues()), (0, 0));
    }
    assert!(matches!(&sink.answers[..], [(7, messages, None)] if messages.is_empty()));
}
