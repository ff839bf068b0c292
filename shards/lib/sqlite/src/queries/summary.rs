//! Reads summaries of queues.

use queen_contracts::queries::{Run, reads::ListSummaries};
use queen_model::{
    clearance::Operation,
    row::QUEUE_MODE,
    summary::{QueueSummary, SummaryPage},
};
use queen_storage::unfinished::count_in_queue;
use rusqlite::{Result, named_params};

use super::{
    FileReader, columns,
    columns::QUEUE,
    filter::{allowed_queues, is_allowed},
    read,
    read::{COUNTS, PARTITIONS},
};
use crate::sql::Sql;

impl Run<ListSummaries> for FileReader<'_> {
    async fn run(&self, ListSummaries { page }: &ListSummaries) -> Result<Vec<QueueSummary>> {
        let Self { connection, now_us, .. } = *self;
        let SummaryPage { tenant, namespace, task, clearance, page } = page;
        let allowed = allowed_queues(connection, *tenant, clearance, Operation::Describe)?;
        let sql = format!(
            "SELECT {QUEUE} FROM queue q WHERE q.tenant = :tenant AND (:namespace IS NULL OR q.namespace = :namespace)
             AND (:task IS NULL OR q.task = :task) AND {}
             ORDER BY q.created_us DESC, q.id DESC LIMIT :limit OFFSET :offset",
            is_allowed("q.id", ":allowed")
        );
        let parameters = named_params! {
            ":tenant": tenant.0, ":namespace": namespace, ":task": task, ":limit": page.limit,
            ":offset": page.offset, ":allowed": allowed
        };
        let queues = connection.all(&sql, parameters, columns::queue)?;
        let mut sums = connection.prepare_cached(&format!(
            "SELECT coalesce(sum(total), 0), coalesce(sum(pending), 0), coalesce(sum(processing), 0),
             coalesce(sum(dead), 0), coalesce(sum(unfinished), 0),
             count(*), coalesce(sum(processing > 0), 0), coalesce(sum(dead > 0), 0)
         FROM (SELECT {COUNTS} FROM ({PARTITIONS} WHERE p.queue_id = :queue) AS p)"
        ))?;
        let summaries = queues.into_iter().map(|queue| {
            let id = queue.id.0;
            let parameters = named_params! {":queue": id, ":now_us": now_us, ":queue_mode": QUEUE_MODE};
            sums.query_row(parameters, |row| {
                Ok(QueueSummary {
                    counts: read::counts(row, 0)?,
                    partitions: columns::count(row, 5)?,
                    leased: columns::count(row, 6)?,
                    with_dead: columns::count(row, 7)?,
                    row: queue,
                })
            })
        });
        let mut summaries = summaries.collect::<Result<Vec<_>>>()?;
        for QueueSummary { row, counts, leased, .. } in &mut summaries {
            *leased = count_in_queue(&self.file(), row.id, counts).await?.unwrap_or(*leased);
        }
        Ok(summaries)
    }
}
