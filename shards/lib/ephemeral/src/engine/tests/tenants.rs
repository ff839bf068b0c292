//! The limits of tenants.

use queen_ids::TenantId;

use super::{Bench, POP, bench, config};
use crate::{
    ConfigureError, Engine, Millis, Policy, Pop, PopError, Popped, PushError, QueueOptions, TenantLimit, TenantUsage,
};

const ONE: TenantId = TenantId([7; 16]);
const OTHER: TenantId = TenantId([8; 16]);

const fn usage(bytes: u64, queues: u64) -> TenantUsage {
    TenantUsage { bytes, queues }
}

impl Bench {
    fn limit(&mut self, tenant: TenantId, bytes: u64, queues: u64) {
        self.engine.set_tenant_limit(tenant, Some(TenantLimit { bytes, queues }));
    }

    fn push_as(&mut self, tenant: TenantId, queue: &str, partition: &str, payloads: &[&str]) -> Result<(), PushError> {
        let payloads = payloads.iter().map(|payload| payload.as_bytes());
        self.engine.push(self.now_ms, tenant, queue, partition, payloads, &mut self.sink)
    }

    fn touch(&mut self, tenant: TenantId, queue: &str) -> Result<Popped, PopError> {
        self.try_pop(0, Pop { tenant, queue, ..POP })
    }

    fn declare(&mut self, tenant: TenantId, queue: &str, options: QueueOptions) -> Result<(), ConfigureError> {
        self.engine.configure(self.now_ms, tenant, queue, options, &mut self.sink)
    }

    fn has(&self, tenant: TenantId, queue: &str) -> bool {
        self.engine.depth(tenant, queue, None).is_some()
    }
}

fn drop_oldest(max_length: u64) -> QueueOptions {
    QueueOptions { max_length: Some(max_length), policy: Policy::DropOldest, ..QueueOptions::default() }
}

#[test]
fn a_tenants_limit_of_bytes_applies_to_all_its_queues_together() {
    let mut bench = bench();
    bench.limit(ONE, 10, u64::MAX);
    bench.push_as(ONE, "q", "Default", &["abc", "def"]).expect("6 of 10");
    assert_eq!(bench.push_as(ONE, "r", "Default", &["abc", "de"]), Err(PushError::TenantBytes));
    assert!(!bench.has(ONE, "r"), "it changed nothing");
    bench.push_as(ONE, "r", "Default", &["abcd"]).expect("10 of 10");
    bench.push_as(ONE, "r", "Default", &[""]).expect("nothing more");
    assert_eq!(bench.push_as(ONE, "q", "Default", &["a"]), Err(PushError::TenantBytes));
    assert_eq!(bench.engine.tenant_usage(ONE), usage(10, 2));
    // Other tenants are not affected.
    bench.push_as(OTHER, "q", "Default", &["0123456789"]).expect("no limit");
    bench.push(&["0123456789"]);
    // Leased messages count, consumed ones do not.
    let pop = Pop { tenant: ONE, ..POP };
    let got = bench.receive(pop);
    assert_eq!(bench.engine.tenant_usage(ONE), usage(10, 2));
    let ack = crate::AckStatus::Completed;
    bench.engine.ack(bench.now_ms, ONE, "q", None, &got[0].id, ack, &mut bench.sink);
    assert_eq!(bench.engine.tenant_usage(ONE), usage(7, 2));
    bench.push_as(ONE, "q", "Default", &["abc"]).expect("room again");
}

#[test]
fn returned_bytes_count_again_even_beyond_the_limit() {
    let mut bench = bench();
    bench.limit(ONE, 3, u64::MAX);
    bench.push_as(ONE, "q", "Default", &["abc"]).expect("room");
    let (_, claim) = bench.receive_with_claim(Pop { tenant: ONE, auto_ack: true, ..POP });
    assert_eq!(bench.engine.tenant_usage(ONE), usage(0, 1));
    bench.push_as(ONE, "q", "Default", &["def"]).expect("room");
    bench.engine.requeue(bench.now_ms, claim.expect("a claim"), &mut bench.sink);
    assert_eq!(bench.engine.tenant_usage(ONE), usage(6, 1));
    assert_eq!(bench.push_as(ONE, "q", "Default", &["g"]), Err(PushError::TenantBytes));
}

