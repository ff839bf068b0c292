//! More partitions, groups and queues than a broker has room for: memory stays bounded, and nothing is stranded.

use std::collections::BTreeSet;

use queen_model::{
    record::{Record, Records},
    request::{Answer, Conflation, Failure, PopRequest, Popped, PushPart, PushRequest, Pushed, Request, Scope, Start},
    store::{Done, GROUPS_PER_QUEUE, Load, Loaded, Work},
};

use crate::directed::{self, Node, TENANT};

const SECOND_US: u64 = 1_000_000;

/// The partitions that fit, and the size of their rows.
const ROOM: usize = 16;
const ROOM_BYTES: usize = ROOM * 2560;

const PARTITIONS: usize = 10 * ROOM;

fn cramped(brokers: usize) -> Node {
    let mut node = Node::new(brokers);
    node.brokers.iter_mut().for_each(|broker| broker.set_room_for_partitions(ROOM));
    node
}

fn part(queue: &str, partition: usize, id: &str) -> PushPart {
    let mut records = Records::default();
    records.push(&Record { id: Some(id.as_bytes()), payload: id.as_bytes(), ..Record::default() });
    PushPart::new(queue.into(), format!("p{partition}").into(), records)
}

fn push(node: &mut Node, broker: usize, queue: &str, partition: usize, id: &str) -> Pushed {
    let request = Request::Push(PushRequest { tenant: TENANT, parts: vec![part(queue, partition, id)] });
    let Answer::Pushed(parts) = node.ask(broker, request) else { panic!("the push has failed") };
    parts[0].messages[0]
}

fn fill(node: &mut Node, id: &str) {
    for partition in 0..PARTITIONS {
        assert!(matches!(push(node, 0, "q", partition, id), Pushed::Queued { .. }));
    }
}

/// Has all rows evicted that are idle.
fn displace(node: &mut Node) {
    for queue in 0..2 * ROOM {
        push(node, 0, &format!("other{queue}"), 0, "x");
    }
}

fn request(group: &str, change: impl FnOnce(&mut PopRequest)) -> Request {
    let Request::Pop(mut request) = directed::pop(0, true) else { unreachable!("a pop") };
    request.group = group.into();
    change(&mut request);
    Request::Pop(request)
}

fn pop(node: &mut Node, group: &str, change: impl FnOnce(&mut PopRequest)) -> Popped {
    let Answer::Popped(popped) = node.ask(0, request(group, change)) else { panic!("the pop has failed") };
    popped
}

/// The partitions that so many pops get their messages from.
fn partitions_of(node: &mut Node, pops: usize, change: impl Fn(&mut PopRequest)) -> BTreeSet<u64> {
    (0..pops).flat_map(|_| pop(node, "g", &change).runs).map(|run| run.number).collect()
}

fn of_namespace(request: &mut PopRequest) {
    request.scope = Scope::Discover { namespace: Some("ns".into()), task: None };
}

#[test]
fn groups_read_more_partitions_than_fit_once_each_and_with_linear_work() {
    let mut node = cramped(1);
    fill(&mut node, "a");
    let mut seen = BTreeSet::new();
    for _ in 0..PARTITIONS {
        for group in ["g", "h"] {
            assert!(seen.insert((group, pop(&mut node, group, |_| {}).runs[0].number)));
            assert!(node.brokers[0].row_bytes() <= 2 * ROOM_BYTES, "{}", node.brokers[0].row_bytes());
        }
    }
    assert!(node.store.candidates_read.get() <= 2 * 4 * PARTITIONS, "{:?}", node.store.candidates_read);
    assert!(pop(&mut node, "g", |_| {}).runs.is_empty());
}

#[test]
fn a_message_in_an_evicted_partition_wakes_a_pop_without_a_read_of_the_others() {
    for pushes_at in [0, 1] {
        let mut node = cramped(2);
        fill(&mut node, "a");
        partitions_of(&mut node, PARTITIONS + 1, |_| {});
        for _ in 0..2 {
            node.now_us += SECOND_US;
            pop(&mut node, "g", |_| {});
        }
        let (waiting, read) = (node.start(0, request("g", |it| it.wait_ms = 5000)), node.store.candidates_read.get());
        push(&mut node, pushes_at, "q", 3, "b");
        node.now_us += SECOND_US;
        node.run_until_idle();
        let Some(Answer::Popped(popped)) = node.answer(waiting) else { panic!("it still waits") };
        assert_eq!(directed::payload(&popped), "b");
        assert!(node.store.candidates_read.get() - read <= 2);
    }
}

