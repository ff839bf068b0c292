//! Feeds the history. Each second, a shard compares the counters that it keeps anyway with those of the second before.

use std::{rc::Rc, time::Duration};

use queen_contracts::{
    observation::Latencies,
    store::{StoreAnswer, StoreAsk},
};
use queen_runtime as rt;

use super::COLLECTOR;
use crate::{
    http::{
        handler::{Code, Edge, Route},
        routes::{Surface, Tag},
    },
    shard::{
        live::{
            LiveAsk, Sample,
            history::{Activity, Detail, Protocol},
        },
        protocol::payload_of,
    },
};

impl Edge {
    /// Samples this shard's activity, for as long as it runs. The sweep wakes the shard at each whole second anyway, and a
    /// shard that has done nothing wakes no other.
    pub(crate) async fn sample_every_second(self: Rc<Self>) {
        let boot = self.node.boot;
        loop {
            rt::sleep_until(boot + Duration::from_secs(boot.elapsed().as_secs() + 1)).await;
            let uptime = boot.elapsed();
            let sample = self.live.sampler.borrow_mut().end_second(uptime.as_secs(), self.activity());
            if self.id() == COLLECTOR {
                self.record(&sample);
                self.live.collector.borrow_mut().history.advance(uptime);
            } else if !sample.activity.is_empty() {
                self.ask_live(COLLECTOR, LiveAsk::Record(Box::new(sample))).await;
            }
        }
    }

    /// Adds a shard's sample to the history. While there is activity, the store role may have delivered messages too.
    pub(super) fn record(self: &Rc<Self>, sample: &Sample) {
        if !sample.activity.is_empty() {
            self.live.collector.borrow_mut().history.add(sample.second, &sample.activity);
            rt::spawn_local(Rc::clone(self).record_store_times(sample.second)).detach();
        }
    }

    /// Adds the times of durable deliveries and of the database that the history lacks to a second.
    pub(super) async fn record_store_times(self: Rc<Self>, second: u64) {
        if !self.live.collector.borrow_mut().store_times.begin_asking() {
            return;
        }
        let totals = payload_of!(StoreAnswer::Latencies, self.store.ask_for_report(StoreAsk::Latencies).await.answer);
        let totals = Activity::of_store(&totals);
        let mut collector = self.live.collector.borrow_mut();
        let recorded = collector.store_times.answered(totals.clone()).unwrap_or_default();
        collector.history.add(second, &totals.since(&recorded));
    }

    /// What this shard has done since it started.
    pub(super) fn activity(&self) -> Activity {
        let (mut activity, deliveries) = (Activity::default(), self.outlet.delivery_latencies());
        activity.add_detail(Detail::EphemeralDeliveries, &deliveries);
        activity.deliveries = deliveries;
        self.add_http(&mut activity);
        self.add_kafka(&mut activity);
        let traffic = self.rembus.traffic();
        activity.by_protocol[Protocol::Rembus as usize] = traffic.requests;
        activity.refused(Protocol::Rembus, traffic.refusals);
        activity
    }

    fn add_http(&self, activity: &mut Activity) {
        self.metrics.for_each_route(|route, latencies: &Latencies| {
            let route = Route::ALL[route];
            // Those who watch the broker are not its load.
            if route.surface() != Surface::Node && !route.has(Tag::OfPage) {
                activity.by_protocol[Protocol::Http as usize] += latencies.count();
                if !route.waits_by_wish() {
                    activity.requests.add(latencies);
                    match route.surface() {
                        Surface::Durable => activity.add_detail(Detail::DurableRequests, latencies),
                        Surface::Ephemeral => activity.add_detail(Detail::EphemeralRequests, latencies),
                        Surface::Users | Surface::System | Surface::Node => {}
                    }
                }
            }
        });
        activity.refused(Protocol::Http, Code::all().map(Code::word).zip(self.out.borrow().refused()));
        let counters = self.metrics.counters();
        let of_connections = [
            ("connection_limit", counters.refused),
            ("malformed_request", counters.malformed),
            ("tls_handshake_failed", counters.failed_handshakes),
            ("slow_reader", counters.slow_readers),
        ];
        activity.refused(Protocol::Http, of_connections);
    }

    fn add_kafka(&self, activity: &mut Activity) {
        let Some(kafka) = self.kafka.as_ref().map(|kafka| kafka.observe()) else { return };
        activity.by_protocol[Protocol::Kafka as usize] = kafka.requests.values().sum();
        activity.requests.add(kafka.request_times.without_waits());
        activity.add_detail(Detail::DurableRequests, kafka.request_times.without_waits());
        activity.refused(Protocol::Kafka, kafka.errors);
        let of_connections =
            [("connection_limit", kafka.connections_refused), ("connection_failed", kafka.connections_failed)];
        activity.refused(Protocol::Kafka, of_connections);
    }
}
