//! Reads timers, and removes those of a queue. Bundles write them, in `commits::timer_writes`.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::timer::{
    DELETION_STEP, Due, LOAD_BYTES, PendingTimers, TimerLoad, TimerMessage, TimerName, TimerRow, TimersFound,
    counter_of,
};
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::values::{Id, count, get, tenant, text};
use crate::{
    commits::locks::Locks,
    connection::session::{QueryError, Session, Sql},
};

/// The columns for [`row`] from a timer `t`, with `$payload` as the payload. An encrypted one is longer than it was in
/// plain.
macro_rules! select {
    ($payload:literal) => {
        concat!(
            "SELECT t.due_us, t.broker, t.written_us, t.tenant, t.queue, t.key, t.number, t.partition_name,
                t.transaction_id, t.sub, t.bytes, t.deliver_us, t.attempts, t.last_error, t.created_us,
                octet_length(t.payload) + octet_length(t.transaction_id) > t.bytes, ",
            $payload,
            ", coalesce(t.follows_ack, false) FROM "
        )
    };
}

/// The timer with a name, and its place `at`.
macro_rules! timer_by_name {
    ($tenant:literal, $queue:literal, $key:literal) => {
        concat!(
            concat!("(SELECT *, ctid AS at FROM queen.timer WHERE tenant = ", $tenant, " AND queue = ", $queue),
            concat!(" AND key = ", $key, " ORDER BY number DESC LIMIT 1)")
        )
    };
}
pub(crate) use timer_by_name;

const NAMED: Sql = Sql {
    text: concat!(
        select!("''::bytea"),
        "unnest($2, $3) AS n(queue, key) CROSS JOIN LATERAL ",
        timer_by_name!("$1", "n.queue", "n.key"),
        " t"
    ),
    types: &[Type::UUID, Type::TEXT_ARRAY, Type::TEXT_ARRAY],
};
const PENDING: Sql = Sql {
    text: "SELECT coalesce(sum(pending), 0)::int8, coalesce(sum(bytes), 0)::int8 FROM queen.timer_count WHERE tenant = $1",
    types: &[Type::UUID],
};
const PEEK: Sql = Sql {
    text: concat!(select!("t.payload"), timer_by_name!("$1", "$2", "$3"), " t"),
    types: &[Type::UUID, Type::TEXT, Type::TEXT],
};
/// Parameters: 1 tenant, 2 queue, 3 after, 4 limit, 5 size in bytes.
const PAGE: Sql = Sql {
    text: concat!(
        select!("''::bytea"),
        "(SELECT *, sum(octet_length(transaction_id)) OVER (ORDER BY key ROWS UNBOUNDED PRECEDING)
                - octet_length(transaction_id) AS before
            FROM (SELECT * FROM queen.timer WHERE tenant = $1 AND queue = $2 AND key > coalesce($3, '')
                ORDER BY key LIMIT $4) t) t
        WHERE t.before < $5 ORDER BY t.key"
    ),
    types: &[Type::UUID, Type::TEXT, Type::TEXT, Type::INT8, Type::INT8],
};
/// All that an idle broker runs. It has a row for each upcoming timer, or one without any. Each row also has the time,
/// whether a timer is due, and the sums. Parameters: 1 limit, 2 whether to sum.
const LOOK: Sql = Sql {
    text: "WITH clock AS MATERIALIZED (SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS now_us)
        SELECT u.due_us, u.broker, u.written_us, clock.now_us,
            (SELECT due_us FROM queen.timer WHERE due_us <= (SELECT now_us FROM clock) ORDER BY due_us, number LIMIT 1)
                IS NOT NULL,
            s.pending, s.bytes
        FROM clock CROSS JOIN (SELECT coalesce(sum(pending), 0)::int8 AS pending, coalesce(sum(bytes), 0)::int8 AS bytes
            FROM queen.timer_count WHERE $2 AND tenant >= '00000000-0000-0000-0000-000000000000') s
        LEFT JOIN LATERAL (SELECT due_us, broker, written_us FROM queen.timer WHERE due_us > clock.now_us
            ORDER BY due_us, number LIMIT $1) u ON true
        ORDER BY u.due_us",
    types: &[Type::INT8, Type::BOOL],
};
/// Parameters: 1 the time, 2 limit, 3 size in bytes, 4 and 5 the tenants and queues to leave out.
const DUE: Sql = Sql {
    text: concat!(
        select!("t.payload"),
        "(SELECT *, sum(bytes) OVER (ORDER BY due_us, number) - bytes AS before
            FROM (SELECT * FROM queen.timer WHERE due_us <= $1
                AND (tenant, queue) NOT IN (SELECT * FROM unnest($4, $5)) ORDER BY due_us, number LIMIT $2) t) t
        WHERE t.before < $3 ORDER BY t.due_us, t.number"
    ),
    types: &[Type::INT8, Type::INT8, Type::INT8, Type::UUID_ARRAY, Type::TEXT_ARRAY],
};
/// The same from the tenant `$6` on, by tenant. The nested loop keeps the order of its two sides.
const DUE_BY_TENANT: Sql = Sql {
    text: concat!(
        select!("t.payload"),
        "(SELECT *, sum(bytes) OVER (ORDER BY tenant, due_us, number) - bytes AS before
            FROM (SELECT t.* FROM (
                    SELECT DISTINCT ON (tenant) tenant FROM queen.timer_count WHERE tenant >= $6 AND pending > 0
                    ORDER BY tenant) c
                CROSS JOIN LATERAL (SELECT * FROM queen.timer
                    WHERE tenant = c.tenant AND due_us + 0 <= $1 AND bytes >= 0
                        AND (tenant, queue) NOT IN (SELECT * FROM unnest($4, $5))
                    ORDER BY due_us + 0, number LIMIT $2) t
                LIMIT $2) t) t
        WHERE t.before < $3 ORDER BY t.tenant, t.due_us, t.number"
    ),
    types: &[Type::INT8, Type::INT8, Type::INT8, Type::UUID_ARRAY, Type::TEXT_ARRAY, Type::UUID],
};
const ANY_OF_QUEUE: Sql = Sql {
    text: "SELECT 1 FROM queen.timer WHERE tenant = $1 AND queue = $2 ORDER BY key LIMIT 1",
    types: &[Type::UUID, Type::TEXT],
};
/// Parameters: 1 tenant, 2 queue, 3 limit, 4 the queue's counter.
const REMOVE: Sql = Sql {
    text: "WITH gone AS (DELETE FROM queen.timer WHERE ctid = ANY(ARRAY(
            SELECT ctid FROM queen.timer WHERE tenant = $1 AND queue = $2 ORDER BY key LIMIT $3)) RETURNING bytes),
        counted AS (UPDATE queen.timer_count SET pending = pending - (SELECT count(*) FROM gone),
            bytes = bytes - (SELECT coalesce(sum(bytes), 0)::int8 FROM gone) WHERE tenant = $1 AND counter = $4)
        SELECT count(*) FROM gone",
    types: &[Type::UUID, Type::TEXT, Type::INT8, Type::INT8],
};

