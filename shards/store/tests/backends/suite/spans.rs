//! Cursors with leases per message.

use std::ops::Range;

use queen_contracts::{
    observation::Backlog,
    queries::reads::{
        FindEndedLeases, GetDepth, GetMessage, GetQueue, ListLags, ListMessages, ListPositions, ListSummaries,
        ListUndelivered, SurveyPartitions,
    },
};
use queen_ids::TenantId;
use queen_model::{
    bound::{self, PlannedAcks},
    browse::{MessageAddress, MessageList, MessageStatus},
    bundle::Bundle,
    groups::{GroupAction, GroupPosition, PositionsPage, SeekTarget},
    id::{LeaseId, Uuid, message_id},
    kafka::{
        epochs::{LogEnd, SuspectedLoss},
        groups::GroupJob,
        transactions::Decision,
    },
    read::{Counts, Unfinished},
    row::{Lease, PartitionRow},
    spans::{Hold, Span, Spans, UNFINISHED_MAX},
    store::{Admin, AdminOutcome, Append, Batch, Created, CursorWrite, LeaseWrite, Load, Loaded, Work},
    summary::SummaryPage,
    trace::Page,
};
use queen_testing::short_or_long;

use super::{
    groups::change,
    messages::{letter, list, push},
    quota::first_page,
    retain,
    starts::delete_below,
    transactions::{end, for_group, offset, open, plain, stage},
};
use crate::rig::{self, Rig, TENANT, cursor, id};

const LEASE: LeaseId = Uuid([7; 16]);
pub const NEVER_US: i64 = i64::MAX / 2;
const LIVE: Hold = Hold::Leased(Lease { id: LEASE, until_us: NEVER_US, length_us: None });
const EXPIRED: Hold = Hold::Leased(Lease { id: LEASE, until_us: 1, length_us: None });
const RUN_LEASE: LeaseWrite = LeaseWrite { id: LEASE, floor_us: NEVER_US, for_us: 0, length_us: None };

/// A new cursor of the group `g`, with a span for each offset.
fn holding(partition: &PartitionRow, run_end: u64, holds: &[(Range<u64>, Hold)]) -> CursorWrite {
    let singly = |(offsets, hold): (Range<u64>, Hold)| offsets.map(move |at| Span { hold, ..Span::new(at..at + 1) });
    let spans: Vec<_> = holds.iter().cloned().flat_map(singly).collect();
    CursorWrite { run_end, spans: Spans::new(&spans), ..cursor(partition, "g", spans[0].from) }
}

/// Of the offsets below 20, three are leased, two delayed and one due.
fn mixed(partition: &PartitionRow) -> CursorWrite {
    holding(partition, 20, &[(2..5, LIVE), (8..10, Hold::Delayed(NEVER_US)), (12..13, EXPIRED)])
}

/// Creates a cursor, or overwrites it.
async fn store(rig: &Rig, write: CursorWrite) {
    let expect = rig.cursor_now(write.partition, &write.group).await.map(|row| row.version);
    let write = CursorWrite { expect, version: expect.map_or(1, |version| version.wrapping_add(1)), ..write };
    assert_eq!(rig.commit(Batch { cursors: vec![write], ..Batch::default() }).await.cursors, [true]);
}

fn has_spans(rig: &Rig) -> bool {
    rig.count("SELECT count(spans) + count(unfinished) FROM @cursor") > 0
}

/// The counts of the queue `q`, which every read has to agree on.
async fn counts(rig: &Rig) -> Counts {
    let (queue, partitions) =
        rig.query(GetQueue { tenant: TENANT, queue: "q".into(), max_bytes: usize::MAX }).await.expect("it exists");
    let page = Page { limit: 1, offset: 0 };
    let page = SummaryPage { tenant: TENANT, namespace: None, task: None, clearance: Default::default(), page };
    let summary = rig.query(ListSummaries { page }).await.remove(0);
    let leased = partitions.iter().filter(|row| row.counts.processing > 0).count() as u64;
    assert_eq!((summary.counts, summary.leased), (queue.counts, leased));
    let lags = rig.query(ListLags { tenant: TENANT, queue: None, limit: 1, clearance: Default::default() }).await;
    assert_eq!(lags[0].counts, partitions[0].counts);
    assert_eq!(partitions.iter().map(|row| row.counts.processing).sum::<u64>(), queue.counts.processing);
    assert_eq!(depth(rig, None).await, queue.counts.pending);
    let page = rig.load(Load::Pending { queue: queue.row.id, span: bound::Span::ALL, limit: 2000 }).await;
    assert!(matches!(page, Loaded::Pending(page) if page.messages == queue.counts.pending));
    queue.counts
}

