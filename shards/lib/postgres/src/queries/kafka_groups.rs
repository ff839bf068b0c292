//! Kafka's consumer groups: their rows, their snapshots and their offsets.

use std::sync::Arc;

use futures_util::future::try_join3;
use queen_contracts::queries::{
    Run,
    reads::{GetCommitted, GetFirstJoin, GetSnapshot, HasSnapshot, ListGroups, ListIdle, ListUnattended},
    writes::TakeGroup,
};
use queen_ids::TenantId;
use queen_model::{
    groups::ChangedGroup,
    id::{QueueId, Uuid},
    kafka::{
        group_json::TopicOffsets,
        groups::{
            GroupId, GroupOutcome, GroupType, GroupWrite, OffsetChanges, OffsetRow, PRESENCE_US, Presence,
            QueueOffsets, Ranges, TakenGroup, Takeover,
        },
    },
};
use queen_storage::{
    facade,
    facade::{
        CursorGroups, CursorOffsets, IdleCursorGroups, PartitionOffsets, ReadFirstJoin, ReadPresence, RegisteredQueues,
        WriteCursors,
    },
    random,
};
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::{
    Db,
    groups::{changed_group, locked_cursor, noted_us},
    lookup::{group_by_name, groups_of, offset_at_time, optional_name, partition_by_id, queue_by_id},
    staged_offsets,
    values::{Id, count, get, group_columns, id, newest_cursor, now_us, text},
};
use crate::{
    commits::columns::{Columns, types},
    connection::session::{QueryError, Session, Sql},
};

/// Beyond this many offsets, looking each cursor up twice costs more than the round trip that it saves.
const UNREAD_OFFSETS_MAX: usize = 128;

/// The condition that a group has staged offsets.
macro_rules! has_staged {
    ($tenant:literal, $name:literal) => {
        concat!(
            concat!("(SELECT true FROM queen.kafka_staged_offset WHERE tenant = ", $tenant),
            concat!(" AND group_name BETWEEN ", $name, " AND ", $name, " ORDER BY group_name LIMIT 1) IS NOT NULL")
        )
    };
}

/// The columns of [`presence`], from the table `k`.
macro_rules! presence_columns {
    () => {
        concat!(
            "k.state, k.members, k.generation, k.protocol_type, ",
            now_us!(),
            " - k.written_us, k.consumer_generation"
        )
    };
}

/// The condition that the row `k` has a snapshot, and that no older broker has written it since.
macro_rules! has_snapshot {
    () => {
        "(k.snapshot IS NOT NULL AND k.snapshot_us = k.written_us)"
    };
}

/// The condition that the row `k` comes after the tenant `$1` and the name `$2`, unless these are null.
macro_rules! is_after {
    () => {
        "(k.tenant, k.name) >= (coalesce($1, '00000000-0000-0000-0000-000000000000'), coalesce($2, ''))
            AND (k.tenant, k.name) IS DISTINCT FROM ($1, $2)"
    };
}

/// Returns no row if the fence is too low. An outdated snapshot is removed, because the next write would confirm it.
const TAKE_OVER: Sql = Sql {
    text: concat!(
        "INSERT INTO queen.kafka_group AS k
            (tenant, name, fence, taken_by, state, members, generation, protocol_type, written_us)
        VALUES ($1, $2, coalesce($3, 1), $4, 'Empty', 0, 0, '', ",
        now_us!(),
        ") ON CONFLICT (tenant, name) DO UPDATE SET fence = coalesce($3, k.fence + 1), taken_by = $4, snapshot = CASE WHEN ",
        has_snapshot!(),
        " THEN k.snapshot END
        WHERE $3 IS NULL OR k.fence < $3
        RETURNING k.fence, k.generation, k.snapshot IS NOT NULL, k.consumer_generation, k.protocol_type"
    ),
    types: &[Type::UUID, Type::TEXT, Type::INT8, Type::TEXT],
};

const HAS_SNAPSHOT: Sql = Sql {
    text: concat!("SELECT 1 FROM queen.kafka_group k WHERE tenant = $1 AND name = $2 AND ", has_snapshot!()),
    types: &[Type::UUID, Type::TEXT],
};

const SNAPSHOT: Sql = Sql {
    text: concat!(
        "SELECT k.snapshot || coalesce((SELECT string_agg(c.data, '' ORDER BY c.number) FROM queen.kafka_snapshot_change c
            WHERE c.tenant = $1 AND c.name = $2), '')
        FROM queen.kafka_group k WHERE tenant = $1 AND name = $2 AND ",
        has_snapshot!()
    ),
    types: &[Type::UUID, Type::TEXT],
};

