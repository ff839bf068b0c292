//! Where consumer groups are, and changes by operators.

use std::{collections::BTreeSet, sync::Arc};

use queen_contracts::queries::reads::ListPositions;
use queen_ids::TenantId;
use queen_model::{
    delay::Delay,
    expiries::Expiries,
    groups::{
        GroupAction, GroupChange, GroupChanged, GroupPosition, GroupStep, PartitionPageKey, Positions, PositionsPage,
        SeekTarget,
    },
    id::{PartitionId, QueueId},
    row::{Failures, QUEUE_MODE},
    store::{Admin, AdminOutcome, Batch, Create, Created, CursorWrite, LeaseWrite, Load, Loaded},
};

use crate::rig::{self, Rig, TENANT, cursor, id};

async fn positions(rig: &Rig, tenant: TenantId, group: Option<&str>, after: PartitionPageKey, limit: u32) -> Positions {
    let page = PositionsPage { tenant, group: group.map(Into::into), after, limit };
    rig.query(ListPositions { page }).await
}

fn brief(found: &Positions) -> Vec<(&str, &str, bool, u64)> {
    found.rows.iter().map(|row| (&*row.place.queue, &*row.group, row.has_cursor, row.pending)).collect()
}

async fn step(
    rig: &Rig,
    queue: Option<&str>,
    action: GroupAction,
    after: Option<Arc<str>>,
    limit: u32,
) -> GroupChanged {
    let change = GroupChange { tenant: TENANT, group: "g".into(), queue: queue.map(Into::into), action };
    match rig.admin(Admin::Group(GroupStep { change, after, limit })).await {
        AdminOutcome::Group(changed) => changed,
        other => panic!("{other:?}"),
    }
}

pub async fn change(rig: &Rig, queue: &str, action: GroupAction) -> GroupChanged {
    step(rig, Some(queue), action, None, 10).await
}

async fn seek(rig: &Rig, to: SeekTarget) -> GroupChanged {
    change(rig, "q", GroupAction::Seek { partition: None, to }).await
}

async fn next(rig: &Rig, partition: PartitionId) -> Option<u64> {
    rig.cursor_now(partition, "g").await.map(|row| row.next)
}

async fn register(rig: &Rig, queue: QueueId, from_us: i64) {
    let (group, mode) = ("g".into(), "all".into());
    rig.create(vec![Create::Group { queue, group, mode, from_us: Some(from_us), conflation: false }]).await;
}

pub async fn positions_show_every_group_in_every_partition_of_a_page(rig: &Rig) {
    let (one, two) = (rig.partition("one").await, rig.partition("two").await);
    let stamp_us = rig.append(&one, 0, 4).await.expect("stored");
    rig.append(&one, 4, 6).await.expect("stored");
    rig.append(&two, 0, 3).await.expect("stored");
    register(rig, two.queue, 0).await;
    let lease = id();
    let leased = CursorWrite {
        run_end: 2,
        lease: Some(LeaseWrite { id: lease, floor_us: 0, for_us: 60_000_000, length_us: None }),
        ..cursor(&one, "g", 1)
    };
    rig.commit(Batch { cursors: vec![leased], ..Batch::default() }).await;

    let all = positions(rig, TENANT, None, PartitionPageKey::default(), 10).await;
    let expected =
        [("one", QUEUE_MODE, false, 6), ("one", "g", true, 5), ("two", QUEUE_MODE, false, 3), ("two", "g", false, 3)];
    assert_eq!(brief(&all), expected);
    assert_eq!(all.end, None);
    assert!(all.rows.iter().all(|row| row.age_us.is_some_and(|age_us| (0..60_000_000).contains(&age_us))));
    assert_eq!(all.rows[1].oldest_us, Some(stamp_us));
    let GroupPosition { id, consumed, lease: held, is_leased, row, partition, .. } = &all.rows[1];
    assert_eq!((*id, *consumed, *held, *is_leased, &**partition), (one.id, 1, Some(lease), true, "Default"));
    assert_eq!((row, all.rows[3].row.as_ref().map(|row| &*row.mode)), (&None, Some("all")));

    let first = positions(rig, TENANT, Some("g"), PartitionPageKey::default(), 1).await;
    assert_eq!(brief(&first), [("one", "g", true, 5)]);
    let end = first.end.expect("the page is full");
    assert_eq!(end, all.rows[0].place);
    let second = positions(rig, TENANT, Some("g"), end.clone(), 1).await;
    assert_eq!(brief(&second), [("two", "g", false, 3)]);
    assert_eq!(brief(&positions(rig, TENANT, None, PartitionPageKey::end_of("one".into()), 5).await), expected[2..]);
    assert_eq!(positions(rig, TENANT, None, second.end.expect("full"), 1).await, Positions::default());
    assert_eq!(positions(rig, TenantId([9; 16]), None, PartitionPageKey::default(), 10).await, Positions::default());
}

