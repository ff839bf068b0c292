//! Scans the errors of dead letters. The server hashes them, so that long ones are never sent.

use queen_contracts::queries::{Run, reads::ScanLetterErrors};
use queen_model::{
    letter::LetterSelection,
    letter_errors::{ErrorPage, LetterError, PREVIEW_BYTES, STEP_BYTES, ScannedRow},
};
use tokio_postgres::{Row, types::ToSql};

use super::{
    Db,
    lookup::{partitions_of, queue_by_name},
    values::{Id, count, get},
};
use crate::{
    commits::columns::types,
    connection::session::{QueryError, Sql},
};

/// Parameters: 1 tenant, 2 queue, 3 partition, 4 group, 5 latest time; 6 number, 7 offset and 8 id of the place before;
/// 9 rows and 10 bytes of a step; 11 bytes of a preview. The nested loop keeps the order of its sides.
const SCAN: Sql = Sql {
    text: concat!(
        "SELECT number, at_offset, id, bytes, sha256(error), substr(error, 1, $11 + 1),
            (extract(epoch FROM now()) * 1000000)::int8
        FROM (SELECT l.*, sum(bytes) OVER (ROWS UNBOUNDED PRECEDING) AS up_to FROM (
            SELECT p.number, d.at_offset, d.id, coalesce(octet_length(d.error), 0) AS bytes,
                CASE WHEN ($4 IS NULL OR d.group_name = $4) AND d.failed_us <= $5 THEN d.error END AS error
            FROM ",
        partitions_of!(concat!("(SELECT id FROM ", queue_by_name!("$1", "$2"), " q)"), "$3"),
        " p LEFT JOIN LATERAL (
                SELECT d.* FROM queen.dead_letter d
                WHERE d.partition_id = p.id AND (d.at_offset, d.id) > (CASE WHEN p.number = $6 THEN $7 ELSE -2 END, $8)
                ORDER BY d.at_offset, d.id LIMIT $9) d ON true
            WHERE p.number >= $6 LIMIT $9) l) l
        WHERE up_to - bytes < $10"
    ),
    types: types![UUID, TEXT, TEXT, TEXT, INT8, INT8, INT8, UUID, INT8, INT8, INT4],
};

impl Run<ScanLetterErrors> for Db<'_> {
    async fn run(&self, ScanLetterErrors { selection, limit }: &ScanLetterErrors) -> Result<ErrorPage, QueryError> {
        let LetterSelection { tenant, queue, partition, group, after, until_us, .. } = selection;
        let parameters: [&(dyn ToSql + Sync); 11] = [
            &Id::from(*tenant),
            &&**queue,
            &partition.as_deref(),
            &group.as_deref(),
            &until_us.unwrap_or(i64::MAX),
            &after.number.cast_signed(),
            &after.offset.cast_signed(),
            &Id(after.id),
            &i64::from(*limit),
            &STEP_BYTES.cast_signed(),
            &(PREVIEW_BYTES as i32),
        ];
        let rows: Vec<_> =
            self.session.rows(&SCAN, &parameters, |row| Ok((scanned(row)?, get::<i64>(row, 6)?))).await?;
        let now_us = rows.first().map_or(0, |&(_, now_us)| now_us);
        ErrorPage::of(rows.into_iter().map(|(row, _)| Ok(row)), *limit, now_us)
    }
}

fn scanned(row: &Row) -> Result<ScannedRow, QueryError> {
    let (offset, id): (Option<i64>, Option<Id>) = (get(row, 1)?, get(row, 2)?);
    let (sha256, beginning): (Option<&[u8]>, Option<&[u8]>) = (get(row, 4)?, get(row, 5)?);
    Ok(ScannedRow {
        number: count(row, 0)?,
        letter: offset.zip(id).map(|(offset, id)| (offset.cast_unsigned(), id.0)),
        bytes: get::<i32>(row, 3)?.cast_unsigned().into(),
        error: sha256.zip(beginning).map(|(sha256, beginning)| LetterError::from_parts(sha256, beginning)),
    })
}
