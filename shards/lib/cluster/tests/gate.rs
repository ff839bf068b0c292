//! When a request is held, and for how long.

use std::sync::Arc;

use queen_cluster::{
    Gate, InquiryAnswer, Next, Owner, PREVIOUS_OWNERS_MS, PreviousOwners, Reached, Refusal, SILENT_MAX_MS, owner_of,
};
use queen_fabric::members::{Member, Members};
use queen_ids::{PartitionKey, TenantId};

fn members(ids: &[&str]) -> Members {
    let member = |id: &&str| Member::new(id, "http://127.0.0.1:1", 1);
    Members { version: 1, members: ids.iter().map(member).collect(), me: "me".into(), ..Members::default() }
}

fn key() -> PartitionKey {
    PartitionKey { tenant: TenantId::DEFAULT, queue: "jobs".to_owned(), partition: "p".to_owned() }
}

/// A node that has just become the owner of all partitions, because their previous owner has left.
struct NewOwner {
    now: Members,
    previous: PreviousOwners,
    may_come_back: bool,
    gate: Gate,
}

impl NewOwner {
    fn new() -> Self {
        let (now, mut previous) = (members(&["me"]), PreviousOwners::default());
        previous.changed(0, Some(&members(&["other"])), &now);
        Self { now, previous, may_come_back: false, gate: Gate::new(0, key()) }
    }

    fn next(&mut self, now_ms: u64) -> Next {
        self.gate.next(now_ms, Some(&self.now), &mut self.previous, self.may_come_back)
    }

    fn owner(&self, now_ms: u64) -> Owner {
        owner_of(Some(&self.now), &self.previous, now_ms, (TenantId::DEFAULT, "jobs", "p"))
    }

    /// Asks the previous owner, which gives this answer.
    fn ask(&mut self, now_ms: u64, answer: InquiryAnswer) {
        assert_eq!(self.next(now_ms), Next::Ask(Arc::from("other")));
        self.gate.reached(now_ms, Reached::Yes, Some(&self.now), &mut self.previous);
        assert!(matches!(self.next(now_ms), Next::Wait(_)));
        self.gate.answered(now_ms, answer, &mut self.previous);
    }
}

#[test]
fn a_request_is_served_once_the_previous_owner_has_nothing_left() {
    let mut node = NewOwner::new();
    assert_eq!(node.owner(0), Owner::Pending);
    node.ask(0, InquiryAnswer::Coming);
    assert_eq!(node.next(0), Next::Wait(5));
    node.ask(5, InquiryAnswer::Empty);
    assert_eq!(node.next(5), Next::Open);
    assert_eq!(node.owner(5), Owner::Local);
}

#[test]
fn a_request_waits_for_a_partition_that_may_be_put_back() {
    let mut node = NewOwner::new();
    node.ask(0, InquiryAnswer::Empty);
    node.may_come_back = true;
    assert_eq!(node.next(0), Next::Wait(5));
    node.may_come_back = false;
    assert_eq!(node.next(5), Next::Open);
    node.gate = Gate::new(10, key());
    node.may_come_back = true;
    assert_eq!(node.next(10), Next::Wait(15));
    assert_eq!(node.next(1_010), Next::Refuse(Refusal::Moved));
}

#[test]
fn a_request_is_refused_if_the_handover_takes_longer_than_a_second() {
    let mut node = NewOwner::new();
    node.ask(0, InquiryAnswer::Coming);
    assert_eq!(node.next(1_000), Next::Refuse(Refusal::Moved));
}

#[test]
fn a_previous_owner_is_remembered_while_it_has_more_to_hand_over() {
    let mut node = NewOwner::new();
    for now_ms in (0..20_000).step_by(4_000) {
        node.gate = Gate::new(now_ms, key());
        node.ask(now_ms, InquiryAnswer::Coming);
        node.previous.forget(now_ms);
        assert_eq!(node.owner(now_ms + PREVIOUS_OWNERS_MS - 1), Owner::Pending);
    }
    node.previous.forget(16_000 + PREVIOUS_OWNERS_MS);
    assert!(node.previous.is_empty());
    assert_eq!(node.owner(16_000 + PREVIOUS_OWNERS_MS), Owner::Local);
}

