//! Administrative jobs: configures and deletes queues, and extends leases. Retention has its own file.

use queen_ids::TenantId;
use queen_model::{
    id::{LeaseId, QueueId},
    options::{OptionsPatch, QueueOptions},
    row::QueueRow,
    store::{Admin, AdminOutcome, CursorName},
};
use queen_storage::{facade, options_text, random};
use rusqlite::{Connection, Error, Result, params};

use super::{
    File, at_once, columns,
    columns::CURSOR,
    create,
    create::NewQueue,
    epochs,
    filter::{equals_if, names_or_any},
    kafka_transactions, keys, large_spans, load, queue_mode, reclaim, retain, staged_offsets, timers, traces,
};
use crate::sql::Sql;

/// How many of its partitions go together with a queue.
const FIRST_STEP_ROWS: u32 = 32;

/// Runs one job, in a transaction that appends this many bytes.
pub(crate) fn admin(connection: &Connection, admin: &Admin, appended_bytes: u64, now_us: i64) -> Result<AdminOutcome> {
    match admin {
        Admin::Configure { id, must_exist, tenant, name, patch } => {
            let is_meant = |queue: QueueRow| queue.id == *id && patch.fits(&queue.options);
            if *must_exist && !columns::queue_named(connection, *tenant, name)?.is_some_and(is_meant) {
                return Ok(AdminOutcome::Outdated);
            }
            configure(connection, *id, *tenant, name, patch, now_us)
        }
        Admin::Delete { tenant, name } if timers::remove_of_queue(connection, *tenant, name)? => {
            Ok(AdminOutcome::TimersRemoved)
        }
        Admin::Delete { tenant, name } => Ok(AdminOutcome::Deleted(delete(connection, *tenant, name)?)),
        Admin::Extend { tenant, lease, among, for_us } => extend(connection, *tenant, *lease, among, *for_us, now_us),
        Admin::Retain(step) => {
            let mut starts = Vec::new();
            let resume_after = retain::retain(connection, step, &mut starts, now_us)?;
            let jumps = retain::find_jumps(connection, step.queue, &starts, now_us)?;
            Ok(AdminOutcome::Retained { starts, resume_after, jumps })
        }
        Admin::Trim(step) => Ok(AdminOutcome::Trimmed(retain::trim(connection, step, now_us)?)),
        Admin::DeleteRecords(deletion) => {
            let starts = retain::advance(connection, &deletion.starts)?;
            let jumps = retain::find_jumps(connection, deletion.queue.id, &starts, now_us)?;
            Ok(AdminOutcome::RecordsDeleted(deletion.queue.clone(), starts, jumps))
        }
        Admin::Reclaim { limit } => {
            Ok(AdminOutcome::Reclaimed { more: reclaim::reclaim(connection, *limit, appended_bytes)? })
        }
        Admin::Prune { limit } => {
            let more = keys::prune(connection, *limit, now_us)?
                | large_spans::prune(connection, *limit)?
                | super::shelves::prune(connection, *limit, now_us)?
                | traces::prune(connection, *limit, now_us)?
                | kafka_transactions::prune(connection, *limit, now_us)?;
            Ok(AdminOutcome::Pruned { more })
        }
        Admin::Group(step) => {
            at_once(facade::groups::change(&File { connection, now_us }, step)).map(AdminOutcome::Group)
        }
        Admin::KafkaGroups(job) => {
            at_once(facade::groups::run(&File { connection, now_us }, job)).map(AdminOutcome::KafkaGroups)
        }
        Admin::KafkaTransactions(job) => {
            Ok(AdminOutcome::KafkaTransactions(kafka_transactions::run(connection, job, now_us)?))
        }
        Admin::BeginEpochs(queue, losses) => {
            Ok(AdminOutcome::EpochsBegun(epochs::begin(connection, *queue, losses, now_us)?))
        }
        Admin::NoteQueueMode(queues) => {
            queues.iter().try_for_each(|queue| queue_mode::set(connection, *queue, true))?;
            Ok(AdminOutcome::QueueModeNoted)
        }
        Admin::Trace(new) => {
            traces::store(connection, new, now_us)?;
            Ok(AdminOutcome::Traced)
        }
    }
}

