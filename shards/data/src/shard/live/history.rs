//! What a node has done in each second of the last ten minutes.
//!
//! The histograms of all shards are added up before percentiles are taken. They are kept for a minute, which takes some
//! 1 MB under load and 4 MB at most. Older seconds keep their percentiles, and their histograms as JSON for the
//! cluster's history: a few bytes for each bucket that is not empty. An idle second takes nothing.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use queen_contracts::observation::{Latencies, StoreLatencies};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::figures::{Histogram, runs};

/// The length of the history.
pub(crate) const HISTORY_S: u64 = 600;

/// The time over which the current latency and refusals are taken.
pub(crate) const WINDOW_S: u64 = 60;

/// How long after its end a second still takes samples. Those of a shard that is later count for the next one.
const GRACE: Duration = Duration::from_millis(200);

/// The percentiles that are shown, with their names.
pub(crate) const PERCENTILES: [(&str, u64); 3] = [("p50Us", 500), ("p99Us", 990), ("p999Us", 999)];

/// Further times: those of each kind of queue, and the database's. Brokers exchange them in this order.
#[derive(Clone, Copy)]
pub(crate) enum Detail {
    DurableRequests,
    EphemeralRequests,
    DurableDeliveries,
    EphemeralDeliveries,
    StoreCommits,
    StoreReads,
}

/// The name of each [`Detail`].
pub(crate) const DETAILS: [&str; 6] =
    ["durableRequests", "ephemeralRequests", "durableDeliveries", "ephemeralDeliveries", "storeCommits", "storeReads"];

/// How a client talks to the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Protocol {
    Http,
    Kafka,
    Rembus,
}

impl Protocol {
    pub(crate) const ALL: [Self; 3] = [Self::Http, Self::Kafka, Self::Rembus];

    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Kafka => "kafka",
            Self::Rembus => "rembus",
        }
    }
}

/// Counts of refusals by protocol and code. None of them is 0.
pub(crate) type Refusals = BTreeMap<(Protocol, &'static str), u64>;

/// What a shard or a node has done in some time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Activity {
    /// The response times of requests that did not wait by their own wish.
    pub(crate) requests: Latencies,
    pub(crate) deliveries: Latencies,
    /// In the order of [`DETAILS`].
    pub(crate) details: [Latencies; DETAILS.len()],
    /// All requests, in the order of [`Protocol::ALL`].
    pub(crate) by_protocol: [u64; 3],
    pub(crate) refusals: Refusals,
}

impl Activity {
    /// That of the store role.
    pub(crate) fn of_store(times: &StoreLatencies) -> Self {
        let mut activity = Self { deliveries: times.deliveries.clone(), ..Self::default() };
        activity.add_detail(Detail::DurableDeliveries, &times.deliveries);
        activity.add_detail(Detail::StoreCommits, &times.commits);
        activity.add_detail(Detail::StoreReads, &times.reads);
        activity
    }

    pub(crate) fn add_detail(&mut self, detail: Detail, times: &Latencies) {
        self.details[detail as usize].add(times);
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Counts refusals.
    pub(crate) fn refused(&mut self, protocol: Protocol, counts: impl IntoIterator<Item = (&'static str, u64)>) {
        for (code, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            *self.refusals.entry((protocol, code)).or_default() += count;
        }
    }

    /// What was added since these totals were `earlier`.
    pub(crate) fn since(&self, earlier: &Self) -> Self {
        let refusals =
            self.refusals.iter().map(|(&key, count)| (key, count - earlier.refusals.get(&key).unwrap_or(&0)));
        Self {
            requests: self.requests.since(&earlier.requests),
            deliveries: self.deliveries.since(&earlier.deliveries),
            details: std::array::from_fn(|index| self.details[index].since(&earlier.details[index])),
            by_protocol: std::array::from_fn(|index| self.by_protocol[index] - earlier.by_protocol[index]),
            refusals: refusals.filter(|(_, count)| *count > 0).collect(),
        }
    }

    fn add(&mut self, other: &Self) {
        self.requests.add(&other.requests);
        self.deliveries.add(&other.deliveries);
        self.details.iter_mut().zip(&other.details).for_each(|(times, other)| times.add(other));
        self.by_protocol.iter_mut().zip(other.by_protocol).for_each(|(count, other)| *count += other);
        add_refusals(&mut self.refusals, &other.refusals);
    }
}

fn add_refusals(sum: &mut Refusals, other: &Refusals) {
    other.iter().for_each(|(&key, count)| *sum.entry(key).or_default() += count);
}

/// The number of some times, and their [`PERCENTILES`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) count: u64,
    percentiles_us: [u64; PERCENTILES.len()],
}

impl Summary {
    pub(crate) fn of(times: &Latencies) -> Self {
        let percentiles_us = PERCENTILES.map(|(_, per_mille)| times.percentile_us(per_mille).unwrap_or(0));
        Self { count: times.count(), percentiles_us }
    }

