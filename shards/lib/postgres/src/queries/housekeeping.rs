//! Removes obsolete rows: segments and aborted ranges of deleted queues, and the lanes of dead brokers.

use std::{
    rc::{Rc, Weak},
    time::Duration,
};

use queen_model::id::PartitionId;
use queen_runtime as rt;
use queen_storage::retention::{REMOVAL_DELAY_US, STEP_BYTES, STEP_SEGMENTS};
use tokio_postgres::types::{ToSql, Type};

use super::{
    reclaim::fits_step,
    values::{Id, id},
};
use crate::{
    connection::session::{QueryError, Session, Sql},
    server::Server,
};

const LOG_TARGET: &str = "queen_store::postgres::housekeeping";

/// Removes at most `$2` segments of deleted queues, and about `$3` bytes, from the partition `$1` on. Returns the last
/// partition that had any.
///
/// The rows are deleted by their places (`ctid`). A join would be planned for the table's size at the time, and a plan for
/// an empty table takes many seconds on a full one.
const SEGMENTS_OF_DROPPED: Sql = Sql {
    text: concat!(
        "WITH found AS MATERIALIZED (
            SELECT s.id, s.at, ",
        fits_step!("$3"),
        " AS fits FROM (
                SELECT d.id, s.at, s.bytes FROM queen.dropped_partition d CROSS JOIN LATERAL (
                    SELECT s.ctid AS at, coalesce(s.bytes, octet_length(s.data)) AS bytes FROM queen.segment s
                    WHERE s.partition_id = d.id ORDER BY s.base LIMIT $2) s
                WHERE d.id >= $1 ORDER BY d.id LIMIT $2) s),
        gone AS (DELETE FROM queen.segment WHERE ctid = ANY(ARRAY(SELECT at FROM found WHERE fits)))
        SELECT id FROM found WHERE fits ORDER BY id DESC LIMIT 1"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8],
};
/// The same for at most `$2` aborted ranges.
const RANGES_OF_DROPPED: Sql = Sql {
    text: "WITH found AS MATERIALIZED (
            SELECT d.id, r.at FROM queen.dropped_partition d CROSS JOIN LATERAL (
                SELECT ctid AS at FROM queen.aborted_range WHERE partition_id = d.id ORDER BY last_offset LIMIT $2) r
            WHERE d.id >= $1 ORDER BY d.id LIMIT $2),
        gone AS (DELETE FROM queen.aborted_range WHERE ctid = ANY(ARRAY(SELECT at FROM found)))
        SELECT id FROM found ORDER BY id DESC LIMIT 1",
    types: &[Type::UUID, Type::INT8],
};
/// Removes what concurrent statements wrote for partitions of a deleted queue, once these statements must have ended.
const DROPPED: Sql = Sql {
    text: "WITH over AS MATERIALIZED (
               SELECT id FROM queen.dropped_partition
               WHERE dropped_us < (extract(epoch FROM now()) * 1000000)::int8 - $1 ORDER BY id FOR UPDATE SKIP LOCKED),
           cursors AS (DELETE FROM queen.cursor WHERE partition_id = ANY(ARRAY(SELECT id FROM over))),
           letters AS (DELETE FROM queen.dead_letter WHERE partition_id = ANY(ARRAY(SELECT id FROM over))),
           segments AS (DELETE FROM queen.segment WHERE partition_id = ANY(ARRAY(SELECT id FROM over))),
           ranges AS (DELETE FROM queen.aborted_range WHERE partition_id = ANY(ARRAY(SELECT id FROM over)))
           DELETE FROM queen.dropped_partition WHERE id = ANY(ARRAY(SELECT id FROM over))",
    types: &[Type::INT8],
};
const LANES: Sql = Sql {
    text: "DELETE FROM queen.lane WHERE now_us < (extract(epoch FROM now()) * 1000000)::int8 - 86400000000",
    types: &[],
};

/// Brokers that were away for longer read all cursors again.
const GROUP_CHANGES: Sql = Sql {
    text: "DELETE FROM queen.group_change WHERE changed_us < (extract(epoch FROM now()) * 1000000)::int8 - 86400000000",
    types: &[],
};

/// Removes all obsolete rows, unless that is under way: other jobs would wait for a step of each sweep. After an error,
/// the next call goes on.
pub(crate) async fn sweep(server: Rc<Server>, session: Rc<Session>) {
    if server.is_sweeping.replace(true) {
        return;
    }
    if let Err(error) = try_sweep(&server, &session).await {
        tracing::debug!(target: LOG_TARGET, "obsolete rows not removed yet: {error}");
    }
    server.upkeep.note_swept();
    server.is_sweeping.set(false);
}

async fn try_sweep(server: &Server, session: &Session) -> Result<(), QueryError> {
    let (rows, bytes) = (i64::from(STEP_SEGMENTS), STEP_BYTES.cast_signed());
    remove_in_steps(session, &RANGES_OF_DROPPED, &[&rows]).await?;
    if remove_in_steps(session, &SEGMENTS_OF_DROPPED, &[&rows, &bytes]).await? {
        server.upkeep.note_freed();
    }
    session.query(&DROPPED, &[&REMOVAL_DELAY_US]).await?;
    session.query(&LANES, &[]).await?;
    session.query(&GROUP_CHANGES, &[]).await?;
    Ok(())
}

/// Repeats a statement that removes rows of deleted queues until there are none. Returns whether there were any.
async fn remove_in_steps(session: &Session, sql: &Sql, limits: &[&(dyn ToSql + Sync)]) -> Result<bool, QueryError> {
    let first = PartitionId::default();
    let (mut from, mut has_removed) = (first, false);
    loop {
        let start: [&(dyn ToSql + Sync); 1] = [&Id(from)];
        from = match session.query(sql, &[&start, limits].concat()).await?.first() {
            Some(row) => id(row, 0)?,
            // More queues may have been deleted meanwhile.
            None if from != first => first,
            None => return Ok(has_removed),
        };
        has_removed = true;
    }
}

/// How often obsolete rows are removed.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(60);

/// Removes obsolete rows every [`HOUSEKEEPING_INTERVAL`] until the database is dropped.
pub(crate) async fn sweep_periodically(server: Weak<Server>) {
    loop {
        rt::sleep(HOUSEKEEPING_INTERVAL).await;
        let Some(server) = server.upgrade() else { return };
        if let Ok(session) = server.changer.session(&server).await {
            sweep(server, session).await;
        }
    }
}
