//! The routes of timers, and what they share with the timers of a transaction.
//!
//! A call that schedules or cancels is a transaction without messages. [`ops`] converts its operations and renders their
//! results, and [`read`] has the peek and the list. Errors have the form of those of keys.

mod ops;
mod read;

use std::{rc::Rc, sync::Arc};

use queen_contracts::Feature;
use queen_ids::TenantId;
use queen_listener::net::requests::Reservation;
use queen_model::{
    kafka::request::{TopicRequest, TopicWait},
    request::{Answer, Failure, Request},
    timer::{PendingTimers, TimerResult},
    transaction::{Rollback, TransactionOutcome, TransactionRequest},
};
use queen_wire::{
    body::Context,
    durable::{Schedule, TimerAction, TimerFault, TimerOp, TimerReason, parse_timers},
    target::Query,
};

pub(super) use self::{ops::PlannedTimers, read::TimerReadPlan};
use super::{Plan, keys::error_reply};
use crate::{
    http::{
        handler::{ApiError, Call, Code, Edge, HandlerResult, Reply, ResponseBuffer, Route, append_array},
        ignored::ignored_line,
    },
    shard::{gate::Admission, protocol::payload_of, quotas::storage_exceeded},
};

/// What the response needs from the request.
pub(super) struct TimersPlan {
    ops: PlannedTimers,
    /// Whether the response is the result of the only operation, and not a list.
    is_single: bool,
    _memory: Reservation,
}

/// Why operations on timers are not served.
pub(super) struct TimerRefusal {
    pub(super) code: Code,
    /// The exact cause, in a word.
    reason: &'static str,
    pub(super) detail: String,
}

impl TimerRefusal {
    fn reply(&self) -> Reply {
        match self.code {
            Code::Forbidden => ApiError::new(self.code, self.detail.clone()).into(),
            code => error_reply(code, self.reason, &self.detail),
        }
    }

    /// The store did not serve a request.
    fn failed(error: ApiError) -> Self {
        let code = match error.code {
            Code::BadRequest => Code::TimersBadRequest,
            Code::Forbidden | Code::QueueFull => error.code,
            _ => Code::TimersUnavailable,
        };
        Self { code, reason: error.code.word(), detail: error.message }
    }

    /// The tenant's timers would amount to more than they may.
    pub(super) fn over_limit(wanted: PendingTimers, limit: PendingTimers) -> Self {
        let (reason, detail) = if wanted.count > limit.count {
            ("timers_too_many", format!("the tenant may have {} pending timers (QUEEN_TIMERS_MAX)", limit.count))
        } else {
            ("timers_too_many_bytes", format!("the tenant's timers may have {} bytes (maxStoredBytes)", limit.bytes))
        };
        Self { code: Code::TimerLimitExceeded, reason, detail }
    }
}

impl From<&TimerFault> for TimerRefusal {
    fn from(fault: &TimerFault) -> Self {
        let code = match fault.reason {
            TimerReason::PayloadTooLarge => Code::PayloadTooLarge,
            TimerReason::Horizon => Code::TimerHorizonExceeded,
            _ => Code::TimersBadRequest,
        };
        Self { code, reason: fault.reason.as_str(), detail: fault.detail.clone() }
    }
}

impl Edge {
    /// POST timers, and DELETE of one timer.
    pub(crate) fn timers(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        let reply = match self.plan_timers(call) {
            Ok((request, plan)) if request.timers.ops.is_empty() => plan.results(&[]),
            Ok((mut request, plan)) => {
                let admission = match self.admit_transaction(call, &mut request, call.request.body.len()) {
                    Err(error) if error.code == Code::TimersDisabled => {
                        return Ok(call.reply(out, &error_reply(error.code, "switched_off", &error.message)));
                    }
                    admitted => admitted?,
                };
                if !self.must_confirm(&plan.ops) {
                    return self.serve_write(
                        call,
                        admission,
                        Request::Transaction(Box::new(request)),
                        Plan::Timers(plan),
                    );
                }
                let edge = Rc::clone(self);
                return Ok(call.respond_with_items(request.timers.ops.len(), async move {
                    let outcome = edge.confirm_and_commit(admission, request, &plan.ops).await;
                    Ok(outcome.map_or_else(|refusal| refusal.reply(), |outcome| plan.reply(&outcome)))
                }));
            }
            Err(refusal) => refusal.reply(),
        };
        Ok(call.reply(out, &reply))
    }

    fn plan_timers(&self, call: &Call<'_>) -> Result<(TransactionRequest, TimersPlan), TimerRefusal> {
        let is_single = call.frame.route == Route::CancelTimer;
        let mut request = TransactionRequest { tenant: call.tenant, ..TransactionRequest::default() };
        let parsed = if is_single { cancel_in_path(call) } else { parse_timers(call.request.body, call) };
        let mut parsed = parsed.map_err(|fault| TimerRefusal::from(&fault))?;
        self.ignore_unusable_headers(&mut parsed, call);
        let memory =
            PlannedTimers::reserve(&parsed, call.request.body, &self.requests).map_err(TimerRefusal::failed)?;
        let (producer, depth_max) = (call.producer(), call.depth_max());
        let planned = queen_coop::pausable(|| PlannedTimers::new(parsed, producer, depth_max));
        let (ops, planned) = planned.map_err(|fault| TimerRefusal::from(&fault))?;
        request.timers.ops = ops;
        Ok((request, TimersPlan { ops: planned, is_single, _memory: memory }))
    }

