//! POST transaction: pushes, acks and operations on keys and timers, all or nothing.
//!
//! The results are a flat list: one for each message and each ack in the order of the request, then one for each
//! operation on keys, then those on timers. Everything that can be wrong has the same form, whatever its status:
//! `{"transactionId","success":false,"reason","error","results":[]}`.

use std::{borrow::Cow, collections::HashMap, rc::Rc, sync::Arc};

use queen_coop as coop;
use queen_ids::TenantId;
use queen_model::{
    clearance::Clearance,
    id::Uuid,
    request::{AckRefusal, AckRequest, AckStatus, Failure, Pushed, Request},
    row::QUEUE_MODE,
    timer::PendingTimers,
    transaction::{Committed, Receipt, Rollback, TransactionOutcome, TransactionRequest},
};
use queen_wire::{
    binary::Form,
    body::BodyError,
    durable::{KeyReason, Step, Transaction, TransactionFault, parse_transaction},
    json::write::{Value, append_string, element, member},
};
use ring::digest::{Context, SHA256};

use super::{
    Plan,
    ack::to_log_ack,
    binary::BinaryBody,
    keys::{PlannedOps, append_lost},
    lock_break::LockBreak,
    new_id,
    push::{self, Message, PushPlan},
    queue_ids::parse_queue_ids,
    timers::{PlannedTimers, TimerRefusal},
};
use crate::{
    http::handler::{ApiError, Call, Code, Edge, Frame, HandlerOutcome, HandlerResult, Reply, ResponseBuffer},
    shard::{
        error::QUEUE_FULL_RETRY_S,
        gate::{Admission, DurableWrite, Write},
        key_counters::KeyOutcome,
        quotas::storage_exceeded,
    },
};

/// What the response to a transaction needs from the request.
pub(super) struct TransactionPlan {
    id: Uuid,
    steps: Vec<PlannedStep>,
    pub(super) pushes: PushPlan,
    /// The transaction ids of the acks, as concatenated JSON strings.
    ack_ids: Vec<u8>,
    keys: PlannedOps,
    timers: PlannedTimers,
    /// Whether the results of messages have their offsets, as they do with `ifQueueIds`.
    shows_offsets: bool,
}

/// A request to the log, and what its response needs.
type Planned = (TransactionRequest, TransactionPlan);

/// A message or an ack.
enum PlannedStep {
    Push,
    Ack {
        /// Index of its group's acks in the request to the log.
        request: usize,
        /// End of its transaction id in `ack_ids`.
        id_end: usize,
    },
}

