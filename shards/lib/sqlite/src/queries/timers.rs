//! Reads and writes timers, and keeps count of them.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    id::QueueId,
    timer::{
        DELETION_STEP, Due, PendingTimers, TimerChange, TimerLoad, TimerMessage, TimerName, TimerRow, TimerWrite,
        TimersFound, counter_of, first_due_us, target_of,
    },
};
use rusqlite::{Connection, OptionalExtension, Params, Result, Row, params};

use super::columns::count;
use crate::sql::Sql;

/// A query for [`row`], with `$payload` as the payload. An encrypted one is longer than it was in plain.
macro_rules! select {
    ($payload:literal, $rest:literal) => {
        concat!(
            "SELECT due_us, broker, written_us, tenant, queue, key, number, partition_name, transaction_id, sub, bytes,
                deliver_us, attempts, last_error, created_us, length(payload) + octet_length(transaction_id) > bytes, ",
            $payload,
            ", coalesce(follows_ack, 0) FROM timer ",
            $rest
        )
    };
}

/// Parameters: 1 the time, 2 the queues to leave out, 3 the first tenant.
const DUE_BY_TENANT: &str = select!(
    "payload",
    "INDEXED BY timer_turn WHERE tenant IN (SELECT tenant FROM timer_count WHERE tenant >= ?3 AND pending > 0)
     AND bytes >= 0 AND due_us <= ?1 AND hex(tenant) || queue NOT IN (SELECT value FROM json_each(?2))
     ORDER BY tenant, due_us, number"
);
const DUE: &str = select!(
    "payload",
    "WHERE ?3 IS NULL AND due_us <= ?1 AND hex(tenant) || queue NOT IN (SELECT value FROM json_each(?2))
     ORDER BY due_us, number"
);

/// Runs one load.
pub(crate) fn load(connection: &Connection, load: &TimerLoad, now_us: i64) -> Result<TimersFound> {
    let mut found = TimersFound::default();
    match load {
        TimerLoad::Named(tenant, names) => {
            let mut named =
                connection.prepare_cached(select!("x''", "WHERE tenant = ?1 AND queue = ?2 AND key = ?3"))?;
            for name in names {
                found.rows.extend(named.query_row(params![tenant.0, name.queue, name.key], row).optional()?);
            }
            let sums = "SELECT coalesce(sum(pending), 0), coalesce(sum(bytes), 0) FROM timer_count WHERE tenant = ?1";
            found.pending = Some(pending(connection, sums, [tenant.0])?);
        }
        TimerLoad::Peek(tenant, name) => {
            let sql = select!("payload", "WHERE tenant = ?1 AND queue = ?2 AND key = ?3");
            found.rows.extend(connection.first(sql, params![tenant.0, name.queue, name.key], row)?);
        }
        TimerLoad::Page { tenant, queue, after, limit } => {
            let mut page = connection.prepare_cached(select!(
                "x''",
                "WHERE tenant = ?1 AND queue = ?2 AND key > coalesce(?3, '') ORDER BY key"
            ))?;
            found = TimersFound::page(page.query_map(params![tenant.0, queue, after], row)?, *limit)?;
        }
        TimerLoad::Due { limit, upcoming, counts, except, from_tenant } => {
            let mut due_now = connection.prepare_cached(if from_tenant.is_some() { DUE_BY_TENANT } else { DUE })?;
            let except = except.iter().map(|(tenant, queue)| format!("{:032X}{queue}", u128::from_be_bytes(tenant.0)));
            let except = except.collect::<serde_json::Value>().to_string();
            found = TimersFound::page(
                due_now.query_map(params![now_us, except, from_tenant.map(|tenant| tenant.0)], row)?,
                *limit,
            )?;
            let sql = "SELECT due_us, broker, written_us FROM timer WHERE due_us > ?1 ORDER BY due_us LIMIT ?2";
            found.upcoming = connection.all(sql, params![now_us, upcoming], due)?;
            let sums = "SELECT coalesce(sum(pending), 0), coalesce(sum(bytes), 0) FROM timer_count";
            found.pending = counts.then(|| pending(connection, sums, [])).transpose()?;
            found.now_us = now_us;
        }
    }
    Ok(found)
}

fn pending(connection: &Connection, sums: &str, parameters: impl Params) -> Result<PendingTimers> {
    let of = |row: &Row<'_>| Ok(PendingTimers { count: count(row, 0)?, bytes: count(row, 1)? });
    connection.one(sums, parameters, of)
}

fn due(row: &Row<'_>) -> Result<Due> {
    Ok(Due { at_us: row.get(0)?, broker: row.get(1)?, written_us: row.get(2)? })
}

fn row(row: &Row<'_>) -> Result<TimerRow> {
    Ok(TimerRow {
        due: due(row)?,
        tenant: TenantId(row.get(3)?),
        name: TimerName { queue: row.get(4)?, key: row.get(5)? },
        number: count(row, 6)?,
        message: TimerMessage {
            partition: row.get(7)?,
            transaction_id: row.get(8)?,
            sub: row.get(9)?,
            payload: Arc::from(row.get_ref(16)?.as_blob()?),
        },
        bytes: count(row, 10)?,
        deliver_us: row.get(11)?,
        attempts: row.get(12)?,
        last_error: row.get(13)?,
        created_us: row.get(14)?,
        is_encrypted: row.get::<_, Option<bool>>(15)?.unwrap_or(false),
        follows_ack: row.get(17)?,
        unreadable: None,
    })
}

