//! Kafka's consumer groups: their rows, their snapshots and their offsets. Only one broker uses the file, and its jobs
//! run in order, so there are no fences and no registry.

use std::sync::Arc;

use queen_contracts::queries::{
    Run,
    reads::{GetCommitted, GetFirstJoin, GetSnapshot, HasSnapshot, ListGroups, ListIdle, ListUnattended},
    writes::{RemoveNode, RenewNode, TakeGroup},
};
use queen_ids::TenantId;
use queen_model::{
    groups::ChangedGroup,
    id::{PartitionId, QueueId},
    kafka::{
        group_json::TopicOffsets,
        groups::{
            GroupId, GroupOutcome, GroupType, GroupWrite, NodeRow, OffsetChanges, OffsetRow, PRESENCE_US, Presence,
            QueueOffsets, Ranges, TakenGroup,
        },
    },
};
use queen_storage::{
    facade,
    facade::{
        CursorGroups, CursorOffsets, IdleCursorGroups, PartitionOffsets, ReadFirstJoin, ReadPresence, RegisteredQueues,
        StageOffsets, WriteCursors,
    },
    random,
};
use rusqlite::{Connection, OptionalExtension, Result, Row, params};

use super::{File, FileReader, columns, filter::equals_if, groups::registration, staged_offsets};
use crate::{disk::disk_space, sql::Sql};

/// The columns of [`presence`], from the table `k`.
const PRESENCE: &str = "k.state, k.members, k.generation, k.protocol_type, k.written_us, k.consumer_generation";

/// The condition that the row `k` has a snapshot, and that no older broker has written it since.
const HAS_SNAPSHOT: &str =
    "k.snapshot_us = k.written_us AND EXISTS (SELECT 1 FROM kafka_snapshot WHERE tenant = k.tenant AND name = k.name)";

/// A group's cursor in a partition.
const CURSOR: &str = "SELECT p.queue_id, p.id, c.next, coalesce(c.note, x'') FROM partition p
    CROSS JOIN cursor c ON c.partition_id = p.id AND c.group_name = ?2 WHERE p.id = ?1";

/// A group's cursors, and its start positions where it has none. It needs one more condition, on the partitions.
const POSITIONS: &str = "SELECT p.queue_id, p.id, coalesce(c.next, max(p.log_start, coalesce((
        SELECT s.stable FROM segment_end s WHERE g.from_us > 0 AND s.partition_id = p.id AND s.stamp_us < g.from_us
        ORDER BY s.base DESC LIMIT 1), 0))), coalesce(c.note, x'')
    FROM partition p LEFT JOIN queue_group g ON g.queue_id = p.queue_id AND g.group_name = ?2
    LEFT JOIN cursor c ON c.partition_id = p.id AND c.group_name = ?2
    WHERE (c.next IS NOT NULL OR NOT g.by_kafka OR g.mode <> 'all')";

impl Run<RegisteredQueues<'_>> for File<'_> {
    async fn run(&self, &RegisteredQueues { group }: &RegisteredQueues<'_>) -> Result<Vec<QueueId>> {
        registered_queues(self.connection, group)
    }
}

impl Run<CursorOffsets<'_>> for File<'_> {
    async fn run(&self, &CursorOffsets { group, queues, mut limit }: &CursorOffsets<'_>) -> Result<Vec<QueueOffsets>> {
        let sql = format!("{POSITIONS} AND p.queue_id = ?1 LIMIT ?3");
        let mut offsets = offsets(self.connection, group, queues, &[])?;
        for of in &mut offsets {
            of.cursors = self.connection.all(&sql, params![of.queue.0, group.name, limit], offset_row)?;
            limit -= of.cursors.len() as u32;
        }
        Ok(offsets)
    }
}

impl Run<PartitionOffsets<'_>> for File<'_> {
    async fn run(&self, &PartitionOffsets { group, partitions }: &PartitionOffsets<'_>) -> Result<Vec<OffsetRow>> {
        let sql = format!("{POSITIONS} AND p.id = ?1");
        partitions
            .iter()
            .filter_map(|id| self.connection.first(&sql, params![id.0, group], offset_row).transpose())
            .collect()
    }
}

impl Run<WriteCursors<'_>> for File<'_> {
    async fn run(&self, &WriteCursors { write: group }: &WriteCursors<'_>) -> Result<GroupOutcome> {
        write(self.connection, group, self.now_us)
    }
}

impl Run<StageOffsets<'_>> for File<'_> {
    async fn run(&self, &StageOffsets { staged }: &StageOffsets<'_>) -> Result<GroupOutcome> {
        staged_offsets::stage(self.connection, staged, self.now_us).map(GroupOutcome::Staged)
    }
}

