//! Offsets that wait for the end of a transaction.
//!
//! Of two offsets for one partition, the one that reached the store later counts, whichever is committed first. So an
//! offset that becomes a cursor removes those that were staged before it.
//!
//! Any broker may end a transaction while the group's coordinator writes. So a [`Settlement`] is planned from a read, and
//! only written if what it has read is still there. Locks come in this order: groups, the transaction's row, cursors,
//! registrations. A group's staged offsets change only under the lock on its row, unless their queue is gone.

use std::collections::{BTreeMap, BTreeSet};

use queen_contracts::queries::Run;
use queen_ids::TenantId;
use queen_model::{
    groups::ChangedGroup,
    id::QueueId,
    kafka::{
        groups::{
            CommittedOffset, GroupId, GroupOutcome, GroupWrite, OffsetChanges, OffsetRow, OffsetWrite, PRESENCE_US,
            Presence, QueueOffsets, Ranges,
        },
        transactions::{Decision, Serial, TransactionalId, UnstableOffsets},
    },
};
use queen_storage::{
    facade::{FindUnstable, StageOffsets},
    random,
};
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::{
    groups::{locked_cursor, noted_us},
    kafka_groups,
    kafka_groups::write_offsets,
    lookup::{group_by_name, partitions_of, queue_by_id},
    values::{Id, count, get, group_columns, id, newest_cursor, now_us, text},
};
use crate::{
    commits::columns::{Columns, types},
    connection::session::{QueryError, Session, Sql},
};

/// The staged offsets of the group `$2` of the tenant `$1`, and their places `at`.
macro_rules! staged_by_group {
    () => {
        "(SELECT *, ctid AS at FROM queen.kafka_staged_offset WHERE tenant = $1 AND group_name BETWEEN $2 AND $2
            ORDER BY group_name)"
    };
}

/// The staged offsets of a group in the partition that a row names, and their places `at`.
macro_rules! staged_in_partition {
    ($tenant:literal, $group:literal, $row:literal) => {
        concat!(
            concat!("(SELECT *, ctid AS at FROM queen.kafka_staged_offset WHERE tenant = ", $tenant),
            concat!(" AND group_name = ", $group, " AND queue_id = ", $row, ".queue_id AND partition_index BETWEEN "),
            concat!($row, ".partition_index AND ", $row, ".partition_index ORDER BY partition_index)")
        )
    };
}

/// The condition that the group `k` has no live members.
macro_rules! is_vacant {
    () => {
        "(k.members = 0 OR k.written_us <= excluded.written_us - $4)"
    };
}

