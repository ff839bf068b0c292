//! How a shard applies the tenants' limits for durable queues, which span all brokers on the store.
//!
//! What a tenant pushes here is charged to its limits at once. The store role reports what other brokers have accepted
//! some seconds later, and it is charged then. So a tenant may exceed a rate for that time, but not on average.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Instant,
};

use crossbeam_skiplist::SkipMap;
use queen_contracts::{
    DurableUsage,
    control::{Control, DurableLimits},
};
use queen_ids::TenantId;
use queen_listener::kafka::storage::Debt;
use queen_model::quota::RESERVED_BYTES_MIN;

use crate::shard::{
    Shard,
    error::{ApiError, Code},
    rate::{RateLimit, Rates},
};

/// What the tenants with limits use of durable queues. The shards of a node share it.
#[derive(Debug, Default)]
pub(crate) struct DurableQuotas {
    messages: Rates,
    bytes: Rates,
    /// The bytes that tenants store, as the store role has last reported them.
    stored: SkipMap<TenantId, AtomicU64>,
}

impl DurableQuotas {
    /// Charges a push to a tenant's rates, or to none if it would exceed one.
    pub(super) fn take(
        &self,
        tenant: TenantId,
        limits: DurableLimits,
        push: DurableUsage,
        now_ns: u64,
    ) -> Result<(), ApiError> {
        let refusal =
            |rate: Option<u64>, units, ms| ApiError::rate_limited("tenant's rate", rate.unwrap_or(0), units, ms);
        let [messages, bytes] = [limits.max_msgs_per_sec, limits.max_bytes_per_sec].map(RateLimit::granted);
        let taken = self.messages.take(tenant, messages, push.messages, now_ns);
        taken.map_err(|wait_ms| refusal(limits.max_msgs_per_sec, "messages", wait_ms))?;
        self.bytes.take(tenant, bytes, push.bytes, now_ns).map_err(|wait_ms| {
            self.messages.give_back(tenant, messages, push.messages);
            refusal(limits.max_bytes_per_sec, "bytes", wait_ms)
        })
    }

    fn check_stored(&self, tenant: TenantId, limits: DurableLimits, added_bytes: u64) -> Result<(), ApiError> {
        if let Some(most) = limits.max_stored_bytes
            && let Some(stored) = self.stored.get(&tenant)
            && let bytes = stored.value().load(Ordering::Relaxed)
            && bytes.saturating_add(added_bytes) > most
        {
            let message = format!(
                "The tenant stores about {bytes} of the {most} bytes that it may store in durable queues (maxStoredBytes); \
                 delete queues, dead letters, keys or timers, or configure retention"
            );
            return Err(ApiError::new(Code::StorageQuotaExceeded, message));
        }
        Ok(())
    }

    /// Charges a push to a tenant's rates even if it exceeds them. The debt is that of the rate which is exceeded most.
    fn borrow(&self, tenant: TenantId, limits: DurableLimits, push: DurableUsage, now_ns: u64) -> Debt {
        let messages = self.messages.borrow(tenant, RateLimit::granted(limits.max_msgs_per_sec), push.messages, now_ns);
        let bytes = self.bytes.borrow(tenant, RateLimit::granted(limits.max_bytes_per_sec), push.bytes, now_ns);
        Debt { before_ms: messages.before_ms.max(bytes.before_ms), after_ms: messages.after_ms.max(bytes.after_ms) }
    }

    pub(super) fn give_back(&self, tenant: TenantId, limits: DurableLimits, push: DurableUsage) {
        self.messages.give_back(tenant, RateLimit::granted(limits.max_msgs_per_sec), push.messages);
        self.bytes.give_back(tenant, RateLimit::granted(limits.max_bytes_per_sec), push.bytes);
    }

    /// Charges what other brokers have accepted since `since_ns`.
    pub(crate) fn charge(&self, tenant: TenantId, limits: DurableLimits, usage: DurableUsage, since_ns: u64) {
        let [messages, bytes] = [limits.max_msgs_per_sec, limits.max_bytes_per_sec].map(RateLimit::granted);
        self.messages.charge(tenant, messages, usage.messages, since_ns);
        self.bytes.charge(tenant, bytes, usage.bytes, since_ns);
    }

    /// Notes how many bytes a tenant stores.
    pub(crate) fn set_stored(&self, tenant: TenantId, bytes: u64) {
        self.stored.get_or_insert_with(tenant, AtomicU64::default).value().store(bytes, Ordering::Relaxed);
    }

    /// Removes what has no effect any more.
    pub(crate) fn forget_idle(&self, now_ns: u64) {
        self.messages.forget_idle(now_ns);
        self.bytes.forget_idle(now_ns);
    }

    /// Adjusts to new limits. What a tenant pushed under another limit does not count.
    fn limits_changed(&self, before: &Control, control: &Control) {
        for tenant in before.durable_limits.keys().chain(control.durable_limits.keys()) {
            let now = control.durable_limits.get(tenant);
            if before.durable_limits.get(tenant) != now {
                self.messages.forget(*tenant);
                self.bytes.forget(*tenant);
            }
            if now.is_none() {
                self.stored.remove(tenant);
            }
        }
    }
}

