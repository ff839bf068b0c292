//! The queries of [streams](queen_model::stream), and their state.
//!
//! Commits and the change of keys write a partition's state under its [lock](Locks). Removals take none, and skip the rows that
//! are being written. So no two statements wait for each other.

use queen_contracts::queries::{
    Run,
    reads::{FindStream, GetStream, ListStatePartitions, ReadState, ReadStateStamps},
    writes::{ClearState, PutStream, RemoveStream},
};
use queen_model::{
    encryption::is_sealed,
    quota::ROW_BYTES,
    stream::{
        CLEAR_ROWS, QUERIES_MAX, StatePartition, StateRow, StateSelection, StateStamp, StateWrite, StreamQuery,
        Unreadable, open_rows,
    },
};
use queen_runtime as rt;
use queen_storage::{
    encryption::{PAGE_BYTES, PAGE_ROWS, StateCopy},
    queries::{ReadStateCopies, ReplaceStateCopies},
};
use tokio_postgres::{Row, types::Type};

use super::{
    Db, MaintenanceDb,
    encryption::write_with,
    lookup::{partition_by_id, queue_by_id},
    values::{self, Id, get, now_us},
};
use crate::{
    commits::{
        columns::{Columns, types},
        locks::Locks,
    },
    connection::session::{QueryError, Sql},
};

/// The query with an id: the columns of [`query`].
macro_rules! query_by_id {
    ($id:literal) => {
        concat!(
            "(SELECT id, tenant, name, source_queue, config_hash FROM queen.stream_query",
            concat!(" WHERE id BETWEEN ", $id, " AND ", $id, " ORDER BY id LIMIT 1)")
        )
    };
}

/// The row of state with a key, without its value, and its place.
macro_rules! state_at {
    ($partition:literal, $query:literal, $key:literal) => {
        concat!(
            concat!("(SELECT ctid AS at, bytes, updated_us FROM queen.stream_state WHERE partition_id = ", $partition),
            concat!(" AND query_id = ", $query, " AND key BETWEEN ", $key, " AND ", $key, " ORDER BY key LIMIT 1)")
        )
    };
}

const GET: Sql = Sql { text: query_by_id!("$1"), types: types![UUID] };

const FIND: Sql = Sql {
    text: "SELECT id, tenant, name, source_queue, config_hash FROM queen.stream_query
        WHERE tenant = $1 AND name BETWEEN $2 AND $2 ORDER BY name LIMIT 1",
    types: types![UUID, TEXT],
};

const INSERT: Sql = Sql {
    text: "INSERT INTO queen.stream_query (id, tenant, name, source_queue, config_hash, bytes)
        SELECT $1, $2, $3, $4, $5, $6 WHERE (SELECT count(*) FROM queen.stream_query WHERE tenant = $2) < $7
        ON CONFLICT DO NOTHING RETURNING 1",
    types: types![UUID, UUID, TEXT, TEXT, TEXT, INT8, INT8],
};

const UPDATE: Sql = Sql {
    text: "UPDATE queen.stream_query SET source_queue = $2, config_hash = $3, bytes = $4
        WHERE id = $1 AND config_hash = $5 RETURNING 1",
    types: types![UUID, TEXT, TEXT, INT8, TEXT],
};

const REMOVE: Sql = Sql { text: "DELETE FROM queen.stream_query WHERE id = $1", types: types![UUID] };

const CLEAR: Sql = Sql {
    text: "WITH gone AS (DELETE FROM queen.stream_state WHERE ctid = ANY(ARRAY(
            SELECT ctid FROM queen.stream_state WHERE query_id BETWEEN $1 AND $1 ORDER BY query_id, partition_id
            LIMIT $2 FOR UPDATE SKIP LOCKED)) RETURNING 1)
        SELECT count(*) = $2 FROM gone",
    types: types![UUID, INT8],
};

