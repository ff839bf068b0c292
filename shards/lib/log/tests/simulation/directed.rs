//! Scenarios with up to two brokers on one store, step by step: what each broker has to see of the other's writes.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_log::{Log, LogConfig, News, PartitionName, PeerHint};
use queen_model::{
    homes::Terms,
    id::{PartitionId, Uuid},
    placement::placement_of,
    record::{Record, Records},
    request::{
        Ack, AckRefusal, AckRequest, AckStatus, Acked, Answer, FacadeRule, Failure, FetchEntry, FetchError,
        FetchRequest, Leasing, PopRequest, Popped, PushPart, PushRequest, Pushed, Request, Scope, Skipped, Start,
    },
    row::QUEUE_MODE,
    store::{Create, Done, JobId, Load, StoreFailure, Work},
};

use crate::{mesh, store::Store};

pub const TENANT: TenantId = TenantId([1; 16]);
const SECOND_US: i64 = 1_000_000;

/// Which work to hold back.
type WorkFilter = fn(&Work) -> bool;

/// Brokers with a store that answers at once, and a clock that only moves when the test moves it.
pub struct Node {
    pub store: Store,
    pub brokers: Vec<Log<u64>>,
    pub now_us: u64,
    tokens: u64,
    answers: Vec<(u64, Answer)>,
    /// Number of pieces of work that were done.
    work: u64,
    /// The broker whose work is held back, and what of it.
    pub holds: Option<(usize, WorkFilter)>,
    /// What was held back, in the order in which the broker sent it.
    pub held: Vec<(JobId, Work)>,
    /// The name of a partition that the store refuses to create or to write to.
    refused: Option<&'static str>,
    /// The failure of every batch that writes a cursor, if set.
    pub cursors_fail: Option<StoreFailure>,
}

impl Node {
    pub fn new(brokers: usize) -> Self {
        Self::with_config(brokers, |usual| usual)
    }

    pub fn with_memory(brokers: usize, cache_bytes: usize, answer_bytes_max: usize) -> Self {
        Self::with_config(brokers, |usual| LogConfig { cache_bytes, answer_bytes_max, ..usual })
    }

    /// A single broker.
    pub fn with_commits_max(commits_max: usize) -> Self {
        Self::with_config(1, |usual| LogConfig { commits_max, ..usual })
    }

    pub fn with_config(brokers: usize, change: impl Fn(LogConfig) -> LogConfig) -> Self {
        let config = |seed| LogConfig {
            cache_bytes: 1 << 20,
            commits_max: 4,
            ops_max: 100,
            timeout_us: 10_000_000,
            refresh_intervals_us: Some((50_000, 1_000_000)),
            tells: true,
            answer_bytes_max: 1 << 20,
            default_start: Start::New,
            placement: placement_of,
            transactions_open_max: 100,
            seed,
        };
        // A log ignores the lowest bit of its seed.
        let brokers = (0..brokers).map(|at| Log::new(change(config(2 * at as u64 + 1)))).collect();
        Self {
            store: Store::default(),
            brokers,
            now_us: 1_700_000_000_000_000,
            tokens: 0,
            answers: Vec::new(),
            work: 0,
            holds: None,
            held: Vec::new(),
            refused: None,
            cursors_fail: None,
        }
    }

    /// Submits a request and runs everything that can run without time passing.
    pub fn start(&mut self, broker: usize, request: Request) -> u64 {
        self.tokens += 1;
        self.brokers[broker].submit(self.tokens, request, self.now_us);
        self.run_until_idle();
        self.tokens
    }

    pub fn start_on_terms(&mut self, broker: usize, request: Request, terms: Terms) -> u64 {
        self.tokens += 1;
        self.brokers[broker].submit_on_terms(self.tokens, request, terms, self.now_us);
        self.tokens
    }

    /// Runs until nothing is left to do. The number of steps is limited, because a request may never stop asking the
    /// store.
    pub fn run_until_idle(&mut self) {
        for _ in 0..100 {
            let mut idle = true;
            for at in 0..self.brokers.len() {
                self.brokers[at].turn(self.now_us);
                self.brokers[at].check_invariants();
                self.answers.extend(self.brokers[at].take_answers());
                for (job, work) in self.brokers[at].take_work() {
                    if self.holds.is_some_and(|(broker, is_held)| broker == at && is_held(&work)) {
                        self.held.push((job, work));
                        continue;
                    }
                    idle = false;
                    self.work += 1;
                    let outcome = self.work(&work);
                    self.brokers[at].done(job, outcome, self.now_us);
                }
            }
            if idle {
                return;
            }
        }
        panic!("the brokers never stop asking the store");
    }

    /// Does a piece of work, or refuses all of it if it contains the refused partition.
    pub fn work(&mut self, work: &Work) -> Result<Done, StoreFailure> {
        if let (Work::Commit(batch), Some(failure)) = (work, &self.cursors_fail)
            && !batch.cursors.is_empty()
        {
            return Err(failure.clone());
        }
        let is_refused = |name: &str| self.refused == Some(name);
        let refuses = match work {
            Work::Commit(batch) => {
                let mut partitions = batch.appends.iter().map(|append| self.store.partitions.get(&append.partition));
                partitions.any(|partition| partition.is_some_and(|partition| is_refused(&partition.name)))
            }
            Work::Create(creates) => {
                creates.iter().any(|create| matches!(create, Create::Partition { name, .. } if is_refused(name)))
            }
            _ => false,
        };
        if refuses { Err(StoreFailure::Refused("no".into())) } else { Ok(self.store.work(work, self.now_us as i64)) }
    }

