//! The queries of [streams](queen_model::stream), and their state.

use queen_contracts::queries::{
    Run,
    reads::{FindStream, GetStream, ListStatePartitions, ReadState, ReadStateStamps},
    writes::{ClearState, PutStream, RemoveStream},
};
use queen_ids::TenantId;
use queen_model::stream::{
    CLEAR_ROWS, QUERIES_MAX, StateChange, StateOwner, StatePartition, StateRow, StateSelection, StateStamp, StateWrite,
    StreamQuery, Unreadable, open_rows,
};
use queen_storage::{
    encryption::{PAGE_BYTES, PAGE_ROWS, StateCopy},
    queries::{ReadStateCopies, ReplaceStateCopies},
};
use rusqlite::{Connection, Result, Row, params};

use super::{File, FileReader, columns};
use crate::sql::Sql;

/// The columns of [`query`].
const QUERY: &str = "SELECT id, tenant, name, source_queue, config_hash FROM stream_query";

fn query(row: &Row<'_>) -> Result<StreamQuery> {
    Ok(StreamQuery {
        id: columns::id(row, 0)?,
        tenant: TenantId(row.get(1)?),
        name: columns::text(row, 2)?,
        source_queue: columns::text(row, 3)?,
        config_hash: columns::text(row, 4)?,
    })
}

impl Run<GetStream> for FileReader<'_> {
    async fn run(&self, GetStream { id }: &GetStream) -> Result<Option<StreamQuery>> {
        self.connection.first(&format!("{QUERY} WHERE id = ?1"), [id.0], query)
    }
}

impl Run<FindStream> for FileReader<'_> {
    async fn run(&self, FindStream { tenant, name }: &FindStream) -> Result<Option<StreamQuery>> {
        self.connection.first(&format!("{QUERY} WHERE tenant = ?1 AND name = ?2"), params![tenant.0, name], query)
    }
}

impl Run<PutStream> for File<'_> {
    async fn run(&self, PutStream { query, replaced_hash }: &PutStream) -> Result<bool> {
        let StreamQuery { id, tenant, name, source_queue, config_hash } = query;
        let written = match replaced_hash {
            None => self.connection.change(
                "INSERT OR IGNORE INTO stream_query (id, tenant, name, source_queue, config_hash, bytes)
                 SELECT ?1, ?2, ?3, ?4, ?5, ?6 WHERE (SELECT count(*) FROM stream_query WHERE tenant = ?2) < ?7",
                params![id.0, tenant.0, name, source_queue, config_hash, query.bytes(), QUERIES_MAX],
            ),
            Some(replaced) => self.connection.change(
                "UPDATE stream_query SET source_queue = ?2, config_hash = ?3, bytes = ?4 WHERE id = ?1 AND config_hash = ?5",
                params![id.0, source_queue, config_hash, query.bytes(), replaced],
            ),
        };
        Ok(written? > 0)
    }
}

impl Run<RemoveStream> for File<'_> {
    async fn run(&self, RemoveStream { id }: &RemoveStream) -> Result<()> {
        self.connection.change("DELETE FROM stream_query WHERE id = ?1", [id.0]).map(drop)
    }
}

impl Run<ClearState> for File<'_> {
    async fn run(&self, ClearState { query }: &ClearState) -> Result<bool> {
        let sql =
            "DELETE FROM stream_state WHERE rowid IN (SELECT rowid FROM stream_state WHERE query_id = ?1 LIMIT ?2)";
        Ok(self.connection.change(sql, params![query.0, CLEAR_ROWS])? == CLEAR_ROWS as usize)
    }
}

/// Whether the query and the partition exist. The partitions of a deleted queue stay for a while.
fn exists(connection: &Connection, StateOwner { query, partition }: StateOwner) -> Result<bool> {
    let sql = "SELECT 1 FROM partition p CROSS JOIN queue q ON q.id = p.queue_id
        WHERE p.id = ?1 AND EXISTS (SELECT 1 FROM stream_query WHERE id = ?2)";
    connection.has_row(sql, [partition.0, query.0])
}

/// Writes the state of a bundle.
pub(crate) fn write(connection: &Connection, write: &StateWrite, now_us: i64) -> Result<()> {
    if !exists(connection, write.owner)? {
        return Ok(());
    }
    let (partition, query) = (write.owner.partition.0, write.owner.query.0);
    for StateChange { key, value, window_end, bytes } in &*write.changes {
        match value {
            Some(value) => connection.change(
                "INSERT INTO stream_state (partition_id, query_id, key, window_end, updated_us, bytes, value)
                 VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)
                 ON CONFLICT DO UPDATE SET window_end = ?4, updated_us = max(?5, updated_us + 1), bytes = ?6, value = ?7",
                params![partition, query, &**key, window_end, now_us, bytes, &**value],
            ),
            None => connection.change(
                "DELETE FROM stream_state WHERE partition_id = ?1 AND query_id = ?2 AND key = ?3",
                params![partition, query, &**key],
            ),
        }?;
    }
    Ok(())
}

