//! Clients that send request after request in virtual time, with the store about two milliseconds away.

use std::collections::BTreeMap;

use queen_model::{
    request::{Answer, Request},
    store::{Done, JobId, Work},
};
use queen_testing::Random;

use crate::{directed::Node, mesh};

const STEP_US: u64 = 100;

enum Event {
    /// A client goes on, after this answer.
    Client(usize, Option<Box<Answer>>),
    Work(usize, JobId, Box<Work>),
    Outcome(usize, JobId, Box<Done>),
}

/// `next` gets a client and its last answer, and returns a broker and a request for it. Returns when each commit began.
pub fn run(
    node: &mut Node,
    clients: usize,
    for_us: u64,
    mut next: impl FnMut(usize, Option<Answer>) -> (usize, Request),
) -> Vec<u64> {
    let (brokers, mut random, mut commits_us) = (node.brokers.len(), Random::new(1), Vec::new());
    let first = (0..clients).map(|client| Event::Client(client, None));
    let mut events = BTreeMap::from([(node.now_us, first.collect::<Vec<_>>())]);
    for now_us in (node.now_us..node.now_us + for_us).step_by(STEP_US as usize) {
        node.now_us = now_us;
        let mut later = Vec::new();
        for event in events.remove(&now_us).unwrap_or_default() {
            match event {
                Event::Client(client, answer) => {
                    let (at, request) = next(client, answer.map(|answer| *answer));
                    node.brokers[at].submit(client as u64, request, now_us);
                }
                Event::Work(at, job, work) => {
                    commits_us.extend(matches!(*work, Work::Commit(_) | Work::Bundles(_)).then_some(now_us));
                    later.push((10, Event::Outcome(at, job, node.store.work(&work, now_us as i64).into())));
                }
                Event::Outcome(at, job, done) => node.brokers[at].done(job, Ok(*done), now_us),
            }
        }
        for at in 0..brokers {
            let log = &mut node.brokers[at];
            log.turn(now_us);
            later.extend(log.take_work().into_iter().map(|(job, work)| (10, Event::Work(at, job, work.into()))));
            for (client, answer) in log.take_answers() {
                assert!(!matches!(answer, Answer::Failed(_)), "{answer:?}");
                later.push((1 + random.below(4) as u64, Event::Client(client as usize, Some(answer.into()))));
            }
            for news in log.reports_mut().take_news() {
                (0..brokers)
                    .filter(|&to| to != at)
                    .for_each(|to| mesh::deliver(news.clone(), &mut node.brokers[to], now_us));
            }
        }
        for (steps, event) in later {
            events.entry(now_us + steps * STEP_US).or_default().push(event);
        }
    }
    commits_us
}
