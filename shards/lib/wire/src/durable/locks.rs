//! The body of a call on locks and semaphores.

use std::{borrow::Cow, ops::RangeInclusive};

use super::SECONDS_MAX;
use super::operations::{self, Operations, repeated, text};
use crate::body::Context;

/// The longest name of a lock or an owner, in bytes of UTF-8.
pub const LOCK_NAME_BYTES_MAX: usize = 256;

/// The most permits of a semaphore.
const LIMIT_MAX: u64 = 1024;

/// The longest wait of an acquire, in milliseconds.
const WAIT_MS_MAX: u64 = 300_000;

/// The most slots in the operations of a call. An acquire has as many as its `limit`, and every other operation has one.
const CALL_SLOTS_MAX: u32 = 4096;

/// An operation on a lock or semaphore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockOp<'a> {
    /// The lock's name.
    pub name: Cow<'a, str>,
    /// What to do.
    pub action: LockAction<'a>,
}

/// What an operation does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockAction<'a> {
    /// Takes a permit.
    Acquire {
        /// Its lifetime in seconds.
        ttl_s: u64,
        /// Who asks.
        owner: Option<Cow<'a, str>>,
        /// The number of permits.
        limit: u32,
        /// The longest wait for a permit, in milliseconds. Unless it is 0, this is the call's only operation.
        max_wait_ms: u64,
    },
    /// Gives a permit a new lifetime.
    Renew {
        /// Its slot.
        slot: u32,
        /// Its token.
        token: u64,
        /// The lifetime in seconds.
        ttl_s: u64,
        /// Who asks.
        owner: Option<Cow<'a, str>>,
    },
    /// Gives a permit back.
    Release {
        /// Its slot.
        slot: u32,
        /// Its token.
        token: u64,
    },
    /// Lists the holders.
    Get,
}

/// Why a call on locks is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct LockFault {
    /// The cause in a word, for programs.
    pub reason: &'static str,
    /// What is wrong, and what would be right.
    pub detail: String,
}

fn fault(reason: &'static str, detail: impl Into<String>) -> LockFault {
    LockFault { reason, detail: detail.into() }
}

/// Reads the body of a call on locks.
///
/// # Errors
/// The first [`LockFault`].
pub fn parse_locks(body: &[u8], context: impl Context) -> Result<Vec<LockOp<'_>>, LockFault> {
    let list = Operations::<Members<'_>>::of_body(body, &context).map_err(|detail| fault("locks_bad_body", detail))?;
    if let Some(detail) = list.excess() {
        return Err(fault("locks_too_many_ops", detail));
    }
    let is_alone = list.ops.len() == 1;
    let ops = list.ops.into_iter().enumerate().map(|(index, members)| {
        let op = members.ok_or_else(|| fault("locks_bad_body", "an operation must be an object"));
        let op = op.and_then(|members| members.op(is_alone));
        op.map_err(|wrong| fault(wrong.reason, format!("in operation {index}: {wrong}")))
    });
    let ops = ops.collect::<Result<Vec<_>, _>>()?;
    if let Some(name) = repeated(ops.iter().map(|op| &*op.name).collect()) {
        return Err(fault("locks_duplicate_in_call", format!("more than one operation names the lock {name:?}")));
    }
    let slots = ops.iter().map(|op| if let LockAction::Acquire { limit, .. } = op.action { limit } else { 1 });
    if slots.sum::<u32>() > CALL_SLOTS_MAX {
        let detail = format!("the call names more than {CALL_SLOTS_MAX} slots; an acquire counts its `limit`");
        return Err(fault("locks_too_many_keys", detail));
    }
    Ok(ops)
}

#[derive(Debug, Default)]
struct Members<'a> {
    op: Option<&'a str>,
    name: Option<&'a str>,
    ttl: Option<&'a str>,
    owner: Option<&'a str>,
    limit: Option<&'a str>,
    max_wait: Option<&'a str>,
    slot: Option<&'a str>,
    token: Option<&'a str>,
    tenant: Option<&'a str>,
}

