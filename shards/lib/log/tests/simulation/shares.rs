//! Three brokers whose clients write one partition without a pause, with the store about two milliseconds away.

use std::collections::BTreeMap;

use queen_model::{
    record::{Record, Records},
    request::{Answer, PushPart, PushRequest, Request},
    store::{Done, JobId, Work},
    transaction::TransactionRequest,
};
use queen_testing::Random;

use crate::{
    directed::{Node, TENANT, pop},
    mesh,
};

const CLIENTS: u64 = 12;
const STEP_US: u64 = 100;
const RUN_US: u64 = 600_000;

enum Event {
    Request(u64),
    Work(JobId, Box<Work>),
    Outcome(JobId, Box<Done>),
}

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
    let (brokers, mut random) = (node.brokers.len(), Random::new(1));
    let (mut served, mut requests) = (vec![0; brokers], 0);
    let first = (0..CLIENTS).map(|client| (client as usize % brokers, Event::Request(client)));
    let mut events = BTreeMap::from([(node.now_us, first.collect::<Vec<_>>())]);
    for now_us in (node.now_us..node.now_us + RUN_US).step_by(STEP_US as usize) {
        let mut later = Vec::new();
        for (at, event) in events.remove(&now_us).unwrap_or_default() {
            match event {
                Event::Request(client) => {
                    requests += 1;
                    node.brokers[at].submit(client, request(at, requests), now_us);
                }
                Event::Work(job, work) => {
                    later.push((10, at, Event::Outcome(job, node.store.work(&work, now_us as i64).into())))
                }
                Event::Outcome(job, done) => node.brokers[at].done(job, Ok(*done), now_us),
            }
        }
        for (at, served) in served.iter_mut().enumerate() {
            let log = &mut node.brokers[at];
            log.turn(now_us);
            later.extend(log.take_work().into_iter().map(|(job, work)| (10, at, Event::Work(job, work.into()))));
            for (client, answer) in log.take_answers() {
                assert!(!matches!(answer, Answer::Failed(_)), "{answer:?}");
                *served += u64::from(!matches!(answer, Answer::Popped(popped) if popped.runs.is_empty()));
                later.push((1 + random.below(4) as u64, at, Event::Request(client)));
            }
            for news in log.take_news() {
                (0..brokers)
                    .filter(|&to| to != at)
                    .for_each(|to| mesh::deliver(news.clone(), &mut node.brokers[to], now_us));
            }
        }
        for (steps, at, event) in later {
            events.entry(now_us + steps * STEP_US).or_default().push((at, event));
        }
    }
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
