//! How a shard applies the switches and grants that operators have set for ephemeral queues: whether they are served at
//! all, which tenants may use them, and how much of them.
//!
//! The store role keeps the switches and grants and sends every change to every shard. A tenant's limits on bytes and
//! queues span the shards of a node. Each shard draws on the tenant's pools in chunks, as it does on the node's. So a
//! limit is never exceeded, but a shard may refuse a little before it is reached.
//!
//! A switch applies as soon as a shard receives it. A grant takes two steps. First each shard counts what the tenants
//! with a new limit use there, and lets it grow no further. Once every shard has done that, the grant is in force, and
//! shards can draw what is left of the limit. So no shard draws units that another one has still to count. An
//! operator's change is answered after that, so it holds for the next request on any connection.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::{Rc, Weak},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use crossbeam_skiplist::SkipMap;
use queen_contracts::{Control, DurableLimits, Features, Grant};
use queen_ephemeral::{Engine, TenantLimit, TenantUsage};
use queen_fabric::budget::Pool;
use queen_ids::TenantId;
use queen_listener::net::budget::BudgetShare;
use queen_runtime::{self as rt, Notify};

use crate::shard::{
    Shard,
    error::{ApiError, Code},
    rate::RateLimit,
};

/// The maximum number of bytes and queues of a tenant's grant that a shard takes at a time.
const BYTES_CHUNK_MAX: u64 = 256 * 1024;
const QUEUES_CHUNK_MAX: u64 = 16;

/// How long the answer to an operator's change waits for the slowest shard.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The pools of all tenants with a limit. The shards of a node share them.
#[derive(Debug, Default)]
pub(crate) struct TenantPools {
    pools: SkipMap<TenantId, TenantPool>,
    /// The newest version of the switches and grants that every shard is known to have applied.
    applied_version: AtomicU64,
}

#[derive(Clone, Debug)]
struct TenantPool {
    bytes: Pool,
    queues: Pool,
    /// How often a shard has found no room for another queue. Each of the others then gives up an idle one.
    shortages: Arc<AtomicU64>,
}

impl TenantPools {
    fn of(&self, tenant: TenantId) -> TenantPool {
        let empty = || TenantPool { bytes: Pool::new(0), queues: Pool::new(0), shortages: Arc::default() };
        self.pools.get_or_insert_with(tenant, empty).value().clone()
    }
}

/// This shard's part of one tenant's grant.
struct Credit {
    pool: TenantPool,
    bytes: BudgetShare,
    queues: BudgetShare,
    /// Whether the grant is in force. Until then the tenant's usage is counted and cannot grow.
    in_force: bool,
    /// The pool's count of shortages, as far as this shard has dealt with them.
    shortages: Cell<u64>,
}

impl Credit {
    /// Counts the usage of a tenant whose limit is not in force yet.
    fn counting(pool: TenantPool, usage: TenantUsage) -> Self {
        let shortages = Cell::new(pool.shortages.load(Ordering::Relaxed));
        let credit =
            Self { pool, bytes: BudgetShare::default(), queues: BudgetShare::default(), in_force: false, shortages };
        credit.count(usage);
        credit
    }

    fn count(&self, usage: TenantUsage) {
        self.bytes.charge(&self.pool.bytes, usage.bytes);
        self.queues.charge(&self.pool.queues, usage.queues);
    }

    /// Puts a limit in force. It replaces an earlier one.
    fn limited(self, limit: TenantLimit, usage: TenantUsage, shards: usize) -> Self {
        self.pool.bytes.resize(limit.bytes);
        self.pool.queues.resize(limit.queues);
        let credit = Self {
            bytes: self.bytes.resized(limit.bytes, shards, BYTES_CHUNK_MAX),
            queues: self.queues.resized(limit.queues, shards, QUEUES_CHUNK_MAX),
            in_force: true,
            ..self
        };
        // Partitions that other nodes have handed over since the last count were adopted regardless of the limit.
        credit.count(usage);
        credit
    }

