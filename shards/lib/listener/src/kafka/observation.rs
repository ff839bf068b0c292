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

use super::Limit;

/// A shard's share in what Kafka's clients do.
#[derive(Clone, Debug, Default)]
pub struct KafkaObservation {
    /// Open connections.
    pub connections: u64,
    /// Connections that were refused at the limit.
    pub connections_refused: u64,
    /// Connections that were closed because of a client's mistake.
    pub connections_failed: u64,
    /// The memory of the requests that are being read or served.
    pub buffered_bytes: u64,
    /// Requests by the name of their API.
    pub requests: BTreeMap<&'static str, u64>,
    /// How long requests have taken.
    pub request_times: RequestTimes,
    /// Partitions that were not written or read, by the name of the error.
    pub errors: BTreeMap<&'static str, u64>,
    /// How long clients were delayed, in the order of [`Limit::ALL`].
    pub throttled_ms: [u64; Limit::ALL.len()],
    /// What producers have stored.
    pub produced: DurableUsage,
    /// The time that it took to decompress and check the records of batches, on the shard and on its helper thread.
    pub check_time: Duration,
    /// The size of the batches that consumers have fetched.
    pub fetched_bytes: u64,
    /// Groups that have members, and their members.
    pub groups: u64,
    /// The members of those groups.
    pub members: u64,
    /// Rebalances of groups since the start.
    pub rebalances: u64,
    /// The live brokers. Only the first shard counts them.
    pub nodes: u64,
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
pub struct RequestTimes {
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
        if !matches!(api, Api::Fetch | Api::ShareFetch | Api::JoinGroup | Api::SyncGroup) {
            self.without_waits.record(took_us, 1);
        }
    }

    /// The times of one API's requests. `None` before the first request of any.
    pub fn of(&self, api: Api) -> Option<&TimeHistogram> {
        self.by_api.get(api as usize)
    }

    /// The times of all requests but those that wait for records or for the other members of a group.
    pub fn without_waits(&self) -> &Latencies {
        &self.without_waits
    }
}
