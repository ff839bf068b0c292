//! Outgoing transfers, step by step: where partitions are sent, how many pieces at a time, and what happens if an
//! answer is missing.

use std::sync::Arc;

use queen_cluster::{ADOPTER_TIMEOUT_MS, OUTGOING_MAX, OutgoingTransfers, Piece, PreviousOwners, Reply, Step};
use queen_ephemeral::{PartitionSnapshot, SnapshotBuilder};
use queen_fabric::members::{Member, Members};
use queen_ids::TenantId;

const PIECE_BYTES: usize = 200;

fn members(ids: &[&str], epoch: u64) -> Members {
    let member = |id: &&str| Member::new(id, "http://127.0.0.1:1", epoch);
    Members { version: 1, members: ids.iter().map(member).collect(), me: "me".into(), ..Members::default() }
}

/// A partition that is sent in this many pieces.
fn snapshot(partition: &str, pieces: usize) -> PartitionSnapshot {
    let mut builder = SnapshotBuilder::new(TenantId::DEFAULT, "jobs", partition);
    builder.message(0, &vec![b'1'; pieces * PIECE_BYTES - PIECE_BYTES / 2 - 60], None);
    builder.build().expect("a snapshot")
}

/// The owner when the partition was taken out of the engine.
fn owner() -> Arc<str> {
    "other".into()
}

struct Sender {
    outgoing: OutgoingTransfers,
    members: Members,
}

impl Sender {
    fn new(members: Members) -> Self {
        Self { outgoing: OutgoingTransfers::new(7, PIECE_BYTES), members }
    }

    fn next(&mut self, now_ms: u64) -> Step {
        self.outgoing.next(now_ms, Some(&self.members), &PreviousOwners::default())
    }

    /// The pieces that are sent now.
    fn sent(&mut self, now_ms: u64) -> Vec<Piece> {
        let mut sent = Vec::new();
        while let Step::Send(piece) = self.next(now_ms) {
            sent.push(piece);
        }
        sent
    }
}

#[test]
fn several_pieces_are_in_flight_and_the_last_answer_completes_the_transfer() {
    let mut sender = Sender::new(members(&["other"], 1));
    sender.outgoing.add(0, snapshot("p", 6), owner());
    let first = sender.sent(0);
    assert_eq!(first.iter().map(|piece| piece.id.index).collect::<Vec<_>>(), [0, 1, 2, 3]);
    assert!(!sender.outgoing.answered(1, first[0].id, Reply::Taken));
    let second = sender.sent(1);
    assert_eq!(second.iter().map(|piece| (piece.id.index, piece.id.is_last)).collect::<Vec<_>>(), [(4, false)]);
    for piece in first[1..].iter().chain(&second) {
        assert!(!sender.outgoing.answered(2, piece.id, Reply::Taken));
    }
    let last = sender.sent(2).remove(0);
    assert!(last.id.is_last && sender.outgoing.answered(3, last.id, Reply::Taken));
    assert!(sender.outgoing.is_empty());
    assert_eq!(sender.next(3), Step::Wait(None));
}

#[test]
fn a_slow_node_does_not_delay_transfers_to_other_nodes() {
    let mut sender = Sender::new(members(&["one", "two"], 1));
    for partition in ["a", "b", "c", "d", "e", "f"] {
        sender.outgoing.add(0, snapshot(partition, 6), owner());
    }
    let sent = sender.sent(0);
    for to in ["one", "two"] {
        assert_eq!(sent.iter().filter(|piece| *piece.to == *to).count(), 4, "to {to}");
    }
}

#[test]
fn awaited_partitions_are_sent_first() {
    let mut sender = Sender::new(members(&["other"], 1));
    for partition in ["a", "b", "c"] {
        sender.outgoing.add(0, snapshot(partition, 6), owner());
    }
    let first = sender.sent(0);
    assert!(first.iter().all(|piece| piece.key.partition == "a"));
    let mut key = first[0].key.clone();
    for (partition, is_there) in [("c", true), ("d", false)] {
        key.partition = partition.to_owned();
        assert_eq!(sender.outgoing.prefer(&key), is_there);
    }
    for piece in first {
        sender.outgoing.answered(1, piece.id, Reply::Taken);
    }
    let next = sender.sent(1);
    assert!(next.len() == 4 && next.iter().all(|piece| piece.key.partition == "c"), "the awaited one");
    for piece in next {
        sender.outgoing.answered(2, piece.id, Reply::Taken);
    }
    let order: String = sender.sent(2).iter().map(|piece| &*piece.key.partition).collect();
    assert!(order.starts_with("ccaa"), "{order}");
}

#[test]
fn a_refused_transfer_is_retried_with_backoff_until_the_members_change() {
    let mut sender = Sender::new(members(&["other"], 1));
    sender.outgoing.add(0, snapshot("p", 1), owner());
    let mut now_ms = 0;
    for pause_ms in [50, 100, 200, 400, 800, 1_000, 1_000] {
        let piece = sender.sent(now_ms).remove(0);
        assert!(!sender.outgoing.answered(now_ms, piece.id, Reply::Refused));
        assert_eq!(sender.next(now_ms), Step::Wait(Some(now_ms + pause_ms)));
        now_ms += pause_ms;
    }
    let piece = sender.sent(now_ms).remove(0);
    sender.outgoing.answered(now_ms, piece.id, Reply::Refused);
    sender.outgoing.members_changed(now_ms, Some(&sender.members), &PreviousOwners::default());
    assert_eq!(sender.sent(now_ms).len(), 1);
}

