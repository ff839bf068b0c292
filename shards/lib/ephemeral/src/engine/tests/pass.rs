//! Calls that pass straight to a pop.

use queen_ids::CallTerms;

use super::*;
use crate::PassedCall;

const WORKER: Pop<'static> = Pop { auto_ack: true, ..POP };

impl Bench {
    /// The payloads that the pop gets.
    fn pass(&mut self, pop: Pop<'_>, payloads: &[&str]) -> Vec<String> {
        let terms = CallTerms { id: 1, wait_ms: 100, has_deadline: true, fails_fast: true };
        let calls =
            payloads.iter().map(|it| PassedCall { payload: it.as_bytes(), request: ("_inbox.a", terms), waited_us: 0 });
        let passed = self.engine.pass_calls(self.now_ms, (&pop, WaiterId(9)), "Default", calls, &mut self.sink);
        let got = Vec::from_iter(self.sink.answers.drain(..).flat_map(|(waiter, got, claim)| {
            assert!(waiter == 9 && claim.is_none());
            got.into_iter().map(|message| message.payload)
        }));
        assert_eq!(got.len(), passed);
        got
    }
}

#[test]
fn calls_pass_the_parked_pops_and_leave_nothing_behind() {
    let mut bench = bench();
    assert!(matches!(bench.try_pop(1, Pop { wait_ms: 1000, ..WORKER }), Ok(Popped::Parked(_))));
    assert_eq!(bench.pass(Pop { batch: 2, ..WORKER }, &["a", "b", "c"]), ["a", "b"]);
    let stats = bench.engine.stats();
    assert_eq!((stats.pushed, stats.popped, stats.messages, stats.parked), (2, 2, 0, 1));
    assert!(!bench.engine.has_partitions(TENANT, "q"));
}

#[test]
fn as_many_pass_as_the_queue_and_the_pop_have_room_for() {
    let mut bench = bench();
    assert_eq!(bench.pass(Pop { bytes_max: 3.try_into().ok(), ..WORKER }, &["aa", "b", "c"]), ["aa", "b"]);
    assert!(bench.pass(WORKER, &[&"x".repeat(1001), "a"]).is_empty());
    bench.configure(QueueOptions { max_length: Some(1), policy: Policy::DropOldest, ..Default::default() });
    assert_eq!(bench.pass(WORKER, &["a", "b"]), ["a"]);
}

#[test]
fn no_call_passes_an_older_message_or_a_group() {
    let mut bench = bench();
    bench.push(&["older"]);
    assert!(bench.pass(WORKER, &["a"]).is_empty());
    assert_eq!(bench.pop(WORKER), ["older"]);
    assert_eq!(bench.pass(WORKER, &["a"]), ["a"]);
    bench.pop(Pop { group: Some("audit"), ..POP });
    assert!(bench.pass(WORKER, &["a"]).is_empty());
}

#[test]
fn the_last_waiting_pop_gets_the_rest_of_a_batch_of_calls_together() {
    let mut bench = bench();
    bench.engine.gather_calls();
    for waiter in [1, 2] {
        bench.try_pop(waiter, Pop { wait_ms: 1000, ..WORKER }).expect("it waits");
    }
    for id in 0..4 {
        let request = ("_inbox.a", CallTerms { id, wait_ms: 100, ..CallTerms::default() });
        bench.engine.push_request(bench.now_ms, TENANT, "q", "Default", b"1", request, &mut bench.sink).expect("room");
    }
    assert_eq!(bench.engine.next_deadline_ms(), Some(bench.now_ms));
    bench.engine.advance(bench.now_ms, 100, &mut bench.sink);
    let mut sizes = Vec::new();
    for (waiter, got, claim) in std::mem::take(&mut bench.sink.answers) {
        sizes.push((waiter, got.len()));
        bench.engine.settle(claim.expect("it has messages"));
    }
    assert_eq!(sizes, [(1, 1), (2, 3)]);
}
