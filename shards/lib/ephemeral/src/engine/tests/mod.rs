//! One test for each rule, named as a statement.

mod handover;
mod meters;
mod parts;
mod pass;
mod steps;
mod tenants;

use queen_ids::TenantId;

use crate::{
    AckOutcome, AckStatus, Claim, ConfigureError, Deleted, Delivery, Drops, Engine, EngineConfig, Millis, ParkId,
    Policy, Pop, PopError, Popped, PushError, QueueOptions, Sink, WaiterId, Window,
};

const TENANT: TenantId = TenantId::DEFAULT;
const EPOCH: u64 = 0xabc;

#[derive(Debug, PartialEq, Eq)]
struct ReceivedMessage {
    partition: String,
    attempts: u32,
    payload: String,
    id: String,
}

/// Records the deliveries in order.
#[derive(Default)]
struct RecordingSink {
    answers: Vec<(u64, Vec<ReceivedMessage>, Option<Claim>)>,
}

impl Sink for RecordingSink {
    fn deliver(&mut self, waiter: WaiterId, mut delivery: Delivery<'_>) {
        let got = delivery
            .messages()
            .map(|message| ReceivedMessage {
                partition: message.partition.to_owned(),
                attempts: message.attempts,
                payload: String::from_utf8(message.payload.to_vec()).expect("text"),
                id: crate::MessageId {
                    epoch: EPOCH,
                    partition: message.partition,
                    sequence: message.sequence,
                    attempts: message.attempts,
                }
                .to_string(),
            })
            .collect();
        self.answers.push((waiter.0, got, delivery.take_claim()));
    }
}

/// An engine with its sink and clock. Most calls go to the queue `q`.
struct Bench {
    engine: Engine,
    sink: RecordingSink,
    now_ms: Millis,
}

impl Drop for Bench {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.engine.check_invariants();
        }
    }
}

pub(super) fn config() -> EngineConfig {
    EngineConfig {
        boot_epoch: EPOCH,
        queue_max_bytes: 1000,
        queue_max_length: 100,
        answer_max_bytes: u64::MAX,
        lease_ms: 30_000,
        retry_limit: 5,
        implicit_idle_ms: 300_000,
        group_idle_ms: 3_600_000,
        keeps_declared_groups: false,
        max_partitions_per_queue: 3,
        max_groups_per_queue: 3,
    }
}

fn bench() -> Bench {
    Bench { engine: Engine::new(config()), sink: RecordingSink::default(), now_ms: 1000 }
}

const POP: Pop<'static> = Pop {
    tenant: TENANT,
    queue: "q",
    partition: None,
    group: None,
    batch: 100,
    bytes_max: None,
    auto_ack: false,
    wait_ms: 0,
};

impl Bench {
    fn try_push(&mut self, queue: &str, partition: &str, payloads: &[&str]) -> Result<(), PushError> {
        let payloads = payloads.iter().map(|payload| payload.as_bytes());
        self.engine.push(self.now_ms, TENANT, queue, partition, payloads, &mut self.sink)
    }

    fn push(&mut self, payloads: &[&str]) {
        self.try_push("q", "Default", payloads).expect("room");
    }

    fn try_pop(&mut self, waiter: u64, pop: Pop<'_>) -> Result<Popped, PopError> {
        self.engine.pop(self.now_ms, &pop, WaiterId(waiter), &mut self.sink)
    }

    /// Pops without waiting, confirms the delivery and returns the payloads.
    fn pop(&mut self, pop: Pop<'_>) -> Vec<String> {
        self.receive(pop).into_iter().map(|got| got.payload).collect()
    }

    fn receive(&mut self, pop: Pop<'_>) -> Vec<ReceivedMessage> {
        let (got, claim) = self.receive_with_claim(pop);
        if let Some(claim) = claim {
            self.engine.settle(claim);
        }
        got
    }

    fn receive_with_claim(&mut self, pop: Pop<'_>) -> (Vec<ReceivedMessage>, Option<Claim>) {
        match self.try_pop(0, pop).expect("allowed") {
            Popped::Delivered => {
                let (_, got, claim) = self.sink.answers.pop().expect("an answer");
                (got, claim)
            }
            Popped::Empty => (Vec::new(), None),
            Popped::Parked(_) => panic!("a pop that does not wait was parked"),
        }
    }