    /// Draws on the grant for `bytes` and `queues` more, as far as it has them. Returns what the tenant may hold on
    /// this shard.
    fn draw(&self, usage: TenantUsage, bytes: u64, queues: u64) -> TenantLimit {
        if !self.in_force {
            return TenantLimit { bytes: usage.bytes, queues: usage.queues };
        }
        let pool = &self.pool;
        TenantLimit {
            bytes: pool.bytes.usable(self.bytes.cover(&pool.bytes, usage.bytes.saturating_add(bytes))),
            queues: pool.queues.usable(self.queues.cover(&pool.queues, usage.queues + queues)),
        }
    }

    /// Returns what the tenant does not use to its pools. The result is what the tenant may hold on this shard.
    fn trim(&self, usage: TenantUsage) -> TenantLimit {
        if !self.in_force {
            return TenantLimit { bytes: usage.bytes, queues: usage.queues };
        }
        let pool = &self.pool;
        TenantLimit {
            bytes: pool.bytes.usable(self.bytes.trim(&pool.bytes, usage.bytes)),
            queues: pool.queues.usable(self.queues.trim(&pool.queues, usage.queues)),
        }
    }

    /// Returns everything to the tenant's pools, because it has no limit any more.
    fn release(&self) {
        self.bytes.release(&self.pool.bytes);
        self.queues.release(&self.pool.queues);
    }
}

/// The switches and grants as this shard applies them.
#[derive(Default)]
pub(crate) struct Grants {
    /// The version of `latest`. 0 until the store was read for the first time.
    version: Cell<u64>,
    /// What this shard received last. Its switches apply.
    latest: RefCell<Arc<Control>>,
    /// What every shard has received. Its grants apply. `None` before the first one.
    in_force: RefCell<Option<Arc<Control>>>,
    /// For the tenants whose grants have a limit.
    credits: RefCell<HashMap<TenantId, Credit>>,
    /// The tasks that wait until every shard has applied another version.
    waiting: RefCell<Vec<Weak<Notify>>>,
}

impl Grants {
    /// Whether ephemeral queues are served.
    pub(crate) fn is_ephemeral_enabled(&self) -> bool {
        self.latest.borrow().ephemeral_enabled
    }

    /// Whether durable pushes are kept from the database.
    pub(crate) fn is_push_maintenance(&self) -> bool {
        self.latest.borrow().push_maintenance
    }

    /// Whether durable pops return nothing.
    pub(crate) fn is_pop_maintenance(&self) -> bool {
        self.latest.borrow().pop_maintenance
    }

    /// Whether calls on keys and locks are served.
    pub(crate) fn are_keys_enabled(&self) -> bool {
        self.latest.borrow().keys_enabled
    }

    /// Whether timers may be scheduled.
    pub(crate) fn may_schedule_timers(&self) -> bool {
        self.latest.borrow().timers_schedule
    }

    /// Whether timers fire when they are due.
    pub(crate) fn do_timers_fire(&self) -> bool {
        self.latest.borrow().timers_fire
    }

    /// The features of the store that are on. `None` until the store was read.
    pub(crate) fn features(&self) -> Option<Features> {
        (self.version.get() > 0).then(|| self.latest.borrow().features)
    }

    /// A tenant's limits for durable queues, if it has any.
    pub(crate) fn durable_limits_of(&self, tenant: TenantId) -> Option<DurableLimits> {
        self.latest.borrow().durable_limits.get(&tenant).copied()
    }

    /// Whether any tenant has such limits.
    pub(crate) fn has_durable_limits(&self) -> bool {
        !self.latest.borrow().durable_limits.is_empty()
    }

    /// Whether the grants were read and are in force, even if there are none.
    pub(crate) fn are_known(&self) -> bool {
        self.in_force.borrow().is_some()
    }

    fn notify_of_next_version(&self, notify: &Rc<Notify>) {
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|other| other.strong_count() > 0);
        waiting.push(Rc::downgrade(notify));
    }

    fn grant_of(&self, tenant: TenantId) -> Option<Grant> {
        self.in_force.borrow().as_ref()?.grants.get(&tenant).copied()
    }
}

