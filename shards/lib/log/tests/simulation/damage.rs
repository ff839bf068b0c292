//! A stored segment that cannot be decoded.

use queen_model::{
    groups::{GroupAction, GroupChange, SeekTarget},
    request::{Answer, Pushed, Request},
    row::{QUEUE_MODE, SegmentRow},
};

use crate::directed::{Node, TENANT, payload, pop};

/// Four messages, of which the two in the middle are in a damaged row. Broker 1 has none of them in memory.
fn with_damage(damage: fn(&mut SegmentRow)) -> Node {
    let mut node = Node::new(2);
    for ids in [&["a"][..], &["b", "c"], &["d"]] {
        node.push(0, ids);
    }
    damage(node.store.segments.values_mut().nth(1).expect("three segments"));
    node
}

#[test]
fn a_group_stops_at_a_damaged_segment_until_it_is_moved_to_the_reported_offset() {
    let damages: [fn(&mut SegmentRow); 3] =
        [|row| row.data.truncate(5), |row| row.data[0] = 9, |row| row.hashes.truncate(8)];
    for damage in damages {
        let mut node = with_damage(damage);
        assert_eq!(payload(&node.take(1)), "a");
        assert!((0..3).all(|_| node.take(1).runs.is_empty()));
        let [(_, report)] = &node.brokers[1].reports_mut().take_corrupt_segments()[..] else {
            panic!("it is reported once")
        };
        assert_eq!((&*report.queue, &*report.partition, report.offsets.clone()), ("q", "p", 1..3));
        let action = GroupAction::Seek { partition: Some("p".into()), to: SeekTarget::Offset(report.offsets.end) };
        let change = GroupChange { tenant: TENANT, group: QUEUE_MODE.into(), queue: Some("q".into()), action };
        node.ask(1, Request::ChangeGroup(change));
        assert_eq!(payload(&node.take(1)), "d");
    }
}

#[test]
fn a_waiting_pop_goes_on_when_a_damaged_segment_is_restored() {
    let mut node = with_damage(|row| row.data.reverse());
    assert_eq!(payload(&node.take(1)), "a");
    let waiting = node.start(1, pop(60_000, true));
    node.store.segments.values_mut().nth(1).expect("three segments").data.reverse();
    node.now_us += 2_000_000;
    node.run_until_idle();
    let Some(Answer::Popped(popped)) = node.answer(waiting) else { panic!("it still waits") };
    assert_eq!(payload(&popped), "b");
}

#[test]
fn a_message_of_a_damaged_segment_can_be_pushed_again_once() {
    let mut node = with_damage(|row| row.data.clear());
    assert!(matches!(node.push(1, &["b"])[..], [Pushed::Queued { offset: 4, .. }]));
    assert!(matches!(node.push(1, &["b"])[..], [Pushed::Duplicate { offset: 4, .. }]));
}
