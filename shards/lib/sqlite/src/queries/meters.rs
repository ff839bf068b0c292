//! Reads what the metrics of each queue need: its size, its target, and the messages that wait for their delivery.

use queen_contracts::{
    meters::{QueueSize, Size, SizePage},
    queries::{
        Run,
        reads::{ListSlaQueues, ListUndelivered, MeasureSegments},
    },
};
use queen_ids::TenantId;
use queen_model::{groups::Positions, row::QueueRow};
use queen_storage::facade::positions;
use rusqlite::{Result, Row, params};

use super::{
    FileReader,
    columns::{self, QUEUE, count, id, text},
};
use crate::sql::Sql;

/// Parameters: 1 to 3 the place to begin at, 4 the limit. Reading `bytes` would read all of `data`, which lies before it.
const SIZES: &str = "
    SELECT q.tenant, q.name, t.* FROM (
        SELECT queue_id, number, coalesce(max(next), 0), count(*), coalesce(sum(next - start) FILTER (WHERE next > start), 0),
            coalesce(sum(bytes) FILTER (WHERE next > start), 0)
        FROM (
            SELECT p.queue_id, p.number, s.next, max(s.base, p.log_start) AS start,
                iif(length(s.data) > 1024, length(s.data), coalesce(s.bytes, length(s.data))) AS bytes
            FROM partition p LEFT JOIN segment s ON s.partition_id = p.id AND s.base >= iif(p.number = ?2, ?3, 0)
            WHERE (p.queue_id, p.number) >= (?1, ?2) AND EXISTS (SELECT 1 FROM queue WHERE id = p.queue_id)
            ORDER BY p.queue_id, p.number, s.base LIMIT ?4)
        GROUP BY queue_id, number) t
    CROSS JOIN queue q ON q.id = t.queue_id ORDER BY t.queue_id, t.number";

impl Run<MeasureSegments> for FileReader<'_> {
    async fn run(&self, &MeasureSegments { from, limit }: &MeasureSegments) -> Result<SizePage> {
        let partition = |row: &Row<'_>| {
            let size = Size { messages: count(row, 6)?, bytes: count(row, 7)? };
            let size = QueueSize { size, tenant: TenantId(row.get(0)?), queue: text(row, 1)? };
            Ok((size, (id(row, 2)?, count(row, 3)?, count(row, 4)?), count(row, 5)?))
        };
        let (queue, number, offset) = from;
        let rows = self.connection.all(
            SIZES,
            params![queue.0, number.cast_signed(), offset.cast_signed(), limit],
            partition,
        )?;
        Ok(SizePage::of(rows, limit))
    }
}

impl Run<ListSlaQueues> for FileReader<'_> {
    async fn run(&self, ListSlaQueues { after: (created_us, id), limit }: &ListSlaQueues) -> Result<Vec<QueueRow>> {
        let sql = format!(
            r#"SELECT {QUEUE} FROM queue q INDEXED BY queue_with_sla WHERE instr(q.options, '"sla":') > 0
            AND (q.created_us, q.id) > (?1, ?2) ORDER BY q.created_us, q.id LIMIT ?3"#
        );
        self.connection.all(&sql, params![created_us, id.0, limit], columns::queue)
    }
}

impl Run<ListUndelivered> for FileReader<'_> {
    async fn run(&self, list: &ListUndelivered) -> Result<(i64, Positions)> {
        positions::undelivered(&self.file(), list).await
    }
}