const UNATTENDED: Sql = Sql {
    text: concat!(
        "SELECT k.tenant, k.name FROM queen.kafka_group k WHERE ",
        is_after!(),
        " AND ",
        has_snapshot!(),
        " AND (k.taken_by = $3 OR abs(",
        now_us!(),
        " - k.written_us) >= $4) ORDER BY k.tenant, k.name LIMIT 1000"
    ),
    types: &[Type::UUID, Type::TEXT, Type::TEXT, Type::INT8],
};

const GROUP: Sql = Sql {
    text: concat!(
        "SELECT ",
        presence_columns!(),
        ", k.fence, k.first_join_us FROM queen.kafka_group k WHERE tenant = $1 AND name = $2"
    ),
    types: &[Type::UUID, Type::TEXT],
};

const LIST: Sql = Sql {
    text: concat!(
        "SELECT ",
        presence_columns!(),
        ", n.name FROM (SELECT name FROM queen.kafka_group WHERE ",
        optional_name!("queen.kafka_group", "tenant = $1", "name", "$2"),
        " UNION SELECT g.group_name FROM queen.queue q CROSS JOIN LATERAL (SELECT * FROM queen.queue_group WHERE ",
        optional_name!("queen.queue_group", "queue_id = q.id", "group_name", "$2"),
        " OFFSET 0) g WHERE q.tenant = $1) n
        LEFT JOIN LATERAL (SELECT * FROM queen.kafka_group WHERE tenant = $1 AND name = n.name LIMIT 1) k ON true
        ORDER BY n.name LIMIT 100000"
    ),
    types: &[Type::UUID, Type::TEXT],
};

