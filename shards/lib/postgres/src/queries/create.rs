//! Creates rows that do not exist yet: queues, then partitions and groups, all rows of a kind in one statement.
//!
//! Rows are sorted, so that two brokers that create the same ones cannot deadlock.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use queen_ids::TenantId;
use queen_model::{
    id::QueueId,
    options::QueueOptions,
    row::{GroupRow, PartitionRow, QueueRow},
    store::{Create, Created},
};
use queen_storage::options_text;
use tokio_postgres::{Row, types::Type};

use super::{
    load,
    lookup::{first_pop_us, group_by_name, partition_by_name, queue_by_id, queue_by_name},
    values::{self, Id, group_columns, id, partition_columns, partition_from, queue_columns, text},
};
use crate::connection::session::{QueryError, Session, Sql};

const MAKE_QUEUES: Sql = Sql {
    text: "INSERT INTO queen.queue (id, tenant, name, namespace, task, created_us, changed_us, retains, options)
        SELECT w.id, w.tenant, w.name, w.namespace, w.task, now.us, now.us, w.retains, w.options
        FROM (SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS us) now CROSS JOIN
            unnest($1::uuid[], $2::uuid[], $3::text[], $4::text[], $5::text[], $6::bool[], $7::text[])
            AS w(id, tenant, name, namespace, task, retains, options)
        ORDER BY w.tenant, w.name COLLATE \"C\" ON CONFLICT (tenant, name) DO NOTHING RETURNING id",
    types: &[
        Type::UUID_ARRAY,
        Type::UUID_ARRAY,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
        Type::TEXT_ARRAY,
        Type::BOOL_ARRAY,
        Type::TEXT_ARRAY,
    ],
};
const QUEUES: Sql = Sql {
    text: concat!(
        "SELECT ",
        queue_columns!(),
        " FROM unnest($1::uuid[], $2::text[]) AS w(tenant, name) CROSS JOIN LATERAL ",
        queue_by_name!("w.tenant", "w.name"),
        " q"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT_ARRAY],
};
/// Locks the queues, so that none is deleted meanwhile and leaves a partition behind. The lock also makes a queue's
/// partitions appear in the order of their numbers, which gives them their ranks as Kafka partitions.
const MAKE_PARTITIONS: Sql = Sql {
    text: concat!(
        "WITH live AS MATERIALIZED (
            SELECT id FROM queen.queue WHERE id = ANY($2) ORDER BY id FOR NO KEY UPDATE)
        INSERT INTO queen.partition (id, queue_id, name, created_us)
        SELECT w.id, w.queue_id, w.name, (extract(epoch FROM clock_timestamp()) * 1000000)::int8
        FROM unnest($1::uuid[], $2::uuid[], $3::text[]) AS w(id, queue_id, name)
        WHERE (w.queue_id IN (SELECT id FROM live)) IS TRUE AND NOT EXISTS (SELECT FROM ",
        partition_by_name!("w.queue_id", "w.name"),
        " p OFFSET 0)
        ORDER BY w.queue_id, w.name COLLATE \"C\" ON CONFLICT DO NOTHING RETURNING id"
    ),
    types: &[Type::UUID_ARRAY, Type::UUID_ARRAY, Type::TEXT_ARRAY],
};
const PARTITIONS: Sql = Sql {
    text: concat!(
        "SELECT ",
        partition_columns!(),
        " FROM unnest($1::uuid[], $2::text[]) AS w(queue_id, name) CROSS JOIN LATERAL ",
        partition_from!(partition_by_name!("w.queue_id", "w.name"))
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT_ARRAY],
};
const MAKE_GROUPS: Sql = Sql {
    text: concat!(
        "WITH live AS MATERIALIZED (
            SELECT id FROM queen.queue WHERE id = ANY($1) ORDER BY id FOR KEY SHARE)
        INSERT INTO queen.queue_group (queue_id, group_name, mode, from_us, created_us, conflation)
        SELECT w.queue_id, w.group_name, w.mode,
            CASE w.mode WHEN 'new' THEN least(w.from_us, now.us, 1 + ",
        first_pop_us!(queue_by_id!("w.queue_id"), "w.group_name", "q.name, ''"),
        ") ELSE coalesce(w.from_us, now.us) END,
            now.us, w.conflation
        FROM (SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS us FROM (SELECT count(*) FROM live) l) now
        CROSS JOIN unnest($1::uuid[], $2::text[], $3::text[], $4::int8[], $5::bool[])
            AS w(queue_id, group_name, mode, from_us, conflation)
        WHERE (w.queue_id IN (SELECT id FROM live)) IS TRUE
        ORDER BY w.queue_id, w.group_name COLLATE \"C\" ON CONFLICT DO NOTHING RETURNING queue_id, group_name"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT_ARRAY, Type::TEXT_ARRAY, Type::INT8_ARRAY, Type::BOOL_ARRAY],
};
const GROUPS: Sql = Sql {
    text: concat!(
        "SELECT g.queue_id, ",
        group_columns!(),
        " FROM unnest($1::uuid[], $2::text[]) AS w(queue_id, group_name) CROSS JOIN LATERAL ",
        group_by_name!("w.queue_id", "w.group_name"),
        " g CROSS JOIN LATERAL ",
        queue_by_id!("g.queue_id"),
        " q"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT_ARRAY],
};