/// The tenants whose grants have a limit. The default tenant needs no grant and has none.
fn limits(control: &Control) -> impl Iterator<Item = (TenantId, TenantLimit)> {
    let limited = control.grants.iter().filter(|(tenant, grant)| {
        **tenant != TenantId::DEFAULT && (grant.max_bytes.is_some() || grant.max_queues.is_some())
    });
    limited.map(|(tenant, grant)| {
        let unlimited = u64::MAX;
        let (bytes, queues) = (grant.max_bytes.unwrap_or(unlimited), grant.max_queues.unwrap_or(unlimited));
        (*tenant, TenantLimit { bytes, queues })
    })
}

impl Shard {
    /// Checks whether a request may use a tenant's ephemeral queues now: first the switch, then the tenant's grant. An
    /// operator needs no grant, to be able to manage the queues of a tenant that has lost its own.
    pub(crate) fn check_ephemeral(&self, tenant: TenantId, is_operator: bool) -> Result<(), ApiError> {
        if !self.grants.is_ephemeral_enabled() {
            return Err(ApiError::ephemeral_disabled());
        }
        if is_operator || tenant == TenantId::DEFAULT {
            return Ok(());
        }
        self.catch_up_with_grants();
        self.check_grant_of(self.grants.in_force.borrow().as_deref(), tenant)
    }

    /// Checks whether a tenant may use ephemeral queues. The settings decide about a tenant without a grant.
    fn check_grant_of(&self, control: Option<&Control>, tenant: TenantId) -> Result<(), ApiError> {
        let refusal = match control.map(|control| control.grants.get(&tenant)) {
            _ if tenant == TenantId::DEFAULT => return Ok(()),
            Some(Some(grant)) if grant.enabled => return Ok(()),
            None | Some(None) if !self.node.config.ephemeral_require_grant => return Ok(()),
            None => {
                let message = "The tenant's grant has not been read from the store yet; try again";
                return Err(ApiError::new(Code::EphemeralUnavailable, message));
            }
            Some(Some(_)) => "The tenant's grant for ephemeral queues is switched off: ask an operator",
            Some(None) => "The tenant has no grant for ephemeral queues: ask an operator for one",
        };
        Err(ApiError::new(Code::FeatureGated, refusal))
    }

    /// Replaces the error for a grant that is used up by one that calls for a retry, while the tenant's new limit is
    /// not in force. Nothing can be drawn until then, and the same request may succeed a moment later.
    pub(crate) fn retryable_while_counting(&self, tenant: TenantId, refusal: ApiError) -> ApiError {
        let is_counting = || self.grants.credits.borrow().get(&tenant).is_some_and(|credit| !credit.in_force);
        if refusal.code == Code::EphemeralQuotaExceeded && is_counting() {
            let message = "The tenant's new limits are not in force yet; nothing was done, try again";
            return ApiError::new(Code::EphemeralUnavailable, message);
        }
        refusal
    }

    /// The rate at which a tenant may push: that of its grant, or else the one in the settings. Returned in messages a
    /// second, for error messages, and as the limit to check pushes with.
    pub(crate) fn rate_of(&self, tenant: TenantId) -> (u64, RateLimit) {
        let config = &self.node.config;
        let granted = if tenant == TenantId::DEFAULT { None } else { self.grants.grant_of(tenant) };
        match granted.and_then(|grant| grant.max_msgs_per_sec) {
            Some(rate) => (rate, RateLimit::granted(Some(rate))),
            None => (config.ephemeral_rate, RateLimit::new(config.ephemeral_rate, config.ephemeral_burst)),
        }
    }

    /// Draws on a tenant's grant for `bytes` more, and for the queue if it is new, as far as it has them.
    pub(crate) fn draw_on_grant(&self, engine: &mut Engine, tenant: TenantId, queue: &str, bytes: u64) {
        if let Some(credit) = self.grants.credits.borrow().get(&tenant) {
            let (usage, is_new) = (engine.tenant_usage(tenant), !engine.has_queue(tenant, queue));
            let limit = credit.draw(usage, bytes, is_new.into());
            if is_new && limit.queues <= usage.queues && credit.in_force && !engine.has_idle_queue(tenant) {
                credit.pool.shortages.fetch_add(1, Ordering::Relaxed);
            }
            engine.set_tenant_limit(tenant, Some(limit));
        }
    }

