//! The counters and histograms of one shard. They are plain cells: the hot path updates them, and `/status` and the
//! metrics read them.

use std::{
    cell::{Cell, RefCell, RefMut},
    time::Duration,
};

use queen_contracts::observation::{Latencies, TimeHistogram};
use queen_ephemeral::Stats;
use queen_fabric::port::PortCounters;
use queen_listener::kafka::KafkaObservation;
use queen_rembus::router::Load;
use queen_runtime::LogLimit;

use crate::shard::{
    error::Code,
    hours::{Hours, current_hour},
    key_counters::{KeyCounters, KeyCounts},
};

/// Upper bounds of the buckets for Prometheus, in microseconds.
pub(crate) const BUCKETS_US: [u64; 16] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 5_000_000,
    30_000_000,
];

/// Counts since boot.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counters {
    pub(crate) requests: u64,
    pub(crate) malformed: u64,
    pub(crate) accepted: u64,
    pub(crate) refused: u64,
    pub(crate) accept_errors: u64,
    /// TLS connections that ended before their handshake did.
    pub(crate) failed_handshakes: u64,
    /// Connections that were closed because their clients read too slowly.
    pub(crate) slow_readers: u64,
    pub(crate) stalls: u64,
    pub(crate) longest_turn_us: u64,
    pub(crate) lag_us: u64,
    pub(crate) lag_samples: u64,
    /// Requests that were forwarded to another node.
    pub(crate) forwarded: u64,
    /// Frames that have arrived on peer links.
    pub(crate) link_frames: u64,
    /// Calls that a worker nearby has got without their owner.
    pub(crate) nearby_calls: u64,
    pub(crate) durable_pushed: u64,
    /// Messages that pops received from the log.
    pub(crate) durable_popped: u64,
    /// Acks that were accepted.
    pub(crate) durable_acked: u64,
    /// Durable requests that were sent to a home, and those that it has not served.
    pub(crate) durable_forwarded: u64,
    pub(crate) durable_repeated: u64,
    /// How often a home was given up.
    pub(crate) homes_lost: u64,
    /// Transactions that were committed, and those that were rolled back.
    pub(crate) transactions: [u64; 2],
    pub(crate) keys: KeyCounts,
    /// Pops and fetches that wait in the store role at the moment.
    pub(crate) durable_parked: u64,
}

/// One shard's counters at one moment.
#[derive(Debug)]
pub struct Observation {
    pub(crate) connections: u64,
    pub(crate) waiting: u64,
    pub(crate) counters: Counters,
    /// Requests that were refused, by code, in the order of the codes.
    pub(crate) refused: [u64; Code::COUNT],
    /// Requests with a token that is signed with the previous secret.
    pub(crate) by_previous_secret: u64,
    pub(crate) ephemeral_enabled: bool,
    /// Whether push maintenance and pop maintenance are on.
    pub(crate) maintenance: [bool; 2],
    /// The version of the members that the shard uses.
    pub(crate) members_version: u64,
    pub(crate) routes: Vec<RouteTimes>,
    /// The deliveries of ephemeral messages.
    pub(crate) delivered: TimeHistogram,
    pub(crate) engine: Stats,
    pub(crate) lanes: PortCounters,
    pub(crate) store: PortCounters,
    /// Durable messages that were stored.
    pub(crate) stored_by_hour: Hours,
    pub(crate) rembus: RembusObservation,
    pub(crate) kafka: KafkaObservation,
}

/// Why a frame was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropReason {
    /// The peer does not read fast enough.
    SlowLink,
    /// Never counted, since publishers wait for the lanes. Dashboards may name it.
    Lane,
    /// A publication without an ack could not be stored.
    Store,
    /// A value cannot be converted between JSON and CBOR.
    Value,
    /// The node's budgets have no room for it.
    Memory,
}

impl DropReason {
    /// All reasons, each with its word in the metrics.
    pub(crate) const ALL: [(Self, &str); 5] = [
        (Self::SlowLink, "slow_link"),
        (Self::Lane, "lane"),
        (Self::Store, "store"),
        (Self::Value, "value"),
        (Self::Memory, "memory"),
    ];
}

/// A shard's share in what Rembus has to do.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RembusObservation {
    /// On the router's shard only.
    pub(crate) load: Load,
    /// Frames that were dropped, in the order of [`DropReason::ALL`].
    pub(crate) dropped: [u64; DropReason::ALL.len()],
}

/// The response times of one route.
#[derive(Debug)]
pub(crate) struct RouteTimes {
    /// The route's index in the table of routes.
    pub(crate) route: usize,
    pub(crate) count: u64,
    pub(crate) sum_us: u64,
    /// Cumulative counts at [`BUCKETS_US`].
    pub(crate) at_most: [u64; BUCKETS_US.len()],
}

