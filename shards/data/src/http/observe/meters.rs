//! The part of the Prometheus page about each queue: its rate, its latency, its size, and how well it keeps its target.
//!
//! Gauges sum up the queues without a name here under an empty one. Counters do not, because that sum would fall whenever
//! a queue left it.

use std::{cmp::Reverse, collections::BTreeSet, fmt::Display};

use queen_contracts::ranking::QueueKind;
use queen_coop as coop;
use queen_ids::TenantId;
use queen_sla::{BOUNDS_US, Compliance, Histogram, Reading, Size, Tally};

use super::{exposition::Page, queues::Label};
use crate::shard::{
    live::meters::{NodeMeters, QueueReading},
    metrics::Observation,
};

const KINDS: [QueueKind; 2] = [QueueKind::Durable, QueueKind::Ephemeral];

/// The meters of a node, and how many queues a family may name.
pub(super) struct MetersReport {
    pub(super) meters: NodeMeters,
    pub(super) names_max: usize,
    pub(super) has_tenants: bool,
}

/// The labels of a queue, escaped once for all its samples.
struct Labels {
    kind: &'static str,
    queue: String,
    tenant: Option<String>,
}

impl Labels {
    fn of_rest(kind: QueueKind) -> Self {
        Self { kind: kind.word(), queue: String::new(), tenant: None }
    }

    fn sample(&self, page: &mut Page, name: &str, last: Option<(&str, &dyn Display)>, value: impl Display) {
        let mut labels: Vec<(&str, &dyn Display)> = Vec::with_capacity(4);
        labels.extend([("kind", &self.kind as &dyn Display), ("queue", &self.queue)]);
        labels.extend(self.tenant.as_ref().map(|tenant| ("tenant", tenant as &dyn Display)));
        labels.extend(last);
        page.sample(name, &labels, value);
    }
}

impl MetersReport {
    pub(super) fn write_families(self, page: &mut Page, shards: &[Observation]) {
        let (named, rest) = self.meters.readings.split_at(self.names_max.min(self.meters.readings.len()));
        let named: Vec<_> = named.iter().map(|(kind, of)| (self.labels(*kind, of.tenant, &of.queue), &**of)).collect();
        traffic(page, &named);
        calls(page, &named);
        self.sizes(page, shards);
        targets(page, &named);
        burn_rates(page, &named, rest);
        coop::drop_all(named);
        coop::drop_all(self.meters.readings);
    }

    fn labels(&self, kind: QueueKind, tenant: TenantId, queue: &str) -> Labels {
        coop::spend(1);
        Labels {
            kind: kind.word(),
            queue: Label(queue).to_string(),
            tenant: self.has_tenants.then(|| tenant.to_string()),
        }
    }

    /// Names the largest queues.
    fn sizes(&self, page: &mut Page, shards: &[Observation]) {
        let NodeMeters { readings, durable_sizes } = &self.meters;
        let durable = durable_sizes.largest.iter().map(|of| (of.size, (QueueKind::Durable, of.tenant, &*of.queue)));
        let ephemeral = readings.iter().filter_map(|(kind, of)| Some((of.size?, (*kind, of.tenant, &*of.queue))));
        let (mut largest, mut names) = (BTreeSet::new(), BTreeSet::new());
        for (size, name) in durable.chain(ephemeral) {
            coop::spend(1);
            // A queue that is deleted and made again while it is measured is found twice.
            largest.extend(names.insert(name).then_some((Reverse(size), name)));
        }
        let mut totals = [durable_sizes.total, Size::default()];
        for Observation { engine, .. } in shards {
            totals[QueueKind::Ephemeral as usize] += Size { bytes: engine.payload_bytes, messages: engine.messages };
        }
        let mut family = |name: &str, help: &str, value: fn(Size) -> u64| {
            page.family(name, "gauge", help);
            let mut rest = totals.map(value);
            for &(Reverse(size), (kind, tenant, queue)) in largest.iter().take(self.names_max) {
                self.labels(kind, tenant, queue).sample(page, name, None, value(size));
                rest[kind as usize] = rest[kind as usize].saturating_sub(value(size));
            }
            for kind in KINDS.into_iter().filter(|&kind| rest[kind as usize] > 0) {
                Labels::of_rest(kind).sample(page, name, None, rest[kind as usize]);
            }
        };
        family(
            "queen_queue_messages",
            "Messages of an ephemeral queue on this broker. A durable one is counted at intervals, over all brokers, \
             by its offsets.",
            |size| size.messages,
        );
        family(
            "queen_queue_bytes",
            "Payload bytes of an ephemeral queue, or stored bytes of a durable one, counted like its messages.",
            |size| size.bytes,
        );
    }
}

