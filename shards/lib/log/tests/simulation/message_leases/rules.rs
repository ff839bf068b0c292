//! Single rules, step by step.

use queen_model::{
    compaction::{DIRTY_RATIO, SEGMENT_MS},
    groups::{GroupAction, GroupChange, SeekTarget},
    kafka::{batch::BatchRecord, envelope},
    leases::{LeaseKey, Revocation},
    options::{CLEANUP_POLICY, Change, OptionsPatch, TopicPatch},
    request::{Ack, AckRefusal, AckStatus, Answer, ExtendRequest, Leasing, PopRequest, Request},
    retention::RecordDeletion,
    row::QUEUE_MODE,
    spans::UNFINISHED_MAX,
    store::{Admin, Work},
};
use queen_testing::{Random, short_or_long};

use super::{acks_of, alone, completions, cursor, delayed, mode, offsets, pop, push, take, with_jobs};
use crate::{
    cluster::SECOND_US,
    compaction::compactor::Compactor,
    directed::{Node, TENANT},
    stale_options::configure,
};

pub(super) const HOUR_MS: u32 = 3_600_000;

/// One broker with a store of its own, and two that share one. Each comes with its last broker.
pub(super) fn nodes(jobs: u64) -> [(Node, usize); 2] {
    [(with_jobs(Node::with_config(1, alone), jobs), 0), (with_jobs(Node::new(2), jobs), 1)]
}

fn ack(node: &mut Node, broker: usize, acks: &[Ack]) -> Result<(), AckRefusal> {
    match node.ask(broker, Request::Ack(acks_of(QUEUE_MODE, acks.into()))) {
        Answer::Acked(acked) => acked.iter().try_for_each(|acked| acked.result.map(drop)),
        other => panic!("{other:?}"),
    }
}

/// Starts a pop that finds nothing.
pub(super) fn wait(node: &mut Node, broker: usize) -> u64 {
    let token = node.start(broker, Request::Pop(pop(1, HOUR_MS.into())));
    assert!(node.answer(token).is_none());
    token
}

/// What that pop gets within some seconds.
pub(super) fn within(node: &mut Node, token: u64, seconds: u64) -> Vec<u64> {
    for _ in 0..seconds {
        node.now_us += SECOND_US;
        node.run_until_idle();
    }
    if let Some(Answer::Popped(popped)) = node.answer(token) { offsets(&popped) } else { Vec::new() }
}

pub(super) fn purge(node: &mut Node, below: u64) {
    let (queue, starts) =
        (node.store.queue(TENANT, "q").expect("the queue").into(), vec![(cursor(node).partition, below)]);
    node.ask(0, Request::DeleteRecords(RecordDeletion { queue, starts }));
}

fn seek(node: &mut Node, offset: u64) {
    let action = GroupAction::Seek { partition: None, to: SeekTarget::Offset(offset) };
    node.ask(
        0,
        Request::ChangeGroup(GroupChange { tenant: TENANT, group: QUEUE_MODE.into(), queue: Some("q".into()), action }),
    );
}

#[test]
fn any_number_of_jobs_pass_one_that_is_held_or_delayed_and_leave_a_small_row() {
    for is_delayed in [false, true] {
        let jobs = short_or_long(5000, 100_000);
        let mut node = with_jobs(Node::with_config(1, alone), 1 + jobs);
        let slow = completions(&take(&mut node, 0, 1));
        if is_delayed {
            assert_eq!(ack(&mut node, 0, &[delayed(&slow[0], HOUR_MS)]), Ok(()));
        }
        for _ in 0..jobs / 100 {
            let acks = completions(&take(&mut node, 0, 100));
            assert_eq!(ack(&mut node, 0, &acks), Ok(()));
        }
        let row = cursor(&node);
        assert_eq!((row.next, row.run_end, row.spans.unfinished(), row.consumed), (0, 1 + jobs, Some(1), jobs));
        assert!(row.spans.bytes() < 50);
        node.now_us += 1000 * u64::from(HOUR_MS);
        assert_eq!(offsets(&take(&mut node, 0, 100)), [0]);
    }
}

/// Fills the bound with leased or delayed messages that have one key. After `free`, a waiting pop has to get the next message,
/// and their acks this result.
fn assert_resumes(options: &OptionsPatch, free: fn(&mut Node), acked: Result<(), AckRefusal>) {
    let mut payload = Vec::new();
    envelope::write(&mut payload, &BatchRecord { key: Some(b"k"), value: Some(b"v"), ..BatchRecord::default() });
    for is_delayed in [false, true] {
        for (mut node, last) in nodes(0) {
            configure(&mut node, 0, options.clone());
            push(&mut node, &payload, UNFINISHED_MAX + 1);
            let acks = completions(&take(&mut node, last, 2 * UNFINISHED_MAX));
            if is_delayed {
                assert_eq!(ack(&mut node, 0, &Vec::from_iter(acks.iter().map(|ack| delayed(ack, HOUR_MS)))), Ok(()));
            }
            let waiting = wait(&mut node, last);
            free(&mut node);
            assert_eq!(within(&mut node, waiting, 20), [UNFINISHED_MAX], "delayed: {is_delayed}, broker {last}");
            assert_eq!(ack(&mut node, 0, &acks[..2]), acked);
        }
    }
}

