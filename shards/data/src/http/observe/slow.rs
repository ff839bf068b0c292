//! `/api/v1/slow`: the slowest requests of all shards. It needs nothing of the store, which may be what is slow.

use std::{
    rc::Rc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use queen_fabric::ShardId;
use queen_listener::slow::{Cause, SlowRequest, WINDOW, select};
use queen_wire::{
    json::write::{Value, member},
    target::RawQuery,
};

use crate::{
    http::handler::{ApiError, Call, Edge, HandlerOutcome, Reply},
    shard::protocol::{Answer, Ask, payload_of},
};

const DEFAULT_LIMIT: usize = 100;

impl Edge {
    pub(crate) fn slow_requests(self: &Rc<Self>, call: &Call<'_>) -> HandlerOutcome {
        // As in the listings, an invalid limit is named in a header and has no effect.
        let limit = RawQuery::new(call.request.query.unwrap_or_default()).find(|(name, _)| *name == "limit");
        let limit = limit.and_then(|(_, value)| value.parse().ok()).filter(|limit| *limit > 0).unwrap_or(DEFAULT_LIMIT);
        let (edge, shows_names) = (Rc::clone(self), self.shows_names(call));
        call.respond_with(async move {
            let mut requests = edge.slowest_of_all(limit).await?;
            for SlowRequest { subject, .. } in &mut requests {
                subject.tenant.take_if(|_| !shows_names || !edge.node.config.tenancy_header);
                subject.queue.take_if(|_| !shows_names);
            }
            Ok(edge.render_slow(&requests))
        })
    }

    async fn slowest_of_all(&self, limit: usize) -> Result<Vec<SlowRequest>, ApiError> {
        let mut requests = self.slow.slowest(limit);
        for shard in (0..self.lanes.shards() as ShardId).filter(|shard| *shard != self.id()) {
            requests.extend(payload_of!(Answer::Slowest, self.ask(shard, Ask::Slowest { limit })?.await.answer));
        }
        Ok(select(requests, limit))
    }

    fn render_slow(&self, requests: &[SlowRequest]) -> Reply {
        let (now, since_1970) = (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        Reply::object(200, |body| {
            member(body, "serverId").text(self.mesh.members().as_ref().map_or("", |members| &members.me));
            member(body, "nowMs").number(since_1970.as_millis() as u64);
            member(body, "windowSeconds").number(WINDOW.as_secs());
            member(body, "thresholdUs").number(micros(self.slow.threshold()));
            member(body, "requests").array(requests, |request, value| {
                append_request(value, request, since_1970.saturating_sub(now - request.ended));
            });
        })
    }
}

fn append_request(value: Value<'_>, request: &SlowRequest, ended_since_1970: Duration) {
    let SlowRequest { subject, parts, .. } = request;
    value.object(|out| {
        member(out, "atMs").number(ended_since_1970.as_millis() as u64);
        member(out, "shard").number(request.shard.into());
        member(out, "protocol").plain(subject.protocol);
        member(out, "route").plain(subject.route);
        member(out, "tenant").or_null(subject.tenant, |value, tenant| value.plain(tenant.to_string()));
        member(out, "queue").or_null(subject.queue.as_deref(), Value::text);
        member(out, "bytes").number(subject.bytes as u64);
        // Rounding each part must not change their sum, so the largest one takes what the others lose.
        let (total_us, cause) = (micros(parts.total()), parts.cause());
        let mut parts_us = Cause::ALL.map(|cause| micros(parts.of(cause)));
        parts_us[cause as usize] += total_us - parts_us.iter().sum::<u64>();
        member(out, "totalUs").number(total_us);
        member(out, "waitedUs").number(micros(request.waited));
        member(out, "cause").plain(cause.word());
        member(out, "partsUs").object(|out| {
            Cause::ALL.into_iter().for_each(|cause| member(out, cause.word()).number(parts_us[cause as usize]));
        });
    });
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}