/// What a write has to know of the row that it meets.
#[derive(Clone, Copy)]
struct Held {
    number: i64,
    bytes: i64,
    created_us: i64,
}

/// Writes a bundle's timers, and returns the numbers of those that are scheduled. The inner error is the first write that
/// does not fit; the caller rolls back then.
pub(crate) fn write(connection: &Connection, writes: &[TimerWrite], now_us: i64) -> Result<Result<Vec<u64>, usize>> {
    let mut numbers = Vec::new();
    for (at, write) in writes.iter().enumerate() {
        let TimerWrite { tenant, name, expect, change } = write;
        let sql = "SELECT number, bytes, created_us FROM timer WHERE tenant = ?1 AND queue = ?2 AND key = ?3";
        let held = connection.first(sql, params![tenant.0, name.queue, name.key], |row| {
            Ok(Held { number: row.get(0)?, bytes: row.get(1)?, created_us: row.get(2)? })
        })?;
        let number = held.map(|held| held.number);
        if number != expect.map(u64::cast_signed)
            || *change == TimerChange::RemoveInOrder && has_earlier(connection, number)?
        {
            return Ok(Err(at));
        }
        if let TimerChange::Schedule { encrypted_in: Some(queue), .. } = change
            && !has_queue(connection, *queue)?
        {
            return Ok(Err(at));
        }
        if let TimerChange::Postpone { for_us, attempts, error } = change {
            let sql = "UPDATE timer SET due_us = ?2, broker = 0, written_us = ?3, attempts = ?4, last_error = ?5
                WHERE number = ?1";
            connection.change(sql, params![number, now_us + for_us, now_us, attempts, error])?;
            continue;
        }
        if let Some(held) = held {
            connection.change("DELETE FROM timer WHERE number = ?1", [held.number])?;
            add(connection, *tenant, &name.queue, -1, -held.bytes)?;
        }
        if let TimerChange::Schedule { delay_us, message, bytes, broker, follows_ack, .. } = change {
            let sql = "INSERT INTO timer (tenant, queue, key, partition_name, target, due_us, broker, written_us,
                    deliver_us, created_us, attempts, bytes, sub, transaction_id, payload, follows_ack)
                VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, 0, ?11, ?12, ?13, ?14, ?15)";
            connection.change(
                sql,
                params![
                    tenant.0,
                    name.queue,
                    name.key,
                    message.partition,
                    target_of(*tenant, &name.queue, &message.partition),
                    first_due_us(now_us, *delay_us),
                    broker,
                    now_us,
                    now_us + delay_us,
                    held.map_or(now_us, |held| held.created_us),
                    bytes.cast_signed(),
                    message.sub,
                    message.transaction_id,
                    &*message.payload,
                    follows_ack
                ],
            )?;
            numbers.push(connection.last_insert_rowid().cast_unsigned());
            add(connection, *tenant, &name.queue, 1, bytes.cast_signed())?;
        }
    }
    Ok(Ok(numbers))
}

fn has_queue(connection: &Connection, id: QueueId) -> Result<bool> {
    connection.has_row("SELECT 1 FROM queue WHERE id = ?1", [id.0])
}

/// Whether a timer's partition has one that is due before it and has no failed attempts.
fn has_earlier(connection: &Connection, number: Option<i64>) -> Result<bool> {
    let sql = "SELECT 1 FROM timer t CROSS JOIN timer e INDEXED BY timer_target
        WHERE t.number = ?1 AND e.target = t.target AND e.attempts = 0 AND e.due_us <= t.due_us
            AND (e.due_us < t.due_us OR e.number < t.number)
            AND e.tenant = t.tenant AND e.queue = t.queue AND e.partition_name = t.partition_name";
    connection.has_row(sql, [number])
}

/// Adds to what a tenant's timers amount to.
fn add(connection: &Connection, tenant: TenantId, queue: &str, pending: i64, bytes: i64) -> Result<()> {
    let sql = "INSERT INTO timer_count (tenant, counter, pending, bytes) VALUES (?1, ?2, ?3, ?4)
        ON CONFLICT DO UPDATE SET pending = pending + excluded.pending, bytes = bytes + excluded.bytes";
    connection.change(sql, params![tenant.0, counter_of(queue), pending, bytes]).map(drop)
}

/// Removes [some](DELETION_STEP) timers of a queue. Returns whether there may be more.
pub(crate) fn remove_of_queue(connection: &Connection, tenant: TenantId, queue: &str) -> Result<bool> {
    let sql = "DELETE FROM timer WHERE number IN (SELECT number FROM timer WHERE tenant = ?1 AND queue = ?2 LIMIT ?3)
        RETURNING bytes";
    let sizes: Vec<i64> = connection.all(sql, params![tenant.0, queue, DELETION_STEP], |row| row.get(0))?;
    if !sizes.is_empty() {
        add(connection, tenant, queue, -(sizes.len() as i64), -sizes.iter().sum::<i64>())?;
    }
    Ok(sizes.len() == DELETION_STEP as usize)
}