impl Edge {
    pub(crate) fn transaction(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        let binary = BinaryBody::of(call, Form::Transaction, self)?;
        let (parsed, body_bytes) = match &binary {
            Some(binary) => (binary.unpacked.transaction(call)?, binary.bytes),
            None => (parse_transaction(call.request.body, call), call.request.body.len()),
        };
        if let Err(TransactionFault::Body(fault @ BodyError::Json(_))) = &parsed {
            return Err(ApiError::bad_request(fault));
        }
        let names = parsed.iter().flat_map(|parsed| scan(&parsed.steps)).filter_map(|step| match step {
            Step::Push(push) => Some(&*push.queue),
            Step::Ack(..) => None,
        });
        let growth_bytes = binary.as_ref().map_or(Ok(0), |binary| binary.check_growth(names, self))?;
        let timers = parsed.as_ref().ok().map(|parsed| &parsed.timers);
        let memory =
            timers.map(|timers| PlannedTimers::reserve(timers, call.request.body, &self.requests)).transpose()?;
        let planned = parsed.and_then(|mut transaction| {
            self.ignore_unusable_headers(&mut transaction.timers, call);
            let mut statuses = scan(&transaction.steps).filter_map(|step| match step {
                Step::Ack(_, ack) => ack.status.as_deref(),
                Step::Push(_) => None,
            });
            let unknown = coop::pausable(move || statuses.find(|status| AckStatus::known(status).is_none()));
            call.name_unknown_status(unknown.into_iter());
            let (tenant, body, producer) = (call.tenant, call.request.body, call.producer());
            let depth_max = self.node.config.json_depth_max;
            coop::pausable(|| {
                let receipt = is_sent_once(&transaction).then(|| receipt(tenant, body));
                plan(tenant, producer, transaction, receipt, depth_max)
            })
        });
        let (mut request, mut plan) = match planned {
            Ok(planned) => planned,
            Err(fault) => {
                return Ok(call.reply(out, &refusal(new_id(), &fault)));
            }
        };
        plan.pushes.growth_bytes = growth_bytes;
        plan.pushes.is_counted = binary.as_ref().is_some_and(|binary| binary.unpacked.wants_counts());
        let admission = match self.admit_transaction(call, &mut request, body_bytes) {
            Err(ApiError { code: code @ (Code::KvDisabled | Code::TimersDisabled), message, .. }) => {
                return Ok(call.reply(out, &failure(plan.id, Some(code), code.word(), &message, |_| {})));
            }
            admitted => admitted?,
        };
        call.name_unused_delay(request.acks.iter().flat_map(|acks| &acks.acks));
        let has_riders = !request.keys.is_empty() || !request.timers.ops.is_empty();
        if plan.steps.is_empty() && !has_riders && request.leases.is_empty() {
            plan.write(&TransactionOutcome::Committed(Committed::default()), self, &call.frame, out);
            return Ok(HandlerOutcome::Done);
        }
        request.acks.iter_mut().for_each(|acks| self.fit_errors(acks));
        let lock_break = LockBreak::of(call, &request.keys);
        if self.must_confirm(&plan.timers) {
            let edge = Rc::clone(self);
            return lock_break.attach(Ok(call.respond_with_items(super::items_of_transaction(&request), async move {
                let _memory = memory;
                let outcome = edge.confirm_and_commit(admission, request, &plan.timers).await;
                Ok(outcome.map_or_else(|refusal| of_timers(plan.id, &refusal), |outcome| plan.reply(&outcome, &edge)))
            })));
        }
        let plan = Plan::Transaction { plan: Box::new(plan), _timers_memory: memory };
        lock_break.attach(self.serve_write(call, admission, Request::Transaction(Box::new(request)), plan))
    }

    /// Takes a transaction through the gate, and gives it the limit for pending timers.
    pub(super) fn admit_transaction(
        &self,
        call: &Call<'_>,
        request: &mut TransactionRequest,
        body_bytes: usize,
    ) -> Result<Admission, ApiError> {
        let write = DurableWrite::of_transaction(request);
        request.timers.limit = write.has_schedules.then(|| {
            let bytes = self.grants.durable_limits_of(call.tenant).and_then(|limits| limits.max_stored_bytes);
            PendingTimers { count: self.node.config.timers_max, bytes: bytes.unwrap_or(u64::MAX) }
        });
        self.admit(call.writer(body_bytes), Write::Durable(write), || call.guard.check_transaction(request))
    }
}

