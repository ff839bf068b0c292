//! Many workers on one partition, [in virtual time](crate::timed).

use queen_log::LogConfig;
use queen_model::{
    id::Uuid,
    kafka::{
        request::{PartitionKey, TopicPartition},
        share::{ShareAck, ShareRequest, ShareSettle, ShareTerms},
    },
    request::{Answer, PopRequest, PushRequest, Request, Scope, Start},
    transaction::{TransactionOutcome, TransactionRequest},
};

use super::{acks_of, alone, completions, cursor, delayed, parts, pop, take, transaction, with_jobs};
use crate::{
    directed::{Node, TENANT},
    timed,
};

#[derive(Clone, Copy, Debug)]
struct Crew {
    workers: usize,
    wait_ms: u64,
    names_partition: bool,
    /// Whether they ack at the next broker.
    roams: bool,
    /// Which of them ack in transactions.
    transacts: fn(usize) -> bool,
}

const CREW: Crew = Crew { workers: 64, wait_ms: 0, names_partition: false, roams: false, transacts: |_| false };

impl Crew {
    /// Works on empty jobs that never run out. Returns how many each worker has done, and when each commit began.
    fn work(self, node: &mut Node, for_us: u64) -> (Vec<usize>, Vec<u64>) {
        let (brokers, mut jobs) = (node.brokers.len(), vec![0; self.workers]);
        let commits_us = timed::run(node, self.workers, for_us, |worker, answer| {
            match answer {
                Some(Answer::Popped(popped)) => {
                    assert!(!popped.runs.is_empty(), "an empty pop while jobs are due: {self:?}");
                    let acks = acks_of(&popped.group, completions(&popped));
                    let request = if (self.transacts)(worker) {
                        Request::Transaction(transaction(acks))
                    } else {
                        Request::Ack(acks)
                    };
                    return ((worker + usize::from(self.roams)) % brokers, request);
                }
                Some(Answer::Acked(acked)) if acked[0].result.is_ok() => jobs[worker] += 1,
                Some(Answer::Transaction(TransactionOutcome::Committed(_))) => jobs[worker] += 1,
                Some(other) => panic!("{other:?}"),
                None => {}
            }
            let scope =
                if self.names_partition { Scope::Partition("q".into(), "0".into()) } else { Scope::Queue("q".into()) };
            (worker % brokers, Request::Pop(PopRequest { scope, ..pop(1, self.wait_ms) }))
        });
        println!(
            "{brokers} brokers, {self:?}: {} commits for {} jobs: {jobs:?}",
            commits_us.len(),
            jobs.iter().sum::<usize>()
        );
        (jobs, commits_us)
    }
}

#[test]
fn sixty_four_workers_need_under_a_quarter_commit_a_job_and_never_find_nothing() {
    for (wait_ms, names_partition) in [(0, false), (0, true), (5000, false), (5000, true)] {
        for node in [Node::with_config(1, alone), Node::new(1)] {
            let (jobs, commits_us) = Crew { wait_ms, names_partition, ..CREW }.work(&mut with_jobs(node, 2000), 80_000);
            assert!(4 * commits_us.len() < jobs.iter().sum() && jobs.iter().all(|&done| done >= 5));
        }
    }
}

#[test]
fn two_brokers_each_serve_a_quarter_with_and_without_a_mesh() {
    for (tells, wait_ms, roams) in
        [(true, 0, false), (true, 5000, false), (true, 5000, true), (false, 0, true), (false, 0, false)]
    {
        let mut node = with_jobs(Node::with_config(2, |usual| LogConfig { tells, ..usual }), 10_000);
        let (jobs, commits_us) =
            Crew { wait_ms, roams, ..CREW }.work(&mut node, if tells || roams { 150_000 } else { 800_000 });
        let [first, second] = [0, 1].map(|at| jobs.iter().skip(at).step_by(2).sum::<usize>());
        assert!(4 * first.min(second) >= first + second && 4 * commits_us.len() < first + second, "mesh: {tells}");
    }
}

#[test]
fn transactions_take_turns_with_shared_writes_and_no_neighbour_rolls_them_back() {
    for (brokers, wait_ms) in [(1, 0), (1, 5000), (2, 0), (2, 5000)] {
        for transacts in [|worker| worker % 2 == 0, |worker| worker < 2, |_| true] {
            let crew = Crew { workers: 8, wait_ms, transacts, ..CREW };
            let (jobs, _) = crew.work(&mut with_jobs(Node::new(brokers), 1000), 200_000);
            assert!(jobs.iter().all(|&done| done >= 2));
        }
    }
}