/// The server takes every array for short, and so makes a hash table of the registrations however many it expects.
const IDLE: Sql = Sql {
    text: concat!(
        "WITH now AS MATERIALIZED (SELECT ",
        now_us!(),
        " AS us)
        SELECT k.tenant, k.name FROM queen.kafka_group k WHERE ",
        is_after!(),
        " AND (k.written_us < (SELECT us FROM now) - $3 OR k.written_us < (SELECT us FROM now) - $4
                AND k.tenant::text || k.name NOT IN (SELECT unnest(ARRAY(
                    SELECT DISTINCT q.tenant::text || g.group_name FROM queen.queue q CROSS JOIN LATERAL ",
        groups_of!("q.id"),
        " g)))) AND NOT ",
        has_staged!("k.tenant", "k.name"),
        " ORDER BY k.tenant, k.name LIMIT 1000"
    ),
    types: &[Type::UUID, Type::TEXT, Type::INT8, Type::INT8],
};

const FORGET: Sql = Sql {
    text: concat!(
        "WITH gone AS (DELETE FROM queen.kafka_group WHERE tenant = $1 AND name = $2 AND (members = 0 OR written_us < ",
        now_us!(),
        " - $3) RETURNING 1)
        DELETE FROM queen.kafka_snapshot_change WHERE tenant = $1 AND name = $2 AND EXISTS (SELECT FROM gone)"
    ),
    types: &[Type::UUID, Type::TEXT, Type::INT8],
};

/// The queues on which a group is registered.
const REGISTERED: Sql = Sql {
    text: concat!(
        "SELECT q.id FROM queen.queue q CROSS JOIN LATERAL ",
        group_by_name!("q.id", "$2"),
        " g WHERE q.tenant = $1"
    ),
    types: &[Type::UUID, Type::TEXT],
};

/// Also tells whether the group has staged offsets anywhere.
const RANGES: Sql = Sql {
    text: concat!(
        "SELECT q.id, coalesce(g.kafka_ranges, ''), ",
        has_staged!("$3", "$2"),
        " FROM (SELECT id FROM queen.queue WHERE id = ANY($1) ORDER BY id) q
        LEFT JOIN LATERAL ",
        group_by_name!("q.id", "$2"),
        " g ON true ORDER BY q.id"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT, Type::UUID],
};

/// A group's cursors in these partitions.
const CURSORS: Sql = Sql {
    text: concat!(
        "SELECT p.queue_id, p.id, c.next, coalesce(c.note, '') FROM queen.partition p
        CROSS JOIN LATERAL (SELECT c.* FROM queen.cursor c WHERE ",
        newest_cursor!("p.id", "$2"),
        ") c WHERE p.id = ANY($1)"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT],
};

/// The cursors of the group `$2` in the partitions whose `$key` is in `$1`, and its start positions where it has none.
macro_rules! positions_by {
    ($key:literal) => {
        concat!(
            "SELECT p.queue_id, p.id, coalesce(c.next, greatest(p.log_start, ",
            offset_at_time!("p.id", "g.from_us", if "g.from_us > 0"),
            ")), coalesce(c.note, '')
            FROM queen.partition p LEFT JOIN LATERAL ",
            group_by_name!("p.queue_id", "$2"),
            " g ON true LEFT JOIN LATERAL (SELECT c.* FROM queen.cursor c WHERE ",
            newest_cursor!("p.id", "$2"),
            ") c ON true WHERE ",
            $key,
            " = ANY($1) AND (c.next IS NOT NULL OR NOT g.by_kafka OR g.mode <> 'all')"
        )
    };
}

const QUEUE_POSITIONS: Sql =
    Sql { text: concat!(positions_by!("p.queue_id"), " LIMIT $3"), types: &[Type::UUID_ARRAY, Type::TEXT, Type::INT8] };
const PARTITION_POSITIONS: Sql = Sql { text: positions_by!("p.id"), types: &[Type::UUID_ARRAY, Type::TEXT] };

/// Writes offsets of the group `$2` if `owned` has a row, in the order of [`super::groups`]: existing cursors, new ones,
/// registrations, and the notes for other brokers. Returns the rows for [`changed_groups`].
///
/// Parameters: 8 version, 9-11 cursors, 12 cursors to delete, 13-14 queues. The arguments replace those arrays.
macro_rules! write_offsets {
    () => {
        write_offsets!("unnest($9 || $12)", "unnest($9, $10, $11)", "unnest($13, $14)")
    };
    ($locked:literal, $cursors:literal, $queues:literal) => {
        concat!("wanted AS MATERIALIZED (
            SELECT w.id FROM owned, ", $locked, " AS w(id) ORDER BY w.id
        ), held AS MATERIALIZED (
            SELECT count(*) AS locks FROM wanted w CROSS JOIN LATERAL ", locked_cursor!("w.id"), " c
        ), gone AS (
            DELETE FROM queen.cursor c USING owned, held
            WHERE held.locks > 0 AND c.partition_id = ANY($12) AND c.group_name = $2
        ), moved AS (
            INSERT INTO queen.cursor AS c (partition_id, group_name, version, next, run_end, retries, consumed, failed_at,
                failures, as_of_version, note, moved_us)
            SELECT w.id, $2, $8, w.next, w.next, 0, least(w.next, 1::int8 << 40), 0, 0, $8, w.note, owned.written_us
            FROM owned, held, ", $cursors, " AS w(id, next, note)
            WHERE held.locks >= 0 AND EXISTS (SELECT FROM queen.partition p WHERE p.id = w.id OFFSET 0) ORDER BY w.id
            ON CONFLICT (partition_id, group_name) DO UPDATE SET version = $8, next = excluded.next,
                run_end = excluded.next, lease_id = NULL, lease_until_us = NULL, lease_length_us = NULL, retries = 0,
                consumed = excluded.consumed, failed_at = 0, failures = 0, as_of_version = $8, note = excluded.note,
                expiries = NULL, unfinished = NULL, spans = NULL, moved_us = excluded.moved_us
            RETURNING 1
        ), registered AS (
            INSERT INTO queen.queue_group AS g
                (queue_id, group_name, mode, from_us, created_us, conflation, kafka_ranges, by_kafka)
            SELECT w.id, $2, 'all', 0, owned.written_us, false, w.ranges, true
            FROM owned, (SELECT count(*) AS cursors FROM moved) m, ", $queues, " AS w(id, ranges)
            WHERE m.cursors >= 0 ORDER BY w.id
            ON CONFLICT (queue_id, group_name) DO UPDATE SET kafka_ranges = excluded.kafka_ranges
            RETURNING g.*
        ), noted AS (
            INSERT INTO queen.group_change AS k (queue_id, group_name, changed_us)
            SELECT queue_id, $2, ", now_us!(), " FROM registered ORDER BY queue_id
            ON CONFLICT (queue_id, group_name) DO UPDATE SET changed_us = greatest(excluded.changed_us, k.changed_us + 1)
            RETURNING k.queue_id, k.changed_us
        )
        SELECT q.id, q.name, ", noted_us!("q.id"), ", g.group_name, ", group_columns!(), "
        FROM owned LEFT JOIN (registered g CROSS JOIN LATERAL ", queue_by_id!("g.queue_id"), " q) ON true")
    };
}
pub(crate) use write_offsets;

/// Writes the group's row if a condition holds and the fence allows it. Then `owned` has a row.
macro_rules! write_presence {
    ($condition:expr) => {
        concat!(
            "owned AS (
            INSERT INTO queen.kafka_group AS k
                (tenant, name, fence, state, members, generation, protocol_type, written_us, snapshot_us, snapshot,
                consumer_generation, first_join_us)
            SELECT $1, $2, coalesce($3, 0), $4, $5, $6, $7, now.us, now.us, nullif($15, ''), $16,
                CASE WHEN $5 > 0 THEN now.us END
            FROM (SELECT ",
            now_us!(),
            " AS us OFFSET 0) now WHERE ",
            $condition,
            "
            ON CONFLICT (tenant, name) DO UPDATE SET fence = coalesce($3, k.fence), state = $4, members = $5,
                generation = greatest(k.generation, $6), protocol_type = coalesce(nullif($7, ''), k.protocol_type),
                consumer_generation = CASE WHEN $7 = '' THEN k.consumer_generation ELSE $16 END,
                written_us = excluded.written_us, snapshot_us = excluded.written_us,
                first_join_us = coalesce(k.first_join_us, excluded.first_join_us),
                snapshot = CASE WHEN $15 IS NULL THEN k.snapshot ELSE excluded.snapshot END
            WHERE $3 IS NULL OR k.fence <= $3
            RETURNING k.written_us
        ), "
        )
    };
}

/// Writes the group's row if the fence allows it, and then its offsets. Returns no row if the fence is too low.
///
/// Parameters: 1 tenant, 2 group, 3 fence, 4-7 presence, 8-14 offsets, 15 snapshot, 16 the group's type, 17 a change of
/// the snapshot. That gets a row of its own, because the server would log the whole column again.
pub(crate) const WRITE: Sql = Sql {
    text: concat!(
        "WITH ",
        write_presence!("true"),
        "replaced AS (
            DELETE FROM queen.kafka_snapshot_change
            WHERE $15 IS NOT NULL AND tenant = $1 AND name = $2 AND EXISTS (SELECT FROM owned)
        ), appended AS (
            INSERT INTO queen.kafka_snapshot_change (tenant, name, number, data)
            SELECT $1, $2, coalesce((SELECT number + 1 FROM queen.kafka_snapshot_change WHERE tenant = $1 AND name = $2
                ORDER BY number DESC LIMIT 1), 0), $17
            FROM owned WHERE $17 IS NOT NULL
        ), ",
        write_offsets!()
    ),
    types: types![group, TEXT, INT4, INT4, TEXT, offset_changes, BYTEA, INT4, BYTEA],
};

/// The same for a write that only moves cursors. It finds out itself which of them differ, and keeps the ranges. It also
/// writes nothing and returns no row if none differs, or if the group has staged offsets.
const MOVE_CURSORS: Sql = Sql {
    text: concat!(
        "WITH differing AS MATERIALIZED (
            SELECT w.*, p.queue_id FROM unnest($9, $10, $11) AS w(id, next, note) CROSS JOIN LATERAL ",
        partition_by_id!("w.id"),
        " p CROSS JOIN LATERAL ",
        queue_by_id!("p.queue_id"),
        " q WHERE (SELECT c.next = w.next AND c.note = w.note FROM queen.cursor c WHERE ",
        newest_cursor!("w.id", "$2"),
        ") IS NOT TRUE
        ), kept AS MATERIALIZED (
            SELECT d.queue_id, coalesce(g.kafka_ranges, '') FROM (SELECT DISTINCT queue_id FROM differing) d
            LEFT JOIN LATERAL ",
        group_by_name!("d.queue_id", "$2"),
        " g ON true
        ), ",
        write_presence!(concat!("EXISTS (SELECT FROM differing) AND NOT ", has_staged!("$1", "$2"))),
        write_offsets!("differing", "differing", "kept")
    ),
    types: WRITE.types,
};

/// What is stored of a group in some queues.
#[derive(Default)]
pub(crate) struct StoredOffsets {
    pub(crate) queues: Vec<QueueOffsets>,
    /// Whether it had staged offsets when its ranges were read.
    has_staged: bool,
}

impl Run<RegisteredQueues<'_>> for Session {
    async fn run(&self, &RegisteredQueues { group }: &RegisteredQueues<'_>) -> Result<Vec<QueueId>, QueryError> {
        query_group(self, &REGISTERED, group).await?.iter().map(|row| id(row, 0)).collect()
    }
}

impl Run<CursorOffsets<'_>> for Session {
    async fn run(
        &self,
        &CursorOffsets { group, queues, limit }: &CursorOffsets<'_>,
    ) -> Result<Vec<QueueOffsets>, QueryError> {
        Ok(offsets(self, group, queues, (&QUEUE_POSITIONS, &[&ids(queues), &&*group.name, &i64::from(limit)]))
            .await?
            .queues)
    }
}

