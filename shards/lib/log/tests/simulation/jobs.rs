//! Workers whose jobs fail and a producer that keeps the queue at its `maxSize`, while brokers crash and the store fails. No
//! retry comes early, the bound holds, no push is refused while there is room, and in the end every job is done.

use std::{collections::BTreeMap, iter::Sum, sync::Arc};

use queen_model::{
    delay::Backoff,
    id::{PartitionId, message_id},
    record::{Record, Records},
    request::{
        Ack, AckRequest, AckStatus, Answer, Failure, PopRequest, Popped, PushPart, PushRequest, Request, Scope, Start,
    },
    store::{Create, Work},
    transaction::{TransactionOutcome, TransactionRequest},
};
use queen_testing::{is_one_seed, seeds};

use crate::{
    clients::TENANT,
    cluster::{Cluster, QUEUE, QUEUE_ID, SECOND_US, Setup, Token},
    directed,
};

const GROUPS: [&str; 2] = ["a", "b"];
const MAX_SIZE: u64 = 10;
const FIRST_MS: u64 = 50;
const CEILING_MS: u64 = 400;

type Cursor = (Arc<str>, PartitionId);

/// A request without an answer.
enum Sent {
    /// With its messages, and the pending ones when it was sent.
    Push(u64, u64),
    Pop,
    /// With the time span in which its cursor must deliver nothing, if it succeeds.
    Ack(Cursor, std::ops::Range<u64>),
}

#[derive(Debug, Default)]
struct Totals {
    delays: usize,
    refusals: usize,
}

impl Sum for Totals {
    fn sum<I: Iterator<Item = Self>>(runs: I) -> Self {
        runs.fold(Self::default(), |sum, run| Self {
            delays: sum.delays + run.delays,
            refusals: sum.refusals + run.refusals,
        })
    }
}

struct World {
    cluster: Cluster,
    sent: BTreeMap<Token, (usize, Sent)>,
    deliveries: Vec<(Cursor, u64)>,
    delays: Vec<(Cursor, std::ops::Range<u64>)>,
    refusals: usize,
}

impl World {
    fn new(seed: u64, brokers: usize) -> Self {
        let mut cluster = Cluster::new(seed, Setup { brokers, has_job_options: true, ..Setup::default() });
        let options = &mut cluster.store.queues.get_mut(&QUEUE_ID).expect("the queue").options;
        (options.max_size, options.retry_limit, options.lease_s) = (MAX_SIZE.cast_signed(), 1000, 5);
        options.backoff =
            Backoff { first_ms: Some(FIRST_MS as u32), max_ms: Some(CEILING_MS as u32), ..Backoff::default() };
        let group = |name: &str| Create::Group {
            queue: QUEUE_ID,
            group: name.into(),
            mode: "all".into(),
            from_us: Some(0),
            conflation: false,
        };
        cluster.store.work(&Work::Create(GROUPS.map(group).into()), cluster.now_us.cast_signed());
        Self { cluster, sent: BTreeMap::new(), deliveries: Vec::new(), delays: Vec::new(), refusals: 0 }
    }

    fn pending(&self) -> u64 {
        self.cluster.store.pending(QUEUE_ID, &[])
    }

    fn send(&mut self, at: usize, request: Request, sent: Sent) {
        self.sent.insert(self.cluster.submit(at, request), (at, sent));
    }

    /// The one producer waits for each answer, and stays with the first broker.
    fn push(&mut self) {
        if self.sent.values().any(|(_, sent)| matches!(sent, Sent::Push(..))) {
            return;
        }
        let (mut records, random) = (Records::default(), &mut self.cluster.random);
        (0..=random.below(4_u32)).for_each(|_| records.push(&Record { payload: b"1", ..Record::default() }));
        let sent = Sent::Push(records.len() as u64, self.cluster.store.pending(QUEUE_ID, &[]));
        let parts = vec![PushPart::new(QUEUE.into(), random.pick(&["0", "1", "2"]).into(), records)];
        self.send(0, Request::Push(PushRequest { tenant: TENANT, parts }), sent);
    }

    fn pop(&mut self) {
        if self.sent.values().filter(|(_, sent)| matches!(sent, Sent::Pop)).count() >= 3 {
            return;
        }
        let (at, random) = (self.cluster.any_broker(), &mut self.cluster.random);
        let Request::Pop(pop) = directed::pop(random.pick(&[0, 300]), false) else { unreachable!("a pop") };
        let (group, batch) = (random.pick(&GROUPS).into(), 1 + random.below(3_u32));
        let (scope, start) = (Scope::Queue(QUEUE.into()), Some(Start::All));
        let pop = PopRequest { tenant: TENANT, scope, group, batch, partitions: 1, start, lease_s: None, ..pop };
        self.send(at, Request::Pop(pop), Sent::Pop);
    }