#[test]
fn the_writes_of_a_large_row_begin_a_millisecond_apart_for_each_4_kb() {
    for transacts in [|_| false, |worker| worker % 2 == 0, |_| true] {
        let mut node = with_jobs(Node::with_config(1, alone), 3000);
        let popped = take(&mut node, 0, 1900);
        let acks = completions(&popped).iter().zip(0..).map(|(ack, at)| delayed(ack, 60_000 << (at % 2))).collect();
        node.now_us += 1;
        node.ask(0, Request::Ack(acks_of(&popped.group, acks)));
        assert_eq!(cursor(&node).spans.bytes() / 4096, 4);
        let (jobs, commits_us) = Crew { workers: 4, transacts, ..CREW }.work(&mut node, 80_000);
        assert!(commits_us.is_sorted_by(|one, next| one + 4000 <= *next) && !jobs.contains(&0), "{commits_us:?}");
    }
}

#[test]
fn a_transaction_gets_two_busy_cursors_whose_writes_never_end_together() {
    let mut node = with_jobs(Node::with_config(1, alone), 1000);
    let pop_as =
        |group: usize, auto_ack| Request::Pop(PopRequest { group: group.to_string().into(), auto_ack, ..pop(1, 0) });
    let [first, second] = [0, 1].map(|group| match node.ask(0, pop_as(group, false)) {
        Answer::Popped(popped) => acks_of(&popped.group, completions(&popped)),
        other => panic!("{other:?}"),
    });
    let mut both = transaction(first);
    both.acks.push(second);
    let (mut both, mut requests, mut is_committed) = (Some(both), 0, false);
    let commits_us = timed::run(&mut node, 16, 100_000, |client, answer| {
        requests += 1;
        is_committed |= matches!(answer, Some(Answer::Transaction(TransactionOutcome::Committed(_))));
        // The second group begins later, so that it has a commit of its own.
        let group = usize::from(requests > 40 && client % 2 == 1);
        (0, both.take_if(|_| requests == 100).map_or_else(|| pop_as(group, true), Request::Transaction))
    });
    assert!(commits_us.windows(2).any(|pair| pair[1] - pair[0] < 2000), "commits overlap");
    assert!(is_committed);
}

#[test]
fn a_transaction_gets_a_busy_cursor_together_with_the_end_of_a_busy_partition() {
    for brokers in [1, 2] {
        let mut committed = 0;
        timed::run(&mut with_jobs(Node::new(brokers), 2000), 13, 600_000, |client, answer| {
            committed += usize::from(matches!(answer, Some(Answer::Transaction(TransactionOutcome::Committed(_)))));
            let request = match (client, answer) {
                (0, Some(Answer::Popped(popped))) => {
                    let acks = transaction(acks_of(&popped.group, completions(&popped)));
                    Request::Transaction(TransactionRequest { pushes: parts(b"1", 1), ..*acks }.into())
                }
                (0..7, _) => Request::Pop(PopRequest { auto_ack: client > 0, ..pop(1, 0) }),
                _ => Request::Push(PushRequest { tenant: TENANT, parts: parts(b"1", 1) }),
            };
            (client % brokers, request)
        });
        println!("{committed} with {brokers} brokers");
        assert!(committed >= 2);
    }
}

#[test]
fn the_members_of_a_share_group_share_their_commits_and_all_get_records() {
    for brokers in [1, 2] {
        let (mut node, mut records) = (with_jobs(Node::new(brokers), 2000), [0; 32]);
        let key = PartitionKey { topic: node.store.queue(TENANT, "q").expect("the queue").id, index: 0 };
        let of = TopicPartition { name: "q".into(), key };
        let commits_us = timed::run(&mut node, records.len(), 150_000, |member, answer| {
            let mut settles = Vec::new();
            if let Some(Answer::Shared(answer)) = answer {
                assert!(answer.settled.iter().all(Result::is_ok));
                let [(_, Ok(acquired))] = &answer.claimed[..] else { panic!("no record while some are due") };
                let acks = acquired.iter().map(|run| (run.slice.from..run.slice.to, ShareAck::Accept)).collect();
                settles.push(ShareSettle { of: of.clone(), acks, releases_rest: false });
                records[member] += 1;
            }
            let request = ShareRequest {
                tenant: TENANT,
                group: "g".into(),
                lease: Uuid([member as u8; 16]),
                terms: ShareTerms { start: Start::All, lock_ms: 30_000, deliveries_max: 5 },
                settles,
                claims: vec![of.clone()],
                topics: Vec::new(),
                records_max: 1,
                bytes_max: 1000,
                wait_ms: 500,
            };
            (member % brokers, Request::Share(request.into()))
        });
        println!("{} commits for {records:?}", commits_us.len());
        assert!(4 * commits_us.len() < records.iter().sum() && records.iter().all(|&got| got >= 5));
    }
}