#[test]
fn a_partition_is_put_back_when_this_node_owns_it_again() {
    let mut sender = Sender::new(members(&["other"], 1));
    sender.outgoing.add(0, snapshot("p", 1), owner());
    let piece = sender.sent(0).remove(0);
    sender.outgoing.answered(0, piece.id, Reply::Refused);
    sender.members = members(&["me"], 1);
    assert_eq!(sender.next(50), Step::PutBack(piece.id.transfer));
    sender.outgoing.put_back(50, piece.id.transfer, false);
    assert!(matches!(sender.next(50), Step::Wait(Some(_))), "it is retried");
    assert_eq!(sender.next(1_000), Step::PutBack(piece.id.transfer));
    sender.outgoing.put_back(1_000, piece.id.transfer, true);
    assert!(sender.outgoing.is_empty());
}

/// A transfer whose last piece was sent, but whose answer was lost.
fn with_possible_adopter() -> (Sender, Piece) {
    let mut sender = Sender::new(members(&["other"], 1));
    sender.outgoing.add(0, snapshot("p", 1), owner());
    let piece = sender.sent(0).remove(0);
    sender.outgoing.answered(0, piece.id, Reply::Lost);
    sender.members = members(&["another", "other"], 1);
    (sender, piece)
}

#[test]
fn a_partition_is_sent_only_to_the_node_that_may_have_adopted_it() {
    let (mut sender, first) = with_possible_adopter();
    // This holds even if this node owns the partition again.
    sender.members.members.push(Member::new("me", "http://127.0.0.1:1", 1));
    sender.members.members.retain(|member| *member.id != *"another");
    let again = sender.sent(50).remove(0);
    assert_eq!((&*again.to, again.id.transfer), ("other", first.id.transfer));
    // A piece that could not be sent does not tell whether the first attempt was adopted.
    sender.outgoing.answered(50, again.id, Reply::Unsent);
    let again = sender.sent(2_000).remove(0);
    assert_eq!(&*again.to, "other");
    // The first answer arrives late.
    assert!(sender.outgoing.answered(2_000, first.id, Reply::Taken));
    assert!(sender.outgoing.is_empty());
}

#[test]
fn a_partition_can_be_put_back_after_the_possible_adopter_has_refused_it() {
    let (mut sender, _) = with_possible_adopter();
    sender.members = members(&["me", "other"], 1);
    let again = sender.sent(50).remove(0);
    sender.outgoing.answered(50, again.id, Reply::Refused);
    sender.members = members(&["me"], 1);
    assert_eq!(sender.next(1_000), Step::PutBack(again.id.transfer));
}

#[test]
fn the_wait_for_a_possible_adopter_ends_when_it_restarts_or_after_a_timeout() {
    let (mut sender, piece) = with_possible_adopter();
    sender.members = members(&["other"], 2);
    let possible_duplicate = Step::PossibleDuplicate { transfer: piece.id.transfer, whom: "other".into() };
    assert_eq!(sender.next(50), possible_duplicate);
    assert_eq!(sender.sent(50).len(), 1, "then the partition goes to its owner");

    let (mut sender, _) = with_possible_adopter();
    sender.members = members(&["another"], 1);
    let gone_ms = 100;
    let again = sender.sent(gone_ms).remove(0);
    assert_eq!(&*again.to, "other", "it may still answer");
    sender.outgoing.answered(gone_ms, again.id, Reply::Unsent);
    assert_eq!(sender.next(gone_ms + ADOPTER_TIMEOUT_MS), possible_duplicate);
    assert_eq!(&*sender.sent(gone_ms + ADOPTER_TIMEOUT_MS).remove(0).to, "another");
}

#[test]
fn a_transfer_without_an_answer_is_retried_after_two_seconds() {
    let mut sender = Sender::new(members(&["other"], 1));
    sender.outgoing.add(0, snapshot("p", 2), owner());
    assert_eq!(sender.sent(0).len(), 2);
    assert_eq!(sender.next(0), Step::Wait(Some(2_000)));
    assert_eq!(sender.next(2_000), Step::Wait(Some(2_050)));
    assert_eq!(sender.sent(2_050).len(), 2, "all pieces are sent again");
}

#[test]
fn messages_age_during_a_transfer() {
    let mut sender = Sender::new(members(&["other"], 1));
    sender.outgoing.add(100, snapshot("p", 1), owner());
    let transfer = sender.sent(100).remove(0).id.transfer;
    let age_ms = |outgoing: &mut OutgoingTransfers, now_ms| {
        let snapshot = outgoing.parcel(now_ms, transfer).expect("a known transfer");
        snapshot.messages().next().map(|message| message.age_ms)
    };
    assert_eq!(age_ms(&mut sender.outgoing, 300), Some(200));
    assert_eq!(age_ms(&mut sender.outgoing, 350), Some(250));
}

#[test]
fn the_partitions_taken_out_for_one_node_are_limited() {
    let empty = |partition: &str| {
        let mut builder = SnapshotBuilder::new(TenantId::DEFAULT, "jobs", partition);
        builder.message(0, b"", None);
        builder.build().expect("a snapshot")
    };
    let mut outgoing = OutgoingTransfers::new(7, PIECE_BYTES);
    for number in 0..OUTGOING_MAX {
        assert!(outgoing.has_room("other"));
        outgoing.add(0, empty(&number.to_string()), owner());
    }
    assert!(!outgoing.has_room("other") && outgoing.has_room("another"));
    assert!(outgoing.has_room_for_awaited("other"), "there is extra room for awaited partitions");

    let mut outgoing = OutgoingTransfers::new(7, PIECE_BYTES);
    outgoing.add(0, snapshot("large", 6), owner());
    assert!(!outgoing.has_room("other") && outgoing.has_room("another"));
    assert!(outgoing.has_room_for_awaited("other"));
}
