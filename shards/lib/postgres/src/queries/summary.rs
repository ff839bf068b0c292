//! Reads summaries of queues.

use std::collections::HashMap;

use queen_contracts::queries::{Run, reads::ListSummaries};
use queen_model::{clearance::Operation, read::Counts, row::QUEUE_MODE, summary::QueueSummary};
use queen_storage::unfinished::count_in_queue;
use tokio_postgres::types::Type;

use super::{
    Db,
    allowed::{allowed_queues, is_allowed},
    lookup::offset_at_time,
    read,
    read::{count_columns, partitions, slowest},
    values,
    values::{Id, count, id, partition_from, queue_columns},
};
use crate::connection::session::{QueryError, Sql};

/// Parameters: 1 tenant, 2 namespace, 3 task, 4 number of rows, 5 rows to skip, 6 the allowed queues.
const QUEUES: Sql = Sql {
    text: concat!(
        "SELECT ",
        queue_columns!(),
        " FROM queen.queue q WHERE q.tenant = $1 AND ($2 IS NULL OR q.namespace = $2) AND ($3 IS NULL OR q.task = $3)
        AND ",
        is_allowed!("q.id", "$6"),
        " ORDER BY q.created_us DESC, q.id DESC LIMIT $4 OFFSET $5"
    ),
    types: &[Type::UUID, Type::TEXT, Type::TEXT, Type::INT8, Type::INT8, Type::UUID_ARRAY],
};
/// Parameters: 1 queue mode, 2 queues.
const SUMS: Sql = Sql {
    text: concat!(
        "SELECT p.queue_id, sum(p.total)::int8, sum(p.pending)::int8, sum(p.processing)::int8, sum(p.dead)::int8,
            sum(p.unfinished)::int8, count(*), count(*) FILTER (WHERE p.processing > 0), count(*) FILTER (WHERE p.dead > 0)
        FROM (SELECT p.queue_id, ",
        count_columns!(),
        " FROM ",
        partitions!("(SELECT * FROM queen.partition WHERE queue_id = ANY($2) OFFSET 0)"),
        ") p GROUP BY p.queue_id"
    ),
    types: &[Type::TEXT, Type::UUID_ARRAY],
};

impl Run<ListSummaries> for Db<'_> {
    async fn run(&self, ListSummaries { page }: &ListSummaries) -> Result<Vec<QueueSummary>, QueryError> {
        let (limit, offset) = (i64::from(page.page.limit), i64::from(page.page.offset));
        let (namespace, task) = (page.namespace.as_deref(), page.task.as_deref());
        let allowed = allowed_queues(self.session, page.tenant, &page.clearance, Operation::Describe).await?;
        let rows = self
            .session
            .query(&QUEUES, &[&Id::from(page.tenant), &namespace, &task, &limit, &offset, &allowed])
            .await?;
        let queues = super::decode(rows, |row| values::queue(row, 0)).await?;
        let ids: Vec<_> = queues.iter().map(|queue| Id(queue.id)).collect();
        let sums = self.session.query(&SUMS, &[&QUEUE_MODE, &ids]).await?;
        let sums = sums.iter().map(|row| Ok((id(row, 0)?, row))).collect::<Result<HashMap<_, _>, QueryError>>()?;
        let summaries = queues.into_iter().map(|queue| {
            let Some(sum) = sums.get(&queue.id) else {
                return Ok(QueueSummary {
                    row: queue,
                    partitions: 0,
                    leased: 0,
                    with_dead: 0,
                    counts: Counts::default(),
                });
            };
            Ok(QueueSummary {
                counts: read::counts(sum, 1)?,
                partitions: count(sum, 6)?,
                leased: count(sum, 7)?,
                with_dead: count(sum, 8)?,
                row: queue,
            })
        });
        let mut summaries = summaries.collect::<Result<Vec<_>, QueryError>>()?;
        for QueueSummary { row, counts, leased, .. } in &mut summaries {
            *leased = count_in_queue(self.session, row.id, counts).await?.unwrap_or(*leased);
        }
        Ok(summaries)
    }
}
