//! Timers that are scheduled, replaced and cancelled at any broker, while brokers crash and the store fails. In the end
//! each has one message or none, as its client was told, with the promised id and in order.

use std::{collections::BTreeMap, iter::Sum};

use queen_ids::TenantId;
use queen_model::{
    id::Uuid,
    record::{Record, Records},
    request::{Answer, PushPart, PushRequest, Request},
    store::{Load, Work},
    stored::Packer,
    timer::{
        DEAD_GROUP, DEAD_OFFSET, PendingTimers, TimerLoad, TimerMessage, TimerMode, TimerName, TimerOp, TimerOps,
        TimerResult,
    },
    transaction::{Rollback, TransactionOutcome, TransactionRequest},
};
use queen_testing::{is_one_seed, seeds};

use crate::{
    clients::TENANT,
    cluster::{Cluster, QUEUE, SECOND_US, Setup, Token},
    directed::{self, Node},
    store::Store,
};

/// The store refuses all messages for this partition.
const REFUSED: &str = "refused";

fn schedule(key: &str, id: &str, partition: &str, delay_us: u64) -> TimerOp {
    let payload = format!("\"{id}\"").into_bytes().into();
    let message = TimerMessage { partition: partition.into(), transaction_id: id.into(), sub: None, payload };
    TimerOp::Schedule { name: name(key), delay_us: delay_us.cast_signed(), message }
}

fn name(key: &str) -> TimerName {
    TimerName { queue: QUEUE.into(), key: key.into() }
}

fn request(ops: Vec<TimerOp>, limit: Option<PendingTimers>) -> Request {
    let timers = TimerOps { ops, limit };
    Request::Transaction(Box::new(TransactionRequest { tenant: TENANT, timers, ..TransactionRequest::default() }))
}

/// A stored message of a timer.
#[derive(Debug)]
struct Delivered {
    transaction_id: String,
    id: Uuid,
    stamp_us: i64,
}

/// The messages of timers in a partition. Checks that clients who sort by time and id get all messages in order.
fn delivered(store: &Store, partition: &str) -> Vec<Delivered> {
    let Some(partition) = store.partition(TENANT, QUEUE, partition) else { return Vec::new() };
    let (mut found, mut before) = (Vec::new(), (0, Uuid::default()));
    for (_, row) in store.segments.iter().filter(|((of, _), _)| *of == partition.id) {
        let segment = Packer::default().unpack(row.clone()).expect("a segment");
        for offset in row.base..row.next {
            let (record, stamp_us) = (segment.record(offset), row.stamp_us);
            let id =
                record.message_id.unwrap_or_else(|| queen_model::id::message_id(partition.number, offset, stamp_us));
            assert!(before < (stamp_us / 1000, id), "offset {offset} sorts before the one in front of it");
            before = (stamp_us / 1000, id);
            if record.message_id.is_some() {
                let transaction_id = String::from_utf8(record.id.expect("an id").to_vec()).expect("text");
                assert_eq!(record.payload, format!("\"{transaction_id}\"").as_bytes());
                found.push(Delivered { transaction_id, id, stamp_us });
            }
        }
    }
    found
}

/// What a client knows of a timer that it has scheduled.
struct Promise {
    key: String,
    id: Uuid,
    deliver_us: i64,
    /// Whether it is delivered. Unknown while a request about its key has no answer.
    fires: Option<bool>,
}

#[derive(Debug, Default)]
struct Totals {
    fired: usize,
    withdrawn: usize,
    dead: usize,
}

impl Sum for Totals {
    fn sum<I: Iterator<Item = Self>>(runs: I) -> Self {
        runs.fold(Self::default(), |sum, run| Self {
            fired: sum.fired + run.fired,
            withdrawn: sum.withdrawn + run.withdrawn,
            dead: sum.dead + run.dead,
        })
    }
}

struct World {
    cluster: Cluster,
    last_id: u64,
    /// For each request, its operations, each with the transaction id of the timer that it may meet.
    sent: BTreeMap<Token, Vec<(TimerOp, Option<String>)>>,
    /// By transaction id.
    promises: BTreeMap<String, Promise>,
    /// Those whose keys no later request has named.
    untouched: Vec<String>,
}

