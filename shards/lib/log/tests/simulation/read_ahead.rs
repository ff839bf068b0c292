//! Readers of old messages: what is loaded for them, when, and what they do to the cache.

use queen_model::{
    request::Answer,
    store::{Load, SEGMENTS_PER_LOAD, StoreFailure, Work},
};

use crate::{
    buffers::{bases, consume, consume_request, produce, with_topics},
    directed::Node,
};

/// Four of these make a load, and an answer.
const BATCH_BYTES: usize = 250_000;
const CACHE_BYTES: usize = 24 << 20;

/// The first broker has written this many batches to `q`, each in a segment of its own. The second has none in memory.
fn with_backlog(cache_bytes: usize, batches: u64) -> Node {
    let mut node = with_topics(cache_bytes);
    node.ask(0, produce(&node, &[("q", BATCH_BYTES)]).0);
    let first = node.store.segments.values().next().expect("a segment").clone();
    for base in 1..batches {
        node.ask(0, produce(&node, &[("q", 1)]).0);
        node.store.segments.get_mut(&(first.partition, base)).expect("a segment").data.clone_from(&first.data);
    }
    node
}

fn read(node: &mut Node, offset: u64) {
    assert_eq!(bases(&consume(node, 1, "q", offset)), [offset, offset + 1, offset + 2, offset + 3]);
}

fn loaded(node: &Node) -> u64 {
    node.brokers[1].counters().segments_loaded
}

fn hold_loads(node: &mut Node) {
    node.holds = Some((1, |work| matches!(work, Work::Load(Load::Segments { .. }))));
}

/// The offsets and the limits of the loads that are held back.
fn held_loads(node: &Node) -> Vec<(u64, u32)> {
    let loads = node.held.iter().map(|(_, work)| match work {
        Work::Load(Load::Segments { from, limit, .. }) => (*from, *limit),
        other => panic!("{other:?}"),
    });
    loads.collect()
}

#[test]
fn a_reader_that_goes_on_in_order_finds_its_segments_loaded_and_each_is_loaded_once() {
    let mut node = with_backlog(CACHE_BYTES, 40);
    read(&mut node, 0);
    read(&mut node, 4);
    for offset in (8..40).step_by(4) {
        assert!((offset + 4..=offset + 12).contains(&loaded(&node)), "{} at {offset}", loaded(&node));
        hold_loads(&mut node);
        read(&mut node, offset);
        assert!(node.held.len() <= 1);
        node.release();
    }
    assert_eq!(loaded(&node), 40);
}

#[test]
fn nothing_is_read_ahead_for_a_reader_that_jumps_or_into_a_small_cache() {
    for (cache_bytes, offsets) in [(CACHE_BYTES, [0, 24, 8, 16]), (4 << 20, [0, 4, 8, 12])] {
        let mut node = with_backlog(cache_bytes, 40);
        offsets.into_iter().for_each(|offset| read(&mut node, offset));
        assert_eq!((loaded(&node), node.brokers[1].counters().loads_ahead), (16, 0));
    }
}

/// The reader is at offset 16, from which a load is in flight.
fn with_load_in_flight() -> Node {
    let mut node = with_backlog(16 << 20, 40);
    read(&mut node, 0);
    read(&mut node, 4);
    hold_loads(&mut node);
    read(&mut node, 8);
    read(&mut node, 12);
    assert!(matches!(held_loads(&node)[..], [(16, _)]));
    node
}

#[test]
fn a_reader_that_catches_up_waits_for_the_load_in_flight() {
    let mut node = with_load_in_flight();
    let token = node.start(1, consume_request(&node, "q", 16));
    assert_eq!(node.held.len(), 1);
    node.release();
    assert!(matches!(node.answer(token), Some(Answer::Consumed(_))));
}

#[test]
fn a_load_ahead_that_fails_is_not_repeated_and_harms_nobody() {
    let mut node = with_load_in_flight();
    let (job, _) = node.held.remove(0);
    node.brokers[1].done(job, Err(StoreFailure::Unavailable("test".into())), node.now_us);
    node.release();
    assert_eq!(loaded(&node), 16);
    read(&mut node, 16);
}

#[test]
fn a_load_looks_at_about_as_many_rows_as_it_can_take() {
    let mut node = with_backlog(CACHE_BYTES, 40);
    for (offset, limit) in [(0, SEGMENTS_PER_LOAD), (20, 8)] {
        hold_loads(&mut node);
        node.start(1, consume_request(&node, "q", offset));
        assert_eq!(held_loads(&node), [(offset, limit)]);
        node.release();
    }
}

#[test]
fn a_reader_of_an_old_log_leaves_most_of_the_new_messages_in_the_cache() {
    let mut node = with_backlog(8 << 20, 60);
    (0..32).for_each(|_| drop(node.ask(1, produce(&node, &[("other", BATCH_BYTES)]).0)));
    (0..60).step_by(4).for_each(|offset| read(&mut node, offset));
    for offset in (12..32).step_by(4) {
        consume(&mut node, 1, "other", offset);
    }
    assert_eq!(loaded(&node), 60);
}