    fn park(&mut self, waiter: u64, pop: Pop<'_>) -> ParkId {
        match self.try_pop(waiter, pop).expect("allowed") {
            Popped::Parked(park) => park,
            other => panic!("{other:?}"),
        }
    }

    /// The answers to parked pops since the last call: the waiters and their payloads.
    fn answers(&mut self) -> Vec<(u64, Vec<String>)> {
        let mut answers = Vec::new();
        for (waiter, got, claim) in std::mem::take(&mut self.sink.answers) {
            answers.push((waiter, got.into_iter().map(|got| got.payload).collect()));
            if let Some(claim) = claim {
                self.engine.settle(claim);
            }
        }
        answers
    }

    fn ack(&mut self, id: &str, status: AckStatus) -> AckOutcome {
        self.engine.ack(self.now_ms, TENANT, "q", None, id, status, &mut self.sink)
    }

    fn configure(&mut self, options: QueueOptions) {
        self.engine.configure(self.now_ms, TENANT, "q", options, &mut self.sink).expect("room");
    }

    fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
        while self.engine.advance(self.now_ms, 3, &mut self.sink) {}
    }

    fn depth(&self) -> u64 {
        self.engine.depth(TENANT, "q", None).map_or(0, |depth| depth.pending)
    }

    fn drops(&self) -> Drops {
        self.engine.stats().dropped
    }
}

const WAIT: Pop<'static> = Pop { wait_ms: 1000, auto_ack: true, ..POP };
const TAKE: Pop<'static> = Pop { auto_ack: true, ..POP };

#[test]
fn a_pop_returns_at_least_one_message_and_no_more_bytes_than_an_answer_may_hold() {
    let mut bench = bench();
    bench.engine = Engine::new(EngineConfig { answer_max_bytes: 5, ..config() });
    bench.push(&["1", "22", "333", "4444444", "5"]);
    let (got, claim) = bench.receive_with_claim(POP);
    assert_eq!(got.iter().map(|got| &*got.payload).collect::<Vec<_>>(), ["1", "22"]);
    // Returned messages count towards the limit like new ones.
    bench.engine.requeue(bench.now_ms, claim.expect("a claim"), &mut bench.sink);
    assert_eq!(bench.pop(Pop { batch: 1, ..POP }), ["1"]);
    assert_eq!(bench.pop(POP), ["22", "333"]);
    assert_eq!(bench.pop(POP), ["4444444"], "a single message may exceed the limit");
    assert_eq!(bench.pop(POP), ["5"]);

    for partition in ["a", "b", "a", "b"] {
        bench.try_push("q", partition, &["333"]).expect("room");
    }
    assert_eq!(bench.pop(POP), ["333"], "the limit applies across partitions");
    assert_eq!(bench.pop(POP).len() + bench.pop(POP).len() + bench.pop(POP).len(), 3);
}

#[test]
fn messages_of_a_partition_are_delivered_in_the_order_of_their_push() {
    let mut bench = bench();
    bench.push(&["a", "b"]);
    bench.push(&["c"]);
    assert_eq!(bench.pop(Pop { batch: 2, ..TAKE }), ["a", "b"]);
    assert_eq!(bench.pop(TAKE), ["c"]);
    assert!(bench.pop(TAKE).is_empty());
}

#[test]
fn a_pop_of_any_partition_takes_the_oldest_messages_first() {
    let mut bench = bench();
    for (partition, payload) in [("x", "1"), ("y", "2"), ("x", "3"), ("z", "4"), ("y", "5")] {
        bench.try_push("q", partition, &[payload]).expect("room");
    }
    assert_eq!(bench.pop(Pop { partition: Some("y"), batch: 1, ..TAKE }), ["2"]);
    assert_eq!(bench.pop(TAKE), ["1", "3", "4", "5"]);
}

#[test]
fn every_group_gets_every_message_and_the_last_one_frees_it() {
    let mut bench = bench();
    let (one, two) = (Pop { group: Some("one"), ..TAKE }, Pop { group: Some("two"), ..TAKE });
    bench.push(&["a"]);
    assert_eq!(bench.pop(Pop { batch: 1, ..one }), ["a"]);
    bench.push(&["b", "c"]);
    // The second group is created now. The first one was alone when it consumed "a", so that is freed.
    assert_eq!(bench.pop(two), ["b", "c"]);
    assert_eq!(bench.depth(), 2);
    assert_eq!(bench.pop(one), ["b", "c"]);
    assert_eq!((bench.depth(), bench.engine.stats().partitions), (0, 0));
}