/// Goes through steps and spends for them. There may be megabytes, which no cache holds.
fn scan<'s, 'a>(steps: &'s [Step<'a>]) -> impl Iterator<Item = &'s Step<'a>> {
    steps.iter().inspect(|_| coop::spend_bytes(size_of::<Step<'_>>()))
}

/// Whether no client sends the same transaction twice and means two: it has an id of a message, or acknowledges what it
/// has leased.
fn is_sent_once(transaction: &Transaction<'_>) -> bool {
    scan(&transaction.steps).any(|step| match step {
        Step::Push(push) => push.transaction_id.is_some(),
        Step::Ack(_, ack) => {
            !transaction.leases.is_empty() || ack.lease_id.as_ref().is_some_and(|lease| !lease.is_empty())
        }
    })
}

/// Identifies a transaction by its tenant and its body.
pub(super) fn receipt(tenant: TenantId, body: &[u8]) -> Receipt {
    let mut digest = Context::new(&SHA256);
    digest.update(&tenant.0);
    for step in body.chunks(coop::STEP_BYTES / 4) {
        digest.update(step);
        coop::spend_hashed(step.len());
    }
    Uuid(*digest.finish().as_ref().first_chunk().expect("a digest has 32 bytes"))
}

/// Divides a transaction into the parts that the log takes: messages by partition, and acks by consumer group.
fn plan(
    tenant: TenantId,
    producer: Option<&str>,
    transaction: Transaction<'_>,
    receipt: Option<Receipt>,
    depth_max: u32,
) -> Result<Planned, TransactionFault> {
    let queue_ids = parse_queue_ids(&transaction.queue_ids)?;
    let (keys, planned_keys) = PlannedOps::new(transaction.keys)?;
    let (timer_ops, timers) = PlannedTimers::new(transaction.timers, producer, depth_max)?;
    let messages: Vec<_> = scan(&transaction.steps)
        .filter_map(|step| match step {
            Step::Push(push) => Some(push),
            Step::Ack(..) => None,
        })
        .collect();
    let messages = messages.iter().map(|push| Message {
        queue: &push.queue,
        partition: &push.partition,
        id: push.transaction_id.as_deref(),
        trace: push.trace_id.as_deref().and_then(Uuid::parse),
        payload: push.payload.as_bytes(),
        headers: push.headers,
        kafka_time_ms: push.kafka_time_ms,
    });
    let (pushes, planned_pushes) = push::plan(messages, producer, &queue_ids);

    let (mut acks, mut by_group, mut ack_ids) = (Vec::new(), HashMap::new(), Vec::new());
    let mut steps = Vec::with_capacity(transaction.steps.len());
    for step in transaction.steps {
        coop::spend_bytes(size_of_val(&step));
        steps.push(match step {
            Step::Push(_) => PlannedStep::Push,
            Step::Ack(group, ack) => {
                let group = group.unwrap_or(Cow::Borrowed(QUEUE_MODE));
                let request = *by_group.entry(group).or_insert_with_key(|group| {
                    acks.push(AckRequest {
                        tenant,
                        group: Arc::from(&**group),
                        acks: Vec::new(),
                        clearance: Clearance::default(),
                    });
                    acks.len() - 1
                });
                append_string(&mut ack_ids, ack.transaction_id.as_deref().unwrap_or_default());
                acks[request].acks.push(to_log_ack(ack));
                PlannedStep::Ack { request, id_end: ack_ids.len() }
            }
        });
    }
    let leases = transaction.leases.iter().map(|lease| Uuid::parse(lease)).collect();
    let mut request = TransactionRequest { tenant, pushes, acks, leases, keys, receipt, ..Default::default() };
    request.timers.ops = timer_ops;
    let (id, shows_offsets) = (new_id(), !queue_ids.is_empty());
    Ok((
        request,
        TransactionPlan { id, steps, pushes: planned_pushes, ack_ids, keys: planned_keys, timers, shows_offsets },
    ))
}

/// The response to a transaction that is not valid.
fn refusal(id: Uuid, fault: &TransactionFault) -> Reply {
    let fault = match fault {
        TransactionFault::Body(fault) => {
            return failure(id, Some(Code::BadRequest), "bad_request", &fault.to_string(), |_| {});
        }
        TransactionFault::Timers(fault) => return of_timers(id, &fault.into()),
        TransactionFault::Keys(fault) => fault,
    };
    match fault.reason {
        reason if reason.is_too_large() => {
            failure(id, Some(Code::PayloadTooLarge), "payload_too_large", &fault.detail, |_| {})
        }
        KeyReason::Condition | KeyReason::PrefixInTransaction | KeyReason::TooManyOps | KeyReason::TooManyKeys => {
            failure(id, Some(Code::BadRequest), "bad_request", &fault.detail, |_| {})
        }
        // Clients know all other mistakes in operations on keys as a transaction that was rolled back.
        reason => failure(id, None, "bad_request", reason.as_str(), |body| member(body, "detail").text(&fault.detail)),
    }
}

/// The response to a transaction whose timers are refused.
fn of_timers(id: Uuid, refusal: &TimerRefusal) -> Reply {
    failure(id, Some(refusal.code), refusal.code.word(), &refusal.detail, |_| {})
}

/// The response to a transaction that was not committed: an error, or a 200 if there is no code. `append` adds members.
fn failure(id: Uuid, code: Option<Code>, reason: &str, error: &str, append: impl FnOnce(&mut Vec<u8>)) -> Reply {
    let reply = Reply::with_code(code, |body| {
        member(body, "transactionId").plain(id.text());
        member(body, "success").boolean(false);
        member(body, "reason").plain(reason);
        member(body, "error").text(error);
        if let Some(code) = code {
            member(body, "code").plain(code.word());
        }
        append(body);
        member(body, "results").elements(|_| {});
    });
    if code == Some(Code::QueueFull) { Reply { retry_after_s: Some(QUEUE_FULL_RETRY_S), ..reply } } else { reply }
}

impl TransactionPlan {
    pub(super) fn write(&self, outcome: &TransactionOutcome, edge: &Edge, frame: &Frame, out: &mut ResponseBuffer) {
        self.count(outcome, edge);
        match outcome {
            TransactionOutcome::Committed(committed) => out.with_body(frame, 200, |body| self.render(committed, body)),
            TransactionOutcome::RolledBack(rollback) => out.reply(frame, &self.rolled_back(rollback)),
        }
    }

    /// As [`PushPlan::free`].
    pub(super) fn free(self, outcome: TransactionOutcome) {
        if let TransactionOutcome::Committed(committed) = outcome {
            self.pushes.free(committed.pushes);
        }
    }

    /// The complete response, for a task.
    fn reply(&self, outcome: &TransactionOutcome, edge: &Edge) -> Reply {
        self.count(outcome, edge);
        match outcome {
            TransactionOutcome::Committed(committed) => {
                let mut body = Vec::new();
                self.render(committed, &mut body);
                Reply::json(200, body)
            }
            TransactionOutcome::RolledBack(rollback) => self.rolled_back(rollback),
        }
    }

    fn count(&self, outcome: &TransactionOutcome, edge: &Edge) {
        edge.metrics.transaction(matches!(outcome, TransactionOutcome::Committed(_)));
        match outcome {
            TransactionOutcome::Committed(committed) => {
                let pushed = committed.pushes.iter().flat_map(|part| &part.messages);
                let queued = pushed.filter(|message| matches!(message, Pushed::Queued { .. })).count();
                edge.metrics.durable_pushed(queued as u64);
                edge.metrics.counters_mut().durable_acked +=
                    committed.acks.iter().map(|acks| acks.len() as u64).sum::<u64>();
                self.keys.count(&committed.keys, &edge.metrics.keys);
            }
            TransactionOutcome::RolledBack(rollback) => self.keys.count_rollback(rollback, &edge.metrics.keys),
        }
    }

    /// Reports that the store is unavailable or overloaded, or that a queue is full. Clients send the transaction again then.
    /// If it was committed all the same, its receipt says so.
    pub(super) fn fail(&self, fault: &Failure, edge: &Edge, frame: &Frame, out: &mut ResponseBuffer) {
        self.keys.count_all(KeyOutcome::Failed, &edge.metrics.keys);
        let error = ApiError::failed(fault);
        let reason = if error.code == Code::QueueFull { error.code.word() } else { "db_error" };
        out.reply(frame, &failure(self.id, Some(error.code), reason, &error.message, |_| {}));
    }

    fn render(&self, committed: &Committed, body: &mut Vec<u8>) {
        let mut pushed = self.pushes.results(&committed.pushes).flatten();
        let mut acked: Vec<_> = committed.acks.iter().map(|acks| acks.iter()).collect();
        let mut id_start = 0;
        Value::new(body).object(|body| {
            member(body, "transactionId").plain(self.id.text());
            member(body, "success").boolean(true);
            if self.pushes.is_counted {
                let counts = self.pushes.counts(&committed.pushes);
                member(body, "pushed").number(counts.queued);
                member(body, "duplicate").number(counts.duplicate);
                member(body, "acked").number(committed.acks.iter().map(|acks| acks.len() as u64).sum());
            }
            member(body, "results").elements(|body| {
                for (index, step) in self.steps.iter().enumerate().take_while(|_| !self.pushes.is_counted) {
                    element(body).object(|body| {
                        member(body, "index").number(index as u64);
                        match step {
                            PlannedStep::Push => {
                                let message = pushed.next().expect("every message has a result");
                                member(body, "type").plain("push");
                                member(body, "success").boolean(true);
                                message.append_transaction_id(member(body, "transactionId"));
                                member(body, "messageId").plain(message.id.text());
                                member(body, "queueName").json(message.queue);
                                // Of a request that was sent before, offsets are only known where ids are.
                                if self.shows_offsets && message.id != Uuid::default() {
                                    member(body, "offset").number(message.offset);
                                }
                                if message.is_duplicate {
                                    member(body, "duplicate").boolean(true);
                                }
                                message.append_routing(body);
                            }
                            PlannedStep::Ack { request, id_end } => {
                                let acked = acked[*request].next().expect("every ack has a result");
                                member(body, "type").plain("ack");
                                member(body, "success").boolean(true);
                                member(body, "transactionId").json(&self.ack_ids[id_start..*id_end]);
                                id_start = *id_end;
                                member(body, "error").null();
                                member(body, "dlq").boolean(acked.result.is_ok_and(|success| success.dead));
                            }
                        }
                    });
                }
                self.keys.append_to_transaction(body, self.steps.len(), &committed.keys);
                self.timers.append_to_transaction(body, self.steps.len() + committed.keys.len(), &committed.timers);
            });
        });
    }

    /// The response to a valid transaction that was rolled back.
    fn rolled_back(&self, rollback: &Rollback) -> Reply {
        let (reason, index, why) = match rollback {
            Rollback::Duplicate { part, message } => {
                let message = self.pushes.position(*part, *message).expect("the part has this message");
                let why = "a message with this transactionId is stored already".to_owned();
                ("duplicate", self.index_of(|step| matches!(step, PlannedStep::Push), message), why)
            }
            Rollback::QueueGone { part } => {
                let message = self.pushes.position(*part, 0).expect("a part has a message");
                let why = "the queue of a message is gone, or has another id than `ifQueueIds` says".to_owned();
                (Code::QueueNotFound.word(), self.index_of(|step| matches!(step, PlannedStep::Push), message), why)
            }
            Rollback::Ack { request, ack, refusal } => {
                let reason = match refusal {
                    // Clients know this word for a malformed ack too. The text names the member.
                    AckRefusal::NoPartitionId | AckRefusal::NoTransactionId | AckRefusal::Unavailable => "db_error",
                    _ => "ack_rejected",
                };
                let is_of_request =
                    |step: &PlannedStep| matches!(step, PlannedStep::Ack { request: own, .. } if own == request);
                (reason, self.index_of(is_of_request, *ack), refusal.to_string())
            }
            Rollback::Lease { .. } => ("ack_rejected", None, "a required lease is invalid or expired".to_owned()),
            Rollback::Key { op, written } => {
                return failure(self.id, None, "kv_precondition", "kv_precondition_failed", |body| {
                    member(body, "ok").boolean(false);
                    append_lost(body, self.steps.len() + op, written);
                });
            }
            Rollback::Placement { name } => {
                ("placement", None, format!("{name:?} is not stored together with the names before it"))
            }
            Rollback::LetterBytes { bytes_max } => {
                let why = format!(
                    "the acks make more than {bytes_max} bytes of dead letters (a quarter of QUEEN_LOG_CACHE_BYTES)"
                );
                ("bad_request", None, why)
            }
            Rollback::TimerLimit { wanted, limit } => {
                return of_timers(self.id, &TimerRefusal::over_limit(*wanted, *limit));
            }
            Rollback::StorageQuota { is_reserved } => {
                let ApiError { code, message, .. } = storage_exceeded(*is_reserved);
                return failure(self.id, Some(code), code.word(), &message, |_| {});
            }
            Rollback::Letter { .. } | Rollback::Refused { .. } => {
                unreachable!("the route takes no dead letters, and skips no duplicates")
            }
        };
        failure(self.id, None, reason, &format!("{why}; the transaction was rolled back"), |body| {
            if let Some(index) = index {
                member(body, "failedIndex").number(index as u64);
            }
        })
    }

    /// The place in the results of the nth step of a kind.
    fn index_of(&self, is_kind: impl Fn(&PlannedStep) -> bool, nth: usize) -> Option<usize> {
        self.steps.iter().enumerate().filter(|(_, step)| is_kind(step)).map(|(index, _)| index).nth(nth)
    }
}

#[cfg(test)]
mod tests {
    use queen_model::{
        id::message_id,
        key::{KeyRefusal, KeyResult, Written},
        request::{AckSuccess, Acked, PushPartResult},
    };

    use super::*;

    const ID: &str = "018f3a5b-7c00-7abc-8def-0123456789ab";

    /// Two messages of one partition around an ack of each of two groups, a message elsewhere, and a key.
    fn body() -> String {
        format!(
            r#"{{"operations":[{{"type":"push","queue":"q","transactionId":"a"}},
            {{"type":"ack","transactionId":"t\"","partitionId":"{ID}","leaseId":"{ID}","consumerGroup":"g"}},
            {{"type":"ack","transactionId":"u","partitionId":"{ID}"}},
            {{"type":"push","items":[{{"queue":"r","traceId":"{ID}"}},{{"queue":"q","traceId":"no","payload":[ 1 ]}}]}}],
            "kv":[{{"op":"delete","ns":"n","key":"k","required":true}}]}}"#
        )
    }

    fn planned(body: &str) -> (TransactionRequest, TransactionPlan) {
        let transaction = parse_transaction(body.as_bytes(), 8).expect("a transaction");
        let (request, plan) = plan(TenantId::DEFAULT, None, transaction, None, 8).expect("valid keys");
        (request, TransactionPlan { id: Uuid([0x11; 16]), ..plan })
    }

    fn text(body: Vec<u8>) -> String {
        String::from_utf8(body).expect("text")
    }

    #[test]
    fn steps_are_divided_by_partition_and_by_group() {
        let (request, _) = planned(&body());
        let parts: Vec<_> = request.pushes.iter().map(|part| (&*part.queue, part.records.len())).collect();
        assert_eq!(parts, [("q", 2), ("r", 1)]);
        let (first, second) = (request.pushes[0].records.get(0), request.pushes[0].records.get(1));
        assert_eq!((first.id, first.payload, first.trace), (Some(&b"a"[..]), &b"{}"[..], None));
        assert_eq!((second.id, second.payload, second.trace), (None, &b"[ 1 ]"[..], None));
        assert_eq!(request.pushes[1].records.get(0).trace, Uuid::parse(ID));
        let groups: Vec<_> = request.acks.iter().map(|acks| (&*acks.group, acks.acks.len())).collect();
        assert_eq!(groups, [("g", 1), (QUEUE_MODE, 1)]);
        assert_eq!(request.acks[0].acks[0].lease, Some(Uuid::parse(ID)));
    }

    #[test]
    fn results_are_flat_and_in_the_order_of_the_request() {
        let (_, plan) = planned(&body());
        let acked =
            |dead| vec![Acked { result: Ok(AckSuccess { dead, ..AckSuccess::default() }), lease_released: true }];
        let queued = |offset| Pushed::Queued { offset, stamp_us: 1_000 };
        let committed = Committed {
            pushes: vec![
                PushPartResult { number: 7, messages: vec![queued(4), queued(5)], ..Default::default() },
                PushPartResult {
                    number: 0,
                    messages: vec![Pushed::Duplicate { offset: 0, stamp_us: 0 }],
                    ..Default::default()
                },
            ],
            acks: vec![acked(true), acked(false)],
            keys: vec![KeyResult::Written(Written { refusal: None, value: Some(b"1"[..].into()), version: 3 })],
            ..Committed::default()
        };
        let mut body = Vec::new();
        plan.render(&committed, &mut body);
        let (first, last) = (message_id(7, 4, 1_000), message_id(7, 5, 1_000));
        let zero = Uuid::default();
        let results = [
            format!(
                r#"{{"index":0,"type":"push","success":true,"transactionId":"a","messageId":"{first}","queueName":"q"}}"#
            ),
            r#"{"index":1,"type":"ack","success":true,"transactionId":"t\"","error":null,"dlq":true}"#.to_owned(),
            r#"{"index":2,"type":"ack","success":true,"transactionId":"u","error":null,"dlq":false}"#.to_owned(),
            format!(
                r#"{{"index":3,"type":"push","success":true,"transactionId":"{zero}","messageId":"{zero}","queueName":"r","duplicate":true}}"#
            ),
            format!(
                r#"{{"index":4,"type":"push","success":true,"transactionId":"{last}","messageId":"{last}","queueName":"q"}}"#
            ),
            r#"{"index":5,"op":"delete","applied":true,"key":"k","value":1,"version":3,"opIndex":0,"type":"kv"}"#
                .to_owned(),
        ];
        let id = plan.id;
        let expected = format!(r#"{{"transactionId":"{id}","success":true,"results":[{}]}}"#, results.join(","));
        assert_eq!(text(body), expected);
    }

    #[test]
    fn a_rollback_says_why_and_where() {
        let (_, plan) = planned(&body());
        let lost = Written { refusal: Some(KeyRefusal::Absent), value: None, version: 0 };
        for (rollback, expected) in [
            (
                Rollback::Duplicate { part: 0, message: 1 },
                r#""reason":"duplicate","error":"a message with this transactionId is stored already; the transaction was rolled back","failedIndex":4"#,
            ),
            (
                Rollback::Ack { request: 1, ack: 0, refusal: AckRefusal::Lease },
                r#""reason":"ack_rejected","error":"invalid or expired lease; the transaction was rolled back","failedIndex":2"#,
            ),
            (
                Rollback::Lease { lease: 0 },
                r#""reason":"ack_rejected","error":"a required lease is invalid or expired; the transaction was rolled back""#,
            ),
            (
                Rollback::Key { op: 0, written: lost },
                r#""reason":"kv_precondition","error":"kv_precondition_failed","ok":false,"failedIndex":5,"kvReason":"absent","value":null,"version":0"#,
            ),
            (
                Rollback::Placement { name: "r".into() },
                r#""reason":"placement","error":"\"r\" is not stored together with the names before it; the transaction was rolled back""#,
            ),
        ] {
            let reply = plan.rolled_back(&rollback);
            let expected = format!(r#"{{"transactionId":"{}","success":false,{expected},"results":[]}}"#, plan.id);
            assert_eq!((reply.status, text(reply.body)), (200, expected));
        }
    }

    #[test]
    fn a_mistake_has_the_form_of_a_rollback() {
        let refused = |body: &str| {
            let fault = parse_transaction(body.as_bytes(), 8).expect_err(body);
            let reply = refusal(Uuid([0x11; 16]), &fault);
            let body = text(reply.body);
            assert!(body.contains(r#""success":false,"reason":""#) && body.ends_with(r#","results":[]}"#), "{body}");
            (reply.status, reply.code, body)
        };
        let (status, code, body) = refused("{}");
        assert_eq!((status, code), (400, Some(Code::BadRequest)));
        assert!(body.contains("`operations` is missing"), "{body}");
        let (status, _, body) = refused(r#"{"kv":[{"op":"getPrefix","ns":"n","prefix":"p"}]}"#);
        assert!(status == 400 && body.contains("prefix"), "{body}");
        let (status, code, body) = refused(r#"{"kv":[{"op":"put","ns":"n","key":"k","value":1}]}"#);
        assert_eq!((status, code), (200, None));
        assert!(body.contains(r#""error":"kv_expiry_not_specified""#), "{body}");
        let large =
            format!(r#"{{"kv":[{{"op":"put","ns":"n","key":"k","forever":true,"value":{}}}]}}"#, "1".repeat(65_537));
        assert_eq!(refused(&large).0, 413);
    }

    #[test]
    fn a_transaction_is_known_by_its_body_if_it_is_sent_only_once() {
        let once = |body: &str| is_sent_once(&parse_transaction(body.as_bytes(), 8).expect(body));
        assert!(once(r#"{"operations":[{"type":"push","queue":"q","transactionId":"t"}]}"#));
        assert!(once(r#"{"operations":[{"type":"ack","leaseId":"l"}]}"#));
        assert!(once(r#"{"operations":[{"type":"ack"}],"requiredLeases":["l"]}"#));
        assert!(!once(r#"{"operations":[{"type":"push","queue":"q"},{"type":"ack","leaseId":""}]}"#));
        assert!(!once(r#"{"operations":[{"type":"push","queue":"q"}],"requiredLeases":["l"]}"#));
        assert_eq!(receipt(TenantId::DEFAULT, b"a"), receipt(TenantId::DEFAULT, b"a"));
        assert_ne!(receipt(TenantId::DEFAULT, b"a"), receipt(TenantId::DEFAULT, b"b"));
        assert_ne!(receipt(TenantId::DEFAULT, b"a"), receipt(TenantId([7; 16]), b"a"));
    }
}