    /// Does the work that was held back.
    pub fn release(&mut self) {
        let (broker, _) = self.holds.take().expect("a broker's work is held");
        for (job, work) in std::mem::take(&mut self.held) {
            let outcome = self.work(&work);
            self.brokers[broker].done(job, outcome, self.now_us);
        }
        self.run_until_idle();
    }

    pub fn answer(&mut self, token: u64) -> Option<Answer> {
        let at = self.answers.iter().position(|(of, _)| *of == token)?;
        Some(self.answers.swap_remove(at).1)
    }

    pub fn ask(&mut self, broker: usize, request: Request) -> Answer {
        let token = self.start(broker, request);
        self.answer(token).expect("an answer without waiting")
    }

    pub fn push(&mut self, broker: usize, ids: &[&str]) -> Vec<Pushed> {
        let token = self.start_push(broker, ids);
        self.pushed(token)
    }

    fn start_push(&mut self, broker: usize, ids: &[&str]) -> u64 {
        self.start_push_to(broker, "p", ids)
    }

    pub fn start_push_to(&mut self, broker: usize, partition: &str, ids: &[&str]) -> u64 {
        let mut records = Records::default();
        for id in ids {
            records.push(&Record { id: Some(id.as_bytes()), payload: id.as_bytes(), ..Record::default() });
        }
        let parts = vec![PushPart::new("q".into(), partition.into(), records)];
        self.start(broker, Request::Push(PushRequest { tenant: TENANT, parts }))
    }

    fn pushed(&mut self, token: u64) -> Vec<Pushed> {
        match self.answer(token) {
            Some(Answer::Pushed(mut parts)) => parts.remove(0).messages,
            other => panic!("{other:?}"),
        }
    }

    pub fn pop(&mut self, broker: usize) -> Popped {
        match self.ask(broker, pop(0, false)) {
            Answer::Popped(popped) => popped,
            other => panic!("{other:?}"),
        }
    }

    pub fn ack(&mut self, broker: usize, group: &str, partition: PartitionId, id: &str, lease: Option<Uuid>) -> Acked {
        let token = self.submit_ack(broker, group, partition, id, lease);
        self.run_until_idle();
        self.acked(token)
    }

    /// Submits an ack without running the broker.
    pub fn submit_ack(
        &mut self,
        broker: usize,
        group: &str,
        partition: PartitionId,
        id: &str,
        lease: Option<Uuid>,
    ) -> u64 {
        let ack = Ack {
            partition: Some(partition),
            transaction_id: Some(id.into()),
            status: AckStatus::Completed,
            lease: lease.map(Some),
            error: None,
            retry_after_ms: None,
        };
        let request =
            AckRequest { tenant: TENANT, group: group.into(), acks: vec![ack], clearance: Default::default() };
        self.tokens += 1;
        self.brokers[broker].submit(self.tokens, Request::Ack(request), self.now_us);
        self.tokens
    }

    pub fn acked(&mut self, token: u64) -> Acked {
        match self.answer(token) {
            Some(Answer::Acked(mut acked)) => acked.remove(0),
            other => panic!("{other:?}"),
        }
    }

    /// Pops one message with autoAck.
    pub fn take(&mut self, broker: usize) -> Popped {
        match self.ask(broker, pop(0, true)) {
            Answer::Popped(popped) => popped,
            other => panic!("{other:?}"),
        }
    }

    /// Makes a dead letter, and returns its id.
    pub fn dead_letter(&mut self) -> Uuid {
        self.push(0, &["dead"]);
        let partition = Some(self.pop(0).runs[0].partition_id);
        let ack = Ack {
            partition,
            transaction_id: Some("dead".into()),
            status: AckStatus::Dead,
            lease: None,
            error: None,
            retry_after_ms: None,
        };
        self.ask(
            0,
            Request::Ack(AckRequest {
                tenant: TENANT,
                group: QUEUE_MODE.into(),
                acks: vec![ack],
                clearance: Default::default(),
            }),
        );
        self.store.dead.last().expect("a dead letter").id
    }

    /// The store loses the messages of the partition `p` from an offset on.
    pub fn lose(&mut self, from: u64) {
        let partition = self.store.partition(TENANT, "q", "p").expect("the partition exists").id;
        self.store.lose(partition, from);
        self.now_us += 1;
    }

    fn delete(&mut self, broker: usize) {
        let answer = self.ask(broker, Request::Delete { tenant: TENANT, queue: "q".into() });
        assert!(matches!(answer, Answer::Deleted(true)), "{answer:?}");
    }
}

pub fn pop(wait_ms: u64, auto_ack: bool) -> Request {
    Request::Pop(PopRequest {
        tenant: TENANT,
        scope: Scope::Queue("q".into()),
        group: QUEUE_MODE.into(),
        batch: 1,
        partitions: 1,
        wait_ms,
        bytes_max: None,
        auto_ack,
        lease_s: None,
        start: Some(Start::All),
        conflation: None,
        acks_renew: false,
        leasing: Leasing::ByQueue,
        yields_to_kafka: false,
        holder: None,
        facades: FacadeRule::Ignore,
        clearance: Default::default(),
    })
}

/// The payload of the first popped message.
pub fn payload(popped: &Popped) -> String {
    let slice = &popped.runs[0].slices[0];
    String::from_utf8(slice.segment.record(slice.from).payload.to_vec()).expect("text")
}

fn queued(pushed: &[Pushed]) -> bool {
    pushed.iter().all(|pushed| matches!(pushed, Pushed::Queued { .. }))
}

pub fn is_commit(work: &Work) -> bool {
    matches!(work, Work::Commit(_))
}

/// The commit that this one was sent behind.
fn behind(work: &Work) -> Option<JobId> {
    match work {
        Work::Commit(batch) => batch.behind,
        other => panic!("{other:?}"),
    }
}