pub async fn a_seek_moves_cursors_creates_missing_ones_and_ends_leases(rig: &Rig) {
    let one = rig.partition("q").await;
    let Created::Partition(two) = rig.create(vec![rig::partition(one.queue, "two")]).await.remove(0) else {
        panic!("a partition")
    };
    let other = rig.partition("other").await;
    for partition in [&one, &two, &other] {
        rig.append(partition, 0, 4).await.expect("stored");
    }
    let leased = |partition| CursorWrite {
        run_end: 4,
        lease: Some(LeaseWrite { id: id(), floor_us: 0, for_us: 60_000_000, length_us: Some(5) }),
        failures: Failures {
            offset: 3,
            count: 2,
            since_move: 2,
            expiries: Expiries::NONE.plus_run(4),
            delay: Delay { offset: 3, until_us: i64::MAX },
        },
        ..cursor(partition, "g", 3)
    };
    let mut cursors = vec![leased(&one), leased(&other), cursor(&one, "else", 3)];
    cursors.sort_by(|one, other| (one.partition, &one.group).cmp(&(other.partition, &other.group)));
    rig.commit(Batch { cursors, ..Batch::default() }).await;

    let changed = seek(rig, SeekTarget::Offset(1)).await;
    assert_eq!((changed.cursors, changed.registrations, changed.groups.len()), (2, 0, 1));
    let group = &changed.groups[0];
    assert_eq!((group.queue, &*group.queue_name, &*group.group, &group.row), (one.queue, "q", "g", &None));
    for partition in [&one, &two] {
        let row = rig.cursor_now(partition.id, "g").await.expect("there");
        assert_eq!((row.next, row.run_end, row.lease, row.failures), (1, 1, None, Failures::default()));
        assert_ne!(row.version, 1, "writes of who has not seen the change are refused");
    }
    for (partition, group) in [(&one, "else"), (&other, "g")] {
        assert_eq!(rig.cursor_now(partition.id, group).await.map(|row| (row.next, row.version)), Some((3, 1)));
    }
    let late = CursorWrite { expect: Some(1), version: 2, ..cursor(&one, "g", 4) };
    assert_eq!(rig.commit(Batch { cursors: vec![late], ..Batch::default() }).await.cursors, [false]);

    let partition = Some(Arc::from("two"));
    let again = change(rig, "q", GroupAction::Seek { partition, to: SeekTarget::End }).await;
    assert_eq!((next(rig, one.id).await, next(rig, two.id).await), (Some(1), Some(4)));
    assert!(again.groups[0].changed_us >= group.changed_us);
    let nowhere = GroupAction::Seek { partition: Some("none".into()), to: SeekTarget::End };
    assert_eq!(change(rig, "q", nowhere).await, GroupChanged::default());
    assert_eq!(change(rig, "none", GroupAction::StartFrom(0, Default::default())).await, GroupChanged::default());
}

