//! GET resources/…: queues, depths and the lag of partitions.

use std::{borrow::Cow, rc::Rc, sync::Arc};

use queen_auth::{Operation, Resource};
use queen_contracts::queries::reads::{GetDepth, GetQueue, ListLags, ListQueues};
use queen_coop as coop;
use queen_model::{
    clearance::Clearance,
    id::QueueId,
    read::{Counts, Depth, PartitionLag, PartitionStats, QueueStats, Unfinished},
    row::QueueRow,
};
use queen_wire::{
    json::write::{Value, member},
    target::Query,
};

use super::{
    configure::{append_options, append_topic_options},
    ineffective::{Broker, append_effects},
    letters::parse_cursor,
};
use crate::http::handler::{ApiError, Call, Code, Edge, HandlerResult, Reply, Route, append_array};

/// Rows of `resources/partitions` without a `limit`, and the maximum of that parameter.
const LAG_ROWS: u32 = 610;
const LAG_ROWS_MAX: u32 = 10_000;

const US_PER_S: i64 = 1_000_000;

impl Edge {
    pub(crate) fn read_resource(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (tenant, max_bytes) = (call.tenant, self.node.config.list_bytes_max());
        // Names are checked here, so that clients get the usual error message and not the store's.
        let name = |parameter: &'static str, name: Option<Cow<'_, str>>| {
            if let Some(name) = &name {
                queen_wire::name::check_partition(parameter, name).map_err(ApiError::bad_request)?;
            }
            Ok::<Option<Arc<str>>, ApiError>(name.map(|name| Arc::from(&*name)))
        };
        if matches!(call.frame.route, Route::DurableQueues | Route::DurableQueue)
            && let Some(view) = call.parameter("view")?
            && let Some(outcome) = self.read_view(call, &view)?
        {
            return Ok(outcome);
        }
        match call.frame.route {
            Route::DurableQueues => {
                let cached = call.parameter("stats")?.as_deref() == Some("cached");
                let invalid = || ApiError::bad_request("`after` must come from the `Link` header of the previous page");
                let after = call.parameter("after")?.map(|text| parse_cursor(&text).ok_or_else(invalid)).transpose()?;
                let (filter, clearance) = (call.guard.list_filter(Operation::Describe, None)?, call.guard.clearance());
                self.serve_list(
                    call,
                    ListQueues { tenant, after, max_bytes, clearance: filter },
                    coop::drop_all,
                    move |queues, frame, out| {
                        let stats = if cached { "stats=cached&" } else { "" };
                        let link = next_page(queues, max_bytes)
                            .map(|(us, id)| format!("\r\nlink: <?{stats}after={us}-{id}>; rel=\"next\""));
                        let frame = &frame.with_header_lines(&link.unwrap_or_default());
                        out.object(frame, 200, |body| append_queues(body, queues, cached, &clearance));
                    },
                )
            }
            Route::DurableQueue => self.serve_queue(call, append_queue),
            Route::DurableDepth => {
                let queue = call.durable_queue(Operation::Describe)?;
                let group = name("group", Query::new(call.request.query).group().map_err(ApiError::bad_request)?)?;
                call.guard.check_group(Operation::Describe, group.as_deref())?;
                let read = GetDepth { tenant, queue: Arc::clone(&queue), group: group.clone(), max_bytes };
                let free = |depth: Option<Depth>| coop::drop_all(depth.into_iter().flat_map(|depth| depth.pending));
                self.serve_list(call, read, free, move |depth, frame, out| match depth {
                    Some(depth) => out.object(frame, 200, |body| append_depth(body, &queue, group.as_deref(), depth)),
                    None => out.reply(frame, &queue_not_found().into()),
                })
            }
            Route::Namespaces | Route::Tasks | Route::Overview => self.sum_queues(call),
            _ => {
                let queue = name("queue", call.parameter("queue")?)?;
                // As in other listings, an invalid limit means the default.
                let limit = call.parameter("limit")?.and_then(|limit| limit.parse::<u64>().ok());
                let limit = limit.map_or(LAG_ROWS, |limit| limit.min(LAG_ROWS_MAX.into()) as u32);
                let clearance = call.guard.list_filter(Operation::Describe, queue.as_deref())?;
                self.serve_object(call, ListLags { tenant, queue, limit, clearance }, |body, rows| {
                    append_lags(body, rows)
                })
            }
        }
    }

