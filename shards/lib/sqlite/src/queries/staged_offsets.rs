//! Offsets that wait for the end of a transaction.
//!
//! Of two offsets for one partition, the one that reached the store later counts, whichever is committed first. So an
//! offset that becomes a cursor removes those that were staged before it.

use std::{collections::BTreeMap, sync::Arc};

use queen_contracts::queries::Run;
use queen_ids::TenantId;
use queen_model::{
    groups::ChangedGroup,
    id::{QueueId, Uuid},
    kafka::{
        groups::{CommittedOffset, GroupId, GroupWrite, OffsetWrite, PRESENCE_US, Presence},
        transactions::{Decision, Serial, StagedOffsets, TransactionalId, UnstableOffsets},
    },
};
use queen_storage::facade::FindUnstable;
use rusqlite::{Connection, Result, Row, params};

use super::{File, columns, kafka_groups};
use crate::sql::Sql;

/// Creates a group, or renews one without live members, so that it does not expire while only transactions use it.
const KEEP_GROUP: &str = "INSERT INTO kafka_group (tenant, name, state, members, generation, protocol_type, written_us)
    VALUES (?1, ?2, 'Empty', 0, 0, '', ?3)
    ON CONFLICT DO UPDATE SET state = 'Empty', members = 0, written_us = ?3,
        snapshot_us = CASE WHEN snapshot_us = written_us THEN ?3 END
    WHERE members = 0 OR written_us <= ?3 - ?4";

/// Stages offsets if their transaction is open, and returns whether it is.
pub(crate) fn stage(connection: &Connection, staged: &StagedOffsets, now_us: i64) -> Result<bool> {
    let (GroupId { tenant, name: group }, serial) = (&staged.group, staged.serial.cast_signed());
    let sql = "SELECT 1 FROM kafka_transaction WHERE tenant = ?1 AND name = ?2 AND serial = ?3 AND state = 'open'";
    let is_open = connection.has_row(sql, params![tenant.0, staged.id, serial])?;
    if !is_open {
        return Ok(false);
    }
    connection.change(KEEP_GROUP, params![tenant.0, group, now_us, PRESENCE_US])?;
    let mut insert = connection.prepare_cached(
        "INSERT OR REPLACE INTO kafka_staged_offset (tenant, group_name, queue_id, partition_index, transactional_id,
            serial, partition_id, next, leader_epoch, metadata)
         SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10 WHERE EXISTS (SELECT 1 FROM queue WHERE id = ?3)",
    )?;
    for write in &staged.offsets {
        let Some(CommittedOffset { next, leader_epoch, metadata }) = &write.offset else { continue };
        let (queue, partition) = (write.queue.0, write.partition.map(|partition| partition.0));
        insert.execute(params![
            tenant.0,
            group,
            queue,
            write.index,
            staged.id,
            serial,
            partition,
            next,
            leader_epoch,
            metadata
        ])?;
    }
    Ok(true)
}

impl Run<FindUnstable<'_>> for File<'_> {
    /// Finds the partitions in which a group has staged offsets.
    async fn run(&self, &FindUnstable { group }: &FindUnstable<'_>) -> Result<UnstableOffsets> {
        let sql = "SELECT queue_id, partition_index FROM kafka_staged_offset WHERE tenant = ?1 AND group_name = ?2";
        let mut statement = self.connection.prepare_cached(sql)?;
        statement
            .query_map(params![group.tenant.0, group.name], |row| Ok((columns::id(row, 0)?, row.get(1)?)))?
            .collect()
    }
}