/// Writes the state of the bundles that fit, once the lane's row has their outcome.
///
/// Parameters: 1 lane, 2 batch; 3-9 [`columns`].
pub(crate) const WRITE: Sql = Sql {
    text: concat!(
        "WITH wanted AS MATERIALIZED (
            SELECT w.*, l.now_us FROM (SELECT * FROM queen.lane WHERE id = $1 AND batch = $2 AND NOT closed LIMIT 1) l
            CROSS JOIN unnest($3, $4, $5, $6, $7, $8, $9) AS w(bundle, partition_id, query_id, key, window_end, bytes, value)
            WHERE (w.bundle = ANY(l.rejected)) IS NOT TRUE),
        gone AS (
            DELETE FROM queen.stream_state WHERE ctid = ANY(ARRAY(SELECT s.at FROM wanted w CROSS JOIN LATERAL ",
        state_at!("w.partition_id", "w.query_id", "w.key"),
        " s WHERE w.value IS NULL)))
        INSERT INTO queen.stream_state AS s (partition_id, query_id, key, window_end, updated_us, bytes, value)
        SELECT w.partition_id, w.query_id, w.key, w.window_end, w.now_us, w.bytes, w.value FROM wanted w CROSS JOIN LATERAL ",
        partition_by_id!("w.partition_id"),
        " p CROSS JOIN LATERAL ",
        query_by_id!("w.query_id"),
        " q WHERE w.value IS NOT NULL
        ON CONFLICT (partition_id, query_id, key) DO UPDATE SET window_end = excluded.window_end,
            updated_us = greatest(excluded.updated_us, s.updated_us + 1), bytes = excluded.bytes, value = excluded.value"
    ),
    types: types![lane, INT8_ARRAY, UUID_ARRAY, UUID_ARRAY, BYTEA_ARRAY, INT8_ARRAY, INT8_ARRAY, BYTEA_ARRAY],
};

/// The rows in the ranges `$3` to `$4`, at most `$7`. If they have more than `$6` bytes, the last one has no value.
const READ: Sql = Sql {
    text: concat!(
        "SELECT key, updated_us, CASE WHEN total <= $6 THEN value END FROM (
            SELECT s.*, sum(s.bytes) OVER (ROWS UNBOUNDED PRECEDING) AS total FROM (
                SELECT s.* FROM unnest($3, $4) AS r(lowest, highest) CROSS JOIN LATERAL (
                    SELECT key, updated_us, bytes, value FROM queen.stream_state
                    WHERE partition_id = $1 AND query_id = $2 AND key BETWEEN r.lowest AND r.highest
                    AND ($5 IS NULL OR window_end <= $5) ORDER BY key) s
                LIMIT $7) s) s
        WHERE total - bytes <= $6 AND EXISTS ",
        partition_by_id!("$1")
    ),
    types: types![UUID, UUID, BYTEA_ARRAY, BYTEA_ARRAY, INT8, INT8, INT8],
};

const STAMPS: Sql = Sql {
    text: concat!(
        "SELECT s.bytes, s.updated_us FROM unnest($3) WITH ORDINALITY AS w(key, place) LEFT JOIN LATERAL ",
        state_at!("$1", "$2", "w.key"),
        " s ON true ORDER BY w.place"
    ),
    types: types![UUID, UUID, BYTEA_ARRAY],
};

const PARTITIONS: Sql = Sql {
    text: concat!(
        "SELECT s.id, s.updated_us, ",
        now_us!(),
        " - s.updated_us, p.name, q.name FROM (
            SELECT partition_id AS id, max(updated_us) AS updated_us FROM queen.stream_state
            WHERE (query_id, partition_id) > ($1, $2) AND query_id <= $1
            GROUP BY query_id, partition_id ORDER BY query_id, partition_id LIMIT $3) s
        LEFT JOIN LATERAL ",
        partition_by_id!("s.id"),
        " p ON true LEFT JOIN LATERAL ",
        queue_by_id!("p.queue_id"),
        " q ON true"
    ),
    types: types![UUID, UUID, INT8],
};

/// At most `$4` rows, up to the one that brings them to `$5` bytes.
const COPIES: Sql = Sql {
    text: "SELECT key, updated_us, value, query_id FROM (
            SELECT s.*, sum(bytes) OVER (ROWS UNBOUNDED PRECEDING) - bytes AS before FROM (
                SELECT * FROM queen.stream_state WHERE (partition_id, query_id, key) > ($1, $2, $3) AND partition_id <= $1
                ORDER BY partition_id, query_id, key LIMIT $4) s) s
        WHERE before < $5",
    types: &[Type::UUID, Type::UUID, Type::BYTEA, Type::INT8, Type::INT8],
};

