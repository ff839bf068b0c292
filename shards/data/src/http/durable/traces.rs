//! POST and GET traces/…: what consumers report about messages.

use std::{ops::Range, rc::Rc};

use queen_auth::Operation;
use queen_contracts::queries::reads::{FindTraces, ListTraceNames};
use queen_model::{
    clearance::Clearance,
    id::{PartitionId, Uuid},
    quota::StoredBytes,
    request::{Answer, Request},
    row::QUEUE_MODE,
    trace::{Page, Trace, TraceFilter, TraceName, TraceRow},
};
use queen_wire::{
    durable::{TraceBody, parse_trace},
    json::write::{Value, member},
    name,
    target::Query,
};

use super::{Plan, paging};
use crate::{
    http::handler::{ApiError, Call, Edge, HandlerResult, Reply, Route, append_array},
    shard::protocol::payload_of,
};

/// Rows of each listing without a `limit`.
const MESSAGE_ROWS: u32 = 1000;
const NAME_ROWS: u32 = 50;
const ROWS: u32 = 100;

/// The most rows of an answer.
const ROWS_MAX: u32 = 1000;

/// The data of a page may take this part of the budget for unsent responses.
const UNSENT_PARTS: u64 = 4;

/// Parses the id of a partition, which need not exist.
fn partition_id(text: &str) -> Result<PartitionId, ApiError> {
    Uuid::parse(text).ok_or_else(|| ApiError::bad_request("`partitionId` must be a UUID"))
}

impl Edge {
    pub(crate) fn record_trace(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let body = call.request.body;
        let TraceBody { partition_id: partition, transaction_id, group, event, names, data } =
            parse_trace(body, call).map_err(ApiError::bad_request)?;
        let trace = Trace {
            partition: partition_id(&partition)?,
            transaction_id: transaction_id.into(),
            group: group.map(Into::into),
            event: event.into(),
            names: names.into_iter().map(Into::into).collect(),
            data: body[Range::from(data)].into(),
        };
        self.check_durable_storage(call.tenant, StoredBytes::of_trace(&trace).counted.unsigned_abs())?;
        let (tenant, partition, guard) = (call.tenant, trace.partition, call.guard.clone());
        let request = Request::Trace { tenant, trace: Box::new(trace) };
        if guard.principal().is_none() {
            return self.serve_from_store(call, request, Plan::Trace);
        }
        let edge = Rc::clone(self);
        Ok(call.respond_with(async move {
            edge.check_partition(&guard, tenant, partition, &[Operation::Write]).await?;
            guard.checklist.require_all()?;
            let id = payload_of!(Answer::Traced, edge.ask_log(request).await?);
            Ok(Reply::object(201, |body| append_stored(body, id)))
        }))
    }

    pub(crate) fn traces(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (tenant, query) = (call.tenant, Query::new(call.request.query));
        let max_bytes = usize::try_from(self.node.config.max_unsent_bytes / UNSENT_PARTS).unwrap_or(usize::MAX);
        match call.frame.route {
            Route::TraceNames => {
                let page = paging::page(&query, NAME_ROWS, ROWS_MAX)?;
                let clearance = call.guard.list_filter(Operation::Read, None)?;
                self.serve_object(call, ListTraceNames { tenant, page, clearance }, move |body, (rows, total)| {
                    append_array(body, "trace_names", rows, append_name);
                    append_total(body, *total, page);
                })
            }
            Route::TracesByName => {
                let page = paging::page(&query, ROWS, ROWS_MAX)?;
                let filter = TraceFilter::Name(call.segment(0, "name", name::check_partition)?);
                let clearance = call.guard.list_filter(Operation::Read, None)?;
                self.serve_object(
                    call,
                    FindTraces { tenant, filter, page, max_bytes, clearance },
                    move |body, (rows, total)| {
                        append_array(body, "traces", rows, append_named);
                        append_more(body, rows.len(), *total, page);
                        append_total(body, *total, page);
                    },
                )
            }
            _ => {
                let page = paging::page(&query, MESSAGE_ROWS, ROWS_MAX)?;
                let partition = partition_id(&call.segment(0, "partitionId", |_, _| Ok(()))?)?;
                let transaction_id = (&*call.segment(1, "transactionId", name::check_transaction_id)?).into();
                let filter = TraceFilter::Message { partition, transaction_id };
                let read = FindTraces { tenant, filter, page, max_bytes, clearance: Clearance::default() };
                self.serve_of_partition(
                    call,
                    partition,
                    read,
                    |_| Ok(()),
                    move |body, (rows, total)| {
                        append_array(body, "traces", rows, append_trace);
                        append_more(body, rows.len(), *total, page);
                    },
                )
            }
        }
    }
}

/// Appends the members of the answer to a stored trace.
pub(super) fn append_stored(body: &mut Vec<u8>, id: Uuid) {
    member(body, "success").boolean(true);
    member(body, "traceId").plain(id.text());
}

/// Says so if a page has ended early because of its size.
fn append_more(body: &mut Vec<u8>, rows: usize, total: u64, page: Page) {
    if (rows as u64) < total.saturating_sub(page.offset.into()).min(page.limit.into()) {
        member(body, "more").boolean(true);
    }
}

fn append_total(body: &mut Vec<u8>, total: u64, page: Page) {
    member(body, "total").number(total);
    paging::append_pagination(body, page);
}

fn append_trace(body: &mut Vec<u8>, row: &TraceRow) {
    let trace = &row.trace;
    member(body, "id").plain(row.id.text());
    member(body, "data").json(&trace.data);
    member(body, "event_type").text(&trace.event);
    member(body, "consumer_group").text(trace.group.as_deref().unwrap_or(QUEUE_MODE));
    member(body, "trace_names").array(&trace.names, |name, value| value.text(name));
    member(body, "worker_id").null();
    member(body, "created_at").time_with_ms(row.created_us);
}

/// Appends a trace with the message that it is about.
fn append_named(body: &mut Vec<u8>, row: &TraceRow) {
    append_trace(body, row);
    let (queue, partition) = row.place.as_ref().map(|(queue, partition)| (&**queue, &**partition)).unzip();
    member(body, "transaction_id").text(&row.trace.transaction_id);
    member(body, "partition_id").plain(row.trace.partition.text());
    member(body, "partition_name").or_null(partition, Value::text);
    member(body, "queue_name").or_null(queue, Value::text);
    member(body, "message_payload").null();
}

fn append_name(body: &mut Vec<u8>, row: &TraceName) {
    member(body, "trace_name").text(&row.name);
    member(body, "trace_count").number(row.traces);
    member(body, "message_count").number(row.messages);
    member(body, "last_seen").time_with_ms(row.last_us);
}
