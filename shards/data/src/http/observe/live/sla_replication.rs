//! Sends this broker's SLA counts to the other members, so that the cluster's hour outlasts a stop or a crash.
//!
//! A new member gets everything, including the replicas held here, and from then on the minutes that may have changed. At a
//! stop, all members get everything. Only the first shard takes part.

use std::{
    collections::HashMap,
    rc::Rc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use queen_coop as coop;
use queen_fabric::members::Member;
use queen_ids::TenantId;
use queen_runtime as rt;
use queen_sla::cluster::{Process, Replica};
use serde::{Deserialize, Serialize};

use super::COLLECTOR;
use crate::{
    http::{
        handler::{ApiError, Edge},
        members::Question,
    },
    shard::{live::LiveAsk, protocol::Ask},
};

/// The time between two rounds, and so about what a crash loses.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);

/// The replicas in one request, which is serialized without a pause.
const PAGE_REPLICAS: usize = 32;

/// How often a page is tried. The link to a new member may not be up yet.
const ATTEMPTS: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(150);

/// The last round gets what is left of the shutdown grace period, within these bounds.
const LAST_ROUND_MIN_MS: u64 = 500;
const LAST_ROUND_MAX_MS: u64 = 5000;

/// For each member, the start of the last round that it has received in full.
type Received = HashMap<Process, Instant>;

/// Asks a member to keep a page of replicas.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeepSlas {
    replicas: Vec<Replica>,
}

impl Question for KeepSlas {
    const KIND: &str = "keepSlas";

    type Report = ();

    async fn answer(self, edge: &Rc<Edge>, _: TenantId) -> Result<(), ApiError> {
        if edge.id() == COLLECTOR {
            edge.import_slas(self.replicas).await;
        } else {
            let asked = edge.lanes.ask(COLLECTOR, Ask::Live(Box::new(LiveAsk::KeepSlas(self.replicas))));
            let _taken = asked.map_err(|_| ApiError::overloaded("The lane to the first shard is full"))?.await;
        }
        Ok(())
    }
}

impl Edge {
    /// Runs a round at each interval and when the members change, until the broker stops.
    pub(crate) async fn replicate_slas(self: Rc<Self>) {
        let (boot, mut received) = (self.node.boot, Received::new());
        while self.id() == COLLECTOR && !self.node.is_stopping() {
            let (began, version) = (Instant::now(), self.mesh.members_version());
            received = self.send_round(&received).await;
            while began.elapsed() < ROUND_INTERVAL && self.mesh.members_version() == version {
                // The shard wakes at each whole second anyway.
                rt::sleep_until(boot + Duration::from_secs(boot.elapsed().as_secs() + 1)).await;
            }
        }
    }

    /// Runs the last round, once the broker delivers no more.
    pub(crate) async fn hand_over_slas(&self, deadline_ms: u64) {
        let left_ms = deadline_ms.saturating_sub(self.now_ms()).clamp(LAST_ROUND_MIN_MS, LAST_ROUND_MAX_MS);
        if self.id() == COLLECTOR
            && rt::timeout(Duration::from_millis(left_ms), self.send_round(&Received::new())).await.is_none()
        {
            tracing::warn!("timed out handing over SLA counts; the cluster's verdict may lack the last seconds");
        }
    }

    async fn send_round(&self, received: &Received) -> Received {
        let (began, members) = (Instant::now(), self.mesh.members().clone());
        let others = members.iter().flat_map(|all| all.members.iter().filter(|member| !all.is_me(member)));
        let replicas = self.export_slas(others.clone().any(|member| !received.contains_key(&member.epoch))).await;
        let send = async |member: &Member| {
            let before = received.get(&member.epoch).copied();
            let is_sent = self.send_replicas(member, &replicas, before).await;
            Some((member.epoch, if is_sent { began } else { before? }))
        };
        let received = join_all(others.map(&send)).await.into_iter().flatten().collect();
        rt::sliced(replicas.len(), || coop::drop_all(replicas)).await;
        received
    }

    /// Sends this process's minutes since a time, or without one all replicas. Returns whether the member has got them.
    async fn send_replicas(&self, to: &Member, replicas: &[Replica], since: Option<Instant>) -> bool {
        let span_us = since.map_or(u64::MAX, |since| since.elapsed().as_micros() as u64);
        let is_wanted =
            |of: &&Replica| of.process == self.node.boot_epoch || (since.is_none() && of.process != to.epoch);
        let recent =
            |of: &Replica| Replica { queue: of.queue.clone(), process: of.process, hour: of.hour.last(span_us) };
        for page in replicas.chunks(PAGE_REPLICAS) {
            coop::spend(4 * page.len());
            rt::yield_if_spent().await;
            let page = KeepSlas { replicas: page.iter().filter(is_wanted).map(recent).collect() };
            if !page.replicas.is_empty() && !self.send_page(to, &page).await {
                return false;
            }
        }
        true
    }

    async fn send_page(&self, to: &Member, page: &KeepSlas) -> bool {
        for _ in 0..ATTEMPTS {
            match self.ask_member(&to.id, page).await {
                Ok(()) => return true,
                Err(error) => tracing::debug!(%error, "SLA counts were not replicated"),
            }
            rt::sleep(RETRY_PAUSE).await;
        }
        false
    }
}
