//! Starts that clients move, and retention by size.

use std::sync::Arc;

use queen_contracts::queries::reads::FindSegmentAt;
use queen_model::{
    id::{PartitionId, QueueId},
    kafka::time::TimeTarget,
    options::{Change, OptionsPatch, QueueOptions, TopicOptions, TopicPatch},
    retention::{QUEUES_PER_PAGE, QueueName, RecordDeletion, Retain, StartChange, Trim, Trimmed},
    row::PartitionRow,
    store::{Admin, AdminOutcome, Append, Batch, Create, Load, Loaded},
};
use queen_testing::Random;

use super::retain::{bases, reclaim, reclaim_all};
use crate::rig::{BODY_BYTES, Rig, STORED_BYTES, TENANT, append, body, id};

pub async fn delete_below(rig: &Rig, partition: PartitionId, start: u64) -> Option<(u64, u64)> {
    let queue = QueueName { id: id(), tenant: TENANT, name: "q".into() };
    match rig.admin(Admin::DeleteRecords(Arc::new(RecordDeletion { queue, starts: vec![(partition, start)] }))).await {
        AdminOutcome::RecordsDeleted(_, starts, _) => starts.first().map(|change| (change.before, change.after)),
        other => panic!("{other:?}"),
    }
}

pub async fn configure(rig: &Rig, patch: OptionsPatch) {
    rig.admin(Admin::Configure { id: id(), must_exist: false, tenant: TENANT, name: "q".into(), patch: patch.into() })
        .await;
}

pub fn size_limit(bytes: i64) -> OptionsPatch {
    OptionsPatch { retention_bytes: Change::Set(bytes), ..OptionsPatch::default() }
}

pub async fn trim(rig: &Rig, partition: &PartitionRow, limit: u32) -> Option<Trimmed> {
    match rig.admin(Admin::Trim(Trim { queue: partition.queue, partitions: vec![partition.id], limit })).await {
        AdminOutcome::Trimmed(trimmed) => trimmed,
        other => panic!("{other:?}"),
    }
}

pub async fn commit(rig: &Rig, append: Append) {
    rig.commit(Batch { appends: vec![append], ..Batch::default() }).await.stamps[0].expect("stored");
}

pub async fn a_start_moves_forward_only_and_not_beyond_the_end(rig: &Rig) {
    let partition = rig.partition("q").await;
    assert_eq!(delete_below(rig, partition.id, 1).await, Some((0, 0)));
    for base in [0, 5] {
        rig.append(&partition, base, base + 5).await.expect("stored");
    }
    for (start, change) in [(11, (0, 0)), (7, (0, 7)), (7, (7, 7)), (2, (7, 7)), (10, (7, 10))] {
        assert_eq!(delete_below(rig, partition.id, start).await, Some(change));
    }
    assert_eq!(delete_below(rig, id(), 1).await, None);
    reclaim_all(rig, 100).await;
    assert_eq!(rig.count(STORED_BYTES), 0, "a queue needs no retention for that");
    assert!(rig.append(&partition, 10, 11).await.is_some());
}

pub async fn a_segment_that_holds_the_start_stays_until_it_has_aged(rig: &Rig) {
    let partition = rig.partition("q").await;
    for base in [0, 5] {
        commit(rig, Append { data: body(base, 5000), ..append(&partition, base, base + 5) }).await;
    }
    delete_below(rig, partition.id, 7).await;
    reclaim_all(rig, 100).await;
    assert_eq!(bases(rig, partition.id).await, [5]);
    assert_eq!(rig.count(STORED_BYTES), body(5, 5000).len() as u64);
    assert_eq!(rig.load(Load::OffsetAt { partition: partition.id, stamp_us: 0 }).await, Loaded::Offset(7));
    let step = Retain {
        queue: partition.queue,
        after: 0,
        age_us: Some(0),
        consumed_age_us: None,
        letter_age_us: None,
        limit: 10,
    };
    let starts = vec![StartChange { partition: partition.id, before: 7, after: 10 }];
    assert_eq!(
        rig.admin(Admin::Retain(step)).await,
        AdminOutcome::Retained { starts, resume_after: None, jumps: None }
    );
    reclaim(rig, 100).await;
    assert_eq!(rig.count(STORED_BYTES), 0);
}