#[test]
fn partitions_take_turns_whether_they_are_cached_or_not() {
    let mut node = cramped(1);
    ["a", "b", "c"].into_iter().for_each(|id| fill(&mut node, id));
    assert_eq!(partitions_of(&mut node, PARTITIONS + ROOM, |_| {}).len(), PARTITIONS);
}

#[test]
fn partitions_keep_their_turns_while_pushes_displace_them() {
    let mut node = cramped(1);
    for (partition, id) in (0..ROOM).flat_map(|partition| ["a", "b", "c"].map(|id| (partition, id))) {
        push(&mut node, 0, "q", partition, id);
    }
    let mut served = BTreeSet::new();
    for _ in 0..ROOM {
        served.extend(partitions_of(&mut node, 1, |_| {}));
        (0..2 * ROOM).for_each(|partition| {
            push(&mut node, 0, "other", partition, "x");
        });
    }
    assert_eq!(served.len(), ROOM);
}

#[test]
fn more_leases_than_fit_hold_until_they_expire_and_no_longer() {
    let mut node = cramped(1);
    fill(&mut node, "a");
    let leases = |request: &mut PopRequest| (request.auto_ack, request.lease_s) = (false, Some(5));
    let first = pop(&mut node, "g", leases);
    assert_eq!(partitions_of(&mut node, 2 * PARTITIONS, leases).len(), PARTITIONS - 1);
    assert!(node.brokers[0].row_bytes() <= 2 * ROOM_BYTES);
    assert!(node.ack(0, "g", first.runs[0].partition_id, "a", first.lease).result.is_ok());
    let waiting = node.start(0, request("g", |request| request.wait_ms = 60_000));
    assert!(node.answer(waiting).is_none());
    node.now_us += 6 * SECOND_US;
    node.run_until_idle();
    assert!(matches!(node.answer(waiting), Some(Answer::Popped(popped)) if popped.runs.len() == 1));
    assert_eq!(partitions_of(&mut node, PARTITIONS, |_| {}).len(), PARTITIONS - 2);
}

#[test]
fn an_id_is_a_duplicate_after_its_partition_was_evicted() {
    let mut node = cramped(1);
    fill(&mut node, "a");
    assert!(node.brokers[0].usage().partitions <= 2 * ROOM);
    assert!(matches!(push(&mut node, 0, "q", 0, "a"), Pushed::Duplicate { offset: 0, .. }));
}

#[test]
fn a_new_group_is_told_what_it_skips_in_more_partitions_than_fit() {
    let mut node = cramped(1);
    fill(&mut node, "a");
    node.now_us += 10;
    assert_eq!(pop(&mut node, "g", |request| request.start = None).skipped, PARTITIONS as u64);
}

#[test]
fn a_group_keeps_its_registration_when_it_is_evicted_or_one_of_many() {
    let mut node = cramped(1);
    push(&mut node, 0, "q", 0, "a");
    push(&mut node, 0, "q", 1, "b");
    let groups: Vec<_> = (0..2 * GROUPS_PER_QUEUE).map(|group| format!("g{group:03}")).collect();
    for group in &groups {
        assert_eq!(directed::payload(&pop(&mut node, group, |request| request.conflation = Some(true))), "a");
    }
    displace(&mut node);
    assert!(node.brokers[0].row_bytes() <= 2 * ROOM_BYTES && node.brokers[0].usage().queues < 2 * ROOM);
    for group in &groups {
        let scope = Scope::Partition("q".into(), "p1".into());
        let popped = pop(&mut node, group, |request| (request.scope, request.start) = (scope, Some(Start::New)));
        assert_eq!((directed::payload(&popped), popped.conflation), ("b".into(), Conflation::Yes));
    }
}

