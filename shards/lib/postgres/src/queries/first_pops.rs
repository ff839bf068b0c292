//! The times of groups' [first pops](FirstPop).

use queen_model::{
    groups::GroupChange,
    store::{Create, FirstPop},
};
use tokio_postgres::types::Type;

use super::{
    lookup::{first_pop_us, queue_by_name},
    values::{Id, get},
};
use crate::connection::session::{QueryError, Session, Sql};

/// Returns the stored time of each, or null. It writes nothing if they are stored and were seen lately.
///
/// Parameters: 1 tenants, 2 groups, 3 scopes, 4 queues, 5 times, 6 after what time they are renewed, 7 how long they are kept,
/// 8 namespaces, 9 tasks.
const FIND_OR_STORE: Sql = Sql {
    text: concat!(
        "WITH now AS (SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS us),
        asked AS MATERIALIZED (
            SELECT w.*, f.first_us, f.seen_us
            FROM unnest($1::uuid[], $2::text[], $3::int8[], $4::text[], $5::int8[], $8::text[], $9::text[]) WITH ORDINALITY
                AS w(tenant, group_name, scope, queue, at_us, namespace, task, place)
            LEFT JOIN LATERAL (SELECT * FROM queen.first_pop
                WHERE tenant = w.tenant AND group_name = w.group_name AND queue = w.queue AND scope = w.scope LIMIT 1) f ON true),
        stored AS (
            INSERT INTO queen.first_pop (tenant, group_name, scope, queue, namespace, task, first_us, seen_us)
            SELECT tenant, group_name, scope, queue, namespace, task, least(at_us, now.us), now.us FROM asked, now
            WHERE at_us IS NOT NULL AND (seen_us > now.us - $6) IS NOT TRUE ORDER BY tenant, group_name COLLATE \"C\", scope
            ON CONFLICT (tenant, group_name, queue, scope) DO UPDATE SET seen_us = excluded.seen_us RETURNING 1),
        expired AS (
            DELETE FROM queen.first_pop WHERE ctid = ANY(ARRAY(
                SELECT ctid FROM queen.first_pop WHERE seen_us < (SELECT us FROM now) - $7
                ORDER BY seen_us LIMIT 4 * (SELECT count(*) FROM stored) FOR UPDATE SKIP LOCKED)))
        SELECT least(first_us, CASE WHEN at_us IS NULL THEN ",
        first_pop_us!(queue_by_name!("w.tenant", "w.queue"), "w.group_name", "''"),
        " END), place FROM asked w"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT_ARRAY, Type::INT8_ARRAY, Type::TEXT_ARRAY, Type::INT8_ARRAY, Type::INT8, Type::INT8, Type::TEXT_ARRAY, Type::TEXT_ARRAY],
};
const FORGET_ALL: Sql =
    Sql { text: "DELETE FROM queen.first_pop WHERE tenant = $1 AND group_name = $2", types: &[Type::UUID, Type::TEXT] };
const FORGET_OF_QUEUE: Sql = Sql {
    text: concat!(
        "DELETE FROM queen.first_pop f WHERE tenant = $1 AND group_name = $2 AND queue IN ($3, '')
        AND (queue = $3 OR EXISTS (SELECT FROM ",
        queue_by_name!("$1", "$3"),
        " q WHERE coalesce(f.namespace, q.namespace) = q.namespace AND coalesce(f.task, q.task) = q.task))"
    ),
    types: &[Type::UUID, Type::TEXT, Type::TEXT],
};

/// The earlier time of each first pop among `creates`, in their order.
pub(super) async fn find_or_store(session: &Session, creates: &[Create]) -> Result<Vec<Option<i64>>, QueryError> {
    let (mut tenants, mut groups, mut scopes) = (Vec::new(), Vec::new(), Vec::new());
    let (mut queues, mut times, mut namespaces, mut tasks) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for create in creates {
        if let Create::FirstPop(FirstPop { tenant, group, queue, filter: [namespace, task], scope }, at_us) = create {
            tenants.push(Id::from(*tenant));
            groups.push(&**group);
            scopes.push(*scope);
            queues.push(&**queue);
            times.push(*at_us);
            namespaces.push(namespace.as_deref());
            tasks.push(task.as_deref());
        }
    }
    let mut earlier = vec![None; times.len()];
    if !earlier.is_empty() {
        let (renewed_us, kept_us) = (FirstPop::RENEWED_AFTER_US, FirstPop::KEPT_US);
        for row in session
            .query(
                &FIND_OR_STORE,
                &[&tenants, &groups, &scopes, &queues, &times, &renewed_us, &kept_us, &namespaces, &tasks],
            )
            .await?
        {
            earlier[get::<i64>(&row, 1)? as usize - 1] = get(&row, 0)?;
        }
    }
    Ok(earlier)
}

/// Removes those that a deletion of a group ends.
pub(super) async fn forget(
    session: &Session,
    GroupChange { tenant, group, queue, .. }: &GroupChange,
) -> Result<(), QueryError> {
    let (tenant, group) = (Id::from(*tenant), &**group);
    match queue.as_deref() {
        None => session.query(&FORGET_ALL, &[&tenant, &group]).await.map(drop),
        Some(queue) => session.query(&FORGET_OF_QUEUE, &[&tenant, &group, &queue]).await.map(drop),
    }
}
