//! The one gate for the messages that clients write, over any protocol.
//!
//! Where several refusals apply, the first of these decides: the client's quota, its rights, the operators' switches, the
//! tenant's storage, the tenant's rate. A write that passes is charged at once, so that concurrent ones cannot overdraw a
//! limit. It is refunded if it is refused later, unless it may have been stored.

use std::{rc::Rc, time::Instant};

use queen_auth::Quota;
use queen_contracts::{DurableUsage, control::DurableLimits};
use queen_ids::TenantId;
use queen_model::{request::PushPart, timer::TimerOp, transaction::TransactionRequest};

use crate::shard::{
    Shard,
    error::{ApiError, Code},
    pending::Operation,
    rate::RateLimit,
};

pub(crate) const KEYS_DISABLED: &str = "an operator has switched keys and locks off (POST /api/v1/system/kv-timers)";
const TIMERS_DISABLED: &str = "an operator has switched the scheduling of timers off (POST /api/v1/system/kv-timers)";

/// Who writes, and when.
pub(crate) struct Writer {
    pub(crate) tenant: TenantId,
    /// Its client quota, with the bytes that count for it.
    pub(crate) quota: Option<(Quota, u64)>,
    pub(crate) now: Instant,
}

impl Writer {
    /// One that is not refused for its client quota: Kafka's connections and Rembus links pay that by pausing.
    pub(crate) fn without_quota(tenant: TenantId) -> Self {
        Self { tenant, quota: None, now: Instant::now() }
    }
}

/// What is written.
#[derive(Clone, Copy)]
pub(crate) enum Write {
    Ephemeral { messages: u64, by_operator: bool },
    Durable(DurableWrite),
}

/// A write to the store.
#[derive(Clone, Copy, Default)]
pub(crate) struct DurableWrite {
    /// What counts for the tenant's rates.
    pub(crate) usage: DurableUsage,
    /// The size of what it pushes, if it does. Keys, timers and state may replace others, so the store role judges theirs.
    pub(crate) pushed_bytes: Option<u64>,
    pub(crate) may_spool: bool,
    pub(crate) has_keys: bool,
    pub(crate) has_schedules: bool,
}

impl DurableWrite {
    pub(crate) fn of_pushes(parts: &[PushPart]) -> Self {
        let usage = DurableUsage::of_messages(parts);
        Self { usage, pushed_bytes: (!parts.is_empty()).then_some(usage.bytes), ..Self::default() }
    }

    /// A timer is charged when it is scheduled: when it fires, no client is there to be refused.
    pub(crate) fn of_transaction(request: &TransactionRequest) -> Self {
        Self {
            usage: DurableUsage::of_transaction(request),
            has_keys: !request.keys.is_empty(),
            has_schedules: request.timers.ops.iter().any(|op| matches!(op, TimerOp::Schedule { .. })),
            ..Self::of_pushes(&request.pushes)
        }
    }
}

/// The proof that a write has passed the gate. Dropping it refunds the write.
#[must_use]
pub(crate) struct Admission(Charge);

/// What a write has cost that an engine has got. Dropping it keeps the charge. Without limits it is empty.
#[derive(Default)]
pub(crate) struct Charge(Option<Box<Paid>>);

struct Paid {
    shard: Rc<Shard>,
    tenant: TenantId,
    quota: Option<(Quota, u64)>,
    rate: Option<PaidRate>,
}

enum PaidRate {
    Ephemeral(RateLimit, u64),
    Durable(DurableLimits, DurableUsage),
}

impl Shard {
    /// Decides about a write, and charges it. One without messages or state is never throttled. `check_rights` may pause.
    #[inline]
    pub(crate) fn admit(
        self: &Rc<Self>,
        Writer { tenant, quota, now }: Writer,
        write: Write,
        check_rights: impl FnOnce() -> Result<(), ApiError>,
    ) -> Result<Admission, ApiError> {
        let quota = quota.filter(|_| match write {
            Write::Ephemeral { messages, .. } => messages > 0,
            Write::Durable(write) => write.usage != DurableUsage::default(),
        });
        // After a pause in that check, the quota may be used up.
        let verdict = check_rights();
        self.check_quota(quota.as_ref().map(|(quota, _)| quota))?;
        verdict?;
        let rate = match write {
            Write::Ephemeral { messages, by_operator } => {
                self.check_ephemeral(tenant, by_operator)?;
                self.take_ephemeral_rate(tenant, messages, now)?
            }
            Write::Durable(write) => {
                self.check_switches(&write)?;
                write.pushed_bytes.map_or(Ok(()), |bytes| self.check_durable_storage(tenant, bytes))?;
                self.take_durable_rates(tenant, write.usage, now)?
            }
        };
        if let Some((quota, bytes)) = &quota {
            quota.charge(*bytes, self.now_ms());
        }
        let is_charged = quota.is_some() || rate.is_some();
        Ok(Admission(Charge(is_charged.then(|| Box::new(Paid { shard: Rc::clone(self), tenant, quota, rate })))))
    }