#[test]
fn tenants_do_not_see_each_other() {
    let mut bench = bench();
    bench.push(&["a"]);
    let other = TenantId([9; 16]);
    assert!(bench.pop(Pop { tenant: other, ..TAKE }).is_empty());
    let mut listed = Vec::new();
    assert_eq!(bench.engine.scan(other, 0, 10, &mut |row| listed.push((row.queue.to_owned(), row.depth))), None);
    assert_eq!(listed, [("q".to_owned(), 0)]);
}

#[test]
fn a_retry_returns_with_attempts_plus_one_ahead_of_newer_messages() {
    let mut bench = bench();
    bench.push(&["a", "b"]);
    let first = bench.receive(Pop { batch: 1, ..POP });
    assert_eq!((first[0].attempts, first[0].id.as_str()), (1, "e:0000000000000abc:Default:0"));
    assert_eq!(bench.ack(&first[0].id, AckStatus::Retry), AckOutcome::Redelivered);
    let again = bench.receive(POP);
    assert_eq!((again[0].payload.as_str(), again[0].attempts), ("a", 2));
    assert_eq!((again[1].payload.as_str(), again[1].attempts), ("b", 1));
    assert_eq!(bench.ack(&first[0].id, AckStatus::Completed), AckOutcome::Unknown, "a late ack of the first delivery");
    assert_eq!(bench.ack(&again[0].id, AckStatus::Completed), AckOutcome::Acked);
    assert_eq!(bench.ack(&again[0].id, AckStatus::Completed), AckOutcome::Unknown, "acked before");
}

#[test]
fn a_retry_after_the_last_attempt_drops_the_message_and_is_answered_acked() {
    let mut bench = bench();
    bench.configure(QueueOptions { retry_limit: Some(2), ..QueueOptions::default() });
    bench.push(&["a"]);
    let first = bench.receive(POP);
    assert_eq!(bench.ack(&first[0].id, AckStatus::Retry), AckOutcome::Redelivered);
    let second = bench.receive(POP);
    assert_eq!(bench.ack(&second[0].id, AckStatus::Retry), AckOutcome::Acked);
    assert_eq!((bench.depth(), bench.drops().retry), (0, 1));
}

#[test]
fn an_id_of_another_epoch_is_stale_and_an_invalid_id_is_unknown() {
    let mut bench = bench();
    assert_eq!(bench.ack("e:0000000000000abd:Default:0", AckStatus::Completed), AckOutcome::Stale);
    assert_eq!(bench.ack("e:0000000000000abc:Default:0", AckStatus::Completed), AckOutcome::Unknown);
    assert_eq!(bench.ack("nonsense", AckStatus::Completed), AckOutcome::Unknown);
    assert_eq!(bench.engine.queues(), 0, "an ack creates nothing");
}

#[test]
fn a_lease_that_expires_wakes_a_parked_pop_in_the_same_millisecond() {
    let mut bench = bench();
    bench.push(&["a"]);
    assert_eq!(bench.pop(POP), ["a"]);
    bench.park(7, Pop { wait_ms: 60_000, ..WAIT });
    bench.wait(29_999);
    assert!(bench.answers().is_empty());
    assert!(bench.engine.next_deadline_ms().is_some_and(|at_ms| at_ms <= bench.now_ms + 1));
    bench.wait(1);
    assert_eq!(bench.answers(), [(7, vec!["a".to_owned()])]);
}

#[test]
fn the_smallest_budget_still_makes_progress() {
    let mut bench = bench();
    bench.configure(QueueOptions { ttl_ms: Some(60_000), ..QueueOptions::default() });
    bench.push(&["a", "b", "c"]);
    assert_eq!(bench.pop(POP).len(), 3);
    bench.now_ms += 30_000;
    let mut calls = 1;
    while bench.engine.advance(bench.now_ms, 0, &mut bench.sink) {
        calls += 1;
        assert!(calls < 100);
    }
    assert_eq!(bench.engine.stats().leases, 0);
    assert_eq!(bench.pop(TAKE), ["a", "b", "c"]);
}