    /// Completes a run up to some message, which may fail. Any broker gets the acks, alone or in a transaction.
    fn ack(&mut self, popped: &Popped) {
        let (run, now_us) = (&popped.runs[0], self.cluster.now_us);
        let (at, random) = (self.cluster.any_broker(), &mut self.cluster.random);
        let (mut acks, mut delay_ms) = (Vec::new(), 0);
        for (slice, offset) in
            run.slices.iter().flat_map(|slice| (slice.from..slice.to).map(move |offset| (slice, offset)))
        {
            let status = match random.below(10) {
                0..3 if self.cluster.has_faults => AckStatus::Failed,
                3 if self.cluster.has_faults => AckStatus::Retry,
                _ => AckStatus::Completed,
            };
            let retry_after_ms = random.chance(20).then(|| random.below(1000_u32));
            let id = message_id(run.number, offset, slice.segment.stamp_at(offset)).to_string().into();
            let (partition, lease) = (Some(run.partition_id), Some(popped.lease));
            acks.push(Ack { partition, transaction_id: Some(id), status, lease, error: None, retry_after_ms });
            delay_ms = match (status, retry_after_ms) {
                (AckStatus::Completed, _) => continue,
                (_, Some(named_ms)) => named_ms.into(),
                (AckStatus::Failed, None) => CEILING_MS.min(FIRST_MS << run.failures.of(offset).min(10)),
                (_, None) => 0,
            };
            break;
        }
        let acks = AckRequest { tenant: TENANT, group: Arc::clone(&popped.group), acks, clearance: Default::default() };
        let request = if random.chance(30) {
            Request::Transaction(Box::new(TransactionRequest {
                tenant: TENANT,
                acks: vec![acks],
                ..Default::default()
            }))
        } else {
            Request::Ack(acks)
        };
        let cursor = (Arc::clone(&popped.group), run.partition_id);
        self.send(at, request, Sent::Ack(cursor, now_us + 1..now_us + 1000 * delay_ms));
    }

    fn answered(&mut self, token: Token, answer: Answer) {
        match (self.sent.remove(&token).expect("it was sent").1, answer) {
            (Sent::Push(..), Answer::Pushed(_)) => assert!(self.pending() <= MAX_SIZE, "{} pending", self.pending()),
            (Sent::Push(messages, pending), Answer::Failed(Failure::QueueFull(full))) => {
                assert!(pending + messages > MAX_SIZE, "{messages} more were refused at {pending}");
                assert!(GROUPS.contains(&full.slowest.as_deref().expect("a group is behind")));
                self.refusals += 1;
            }
            (Sent::Pop, Answer::Popped(popped)) if !popped.runs.is_empty() => {
                self.deliveries.push(((Arc::clone(&popped.group), popped.runs[0].partition_id), self.cluster.now_us));
                self.ack(&popped);
            }
            (Sent::Ack(cursor, span), Answer::Acked(acked)) if acked.iter().all(|acked| acked.result.is_ok()) => {
                self.delays.push((cursor, span));
            }
            (Sent::Ack(cursor, span), Answer::Transaction(TransactionOutcome::Committed(_))) => {
                self.delays.push((cursor, span));
            }
            _ => {}
        }
    }

    fn step(&mut self) {
        let at = self.cluster.any_broker();
        match self.cluster.random.below(1000) {
            0..50 if self.cluster.has_faults => self.push(),
            50..100 => self.pop(),
            // A push of a crashed broker may reach a shared store later, so the producer's only crashes if it is alone.
            100 if self.cluster.has_faults && (at > 0 || self.cluster.brokers.len() == 1) => {
                self.cluster.crash(at);
                self.sent.retain(|_, (of, _)| *of != at);
            }
            101..200 => {
                self.cluster.now_us += self.cluster.random.below(if self.cluster.is_idle() { 100_000 } else { 3000 })
            }
            _ => self.cluster.move_work(at),
        }
        for at in 0..self.cluster.brokers.len() {
            for (token, answer) in self.cluster.turn(at) {
                self.answered(token, answer);
            }
        }
    }

    fn run(mut self) -> Totals {
        (0..8000).for_each(|_| self.step());
        self.cluster.has_faults = false;
        let due_us = self.cluster.now_us + 60 * SECOND_US;
        while self.pending() > 0 {
            assert!(self.cluster.now_us < due_us, "{} jobs are never done", self.pending());
            self.step();
        }
        for (cursor, span) in &self.delays {
            let early = self.deliveries.iter().find(|(of, at_us)| of == cursor && span.contains(at_us));
            assert_eq!(early, None, "a delivery within the delay {span:?}");
        }
        Totals { delays: self.delays.iter().filter(|(_, span)| !span.is_empty()).count(), refusals: self.refusals }
    }
}

#[test]
fn delays_and_bounds_hold_through_crashes_and_failures() {
    for brokers in [1, 2, 3] {
        let totals: Totals = seeds(2).map(|seed| World::new(seed, brokers).run()).sum();
        assert!(is_one_seed() || totals.delays > 0 && totals.refusals > 0, "{brokers} brokers: {totals:?}");
    }
}