impl<'a> operations::Members<'a> for Members<'a> {
    const OPS_MAX: usize = 64;

    fn member(&mut self, name: Cow<'a, str>) -> Option<&mut Option<&'a str>> {
        Some(match &*name {
            "op" => &mut self.op,
            "name" => &mut self.name,
            "ttlSeconds" => &mut self.ttl,
            "owner" => &mut self.owner,
            "limit" => &mut self.limit,
            "maxWaitMs" => &mut self.max_wait,
            "slot" => &mut self.slot,
            "token" => &mut self.token,
            "tenant" | "tenantId" | "tenant_id" | "_tenant" => &mut self.tenant,
            _ => return None,
        })
    }
}

impl<'a> Members<'a> {
    fn op(self, is_alone: bool) -> Result<LockOp<'a>, LockFault> {
        if self.tenant.is_some() {
            let detail = "the tenant comes from the request, and an operation cannot name one";
            return Err(fault("locks_tenant_not_an_input", detail));
        }
        let name = || {
            let detail = "`name` must have 1 to 256 bytes, and neither a control character nor `#`";
            self.name.and_then(label).filter(|name| !name.contains('#')).ok_or_else(|| fault("locks_bad_name", detail))
        };
        let max_wait_ms = number("maxWaitMs", self.max_wait, 0..=WAIT_MS_MAX, "locks_bad_wait")?.unwrap_or(0);
        let (name, action) = match self.op.and_then(text).as_deref() {
            Some("acquire") => {
                let limit = || number("limit", self.limit, 1..=LIMIT_MAX, "locks_bad_limit");
                let (name, ttl_s, owner) = (name()?, self.ttl_s()?, self.owner()?);
                (name, LockAction::Acquire { ttl_s, owner, limit: limit()?.unwrap_or(1) as u32, max_wait_ms })
            }
            Some("renew") => {
                let (name, token, ttl_s) = (name()?, self.token()?, self.ttl_s()?);
                (name, LockAction::Renew { slot: self.slot()?, token, ttl_s, owner: self.owner()? })
            }
            Some("release") => (name()?, LockAction::Release { token: self.token()?, slot: self.slot()? }),
            Some("get") => (name()?, LockAction::Get),
            _ => return Err(fault("locks_unknown_op", "`op` must be one of acquire, renew, release, get")),
        };
        if max_wait_ms > 0 && !(is_alone && matches!(action, LockAction::Acquire { .. })) {
            return Err(fault(
                "locks_bad_wait",
                "`maxWaitMs` is for an acquire that is the only operation of its call",
            ));
        }
        Ok(LockOp { name, action })
    }

    fn ttl_s(&self) -> Result<u64, LockFault> {
        let missing = || fault("locks_ttl_required", "`ttlSeconds` is missing: no permit lasts for ever");
        number("ttlSeconds", self.ttl, 1..=SECONDS_MAX.unsigned_abs(), "locks_bad_ttl")?.ok_or_else(missing)
    }

    fn token(&self) -> Result<u64, LockFault> {
        let missing =
            || fault("locks_token_required", "`token` is missing: it is in the last acquire's or renew's result");
        number("token", self.token, 1..=i64::MAX.unsigned_abs(), "locks_bad_token")?.ok_or_else(missing)
    }

    fn slot(&self) -> Result<u32, LockFault> {
        Ok(number("slot", self.slot, 0..=LIMIT_MAX - 1, "locks_bad_slot")?.unwrap_or(0) as u32)
    }

    fn owner(&self) -> Result<Option<Cow<'a, str>>, LockFault> {
        let wrong = || fault("locks_bad_owner", "`owner` must have 1 to 256 bytes, and no control character");
        self.owner.map(|owner| label(owner).ok_or_else(wrong)).transpose()
    }
}

/// The name of a lock or an owner, if it is valid.
fn label(json: &str) -> Option<Cow<'_, str>> {
    text(json).filter(|text| (1..=LOCK_NAME_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control))
}

fn number(
    name: &str,
    json: Option<&str>,
    range: RangeInclusive<u64>,
    reason: &'static str,
) -> Result<Option<u64>, LockFault> {
    let wrong = || fault(reason, format!("`{name}` must be a whole number from {} to {}", range.start(), range.end()));
    json.map(|json| json.parse().ok().filter(|number| range.contains(number)).ok_or_else(wrong)).transpose()
}