#[test]
fn a_push_serves_parked_pops_in_the_order_of_their_arrival() {
    let mut bench = bench();
    bench.park(1, Pop { batch: 1, partition: Some("x"), ..WAIT });
    bench.park(2, Pop { batch: 1, ..WAIT });
    bench.park(3, Pop { batch: 5, partition: Some("x"), ..WAIT });
    bench.try_push("q", "y", &["y1"]).expect("room");
    assert_eq!(bench.answers(), [(2, vec!["y1".to_owned()])]);
    bench.try_push("q", "x", &["x1", "x2", "x3"]).expect("room");
    assert_eq!(bench.answers(), [(1, vec!["x1".to_owned()]), (3, vec!["x2".to_owned(), "x3".to_owned()])]);
}

#[test]
fn a_parked_pop_gets_an_empty_answer_at_its_timeout() {
    let mut bench = bench();
    bench.park(1, WAIT);
    bench.wait(999);
    assert!(bench.answers().is_empty());
    bench.wait(1);
    assert_eq!(bench.answers(), [(1, vec![])]);
}

#[test]
fn a_cancelled_pop_gets_nothing() {
    let mut bench = bench();
    let park = bench.park(1, WAIT);
    bench.park(2, WAIT);
    assert!(bench.engine.cancel(bench.now_ms, park));
    assert!(!bench.engine.cancel(bench.now_ms, park));
    bench.push(&["a"]);
    assert_eq!(bench.answers(), [(2, vec!["a".to_owned()])]);
}

#[test]
fn a_stop_answers_every_parked_pop_with_an_empty_delivery() {
    let mut bench = bench();
    bench.park(1, WAIT);
    bench.park(2, Pop { partition: Some("x"), ..WAIT });
    bench.engine.release_waiters(bench.now_ms, &mut bench.sink);
    assert_eq!(bench.answers(), [(1, vec![]), (2, vec![])]);
    assert_eq!(bench.engine.stats().parked, 0);
}

#[test]
fn messages_of_a_lost_answer_keep_their_position_and_attempts() {
    for auto_ack in [true, false] {
        let mut bench = bench();
        bench.push(&["a", "b", "c"]);
        let (got, claim) = bench.receive_with_claim(Pop { batch: 2, auto_ack, ..POP });
        assert_eq!(got.len(), 2);
        assert_eq!(bench.depth(), if auto_ack { 1 } else { 3 });
        bench.engine.requeue(bench.now_ms, claim.expect("a claim"), &mut bench.sink);
        assert_eq!(bench.depth(), 3);
        let again: Vec<(String, u32)> = bench.receive(POP).into_iter().map(|got| (got.payload, got.attempts)).collect();
        assert_eq!(again, [("a".to_owned(), 1), ("b".to_owned(), 1), ("c".to_owned(), 1)]);
    }
}

#[test]
fn a_claim_has_no_effect_on_a_queue_that_was_deleted_and_created_again() {
    let mut bench = bench();
    bench.push(&["old"]);
    let (_, claim) = bench.receive_with_claim(TAKE);
    bench.engine.delete(bench.now_ms, TENANT, "q", &mut bench.sink);
    bench.push(&["new"]);
    bench.engine.requeue(bench.now_ms, claim.expect("a claim"), &mut bench.sink);
    assert_eq!(bench.pop(TAKE), ["new"]);
}

#[test]
fn a_message_of_a_lost_answer_is_dropped_if_it_has_reached_its_ttl() {
    let mut bench = bench();
    bench.configure(QueueOptions { ttl_ms: Some(50), ..QueueOptions::default() });
    bench.push(&["a"]);
    let (_, claim) = bench.receive_with_claim(TAKE);
    bench.wait(50);
    bench.engine.requeue(bench.now_ms, claim.expect("a claim"), &mut bench.sink);
    assert_eq!((bench.depth(), bench.drops().ttl), (0, 1));
}

#[test]
fn reject_refuses_the_whole_push_and_counts_leased_messages() {
    let mut bench = bench();
    bench.configure(QueueOptions { max_length: Some(2), ..QueueOptions::default() });
    bench.push(&["a", "b"]);
    assert_eq!(bench.pop(POP).len(), 2);
    assert_eq!(bench.try_push("q", "x", &["c"]), Err(PushError::QueueFull));
    assert_eq!((bench.depth(), bench.engine.stats().pushed), (2, 2));
}

