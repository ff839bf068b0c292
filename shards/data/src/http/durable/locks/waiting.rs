//! An acquire with `maxWaitMs`: a task that stands in the [line](queen_contracts::lock_lines) of its lock, and tries when it is
//! its turn.
//!
//! An attempt always runs to its end. If the client has gone by then, or has lost its rights, the permit is taken back.

use std::{
    pin::pin,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::{Either, select};
use queen_contracts::{
    lock_lines::{LineAsk, LinePosition, Refusal, WaiterId},
    store::{StoreAnswer, StoreAsk, StoreProtocol},
};
use queen_fabric::port::Asked;
use queen_ids::TenantId;
use queen_model::{
    key::{KeyOp, KeyResult},
    permit::{self, PermitChange, PermitResult},
    request::{Answer, Failure, Request},
    transaction::{TransactionOutcome, TransactionRequest},
};
use queen_runtime as rt;
use queen_wire::durable::{LockAction, LockOp};

use super::{PlannedOp, append_results, failed, keys_disabled, rolled_back};
use crate::{
    http::{
        handler::{Call, Edge, Guard, HandlerOutcome, HandlerResult, Reply, Route},
        reply::StopSignal,
    },
    shard::{
        key_counters::{KeyOutcome, LockOpKind},
        protocol::payload_of,
    },
};

/// A shorter wait may be over before the first in line has seen who holds the permits. So it begins with an attempt of its own,
/// in case its owner does.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// An acquire that may wait.
pub(super) struct Acquire {
    lock: Arc<str>,
    limit: u32,
    owner: Option<Arc<str>>,
    ttl_us: i64,
    max_wait: Duration,
}

impl Acquire {
    /// The operation of a call, if it is one.
    pub(super) fn of(ops: &[LockOp<'_>]) -> Option<Self> {
        let [LockOp { name, action: LockAction::Acquire { ttl_s, owner, limit, max_wait_ms } }] = ops else {
            return None;
        };
        (*max_wait_ms > 0).then(|| Self {
            lock: Arc::from(&**name),
            limit: *limit,
            owner: owner.as_deref().map(Arc::from),
            ttl_us: ttl_s.cast_signed() * 1_000_000,
            max_wait: Duration::from_millis(*max_wait_ms),
        })
    }

    fn op(&self, waiters_ahead: u32) -> KeyOp {
        let (lock, owner, limit, ttl_us) = (Arc::clone(&self.lock), self.owner.clone(), self.limit, self.ttl_us);
        PermitChange::Acquire { lock, limit, owner, ttl_us, waits: true, waiters_ahead }.into_op(&self.lock)
    }
}

impl Edge {
    pub(super) fn wait_for_permit(self: &Rc<Self>, call: &Call<'_>, acquire: Acquire) -> HandlerResult {
        let (tenant, guard, until) = (call.tenant, call.guard.clone(), call.now + acquire.max_wait);
        let keys = vec![acquire.op(0)];
        guard.check_transaction(&mut TransactionRequest { tenant, keys, ..TransactionRequest::default() })?;
        guard.rely_on_permits(&acquire.lock, acquire.limit);
        let parked = self.park_permit(call.checked_tenant()?)?;
        let (edge, lock, owner) = (Rc::clone(self), Arc::clone(&acquire.lock), acquire.owner.clone());
        // Sent here, because tasks need not start in the order of their requests.
        let joined = self.ask_line(LineAsk::Join { tenant, lock, owner });
        let mut handled = call.respond_until_stopped(|stop| async move {
            edge.metrics.counters_mut().durable_parked += 1;
            let waiter = Waiter { edge: &edge, tenant, acquire, guard, stop, until };
            let reply = waiter.run(place_in(joined).await).await;
            edge.metrics.counters_mut().durable_parked -= 1;
            drop(parked);
            Ok(reply)
        });
        if let HandlerOutcome::Pending(pending) = &mut handled {
            pending.frame.route = Route::WaitingLock;
        }
        Ok(handled)
    }

    fn ask_line(&self, ask: LineAsk) -> Asked<StoreProtocol> {
        self.store.ask_for_report(StoreAsk::LockLine(Box::new(ask)))
    }
}

async fn place_in(asked: Asked<StoreProtocol>) -> LinePosition {
    *payload_of!(StoreAnswer::LockLine, asked.await.answer)
}

struct Waiter<'a> {
    edge: &'a Edge,
    tenant: TenantId,
    acquire: Acquire,
    guard: Guard,
    stop: StopSignal,
    until: Instant,
}

/// The outcome of an attempt, unless it ends the request with an error.
enum Attempt {
    Granted(PermitResult),
    Refused(Refusal),
}

impl Waiter<'_> {
    /// Waits, leaves the line, and returns the response.
    async fn run(&self, place: LinePosition) -> Reply {
        let waiter = place.waiter;
        let result = self.acquire(place).await;
        let outcome = match result {
            Ok(PermitResult::Refused(_)) => KeyOutcome::Rejected,
            Ok(_) => KeyOutcome::Applied,
            Err(_) => KeyOutcome::Failed,
        };
        place_in(self.edge.ask_line(LineAsk::Leave { waiter, has_permit: matches!(outcome, KeyOutcome::Applied) }))
            .await;
        let Acquire { lock, owner, .. } = &self.acquire;
        let op = PlannedOp { kind: LockOpKind::Acquire, name: Box::from(&**lock), owner: owner.clone(), slot: 0 };
        self.edge.metrics.keys.count_locks([(op.kind, outcome)].into_iter());
        match result {
            Ok(result) => Reply::object(200, |body| append_results(body, &[op], &[KeyResult::Permit(result)])),
            Err(error) => error,
        }
    }

    async fn acquire(&self, mut place: LinePosition) -> Result<PermitResult, Reply> {
        let tries_at_once = place.ahead < self.acquire.limit || self.acquire.max_wait < LONG_WAIT;
        let mut attempt = if tries_at_once { Some(self.attempt(place.ahead).await?) } else { None };
        // Only those who wait already keep their places through an outage.
        if let Some(Attempt::Refused(Err(failure))) = &attempt {
            return Err(failed(failure));
        }
        loop {
            let refusal = match attempt {
                Some(Attempt::Granted(granted)) => return Ok(granted),
                Some(Attempt::Refused(refusal)) => Some(refusal),
                None => None,
            };
            place = self.wait(place.waiter, refusal).await;
            self.guard.check_again()?;
            if !self.edge.grants.are_keys_enabled() {
                return Err(keys_disabled());
            }
            if self.stop.is_set() || Instant::now() >= self.until {
                let holders = place.refusal.map_err(|failure| failed(&failure))?;
                // Whoever has reported them may have a higher limit, and rights to more slots.
                let own = holders.iter().filter(|holder| holder.slot < self.acquire.limit);
                return Ok(PermitResult::Refused(own.cloned().collect()));
            }
            attempt = Some(self.attempt(place.ahead).await?);
        }
    }

    /// Returns when it is time to try again, or the wait has to end.
    async fn wait(&self, waiter: WaiterId, refusal: Option<Refusal>) -> LinePosition {
        let mut asked = self.edge.ask_line(LineAsk::Wait(waiter, refusal));
        let (stop, timeout) = (pin!(self.stop.wait()), pin!(rt::sleep_until(self.until)));
        if let Either::Left((reply, _)) = select(&mut asked, select(stop, timeout)).await {
            return *payload_of!(StoreAnswer::LockLine, reply.answer);
        }
        asked.cancel();
        place_in(asked).await
    }

    async fn attempt(&self, waiters_ahead: u32) -> Result<Attempt, Reply> {
        let result = match self.commit(vec![self.acquire.op(waiters_ahead)]).await {
            Ok(TransactionOutcome::Committed(mut committed)) => {
                payload_of!(KeyResult::Permit, committed.keys.remove(0))
            }
            Ok(TransactionOutcome::RolledBack(rollback)) => return Err(rolled_back(&rollback)),
            Err(failure) => return Ok(Attempt::Refused(Err(failure))),
        };
        Ok(match result {
            PermitResult::Refused(holders) => Attempt::Refused(Ok(holders.into())),
            PermitResult::Granted { slot, token, already: false } if self.stop.is_set() => {
                // If this fails, the permit expires.
                drop(self.commit(permit::take_back(&self.acquire.lock, slot, token)).await);
                Attempt::Refused(Ok(Arc::default()))
            }
            granted => Attempt::Granted(granted),
        })
    }

    async fn commit(&self, keys: Vec<KeyOp>) -> Result<TransactionOutcome, Failure> {
        let request = TransactionRequest { tenant: self.tenant, keys, ..TransactionRequest::default() };
        Ok(payload_of!(Answer::Transaction, self.edge.store.request(Request::Transaction(Box::new(request))).await?))
    }
}