/// Runs one load.
pub(crate) async fn load(session: &Session, load: &TimerLoad) -> Result<TimersFound, QueryError> {
    let bytes_max = LOAD_BYTES.cast_signed();
    match load {
        TimerLoad::Named(tenant, names) => {
            let tenant = Id::from(*tenant);
            let (queues, keys): (Vec<&str>, Vec<&str>) = names.iter().map(|name| (&*name.queue, &*name.key)).unzip();
            let [rows, sums] = session.queries([(&NAMED, &[&tenant, &queues, &keys]), (&PENDING, &[&tenant])]).await?;
            let rows = rows.iter().map(row).collect::<Result<_, _>>()?;
            Ok(TimersFound { rows, pending: Some(pending(&sums[0], 0)?), ..TimersFound::default() })
        }
        TimerLoad::Peek(tenant, name) => {
            let rows = session.rows(&PEEK, &[&Id::from(*tenant), &&*name.queue, &&*name.key], row).await?;
            Ok(TimersFound { rows, ..TimersFound::default() })
        }
        TimerLoad::Page { tenant, queue, after, limit } => {
            let (tenant, rows_max) = (Id::from(*tenant), i64::from(*limit) + 1);
            let rows = session.query(&PAGE, &[&tenant, &&**queue, &after.as_deref(), &rows_max, &bytes_max]).await?;
            TimersFound::page(rows.iter().map(row), *limit)
        }
        TimerLoad::Due { limit, upcoming, counts, except, from_tenant } => {
            let next = session.query(&LOOK, &[&i64::from(*upcoming), counts]).await?;
            let (now_us, is_any_due): (i64, bool) = (get(&next[0], 3)?, get(&next[0], 4)?);
            let mut found = TimersFound::default();
            if is_any_due {
                let (tenants, queues): (Vec<Id>, Vec<&str>) =
                    except.iter().map(|(tenant, queue)| (Id::from(*tenant), &**queue)).unzip();
                let rows_max = i64::from(*limit) + 1;
                let rows = match from_tenant.map(Id::from) {
                    None => session.query(&DUE, &[&now_us, &rows_max, &bytes_max, &tenants, &queues]).await?,
                    Some(from) => {
                        session
                            .query(&DUE_BY_TENANT, &[&now_us, &rows_max, &bytes_max, &tenants, &queues, &from])
                            .await?
                    }
                };
                found = TimersFound::page(rows.iter().map(row), *limit)?;
            }
            if get::<Option<i64>>(&next[0], 0)?.is_some() {
                found.upcoming = next.iter().map(due).collect::<Result<_, _>>()?;
            }
            let pending = counts.then(|| pending(&next[0], 5)).transpose()?;
            Ok(TimersFound { pending, now_us, ..found })
        }
    }
}