#[test]
fn a_full_bound_delivers_again_after_a_purge() {
    assert_resumes(&mode(true), |node| purge(node, UNFINISHED_MAX), Ok(()));
    assert_resumes(&mode(true), |node| purge(node, 2), Ok(()));
}

#[test]
fn a_full_bound_delivers_again_after_a_seek() {
    assert_resumes(&mode(true), |node| seek(node, UNFINISHED_MAX), Err(AckRefusal::Lease));
}

#[test]
fn a_full_bound_delivers_again_after_compaction() {
    let configs = [(CLEANUP_POLICY, "compact"), (SEGMENT_MS, "1"), (DIRTY_RATIO, "0")];
    let configs = configs.map(|(name, value)| (name.into(), Some(value.into()))).into();
    let options =
        OptionsPatch { dedup_window_s: Change::Set(0), ..TopicPatch { configs, ..Default::default() }.into() };
    let compact = |node: &mut Node| {
        let (mut compactor, id) = (Compactor::default(), cursor(node).partition);
        node.now_us += SECOND_US;
        push(node, b"1", 1);
        node.now_us += SECOND_US;
        while compactor.step(&mut node.store, id, &mut Random::new(1), node.now_us) {}
    };
    assert_resumes(&options, compact, Ok(()));
}

#[test]
fn a_full_bound_delivers_retries_and_a_new_message_for_each_that_is_done() {
    for (mut node, last) in nodes(UNFINISHED_MAX + 5) {
        let acks = completions(&take(&mut node, 0, UNFINISHED_MAX));
        for (at, status, next) in [(7, AckStatus::Retry, 7), (8, AckStatus::Completed, UNFINISHED_MAX)] {
            let waiting = wait(&mut node, last);
            assert_eq!(ack(&mut node, 0, &[Ack { status, ..acks[at].clone() }]), Ok(()));
            assert_eq!(within(&mut node, waiting, 2), [next]);
        }
    }
}

#[test]
fn after_an_expiry_the_last_attempt_is_alone_so_that_only_the_culprit_is_given_up() {
    for (mut node, last) in nodes(3) {
        configure(&mut node, 0, OptionsPatch { delivery_limit: Change::Set(2), lease_s: Change::Set(1), ..mode(true) });
        take(&mut node, 0, 10);
        push(&mut node, b"1", 2);
        node.now_us += SECOND_US;
        let mut deliveries = [(); 4].map(|()| {
            let popped = take(&mut node, last, 10);
            if offsets(&popped) != [1] {
                assert_eq!(ack(&mut node, 0, &completions(&popped)), Ok(()));
            }
            (offsets(&popped), popped.runs[0].attempt(offsets(&popped)[0]))
        });
        deliveries.sort();
        assert_eq!(deliveries, [(vec![0], 2), (vec![1], 2), (vec![2], 2), (vec![3, 4], 1)]);
        node.now_us += SECOND_US;
        assert!(take(&mut node, last, 10).runs.is_empty());
        assert_eq!(
            (Vec::from_iter(node.store.dead.iter().map(|letter| letter.offset)), cursor(&node).next),
            (vec![1], 5)
        );
    }
}

#[test]
fn a_failure_releases_the_rest_of_its_lease_whose_acks_count_until_another_pop_comes() {
    for (mut node, last) in nodes(3) {
        let acks = completions(&take(&mut node, 0, 3));
        assert_eq!(ack(&mut node, last, &[delayed(&acks[0], HOUR_MS)]), Ok(()));
        assert_eq!(ack(&mut node, 0, &acks[1..2]), Ok(()));
        assert_eq!(offsets(&take(&mut node, last, 3)), [2]);
        assert_eq!(ack(&mut node, 0, &acks[2..]), Err(AckRefusal::Lease));
        assert_eq!(Vec::from_iter(cursor(&node).spans.iter().map(|span| span.attempts())), [1, 0]);
    }
}

