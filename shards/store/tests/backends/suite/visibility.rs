//! What Kafka's transactions leave in a partition: the visibility behind its segments, and aborted ranges.

use queen_contracts::{
    queries::reads::{GetDepth, GetQueue, ListChanged, ListLags, ListPositions, ListSummaries, SurveyPartitions},
    survey::SurveyPage,
};
use queen_model::{
    bundle::Bundle,
    groups::{GroupAction, GroupChange, GroupStep, PartitionPageKey, PositionsPage, SeekTarget},
    kafka::transactions::{AbortedRange, Visibility},
    read::ChangedEntry,
    retention::Retain,
    row::PartitionRow,
    store::{ABORTED_PER_PAGE, Admin, Append, Batch, Create, CursorWrite, Done, Load, Loaded, Work},
    summary::SummaryPage,
    trace::Page,
};

use super::{
    retain::{reclaim, reclaim_all},
    starts::{commit, configure, delete_below, size_limit, trim},
};
use crate::rig::{Rig, TENANT, append, cursor};

/// A segment with a last stable offset and an end of the data behind it.
pub fn segment(partition: &PartitionRow, [base, next]: [u64; 2], stable: u64, data_end: u64) -> Append {
    Append { visibility: Some(Visibility { stable, data_end, aborted_end: 0 }), ..append(partition, base, next) }
}

/// A segment of markers, each of which aborts a transaction that began at 0.
pub fn aborts(partition: &PartitionRow, base: u64, next: u64) -> Append {
    let aborted = (base..next).map(|last| AbortedRange { producer_id: last + 100, first: 0, last, stable: last + 1 });
    let visibility = Some(Visibility { stable: next, data_end: 0, aborted_end: next });
    Append { visibility, aborted: aborted.collect(), ..append(partition, base, next) }
}

async fn ranges(rig: &Rig, partition: &PartitionRow, from: u64) -> (Vec<AbortedRange>, u64) {
    match rig.load(Load::Aborted { partition: partition.id, from }).await {
        Loaded::Aborted { ranges, log_start } => (ranges, log_start),
        other => panic!("{other:?}"),
    }
}

/// Writes a segment alone, with a cursor, or in a bundle. Returns whether it was stored.
async fn write(rig: &Rig, way: u64, append: Append, cursor: CursorWrite) -> bool {
    let (appends, cursors) = (vec![append], if way == 0 { Vec::new() } else { vec![cursor] });
    if way < 2 {
        return rig.commit(Batch { appends, cursors, ..Batch::default() }).await.stamps[0].is_some();
    }
    match rig.run(Work::Bundles(vec![Bundle { appends, cursors, ..Bundle::default() }])).await {
        Ok(Done::Bundled(bundled)) => bundled.outcomes[0].is_ok(),
        other => panic!("{other:?}"),
    }
}

async fn assert_visibility(rig: &Rig, partition: &PartitionRow, expected: Option<Visibility>) {
    assert_eq!(rig.partition_now(partition.id).await.expect("it exists").visibility, expected);
    let Loaded::Changed { partitions, .. } = rig.load(Load::Changed { since_us: 0, limit: 10_000, queues: None }).await
    else {
        panic!("changes")
    };
    assert_eq!(partitions.iter().map(|changed| changed.visibility).collect::<Vec<_>>(), [expected]);
}

pub async fn visibility_and_aborted_ranges_are_stored_only_with_their_segment(rig: &Rig) {
    let partition = rig.partition("q").await;
    let (mut expected, group) = (Vec::new(), |name: u64| cursor(&partition, &name.to_string(), 0));
    for way in 0..3 {
        let stored = aborts(&partition, 2 * way, 2 * way + 2);
        assert!(write(rig, way, stored.clone(), group(way)).await);
        assert!(!write(rig, way, aborts(&partition, 2 * way, 2 * way + 9), group(way + 10)).await);
        expected.extend(stored.aborted);
        assert_eq!(ranges(rig, &partition, 0).await.0, expected);
        assert_visibility(rig, &partition, stored.visibility).await;
    }
    // The segment fits, but its bundle does not.
    assert!(!write(rig, 2, aborts(&partition, 6, 7), CursorWrite { expect: Some(9), ..group(2) }).await);
    rig.append(&partition, 6, 7).await.expect("stored");
    assert_visibility(rig, &partition, None).await;
    assert_eq!(ranges(rig, &partition, 3).await.0, expected[3..]);
}