#[test]
fn drop_oldest_trims_the_pushed_partition_first_then_the_oldest_messages_of_the_others() {
    let mut bench = bench();
    let options = QueueOptions { max_length: Some(3), policy: Policy::DropOldest, ..QueueOptions::default() };
    bench.configure(options);
    for (partition, payload) in [("x", "x1"), ("y", "y1"), ("z", "z1")] {
        bench.try_push("q", partition, &[payload]).expect("room");
    }
    bench.try_push("q", "y", &["y2", "y3"]).expect("room is made");
    assert_eq!(bench.pop(TAKE), ["z1", "y2", "y3"]);
    assert_eq!(bench.drops().bounds, 2);
}

#[test]
fn a_push_larger_than_the_bound_keeps_its_newest_messages() {
    let mut bench = bench();
    let options = QueueOptions { max_length: Some(2), policy: Policy::DropOldest, ..QueueOptions::default() };
    bench.configure(options);
    bench.push(&["a", "b", "c", "d", "e"]);
    assert_eq!((bench.drops().bounds, bench.engine.stats().pushed), (3, 5));
    assert_eq!(bench.pop(TAKE), ["d", "e"]);
}

#[test]
fn a_message_larger_than_the_queue_is_refused_under_either_policy() {
    for policy in [Policy::Reject, Policy::DropOldest] {
        let mut bench = bench();
        bench.configure(QueueOptions { max_bytes: Some(3), policy, ..QueueOptions::default() });
        assert_eq!(bench.try_push("q", "Default", &["a", "four"]), Err(PushError::MessageTooLarge));
        assert_eq!(bench.depth(), 0);
    }
}

#[test]
fn a_leased_message_is_dropped_at_its_ttl_and_its_ack_is_unknown() {
    let mut bench = bench();
    bench.configure(QueueOptions { ttl_ms: Some(50), ..QueueOptions::default() });
    bench.push(&["a"]);
    let got = bench.receive(POP);
    bench.wait(50);
    assert_eq!((bench.depth(), bench.drops().ttl), (0, 1));
    assert_eq!(bench.ack(&got[0].id, AckStatus::Completed), AckOutcome::Unknown);
}

#[test]
fn a_window_collects_messages_until_it_has_enough_or_ends() {
    let mut bench = bench();
    bench.configure(QueueOptions { window: Some(Window { ms: 100, count: 3 }), ..QueueOptions::default() });
    bench.park(1, WAIT);
    bench.push(&["a"]);
    bench.wait(60);
    bench.push(&["b"]);
    assert!(bench.answers().is_empty());
    bench.wait(40);
    assert_eq!(bench.answers(), [(1, vec!["a".to_owned(), "b".to_owned()])]);
    bench.park(2, WAIT);
    bench.push(&["c", "d", "e", "f"]);
    assert_eq!(bench.answers(), [(2, ["c", "d", "e", "f"].map(str::to_owned).to_vec())]);
    bench.push(&["g"]);
    assert_eq!(bench.pop(TAKE), ["g"], "a pop that does not wait ignores the window");
}

#[test]
fn a_window_never_outlasts_the_pop() {
    let mut bench = bench();
    bench.configure(QueueOptions { window: Some(Window { ms: 5000, count: 3 }), ..QueueOptions::default() });
    bench.park(1, Pop { wait_ms: 50, ..WAIT });
    bench.push(&["a"]);
    bench.wait(50);
    assert_eq!(bench.answers(), [(1, vec!["a".to_owned()])]);
}

#[test]
fn a_pop_behind_a_cancelled_window_is_served_next() {
    let mut bench = bench();
    bench.configure(QueueOptions { window: Some(Window { ms: 500, count: 3 }), ..QueueOptions::default() });
    let first = bench.park(1, WAIT);
    bench.park(2, Pop { batch: 1, ..WAIT });
    bench.push(&["a"]);
    assert!(bench.engine.cancel(bench.now_ms, first));
    bench.wait(0);
    assert_eq!(bench.answers(), [(2, vec!["a".to_owned()])]);
}

