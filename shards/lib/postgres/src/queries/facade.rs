//! The [queries](queen_storage::facade::FacadeQueries) by which the keys of facades are merged with cursors.

use std::sync::Arc;

use hashbrown::HashMap;
use queen_contracts::queries::Run;
use queen_ids::TenantId;
use queen_model::{
    groups::ChangedGroup,
    id::PartitionId,
    kafka::{facade_keys::NAMESPACE, groups::Ranges},
    key::KeyRow,
    row::QueueRow,
};
use queen_storage::{
    facade::{
        AdoptKeys, Adoption, CountUnstable, CursorMoves, DeleteKeys, Lag, LagsFrom, NewestKeyTime, Partition,
        PartitionRank, PartitionsAfter, QueueById, QueueByName, ReadClock, ReadKeyPage, ReadKeys, SampleKeys,
    },
    key_range::end_of_prefix,
    random,
};
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::{
    groups,
    groups::{locked_cursor, noted, noted_us},
    keys, load,
    lookup::{partition_by_id, queue_by_id},
    values,
    values::{Id, count, get, group_columns, id, newest_cursor, now_us, partition_from, queue_columns, tenant, text},
};
use crate::{
    commits::{bundles::DELETED_US, columns::Columns, locks},
    connection::session::{QueryError, Session, Sql},
};

const NOW: Sql = Sql { text: concat!("SELECT ", now_us!()), types: &[] };

/// The first key of a tenant behind a text, in the namespace `$2` and before `$4`.
macro_rules! key_after {
    ($tenant:literal, $after:literal) => {
        concat!(
            concat!("(SELECT v.key FROM queen.key_value v WHERE v.tenant = ", $tenant, " AND v.namespace = $2"),
            concat!(" AND v.key > ", $after, " AND v.key < $4 ORDER BY v.key LIMIT 1)")
        )
    };
}

/// Goes from each key to the first one behind those of its group and topic. `~` comes after all digits.
const SAMPLE_KEYS: Sql = Sql {
    text: concat!(
        "WITH RECURSIVE sample(tenant, key) AS (
            SELECT t.tenant, n.key FROM unnest($1) AS t(tenant) CROSS JOIN LATERAL ",
        key_after!("t.tenant", "$3"),
        " n UNION ALL SELECT s.tenant, n.key FROM sample s CROSS JOIN LATERAL ",
        key_after!("s.tenant", "greatest(s.key, substring(s.key FROM '^(?:[^:]*:){4}') || '~')"),
        " n) SELECT tenant, key FROM sample"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT, Type::TEXT, Type::TEXT],
};

const NEWEST_KEY: Sql = Sql {
    text: "SELECT max(updated_us) FROM (SELECT updated_us FROM queen.key_value
        WHERE tenant = $1 AND namespace = $2 AND key >= $3 AND key < $4 AND value IS NOT NULL ORDER BY key) v",
    types: &[Type::UUID, Type::TEXT, Type::TEXT, Type::TEXT],
};

/// Leaves the version without a value, as a client's deletion does. It runs under the lock for all keys.
const DELETE_KEYS: Sql = Sql {
    text: concat!(
        "UPDATE queen.key_value v SET value = NULL, expires_us = ",
        now_us!(),
        " + $5 WHERE v.ctid = ANY(ARRAY(SELECT n.ctid FROM unnest($3, $4) AS w(key, version) CROSS JOIN LATERAL (
            SELECT ctid FROM queen.key_value WHERE tenant = $1 AND namespace = $2 AND key = w.key AND version = w.version
            LIMIT 1) n))"
    ),
    types: &[Type::UUID, Type::TEXT, Type::TEXT_ARRAY, Type::INT8_ARRAY, Type::INT8],
};

const QUEUE: Sql =
    Sql { text: concat!("SELECT ", queue_columns!(), " FROM ", queue_by_id!("$1"), " q"), types: &[Type::UUID] };

const PARTITIONS: Sql = Sql {
    text: "SELECT id, number, name FROM queen.partition WHERE queue_id = $1 AND number > $2 ORDER BY number LIMIT $3",
    types: &[Type::UUID, Type::INT8, Type::INT8],
};

const UNSTABLE: Sql = Sql {
    text: "SELECT coalesce(sum(unstable), 0)::int8 FROM (
        SELECT (SELECT s.next - s.stable FROM queen.segment s WHERE s.partition_id = p.id ORDER BY s.base DESC LIMIT 1)
            AS unstable
        FROM queen.partition p WHERE p.queue_id = $1 AND p.number > $2 ORDER BY p.number LIMIT $3) page",
    types: PARTITIONS.types,
};

const RANK: Sql = Sql {
    text: "SELECT count(*) FROM (SELECT FROM queen.partition WHERE queue_id = $1 AND number < $2 ORDER BY number) p",
    types: &[Type::UUID, Type::INT8],
};