pub async fn a_search_by_time_also_gets_the_segment_behind_one_that_is_partly_deleted(rig: &Rig) {
    let partition = rig.partition("q").await;
    for (base, time_ms) in [(0, 90), (5, 10), (10, 40), (15, 50)] {
        commit(rig, Append { time_max_ms: Some(time_ms), ..append(&partition, base, base + 5) }).await;
    }
    let found = async |target| {
        let segments = rig.query(FindSegmentAt { partition: partition.id, target }).await;
        assert!(segments.iter().all(|it| it.row.data == *body(it.row.base, BODY_BYTES).contiguous()));
        segments.iter().map(|it| (it.row.base, it.log_start)).collect::<Vec<_>>()
    };
    assert_eq!(found(TimeTarget::From(30)).await, [(0, 0)]);
    delete_below(rig, partition.id, 2).await;
    assert_eq!(found(TimeTarget::From(30)).await, [(0, 2), (10, 2)]);
    assert_eq!(found(TimeTarget::Latest).await, [(0, 2), (15, 2)]);
}

pub async fn a_trim_obeys_the_limit_that_is_stored_now(rig: &Rig) {
    let partition = rig.partition("q").await;
    for base in 0..3 {
        rig.append(&partition, base, base + 1).await.expect("stored");
    }
    assert_eq!(trim(rig, &partition, 10).await, None);
    let policy = |policy: &str| TopicPatch {
        configs: vec![("cleanup.policy".into(), Some(policy.into()))],
        ..TopicPatch::default()
    };
    configure(rig, OptionsPatch { topic: policy("compact"), ..size_limit(1) }).await;
    assert_eq!(trim(rig, &partition, 10).await, None);
    configure(rig, OptionsPatch { topic: policy("compact,delete"), ..size_limit(i64::MAX) }).await;
    assert_eq!(trim(rig, &partition, 10).await, Some(Trimmed::default()));
    configure(rig, size_limit(1)).await;
    let starts = vec![StartChange { partition: partition.id, before: 0, after: 2 }];
    assert_eq!(trim(rig, &partition, 10).await, Some(Trimmed { starts, ..Trimmed::default() }), "the newest stays");
    rig.admin(Admin::Delete { tenant: TENANT, name: "q".into() }).await;
    assert_eq!(trim(rig, &partition, 10).await, None);
}

/// Compares the start after each trim with one that is computed from the sizes of all segments.
pub async fn trimming_keeps_the_newest_bytes_whatever_else_moves_the_start(rig: &Rig) {
    const LIMIT_BYTES: usize = 20_000;
    let (partition, mut random) = (rig.partition("q").await, Random::new(1));
    configure(rig, size_limit(LIMIT_BYTES as i64)).await;
    // Each segment has three messages.
    let (mut sizes, mut start, mut trims) = (Vec::<usize>::new(), 0, 0);
    for _ in 0..250 {
        let end = 3 * sizes.len() as u64;
        match random.below(40) {
            0..24 => {
                let data = body(end, 1 + random.below(4000));
                sizes.push(data.len());
                commit(rig, Append { data, ..append(&partition, end, end + 3) }).await;
            }
            24..27 => {
                start = end.min(start + random.below(12));
                delete_below(rig, partition.id, start).await;
            }
            27 => {
                // An older broker leaves the measured size as it is.
                start = end.min(start + random.below(12));
                rig.sql(&format!("UPDATE @partition SET log_start = {start}"));
            }
            28..32 => _ = reclaim(rig, 2).await,
            _ => {
                while !trim(rig, &partition, 3).await.expect("it has a limit").unfinished.is_empty() {}
                while sizes.iter().skip(start as usize / 3 + 1).sum::<usize>() >= LIMIT_BYTES {
                    (start, trims) = ((start / 3 + 1) * 3, trims + 1);
                }
                assert_eq!(rig.partition_now(partition.id).await.expect("there").log_start, start);
            }
        }
    }
    assert!(trims > 50, "only {trims} segments were trimmed");
}

pub async fn queues_with_retention_come_in_pages(rig: &Rig) {
    let topic = TopicOptions { configs: [("retention.bytes".into(), "5".into())].into(), ..TopicOptions::default() };
    let options = QueueOptions { retention_bytes: 5, topic: topic.into(), ..QueueOptions::default() };
    let create = |number: u32| {
        let (name, namespace, task, options) = (number.to_string().into(), "".into(), "".into(), options.clone());
        Create::Queue { id: id(), tenant: TENANT, name, namespace, task, options }
    };
    rig.create((0..=QUEUES_PER_PAGE).map(create).collect()).await;
    rig.queue("without").await;
    let loads: [fn(QueueId) -> Load; 2] =
        [|after| Load::RetentionQueues { after }, |after| Load::TopicsWithRetentionBytes { after }];
    for load in loads {
        let mut after = QueueId::default();
        for expected in [QUEUES_PER_PAGE as usize, 1] {
            let Loaded::Queues(page) = rig.load(load(after)).await else { panic!("queues") };
            assert_eq!(page.len(), expected);
            after = page[expected - 1].0.id;
        }
    }
}
