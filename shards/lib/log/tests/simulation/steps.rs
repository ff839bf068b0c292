//! Bulk work beside small pushes: the steps that it takes, and the budget that it spends.

use queen_coop as coop;
use queen_model::{
    options::{Change, OptionsPatch},
    record::{Record, Records},
    request::{Answer, PopRequest, PushPart, PushRequest, Request},
    retention::RecordDeletion,
    store::{Admin, StoreFailure, Work},
};

use crate::{
    cluster::SECOND_US,
    directed::{Node, TENANT, pop},
    pipeline::{finish_oldest, first_offset},
};

/// A push of this many messages to each of the first partitions.
fn push(partitions: usize, messages: usize) -> Request {
    let part = |name: usize| {
        let mut records = Records::default();
        for _ in 0..messages {
            records.push(&Record { payload: b"1", ..Record::default() });
        }
        PushPart::new("q".into(), name.to_string().into(), records)
    };
    Request::Push(PushRequest { tenant: TENANT, parts: (0..partitions).map(part).collect() })
}

/// A broker with one lane, which has just written to 200 partitions, and then taken a small push.
fn node(holds: fn(&Work) -> bool) -> Node {
    let mut node = Node::with_commits_max(1);
    node.ask(0, push(200, 1));
    node.now_us += SECOND_US;
    node.push(0, &["first"]);
    node.holds = Some((0, holds));
    node
}

fn is_commit(work: &Work) -> bool {
    matches!(work, Work::Commit(_))
}

/// Does the held work, of which there is one piece at a time, and returns the rows of each.
fn rows_of_steps(node: &mut Node) -> Vec<usize> {
    let mut rows = Vec::new();
    while let [(_, work)] = &node.held[..] {
        rows.push(work.rows());
        finish_oldest(node);
    }
    assert!(node.held.is_empty());
    rows
}

#[test]
fn a_small_push_waits_for_one_step_of_a_wide_one() {
    let mut node = node(is_commit);
    let wide = node.start(0, push(100, 1));
    let small = node.start_push_to(0, "p", &["second"]);
    assert_eq!(rows_of_steps(&mut node), [32, 1, 32, 32, 4]);
    assert_eq!([wide, small].map(|push| first_offset(&mut node, push)), [1, 1]);
}

#[test]
fn a_wide_push_is_one_commit_while_nobody_else_pushes() {
    let mut node = node(is_commit);
    node.now_us += 3 * SECOND_US;
    node.start(0, push(100, 1));
    assert_eq!(rows_of_steps(&mut node), [100]);
}

#[test]
fn steady_small_pushes_do_not_starve_a_wide_one() {
    let mut node = node(is_commit);
    let wide = node.start(0, push(100, 1));
    for round in 0..8 {
        node.start_push_to(0, &(100 + round).to_string(), &["x"]);
        finish_oldest(&mut node);
    }
    assert_eq!(first_offset(&mut node, wide), 1);
}

#[test]
fn no_push_overtakes_a_wide_one_in_a_partition_of_a_later_step() {
    let mut node = node(is_commit);
    let small = ["a", "b"].map(|id| {
        node.start(0, push(100, 1));
        node.start_push_to(0, "99", &[id])
    });
    node.release();
    assert_eq!(small.map(|push| first_offset(&mut node, push)), [2, 4]);
}

#[test]
fn a_wide_push_that_fails_lets_those_behind_it_go_on() {
    let mut node = node(is_commit);
    let (wide, small) = (node.start(0, push(100, 1)), node.start_push_to(0, "99", &["a"]));
    let (job, _) = node.held.remove(0);
    node.brokers[0].done(job, Err(StoreFailure::Unavailable("test".into())), node.now_us);
    node.release();
    assert!(matches!(node.answer(wide), Some(Answer::Failed(_))));
    assert_eq!(first_offset(&mut node, small), 1);
}

/// A broker whose commits are held, with a waiting pop of each of 70 groups.
fn node_with_herd() -> (Node, Vec<u64>) {
    let mut node = Node::with_commits_max(1);
    node.brokers[0].set_small_step_rows(20);
    let pop_of = |group: usize| {
        let Request::Pop(request) = pop(5000, true) else { unreachable!() };
        Request::Pop(PopRequest { group: group.to_string().into(), ..request })
    };
    let pops = (0..70).map(|group| node.start(0, pop_of(group))).collect();
    node.holds = Some((0, is_commit));
    (node, pops)
}

#[test]
fn the_groups_that_one_push_wakes_claim_in_steps_and_all_get_the_message() {
    let (mut node, pops) = node_with_herd();
    node.start_push_to(0, "p", &["a"]);
    assert_eq!(rows_of_steps(&mut node), [21, 20, 20, 10]);
    for pop in pops {
        assert!(matches!(node.answer(pop), Some(Answer::Popped(popped)) if popped.runs.len() == 1));
    }
}

