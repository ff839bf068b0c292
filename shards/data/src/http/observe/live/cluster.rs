//! Makes the snapshot of the whole cluster on the first shard, from the shares of all members.

use std::{
    collections::BTreeMap,
    mem,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_ids::TenantId;
use queen_listener::kafka::unix_ms;
use queen_runtime as rt;
use queen_wire::json::write::{Value, member};
use serde::{Deserialize, Serialize};

use super::{
    refresh::{STALE, too_busy},
    render, slas,
};
use crate::{
    http::{
        handler::{ApiError, Edge, append_array},
        members::{MemberReport, Missing, Question, append_missing},
    },
    shard::{
        live::{
            cluster::{ClusterHistory, ClusterSnapshot, ClusterSum, HistoryShare, Lists, LiveShare},
            refusing,
        },
        node::Node,
        store_health::StoreState,
    },
};

/// A member's current rate is the mean of this many seconds.
const RATE_S: u64 = 5;

/// For how long one renewal asks again for more history. With one more deadline, that is still under a second.
const CATCH_UP_MAX: Duration = Duration::from_millis(150);

/// Asks a member for its share of the cluster's live report.
#[derive(Serialize, Deserialize)]
pub(crate) struct ShareQuestion {
    /// The asker's time, in milliseconds since 1970.
    now_ms: i64,
    /// The last second that the asker has of each member's history, by its boot epoch.
    cached: BTreeMap<u64, u64>,
}

impl Question for ShareQuestion {
    const KIND: &str = "liveShare";
    type Report = LiveShare;

    async fn answer(self, edge: &Rc<Edge>, _: TenantId) -> Result<LiveShare, ApiError> {
        let (node, asked) = (&*edge.node, Instant::now());
        let snapshot = edge.fresh_snapshot().await.filter(|of| asked < of.taken + STALE).ok_or_else(too_busy)?;
        let mut history = HistoryShare {
            boot_epoch: node.boot_epoch,
            boot_ms: snapshot.boot_ms,
            clock_ahead_ms: snapshot.boot_ms as i64 + (asked - node.boot).as_millis() as i64 - self.now_ms,
            last_second: snapshot.last_second,
            ..HistoryShare::default()
        };
        history.fill(&snapshot.seconds, self.cached.get(&node.boot_epoch).copied().unwrap_or(0));
        let recent = snapshot.points.iter().rev().take_while(|point| point.second + RATE_S > snapshot.last_second);
        let slas = snapshot.sla_share.as_deref();
        let slas = rt::sliced(snapshot.slas.as_deref().map_or(0, Vec::len), || slas.cloned()).await;
        let mut totals = node.cluster_snapshot.load().as_ref().map(|of| of.totals.clone()).unwrap_or_default();
        totals.note(node.boot_epoch, (snapshot.figures.pushed, snapshot.figures.popped));
        Ok(LiveShare {
            status: render::raw(render::status(edge, &snapshot))?,
            requests_per_s: recent.flat_map(|point| point.by_protocol).sum::<u64>() as f64 / RATE_S as f64,
            is_store_shared: snapshot.is_store_shared == Some(true),
            is_store_connected: matches!(node.store_health.state(), StoreState::Connected),
            figures: snapshot.figures.clone(),
            totals,
            lists: Lists::of(&snapshot.ranking, asked),
            refusing: snapshot.refusing.clone(),
            history,
            slas,
        })
    }
}

impl Edge {
    /// Asks all members for their shares, and publishes a snapshot. Only one call may run at a time.
    pub(super) async fn renew_cluster(self: &Rc<Self>) {
        let (node, started, mut history) = (&*self.node, Instant::now(), self.live.cluster_history.take());
        let snapshot = loop {
            let (asked, question) = (Instant::now(), ShareQuestion { now_ms: unix_ms(), cached: history.cached() });
            let mut reports = self.ask_members(TenantId::DEFAULT, question).await;
            rt::sliced(usize::MAX, || move_seconds(&mut reports, &mut history)).await;
            if !history.is_behind() || started.elapsed() > CATCH_UP_MAX {
                break rt::sliced(usize::MAX, || merge(node, reports, &history, asked)).await;
            }
        };
        self.live.cluster_history.set(history);
        node.cluster_snapshot.store(Some(Arc::new(snapshot)));
    }
}

/// Moves the members' new seconds into the history.
fn move_seconds(reports: &mut [MemberReport<LiveShare>], history: &mut ClusterHistory) {
    let take = |of: &mut LiveShare| HistoryShare { seconds: mem::take(&mut of.history.seconds), ..of.history };
    history.update(reports.iter_mut().map(|of| (Arc::clone(&of.id), of.report.as_mut().ok().map(take))));
}

fn merge(
    node: &Node,
    reports: Vec<MemberReport<LiveShare>>,
    history: &ClusterHistory,
    asked: Instant,
) -> ClusterSnapshot {
    let shares = Vec::from_iter(reports.iter().filter_map(|of| Some((&*of.id, of.report.as_ref().ok()?))));
    let ClusterSum { figures, totals, ranking } = ClusterSum::of(&shares, history, asked);
    let slas = slas::merge(shares.iter().map(|(_, share)| share.slas.as_ref()));
    let correction_ms = reports.iter().find(|of| of.is_self).map_or(0, |own| history.correction_ms(&own.id));
    let asked_ms = unix_ms() + correction_ms - asked.elapsed().as_millis() as i64;
    let mut figures_json = render::figures(&figures, asked_ms.unsigned_abs());
    append_members(&mut figures_json, node, &reports);
    append_missing(&mut figures_json, &reports);
    let refusing = refusing::listed(shares.iter().flat_map(|(_, share)| share.refusing.iter().cloned()));
    let (lists_json, points) = (render::lists(&ranking, &refusing, node.config.tenancy_header), history.points());
    let has_older_member = reports.iter().any(|of| matches!(of.report, Err(Missing::OlderRelease)));
    ClusterSnapshot {
        finished: Instant::now(),
        has_older_member,
        correction_ms,
        points,
        totals,
        figures_json,
        lists_json,
        slas,
    }
}

fn append_members(body: &mut Vec<u8>, node: &Node, reports: &[MemberReport<LiveShare>]) {
    append_array(body, "members", reports, |body, of| {
        render::append_member(body, node, &of.id, &of.http_addr, of.is_self);
        member(body, "requestsPerSecond")
            .or_null(of.report.as_ref().ok(), |value, share| value.json(share.requests_per_s.to_string().as_bytes()));
        member(body, "status").or_null(of.report.as_ref().ok().map(|share| share.status.get().as_bytes()), Value::json);
    });
}
