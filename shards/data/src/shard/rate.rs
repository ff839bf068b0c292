//! Limits the rate at which a tenant pushes messages, or their bytes. The limit is exact over all shards of the node.
//!
//! The generic cell rate algorithm (GCRA) keeps one number per tenant, the time at which its bucket would be empty
//! again. A push of `n` units advances it by the time that they take at the tenant's rate, unless that takes it further
//! ahead of now than the burst allows. The number is an atomic in a lock-free map, so that shards share it without
//! waiting for each other.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use crossbeam_skiplist::SkipMap;
use queen_ids::TenantId;
use queen_listener::kafka::storage::Debt;

const NS_PER_S: u128 = 1_000_000_000;

/// How many messages or bytes a tenant may push in a second, and how many at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RateLimit {
    /// Units a second. 0 means no limit.
    rate: u64,
    /// How far a tenant's clock may be ahead of now.
    tolerance_ns: u64,
}

impl RateLimit {
    /// Allows `rate` units a second and `burst` at once. A rate of 0 means no limit.
    pub(crate) fn new(rate: u64, burst: u64) -> Self {
        let limit = Self { rate, tolerance_ns: 0 };
        Self { tolerance_ns: limit.cost_ns(burst), ..limit }
    }

    /// The limit of a grant, or none. What it allows in two seconds may come at once.
    pub(crate) fn granted(rate: Option<u64>) -> Self {
        let rate = rate.unwrap_or(0);
        Self::new(rate, rate.saturating_mul(2))
    }

    /// The time that this many units take at the rate.
    fn cost_ns(self, units: u64) -> u64 {
        let cost_ns = (u128::from(units) * NS_PER_S).checked_div(self.rate.into()).unwrap_or(0);
        u64::try_from(cost_ns).unwrap_or(u64::MAX)
    }
}

/// The clocks of all tenants of a node that have a limit.
#[derive(Debug, Default)]
pub(crate) struct Rates {
    clocks: SkipMap<TenantId, Arc<AtomicU64>>,
}

impl Rates {
    /// Removes the clocks that are not ahead of `now_ns`. They have the same effect as no clock.
    pub(crate) fn forget_idle(&self, now_ns: u64) {
        for entry in self.clocks.iter().filter(|entry| entry.value().load(Ordering::Relaxed) <= now_ns) {
            entry.remove();
        }
    }

    /// Removes a tenant's clock, because its rate has changed.
    pub(crate) fn forget(&self, tenant: TenantId) {
        self.clocks.remove(&tenant);
    }

    /// Charges units that a tenant has used since `since_ns` without asking here.
    pub(crate) fn charge(&self, tenant: TenantId, limit: RateLimit, units: u64, since_ns: u64) {
        if limit.rate > 0 && units > 0 {
            let clock = self.clocks.get_or_insert_with(tenant, Default::default);
            let charged = |seen: u64| seen.max(since_ns).saturating_add(limit.cost_ns(units));
            clock.value().update(Ordering::Relaxed, Ordering::Relaxed, charged);
        }
    }

    /// Charges units at `now_ns` even if that exceeds the burst, and returns by how much time it is exceeded.
    pub(crate) fn borrow(&self, tenant: TenantId, limit: RateLimit, units: u64, now_ns: u64) -> Debt {
        if limit.rate == 0 {
            return Debt::default();
        }
        let clock = self.clocks.get_or_insert_with(tenant, Default::default);
        let charged = |seen: u64| seen.max(now_ns).saturating_add(limit.cost_ns(units));
        let seen = clock.value().update(Ordering::Relaxed, Ordering::Relaxed, charged);
        let owed_ms = |at_ns: u64| at_ns.saturating_sub(now_ns.saturating_add(limit.tolerance_ns)).div_ceil(1_000_000);
        Debt { before_ms: owed_ms(seen), after_ms: owed_ms(charged(seen)) }
    }

    /// Takes back a push that was allowed and is not made.
    pub(crate) fn give_back(&self, tenant: TenantId, limit: RateLimit, units: u64) {
        if let Some(clock) = self.clocks.get(&tenant) {
            let returned = |seen: u64| seen.saturating_sub(limit.cost_ns(units));
            clock.value().update(Ordering::Relaxed, Ordering::Relaxed, returned);
        }
    }