#[test]
fn a_step_of_woken_pops_that_is_stuck_holds_up_the_next_one_only_briefly() {
    let (mut node, pops) = node_with_herd();
    node.start_push_to(0, "p", &["a"]);
    finish_oldest(&mut node);
    for _ in 0..2 {
        assert_eq!(node.brokers[0].next_time_us(), Some(node.now_us + 10_000));
        node.now_us += 10_000;
        node.run_until_idle();
    }
    assert_eq!(rows_of_steps(&mut node), [20, 30]);
    assert!(pops.into_iter().all(|pop| node.answer(pop).is_some()));
}

#[test]
fn a_woken_pop_whose_wait_ends_before_its_step_still_gets_the_message() {
    let (mut node, pops) = node_with_herd();
    node.now_us += 5 * SECOND_US - 1000;
    node.start_push_to(0, "p", &["a"]);
    finish_oldest(&mut node);
    node.now_us += 2000;
    node.run_until_idle();
    node.release();
    for pop in pops {
        assert!(matches!(node.answer(pop), Some(Answer::Popped(popped)) if popped.runs.len() == 1));
    }
}

#[test]
fn the_new_partitions_of_a_wide_push_are_created_in_steps() {
    let mut node = node(|work| matches!(work, Work::Create(_)));
    let Request::Push(mut request) = push(300, 1) else { unreachable!() };
    request.parts.drain(..200);
    let wide = node.start(0, Request::Push(request));
    assert_eq!(rows_of_steps(&mut node), [32, 32, 32, 4]);
    assert_eq!(first_offset(&mut node, wide), 0);
}

#[test]
fn retention_takes_small_steps_only_beside_a_light_load() {
    for (partitions, idle_s, rows) in [(1, 0, 32), (200, 0, 201), (1, 3, 1000)] {
        let mut node = node(|work| matches!(work, Work::Admin(Admin::Retain(_) | Admin::Reclaim { .. })));
        let patch = OptionsPatch {
            retention_enabled: Change::Set(true),
            retention_s: Change::Set(1),
            ..OptionsPatch::default()
        };
        node.ask(0, Request::Configure { tenant: TENANT, queue: "q".into(), patch: Box::new(patch) });
        node.ask(0, push(partitions, 1));
        node.now_us += idle_s * SECOND_US;
        node.brokers[0].set_retention_interval(SECOND_US, node.now_us - SECOND_US);
        node.run_until_idle();
        assert!(matches!(&node.held[0].1, Work::Admin(Admin::Retain(step)) if step.limit == rows), "{:?}", node.held);
        finish_oldest(&mut node);
        assert_eq!(node.held[0].1, Work::Admin(Admin::Reclaim { limit: rows }));
    }
}

#[test]
fn messages_in_many_partitions_are_deleted_in_steps_and_answered_together() {
    let mut node = node(|work| matches!(work, Work::Admin(Admin::DeleteRecords(_))));
    let queue = node.store.queue(TENANT, "q").expect("the queue").into();
    let starts: Vec<_> = node.store.partitions.keys().take(100).map(|&id| (id, 1)).collect();
    let deletion = node.start(0, Request::DeleteRecords(RecordDeletion { queue, starts: starts.clone() }));
    assert_eq!(rows_of_steps(&mut node).len(), 4);
    let Some(Answer::RecordsDeleted(changes)) = node.answer(deletion) else { panic!("no answer") };
    assert!(changes.iter().map(|change| (change.partition, change.after)).eq(starts));
}

#[test]
fn a_deleted_queue_leaves_the_cache_over_several_turns_and_its_name_is_free_at_once() {
    let mut node = node(|_| false);
    node.brokers[0].set_small_step_rows(2);
    assert!(matches!(node.ask(0, Request::Delete { tenant: TENANT, queue: "q".into() }), Answer::Deleted(true)));
    let again = node.start_push_to(0, "0", &["a"]);
    assert_eq!(first_offset(&mut node, again), 0);
    node.now_us += SECOND_US / 2;
    node.run_until_idle();
    let left = node.brokers[0].usage().partitions;
    node.run_until_idle();
    assert!(left > 100 && node.brokers[0].usage().partitions == left, "beside few writes, steps have pauses");
    while node.brokers[0].next_time_us() == Some(node.now_us + 2000) {
        node.now_us += 2000;
        node.run_until_idle();
    }
    let usage = node.brokers[0].usage();
    assert_eq!((usage.queues, usage.partitions), (1, 1));
}

#[test]
fn a_turn_spends_for_each_partition_and_message() {
    const PLENTY: usize = 1 << 30;
    let units_of = |request| {
        let mut node = node(is_commit);
        let (log, now_us) = (&mut node.brokers[0], node.now_us + 3 * SECOND_US);
        coop::refill(PLENTY);
        log.submit(0, request, now_us);
        log.turn(now_us);
        PLENTY - coop::left_units() as usize
    };
    assert!(units_of(push(1, 1)) < coop::BUDGET_UNITS / 10);
    assert!(units_of(push(200, 1)) > coop::BUDGET_UNITS);
    assert!(units_of(push(1, 10_000)) > coop::BUDGET_UNITS);
}
