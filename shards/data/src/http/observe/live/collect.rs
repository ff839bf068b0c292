//! Makes a snapshot on the first shard, from the reports of all shards and of the store role.

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_channel::oneshot::{self, Receiver};
use futures_util::future::join_all;
use queen_contracts::{
    ranking::Ranking,
    store::{StoreAnswer, StoreAsk},
};
use queen_fabric::ShardId;
use queen_listener::kafka::unix_ms;
use queen_runtime as rt;

use super::render;
use crate::{
    http::handler::Edge,
    shard::{
        live::{LiveAsk, ShardGauges, ShardReport, Snapshot, Source, figures::Figures},
        protocol::{Answer, payload_of},
    },
};

/// How long the first shard waits for reports. Of a role that takes longer, the snapshot has the report before.
const REPORTS_TIMEOUT: Duration = Duration::from_millis(500);

/// The times of the history follow the system's clock only once it has moved by this much. Otherwise a point would have
/// a slightly different time in each snapshot, and readers would get it twice.
const CLOCK_TOLERANCE_MS: u64 = 250;

impl Edge {
    /// This shard's part of a snapshot.
    pub(super) async fn report_here(&self) -> ShardReport {
        let ranking = self.rank_queues().await;
        let engine = self.engine.borrow().stats();
        let counters = self.metrics.counters();
        let gauges = ShardGauges {
            connections: self.connections.used() + self.kafka.as_ref().map_or(0, |kafka| kafka.connections()),
            stalls: counters.stalls,
            locks: counters.keys.locks,
            queues: engine.queues,
            pushed: engine.pushed,
            popped: engine.popped,
        };
        let sample = self.live.sampler.borrow_mut().sample(self.activity());
        ShardReport { gauges, ranking, sample }
    }

    /// Asks all roles for their reports, and publishes a snapshot.
    pub(super) async fn renew_snapshot(self: &Rc<Self>) {
        let (taken, shards) = (Instant::now(), self.lanes.shards());
        self.live.collector.borrow_mut().shards.resize_with(shards, Source::default);
        let mut reports: Vec<_> =
            (0..shards as ShardId).map(|shard| spawn(Rc::clone(self).collect_shard(shard))).collect();
        reports.push(spawn(Rc::clone(self).collect_store()));
        reports.push(spawn(Rc::clone(self).collect_store_figures()));
        reports.push(spawn(Rc::clone(self).collect_slas()));
        reports.push(spawn(Rc::clone(self).collect_refusing()));
        reports.push(spawn(Rc::clone(self).record_store_times(self.node.boot.elapsed().as_secs() + 1)));
        let _in_time = rt::timeout(REPORTS_TIMEOUT, join_all(reports)).await;
        self.node.live_snapshot.store(Some(Arc::new(self.snapshot(taken))));
    }

    async fn collect_shard(self: Rc<Self>, shard: ShardId) {
        if !self.live.collector.borrow_mut().shards[usize::from(shard)].begin_asking() {
            return;
        }
        let report = if shard == self.id() {
            self.report_here().await
        } else {
            *payload_of!(Answer::Reported, self.ask_live(shard, LiveAsk::Report).await)
        };
        self.record(&report.sample);
        self.live.collector.borrow_mut().shards[usize::from(shard)].answered((report.gauges, report.ranking));
    }

    async fn collect_store(self: Rc<Self>) {
        if !self.live.collector.borrow_mut().store.begin_asking() {
            return;
        }
        let overview = payload_of!(StoreAnswer::Overview, self.store.ask_for_report(StoreAsk::Overview).await.answer);
        self.live.collector.borrow_mut().store.answered(*overview);
    }

    async fn collect_store_figures(self: Rc<Self>) {
        if self.live.collector.borrow_mut().store_figures.begin_asking() {
            let figures = self.store_figures().await;
            self.live.collector.borrow_mut().store_figures.answered(figures);
        }
    }

    async fn collect_slas(self: Rc<Self>) {
        if self.live.collector.borrow_mut().slas.begin_asking() {
            let (readings, share) = self.read_slas().await;
            self.live.collector.borrow_mut().slas.answered((Arc::new(readings), Arc::new(share)));
        }
    }

    async fn collect_refusing(self: Rc<Self>) {
        if self.live.collector.borrow_mut().refusing.begin_asking() {
            let queues = self.read_refusing().await;
            self.live.collector.borrow_mut().refusing.answered(queues);
        }
    }

    fn snapshot(&self, taken: Instant) -> Snapshot {
        let (mut collector, uptime) = (self.live.collector.borrow_mut(), self.node.boot.elapsed());
        collector.history.advance(uptime);
        let by_clock_ms = unix_ms().unsigned_abs().saturating_sub(uptime.as_millis() as u64);
        let before_ms = self.node.live_snapshot.load().as_ref().map(|before| before.boot_ms);
        let boot_ms = before_ms.filter(|before_ms| before_ms.abs_diff(by_clock_ms) < CLOCK_TOLERANCE_MS);
        let boot_ms = boot_ms.unwrap_or(by_clock_ms);

        let (store, reports) = (collector.store.latest.as_ref(), collector.shards.iter().map(|shard| &shard.latest));
        let shards: Vec<_> = reports.clone().map(|report| report.as_ref().map(|of| of.0).unwrap_or_default()).collect();
        let rankings = reports.flatten().map(|(_, ranking)| ranking).chain(store.map(|store| &store.ranking));
        let ranking = Ranking::merged(rankings);
        let unix_ms_at = |at: Instant| boot_ms + at.saturating_duration_since(self.node.boot).as_millis() as u64;
        let counted_at_ms = store.and_then(|store| store.counted_at).map(unix_ms_at);
        let figures = Figures::of(&collector.history, &shards, store, counted_at_ms);
        let mut parts_json = Vec::new();
        let store_figures = collector.store_figures.latest.clone().unwrap_or_default();
        self.parts_report(store_figures, shards.iter().map(|shard| shard.locks)).append(&mut parts_json);
        let (slas, sla_share) = collector.slas.latest.clone().unzip();
        let refusing = collector.refusing.latest.clone().unwrap_or_default();
        Snapshot {
            figures_json: render::figures(&figures, unix_ms_at(taken)),
            parts_json,
            lists_json: render::lists(&ranking, &refusing, self.node.config.tenancy_header),
            slas,
            sla_share,
            taken,
            boot_ms,
            is_store_shared: store.map(|store| store.is_shared),
            shards,
            last_second: collector.history.last_second(),
            points: collector.history.points().clone(),
            seconds: collector.history.seconds().clone(),
            figures,
            ranking,
            refusing,
        }
    }
}

/// Runs a task to its end, and returns a future for that end which may be dropped before.
fn spawn(task: impl Future<Output = ()> + 'static) -> Receiver<()> {
    let (running, ended) = oneshot::channel();
    rt::spawn_local(async move {
        task.await;
        drop(running);
    })
    .detach();
    ended
}