    /// Serves `view=options`: a queue without counts, whose cost does not grow with its partitions.
    pub(super) fn serve_options(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (edge, tenant, name) = (Rc::clone(self), call.tenant, call.durable_queue(Operation::Describe)?);
        let shows_options = call.guard.allows(Operation::DescribeConfigs, Resource::Topic(&name));
        Ok(call.respond_with(async move {
            let row = edge.queue_row(tenant, &name, None).await?.ok_or_else(queue_not_found)?;
            Ok(Reply::object(200, |body| {
                member(body, "view").plain("options");
                append_identity(body, &row);
                append_topic_options(body, &row.options.topic, shows_options);
                if shows_options {
                    member(body, "options").object(|body| append_options(body, &row));
                    append_effects(body, &row.options, edge.option_support());
                }
            }))
        }))
    }

    /// Serves a call with what `append` makes of the queue in its path, and of that queue's partitions. It is told what
    /// this broker supports if it is to show the options.
    pub(super) fn serve_queue(
        self: &Rc<Self>,
        call: &Call<'_>,
        append: fn(&mut Vec<u8>, &QueueStats, &[PartitionStats], Option<Broker>),
    ) -> HandlerResult {
        let max_bytes = self.node.config.list_bytes_max();
        let read = GetQueue { tenant: call.tenant, queue: call.durable_queue(Operation::Describe)?, max_bytes };
        let shows_options = call.guard.allows(Operation::DescribeConfigs, Resource::Topic(&read.queue));
        let broker = shows_options.then(|| self.option_support());
        let free = |found: Option<(_, Vec<_>)>| coop::drop_all(found.into_iter().flat_map(|(_, rows)| rows));
        self.serve_list(call, read, free, move |found, frame, out| match found {
            Some((queue, partitions)) => out.object(frame, 200, |body| append(body, queue, partitions, broker)),
            None => out.reply(frame, &queue_not_found().into()),
        })
    }
}

/// Where the page after these queues begins, if they have filled theirs.
pub(super) fn next_page(queues: &[QueueStats], max_bytes: usize) -> Option<(i64, QueueId)> {
    let is_full = queues.iter().map(QueueStats::listed_bytes).sum::<usize>() >= max_bytes;
    queues.last().filter(|_| is_full).map(|last| (last.row.created_us, last.row.id))
}

/// Says so if a list of partitions has ended early because of its size.
pub(super) fn append_more(body: &mut Vec<u8>, listed: usize, partitions: u64) {
    if (listed as u64) < partitions {
        member(body, "more").boolean(true);
    }
}

pub(super) fn queue_not_found() -> ApiError {
    ApiError::new(Code::QueueNotFound, "Queue not found")
}

/// Appends the six counters.
pub(super) fn append_counts(body: &mut Vec<u8>, name: &str, counts: Counts) {
    member(body, name).object(|body| {
        member(body, "total").number(counts.total);
        member(body, "pending").number(counts.pending);
        member(body, "processing").number(counts.processing);
        append_unfinished(body, counts.unfinished);
        member(body, "completed").number(completed(counts));
        member(body, "failed").null();
        member(body, "deadLetter").number(counts.dead);
    });
}

pub(super) fn completed(counts: Counts) -> u64 {
    counts.total.saturating_sub(counts.pending).saturating_sub(counts.dead)
}

