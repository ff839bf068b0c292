//! Consumer groups and their offsets.

use std::thread;

use super::batch::record;
use super::client::{Member, code};
use super::node::{ADVERTISED, Mode, Node};
use crate::common::eventually;

pub fn a_member_commits_for_its_own_group_and_partition(mode: Mode) {
    let (_node, mut client) = Node::with_topic(mode);
    assert_eq!(client.produce(&["a", "b", "c"].map(record)), Ok(0));
    assert_eq!(client.coordinator("billing"), Ok(ADVERTISED.into()));
    let member = client.join_alone("billing");
    assert_eq!(client.committed("billing"), Ok(-1));
    // A consumer may go back too.
    for offset in [3, 1] {
        assert_eq!(client.commit(&member, offset), Ok(()));
        assert_eq!(client.committed("billing"), Ok(offset));
    }
    assert_eq!(client.leave(&member), Ok(()));
    assert_eq!(client.commit(&member, 2), Err(code::UNKNOWN_MEMBER_ID));
    assert_eq!(["billing", "shipping"].map(|group| client.committed(group)), [Ok(1), Ok(-1)]);
    client.partition = 1;
    assert_eq!(client.committed("billing"), Ok(-1));
}

pub fn a_second_member_starts_a_generation_and_the_old_one_is_refused(mode: Mode) {
    let (node, mut client) = Node::with_topic(mode);
    assert_eq!(client.produce(&["a", "b"].map(record)), Ok(0));
    let stale = client.join_alone("billing");
    assert_eq!(client.heartbeat(&stale), Ok(()));

    let mut other = node.connect();
    let second = thread::spawn(move || {
        let member = other.join(&Member::outside("billing"), "right").expect("a join");
        (member.generation, other.sync(&member))
    });
    assert_eq!(eventually("a rebalance", || client.heartbeat(&stale).err()), code::REBALANCE_IN_PROGRESS);
    let first = client.join(&stale, "left").expect("a join");
    assert_eq!((first.generation, &first.leader, first.members.len()), (stale.generation + 1, &stale.id, 2));
    assert_eq!(client.sync(&first), Ok("left".into()));
    assert_eq!(second.join().expect("a second member"), (first.generation, Ok("right".into())));

    assert_eq!(client.commit(&first, 1), Ok(()));
    assert_eq!(client.commit(&stale, 2), Err(code::ILLEGAL_GENERATION));
    assert_eq!(client.heartbeat(&stale), Err(code::ILLEGAL_GENERATION));
    assert_eq!(client.sync(&stale), Err(code::ILLEGAL_GENERATION));
    assert_eq!(client.committed("billing"), Ok(1));
}
