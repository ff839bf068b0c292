//! Scans the errors of dead letters.

use queen_contracts::queries::{Run, reads::ScanLetterErrors};
use queen_model::{
    id::Uuid,
    letter::LetterSelection,
    letter_errors::{ErrorPage, LetterError, ScannedRow},
};
use rusqlite::{Result, Row, named_params};

use super::{FileReader, columns, filter::equals_if, letters::WAS_DEAD};

impl Run<ScanLetterErrors> for FileReader<'_> {
    async fn run(&self, ScanLetterErrors { selection, limit }: &ScanLetterErrors) -> Result<ErrorPage> {
        let LetterSelection { tenant, queue, partition, group, after, until_us, .. } = selection;
        // The record counts as read, because `failed_us` lies behind it.
        let mut statement = self.connection.prepare_cached(&format!(
            "SELECT p.number, d.at_offset, d.id,
                 coalesce(octet_length(d.transaction_id) + octet_length(d.error) + length(d.record), 0),
                 CASE WHEN (:group IS NULL OR d.group_name = :group) AND {WAS_DEAD} THEN d.error END
             FROM queue q CROSS JOIN partition p ON p.queue_id = q.id
             LEFT JOIN dead_letter d ON d.partition_id = p.id
                 AND (d.at_offset, d.id) > (CASE WHEN p.number = :number THEN :offset ELSE -2 END, :id)
             WHERE q.tenant = :tenant AND q.name = :queue AND p.number >= :number AND {}
             ORDER BY p.number, d.at_offset, d.id",
            equals_if("p.name", ":partition", partition.is_some())
        ))?;
        let parameters = named_params! {
            ":tenant": tenant.0, ":queue": queue, ":partition": partition, ":group": group,
            ":until_us": until_us.unwrap_or(i64::MAX), ":number": after.number.cast_signed(),
            ":offset": after.offset.cast_signed(), ":id": after.id.0
        };
        ErrorPage::of(statement.query_map(parameters, scanned)?, *limit, self.now_us)
    }
}

fn scanned(row: &Row<'_>) -> Result<ScannedRow> {
    let (offset, id): (Option<i64>, Option<[u8; 16]>) = (row.get(1)?, row.get(2)?);
    Ok(ScannedRow {
        number: columns::count(row, 0)?,
        letter: offset.map(i64::cast_unsigned).zip(id.map(Uuid)),
        bytes: columns::count(row, 3)?,
        error: row.get_ref(4)?.as_bytes_or_null()?.map(LetterError::of),
    })
}
