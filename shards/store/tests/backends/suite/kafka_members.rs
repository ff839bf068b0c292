//! Takeovers of Kafka's groups, and the snapshots of their members.

use std::sync::Arc;

use queen_contracts::queries::{
    reads::{HasSnapshot, ListUnattended},
    writes::TakeGroup,
};
use queen_model::kafka::groups::{GroupId, GroupJob, GroupOutcome, GroupWrite, Presence, TakenGroup, Takeover};
use queen_testing::short_or_long;

use super::transactions::for_group;
use crate::rig::{Rig, TENANT};

fn group(name: &str) -> GroupId {
    GroupId { tenant: TENANT, name: name.into() }
}

async fn try_to_take(rig: &Rig, name: &str, fence: Option<i64>) -> Result<TakenGroup, i64> {
    rig.query(TakeGroup { takeover: Takeover { group: group(name), fence, by: "own".into() } }).await
}

async fn take(rig: &Rig, name: &str) -> TakenGroup {
    let found = rig.query(HasSnapshot { group: group(name) }).await;
    let taken = try_to_take(rig, name, None).await.expect("it is not fenced");
    assert_eq!(found, !taken.snapshot.is_empty());
    taken
}

/// Writes generation 7.
async fn write(rig: &Rig, name: &str, fence: Option<i64>, snapshot: Option<&[u8]>) -> GroupOutcome {
    let presence = Presence {
        state: "Stable".into(),
        members: 1,
        generation: 7,
        protocol_type: "consumer".into(),
        ..Presence::default()
    };
    let (group, snapshot) = (group(name), snapshot.map(Vec::from));
    let write = GroupWrite { group, fence, presence, renews_presence: true, snapshot, offsets: Vec::new() };
    for_group(rig, GroupJob::Write(write)).await
}

pub async fn a_snapshot_stays_until_it_is_replaced_or_removed(rig: &Rig) {
    let (mut taken, large) = (take(rig, "g").await, vec![0xa5; short_or_long(2 << 20, 16 << 20)]);
    assert_eq!((taken.generation, taken.snapshot.len()), (0, 0));
    for snapshot in [&b"\0members"[..], &large, b""] {
        write(rig, "g", taken.fence, Some(snapshot)).await;
        write(rig, "g", taken.fence, None).await;
        take(rig, "g").await;
        taken = take(rig, "g").await;
        assert!(taken.generation == 7 && taken.snapshot == snapshot);
        assert_eq!(rig.count("SELECT count(*) FROM @kafka_group WHERE members = 1"), 1, "the presence stays");
    }
}

pub async fn a_snapshot_ends_when_an_older_broker_writes_or_deletes_its_group(rig: &Rig) {
    for (sql, generation) in
        [("UPDATE @kafka_group SET generation = 8, written_us = written_us + 1", 8), ("DELETE FROM @kafka_group", 0)]
    {
        write(rig, "g", take(rig, "g").await.fence, Some(b"members")).await;
        rig.sql(sql);
        let taken = take(rig, "g").await;
        assert_eq!((taken.generation, taken.snapshot.len()), (generation, 0));
        write(rig, "g", taken.fence, None).await;
        assert_eq!(take(rig, "g").await.snapshot, b"", "a later write does not bring it back");
    }
}

pub async fn groups_with_snapshots_are_listed_for_their_own_broker_or_once_they_are_unattended(rig: &Rig) {
    for (name, snapshot) in [("a", &b"members"[..]), ("b", b""), ("c", b"members")] {
        write(rig, name, take(rig, name).await.fence, Some(snapshot)).await;
    }
    let list = async |after: Option<&str>, by: Option<&str>| {
        rig.query(ListUnattended { after: after.map(group), or_taken_by: by.map(Arc::from) }).await
    };
    assert_eq!(list(None, Some("own")).await, [group("a"), group("c")]);
    assert_eq!(list(Some("a"), Some("own")).await, [group("c")]);
    assert_eq!(list(None, None).await, []);
    rig.sql("UPDATE @kafka_group SET written_us = 1, snapshot_us = 1 WHERE name <> 'a'");
    assert_eq!(list(None, None).await, [group("c")]);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_deposed_coordinator_neither_writes_its_members_nor_takes_the_group_back() {
    Rig::on_postgres(async |rig| {
        try_to_take(rig, "g", Some(10)).await.expect("it is not fenced");
        try_to_take(rig, "g", Some(20)).await.expect("it is not fenced");
        write(rig, "g", Some(20), Some(b"new")).await;
        assert_eq!(write(rig, "g", Some(10), Some(b"old")).await, GroupOutcome::Fenced(20));
        for fence in [10, 20] {
            assert_eq!(try_to_take(rig, "g", Some(fence)).await, Err(20));
        }
        // A broker outside a cluster fences its own earlier coordinator.
        assert_eq!(
            take(rig, "g").await,
            TakenGroup { fence: Some(21), generation: 7, snapshot: b"new".into(), ..TakenGroup::default() }
        );
        assert_eq!(write(rig, "g", Some(20), Some(b"late")).await, GroupOutcome::Fenced(21));
        let of_another = ListUnattended { after: None, or_taken_by: Some("another".into()) };
        assert_eq!(rig.query(of_another).await, []);
    });
}
