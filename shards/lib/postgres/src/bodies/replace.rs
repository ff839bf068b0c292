//! Reads segments with their versions, and gives them other bodies. [`queen_storage::bodies::replace`] has the rules.
//!
//! A replacement locks the partition's row and then its segments, as retention does. A second statement, whose snapshot is
//! from after those locks, checks the rows and changes them.

use std::ops::Range;

use queen_contracts::queries::Run;
use queen_model::{compaction::RowVersion, stored::StoredBody};
use queen_runtime as rt;
use queen_storage::{
    bodies::{
        BODY_APART_FROM_BYTES, Reference, checksum,
        replace::{READ_BYTES, READ_ROWS, StoredSegment, span},
    },
    queries::{ReadSegments, ReplaceSegments},
    retention::step_bytes,
};
use tokio_postgres::types::Type;

use super::{
    read,
    write::{add_last_bodies, insert_bodies, open_table},
};
use crate::{
    commits::columns::{Columns, types},
    connection::session::{QueryError, Sql},
    queries::{
        MaintenanceDb,
        encryption::write_with,
        lookup::{partition_by_id, queue_by_id, segment_at},
        reclaim::fits_step,
        values::{Id, get},
    },
};

/// The segments of the partition `$1` that hold offsets from `$2` up to `$3`: at most `$4`, and about `$5` bytes.
const SEGMENTS: Sql = Sql {
    text: concat!(
        "SELECT partition_id, base, next, stamp_us, hashes, data, holder, mark, coalesce(body_revision, 0), body_bytes FROM (
            SELECT s.*, ",
        fits_step!("$5"),
        " AS fits FROM (
                SELECT partition_id, base, next, stamp_us, hashes, data, holder, mark, body_revision, bytes::int8 AS body_bytes,
                    coalesce(bytes, octet_length(data)) + octet_length(hashes) AS bytes
                FROM queen.segment WHERE partition_id = $1 AND base < $3
                AND next > (SELECT greatest($2, log_start) FROM queen.partition WHERE id = $1)
                AND base >= coalesce((
                    SELECT base FROM queen.segment WHERE partition_id = $1 AND base <= $2 ORDER BY base DESC LIMIT 1), 0)
                ORDER BY base LIMIT $4) s) s
        WHERE fits"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8, Type::INT8],
};

/// Locks the partition `$1`, and then its segments that begin from `$2` up to `$3`.
const LOCK: Sql = Sql {
    text: "SELECT count(*) FROM (SELECT id FROM queen.partition WHERE id = $1 LIMIT 1 FOR UPDATE) p CROSS JOIN LATERAL (
            SELECT FROM queen.segment WHERE partition_id = p.id AND base >= $2 AND base < $3 ORDER BY base FOR UPDATE) s",
    types: &[Type::UUID, Type::INT8, Type::INT8],
};

