//! `/api/v1/live`: what the live page shows. All readers share a snapshot, which the first shard renews on demand.
//!
//! [`activity`] feeds the history, [`collect`] makes a snapshot, and [`render`] has the JSON.

mod activity;
mod collect;
mod render;
mod slas;

use std::{rc::Rc, sync::Arc, time::Duration};

use queen_fabric::{ShardId, port::Ticket};
use queen_runtime as rt;
use queen_wire::target::Query;

use crate::{
    http::handler::{ApiError, Call, Code, Edge, HandlerResult},
    shard::{
        live::{LiveAsk, Snapshot},
        protocol::{Answer, Ask},
    },
};

/// The shard that keeps the history and makes the snapshots.
const COLLECTOR: ShardId = 0;

/// For how long a snapshot is served. A page that asks once a second then sees a change within two.
const FRESH: Duration = Duration::from_millis(500);

/// For how long requests wait for a new snapshot, before they get the old one.
const PATIENCE: Duration = Duration::from_secs(1);

impl Edge {
    /// Answers with the latest snapshot, after renewing it if it is old.
    pub(crate) fn live(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let since_ms = Query::new(call.request.query).once("sinceMs")?.map(|text| text.parse::<u64>()).transpose();
        let since_ms = since_ms.map_err(|_| {
            ApiError::new(Code::BadRequest, "sinceMs must be a whole number of milliseconds since 1970")
        })?;
        let sla_queue = call.parameter("slaQueue")?.map(String::from);
        let (edge, shows_names) = (Rc::clone(self), self.shows_names(call));
        Ok(call.respond_with(async move {
            let snapshot = edge.fresh_snapshot().await;
            let snapshot =
                snapshot.ok_or_else(|| ApiError::overloaded("The first shard is too busy to make a report"))?;
            Ok(render::answer(&edge, &snapshot, since_ms, shows_names, sla_queue.as_deref()))
        }))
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
                LiveAsk::Refresh => {
                    edge.fresh_snapshot().await;
                    Answer::Taken
                }
                LiveAsk::Meters(selection) => Answer::Meters(edge.read_meters_here(selection).await),
                LiveAsk::Report => Answer::Reported(Box::new(edge.report_here().await)),
            };
            edge.lanes.answer(ticket, answer);
        };
        rt::spawn_local(serve).detach();
    }

    /// A fresh snapshot if one can be had in time, or else the last one.
    async fn fresh_snapshot(self: &Rc<Self>) -> Option<Arc<Snapshot>> {
        if let Some(fresh) = self.node.live_snapshot.load_full().filter(|snapshot| snapshot.taken.elapsed() < FRESH) {
            return Some(fresh);
        }
        if self.live.refresh.begin() {
            let edge = Rc::clone(self);
            rt::spawn_local(async move {
                if edge.id() == COLLECTOR {
                    edge.renew_snapshot().await;
                } else {
                    edge.ask_live(COLLECTOR, LiveAsk::Refresh).await;
                }
                edge.live.refresh.end();
            })
            .detach();
        }
        if let Some((renewed, patience)) = self.live.refresh.join(PATIENCE) {
            let _in_time = rt::timeout(patience, renewed).await;
        }
        self.node.live_snapshot.load_full()
    }

    /// Asks another shard. This takes no credit, so that it gets through under overload: a shard has at most one request
    /// of each kind under way to another.
    async fn ask_live(&self, shard: ShardId, ask: LiveAsk) -> Answer {
        self.lanes.ask_parked(shard, Ask::Live(Box::new(ask))).await.answer
    }
}
