//! One bad job hurts only itself: turns, shelves and pauses, step by step.

use queen_log::LogConfig;
use queen_model::{
    groups::{GroupAction, GroupChange},
    options::{Change, OptionsPatch},
    request::{Ack, AckRefusal, AckStatus, Answer, PopRequest, Popped, Request},
    row::QUEUE_MODE,
    spans::UNFINISHED_MAX,
};

use super::{
    acks_of, completions, cursor, delayed, mode, offsets, pop, push,
    rules::{HOUR_MS, nodes, purge, wait, within},
};
use crate::{
    cluster::SECOND_US,
    directed::{Node, TENANT},
    stale_options::configure,
};

/// Time passes meanwhile, so that a write of many spans holds up no other for good.
fn ask(node: &mut Node, broker: usize, request: Request) -> Answer {
    let token = node.start(broker, request);
    let answer = (0..1000).find_map(|_| {
        node.now_us += 100;
        node.run_until_idle();
        node.answer(token)
    });
    answer.expect("an answer in time")
}

fn take(node: &mut Node, broker: usize, batch: u64) -> Popped {
    let Answer::Popped(popped) = ask(node, broker, Request::Pop(pop(batch, 0))) else { panic!("a pop") };
    popped
}

fn ack(node: &mut Node, broker: usize, acks: &[Ack]) -> Result<(), AckRefusal> {
    let Answer::Acked(acked) = ask(node, broker, Request::Ack(acks_of(QUEUE_MODE, acks.into()))) else {
        panic!("acks")
    };
    acked.iter().try_for_each(|acked| acked.result.map(drop))
}

fn enable_job_control(node: &mut Node) {
    node.brokers.iter_mut().for_each(|log| log.enable_job_control());
}

fn with_job_control(jobs: u64) -> [(Node, usize); 2] {
    let mut nodes = nodes(jobs);
    nodes.iter_mut().for_each(|(node, _)| enable_job_control(node));
    nodes
}

/// Acks each message of a pop as `status_of` says for its offset.
fn settle(node: &mut Node, broker: usize, popped: &Popped, status_of: impl Fn(u64) -> AckStatus) {
    let acks = completions(popped).into_iter().zip(offsets(popped));
    let acks = Vec::from_iter(acks.map(|(ack, offset)| Ack { status: status_of(offset), ..ack }));
    assert_eq!(ack(node, broker, &acks), Ok(()));
}

/// Fails this many jobs, each for an hour and as many milliseconds as its offset.
fn put_off(node: &mut Node, broker: usize, jobs: u64) -> Vec<Ack> {
    let mut all = Vec::new();
    while (all.len() as u64) < jobs {
        let popped = take(node, broker, 500.min(jobs - all.len() as u64));
        let acks = completions(&popped);
        let failed = acks.iter().zip(offsets(&popped)).map(|(ack, offset)| delayed(ack, HOUR_MS + offset as u32));
        assert_eq!((ack(node, broker, &Vec::from_iter(failed)), acks.is_empty()), (Ok(()), false));
        all.extend(acks);
    }
    all
}

#[test]
fn a_batch_that_fails_as_a_whole_leaves_one_dead_letter_in_both_modes() {
    for (has_message_leases, guilty) in [(true, 7), (false, 0), (false, 7), (false, 9)] {
        for (mut node, last) in nodes(15) {
            configure(&mut node, 0, OptionsPatch { retry_limit: Change::Set(3), ..mode(has_message_leases) });
            let mut failures = 0;
            while let popped = take(&mut node, last, 10)
                && !popped.runs.is_empty()
            {
                let has_failed = offsets(&popped).contains(&guilty);
                failures += u32::from(has_failed);
                settle(&mut node, last, &popped, |_| if has_failed { AckStatus::Failed } else { AckStatus::Completed });
            }
            assert_eq!(Vec::from_iter(node.store.dead.iter().map(|letter| letter.offset)), [guilty]);
            assert_eq!((cursor(&node).next, failures), (15, if has_message_leases || guilty == 0 { 4 } else { 7 }));
        }
    }
}

#[test]
fn jobs_that_always_come_back_hold_up_neither_new_jobs_nor_other_retries() {
    for (bad, batch) in [(1, 1), (3, 1), (30, 10), (UNFINISHED_MAX + 500, 500)] {
        for (mut node, last) in with_job_control(bad + 10 * batch) {
            let mut deliveries = vec![0; (bad + 10 * batch) as usize];
            for _ in 0..8 * (bad / batch + 10) {
                // The shelf is in the order of time.
                node.now_us += 1000;
                let popped = take(&mut node, last, batch);
                offsets(&popped).into_iter().for_each(|offset| deliveries[offset as usize] += 1);
                // The healthy ones need a second attempt.
                let is_done = |offset: u64| offset >= bad && deliveries[offset as usize] == 2;
                settle(
                    &mut node,
                    last,
                    &popped,
                    |at| if is_done(at) { AckStatus::Completed } else { AckStatus::Retry },
                );
            }
            assert_eq!(cursor(&node).consumed, 10 * batch, "{bad} in batches of {batch}");
        }
    }
}

#[test]
fn jobs_that_a_consumer_skips_behind_a_failure_get_their_turn() {
    for (mut node, last) in nodes(5) {
        configure(&mut node, 0, OptionsPatch { retry_limit: Change::Set(1000), ..mode(true) });
        for _ in 0..2 {
            let first = completions(&take(&mut node, last, 5)).remove(0);
            assert_eq!(ack(&mut node, last, &[Ack { status: AckStatus::Failed, ..first }]), Ok(()));
        }
        assert_eq!(offsets(&take(&mut node, last, 5)), [1, 2, 3, 4]);
    }
}

