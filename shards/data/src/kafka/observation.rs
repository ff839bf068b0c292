//! The counters that `/status` and the metrics show of the Kafka listener.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use queen_contracts::{
    DurableUsage,
    observation::{Latencies, TimeHistogram},
};
use queen_wire::kafka::Api;

/// A shard's share in what Kafka's clients do.
#[derive(Clone, Debug, Default)]
pub(crate) struct KafkaObservation {
    pub(crate) connections: u64,
    pub(crate) connections_refused: u64,
    /// Connections that were closed because of a client's mistake.
    pub(crate) connections_failed: u64,
    pub(crate) buffered_bytes: u64,
    /// Requests by the name of their API.
    pub(crate) requests: BTreeMap<&'static str, u64>,
    pub(crate) request_times: RequestTimes,
    /// Partitions that were not written or read, by the name of the error.
    pub(crate) errors: BTreeMap<&'static str, u64>,
    pub(crate) produced: DurableUsage,
    /// The time that it took to decompress and check the records of batches, on the shard and on its helper thread.
    pub(crate) check_time: Duration,
    pub(crate) fetched_bytes: u64,
    /// Groups that have members, and their members.
    pub(crate) groups: u64,
    pub(crate) members: u64,
    pub(crate) rebalances: u64,
    /// The live brokers. Only the first shard counts them.
    pub(crate) nodes: u64,
}

/// When a request has started.
#[derive(Clone, Copy)]
pub(super) struct RequestStart(Api, Instant);

impl RequestStart {
    /// The start of the request in this frame, unless it is of no known API.
    pub(super) fn now(frame: &[u8]) -> Option<Self> {
        Some(Self(Api::from_key(i16::from_be_bytes(*frame.first_chunk()?))?, Instant::now()))
    }
}

/// How long requests have taken.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestTimes {
    /// In the order of [`Api::ALL`]. Empty until there is a request.
    by_api: Vec<TimeHistogram>,
    without_waits: Latencies,
}

impl RequestTimes {
    /// Records that the response to a request is ready.
    pub(super) fn record(&mut self, RequestStart(api, started): RequestStart) {
        let took_us = started.elapsed().as_micros() as u64;
        self.by_api.resize_with(Api::ALL.len(), TimeHistogram::default);
        self.by_api[api as usize].record(took_us, 1);
        if !matches!(api, Api::Fetch | Api::JoinGroup | Api::SyncGroup) {
            self.without_waits.record(took_us, 1);
        }
    }

    pub(crate) fn of(&self, api: Api) -> Option<&TimeHistogram> {
        self.by_api.get(api as usize)
    }

    /// The times of all requests but those that wait for records or for the other members of a group.
    pub(crate) fn without_waits(&self) -> &Latencies {
        &self.without_waits
    }
}
