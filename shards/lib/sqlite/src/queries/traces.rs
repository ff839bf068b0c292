//! Stores, finds and removes traces.

use std::sync::Arc;

use queen_contracts::queries::{
    Run,
    reads::{FindTraces, ListTraceNames},
};
use queen_model::{
    clearance::Operation,
    id::hash_of_id,
    trace::{NewTrace, TRACE_KEPT_US, TRACES_MAX, TRACES_WITH_NAMES, Trace, TraceFilter, TraceName, TraceRow},
};
use queen_storage::traces::CHECK_EVERY;
use rusqlite::{Connection, Result, Row, ToSql, params};

use super::{
    FileReader, columns,
    filter::{allowed_queues, is_allowed},
};
use crate::sql::Sql;

/// Separates names in a column. No name has a control character.
const SEPARATOR: char = '\u{1f}';

/// The id of the queue of a trace `t`.
const QUEUE_ID: &str = "(SELECT o.queue_id FROM partition o WHERE o.id = t.partition_id)";

/// Stores a trace. Now and then, removes the tenant's oldest traces if there are too many.
pub(crate) fn store(connection: &Connection, new: &NewTrace, now_us: i64) -> Result<()> {
    let NewTrace { id, tenant, trace } = new;
    let hash = hash_of_id(trace.transaction_id.as_bytes()).cast_signed();
    let sql = "INSERT INTO trace (id, tenant, partition_id, hash, transaction_id, group_name, event, data, created_us)
        VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)";
    connection.change(
        sql,
        params![
            id.0,
            tenant.0,
            trace.partition.0,
            hash,
            trace.transaction_id,
            trace.group,
            trace.event,
            trace.data,
            now_us
        ],
    )?;
    let number = connection.last_insert_rowid();
    for name in &trace.names {
        let sql = "INSERT OR IGNORE INTO trace_name (tenant, name, number) VALUES (?1, ?2, ?3)";
        connection.change(sql, params![tenant.0, name, number])?;
    }
    if number % CHECK_EVERY == 0 {
        let sql = "SELECT number FROM trace WHERE tenant = ?1 ORDER BY number DESC LIMIT 1 OFFSET ?2";
        let newest_too_old = connection.first(sql, params![tenant.0, TRACES_MAX], |row| row.get::<_, i64>(0))?;
        if let Some(number) = newest_too_old {
            remove(connection, "tenant = ?1 AND number <= ?2", params![tenant.0, number])?;
        }
    }
    Ok(())
}

/// Removes traces that match a condition, and returns their number.
fn remove(connection: &Connection, condition: &str, parameters: &[&dyn ToSql]) -> Result<usize> {
    let sql = format!("DELETE FROM trace_name WHERE number IN (SELECT number FROM trace WHERE {condition})");
    connection.change(&sql, parameters)?;
    connection.change(&format!("DELETE FROM trace WHERE {condition}"), parameters)
}

/// Removes at most `limit` expired traces. Returns whether there may be more.
pub(crate) fn prune(connection: &Connection, limit: u32, now_us: i64) -> Result<bool> {
    let condition = "number IN (SELECT number FROM trace ORDER BY number LIMIT ?1) AND created_us <= ?2";
    Ok(remove(connection, condition, params![limit, now_us - TRACE_KEPT_US])? == limit as usize)
}