impl Run<PartitionOffsets<'_>> for Session {
    async fn run(
        &self,
        &PartitionOffsets { group, partitions }: &PartitionOffsets<'_>,
    ) -> Result<Vec<OffsetRow>, QueryError> {
        self.rows(&PARTITION_POSITIONS, &[&ids(partitions), &group], offset_row).await
    }
}

impl Run<CursorGroups<'_>> for Session {
    async fn run(
        &self,
        &CursorGroups { tenant, name }: &CursorGroups<'_>,
    ) -> Result<Vec<(Arc<str>, Option<Presence>)>, QueryError> {
        self.rows(&LIST, &[&Id::from(tenant), &name], |row| Ok((text(row, 6)?, presence(row)?))).await
    }
}

impl Run<ReadPresence<'_>> for Session {
    async fn run(&self, &ReadPresence { group }: &ReadPresence<'_>) -> Result<Option<Presence>, QueryError> {
        query_group(self, &GROUP, group).await?.first().map_or(Ok(None), presence)
    }
}

impl Run<ReadFirstJoin<'_>> for Session {
    async fn run(&self, &ReadFirstJoin { group }: &ReadFirstJoin<'_>) -> Result<Option<i64>, QueryError> {
        query_group(self, &GROUP, group).await?.first().map_or(Ok(None), |row| get(row, 7))
    }
}

