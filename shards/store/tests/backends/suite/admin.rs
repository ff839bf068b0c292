//! Configuring, deleting, extending leases; declarations of ephemeral queues.

use queen_contracts::{
    queries::{
        reads::{ListQueues, LoadDeclarations},
        writes::{Declare, Undeclare},
    },
    store::Declaration,
};
use queen_ids::{QueueKey, TenantId};
use queen_model::{
    options::{Change, OptionsPatch, QueueOptions},
    row::QueueRow,
    store::{Admin, AdminOutcome, Batch, Created, CursorWrite, LeaseWrite, Load, Loaded},
};

use crate::rig::{self, Rig, TENANT, cursor, id};

async fn configure(rig: &Rig, name: &str, patch: OptionsPatch) -> QueueRow {
    let admin =
        Admin::Configure { id: id(), must_exist: false, tenant: TENANT, name: name.into(), patch: Box::new(patch) };
    match rig.admin(admin).await {
        AdminOutcome::Configured(row, _) => row,
        other => panic!("{other:?}"),
    }
}

pub async fn configuring_creates_a_queue_and_later_changes_only_the_given_options(rig: &Rig) {
    let patch = OptionsPatch { lease_s: Change::Set(7), namespace: Change::Set("n".into()), ..OptionsPatch::default() };
    let made = configure(rig, "q", patch).await;
    assert_eq!(made.options, QueueOptions { lease_s: 7, ..QueueOptions::default() });
    let patch = OptionsPatch { retry_limit: Change::Set(-3), max_wait_s: Change::Set(9), ..OptionsPatch::default() };
    let changed = configure(rig, "q", patch).await;
    assert_eq!(changed.options, QueueOptions { lease_s: 7, retry_limit: -3, max_wait_s: 9, ..QueueOptions::default() });
    assert_eq!((changed.id, &*changed.namespace, changed.created_us), (made.id, "n", made.created_us));
    let loaded = rig.load(Load::Queue { tenant: TENANT, name: "q".into() }).await;
    assert_eq!(loaded, Loaded::Queue(Some((changed.clone(), Vec::new()))));
    assert_eq!(
        rig.load(Load::RetentionQueues { after: Default::default() }).await,
        Loaded::Queues(vec![(changed, Vec::new())])
    );
    let replaced = configure(rig, "q", OptionsPatch { replace: true, ..OptionsPatch::default() }).await;
    assert_eq!((replaced.options, &*replaced.namespace), (QueueOptions::default(), ""));
    assert_eq!(rig.load(Load::RetentionQueues { after: Default::default() }).await, Loaded::Queues(Vec::new()));
}

pub async fn deleting_a_queue_removes_everything_in_it(rig: &Rig) {
    let partition = rig.partition("q").await;
    let other = rig.partition("other").await;
    rig.append(&partition, 0, 2).await.expect("stored");
    rig.append(&other, 0, 2).await.expect("stored");
    let cursors = vec![cursor(&partition, "g", 1), cursor(&other, "g", 1)];
    rig.commit(Batch { cursors, ..Batch::default() }).await;

    let delete = Admin::Delete { tenant: TENANT, name: "q".into() };
    assert_eq!(rig.admin(delete.clone()).await, AdminOutcome::Deleted(Some(partition.queue)));
    assert_eq!(rig.admin(delete).await, AdminOutcome::Deleted(None));
    assert_eq!(rig.load(Load::Queue { tenant: TENANT, name: "q".into() }).await, Loaded::Queue(None));
    assert_eq!(rig.load(Load::PartitionById(partition.id)).await, Loaded::PartitionById(None));
    assert_eq!(rig.cursor_now(partition.id, "g").await, None);
    assert_eq!(rig.append(&partition, 2, 3).await, None, "nothing can be appended any more");
    let segments = Load::Segments { partition: partition.id, from: 0, max_bytes: 1000, limit: 10 };
    assert_eq!(rig.load(segments).await, Loaded::Segments(Vec::new()));
    assert_eq!(rig.partition_now(other.id).await.map(|row| row.next), Some(2), "the other queue is as it was");
    assert!(rig.cursor_now(other.id, "g").await.is_some());
    let again = rig.partition("q").await;
    assert_ne!(again.id, partition.id);
    assert_eq!(again.next, 0);
}

pub async fn a_wide_queue_takes_no_writes_once_it_is_deleted(rig: &Rig) {
    let queue = rig.queue("q").await.id;
    let mut created = rig.create((0..600).map(|name| rig::partition(queue, &name.to_string())).collect()).await;
    let Some(Created::Partition(last)) = created.pop() else { panic!("created") };
    let first = cursor(&last, "g", 0);
    let moved = CursorWrite { expect: Some(first.version), ..cursor(&last, "g", 1) };
    assert_eq!(rig.commit(Batch { cursors: vec![first], ..Batch::default() }).await.cursors, [true]);

    rig.admin(Admin::Delete { tenant: TENANT, name: "q".into() }).await;
    let (appends, cursors) = (vec![rig::append(&last, 0, 1)], vec![moved, cursor(&last, "h", 0)]);
    let late = rig.commit(Batch { appends, cursors, ..Batch::default() }).await;
    assert_eq!((late.stamps, late.cursors), (vec![None], vec![false; 2]));
    assert_eq!(rig.partition_now(last.id).await, None);
    rig.until_count("SELECT (SELECT count(*) FROM @partition) + (SELECT count(*) FROM @cursor)", 0).await;
}

