//! The rows of Kafka's transactional ids. Their offsets are in [`super::staged_offsets`].

use queen_ids::TenantId;
use queen_model::kafka::transactions::{
    ID_EXPIRY_US, ListedTransaction, PAGE_ROWS, RowWrite, TransactionJob, TransactionOutcome, TransactionRow,
    TransactionalId,
};
use queen_storage::{transaction_row, transaction_row::DamagedColumn};
use rusqlite::{Connection, Error, Result, Row, params, types::FromSqlError};

use super::{columns, staged_offsets};
use crate::sql::Sql;

const READ: &str = "SELECT version, producer_id, epoch, previous_id, previous_epoch, has_timed_out, marker_id,
        marker_epoch, serial, state, timeout_ms, started_us, written_us, partitions, group_names
    FROM kafka_transaction WHERE tenant = ?1 AND name = ?2";

/// A write that is repeated finds its own version.
const WRITE: &str = "INSERT INTO kafka_transaction (tenant, name, due_us, version, producer_id, epoch, previous_id,
        previous_epoch, has_timed_out, marker_id, marker_epoch, serial, state, timeout_ms, started_us, written_us,
        partitions, group_names)
    SELECT ?1, ?2, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17, ?18, ?19
    WHERE ?3 IS NULL OR EXISTS (SELECT 1 FROM kafka_transaction WHERE tenant = ?1 AND name = ?2)
    ON CONFLICT DO UPDATE SET due_us = ?4, version = ?5, producer_id = ?6, epoch = ?7, previous_id = ?8,
        previous_epoch = ?9, has_timed_out = ?10, marker_id = ?11, marker_epoch = ?12, serial = ?13, state = ?14,
        timeout_ms = ?15, started_us = ?16, written_us = ?17, partitions = ?18, group_names = ?19
    WHERE version IN (?3, ?5)";

/// Runs one job.
pub(crate) fn run(connection: &Connection, job: &TransactionJob, now_us: i64) -> Result<TransactionOutcome> {
    match job {
        TransactionJob::Read(ids) => {
            ids.iter().map(|id| read(connection, id)).collect::<Result<_>>().map(TransactionOutcome::Rows)
        }
        TransactionJob::Write(writes) => {
            let written = writes.iter().map(|row| write(connection, row));
            written.collect::<Result<_>>().map(TransactionOutcome::Written)
        }
        TransactionJob::EndOffsets(ends) => {
            staged_offsets::end(connection, ends, now_us).map(TransactionOutcome::OffsetsEnded)
        }
        TransactionJob::Unfinished => unfinished(connection, now_us),
        TransactionJob::List(tenant, after) => {
            list(connection, *tenant, after.as_deref(), now_us).map(TransactionOutcome::Page)
        }
    }
}

/// Removes at most `limit` ids that have expired. True if there may be more.
pub(crate) fn prune(connection: &Connection, limit: u32, now_us: i64) -> Result<bool> {
    let sql = "DELETE FROM kafka_transaction WHERE rowid IN (
        SELECT rowid FROM kafka_transaction WHERE due_us IS NULL AND written_us <= ?1 LIMIT ?2)";
    let removed = connection.change(sql, params![now_us - ID_EXPIRY_US, limit])?;
    Ok(removed >= limit as usize)
}

fn read(connection: &Connection, id: &TransactionalId) -> Result<Option<TransactionRow>> {
    connection.first(READ, params![id.tenant.0, id.name], transaction)
}

/// From a row of [`READ`].
fn transaction(row: &Row<'_>) -> Result<TransactionRow> {
    let producer = |at| transaction_row::read_producer(row.get(at)?, row.get(at + 1)?).map_err(damaged);
    Ok(TransactionRow {
        version: row.get(0)?,
        producer: producer(1)?,
        previous: row.get::<_, Option<i64>>(3)?.map(|_| producer(3)).transpose()?,
        has_timed_out: row.get(5)?,
        marker: producer(6)?,
        serial: columns::count(row, 8)?,
        state: transaction_row::read_state(row.get_ref(9)?.as_str()?).map_err(damaged)?,
        timeout_ms: row.get(10)?,
        started_us: row.get(11)?,
        written_us: row.get(12)?,
        partitions: transaction_row::read_partitions(row.get_ref(13)?.as_str()?).map_err(damaged)?,
        groups: transaction_row::read_groups(row.get_ref(14)?.as_str()?).map_err(damaged)?,
    })
}

/// Returns whether the row had the expected version.
fn write(connection: &Connection, RowWrite { id, expect, row }: &RowWrite) -> Result<bool> {
    let written = connection.change(
        WRITE,
        params![
            id.tenant.0,
            id.name,
            expect,
            row.due_us(),
            row.version,
            row.producer.id.cast_signed(),
            row.producer.epoch,
            row.previous.map(|previous| previous.id.cast_signed()),
            row.previous.map(|previous| previous.epoch),
            row.has_timed_out,
            row.marker.id.cast_signed(),
            row.marker.epoch,
            row.serial.cast_signed(),
            transaction_row::write_state(row.state),
            row.timeout_ms,
            row.started_us,
            row.written_us,
            transaction_row::write_partitions(&row.partitions),
            transaction_row::write_groups(&row.groups)
        ],
    )?;
    Ok(written == 1)
}

fn unfinished(connection: &Connection, now_us: i64) -> Result<TransactionOutcome> {
    let sql = "SELECT tenant, count(*), min(started_us) FROM kafka_transaction INDEXED BY kafka_transaction_due
        WHERE due_us >= ?1 GROUP BY tenant";
    let tenants: Vec<(TenantId, u64, i64)> =
        connection.all(sql, [i64::MIN], |row| Ok((TenantId(row.get(0)?), columns::count(row, 1)?, row.get(2)?)))?;
    let sql = "SELECT tenant, name, due_us FROM kafka_transaction WHERE due_us >= ?1 ORDER BY due_us LIMIT ?2";
    let first_due = connection.all(sql, [i64::MIN, PAGE_ROWS as i64], |row| {
        Ok((TransactionalId { tenant: TenantId(row.get(0)?), name: columns::text(row, 1)? }, row.get(2)?))
    })?;
    Ok(TransactionOutcome::Unfinished {
        now_us,
        counts: tenants.iter().map(|&(tenant, count, _)| (tenant, count)).collect(),
        oldest_started_us: tenants.iter().map(|&(.., started_us)| started_us).min(),
        first_due,
    })
}

fn list(connection: &Connection, tenant: TenantId, after: Option<&str>, now_us: i64) -> Result<Vec<ListedTransaction>> {
    let sql = "SELECT name, producer_id, state, started_us FROM kafka_transaction
        WHERE tenant = ?1 AND name >= coalesce(?2, '') AND name IS NOT ?2 ORDER BY name LIMIT ?3";
    connection.all(sql, params![tenant.0, after, PAGE_ROWS as i64], |row| {
        Ok(ListedTransaction {
            name: columns::text(row, 0)?,
            producer_id: columns::count(row, 1)?,
            state: transaction_row::read_state(row.get_ref(2)?.as_str()?).map_err(damaged)?,
            age_us: now_us - row.get::<_, i64>(3)?,
        })
    })
}

fn damaged(column: DamagedColumn) -> Error {
    FromSqlError::Other(Box::new(column)).into()
}