impl Shard {
    /// Charges messages to a tenant's rates even if they exceed them. The caller has to make their sender pause.
    pub(crate) fn borrow_durable(&self, tenant: TenantId, usage: DurableUsage) -> Debt {
        let Some(limits) = self.grants.durable_limits_of(tenant) else { return Debt::default() };
        self.node.quotas.borrow(tenant, limits, usage, self.since_boot_ns(Instant::now()))
    }

    /// Takes that back.
    pub(crate) fn give_back_durable(&self, tenant: TenantId, usage: DurableUsage) {
        if let Some(limits) = self.grants.durable_limits_of(tenant) {
            self.node.quotas.give_back(tenant, limits, usage);
        }
    }

    /// Checks that a tenant may store this many more bytes in durable queues.
    pub(crate) fn check_durable_storage(&self, tenant: TenantId, added_bytes: u64) -> Result<(), ApiError> {
        let Some(limits) = self.grants.durable_limits_of(tenant) else { return Ok(()) };
        self.node.quotas.check_stored(tenant, limits, added_bytes)
    }

    pub(super) fn since_boot_ns(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.node.boot).as_nanos() as u64
    }

    /// Applies new limits for durable queues.
    pub(super) fn apply_durable_limits(&self, before: &Control, control: &Control) {
        self.node.quotas.limits_changed(before, control);
        self.node.tenant_counts.forget_unlimited(control);
    }
}

/// The error for keys or timers that would grow beyond a tenant's limit, or beyond that of its reserved keys.
pub(crate) fn storage_exceeded(is_reserved: bool) -> ApiError {
    let message = if is_reserved {
        format!(
            "The tenant's locks and `qk:` keys would take more than maxStoredBytes, and more than {RESERVED_BYTES_MIN} \
             bytes; release locks, or delete Kafka groups"
        )
    } else {
        "The tenant would store more than maxStoredBytes; delete queues, dead letters, keys or timers, or configure \
         retention"
            .to_owned()
    };
    ApiError::new(Code::StorageQuotaExceeded, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TENANT: TenantId = TenantId([7; 16]);
    const SECOND: u64 = 1_000_000_000;
    const START: u64 = 100 * SECOND;

    fn push(messages: u64, bytes: u64) -> DurableUsage {
        DurableUsage { requests: 0, messages, bytes }
    }

    #[test]
    fn a_refused_push_is_charged_to_no_limit() {
        let quotas = DurableQuotas::default();
        let limits =
            DurableLimits { max_msgs_per_sec: Some(10), max_bytes_per_sec: Some(100), ..DurableLimits::default() };
        assert_eq!(quotas.take(TENANT, limits, push(1, 200), START), Ok(()));
        for _ in 0..100 {
            assert_eq!(
                quotas.take(TENANT, limits, push(19, 1), START),
                Err(ApiError::rate_limited("tenant's rate", 100, "bytes", 10))
            );
        }
        assert_eq!(quotas.take(TENANT, limits, push(19, 0), START), Ok(()));
        assert_eq!(
            quotas.take(TENANT, limits, push(1, 0), START),
            Err(ApiError::rate_limited("tenant's rate", 10, "messages", 100))
        );
    }

    #[test]
    fn bytes_are_refused_once_it_is_known_that_too_many_are_stored() {
        let quotas = DurableQuotas::default();
        let limits = DurableLimits { max_stored_bytes: Some(100), ..DurableLimits::default() };
        assert_eq!(quotas.check_stored(TENANT, limits, 1_000), Ok(()));
        quotas.set_stored(TENANT, 90);
        assert_eq!(quotas.check_stored(TENANT, limits, 11).unwrap_err().code, Code::StorageQuotaExceeded);
        assert_eq!(quotas.check_stored(TENANT, limits, 10), Ok(()));
    }

    /// Three brokers let a tenant push as much as they can. On average it gets what it may.
    #[test]
    fn over_several_brokers_a_tenant_gets_its_rate_on_average() {
        let limits = DurableLimits { max_msgs_per_sec: Some(1_000), ..DurableLimits::default() };
        let brokers: [DurableQuotas; 3] = Default::default();
        let mut total = 0;
        for second in 0..60 {
            let mut accepted = [0; 3];
            for ms in 0..1_000 {
                let now_ns = START + second * SECOND + ms * 1_000_000;
                for (broker, accepted) in brokers.iter().zip(&mut accepted) {
                    *accepted +=
                        (0..10).filter(|_| broker.take(TENANT, limits, push(1, 1), now_ns).is_ok()).count() as u64;
                }
            }
            let sum: u64 = accepted.iter().sum();
            for (broker, own) in brokers.iter().zip(accepted) {
                broker.charge(TENANT, limits, push(sum - own, 0), START + second * SECOND);
            }
            total += sum;
        }
        assert!((58_000..75_000).contains(&total), "{total} messages in a minute");
    }
}