pub async fn aborted_ranges_come_in_pages_and_go_below_the_start_and_with_their_queue(rig: &Rig) {
    let partition = rig.partition("q").await;
    for base in [0, 1000] {
        commit(rig, aborts(&partition, base, base + 1000)).await;
    }
    assert_eq!(ranges(rig, &partition, 7).await.0.len(), ABORTED_PER_PAGE);
    delete_below(rig, partition.id, 1200).await;
    reclaim(rig, 100).await;
    assert!(rig.count("SELECT count(*) FROM @aborted_range") >= 1900, "a step has a limit");
    reclaim_all(rig, 100).await;
    let (left, log_start) = ranges(rig, &partition, 0).await;
    assert_eq!((left[0].last, left.len(), log_start), (1200, 800, 1200));
    rig.admin(Admin::Delete { tenant: TENANT, name: "q".into() }).await;
    rig.until_count("SELECT (SELECT count(*) FROM @aborted_range) + (SELECT count(*) FROM @segment)", 0).await;
    assert_eq!(ranges(rig, &partition, 0).await, (Vec::new(), 0));
    if rig.schema.is_empty() {
        assert_eq!(rig.count("SELECT count(*) FROM segment_visibility"), 0);
    }
}

/// Runs a step of retention, and returns the start of the log.
async fn retain(rig: &Rig, partition: &PartitionRow, age_us: Option<i64>, consumed_age_us: Option<i64>) -> u64 {
    rig.admin(Admin::Retain(Retain {
        queue: partition.queue,
        after: 0,
        age_us,
        consumed_age_us,
        letter_age_us: None,
        limit: 10,
    }))
    .await;
    rig.partition_now(partition.id).await.expect("it exists").log_start
}

pub async fn no_start_passes_an_open_transaction(rig: &Rig) {
    let partition = rig.partition("q").await;
    configure(rig, size_limit(1)).await;
    // The transaction begins at 5.
    rig.append(&partition, 0, 2).await.expect("stored");
    for offsets in [[2, 6], [6, 8], [8, 9]] {
        commit(rig, segment(&partition, offsets, 5, offsets[1])).await;
    }
    rig.commit(Batch { cursors: vec![cursor(&partition, "g", 9)], ..Batch::default() }).await;
    let trimmed = trim(rig, &partition, 10).await.expect("it has a limit");
    assert_eq!((trimmed.starts[0].after, trimmed.unfinished.len()), (2, 0));
    assert_eq!(retain(rig, &partition, Some(0), None).await, 2);
    assert_eq!(retain(rig, &partition, None, Some(0)).await, 2);
    for (start, change) in [(10, (2, 2)), (3, (2, 3)), (9, (3, 5)), (9, (5, 5))] {
        assert_eq!(delete_below(rig, partition.id, start).await, Some(change));
    }
    commit(rig, segment(&partition, [9, 10], 10, 9)).await;
    assert_eq!(trim(rig, &partition, 10).await.expect("it has a limit").starts[0].after, 9);
    assert_eq!(retain(rig, &partition, Some(0), None).await, 10);
}

pub async fn markers_and_aborted_records_count_as_consumed_with_the_last_message(rig: &Rig) {
    let partition = rig.partition("q").await;
    commit(rig, aborts(&partition, 0, 2)).await;
    assert_eq!(retain(rig, &partition, None, Some(0)).await, 0, "there is no group");
    for (offsets, stable, data_end) in [([2, 5], 2, 0), ([5, 6], 6, 5), ([6, 9], 9, 5)] {
        commit(rig, segment(&partition, offsets, stable, data_end)).await;
    }
    for (next, expect, log_start) in [(4, None, 2), (5, Some(1), 9)] {
        let cursors = vec![CursorWrite { expect, ..cursor(&partition, "g", next) }];
        rig.commit(Batch { cursors, ..Batch::default() }).await;
        assert_eq!(retain(rig, &partition, None, Some(0)).await, log_start);
    }
    assert_counts(rig, 0, 0).await;
}

