//! GET queues and GET depth: the list of queues and the depth of one. They report gauges in memory and do not read the
//! store.

use std::{borrow::Cow, rc::Rc};

use queen_auth::{Access, Operation, Resource, Rights};
use queen_ids::QueueKey;
use queen_wire::{
    json::write::{Value, member},
    peer::{DepthShare, QueueShare},
    target::Query,
};

use crate::{
    http::handler::{ApiError, Call, Code, Edge, HandlerResult, Reply, append_array},
    peers::ClusterTotal,
    shard::{
        listing::{Listing, Selection},
        protocol::{DepthAsk, Failed},
    },
};

/// About the memory that a queue takes in the listing and in its response.
const ROW_BYTES: usize = 1024;

impl Edge {
    pub(crate) fn queues(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let mut selection = selection(call.request.query, call.guard.rights())?;
        let rows_max = self.node.config.list_bytes_max() / ROW_BYTES;
        let is_cluster_wide = is_cluster_wide(call.request.query)?;
        let (edge, tenant) = (Rc::clone(self), call.tenant);
        Ok(call.respond_with(async move {
            if is_cluster_wide {
                let _turn = edge.serial.cluster_reports.turn().await;
                let all = edge.cluster_listing(tenant, selection).await?;
                return Ok(Reply::list(all.sum.rows.len(), |body| {
                    append_listing(body, &all.sum);
                    member(body, "more").boolean(all.sum.is_more);
                    append_members(body, &all);
                })
                .await);
            }
            let _turn = edge.serial.queue_reports.turn().await;
            let is_capped = selection.limit > rows_max;
            selection.limit = selection.limit.min(rows_max);
            let listing = edge.list_here(tenant, selection).await?;
            let node = edge.node_id();
            Ok(Reply::list(listing.rows.len(), |body| {
                append_listing(body, &listing);
                if is_capped && listing.is_more {
                    member(body, "more").boolean(true);
                }
                append_node(body, node);
                queen_coop::drop_all(listing.rows);
            })
            .await)
        }))
    }

    pub(crate) fn depth(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let key = QueueKey { tenant: call.tenant, queue: call.queue()? };
        let group = Query::new(call.request.query).group()?.map(Cow::into_owned);
        call.guard.check(Operation::Describe, Resource::Topic(&key.queue))?;
        call.guard.check_group(Operation::Describe, group.as_deref())?;
        let (ask, rights) = (DepthAsk { key, group }, call.guard.rights());
        let is_cluster_wide = is_cluster_wide(call.request.query)?;
        let edge = Rc::clone(self);
        Ok(call.respond_with(async move {
            if is_cluster_wide {
                let _turn = edge.serial.cluster_reports.turn().await;
                let all = edge.cluster_depth(&ask).await?;
                return Ok(Reply::list(all.sum.partitions.len(), |body| {
                    append_depth(body, &ask, &all.sum, rights.as_ref());
                    append_members(body, &all);
                })
                .await);
            }
            let _turn = edge.serial.queue_reports.turn().await;
            let share = edge.depth_of(&ask).await?.ok_or_else(|| {
                let message = format!("No ephemeral queue {} on this node", ask.key.queue);
                ApiError::new(Code::EphemeralQueueNotFound, message)
            })?;
            let node = edge.node_id();
            Ok(Reply::list(share.partitions.len(), |body| {
                append_depth(body, &ask, &share, rights.as_ref());
                append_node(body, node);
                queen_coop::drop_all(share.partitions);
            })
            .await)
        }))
    }
}

fn append_depth(body: &mut Vec<u8>, ask: &DepthAsk, depth: &DepthShare, rights: Option<&Rights>) {
    member(body, "queue").text(&ask.key.queue);
    member(body, "group").or_null(ask.group.as_deref(), Value::text);
    member(body, "tier").plain(tier(depth.is_declared));
    member(body, "pending").number(depth.pending);
    member(body, "partitionsPending").number(depth.partitions_pending);
    member(body, "bytes").number(depth.bytes);
    for (list, rows, names, rights) in [
        ("partitions", &depth.partitions, ["partition", "pending", "bytes"], None),
        ("groups", &depth.groups, ["group", "pending", "skipped"], rights),
    ] {
        let is_shown =
            |name| rights.is_none_or(|it| it.allows(Access::Read, Operation::Describe, Resource::Group(name)));
        let rows = rows.iter().filter(|(name, ..)| is_shown(name));
        append_array(body, list, rows, |body, (name, first, second)| {
            member(body, names[0]).text(name);
            member(body, names[1]).number(*first);
            member(body, names[2]).number(*second);
        });
    }
}

