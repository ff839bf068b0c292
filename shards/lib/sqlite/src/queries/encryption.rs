//! The jobs for [encryption](queen_storage::encryption). No other broker uses the file, so there are no writers to know of, and
//! this one always has the lead.

use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use queen_ids::TenantId;
use queen_model::{
    encryption::{KeyId, KeyTable, MissingKey, QueueKeyRow, Seal},
    id::QueueId,
};
use queen_storage::encryption::{
    Copies, KeyJob, KeyOutcome, LetterCopy, PAGE_BYTES, PAGE_ROWS, TimerCopy, number_of, seal_of,
};
use rusqlite::{Connection, Error, Result, Row, Rows, params};

use super::columns;

/// The rows that [`row`] reads.
const ROWS: &str = "SELECT k.queue_id, q.tenant, q.name, k.key_id, k.since_us
    FROM queue_key k CROSS JOIN queue q ON q.id = k.queue_id";

/// The error that has a job refused for a missing key.
pub(crate) fn refusal(missing: MissingKey) -> Error {
    Error::ToSqlConversionFailure(Box::new(missing))
}

/// Runs a job, within a transaction unless it is a read.
pub(crate) fn run(connection: &Connection, job: &KeyJob) -> Result<KeyOutcome> {
    let now_us = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as i64;
    let table = |rows| KeyOutcome::Table(KeyTable { rows, written: Vec::new(), now_us, server: 0 });
    Ok(match job {
        KeyJob::List { except } => table(list(connection, *except)?),
        KeyJob::Renew(_) => table(list(connection, None)?),
        KeyJob::Register { seal, known, queues } => table(register(connection, *seal, known, queues, now_us)?),
        // The log always knows the options here, so only the spool reports queues.
        KeyJob::Relist(plain) => {
            let mut list = connection.prepare_cached(
                r#"INSERT OR REPLACE INTO queue_key SELECT id, 0, ?3 FROM queue
                   WHERE tenant = ?1 AND name = ?2 AND options LIKE '%"encryption_enabled":true%'"#,
            )?;
            let listed = plain.names.iter().map(|(tenant, name)| list.execute(params![tenant.0, name, now_us]));
            KeyOutcome::Changed(listed.sum::<Result<usize>>()? > 0)
        }
        KeyJob::Require => {
            let sql = r#"UPDATE queue SET changed_us = ?2,
                    options = replace(options, '"encryption_enabled":false', '"encryption_enabled":true')
                WHERE id IN (SELECT id FROM queue WHERE options LIKE '%"encryption_enabled":false%' LIMIT ?1)"#;
            KeyOutcome::Changed(connection.execute(sql, params![PAGE_ROWS, now_us])? > 0)
        }
        KeyJob::Lead { .. } => KeyOutcome::Leads(true),
        KeyJob::Retire { row, .. } => {
            connection
                .prepare_cached("DELETE FROM queue_key WHERE queue_id = ?1 AND key_id = ?2 AND since_us = ?3")?
                .execute(params![row.queue.0, number_of(row.seal), row.since_us])?;
            KeyOutcome::Done
        }
        KeyJob::Letters { partition, after: (offset, id) } => {
            let mut statement = connection.prepare_cached(
                "SELECT record, id, at_offset FROM dead_letter WHERE partition_id = ?1 AND (at_offset, id) > (?2, ?3)
                 ORDER BY at_offset, id LIMIT ?4",
            )?;
            let letter =
                |record, row: &Row<'_>| Ok(LetterCopy { id: columns::id(row, 1)?, offset: row.get(2)?, record });
            let letters = page(statement.query(params![partition.0, offset, id.0, PAGE_ROWS])?, letter)?;
            KeyOutcome::Copies(Copies::Letters(letters))
        }
        KeyJob::Timers { tenant, queue, after } => {
            let mut statement = connection.prepare_cached(
                "SELECT payload, key, number FROM timer WHERE tenant = ?1 AND queue = ?2 AND key > ?3 ORDER BY key LIMIT ?4",
            )?;
            let timer =
                |payload, row: &Row<'_>| Ok(TimerCopy { key: columns::text(row, 1)?, number: row.get(2)?, payload });
            let timers = page(statement.query(params![tenant.0, queue, after, PAGE_ROWS])?, timer)?;
            KeyOutcome::Copies(Copies::Timers(*tenant, Arc::clone(queue), timers))
        }
        KeyJob::Replace(copies) => {
            replace(connection, copies)?;
            KeyOutcome::Done
        }
    })
}

fn list(connection: &Connection, except: Option<KeyId>) -> Result<Vec<QueueKeyRow>> {
    connection
        .prepare_cached(&format!("{ROWS} WHERE k.key_id IS NOT ?1 ORDER BY k.queue_id"))?
        .query_map([except.map(KeyId::number)], row)?
        .collect()
}

fn register(
    connection: &Connection,
    seal: Seal,
    known: &[KeyId],
    queues: &[QueueId],
    now_us: i64,
) -> Result<Vec<QueueKeyRow>> {
    let mut of_queue = connection.prepare_cached(&format!("{ROWS} WHERE k.queue_id = ?1"))?;
    let mut rows_of = |queue: &QueueId| of_queue.query_map([queue.0], row)?.collect::<Result<Vec<_>>>();
    let mut insert = connection.prepare_cached(
        r#"INSERT OR IGNORE INTO queue_key SELECT id, ?2, ?3 FROM queue
           WHERE id = ?1 AND (?2 <> 0 OR options LIKE '%"encryption_enabled":true%')"#,
    )?;
    let mut rows = Vec::new();
    for queue in queues {
        if rows_of(queue)?.iter().filter_map(|row| row.seal).all(|key| known.contains(&key)) {
            insert.execute(params![queue.0, number_of(seal), now_us])?;
        }
        rows.extend(rows_of(queue)?);
    }
    Ok(rows)
}

fn row(row: &Row<'_>) -> Result<QueueKeyRow> {
    Ok(QueueKeyRow {
        queue: columns::id(row, 0)?,
        tenant: TenantId(row.get(1)?),
        name: columns::text(row, 2)?,
        seal: seal_of(row.get(3)?),
        since_us: row.get(4)?,
    })
}

/// Reads rows that begin with a payload, until they have [`PAGE_BYTES`].
fn page<T>(mut rows: Rows<'_>, copy: impl Fn(Vec<u8>, &Row<'_>) -> Result<T>) -> Result<Vec<T>> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while bytes < PAGE_BYTES as usize
        && let Some(row) = rows.next()?
    {
        let payload: Vec<u8> = row.get(0)?;
        bytes += payload.len();
        page.push(copy(payload, row)?);
    }
    Ok(page)
}

fn replace(connection: &Connection, copies: &Copies) -> Result<()> {
    match copies {
        Copies::Letters(letters) => {
            let mut update = connection.prepare_cached("UPDATE dead_letter SET record = ?2 WHERE id = ?1")?;
            letters.iter().try_for_each(|letter| update.execute(params![letter.id.0, letter.record]).map(drop))
        }
        Copies::Timers(tenant, queue, timers) => {
            let mut update = connection.prepare_cached(
                "UPDATE timer SET payload = ?5 WHERE tenant = ?1 AND queue = ?2 AND key = ?3 AND number = ?4",
            )?;
            let replace =
                |it: &TimerCopy| update.execute(params![tenant.0, queue, it.key, it.number, it.payload]).map(drop);
            timers.iter().try_for_each(replace)
        }
    }
}
