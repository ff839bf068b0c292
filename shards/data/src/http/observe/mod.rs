//! The node's reports about itself: `/status`, `/metrics`, `/metrics/prometheus`, the charts of [`analytics`], those
//! for [`probes`], and those for the page: [`live`] and [`slow`].
//!
//! Every shard has its own counters, so that none is ever shared. A report asks each shard for them over its lane, and
//! combines the answers.

mod analytics;
mod exposition;
mod json;
mod live;
mod long_polls;
mod mesh;
mod meters;
mod parts;
mod probes;
mod process;
mod prometheus;
mod queues;
mod scope;
mod slow;
mod slow_calls;
mod tier;
mod transactions;

use std::{rc::Rc, sync::Arc};

pub(crate) use live::sla_replication::KeepSlas;
pub(crate) use probes::is_probe;
use queen_auth::{Access, Authenticator, Operation, ResourceType, Rights};
use queen_fabric::ShardId;
use queen_wire::response::ContentType;

pub(super) use self::{
    live::{LiveQuery, ShareQuestion, queue::RatesQuestion},
    slow::SlowQuestion,
};
use crate::{
    http::handler::{ApiError, Call, Edge, HandlerOutcome, Reply, Route},
    shard::{
        metrics::Observation,
        protocol::{Answer, Ask, payload_of},
    },
};

/// The name of this engine in `/health` and `/status`.
const ENGINE: &str = "thread-per-core";

impl Edge {
    /// The current counters of this shard.
    pub(crate) fn observe_here(&self) -> Observation {
        let mut engine = self.engine.borrow().stats();
        engine.parked += self.pops_nearby();
        Observation {
            connections: self.connections.used(),
            waiting: self.parked.used(),
            counters: self.metrics.counters(),
            refused: self.out.borrow().refused(),
            by_previous_secret: self.authenticator.borrow().as_ref().map_or(0, Authenticator::by_previous_secret),
            ephemeral_enabled: self.grants.is_ephemeral_enabled(),
            maintenance: [self.grants.is_push_maintenance(), self.grants.is_pop_maintenance()],
            members_version: self.mesh.members_version(),
            routes: self.metrics.routes(),
            delivered: self.outlet.delivery_times(),
            engine,
            lanes: self.lanes.counters(),
            store: self.store.counters(),
            stored_by_hour: self.metrics.stored_by_hour(),
            rembus: self.rembus.observe(),
            kafka: self.kafka.as_ref().map(|kafka| kafka.observe()).unwrap_or_default(),
        }
    }

    /// Whether a report may name queues. Its route may be open to everybody, and names are the tenants' own business.
    /// All readers share the reports, so with users it takes the right to see every queue and group.
    pub(crate) fn shows_names(&self, call: &Call<'_>) -> bool {
        if self.users.is_some() || self.node.refuses_clients() {
            let sees_all = |rights: Rights| {
                [ResourceType::Topic, ResourceType::Group]
                    .map(|of| rights.allows_all(Access::Read, Operation::Describe, of))
            };
            return call.guard.principal().is_some_and(|principal| sees_all(principal.rights()) == [true; 2]);
        }
        !self.node.config.tenancy_header || self.node.auth.is_none() || call.identity.is_some()
    }

    /// The reports that need the counters of all shards.
    pub(crate) fn report(self: &Rc<Self>, call: &Call<'_>) -> HandlerOutcome {
        let route = call.frame.route;
        let shows_names = self.shows_names(call);
        let edge = Rc::clone(self);
        call.respond_with(async move { edge.render_report(route, shows_names).await })
    }

    async fn render_report(&self, route: Route, shows_names: bool) -> Result<Reply, ApiError> {
        let _turn = if route == Route::Prometheus { Some(self.serial.metrics.turn().await) } else { None };
        let shards = self.observe_all().await?;
        match route {
            Route::Metrics => return Ok(json::metrics(&self.node, &shards)),
            Route::Analytics => return Ok(analytics::stored_messages(&shards)),
            Route::WorkerMetrics => return Ok(analytics::worker_metrics(&shards)),
            _ => {}
        }
        let mesh = self.mesh.report().await?;
        if route == Route::SystemMetrics {
            return Ok(analytics::system_metrics(&self.node, &shards, &mesh));
        }
        let transactions = self.transaction_report().await;
        let parts = self.parts_report(self.store_figures().await, shards.iter().map(|shard| shard.counters.keys.locks));
        if route == Route::Status {
            return Ok(json::status(&self.node, &shards, &mesh, &transactions, &parts));
        }
        let mut store = self.store.observe().await;
        if !shows_names {
            store.backlogs = Arc::new(store.backlogs.without_names());
        }
        let meters = self.read_meters(queen_sla::Selection::All).await;
        let names_max = if shows_names { self.node.config.metrics_names_max } else { 0 };
        let meters = meters::MetersReport { meters, names_max, has_tenants: self.node.config.tenancy_header };
        let node = &self.node;
        let page = queen_runtime::sliced(usize::MAX, || {
            prometheus::render(node, &shards, &mesh, &store, &transactions, &parts, meters)
        })
        .await;
        let mut reply = Reply::json(200, page.into_bytes());
        reply.content_type = ContentType::Prometheus;
        Ok(reply)
    }

    /// The current counters of all shards.
    async fn observe_all(&self) -> Result<Vec<Observation>, ApiError> {
        let mut observations = Vec::with_capacity(self.lanes.shards());
        for id in 0..self.lanes.shards() as ShardId {
            observations.push(if id == self.id() {
                self.observe_here()
            } else {
                let asked = self
                    .lanes
                    .ask(id, Ask::Observe)
                    .map_err(|_| ApiError::overloaded("The lane to another shard is full"))?;
                *payload_of!(Answer::Observed, asked.await.answer)
            });
        }
        Ok(observations)
    }
}