async fn depth(rig: &Rig, group: Option<&str>) -> u64 {
    let read = GetDepth { tenant: TENANT, queue: "q".into(), group: group.map(Into::into), max_bytes: usize::MAX };
    rig.query(read).await.expect("it exists").pending.iter().map(|(_, messages)| messages).sum()
}

/// The position of the group `g` in the only partition, which the survey and the depth have to agree with.
pub async fn position(rig: &Rig) -> GroupPosition {
    let page = PositionsPage { tenant: TENANT, group: Some("g".into()), after: Default::default(), limit: 10 };
    let row = rig.query(ListPositions { page }).await.rows.remove(0);
    let (mut backlog, found) = (Backlog::default(), rig.query(SurveyPartitions { page: first_page(10, &[]) }).await);
    found.groups.iter().filter(|of| of.group == row.group).for_each(|of| backlog.add(of.backlog));
    assert_eq!((backlog.pending, backlog.unfinished), (row.pending, row.unfinished));
    assert_eq!(depth(rig, Some("g")).await, row.pending);
    row
}

pub async fn every_kind_of_commit_writes_spans_with_all_their_dead_letters(rig: &Rig) {
    let partition = rig.partition("q").await;
    for kind in ["alone", "with letters", "bundle"] {
        for (version, unfinished) in [(1, 3), (2, UNFINISHED_MAX), (3, 0)] {
            let write = match unfinished {
                0 => cursor(&partition, "g", 5000),
                _ => holding(&partition, 5000, &[(0..unfinished, LIVE)]),
            };
            let (spans, expect) = (write.spans.clone(), (version > 1).then_some(version - 1));
            let cursors = vec![CursorWrite { group: kind.into(), expect, version, ..write }];
            let mut dead = Vec::from([4000, 4001].map(|offset| (0, letter(&partition, offset, "t"))));
            dead.iter_mut().for_each(|(_, letter)| letter.group = kind.into());
            let work = match kind {
                "alone" => Work::Commit(Batch { cursors, ..Batch::default() }),
                "with letters" => Work::Commit(Batch { cursors, dead, ..Batch::default() }),
                _ => Work::Bundles(vec![Bundle { cursors, dead, ..Bundle::default() }]),
            };
            rig.run(work).await.expect("committed");
            // Neither a write that is skipped nor pruning touches them.
            let other = holding(&partition, 5000, &[(0..UNFINISHED_MAX, EXPIRED)]);
            let cursors = vec![CursorWrite { group: kind.into(), expect: Some(-1), ..other }];
            assert_eq!(rig.commit(Batch { cursors, ..Batch::default() }).await.cursors, [false]);
            rig.admin(Admin::Prune { limit: 100 }).await;
            assert!(rig.cursor_now(partition.id, kind).await.is_some_and(|row| row.spans == spans), "{kind} {version}");
            assert_eq!(rig.count("SELECT coalesce(sum(unfinished), 0) FROM @cursor"), unfinished);
        }
    }
    assert_eq!((has_spans(rig), rig.count("SELECT count(*) FROM @dead_letter")), (false, 12));
    assert!(rig.database.is_shared() || rig.count("SELECT count(*) FROM large_spans") == 0);
}

