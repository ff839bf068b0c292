//! Groups whose storage fails.

use super::*;

/// Has the member's leave refused, which ends its coordinator.
fn fail_to_leave(storage: &Memory, client: &mut Client, member: &Member) {
    storage.refuse_next("write_group", refusal(Cause::Unavailable));
    let request = leave_group::Request { group_id: &member.group, member_id: &member.id, ..Default::default() };
    assert_eq!(client.ask::<leave_group::Response>(2, &request).error_code, ErrorCode::COORDINATOR_NOT_AVAILABLE);
}

#[test]
fn a_change_that_cannot_be_stored_is_undone_and_the_member_stays() {
    let (listener, mut client) = start();
    let member = client.join("readers");
    fail_to_leave(&listener.storage, &mut client, &member);
    assert_eq!((client.heartbeat(&member), client.commit(&member, 1)), (OK, OK));
}

#[test]
fn while_a_group_cannot_be_loaded_members_and_strangers_are_told_to_try_again() {
    let (listener, mut client) = start();
    let member = client.join("readers");
    let stranger = Member { group: member.group.clone(), id: String::new(), generation: -1 };
    fail_to_leave(&listener.storage, &mut client, &member);
    for (call, sender) in [("has_snapshot", &member), ("take_group", &member), ("take_group", &stranger)] {
        listener.storage.refuse_next(call, refusal(Cause::Unavailable));
        assert_eq!(client.commit(sender, 0), ErrorCode::COORDINATOR_NOT_AVAILABLE, "{call}");
    }
    assert_eq!((client.commit(&stranger, 0), client.commit(&member, 0)), (ErrorCode::UNKNOWN_MEMBER_ID, OK));
}
