//! Reads what the metrics of each queue need: its size, its target, and the messages that wait for their delivery.

use queen_contracts::{
    meters::{QueueSize, Size, SizePage},
    queries::{
        Run,
        reads::{ListSlaQueues, ListUndelivered, MeasureSegments},
    },
};
use queen_model::{groups::Positions, row::QueueRow};
use queen_storage::facade::positions;
use tokio_postgres::{Row, types::Type};

use super::{
    Db,
    lookup::queue_by_id,
    values::{self, Id, count, id, queue_columns, tenant, text},
};
use crate::connection::session::{QueryError, Sql};

/// Parameters: 1 to 3 the place to begin at, 4 the limit. The nested loops keep the order of their sides.
const SIZES: Sql = Sql {
    text: concat!(
        "SELECT tenant, name, queue_id, number, coalesce(max(next), 0), count(*),
            coalesce(sum(next - start) FILTER (WHERE next > start), 0)::int8,
            coalesce(sum(bytes) FILTER (WHERE next > start), 0)::int8
        FROM (SELECT q.tenant, q.name, p.queue_id, p.number, s.next, greatest(s.base, p.log_start) AS start, s.bytes
            FROM (SELECT * FROM queen.partition WHERE (queue_id, number) >= ($1, $2) ORDER BY queue_id, number) p
            CROSS JOIN LATERAL ",
        queue_by_id!("p.queue_id"),
        " q LEFT JOIN LATERAL (SELECT base, next, coalesce(bytes, octet_length(data)) AS bytes FROM queen.segment
                WHERE partition_id = p.id AND base >= CASE WHEN p.number = $2 THEN $3 ELSE 0 END
                ORDER BY base LIMIT $4) s ON true
            LIMIT $4) t
        GROUP BY queue_id, number, tenant, name ORDER BY queue_id, number"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8],
};
const WITH_SLA: Sql = Sql {
    text: concat!(
        "SELECT ",
        queue_columns!(),
        r#" FROM queen.queue q WHERE strpos(q.options, '"sla":') > 0 AND (q.created_us, q.id) > ($1, $2)
        ORDER BY q.created_us, q.id LIMIT $3"#
    ),
    types: &[Type::INT8, Type::UUID, Type::INT8],
};

impl Run<MeasureSegments> for Db<'_> {
    async fn run(&self, &MeasureSegments { from, limit }: &MeasureSegments) -> Result<SizePage, QueryError> {
        let partition = |row: &Row| {
            let size = Size { messages: count(row, 6)?, bytes: count(row, 7)? };
            let size = QueueSize { size, tenant: tenant(row, 0)?, queue: text(row, 1)? };
            Ok((size, (id(row, 2)?, count(row, 3)?, count(row, 4)?), count(row, 5)?))
        };
        let (queue, number, offset) = (Id(from.0), from.1.cast_signed(), from.2.cast_signed());
        let rows = self.session.rows(&SIZES, &[&queue, &number, &offset, &i64::from(limit)], partition).await?;
        Ok(SizePage::of(rows, limit))
    }
}

impl Run<ListSlaQueues> for Db<'_> {
    async fn run(&self, &ListSlaQueues { after, limit }: &ListSlaQueues) -> Result<Vec<QueueRow>, QueryError> {
        self.session.rows(&WITH_SLA, &[&after.0, &Id(after.1), &i64::from(limit)], |row| values::queue(row, 0)).await
    }
}

impl Run<ListUndelivered> for Db<'_> {
    async fn run(&self, list: &ListUndelivered) -> Result<(i64, Positions), QueryError> {
        positions::undelivered(self.session, list).await
    }
}