impl Run<GetSnapshot> for FileReader<'_> {
    async fn run(&self, GetSnapshot { group }: &GetSnapshot) -> Result<Vec<u8>> {
        let sql = format!(
            "SELECT s.data FROM kafka_group k JOIN kafka_snapshot s USING (tenant, name)
             WHERE k.tenant = ?1 AND k.name = ?2 AND {HAS_SNAPSHOT}"
        );
        Ok(self.connection.first(&sql, params![group.tenant.0, group.name], |row| row.get(0))?.unwrap_or_default())
    }
}

impl Run<HasSnapshot> for FileReader<'_> {
    async fn run(&self, HasSnapshot { group }: &HasSnapshot) -> Result<bool> {
        has_snapshot(self.connection, group)
    }
}

impl Run<GetCommitted> for FileReader<'_> {
    async fn run(&self, GetCommitted { group, queue }: &GetCommitted) -> Result<Vec<TopicOffsets>> {
        facade::offsets::committed(&self.file(), group, *queue).await
    }
}

impl Run<GetFirstJoin> for FileReader<'_> {
    async fn run(&self, GetFirstJoin { group }: &GetFirstJoin) -> Result<Option<u64>> {
        facade::groups::first_join_ms(&self.file(), group).await
    }
}

impl Run<ListGroups> for FileReader<'_> {
    async fn run(&self, list: &ListGroups) -> Result<Vec<(Arc<str>, Option<Presence>)>> {
        facade::groups::list(&self.file(), list).await
    }
}

impl Run<ListIdle> for FileReader<'_> {
    async fn run(&self, list: &ListIdle) -> Result<Vec<GroupId>> {
        facade::groups::idle(&self.file(), list).await
    }
}

impl Run<RenewNode> for File<'_> {
    async fn run(&self, RenewNode { own, .. }: &RenewNode) -> Result<Vec<NodeRow>> {
        Ok(vec![own.clone()])
    }
}

impl Run<RemoveNode> for File<'_> {
    async fn run(&self, _: &RemoveNode) -> Result<()> {
        Ok(())
    }
}

impl Run<TakeGroup> for File<'_> {
    async fn run(&self, TakeGroup { takeover }: &TakeGroup) -> Result<Result<TakenGroup, i64>> {
        let (File { connection, now_us }, group) = (*self, &takeover.group);
        let key = params![group.tenant.0, group.name];
        let snapshot = if has_snapshot(connection, group)? {
            connection.one("SELECT data FROM kafka_snapshot WHERE tenant = ?1 AND name = ?2", key, |row| row.get(0))?
        } else {
            // The next write would confirm an outdated one.
            replace_snapshot(connection, group, &[])?;
            Vec::new()
        };
        let sql = "INSERT INTO kafka_group (tenant, name, state, members, generation, protocol_type, written_us)
            VALUES (?1, ?2, 'Empty', 0, 0, '', ?3) ON CONFLICT DO NOTHING";
        connection.change(sql, params![group.tenant.0, group.name, now_us])?;
        let Presence { generation, group_type, .. } = presence_of(connection, group, now_us)?.unwrap_or_default();
        Ok(Ok(TakenGroup { fence: None, generation, group_type, snapshot }))
    }
}

fn has_snapshot(connection: &Connection, group: &GroupId) -> Result<bool> {
    let sql = format!("SELECT 1 FROM kafka_group k WHERE tenant = ?1 AND name = ?2 AND {HAS_SNAPSHOT}");
    connection.has_row(&sql, params![group.tenant.0, group.name])
}

/// Returns false if there is no room for the new one. Consumers have to go on then, because they may drain the disk.
fn replace_snapshot(connection: &Connection, group: &GroupId, snapshot: &[u8]) -> Result<bool> {
    let sql = "DELETE FROM kafka_snapshot WHERE tenant = ?1 AND name = ?2";
    connection.change(sql, params![group.tenant.0, group.name])?;
    if snapshot.is_empty() {
        return Ok(true);
    }
    let has_room = disk_space::has_room_to_spare(connection, snapshot.len())?;
    if has_room {
        let sql = "INSERT INTO kafka_snapshot (tenant, name, data) VALUES (?1, ?2, ?3)";
        connection.change(sql, params![group.tenant.0, group.name, snapshot])?;
    }
    Ok(has_room)
}