#[test]
fn a_previous_owner_that_cannot_be_reached_or_does_not_answer_is_passed_over() {
    let mut node = NewOwner::new();
    assert_eq!(node.next(0), Next::Ask(Arc::from("other")));
    // It is no longer a member, and its link is gone, so it has crashed.
    node.gate.reached(0, Reached::No, Some(&node.now), &mut node.previous);
    assert_eq!(node.next(0), Next::Open);

    let mut node = NewOwner::new();
    assert_eq!(node.next(0), Next::Ask(Arc::from("other")));
    node.gate.reached(0, Reached::Yes, Some(&node.now), &mut node.previous);
    assert_eq!(node.next(0), Next::Wait(SILENT_MAX_MS));
    assert_eq!(node.next(SILENT_MAX_MS), Next::Open);
}

#[test]
fn a_previous_owner_that_does_not_know_of_the_change_is_asked_again_for_a_while() {
    let mut node = NewOwner::new();
    node.ask(0, InquiryAnswer::StillOwner);
    node.ask(5, InquiryAnswer::Lost);
    node.ask(799, InquiryAnswer::StillOwner);
    node.ask(804, InquiryAnswer::StillOwner);
    assert_eq!(node.next(804), Next::Open, "if it never learns of the change, both nodes own the partition");
}

#[test]
fn a_starting_node_holds_requests_until_it_knows_the_members() {
    let mut node = NewOwner::new();
    node.previous = PreviousOwners::default();
    node.now.is_starting = true;
    assert_eq!(node.next(0), Next::Wait(5));
    assert_eq!(node.gate.next(4_999, None, &mut node.previous, false), Next::Wait(5_004));
    assert_eq!(node.next(5_004), Next::Refuse(Refusal::Starting));
}

#[test]
fn an_unknown_inbox_is_local_only_once_all_members_are_known() {
    let mut now = members(&["me", "other"]);
    let previous = PreviousOwners::default();
    let owner = |now: &Members, epoch: u64| {
        let inbox = format!("_inbox.{epoch:016x}.0.0.0");
        owner_of(Some(now), &previous, 0, (TenantId::DEFAULT, &inbox, "Default"))
    };
    now.members[1].epoch = 2;
    for is_starting in [true, false] {
        now.is_starting = is_starting;
        assert_eq!(owner(&now, 1), Owner::Local);
        assert_eq!(owner(&now, 2), Owner::Remote(now.members[1].clone()));
        assert_eq!(owner(&now, 3), if is_starting { Owner::Pending } else { Owner::Local });
    }
}

#[test]
fn the_time_held_during_a_start_does_not_count_towards_the_handover() {
    let mut node = NewOwner::new();
    let previous = std::mem::take(&mut node.previous);
    node.now.is_starting = true;
    assert_eq!(node.next(0), Next::Wait(5));
    assert_eq!(node.next(2_000), Next::Wait(2_005));
    node.now.is_starting = false;
    node.previous = previous;
    node.ask(2_005, InquiryAnswer::Coming);
    assert_eq!(node.next(2_999), Next::Ask(Arc::from("other")));
}

#[test]
fn only_the_latest_incarnation_of_a_previous_owner_is_returned() {
    let mut previous = PreviousOwners::default();
    for epoch in 1..4 {
        let mut then = members(&["me"]);
        then.members.push(Member::new("other", "http://127.0.0.1:1", epoch));
        previous.changed(epoch, Some(&then), &members(&["me"]));
    }
    let epochs: Vec<_> = previous.members(4).iter().map(|member| (member.id.to_string(), member.epoch)).collect();
    assert_eq!(epochs, [("other".to_owned(), 3)]);
}

#[test]
fn a_node_answers_whether_it_owns_the_partition_or_will_hand_it_over() {
    let remote = Owner::Remote(Member::new("you", "http://127.0.0.1:1", 1));
    assert_eq!(InquiryAnswer::new(&remote, true), InquiryAnswer::Coming);
    assert_eq!(InquiryAnswer::new(&remote, false), InquiryAnswer::Empty);
    for owner in [Owner::Local, Owner::Pending] {
        assert_eq!(InquiryAnswer::new(&owner, false), InquiryAnswer::StillOwner);
    }
}
