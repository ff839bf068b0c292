//! How many calls with a deadline of a second are answered in time, by workers that can do 50 a second. The time is virtual.

use std::collections::VecDeque;

use queen_ephemeral::{Delivery, Engine, EngineConfig, Pop, Sink, WaiterId};
use queen_ids::{CallTerms, TenantId};
use queen_testing::Random;

const DEADLINE_MS: u64 = 1000;
const CAPACITY_PER_S: u64 = 50;

/// The times at which the calls of a worker's batch end.
#[derive(Default)]
struct Worker {
    batch: VecDeque<u64>,
    free_ms: u64,
    has_learnt: bool,
}

struct Taken<'a>(&'a mut VecDeque<u64>, u64);

impl Sink for Taken<'_> {
    fn deliver(&mut self, _: WaiterId, delivery: Delivery<'_>) {
        self.0.extend(delivery.messages().map(|message| self.1 + message.deadline_ms.expect("it has one")));
    }
}

/// Runs calls that arrive at these times. Returns when those arrived that were answered in time, and the number of refusals.
fn run(arrivals_ms: &[u64], workers: u64, batch: u32) -> (Vec<u64>, usize) {
    run_beside(arrivals_ms, workers, batch, false)
}

/// The same, perhaps beside a partition without a worker that gets two calls a second.
fn run_beside(arrivals_ms: &[u64], workers: u64, batch: u32, has_neighbour: bool) -> (Vec<u64>, usize) {
    let mut engine = Engine::new(EngineConfig {
        boot_epoch: 1,
        queue_max_bytes: 1 << 24,
        queue_max_length: 10_000,
        answer_max_bytes: 1 << 24,
        lease_ms: 30_000,
        retry_limit: 5,
        implicit_idle_ms: 300_000,
        group_idle_ms: 0,
        keeps_declared_groups: false,
        max_partitions_per_queue: 10,
        max_groups_per_queue: 10,
    });
    let (tenant, work_ms) = (TenantId::DEFAULT, workers * 1000 / CAPACITY_PER_S);
    let pop = Pop {
        tenant,
        queue: "q",
        partition: has_neighbour.then_some("Default"),
        group: None,
        batch,
        bytes_max: None,
        auto_ack: true,
        wait_ms: 0,
    };
    let mut workers = Vec::from_iter((0..workers).map(|_| Worker::default()));
    let (mut calls, mut in_time) = (arrivals_ms.iter().zip(0..).peekable(), Vec::new());
    for now_ms in 0..arrivals_ms[arrivals_ms.len() - 1] + DEADLINE_MS {
        let nobody = &mut Taken(&mut VecDeque::new(), 0);
        engine.advance(now_ms, usize::MAX, nobody);
        if has_neighbour && now_ms % 500 == 0 {
            let terms = CallTerms { id: !now_ms, wait_ms: DEADLINE_MS as u32, has_deadline: true, fails_fast: false };
            engine.push_request(now_ms, tenant, "q", "other", b"1", ("_inbox.a", terms), nobody).expect("room");
        }
        while let Some((_, id)) = calls.next_if(|(at_ms, _)| **at_ms <= now_ms) {
            let terms = CallTerms { id, wait_ms: DEADLINE_MS as u32, has_deadline: true, fails_fast: false };
            engine.push_request(now_ms, tenant, "q", "Default", b"1", ("_inbox.a", terms), nobody).expect("room");
        }
        for worker in workers.iter_mut().filter(|worker| worker.free_ms <= now_ms) {
            worker.batch.retain(|&end_ms| end_ms > now_ms);
            if worker.batch.is_empty() {
                // As in our clients, the first large batch teaches a worker to take only what it can start soon.
                let pop = Pop { batch: if worker.has_learnt { batch.min(2) } else { batch }, ..pop };
                engine.pop(now_ms, &pop, WaiterId(0), &mut Taken(&mut worker.batch, now_ms)).expect("room");
                worker.has_learnt |= worker.batch.len() > 2;
            }
            if let Some(end_ms) = worker.batch.pop_front() {
                worker.free_ms = now_ms + work_ms;
                in_time.extend((worker.free_ms < end_ms).then_some(end_ms - DEADLINE_MS));
            }
        }
    }
    (in_time, std::iter::from_fn(|| engine.take_notice()).count())
}

fn evenly(per_s: u64, seconds: u64) -> Vec<u64> {
    (0..per_s * seconds).map(|number| 1 + number * 1000 / per_s).collect()
}

fn at_random(per_s: u64, seconds: u64) -> Vec<u64> {
    let mut random = Random::new(per_s);
    let mut times = Vec::from_iter((0..per_s * seconds).map(|_| random.below(seconds * 1000)));
    times.sort_unstable();
    times
}

#[test]
fn nine_in_ten_calls_after_a_burst_are_answered_in_time() {
    for batch in [1, 64] {
        let (in_time, _) = run(&[vec![0; 250], evenly(40, 8)].concat(), 1, batch);
        let after = in_time.iter().filter(|&&arrived_ms| arrived_ms > 0).count();
        assert!(after >= 288, "{after} of 320, in batches of {batch}");
    }
}

#[test]
fn at_any_load_nine_tenths_of_it_or_of_the_capacity_are_answered_in_time() {
    const SECONDS: u64 = 60;
    for (workers, batch) in [(1, 1), (1, 64), (10, 1), (25, 1)] {
        for per_s in [25, 45, 50, 52, 55, 60, 100, 500] {
            for arrivals in [evenly, at_random] {
                let answered = run(&arrivals(per_s, SECONDS), workers, batch).0.len() as u64;
                let wanted = per_s.min(CAPACITY_PER_S) * SECONDS * 9 / 10;
                assert!(
                    answered >= wanted,
                    "{answered} of {wanted} at {per_s} a second, {workers} workers, batches of {batch}"
                );
            }
        }
    }
}

#[test]
fn nothing_is_refused_below_the_capacity_or_in_a_burst_that_can_be_cleared() {
    for arrivals in [at_random(40, 60), [vec![0; 48], evenly(45, 8)].concat()] {
        let (in_time, refused) = run(&arrivals, 1, 1);
        assert_eq!((in_time.len(), refused), (arrivals.len(), 0));
    }
}

#[test]
fn a_partition_without_a_worker_costs_its_neighbour_no_call() {
    let bursts = Vec::from_iter((0..600).map(|number| 1 + number / 30 * 1000));
    let (in_time, refused) = run_beside(&bursts, 1, 1, true);
    assert_eq!((in_time.len(), refused), (bursts.len(), 0));
    assert!(run_beside(&evenly(100, 20), 1, 1, true).0.len() >= 900);
}

#[test]
fn after_an_overload_a_burst_that_can_be_cleared_is_served_whole() {
    let (in_time, refused) = run(&[evenly(100, 10), vec![12_000; 48]].concat(), 1, 1);
    assert_eq!(in_time.iter().filter(|&&arrived_ms| arrived_ms == 12_000).count(), 48);
    assert!(refused > 400, "{refused}");
}