pub(super) fn append_identity(body: &mut Vec<u8>, row: &QueueRow) {
    member(body, "id").plain(row.id.text());
    member(body, "name").text(&row.name);
    member(body, "namespace").text(&row.namespace);
    member(body, "task").text(&row.task);
    member(body, "createdAt").time_with_ms(row.created_us);
}

/// Appends `unfinished`, if leases per message have left any.
pub(super) fn append_unfinished(body: &mut Vec<u8>, unfinished: Unfinished) {
    if unfinished.messages() > 0 {
        member(body, "unfinished").object(|body| {
            member(body, "leased").number(unfinished.leased);
            member(body, "delayed").number(unfinished.delayed);
            member(body, "due").number(unfinished.due);
            member(body, "fullPartitions").number(unfinished.full_cursors);
        });
    }
}

fn append_segments(body: &mut Vec<u8>, queue: &QueueStats) {
    member(body, "segments").object(|body| {
        member(body, "segments").number(queue.segments);
        member(body, "messages").number(queue.counts.total);
    });
}

fn append_queues(body: &mut Vec<u8>, queues: &[QueueStats], cached: bool, clearance: &Clearance) {
    append_array(body, "queues", queues, |body, queue| {
        append_identity(body, &queue.row);
        let shows_configs = clearance.allows(Operation::DescribeConfigs, Resource::Topic(&queue.row.name));
        append_topic_options(body, &queue.row.options.topic, shows_configs);
        member(body, "partitions").number(queue.partitions);
        member(body, "retainedBytes").number(queue.retained_bytes);
        member(body, "messages").object(|body| {
            member(body, "total").number(queue.counts.total);
            member(body, "pending").number(queue.counts.pending);
            member(body, "processing").number(queue.counts.processing);
        });
        if !cached {
            append_segments(body, queue);
        }
    });
    for name in ["kvRows", "kvBytes", "timerRows", "timerBytes"] {
        member(body, name).number(0);
    }
}

fn append_queue(body: &mut Vec<u8>, queue: &QueueStats, partitions: &[PartitionStats], broker: Option<Broker>) {
    append_identity(body, &queue.row);
    append_topic_options(body, &queue.row.options.topic, broker.is_some());
    member(body, "retainedBytes").number(queue.retained_bytes);
    append_segments(body, queue);
    if let Some(broker) = broker {
        member(body, "options").object(|body| append_options(body, &queue.row));
        append_effects(body, &queue.row.options, broker);
    }
    append_counts(body, "totals", queue.counts);
    append_array(body, "partitions", partitions, append_partition);
    append_more(body, partitions.len(), queue.partitions);
}

pub(super) fn append_partition(body: &mut Vec<u8>, partition: &PartitionStats) {
    member(body, "id").plain(partition.id.text());
    member(body, "name").text(&partition.name);
    member(body, "createdAt").time_with_ms(partition.created_us);
    member(body, "oldestMessage").or_null(partition.oldest_us, Value::time_with_ms);
    member(body, "newestMessage").or_null(partition.newest_us, Value::time_with_ms);
    append_counts(body, "stats", partition.counts);
}

fn append_depth(body: &mut Vec<u8>, queue: &str, group: Option<&str>, depth: &Depth) {
    let pending = depth.pending.iter().map(|(_, pending)| pending).sum::<u64>() + depth.unlisted.1;
    let partitions = depth.pending.len() as u64 + depth.unlisted.0;
    member(body, "queue").text(queue);
    member(body, "group").or_null(group, Value::text);
    member(body, "pending").number(pending);
    member(body, "partitionsPending").number(partitions);
    member(body, "conflation").boolean(depth.conflation);
    // A conflating group gets only one message from each partition.
    member(body, "effectivePending").number(if depth.conflation { partitions } else { pending });
    append_array(body, "partitions", &depth.pending, |body, (partition, pending)| {
        member(body, "partition").text(partition);
        member(body, "pending").number(*pending);
    });
    append_more(body, depth.pending.len(), partitions);
}