    /// Allows a push of `units` at `now_ns` since boot, or returns in how many milliseconds it would be allowed.
    ///
    /// A push that is larger than the burst is allowed if the tenant has used nothing of its burst: otherwise it could
    /// never pass. The pushes after it wait for longer.
    pub(crate) fn take(&self, tenant: TenantId, limit: RateLimit, units: u64, now_ns: u64) -> Result<(), u64> {
        if limit.rate == 0 || units == 0 {
            return Ok(());
        }
        let entry = self.clocks.get_or_insert_with(tenant, Default::default);
        let clock = entry.value();
        let cost_ns = limit.cost_ns(units);
        let allowed_ns = now_ns.saturating_add(limit.tolerance_ns.saturating_sub(cost_ns));
        let charged = |seen: u64| (seen <= allowed_ns).then(|| seen.max(now_ns).saturating_add(cost_ns));
        let taken = clock.try_update(Ordering::Relaxed, Ordering::Relaxed, charged);
        taken.map(drop).map_err(|seen| (seen - allowed_ns).div_ceil(1_000_000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const START: u64 = 100 * SECOND;

    #[test]
    fn a_rate_of_zero_allows_everything() {
        let (rates, limit) = (Rates::default(), RateLimit::new(0, 0));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, u64::MAX, START), Ok(()));
    }

    #[test]
    fn a_burst_passes_and_the_next_message_waits_for_its_interval() {
        let (rates, limit) = (Rates::default(), RateLimit::new(10, 20));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 20, START), Ok(()));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 1, START), Err(100));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 1, START + SECOND / 10), Ok(()));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 1, START + SECOND / 10), Err(100));
    }

    #[test]
    fn a_push_above_the_burst_passes_once_and_the_next_one_waits_for_longer() {
        let (rates, limit) = (Rates::default(), RateLimit::new(10, 20));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 50, START), Ok(()));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 1, START), Err(3_100));
    }

    #[test]
    fn what_is_borrowed_beyond_the_burst_is_owed_by_all_pushes() {
        let (rates, limit) = (Rates::default(), RateLimit::new(10, 20));
        let borrow = |units, now_ns| rates.borrow(TenantId::DEFAULT, limit, units, now_ns);
        assert_eq!(borrow(20, START), Debt::default());
        assert_eq!(borrow(50, START), Debt { before_ms: 0, after_ms: 5_000 });
        assert_eq!(borrow(1, START + SECOND), Debt { before_ms: 4_000, after_ms: 4_100 });
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 1, START + SECOND), Err(4_200));
    }

    #[test]
    fn only_the_clocks_of_idle_tenants_are_removed() {
        let (rates, limit) = (Rates::default(), RateLimit::new(10, 20));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 20, START), Ok(()));
        rates.forget_idle(START + SECOND);
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 20, START + SECOND), Err(1_000));
        rates.forget_idle(START + 2 * SECOND);
        assert_eq!(rates.clocks.len(), 0);
    }

    #[test]
    fn a_push_that_is_given_back_costs_nothing() {
        let (rates, limit) = (Rates::default(), RateLimit::new(10, 20));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 20, START), Ok(()));
        rates.give_back(TenantId::DEFAULT, limit, 20);
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 20, START), Ok(()));
    }

    #[test]
    fn what_was_used_elsewhere_is_owed_only_as_far_as_it_exceeds_the_rate() {
        let (rates, limit) = (Rates::default(), RateLimit::new(10, 20));
        // Another broker has accepted as much in the last second as the rate allows.
        rates.charge(TenantId::DEFAULT, limit, 10, START - SECOND);
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 20, START), Ok(()));
        rates.charge(TenantId::DEFAULT, limit, 10, START);
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 1, START), Err(1_100));
    }

    #[test]
    fn a_rate_of_gigabytes_is_kept_precisely() {
        let (rates, limit) = (Rates::default(), RateLimit::granted(Some(3_000_000_000)));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 6_000_000_000, START), Ok(()));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 3_000_000, START), Err(1));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 3_000_000, START + SECOND / 1000), Ok(()));
    }

    #[test]
    fn one_tenant_does_not_use_up_anothers_rate() {
        let (rates, limit) = (Rates::default(), RateLimit::new(1, 1));
        assert_eq!(rates.take(TenantId::DEFAULT, limit, 1, START), Ok(()));
        assert_eq!(rates.take(TenantId([7; 16]), limit, 1, START), Ok(()));
    }

    #[test]
    fn concurrent_shards_allow_no_more_than_the_burst() {
        let (rates, limit) = (Rates::default(), RateLimit::new(1, 1_000));
        let taken: u64 = std::thread::scope(|scope| {
            let shards: Vec<_> = (0..2)
                .map(|_| {
                    scope.spawn(|| {
                        (0..1_000).filter(|_| rates.take(TenantId::DEFAULT, limit, 1, START).is_ok()).count() as u64
                    })
                })
                .collect();
            shards.into_iter().map(|shard| shard.join().unwrap()).sum()
        });
        assert_eq!(taken, 1_000);
    }
}
