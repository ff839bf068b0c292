//! Client quotas: byte rates for users and client ids, as Kafka has them.

use std::{num::NonZeroU32, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{QuotaMeters, TenantTable};

/// One part of a quota's entity: a user, or a client id.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum QuotaName {
    /// The entity lacks this part, so all share the quota.
    #[default]
    Absent,
    /// Each that has no quota of its own gets one like this.
    Default,
    /// This one.
    Named(String),
}

/// Whom a quota is for.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QuotaEntity {
    /// The user.
    pub user: QuotaName,
    /// Kafka's `client.id`. Other protocols have an empty one.
    pub client_id: QuotaName,
}

/// The direction of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Flow {
    /// To the broker: `producer_byte_rate`.
    Produce,
    /// From it: `consumer_byte_rate`.
    Consume,
}

/// Bytes per second and broker. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rates {
    /// For [`Flow::Produce`].
    pub produce: Option<u64>,
    /// For [`Flow::Consume`].
    pub consume: Option<u64>,
}

impl Rates {
    pub(super) fn of(&mut self, flow: Flow) -> &mut Option<u64> {
        match flow {
            Flow::Produce => &mut self.produce,
            Flow::Consume => &mut self.consume,
        }
    }
}

/// The most specific entity that has a rate for a client, with that rate.
pub(super) fn find<'q>(
    table: &'q TenantTable,
    flow: Flow,
    user: &str,
    client_id: &str,
) -> Option<(&'q QuotaEntity, u64)> {
    let choices = |name: &str| [QuotaName::Named(name.to_owned()), QuotaName::Default, QuotaName::Absent];
    let (mut wanted, mut client_ids) = (QuotaEntity::default(), choices(client_id));
    for user in choices(user) {
        wanted.user = user;
        for client_id in &mut client_ids {
            std::mem::swap(&mut wanted.client_id, client_id);
            let found = table.quotas.get_key_value(&wanted).or_else(|| table.respelled_quotas.get_key_value(&wanted));
            std::mem::swap(&mut wanted.client_id, client_id);
            if let Some((entity, &(mut rates))) = found
                && let Some(rate) = *rates.of(flow)
            {
                return Some((entity, rate));
            }
        }
    }
    None
}

/// A protocol. Each gets its own [share](Quota::with_share) of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// HTTP.
    Http,
    /// Kafka.
    Kafka,
    /// Rembus.
    Rembus,
}

/// A share is the rate divided by this. All shares together leave some of the rate to pay off a debt.
const SHARES: u64 = 4;

/// A response has at most what the quota allows in this time, or one message.
const RESPONSE_S: u64 = 10;

/// The quota that applies to a client. All clients under it share its meter, on every shard.
#[derive(Clone, Debug)]
pub struct Quota {
    pub(super) meters: Arc<QuotaMeters>,
    pub(super) meter: u64,
    /// The meter of the protocol's share.
    pub(super) share: Option<u64>,
    /// The rate.
    pub bytes_per_s: u64,
}

impl Quota {
    /// For a client that is only served while it need not pause. Other protocols could keep the quota in debt for ever, so
    /// it also need not pause while its own is within a quarter of the rate. Its bytes add to that debt all the same.
    #[must_use]
    pub fn with_share(self, protocol: Protocol) -> Self {
        Self { share: Some(self.meters.meter_of((self.meter, protocol))), ..self }
    }

    /// Counts bytes, and returns how long the client has to pause, in milliseconds. With 0 bytes it only asks. `now_ms` is
    /// on the clock that all shards share.
    pub fn charge(&self, bytes: u64, now_ms: u64) -> u64 {
        let (meters, cost_ns) = (&self.meters, self.cost_ns(bytes));
        let Some(share) = self.share else { return meters.charge(self.meter, cost_ns, now_ms) };
        // What a protocol has used while there was enough for all does not count against its share.
        if bytes > 0 && meters.charge(self.meter, 0, now_ms) == 0 {
            meters.align(share, self.meter, now_ms);
        }
        meters.charge(self.meter, cost_ns, now_ms).min(meters.charge(share, cost_ns.saturating_mul(SHARES), now_ms))
    }

    /// Takes back the charge for bytes that were refused.
    pub fn refund(&self, bytes: u64) {
        self.meters.refund(self.meter, self.cost_ns(bytes));
        if let Some(share) = self.share {
            self.meters.refund(share, self.cost_ns(bytes).saturating_mul(SHARES));
        }
    }

    /// The most bytes of a response with several messages.
    #[must_use]
    pub fn response_bytes_max(&self) -> u64 {
        self.bytes_per_s.saturating_mul(RESPONSE_S)
    }

    /// Splits the response limit into a pop's message count, up to `batch`, and its payload bytes. Each message costs
    /// `metadata_bytes`, and metadata may use at most half of the limit.
    #[must_use]
    pub fn pop_limits(&self, batch: u32, metadata_bytes: usize) -> (u32, Option<NonZeroU32>) {
        let (bytes, metadata_bytes) = (self.response_bytes_max(), metadata_bytes as u64);
        let batch = (bytes / 2 / metadata_bytes).min(batch.into()).max(1);
        let payload_bytes = bytes.saturating_sub(batch * metadata_bytes).clamp(1, u32::MAX.into());
        (batch as u32, NonZeroU32::new(payload_bytes as u32))
    }

    fn cost_ns(&self, bytes: u64) -> u64 {
        (u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_s)).try_into().unwrap_or(u64::MAX)
    }
}

impl PartialEq for Quota {
    fn eq(&self, other: &Self) -> bool {
        (self.meter, self.share) == (other.meter, other.share)
    }
}

impl Eq for Quota {}