fn append_lags(body: &mut Vec<u8>, rows: &[PartitionLag]) {
    append_array(body, "partitions", rows, |body, row| {
        member(body, "queue").text(&row.queue);
        member(body, "partition").text(&row.partition);
        member(body, "id").plain(row.id.text());
        member(body, "pending").number(row.counts.pending);
        member(body, "processing").number(row.counts.processing);
        let lag_s = row.lag_us.map(|us| us.max(0).unsigned_abs() / US_PER_S.unsigned_abs());
        member(body, "lagSeconds").or_null(lag_s, Value::number);
    });
}

#[cfg(test)]
pub(super) mod tests {
    use queen_ids::TenantId;
    use queen_model::{id::Uuid, options::QueueOptions};

    use super::*;

    pub(in crate::http::durable) fn queue(name: &str, namespace: &str, task: &str, counts: Counts) -> QueueStats {
        let row = QueueRow {
            id: Uuid([0x11; 16]),
            tenant: TenantId::DEFAULT,
            name: name.into(),
            namespace: namespace.into(),
            task: task.into(),
            created_us: 1_500_999,
            options: QueueOptions::default(),
        };
        QueueStats { row, partitions: 2, retained_bytes: 9, segments: 3, counts }
    }

    pub(in crate::http::durable) fn text(append: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut body = Vec::new();
        Value::new(&mut body).object(append);
        String::from_utf8(body).expect("text")
    }

    pub(in crate::http::durable) const COUNTS: Counts =
        Counts { total: 10, pending: 4, processing: 2, dead: 1, unfinished: Unfinished::NONE };

    #[test]
    fn the_cached_list_of_queues_has_no_segments() {
        let queues = [queue("q", "n", "t", COUNTS)];
        let identity = r#""id":"11111111-1111-1111-1111-111111111111","name":"q","namespace":"n","task":"t","createdAt":"1970-01-01T00:00:01.500Z""#;
        let row = format!(
            r#"{identity},"partitions":2,"retainedBytes":9,"messages":{{"total":10,"pending":4,"processing":2}}"#
        );
        let tail = r#"}],"kvRows":0,"kvBytes":0,"timerRows":0,"timerBytes":0}"#;
        assert_eq!(
            text(|body| append_queues(body, &queues, false, &Clearance::default())),
            format!(r#"{{"queues":[{{{row},"segments":{{"segments":3,"messages":10}}{tail}"#)
        );
        assert_eq!(
            text(|body| append_queues(body, &queues, true, &Clearance::default())),
            format!(r#"{{"queues":[{{{row}{tail}"#)
        );
    }

    #[test]
    fn a_conflating_group_has_one_effective_message_per_partition() {
        let depth =
            |conflation| Depth { pending: vec![("p".into(), 3), ("q".into(), 4)], unlisted: (0, 0), conflation };
        let text = |conflation| text(|body| append_depth(body, "q", Some("g"), &depth(conflation)));
        let partitions = r#""partitions":[{"partition":"p","pending":3},{"partition":"q","pending":4}]}"#;
        assert_eq!(
            text(false),
            format!(
                r#"{{"queue":"q","group":"g","pending":7,"partitionsPending":2,"conflation":false,"effectivePending":7,{partitions}"#
            )
        );
        assert!(text(true).contains(r#""conflation":true,"effectivePending":2"#), "{}", text(true));
    }

    #[test]
    fn a_partition_that_is_caught_up_has_no_lag() {
        let lag = |lag_us| PartitionLag {
            queue: "q".into(),
            partition: "p".into(),
            id: Uuid([0x11; 16]),
            counts: COUNTS,
            lag_us,
        };
        let text = text(|body| append_lags(body, &[lag(Some(2_900_000)), lag(None)]));
        assert!(text.contains(r#""lagSeconds":2}"#) && text.contains(r#""lagSeconds":null}"#), "{text}");
    }
}
