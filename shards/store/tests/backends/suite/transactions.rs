//! The rows of Kafka's transactional ids, and staged offsets.

use std::sync::Arc;

use queen_contracts::queries::reads::{HasSnapshot, ListGroups, ListIdle};
use queen_ids::TenantId;
use queen_model::{
    groups::{GroupAction, GroupChange, GroupStep},
    kafka::{
        groups::{CommittedOffset, GroupId, GroupJob, GroupOutcome, GroupWrite, OffsetRow, OffsetWrite, Presence},
        request::PartitionKey,
        transactions::{
            Decision::{self, Abort, Commit},
            ID_EXPIRY_US, PAGE_ROWS, ProducerEpoch, RowWrite, Serial, StagedOffsets, TransactionJob,
            TransactionOutcome, TransactionRow,
            TransactionState::{self, Empty, Ended, Ending, Open},
            TransactionalId,
        },
    },
    row::PartitionRow,
    store::{Admin, AdminOutcome, Load, Loaded},
};

use crate::rig::{Rig, TENANT, id};

pub fn named(name: &str) -> TransactionalId {
    TransactionalId { tenant: TENANT, name: name.into() }
}

/// A write of a row whose serial is 1.
pub fn row(name: &str, expect: Option<i64>, version: i64, state: TransactionState) -> RowWrite {
    let row = TransactionRow {
        version,
        producer: ProducerEpoch { id: 7, epoch: 0 },
        previous: None,
        has_timed_out: false,
        marker: ProducerEpoch::default(),
        serial: 1,
        state,
        timeout_ms: 1,
        started_us: 10,
        written_us: 20,
        partitions: [].into(),
        groups: [].into(),
    };
    RowWrite { id: named(name), expect, row }
}