/// Returns false if the group is left without a snapshot.
fn append_to_snapshot(connection: &Connection, group: &GroupId, change: &[u8]) -> Result<bool> {
    let sql = "SELECT data FROM kafka_snapshot WHERE tenant = ?1 AND name = ?2";
    let stored: Option<Vec<u8>> = connection.first(sql, params![group.tenant.0, group.name], |row| row.get(0))?;
    stored.map_or(Ok(false), |stored| replace_snapshot(connection, group, &[&stored, change].concat()))
}

impl Run<ListUnattended> for FileReader<'_> {
    /// Every takeover was by this broker, so its name stands for all groups.
    async fn run(&self, ListUnattended { after, or_taken_by }: &ListUnattended) -> Result<Vec<GroupId>> {
        let (tenant, name) = after.as_ref().map(|group| (group.tenant.0, &*group.name)).unzip();
        let sql = format!(
            "SELECT tenant, name FROM kafka_group k WHERE (tenant, name) > (coalesce(?1, x''), coalesce(?2, ''))
                AND (?3 OR abs(?4 - written_us) >= {PRESENCE_US}) AND {HAS_SNAPSHOT}
             ORDER BY tenant, name LIMIT 1000"
        );
        self.connection.all(&sql, params![tenant, name, or_taken_by.is_some(), self.now_us], group_id)
    }
}

fn group_id(row: &Row<'_>) -> Result<GroupId> {
    Ok(GroupId { tenant: TenantId(row.get(0)?), name: columns::text(row, 1)? })
}

fn registered_queues(connection: &Connection, group: &GroupId) -> Result<Vec<QueueId>> {
    let sql = "SELECT q.id FROM queue q JOIN queue_group g ON g.queue_id = q.id
        WHERE q.tenant = ?1 AND g.group_name = ?2 ORDER BY q.id";
    connection.all(sql, params![group.tenant.0, group.name], |row| columns::id(row, 0))
}

impl Run<CursorGroups<'_>> for File<'_> {
    async fn run(
        &self,
        &CursorGroups { tenant, name }: &CursorGroups<'_>,
    ) -> Result<Vec<(Arc<str>, Option<Presence>)>> {
        let sql = format!(
            "SELECT {PRESENCE}, n.name FROM (
                SELECT name FROM kafka_group WHERE tenant = ?1 AND {}
                UNION SELECT g.group_name FROM queue q CROSS JOIN queue_group g ON g.queue_id = q.id
                WHERE q.tenant = ?1 AND {}) n
             LEFT JOIN kafka_group k ON k.tenant = ?1 AND k.name = n.name ORDER BY n.name LIMIT 100000",
            equals_if("name", "?2", name.is_some()),
            equals_if("g.group_name", "?2", name.is_some())
        );
        self.connection
            .all(&sql, params![tenant.0, name], |row| Ok((columns::text(row, 6)?, presence(row, self.now_us)?)))
    }
}

impl Run<ReadPresence<'_>> for File<'_> {
    async fn run(&self, &ReadPresence { group }: &ReadPresence<'_>) -> Result<Option<Presence>> {
        presence_of(self.connection, group, self.now_us)
    }
}

impl Run<ReadFirstJoin<'_>> for File<'_> {
    async fn run(&self, &ReadFirstJoin { group }: &ReadFirstJoin<'_>) -> Result<Option<i64>> {
        let sql = "SELECT first_join_us FROM kafka_group WHERE tenant = ?1 AND name = ?2";
        Ok(self.connection.first(sql, params![group.tenant.0, group.name], |row| row.get(0))?.flatten())
    }
}

impl Run<IdleCursorGroups<'_>> for File<'_> {
    async fn run(&self, &IdleCursorGroups { list }: &IdleCursorGroups<'_>) -> Result<Vec<GroupId>> {
        let ListIdle { after, with_offsets_us, without_offsets_us } = list;
        let (tenant, name) = after.as_ref().map(|group| (group.tenant.0, &*group.name)).unzip();
        let sql = "SELECT tenant, name FROM kafka_group k WHERE (tenant, name) > (coalesce(?1, x''), coalesce(?2, ''))
                AND (written_us < ?5 - ?3 OR written_us < ?5 - ?4 AND (tenant, name) NOT IN (
                    SELECT q.tenant, g.group_name FROM queue q JOIN queue_group g ON g.queue_id = q.id))
                AND NOT EXISTS (SELECT 1 FROM kafka_staged_offset s WHERE s.tenant = k.tenant AND s.group_name = k.name)
            ORDER BY tenant, name LIMIT 1000";
        self.connection.all(sql, params![tenant, name, with_offsets_us, without_offsets_us, self.now_us], group_id)
    }
}

pub(crate) fn has_members(connection: &Connection, group: &GroupId, now_us: i64) -> Result<bool> {
    Ok(presence_of(connection, group, now_us)?.is_some_and(|presence| presence.members > 0))
}

