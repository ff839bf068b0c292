//! A consumer whose messages fail now and then. Each message has to be reported with its own failures and no others.

use queen_model::{
    options::{Change, OptionsPatch},
    request::{Ack, AckRequest, AckStatus, Acked, Answer, Popped, Request},
    row::QUEUE_MODE,
};
use queen_testing::{Random, seeds};

use crate::directed::{Node, TENANT, pop};

const MESSAGES: u64 = 40;

/// A queue with messages whose ids are their offsets, and a consumer of it.
struct Consumer {
    node: Node,
    random: Random,
}

impl Consumer {
    fn new(seed: u64, retry_limit: i64) -> Self {
        let mut node = Node::new(1);
        let patch = OptionsPatch { retry_limit: Change::Set(retry_limit), ..OptionsPatch::default() };
        node.ask(0, Request::Configure { tenant: TENANT, queue: "q".into(), patch: Box::new(patch) });
        let ids: Vec<_> = (0..MESSAGES).map(|offset| offset.to_string()).collect();
        node.push(0, &ids.iter().map(String::as_str).collect::<Vec<_>>());
        Self { node, random: Random::new(seed) }
    }

    fn pop(&mut self) -> Popped {
        self.pop_if_any().expect("messages")
    }

    fn pop_if_any(&mut self) -> Option<Popped> {
        let Request::Pop(mut request) = pop(0, false) else { unreachable!("a pop") };
        request.batch = 1 + self.random.below(5_u32);
        match self.node.ask(0, Request::Pop(request)) {
            Answer::Popped(popped) => (!popped.runs.is_empty()).then_some(popped),
            other => panic!("{other:?}"),
        }
    }

    /// Acks messages in one request, naming the lease if `lease` is set.
    fn ack(&mut self, popped: &Popped, lease: bool, statuses: &[(u64, AckStatus)]) -> Vec<Acked> {
        let ack = |&(offset, status): &(u64, AckStatus)| Ack {
            partition: Some(popped.runs[0].partition_id),
            transaction_id: Some(offset.to_string().into()),
            status,
            lease: lease.then_some(popped.lease),
            error: None,
            retry_after_ms: None,
        };
        let acks = statuses.iter().map(ack).collect();
        match self.node.ask(
            0,
            Request::Ack(AckRequest { tenant: TENANT, group: QUEUE_MODE.into(), acks, clearance: Default::default() }),
        ) {
            Answer::Acked(acked) => acked,
            other => panic!("{other:?}"),
        }
    }
}

/// The cursor records which message its failure count belongs to.
#[test]
fn a_message_is_given_up_only_for_its_own_failures() {
    for seed in seeds(8) {
        let retry_limit = seed % 4;
        let mut consumer = Consumer::new(seed, retry_limit.cast_signed());
        let mut failures = [0; MESSAGES as usize];
        let (mut next, mut end_before) = (0, 0);
        while next < MESSAGES {
            let popped = consumer.pop();
            let run = &popped.runs[0];
            let (from, to) = (run.slices[0].from, run.slices[0].to);
            assert_eq!(from, next);
            let mut statuses = Vec::new();
            for offset in from..to {
                let again = u64::from(offset < end_before);
                assert_eq!(run.attempt(offset), 1 + again.max(failures[offset as usize]), "seed {seed}, {offset}");
                statuses.push((
                    offset,
                    match consumer.random.below(10) {
                        0..6 => AckStatus::Completed,
                        6..9 => AckStatus::Failed,
                        _ => AckStatus::Retry,
                    },
                ));
            }
            end_before = to;
            let acked = consumer.ack(&popped, true, &statuses);
            let stop = statuses.iter().position(|(_, status)| *status != AckStatus::Completed);
            next = stop.map_or(to, |stop| from + stop as u64);
            let mut dead = None;
            if let Some(stop) = stop.filter(|&stop| statuses[stop].1 == AckStatus::Failed) {
                failures[next as usize] += 1;
                if failures[next as usize] > retry_limit {
                    dead = Some(stop);
                    next += 1;
                }
            }
            let given_up = acked.iter().position(|acked| acked.result.as_ref().expect("accepted").dead);
            assert_eq!(given_up, dead, "seed {seed}, {statuses:?}");
        }
    }
}

/// Messages that fail in turn do not use up each other's retries, and each gets its own dead letter.
#[test]
fn no_failing_message_is_passed_without_a_dead_letter() {
    for seed in seeds(8) {
        let retry_limit = 1 + seed % 3;
        let mut consumer = Consumer::new(seed, retry_limit.cast_signed());
        let fails: Vec<_> = (0..MESSAGES).map(|_| consumer.random.below(3) == 0).collect();
        let mut dead = vec![false; MESSAGES as usize];
        let (mut next, mut deliveries) = (0, 0);
        while let Some(run) = consumer.pop_if_any() {
            let (from, to) = (run.runs[0].slices[0].from, run.runs[0].slices[0].to);
            deliveries = if from == next { deliveries + 1 } else { 1 };
            next = from;
            assert!(deliveries <= retry_limit + 1, "seed {seed}: {from} was delivered {deliveries} times");
            // Several workers process the run and report one by one. A success above a failure is not reported, because
            // it would complete the failed message too.
            let first = (from..to).find(|&offset| fails[offset as usize]).unwrap_or(to);
            let mut reports: Vec<_> = (from..to).filter(|&offset| offset < first || fails[offset as usize]).collect();
            while !reports.is_empty() {
                let offset = reports.swap_remove(consumer.random.below(reports.len()));
                let status = if fails[offset as usize] { AckStatus::Failed } else { AckStatus::Completed };
                let acked = consumer.ack(&run, false, &[(offset, status)]);
                dead[offset as usize] |= acked[0].result.as_ref().is_ok_and(|taken| taken.dead);
            }
        }
        assert_eq!(dead, fails, "seed {seed}");
    }
}