pub async fn a_lease_is_found_in_spans_which_lists_omit_if_they_are_large(rig: &Rig) {
    let partition = rig.partition("q").await;
    store(rig, CursorWrite { run_end: 1, lease: Some(RUN_LEASE), ..cursor(&partition, "run", 0) }).await;
    for (unfinished, is_omitted) in [(3, false), (UNFINISHED_MAX, true)] {
        store(rig, holding(&partition, 5000, &[(0..unfinished - 1, Hold::Due), (4000..4001, LIVE)])).await;
        let mut listed = rig.cursor_now(partition.id, "g").await.expect("stored");
        if is_omitted {
            listed.spans = Spans::from_stored(Some(&[]));
        }
        #[expect(clippy::single_range_in_vec_init, reason = "a list of one range is meant")]
        let page = Load::Candidates { queue: partition.queue, group: "g".into(), numbers: vec![0..=100], limit: 9 };
        assert_eq!(rig.load(page).await, Loaded::Candidates(vec![(partition.clone(), Some(listed.clone()))]));
        let leases = vec![(LEASE, partition.id), (LEASE, id()), (id(), partition.id)];
        let ended = rig.query(FindEndedLeases { leases: leases.clone() }).await;
        assert_eq!(Vec::from_iter(leases.iter().map(|lease| ended.contains(lease))), [false, true, true]);
        for among in [Vec::new(), vec![(partition.id, "g".into()), (partition.id, "run".into())]] {
            for (tenant, lease, count) in [(TENANT, LEASE, 2), (TENANT, id(), 0), (TenantId([9; 16]), LEASE, 0)] {
                let loaded = rig.load(Load::Lease { tenant, lease, among: among.clone() }).await;
                let extended = rig.admin(Admin::Extend { tenant, lease, among: among.clone(), for_us: 1 }).await;
                let (Loaded::Cursors(loaded), AdminOutcome::Extended { cursors, .. }) = (loaded, extended) else {
                    panic!("other outcomes")
                };
                for found in [cursors, loaded.into_iter().map(|(_, row)| row).collect()] {
                    assert_eq!((found.len(), found.contains(&listed)), (count, count > 0));
                }
            }
        }
    }
}

pub async fn a_seek_and_an_offset_commit_clear_the_spans_even_at_the_same_offset(rig: &Rig) {
    let partition = rig.partition("q").await;
    rig.append(&partition, 0, 30).await.expect("stored");
    open(rig, &["a"]).await;
    for way in ["seek", "commit", "commit", "transaction"] {
        store(rig, mixed(&partition)).await;
        match way {
            "seek" => drop(change(rig, "q", GroupAction::Seek { partition: None, to: SeekTarget::Offset(2) }).await),
            "commit" => drop(for_group(rig, GroupJob::Write(plain(vec![offset(&partition, 2)]))).await),
            _ => {
                stage(rig, "a", vec![offset(&partition, 2)]).await;
                end(rig, &[("a", 1, Decision::Commit)]).await;
            }
        }
        assert_eq!((has_spans(rig), position(rig).await.pending), (false, 28), "{way}");
    }
}

/// Only PostgreSQL can lose commits while a broker runs.
pub async fn a_cursor_whose_spans_have_passed_lost_messages_moves_back(rig: &Rig) {
    for (name, end) in [("shorter", 10), ("grown again", 30)] {
        let partition = rig.partition(name).await;
        let stamp_us = rig.append(&partition, 0, 5).await.expect("stored");
        store(rig, holding(&partition, 20, &[(0..1, LIVE)])).await;
        let later = Append { floor_us: NEVER_US, ..rig::append(&partition, 5, end) };
        rig.commit(Batch { appends: vec![later], ..Batch::default() }).await;
        let ends = vec![LogEnd { next: 20, stamp_us }];
        let loss = SuspectedLoss { partition: partition.name, ends, epochs: Default::default(), restart_us: 0 };
        rig.admin(Admin::BeginEpochs(partition.queue, vec![(id(), loss)])).await;
        let row = rig.cursor_now(partition.id, "g").await.expect("it stays");
        assert_eq!((has_spans(rig), row.next, row.run_end), (false, 0, 0), "{name}");
    }
}