impl World {
    fn new(seed: u64, brokers: usize) -> Self {
        let mut cluster = Cluster::new(seed, Setup { brokers, has_timers: true, ..Setup::default() });
        cluster.refuses = |store, work| {
            let Work::Bundles(bundles) = work else { return false };
            let mut appends = bundles.iter().flat_map(|bundle| &bundle.appends);
            appends.any(|append| &*store.partitions[&append.partition].name == REFUSED)
        };
        Self { cluster, last_id: 0, sent: BTreeMap::new(), promises: BTreeMap::new(), untouched: Vec::new() }
    }

    fn any_op(&mut self) -> (TimerOp, Option<String>) {
        let random = &mut self.cluster.random;
        self.last_id += 1;
        let id = format!("t{}", self.last_id);
        let partition = if random.chance(2) { REFUSED } else { random.pick(&["0", "1"]) };
        let delay_us = random.pick(&[0, 3_000, 50_000, SECOND_US]) * random.below(100_u64) / 100;
        if self.untouched.is_empty() || random.chance(70) {
            return (schedule(&id, &id, partition, delay_us), None);
        }
        let newest = self.untouched.len() - 1;
        let met = self.untouched.remove(newest.saturating_sub(random.below(4_usize)));
        let promise = self.promises.get_mut(&met).expect("it was promised");
        promise.fires = None;
        let op = if random.chance(50) {
            TimerOp::Cancel(name(&promise.key))
        } else {
            schedule(&promise.key, &id, partition, delay_us)
        };
        (op, Some(met))
    }

    fn step(&mut self) {
        let at = self.cluster.any_broker();
        match self.cluster.random.below(1000) {
            0..40 => {
                let ops: Vec<_> = (0..1 + self.cluster.random.below(4)).map(|_| self.any_op()).collect();
                let token = self.cluster.submit(at, request(ops.iter().map(|(op, _)| op.clone()).collect(), None));
                self.sent.insert(token, ops);
            }
            40..55 => {
                let mut records = Records::default();
                records.push(&Record { payload: b"1", ..Record::default() });
                let parts = vec![PushPart::new(QUEUE.into(), "0".into(), records)];
                self.cluster.submit(at, Request::Push(PushRequest { tenant: TENANT, parts }));
            }
            55 => self.cluster.crash(at),
            56..250 => self.cluster.now_us += self.cluster.random.pick(&[100, 700, 3_000, 20_000]),
            _ => self.cluster.move_work(at),
        }
        self.turn(at);
    }

    fn turn(&mut self, at: usize) {
        for (token, answer) in self.cluster.turn(at) {
            if let (Some(ops), Answer::Transaction(outcome)) = (self.sent.remove(&token), answer) {
                let TransactionOutcome::Committed(committed) = outcome else { panic!("{outcome:?}") };
                assert_eq!(committed.timers.len(), ops.len());
                ops.into_iter().zip(committed.timers).for_each(|((op, met), result)| self.answered(op, met, result));
            }
        }
    }

    fn answered(&mut self, op: TimerOp, met: Option<String>, result: TimerResult) {
        let has_withdrawn = match (op, result) {
            (
                TimerOp::Schedule { name, message, .. },
                TimerResult::Scheduled { has_replaced, message_id, deliver_us, .. },
            ) => {
                let promise = Promise { key: name.key.to_string(), id: message_id, deliver_us, fires: Some(true) };
                self.promises.insert(message.transaction_id.to_string(), promise);
                self.untouched.push(message.transaction_id.to_string());
                has_replaced
            }
            (TimerOp::Cancel(_), TimerResult::Cancelled { transaction_id }) => {
                assert_eq!(Some(&*transaction_id), met.as_deref());
                true
            }
            (TimerOp::Cancel(_), TimerResult::Absent) => false,
            other => panic!("{other:?}"),
        };
        match met {
            Some(met) => self.promises.get_mut(&met).expect("it was promised").fires = Some(!has_withdrawn),
            None => assert!(!has_withdrawn),
        }
    }

    /// Lets one broker fire all that is left, whoever has scheduled it.
    fn drain(&mut self) {
        self.cluster.has_faults = false;
        self.cluster.keep_one_broker();
        let until_us = self.cluster.now_us + 120 * SECOND_US;
        while !self.cluster.store.timers.rows.is_empty() || !self.cluster.is_idle() {
            assert!(self.cluster.now_us < until_us, "timers stay: {:?}", self.cluster.store.timers.rows);
            self.cluster.now_us += if self.cluster.is_idle() { 100_000 } else { 100 };
            self.cluster.move_work(0);
            self.turn(0);
        }
    }