impl Run<FindTraces> for FileReader<'_> {
    async fn run(
        &self,
        FindTraces { tenant, filter, page, max_bytes, clearance }: &FindTraces,
    ) -> Result<(Vec<TraceRow>, u64)> {
        let Self { connection, now_us, .. } = *self;
        let since_us = now_us - TRACE_KEPT_US;
        let allowed = allowed_queues(connection, *tenant, clearance, Operation::Read)?;
        let hash;
        let mut parameters: Vec<&dyn ToSql> = vec![&tenant.0, &since_us, &page.limit, &page.offset, &allowed];
        let from = match filter {
            TraceFilter::Name(name) => {
                parameters.push(name);
                "trace_name f CROSS JOIN trace t ON t.number = f.number WHERE f.tenant = ?1 AND f.name = ?6"
            }
            TraceFilter::Message { partition, transaction_id } => {
                hash = hash_of_id(transaction_id.as_bytes()).cast_signed();
                parameters.extend([&partition.0 as &dyn ToSql, &hash, transaction_id]);
                "trace t WHERE t.tenant = ?1 AND t.partition_id = ?6 AND t.hash = ?7 AND t.transaction_id = ?8"
            }
        };
        let from = format!("{from} AND {}", is_allowed(QUEUE_ID, "?5"));
        let sql = format!("SELECT count(*) FROM {from} AND t.created_us > ?2");
        let total = connection.one(&sql, &*parameters, |row| columns::count(row, 0))?;
        let mut bytes = 0;
        let has_room = |row: &Result<TraceRow>| {
            let has_room = bytes <= *max_bytes;
            bytes += row.as_ref().map_or(0, |row| row.trace.data.len());
            has_room
        };
        let rows = connection
            .prepare_cached(&format!(
                "SELECT t.id, t.partition_id, t.transaction_id, t.group_name, t.event, t.data, t.created_us,
                 (SELECT group_concat(n.name, char(31)) FROM trace_name n WHERE n.number = t.number), q.name, p.name
             FROM (SELECT t.* FROM {from} AND t.created_us > ?2 ORDER BY t.number LIMIT ?3 OFFSET ?4) t
             LEFT JOIN partition p ON p.id = t.partition_id
             LEFT JOIN queue q ON q.id = p.queue_id AND q.tenant = t.tenant ORDER BY t.number"
            ))?
            .query_map(&*parameters, row)?
            .take_while(has_room)
            .collect::<Result<_>>()?;
        Ok((rows, total))
    }
}

fn row(row: &Row<'_>) -> Result<TraceRow> {
    let names = row.get_ref(7)?.as_str_or_null()?;
    let queue = row.get::<_, Option<Arc<str>>>(8)?;
    Ok(TraceRow {
        id: columns::id(row, 0)?,
        trace: Trace {
            partition: columns::id(row, 1)?,
            transaction_id: row.get(2)?,
            group: row.get(3)?,
            event: columns::text(row, 4)?,
            names: names.map(|names| names.split(SEPARATOR).map(Arc::from).collect()).unwrap_or_default(),
            data: row.get_ref(5)?.as_blob()?.into(),
        },
        created_us: row.get(6)?,
        place: queue.map(|queue| Ok::<_, rusqlite::Error>((queue, columns::text(row, 9)?))).transpose()?,
    })
}

impl Run<ListTraceNames> for FileReader<'_> {
    async fn run(&self, ListTraceNames { tenant, page, clearance }: &ListTraceNames) -> Result<(Vec<TraceName>, u64)> {
        let connection = self.connection;
        let allowed = allowed_queues(connection, *tenant, clearance, Operation::Read)?;
        let newest = format!(
            "(SELECT number, partition_id, hash, created_us FROM trace WHERE tenant = ?1
        ORDER BY number DESC LIMIT ?2) t CROSS JOIN trace_name n ON n.number = t.number WHERE {}",
            is_allowed(QUEUE_ID, "?3")
        );
        let sql = format!("SELECT count(DISTINCT n.name) FROM {newest}");
        let total =
            connection.one(&sql, params![tenant.0, TRACES_WITH_NAMES, allowed], |row| columns::count(row, 0))?;
        let sql = format!(
            "SELECT n.name, count(*), count(DISTINCT hex(t.partition_id) || t.hash), max(t.created_us) AS last_us
             FROM {newest} GROUP BY n.name ORDER BY last_us DESC, n.name LIMIT ?4 OFFSET ?5"
        );
        let rows =
            connection.all(&sql, params![tenant.0, TRACES_WITH_NAMES, allowed, page.limit, page.offset], |row| {
                Ok(TraceName {
                    name: columns::text(row, 0)?,
                    traces: columns::count(row, 1)?,
                    messages: columns::count(row, 2)?,
                    last_us: row.get(3)?,
                })
            })?;
        Ok((rows, total))
    }
}