    /// The percentile with this index in [`PERCENTILES`], if there were any times.
    pub(crate) fn percentile_us(&self, index: usize) -> Option<u64> {
        (self.count > 0).then_some(self.percentiles_us[index])
    }
}

/// One second of the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Point {
    /// Its end, in seconds since the node's boot, or since 1970 in a cluster's history.
    pub(crate) second: u64,
    pub(crate) requests: Summary,
    pub(crate) deliveries: Summary,
    pub(crate) details: [Summary; DETAILS.len()],
    pub(crate) by_protocol: [u64; 3],
}

impl Point {
    pub(super) fn of(second: u64, activity: &Activity) -> Self {
        let (requests, deliveries) = (Summary::of(&activity.requests), Summary::of(&activity.deliveries));
        let details = activity.details.each_ref().map(Summary::of);
        Self { second, requests, deliveries, details, by_protocol: activity.by_protocol }
    }
}

/// One second with its histograms, as it is sent to other members.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PackedSecond {
    /// Its end, in seconds since the node's boot.
    pub(crate) second: u64,
    by_protocol: [u64; 3],
    /// The [`Histogram`]s of requests and deliveries. Their JSON is smaller than they are.
    times: Box<RawValue>,
    /// Those of the [`DETAILS`]. An older broker does not send them.
    details: Option<Box<RawValue>>,
}

impl PackedSecond {
    pub(super) fn of(second: u64, activity: &Activity) -> Self {
        let times = to_raw_value(&[runs(&activity.requests), runs(&activity.deliveries)]);
        let details = to_raw_value(&activity.details.each_ref().map(runs)).ok();
        Self { second, by_protocol: activity.by_protocol, times: times.expect("numbers are valid JSON"), details }
    }

    pub(crate) fn histogram_bytes(&self) -> usize {
        self.times.get().len() + self.details.as_ref().map_or(0, |details| details.get().len())
    }

    pub(super) fn add_to(&self, sum: &mut Activity) {
        // Parsing numbers is much slower than copying them.
        queen_coop::spend_bytes(queen_coop::UNIT_BYTES + 16 * self.histogram_bytes());
        let (Histogram(requests), Histogram(deliveries)) = serde_json::from_str(self.times.get()).unwrap_or_default();
        let details: Option<[Histogram; DETAILS.len()]> =
            self.details.as_ref().and_then(|json| serde_json::from_str(json.get()).ok());
        let details = details.unwrap_or_default().map(|Histogram(times)| times);
        sum.add(&Activity { requests, deliveries, details, by_protocol: self.by_protocol, refusals: Refusals::new() });
    }
}

/// The history of a node.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The last second that is closed. Its point and those before it no longer change, as readers may have seen them.
    closed: u64,
    points: VecDeque<Point>,
    /// One for each point.
    seconds: VecDeque<Arc<PackedSecond>>,
    /// The seconds of the window, of which the last one or two are open.
    window: BTreeMap<u64, Activity>,
    refusals: Refusals,
}

impl History {
    /// Adds what a shard has done in a second.
    pub(crate) fn add(&mut self, second: u64, activity: &Activity) {
        if !activity.is_empty() {
            self.window.entry(second.max(self.closed + 1)).or_default().add(activity);
            add_refusals(&mut self.refusals, &activity.refusals);
        }
    }

