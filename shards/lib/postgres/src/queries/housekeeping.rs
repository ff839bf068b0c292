//! Removes obsolete rows: segments, aborted ranges and the state of streams of deleted queues, and the lanes of dead brokers.

use std::{fmt::Debug, rc::Rc, time::Duration};

use queen_model::id::PartitionId;
use queen_storage::retention::{REMOVAL_DELAY_US, STEP_SEGMENTS, step_bytes};
use tokio_postgres::types::Type;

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
/// The same for at most `$2` rows of state.
const STATE_OF_DROPPED: Sql = Sql {
    text: "WITH found AS MATERIALIZED (
            SELECT d.id, s.at FROM queen.dropped_partition d CROSS JOIN LATERAL (
                SELECT ctid AS at FROM queen.stream_state WHERE partition_id BETWEEN d.id AND d.id
                ORDER BY partition_id LIMIT $2 FOR UPDATE SKIP LOCKED) s
            WHERE d.id >= $1 ORDER BY d.id LIMIT $2),
        gone AS (DELETE FROM queen.stream_state WHERE ctid = ANY(ARRAY(SELECT at FROM found)))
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
           ranges AS (DELETE FROM queen.aborted_range WHERE partition_id = ANY(ARRAY(SELECT id FROM over))),
           states AS (DELETE FROM queen.stream_state WHERE ctid = ANY(ARRAY(SELECT s.ctid FROM over o CROSS JOIN LATERAL (
               SELECT ctid FROM queen.stream_state WHERE partition_id BETWEEN o.id AND o.id ORDER BY partition_id) s)))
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

/// How often obsolete rows are looked for.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// How far a sweep has come.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sweep {
    stage: Stage,
    from: PartitionId,
    has_freed: bool,
}

/// What a sweep is removing, in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Ranges,
    State,
    Segments,
}

/// Takes a step of the sweep, and returns the pause after it. After an error, the next sweep goes on.
pub(crate) async fn remove_obsolete(server: &Rc<Server>) -> Option<Duration> {
    let mut sweep = server.sweep.take();
    let has_more = async {
        let session = server.changer.session(server).await.map_err(QueryError::Unavailable)?;
        sweep.step(&session, server.outcomes.step_rows()).await
    };
    match has_more.await {
        Ok(true) => {
            server.sweep.set(sweep);
            return Some(Duration::ZERO);
        }
        Ok(false) => {}
        Err(error) => tracing::debug!(target: LOG_TARGET, "obsolete rows not removed yet: {error}"),
    }
    server.upkeep.note_swept(sweep.has_freed);
    Some(SWEEP_INTERVAL)
}

impl Sweep {
    /// Returns whether there is more to do.
    async fn step(&mut self, session: &Session, rows: u32) -> Result<bool, QueryError> {
        let (from, rows, bytes) = (Id(self.from), i64::from(rows.min(STEP_SEGMENTS)), step_bytes(rows).cast_signed());
        let last = match self.stage {
            Stage::Ranges => session.query(&RANGES_OF_DROPPED, &[&from, &rows]).await?,
            Stage::State => session.query(&STATE_OF_DROPPED, &[&from, &rows]).await?,
            Stage::Segments => session.query(&SEGMENTS_OF_DROPPED, &[&from, &rows, &bytes]).await?,
        };
        match last.first() {
            Some(row) => (self.from, self.has_freed) = (id(row, 0)?, self.stage == Stage::Segments),
            // More queues may have been deleted meanwhile.
            None if self.from != PartitionId::default() => self.from = PartitionId::default(),
            None if self.stage == Stage::Ranges => self.stage = Stage::State,
            None if self.stage == Stage::State => self.stage = Stage::Segments,
            None => {
                session.query(&DROPPED, &[&REMOVAL_DELAY_US]).await?;
                session.query(&LANES, &[]).await?;
                session.query(&GROUP_CHANGES, &[]).await?;
                return Ok(false);
            }
        }
        Ok(true)
    }
}