impl Run<IdleCursorGroups<'_>> for Session {
    async fn run(&self, &IdleCursorGroups { list }: &IdleCursorGroups<'_>) -> Result<Vec<GroupId>, QueryError> {
        page(self, &IDLE, list.after.as_ref(), [&list.with_offsets_us, &list.without_offsets_us]).await
    }
}

impl Run<GetSnapshot> for Db<'_> {
    async fn run(&self, GetSnapshot { group }: &GetSnapshot) -> Result<Vec<u8>, QueryError> {
        query_group(self.session, &SNAPSHOT, group).await?.first().map_or(Ok(Vec::new()), |row| get(row, 0))
    }
}

impl Run<HasSnapshot> for Db<'_> {
    async fn run(&self, HasSnapshot { group }: &HasSnapshot) -> Result<bool, QueryError> {
        Ok(!query_group(self.session, &HAS_SNAPSHOT, group).await?.is_empty())
    }
}

impl Run<ListUnattended> for Db<'_> {
    async fn run(&self, ListUnattended { after, or_taken_by }: &ListUnattended) -> Result<Vec<GroupId>, QueryError> {
        page(self.session, &UNATTENDED, after.as_ref(), [&or_taken_by.as_deref(), &PRESENCE_US]).await
    }
}

impl Run<GetCommitted> for Db<'_> {
    async fn run(&self, GetCommitted { group, queue }: &GetCommitted) -> Result<Vec<TopicOffsets>, QueryError> {
        facade::offsets::committed(self.session, group, *queue).await
    }
}

impl Run<GetFirstJoin> for Db<'_> {
    async fn run(&self, GetFirstJoin { group }: &GetFirstJoin) -> Result<Option<u64>, QueryError> {
        facade::groups::first_join_ms(self.session, group).await
    }
}

