//! Stores, finds and removes traces.

use queen_contracts::queries::{
    Run,
    reads::{FindTraces, ListTraceNames},
};
use queen_ids::TenantId;
use queen_model::{
    clearance::Operation,
    id::hash_of_id,
    trace::{NewTrace, Page, TRACE_KEPT_US, TRACES_MAX, TRACES_WITH_NAMES, Trace, TraceFilter, TraceName, TraceRow},
};
use queen_runtime as rt;
use queen_storage::traces::CHECK_EVERY;
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::{
    Db,
    allowed::{allowed_queues, is_allowed},
    lookup::{partition_by_id, queue_by_id},
    values::{Id, count, get, id, text},
};
use crate::connection::session::{QueryError, Session, Sql};

/// The trace with a number.
macro_rules! trace_by_number {
    ($number:literal) => {
        concat!(
            "(SELECT * FROM queen.trace WHERE number BETWEEN ",
            $number,
            " AND ",
            $number,
            " ORDER BY number LIMIT 1)"
        )
    };
}
/// The names of a trace `t`, with their places `at`.
macro_rules! names_of_trace {
    () => {
        "(SELECT name, ctid AS at FROM queen.trace_name WHERE number BETWEEN t.number AND t.number ORDER BY number)"
    };
}
/// The traces of the tenant `$1`, newest first.
macro_rules! newest_traces {
    () => {
        "FROM queen.trace WHERE tenant BETWEEN $1 AND $1 ORDER BY tenant DESC, number DESC"
    };
}
/// The condition that the queue of a trace `t` is among the allowed ones in a parameter.
macro_rules! is_trace_allowed {
    ($parameter:literal) => {
        is_allowed!(concat!("(SELECT o.queue_id FROM ", partition_by_id!("t.partition_id"), " o)"), $parameter)
    };
}
/// Deletes the names of the traces in `gone`.
macro_rules! delete_names {
    () => {
        concat!(
            "DELETE FROM queen.trace_name WHERE ctid = ANY(ARRAY(SELECT n.at FROM gone t CROSS JOIN LATERAL ",
            names_of_trace!(),
            " n))"
        )
    };
}

/// Parameters: 1 id, 2 tenant, 3 partition, 4 hash, 5 transaction id, 6 group, 7 event, 8 data, 9 names. Returns the
/// trace's number, unless an earlier attempt has stored it.
const STORE: Sql = Sql {
    text: "WITH new AS (
            INSERT INTO queen.trace (id, tenant, partition_id, hash, transaction_id, group_name, event, data, created_us)
            VALUES ($1, $2, $3, $4, $5, $6, $7, $8, (extract(epoch FROM clock_timestamp()) * 1000000)::int8)
            ON CONFLICT DO NOTHING RETURNING number
        ), named AS (
            INSERT INTO queen.trace_name (tenant, name, number)
            SELECT DISTINCT $2, n.name, new.number FROM new CROSS JOIN unnest($9) AS n(name)
        )
        SELECT number FROM new",
    types: &[
        Type::UUID,
        Type::UUID,
        Type::UUID,
        Type::INT8,
        Type::BYTEA,
        Type::TEXT,
        Type::TEXT,
        Type::BYTEA,
        Type::TEXT_ARRAY,
    ],
};
/// Removes all traces of a tenant but the newest. Parameters: 1 tenant, 2 number of traces to keep.
const LIMIT: Sql = Sql {
    text: concat!(
        "WITH gone AS (DELETE FROM queen.trace WHERE ctid = ANY(ARRAY(SELECT ctid ",
        newest_traces!(),
        " OFFSET $2)) RETURNING number) ",
        delete_names!()
    ),
    types: &[Type::UUID, Type::INT8],
};
/// Removes expired traces. Parameters: 1 their maximum number, 2 the age.
const PRUNE: Sql = Sql {
    text: concat!(
        "WITH gone AS (
            DELETE FROM queen.trace WHERE ctid = ANY(ARRAY(SELECT ctid FROM queen.trace ORDER BY number LIMIT $1))
            AND created_us <= (extract(epoch FROM now()) * 1000000)::int8 - $2 RETURNING number),
        names AS (",
        delete_names!(),
        ") SELECT count(*) FROM gone"
    ),
    types: &[Type::INT8, Type::INT8],
};