#[test]
fn a_page_that_was_read_before_an_append_does_not_hide_it() {
    let mut node = cramped(1);
    push(&mut node, 0, "q", 0, "a");
    node.holds = Some((0, |work| matches!(work, Work::Load(Load::Candidates { .. }))));
    node.start(0, request("g", |_| {}));
    let (job, page) = node.held.remove(0);
    let outcome = node.store.work(&page, node.now_us.cast_signed());
    node.holds = None;
    push(&mut node, 0, "q", 0, "b");
    displace(&mut node);
    node.brokers[0].done(job, Ok(outcome), node.now_us);
    node.run_until_idle();
    let conflicts = node.store.conflicts;
    assert!(matches!(push(&mut node, 0, "q", 0, "c"), Pushed::Queued { offset: 2, .. }));
    assert_eq!(node.store.conflicts, conflicts, "the end of the log was known");
}

#[test]
fn a_refresh_that_leaves_changes_out_strands_no_message() {
    let mut node = Node::new(2);
    push(&mut node, 0, "q", 0, "a");
    pop(&mut node, "g", |_| {});
    let waiting = node.start(0, request("g", |request| request.wait_ms = 60_000));
    push(&mut node, 1, "q", 1, "b");
    node.holds = Some((0, |work| matches!(work, Work::Load(Load::Changed { .. }))));
    node.now_us += SECOND_US;
    node.run_until_idle();
    let (job, refresh) = node.held.remove(0);
    let mut outcome = node.store.work(&refresh, node.now_us.cast_signed());
    let Done::Loaded(Loaded::Changed { partitions, .. }) = &mut outcome else { panic!("{outcome:?}") };
    partitions.retain(|changed| changed.number == 1);
    let Work::Load(Load::Changed { limit, .. }) = refresh else { panic!("{refresh:?}") };
    *partitions = vec![partitions[0].clone(); limit as usize];
    node.brokers[0].done(job, Ok(outcome), node.now_us);
    node.release();
    assert!(matches!(node.answer(waiting), Some(Answer::Popped(popped)) if directed::payload(&popped) == "b"));
}

#[test]
fn wide_pushes_take_turns_and_one_that_cannot_fit_is_refused() {
    let mut node = cramped(1);
    let wide = |partitions: std::ops::Range<usize>| {
        Request::Push(PushRequest { tenant: TENANT, parts: partitions.map(|number| part("q", number, "a")).collect() })
    };
    node.holds = Some((0, directed::is_commit));
    let tokens: Vec<_> = (0..5).map(|push| node.start(0, wide(push * ROOM..(push + 1) * ROOM))).collect();
    assert_eq!(node.brokers[0].usage().partitions, ROOM);
    node.release();
    assert!(tokens.into_iter().all(|token| matches!(node.answer(token), Some(Answer::Pushed(_)))));
    let Answer::Failed(failure) = node.ask(0, wide(0..20_001)) else { panic!("it is taken") };
    assert_eq!(failure, Failure::TooWide { partitions: 20_001, max: 20_000 });
}

#[test]
fn the_queues_of_a_namespace_take_turns_in_one_page_and_in_several() {
    for (mut node, queues) in [(Node::new(1), 3), (cramped(1), 2 * ROOM)] {
        for (queue, id) in (0..queues).flat_map(|queue| ["a", "b", "c"].map(|id| (queue, id))) {
            push(&mut node, 0, &format!("ns.{queue}"), 0, id);
        }
        for _ in 0..3 {
            assert_eq!(partitions_of(&mut node, queues, of_namespace).len(), queues);
        }
        assert!(pop(&mut node, "g", of_namespace).runs.is_empty());
    }
}

#[test]
fn a_waiting_pop_sees_the_last_of_more_queues_than_fit_from_its_first_pop_on() {
    let mut node = cramped(1);
    for queue in 0..4 * ROOM {
        push(&mut node, 0, &format!("ns.{queue:02}"), 0, "old");
    }
    node.now_us += 10;
    let waiting = node.start(
        0,
        request("g", |request| {
            of_namespace(request);
            (request.wait_ms, request.start) = (60_000, Some(Start::New));
        }),
    );
    assert!(node.brokers[0].row_bytes() <= 2 * ROOM_BYTES, "{}", node.brokers[0].row_bytes());
    node.now_us += 10;
    push(&mut node, 0, &format!("ns.{}", 4 * ROOM - 1), 0, "new");
    node.now_us += SECOND_US;
    node.run_until_idle();
    assert!(matches!(node.answer(waiting), Some(Answer::Popped(popped)) if directed::payload(&popped) == "new"));
}