/// Replaces segments of the partition `$1` between the offsets `$2` and `$3`, and returns whether it has. That takes the
/// claim `$4` and the options `$5`, unless those are null, and every row in `$6` to `$9` in its version.
///
/// A new row without a reference has its body in the row, as all have while no table is open. If retention has measured
/// only some of the rows, it begins again.
const REPLACE: Sql = Sql {
    text: concat!(
        "WITH ",
        open_table!(),
        ", allowed AS MATERIALIZED (
            SELECT p.log_start FROM ",
        partition_by_id!("$1"),
        " p CROSS JOIN LATERAL ",
        queue_by_id!("p.queue_id"),
        " q WHERE $4 IS NULL OR p.compactor = $4 AND q.options = $5),
        sources AS MATERIALIZED (
            SELECT s.at, w.is_merged, coalesce(s.bytes, octet_length(s.data)) AS bytes
            FROM unnest($6, $7, $8, $9) AS w(base, mark, revision, is_merged) CROSS JOIN LATERAL ",
        segment_at!("$1", "w.base"),
        " s WHERE s.mark = w.mark AND coalesce(s.body_revision, 0) = w.revision
                AND s.next > (SELECT log_start FROM allowed)),
        verdict AS MATERIALIZED (SELECT count(*) = cardinality($6) AS holds, sum(bytes) AS bytes FROM sources),
        fresh AS MATERIALIZED (
            SELECT $1 AS partition_id, w.*, f.at, l.next, l.stamp_us, l.ahead_us, l.stable, l.data_end, l.aborted_end,
                CASE WHEN w.reference IS NOT NULL THEN (SELECT holder FROM open) END AS holder
            FROM unnest($10, $11, $12, $13, $14, $15, $16) AS w(base, last, hashes, time_max_ms, reference, start, length)
            CROSS JOIN LATERAL ",
        segment_at!("$1", "w.base"),
        " f CROSS JOIN LATERAL ",
        segment_at!("$1", "w.last"),
        " l WHERE (SELECT holds FROM verdict)),
        replaced AS (
            UPDATE queen.segment s SET body_revision = coalesce(s.body_revision, 0) + 1, holder = n.holder, bytes = n.length,
                data = CASE WHEN n.holder IS NULL THEN substring($17, n.start, n.length) ELSE n.reference END,
                hashes = coalesce(n.hashes, s.hashes), time_max_ms = coalesce(n.time_max_ms, s.time_max_ms),
                tail = CASE WHEN n.last = n.base THEN s.tail ELSE '' END, next = n.next, stamp_us = n.stamp_us,
                ahead_us = n.ahead_us, stable = n.stable, data_end = n.data_end, aborted_end = n.aborted_end
            FROM fresh n WHERE s.ctid = n.at),
        merged AS (
            DELETE FROM queen.segment
            WHERE ctid = ANY(ARRAY(SELECT at FROM sources WHERE is_merged AND (SELECT holds FROM verdict)))),
        stored AS (",
        insert_bodies!("$17", "fresh b WHERE b.holder IS NOT NULL"),
        "),
        measured AS (
            UPDATE queen.partition SET measured_bytes = CASE WHEN measured_next >= $3
                THEN measured_bytes + octet_length($17) - (SELECT bytes FROM verdict) END
            WHERE id = $1 AND measured_next > $2 AND (SELECT holds FROM verdict))
        SELECT holds FROM verdict"
    ),
    types: types![
        UUID, INT8, INT8, INT8, TEXT,
        // The old rows.
        INT8_ARRAY, INT8_ARRAY, INT8_ARRAY, BOOL_ARRAY,
        // The new ones.
        INT8_ARRAY, INT8_ARRAY, BYTEA_ARRAY, INT8_ARRAY, BYTEA_ARRAY, bodies
    ],
};

impl Run<ReadSegments> for MaintenanceDb<'_> {
    async fn run(
        &self,
        &ReadSegments { partition, ref offsets }: &ReadSegments,
    ) -> Result<Vec<StoredSegment>, QueryError> {
        let Self { session, tier, step_rows } = *self;
        let (from, end) = (offsets.start.cast_signed(), i64::try_from(offsets.end).unwrap_or(i64::MAX));
        let (rows_max, bytes) = (i64::from(READ_ROWS), READ_BYTES.min(step_bytes(step_rows)).cast_signed());
        let (segments, rows) =
            read::segments_with_rows(session, tier, &SEGMENTS, &[&Id(partition), &from, &end, &rows_max, &bytes])
                .await?;
        let mut stored = Vec::with_capacity(segments.len());
        for (row, columns) in segments.into_iter().zip(&rows) {
            let version = RowVersion { base: row.base, mark: get(columns, 7)?, revision: get(columns, 8)? };
            stored.push(StoredSegment { row, version });
        }
        Ok(stored)
    }
}

/// The reference to a body that belongs into a table. It takes a checksum, so this is not for the store role's thread.
fn reference_to(body: &StoredBody) -> Option<Vec<u8>> {
    let format = body.format().filter(|_| body.len() >= BODY_APART_FROM_BYTES)?;
    Some(Reference { format, raw_bytes: body.raw_bytes() as u64, at: 0, sum: checksum(body.parts()) }.encode())
}

impl Run<ReplaceSegments> for MaintenanceDb<'_> {
    async fn run(
        &self,
        &ReplaceSegments { partition, ref claim, key, ref rows }: &ReplaceSegments,
    ) -> Result<bool, QueryError> {
        if rows.is_empty() {
            return Ok(true);
        }
        let (claim, bodies) = (claim.as_ref(), Vec::from_iter(rows.iter().map(|row| row.data.clone())));
        let references = rt::offload(move || Vec::from_iter(bodies.iter().map(reference_to))).await;
        let mut columns = Columns::default();
        columns.add_one(claim.map(|claim| claim.token));
        columns.add_one(claim.map(|claim| &*claim.options));
        let sources = rows.iter().flat_map(|row| row.sources.iter().enumerate());
        columns.add(sources.clone(), |(_, source)| source.base.cast_signed());
        columns.add(sources.clone(), |(_, source)| source.mark);
        columns.add(sources.clone(), |(_, source)| source.revision);
        columns.add(sources, |(index, _)| index > 0);
        columns.add(rows, |row| row.base().cast_signed());
        columns.add(rows, |row| row.last_merged().unwrap_or(row.base()).cast_signed());
        columns.add(rows, |row| row.contents.as_ref().map(|contents| contents.hashes.as_slice()));
        columns.add(rows, |row| row.contents.as_ref().map(|contents| contents.time_max_ms));
        columns.add(&references, Option::as_deref);
        add_last_bodies(&mut columns, rows.iter().map(|row| &row.data));

        let (id, Range { start, end }) = (Id(partition), span(rows));
        let (start, end) = (start.cast_signed(), end.cast_signed());
        let parameters = columns.after(&[&id, &start, &end]);
        let verdict = write_with(self.session, key, &[(&LOCK, &parameters[..3]), (&REPLACE, &parameters)]).await?;
        get(&verdict[0], 0)
    }
}
