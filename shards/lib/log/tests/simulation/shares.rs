//! Three brokers whose clients write one partition without a pause, with the store about two milliseconds away.

use queen_model::{
    record::{Record, Records},
    request::{Answer, PushPart, PushRequest, Request},
    transaction::TransactionRequest,
};

use crate::{
    directed::{Node, TENANT, pop},
    timed,
};

const CLIENTS: usize = 12;
const RUN_US: u64 = 600_000;

fn parts(ids: impl Iterator<Item = u64>) -> Vec<PushPart> {
    let mut records = Records::default();
    ids.for_each(|id| {
        records.push(&Record { id: Some(id.to_string().as_bytes()), payload: b"1", ..Record::default() })
    });
    vec![PushPart::new("q".into(), "p".into(), records)]
}

fn push(number: u64) -> Request {
    Request::Push(PushRequest { tenant: TENANT, parts: parts(number..=number) })
}

/// Runs clients that are spread over the brokers. `request` gets a broker and a unique number. Returns how many requests each
/// broker has served.
fn served(mut node: Node, request: impl Fn(usize, u64) -> Request) -> Vec<u64> {
    let brokers = node.brokers.len();
    let (mut served, mut requests) = (vec![0; brokers], 0);
    timed::run(&mut node, CLIENTS, RUN_US, |client, answer| {
        let at = client % brokers;
        served[at] +=
            u64::from(answer.is_some_and(|it| !matches!(it, Answer::Popped(popped) if popped.runs.is_empty())));
        requests += 1;
        (at, request(at, requests))
    });
    served
}

#[track_caller]
fn assert_a_fifth_each(served: &[u64]) {
    println!("{served:?}");
    assert!(served.iter().all(|&one| one > 0 && 5 * one >= served.iter().sum()), "{served:?}");
}

#[test]
fn pushes_with_ids_keep_the_rate_of_one_broker_and_share_it() {
    let [one, three] = [1, 3].map(|brokers| served(Node::new(brokers), |_, number| push(number)));
    assert_a_fifth_each(&three);
    assert!(10 * three.iter().sum::<u64>() >= 8 * one[0], "{three:?} against {one:?}");
}

#[test]
fn encrypted_pushes_take_turns() {
    let mut node = Node::new(3);
    node.brokers.iter_mut().for_each(|log| log.require_encryption());
    assert_a_fifth_each(&served(node, |_, number| push(number)));
}

#[test]
fn pops_of_one_cursor_take_turns() {
    let mut node = Node::new(3);
    node.ask(0, Request::Push(PushRequest { tenant: TENANT, parts: parts(0..400) }));
    assert_a_fifth_each(&served(node, |_, _| pop(5000, true)));
}

#[test]
fn transactions_get_their_turns_beside_pushes_that_never_lose() {
    let transaction =
        |number| TransactionRequest { tenant: TENANT, pushes: parts(number..=number), ..Default::default() };
    let served =
        served(
            Node::new(3),
            |at, number| if at == 0 { Request::Transaction(transaction(number).into()) } else { push(number) },
        );
    // One commit in fifteen round trips.
    assert!(served.iter().all(|&one| one >= 4 * RUN_US / 30_000), "{served:?}");
}