#[test]
fn a_new_group_begins_at_its_first_pop_in_all_pages_although_it_goes_on_at_another_broker() {
    let mut node = cramped(2);
    let as_new = |request: &mut PopRequest| {
        of_namespace(request);
        request.start = Some(Start::New);
    };
    for queue in 0..4 * ROOM {
        push(&mut node, 0, &format!("ns.{queue:02}"), 0, "old");
    }
    node.now_us += 10;
    // The first broker has only registered it in the first page.
    node.holds = Some((0, |work| matches!(work, Work::Load(Load::Discover { from, .. }) if !from.is_empty())));
    node.start(0, request("g", as_new));
    node.now_us += 10;
    push(&mut node, 1, &format!("ns.{}", 4 * ROOM - 1), 0, "new");
    node.now_us += 10;
    let Answer::Popped(popped) = node.ask(1, request("g", as_new)) else { panic!("the pop has failed") };
    assert_eq!(directed::payload(&popped), "new");
}

#[test]
fn a_pop_without_time_for_all_pages_has_no_messages_and_the_next_goes_on() {
    let mut node = cramped(1);
    let last = format!("ns.{}", 4 * ROOM - 1);
    for queue in 0..4 * ROOM {
        push(&mut node, 0, &format!("ns.{queue:02}"), 0, "old");
    }
    partitions_of(&mut node, 4 * ROOM + 1, of_namespace);
    push(&mut node, 0, &last, 0, "new");
    node.holds = Some((0, |work| matches!(work, Work::Load(Load::Discover { .. }))));
    let mut slow_pop = || {
        let token = node.start(0, request("g", of_namespace));
        loop {
            if let Some(answer) = node.answer(token) {
                let Answer::Popped(popped) = answer else { panic!("{answer:?}") };
                return popped;
            }
            node.now_us += 6 * SECOND_US;
            let (job, page) = node.held.remove(0);
            let outcome = node.store.work(&page, node.now_us.cast_signed());
            node.brokers[0].done(job, Ok(outcome), node.now_us);
            node.run_until_idle();
        }
    };
    let popped = (0..4 * ROOM).map(|_| slow_pop()).find(|popped| !popped.runs.is_empty());
    assert_eq!(directed::payload(&popped.expect("a pop reaches the last page")), "new");
}

#[test]
fn an_evicted_lease_that_another_broker_has_ended_holds_nothing_back_for_its_length() {
    let mut node = cramped(2);
    ["a", "b"].into_iter().for_each(|id| fill(&mut node, id));
    let leases = |request: &mut PopRequest| (request.auto_ack, request.lease_s) = (false, Some(300));
    let first = pop(&mut node, "g", leases);
    assert_eq!(partitions_of(&mut node, 2 * PARTITIONS, leases).len(), PARTITIONS - 1);
    let waiting = node.start(0, request("g", |request| request.wait_ms = 60_000));
    assert!(node.ack(1, "g", first.runs[0].partition_id, "a", first.lease).result.is_ok());
    node.now_us += 6 * SECOND_US;
    node.run_until_idle();
    assert!(matches!(node.answer(waiting), Some(Answer::Popped(popped)) if directed::payload(&popped) == "b"));
}

#[test]
fn a_fetch_does_not_wait_on_far_more_partitions_than_fit() {
    use queen_model::request::{FetchEntry, FetchRequest};
    let mut node = cramped(1);
    fill(&mut node, "a");
    let fetch = |partitions: usize| {
        let entry = |at| FetchEntry { queue: "q".into(), partition: format!("p{at}").into(), offset: 1, max_bytes: 99 };
        let entries = (0..partitions).map(entry).collect();
        let request = FetchRequest { tenant: TENANT, entries, max_bytes: 99, ..FetchRequest::default() };
        Request::Fetch(FetchRequest { max_wait_ms: 5000, min_bytes: 1, ..request })
    };
    let waiting = node.start(0, fetch(2 * ROOM));
    assert!(node.answer(waiting).is_none());
    assert!(matches!(node.ask(0, fetch(PARTITIONS)), Answer::Fetched(entries) if entries.len() == PARTITIONS));
}
