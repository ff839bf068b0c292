//! Administrative jobs: configures and deletes queues, and extends leases. Retention has its own file.

use queen_ids::TenantId;
use queen_model::{
    id::{LeaseId, QueueId},
    options::{OptionsPatch, QueueOptions},
    store::{Admin, AdminOutcome, CursorName},
};
use queen_storage::{facade, options_text, random};
use tokio_postgres::types::Type;

use super::{
    create,
    create::NewQueue,
    epochs, kafka_transactions, keys, load,
    lookup::{partitions_of, queue_by_name, with_owners},
    queue_mode, reclaim, retain, staged_offsets, timers, traces, values,
    values::{Id, cursor_columns, get, id, queue_columns},
};
use crate::{
    bodies::Upkeep,
    connection::session::{QueryError, Session, Sql},
};

const LOG_TARGET: &str = "queen_store::postgres::admin";

const REVISION: Sql = Sql {
    text: concat!("SELECT ", queue_columns!(), ", q.revision FROM ", queue_by_name!("$1", "$2"), " q"),
    types: &[Type::UUID, Type::TEXT],
};
const CHANGE: Sql = Sql {
    text: "UPDATE queen.queue SET namespace = $3, task = $4, retains = $5, options = $6, revision = revision + 1,
            changed_us = (extract(epoch FROM clock_timestamp()) * 1000000)::int8
        WHERE ctid = (SELECT ctid FROM queen.queue WHERE id BETWEEN $1 AND $1 ORDER BY id LIMIT 1) AND revision = $2
        RETURNING 1",
    types: &[Type::UUID, Type::INT8, Type::TEXT, Type::TEXT, Type::BOOL, Type::TEXT],
};
/// Deletes a queue and everything but its segments and aborted ranges. Those are found later by the partition ids in
/// `dropped_partition`, since concurrent statements may still write some. The queue's own id is noted there too, so that
/// other brokers learn of the deletion even if they know none of its partitions.
///
/// The queue is named by the columns of all its indexes, so any of them finds it at once.
const DELETE: Sql = Sql {
    text: concat!(
        "WITH found AS MATERIALIZED ",
        queue_by_name!("$1", "$2"),
        ", gone AS (
            DELETE FROM queen.queue WHERE tenant = $1 AND name = $2 AND id = (SELECT id FROM found)
            AND created_us = (SELECT created_us FROM found) RETURNING id),
        partitions AS (DELETE FROM queen.partition WHERE queue_id = (SELECT id FROM gone) RETURNING id),
        groups AS (DELETE FROM queen.queue_group WHERE queue_id = (SELECT id FROM gone)),
        held AS MATERIALIZED (
            SELECT partition_id FROM queen.cursor WHERE partition_id = ANY(ARRAY(SELECT id FROM ",
        partitions_of!("(SELECT id FROM found)"),
        " p))
            ORDER BY partition_id, group_name FOR UPDATE),
        cursors AS (DELETE FROM queen.cursor WHERE partition_id = ANY(ARRAY(SELECT partition_id FROM held))),
        letters AS (DELETE FROM queen.dead_letter WHERE partition_id = ANY(ARRAY(SELECT id FROM partitions))),
        noted AS (INSERT INTO queen.dropped_partition (id, dropped_us)
            SELECT id, (extract(epoch FROM clock_timestamp()) * 1000000)::int8
            FROM (SELECT id FROM partitions UNION ALL SELECT id FROM gone) ids)
        SELECT id FROM gone"
    ),
    types: &[Type::UUID, Type::TEXT],
};
/// The cursors of any tenant that have a lease, on a run or in spans. It reads all cursors.
const FIND_LEASE: Sql = Sql {
    text: "SELECT partition_id, group_name FROM queen.cursor
        WHERE lease_id = $1 OR position(uuid_send($1) IN coalesce(span_changes, '') || spans) > 0",
    types: &[Type::UUID],
};
/// Extends a lease on the runs of the cursors that `$5` and `$6` name, and never shortens it. They are sorted, so it locks them
/// in the same order as [`crate::commits::commit`].
const EXTEND: Sql = Sql {
    text: concat!(
        "WITH now AS MATERIALIZED (SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS us),
        held AS MATERIALIZED (SELECT c.* FROM unnest($5, $6) AS w(partition_id, group_name) CROSS JOIN LATERAL (
            SELECT c.partition_id, c.group_name FROM queen.cursor c
            WHERE c.partition_id = w.partition_id AND c.group_name = w.group_name
            AND c.lease_id = $2 AND c.lease_until_us > (SELECT us FROM now) FOR UPDATE) c),
        own AS MATERIALIZED (SELECT h.*, (SELECT us FROM now) FROM held h",
        with_owners!("h.partition_id"),
        "WHERE q.tenant = $1),
        extended AS (
            UPDATE queen.cursor c SET lease_until_us = greatest(c.lease_until_us, h.us + $3), version = $4,
                lease_length_us = CASE WHEN c.lease_length_us < $3 THEN $3 ELSE c.lease_length_us END,
                as_of_version = CASE WHEN c.as_of_version = c.version THEN $4 END
            FROM own h WHERE c.partition_id BETWEEN h.partition_id AND h.partition_id AND c.group_name = h.group_name
            RETURNING ",
        cursor_columns!(),
        ")
        SELECT c.*, now.us FROM now LEFT JOIN extended c ON true ORDER BY c.partition_id, c.group_name"
    ),
    types: &[Type::UUID, Type::UUID, Type::INT8, Type::INT8, Type::UUID_ARRAY, Type::TEXT_ARRAY],
};

/// Runs one job.
pub(crate) async fn admin(session: &Session, upkeep: &Upkeep, admin: &Admin) -> Result<AdminOutcome, QueryError> {
    match admin {
        Admin::Configure { id, must_exist, tenant, name, patch } => {
            configure(session, *id, *must_exist, *tenant, name, patch).await
        }
        Admin::Delete { tenant, name } => {
            if timers::remove_of_queue(session, *tenant, name).await? {
                return Ok(AdminOutcome::TimersRemoved);
            }
            Ok(AdminOutcome::Deleted(delete(session, *tenant, name).await?))
        }
        Admin::Extend { tenant, lease, among, for_us } if among.is_empty() => {
            extend(session, *tenant, *lease, &find_lease(session, *lease).await?, *for_us).await
        }
        Admin::Extend { tenant, lease, among, for_us } => extend(session, *tenant, *lease, among, *for_us).await,
        Admin::Retain(step) => retain::retain(session, step).await,
        Admin::Trim(step) => Ok(AdminOutcome::Trimmed(retain::trim(session, step).await?)),
        Admin::DeleteRecords(deletion) => {
            let starts = retain::advance(session, &deletion.starts).await?;
            let jumps = queen_storage::jumps::of_removal(session, deletion.queue.id, &starts).await?;
            Ok(AdminOutcome::RecordsDeleted(deletion.queue.clone(), starts, jumps))
        }
        Admin::Reclaim { limit } => {
            Ok(AdminOutcome::Reclaimed { more: reclaim::reclaim(session, upkeep, *limit).await? })
        }
        Admin::Prune { limit } => {
            let more = keys::prune(session, *limit).await?
                | super::shelves::prune(session, *limit).await?
                | traces::prune(session, *limit).await?
                | kafka_transactions::prune(session, *limit).await?;
            Ok(AdminOutcome::Pruned { more })
        }
        Admin::Group(step) => Ok(AdminOutcome::Group(facade::groups::change(session, step).await?)),
        Admin::KafkaGroups(job) => Ok(AdminOutcome::KafkaGroups(facade::groups::run(session, job).await?)),
        Admin::KafkaTransactions(_) => unreachable!("they choose their own connections"),
        Admin::BeginEpochs(queue, losses) => {
            Ok(AdminOutcome::EpochsBegun(epochs::begin(session, *queue, losses).await?))
        }
        Admin::NoteQueueMode(queues) => {
            queue_mode::set(session, &queues.iter().copied().map(Id).collect::<Vec<_>>(), true).await?;
            Ok(AdminOutcome::QueueModeNoted)
        }
        Admin::Trace(new) => {
            traces::store(session, new).await?;
            Ok(AdminOutcome::Traced)
        }
    }
}

/// Creates the queue, or changes its row. If another broker changes the row meanwhile, this reads it again and retries.
async fn configure(
    session: &Session,
    id: QueueId,
    must_exist: bool,
    tenant: TenantId,
    name: &str,
    patch: &OptionsPatch,
) -> Result<AdminOutcome, QueryError> {
    let _permit = session.updates.acquire().await;
    loop {
        let rows = session.query(&REVISION, &[&Id::from(tenant), &name]).await?;
        if must_exist && rows.first().map(|row| values::id(row, 0)).transpose()? != Some(id) {
            return Ok(AdminOutcome::Outdated);
        }
        let changed = match rows.first() {
            None => {
                let (options, namespace, task) = patch.clone().apply(&QueueOptions::default(), "", "");
                let new = NewQueue { id, tenant, name, namespace: &namespace, task: &task, options: &options };
                create::make_queues(session, &[new]).await? > 0
            }
            Some(row) => {
                let (old, revision): (_, i64) = (values::queue(row, 0)?, get(row, 7)?);
                if !patch.fits(&old.options) {
                    return Ok(AdminOutcome::Outdated);
                }
                let (options, namespace, task) = patch.clone().apply(&old.options, &old.namespace, &old.task);
                queen_storage::encryption::warn_if_turned_off(&old, &options);
                let (retains, options) = (options_text::retains(&options), options_text::write(&options));
                let parameters: [&(dyn tokio_postgres::types::ToSql + Sync); 6] =
                    [&Id(old.id), &revision, &namespace, &task, &retains, &options];
                session.finds(&CHANGE, &parameters).await?
            }
        };
        if changed && let Some(queue) = load::queue_named(session, tenant, name).await? {
            let with_groups = load::with_groups(session, vec![queue]).await?.pop();
            let (queue, groups) = with_groups.expect("every queue comes back with its groups");
            return Ok(AdminOutcome::Configured(queue, groups));
        }
    }
}

async fn delete(session: &Session, tenant: TenantId, name: &str) -> Result<Option<QueueId>, QueryError> {
    let Some(row) = timers::remove_with_queue(session, &DELETE, tenant, name).await?.pop() else { return Ok(None) };
    let queue = id(&row, 0)?;
    // The queue is gone in any case, and the offsets would go with their transactions.
    if let Err(error) = staged_offsets::forget_queue(session, tenant, queue).await {
        tracing::debug!(target: LOG_TARGET, "staged offsets of a deleted queue not removed yet: {error}");
    }
    Ok(Some(queue))
}

async fn find_lease(session: &Session, lease: LeaseId) -> Result<Vec<CursorName>, QueryError> {
    let mut cursors: Vec<_> =
        session.rows(&FIND_LEASE, &[&Id(lease)], |row| Ok((id(row, 0)?, values::text(row, 1)?))).await?;
    cursors.sort_unstable();
    Ok(cursors)
}

async fn extend(
    session: &Session,
    tenant: TenantId,
    lease: LeaseId,
    among: &[CursorName],
    for_us: i64,
) -> Result<AdminOutcome, QueryError> {
    let (partitions, groups): (Vec<_>, Vec<_>) = among.iter().map(|(id, group)| (Id(*id), &**group)).unzip();
    let parameters: [&(dyn tokio_postgres::types::ToSql + Sync); 6] =
        [&Id::from(tenant), &Id(lease), &for_us, &random::number(), &partitions, &groups];
    let rows = session.query(&EXTEND, &parameters).await?;
    let now_us = rows.first().map_or(Ok(0), |row| get(row, values::CURSOR_COLUMNS))?;
    let mut cursors = Vec::with_capacity(rows.len());
    for row in &rows {
        // If no lease was extended, there is one row without a cursor, for the time.
        if get::<Option<Id>>(row, 0)?.is_some() {
            cursors.push(values::cursor(row, 0)?);
        }
    }
    // The log extends spans itself. Looking afterwards also finds a run that has become a span meanwhile.
    if cursors.len() < among.len() {
        let held = load::with_lease(session, tenant, lease, among).await?.into_iter().map(|(_, cursor)| cursor);
        cursors.extend(held.filter(|cursor| !cursor.spans.is_none()));
    }
    Ok(AdminOutcome::Extended { now_us, cursors })
}