/// Locks a group or creates it, and raises its fence like a write. One without live members is renewed, so that it does not
/// expire while only transactions use it.
const KEEP_GROUP: Sql = Sql {
    text: concat!(
        "INSERT INTO queen.kafka_group AS k (tenant, name, fence, state, members, generation, protocol_type, written_us)
        VALUES ($1, $2, coalesce($3, 0), 'Empty', 0, 0, '', ",
        now_us!(),
        ") ON CONFLICT (tenant, name) DO UPDATE SET fence = coalesce($3, k.fence),",
        concat!(" state = CASE WHEN ", is_vacant!(), " THEN 'Empty' ELSE k.state END,"),
        concat!(" members = CASE WHEN ", is_vacant!(), " THEN 0 ELSE k.members END,"),
        concat!(" written_us = CASE WHEN ", is_vacant!(), " THEN excluded.written_us ELSE k.written_us END,"),
        concat!(" snapshot_us = CASE WHEN ", is_vacant!(), " AND k.snapshot_us = k.written_us"),
        " THEN excluded.written_us ELSE k.snapshot_us END
        WHERE $3 IS NULL OR k.fence <= $3"
    ),
    types: types![group, INT8],
};

/// Stages offsets if the fence allows it and the transaction is open. The lock on its row holds off the decision. Returns
/// the group's fence, and whether the transaction is open.
///
/// Parameters: 1 tenant, 2 group, 3 fence, 4 transactional id, 5 serial, 6-11 offsets.
const STAGE: Sql = Sql {
    text: concat!(
        "WITH found AS MATERIALIZED (
            SELECT (SELECT fence FROM queen.kafka_group WHERE tenant = $1 AND name = $2) AS fence, EXISTS (
                SELECT FROM queen.kafka_transaction WHERE tenant = $1 AND name = $4 AND serial = $5 AND state = 'open'
                FOR SHARE) AS is_open
        ), staged AS (
            INSERT INTO queen.kafka_staged_offset (tenant, group_name, transactional_id, serial, queue_id,
                partition_index, partition_id, next, leader_epoch, metadata)
            SELECT $1, $2, $4, $5, w.*
            FROM found, unnest($6, $7, $8, $9, $10, $11)
                AS w(queue_id, partition_index, partition_id, next, leader_epoch, metadata)
            WHERE found.is_open AND ($3 IS NULL OR found.fence <= $3) AND EXISTS (SELECT FROM ",
        queue_by_id!("w.queue_id"),
        " q OFFSET 0)
            ON CONFLICT (tenant, group_name, queue_id, partition_index, transactional_id) DO UPDATE
            SET serial = $5, number = DEFAULT, partition_id = excluded.partition_id, next = excluded.next,
                leader_epoch = excluded.leader_epoch, metadata = excluded.metadata
        )
        SELECT fence, is_open FROM found"
    ),
    types: types![group, BYTEA, INT8, UUID_ARRAY, INT8_ARRAY, UUID_ARRAY, INT8_ARRAY, INT4_ARRAY, BYTEA_ARRAY],
};

const OF_GROUP: Sql = Sql {
    text: concat!("SELECT queue_id, partition_index, number FROM ", staged_by_group!(), " s"),
    types: &[Type::UUID, Type::TEXT],
};

/// The offsets of transactions, each with the numbers of those that were staged before it in its partition, and with
/// the group's cursor there. The first one of a group in a queue also has the group's ranges, unless the queue is gone.
const OF_TRANSACTIONS: Sql = Sql {
    text: concat!(
        "SELECT s.queue_id, s.partition_index, s.number, s.partition_id, s.next, s.leader_epoch, s.metadata, s.group_name,
            w.place - 1, ARRAY(SELECT o.number FROM ",
        staged_in_partition!("s.tenant", "s.group_name", "s"),
        " o WHERE o.number < s.number), c.next, coalesce(c.note, ''),
            CASE WHEN s.number = min(s.number) OVER (PARTITION BY s.queue_id, s.group_name)
            THEN (SELECT coalesce(g.kafka_ranges, '') FROM ",
        queue_by_id!("s.queue_id"),
        " q LEFT JOIN LATERAL ",
        group_by_name!("q.id", "s.group_name"),
        " g ON true) END
        FROM unnest($1, $2, $3) WITH ORDINALITY AS w(tenant, name, serial, place) CROSS JOIN LATERAL (
            SELECT * FROM queen.kafka_staged_offset WHERE tenant = w.tenant AND transactional_id BETWEEN w.name AND w.name
            ORDER BY transactional_id) s
        LEFT JOIN LATERAL (SELECT c.* FROM queen.cursor c WHERE ",
        newest_cursor!("s.partition_id", "s.group_name"),
        ") c ON true
        WHERE s.serial = w.serial ORDER BY s.number"
    ),
    types: &[Type::UUID_ARRAY, Type::BYTEA_ARRAY, Type::INT8_ARRAY],
};

/// Locks groups, which are sorted.
const LOCK_GROUPS: Sql = Sql {
    text: "SELECT count(*) FROM unnest($1, $2) AS w(tenant, name) CROSS JOIN LATERAL (
        SELECT FROM queen.kafka_group WHERE tenant = w.tenant AND name = w.name FOR UPDATE) k",
    types: &[Type::UUID_ARRAY, Type::TEXT_ARRAY],
};

/// Locks cursors, which are sorted as in [`crate::commits::commit`].
const LOCK_CURSORS: Sql = Sql {
    text: "SELECT count(*) FROM unnest($1, $2) AS w(partition_id, group_name) CROSS JOIN LATERAL (
        SELECT FROM queen.cursor WHERE partition_id = w.partition_id AND group_name = w.group_name FOR UPDATE) c",
    types: &[Type::UUID_ARRAY, Type::TEXT_ARRAY],
};

/// Writes a [`Settlement`] of a group that is locked. Returns no row if it is outdated, or if the fence is too low.
///
/// Parameters: 1 tenant, 2 group, 3 fence, 4-6 staged offsets, 7 the ranges that were read, 8-14 as in [`write_offsets`].
const SETTLE: Sql = Sql {
    text: concat!(
        "WITH settled AS MATERIALIZED (
            SELECT s.at FROM unnest($4, $5, $6) AS w(queue_id, partition_index, number) CROSS JOIN LATERAL ",
        staged_in_partition!("$1", "$2", "w"),
        " s WHERE s.number = w.number
        ), owned AS MATERIALIZED (
            SELECT ",
        now_us!(),
        " AS written_us WHERE (SELECT count(*) FROM settled) = cardinality($6)
            AND NOT EXISTS (SELECT FROM queen.kafka_group WHERE tenant = $1 AND name = $2 AND fence > $3)
            AND NOT EXISTS (SELECT FROM unnest($13, $7) AS w(id, ranges) LEFT JOIN LATERAL ",
        group_by_name!("w.id", "$2"),
        " g ON true WHERE w.ranges <> coalesce(g.kafka_ranges, ''))
        ), unstaged AS (
            DELETE FROM queen.kafka_staged_offset WHERE ctid = ANY(ARRAY(SELECT at FROM owned, settled))
        ), ",
        write_offsets!()
    ),
    types: types![group, UUID_ARRAY, INT8_ARRAY, INT8_ARRAY, TEXT_ARRAY, offset_changes],
};

/// Parameters: 1 tenant, 2 group, 3 queues, 4 the name of a partition or null.
const FORGET_GROUP: Sql = Sql {
    text: concat!(
        "DELETE FROM queen.kafka_staged_offset WHERE ctid = ANY(ARRAY(SELECT at FROM ",
        staged_by_group!(),
        " s WHERE (queue_id IN (SELECT unnest($3))) IS TRUE AND ($4 IS NULL OR partition_id = (SELECT id FROM ",
        partitions_of!("($3)[1]", "$4"),
        " p LIMIT 1))))"
    ),
    types: &[Type::UUID, Type::TEXT, Type::UUID_ARRAY, Type::TEXT],
};

/// It waits for no lock. What it skips goes with its transaction.
const FORGET_QUEUE: Sql = Sql {
    text: "DELETE FROM queen.kafka_staged_offset WHERE ctid = ANY(ARRAY(
        SELECT ctid FROM queen.kafka_staged_offset WHERE tenant = $1 AND queue_id = $2
        ORDER BY group_name FOR UPDATE SKIP LOCKED))",
    types: &[Type::UUID, Type::UUID],
};