#[test]
fn a_push_that_drops_the_oldest_messages_may_use_the_bytes_that_this_frees() {
    let mut bench = bench();
    bench.declare(ONE, "q", drop_oldest(3)).expect("room");
    bench.push_as(ONE, "q", "a", &["55555"]).expect("room");
    bench.push_as(ONE, "q", "b", &["1", "22"]).expect("room");
    bench.limit(ONE, 8, u64::MAX);
    // The pushed partition is trimmed first: the byte of `1` goes, eight stay.
    assert_eq!(bench.push_as(ONE, "q", "b", &["33"]), Err(PushError::TenantBytes));
    bench.push_as(ONE, "q", "b", &["3"]).expect("one for one");
    assert_eq!(bench.engine.tenant_usage(ONE), usage(8, 1));
    // Then the others are trimmed, oldest message first: five bytes of `a`.
    assert_eq!(bench.push_as(ONE, "q", "c", &["666666"]), Err(PushError::TenantBytes));
    bench.push_as(ONE, "q", "c", &["55555"]).expect("five for five");
    assert_eq!(bench.pop(Pop { tenant: ONE, ..POP }), ["22", "3", "55555"]);
}

#[test]
fn the_bytes_that_a_trim_frees_are_known_beforehand_for_many_partitions() {
    let mut bench = bench();
    bench.engine = Engine::new(crate::EngineConfig { max_partitions_per_queue: 100, ..config() });
    bench.declare(ONE, "q", drop_oldest(60)).expect("room");
    for at in 0..60 {
        // New partitions keep appearing, and pushes do not rotate among them.
        bench.push_as(ONE, "q", &format!("p{}", at % (1 + at / 6)), &[&"x".repeat(at % 11)]).expect("room");
    }
    // A push to a new partition drops the oldest messages of all others.
    let held = bench.engine.tenant_usage(ONE).bytes;
    for pushed in 1..=40 {
        let freed: u64 = (0..pushed).map(|at| at as u64 % 11).sum();
        bench.limit(ONE, held - freed, u64::MAX);
        let mut payloads = vec![""; pushed];
        payloads[0] = "1";
        assert_eq!(bench.push_as(ONE, "q", "new", &payloads), Err(PushError::TenantBytes), "{pushed} messages");
    }
    bench.limit(ONE, held - (0..40).map(|at| at % 11).sum::<u64>(), u64::MAX);
    bench.push_as(ONE, "q", "new", &[""; 40]).expect("exactly what is freed");
}

#[test]
fn a_tenants_limit_of_queues_applies_to_every_call() {
    let mut bench = bench();
    bench.limit(ONE, u64::MAX, 2);
    bench.push_as(ONE, "q", "Default", &["a"]).expect("the first");
    bench.declare(ONE, "r", QueueOptions::default()).expect("the second");
    assert_eq!(bench.push_as(ONE, "s", "Default", &["a"]), Err(PushError::TenantQueues));
    assert_eq!(bench.touch(ONE, "s"), Err(PopError::TenantQueues));
    assert_eq!(bench.declare(ONE, "s", QueueOptions::default()), Err(ConfigureError::TenantQueues));
    let request = bench.engine.push_request(
        bench.now_ms,
        ONE,
        "s",
        "Default",
        b"a",
        ("inbox", Default::default()),
        &mut bench.sink,
    );
    assert_eq!(request, Err(PushError::TenantQueues));
    assert!(!bench.has(ONE, "s"));
    // Existing queues work as before.
    bench.push_as(ONE, "r", "Default", &["b"]).expect("it exists");
    bench.declare(ONE, "q", QueueOptions::default()).expect("it exists");
    bench.touch(OTHER, "s").expect("another tenant");
    bench.touch(TenantId::DEFAULT, "s").expect("another tenant");
    // A deleted queue makes room.
    bench.engine.delete(bench.now_ms, ONE, "r", &mut bench.sink);
    bench.touch(ONE, "s").expect("room again");
    assert_eq!(bench.engine.tenant_usage(ONE), usage(1, 2));
}

#[test]
fn at_its_limit_a_tenants_own_queues_are_removed_longest_idle_first() {
    let mut bench = bench();
    for (tenant, queue) in [(OTHER, "older"), (ONE, "a"), (TenantId::DEFAULT, "older"), (ONE, "b"), (ONE, "c")] {
        bench.now_ms += 1;
        bench.touch(tenant, queue).expect("no limit");
    }
    bench.push_as(ONE, "full", "Default", &["x"]).expect("no limit");
    bench.limit(ONE, u64::MAX, 4);
    bench.now_ms += 1;
    bench.touch(ONE, "a").expect("it is there, and used now");
    bench.touch(ONE, "d").expect("b makes room");
    assert_eq!(["a", "b", "c", "d", "full"].map(|queue| bench.has(ONE, queue)), [true, false, true, true, true]);
    assert!(bench.has(OTHER, "older") && bench.has(TenantId::DEFAULT, "older"), "queues of other tenants stay");
    // A lower limit removes as many queues as necessary.
    bench.limit(ONE, u64::MAX, 2);
    bench.touch(ONE, "e").expect("a, c and d make room");
    assert_eq!(["a", "c", "d", "e", "full"].map(|queue| bench.has(ONE, queue)), [false, false, false, true, true]);
}

