//! Acks and duplicates whose messages do not fit into the cache together, ids that a run has twice, and
//! where leases are.

use queen_model::{
    options::{Change, OptionsPatch},
    record::{Record, Records},
    request::{
        Ack, AckRequest, AckStatus, Answer, ExtendRequest, PopRequest, Popped, PushPart, PushRequest, Pushed, Request,
    },
    row::QUEUE_MODE,
    store::{Admin, Work},
    transaction::{TransactionOutcome, TransactionRequest},
};

use crate::{
    directed::{Node, TENANT, payload, pop},
    stale_options::configure,
};

/// A load brings one such message, and the cache holds none.
const LARGE_BYTES: usize = 600_000;
const IDS: [&str; 3] = ["a", "b", "c"];

fn push(partition: &str, ids: &[&str], bytes: usize) -> Request {
    let (mut records, payload) = (Records::default(), vec![b'1'; bytes]);
    ids.iter().for_each(|id| records.push(&Record { id: Some(id.as_bytes()), payload: &payload, ..Record::default() }));
    Request::Push(PushRequest { tenant: TENANT, parts: vec![PushPart::new("q".into(), partition.into(), records)] })
}

fn pop_all(node: &mut Node, broker: usize) -> Popped {
    let Request::Pop(request) = pop(0, false) else { unreachable!("a pop") };
    let answer = node.ask(broker, Request::Pop(PopRequest { batch: 100, partitions: 100, ..request }));
    let Answer::Popped(popped) = answer else { panic!("{answer:?}") };
    popped
}

fn acks(popped: &Popped, ids: &[&str], status: AckStatus) -> AckRequest {
    let (lease, runs) = (Some(popped.lease), popped.runs.iter());
    let ack = |partition, id: &str| Ack {
        partition,
        transaction_id: Some(id.into()),
        status,
        lease,
        error: None,
        retry_after_ms: None,
    };
    let acks = runs.flat_map(|run| ids.iter().map(|id| ack(Some(run.partition_id), id))).collect();
    AckRequest { tenant: TENANT, group: QUEUE_MODE.into(), acks, clearance: Default::default() }
}

/// Three large segments in each of three partitions, all leased, and a broker with a small cache.
fn with_large_leases() -> (Node, Popped) {
    let mut node = Node::with_memory(1, 1 << 30, 1 << 30);
    for (partition, id) in ["p", "q", "r"].into_iter().flat_map(|partition| IDS.map(|id| (partition, id))) {
        node.ask(0, push(partition, &[id], LARGE_BYTES));
    }
    let popped = pop_all(&mut node, 0);
    assert_eq!(popped.runs.iter().map(|run| run.slices.len()).sum::<usize>(), 9);
    node.brokers = Node::with_memory(2, LARGE_BYTES / 2, 1 << 30).brokers.split_off(1);
    (node, popped)
}

#[test]
fn acks_succeed_with_one_load_for_each_segment_although_the_cache_holds_none() {
    let (mut node, popped) = with_large_leases();
    let answer = node.ask(0, Request::Ack(acks(&popped, &IDS, AckStatus::Completed)));
    let Answer::Acked(acked) = answer else { panic!("{answer:?}") };
    assert!(acked.len() == 9 && acked.iter().all(|acked| acked.result.is_ok() && acked.lease_released), "{acked:?}");
    assert_eq!(node.brokers[0].counters().segments_loaded, 9);
}

#[test]
fn a_transaction_makes_dead_letters_of_messages_whose_segments_exceed_the_cache() {
    let mut node = Node::with_memory(1, 1 << 30, 1 << 30);
    for partition in ["p", "q", "r"] {
        node.ask(0, push(partition, &IDS, LARGE_BYTES / 3));
    }
    let popped = pop_all(&mut node, 0);
    node.brokers = Node::with_memory(2, LARGE_BYTES / 2, 1 << 30).brokers.split_off(1);
    let acks = vec![acks(&popped, &["b"], AckStatus::Dead)];
    let answer =
        node.ask(0, Request::Transaction(Box::new(TransactionRequest { tenant: TENANT, acks, ..Default::default() })));
    assert!(matches!(answer, Answer::Transaction(TransactionOutcome::Committed(_))), "{answer:?}");
    assert_eq!(node.store.dead.len(), 3);
}

#[test]
fn duplicates_are_found_although_their_originals_exceed_the_cache() {
    let (mut node, _) = with_large_leases();
    let answer = node.ask(0, push("p", &IDS, 1));
    let Answer::Pushed(parts) = answer else { panic!("{answer:?}") };
    assert!(parts[0].messages.iter().all(|pushed| matches!(pushed, Pushed::Duplicate { .. })), "{parts:?}");
}

#[test]
fn the_ack_of_an_id_that_a_run_has_twice_completes_no_message_behind_the_first() {
    for (acked, left) in [(&["x"][..], Some("y")), (&["x", "y", "x"], None), (&["x", "x", "x"], None)] {
        let mut node = Node::new(1);
        configure(&mut node, 0, OptionsPatch { dedup_window_s: Change::Set(0), ..Default::default() });
        ["x", "y", "x"].into_iter().for_each(|id| drop(node.push(0, &[id])));
        let popped = pop_all(&mut node, 0);
        node.ask(0, Request::Ack(acks(&popped, acked, AckStatus::Completed)));
        node.now_us += 400_000_000;
        let again = node.pop(0);
        assert_eq!((!again.runs.is_empty()).then(|| payload(&again)).as_deref(), left);
    }
}

#[test]
fn the_store_searches_for_a_lease_only_at_its_first_extension_at_another_broker() {
    let mut node = Node::new(2);
    ["p", "q"].into_iter().for_each(|partition| drop(node.ask(0, push(partition, &["a"], 1))));
    let lease = pop_all(&mut node, 0).lease;
    let named = [0, 1, 1].map(|broker| {
        node.holds = Some((broker, |work| matches!(work, Work::Admin(Admin::Extend { .. }))));
        node.start(
            broker,
            Request::Extend(ExtendRequest { tenant: TENANT, lease, seconds: 100, clearance: Default::default() }),
        );
        let [(_, Work::Admin(Admin::Extend { among, .. }))] = &node.held[..] else { panic!("one extension") };
        let named = among.len();
        node.release();
        named
    });
    assert_eq!(named, [2, 0, 2]);
}