    /// Refuses a client that is over its quota.
    #[inline]
    pub(crate) fn check_quota(&self, quota: Option<&Quota>) -> Result<(), ApiError> {
        match quota.map(|quota| (quota.bytes_per_s, quota.charge(0, self.now_ms()))) {
            Some((rate, wait_ms @ 1..)) => Err(ApiError::rate_limited("client quota", rate, "bytes", wait_ms)),
            _ => Ok(()),
        }
    }

    /// Refuses what an operator has switched off.
    pub(crate) fn check_switches(&self, write: &DurableWrite) -> Result<(), ApiError> {
        let is_spooled = write.may_spool && self.node.config.spools_on_maintenance;
        if write.has_keys && !self.grants.are_keys_enabled() {
            Err(ApiError::new(Code::KvDisabled, KEYS_DISABLED))
        } else if write.has_schedules && !self.grants.may_schedule_timers() {
            Err(ApiError::new(Code::TimersDisabled, TIMERS_DISABLED))
        } else if write.pushed_bytes.is_some() && self.grants.is_push_maintenance() && !is_spooled {
            Err(ApiError::maintenance())
        } else {
            Ok(())
        }
    }

    fn take_ephemeral_rate(&self, tenant: TenantId, messages: u64, now: Instant) -> Result<Option<PaidRate>, ApiError> {
        let (1.., (rate @ 1.., limit)) = (messages, self.rate_of(tenant)) else { return Ok(None) };
        let taken = self.node.rates.take(tenant, limit, messages, self.since_boot_ns(now));
        taken.map_err(|wait_ms| ApiError::rate_limited("tenant's rate", rate, "messages", wait_ms))?;
        Ok(Some(PaidRate::Ephemeral(limit, messages)))
    }

    fn take_durable_rates(
        &self,
        tenant: TenantId,
        usage: DurableUsage,
        now: Instant,
    ) -> Result<Option<PaidRate>, ApiError> {
        let Some(limits) = self.grants.durable_limits_of(tenant) else { return Ok(None) };
        self.node.quotas.take(tenant, limits, usage, self.since_boot_ns(now))?;
        Ok(Some(PaidRate::Durable(limits, usage)))
    }
}

impl Admission {
    /// Notes that an engine has the write, or that it is on its way there.
    #[inline]
    pub(crate) fn sent(mut self) -> Charge {
        std::mem::take(&mut self.0)
    }

    /// The same for the ephemeral push that `operation` makes, whose outcome settles the charge.
    pub(crate) fn sent_as(self, operation: Operation) -> Operation {
        self.settled_by(operation, &[Code::EphemeralForwardFailed])
    }

    /// The same for a request, which may also be refused while it waits for its reply.
    pub(crate) fn sent_as_request(self, operation: Operation) -> Operation {
        use Code::{EphemeralDisabled, EphemeralForwardFailed, FeatureGated, NoReply, WorkerError};
        self.settled_by(operation, &[EphemeralForwardFailed, NoReply, WorkerError, EphemeralDisabled, FeatureGated])
    }

    fn settled_by(self, operation: Operation, uncertain: &'static [Code]) -> Operation {
        let charge = self.sent();
        if charge.0.is_some() { Operation::Charged(Box::new(operation), charge, uncertain) } else { operation }
    }
}

impl Drop for Admission {
    #[inline]
    fn drop(&mut self) {
        self.0.settle(|| true);
    }
}

impl Charge {
    /// Refunds the write if it is certain that nothing of it was stored.
    #[inline]
    pub(crate) fn settle(&mut self, is_refused: impl FnOnce() -> bool) {
        if let Some(paid) = self.0.take().filter(|_| is_refused()) {
            paid.refund();
        }
    }
}

impl Paid {
    fn refund(&self) {
        if let Some((quota, bytes)) = &self.quota {
            quota.refund(*bytes);
        }
        match self.rate {
            Some(PaidRate::Ephemeral(limit, messages)) => self.shard.node.rates.give_back(self.tenant, limit, messages),
            Some(PaidRate::Durable(limits, usage)) => self.shard.node.quotas.give_back(self.tenant, limits, usage),
            None => {}
        }
    }
}