/// Creates the rows that are missing and returns all rows, in the order of `creates`.
pub(crate) async fn create(session: &Session, creates: &[Create]) -> Result<Vec<Created>, QueryError> {
    let queues = queues(session, creates).await?;
    let partitions = partitions(session, creates).await?;
    let groups = groups(session, creates).await?;
    let mut first_pops = super::first_pops::find_or_store(session, creates).await?.into_iter();
    let created = creates.iter().map(|create| match create {
        Create::Queue { tenant, name, .. } => queues
            .get(&(*tenant, Arc::clone(name)))
            .cloned()
            .map_or(Created::Gone, |(row, groups)| Created::Queue(row, groups)),
        Create::Partition { queue, name, .. } => {
            partitions.get(&(*queue, Arc::clone(name))).cloned().map_or(Created::Gone, Created::Partition)
        }
        Create::Group { queue, group, .. } => {
            let created = groups.get(&(*queue, Arc::clone(group))).cloned();
            created.map_or(Created::Gone, |(row, is_new)| Created::Group { row, is_new })
        }
        Create::FirstPop(..) => Created::FirstPop(first_pops.next().flatten()),
    });
    Ok(created.collect())
}

/// Rows by the id of what they belong to, and by their name.
type ByName<K, T> = HashMap<(K, Arc<str>), T>;

async fn queues(
    session: &Session,
    creates: &[Create],
) -> Result<ByName<TenantId, (QueueRow, Vec<GroupRow>)>, QueryError> {
    let mut new = Vec::new();
    for create in creates {
        if let Create::Queue { id, tenant, name, namespace, task, options } = create {
            new.push(NewQueue { id: *id, tenant: *tenant, name, namespace, task, options });
        }
    }
    if new.is_empty() {
        return Ok(HashMap::new());
    }
    make_queues(session, &new).await?;
    let tenants: Vec<_> = new.iter().map(|queue| Id::from(queue.tenant)).collect();
    let names: Vec<_> = new.iter().map(|queue| queue.name).collect();
    let rows = session.rows(&QUEUES, &[&tenants, &names], |row| values::queue(row, 0)).await?;
    let with_groups = load::with_groups(session, rows).await?;
    Ok(with_groups.into_iter().map(|(row, groups)| ((row.tenant, Arc::clone(&row.name)), (row, groups))).collect())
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

/// Creates the queues that do not exist yet, and returns how many.
pub(crate) async fn make_queues(session: &Session, new: &[NewQueue<'_>]) -> Result<usize, QueryError> {
    let ids: Vec<_> = new.iter().map(|queue| Id(queue.id)).collect();
    let tenants: Vec<_> = new.iter().map(|queue| Id::from(queue.tenant)).collect();
    let names: Vec<_> = new.iter().map(|queue| queue.name).collect();
    let namespaces: Vec<_> = new.iter().map(|queue| queue.namespace).collect();
    let tasks: Vec<_> = new.iter().map(|queue| queue.task).collect();
    let retains: Vec<_> = new.iter().map(|queue| options_text::retains(queue.options)).collect();
    let options: Vec<_> = new.iter().map(|queue| options_text::write(queue.options)).collect();
    let made = session.query(&MAKE_QUEUES, &[&ids, &tenants, &names, &namespaces, &tasks, &retains, &options]).await?;
    Ok(made.len())
}

async fn partitions(session: &Session, creates: &[Create]) -> Result<ByName<QueueId, PartitionRow>, QueryError> {
    let (mut ids, mut queues, mut names) = (Vec::new(), Vec::new(), Vec::new());
    for create in creates {
        if let Create::Partition { id, queue, name } = create {
            ids.push(Id(*id));
            queues.push(Id(*queue));
            names.push(&**name);
        }
    }
    if ids.is_empty() {
        return Ok(HashMap::new());
    }
    session.query(&MAKE_PARTITIONS, &[&ids, &queues, &names]).await?;
    let keyed = |row: &Row| {
        let partition = values::partition(row, 0)?;
        Ok(((partition.queue, Arc::clone(&partition.name)), partition))
    };
    session.rows(&PARTITIONS, &[&queues, &names], keyed).await
}

/// The groups, and whether each of them is new.
async fn groups(session: &Session, creates: &[Create]) -> Result<ByName<QueueId, (GroupRow, bool)>, QueryError> {
    let (mut queues, mut names, mut modes) = (Vec::new(), Vec::new(), Vec::new());
    let (mut from, mut conflations) = (Vec::new(), Vec::new());
    for create in creates {
        if let Create::Group { queue, group, mode, from_us, conflation } = create {
            queues.push(Id(*queue));
            names.push(&**group);
            modes.push(&**mode);
            from.push(*from_us);
            conflations.push(*conflation);
        }
    }
    if queues.is_empty() {
        return Ok(HashMap::new());
    }
    let key = |row: &Row| Ok((id(row, 0)?, text(row, 1)?));
    let made: HashSet<_> = session.rows(&MAKE_GROUPS, &[&queues, &names, &modes, &from, &conflations], key).await?;
    let keyed = |row: &Row| {
        let group = values::group(row, 1)?;
        let name = (id(row, 0)?, Arc::clone(&group.group));
        let is_new = made.contains(&name);
        Ok((name, (group, is_new)))
    };
    session.rows(&GROUPS, &[&queues, &names], keyed).await
}
