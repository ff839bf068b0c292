//! Work that is too large for one call.

use super::*;

const COUNT: u64 = 900;

fn large() -> Bench {
    let config =
        EngineConfig { queue_max_bytes: 1 << 20, queue_max_length: COUNT, max_partitions_per_queue: 1000, ..config() };
    Bench { engine: Engine::new(config), sink: RecordingSink::default(), now_ms: 0 }
}

fn push(bench: &mut Bench, partition: u64, count: u64) {
    let payloads = std::iter::repeat_n(&b"1"[..], count as usize);
    bench.engine.push(0, TENANT, "q", &partition.to_string(), payloads, &mut bench.sink).unwrap();
}

fn pop(bench: &mut Bench, waiter: u64, partition: Option<&str>) {
    let pop = Pop { tenant: TENANT, queue: "q", partition, group: None, batch: 1, auto_ack: false, wait_ms: 1000 };
    bench.engine.pop(0, &pop, WaiterId(waiter), &mut bench.sink).unwrap();
}

fn leased_partitions() -> Bench {
    let mut bench = large();
    (0..COUNT).for_each(|n| push(&mut bench, n, 1));
    (0..COUNT).for_each(|n| pop(&mut bench, n, None));
    bench
}

#[test]
fn a_new_group_gets_the_messages_of_many_partitions_by_age() {
    let bench = leased_partitions();
    assert!(bench.sink.answers.iter().map(|(_, got, _)| got[0].partition.parse::<u64>().unwrap()).eq(0..COUNT));
}

#[test]
fn a_queue_is_in_use_again_while_the_remains_of_its_reset_are_freed() {
    let mut bench = leased_partitions();
    pop(&mut bench, COUNT, Some("7"));
    assert_eq!(bench.engine.reset(0, TENANT, "q", &mut bench.sink), COUNT);
    assert!(bench.engine.stats().leases > 0);
    push(&mut bench, 7, 1);
    assert_eq!(bench.sink.answers.last().map(|(waiter, got, _)| (*waiter, got.len())), Some((COUNT, 1)));
    // The timers of the void leases are due by then.
    while bench.engine.advance(30_000, 50, &mut bench.sink) {
        bench.engine.check_invariants();
    }
    let stats = bench.engine.stats();
    assert_eq!((stats.messages, stats.partitions, stats.leases), (1, 1, 0));
}

#[test]
fn a_push_serves_many_parked_pops_in_steps_and_in_order() {
    let mut bench = large();
    (0..COUNT).for_each(|n| pop(&mut bench, n, None));
    push(&mut bench, 0, COUNT);
    assert!(bench.engine.stats().parked > 0);
    while bench.engine.advance(0, 200, &mut bench.sink) {}
    assert!(bench.sink.answers.iter().map(|(waiter, got, _)| (*waiter, got.len())).eq((0..COUNT).map(|n| (n, 1))));
}

#[test]
fn messages_that_parked_pops_have_yet_to_get_leave_room_for_the_next_push() {
    let mut bench = large();
    let pop = Pop { tenant: TENANT, queue: "q", partition: None, group: None, batch: 1, auto_ack: true, wait_ms: 1000 };
    for waiter in 0..COUNT {
        bench.engine.pop(0, &pop, WaiterId(waiter), &mut bench.sink).unwrap();
    }
    push(&mut bench, 0, COUNT);
    push(&mut bench, 0, COUNT);
    assert_eq!((bench.sink.answers.len() as u64, bench.engine.stats().messages), (COUNT, COUNT));
}

#[test]
fn a_new_ttl_reaches_all_of_many_partitions() {
    let mut bench = large();
    (0..COUNT).for_each(|n| push(&mut bench, n, 1));
    let options = QueueOptions { ttl_ms: Some(1000), ..QueueOptions::default() };
    bench.engine.configure(0, TENANT, "q", options, &mut bench.sink).unwrap();
    while bench.engine.advance(1000, 200, &mut bench.sink) {}
    assert_eq!(bench.engine.stats().messages, 0);
}

#[test]
fn nothing_takes_the_messages_that_parked_pops_have_yet_to_get() {
    const WAITING: u64 = 600;
    let intruders: [fn(&mut Bench); 4] = [
        |bench| pop(bench, COUNT, None),
        |bench| pop(bench, COUNT, Some("0")),
        |bench| push(bench, 1, 1),
        |bench| _ = bench.engine.reset(0, TENANT, "q", &mut bench.sink),
    ];
    for (intrude, partition) in intruders.into_iter().flat_map(|it| [(it, None), (it, Some("0"))]) {
        let mut bench = large();
        (0..=WAITING).for_each(|n| pop(&mut bench, n, partition.filter(|_| n < WAITING)));
        push(&mut bench, 0, WAITING);
        intrude(&mut bench);
        while bench.engine.advance(0, 200, &mut bench.sink) {}
        let of_first = bench.sink.answers.iter().filter(|(_, got, _)| got[0].partition == "0");
        assert!(of_first.map(|(waiter, ..)| *waiter).eq(0..WAITING));
    }
}
