//! Retention. To let time pass, the tests change the times in the tables.

use std::time::{Duration, Instant};

use queen_model::{
    id::PartitionId,
    retention::{Retain, StartChange},
    row::PartitionRow,
    store::{Admin, AdminOutcome, Batch, Create, Created, CursorWrite, Load, Loaded},
};
use queen_testing::{TIMEOUT, short_or_long};

use crate::{
    mode::APART,
    rig::{Rig, STORED_BYTES, TENANT, all_segments, cursor, partition},
};

const HOUR_US: i64 = 3_600_000_000;

/// Creates a partition with segments of three messages each, with these ages in hours.
pub async fn aged(rig: &Rig, name: &str, ages_h: &[i64]) -> PartitionRow {
    let partition = rig.partition(name).await;
    for (at, age_h) in (0..).zip(ages_h) {
        rig.append(&partition, at * 3, at * 3 + 3).await.expect("stored");
        rig.sql(&format!(
            "UPDATE @segment SET stamp_us = stamp_us - {} WHERE base = {} AND partition_id = (
                SELECT p.id FROM @partition p JOIN @queue q ON q.id = p.queue_id WHERE q.name = '{name}')",
            age_h * HOUR_US,
            at * 3
        ));
    }
    partition
}

pub async fn step(rig: &Rig, partition: &PartitionRow, age_h: Option<i64>, consumed_h: Option<i64>) -> AdminOutcome {
    let hours = |age: Option<i64>| age.map(|hours| hours * HOUR_US);
    let retain = Retain {
        queue: partition.queue,
        after: 0,
        age_us: hours(age_h),
        consumed_age_us: hours(consumed_h),
        letter_age_us: None,
        limit: 100,
    };
    rig.admin(Admin::Retain(retain)).await
}

pub fn moved_start(partition: &PartitionRow, before: u64, after: u64) -> AdminOutcome {
    AdminOutcome::Retained {
        starts: vec![StartChange { partition: partition.id, before, after }],
        resume_after: None,
        jumps: None,
    }
}

/// Runs a step that frees space. Returns whether there may be more.
pub async fn reclaim(rig: &Rig, limit: u32) -> bool {
    match rig.admin(Admin::Reclaim { limit }).await {
        AdminOutcome::Reclaimed { more } => more,
        other => panic!("{other:?}"),
    }
}

/// Frees all space, as it is once the delay for removing rows has passed.
pub async fn reclaim_all(rig: &Rig, limit: u32) {
    for _ in 0..2 {
        while reclaim(rig, limit).await {}
        rig.sql("UPDATE @partition SET removable_us = 0");
    }
}

pub async fn bases(rig: &Rig, partition: PartitionId) -> Vec<u64> {
    match rig.load(all_segments(partition, 0)).await {
        Loaded::Segments(rows) => rows.iter().map(|row| row.base).collect(),
        other => panic!("{other:?}"),
    }
}

pub async fn old_messages_are_hidden_at_once_and_removed_later(rig: &Rig) {
    let partition = aged(rig, "q", &[5, 4, 3, 0]).await;
    let moved = step(rig, &partition, Some(4), None).await;
    assert_eq!(moved, moved_start(&partition, 0, 6));
    assert_eq!(bases(rig, partition.id).await, [6, 9]);
    let now = rig.partition_now(partition.id).await.expect("there");
    assert_eq!((now.log_start, now.next), (6, 12));
    assert_eq!(rig.load(Load::OffsetAt { partition: partition.id, stamp_us: 0 }).await, Loaded::Offset(6));
    let nothing = AdminOutcome::Retained { starts: Vec::new(), resume_after: None, jumps: None };
    assert_eq!(step(rig, &partition, Some(4), None).await, nothing);
    for _ in 0..2 {
        reclaim(rig, 100).await;
        let rows = if rig.database.is_shared() { 4 } else { 2 };
        assert_eq!(rig.count("SELECT count(*) FROM @segment"), rows, "another broker's append may still need them");
    }
    reclaim_all(rig, 100).await;
    assert_eq!(rig.count("SELECT count(*) FROM @segment"), 2);
    assert_eq!(bases(rig, partition.id).await, [6, 9]);
}

pub async fn the_newest_segment_is_emptied_and_still_guards_the_head(rig: &Rig) {
    let partition = aged(rig, "q", &[5, 4]).await;
    let moved = step(rig, &partition, Some(1), None).await;
    assert_eq!(moved, moved_start(&partition, 0, 6));
    reclaim_all(rig, 100).await;
    assert_eq!(rig.count("SELECT count(*) FROM @segment"), 1);
    assert_eq!(rig.count(STORED_BYTES), 0);
    let now = rig.partition_now(partition.id).await.expect("there");
    assert_eq!((now.log_start, now.next), (6, 6));
    assert_eq!(bases(rig, partition.id).await, [0; 0]);
    assert_eq!(rig.append(&partition, 0, 1).await, None, "the old head is stale");
    assert_eq!(rig.append(&partition, 3, 4).await, None);
    assert!(rig.append(&partition, 6, 7).await.is_some());
    assert_eq!(bases(rig, partition.id).await, [6]);
}

