//! `/api/v1/live/queue`: the rates and the SLA of one queue, over all members.

use std::{rc::Rc, sync::Arc, time::Instant};

use futures_util::future::{join, try_join_all};
use queen_auth::{Operation, Resource};
use queen_contracts::{
    ranking::QueueKind,
    store::{StoreAnswer, StoreAsk},
};
use queen_fabric::ShardId;
use queen_ids::TenantId;
use queen_sla::{BOUNDS_US, Counts, Rates};
use queen_wire::{
    json::write::{Value, member},
    name,
};
use serde::{Deserialize, Serialize};

use super::slas;
use crate::{
    http::{
        handler::{ApiError, Call, Edge, HandlerResult, Reply},
        members::{Question, append_missing},
    },
    shard::{
        live::LiveAsk,
        protocol::{Answer, Ask, payload_of},
    },
};

/// Asks a member for its rates of a queue. It has none if it measures the queue only from now on.
#[derive(Deserialize, Serialize)]
pub(crate) struct RatesQuestion {
    queue: String,
    is_durable: bool,
}

impl Question for RatesQuestion {
    const KIND: &str = "rates";

    type Report = Option<Rates>;

    async fn answer(self, edge: &Rc<Edge>, tenant: TenantId) -> Result<Self::Report, ApiError> {
        let queue = Arc::from(self.queue);
        if self.is_durable {
            let asked = edge.store.ask(StoreAsk::Rates(Box::new((tenant, queue))))?;
            return Ok(payload_of!(StoreAnswer::Rates, asked.await.answer).map(|rates| *rates));
        }
        // Each shard has a part of a sharded queue.
        let parts = (0..edge.lanes.shards() as ShardId).map(|shard| edge.rates_at(shard, tenant, &queue));
        Ok(try_join_all(parts).await?.into_iter().sum())
    }
}

impl Edge {
    pub(crate) fn live_queue(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let missing =
            || ApiError::bad_request("`queue` is missing: it must be a query parameter with the queue's name");
        let queue = call.parameter("queue")?.ok_or_else(missing)?.into_owned();
        name::check_queue("queue", &queue).map_err(ApiError::bad_request)?;
        let kind = match call.parameter("kind")?.as_deref() {
            None | Some("durable") => QueueKind::Durable,
            Some("ephemeral") => QueueKind::Ephemeral,
            Some(_) => return Err(ApiError::bad_request("`kind` must be durable or ephemeral")),
        };
        call.guard.check(Operation::Describe, Resource::Topic(&queue))?;
        let (edge, tenant) = (Rc::clone(self), call.tenant);
        Ok(call.respond_with(async move {
            let question = RatesQuestion { queue: queue.clone(), is_durable: kind == QueueKind::Durable };
            let (reports, cluster) = join(edge.ask_members(tenant, question), edge.fresh_cluster()).await;
            let slas = cluster.ok().and_then(|cluster| cluster.slas.clone()).unwrap_or_default();
            let sla = slas.iter().find(|(of_kind, of)| (*of_kind, of.tenant, &*of.queue) == (kind, tenant, &*queue));
            let rates: Option<Rates> = reports.iter().filter_map(|of| of.report.as_ref().ok().copied()).sum();
            Ok(Reply::object(200, |body| {
                member(body, "queue").text(&queue);
                member(body, "kind").plain(kind.word());
                member(body, "rates").or_null(rates, append_rates);
                member(body, "counts").or_null(rates.map(|rates| rates.counts), append_counts);
                member(body, "sla")
                    .or_null(sla, |value, sla| slas::append_row(value, sla, edge.node.config.tenancy_header));
                append_missing(body, &reports);
            }))
        }))
    }

    async fn rates_at(&self, shard: ShardId, tenant: TenantId, queue: &Arc<str>) -> Result<Option<Rates>, ApiError> {
        if shard == self.id() {
            return Ok(self.rates_here(tenant, queue));
        }
        let asked = self.lanes.ask(shard, Ask::Live(Box::new(LiveAsk::Rates(tenant, Arc::clone(queue)))));
        let asked = asked.map_err(|_| ApiError::overloaded("The lane to another shard is full"))?;
        Ok(payload_of!(Answer::Rates, asked.await.answer).map(|rates| *rates))
    }

    pub(super) fn rates_here(&self, tenant: TenantId, queue: &str) -> Option<Rates> {
        let mut engine = self.engine.borrow_mut();
        engine.set_time_us(self.clock.engine_micros(Instant::now()));
        Some(engine.rates(tenant, queue)?.with_calls(&self.outlet.calls().calls(tenant, queue)))
    }
}

fn append_counts(value: Value<'_>, Counts { pushed, refused, deliveries, replies, failed_calls }: Counts) {
    value.object(|body| {
        member(body, "pushed").number(pushed);
        member(body, "refused").number(refused);
        member(body, "failedCalls").number(failed_calls);
        for (name, numbers) in [("boundsUs", &BOUNDS_US[..]), ("deliveries", &deliveries), ("replies", &replies)] {
            member(body, name).array(numbers, |&number, value| value.number(number));
        }
    });
}

fn append_rates(value: Value<'_>, Rates { pushed, pushed_bytes, delivered, refused, .. }: Rates) {
    value.object(|body| {
        for (name, rate) in
            [("pushed", pushed), ("pushedBytes", pushed_bytes), ("delivered", delivered), ("refused", refused)]
        {
            member(body, name).json(((rate * 100.0).round() / 100.0).to_string().as_bytes());
        }
    });
}
