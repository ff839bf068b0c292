//! Locks and semaphores: the operations in a POST, and the list of all permits.
//!
//! A call is a transaction on the keys that hold [permits](queen_model::permit), so it is one commit. Its errors have the form
//! of those of keys. An acquire with `maxWaitMs` may take several, in [`waiting`].

mod waiting;

use std::{borrow::Cow, rc::Rc, sync::Arc};

use queen_auth::{Operation, Resource};
use queen_model::{
    key::{KeyOp, KeyRange, KeyResult, KeyRow},
    permit::{self, Holder, PermitChange, PermitResult},
    request::{Failure, Request},
    transaction::{Rollback, TransactionOutcome, TransactionRequest},
};
use queen_wire::{
    durable::{KEY_BYTES_MAX, LockAction, LockOp, parse_locks},
    json::write::{Value, member},
    target::Query,
};

use self::waiting::Acquire;
use super::{
    Plan,
    keys::{error_reply, keys_disabled, over_quota, unavailable},
    paging::rows_wanted,
};
use crate::{
    http::handler::{
        ApiError, Call, Code, Edge, Frame, HandlerOutcome, HandlerResult, Reply, ResponseBuffer, Route, append_array,
    },
    shard::key_counters::{KeyOutcome, LockOpKind},
};

/// What the response needs from the request.
pub(super) enum LocksPlan {
    Operations(Vec<PlannedOp>),
    List,
}

pub(super) struct PlannedOp {
    kind: LockOpKind,
    name: Box<str>,
    /// Of an acquire.
    owner: Option<Arc<str>>,
    /// Of a renew or a release.
    slot: u32,
}

impl Edge {
    /// POST and GET locks.
    pub(crate) fn locks(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        let planned = match call.frame.route {
            _ if !self.grants.are_keys_enabled() => Err(keys_disabled()),
            Route::ListLocks => Ok((vec![plan_list(call)?], LocksPlan::List)),
            _ => match parse_locks(call.request.body, call) {
                Ok(ops) => match Acquire::of(&ops).filter(|_| !self.node.is_stopping()) {
                    Some(acquire) => return self.wait_for_permit(call, acquire),
                    None => plan_operations(call, ops),
                },
                Err(fault) => Err(error_reply(Code::LocksBadRequest, fault.reason, &fault.detail)),
            },
        };
        match planned {
            Ok((keys, _)) if keys.is_empty() => out.object(&call.frame, 200, |body| append_results(body, &[], &[])),
            Ok((keys, plan)) => {
                let mut request = TransactionRequest { tenant: call.tenant, keys, ..TransactionRequest::default() };
                call.guard.check_transaction(&mut request)?;
                return self.serve_from_store(call, Request::Transaction(Box::new(request)), Plan::Locks(plan));
            }
            Err(refusal) => out.reply(&call.frame, &refusal),
        }
        Ok(HandlerOutcome::Done)
    }
}

fn plan_operations(call: &Call<'_>, ops: Vec<LockOp<'_>>) -> Result<(Vec<KeyOp>, LocksPlan), Reply> {
    // A list would just leave the holders out, and so call the lock free.
    for op in ops.iter().filter(|op| call.guard.principal().is_some() && matches!(op.action, LockAction::Get)) {
        call.guard.check(Operation::Read, Resource::Key(permit::NAMESPACE, &permit::slot_key(&op.name, 0).key))?;
    }
    let (keys, planned) = ops.into_iter().map(plan_operation).unzip();
    Ok((keys, LocksPlan::Operations(planned)))
}

fn plan_operation(LockOp { name, action }: LockOp<'_>) -> (KeyOp, PlannedOp) {
    let shared = |owner: Option<Cow<'_, str>>| owner.map(|owner| Arc::<str>::from(&*owner));
    let us = |seconds: u64| seconds.cast_signed() * 1_000_000;
    let planned = |kind, owner, slot| PlannedOp { kind, name: Box::from(&*name), owner, slot };
    match action {
        LockAction::Acquire { ttl_s, owner, limit, .. } => {
            let (lock, owner) = (Arc::from(&*name), shared(owner));
            let change = PermitChange::Acquire {
                lock,
                limit,
                owner: owner.clone(),
                ttl_us: us(ttl_s),
                waits: false,
                waiters_ahead: 0,
            };
            (change.into_op(&name), planned(LockOpKind::Acquire, owner, 0))
        }
        LockAction::Renew { slot, token, ttl_s, owner } => {
            let change = PermitChange::Renew { slot, token, owner: shared(owner), ttl_us: us(ttl_s) };
            (change.into_op(&name), planned(LockOpKind::Renew, None, slot))
        }
        LockAction::Release { slot, token } => {
            (PermitChange::Release { slot, token }.into_op(&name), planned(LockOpKind::Release, None, slot))
        }
        LockAction::Get => (permit::read_holders(&name), planned(LockOpKind::Get, None, 0)),
    }
}

fn plan_list(call: &Call<'_>) -> Result<KeyOp, ApiError> {
    let text = |parameter| match call.parameter(parameter)? {
        Some(text) if text.len() > KEY_BYTES_MAX || text.contains('\0') => {
            let message = format!("`{parameter}` may have {KEY_BYTES_MAX} bytes, and no U+0000");
            Err(ApiError::bad_request(message))
        }
        text => Ok(text.map(|text| Arc::<str>::from(&*text))),
    };
    let (prefix, after) = (text("prefix")?.unwrap_or_default(), text("after")?);
    let limit = rows_wanted(&Query::new(call.request.query)).map_err(ApiError::bad_request)?;
    Ok(KeyOp::GetPrefix(KeyRange { namespace: permit::NAMESPACE.into(), prefix, after, limit, keys_only: false }))
}