pub async fn consumed_messages_are_removed_once_every_group_is_past_them(rig: &Rig) {
    let partition = aged(rig, "q", &[5, 4, 3]).await;
    let nothing = AdminOutcome::Retained { starts: Vec::new(), resume_after: None, jumps: None };
    assert_eq!(step(rig, &partition, None, Some(1)).await, nothing, "no group, nothing consumed");
    let cursors = vec![cursor(&partition, "fast", 9), cursor(&partition, "slow", 4)];
    rig.commit(Batch { cursors, ..Batch::default() }).await;
    let moved = step(rig, &partition, None, Some(1)).await;
    assert_eq!(moved, moved_start(&partition, 0, 3));
    let on = CursorWrite { expect: Some(1), version: 2, ..cursor(&partition, "slow", 9) };
    rig.commit(Batch { cursors: vec![on], ..Batch::default() }).await;
    let registered = Create::Group {
        queue: partition.queue,
        group: "not yet here".into(),
        mode: "all".into(),
        from_us: Some(0),
        conflation: false,
    };
    rig.create(vec![registered]).await;
    assert_eq!(step(rig, &partition, None, Some(1)).await, nothing, "the new group has not consumed anything");
    rig.sql(&format!("UPDATE @queue_group SET from_us = {}", i64::MAX));
    let moved = step(rig, &partition, None, Some(1)).await;
    assert_eq!(moved, moved_start(&partition, 3, 9));
}

pub async fn limited_steps_go_on_until_every_partition_is_done(rig: &Rig) {
    let queue = aged(rig, "q", &[5; 7]).await.queue;
    for name in ["a", "b", "c", "d"] {
        let created = rig.create(vec![partition(queue, name)]).await;
        let [Created::Partition(row)] = &created[..] else { panic!("{created:?}") };
        rig.append(row, 0, 1).await.expect("stored");
    }
    let (mut removed, mut next) = (0, Some(0));
    while let Some(after) = next {
        let retain = Retain { queue, after, age_us: Some(0), consumed_age_us: None, letter_age_us: None, limit: 2 };
        let AdminOutcome::Retained { starts, resume_after, .. } = rig.admin(Admin::Retain(retain)).await else {
            panic!("retained")
        };
        assert!(starts.len() <= 2 && starts.iter().all(|start| start.after - start.before <= 6), "{starts:?}");
        removed += starts.iter().map(|start| start.after - start.before).sum::<u64>();
        next = resume_after;
    }
    assert_eq!(removed, 25);
    reclaim_all(rig, 2).await;
    assert_eq!(rig.count("SELECT count(*) FROM @segment"), 5);
}

pub async fn large_segments_lose_their_data_at_once_and_eight_mebibytes_at_a_time(rig: &Rig) {
    let partition = rig.partition("q").await;
    rig.append_mebibytes(&partition, 0..20).await;
    rig.sql("UPDATE @segment SET stamp_us = 1");
    step(rig, &partition, Some(1), None).await;
    if rig.count(APART) == 0 {
        for (left, more) in [(12, true), (4, true), (0, false)] {
            assert_eq!(reclaim(rig, 1000).await, more);
            assert_eq!(rig.count("SELECT count(*) FROM @segment WHERE length(data) > 0"), left);
        }
    } else {
        // A body outside its row is not touched, so a step may take more of them.
        while reclaim(rig, 100).await {}
    }
    assert_eq!((rig.count(STORED_BYTES), rig.count(APART)), (0, 0));
    assert_eq!(rig.append(&partition, 3, 4).await, None, "an old head is stale");
    reclaim_all(rig, 100).await;
    assert_eq!(rig.count("SELECT count(*) FROM @partition WHERE removed_start = 20"), 1);
}

pub async fn a_large_queue_is_gone_at_once_and_its_segments_follow_in_steps(rig: &Rig) {
    let (large, other) = (rig.partition("large").await, rig.partition("other").await);
    let steps = short_or_long(2, 5);
    rig.append_mebibytes(&large, 0..8 * steps).await;
    rig.append(&other, 0, 1).await.expect("stored");
    if rig.database.is_shared() {
        rig.sql(
            "CREATE TABLE @removal (xid int8 DEFAULT txid_current());
             CREATE FUNCTION @note() RETURNS trigger LANGUAGE plpgsql
                 AS 'BEGIN INSERT INTO @removal DEFAULT VALUES; RETURN NULL; END';
             CREATE TRIGGER note AFTER DELETE ON @segment FOR EACH ROW EXECUTE FUNCTION @note()",
        );
    }
    rig.admin(Admin::Delete { tenant: TENANT, name: "large".into() }).await;
    assert_eq!(rig.partition("large").await.next, 0);
    let deadline = Instant::now() + TIMEOUT;
    while rig.count("SELECT count(*) FROM @segment") > 1 {
        assert!(Instant::now() < deadline, "the segments are still there");
        queen_runtime::sleep(Duration::from_millis(20)).await;
    }
    // A unit test counts the steps on SQLite, which does not show its transactions.
    if rig.database.is_shared() {
        assert_eq!(rig.count("SELECT count(DISTINCT xid) FROM @removal"), steps);
    }
    assert_eq!(bases(rig, other.id).await, [0]);
}