pub async fn run(rig: &Rig, job: TransactionJob) -> TransactionOutcome {
    match rig.admin(Admin::KafkaTransactions(Arc::new(job))).await {
        AdminOutcome::KafkaTransactions(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

pub async fn write(rig: &Rig, writes: Vec<RowWrite>) -> Vec<bool> {
    match run(rig, TransactionJob::Write(writes)).await {
        TransactionOutcome::Written(written) => written,
        other => panic!("{other:?}"),
    }
}

pub async fn read(rig: &Rig, ids: Vec<TransactionalId>) -> Vec<Option<TransactionRow>> {
    match run(rig, TransactionJob::Read(ids)).await {
        TransactionOutcome::Rows(rows) => rows,
        other => panic!("{other:?}"),
    }
}

pub async fn a_transactions_row_comes_back_as_it_was_written(rig: &Rig) {
    let (name, topics) = ("a\0'\\é".repeat(170), [id(), id()]);
    let partitions = [(0, 0), (0, 1), (0, 99_999), (1, 5)];
    let mut expect = None;
    for (version, state) in (i64::MIN..).zip([Empty, Open, Ending(Commit), Ended(Commit), Ending(Abort), Ended(Abort)])
    {
        let row = TransactionRow {
            version,
            producer: ProducerEpoch { id: 1 << 62, epoch: 32_767 },
            previous: (state != Open).then_some(ProducerEpoch { id: 2, epoch: 3 }),
            has_timed_out: state == Ending(Abort),
            marker: ProducerEpoch { id: 4, epoch: 5 },
            serial: 6,
            state,
            timeout_ms: u32::MAX,
            started_us: 7,
            written_us: 8,
            partitions: partitions
                .map(|(topic, index)| (PartitionKey { topic: topics[topic], index }, format!("\"{topic}").into()))
                .into(),
            groups: ["g\0".into(), "\"é\\".into()].into(),
        };
        let new = RowWrite { id: named(&name), expect: expect.replace(version), row: row.clone() };
        assert_eq!(write(rig, vec![new]).await, [true]);
        let foreign = TransactionalId { tenant: TenantId([2; 16]), ..named(&name) };
        assert_eq!(read(rig, vec![foreign, named(&name), named("a")]).await, [None, Some(row), None]);
    }
}

pub async fn a_write_needs_the_version_that_it_expects_or_its_own(rig: &Rig) {
    let first = ["a", "b", "c"].map(|name| row(name, None, 1, Empty)).to_vec();
    let second = vec![
        row("a", Some(1), 2, Open),
        row("b", Some(9), 2, Open),
        row("c", None, 2, Open),
        row("d", Some(1), 2, Open),
        row("e", None, 2, Open),
    ];
    for (writes, written) in [(first, &[true; 3][..]), (second, &[true, false, false, false, true])] {
        for _ in 0..2 {
            assert_eq!(write(rig, writes.clone()).await, written);
        }
    }
    let rows = read(rig, ["a", "b", "c", "d", "e"].map(named).into()).await;
    let versions: Vec<_> = rows.iter().map(|row| row.as_ref().map(|row| row.version)).collect();
    assert_eq!(versions, [Some(2), Some(1), Some(1), None, Some(2)]);
}

pub async fn unfinished_transactions_are_counted_and_ids_are_listed_in_pages(rig: &Rig) {
    let none = run(rig, TransactionJob::Unfinished).await;
    assert!(matches!(none, TransactionOutcome::Unfinished { now_us: 1.., oldest_started_us: None, .. }), "{none:?}");
    let (other, name) = (TenantId([2; 16]), |number: usize| format!("{number:04}"));
    let mut writes: Vec<_> = (0..=PAGE_ROWS).map(|number| row(&name(number), None, 1, Open)).collect();
    for (write, started_us) in writes.iter_mut().zip((0..9000).rev()) {
        write.row.started_us = started_us;
    }
    writes.push(row("ended", None, 1, Ended(Commit)));
    writes.push(RowWrite { id: TransactionalId { tenant: other, ..named("x") }, ..row("x", None, 1, Ending(Abort)) });
    write(rig, writes.clone()).await;
    let found = run(rig, TransactionJob::Unfinished).await;
    let TransactionOutcome::Unfinished { counts, oldest_started_us, first_due, .. } = found else {
        panic!("{found:?}")
    };
    assert_eq!((counts, oldest_started_us), (vec![(TENANT, 1001), (other, 1)], Some(10)));
    let due = writes.iter().rev().filter_map(|write| Some((write.id.clone(), write.row.due_us()?)));
    assert_eq!(first_due, due.take(PAGE_ROWS).collect::<Vec<_>>());

    let list = async |after: Option<String>| match run(rig, TransactionJob::List(TENANT, after.map(Arc::from))).await {
        TransactionOutcome::Page(page) => page,
        other => panic!("{other:?}"),
    };
    assert!(list(None).await.iter().map(|row| row.name.to_string()).eq((0..PAGE_ROWS).map(name)));
    let rest = list(Some(name(PAGE_ROWS - 1))).await;
    let states: Vec<_> = rest.iter().map(|row| (&*row.name, row.producer_id, row.state, row.age_us > 0)).collect();
    assert_eq!(states, [("1000", 7, Open, true), ("ended", 7, Ended(Commit), true)]);
}

pub async fn only_ids_without_an_unfinished_transaction_expire(rig: &Rig) {
    let Loaded::Clock(now_us) = rig.load(Load::Clock).await else { panic!("the time") };
    let states = [("a", Empty), ("b", Ended(Abort)), ("c", Open), ("d", Ending(Commit)), ("e", Empty)];
    let mut writes = states.map(|(name, state)| row(name, None, 1, state));
    writes[4].row.written_us = now_us - ID_EXPIRY_US + 600_000_000;
    write(rig, writes.into()).await;
    for more in [true, true, false] {
        assert_eq!(rig.admin(Admin::Prune { limit: 1 }).await, AdminOutcome::Pruned { more });
    }
    let rows = read(rig, states.map(|(name, _)| named(name)).into()).await;
    assert_eq!(rows.iter().map(Option::is_some).collect::<Vec<_>>(), [false, false, true, true, true]);
}

pub fn group(name: &str) -> GroupId {
    GroupId { tenant: TENANT, name: name.into() }
}

/// An offset for the partition with the index 0.
pub fn offset(partition: &PartitionRow, next: u64) -> OffsetWrite {
    let offset = Some(CommittedOffset::bare(next));
    OffsetWrite { queue: partition.queue, index: 0, partition: Some(partition.id), offset }
}

/// Offset 0 in a partition that has no row.
pub fn zero(partition: &PartitionRow, index: u32) -> OffsetWrite {
    OffsetWrite { index, partition: None, ..offset(partition, 0) }
}

pub fn staged(name: &str, group_name: &str, offsets: Vec<OffsetWrite>) -> StagedOffsets {
    StagedOffsets { group: group(group_name), fence: None, id: name.into(), serial: 1, offsets }
}

pub fn plain(offsets: Vec<OffsetWrite>) -> GroupWrite {
    let presence = Presence::default();
    GroupWrite { group: group("g"), fence: None, presence, renews_presence: false, snapshot: None, offsets }
}

pub async fn for_group(rig: &Rig, job: GroupJob) -> GroupOutcome {
    match rig.admin(Admin::KafkaGroups(Arc::new(job))).await {
        AdminOutcome::KafkaGroups(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

/// Stages offsets of the group `g`.
pub async fn stage(rig: &Rig, name: &str, offsets: Vec<OffsetWrite>) {
    assert_eq!(for_group(rig, GroupJob::Stage(staged(name, "g", offsets))).await, GroupOutcome::Staged(true));
}

/// Returns the names of the groups that have changed.
pub async fn end(rig: &Rig, ends: &[(&str, Serial, Decision)]) -> Vec<String> {
    let ends = ends.iter().map(|&(name, serial, decision)| (named(name), serial, decision)).collect();
    match run(rig, TransactionJob::EndOffsets(ends)).await {
        TransactionOutcome::OffsetsEnded(changed) => changed.iter().map(|group| group.group.to_string()).collect(),
        other => panic!("{other:?}"),
    }
}

/// The indexes of the partitions in which the group `g` has staged offsets.
async fn unstable(rig: &Rig) -> Vec<u32> {
    match for_group(rig, GroupJob::Unstable(group("g"))).await {
        GroupOutcome::Unstable(partitions) => partitions.into_iter().map(|(_, index)| index).collect(),
        other => panic!("{other:?}"),
    }
}

/// The ranges and the committed offset of the group `g`, which has one queue with one partition.
pub async fn committed(rig: &Rig) -> (String, Option<CommittedOffset>) {
    let GroupOutcome::Offsets(queues) = for_group(rig, GroupJob::Offsets(group("g"), None)).await else {
        panic!("none")
    };
    let Some(queue) = queues.first() else { return Default::default() };
    (queue.ranges.to_string(), queue.cursors.first().and_then(OffsetRow::committed))
}

pub async fn open(rig: &Rig, names: &[&str]) {
    write(rig, names.iter().map(|name| row(name, None, 1, Open)).collect()).await;
}

pub async fn staged_offsets_become_cursors_with_the_commit_and_only_once(rig: &Rig) {
    let partition = rig.partition("q").await;
    open(rig, &["a", "b"]).await;
    let last = CommittedOffset { next: 5, leader_epoch: 3, metadata: "é\0".into() };
    stage(rig, "a", vec![offset(&partition, 1), zero(&partition, 4)]).await;
    let with_metadata = OffsetWrite { offset: Some(last.clone()), ..offset(&partition, 0) };
    stage(rig, "a", vec![offset(&partition, 2), with_metadata]).await;
    for_group(rig, GroupJob::Stage(staged("a", "h", vec![offset(&partition, 7)]))).await;
    stage(rig, "b", vec![offset(&partition, 9), zero(&partition, 6)]).await;
    assert!(end(rig, &[("a", 2, Commit)]).await.is_empty(), "that is another transaction");
    assert_eq!((unstable(rig).await, committed(rig).await), (vec![0, 4, 6], Default::default()));

    assert_eq!(end(rig, &[("a", 1, Commit), ("b", 1, Abort)]).await, ["g", "h"]);
    assert_eq!((unstable(rig).await, committed(rig).await), (vec![], ("4-4".into(), Some(last))));
    assert_eq!(rig.cursor_now(partition.id, "h").await.map(|cursor| cursor.next), Some(7));
    let listed = rig.query(ListGroups { tenant: TENANT, name: Some("h".into()) }).await;
    assert_eq!(listed, [("h".into(), Some(Presence::default()))]);
    for_group(rig, GroupJob::Write(plain(vec![offset(&partition, 8)]))).await;
    assert!(end(rig, &[("a", 1, Commit)]).await.is_empty());
    assert_eq!(committed(rig).await.1, Some(CommittedOffset::bare(8)));
}

pub async fn offsets_are_staged_only_while_their_transaction_is_open(rig: &Rig) {
    let partition = rig.partition("q").await;
    write(rig, vec![row("decided", None, 1, Ending(Commit)), row("open", None, 1, Open)]).await;
    for (name, serial) in [("decided", 1), ("open", 2), ("unknown", 1)] {
        let late = StagedOffsets { serial, ..staged(name, "g", vec![offset(&partition, 1)]) };
        assert_eq!(for_group(rig, GroupJob::Stage(late)).await, GroupOutcome::Staged(false));
    }
    assert!(unstable(rig).await.is_empty());
}

pub async fn the_offset_that_came_last_counts_whichever_is_committed_first(rig: &Rig) {
    let partition = rig.partition("q").await;
    open(rig, &["a", "b"]).await;
    let commit = async |next| for_group(rig, GroupJob::Write(plain(vec![offset(&partition, next)]))).await;
    let next = async || committed(rig).await.1.map(|offset| offset.next);
    // The second commit changes no cursor.
    for _ in 0..2 {
        stage(rig, "a", vec![offset(&partition, 9), zero(&partition, 1)]).await;
        commit(3).await;
        assert_eq!(unstable(rig).await, [1]);
        end(rig, &[("a", 1, Commit)]).await;
        assert_eq!(committed(rig).await, ("1-1".into(), Some(CommittedOffset::bare(3))));
    }
    let (a, b) = (("a", 1, Commit), ("b", 1, Commit));
    let orders: [&[&[_]]; 4] = [&[&[a], &[b]], &[&[b], &[a]], &[&[a, b]], &[&[("a", 1, Abort)], &[b]]];
    for (jobs, (base, winner)) in orders.into_iter().zip([(10, 13), (20, 23), (30, 33), (40, 42)]) {
        for (name, step) in [("a", 1), ("b", 2), ("a", 3)] {
            stage(rig, name, vec![offset(&partition, base + step)]).await;
        }
        for ends in jobs {
            end(rig, ends).await;
        }
        assert_eq!((next().await, unstable(rig).await), (Some(winner), vec![]));
    }
}

pub async fn deleted_groups_and_queues_take_their_staged_offsets_along(rig: &Rig) {
    let (kept, deleted) = (rig.partition("kept").await, rig.partition("deleted").await);
    open(rig, &["a"]).await;
    let offsets = vec![offset(&kept, 1), OffsetWrite { index: 1, ..offset(&deleted, 1) }];
    stage(rig, "a", offsets.clone()).await;
    rig.admin(Admin::Delete { tenant: TENANT, name: "deleted".into() }).await;
    assert_eq!(unstable(rig).await, [0]);
    stage(rig, "a", offsets).await;
    assert_eq!(unstable(rig).await, [0]);
    for_group(rig, GroupJob::Stage(staged("a", "h", vec![offset(&kept, 1)]))).await;
    let action = GroupAction::Delete { registration: true };
    let change = GroupChange { tenant: TENANT, group: "g".into(), queue: None, action };
    rig.admin(Admin::Group(GroupStep { change, after: None, limit: 10 })).await;
    assert_eq!(end(rig, &[("a", 1, Commit)]).await, ["h"]);
    assert_eq!(rig.query(ListGroups { tenant: TENANT, name: Some("g".into()) }).await, []);
}

pub async fn transactions_keep_a_group_from_expiring_and_leave_its_members_alone(rig: &Rig) {
    let partition = rig.partition("q").await;
    open(rig, &["a"]).await;
    let idle = async || {
        let idle = ListIdle { after: None, with_offsets_us: Some(600_000_000), without_offsets_us: 600_000_000 };
        !rig.query(idle).await.is_empty()
    };
    let presence = Presence {
        state: "Stable".into(),
        members: 2,
        generation: 3,
        protocol_type: "consumer".into(),
        ..Presence::default()
    };
    let write =
        GroupWrite { presence: presence.clone(), renews_presence: true, snapshot: Some(vec![1]), ..plain(vec![]) };
    for_group(rig, GroupJob::Write(write)).await;
    stage(rig, "a", vec![offset(&partition, 1)]).await;
    let listed = async || rig.query(ListGroups { tenant: TENANT, name: None }).await;
    assert_eq!(listed().await, [("g".into(), Some(presence.clone()))]);
    rig.sql("UPDATE @kafka_group SET written_us = 1, snapshot_us = 1");
    assert!(!idle().await);
    end(rig, &[("a", 1, Abort)]).await;
    assert!(idle().await);
    stage(rig, "a", vec![offset(&partition, 1)]).await;
    end(rig, &[("a", 1, Commit)]).await;
    assert!(!idle().await);
    assert_eq!(listed().await, [("g".into(), Some(presence.after(i64::MAX)))]);
    assert!(rig.query(HasSnapshot { group: group("g") }).await);
}
