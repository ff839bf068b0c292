//! GET status/…: the published clients' status pages, of one tenant.

use std::{
    rc::Rc,
    time::{SystemTime, UNIX_EPOCH},
};

use queen_auth::{Operation, Resource};
use queen_contracts::{queries::reads::ListSummaries, spool::SpoolStatus};
use queen_model::{
    read::{Counts, PartitionStats, QueueStats},
    summary::{QueueSummary, SummaryPage},
    trace::Page,
};
use queen_wire::{json::write::member, target::Query};

use super::{
    ineffective::Broker,
    paging,
    resources::{append_counts, append_identity, append_more, append_partition, completed},
};
use crate::http::{
    admission::Caller,
    handler::{ApiError, Call, Edge, HandlerOutcome, HandlerResult, Reply, ResponseBuffer, Route, append_array},
};

/// The status sums up this many of the newest queues.
const QUEUES_MAX: u32 = 1000;

/// Rows of the list of queues without a `limit`.
const QUEUE_ROWS: u32 = 100;

const HOUR_US: i64 = 3_600_000_000;

pub(super) fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as i64
}

impl Edge {
    pub(crate) fn durable_status(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (tenant, query) = (call.tenant, Query::new(call.request.query));
        let text =
            |parameter| Ok::<_, ApiError>(call.parameter(parameter)?.filter(|text| !text.is_empty()).map(Into::into));
        match call.frame.route {
            Route::QueueStatus => self.serve_queue(call, append_queue),
            Route::QueueStatuses => {
                let page = paging::page(&query, QUEUE_ROWS, QUEUES_MAX)?;
                let clearance = call.guard.list_filter(Operation::Describe, None)?;
                let summaries =
                    SummaryPage { tenant, namespace: text("namespace")?, task: text("task")?, clearance, page };
                self.serve_object(call, ListSummaries { page: summaries }, move |body, queues| {
                    append_array(body, "queues", queues, append_summary);
                    paging::append_pagination(body, page);
                })
            }
            _ => {
                let us = |parameter| query.time_us(parameter).map_err(ApiError::bad_request);
                let to_us = us("to")?.unwrap_or_else(now_us);
                let from_us = us("from")?.unwrap_or(to_us - HOUR_US);
                let page = Page { offset: 0, limit: QUEUES_MAX };
                let clearance = call.guard.list_filter(Operation::Describe, None)?;
                let summaries = SummaryPage { tenant, namespace: None, task: None, clearance, page };
                self.serve_object(call, ListSummaries { page: summaries }, move |body, queues| {
                    append_sums(body, queues, from_us, to_us)
                })
            }
        }
    }

    /// GET status/buffers. The spool counts all tenants and queues together, so with tenants only an operator sees its
    /// counts, and otherwise only who sees all queues.
    pub(crate) fn buffer_status(&self, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerOutcome {
        let may_see = !self.node.config.tenancy_header || Caller { identity: call.identity.clone() }.is_operator();
        let may_see = call.guard.allows_on_all_queues(Operation::Describe) && may_see;
        let spool = if may_see { self.node.spool_status() } else { SpoolStatus::default() };
        let reply = Reply::object(200, |body| {
            member(body, "pending").number(spool.pending_messages);
            member(body, "failed").number(spool.damaged_total + spool.refused_total);
            member(body, "dbHealthy").boolean(self.node.is_store_connected());
            member(body, "worker").number(0);
        });
        call.reply(out, &reply)
    }

    /// POST stats/refresh. Every answer counts anew, so there is nothing to refresh.
    pub(crate) fn refresh_stats(&self, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        call.guard.check(Operation::Alter, Resource::Cluster)?;
        let reply = Reply::object(200, |body| {
            member(body, "engine").plain("segments");
            member(body, "queuesUpdated").number(0);
            member(body, "segPartitions").number(0);
            for (name, updated) in
                [("namespaces", "namespacesUpdated"), ("tasks", "tasksUpdated"), ("system", "systemUpdated")]
            {
                member(body, name).object(|body| member(body, updated).number(0));
            }
            member(body, "refreshedAt").time_with_ms(now_us());
        });
        Ok(call.reply(out, &reply))
    }
}

/// Appends the sums of all queues. There is no history per tenant, so its series are empty.
fn append_sums(body: &mut Vec<u8>, queues: &[QueueSummary], from_us: i64, to_us: i64) {
    let mut counts = Counts::default();
    for queue in queues {
        counts.total += queue.counts.total;
        counts.pending += queue.counts.pending;
        counts.processing += queue.counts.processing;
        counts.unfinished += queue.counts.unfinished;
        counts.dead += queue.counts.dead;
    }
    member(body, "timeRange").object(|body| {
        member(body, "from").time_with_ms(from_us);
        member(body, "to").time_with_ms(to_us);
    });
    member(body, "bucketMinutes").number(1);
    member(body, "pointCount").number(0);
    member(body, "statsAge").number(0);
    member(body, "throughput").list(b"");
    member(body, "workers").list(b"");
    append_array(body, "queues", queues, |body, queue| {
        member(body, "id").plain(queue.row.id.text());
        member(body, "name").text(&queue.row.name);
        member(body, "namespace").text(&queue.row.namespace);
        member(body, "task").text(&queue.row.task);
        member(body, "partitions").number(queue.partitions);
        member(body, "totalConsumed").number(completed(queue.counts));
    });
    append_counts(body, "messages", counts);
    member(body, "leases").object(|body| {
        let leased = queues.iter().map(|queue| queue.leased).sum();
        member(body, "active").number(leased);
        member(body, "partitionsWithLeases").number(leased);
        member(body, "totalBatchSize").number(counts.processing);
    });
    member(body, "deadLetterQueue").object(|body| {
        member(body, "totalMessages").number(counts.dead);
        member(body, "currentMessages").number(counts.dead);
        member(body, "affectedPartitions").number(queues.iter().map(|queue| queue.with_dead).sum());
    });
    member(body, "errors").object(|body| member(body, "dlqMessages").number(counts.dead));
}

fn append_summary(body: &mut Vec<u8>, queue: &QueueSummary) {
    append_identity(body, &queue.row);
    member(body, "partitions").number(queue.partitions);
    append_counts(body, "messages", queue.counts);
}

fn append_queue(body: &mut Vec<u8>, queue: &QueueStats, partitions: &[PartitionStats], broker: Option<Broker>) {
    let options = &queue.row.options;
    member(body, "queue").object(|body| {
        append_identity(body, &queue.row);
        if broker.is_none() {
            return;
        }
        member(body, "priority").signed(options.priority);
        member(body, "config").object(|body| {
            member(body, "leaseTime").signed(options.lease_s);
            member(body, "retryLimit").signed(options.retry_limit);
            super::configure::append_optional(body, options);
            member(body, "retryDelay").signed(options.retry_delay_ms);
            member(body, "ttl").signed(options.ttl_s);
            member(body, "maxQueueSize").signed(options.max_size);
            member(body, "deadLetterQueue").boolean(options.dead_letter_queue);
        });
    });
    member(body, "totals").object(|body| append_counts(body, "messages", queue.counts));
    append_array(body, "partitions", partitions, |body, partition| {
        append_partition(body, partition);
        member(body, "lastActivity").time_with_ms(partition.newest_us.unwrap_or(partition.created_us));
        append_counts(body, "messages", partition.counts);
        member(body, "cursor").object(|body| {
            member(body, "totalConsumed").number(completed(partition.counts));
            member(body, "batchesConsumed").number(0);
        });
    });
    append_more(body, partitions.len(), queue.partitions);
}
