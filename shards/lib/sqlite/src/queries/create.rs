//! Creates rows that do not exist yet.

use queen_ids::TenantId;
use queen_model::{
    id::{QueueId, Uuid},
    options::QueueOptions,
    store::{Create, Created},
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
                SELECT ?1, ?2, ?3, CASE ?3 WHEN 'new' THEN min(coalesce(?4, ?5), ?5) ELSE coalesce(?4, ?5) END, ?5, ?6
                WHERE EXISTS (SELECT 1 FROM queue WHERE id = ?1)";
            let made = connection.change(sql, params![queue.0, group, mode, from_us, now_us, conflation])?;
            let row = registration(connection, *queue, group)?;
            Ok(row.map_or(Created::Gone, |row| Created::Group { row, is_new: made > 0 }))
        }
    }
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