/// Finds traces `$from`. Parameters: 1 tenant, 2 the longest age, 3 number of rows, 4 rows to skip, 5 the allowed queues.
/// The first column is the number of all that match.
macro_rules! find {
    ($from:expr) => {
        concat!(
            "WITH found AS MATERIALIZED (
                SELECT t.number FROM ",
            $from,
            " AND ",
            is_trace_allowed!("$5"),
            "   AND t.created_us > (extract(epoch FROM now()) * 1000000)::int8 - $2)
            SELECT (SELECT count(*) FROM found), t.id, t.partition_id, t.transaction_id, t.group_name, t.event, t.data,
                t.created_us, (SELECT coalesce(array_agg(n.name ORDER BY n.name), '{}') FROM ",
            names_of_trace!(),
            " n), q.name, p.name
            FROM (SELECT) one
            LEFT JOIN (SELECT number FROM found ORDER BY number LIMIT $3 OFFSET $4) f ON true
            LEFT JOIN LATERAL ",
            trace_by_number!("f.number"),
            " t ON true LEFT JOIN LATERAL ",
            partition_by_id!("t.partition_id"),
            " p ON true LEFT JOIN LATERAL ",
            queue_by_id!("p.queue_id"),
            " q ON q.tenant = t.tenant ORDER BY t.number"
        )
    };
}
/// Parameter 6 is the name.
const NAMED: Sql = Sql {
    text: find!(concat!(
        "(SELECT number FROM queen.trace_name WHERE tenant = $1 AND name = $6 OFFSET 0) f CROSS JOIN LATERAL ",
        trace_by_number!("f.number"),
        " t WHERE t.tenant = $1"
    )),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8, Type::UUID_ARRAY, Type::TEXT],
};
/// Parameters: 6 partition, 7 hash, 8 transaction id.
const OF_MESSAGE: Sql = Sql {
    text: find!(
        "(SELECT * FROM queen.trace WHERE partition_id = $6 AND hash = $7 OFFSET 0) t
        WHERE t.tenant = $1 AND t.transaction_id = $8"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8, Type::UUID_ARRAY, Type::UUID, Type::INT8, Type::BYTEA],
};
/// Parameters: 1 tenant, 2 number of traces, 3 number of rows, 4 rows to skip, 5 the allowed queues. The first column is the
/// number of names.
const NAMES: Sql = Sql {
    text: concat!(
        "WITH newest AS MATERIALIZED (SELECT number, partition_id, hash, created_us ",
        newest_traces!(),
        " LIMIT $2
        ), names AS MATERIALIZED (
            SELECT n.name, count(*) AS traces, count(DISTINCT (t.partition_id, t.hash)) AS messages,
                max(t.created_us) AS last_us
            FROM newest t CROSS JOIN LATERAL ",
        names_of_trace!(),
        " n WHERE ",
        is_trace_allowed!("$5"),
        " GROUP BY n.name)
        SELECT (SELECT count(*) FROM names), n.* FROM (SELECT) one
        LEFT JOIN (SELECT * FROM names ORDER BY last_us DESC, name LIMIT $3 OFFSET $4) n ON true
        ORDER BY n.last_us DESC, n.name"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8, Type::UUID_ARRAY],
};

/// Stores a trace. Now and then, removes the tenant's oldest traces if there are too many.
pub(crate) async fn store(session: &Session, new: &NewTrace) -> Result<(), QueryError> {
    let NewTrace { id, tenant, trace } = new;
    let names: Vec<_> = trace.names.iter().map(|name| &**name).collect();
    let parameters: [&(dyn ToSql + Sync); 9] = [
        &Id(*id),
        &Id::from(*tenant),
        &Id(trace.partition),
        &hash_of_id(trace.transaction_id.as_bytes()).cast_signed(),
        &trace.transaction_id.as_bytes(),
        &trace.group.as_deref(),
        &&*trace.event,
        &&*trace.data,
        &names,
    ];
    let number: Option<i64> = session.first(&STORE, &parameters, |row| get(row, 0)).await?;
    if number.is_some_and(|number| number % CHECK_EVERY == 0) {
        session.query(&LIMIT, &[&Id::from(*tenant), &i64::from(TRACES_MAX)]).await?;
    }
    Ok(())
}

/// Removes at most `limit` expired traces. Returns whether there may be more.
pub(crate) async fn prune(session: &Session, limit: u32) -> Result<bool, QueryError> {
    Ok(count(&session.row(&PRUNE, &[&i64::from(limit), &TRACE_KEPT_US]).await?, 0)? == u64::from(limit))
}

/// The most traces that one statement reads. Each may have 64 KiB.
const SLICE_ROWS: u32 = 128;

impl Run<FindTraces> for Db<'_> {
    async fn run(
        &self,
        &FindTraces { tenant, ref filter, page, max_bytes, ref clearance }: &FindTraces,
    ) -> Result<(Vec<TraceRow>, u64), QueryError> {
        let allowed = allowed_queues(self.session, tenant, clearance, Operation::Read).await?;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        loop {
            let read = rows.len() as u32;
            let slice = Page { offset: page.offset.saturating_add(read), limit: (page.limit - read).min(SLICE_ROWS) };
            let (found, total) = find_slice(self.session, tenant, filter, allowed.as_deref(), slice).await?;
            let is_last = found.len() < SLICE_ROWS as usize || read + SLICE_ROWS >= page.limit;
            for row in found {
                if bytes <= max_bytes {
                    bytes += row.trace.data.len();
                    rows.push(row);
                }
            }
            if is_last || bytes > max_bytes {
                return Ok((rows, total));
            }
        }
    }
}

/// The traces of a page, and the number of all that match.
async fn find_slice(
    session: &Session,
    tenant: TenantId,
    filter: &TraceFilter,
    allowed: Option<&[Id]>,
    page: Page,
) -> Result<(Vec<TraceRow>, u64), QueryError> {
    let (tenant, limit, offset) = (Id::from(tenant), i64::from(page.limit), i64::from(page.offset));
    let found = match filter {
        TraceFilter::Name(name) => {
            session.query(&NAMED, &[&tenant, &TRACE_KEPT_US, &limit, &offset, &allowed, &&**name]).await?
        }
        TraceFilter::Message { partition, transaction_id } => {
            let id = transaction_id.as_bytes();
            let hash = hash_of_id(id).cast_signed();
            let partition = Id(*partition);
            session
                .query(&OF_MESSAGE, &[&tenant, &TRACE_KEPT_US, &limit, &offset, &allowed, &partition, &hash, &id])
                .await?
        }
    };
    // Without any row on the page, there is one with the total alone.
    let total = found.first().map_or(Ok(0), |row| count(row, 0))?;
    let mut rows = Vec::with_capacity(found.len());
    for of in &found {
        rt::yield_if_spent().await;
        if get::<Option<Id>>(of, 1)?.is_some() {
            rows.push(row(of)?);
        }
    }
    Ok((rows, total))
}

fn row(row: &Row) -> Result<TraceRow, QueryError> {
    let place = match get::<Option<&str>>(row, 9)? {
        Some(queue) => Some((queue.into(), text(row, 10)?)),
        None => None,
    };
    Ok(TraceRow {
        id: id(row, 1)?,
        trace: Trace {
            partition: id(row, 2)?,
            transaction_id: String::from_utf8_lossy(get(row, 3)?).into(),
            group: get::<Option<&str>>(row, 4)?.map(Into::into),
            event: text(row, 5)?,
            names: get::<Vec<&str>>(row, 8)?.into_iter().map(Into::into).collect(),
            data: get::<&[u8]>(row, 6)?.into(),
        },
        created_us: get(row, 7)?,
        place,
    })
}

impl Run<ListTraceNames> for Db<'_> {
    async fn run(
        &self,
        &ListTraceNames { tenant, page, ref clearance }: &ListTraceNames,
    ) -> Result<(Vec<TraceName>, u64), QueryError> {
        let (traces, limit, offset) = (i64::from(TRACES_WITH_NAMES), i64::from(page.limit), i64::from(page.offset));
        let allowed = allowed_queues(self.session, tenant, clearance, Operation::Read).await?;
        let found = self.session.query(&NAMES, &[&Id::from(tenant), &traces, &limit, &offset, &allowed]).await?;
        let total = found.first().map_or(Ok(0), |row| count(row, 0))?;
        let mut rows = Vec::with_capacity(found.len());
        for row in &found {
            if let Some(name) = get::<Option<&str>>(row, 1)? {
                let (traces, messages) = (count(row, 2)?, count(row, 3)?);
                rows.push(TraceName { name: name.into(), traces, messages, last_us: get(row, 4)? });
            }
        }
        Ok((rows, total))
    }
}