    /// Names headers of the wrong shape, and drops and names all while the store cannot have them.
    pub(super) fn ignore_unusable_headers(&self, ops: &mut [TimerOp<'_>], call: &Call<'_>) {
        let (mut any_malformed, mut any_dropped) = (false, false);
        for op in ops {
            if let TimerAction::Schedule(Schedule { headers, .. }) = &mut op.action {
                any_malformed |= headers.is_none();
                any_dropped |=
                    headers.take_if(|it| !it.is_empty() && !self.has_feature(Feature::TimerHeaders)).is_some();
            }
        }
        if any_malformed {
            call.members_ignored(&["headers"]);
        }
        if any_dropped {
            call.add_header_lines(&ignored_line([
                "headers (timers need the store feature timer-headers for them)".into()
            ]));
        }
    }

    /// Whether the store has to be asked before these timers may be scheduled.
    pub(super) fn must_confirm(&self, timers: &PlannedTimers) -> bool {
        timers.has_schedules() && (!self.has_feature(Feature::Timers) || !timers.encrypted_for().is_empty())
    }

    /// Commits a request with timers, once the store has confirmed that they may be scheduled.
    pub(super) async fn confirm_and_commit(
        &self,
        admission: Admission,
        request: TransactionRequest,
        timers: &PlannedTimers,
    ) -> Result<TransactionOutcome, TimerRefusal> {
        let unknown = || ApiError::new(Code::StoreUnavailable, "the store cannot tell whether it may have timers");
        if !self.confirm_feature(Feature::Timers).await.ok_or_else(|| TimerRefusal::failed(unknown()))? {
            let detail = format!("the store feature `timers` is off: {}", Feature::Timers.remedy());
            return Err(TimerRefusal { code: Code::TimersDisabled, reason: "feature_off", detail });
        }
        for queue in timers.encrypted_for() {
            if self.encrypts(request.tenant, queue).await.map_err(TimerRefusal::failed)? {
                let detail = format!("the broker encrypts the queue {queue:?}: send the payload without `encrypted`");
                return Err(TimerRefusal::from(&TimerFault::new(TimerReason::Field, detail)));
            }
        }
        let answer =
            self.write_log(admission, Request::Transaction(Box::new(request))).await.map_err(TimerRefusal::failed)?;
        Ok(payload_of!(Answer::Transaction, answer))
    }

    /// Whether this broker encrypts what is stored in a queue.
    async fn encrypts(&self, tenant: TenantId, queue: &Arc<str>) -> Result<bool, ApiError> {
        if !self.has_feature(Feature::Encryption) || self.store_figures().await.encryption.present.is_none() {
            return Ok(false);
        }
        let request = TopicRequest { tenant, name: Arc::clone(queue), seen: 0, wait: TopicWait::Refresh };
        let answer = self.ask_log(Request::Topic(request)).await?;
        Ok(matches!(answer, Answer::Topic(Some(topic)) if topic.row.options.encryption_enabled))
    }
}

/// The operation of a DELETE.
fn cancel_in_path<'r>(call: &Call<'r>) -> Result<Vec<TimerOp<'r>>, TimerFault> {
    let name = call.timer_name()?;
    let transaction_id = Query::new(call.request.query).once("txn")?;
    let (queue, key) = (name.queue.to_string().into(), name.key.to_string().into());
    Ok(vec![TimerOp { queue, key, action: TimerAction::Cancel(transaction_id) }])
}

/// The response to a request that the store did not serve.
pub(super) fn failed(failure: &Failure) -> Reply {
    TimerRefusal::failed(ApiError::failed(failure)).reply()
}

impl TimersPlan {
    pub(super) fn reply(&self, outcome: &TransactionOutcome) -> Reply {
        match outcome {
            TransactionOutcome::Committed(committed) => self.results(&committed.timers),
            TransactionOutcome::RolledBack(Rollback::TimerLimit { wanted, limit }) => {
                TimerRefusal::over_limit(*wanted, *limit).reply()
            }
            TransactionOutcome::RolledBack(Rollback::StorageQuota { is_reserved }) => {
                storage_exceeded(*is_reserved).into()
            }
            TransactionOutcome::RolledBack(_) => error_reply(
                Code::TimersBadRequest,
                "timers_placement",
                "the queues of this call are not stored together",
            ),
        }
    }

    fn results(&self, results: &[TimerResult]) -> Reply {
        Reply::object(200, |body| {
            if self.is_single {
                return self.ops.append_result(body, 0, &results[0]);
            }
            append_array(body, "results", results.iter().enumerate(), |body, (index, result)| {
                self.ops.append_result(body, index, result)
            });
        })
    }
}