fn presence_of(connection: &Connection, group: &GroupId, now_us: i64) -> Result<Option<Presence>> {
    let sql = format!("SELECT {PRESENCE} FROM kafka_group k WHERE tenant = ?1 AND name = ?2");
    Ok(connection.first(&sql, params![group.tenant.0, group.name], |row| presence(row, now_us))?.flatten())
}

/// Removes the row of a group that was deleted, unless it has members.
pub(crate) fn forget(connection: &Connection, tenant: TenantId, name: &str, now_us: i64) -> Result<()> {
    let sql = "DELETE FROM kafka_group WHERE tenant = ?1 AND name = ?2 AND (members = 0 OR written_us < ?3)";
    connection.change(sql, params![tenant.0, name, now_us - PRESENCE_US]).map(drop)
}

fn presence(row: &Row<'_>, now_us: i64) -> Result<Option<Presence>> {
    let Some(state) = row.get::<_, Option<String>>(0)?.map(Arc::from) else { return Ok(None) };
    let (members, generation) = (row.get(1)?, row.get(2)?);
    let group_type = GroupType::stored(row.get(5)?, generation, row.get_ref(3)?.as_str()?);
    let presence = Presence { state, members, generation, protocol_type: columns::text(row, 3)?, group_type };
    Ok(Some(presence.after(now_us - row.get::<_, i64>(4)?)))
}

fn offset_row(row: &Row<'_>) -> Result<OffsetRow> {
    Ok(OffsetRow { partition: columns::id(row, 1)?, next: columns::count(row, 2)?, note: row.get(3)? })
}

/// A group's offsets in those of the queues that exist, with its cursors in these partitions.
fn offsets(
    connection: &Connection,
    group: &GroupId,
    queues: &[QueueId],
    partitions: &[PartitionId],
) -> Result<Vec<QueueOffsets>> {
    let mut ranges = connection.prepare_cached(
        "SELECT coalesce(g.kafka_ranges, '') FROM queue q
         LEFT JOIN queue_group g ON g.queue_id = q.id AND g.group_name = ?2 WHERE q.id = ?1",
    )?;
    let mut offsets = Vec::new();
    for &queue in queues {
        let text = ranges.query_row(params![queue.0, group.name], |row| columns::text(row, 0)).optional()?;
        offsets.extend(text.map(|text| QueueOffsets { queue, ranges: Ranges::parse(&text), cursors: Vec::new() }));
    }
    offsets.sort_by_key(|offsets| offsets.queue);
    let mut cursors = connection.prepare_cached(CURSOR)?;
    for partition in partitions {
        let mut rows = cursors.query(params![partition.0, group.name])?;
        while let Some(row) = rows.next()? {
            if let Ok(at) = offsets.binary_search_by_key(&columns::id(row, 0)?, |offsets| offsets.queue) {
                offsets[at].cursors.push(offset_row(row)?);
            }
        }
    }
    Ok(offsets)
}

/// How the offsets of a write differ from the stored ones.
pub(crate) fn changes(connection: &Connection, write: &GroupWrite) -> Result<OffsetChanges> {
    let (queues, partitions) = write.scope();
    Ok(write.changes(offsets(connection, &write.group, &queues, &partitions)?))
}

fn write(connection: &Connection, write: &GroupWrite, now_us: i64) -> Result<GroupOutcome> {
    let (GroupWrite { group, presence, .. }, changes) = (write, changes(connection, write)?);
    staged_offsets::overtake(connection, write)?;
    if changes.queues.is_empty() && !write.renews_presence {
        return Ok(GroupOutcome::Written { lacks_snapshot: false, changed: Vec::new() });
    }
    let sql = "INSERT INTO kafka_group
            (tenant, name, state, members, generation, protocol_type, written_us, snapshot_us, consumer_generation,
            first_join_us)
        VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?7, ?8, CASE WHEN ?4 > 0 THEN ?7 END)
        ON CONFLICT DO UPDATE SET state = ?3, members = ?4, generation = max(generation, ?5),
            protocol_type = coalesce(nullif(?6, ''), protocol_type), written_us = ?7, snapshot_us = ?7,
            consumer_generation = CASE WHEN ?6 = '' THEN consumer_generation ELSE ?8 END,
            first_join_us = coalesce(first_join_us, excluded.first_join_us)";
    connection.change(
        sql,
        params![
            group.tenant.0,
            group.name,
            presence.state,
            presence.members,
            presence.generation,
            presence.protocol_type,
            now_us,
            presence.consumer_generation()
        ],
    )?;
    let lacks_snapshot = match (write.snapshot_change(), &write.snapshot) {
        (Some(change), _) => !append_to_snapshot(connection, group, change)?,
        (None, Some(snapshot)) => !replace_snapshot(connection, group, snapshot)?,
        (None, None) => false,
    };
    Ok(GroupOutcome::Written { lacks_snapshot, changed: write_offsets(connection, group, &changes, now_us)? })
}