    /// Returns what tenants do not use at the moment to their pools.
    pub(crate) fn return_grants(&self, engine: &mut Engine) {
        for (tenant, credit) in &*self.grants.credits.borrow() {
            let shortages = credit.pool.shortages.load(Ordering::Relaxed);
            if credit.shortages.replace(shortages) != shortages {
                engine.remove_idle_queue(*tenant);
            }
            engine.set_tenant_limit(*tenant, Some(credit.trim(engine.tenant_usage(*tenant))));
        }
    }

    /// Applies the switches, and counts the usage of tenants with a new limit.
    fn apply_control(&self, control: &Arc<Control>, version: u64) {
        let was_enabled = self.grants.is_ephemeral_enabled();
        self.grants.version.set(version);
        let before = self.grants.latest.replace(Arc::clone(control));
        self.apply_durable_limits(&before, control);
        self.clock.run_engine_time(control.ephemeral_enabled, Instant::now());
        self.timers.restart_wait();
        if was_enabled && !control.ephemeral_enabled {
            if self.id() == 0 {
                tracing::warn!("ephemeral queues disabled by an operator, on every broker that uses the store");
            }
            self.outlet.set_release_error(Some(ApiError::ephemeral_disabled()));
            self.engine.borrow_mut().release_waiters(self.engine_now_ms(), &mut &self.outlet);
            self.outlet.set_release_error(None);
        }
        if !was_enabled && control.ephemeral_enabled && self.id() == 0 {
            tracing::info!("ephemeral queues enabled again");
        }
        self.count_limited(control);
    }

    /// Counts the usage of tenants that had no limit before.
    fn count_limited(&self, control: &Control) {
        let mut engine = self.engine.borrow_mut();
        let mut credits = self.grants.credits.borrow_mut();
        for (tenant, _) in limits(control) {
            credits.entry(tenant).or_insert_with(|| {
                let usage = engine.tenant_usage(tenant);
                let credit = Credit::counting(self.node.tenants.of(tenant), usage);
                engine.set_tenant_limit(tenant, Some(credit.draw(usage, 0, 0)));
                credit
            });
        }
    }

    /// Puts the latest grants in force if every shard has applied their version. A shard may receive requests from
    /// others that know this already, before the store role tells it. So every check of a grant and every
    /// operation that may need memory calls this first.
    pub(crate) fn catch_up_with_grants(&self) {
        let latest = self.grants.latest.borrow();
        let is_in_force = self.grants.in_force.borrow().as_ref().is_some_and(|known| Arc::ptr_eq(known, &latest));
        let version = self.grants.version.get();
        if is_in_force || version == 0 || self.node.tenants.applied_version.load(Ordering::Acquire) < version {
            return;
        }
        let control = Arc::clone(&latest);
        drop(latest);
        let before = self.grants.in_force.replace(Some(Arc::clone(&control)));
        self.reset_rates(before.as_deref().unwrap_or(&Control::default()), &control);
        self.resize_grants(&control);
        self.release_ungranted(before.as_deref(), &control);
    }

    /// Resets the rate limiters of tenants whose rate has changed. What they pushed at the old rate does not count.
    fn reset_rates(&self, before: &Control, control: &Control) {
        let rate = |control: &Control, tenant| control.grants.get(tenant).and_then(|grant| grant.max_msgs_per_sec);
        for tenant in before.grants.keys().chain(control.grants.keys()) {
            if rate(before, tenant) != rate(control, tenant) {
                self.node.rates.forget(*tenant);
            }
        }
    }

    /// Answers the waiting requests of tenants that may not use ephemeral queues any more.
    fn release_ungranted(&self, before: Option<&Control>, control: &Control) {
        let granted = before.iter().flat_map(|before| before.grants.keys()).chain(control.grants.keys());
        for tenant in granted.copied() {
            if self.check_grant_of(before, tenant).is_ok()
                && let Err(refusal) = self.check_grant_of(Some(control), tenant)
            {
                self.outlet.set_release_error(Some(refusal));
                self.engine.borrow_mut().release_waiters_of(self.engine_now_ms(), tenant, &mut &self.outlet);
            }
        }
        self.outlet.set_release_error(None);
    }