fn traffic(page: &mut Page, named: &[(Labels, &Reading)]) {
    let mut counter = |name: &str, help: &str, value: fn(Size) -> u64| {
        page.family(name, "counter", help);
        named.iter().for_each(|(labels, of)| labels.sample(page, name, None, value(of.traffic.pushed)));
    };
    counter("queen_queue_pushed_messages_total", "Messages that the queue has accepted, by any protocol.", |of| {
        of.messages
    });
    counter("queen_queue_pushed_bytes_total", "Bytes of the messages that the queue has accepted.", |of| of.bytes);
    let name = "queen_queue_expired_leases_total";
    let help = "Leases that expired before their ack. Each ephemeral message counts once. A durable lease counts once per \
         partition, usually at the next pop.";
    page.family(name, "counter", help);
    named.iter().for_each(|(labels, of)| labels.sample(page, name, None, of.traffic.expired_leases));
    let name = "queen_queue_refused_pushes_total";
    let help = "Pushes and transactions that the queue had no room for. A Kafka producer is delayed instead, and counts each \
         time that it finds the queue full.";
    page.family(name, "counter", help);
    named.iter().for_each(|(labels, of)| labels.sample(page, name, None, of.traffic.refused_pushes));
    let help = "As queen_delivery_seconds, for one queue and without its delayedProcessing.";
    let deliveries = named.iter().map(|(labels, of)| (labels, of.traffic.deliveries, of.traffic.waited_us));
    histograms(page, "queen_queue_delivery_seconds", help, deliveries);
}

fn calls(page: &mut Page, named: &[(Labels, &Reading)]) {
    let called = || named.iter().filter_map(|(labels, of)| Some((labels, of.calls.as_deref()?)));
    let name = "queen_queue_calls_total";
    page.family(name, "counter", "Calls to the queue that have ended, at the broker of their callers.");
    called().for_each(|(labels, calls)| labels.sample(page, name, None, calls.count()));
    let name = "queen_queue_call_failures_total";
    let help = "Those without a reply, by the reason of no_reply, or refused for any other error. A worker's own error is a reply.";
    page.family(name, "counter", help);
    for (labels, calls) in called() {
        calls.failures().for_each(|(end, count)| labels.sample(page, name, Some(("reason", &end.word())), count));
    }
    let replies = called().map(|(labels, calls)| (labels, calls.replies, calls.replied_us));
    histograms(page, "queen_queue_reply_seconds", "The time from a call's arrival to its reply.", replies);
}

/// Each queue comes with its buckets, and their sum in microseconds.
fn histograms<'l>(page: &mut Page, name: &str, help: &str, queues: impl Iterator<Item = (&'l Labels, Histogram, u64)>) {
    page.family(name, "histogram", help);
    let [bucket_name, sum_name, count_name] = ["bucket", "sum", "count"].map(|part| format!("{name}_{part}"));
    let bounds: Vec<_> = BOUNDS_US.iter().map(|&us| (us as f64 / 1e6).to_string()).chain(["+Inf".to_owned()]).collect();
    for (labels, buckets, sum_us) in queues {
        let mut at_most = 0;
        for (bound, count) in bounds.iter().zip(buckets) {
            at_most += count;
            labels.sample(page, &bucket_name, Some(("le", bound)), at_most);
        }
        labels.sample(page, &sum_name, None, sum_us as f64 / 1e6);
        labels.sample(page, &count_name, None, at_most);
    }
}

fn targets(page: &mut Page, named: &[(Labels, &Reading)]) {
    let mut family = |name: &str, kind: &str, help: &str, value: fn(Compliance) -> Option<f64>| {
        page.family(name, kind, help);
        for (labels, value) in named.iter().filter_map(|(labels, of)| Some((labels, value(of.sla?)?))) {
            labels.sample(page, name, None, value);
        }
    };
    family("queen_queue_sla_target_seconds", "gauge", "The time in the queue's option sla.", |sla| {
        Some(sla.target.within_us() as f64 / 1e6)
    });
    family("queen_queue_sla_target_ratio", "gauge", "The percentage in the queue's option sla, from 0 to 1.", |sla| {
        Some(sla.target.ratio())
    });
    family(
        "queen_queue_sla_messages_total",
        "counter",
        "First deliveries to each group since the target was set, plus messages that were dropped, removed or skipped \
         before delivery. With a target on replies, calls.",
        |sla| Some(sla.total.messages as f64),
    );
    family(
        "queen_queue_sla_missed_total",
        "counter",
        "Messages that were delivered too late, or were dropped, removed or skipped before delivery. With a target on replies, \
         calls that were late or have failed.",
        |sla| Some(sla.total.missed as f64),
    );
    family(
        "queen_queue_sla_overdue_messages",
        "gauge",
        "Messages that are too late for the target and still wait. Durable ones are counted at intervals, over all brokers.",
        |sla| sla.overdue.map(|overdue| overdue as f64),
    );
}

fn burn_rates(page: &mut Page, named: &[(Labels, &Reading)], rest: &[QueueReading]) {
    let name = "queen_queue_sla_burn_rate";
    page.family(
        name,
        "gauge",
        "The share of missed and overdue messages divided by the error budget, over 5m or 1h. It counts only this \
         broker's deliveries. An empty queue label has the highest rate of the unlisted queues.",
    );
    let mut window = |label: &str, tally: fn(&Compliance) -> Tally| {
        let rate = |of: &Reading| of.sla.map(|sla| sla.burn_rate(tally(&sla)));
        for (labels, rate) in named.iter().filter_map(|(labels, of)| Some((labels, rate(of)?))) {
            labels.sample(page, name, Some(("window", &label)), rate);
        }
        for kind in KINDS {
            // Those with a target come first.
            let rates = rest.iter().map_while(|(kind, of)| Some((*kind, rate(of)?))).inspect(|_| coop::spend(1));
            if let Some(highest) = rates.filter(|of| of.0 == kind).map(|(_, rate)| rate).reduce(f64::max) {
                Labels::of_rest(kind).sample(page, name, Some(("window", &label)), highest);
            }
        }
    };
    window("5m", |sla| sla.last_5m);
    window("1h", |sla| sla.last_1h);
}