/// Appends the id of the node that the numbers are from, if it is in a cluster.
fn append_node(body: &mut Vec<u8>, node: Option<&str>) {
    if let Some(node) = node {
        member(body, "node").text(node);
    }
}

/// Appends the nodes that the sums include, and those that failed.
fn append_members<T>(body: &mut Vec<u8>, all: &ClusterTotal<T>) {
    member(body, "nodes").array(&all.nodes, |node, value| value.text(node));
    append_failed(body, &all.failed);
}

/// Appends `"failed":[{"node","error","code"},…]`.
pub(super) fn append_failed(body: &mut Vec<u8>, failed: &[Failed]) {
    append_array(body, "failed", failed, |body, Failed { node, why }| {
        member(body, "node").text(node);
        member(body, "error").text(&why.message);
        member(body, "code").plain(why.code.word());
    });
}

/// Whether the query asks for sums over all nodes, with `cluster=true`.
fn is_cluster_wide(query: Option<&str>) -> Result<bool, ApiError> {
    match Query::new(query).once("cluster")?.as_deref() {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(text) => {
            let message = format!("cluster is {text:?}; it takes true or false");
            Err(ApiError::new(Code::EphemeralBadRequest, message))
        }
    }
}

/// The part of the listing that a query asks for.
fn selection(query: Option<&str>, rights: Option<Rights>) -> Result<Selection, ApiError> {
    let query = Query::new(query);
    let limit = query.once("limit")?;
    let limit = match limit.as_deref() {
        None => usize::MAX,
        Some(text) => text.parse().ok().filter(|&limit| limit > 0).ok_or_else(|| {
            let message = format!("limit is {text:?}; it takes a whole number from 1 on");
            ApiError::new(Code::EphemeralBadRequest, message)
        })?,
    };
    Ok(Selection { limit, after: query.once("after")?.map(Cow::into_owned), rights })
}

fn append_listing(body: &mut Vec<u8>, listing: &Listing) {
    append_array(body, "queues", listing.rows.values(), |body, row| {
        append_row(body, row);
        if listing.allows(Operation::DescribeConfigs, &row.queue) {
            append_options(body, row);
        }
    });
    member(body, "count").number(listing.rows.len() as u64);
    member(body, "cellBytes").number(listing.bytes);
}

fn append_row(body: &mut Vec<u8>, row: &QueueShare) {
    member(body, "queue").text(&row.queue);
    member(body, "tier").plain(tier(row.is_declared));
    member(body, "depth").number(row.depth);
    member(body, "bytes").number(row.bytes);
    member(body, "partitions").number(row.partitions);
    member(body, "groups").number(row.groups);
    let [bounds, ttl, retry] = row.drops;
    member(body, "drops").object(|body| {
        member(body, "bounds").number(bounds);
        member(body, "ttl").number(ttl);
        member(body, "retry").number(retry);
    });
}

fn append_options(body: &mut Vec<u8>, row: &QueueShare) {
    let limits = &row.limits;
    member(body, "options").object(|body| {
        member(body, "maxBytes").number(limits.max_bytes);
        member(body, "maxLength").number(limits.max_length);
        member(body, "policy").plain(if limits.drops_oldest { "dropOldest" } else { "reject" });
        member(body, "ttlSeconds").number(limits.ttl_ms.unwrap_or(0) / 1000);
        member(body, "leaseSeconds").number(limits.lease_ms / 1000);
        member(body, "retryLimit").number(limits.retry_limit.into());
        if let Some(target) = limits.sla {
            member(body, "sla").text(&target.to_string());
        }
        if limits.is_sharded {
            member(body, "sharded").boolean(true);
        }
        member(body, "windowBuffer").object(|body| {
            member(body, "ms").number(limits.window_ms);
            member(body, "count").number(limits.window_count.into());
        });
    });
}

fn tier(declared: bool) -> &'static str {
    if declared { "declared" } else { "implicit" }
}
