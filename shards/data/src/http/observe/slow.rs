//! `/api/v1/slow`: the slowest requests of a broker or a cluster. It needs nothing of the store, which may be what is slow.

use std::{
    cmp::Reverse,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use queen_coop as coop;
use queen_fabric::ShardId;
use queen_ids::TenantId;
use queen_listener::{
    kafka::unix_ms,
    slow::{Cause, SlowRequest, WINDOW, select, select_by},
};
use queen_runtime as rt;
use queen_wire::{
    json::write::{Value, member},
    target::RawQuery,
};
use serde::{Deserialize, Serialize};

use super::{scope::Scope, slow_calls::append_call};
use crate::{
    http::{
        handler::{ApiError, Call, Edge, HandlerResult, Reply, append_array},
        members::{MemberReport, Question, append_missing},
    },
    shard::{
        live::{
            LiveAsk,
            cluster::ClusterClock,
            slow::{ClusterSlow, SlowCallRow, SlowRow},
        },
        protocol::{Answer, Ask, payload_of},
    },
};

/// Readers of the cluster who want no more than this share one list.
const DEFAULT_LIMIT: usize = 100;

/// The most requests that one member sends to another.
const SENT_MAX: usize = 5_000;

/// Asks a member for its slowest requests.
#[derive(Serialize, Deserialize)]
pub(crate) struct SlowQuestion {
    limit: usize,
}

/// The slowest requests of one broker.
#[derive(Serialize, Deserialize)]
pub(crate) struct SlowList {
    /// Its time when it was asked, in milliseconds since 1970.
    asked_ms: i64,
    /// Its time when the list was complete.
    now_ms: i64,
    threshold: Duration,
    rows: Vec<SlowRow>,
    #[serde(default)]
    calls: Vec<SlowCallRow>,
}

impl Question for SlowQuestion {
    const KIND: &str = "slow";
    type Report = SlowList;

    async fn answer(self, edge: &Rc<Edge>, _: TenantId) -> Result<SlowList, ApiError> {
        edge.slowest_here(self.limit.min(SENT_MAX)).await
    }
}

impl Edge {
    pub(crate) fn slow_requests(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        // As in the listings, an invalid limit is named in a header and has no effect.
        let limit = RawQuery::new(call.request.query.unwrap_or_default()).find(|(name, _)| *name == "limit");
        let limit = limit.and_then(|(_, value)| value.parse().ok()).filter(|limit| *limit > 0).unwrap_or(DEFAULT_LIMIT);
        let (edge, shows_names, scope) = (Rc::clone(self), self.shows_names(call), self.scope_of(call)?);
        Ok(call.respond_with(async move {
            let (list, id) = match scope {
                Scope::Local => (edge.slowest_here(limit).await?, edge.server_id()),
                Scope::Member(id) => (edge.ask_member(&id, &SlowQuestion { limit }).await?, id.into()),
                Scope::Cluster => return edge.slowest_of_cluster(limit, shows_names).await,
            };
            let reply = Reply::list(list.rows.len() + list.calls.len(), |body| {
                append_head(body, &id, list.now_ms, list.threshold);
                append_array(body, "requests", &list.rows, |body, row| append_row(body, row, shows_names));
                append_array(body, "calls", &list.calls, |body, row| append_call(body, row, shows_names));
            });
            Ok(reply.await)
        }))
    }

    async fn slowest_here(&self, limit: usize) -> Result<SlowList, ApiError> {
        let (asked_ms, mut requests) = (unix_ms(), self.slow.slowest(limit));
        let mut calls = self.outlet.calls().slow().recent(Instant::now());
        for shard in (0..self.lanes.shards() as ShardId).filter(|shard| *shard != self.id()) {
            requests.extend(payload_of!(Answer::Slowest, self.ask(shard, Ask::Slowest { limit })?.await.answer));
            let asked = self.ask(shard, Ask::Live(Box::new(LiveAsk::SlowCalls)))?;
            calls.extend(payload_of!(Answer::SlowCalls, asked.await.answer));
            calls.sort_by_key(|call| Reverse(call.took));
            calls.truncate(limit);
        }
        let (now, since_1970) = (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        let (at, has_tenants) = (|ended| since_1970.saturating_sub(now - ended), self.node.config.tenancy_header);
        let row = |request: SlowRequest| {
            let ended = at(request.ended);
            SlowRow::of(request, ended, has_tenants)
        };
        calls.sort_by_key(|call| Reverse(call.took));
        let calls = calls.iter().take(limit).map(|call| SlowCallRow::of(call, at(call.ended), has_tenants)).collect();
        let rows = select(requests, limit).into_iter().map(row).collect();
        Ok(SlowList { asked_ms, now_ms: since_1970.as_millis() as i64, threshold: self.slow.threshold(), rows, calls })
    }

    async fn slowest_of_cluster(self: &Rc<Self>, limit: usize, shows_names: bool) -> Result<Reply, ApiError> {
        let _turn;
        let slow = if limit <= DEFAULT_LIMIT {
            self.fresh_cluster_slow().await?
        } else {
            _turn = self.serial.long_slow_lists.turn().await;
            self.gather_slow(limit).await
        };
        let (id, threshold) = (self.server_id(), self.slow.threshold());
        let reply = Reply::list(slow.rows.len() + slow.calls.len(), |body| {
            append_head(body, &id, unix_ms() + slow.correction_ms, threshold);
            body.extend_from_slice(&slow.brokers_json);
            let rows = select_by(Vec::from_iter(&slow.rows), limit, |(_, row)| row.parts());
            append_array(body, "requests", rows, |body, (id, row)| {
                member(body, "serverId").text(id);
                append_row(body, row, shows_names);
            });
            append_array(body, "calls", slow.calls.iter().take(limit), |body, (id, row)| {
                member(body, "serverId").text(id);
                append_call(body, row, shows_names);
            });
        });
        Ok(reply.await)
    }

    /// Publishes the list that readers share.
    pub(super) async fn renew_cluster_slow(self: &Rc<Self>) {
        let slow = self.gather_slow(DEFAULT_LIMIT).await;
        self.node.cluster_slow.store(Some(slow));
    }

    async fn gather_slow(self: &Rc<Self>, limit: usize) -> Arc<ClusterSlow> {
        let reports = self.ask_members(TenantId::DEFAULT, SlowQuestion { limit });
        let (asked_ms, reports) = (unix_ms(), reports.await);
        Arc::new(rt::sliced(usize::MAX, || merge(reports, asked_ms, limit)).await)
    }
}

fn merge(reports: Vec<MemberReport<SlowList>>, asked_ms: i64, limit: usize) -> ClusterSlow {
    let clock = ClusterClock::of(reports.iter().flat_map(|of| &of.report).map(|list| list.asked_ms - asked_ms));
    let (mut brokers_json, mut rows, mut calls) = (Vec::new(), Vec::new(), Vec::new());
    member(&mut brokers_json, "cluster").boolean(true);
    let answered = reports.iter().filter(|of| of.report.is_ok());
    member(&mut brokers_json, "brokers").array(answered, |of, value| value.text(&of.id));
    append_array(&mut brokers_json, "members", &reports, |body, of| {
        member(body, "id").text(&of.id);
        member(body, "httpAddr").text(&of.http_addr);
    });
    append_missing(&mut brokers_json, &reports);
    for (id, list) in reports.into_iter().filter_map(|of| Some((of.id, of.report.ok()?))) {
        let correction_ms = clock.correction_ms(list.asked_ms - asked_ms, 0);
        for mut row in list.rows {
            coop::spend(1);
            row.at_ms = row.at_ms.saturating_add_signed(correction_ms);
            rows.push((Arc::clone(&id), row));
        }
        rows = select_by(rows, limit, |(_, row)| row.parts());
        for mut call in list.calls {
            coop::spend(1);
            call.at_ms = call.at_ms.saturating_add_signed(correction_ms);
            calls.push((Arc::clone(&id), call));
        }
        calls.sort_by_key(|(_, call)| Reverse(call.total_us));
        calls.truncate(limit);
    }
    ClusterSlow { finished: Instant::now(), correction_ms: clock.correction_ms(0, 0), brokers_json, rows, calls }
}

fn append_head(body: &mut Vec<u8>, id: &str, now_ms: i64, threshold: Duration) {
    member(body, "serverId").text(id);
    member(body, "nowMs").signed(now_ms);
    member(body, "windowSeconds").number(WINDOW.as_secs());
    member(body, "thresholdUs").number(micros(threshold));
}

fn append_row(out: &mut Vec<u8>, row: &SlowRow, shows_names: bool) {
    member(out, "atMs").number(row.at_ms);
    member(out, "shard").number(row.shard);
    member(out, "protocol").text(&row.protocol);
    member(out, "route").text(&row.route);
    member(out, "tenant").or_null(row.tenant.as_deref().filter(|_| shows_names), Value::text);
    member(out, "queue").or_null(row.queue.as_deref().filter(|_| shows_names), Value::text);
    member(out, "bytes").number(row.bytes);
    // Rounding each part must not change their sum, so the largest one takes what the others lose.
    let parts = row.parts();
    let (total_us, cause) = (micros(parts.total()), parts.cause());
    let mut parts_us = Cause::ALL.map(|cause| micros(parts.of(cause)));
    parts_us[cause as usize] += total_us - parts_us.iter().sum::<u64>();
    member(out, "totalUs").number(total_us);
    member(out, "waitedUs").number(micros(row.waited));
    member(out, "cause").plain(cause.word());
    member(out, "partsUs").object(|out| {
        Cause::ALL.into_iter().for_each(|cause| member(out, cause.word()).number(parts_us[cause as usize]));
    });
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}
