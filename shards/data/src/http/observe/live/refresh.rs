//! Renews the views that all readers share. Each shard asks the first one once at a time, however many readers wait.

use std::{rc::Rc, sync::Arc, time::Duration};

use queen_runtime as rt;

use super::COLLECTOR;
use crate::{
    http::handler::{ApiError, Edge},
    shard::live::{LiveAsk, Snapshot, View, cluster::ClusterSnapshot, slow::ClusterSlow},
};

/// For how long a view is served. A page that asks once a second then sees a change within two.
const FRESH: Duration = Duration::from_millis(500);

/// For how long requests wait for a new snapshot of this broker, before they get the old one.
const PATIENCE: Duration = Duration::from_secs(1);

/// No older figures are shown as the cluster's, because another broker can do better.
pub(super) const STALE: Duration = Duration::from_secs(5);

pub(super) fn too_busy() -> ApiError {
    ApiError::overloaded("The first shard is too busy to make a report")
}

impl Edge {
    /// A fresh snapshot if one can be had in time, or else the last one.
    pub(crate) async fn fresh_snapshot(self: &Rc<Self>) -> Option<Arc<Snapshot>> {
        self.refresh(View::Broker).await;
        self.node.live_snapshot.load_full()
    }

    pub(crate) async fn fresh_cluster(self: &Rc<Self>) -> Result<Arc<ClusterSnapshot>, ApiError> {
        self.refresh(View::Cluster).await;
        self.node.cluster_snapshot.load_full().filter(|of| of.finished.elapsed() < STALE).ok_or_else(too_busy)
    }

    pub(crate) async fn fresh_cluster_slow(self: &Rc<Self>) -> Result<Arc<ClusterSlow>, ApiError> {
        self.refresh(View::ClusterSlow).await;
        self.node.cluster_slow.load_full().filter(|of| of.finished.elapsed() < STALE).ok_or_else(too_busy)
    }

    /// Has a view renewed unless it is fresh, and waits for that.
    pub(super) async fn refresh(self: &Rc<Self>, view: View) {
        let (made, patience) = match view {
            View::Broker => (self.node.live_snapshot.load().as_ref().map(|of| of.taken), PATIENCE),
            View::Cluster => (self.node.cluster_snapshot.load().as_ref().map(|of| of.finished), STALE),
            View::ClusterSlow => (self.node.cluster_slow.load().as_ref().map(|of| of.finished), STALE),
        };
        if made.is_some_and(|made| made.elapsed() < FRESH) {
            return;
        }
        let refresh = &self.live.refreshes[view as usize];
        if refresh.begin() {
            self.spawn_renewal(view);
        }
        if let Some((renewed, patience)) = refresh.join(patience) {
            let _in_time = rt::timeout(patience, renewed).await;
        }
    }

    fn spawn_renewal(self: &Rc<Self>, view: View) {
        let edge = Rc::clone(self);
        let renew = async move {
            match view {
                _ if edge.id() != COLLECTOR => drop(edge.ask_live(COLLECTOR, LiveAsk::Refresh(view)).await),
                View::Broker => edge.renew_snapshot().await,
                View::Cluster => edge.renew_cluster().await,
                View::ClusterSlow => edge.renew_cluster_slow().await,
            }
            edge.live.refreshes[view as usize].end();
        };
        rt::spawn_local(renew).detach();
    }
}