const MOVES: Sql = Sql {
    text: concat!(
        "SELECT w.id, coalesce(c.moved_us, 0) FROM unnest($1) AS w(id)
        CROSS JOIN LATERAL (SELECT c.moved_us FROM queen.cursor c WHERE ",
        newest_cursor!("w.id", "$2"),
        ") c"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT],
};

/// The messages of partitions from offsets on, the timestamp of the first, and the time.
const LAGS: Sql = Sql {
    text: concat!(
        "SELECT p.id, greatest(n.readable_end - greatest(p.log_start, w.at), 0),
            CASE WHEN n.readable_end > greatest(p.log_start, w.at) THEN (
                SELECT s.stamp_us FROM queen.segment s WHERE s.partition_id = p.id AND s.base <= greatest(p.log_start, w.at)
                ORDER BY s.base DESC LIMIT 1) END, ",
        now_us!(),
        " FROM unnest($1, $2) AS w(id, at) CROSS JOIN LATERAL ",
        partition_from!(partition_by_id!("w.id"))
    ),
    types: &[Type::UUID_ARRAY, Type::INT8_ARRAY],
};

/// Takes its locks in the order of [`super::groups`].
///
/// Parameters: 1 queue, 2 group, 3 version, 4-7 cursors, 8-9 cursors to delete, 10 ranges.
const ADOPT: Sql = Sql {
    text: concat!(
        "WITH wanted AS MATERIALIZED (
            SELECT w.id FROM unnest($4 || $8) AS w(id) ORDER BY w.id
        ), held AS MATERIALIZED (
            SELECT count(*) AS locks FROM wanted w CROSS JOIN LATERAL ",
        locked_cursor!("w.id"),
        " c
        ), gone AS (
            DELETE FROM queen.cursor c USING held WHERE held.locks > 0 AND c.partition_id = ANY($8) AND c.group_name = $2
                AND coalesce(c.moved_us, 0) < $9
        ), moved AS (
            INSERT INTO queen.cursor AS c (partition_id, group_name, version, next, run_end, retries, consumed, failed_at,
                failures, as_of_version, note, moved_us)
            SELECT w.id, $2, $3, w.next, w.next, 0, least(w.next, 1::int8 << 40), 0, 0, $3, w.note, w.moved_us
            FROM held, unnest($4, $5, $6, $7) AS w(id, next, note, moved_us)
            WHERE held.locks >= 0 AND EXISTS (SELECT FROM queen.partition p WHERE p.id = w.id OFFSET 0) ORDER BY w.id
            ON CONFLICT (partition_id, group_name) DO UPDATE SET version = $3, next = excluded.next,
                run_end = excluded.next, lease_id = NULL, lease_until_us = NULL, lease_length_us = NULL, retries = 0,
                consumed = excluded.consumed, failed_at = 0, failures = 0, as_of_version = $3, note = excluded.note,
                expiries = NULL, unfinished = NULL, spans = NULL, moved_us = excluded.moved_us
            WHERE coalesce(c.moved_us, 0) < excluded.moved_us
            RETURNING 1
        ), registered AS (
            INSERT INTO queen.queue_group AS g
                (queue_id, group_name, mode, from_us, created_us, conflation, kafka_ranges, by_kafka)
            SELECT q.id, $2, 'all', 0, ",
        now_us!(),
        ", false, $10, true FROM (SELECT count(*) AS cursors FROM moved) m, ",
        queue_by_id!("$1"),
        " q WHERE m.cursors >= 0
            ON CONFLICT (queue_id, group_name) DO UPDATE SET kafka_ranges = coalesce($10, g.kafka_ranges)
            RETURNING g.queue_id, ",
        group_columns!(),
        "), changed AS MATERIALIZED (
            SELECT *, 0::int8 AS cursors, 1::int8 AS registrations FROM registered
        ), ",
        noted!("(SELECT c.*) g ON true")
    ),
    types: &[
        Type::UUID,
        Type::TEXT,
        Type::INT8,
        Type::UUID_ARRAY,
        Type::INT8_ARRAY,
        Type::BYTEA_ARRAY,
        Type::INT8_ARRAY,
        Type::UUID_ARRAY,
        Type::INT8,
        Type::TEXT,
    ],
};

impl Run<ReadClock> for Session {
    async fn run(&self, _: &ReadClock) -> Result<i64, QueryError> {
        get(&self.row(&NOW, &[]).await?, 0)
    }
}

impl Run<ReadKeys<'_>> for Session {
    async fn run(&self, &ReadKeys { names }: &ReadKeys<'_>) -> Result<Vec<Option<KeyRow>>, QueryError> {
        keys::load(self, names).await
    }
}

impl Run<ReadKeyPage<'_>> for Session {
    async fn run(
        &self,
        &ReadKeyPage { tenant, range, max_bytes }: &ReadKeyPage<'_>,
    ) -> Result<(Vec<KeyRow>, bool), QueryError> {
        keys::page(self, tenant, range, max_bytes).await
    }
}