pub async fn extending_covers_every_live_lease_of_the_id_and_shortens_none(rig: &Rig) {
    extend_a_lease(rig, ["one", "two", "three"], false).await;
    extend_a_lease(rig, ["four", "five", "six"], true).await;
}

async fn extend_a_lease(rig: &Rig, [one, two, three]: [&str; 3], names_cursors: bool) {
    let (one, two, three) = (rig.partition(one).await, rig.partition(two).await, rig.partition(three).await);
    let lease = id();
    let leased = |partition, id, floor_us, for_us| CursorWrite {
        lease: Some(LeaseWrite { id, floor_us, for_us, length_us: Some(60_000_000) }),
        ..cursor(partition, "g", 0)
    };
    let far_us = 9_000_000_000_000_000;
    let mut cursors =
        vec![leased(&one, lease, 0, 60_000_000), leased(&two, lease, far_us, 0), leased(&three, lease, 0, -1)];
    cursors.push(CursorWrite { group: "other".into(), ..leased(&one, id(), 0, 60_000_000) });
    cursors.sort_by(|one, other| (one.partition, &one.group).cmp(&(other.partition, &other.group)));
    let names: Vec<_> = cursors.iter().map(|cursor| (cursor.partition, cursor.group.clone())).collect();
    rig.commit(Batch { cursors, ..Batch::default() }).await;

    let among: Vec<_> = names.into_iter().filter(|_| names_cursors).collect();
    let extend = |tenant, lease| Admin::Extend { tenant, lease, among: among.clone(), for_us: 600_000_000 };
    let AdminOutcome::Extended { now_us, cursors } = rig.admin(extend(TENANT, lease)).await else { panic!("extended") };
    let mut ends: Vec<_> =
        cursors.iter().map(|cursor| (cursor.partition, cursor.lease.expect("kept").until_us)).collect();
    ends.sort_unstable();
    let mut expected = [(one.id, now_us + 600_000_000), (two.id, far_us)];
    expected.sort_unstable();
    assert_eq!(ends, expected);
    for cursor in &cursors {
        assert_ne!(cursor.version, 1, "the log must see that it changed");
        assert_eq!(cursor.lease.expect("kept").length_us, Some(600_000_000));
        assert_eq!(rig.cursor_now(cursor.partition, "g").await.as_ref(), Some(cursor));
    }
    for nobody in [extend(TenantId([9; 16]), lease), extend(TENANT, id())] {
        assert!(
            matches!(rig.admin(nobody).await, AdminOutcome::Extended { now_us, cursors } if now_us > 0 && cursors.is_empty())
        );
    }
}

pub async fn declarations_are_stored_replaced_and_deleted(rig: &Rig) {
    let key = |queue: &str| QueueKey { tenant: TENANT, queue: queue.to_owned() };
    let declare = async |queue: &str, options: &str| {
        let declaration = Declaration {
            key: key(queue),
            options_json: Some(options.into()),
            updated_at_ms: 0,
            origin: String::new(),
        };
        rig.query(Declare { declaration, is_amendment: false }).await.updated_at_ms
    };
    declare("näme ' %", "{}").await;
    let kept_ms = declare("näme ' %", "{ \"maxLength\": 10 }").await;
    declare("other", "{}").await;
    let removed = async |queue: &str| {
        let (was_declared, removed_ms) = rig.query(Undeclare { key: key(queue) }).await;
        (was_declared, removed_ms >= kept_ms)
    };
    assert_eq!(removed("other").await, (true, true));
    assert_eq!(removed("other").await, (false, true));
    let held = rig.query(LoadDeclarations).await;
    let expected = Declaration {
        key: key("näme ' %"),
        options_json: Some("{ \"maxLength\": 10 }".into()),
        updated_at_ms: kept_ms,
        origin: String::new(),
    };
    assert_eq!(held, [expected]);
    assert!(kept_ms > 1_700_000_000_000);
}

pub async fn no_rows_remain_of_a_deleted_queue(rig: &Rig) {
    let partition = rig.partition("q").await;
    rig.append(&partition, 0, 2).await.expect("stored");
    let letter = queen_model::row::DeadLetter {
        id: id(),
        partition: partition.id,
        offset: 0,
        group: "g".into(),
        transaction_id: "t".into(),
        error: "e".into(),
        retries: 0,
        record: Vec::new(),
        encrypted_in: None,
    };
    let batch = Batch { cursors: vec![cursor(&partition, "g", 1)], dead: vec![(0, letter)], ..Batch::default() };
    assert_eq!(rig.commit(batch).await.cursors, [true]);
    rig.admin(Admin::Delete { tenant: TENANT, name: "q".into() }).await;
    // Segments may be removed a moment later.
    let mut left = u64::MAX;
    for _ in 0..600 {
        left = rig.count(
            "SELECT (SELECT count(*) FROM @segment) + (SELECT count(*) FROM @cursor)
            + (SELECT count(*) FROM @dead_letter) + (SELECT count(*) FROM @partition) + (SELECT count(*) FROM @queue)",
        );
        if left == 0 {
            break;
        }
        queen_runtime::sleep(std::time::Duration::from_millis(50)).await;
    }
    assert_eq!(left, 0);
    let queues = rig
        .query(ListQueues { tenant: rig::TENANT, after: None, max_bytes: usize::MAX, clearance: Default::default() })
        .await;
    assert_eq!(queues, []);
}