#[test]
fn any_number_of_retries_wait_outside_the_row_and_come_in_time() {
    let jobs = 3 * UNFINISHED_MAX;
    for (mut node, last) in with_job_control(jobs + UNFINISHED_MAX + 1) {
        let began_us = node.now_us;
        put_off(&mut node, last, jobs);
        assert!(cursor(&node).spans.bytes() < 50 && cursor(&node).spans.unfinished() == Some(jobs));
        let healthy = take(&mut node, 0, jobs);
        assert_eq!((offsets(&healthy).len() as u64, take(&mut node, 0, 1).is_full), (UNFINISHED_MAX, true));
        settle(&mut node, 0, &healthy, |_| AckStatus::Completed);
        let one_more = take(&mut node, 0, 1);
        settle(&mut node, 0, &one_more, |_| AckStatus::Completed);
        let mut retried = Vec::new();
        for second in 0..8 {
            node.now_us = node.now_us.max(began_us + 1000 * u64::from(HOUR_MS) + second * SECOND_US);
            while let popped = take(&mut node, second as usize % (last + 1), 300)
                && !popped.runs.is_empty()
            {
                assert_eq!(popped.runs[0].attempt(offsets(&popped)[0]), 2);
                settle(&mut node, 0, &popped, |_| AckStatus::Completed);
                retried.extend(offsets(&popped));
            }
            let due = (1000 * second).min(jobs);
            assert!(
                (due.saturating_sub(100)..due + 100).contains(&(retried.len() as u64)),
                "{} in {second}",
                retried.len()
            );
        }
        retried.sort_unstable();
        assert!(retried.into_iter().eq(0..jobs) && cursor(&node).spans.is_none());
    }
}

#[test]
fn a_partition_that_is_full_of_retries_delivers_once_the_store_has_the_feature() {
    for (mut node, last) in nodes(UNFINISHED_MAX + 1) {
        put_off(&mut node, last, UNFINISHED_MAX);
        assert!(take(&mut node, last, 1).is_full);
        node.now_us += SECOND_US;
        let waiting = wait(&mut node, last);
        enable_job_control(&mut node);
        assert_eq!(within(&mut node, waiting, 1), [UNFINISHED_MAX]);
    }
}

#[test]
fn an_ack_without_a_lease_settles_a_shelved_job_and_one_with_its_old_lease_is_refused() {
    for (mut node, last) in with_job_control(100) {
        let acks = put_off(&mut node, last, 100);
        assert_eq!(ack(&mut node, 0, &acks[..1]), Err(AckRefusal::Lease));
        let wild = Vec::from_iter(acks[..3].iter().map(|ack| Ack { lease: None, ..ack.clone() }));
        for (acks, noops) in [(&wild[..2], [false; 2]), (&wild[1..], [true, false])] {
            let Answer::Acked(acked) = node.ask(0, Request::Ack(acks_of(QUEUE_MODE, acks.into()))) else { panic!() };
            assert!(acked.iter().map(|acked| acked.result.map(|success| success.noop)).eq(noops.map(Ok)), "{acked:?}");
        }
        assert_eq!((cursor(&node).next, cursor(&node).spans.unfinished()), (3, Some(97)));
    }
}

#[test]
fn one_write_drops_all_shelved_jobs_that_were_removed() {
    for (mut node, last) in with_job_control(3000) {
        put_off(&mut node, last, 3000);
        purge(&mut node, 2990);
        assert!(take(&mut node, last, 1).runs.is_empty());
        assert_eq!((cursor(&node).next, cursor(&node).spans.unfinished()), (2990, Some(10)));
    }
}

#[test]
fn a_write_beside_many_leases_stores_little() {
    for (mut node, last) in with_job_control(1901) {
        (0..1900).for_each(|_| drop(take(&mut node, last, 1)));
        let popped = take(&mut node, 0, 1);
        settle(&mut node, last, &popped, |_| AckStatus::Completed);
        let spans = &cursor(&node).spans;
        assert!(spans.bytes() > 40_000 && spans.written().bytes() <= 1500 && spans.unfinished() == Some(1900));
    }
}

#[test]
fn a_paused_group_gets_nothing_even_without_a_mesh_and_its_acks_count() {
    for has_message_leases in [true, false] {
        for last in [0, 1] {
            let mut node = Node::with_config(2, |usual| LogConfig { tells: false, ..usual });
            enable_job_control(&mut node);
            configure(&mut node, 0, mode(has_message_leases));
            push(&mut node, b"1", 3);
            let of_group = |wait_ms| Request::Pop(PopRequest { group: "g".into(), ..pop(1, wait_ms) });
            let pause = |node: &mut Node, is_paused| {
                let (queue, action) = (Some("q".into()), GroupAction::Pause(is_paused));
                node.ask(0, Request::ChangeGroup(GroupChange { tenant: TENANT, group: "g".into(), queue, action }));
            };
            let Answer::Popped(held) = node.ask(last, of_group(0)) else { panic!() };
            pause(&mut node, true);
            node.now_us += SECOND_US;
            node.ask(last, Request::Ack(acks_of("g", completions(&held))));
            let waiting = node.start(last, of_group(HOUR_MS.into()));
            push(&mut node, b"1", 1);
            assert_eq!((within(&mut node, waiting, 3), cursor(&node).next), (vec![], 1));
            pause(&mut node, false);
            assert_eq!(within(&mut node, waiting, 3), [1]);
        }
    }
}