impl LocksPlan {
    pub(super) fn write(&self, outcome: &TransactionOutcome, edge: &Edge, frame: &Frame, out: &mut ResponseBuffer) {
        let committed = match outcome {
            TransactionOutcome::Committed(committed) => committed,
            TransactionOutcome::RolledBack(rollback) => return out.reply(frame, &rolled_back(rollback)),
        };
        let Self::Operations(ops) = self else { return write_list(&committed.keys[0], frame, out) };
        edge.metrics.keys.count_locks(ops.iter().zip(&committed.keys).map(|(op, result)| match result {
            KeyResult::Permit(PermitResult::Refused(_)) => (op.kind, KeyOutcome::Rejected),
            _ => (op.kind, KeyOutcome::Applied),
        }));
        out.object(frame, 200, |body| append_results(body, ops, &committed.keys));
    }

    /// Reports that the store is unavailable or overloaded.
    pub(super) fn fail(&self, failure: &Failure, edge: &Edge, frame: &Frame, out: &mut ResponseBuffer) {
        if let Self::Operations(ops) = self {
            edge.metrics.keys.count_locks(ops.iter().map(|op| (op.kind, KeyOutcome::Failed)));
        }
        out.reply(frame, &failed(failure));
    }
}

fn failed(failure: &Failure) -> Reply {
    unavailable(failure, Code::LocksBadRequest, Code::KvUnavailable)
}

fn rolled_back(rollback: &Rollback) -> Reply {
    match rollback {
        Rollback::StorageQuota { is_reserved } => over_quota(*is_reserved),
        // Nothing in the call is required, so only the placement of its names can still stand in the way.
        _ => error_reply(Code::LocksBadRequest, "locks_placement", "the locks of this call are not stored together"),
    }
}

fn append_results(body: &mut Vec<u8>, ops: &[PlannedOp], results: &[KeyResult]) {
    append_array(body, "results", ops.iter().zip(results).enumerate(), |body, (index, (op, result))| {
        member(body, "index").number(index as u64);
        member(body, "op").plain(op.kind.as_str());
        member(body, "name").text(&op.name);
        match result {
            KeyResult::Permit(result) => append_change(body, op, result),
            KeyResult::Page { rows, truncated, .. } => append_holders(body, rows, *truncated),
            _ => unreachable!("the result matches the operation"),
        }
    });
}

/// Appends the result of an acquire, a renew or a release.
fn append_change(body: &mut Vec<u8>, op: &PlannedOp, result: &PermitResult) {
    let is_acquire = op.kind == LockOpKind::Acquire;
    let verdict = match op.kind {
        LockOpKind::Acquire => "acquired",
        LockOpKind::Renew => "renewed",
        LockOpKind::Release | LockOpKind::Get => "released",
    };
    member(body, verdict).boolean(!matches!(result, PermitResult::Refused(_)));
    match *result {
        PermitResult::Granted { slot, token, already } => {
            if already {
                member(body, "already").boolean(true);
            }
            member(body, "slot").number(slot.into());
            member(body, "token").number(token);
            if is_acquire {
                member(body, "owner").or_null(op.owner.as_deref(), Value::text);
            }
            member(body, "guard").object(|body| {
                member(body, "op").plain("check");
                member(body, "ns").plain(permit::NAMESPACE);
                member(body, "key").text(&permit::slot_key(&op.name, slot).key);
                member(body, "expect").number(token);
                member(body, "required").boolean(true);
            });
        }
        PermitResult::Released => member(body, "slot").number(op.slot.into()),
        PermitResult::Refused(ref holders) => {
            member(body, "reason").plain(if is_acquire { "held" } else { "lost" });
            if !is_acquire {
                member(body, "slot").number(op.slot.into());
            }
            append_array(body, "holders", holders, append_owner);
        }
    }
}

/// Appends the result of a get.
fn append_holders(body: &mut Vec<u8>, rows: &[KeyRow], truncated: bool) {
    let mut holders: Vec<_> = rows.iter().filter_map(Holder::of).collect();
    holders.sort_unstable_by_key(|holder| holder.slot);
    member(body, "held").boolean(!holders.is_empty());
    append_array(body, "holders", &holders, append_holder);
    if truncated {
        member(body, "truncated").boolean(true);
    }
}

fn write_list(page: &KeyResult, frame: &Frame, out: &mut ResponseBuffer) {
    let KeyResult::Page { rows, truncated, next_after } = page else { unreachable!("a page was asked for") };
    let permits = rows.iter().filter_map(|row| Some((row.key.split_once('#')?.0, Holder::of(row)?)));
    out.object(frame, 200, |body| {
        append_array(body, "rows", permits, |body, (name, holder)| {
            member(body, "name").text(name);
            append_holder(body, &holder);
        });
        member(body, "truncated").boolean(*truncated);
        member(body, "nextAfter").or_null(next_after.as_deref(), Value::text);
    });
}

fn append_owner(body: &mut Vec<u8>, holder: &Holder) {
    member(body, "slot").number(holder.slot.into());
    member(body, "owner").or_null(holder.owner.as_deref(), Value::text);
}

fn append_holder(body: &mut Vec<u8>, holder: &Holder) {
    append_owner(body, holder);
    member(body, "token").number(holder.token);
    member(body, "since").time_with_us(holder.since_us);
    member(body, "expiresAt").or_null(holder.expires_us, Value::time_with_us);
    member(body, "renewedAt").time_with_us(holder.renewed_us);
}