impl Run<ListGroups> for Db<'_> {
    async fn run(&self, list: &ListGroups) -> Result<Vec<(Arc<str>, Option<Presence>)>, QueryError> {
        facade::groups::list(self.session, list).await
    }
}

impl Run<ListIdle> for Db<'_> {
    async fn run(&self, list: &ListIdle) -> Result<Vec<GroupId>, QueryError> {
        facade::groups::idle(self.session, list).await
    }
}

impl Run<TakeGroup> for Db<'_> {
    async fn run(&self, TakeGroup { takeover }: &TakeGroup) -> Result<Result<TakenGroup, i64>, QueryError> {
        let (session, Takeover { group, fence, by }) = (self.session, takeover);
        let rows = session.query(&TAKE_OVER, &[&Id::from(group.tenant), &&*group.name, fence, &&**by]).await?;
        let Some(row) = rows.first() else { return stored_fence(session, group).await.map(Err) };
        let generation = get(row, 1)?;
        let group_type = GroupType::stored(get(row, 3)?, generation, get(row, 4)?);
        // The takeover itself would not see the change of a write that it has waited for.
        let snapshot = if get(row, 2)? { self.run(&GetSnapshot { group: group.clone() }).await? } else { Vec::new() };
        Ok(Ok(TakenGroup { fence: get(row, 0)?, generation, group_type, snapshot }))
    }
}

async fn stored_fence(session: &Session, group: &GroupId) -> Result<i64, QueryError> {
    query_group(session, &GROUP, group).await?.first().map_or(Ok(0), |row| get(row, 6))
}

/// Runs a statement that lists the groups after one, and has two more parameters.
async fn page(
    session: &Session,
    sql: &Sql,
    after: Option<&GroupId>,
    [third, fourth]: [&(dyn ToSql + Sync); 2],
) -> Result<Vec<GroupId>, QueryError> {
    let (tenant, name) = after.map(|group| (Id::from(group.tenant), &*group.name)).unzip();
    let group = |row: &Row| Ok(GroupId { tenant: TenantId(id(row, 0)?.0), name: text(row, 1)? });
    session.rows(sql, &[&tenant, &name, third, fourth], group).await
}

pub(crate) async fn has_members(session: &Session, group: &GroupId) -> Result<bool, QueryError> {
    Ok(session.run(&ReadPresence { group }).await?.is_some_and(|presence| presence.members > 0))
}

/// Removes the row of a group that was deleted, unless it has members.
pub(crate) async fn forget(session: &Session, tenant: TenantId, name: &str) -> Result<(), QueryError> {
    session.query(&FORGET, &[&Id::from(tenant), &name, &PRESENCE_US]).await.map(drop)
}

async fn query_group(session: &Session, sql: &Sql, group: &GroupId) -> Result<Vec<Row>, QueryError> {
    session.query(sql, &[&Id::from(group.tenant), &&*group.name]).await
}

fn presence(row: &Row) -> Result<Option<Presence>, QueryError> {
    let Some(state) = get::<Option<&str>>(row, 0)?.map(Arc::from) else { return Ok(None) };
    let (members, generation) = (get::<i32>(row, 1)?.cast_unsigned(), get(row, 2)?);
    let group_type = GroupType::stored(get(row, 5)?, generation, get(row, 3)?);
    Ok(Some(Presence { state, members, generation, protocol_type: text(row, 3)?, group_type }.after(get(row, 4)?)))
}

fn ids(ids: &[Uuid]) -> Vec<Id> {
    ids.iter().copied().map(Id).collect()
}

fn offset_row(row: &Row) -> Result<OffsetRow, QueryError> {
    Ok(OffsetRow { partition: id(row, 1)?, next: count(row, 2)?, note: get(row, 3)? })
}

