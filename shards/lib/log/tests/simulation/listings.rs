//! Pops by namespace or task: their work does not grow with the idle queues.

use queen_model::{
    options::{Change, OptionsPatch},
    record::{Record, Records},
    request::{Answer, PushPart, PushRequest, Request, Scope},
    store::{Load, Work},
};

use crate::directed::{self, Node, TENANT};

const POPS: usize = 50;

/// After these, refreshes no longer report the creation of the queues.
const WARMING_POPS: usize = 3;

fn make(node: &mut Node, queue: &str, priority: i64) {
    let (namespace, task) = (Change::Set("ns".into()), Change::Set("task".into()));
    let patch = OptionsPatch { namespace, task, priority: Change::Set(priority), ..OptionsPatch::default() };
    node.ask(0, Request::Configure { tenant: TENANT, queue: queue.into(), patch: patch.into() });
}

/// The units of work of some pops from one queue, above idle ones.
fn units_of_pops(scope: &Scope, idle_queues: usize) -> i64 {
    let mut node = Node::with_memory(1, 64 << 20, 1 << 20);
    node.brokers[0].enable_job_options();
    (0..idle_queues).for_each(|number| make(&mut node, &format!("idle{number}"), 0));
    make(&mut node, "top", 1);
    let mut records = Records::default();
    (0..WARMING_POPS + POPS).for_each(|_| records.push(&Record { payload: b"1", ..Record::default() }));
    let parts = vec![PushPart::new("top".into(), "p".into(), records)];
    node.ask(0, Request::Push(PushRequest { tenant: TENANT, parts }));
    let pop = || {
        let Request::Pop(mut pop) = directed::pop(0, true) else { unreachable!("a pop") };
        (pop.scope, pop.batch) = (scope.clone(), 1);
        Request::Pop(pop)
    };
    for _ in 0..WARMING_POPS {
        node.now_us += 1_000_000;
        node.ask(0, pop());
    }

    // Without the node's own loop, whose check of the invariants visits every queue.
    queen_coop::refill(1 << 30);
    for _ in 0..POPS {
        node.brokers[0].submit(0, pop(), node.now_us);
        let answer = loop {
            node.brokers[0].turn(node.now_us);
            if let Some((_, answer)) = node.brokers[0].take_answers().pop() {
                break answer;
            }
            let jobs = node.brokers[0].take_work();
            assert!(!jobs.is_empty(), "the pop hangs");
            for (job, work) in jobs {
                assert!(!matches!(work, Work::Load(Load::Discover { .. })), "the queues are read again");
                let outcome = node.work(&work);
                node.brokers[0].done(job, outcome, node.now_us);
            }
        };
        assert!(matches!(answer, Answer::Popped(popped) if popped.runs.len() == 1));
    }
    (1 << 30) - queen_coop::left_units()
}

#[test]
fn the_work_of_a_pop_does_not_grow_with_the_idle_queues_below_its_messages() {
    let by_namespace = Scope::Discover { namespace: Some("ns".into()), task: None };
    for scope in [by_namespace, Scope::Discover { namespace: None, task: Some("task".into()) }] {
        let [few, many] = [2, 60].map(|idle_queues| units_of_pops(&scope, idle_queues));
        assert!(few > 0 && many <= few + few / 20, "{few} and {many} units");
    }
}