/// Turns the offsets of decided transactions into cursors, or drops them.
pub(crate) fn end(
    connection: &Connection,
    ends: &[(TransactionalId, Serial, Decision)],
    now_us: i64,
) -> Result<Vec<ChangedGroup>> {
    let mut take = connection.prepare_cached(
        "DELETE FROM kafka_staged_offset WHERE transactional_id = ?1 AND tenant = ?2 AND serial = ?3
         RETURNING number, group_name, queue_id, partition_index, partition_id, next, leader_epoch, metadata",
    )?;
    let mut committed: Vec<(i64, GroupId, OffsetWrite)> = Vec::new();
    for (id, serial, decision) in ends {
        let rows = take.query_map(params![id.name, id.tenant.0, serial.cast_signed()], |row| {
            Ok((row.get(0)?, GroupId { tenant: id.tenant, name: columns::text(row, 1)? }, offset(row)?))
        })?;
        let rows: Vec<_> = rows.collect::<Result<_>>()?;
        if *decision == Decision::Commit {
            committed.extend(rows);
        }
    }
    committed.sort_unstable_by_key(|(number, ..)| *number);
    let mut groups: BTreeMap<(TenantId, Arc<str>), Vec<OffsetWrite>> = BTreeMap::new();
    for (number, group, offset) in committed {
        remove_before(connection, &group, &offset, number)?;
        groups.entry((group.tenant, group.name)).or_default().push(offset);
    }
    let mut changed = Vec::new();
    for ((tenant, name), offsets) in groups {
        let (group, presence) = (GroupId { tenant, name }, Presence::default());
        let write = GroupWrite { group, fence: None, presence, renews_presence: false, snapshot: None, offsets };
        let changes = kafka_groups::changes(connection, &write)?;
        changed.extend(kafka_groups::write_offsets(connection, &write.group, &changes, now_us)?);
    }
    Ok(changed)
}

/// From the columns 2 to 7.
fn offset(row: &Row<'_>) -> Result<OffsetWrite> {
    Ok(OffsetWrite {
        queue: columns::id(row, 2)?,
        index: row.get(3)?,
        partition: row.get::<_, Option<[u8; 16]>>(4)?.map(Uuid),
        offset: Some(CommittedOffset { next: row.get(5)?, leader_epoch: row.get(6)?, metadata: row.get(7)? }),
    })
}

/// Removes what is staged for the partitions of a write outside any transaction.
pub(crate) fn overtake(connection: &Connection, GroupWrite { group, offsets, .. }: &GroupWrite) -> Result<()> {
    let sql = "SELECT 1 FROM kafka_staged_offset WHERE tenant = ?1 AND group_name = ?2";
    let has_staged = connection.has_row(sql, params![group.tenant.0, group.name])?;
    if has_staged {
        offsets.iter().try_for_each(|offset| remove_before(connection, group, offset, i64::MAX))?;
    }
    Ok(())
}

/// Removes what was staged for the partition of an offset before the row with this number.
fn remove_before(connection: &Connection, group: &GroupId, offset: &OffsetWrite, number: i64) -> Result<()> {
    let sql = "DELETE FROM kafka_staged_offset
        WHERE tenant = ?1 AND group_name = ?2 AND queue_id = ?3 AND partition_index = ?4 AND number < ?5";
    connection.change(sql, params![group.tenant.0, group.name, offset.queue.0, offset.index, number]).map(drop)
}

/// Removes what a group has staged in a queue, or in its partition with this name.
pub(crate) fn forget_group(
    connection: &Connection,
    tenant: TenantId,
    group: &str,
    queue: QueueId,
    partition: Option<&str>,
) -> Result<()> {
    let sql = "DELETE FROM kafka_staged_offset WHERE tenant = ?1 AND group_name = ?2 AND queue_id = ?3
        AND (?4 IS NULL OR partition_id = (SELECT id FROM partition WHERE queue_id = ?3 AND name = ?4))";
    connection.change(sql, params![tenant.0, group, queue.0, partition]).map(drop)
}

/// Removes what is staged in a queue that was deleted.
pub(crate) fn forget_queue(connection: &Connection, tenant: TenantId, queue: QueueId) -> Result<()> {
    let sql = "DELETE FROM kafka_staged_offset WHERE tenant = ?1 AND queue_id = ?2";
    connection.change(sql, params![tenant.0, queue.0]).map(drop)
}
