//! Slow requests in a form that brokers can exchange.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use queen_listener::slow::{Cause, Parts, SlowRequest};
use serde::{Deserialize, Serialize};

use crate::shard::call_meters::slow::SlowCall;

/// A [`SlowRequest`] of any member.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SlowRow {
    /// When it ended, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    pub(crate) shard: u64,
    pub(crate) protocol: String,
    pub(crate) route: String,
    pub(crate) tenant: Option<String>,
    pub(crate) queue: Option<String>,
    pub(crate) bytes: u64,
    pub(crate) waited: Duration,
    parts_ns: [u64; Cause::ALL.len()],
}

impl SlowRow {
    pub(crate) fn of(request: SlowRequest, ended_since_1970: Duration, has_tenants: bool) -> Self {
        let SlowRequest { subject, parts, shard, waited, .. } = request;
        Self {
            at_ms: ended_since_1970.as_millis() as u64,
            shard: shard.into(),
            protocol: subject.protocol.to_owned(),
            route: subject.route.to_owned(),
            tenant: subject.tenant.filter(|_| has_tenants).map(|tenant| tenant.to_string()),
            queue: subject.queue.map(String::from),
            bytes: subject.bytes as u64,
            waited,
            parts_ns: parts.ns,
        }
    }

    pub(crate) fn parts(&self) -> Parts {
        Parts { ns: self.parts_ns }
    }
}

/// Asks the owner of a partition for how many microseconds a call has waited there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WaitQuestion {
    pub(crate) tenant: [u8; 16],
    pub(crate) queue: String,
    pub(crate) partition: String,
    pub(crate) call: u64,
    pub(crate) age_us: u64,
}

/// A [`SlowCall`] of any member.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SlowCallRow {
    /// When it ended, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    pub(crate) tenant: Option<String>,
    pub(crate) queue: String,
    pub(crate) outcome: String,
    pub(crate) total_us: u64,
    pub(crate) way_us: u64,
    pub(crate) queued_us: Option<u64>,
}

impl SlowCallRow {
    pub(crate) fn of(call: &SlowCall, ended_since_1970: Duration, has_tenants: bool) -> Self {
        Self {
            at_ms: ended_since_1970.as_millis() as u64,
            tenant: has_tenants.then(|| call.tenant.to_string()),
            queue: call.queue.to_string(),
            outcome: call.end.word().to_owned(),
            total_us: call.took.as_micros() as u64,
            way_us: call.way.as_micros() as u64,
            queued_us: call.queued.map(|queued| queued.as_micros() as u64),
        }
    }
}

/// The slowest requests of all members.
#[derive(Debug)]
pub(crate) struct ClusterSlow {
    pub(crate) finished: Instant,
    /// What to add to this broker's time to get the cluster's.
    pub(crate) correction_ms: i64,
    /// The members of the answer that say who has answered, each with a comma before it.
    pub(crate) brokers_json: Vec<u8>,
    /// Each with the id of its broker.
    pub(crate) rows: Vec<(Arc<str>, SlowRow)>,
    /// The same for calls, slowest first.
    pub(crate) calls: Vec<(Arc<str>, SlowCallRow)>,
}
