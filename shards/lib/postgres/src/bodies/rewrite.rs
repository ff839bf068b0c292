//! `Rewrite`: moves the bodies of a sealed table to the open one, or into their rows if none is open.
//!
//! They pass through the broker, which has the checksums: a row has none, so a damaged body must not get into one. That row
//! keeps its reference, and stays a damaged segment.

use queen_model::id::PartitionId;
use queen_storage::bodies::{
    Reference,
    rewrite::{STEP_ROWS, step_len},
};
use tokio_postgres::{Row, types::Type};

use super::{
    read,
    write::{add_bodies, insert_bodies, open_table},
};
use crate::{
    commits::columns::{Columns, types},
    connection::session::{QueryError, Session, Sql},
    queries::values::{Id, count, get, id},
};

const LOG_TARGET: &str = "queen_store::postgres::bodies::rewrite";

/// At most `$2` segments of the table `$1`, and whether each has messages that are kept.
const FIND: Sql = Sql {
    text: "SELECT s.partition_id, s.base, s.mark, s.data, coalesce(s.bytes, 0)::int8,
            (s.next > (SELECT log_start FROM queen.partition WHERE id = s.partition_id)) IS TRUE,
            coalesce(s.body_revision, 0)
        FROM queen.segment s WHERE s.holder = $1 ORDER BY s.bytes LIMIT $2",
    types: &[Type::INT4, Type::INT8],
};

/// Changes the segments that still have their mark, their revision and the table `$1`, and returns their number. It waits
/// for no row, so it is in no deadlock with retention.
const MOVE: Sql = Sql {
    text: concat!(
        "WITH ",
        open_table!(),
        ", held AS MATERIALIZED (
            SELECT w.*, s.at, CASE WHEN w.length > 0 THEN (SELECT holder FROM open) END AS holder
            FROM unnest($2, $3, $4, $5, $6, $7, $8, $10)
                AS w(partition_id, base, mark, is_kept, is_sound, start, length, revision)
            CROSS JOIN LATERAL (
                SELECT ctid AS at, mark, body_revision, holder FROM queen.segment
                WHERE partition_id = w.partition_id AND base = w.base LIMIT 1 FOR UPDATE SKIP LOCKED) s
            WHERE s.mark = w.mark AND coalesce(s.body_revision, 0) = w.revision AND s.holder = $1),
        moved AS (
            UPDATE queen.segment s SET holder = h.holder, bytes = CASE WHEN h.is_kept THEN s.bytes ELSE 0 END,
                data = CASE WHEN NOT h.is_kept THEN ''
                    WHEN h.is_sound AND h.holder IS NULL THEN substring($9, h.start, h.length) ELSE s.data END
            FROM held h WHERE s.ctid = h.at),
        stored AS (",
        insert_bodies!("$9", "held b WHERE b.holder IS NOT NULL"),
        ")
        SELECT count(*) FROM held"
    ),
    types: types![INT4, UUID_ARRAY, INT8_ARRAY, INT8_ARRAY, BOOL_ARRAY, BOOL_ARRAY, bodies, INT8_ARRAY],
};

/// What a step has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// It has moved some bodies.
    Moved,
    /// Others were changing the rows: another broker does the same, or retention takes them.
    Contended,
    /// No row names the table.
    Cleared,
}

struct Segment {
    key: (PartitionId, u64),
    mark: i64,
    revision: i64,
    /// Whether it has messages above the start of its log. If not, it is emptied.
    is_kept: bool,
    /// `None` if no body has to be moved.
    reference: Option<Reference>,
    bytes: u64,
}

impl Segment {
    fn of(row: &Row) -> Result<Self, QueryError> {
        let is_kept = get(row, 5)?;
        let reference = Reference::decode(get(row, 3)?).filter(|_| is_kept);
        let bytes = if reference.is_some() { count(row, 4)? } else { 0 };
        let key = (id(row, 0)?, count(row, 1)?);
        Ok(Self { key, mark: get(row, 2)?, revision: get(row, 6)?, is_kept, reference, bytes })
    }
}

/// Moves some bodies out of a table.
pub(super) async fn step(session: &Session, holder: i32) -> Result<Progress, QueryError> {
    let mut segments: Vec<_> = session.rows(&FIND, &[&holder, &i64::from(STEP_ROWS)], Segment::of).await?;
    if segments.is_empty() {
        return Ok(Progress::Cleared);
    }
    segments.truncate(step_len(segments.iter().map(|segment| segment.bytes)));
    // Those with bodies come first.
    segments.sort_by_key(|segment| (segment.reference.is_none(), segment.key));
    let keys: Vec<_> = segments.iter().map_while(|segment| segment.reference.map(|_| segment.key)).collect();
    let mut bodies = read::bodies(session, holder, &keys).await?;
    let mut is_sound = check(&segments, &bodies);
    if is_sound.contains(&false) {
        bodies = read::bodies(session, holder, &keys).await?;
        is_sound = check(&segments, &bodies);
    }
    for (Segment { key: (partition_id, first_offset), .. }, _) in segments.iter().zip(&is_sound).filter(|(_, is)| !**is)
    {
        tracing::error!(
            target: LOG_TARGET,
            %partition_id,
            first_offset,
            "a body in queen.body_{holder} is damaged or missing; turning bodiesApart off drops what is left of it"
        );
    }

    bodies.resize(segments.len(), Vec::new());
    is_sound.resize(segments.len(), false);

    let mut columns = Columns::default();
    columns.add(&segments, |segment| Id(segment.key.0));
    columns.add(&segments, |segment| segment.key.1.cast_signed());
    columns.add(&segments, |segment| segment.mark);
    columns.add(&segments, |segment| segment.is_kept);
    columns.add_one(is_sound);
    add_bodies(&mut columns, bodies.iter().map(Vec::len), bodies.iter().map(Vec::as_slice));
    columns.add(&segments, |segment| segment.revision);
    let moved = count(&session.query(&MOVE, &columns.after(&[&holder])).await?[0], 0)?;
    Ok(if moved == segments.len() as u64 { Progress::Moved } else { Progress::Contended })
}

/// Whether each body is the one that its segment names.
fn check(segments: &[Segment], bodies: &[Vec<u8>]) -> Vec<bool> {
    let references = segments.iter().map_while(|segment| segment.reference);
    references.zip(bodies).map(|(reference, body)| reference.matches(body)).collect()
}
