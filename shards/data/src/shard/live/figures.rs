//! The totals of the live report, in a form that brokers can exchange and add up.

use std::collections::BTreeMap;

use queen_contracts::observation::{Latencies, StoreOverview};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    ShardGauges,
    history::{DETAILS, History},
};

/// A histogram whose JSON is its [`runs`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Histogram(pub(crate) Latencies);

/// The runs of buckets that are not empty, each as its first bucket and its counts.
pub(super) fn runs(times: &Latencies) -> Vec<(usize, &[u64])> {
    let ((mut first, counts), mut runs) = (times.buckets(), Vec::new());
    for run in counts.split(|&count| count == 0) {
        if !run.is_empty() {
            runs.push((first, run));
        }
        first += run.len() + 1;
    }
    runs
}

impl Serialize for Histogram {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        runs(&self.0).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Histogram {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut times = Latencies::default();
        for (first, counts) in Vec::<(usize, Vec<u64>)>::deserialize(deserializer)?.iter().rev() {
            times.add_buckets(*first, counts);
        }
        Ok(Self(times))
    }
}

/// The requests that were refused for one reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Refused {
    pub(crate) last_minute: u64,
    pub(crate) total: u64,
}

/// The totals of a broker or a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) pushed: u64,
    pub(crate) popped: u64,
    /// These three are of the last minute.
    pub(crate) requests: Histogram,
    pub(crate) deliveries: Histogram,
    /// In the order of [`DETAILS`]. An older broker does not send them.
    #[serde(default)]
    pub(crate) details: [Histogram; DETAILS.len()],
    /// By protocol and code.
    pub(crate) refusals: BTreeMap<String, BTreeMap<String, Refused>>,
    pub(crate) ephemeral_queues: u64,
    pub(crate) durable_queues: Option<u64>,
    /// When all durable queues were last counted, in milliseconds since 1970.
    pub(crate) counted_at_ms: Option<u64>,
}

impl Figures {
    /// Those of this broker.
    pub(crate) fn of(
        history: &History,
        shards: &[ShardGauges],
        store: Option<&StoreOverview>,
        counted_at_ms: Option<u64>,
    ) -> Self {
        let sum = |of: fn(&ShardGauges) -> u64| shards.iter().map(of).sum::<u64>();
        let window = history.window();
        let mut figures = Self {
            pushed: sum(|shard| shard.pushed) + store.map_or(0, |store| store.pushed),
            popped: sum(|shard| shard.popped) + store.map_or(0, |store| store.popped),
            requests: Histogram(window.requests),
            deliveries: Histogram(window.deliveries),
            details: window.details.map(Histogram),
            refusals: BTreeMap::new(),
            ephemeral_queues: sum(|shard| shard.queues),
            durable_queues: store.and_then(|store| store.queues),
            counted_at_ms,
        };
        for (key @ (protocol, code), &total) in history.refusals() {
            let last_minute = window.refusals.get(key).copied().unwrap_or(0);
            figures.add_refused(protocol.word(), code, Refused { last_minute, total });
        }
        figures
    }

    /// The refusals, each with its protocol and code.
    pub(crate) fn refusal_rows(&self) -> impl Iterator<Item = (&str, &str, Refused)> {
        let protocols = self.refusals.iter();
        protocols.flat_map(|(protocol, codes)| codes.iter().map(|(code, refused)| (&**protocol, &**code, *refused)))
    }

    /// Adds another broker's latencies, refusals and ephemeral queues.
    pub(super) fn add_traffic(&mut self, other: &Self) {
        self.requests.0.add(&other.requests.0);
        self.deliveries.0.add(&other.deliveries.0);
        self.details.iter_mut().zip(&other.details).for_each(|(times, other)| times.0.add(&other.0));
        self.ephemeral_queues += other.ephemeral_queues;
        other.refusal_rows().for_each(|(protocol, code, refused)| self.add_refused(protocol, code, refused));
    }

    fn add_refused(&mut self, protocol: &str, code: &str, refused: Refused) {
        let sum = self.refusals.entry(protocol.to_owned()).or_default().entry(code.to_owned()).or_default();
        sum.last_minute += refused.last_minute;
        sum.total += refused.total;
    }
}