    fn run(mut self, steps: u64) -> Totals {
        (0..steps).for_each(|_| self.step());
        self.drain();
        let store = &self.cluster.store;
        let mut ends: BTreeMap<String, usize> = BTreeMap::new();
        for partition in ["0", "1"] {
            let messages = delivered(store, partition);
            let on_time = messages.iter().filter(|message| !store.timers.postponed.contains(&*message.transaction_id));
            assert!(on_time.is_sorted_by_key(|message| message.id), "out of order: {messages:?}");
            for Delivered { transaction_id, id, stamp_us } in messages {
                if let Some(promise) = self.promises.get(&transaction_id) {
                    assert!(id == promise.id && stamp_us >= promise.deliver_us, "{transaction_id} is not as promised");
                }
                *ends.entry(transaction_id).or_default() += 1;
            }
        }
        let fired = ends.len();
        for letter in &store.dead {
            assert_eq!((&*letter.group, letter.offset, letter.retries >= 4), (DEAD_GROUP, DEAD_OFFSET, true));
            *ends.entry(letter.transaction_id.clone()).or_default() += 1;
        }
        assert!(ends.values().all(|count| *count == 1), "a timer has fired twice");
        for (id, promise) in &self.promises {
            assert!(promise.fires.is_none_or(|fires| fires == ends.contains_key(id)), "{id}: {:?}", promise.fires);
        }
        let withdrawn = self.promises.values().filter(|promise| promise.fires == Some(false)).count();
        Totals { fired, withdrawn, dead: store.dead.len() }
    }
}

#[test]
fn each_timer_fires_once_and_in_order_unless_it_is_withdrawn() {
    for brokers in [1, 2, 3] {
        let totals: Totals = seeds(2).map(|seed| World::new(seed, brokers).run(3000)).sum();
        let Totals { fired, withdrawn, dead } = totals;
        let has_seen_all = fired > 0 && withdrawn > 0 && dead > 0;
        assert!(has_seen_all || is_one_seed(), "{brokers} brokers: {totals:?}");
    }
}

/// Two brokers that fire timers.
fn node() -> Node {
    let mut node = Node::new(2);
    node.brokers.iter_mut().for_each(|log| log.set_timer_mode(TimerMode::Firing, node.now_us));
    node.run_until_idle();
    node.now_us += 1000;
    node
}