pub async fn a_seek_to_a_time_finds_the_first_message_that_is_not_older(rig: &Rig) {
    let partition = rig.partition("q").await;
    let first_us = rig.append(&partition, 0, 4).await.expect("stored");
    let second_us = rig.append(&partition, 4, 6).await.expect("stored");
    let third_us = rig.append(&partition, 6, 9).await.expect("stored");
    let places = [
        (SeekTarget::Time(0), 0),
        (SeekTarget::Time(first_us), 0),
        (SeekTarget::Time(first_us + 1), 4),
        (SeekTarget::Time(second_us), 4),
        (SeekTarget::Time(third_us), 6),
        (SeekTarget::Time(third_us + 1), 9),
        (SeekTarget::End, 9),
        (SeekTarget::Offset(5), 5),
        (SeekTarget::Offset(u64::MAX), 9),
    ];
    for (to, expected) in places {
        assert_eq!(seek(rig, to).await.cursors, 1);
        assert_eq!(next(rig, partition.id).await, Some(expected), "{to:?}");
    }
}

pub async fn deleting_a_group_keeps_its_registration_if_asked_to(rig: &Rig) {
    let partition = rig.partition("q").await;
    rig.append(&partition, 0, 4).await.expect("stored");
    register(rig, partition.queue, 0).await;
    rig.commit(Batch { cursors: vec![cursor(&partition, "g", 4), cursor(&partition, "h", 4)], ..Batch::default() })
        .await;

    let kept = change(rig, "q", GroupAction::Delete { registration: false }).await;
    assert_eq!((kept.cursors, kept.registrations), (1, 0));
    assert!(kept.groups[0].row.is_some());
    assert_eq!(rig.cursor_now(partition.id, "g").await, None);
    assert!(rig.cursor_now(partition.id, "h").await.is_some());
    let moved = change(rig, "q", GroupAction::StartFrom(77, Default::default())).await;
    assert_eq!((moved.cursors, moved.registrations), (0, 1));
    let row = moved.groups[0].row.as_ref().expect("registered");
    assert_eq!((row.from_us, &*row.mode), (77, "timestamp"));
    let gone = change(rig, "q", GroupAction::Delete { registration: true }).await;
    assert_eq!((gone.cursors, gone.registrations, &gone.groups[0].row), (0, 1, &None));
    assert_eq!(change(rig, "q", GroupAction::Delete { registration: true }).await, GroupChanged::default());
}

pub async fn a_change_on_all_queues_goes_through_them_by_name(rig: &Rig) {
    for name in ["c", "a", "d", "b"] {
        let partition = rig.partition(name).await;
        if name != "b" {
            rig.commit(Batch { cursors: vec![cursor(&partition, "g", 0)], ..Batch::default() }).await;
        }
    }
    let delete = || GroupAction::Delete { registration: true };
    let first = step(rig, None, delete(), None, 2).await;
    assert_eq!((first.cursors, first.next.as_deref()), (1, Some("b")));
    let second = step(rig, None, delete(), first.next, 3).await;
    let changed: BTreeSet<_> = second.groups.iter().map(|group| &*group.queue_name).collect();
    assert_eq!(changed, BTreeSet::from(["c", "d"]));
    assert_eq!(second.next, None);
}

/// Only where several brokers share a database.
pub async fn other_brokers_find_changed_groups(rig: &Rig) {
    let partition = rig.partition("q").await;
    register(rig, partition.queue, 0).await;
    let changed = async |since_us| match rig.load(Load::Changed { since_us, limit: 10_000, queues: None }).await {
        Loaded::Changed { groups, .. } => groups,
        other => panic!("{other:?}"),
    };
    assert_eq!(changed(0).await, []);
    let first = seek(rig, SeekTarget::End).await.groups;
    let expected = if rig.database.is_shared() { first.clone() } else { Vec::new() };
    assert_eq!(changed(first[0].changed_us).await, expected);
    assert_eq!(changed(first[0].changed_us + 1).await, []);
    let second = seek(rig, SeekTarget::End).await.groups;
    if rig.database.is_shared() {
        assert!(second[0].changed_us > first[0].changed_us);
        assert_eq!(changed(0).await, second, "the latest change counts");
    }
}