/// Checks every read that counts the messages of the only partition, which has the group `g`.
async fn assert_counts(rig: &Rig, total: u64, pending: u64) {
    let (tenant, queue, is_behind) = (TENANT, || "q".into(), pending > 0);
    let found = rig.query(GetQueue { tenant, queue: queue(), max_bytes: usize::MAX }).await.expect("it exists");
    let lags = rig.query(ListLags { tenant, queue: None, limit: 9, clearance: Default::default() }).await;
    let page = SummaryPage {
        tenant,
        namespace: None,
        task: None,
        page: Page { offset: 0, limit: 9 },
        clearance: Default::default(),
    };
    let summaries = rig.query(ListSummaries { page }).await;
    for counts in [found.0.counts, found.1[0].counts, lags[0].counts, summaries[0].counts] {
        assert_eq!((counts.total, counts.pending), (total, pending));
    }
    assert_eq!((found.1[0].oldest_us.is_some(), lags[0].lag_us.is_some()), (is_behind, is_behind));
    for group in [None, Some("g".into())] {
        let depth =
            rig.query(GetDepth { tenant, queue: queue(), group, max_bytes: usize::MAX }).await.expect("it exists");
        assert_eq!(depth.pending, Vec::from_iter(is_behind.then(|| ("Default".into(), pending))));
    }
    let page = PositionsPage { tenant, group: Some("g".into()), after: PartitionPageKey::default(), limit: 9 };
    let positions = rig.query(ListPositions { page }).await;
    assert_eq!((positions.rows[0].pending, positions.rows[0].age_us.is_some()), (pending, is_behind));
    let page = SurveyPage { after: Default::default(), limit: 9, measured: Vec::new(), only: None };
    let survey = rig.query(SurveyPartitions { page }).await;
    let backlogs = survey.groups.iter().filter(|group| &*group.group == "g").map(|group| group.backlog.pending);
    assert_eq!(backlogs.sum::<u64>(), pending);
}

pub async fn messages_are_counted_up_to_the_readable_end(rig: &Rig) {
    let partition = rig.partition("q").await;
    let mut expect = None;
    let mut move_to = async |next| {
        let cursors = vec![CursorWrite { expect: expect.replace(1), ..cursor(&partition, "g", next) }];
        assert_eq!(rig.commit(Batch { cursors, ..Batch::default() }).await.cursors, [true]);
    };
    move_to(1).await;
    // A transaction is open from 3 on, with another producer's records behind it.
    commit(rig, segment(&partition, [0, 8], 3, 8)).await;
    assert_counts(rig, 3, 2).await;
    move_to(6).await;
    assert_counts(rig, 3, 0).await;
    commit(rig, segment(&partition, [8, 9], 9, 8)).await;
    for (next, pending) in [(6, 2), (8, 0), (9, 0)] {
        move_to(next).await;
        assert_counts(rig, 8, pending).await;
    }
    let entries = vec![ChangedEntry { queue: "q".into(), since_us: None, after: 0, limit: 9 }];
    let entries = rig.query(ListChanged { tenant: TENANT, entries }).await.entries;
    assert_eq!(entries[0].as_ref().map(|rows| rows[0].next), Some(8));
}

pub async fn a_start_by_time_takes_in_the_transactions_that_were_open_then(rig: &Rig) {
    let partition = rig.partition("q").await;
    commit(rig, segment(&partition, [0, 8], 3, 3)).await;
    let seek = async |to| {
        let action = GroupAction::Seek { partition: None, to };
        let change = GroupChange { tenant: TENANT, group: "h".into(), queue: Some("q".into()), action };
        rig.admin(Admin::Group(GroupStep { change, after: None, limit: 1 })).await;
        rig.cursor_now(partition.id, "h").await.expect("it was moved").next
    };
    assert_eq!(seek(SeekTarget::End).await, 3);
    rig.sql("UPDATE @segment SET stamp_us = 1");
    commit(rig, segment(&partition, [8, 9], 9, 8)).await;
    assert_eq!(rig.load(Load::OffsetAt { partition: partition.id, stamp_us: 2 }).await, Loaded::Offset(3));
    assert_eq!((seek(SeekTarget::Time(2)).await, seek(SeekTarget::End).await), (3, 9));
    let (queue, group, mode) = (partition.queue, "g".into(), "timestamp".into());
    rig.create(vec![Create::Group { queue, group, mode, from_us: Some(2), conflation: false }]).await;
    assert_counts(rig, 8, 5).await;
    assert_eq!(retain(rig, &partition, None, Some(0)).await, 0);
}