const REPLACE: Sql = Sql {
    text: concat!(
        "WITH found AS MATERIALIZED (
            SELECT s.at, w.value FROM unnest($2, $3, $4, $5) AS w(query_id, key, updated_us, value) CROSS JOIN LATERAL ",
        state_at!("$1", "w.query_id", "w.key"),
        " s WHERE s.updated_us = w.updated_us)
        UPDATE queen.stream_state s SET value = f.value FROM found f WHERE s.ctid = f.at"
    ),
    types: types![UUID, UUID_ARRAY, BYTEA_ARRAY, INT8_ARRAY, BYTEA_ARRAY],
};

/// The rows of [`WRITE`], from each write and the place of its bundle. `None` if there are none.
pub(crate) fn columns<'a>(writes: &[(i64, &'a StateWrite)]) -> Option<Columns<'a>> {
    if writes.is_empty() {
        return None;
    }
    let of_write =
        |&(bundle, write): &(i64, &'a StateWrite)| write.changes.iter().map(move |it| (bundle, write.owner, it));
    let (rows, mut columns) = (writes.iter().flat_map(of_write), Columns::default());
    columns.add(rows.clone(), |(bundle, ..)| bundle);
    columns.add(rows.clone(), |(_, owner, _)| Id(owner.partition));
    columns.add(rows.clone(), |(_, owner, _)| Id(owner.query));
    columns.add(rows.clone(), |(.., change)| &*change.key);
    columns.add(rows.clone(), |(.., change)| change.window_end);
    columns.add(rows.clone(), |(.., change)| change.bytes);
    columns.add(rows, |(.., change)| change.value.as_deref());
    Some(columns)
}

fn query(row: &Row) -> Result<StreamQuery, QueryError> {
    Ok(StreamQuery {
        id: values::id(row, 0)?,
        tenant: values::tenant(row, 1)?,
        name: values::text(row, 2)?,
        source_queue: values::text(row, 3)?,
        config_hash: values::text(row, 4)?,
    })
}

/// `None` for a row that comes without its value.
fn state(row: &Row) -> Result<Option<StateRow>, QueryError> {
    let (key, updated_us) = (get(row, 0)?, get(row, 1)?);
    Ok(get::<Option<_>>(row, 2)?.map(|value| StateRow { key, value, updated_us }))
}

impl Run<GetStream> for Db<'_> {
    async fn run(&self, GetStream { id }: &GetStream) -> Result<Option<StreamQuery>, QueryError> {
        self.session.first(&GET, &[&Id(*id)], query).await
    }
}

impl Run<FindStream> for Db<'_> {
    async fn run(&self, FindStream { tenant, name }: &FindStream) -> Result<Option<StreamQuery>, QueryError> {
        self.session.first(&FIND, &[&Id::from(*tenant), &&**name], query).await
    }
}

impl Run<PutStream> for Db<'_> {
    async fn run(&self, PutStream { query, replaced_hash }: &PutStream) -> Result<bool, QueryError> {
        let (id, source, hash, bytes) = (Id(query.id), &*query.source_queue, &*query.config_hash, query.bytes());
        match replaced_hash.as_deref() {
            Some(replaced) => self.session.finds(&UPDATE, &[&id, &source, &hash, &bytes, &replaced]).await,
            None => {
                let (tenant, name) = (Id::from(query.tenant), &*query.name);
                self.session.finds(&INSERT, &[&id, &tenant, &name, &source, &hash, &bytes, &QUERIES_MAX]).await
            }
        }
    }
}

impl Run<RemoveStream> for Db<'_> {
    async fn run(&self, RemoveStream { id }: &RemoveStream) -> Result<(), QueryError> {
        self.session.query(&REMOVE, &[&Id(*id)]).await.map(drop)
    }
}