#[test]
fn a_push_that_is_refused_for_its_bytes_removes_no_queue() {
    let mut bench = bench();
    bench.touch(ONE, "idle").expect("room");
    bench.limit(ONE, 2, 1);
    assert_eq!(bench.push_as(ONE, "q", "Default", &["abc"]), Err(PushError::TenantBytes));
    assert!(bench.has(ONE, "idle"));
    bench.push_as(ONE, "q", "Default", &["ab"]).expect("the idle one makes room");
    assert!(!bench.has(ONE, "idle"));
}

#[test]
fn a_tenants_limit_is_checked_before_the_nodes() {
    let mut bench = bench();
    bench.engine.set_memory_limit(0);
    bench.engine.set_queue_limit(0);
    bench.limit(ONE, 0, 1);
    assert_eq!(bench.push_as(ONE, "q", "Default", &["a"]), Err(PushError::TenantBytes));
    bench.limit(ONE, 1, 0);
    assert_eq!(bench.push_as(ONE, "q", "Default", &["a"]), Err(PushError::TenantQueues));
    bench.limit(ONE, 1, 1);
    assert_eq!(bench.push_as(ONE, "q", "Default", &["a"]), Err(PushError::QueueLimit));
}

#[test]
fn a_limit_applies_until_it_is_removed() {
    let mut bench = bench();
    let limited = |bench: &Bench| bench.engine.limited_tenants().collect::<Vec<_>>();
    bench.push_as(ONE, "q", "Default", &["abcd"]).expect("no limit");
    assert_eq!(limited(&bench), []);
    bench.limit(ONE, 2, 1);
    assert_eq!(limited(&bench), [(ONE, usage(4, 1))]);
    assert_eq!(bench.engine.stats().messages, 1, "nothing is removed");
    assert_eq!(bench.push_as(ONE, "q", "Default", &["a"]), Err(PushError::TenantBytes));
    bench.engine.set_tenant_limit(ONE, None);
    assert_eq!(limited(&bench), []);
    bench.push_as(ONE, "q", "Default", &["a"]).expect("no limit");
    bench.push_as(ONE, "r", "Default", &["a"]).expect("no limit");
    // A limit stays even if the tenant has no queue.
    bench.limit(OTHER, 7, 0);
    assert_eq!(limited(&bench), [(OTHER, usage(0, 0))]);
    assert_eq!(bench.touch(OTHER, "q"), Err(PopError::TenantQueues));
}

#[test]
fn the_default_tenant_has_no_limit_and_is_not_counted() {
    let mut bench = bench();
    bench.limit(TenantId::DEFAULT, 0, 0);
    bench.push(&["abc"]);
    assert_eq!(bench.engine.tenant_usage(TenantId::DEFAULT), usage(0, 0));
    assert_eq!(bench.engine.limited_tenants().count(), 0);
}

#[test]
fn expired_and_removed_messages_and_queues_no_longer_count() {
    const SOON_MS: Millis = 10;
    let mut bench = bench();
    let options = QueueOptions { ttl_ms: Some(SOON_MS), ..QueueOptions::default() };
    bench.declare(ONE, "old", options).expect("room");
    bench.push_as(ONE, "old", "Default", &["abc"]).expect("room");
    bench.push_as(ONE, "reset", "Default", &["defg"]).expect("room");
    bench.push_as(ONE, "deleted", "Default", &["hijkl"]).expect("room");
    assert_eq!(bench.engine.tenant_usage(ONE), usage(12, 3));
    bench.engine.reset(bench.now_ms, ONE, "reset", &mut bench.sink);
    assert_eq!(bench.engine.tenant_usage(ONE), usage(8, 3));
    bench.engine.delete(bench.now_ms, ONE, "deleted", &mut bench.sink);
    assert_eq!(bench.engine.tenant_usage(ONE), usage(3, 2));
    bench.now_ms += SOON_MS;
    bench.engine.advance(bench.now_ms, usize::MAX, &mut bench.sink);
    assert_eq!(bench.engine.tenant_usage(ONE), usage(0, 2));
    bench.now_ms += config().implicit_idle_ms;
    bench.engine.advance(bench.now_ms, usize::MAX, &mut bench.sink);
    assert_eq!(bench.engine.tenant_usage(ONE), usage(0, 1), "the reset one was implicit");
    bench.engine.delete(bench.now_ms, ONE, "old", &mut bench.sink);
    assert_eq!(bench.engine.tenant_usage(ONE), usage(0, 0));
}