#[test]
fn an_idle_implicit_queue_is_removed_and_a_declared_one_is_not() {
    let mut bench = bench();
    bench.configure(QueueOptions::default());
    assert!(bench.pop(Pop { queue: "inbox", ..TAKE }).is_empty());
    bench.wait(299_999);
    assert_eq!(bench.engine.queues(), 2);
    bench.wait(1);
    assert_eq!(bench.engine.queues(), 1);
    assert!(bench.engine.depth(TENANT, "q", None).expect("it exists").declared);
}

#[test]
fn idle_queues_are_removed_before_a_limit_refuses_a_call() {
    let mut bench = bench();
    bench.engine.set_queue_limit(2);
    for queue in ["old", "new"] {
        assert!(bench.pop(Pop { queue, ..TAKE }).is_empty());
        bench.wait(1);
    }
    bench.push(&["a"]);
    assert!(bench.engine.depth(TENANT, "old", None).is_none());
    bench.try_push("new", "Default", &["b"]).expect("it exists");
    assert_eq!(bench.try_push("more", "Default", &["c"]), Err(PushError::QueueLimit));
    assert_eq!(bench.try_pop(0, Pop { queue: "more", ..TAKE }), Err(PopError::QueueLimit));
    let refused = bench.engine.configure(bench.now_ms, TENANT, "more", QueueOptions::default(), &mut bench.sink);
    assert_eq!(refused, Err(ConfigureError::QueueLimit));
}

#[test]
fn past_the_memory_limit_a_push_changes_nothing() {
    let mut bench = bench();
    bench.push(&["a"]);
    bench.engine.set_memory_limit(bench.engine.memory_bytes() + crate::MESSAGE_BYTES + 1);
    assert_eq!(bench.try_push("q", "Default", &["bb"]), Err(PushError::NodeMemory));
    bench.push(&["b"]);
    assert_eq!(bench.pop(TAKE), ["a", "b"]);
}

#[test]
fn limits_of_partitions_and_groups_have_errors_of_their_own() {
    let mut bench = bench();
    for partition in ["1", "2", "3"] {
        bench.try_push("q", partition, &["a"]).expect("room");
    }
    assert_eq!(bench.try_push("q", "4", &["a"]), Err(PushError::PartitionLimit));
    assert_eq!(bench.try_pop(0, Pop { partition: Some("4"), ..WAIT }), Err(PopError::PartitionLimit));
    assert_eq!(bench.try_pop(0, Pop { partition: Some("4"), ..TAKE }), Ok(Popped::Empty));
    for group in ["1", "2"] {
        bench.receive(Pop { group: Some(group), ..TAKE });
    }
    assert_eq!(bench.try_pop(0, Pop { group: Some("3"), ..TAKE }), Err(PopError::GroupLimit));
}

#[test]
fn an_idle_group_is_removed_and_the_messages_that_it_held_back_are_freed() {
    let mut bench = bench();
    bench.push(&["a"]);
    assert_eq!(bench.pop(Pop { group: Some("gone"), ..POP }), ["a"]);
    bench.wait(3_599_999);
    assert_eq!(bench.pop(TAKE), ["a"]);
    assert_eq!(bench.depth(), 1);
    bench.wait(1);
    assert_eq!((bench.depth(), bench.engine.stats().groups), (0, 1));
}

/// A single pop by a group that never returned blocked a declared queue forever.
#[test]
fn an_idle_group_of_a_declared_queue_is_removed_too() {
    let mut bench = bench();
    bench.configure(QueueOptions { max_length: Some(2), ..QueueOptions::default() });
    assert!(bench.pop(Pop { group: Some("debug"), ..TAKE }).is_empty());
    bench.push(&["a", "b"]);
    bench.wait(3_599_999);
    assert_eq!(bench.pop(TAKE), ["a", "b"]);
    assert_eq!(bench.try_push("q", "Default", &["c"]), Err(PushError::QueueFull));
    assert_eq!(bench.engine.slowest_group(TENANT, "q"), Some(("debug", 2)));
    bench.wait(1);
    bench.push(&["c", "d"]);
    assert_eq!(bench.pop(TAKE), ["c", "d"]);
}