    /// Closes the seconds that are over, and forgets those that are too old.
    pub(crate) fn advance(&mut self, uptime: Duration) {
        let closed = uptime.saturating_sub(GRACE).as_secs().max(self.closed);
        while self.points.front().is_some_and(|point| point.second + HISTORY_S <= closed) {
            self.points.pop_front();
            self.seconds.pop_front();
        }
        let first = (self.closed + 1).max((closed + 1).saturating_sub(HISTORY_S));
        for (&second, activity) in self.window.range(first..closed + 1) {
            self.points.push_back(Point::of(second, activity));
            self.seconds.push_back(Arc::new(PackedSecond::of(second, activity)));
        }
        self.window.retain(|second, _| second + WINDOW_S > closed + 1);
        self.closed = closed;
    }

    /// The last second that is closed.
    pub(crate) fn last_second(&self) -> u64 {
        self.closed
    }

    /// The closed seconds in which anything happened, oldest first.
    pub(crate) fn points(&self) -> &VecDeque<Point> {
        &self.points
    }

    /// The same seconds with their histograms.
    pub(crate) fn seconds(&self) -> &VecDeque<Arc<PackedSecond>> {
        &self.seconds
    }

    /// The sum of the last [`WINDOW_S`] seconds, including the running one.
    pub(crate) fn window(&self) -> Activity {
        let mut sum = Activity::default();
        self.window.values().for_each(|activity| sum.add(activity));
        sum
    }

    /// The refusals since the node's boot.
    pub(crate) fn refusals(&self) -> &Refusals {
        &self.refusals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(took_us: u64, count: u64) -> Activity {
        let mut activity = Activity { by_protocol: [count, 0, 0], ..Activity::default() };
        activity.requests.record(took_us, count);
        activity
    }

    fn at(history: &mut History, uptime_ms: u64) -> Vec<(u64, u64)> {
        history.advance(Duration::from_millis(uptime_ms));
        history.points().iter().map(|point| (point.second, point.requests.count)).collect()
    }

    #[test]
    fn percentiles_are_those_of_all_shards_together() {
        let mut history = History::default();
        history.add(1, &requests(10, 995));
        history.add(1, &requests(60, 5));
        assert_eq!((at(&mut history, 1_199), at(&mut history, 1_200)), (vec![], vec![(1, 1_000)]));
        assert_eq!(history.points()[0].requests.percentiles_us, [10, 10, 60]);
    }

    #[test]
    fn a_late_sample_changes_no_point_that_was_shown_and_is_not_lost() {
        let mut history = History::default();
        history.add(1, &requests(10, 1));
        at(&mut history, 1_500);
        history.add(1, &requests(10, 2));
        assert_eq!(at(&mut history, 2_500), [(1, 1), (2, 2)]);
    }

    #[test]
    fn the_window_is_a_minute_and_the_history_ten() {
        let mut history = History::default();
        for second in 1..=1_000 {
            history.add(second, &requests(10, 1));
            at(&mut history, second * 1_000);
        }
        let points = at(&mut history, 1_000_000);
        assert_eq!((points.len(), points[0].0, history.window().requests.count()), (600, 400, 60));
        assert_eq!((at(&mut history, 5_000_000), history.window()), (vec![], Activity::default()));
    }

    #[test]
    fn refusals_leave_the_window_and_stay_in_the_total() {
        let (mut history, mut earlier) = (History::default(), Activity::default());
        earlier.refused(Protocol::Http, [("queue_full", 4), ("forbidden", 1), ("overloaded", 0)]);
        let mut later = earlier.clone();
        later.refused(Protocol::Http, [("queue_full", 3)]);
        history.add(1, &later.since(&earlier));
        let three = Refusals::from([((Protocol::Http, "queue_full"), 3)]);
        assert_eq!(history.window().refusals, three);
        at(&mut history, 61_000);
        assert_eq!((history.window().refusals.len(), history.refusals()), (0, &three));
    }
}
