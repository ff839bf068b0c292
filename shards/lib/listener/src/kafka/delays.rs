//! Shows the operator which limit [throttles](super::throttle) a client. The client itself gets no error.

use std::time::Duration;

use queen_runtime::LogLimit;

use super::{Host, client::Client};

const LOG_TARGET: &str = "queen_data::kafka::throttle";

/// Apart from the other warnings, so that many throttled clients do not hide a failed login.
static LOGGED: LogLimit<100> = LogLimit::per(Duration::from_mins(1));

/// A limit that delays clients.
#[derive(Clone, Copy, Debug, Hash)]
pub enum Limit {
    /// The `maxSize` of a topic.
    MaxSize,
    /// The rates of a tenant.
    TenantRate,
    /// The client quota of a producer.
    ProducerQuota,
    /// The client quota of a consumer.
    ConsumerQuota,
}

impl Limit {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::MaxSize, Self::TenantRate, Self::ProducerQuota, Self::ConsumerQuota];

    /// Its label in the metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::MaxSize => "max_size",
            Self::TenantRate => "tenant_rate",
            Self::ProducerQuota => "producer_quota",
            Self::ConsumerQuota => "consumer_quota",
        }
    }

    fn warning(self) -> &'static str {
        match self {
            Self::MaxSize => "a Kafka producer is throttled: its topic has reached its maxSize",
            Self::TenantRate => "a Kafka producer is throttled: its tenant is over the rate of its quota",
            Self::ProducerQuota => "a Kafka producer is throttled: it is over its client quota",
            Self::ConsumerQuota => "a Kafka consumer is throttled: it is over its client quota",
        }
    }
}

/// Counts a delay that begins now. Logs it at most once a minute for each limit, user and topic.
pub(super) fn report(client: &Client<'_, impl Host>, limit: Limit, topic: Option<&str>, delay_ms: u64) {
    client.kafka.counters.borrow_mut().throttled_ms[limit as usize] += delay_ms;
    let sasl = client.sasl.borrow();
    let (tenant, user) = (client.credential().tenant, sasl.subject());
    if LOGGED.admits_about((limit, tenant, user, topic)) {
        tracing::warn!(target: LOG_TARGET, from = %client.address.ip(), %tenant, user, topic, "{}", limit.warning());
    }
}