/// Writes a group's cursors and registrations.
pub(crate) fn write_offsets(
    connection: &Connection,
    group: &GroupId,
    changes: &OffsetChanges,
    now_us: i64,
) -> Result<Vec<ChangedGroup>> {
    let version = random::number();
    for row in &changes.moved {
        move_cursor(connection, &group.name, row, version, now_us)?;
    }
    for partition in &changes.deleted {
        delete_cursor(connection, &group.name, *partition)?;
    }
    changes
        .queues
        .iter()
        .map(|(queue, ranges)| register(connection, *queue, &group.name, Some(ranges), now_us))
        .collect()
}

pub(crate) fn move_cursor(
    connection: &Connection,
    group: &str,
    row: &OffsetRow,
    version: i64,
    at_us: i64,
) -> Result<()> {
    let sql =
        "INSERT OR REPLACE INTO cursor (partition_id, group_name, version, next, run_end, retries, consumed, failed_at,
            failures, as_of_version, note, moved_us)
        VALUES (?1, ?2, ?3, ?4, ?4, 0, min(?4, 1 << 40), 0, 0, ?3, ?5, ?6)";
    connection.change(sql, params![row.partition.0, group, version, row.next.cast_signed(), row.note, at_us]).map(drop)
}

pub(crate) fn delete_cursor(connection: &Connection, group: &str, partition: PartitionId) -> Result<()> {
    connection
        .change("DELETE FROM cursor WHERE partition_id = ?1 AND group_name = ?2", params![partition.0, group])
        .map(drop)
}

/// Registers a group on a queue, unless it is, and sets its ranges there if there are new ones.
pub(crate) fn register(
    connection: &Connection,
    queue: QueueId,
    group: &Arc<str>,
    ranges: Option<&Ranges>,
    now_us: i64,
) -> Result<ChangedGroup> {
    let sql =
        "INSERT INTO queue_group (queue_id, group_name, mode, from_us, created_us, conflation, kafka_ranges, by_kafka)
        VALUES (?1, ?2, 'all', 0, ?3, 0, ?4, 1) ON CONFLICT DO UPDATE SET kafka_ranges = coalesce(?4, kafka_ranges)
        RETURNING (SELECT name FROM queue WHERE id = ?1)";
    let queue_name = connection
        .one(sql, params![queue.0, group, now_us, ranges.map(Ranges::to_string)], |row| columns::text(row, 0))?;
    Ok(ChangedGroup {
        queue,
        queue_name,
        group: Arc::clone(group),
        changed_us: now_us,
        row: registration(connection, queue, group)?,
    })
}

#[cfg(test)]
mod tests {
    use queen_model::kafka::groups::Takeover;

    use super::*;
    use crate::{file::Sqlite, queries::at_once};

    #[test]
    fn on_a_full_disk_a_group_is_written_without_a_snapshot_that_has_no_room() {
        let dir = tempfile::tempdir().unwrap();
        let connection = &Sqlite::open(dir.path()).unwrap().0.connection;
        let pages: u32 = connection.query_row("PRAGMA page_count", [], |row| row.get(0)).unwrap();
        connection.query_row(&format!("PRAGMA max_page_count = {}", pages + 256), [], |_| Ok(())).unwrap();
        let group = GroupId { tenant: TenantId::DEFAULT, name: "g".into() };
        for (generation, bytes, fits) in [(1, 100_000, true), (2, 2_000_000, false), (3, 100_000, true)] {
            let (presence, snapshot) = (Presence { generation, ..Presence::default() }, Some(vec![1; bytes]));
            let job = GroupWrite {
                group: group.clone(),
                fence: None,
                presence,
                renews_presence: true,
                snapshot,
                offsets: Vec::new(),
            };
            assert_eq!(
                write(connection, &job, 0),
                Ok(GroupOutcome::Written { lacks_snapshot: !fits, changed: Vec::new() })
            );
            let takeover = Takeover { group: group.clone(), fence: None, by: "own".into() };
            let taken = at_once(File { connection, now_us: 0 }.run(&TakeGroup { takeover })).unwrap().unwrap();
            assert_eq!((taken.generation, taken.snapshot.len()), (generation, if fits { bytes } else { 0 }));
        }
    }
}