/// Removes [some](DELETION_STEP) timers of a queue. Returns whether there may be more.
pub(crate) async fn remove_of_queue(session: &Session, tenant: TenantId, queue: &str) -> Result<bool, QueryError> {
    let (id, locks) = (Id::from(tenant), Locks::of_timers(tenant, queue));
    if !session.finds(&ANY_OF_QUEUE, &[&id, &queue]).await? {
        return Ok(false);
    }
    let (lock, numbers) = locks.statement().expect("it has one lock");
    let (limit, counter) = (i64::from(DELETION_STEP), counter_of(queue));
    let rows = session.transaction(&[(lock, &numbers[..]), (&REMOVE, &[&id, &queue, &limit, &counter])]).await?;
    Ok(get::<i64>(&rows[1][0], 0)? == limit)
}

/// Runs `delete`, which takes a tenant and a queue's name, and removes the timers that the queue still has in the same
/// commit. So a schedule either comes before both, or finds the queue gone. Returns the rows of `delete`.
pub(crate) async fn remove_with_queue(
    session: &Session,
    delete: &Sql,
    tenant: TenantId,
    queue: &str,
) -> Result<Vec<Row>, QueryError> {
    let (id, locks, counter) = (Id::from(tenant), Locks::of_timers(tenant, queue), counter_of(queue));
    let (lock, numbers) = locks.statement().expect("it has one lock");
    let all: [&(dyn ToSql + Sync); 4] = [&id, &queue, &i64::MAX, &counter];
    let mut rows = session.transaction(&[(lock, &numbers[..]), (&REMOVE, &all[..]), (delete, &all[..2])]).await?;
    Ok(rows.swap_remove(2))
}

fn pending(row: &Row, at: usize) -> Result<PendingTimers, QueryError> {
    Ok(PendingTimers { count: count(row, at)?, bytes: count(row, at + 1)? })
}

fn due(row: &Row) -> Result<Due, QueryError> {
    Ok(Due { at_us: get(row, 0)?, broker: get(row, 1)?, written_us: get(row, 2)? })
}

fn row(row: &Row) -> Result<TimerRow, QueryError> {
    // These are stored as bytes, because they may have characters that PostgreSQL's text cannot.
    let bytes_as_text = |at| Ok::<_, QueryError>(get::<Option<&[u8]>>(row, at)?.map(String::from_utf8_lossy));
    Ok(TimerRow {
        due: due(row)?,
        tenant: tenant(row, 3)?,
        name: TimerName { queue: text(row, 4)?, key: text(row, 5)? },
        number: count(row, 6)?,
        message: TimerMessage {
            partition: text(row, 7)?,
            transaction_id: bytes_as_text(8)?.unwrap_or_default().into(),
            sub: bytes_as_text(9)?.map(Arc::from),
            payload: Arc::from(get::<&[u8]>(row, 16)?),
        },
        bytes: count(row, 10)?,
        deliver_us: get(row, 11)?,
        attempts: u32::try_from(count(row, 12)?).unwrap_or(u32::MAX),
        last_error: bytes_as_text(13)?.map(Box::from),
        created_us: get(row, 14)?,
        is_encrypted: get(row, 15)?,
        follows_ack: get(row, 17)?,
        unreadable: None,
    })
}
