//! Share groups.

use queen_model::kafka::groups::{GroupType, SNAPSHOT_CHANGE};
use queen_wire::kafka::ErrorCode;

use super::*;

/// Sends a share member's heartbeat. Returns its epoch, and the number of its partitions if it is told of them.
fn beat(coordinator: &mut Coordinator, id: &str, member_epoch: i32) -> Result<(i32, Option<usize>), ErrorCode> {
    let subscribed_topic_names = (member_epoch == 0).then(|| vec!["t"]);
    let request = Request { member_epoch, subscribed_topic_names, ..joining(id, &[]) };
    let mut heartbeat = Heartbeat::new(&request, 1, String::new(), String::new(), 0).unwrap();
    heartbeat.group_type = GroupType::Share;
    let found = coordinator.look_up(Sender::Consumer(&heartbeat));
    let response =
        coordinator.group.consumer_heartbeat(&heartbeat, &found, coordinator.now_ms).map_err(|it| it.code)?;
    Ok((response.member_epoch, response.assignment.map(|it| it.topic_partitions[0].partitions.len())))
}

#[test]
fn every_member_gets_all_partitions_even_if_a_response_is_lost_and_the_coordinator_moves() {
    let coordinator = &mut Coordinator::new();
    coordinator.grow("t", 2);
    assert_eq!([beat(coordinator, "a", 0), beat(coordinator, "b", 0)], [Ok((1, Some(2))), Ok((2, Some(2)))]);
    coordinator.grow("t", 1);
    coordinator.now_ms += HEARTBEAT_MS;
    assert_eq!(beat(coordinator, "a", 1), Ok((3, Some(3))));
    coordinator.group = AnyGroup::restore(CLASSIC, CONSUMER, &coordinator.group.snapshot(), 0).unwrap();
    assert_eq!([beat(coordinator, "a", 1), beat(coordinator, "a", 3)], [Ok((3, Some(3))), Ok((3, None))]);
    assert_eq!(beat(coordinator, "a", 4), Err(ErrorCode::FENCED_MEMBER_EPOCH));
    coordinator.group.tick(SESSION_MS);
    assert_eq!(beat(coordinator, "b", 2), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!((coordinator.group.state(), coordinator.group.members()), ("Stable", 1));
}

#[test]
fn the_partitions_of_all_members_together_are_limited() {
    let coordinator = &mut Coordinator::new();
    coordinator.grow("t", 99_900);
    assert!((0..50).all(|id| beat(coordinator, &id.to_string(), 0).is_ok()));
    assert!(coordinator.group.memory_bytes() > 20_000_000);
    assert_eq!(beat(coordinator, "late", 0), Err(ErrorCode::GROUP_MAX_SIZE_REACHED));
    assert!(beat(coordinator, "0", -1).is_ok() && beat(coordinator, "late", 0).is_ok());
}

/// Stores what is new, and returns its size.
fn store(coordinator: &mut Coordinator, stored: &mut Vec<u8>) -> usize {
    let bytes = coordinator.group.take_unstored();
    if !bytes.starts_with(&[SNAPSHOT_CHANGE]) {
        stored.clear();
    }
    stored.extend_from_slice(&bytes);
    bytes.len()
}

#[test]
fn changes_restore_the_group_and_stay_in_proportion_to_it() {
    let (coordinator, mut stored, mut sizes) = (&mut Coordinator::new(), Vec::new(), Vec::new());
    coordinator.grow("t", 2);
    for id in 1000..1500 {
        beat(coordinator, &id.to_string(), 0).unwrap();
        coordinator.group.allow_changes();
        if id >= 1020 {
            beat(coordinator, &(id - 20).to_string(), -1).unwrap();
        }
        if id == 1010 {
            coordinator.grow("t", 1);
            coordinator.now_ms += HEARTBEAT_MS;
        }
        sizes.push(store(coordinator, &mut stored));
        let restored = AnyGroup::<()>::restore(CLASSIC, CONSUMER, &stored, 0).unwrap();
        assert_eq!(restored.describe(), coordinator.group.describe());
        assert!(stored.len() < 2 * coordinator.group.memory_bytes());
    }
    assert!(sizes.iter().filter(|&&bytes| bytes > 200).count() < 10, "{sizes:?}");
}

#[test]
fn a_member_that_catches_up_costs_no_write_and_the_next_coordinator_takes_its_epoch() {
    let (coordinator, mut stored) = (&mut Coordinator::new(), Vec::new());
    coordinator.grow("t", 2);
    for id in ["a", "b", "c"] {
        beat(coordinator, id, 0).unwrap();
        coordinator.group.allow_changes();
        store(coordinator, &mut stored);
    }
    let revision = coordinator.group.revision();
    assert_eq!((beat(coordinator, "a", 1), coordinator.group.revision()), (Ok((3, Some(2))), revision));
    coordinator.group = AnyGroup::restore(CLASSIC, CONSUMER, &stored, 0).unwrap();
    let fenced = Err(ErrorCode::FENCED_MEMBER_EPOCH);
    assert_eq!([4, 3, 2].map(|epoch| beat(coordinator, "a", epoch)), [fenced, Ok((3, None)), fenced]);
}