#[test]
fn an_extension_at_any_broker_holds_only_its_own_messages_and_for_as_long_as_it_says() {
    for (mut node, last) in nodes(2) {
        configure(&mut node, 0, OptionsPatch { lease_s: Change::Set(2), ..mode(true) });
        let [lease, _] = [(); 2].map(|()| take(&mut node, 0, 1).lease);
        node.ask(
            last,
            Request::Extend(ExtendRequest { tenant: TENANT, lease, seconds: 3, clearance: Default::default() }),
        );
        let waiting = [(); 2].map(|()| wait(&mut node, 0));
        assert_eq!([0, 0, 1].map(|at| within(&mut node, waiting[at], 1)), [vec![], vec![1], vec![0]]);
    }
}

#[test]
fn the_store_is_not_asked_to_extend_a_lease_that_is_known_to_be_in_spans() {
    for (mut node, _) in nodes(1) {
        let lease = take(&mut node, 0, 1).lease;
        node.holds = Some((0, |work| matches!(work, Work::Admin(Admin::Extend { .. }))));
        let request = ExtendRequest { tenant: TENANT, lease, seconds: 9000, clearance: Default::default() };
        assert!(matches!(node.ask(0, Request::Extend(request)), Answer::Extended(extended) if extended.renewed == 1));
    }
}

#[test]
fn a_revocation_at_any_broker_wakes_a_waiting_pop_and_counts_no_attempt() {
    for (mut node, last) in nodes(1) {
        let (hung, waiting) = (take(&mut node, 0, 1), wait(&mut node, 0));
        let lease = cursor(&node).spans.iter().find_map(|span| span.hold.live_lease(0)).expect("it is leased");
        let (lease, partitions) = (LeaseKey::of(lease, 0), vec![cursor(&node).partition]);
        let revocation = Revocation { tenant: TENANT, group: QUEUE_MODE.into(), lease, partitions, letter_in: None };
        node.ask(last, Request::Revoke(revocation));
        assert_eq!(within(&mut node, waiting, 1), [0]);
        assert_eq!(ack(&mut node, 0, &completions(&hung)), Err(AckRefusal::Lease));
        assert_eq!(Vec::from_iter(cursor(&node).spans.iter().map(|span| span.attempts())), [0]);
    }
}

#[test]
fn a_lease_ends_on_time_after_the_clock_was_set_back() {
    for (mut node, last) in nodes(1) {
        configure(&mut node, 0, OptionsPatch { lease_s: Change::Set(5), ..mode(true) });
        take(&mut node, 0, 1);
        node.store.set_clock(-600_000_000, node.now_us);
        node.start_push_to(0, "other", &["a"]);
        let other = completions(&take(&mut node, last, 1));
        assert_eq!(ack(&mut node, last, &other), Ok(()));
        let waiting = wait(&mut node, last);
        assert_eq!([4, 2].map(|seconds| within(&mut node, waiting, seconds)), [vec![], vec![0]]);
    }
}

#[test]
fn turning_the_mode_on_serves_a_waiting_pop_and_turning_it_off_drains_the_spans_first() {
    for (mut node, last) in nodes(5) {
        configure(&mut node, 0, mode(false));
        let run = completions(&take(&mut node, 0, 2));
        let waiting = node.start(last, Request::Pop(PopRequest { auto_ack: true, ..pop(1, HOUR_MS.into()) }));
        configure(&mut node, 0, mode(true));
        assert_eq!(within(&mut node, waiting, 2), [2]);
        configure(&mut node, last, mode(false));
        let waiting = wait(&mut node, last);
        for (acks, next) in [(&run[1..], &[][..]), (&run[..1], &[3])] {
            assert_eq!(ack(&mut node, 0, acks), Ok(()));
            assert_eq!(within(&mut node, waiting, 2), next);
        }
        assert!(cursor(&node).spans.is_none() && cursor(&node).lease.is_some());
    }
}

#[test]
fn a_pop_without_a_batch_takes_one_message_and_streams_and_conflation_lease_the_partition() {
    for (leasing, conflates, expected) in [
        (Leasing::ByQueueSingly, false, &[0][..]),
        (Leasing::Partition, false, &[0, 1, 2]),
        (Leasing::ByQueueSingly, true, &[2]),
    ] {
        let mut node = with_jobs(Node::new(1), 3);
        let request = PopRequest { group: "g".into(), leasing, conflation: Some(conflates), ..pop(100, 1000) };
        let token = node.start(0, Request::Pop(request));
        assert_eq!(within(&mut node, token, 0), expected);
        assert_eq!(cursor(&node).lease.is_none(), expected == [0]);
    }
}

#[test]
fn an_ack_from_before_a_seek_is_refused_although_older_messages_are_removed() {
    for (mut node, last) in nodes(3) {
        let acks = completions(&take(&mut node, 0, 3));
        purge(&mut node, 1);
        seek(&mut node, 1);
        assert_eq!(ack(&mut node, last, &acks[2..]), Err(AckRefusal::Lease));
    }
}