fn ask(node: &mut Node, ops: Vec<TimerOp>, limit: Option<PendingTimers>) -> TransactionOutcome {
    let timers = TimerOps { ops, limit };
    let request = TransactionRequest { tenant: directed::TENANT, timers, ..TransactionRequest::default() };
    match node.ask(0, Request::Transaction(Box::new(request))) {
        Answer::Transaction(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

fn pass(node: &mut Node, time_us: u64) {
    for _ in 0..time_us / 1000 {
        node.now_us += 1000;
        node.run_until_idle();
    }
}

fn fired(node: &Node) -> [u64; 2] {
    [0, 1].map(|at| node.brokers[at].timer_figures().fired)
}

#[test]
fn a_timer_is_left_to_its_broker_until_it_is_overdue() {
    let mut node = node();
    ask(&mut node, vec![schedule("a", "a", "p", 3 * SECOND_US), schedule("b", "b", "p", 4 * SECOND_US)], None);
    pass(&mut node, 3 * SECOND_US);
    assert_eq!(fired(&node), [0, 0]);
    pass(&mut node, 1000);
    assert_eq!(fired(&node), [1, 0]);
    node.brokers[0].set_timer_mode(TimerMode::Paused, node.now_us);
    pass(&mut node, SECOND_US + 240_000);
    assert_eq!(fired(&node), [1, 0]);
    pass(&mut node, 40_000);
    assert_eq!((fired(&node), node.store.conflicts), ([1, 1], 0));
}

#[test]
fn a_queue_that_is_deleted_while_its_timer_fires_does_not_come_back() {
    let mut node = node();
    node.push(0, &["first"]);
    ask(&mut node, vec![schedule("a", "a", "p", 1000)], None);
    node.holds = Some((0, |work| matches!(work, Work::Bundles(_))));
    pass(&mut node, 3000);
    assert_eq!(node.held.len(), 1);
    let deletion = Request::Delete { tenant: directed::TENANT, queue: QUEUE.into() };
    assert!(matches!(node.ask(1, deletion), Answer::Deleted(true)));
    node.release();
    pass(&mut node, SECOND_US);
    assert!(node.store.queues.is_empty());
}

/// Schedules timers of a tenant at the first broker.
fn schedule_many(node: &mut Node, tenant: TenantId, count: usize, delay_us: u64) {
    let ops = (0..count).map(|key| schedule(&key.to_string(), &key.to_string(), "p", delay_us)).collect();
    let request = TransactionRequest { tenant, timers: TimerOps { ops, limit: None }, ..TransactionRequest::default() };
    node.ask(0, Request::Transaction(Box::new(request)));
}

/// Lets the first broker commit one round of timers.
fn fire_round(node: &mut Node) {
    for (job, work) in std::mem::take(&mut node.held) {
        let outcome = node.work(&work);
        node.brokers[0].done(job, outcome, node.now_us);
    }
    node.run_until_idle();
}

/// Lets time pass, and holds back the looks for timers.
fn pass_without_firing(node: &mut Node, time_us: u64) {
    node.holds = Some((0, |work| matches!(work, Work::Load(Load::Timers(TimerLoad::Due { .. })))));
    node.now_us += time_us;
    node.run_until_idle();
}

#[test]
fn a_tenants_timer_does_not_wait_for_the_backlog_of_another() {
    let (mut node, [low, busy, high]) = (node(), [1, 2, 3].map(|id| TenantId([id; 16])));
    for (tenant, count, delay_us) in [(busy, 1500, 1000), (low, 1, 5000), (high, 1, 5000)] {
        schedule_many(&mut node, tenant, count, delay_us);
    }
    pass_without_firing(&mut node, 10_000);
    (0..3).for_each(|_| fire_round(&mut node));
    assert!([low, high].iter().all(|&tenant| node.store.partition(tenant, QUEUE, "p").is_some()));
    assert!(fired(&node)[0] < 1000);
    while !node.held.is_empty() {
        fire_round(&mut node);
    }
    assert_eq!(fired(&node), [1502, 0]);
}

#[test]
fn timers_fire_in_small_steps_while_clients_write_and_in_large_ones_otherwise() {
    let mut node = node();
    node.brokers[1].set_timer_mode(TimerMode::Off, node.now_us);
    node.brokers[0].set_small_step_rows(10);
    schedule_many(&mut node, directed::TENANT, 1000, 1000);
    let largest_step = |node: &mut Node| {
        node.holds = Some((0, |work| matches!(work, Work::Bundles(_))));
        let round = |_| {
            // A broker pauses for others after a long commit.
            node.now_us += 10_000;
            let before = fired(node)[0];
            fire_round(node);
            fired(node)[0] - before
        };
        // The step size only changes between rounds, and a round of 256 timers takes 26 small steps.
        (0..40).map(round).max()
    };
    pass_without_firing(&mut node, SECOND_US);
    node.push(0, &["a small push"]);
    assert_eq!(largest_step(&mut node), Some(10));
    pass_without_firing(&mut node, 3 * SECOND_US);
    assert_eq!(largest_step(&mut node), Some(256));
}

#[test]
fn a_tenant_at_its_limit_can_still_replace_and_cancel() {
    let (mut node, limit) = (node(), Some(PendingTimers { count: 2, bytes: u64::MAX }));
    let later = |key| schedule(key, key, "p", SECOND_US);
    let mut is_taken = |ops| match ask(&mut node, ops, limit) {
        TransactionOutcome::Committed(_) => true,
        TransactionOutcome::RolledBack(Rollback::TimerLimit { .. }) => false,
        other => panic!("{other:?}"),
    };
    assert!(is_taken(vec![later("a"), later("b")]));
    assert!(!is_taken(vec![later("c")]));
    assert!(is_taken(vec![later("a")]));
    assert!(is_taken(vec![later("c"), TimerOp::Cancel(name("b"))]));
}

#[test]
fn a_single_broker_without_timers_sleeps() {
    let mut cluster = Cluster::new(1, Setup { brokers: 1, has_timers: true, ..Setup::default() });
    let mut without = Cluster::new(1, Setup { brokers: 1, ..Setup::default() });
    let [with_us, without_us] = [&mut cluster, &mut without].map(|cluster| {
        cluster.has_faults = false;
        cluster.submit(0, request(vec![TimerOp::Cancel(name("none"))], None));
        while !cluster.is_idle() {
            cluster.move_work(0);
            cluster.turn(0);
        }
        cluster.brokers[0].log.next_time_us()
    });
    assert_eq!(with_us, without_us);
}