fn configure(
    connection: &Connection,
    id: QueueId,
    tenant: TenantId,
    name: &str,
    patch: &OptionsPatch,
    now_us: i64,
) -> Result<AdminOutcome> {
    let (options, namespace, task) = patch.clone().apply(&QueueOptions::default(), "", "");
    let new = NewQueue { id, tenant, name, namespace: &namespace, task: &task, options: &options };
    if !create::queue(connection, new, now_us)? {
        let old = columns::queue_named(connection, tenant, name)?.ok_or(Error::QueryReturnedNoRows)?;
        let (options, namespace, task) = patch.clone().apply(&old.options, &old.namespace, &old.task);
        queen_storage::encryption::warn_if_turned_off(&old, &options);
        let sql =
            "UPDATE queue SET namespace = ?2, task = ?3, changed_us = ?4, retains = ?5, options = ?6 WHERE id = ?1";
        connection.change(
            sql,
            params![old.id.0, namespace, task, now_us, options_text::retains(&options), options_text::write(&options)],
        )?;
    }
    let (row, groups) = columns::queue_with_groups(connection, tenant, name)?.ok_or(Error::QueryReturnedNoRows)?;
    Ok(AdminOutcome::Configured(row, groups))
}

/// Removes at most `limit` segments of a queue, the oldest of each partition first. False if it has no segments left.
/// If the queue is not deleted afterwards, it keeps its other segments.
pub(crate) fn remove_oldest(connection: &Connection, tenant: TenantId, name: &str, limit: u32) -> Result<bool> {
    let sql = "DELETE FROM segment WHERE rowid IN (
        SELECT s.rowid FROM partition p CROSS JOIN segment s ON s.partition_id = p.id
        WHERE p.queue_id = (SELECT id FROM queue WHERE tenant = ?1 AND name = ?2)
        ORDER BY p.number, s.base LIMIT ?3)";
    Ok(connection.change(sql, params![tenant.0, name, limit])? == limit as usize)
}

/// Deletes a queue. All writes wait for this, so most of its rows are left to [`reclaim::remove_dropped`]. Readers reach
/// them only through the row of the queue, and commits skip what is in `dropped_queue`.
fn delete(connection: &Connection, tenant: TenantId, name: &str) -> Result<Option<QueueId>> {
    let sql = "DELETE FROM queue WHERE tenant = ?1 AND name = ?2 RETURNING id";
    let id: Option<[u8; 16]> = connection.first(sql, params![tenant.0, name], |row| row.get(0))?;
    let Some(id) = id else { return Ok(None) };
    connection.change("DELETE FROM queue_group WHERE queue_id = ?1", [id])?;
    connection.change("INSERT OR IGNORE INTO dropped_queue VALUES (?1)", [id])?;
    reclaim::remove_partitions(connection, id, FIRST_STEP_ROWS)?;
    let id = queen_model::id::Uuid(id);
    staged_offsets::forget_queue(connection, tenant, id)?;
    Ok(Some(id))
}

/// Never shortens a lease. Cursors that have it in their spans are returned unchanged.
fn extend(
    connection: &Connection,
    tenant: TenantId,
    lease: LeaseId,
    among: &[CursorName],
    for_us: i64,
    now_us: i64,
) -> Result<AdminOutcome> {
    let mut extend = connection.prepare_cached(&format!(
        "UPDATE cursor AS c SET lease_until_us = max(c.lease_until_us, ?3), version = ?4,
             lease_length_us = max(c.lease_length_us, ?6),
             as_of_version = CASE WHEN c.as_of_version = c.version THEN ?4 END
         WHERE {} AND {} AND c.lease_id = ?1 AND c.lease_until_us > ?5 AND EXISTS (
             SELECT 1 FROM partition p JOIN queue q ON q.id = p.queue_id WHERE p.id = c.partition_id AND q.tenant = ?2)
         RETURNING {}",
        equals_if("c.partition_id", "?7", !among.is_empty()),
        equals_if("c.group_name", "?8", !among.is_empty()),
        CURSOR.replace("c.", "")
    ))?;
    let (until_us, version, mut cursors) = (now_us.saturating_add(for_us), random::number(), Vec::new());
    for (partition, group) in names_or_any(among) {
        let parameters = params![lease.0, tenant.0, until_us, version, now_us, for_us, partition, group];
        cursors.extend(extend.query_map(parameters, columns::cursor)?.collect::<Result<Vec<_>>>()?);
    }
    if among.is_empty() || cursors.len() < among.len() {
        let held = load::with_lease(connection, tenant, lease, among)?.into_iter().map(|(_, cursor)| cursor);
        cursors.extend(held.filter(|cursor| !cursor.spans.is_none()));
    }
    Ok(AdminOutcome::Extended { now_us, cursors })
}