pub async fn lag_is_what_was_never_delivered_plus_what_is_unfinished(rig: &Rig) {
    let partition = rig.partition("q").await;
    let (first_us, second_us) = (rig.append(&partition, 0, 10).await, rig.append(&partition, 10, 30).await);
    store(rig, mixed(&partition)).await;
    let unfinished = Unfinished { leased: 3, delayed: 2, due: 1, full_cursors: 0 };
    assert_eq!(counts(rig).await, Counts { total: 30, pending: 16, processing: 3, dead: 0, unfinished });
    let row = position(rig).await;
    assert_eq!(
        (row.next, row.pending, row.oldest_us, row.is_leased, row.unfinished),
        (2, 16, first_us, true, unfinished)
    );

    let queue = Box::new(rig.queue("q").await);
    let (_, undelivered) = rig.query(ListUndelivered { queue, retries: Default::default(), after: 0, limit: 9 }).await;
    let row = undelivered.rows.last().expect("the group comes after queue mode");
    assert_eq!(
        (row.pending, row.oldest_us, row.is_leased),
        (10, second_us, true),
        "only first deliveries can be overdue"
    );

    let acks = vec![PlannedAcks { partition: partition.number, group: "g".into(), offsets: 3 }];
    assert_eq!(rig.load(Load::Freed(partition.queue, acks.clone())).await, Loaded::Freed(3));
    store(rig, CursorWrite { run_end: 20, lease: Some(RUN_LEASE), ..cursor(&partition, "run", 15) }).await;
    assert_eq!(rig.load(Load::Freed(partition.queue, acks)).await, Loaded::Freed(1));
    assert_eq!(counts(rig).await, Counts { total: 30, pending: 16, processing: 5, dead: 0, unfinished });
}

pub async fn removed_messages_are_not_unfinished(rig: &Rig) {
    let partition = rig.partition("q").await;
    rig.append(&partition, 0, 30).await.expect("stored");
    store(rig, mixed(&partition)).await;
    delete_below(rig, partition.id, 9).await;
    let row = position(rig).await;
    assert_eq!((row.is_leased, row.unfinished), (false, Unfinished { delayed: 1, due: 1, ..Unfinished::NONE }));
    delete_below(rig, partition.id, 25).await;
    assert_eq!(counts(rig).await, Counts { total: 5, pending: 5, ..Counts::default() });
    assert_eq!(position(rig).await.pending, 5);
}

pub async fn retention_of_completed_messages_stops_at_the_first_unfinished_one(rig: &Rig) {
    let partition = retain::aged(rig, "q", &[5, 4, 3]).await;
    store(rig, holding(&partition, 9, &[(4..5, LIVE)])).await;
    assert_eq!(retain::step(rig, &partition, None, Some(1)).await, retain::moved_start(&partition, 0, 3));
}

pub async fn full_cursors_are_counted_in_all_pages_of_a_queue(rig: &Rig) {
    let (queue, width, every) = (rig.queue("q").await, short_or_long(260, 1000), short_or_long(51, 1));
    let created = rig.create((0..width).map(|name: u64| rig::partition(queue.id, &name.to_string())).collect()).await;
    let mut full_cursors = 0;
    for created in created.iter().step_by(every) {
        let Created::Partition(partition) = created else { panic!("a partition") };
        rig.append(partition, 0, UNFINISHED_MAX).await.expect("stored");
        store(rig, holding(partition, UNFINISHED_MAX, &[(0..UNFINISHED_MAX, LIVE)])).await;
        full_cursors += 1;
    }
    let leased = full_cursors * UNFINISHED_MAX;
    assert_eq!(counts(rig).await.unfinished, Unfinished { leased, full_cursors, ..Unfinished::NONE });
}

pub async fn the_status_of_a_message_comes_from_small_and_large_spans(rig: &Rig) {
    let partition = rig.partition("q").await;
    let stamp_us = push(rig, &partition, 0, &[None; 90]).await;
    for leased in [6..8, 6..80] {
        let holds = [(1..2, EXPIRED), (3..4, Hold::Delayed(NEVER_US)), (leased.clone(), LIVE)];
        store(rig, holding(&partition, 88, &holds)).await;
        let expected = |offset| match offset {
            1 | 3 | 88.. => MessageStatus::Pending,
            _ if leased.contains(&offset) => MessageStatus::Processing,
            _ => MessageStatus::Completed,
        };
        for status in [None, Some(MessageStatus::Pending)] {
            let rows = rig.query(ListMessages { list: MessageList { status, ..list() } }).await.rows;
            assert_eq!(rows.len(), if status.is_none() { 90 } else { 4 });
            assert!(rows.iter().all(|row| row.status == expected(row.offset)));
        }
        for offset in [0, 1, 2, 3, 7, 87, 88] {
            let transaction_id = message_id(partition.number, offset, stamp_us).to_string().into();
            let address = MessageAddress { tenant: TENANT, partition: partition.id, transaction_id };
            assert_eq!(rig.query(GetMessage { address }).await.expect("it exists").row.status, expected(offset));
        }
    }
}
