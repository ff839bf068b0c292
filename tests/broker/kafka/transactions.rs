//! Transactions. Their records are compared by value: only on the shards do markers and aborted records take offsets.

use super::batch::record;
use super::client::code;
use super::node::{Mode, Node};

pub fn only_committed_records_are_read(mode: Mode) {
    let (_node, mut client) = Node::with_topic(mode);
    let producer = client.init_producer(Some("till"));
    assert_eq!(client.produce(&[record("plain")]), Ok(0));
    assert_eq!(client.produce_in_transaction(producer, 0, "aborted"), Ok(()));
    assert_eq!(client.abort_transaction(producer), Ok(()));

    for (partition, sequence) in [(1, 0), (0, 1)] {
        client.partition = partition;
        assert_eq!(client.produce_in_transaction(producer, sequence, "committed"), Ok(()));
    }
    assert_eq!(client.values(), ["plain"], "while the transaction is open");
    assert_eq!(client.commit_transaction(producer), Ok(()));
    assert_eq!(client.values(), ["plain", "committed"]);
    if mode == Mode::Shards {
        client.reads_committed = false;
        assert_eq!(client.values(), ["plain", "aborted", "committed"]);
    }
    (client.partition, client.reads_committed) = (1, true);
    assert_eq!(client.values(), ["committed"]);
}

pub fn only_a_commit_moves_the_offset_of_a_group(mode: Mode) {
    let (_node, mut client) = Node::with_topic(mode);
    assert_eq!(client.produce(&["a", "b"].map(record)), Ok(0));
    let producer = client.init_producer(Some("till"));
    assert_eq!(client.commit_in_transaction(producer, "billing", 2), Ok(()));
    assert_eq!(client.abort_transaction(producer), Ok(()));
    assert_eq!(client.commit_in_transaction(producer, "billing", 1), Ok(()));
    assert_eq!(client.committed("billing"), Ok(-1));
    assert_eq!(client.commit_transaction(producer), Ok(()));
    assert_eq!(client.committed("billing"), Ok(1));
}

pub fn a_new_epoch_fences_the_old_one_and_aborts_its_transaction(mode: Mode) {
    let (_node, mut client) = Node::with_topic(mode);
    let zombie = client.init_producer(Some("till"));
    assert_eq!(client.produce_in_transaction(zombie, 0, "zombie"), Ok(()));
    let successor = client.init_producer(Some("till"));
    assert!(successor.id == zombie.id && successor.epoch > zombie.epoch, "{zombie:?}, then {successor:?}");

    assert_eq!(client.produce_in_transaction(successor, 0, "successor"), Ok(()));
    assert_eq!(client.produce_as(zombie, 1, &["late"]), Err(code::INVALID_PRODUCER_EPOCH));
    assert_eq!(client.produce_in_transaction(zombie, 1, "late"), Err(code::PRODUCER_FENCED));
    assert_eq!(client.commit_transaction(zombie), Err(code::PRODUCER_FENCED));
    assert_eq!(client.commit_transaction(successor), Ok(()));
    assert_eq!(client.values(), ["successor"]);
}
