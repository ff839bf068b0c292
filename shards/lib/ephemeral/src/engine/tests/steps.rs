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
    let pop = Pop {
        tenant: TENANT,
        queue: "q",
        partition,
        group: None,
        batch: 1,
        bytes_max: None,
        auto_ack: false,
        wait_ms: 1000,
    };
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
    let pop = Pop {
        tenant: TENANT,
        queue: "q",
        partition: None,
        group: None,
        batch: 1,
        bytes_max: None,
        auto_ack: true,
        wait_ms: 1000,
    };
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

/// Gives each call a small budget until nothing is due. Returns the number of calls.
fn advance_in_steps(bench: &mut Bench, now_ms: Millis, mut between: impl FnMut(&mut Bench)) -> usize {
    for steps in 1.. {
        queen_coop::refill(10);
        let has_more = bench.engine.advance(now_ms, 10, &mut bench.sink);
        assert!(queen_coop::left_units() > -5, "a step keeps to its budget");
        between(bench);
        bench.engine.check_invariants();
        if !has_more {
            queen_coop::refill(1 << 30);
            return steps;
        }
    }
    unreachable!()
}

#[test]
fn a_new_group_gets_nothing_that_all_others_have_consumed_in_one_of_many_partitions() {
    let mut bench = large();
    (0..10).for_each(|n| push(&mut bench, n, 2));
    // This answer is not written yet, and the second message of the other partition is acked before its first.
    bench.try_pop(0, Pop { partition: Some("7"), batch: 1, auto_ack: true, ..POP }).unwrap();
    let id = bench.receive(Pop { partition: Some("9"), ..POP }).remove(1).id;
    bench.engine.ack(0, TENANT, "q", None, &id, AckStatus::Completed, &mut bench.sink);
    assert_eq!(bench.pop(Pop { group: Some("new"), ..POP }).len(), 18);
}

#[test]
fn sparse_payloads_are_moved_in_steps_while_the_queue_is_in_use() {
    let mut bench = large();
    let payloads = Vec::from_iter((0..COUNT).map(|n| format!("{n:01000}")));
    for (n, payload) in payloads.iter().enumerate() {
        bench.try_push("q", if n % 10 == 0 { "slow" } else { "fast" }, &[payload]).unwrap();
    }
    queen_coop::refill(0);
    bench.pop(Pop { partition: Some("fast"), batch: COUNT as u32, auto_ack: true, ..POP });
    let (mut got, one) = (Vec::new(), Pop { batch: 1, auto_ack: true, ..POP });
    assert!(advance_in_steps(&mut bench, 0, |bench| got.extend(bench.pop(one))) > 5);
    got.extend(bench.pop(Pop { auto_ack: true, ..POP }));
    assert!(got.iter().eq(payloads.iter().step_by(10)));
}

/// The group `idle` has 500 messages left, which `busy` has consumed. Returns when it is removed.
fn with_idle_group(bench: &mut Bench) -> Millis {
    bench.pop(Pop { group: Some("idle"), ..POP });
    (0..100).for_each(|n| push(bench, n, 5));
    bench.now_ms = config().group_idle_ms;
    assert_eq!(bench.pop(Pop { group: Some("busy"), batch: 500, auto_ack: true, ..POP }).len(), 500);
    bench.now_ms
}

#[test]
fn an_idle_group_is_removed_in_steps() {
    let mut bench = large();
    let due_ms = with_idle_group(&mut bench);
    assert!(advance_in_steps(&mut bench, due_ms, |_| {}) > 10);
    assert_eq!((bench.engine.stats().groups, bench.engine.stats().messages), (1, 0));
}

#[test]
fn a_group_that_pops_during_its_removal_stays() {
    let mut bench = large();
    let due_ms = with_idle_group(&mut bench);
    let mut got = Vec::new();
    advance_in_steps(&mut bench, due_ms, |bench| {
        if got.is_empty() && bench.engine.stats().messages < 400 {
            got = bench.pop(Pop { group: Some("idle"), batch: 1, ..POP });
        }
    });
    let stats = bench.engine.stats();
    assert!((stats.groups, stats.leases) == (2, 1) && stats.messages > 300);
}

#[test]
fn a_lease_expires_during_the_removal_of_an_idle_group() {
    let mut bench = large();
    let due_ms = with_idle_group(&mut bench);
    bench.try_push("other", "Default", &["a"]).unwrap();
    bench.pop(Pop { queue: "other", ..POP });
    for now_ms in (due_ms..).step_by(config().lease_ms as usize).take(3) {
        queen_coop::refill(10);
        bench.engine.advance(now_ms + 1, 10, &mut bench.sink);
    }
    assert_eq!((bench.engine.stats().leases, bench.engine.stats().groups), (0, 3));
}