/// The offset of a single stored message.
fn offset(pushed: &[Pushed]) -> u64 {
    match pushed {
        [Pushed::Queued { offset, .. }] => *offset,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_second_push_is_chained_to_the_commit_in_flight_and_a_third_waits() {
    let mut node = Node::new(1);
    node.push(0, &["a"]);
    node.holds = Some((0, is_commit));
    let pushes = ["b", "c", "d"].map(|id| node.start_push(0, &[id]));
    let behind: Vec<_> = node.held.iter().map(|(job, work)| (*job, behind(work))).collect();
    assert_eq!(behind.len(), 2, "the third waits in the next batch");
    assert_eq!((behind[0].1, behind[1].1), (None, Some(behind[0].0)));
    node.release();
    assert_eq!(pushes.map(|push| offset(&node.pushed(push))), [1, 2, 3]);
}

#[test]
fn stuck_commits_do_not_block_others() {
    let mut node = Node::new(1);
    node.push(0, &["a"]);
    node.start_push_to(0, "other", &["a"]);
    node.start_push_to(0, "third", &["a"]);
    node.holds = Some((0, is_commit));
    // Two chained commits and a push that waits for them, then one commit beside them.
    for id in ["b", "c", "d"] {
        node.start_push(0, &[id]);
    }
    assert_eq!(node.held.len(), 2);
    node.start_push_to(0, "other", &["b"]);
    assert_eq!(node.held.len(), 3);
    let last = node.start_push_to(0, "third", &["b"]);
    assert_eq!(node.held.len(), 3, "two commits are in flight, not counting the chained one");
    let due_us = node.brokers[0].next_time_us().expect("a limit to the wait");
    assert!(due_us <= node.now_us + 100_000);
    node.now_us += 100_000;
    node.run_until_idle();
    assert_eq!(node.held.len(), 4);
    node.release();
    assert_eq!(offset(&node.pushed(last)), 1);
}

#[test]
fn a_log_continues_where_the_store_ends_after_a_loss() {
    let mut node = Node::new(1);
    for id in ["a", "b", "c"] {
        node.push(0, &[id]);
    }
    node.lose(1);
    assert_eq!(offset(&node.push(0, &["d"])), 1);
    assert_eq!(node.brokers[0].reports_mut().take_lost_partitions().len(), 1);
    assert_eq!(offset(&node.push(0, &["c"])), 2, "its id was lost with it");
}

/// After a failover that lost commits, a retry is not a duplicate of a message that no longer exists.
#[test]
fn lost_messages_are_queued_again_and_those_that_exist_are_duplicates() {
    let sent = ["a", "b", "c", "d"];
    for together in [false, true] {
        let mut node = Node::new(1);
        for id in sent {
            node.push(0, &[id]);
        }
        node.lose(2);
        let again = if together {
            node.push(0, &sent)
        } else {
            sent.iter().rev().flat_map(|id| node.push(0, &[id])).collect::<Vec<_>>()
        };
        let (mut queued, mut known) = (Vec::new(), Vec::new());
        for pushed in again {
            match pushed {
                Pushed::Queued { offset, .. } => queued.push(offset),
                Pushed::Duplicate { offset, .. } => known.push(offset),
            }
        }
        known.sort_unstable();
        assert_eq!((queued, known), (vec![2, 3], vec![0, 1]));
        assert_eq!(node.brokers[0].reports_mut().take_lost_partitions().len(), 1, "it is logged once");
    }
}

/// The same after another broker has written in place of the lost messages: fewer, as many, or more.
#[test]
fn lost_messages_are_forgotten_when_others_have_taken_their_offsets() {
    for others in 1..=3 {
        for first in ["b", "new"] {
            let mut node = Node::new(2);
            for id in ["a", "b", "c"] {
                node.push(0, &[id]);
            }
            node.lose(1);
            for id in &["x", "y", "z"][..others] {
                assert!(queued(&node.push(1, &[id])));
            }
            for id in [first, "b", "c", "x"] {
                node.push(0, &[id]);
            }
            let mut stored = vec!["a", "x", "y", "z"];
            stored.truncate(1 + others);
            stored.extend((first == "new").then_some("new"));
            stored.extend(["b", "c"]);
            let popped: Vec<_> = stored.iter().map(|_| payload(&node.take(0))).collect();
            assert_eq!(popped, stored);
            assert_eq!(node.take(0).runs.len(), 0);
        }
    }
}

/// A pop that waits after the end of the lost messages gets what is written before that end.
#[test]
fn a_pop_that_waits_after_lost_messages_gets_those_that_replace_them() {
    let mut node = Node::new(2);
    for id in ["a", "b", "c"] {
        node.push(0, &[id]);
    }
    node.take(0);
    let before = node.store.cursors.clone();
    node.take(0);
    node.take(0);
    let waiting = node.start(0, pop(60_000, true));
    node.lose(1);
    node.store.cursors = before;
    node.push(1, &["x"]);
    node.brokers[0].look_again(node.now_us);
    node.run_until_idle();
    let Some(Answer::Popped(popped)) = node.answer(waiting) else { panic!("no answer") };
    assert_eq!(payload(&popped), "x");
}

/// If it expired at once, messages would be delivered twice and acks refused.
#[test]
fn a_lease_granted_after_the_clock_was_set_back_holds() {
    let mut node = Node::new(1);
    node.push(0, &["a"]);
    node.now_us += 1000;
    node.store.set_clock(-60 * SECOND_US, node.now_us);
    let popped = node.pop(0);
    assert_eq!(node.pop(0).runs.len(), 0, "it is leased");
    assert!(node.ack(0, QUEUE_MODE, popped.runs[0].partition_id, "a", popped.lease).result.is_ok());
}

/// Setting the store's clock back does not extend a lease, even if the broker restarts.
#[test]
fn a_lease_expires_on_time_although_the_clock_was_set_back() {
    const LEASE_US: u64 = 5_000_000;
    for starts_again in [false, true] {
        let mut node = Node::new(1);
        node.push(0, &["a"]);
        let Request::Pop(request) = pop(0, false) else { unreachable!("a pop") };
        node.ask(0, Request::Pop(PopRequest { lease_s: Some(5), ..request }));
        node.now_us += LEASE_US / 2;
        node.store.set_clock(-600 * SECOND_US, node.now_us);
        if starts_again {
            node.brokers = Node::new(1).brokers;
        }
        assert_eq!(node.pop(0).runs.len(), 0, "it may still be leased");
        node.now_us += LEASE_US - 1;
        assert_eq!(node.pop(0).runs.len(), 0, "it has not expired since the broker first saw it");
        node.now_us += 1;
        assert_eq!(node.pop(0).runs.len(), 1);
    }
}

/// The store's clock may have been set back since the broker last read it.
#[test]
fn an_idle_broker_asks_for_the_time_before_it_judges_a_lease() {
    let mut node = Node::new(2);
    node.ask(1, Request::Delete { tenant: TENANT, queue: "other".into() });
    node.now_us += 100_000_000;
    node.store.set_clock(-600 * SECOND_US, node.now_us);
    node.push(0, &["a"]);
    assert_eq!(node.pop(0).runs.len(), 1);
    node.holds = Some((1, |work| matches!(work, Work::Load(Load::Clock))));
    let token = node.start(1, pop(0, false));
    node.release();
    assert_eq!(messages(&mut node, token), Some(0), "it is leased");
}

/// The time in an id must be compared with the store's current time. Otherwise other brokers would consider the segment
/// too old to have that id.
#[test]
fn an_id_pushed_to_an_idle_broker_after_the_clock_was_set_back_is_found_by_another() {
    let mut node = Node::new(2);
    node.push(0, &["a"]);
    node.now_us += 100_000_000;
    node.store.set_clock(-60 * SECOND_US, node.now_us);
    let made_ms = node.now_us / 1000;
    let id = format!("{:08x}-{:04x}-7000-8000-000000000000", made_ms >> 16, made_ms & 0xffff);
    node.push(0, &[&id]);
    assert!(matches!(node.push(1, &[&id])[..], [Pushed::Duplicate { offset: 1, .. }]));
}

/// Messages that are stored after the clock was set back have earlier timestamps than the broker's last refresh.
#[test]
fn a_pop_on_another_broker_gets_messages_stored_after_the_clock_was_set_back() {
    let mut node = Node::new(2);
    node.start_push_to(0, "other", &["a"]);
    node.ask(1, pop(0, true));
    node.now_us += 100_000_000;
    let waiting = node.start(1, pop(60_000, true));
    node.store.set_clock(-60 * SECOND_US, node.now_us);
    node.start_push_to(0, "other", &["b"]);
    for _ in 0..3 {
        node.now_us += 1_000_000;
        node.run_until_idle();
    }
    assert_eq!(messages(&mut node, waiting), Some(1));
}

/// A group that starts with new messages starts at the store's time, even if the broker has not noticed that the clock
/// was set back.
#[test]
fn a_new_group_gets_messages_stored_after_the_clock_was_set_back() {
    let mut node = Node::new(1);
    node.push(0, &["a"]);
    node.now_us += 100_000_000;
    node.store.set_clock(-60 * SECOND_US, node.now_us);
    let as_new = || {
        let Request::Pop(request) = pop(0, true) else { unreachable!("a pop") };
        Request::Pop(PopRequest { group: "new".into(), start: Some(Start::New), ..request })
    };
    assert!(matches!(node.ask(0, as_new()), Answer::Popped(popped) if popped.runs.is_empty()));
    node.now_us += 1000;
    node.push(0, &["b"]);
    let Answer::Popped(popped) = node.ask(0, as_new()) else { panic!("a pop") };
    assert_eq!(payload(&popped), "b");
}

/// Otherwise each pop of one old message would decode its whole segment again.
#[test]
fn groups_that_read_old_messages_one_at_a_time_keep_their_segment_cached() {
    const SEGMENTS: usize = 100;
    const MESSAGES: usize = 20;
    // About ten segments fit into the cache, and an answer can be as large as one.
    let mut node = Node::with_memory(1, 45_000, 4000);
    for segment in 0..SEGMENTS {
        let ids: Vec<_> = (0..MESSAGES).map(|at| format!("{:0100}", segment * MESSAGES + at)).collect();
        node.push(0, &ids.iter().map(String::as_str).collect::<Vec<_>>());
    }
    let pop_as = |node: &mut Node, group: &str, batch| {
        let Request::Pop(request) = pop(0, true) else { unreachable!("a pop") };
        match node.ask(0, Request::Pop(PopRequest { group: group.into(), batch, ..request })) {
            Answer::Popped(popped) => payload(&popped),
            other => panic!("{other:?}"),
        }
    };
    let groups = ["a", "b", "c"];
    for (at, group) in groups.iter().enumerate() {
        for _ in 0..at * 10 {
            pop_as(&mut node, group, MESSAGES as u32);
        }
    }
    let before = node.brokers[0].counters().segments_loaded;
    for _ in 0..3 * MESSAGES {
        for group in groups {
            pop_as(&mut node, group, 1);
        }
    }
    let loaded = node.brokers[0].counters().segments_loaded - before;
    assert!(loaded <= 4 * 3 * groups.len() as u64, "{loaded} segments were decoded for 9");
    let before = node.brokers[0].counters().segments_loaded;
    let offset = ((SEGMENTS - 3) * MESSAGES) as u64;
    let entry = FetchEntry { queue: "q".into(), partition: "p".into(), offset, max_bytes: 1000 };
    let request = FetchRequest {
        tenant: TENANT,
        entries: vec![entry],
        max_bytes: 1000,
        max_wait_ms: 0,
        min_bytes: 1,
        ..FetchRequest::default()
    };
    assert!(matches!(node.ask(0, Request::Fetch(request)), Answer::Fetched(_)));
    assert_eq!(node.brokers[0].counters().segments_loaded, before, "the newest messages are still cached");
}

#[test]
fn an_id_that_may_be_in_commit_is_checked_afterwards() {
    let mut node = Node::new(1);
    node.push(0, &["a"]);
    node.holds = Some((0, is_commit));
    let (first, again) = (node.start_push(0, &["b"]), node.start_push(0, &["b"]));
    assert_eq!(node.held.len(), 1);
    node.release();
    assert_eq!(offset(&node.pushed(first)), 1);
    assert!(matches!(node.pushed(again)[..], [Pushed::Duplicate { offset: 1, .. }]));
}

#[test]
fn a_push_that_is_chained_to_a_skipped_one_is_planned_again() {
    let mut node = Node::new(2);
    node.push(0, &["a"]);
    node.holds = Some((0, is_commit));
    let late = ["b", "c"].map(|id| node.start_push(0, &[id]));
    assert_eq!(node.held.len(), 2);
    // This push is as long as the first one and has the id of the second. If the second were written after it, that id
    // would be stored twice.
    node.push(1, &["c"]);
    node.release();
    assert_eq!(offset(&node.pushed(late[0])), 2);
    assert!(matches!(node.pushed(late[1])[..], [Pushed::Duplicate { offset: 1, .. }]));
}

#[test]
fn acks_through_another_broker_count_every_time() {
    let mut node = Node::new(2);
    node.push(0, &["a", "b", "c"]);
    for id in ["a", "b", "c"] {
        let popped = node.pop(0);
        let partition = popped.runs[0].partition_id;
        let acked = node.ack(1, QUEUE_MODE, partition, id, popped.lease);
        assert!(acked.result.is_ok() && acked.lease_released, "{id}: {acked:?}");
    }
}

#[test]
fn an_ack_is_not_refused_because_of_a_read_that_began_before_its_lease() {
    let mut node = Node::new(2);
    node.push(0, &["a", "b"]);
    let first = node.pop(0);
    let partition = first.runs[0].partition_id;
    assert!(node.ack(1, QUEUE_MODE, partition, "a", first.lease).result.is_ok());
    // Broker 1 reads the cursor for an ack with an old lease. The store has answered, but the answer is still on its way
    // when broker 0 grants a new lease.
    let late = node.submit_ack(1, QUEUE_MODE, partition, "b", first.lease);
    node.brokers[1].turn(node.now_us);
    node.brokers[1].check_invariants();
    let reads = node.brokers[1].take_work();
    let answers: Vec<_> = reads.iter().map(|(job, work)| (*job, node.store.work(work, node.now_us as i64))).collect();
    assert!(!answers.is_empty());
    let second = node.pop(0);
    let valid = node.submit_ack(1, QUEUE_MODE, partition, "b", second.lease);
    node.brokers[1].turn(node.now_us);
    node.brokers[1].check_invariants();
    for (job, answer) in answers {
        node.brokers[1].done(job, Ok(answer), node.now_us);
    }
    node.run_until_idle();
    assert_eq!(node.acked(late).result, Err(AckRefusal::Lease));
    assert!(node.acked(valid).result.is_ok());
}

#[test]
fn an_ack_finds_messages_that_another_broker_stored_during_an_append() {
    let mut node = Node::new(2);
    node.push(0, &["a"]);
    node.push(1, &["b"]);
    node.push(0, &["c"]);
    // Broker 1 does not know of the third message yet, so the store will skip this append.
    node.holds = Some((1, is_commit));
    let push = node.start_push(1, &["d"]);
    let Request::Pop(mut all) = pop(0, false) else { unreachable!("a pop") };
    all.batch = 3;
    let Answer::Popped(popped) = node.ask(0, Request::Pop(all)) else { panic!("a pop") };
    let ack = node.submit_ack(1, QUEUE_MODE, popped.runs[0].partition_id, "c", popped.lease);
    node.run_until_idle();
    node.release();
    assert!(node.acked(ack).result.is_ok());
    assert_eq!(offset(&node.pushed(push)), 3);
}

#[test]
fn an_ack_without_a_lease_finds_messages_that_another_broker_delivered() {
    let mut node = Node::new(2);
    node.push(0, &["a", "b"]);
    let first = node.pop(0);
    let partition = first.runs[0].partition_id;
    assert!(node.ack(1, QUEUE_MODE, partition, "a", first.lease).result.is_ok());
    node.pop(0);
    assert!(node.ack(1, QUEUE_MODE, partition, "b", None).result.is_ok());
}

#[test]
fn an_ack_of_a_group_that_never_popped_is_refused_at_once() {
    let mut node = Node::new(2);
    node.push(0, &["a"]);
    let partition = node.pop(0).runs[0].partition_id;
    for broker in 0..2 {
        let before = node.work;
        let acked = node.ack(broker, "never", partition, "a", None);
        assert_eq!(acked.result, Err(AckRefusal::NoConsumer));
        assert!(node.work - before < 10, "{} pieces of work", node.work - before);
    }
}

#[test]
fn an_id_is_new_again_after_another_broker_has_deleted_the_queue() {
    let mut node = Node::new(2);
    assert!(queued(&node.push(1, &["a", "b"])));
    node.delete(0);
    assert!(queued(&node.push(1, &["a"])));
    assert_eq!(node.pop(0).runs.len(), 1);
}

#[test]
fn a_fetch_does_not_find_a_queue_that_another_broker_has_deleted() {
    let mut node = Node::new(2);
    node.push(1, &["a"]);
    node.delete(0);
    let entry = FetchEntry { queue: "q".into(), partition: "p".into(), offset: 0, max_bytes: 1000 };
    let request = FetchRequest {
        tenant: TENANT,
        entries: vec![entry],
        max_bytes: 1000,
        max_wait_ms: 0,
        min_bytes: 1,
        ..FetchRequest::default()
    };
    let Answer::Fetched(fetched) = node.ask(1, Request::Fetch(request)) else { panic!("a fetch") };
    assert_eq!(fetched[0].error, Some(FetchError::Unknown));
}

#[test]
fn a_pop_of_one_partition_is_empty_after_another_broker_has_deleted_the_queue() {
    let mut node = Node::new(2);
    node.push(1, &["a", "b"]);
    node.pop(1);
    node.delete(0);
    let Request::Pop(mut pinned) = pop(0, false) else { unreachable!("a pop") };
    pinned.scope = Scope::Partition("q".into(), "p".into());
    pinned.group = Arc::from("x");
    let Answer::Popped(popped) = node.ask(1, Request::Pop(pinned)) else { panic!("a pop") };
    assert!(popped.runs.is_empty());
}

#[test]
fn a_waiting_pop_gets_messages_of_the_queue_that_replaces_a_deleted_one() {
    for broker in 0..2 {
        let mut node = Node::new(2);
        node.push(0, &["a"]);
        assert_eq!(node.pop(0).runs.len(), 1);
        let waiting = node.start(0, pop(60_000, true));
        assert!(node.answer(waiting).is_none());
        node.delete(broker);
        assert!(queued(&node.push(0, &["b"])));
        let Some(Answer::Popped(popped)) = node.answer(waiting) else { panic!("no answer") };
        assert_eq!(popped.runs.len(), 1);
    }
}

#[test]
fn a_pop_that_was_cancelled_before_it_was_parked_takes_nothing() {
    let mut node = Node::new(1);
    node.tokens += 1;
    let key = node.brokers[0].submit(node.tokens, pop(60_000, true), node.now_us);
    node.brokers[0].turn(node.now_us);
    node.brokers[0].check_invariants();
    node.brokers[0].cancel(key, node.now_us);
    node.run_until_idle();
    node.push(0, &["a"]);
    assert_eq!(node.pop(0).runs.len(), 1);
}

/// Delivers one broker's news to another.
pub fn tell(node: &mut Node, from: usize, to: usize) -> Vec<News> {
    let news = node.brokers[from].reports_mut().take_news();
    for news in &news {
        mesh::deliver(news.clone(), &mut node.brokers[to], node.now_us);
    }
    node.run_until_idle();
    news
}

fn messages(node: &mut Node, token: u64) -> Option<usize> {
    node.answer(token).map(|answer| match answer {
        Answer::Popped(popped) => popped.runs.len(),
        other => panic!("{other:?}"),
    })
}

#[test]
fn a_pop_on_another_broker_is_served_as_soon_as_news_arrives() {
    for (tenant, is_meant) in [(Some(TENANT), true), (None, true), (Some(TenantId([2; 16])), false)] {
        let mut node = Node::new(2);
        node.push(0, &["first"]);
        node.ask(1, pop(0, true));
        let waiting = node.start(1, pop(60_000, true));
        node.push(0, &["second"]);
        assert_eq!(messages(&mut node, waiting), None, "no news has arrived, and no time has passed");
        node.brokers[1].on_peer_hint(PeerHint::Available, [(tenant, "q".into())], node.now_us);
        node.run_until_idle();
        assert_eq!(messages(&mut node, waiting), is_meant.then_some(1), "{tenant:?}");
    }
}

#[test]
fn other_brokers_learn_of_new_messages_released_leases_and_changed_queues() {
    let mut node = Node::new(2);
    let available =
        News::Available { partition: PartitionName { tenant: TENANT, queue: "q".into(), name: "p".into() }, end: 2 };
    node.push(0, &["a", "b"]);
    assert_eq!(tell(&mut node, 0, 1), std::slice::from_ref(&available));
    let popped = node.pop(0);
    assert_eq!(tell(&mut node, 0, 1), [], "a claim is not news");
    let waiting = node.start(1, pop(60_000, true));
    assert_eq!(messages(&mut node, waiting), None, "the partition is leased");
    node.ack(0, QUEUE_MODE, popped.runs[0].partition_id, "a", popped.lease);
    assert_eq!(tell(&mut node, 0, 1), [available], "the rest of the partition is available");
    assert_eq!(messages(&mut node, waiting), Some(1));
    node.ask(0, Request::Configure { tenant: TENANT, queue: "q".into(), patch: Box::default() });
    assert_eq!(tell(&mut node, 0, 1), [News::Configured { tenant: TENANT, queue: "q".into() }]);
    node.delete(0);
    assert_eq!(tell(&mut node, 0, 1), [News::Deleted { tenant: TENANT, queue: "q".into() }]);
}

#[test]
fn news_during_a_refresh_starts_another_one() {
    let mut node = Node::new(2);
    node.push(0, &["first"]);
    node.ask(1, pop(0, true));
    let waiting = node.start(1, pop(60_000, true));
    // The store has answered the refresh, but the answer is still on its way.
    node.brokers[1].look_again(node.now_us);
    node.brokers[1].turn(node.now_us);
    node.brokers[1].check_invariants();
    let [(job, work)] = &node.brokers[1].take_work()[..] else { panic!("one refresh") };
    let answer = node.store.work(work, node.now_us as i64);
    node.push(0, &["second"]);
    node.brokers[1].on_peer_hint(PeerHint::Available, [(Some(TENANT), "q".into())], node.now_us);
    node.brokers[1].done(*job, Ok(answer), node.now_us);
    node.run_until_idle();
    assert_eq!(messages(&mut node, waiting), Some(1));
}

#[test]
fn news_during_a_read_that_finds_nothing_starts_the_same_read_again() {
    let mut node = Node::new(2);
    node.push(0, &["first"]);
    node.ask(1, pop(0, true));
    let waiting = node.start(1, pop(60_000, true));
    node.holds = Some((1, |work| matches!(work, Work::Load(Load::CatchUp(_)))));
    tell(&mut node, 0, 1);
    let (job, work) = node.held.pop().expect("a read of the partition");
    let answer = node.work(&work);
    node.push(0, &["second"]);
    tell(&mut node, 0, 1);
    node.brokers[1].done(job, answer, node.now_us);
    node.release();
    assert_eq!(messages(&mut node, waiting), Some(1));
}

#[test]
fn irrelevant_news_starts_no_refresh() {
    let mut node = Node::new(2);
    node.push(0, &["first"]);
    node.ask(1, pop(0, true));
    let before = node.work;
    for what in [PeerHint::Available, PeerHint::Dirty, PeerHint::Changed] {
        node.brokers[1].on_peer_hint(what, [(Some(TENANT), "another".into())], node.now_us);
    }
    // No operation waits.
    node.brokers[1].on_peer_hint(PeerHint::Available, [(Some(TENANT), "q".into())], node.now_us);
    node.run_until_idle();
    assert_eq!(node.work, before);
    node.brokers[1].on_peer_hint(PeerHint::Dirty, [(Some(TENANT), "q".into())], node.now_us);
    node.run_until_idle();
    assert_eq!(node.work, before + 1, "candidates are read before the next pop");
}

#[test]
fn paused_pops_are_answered_at_once_without_messages() {
    let mut node = Node::new(1);
    let waiting = node.start(0, pop(60_000, true));
    node.brokers[0].pause_pops(true, node.now_us);
    node.run_until_idle();
    let paused = |node: &mut Node, token| match node.answer(token) {
        Some(Answer::Popped(popped)) => popped.paused && popped.runs.is_empty(),
        other => panic!("{other:?}"),
    };
    assert!(paused(&mut node, waiting), "the waiting pop is answered");
    node.push(0, &["a"]);
    for wait_ms in [0, 60_000] {
        let token = node.start(0, pop(wait_ms, true));
        assert!(paused(&mut node, token));
    }
    node.brokers[0].pause_pops(false, node.now_us);
    let popped = node.pop(0);
    assert_eq!((popped.paused, popped.runs.len()), (false, 1));
}

/// A pop of the group `new`, which does not say where it starts.
fn pop_as_new(scope: Scope, wait_ms: u64) -> Request {
    let Request::Pop(request) = pop(wait_ms, true) else { unreachable!("a pop") };
    Request::Pop(PopRequest { group: "new".into(), scope, start: None, ..request })
}

fn skipped(answer: &Answer) -> u64 {
    match answer {
        Answer::Popped(popped) => popped.skipped,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_first_pop_of_a_new_group_is_told_how_many_messages_it_skips() {
    let mut node = Node::new(2);
    node.push(0, &["a", "b"]);
    node.start_push_to(0, "other", &["c"]);
    // The other broker knows the queue, but not yet what is pushed after that.
    node.take(1);
    node.push(0, &["d"]);
    node.now_us += 1000;
    let queue = || Scope::Queue("q".into());
    assert_eq!(skipped(&node.ask(1, pop_as_new(queue(), 0))), 4);
    let reported = Skipped { tenant: TENANT, queue: "q".into(), group: "new".into(), messages: 4 };
    assert_eq!(node.brokers[1].reports_mut().take_skipped(), [reported]);
    node.brokers.push(Node::new(1).brokers.remove(0));
    for broker in 0..3 {
        node.now_us += 1000;
        assert_eq!(skipped(&node.ask(broker, pop_as_new(queue(), 0))), 0, "broker {broker}");
        assert_eq!(node.brokers[broker].reports_mut().take_skipped(), []);
    }
}

#[test]
fn a_waiting_pop_is_told_what_its_group_skips_when_it_is_answered() {
    let mut node = Node::new(1);
    node.push(0, &["a", "b"]);
    node.now_us += 1000;
    let waiting = node.start(0, pop_as_new(Scope::Queue("q".into()), 60_000));
    assert_eq!(node.brokers[0].reports_mut().take_skipped().len(), 1, "it is logged at once");
    node.now_us += 1000;
    node.push(0, &["c"]);
    let Some(Answer::Popped(popped)) = node.answer(waiting) else { panic!("an answer") };
    assert_eq!((payload(&popped).as_str(), popped.skipped), ("c", 2));
}

#[test]
fn messages_skipped_by_a_pop_of_their_partition_are_not_reported_again() {
    let mut node = Node::new(1);
    node.push(0, &["a", "b"]);
    node.start_push_to(0, "other", &["c"]);
    node.now_us += 1000;
    let pinned = || pop_as_new(Scope::Partition("q".into(), "p".into()), 0);
    assert_eq!(skipped(&node.ask(0, pinned())), 2);
    assert_eq!(skipped(&node.ask(0, pinned())), 0);
    assert_eq!(skipped(&node.ask(0, pop_as_new(Scope::Queue("q".into()), 0))), 1);
}

#[test]
fn a_claim_in_commit_is_delivered_although_pops_are_paused() {
    let mut node = Node::new(1);
    node.push(0, &["a"]);
    node.holds = Some((0, is_commit));
    let popping = node.start(0, pop(60_000, true));
    node.brokers[0].pause_pops(true, node.now_us);
    node.release();
    assert_eq!(messages(&mut node, popping), Some(1));
}

/// The pop must not plan the same write again and again without ever answering.
#[test]
fn a_pop_whose_cursor_cannot_be_written_fails_or_waits() {
    let (refused, unavailable) = (StoreFailure::Refused("no".into()), StoreFailure::Unavailable("no".into()));
    for (failure, wait_ms) in [(&refused, 0), (&refused, 60_000), (&unavailable, 0), (&unavailable, 60_000)] {
        let mut node = Node::new(1);
        node.push(0, &["a"]);
        let Request::Pop(request) = pop(wait_ms, true) else { unreachable!("a pop") };
        let scope = Scope::Partition("q".into(), "p".into());
        let as_new = Request::Pop(PopRequest { group: "new".into(), scope, ..request });
        node.cursors_fail = Some(failure.clone());
        let before = node.work;
        let asked = node.start(0, as_new);
        if *failure == unavailable && wait_ms > 0 {
            node.now_us += 1_000_000;
            node.run_until_idle();
            assert!(node.answer(asked).is_none(), "it keeps waiting");
            node.cursors_fail = None;
            node.now_us += 1_000_000;
            node.run_until_idle();
            assert_eq!(messages(&mut node, asked), Some(1));
        } else {
            assert!(matches!(node.answer(asked), Some(Answer::Failed(Failure::Unavailable(_)))), "{failure:?}");
        }
        assert!(node.work - before < 20, "{} pieces of work", node.work - before);
    }
}

/// A commit contains rows of many clients, so one refused row must not fail the others.
#[test]
fn a_refused_row_fails_only_its_own_request() {
    let mut node = Node::new(1);
    let names: Vec<_> = (0..40).map(|number| format!("p{number}")).collect();
    let pushes = |node: &mut Node, id| {
        node.holds = Some((0, is_commit));
        let pushes: Vec<_> = names.iter().map(|name| node.start_push_to(0, name, &[id])).collect();
        node.release();
        pushes
    };
    for (id, refused) in [("a", None), ("b", Some("p17")), ("c", None)] {
        node.refused = refused;
        for (name, push) in names.iter().zip(pushes(&mut node, id)) {
            match node.answer(push) {
                Some(Answer::Pushed(parts)) => assert!(queued(&parts[0].messages) && refused != Some(name), "{name}"),
                Some(Answer::Failed(Failure::Unavailable(_))) => assert_eq!(refused, Some(&**name)),
                other => panic!("{name}: {other:?}"),
            }
        }
    }
}

/// The same for rows that are created together.
#[test]
fn a_refused_name_fails_only_its_own_request() {
    let mut node = Node::new(1);
    node.push(0, &["a"]);
    node.refused = Some("bad");
    let records = || {
        let mut records = Records::default();
        records.push(&Record { payload: b"1", ..Record::default() });
        records
    };
    let asked = ["good", "bad", "better"].map(|name| {
        let parts = vec![PushPart::new("q".into(), name.into(), records())];
        node.tokens += 1;
        node.brokers[0].submit(node.tokens, Request::Push(PushRequest { tenant: TENANT, parts }), node.now_us);
        node.tokens
    });
    node.run_until_idle();
    let answers = asked.map(|token| matches!(node.answer(token), Some(Answer::Pushed(_))));
    assert_eq!(answers, [true, false, true]);
}

#[test]
fn the_first_delivery_to_each_group_is_measured_and_a_replay_is_not() {
    let mut node = Node::new(1);
    let measured = |node: &Node| {
        let times = node.brokers[0].reports().delivery_times();
        (times.count(), times.sum_us())
    };
    node.push(0, &["a"]);
    node.now_us += 3_000;
    assert_eq!(node.pop(0).runs.len(), 1);
    assert_eq!(measured(&node), (1, 3_000));
    node.now_us += 61 * SECOND_US as u64;
    assert_eq!(node.pop(0).runs.len(), 1, "the lease is over");
    assert_eq!(measured(&node), (1, 3_000), "a redelivery");

    let later = || {
        let Request::Pop(request) = pop(0, true) else { unreachable!("a pop") };
        Request::Pop(PopRequest { group: "later".into(), ..request })
    };
    assert!(matches!(node.ask(0, later()), Answer::Popped(popped) if payload(&popped) == "a"));
    assert_eq!(measured(&node), (1, 3_000), "the message is older than the group");
    node.push(0, &["b"]);
    node.now_us += 500;
    assert!(matches!(node.ask(0, later()), Answer::Popped(popped) if payload(&popped) == "b"));
    assert_eq!(measured(&node), (2, 3_500));
}

#[test]
fn a_delivery_is_measured_from_the_arrival_of_each_push_at_this_broker() {
    let mut node = Node::new(2);
    node.holds = Some((0, is_commit));
    node.start_push(0, &["a"]);
    node.now_us += 2_000;
    node.start_push(0, &["b", "c"]);
    node.now_us += 500;
    node.release();
    let Request::Pop(request) = pop(0, true) else { unreachable!("a pop") };
    node.ask(0, Request::Pop(PopRequest { batch: 2, ..request }));
    let times = node.brokers[0].reports().delivery_times();
    assert_eq!((times.count(), times.sum_us()), (2, 2_500 + 500));
    node.now_us += 100;
    node.take(1);
    let times = node.brokers[1].reports().delivery_times();
    assert_eq!((times.count(), times.sum_us()), (1, 100), "the other broker only knows the timestamp");
}