impl Run<SampleKeys<'_>> for Session {
    async fn run(
        &self,
        &SampleKeys { tenants, prefix }: &SampleKeys<'_>,
    ) -> Result<Vec<(TenantId, Arc<str>)>, QueryError> {
        let tenants: Vec<_> = tenants.iter().copied().map(Id::from).collect();
        let sample = |row: &Row| Ok((tenant(row, 0)?, text(row, 1)?));
        self.rows(&SAMPLE_KEYS, &[&tenants, &NAMESPACE, &prefix, &end_of_prefix(prefix)], sample).await
    }
}

impl Run<NewestKeyTime<'_>> for Session {
    async fn run(&self, &NewestKeyTime { tenant, prefix }: &NewestKeyTime<'_>) -> Result<Option<i64>, QueryError> {
        get(&self.row(&NEWEST_KEY, &[&Id::from(tenant), &NAMESPACE, &prefix, &end_of_prefix(prefix)]).await?, 0)
    }
}

impl Run<DeleteKeys<'_>> for Session {
    async fn run(&self, &DeleteKeys { tenant, keys }: &DeleteKeys<'_>) -> Result<(), QueryError> {
        let (names, versions): (Vec<_>, Vec<_>) =
            keys.iter().map(|(key, version)| (&**key, version.cast_signed())).unzip();
        let parameters: [&(dyn ToSql + Sync); 5] = [&Id::from(tenant), &NAMESPACE, &names, &versions, &DELETED_US];
        self.transaction(&[(&locks::ALL, &[]), (&DELETE_KEYS, &parameters)]).await.map(drop)
    }
}

impl Run<QueueById> for Session {
    async fn run(&self, &QueueById { id }: &QueueById) -> Result<Option<QueueRow>, QueryError> {
        self.first(&QUEUE, &[&Id(id)], |row| values::queue(row, 0)).await
    }
}

impl Run<QueueByName<'_>> for Session {
    async fn run(&self, &QueueByName { tenant, name }: &QueueByName<'_>) -> Result<Option<QueueRow>, QueryError> {
        load::queue_named(self, tenant, name).await
    }
}

impl Run<PartitionsAfter> for Session {
    async fn run(
        &self,
        &PartitionsAfter { queue, after, limit }: &PartitionsAfter,
    ) -> Result<Vec<Partition>, QueryError> {
        let partition = |row: &Row| Ok(Partition { id: id(row, 0)?, number: count(row, 1)?, name: text(row, 2)? });
        self.rows(&PARTITIONS, &[&Id(queue), &after.cast_signed(), &i64::from(limit)], partition).await
    }
}

impl Run<CountUnstable> for Session {
    async fn run(&self, &CountUnstable { queue, after, limit }: &CountUnstable) -> Result<u64, QueryError> {
        count(&self.row(&UNSTABLE, &[&Id(queue), &after.cast_signed(), &i64::from(limit)]).await?, 0)
    }
}

impl Run<PartitionRank> for Session {
    async fn run(&self, &PartitionRank { queue, number }: &PartitionRank) -> Result<u64, QueryError> {
        count(&self.row(&RANK, &[&Id(queue), &number.cast_signed()]).await?, 0)
    }
}

impl Run<CursorMoves<'_>> for Session {
    async fn run(
        &self,
        &CursorMoves { group, partitions }: &CursorMoves<'_>,
    ) -> Result<HashMap<PartitionId, i64>, QueryError> {
        let ids: Vec<_> = partitions.iter().copied().map(Id).collect();
        self.rows(&MOVES, &[&ids, &group], |row| Ok((id(row, 0)?, get(row, 1)?))).await
    }
}

impl Run<LagsFrom<'_>> for Session {
    async fn run(&self, &LagsFrom { offsets }: &LagsFrom<'_>) -> Result<HashMap<PartitionId, Lag>, QueryError> {
        let (ids, offsets): (Vec<_>, Vec<_>) = offsets.iter().map(|&(id, at)| (Id(id), at.cast_signed())).unzip();
        let lag = |row: &Row| Ok((id(row, 0)?, Lag::new(count(row, 1)?, get(row, 2)?, get(row, 3)?)));
        self.rows(&LAGS, &[&ids, &offsets], lag).await
    }
}

impl Run<AdoptKeys<'_>> for Session {
    async fn run(&self, &AdoptKeys { adoption }: &AdoptKeys<'_>) -> Result<Option<ChangedGroup>, QueryError> {
        let Adoption { queue, group, moved, deleted, ranges } = adoption;
        let mut columns = Columns::default();
        columns.add(moved, |(row, _)| Id(row.partition));
        columns.add(moved, |(row, _)| row.next.cast_signed());
        columns.add(moved, |(row, _)| &row.note[..]);
        columns.add(moved, |(_, written_us)| *written_us);
        columns.add(deleted, |(partition, _)| Id(*partition));
        columns.add_one(deleted.iter().map(|(_, written_us)| *written_us).max());
        columns.add_one(ranges.as_ref().map(Ranges::to_string));
        let rows = self.query(&ADOPT, &columns.after(&[&Id(*queue), &&**group, &random::number()])).await?;
        rows.first().map(|row| groups::noted_group(row, group)).transpose()
    }
}