/// Identifies a staged offset of a group: its queue, its partition's index, and its number.
type StagedKey = (QueueId, u32, i64);

/// Offsets of a group to write, and staged ones to remove with them.
struct Settlement {
    write: GroupWrite,
    staged: BTreeSet<StagedKey>,
    /// The stored ranges of each queue, as text.
    ranges: BTreeMap<QueueId, String>,
    changes: OffsetChanges,
}

impl Settlement {
    /// The staged offsets must not have been read after the stored ones: if they are all still there in the end, nobody has
    /// committed in their partitions meanwhile.
    fn plan(write: GroupWrite, staged: BTreeSet<StagedKey>, stored: Vec<QueueOffsets>) -> Self {
        let ranges = stored.iter().map(|offsets| (offsets.queue, offsets.ranges.to_string())).collect();
        Self { changes: write.changes(stored), write, staged, ranges }
    }

    /// The parameters of [`SETTLE`].
    fn columns(&self) -> Columns<'_> {
        let mut columns = Columns::default();
        columns.add_group(&self.write.group, self.write.fence);
        columns.add(&self.staged, |(queue, ..)| Id(*queue));
        columns.add(&self.staged, |(_, index, _)| i64::from(*index));
        columns.add(&self.staged, |(.., number)| *number);
        columns.add(&self.changes.queues, |(queue, _)| self.ranges[queue].as_str());
        columns.add_offset_changes(random::number(), &self.changes);
        columns
    }
}

/// The error after which a job is planned again.
fn outdated() -> QueryError {
    QueryError::Conflict("another broker has written the same offsets".into())
}

