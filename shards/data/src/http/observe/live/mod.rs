//! `/api/v1/live`: what the live page shows. All readers share a snapshot, which the first shard renews on demand.
//!
//! [`activity`] feeds the history, [`collect`] makes a snapshot of this broker and [`cluster`] one of all members,
//! [`refresh`] decides when, and [`render`] has the JSON.

mod activity;
mod cluster;
mod collect;
pub(super) mod queue;
mod refresh;
mod render;
pub(super) mod sla_replication;
mod slas;

use std::rc::Rc;

use queen_fabric::{ShardId, port::Ticket};
use queen_ids::TenantId;
use queen_runtime as rt;
use queen_wire::target::Query;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub(crate) use self::cluster::ShareQuestion;
use self::refresh::too_busy;
use super::scope::Scope;
use crate::{
    http::{
        handler::{ApiError, Call, Code, Edge, HandlerResult, Reply},
        members::Question,
    },
    shard::{
        live::LiveAsk,
        protocol::{Answer, Ask},
    },
};

/// The shard that keeps the history and makes the snapshots.
const COLLECTOR: ShardId = 0;

/// What a reader wants of the live report, and may see. As a [`Question`], it asks another member for its own report.
#[derive(Serialize, Deserialize)]
pub(crate) struct LiveQuery {
    since_ms: Option<u64>,
    sla_queue: Option<String>,
    shows_names: bool,
}

impl Question for LiveQuery {
    const KIND: &str = "live";
    type Report = Box<RawValue>;

    async fn answer(self, edge: &Rc<Edge>, _: TenantId) -> Result<Self::Report, ApiError> {
        edge.live_here(&self).await.and_then(render::raw)
    }
}

impl Edge {
    /// Answers with the latest snapshot, after renewing it if it is old.
    pub(crate) fn live(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let since_ms = Query::new(call.request.query).once("sinceMs")?.map(|text| text.parse::<u64>()).transpose();
        let since_ms = since_ms.map_err(|_| {
            ApiError::new(Code::BadRequest, "sinceMs must be a whole number of milliseconds since 1970")
        })?;
        let sla_queue = call.parameter("slaQueue")?.map(String::from);
        let query = LiveQuery { since_ms, sla_queue, shows_names: self.shows_names(call) };
        let (edge, scope) = (Rc::clone(self), self.scope_of(call)?);
        Ok(call.respond_with(async move {
            match scope {
                Scope::Local => edge.live_here(&query).await,
                Scope::Member(id) => Ok(Reply::json(200, edge.ask_member(&id, &query).await?.get().into())),
                Scope::Cluster => {
                    let cluster = edge.fresh_cluster().await?;
                    let own = edge.node.live_snapshot.load_full().ok_or_else(too_busy)?;
                    Ok(render::cluster_answer(&edge, &own, &cluster, &query).await)
                }
            }
        }))
    }

    async fn live_here(self: &Rc<Self>, query: &LiveQuery) -> Result<Reply, ApiError> {
        let snapshot = self.fresh_snapshot().await.ok_or_else(too_busy)?;
        Ok(render::answer(self, &snapshot, query))
    }

    /// Serves another shard.
    pub(crate) fn serve_live(self: &Rc<Self>, ticket: Ticket, ask: LiveAsk) {
        let edge = Rc::clone(self);
        let serve = async move {
            let answer = match ask {
                LiveAsk::Record(sample) => {
                    edge.record(&sample);
                    Answer::Taken
                }
                LiveAsk::Refresh(view) => {
                    edge.refresh(view).await;
                    Answer::Taken
                }
                LiveAsk::KeepSlas(replicas) => {
                    edge.import_slas(replicas).await;
                    Answer::Taken
                }
                LiveAsk::Meters(selection) => Answer::Meters(edge.read_meters_here(selection).await),
                LiveAsk::Rates(tenant, queue) => Answer::Rates(edge.rates_here(tenant, &queue).map(Box::new)),
                LiveAsk::SlowCalls => Answer::SlowCalls(edge.outlet.calls().slow().recent(std::time::Instant::now())),
                LiveAsk::Waited(question) => Answer::Waited(edge.waited_here(&question)),
                LiveAsk::Report => Answer::Reported(Box::new(edge.report_here().await)),
            };
            edge.lanes.answer(ticket, answer);
        };
        rt::spawn_local(serve).detach();
    }

    /// Asks another shard. This takes no credit, so that it gets through under overload: a shard has at most one request
    /// of each kind under way to another.
    async fn ask_live(&self, shard: ShardId, ask: LiveAsk) -> Answer {
        self.lanes.ask_parked(shard, Ask::Live(Box::new(ask))).await.answer
    }
}