#[test]
fn a_group_with_a_lease_is_not_idle() {
    let mut bench = bench();
    bench.configure(QueueOptions { lease_ms: Some(10_000_000), ..QueueOptions::default() });
    bench.push(&["a"]);
    let got = bench.receive(POP);
    bench.wait(9_999_999);
    assert_eq!(bench.ack(&got[0].id, AckStatus::Completed), AckOutcome::Acked);
}

#[test]
fn dropping_a_group_frees_its_messages_and_answers_its_parked_pops() {
    let mut bench = bench();
    bench.push(&["a", "b"]);
    assert_eq!(bench.receive(Pop { group: Some("debug"), ..POP }).len(), 2);
    assert_eq!(bench.pop(TAKE), ["a", "b"]);
    assert_eq!(bench.depth(), 2);
    bench.park(1, Pop { group: Some("debug"), partition: Some("x"), ..WAIT });
    bench.park(2, WAIT);
    let drop =
        |bench: &mut Bench, queue, group| bench.engine.drop_group(bench.now_ms, TENANT, queue, group, &mut bench.sink);
    assert!(!drop(&mut bench, "q", "none") && !drop(&mut bench, "none", "debug"));
    assert!(drop(&mut bench, "q", "debug"));
    assert_eq!(bench.answers(), [(1, Vec::<String>::new())]);
    assert_eq!((bench.depth(), bench.engine.stats().groups), (0, 1));
    assert!(!drop(&mut bench, "q", "debug"));
    bench.push(&["c"]);
    assert_eq!(bench.answers(), [(2, vec!["c".to_owned()])]);
}

#[test]
fn reset_keeps_the_declaration_and_the_parked_pops() {
    let mut bench = bench();
    bench.configure(QueueOptions { max_length: Some(9), ..QueueOptions::default() });
    bench.push(&["a", "b"]);
    let got = bench.receive(Pop { batch: 1, ..POP });
    bench.park(1, Pop { partition: Some("x"), ..WAIT });
    assert_eq!(bench.engine.reset(bench.now_ms, TENANT, "q", &mut bench.sink), 2);
    assert_eq!(bench.ack(&got[0].id, AckStatus::Completed), AckOutcome::Unknown);
    assert!(bench.engine.depth(TENANT, "q", None).expect("it exists").declared);
    bench.try_push("q", "x", &["c"]).expect("room");
    assert_eq!(bench.answers(), [(1, vec!["c".to_owned()])]);
}

#[test]
fn delete_keeps_parked_pops_in_an_implicit_queue() {
    let mut bench = bench();
    bench.configure(QueueOptions::default());
    bench.park(1, WAIT);
    let deleted = bench.engine.delete(bench.now_ms, TENANT, "q", &mut bench.sink);
    assert_eq!(deleted, Deleted { deleted: true, declared: true });
    assert!(!bench.engine.depth(TENANT, "q", None).expect("it is waited on").declared);
    bench.push(&["a"]);
    assert_eq!(bench.answers(), [(1, vec!["a".to_owned()])]);
    assert!(bench.engine.delete(bench.now_ms, TENANT, "q", &mut bench.sink).deleted);
    let nothing = bench.engine.delete(bench.now_ms, TENANT, "q", &mut bench.sink);
    assert_eq!(nothing, Deleted { deleted: false, declared: false });
}

#[test]
fn a_few_live_messages_do_not_keep_all_chunks_in_memory() {
    let mut bench = Bench {
        engine: Engine::new(EngineConfig { queue_max_bytes: 1 << 30, queue_max_length: 1 << 20, ..config() }),
        sink: RecordingSink::default(),
        now_ms: 0,
    };
    let payload = "x".repeat(1000);
    for _ in 0..2000 {
        bench.push(&[&payload]);
    }
    // Every hundredth message stays leased, the others are acked.
    let got = bench.receive(Pop { batch: 2000, ..POP });
    for (n, got) in got.iter().enumerate().filter(|(n, _)| n % 100 != 0) {
        assert_eq!(bench.ack(&got.id, AckStatus::Completed), AckOutcome::Acked, "{n}");
    }
    // The invariants limit the chunks to four times their live bytes plus slack.
    bench.engine.check_invariants();
    assert_eq!(bench.depth(), 20);
    bench.wait(30_000);
    assert!(bench.pop(TAKE).iter().all(|survivor| *survivor == payload));
}