impl Run<StageOffsets<'_>> for Session {
    /// Stages offsets if their transaction is open.
    async fn run(&self, &StageOffsets { staged }: &StageOffsets<'_>) -> Result<GroupOutcome, QueryError> {
        let offsets = staged.offsets.iter().filter_map(|write| Some((write, write.offset.as_ref()?)));
        let offsets: BTreeMap<_, _> =
            offsets.map(|(write, offset)| ((write.queue, write.index), (write, offset))).collect();
        let (mut group, mut columns) = (Columns::default(), Columns::default());
        group.add_group(&staged.group, staged.fence);
        group.add_one(PRESENCE_US);
        columns.add_group(&staged.group, staged.fence);
        columns.add_one(staged.id.as_bytes());
        columns.add_one(staged.serial.cast_signed());
        columns.add(offsets.values(), |(write, _)| Id(write.queue));
        columns.add(offsets.values(), |(write, _)| i64::from(write.index));
        columns.add(offsets.values(), |(write, _)| write.partition.map(Id));
        columns.add(offsets.values(), |(_, offset)| offset.next);
        columns.add(offsets.values(), |(_, offset)| offset.leader_epoch);
        columns.add(offsets.values(), |(_, offset)| offset.metadata.as_bytes());
        let rows = self.transaction(&[(&KEEP_GROUP, &group.after(&[])), (&STAGE, &columns.after(&[]))]).await?;
        let row = rows[1].first().expect("it returns one row");
        let stored = get(row, 0)?;
        Ok(if staged.fence.is_some_and(|fence| fence < stored) {
            GroupOutcome::Fenced(stored)
        } else {
            GroupOutcome::Staged(get(row, 1)?)
        })
    }
}

impl Run<FindUnstable<'_>> for Session {
    /// Finds the partitions in which a group has staged offsets.
    async fn run(&self, &FindUnstable { group }: &FindUnstable<'_>) -> Result<UnstableOffsets, QueryError> {
        Ok(of_group(self, group).await?.into_iter().map(|(queue, index, _)| (queue, index)).collect())
    }
}

async fn of_group(session: &Session, group: &GroupId) -> Result<BTreeSet<StagedKey>, QueryError> {
    session.query(&OF_GROUP, &[&Id::from(group.tenant), &&*group.name]).await?.iter().map(staged_key).collect()
}

/// From the first three columns.
fn staged_key(row: &Row) -> Result<StagedKey, QueryError> {
    Ok((id(row, 0)?, count(row, 1)? as u32, get(row, 2)?))
}

/// Writes a group that has staged offsets, and removes those in the partitions of the write. `None` if the fence is too
/// low.
pub(crate) async fn overtake(session: &Session, write: &GroupWrite) -> Result<Option<Vec<ChangedGroup>>, QueryError> {
    let partitions: BTreeSet<_> = write.offsets.iter().map(|offset| (offset.queue, offset.index)).collect();
    let mut staged = of_group(session, &write.group).await?;
    staged.retain(|&(queue, index, _)| partitions.contains(&(queue, index)));
    let stored = kafka_groups::stored_offsets(session, write).await?.queues;
    let (settlement, nothing) = (Settlement::plan(write.clone(), staged, stored), OffsetChanges::default());
    // Writing the presence locks the group.
    let (presence, offsets) = (kafka_groups::write_columns(write, &nothing), settlement.columns());
    let rows =
        session.transaction(&[(&kafka_groups::WRITE, &presence.after(&[])), (&SETTLE, &offsets.after(&[]))]).await?;
    if rows[0].is_empty() {
        return Ok(None);
    }
    kafka_groups::changed_groups(&rows[1])?.ok_or_else(outdated).map(Some)
}

/// Turns the offsets of decided transactions into cursors or drops them, in one commit, and notes what has `changed`. A
/// group that somebody else has settled meanwhile is left as it is, and the error asks for another attempt.
pub(crate) async fn end(
    session: &Session,
    ends: &[(TransactionalId, Serial, Decision)],
    changed: &mut Vec<ChangedGroup>,
) -> Result<(), QueryError> {
    let settlements = plan_ends(session, ends).await?;
    if settlements.is_empty() {
        return Ok(());
    }
    let mut groups = Columns::default();
    groups.add(&settlements, |settlement| Id::from(settlement.write.group.tenant));
    groups.add(&settlements, |settlement| &*settlement.write.group.name);
    let mut statements = vec![(&LOCK_GROUPS, groups)];
    // Each statement only sorts the cursors of its own group.
    if settlements.len() > 1 {
        statements.push((&LOCK_CURSORS, cursors_of(&settlements)));
    }
    let locks = statements.len();
    statements.extend(settlements.iter().map(|settlement| (&SETTLE, settlement.columns())));
    let parameters: Vec<_> = statements.iter().map(|(sql, columns)| (*sql, columns.after(&[]))).collect();
    let steps: Vec<_> = parameters.iter().map(|(sql, parameters)| (*sql, &parameters[..])).collect();
    let mut is_complete = true;
    for rows in &session.transaction(&steps).await?[locks..] {
        let settled = kafka_groups::changed_groups(rows)?;
        is_complete &= settled.is_some();
        changed.extend(settled.into_iter().flatten());
    }
    if is_complete { Ok(()) } else { Err(outdated()) }
}