impl Run<ClearState> for Db<'_> {
    async fn run(&self, ClearState { query }: &ClearState) -> Result<bool, QueryError> {
        get(&self.session.row(&CLEAR, &[&Id(*query), &CLEAR_ROWS]).await?, 0)
    }
}

impl Run<ReadState> for Db<'_> {
    async fn run(&self, read: &ReadState) -> Result<Result<Vec<StateRow>, Unreadable>, QueryError> {
        let ReadState { selection: StateSelection { owner, ranges, ripe_at }, max_bytes } = read;
        let (lowest, highest): (Vec<_>, Vec<_>) = ranges.iter().map(|(first, last)| (&first[..], &last[..])).unzip();
        let (partition, query, rows_max) = (Id(owner.partition), Id(owner.query), max_bytes / ROW_BYTES + 1);
        let rows: Option<Vec<_>> = self
            .session
            .rows(&READ, &[&partition, &query, &lowest, &highest, ripe_at, max_bytes, &rows_max], state)
            .await?;
        Ok(match rows {
            None => Err(Unreadable::TooLarge),
            Some(rows) if rows.iter().any(|row| is_sealed(&row.value)) => {
                let (keys, owner) = (self.server.keys.clone(), *owner);
                rt::offload(move || open_rows(&keys, owner, rows)).await
            }
            Some(rows) => Ok(rows),
        })
    }
}

impl Run<ReadStateStamps> for Db<'_> {
    async fn run(
        &self,
        ReadStateStamps { owner, changes }: &ReadStateStamps,
    ) -> Result<Vec<Option<StateStamp>>, QueryError> {
        let keys: Vec<_> = changes.iter().map(|change| &*change.key).collect();
        let stamp = |row: &Row| {
            let found = get::<Option<_>>(row, 0)?.zip(get(row, 1)?);
            Ok(found.map(|(bytes, updated_us)| StateStamp { bytes, updated_us }))
        };
        self.session.rows(&STAMPS, &[&Id(owner.partition), &Id(owner.query), &keys], stamp).await
    }
}

impl Run<ListStatePartitions> for Db<'_> {
    async fn run(&self, list: &ListStatePartitions) -> Result<Vec<StatePartition>, QueryError> {
        let partition = |row: &Row| {
            let names = get::<Option<&str>>(row, 3)?.zip(get::<Option<&str>>(row, 4)?);
            let names = names.map(|(partition, queue)| (partition.into(), queue.into()));
            Ok(StatePartition { id: values::id(row, 0)?, names, updated_us: get(row, 1)?, age_us: get(row, 2)? })
        };
        self.session.rows(&PARTITIONS, &[&Id(list.query), &Id(list.after), &i64::from(list.limit)], partition).await
    }
}

impl Run<ReadStateCopies> for MaintenanceDb<'_> {
    async fn run(&self, ReadStateCopies { partition, after }: &ReadStateCopies) -> Result<Vec<StateCopy>, QueryError> {
        let copy = |row: &Row| {
            let state = StateRow { key: get(row, 0)?, updated_us: get(row, 1)?, value: get(row, 2)? };
            Ok(StateCopy { query: values::id(row, 3)?, row: state })
        };
        let (rows, bytes) = (i64::from(PAGE_ROWS), i64::from(PAGE_BYTES));
        self.session.rows(&COPIES, &[&Id(*partition), &Id(after.0), &after.1, &rows, &bytes], copy).await
    }
}

impl Run<ReplaceStateCopies> for MaintenanceDb<'_> {
    async fn run(&self, ReplaceStateCopies { key, partition, states }: &ReplaceStateCopies) -> Result<(), QueryError> {
        let mut columns = Columns::default();
        columns.add(states, |state| Id(state.query));
        columns.add(states, |state| state.row.key.as_slice());
        columns.add(states, |state| state.row.updated_us);
        columns.add(states, |state| state.row.value.as_slice());
        let (locks, partition) = (Locks::of_state(*partition), Id(*partition));
        let (lock, lock_parameters) = locks.statement().expect("there is a name to lock");
        let parameters = columns.after(&[&partition]);
        write_with(self.session, Some(*key), &[(lock, &lock_parameters), (&REPLACE, &parameters)]).await.map(drop)
    }
}