/// A group's offsets in those of the queues that exist, with the cursors that a statement selects.
async fn offsets(
    session: &Session,
    group: &GroupId,
    queues: &[QueueId],
    cursors: (&Sql, &[&(dyn ToSql + Sync)]),
) -> Result<StoredOffsets, QueryError> {
    if queues.is_empty() {
        return Ok(StoredOffsets::default());
    }
    let (tenant, name) = (Id::from(group.tenant), &*group.name);
    let [ranges, cursors] = session.queries([(&RANGES, &[&ids(queues), &name, &tenant]), cursors]).await?;
    let mut offsets = Vec::with_capacity(ranges.len());
    for row in &ranges {
        offsets.push(QueueOffsets { queue: id(row, 0)?, ranges: Ranges::parse(get(row, 1)?), cursors: Vec::new() });
    }
    for row in &cursors {
        if let Ok(at) = offsets.binary_search_by_key(&id(row, 0)?, |offsets| offsets.queue) {
            offsets[at].cursors.push(offset_row(row)?);
        }
    }
    Ok(StoredOffsets { queues: offsets, has_staged: ranges.first().map_or(Ok(false), |row| get(row, 2))? })
}

/// The stored offsets that a write is compared with.
pub(crate) async fn stored_offsets(session: &Session, write: &GroupWrite) -> Result<StoredOffsets, QueryError> {
    let (queues, partitions) = write.scope();
    offsets(session, &write.group, &queues, (&CURSORS, &[&ids(&partitions), &&*write.group.name])).await
}

impl Run<WriteCursors<'_>> for Session {
    /// Without staged offsets, reading and writing need not be atomic: only a group's coordinator writes its ranges,
    /// one write at a time.
    async fn run(&self, &WriteCursors { write }: &WriteCursors<'_>) -> Result<GroupOutcome, QueryError> {
        // The reads are only needed if nothing moves. Sent along, they cost no round trip.
        let read_fence = async { if write.renews_presence { Ok(0) } else { stored_fence(self, &write.group).await } };
        let (stored, fence, moved) =
            try_join3(stored_offsets(self, write), read_fence, move_cursors(self, write)).await?;
        if let Some(changed) = moved {
            return Ok(GroupOutcome::Written { lacks_snapshot: false, changed });
        }
        let changes = write.changes(stored.queues);
        let changed = if stored.has_staged {
            staged_offsets::overtake(self, write).await?
        } else if write.renews_presence || !changes.queues.is_empty() {
            changed_groups(&self.query(&WRITE, &write_columns(write, &changes).after(&[])).await?)?
        } else {
            write.fence.is_none_or(|own| own >= fence).then(Vec::new)
        };
        Ok(match changed {
            Some(changed) => GroupOutcome::Written { lacks_snapshot: false, changed },
            None => GroupOutcome::Fenced(stored_fence(self, &write.group).await?),
        })
    }
}

/// Stores a usual commit without reading first. `None` if nothing was written.
async fn move_cursors(session: &Session, write: &GroupWrite) -> Result<Option<Vec<ChangedGroup>>, QueryError> {
    let only_moves = write.offsets.iter().all(|offset| offset.partition.is_some() && offset.offset.is_some());
    if !only_moves || !(1..=UNREAD_OFFSETS_MAX).contains(&write.offsets.len()) || write.snapshot.is_some() {
        return Ok(None);
    }
    let changes = write.changes(write.scope().0.into_iter().map(QueueOffsets::none).collect());
    changed_groups(&session.query(&MOVE_CURSORS, &write_columns(write, &changes).after(&[])).await?)
}

/// The parameters of [`WRITE`].
pub(crate) fn write_columns<'a>(write: &'a GroupWrite, changes: &'a OffsetChanges) -> Columns<'a> {
    let GroupWrite { group, fence, presence, snapshot, .. } = write;
    let mut columns = Columns::default();
    columns.add_group(group, *fence);
    columns.add_one(&*presence.state);
    columns.add_one(presence.members.cast_signed());
    columns.add_one(presence.generation);
    columns.add_one(&*presence.protocol_type);
    columns.add_offset_changes(random::number(), changes);
    columns.add_one(snapshot.as_deref().filter(|_| write.snapshot_change().is_none()));
    columns.add_one(presence.consumer_generation());
    columns.add_one(write.snapshot_change());
    columns
}

/// From the rows of [`write_offsets`]. `None` if nothing was written.
pub(crate) fn changed_groups(rows: &[Row]) -> Result<Option<Vec<ChangedGroup>>, QueryError> {
    let Some(row) = rows.first() else { return Ok(None) };
    let changed = if get::<Option<Id>>(row, 0)?.is_some() { rows } else { &[] };
    changed.iter().map(changed_group).collect::<Result<_, _>>().map(Some)
}
