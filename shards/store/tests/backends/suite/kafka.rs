//! Tails of segments, and the offsets of Kafka's groups.

use std::sync::Arc;

use queen_contracts::queries::reads::ListIdle;
use queen_model::{
    bundle::{Bundle, KeyChange, KeyExpectation, KeyExpiry, KeyWrite},
    kafka::groups::{CommittedOffset, GroupId, GroupJob, GroupOutcome, GroupWrite, OffsetWrite, Presence},
    key::KeyName,
    retention::Retain,
    row::PartitionRow,
    store::{Admin, AdminOutcome, Append, Batch, Load, Loaded, Work},
};

use crate::rig::{Rig, TENANT, append};

pub async fn retention_keeps_the_tails_back_to_a_snapshot(rig: &Rig) {
    let partition = rig.partition("q").await;
    let tails = [vec![], vec![1, 1, 1], vec![1, 1, 2], vec![1, 0, 3], vec![1, 0, 4]];
    for (base, tail) in (0..).zip(tails.clone()) {
        rig.commit(Batch { appends: vec![Append { tail, ..append(&partition, base, base + 1) }], ..Batch::default() })
            .await;
    }
    rig.sql("UPDATE @segment SET stamp_us = 1");
    let step = Retain {
        queue: partition.queue,
        after: 0,
        age_us: Some(1),
        consumed_age_us: None,
        letter_age_us: None,
        limit: 10,
    };
    rig.admin(Admin::Retain(step)).await;
    for _ in 0..2 {
        rig.admin(Admin::Reclaim { limit: 10 }).await;
        rig.sql("UPDATE @partition SET removable_us = 0");
    }
    assert_eq!(rig.count("SELECT count(*) FROM @segment"), 3);
    assert_eq!(rig.count("SELECT count(*) FROM @segment WHERE length(data) > 0"), 0);
    assert!(rig.partition_now(partition.id).await.expect("it exists").has_tail);
    let loaded = rig.load(Load::Tails { partition: partition.id, below: 5 }).await;
    assert_eq!(loaded, Loaded::Tails(tails[2..].iter().rev().cloned().collect()));
}

async fn commit(rig: &Rig, partition: &PartitionRow, fence: i64, next: u64) -> GroupOutcome {
    let offset = OffsetWrite {
        queue: partition.queue,
        index: 0,
        partition: Some(partition.id),
        offset: Some(CommittedOffset::bare(next)),
    };
    let group = GroupId { tenant: TENANT, name: "g".into() };
    let write = GroupWrite {
        group,
        fence: Some(fence),
        presence: Presence::default(),
        renews_presence: false,
        snapshot: None,
        offsets: vec![offset],
    };
    match rig.admin(Admin::KafkaGroups(Arc::new(GroupJob::Write(write)))).await {
        AdminOutcome::KafkaGroups(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

pub async fn a_commit_that_changes_nothing_writes_nothing(rig: &Rig) {
    let partition = rig.partition("q").await;
    commit(rig, &partition, 1, 5).await;
    let first = rig.cursor_now(partition.id, "g").await.expect("it was written");
    assert_eq!(
        commit(rig, &partition, 1, 5).await,
        GroupOutcome::Written { lacks_snapshot: false, changed: Vec::new() }
    );
    assert_eq!(rig.cursor_now(partition.id, "g").await, Some(first));
}

pub async fn a_group_that_has_moved_to_a_facade_is_not_idle(rig: &Rig) {
    let is_idle = async || {
        let idle = ListIdle { after: None, with_offsets_us: Some(3_600_000_000), without_offsets_us: 0 };
        !rig.query(idle).await.is_empty()
    };
    let put = async |key: &str, value: &str| {
        let name = KeyName { namespace: "queen-kafka".into(), key: key.into() };
        let change = KeyChange::Put { value: value.as_bytes().into(), expiry: KeyExpiry::Never };
        let keys = vec![KeyWrite { tenant: TENANT, name, expect: KeyExpectation::Any, change }];
        rig.run(Work::Bundles(vec![Bundle { keys, ..Bundle::default() }])).await.expect("it is written");
    };
    commit(rig, &rig.partition("q").await, 1, 5).await;
    rig.sql("UPDATE @kafka_group SET written_us = 1");
    assert!(is_idle().await);
    put("qk:group:g:q:0", r#"{"offset":6}"#).await;
    assert!(!is_idle().await, "it commits");
    rig.sql("UPDATE @key_value SET updated_us = 2");
    assert!(is_idle().await);
    put("qk:live:g", r#"{"v":1,"members":1,"state":"Stable","freshMs":3600000}"#).await;
    assert!(!is_idle().await, "it has members");
}

/// A commit that was on its way when its coordinator lost the group.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_commit_with_a_lower_fence_is_refused() {
    Rig::on_postgres(async |rig| {
        let partition = rig.partition("q").await;
        commit(rig, &partition, 1, 10).await;
        commit(rig, &partition, 2, 50).await;
        for next in [16, 50] {
            assert_eq!(commit(rig, &partition, 1, next).await, GroupOutcome::Fenced(2));
        }
        assert_eq!(rig.cursor_now(partition.id, "g").await.map(|cursor| cursor.next), Some(50));
    });
}

pub async fn configuring_a_topic_neither_brings_it_back_nor_changes_its_successor(rig: &Rig) {
    let id = rig.partition("q").await.queue;
    let configure = Admin::Configure { id, must_exist: true, tenant: TENANT, name: "q".into(), patch: Box::default() };
    assert!(matches!(rig.admin(configure.clone()).await, AdminOutcome::Configured(..)));
    rig.admin(Admin::Delete { tenant: TENANT, name: "q".into() }).await;
    assert_eq!(rig.admin(configure.clone()).await, AdminOutcome::Outdated);
    assert_eq!(rig.count("SELECT count(*) FROM @queue"), 0);
    rig.partition("q").await;
    assert_eq!(rig.admin(configure).await, AdminOutcome::Outdated);
}