    /// Adjusts the pools, the credits and the engine's limits to the grants.
    fn resize_grants(&self, control: &Control) {
        let mut engine = self.engine.borrow_mut();
        let mut credits = self.grants.credits.borrow_mut();
        let mut before = std::mem::take(&mut *credits);
        for (tenant, limit) in limits(control) {
            let credit = before.remove(&tenant).expect("usage is counted before a limit is in force");
            credits.insert(tenant, credit.limited(limit, engine.tenant_usage(tenant), self.lanes.shards()));
        }
        for (tenant, credit) in before {
            engine.set_tenant_limit(tenant, None);
            credit.release();
        }
        drop(credits);
        // This also sets the engine's limits to what this shard may use of the units that it holds.
        self.return_grants(&mut engine);
    }

    /// Waits until the store role has a newer version of the switches and grants, and applies it. The grants are in
    /// force once every shard has applied the version, unless there is a newer one by then.
    pub(crate) async fn apply_next_control(&self) {
        let (control, version) = self.store.control_after(self.grants.version.get()).await;
        self.apply_control(&control, version);
        if self.store.control_applied(version).await {
            self.node.tenants.applied_version.fetch_max(version, Ordering::Release);
            self.catch_up_with_grants();
            self.grants.waiting.take().iter().filter_map(Weak::upgrade).for_each(|waiting| waiting.notify());
        }
    }

    /// Waits until this version of the switches and grants, or a newer one, is in force on every shard.
    pub(crate) async fn until_applied_everywhere(&self, version: u64) -> Result<(), ApiError> {
        let applied = async {
            while self.node.tenants.applied_version.load(Ordering::Acquire) < version {
                let notify = Rc::new(Notify::default());
                self.grants.notify_of_next_version(&notify);
                notify.wait().await;
            }
        };
        rt::timeout(APPLY_TIMEOUT, applied).await.ok_or_else(|| {
            ApiError::new(
                Code::Overloaded,
                "The change is stored, but not every shard has applied it yet; send it again",
            )
        })
    }

    /// Applies every change of the switches and grants, for as long as the shard runs.
    pub(crate) async fn follow_control(self: Rc<Self>) {
        loop {
            self.apply_next_control().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(bytes: u64) -> TenantUsage {
        TenantUsage { bytes, queues: 1 }
    }

    /// Otherwise the first shard that receives a limit would draw on all of it.
    #[test]
    fn nobody_draws_on_a_limit_before_every_shard_has_counted() {
        let (pools, tenant) = (TenantPools::default(), TenantId([7; 16]));
        let limit = TenantLimit { bytes: 850, queues: 10 };
        let first = Credit::counting(pools.of(tenant), holds(0));
        assert_eq!(first.draw(holds(0), 100, 1).bytes, 0);
        let other = Credit::counting(pools.of(tenant), holds(800));
        // It is in force here and not there yet.
        let first = first.limited(limit, holds(0), 2);
        assert_eq!(first.draw(holds(0), 100, 1).bytes, 50);
        assert_eq!(other.draw(holds(800), 100, 1).bytes, 800);
        let other = other.limited(limit, holds(800), 2);
        assert_eq!(other.draw(holds(800), 100, 1).bytes, 800);
    }

    #[test]
    fn a_tenant_above_its_new_limit_can_grow_only_after_enough_was_freed() {
        let (pools, tenant) = (TenantPools::default(), TenantId([7; 16]));
        let limit = TenantLimit { bytes: 500, queues: 10 };
        let [one, other] = [600, 300].map(|bytes| Credit::counting(pools.of(tenant), holds(bytes)));
        let (one, other) = (one.limited(limit, holds(600), 2), other.limited(limit, holds(300), 2));
        assert!(one.draw(holds(600), 1, 1).bytes <= 600 && other.draw(holds(300), 1, 1).bytes <= 300);
        one.trim(holds(0));
        assert!(other.draw(holds(300), 1, 1).bytes > 300, "200 are free");
    }
}
