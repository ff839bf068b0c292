//! Creates rows that do not exist yet.

use queen_ids::TenantId;
use queen_model::{
    id::{QueueId, Uuid},
    options::QueueOptions,
    store::{Create, Created, FirstPop},
};
use queen_storage::options_text;
use rusqlite::{Connection, Error, Result, params};

use super::{columns, groups::registration};
use crate::sql::Sql;

/// Creates a row if it is missing, and returns it.
pub(crate) fn create(connection: &Connection, create: &Create, now_us: i64) -> Result<Created> {
    match create {
        Create::Queue { id, tenant, name, namespace, task, options } => {
            queue(connection, NewQueue { id: *id, tenant: *tenant, name, namespace, task, options }, now_us)?;
            let (row, groups) =
                columns::queue_with_groups(connection, *tenant, name)?.ok_or(Error::QueryReturnedNoRows)?;
            Ok(Created::Queue(row, groups))
        }
        Create::Partition { id, queue, name } => {
            let sql = "INSERT OR IGNORE INTO partition (id, queue_id, name, created_us)
                SELECT ?1, ?2, ?3, ?4 WHERE EXISTS (SELECT 1 FROM queue WHERE id = ?2)
                AND NOT EXISTS (SELECT 1 FROM partition WHERE queue_id = ?2 AND name = ?3)";
            connection.change(sql, params![id.0, queue.0, name, now_us])?;
            Ok(columns::partition_named(connection, *queue, name)?.map_or(Created::Gone, Created::Partition))
        }
        Create::Group { queue, group, mode, from_us, conflation } => {
            let sql = "INSERT OR IGNORE INTO queue_group (queue_id, group_name, mode, from_us, created_us, conflation)
                SELECT ?1, ?2, ?3, CASE ?3 WHEN 'new' THEN min(coalesce(?4, ?5), ?5, (
                        SELECT coalesce(min(first_us) + 1, ?5) FROM first_pop f
                        WHERE f.tenant = q.tenant AND group_name = ?2 AND f.queue IN (q.name, '')
                            AND coalesce(f.namespace, q.namespace) = q.namespace AND coalesce(f.task, q.task) = q.task))
                    ELSE coalesce(?4, ?5) END, ?5, ?6
                FROM queue q WHERE id = ?1";
            let made = connection.change(sql, params![queue.0, group, mode, from_us, now_us, conflation])?;
            let row = registration(connection, *queue, group)?;
            Ok(row.map_or(Created::Gone, |row| Created::Group { row, is_new: made > 0 }))
        }
        Create::FirstPop(first, at_us) => first_pop(connection, first, *at_us, now_us).map(Created::FirstPop),
    }
}

/// Returns the time of an earlier one.
fn first_pop(connection: &Connection, first: &FirstPop, at_us: Option<i64>, now_us: i64) -> Result<Option<i64>> {
    let FirstPop { tenant: TenantId(tenant), group, queue, filter: [namespace, task], scope } = first;
    let sql = "SELECT first_us FROM first_pop WHERE tenant = ?1 AND group_name = ?2 AND scope = ?3 AND queue = ?4";
    let earlier_us = connection.first(sql, params![tenant, group, scope, queue], |row| row.get(0))?;
    let Some(at_us) = at_us else {
        let sql = "SELECT min(first_us) FROM queue q CROSS JOIN first_pop f
            WHERE q.tenant = ?1 AND q.name = ?3 AND f.tenant = ?1 AND group_name = ?2 AND f.queue = ''
                AND coalesce(f.namespace, q.namespace) = q.namespace AND coalesce(f.task, q.task) = q.task";
        let covering_us = connection.first(sql, params![tenant, group, queue], |row| row.get(0))?.flatten();
        return Ok(earlier_us.into_iter().chain(covering_us).min());
    };
    let sql = "INSERT INTO first_pop (tenant, group_name, scope, queue, first_us, seen_us, namespace, task)
        VALUES (?1, ?2, ?3, ?4, min(?5, ?6), ?6, ?8, ?9)
        ON CONFLICT DO UPDATE SET seen_us = ?6 WHERE seen_us < ?6 - ?7";
    connection.change(
        sql,
        params![tenant, group, scope, queue, at_us, now_us, FirstPop::RENEWED_AFTER_US, namespace, task],
    )?;
    if earlier_us.is_none() {
        let sql = "DELETE FROM first_pop WHERE rowid IN (SELECT rowid FROM first_pop WHERE seen_us < ?1 LIMIT 4)";
        connection.change(sql, [now_us - FirstPop::KEPT_US])?;
    }
    Ok(earlier_us)
}

/// A queue to be created.
pub(crate) struct NewQueue<'a> {
    pub(crate) id: QueueId,
    pub(crate) tenant: TenantId,
    pub(crate) name: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) task: &'a str,
    pub(crate) options: &'a QueueOptions,
}

/// Creates a queue if there is none of this name. True if it was created.
pub(crate) fn queue(connection: &Connection, new: NewQueue<'_>, now_us: i64) -> Result<bool> {
    let NewQueue { id: Uuid(id), tenant: TenantId(tenant), name, namespace, task, options } = new;
    let sql = "INSERT INTO queue (id, tenant, name, namespace, task, created_us, changed_us, retains, options)
        VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?6, ?7, ?8) ON CONFLICT (tenant, name) DO NOTHING";
    let made = connection.change(
        sql,
        params![
            id,
            tenant,
            name,
            namespace,
            task,
            now_us,
            options_text::retains(options),
            options_text::write(options)
        ],
    )?;
    Ok(made == 1)
}