impl Run<ReadState> for FileReader<'_> {
    async fn run(&self, ReadState { selection, max_bytes }: &ReadState) -> Result<Result<Vec<StateRow>, Unreadable>> {
        let StateSelection { owner, ranges, ripe_at } = selection;
        // All ranges are read from one snapshot.
        let snapshot = self.connection.unchecked_transaction()?;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        if !exists(&snapshot, *owner)? {
            return Ok(Ok(rows));
        }
        let mut statement = snapshot.prepare_cached(
            "SELECT bytes, key, updated_us, CASE WHEN bytes <= ?6 THEN value END FROM stream_state
             WHERE partition_id = ?1 AND query_id = ?2 AND key BETWEEN ?3 AND ?4 AND (?5 IS NULL OR window_end <= ?5) ORDER BY key",
        )?;
        for (first, last) in &**ranges {
            let mut found =
                statement.query(params![owner.partition.0, owner.query.0, first, last, ripe_at, max_bytes])?;
            while let Some(row) = found.next()? {
                bytes += row.get::<_, i64>(0)?;
                if bytes > *max_bytes {
                    return Ok(Err(Unreadable::TooLarge));
                }
                rows.push(StateRow { key: row.get(1)?, updated_us: row.get(2)?, value: row.get(3)? });
            }
        }
        Ok(open_rows(self.keys, *owner, rows))
    }
}

impl Run<ReadStateStamps> for FileReader<'_> {
    async fn run(&self, ReadStateStamps { owner, changes }: &ReadStateStamps) -> Result<Vec<Option<StateStamp>>> {
        let sql = "SELECT bytes, updated_us FROM stream_state WHERE partition_id = ?1 AND query_id = ?2 AND key = ?3";
        let stamp = |row: &Row<'_>| Ok(StateStamp { bytes: row.get(0)?, updated_us: row.get(1)? });
        let (snapshot, partition, query) = (self.connection.unchecked_transaction()?, owner.partition.0, owner.query.0);
        changes.iter().map(|change| snapshot.first(sql, params![partition, query, &*change.key], stamp)).collect()
    }
}

impl Run<ListStatePartitions> for FileReader<'_> {
    async fn run(
        &self,
        ListStatePartitions { query, after, limit }: &ListStatePartitions,
    ) -> Result<Vec<StatePartition>> {
        let sql = "SELECT s.id, s.updated_us, p.name, q.name FROM (
                SELECT partition_id AS id, max(updated_us) AS updated_us FROM stream_state
                WHERE query_id = ?1 AND partition_id > ?2 GROUP BY partition_id ORDER BY partition_id LIMIT ?3) s
            LEFT JOIN partition p ON p.id = s.id LEFT JOIN queue q ON q.id = p.queue_id ORDER BY s.id";
        self.connection.all(sql, params![query.0, after.0, limit], |row| {
            let (updated_us, partition, queue) = (row.get(1)?, row.get::<_, Option<_>>(2)?, row.get(3)?);
            let (names, age_us) = (partition.zip(queue), self.now_us - updated_us);
            Ok(StatePartition { id: columns::id(row, 0)?, names, updated_us, age_us })
        })
    }
}

impl Run<ReadStateCopies> for FileReader<'_> {
    async fn run(&self, ReadStateCopies { partition, after }: &ReadStateCopies) -> Result<Vec<StateCopy>> {
        let mut statement = self.connection.prepare_cached(
            "SELECT query_id, key, updated_us, value FROM stream_state WHERE partition_id = ?1 AND (query_id, key) > (?2, ?3)
             ORDER BY query_id, key LIMIT ?4",
        )?;
        let mut found = statement.query(params![partition.0, after.0.0, after.1, PAGE_ROWS])?;
        let (mut page, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES as usize
            && let Some(row) = found.next()?
        {
            let (query, key, updated_us) = (columns::id(row, 0)?, row.get(1)?, row.get(2)?);
            let row = StateRow { key, updated_us, value: row.get(3)? };
            bytes += row.value.len();
            page.push(StateCopy { query, row });
        }
        Ok(page)
    }
}

impl Run<ReplaceStateCopies> for FileReader<'_> {
    async fn run(&self, query: &ReplaceStateCopies) -> Result<()> {
        let ReplaceStateCopies { partition, states, .. } = query.clone();
        self.write(move |writer| {
            let sql = "UPDATE stream_state SET value = ?5
                WHERE partition_id = ?1 AND query_id = ?2 AND key = ?3 AND updated_us = ?4";
            states.iter().try_for_each(|StateCopy { query, row }| {
                writer.change(sql, params![partition.0, query.0, row.key, row.updated_us, row.value]).map(drop)
            })
        })
    }
}