/// The counters of a shard.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    requests: Cell<u64>,
    /// Without the requests, the stalls and the keys, which [`Self::counters`] adds.
    counters: RefCell<Counters>,
    accept_log: LogLimit,
    pub(crate) keys: KeyCounters,
    stored_by_hour: RefCell<Hours>,
    times: RefCell<Vec<Times>>,
}

/// The response times of a route.
#[derive(Clone, Debug, Default)]
struct Times {
    /// The counts for each of [`BUCKETS_US`], and of longer times. Those of `latencies` have other bounds.
    buckets: [u64; BUCKETS_US.len() + 1],
    latencies: Latencies,
    sum_us: u64,
}

impl Metrics {
    pub(crate) fn new(routes: usize) -> Self {
        Self { times: RefCell::new(vec![Times::default(); routes]), ..Self::default() }
    }

    /// Records that a request was answered. `route` is the route's index, and `took` the time since the request was
    /// read.
    pub(crate) fn observe_request(&self, route: usize, took: Duration) {
        let took_us = took.as_micros() as u64;
        let times = &mut self.times.borrow_mut()[route];
        times.buckets[BUCKETS_US.iter().take_while(|&&bound_us| bound_us < took_us).count()] += 1;
        times.latencies.record(took_us, 1);
        times.sum_us += took_us;
        self.requests.update(|requests| requests + 1);
    }

    /// Records how much later than planned a task was woken.
    pub(crate) fn observe_lag(&self, lag: Duration) {
        self.counters_mut().lag_us += lag.as_micros() as u64;
        self.counters_mut().lag_samples += 1;
    }

    /// Counts messages that were stored.
    pub(crate) fn durable_pushed(&self, messages: u64) {
        self.counters_mut().durable_pushed += messages;
        self.stored_by_hour.borrow_mut().add(current_hour(), messages);
    }

    /// The messages that were stored, by hour.
    pub(crate) fn stored_by_hour(&self) -> Hours {
        *self.stored_by_hour.borrow()
    }

    /// Counts a transaction.
    pub(crate) fn transaction(&self, is_committed: bool) {
        self.counters_mut().transactions[usize::from(!is_committed)] += 1;
    }

    /// Counts a failed accept. Returns whether to log it.
    pub(crate) fn accept_failed(&self) -> bool {
        self.counters_mut().accept_errors += 1;
        self.accept_log.admits()
    }

    pub(crate) fn counters(&self) -> Counters {
        let (stalls, longest_turn_us) = queen_runtime::stalls_here();
        let keys = self.keys.counts();
        Counters { requests: self.requests.get(), stalls, longest_turn_us, keys, ..*self.counters.borrow() }
    }

    /// The counters, to change one of them.
    pub(crate) fn counters_mut(&self) -> RefMut<'_, Counters> {
        self.counters.borrow_mut()
    }

    /// Calls `each` with the index and the response times of every route that has served a request.
    pub(crate) fn for_each_route(&self, mut each: impl FnMut(usize, &Latencies)) {
        let times = self.times.borrow();
        let with_requests = times.iter().enumerate().filter(|(_, times)| !times.latencies.is_empty());
        with_requests.for_each(|(route, times)| each(route, &times.latencies));
    }

    /// The response times of every route that has served a request, for Prometheus.
    pub(crate) fn routes(&self) -> Vec<RouteTimes> {
        let times = self.times.borrow();
        let with_requests = times.iter().enumerate().filter(|(_, times)| !times.latencies.is_empty());
        with_requests
            .map(|(route, times)| RouteTimes {
                route,
                count: times.buckets.iter().sum(),
                sum_us: times.sum_us,
                at_most: std::array::from_fn(|last| times.buckets[..=last].iter().sum()),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_counted_in_every_bucket_above_it() {
        let metrics = Metrics::new(3);
        metrics.observe_request(1, Duration::from_micros(40));
        metrics.observe_request(1, Duration::from_millis(3));
        let routes = metrics.routes();
        assert_eq!(routes.len(), 1);
        let push = &routes[0];
        assert_eq!((push.route, push.count, push.sum_us), (1, 2, 3_040));
        assert_eq!(push.at_most[0], 1);
        assert_eq!(push.at_most[4], 1, "3 ms are not within 1 ms");
        assert_eq!(push.at_most[6], 2);
        assert!(push.at_most.is_sorted());
    }

    #[test]
    fn a_bucket_counts_on_after_four_billion_requests() {
        let metrics = Metrics::new(1);
        metrics.times.borrow_mut()[0].buckets[0] = u32::MAX.into();
        metrics.observe_request(0, Duration::from_micros(50));
        let times = &metrics.routes()[0];
        assert_eq!((times.at_most[0], times.count), (1 << 32, 1 << 32));
    }
}
