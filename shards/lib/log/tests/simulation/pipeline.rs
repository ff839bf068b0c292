//! Commits for a store that writes large batches in a pipeline.

use queen_model::{
    request::{Answer, Pushed},
    store::{JobId, Work},
};

use crate::directed::{Node, is_commit};

/// A message has about twice the size of its id.
const LARGE_BYTES: usize = 1000;

/// A broker with one lane, which knows the partitions `a` to `c`, and whose commits are held back.
fn node() -> Node {
    let mut node = Node::with_commits_max(1);
    node.brokers[0].set_large_commit_bytes(Some(LARGE_BYTES));
    for partition in ["a", "b", "c"] {
        node.start_push_to(0, partition, &["first"]);
    }
    node.holds = Some((0, is_commit));
    node
}

/// Pushes this many large messages with new ids.
fn push_large(node: &mut Node, partition: &str, tag: char, count: usize) -> u64 {
    let ids: Vec<_> = (0..count).map(|at| format!("{tag}{at:0500}")).collect();
    node.start_push_to(0, partition, &ids.iter().map(String::as_str).collect::<Vec<_>>())
}

/// For each commit in flight, its number of appends, and the place of the one that it follows.
pub fn in_flight(node: &Node) -> Vec<(usize, Option<usize>)> {
    let place = |job: JobId| node.held.iter().position(|(held, _)| *held == job);
    let shapes = node.held.iter().map(|(_, work)| match work {
        Work::Commit(batch) => (batch.appends.len(), batch.behind.and_then(place)),
        other => panic!("{other:?}"),
    });
    shapes.collect()
}

pub fn finish_oldest(node: &mut Node) {
    let (job, work) = node.held.remove(0);
    let done = node.store.work(&work, node.now_us.cast_signed());
    node.brokers[0].done(job, Ok(done), node.now_us);
    node.run_until_idle();
}

pub fn first_offset(node: &mut Node, push: u64) -> u64 {
    let Some(Answer::Pushed(parts)) = node.answer(push) else { panic!("no answer") };
    let Pushed::Queued { offset, .. } = parts[0].messages[0] else { panic!("{parts:?}") };
    offset
}

#[test]
fn all_waiting_writes_follow_a_large_commit_once_they_are_half_as_large() {
    let mut node = node();
    push_large(&mut node, "a", 'x', 8);
    let second = push_large(&mut node, "a", 'y', 2);
    push_large(&mut node, "b", 'x', 1);
    assert_eq!(in_flight(&node), [(1, None)]);
    push_large(&mut node, "c", 'x', 2);
    assert_eq!(in_flight(&node), [(1, None), (3, Some(0))]);
    // The commit that ends does not have this partition.
    let third = push_large(&mut node, "b", 'y', 4);
    assert_eq!(in_flight(&node).len(), 2, "the pipeline has two stages");
    finish_oldest(&mut node);
    assert_eq!(in_flight(&node), [(3, None), (1, Some(0))]);
    node.release();
    assert_eq!([second, third].map(|push| first_offset(&mut node, push)), [9, 2]);
}

#[test]
fn one_small_commit_at_a_time_overtakes_large_ones() {
    let mut node = node();
    push_large(&mut node, "a", 'x', 2);
    push_large(&mut node, "a", 'y', 2);
    let small = [("b", "second"), ("b", "third"), ("c", "second")].map(|(to, id)| node.start_push_to(0, to, &[id]));
    assert_eq!(in_flight(&node), [(1, None), (1, Some(0)), (1, None)]);
    node.held.rotate_right(1);
    finish_oldest(&mut node);
    assert_eq!(in_flight(&node), [(1, None), (1, Some(0)), (2, None)], "the others share the next small commit");
    node.release();
    assert_eq!(small.map(|push| first_offset(&mut node, push)), [1, 2, 1]);
}

#[test]
fn a_small_push_leaves_the_large_ones_that_wait_with_it_behind() {
    let mut node = node();
    push_large(&mut node, "a", 'x', 20);
    let large = push_large(&mut node, "b", 'x', 5);
    let small = node.start_push_to(0, "c", &["second"]);
    assert_eq!(in_flight(&node), [(1, None), (1, None)]);
    node.held.rotate_right(1);
    finish_oldest(&mut node);
    assert_eq!(first_offset(&mut node, small), 1);
    node.release();
    assert_eq!(first_offset(&mut node, large), 1);
}

#[test]
fn small_writes_alone_wait_for_the_commit_in_flight_and_share_the_next() {
    let mut node = node();
    for partition in ["a", "b", "c"] {
        node.start_push_to(0, partition, &["second"]);
    }
    assert_eq!(in_flight(&node), [(1, None)]);
    finish_oldest(&mut node);
    assert_eq!(in_flight(&node), [(2, None)]);
}