/// A settlement for each group in which these transactions have offsets, sorted by group.
async fn plan_ends(
    session: &Session,
    ends: &[(TransactionalId, Serial, Decision)],
) -> Result<Vec<Settlement>, QueryError> {
    let mut columns = Columns::default();
    columns.add_transactional_ids(ends.iter().map(|(id, ..)| id));
    columns.add(ends, |(_, serial, _)| serial.cast_signed());
    let mut groups: BTreeMap<_, (Vec<_>, BTreeSet<_>, BTreeMap<_, _>)> = BTreeMap::new();
    for row in &session.query(&OF_TRANSACTIONS, &columns.after(&[])).await? {
        let ((id, _, decision), (queue, index, number)) = (&ends[count(row, 8)? as usize], staged_key(row)?);
        let (offsets, staged, stored) = groups.entry((id.tenant, text(row, 7)?)).or_default();
        staged.insert((queue, index, number));
        if let Some(ranges) = get(row, 12)? {
            stored.insert(queue, QueueOffsets { queue, ranges: Ranges::parse(ranges), cursors: Vec::new() });
        }
        let partition = get::<Option<Id>>(row, 3)?.map(|id| id.0);
        if let (Some(stored), Some(partition), Some(next)) = (stored.get_mut(&queue), partition, get(row, 10)?) {
            stored.cursors.push(OffsetRow { partition, next: i64::cast_unsigned(next), note: get(row, 11)? });
        }
        if *decision == Decision::Commit {
            staged.extend(get::<Vec<i64>>(row, 9)?.into_iter().map(|earlier| (queue, index, earlier)));
            let metadata = String::from_utf8_lossy(get(row, 6)?).into_owned();
            let offset = Some(CommittedOffset { next: get(row, 4)?, leader_epoch: get(row, 5)?, metadata });
            offsets.push(OffsetWrite { queue, index, partition, offset });
        }
    }
    let plans = groups.into_iter().map(|((tenant, name), (offsets, staged, stored))| {
        let (group, presence) = (GroupId { tenant, name }, Presence::default());
        let write = GroupWrite { group, fence: None, presence, renews_presence: false, snapshot: None, offsets };
        Settlement::plan(write, staged, stored.into_values().collect())
    });
    Ok(plans.collect())
}

/// The parameters of [`LOCK_CURSORS`].
fn cursors_of(settlements: &[Settlement]) -> Columns<'_> {
    let mut cursors = BTreeSet::new();
    for Settlement { write, changes, .. } in settlements {
        cursors.extend(changes.moved.iter().map(|row| (row.partition, &*write.group.name)));
    }
    let mut columns = Columns::default();
    columns.add(&cursors, |(partition, _)| Id(*partition));
    columns.add(&cursors, |(_, group)| *group);
    columns
}

/// Removes what a group has staged in these queues, or in one partition of the only one. That is one commit with a
/// statement that moves or deletes its cursors there, whose rows are returned.
pub(crate) async fn forget_group_with(
    session: &Session,
    (tenant, group): (TenantId, &str),
    (queues, partition): (&[Id], Option<&str>),
    change: (&Sql, &[&(dyn ToSql + Sync)]),
) -> Result<Vec<Row>, QueryError> {
    let tenant = Id::from(tenant);
    let lock: [&(dyn ToSql + Sync); 2] = [&vec![tenant], &vec![group]];
    let forget: [&(dyn ToSql + Sync); 4] = [&tenant, &group, &queues, &partition];
    Ok(session.transaction(&[(&LOCK_GROUPS, &lock), (&FORGET_GROUP, &forget), change]).await?.swap_remove(2))
}

/// Removes what is staged in a queue that was deleted.
pub(crate) async fn forget_queue(session: &Session, tenant: TenantId, queue: QueueId) -> Result<(), QueryError> {
    session.query(&FORGET_QUEUE, &[&Id::from(tenant), &Id(queue)]).await.map(drop)
}
