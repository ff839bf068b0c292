//! POST cycle: commits a runner's state, its output and the ack of its input as one transaction.
//!
//! A cycle that is sent again is recognized by its receipt, which is a digest of its body. A *flush* is different: it has no ack,
//! only deletes state, and pushes what that held. Two runners may send one for the same window, and two windows may have equal
//! ones. So it needs all its rows to be there, and its receipt is a digest of the first of them.

use std::{
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_auth::{Flow, Operation};
use queen_contracts::queries::reads::ReadStateStamps;
use queen_coop as coop;
use queen_listener::kafka::unix_ms;
use queen_model::{
    id::Uuid,
    request::{AckRefusal, AckStatus, Answer, ExtendRequest, Failure, Pushed, QueueIds, Request},
    stream::{Cycle, CycleAck, Progress, StateChange, StateOwner, StreamQuery, StreamStep},
    transaction::{Committed, Rollback, TransactionOutcome, TransactionRequest},
};
use queen_runtime as rt;
use queen_wire::{
    durable::streams::{CycleBody, STATE_VALUE_BYTES_MAX, StateOp, parse_cycle},
    json::write::member,
};

use super::{Caller, parse_id, unknown_query, unsuccessful};
use crate::{
    http::{
        durable::{
            items_of_parts,
            push::{self, Message, PushPlan},
            transaction::receipt,
        },
        handler::{ApiError, Call, Code, Edge, HandlerResult, Reply, append_array},
    },
    shard::{
        gate::{Admission, DurableWrite, Write, Writer},
        protocol::payload_of,
        quotas::storage_exceeded,
    },
};

/// How long a cycle without a lease may wait for a rate.
const UNLEASED_WAIT: Duration = Duration::from_secs(10);

/// The part of its lease that a waiting cycle leaves for its commit.
const COMMIT_MS: i64 = 500;

/// How often a waiting cycle tries again. An operator may have lifted the limit.
const RETRY_MS: u64 = 250;

/// What a cycle needs beside its transaction.
struct CyclePlan {
    owner: StateOwner,
    changes: Arc<[StateChange]>,
    /// The number of operations that they were sent as.
    state_ops: usize,
    pushes: PushPlan,
    items: usize,
    /// The ack's group, unless it is the query's own.
    group: Option<Arc<str>>,
    ack: Option<PlannedAck>,
}

struct PlannedAck {
    lease: Option<Uuid>,
    transaction_id: Option<Box<str>>,
    progress: Progress,
    count: u64,
}

impl Edge {
    pub(crate) fn commit_stream_cycle(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (tenant, producer, sent) = (call.tenant, call.producer(), call.request.body);
        let body = parse_cycle(sent, call).map_err(ApiError::bad_request)?;
        if body.has_skipped_items {
            call.value_ignored("push_items[].queue", "null", "an item without a queue is not pushed");
        }
        let status = body.ack.as_ref().and_then(|ack| ack.status.as_deref());
        if let Some(status) = status.filter(|status| AckStatus::known(status).is_none()) {
            call.value_ignored("status", status, "the messages are not completed, and come again");
        }
        let (mut request, plan) = coop::pausable(|| {
            let (mut request, plan) = plan(body, producer)?;
            // Changes of state alone may be repeated without harm, and two equal ones may be meant.
            request.receipt = (plan.ack.is_some() || plan.items > 0).then(|| receipt(tenant, sent));
            Ok::<_, ApiError>((TransactionRequest { tenant, ..request }, plan))
        })?;
        let mut write = DurableWrite::of_pushes(&request.pushes);
        write.usage.bytes += plan.state_bytes().cast_unsigned();
        let (edge, guard, group, bytes) = (Rc::clone(self), call.guard.clone(), plan.group.clone(), sent.len() as u64);
        let admit = move |request: &mut TransactionRequest| {
            let writer = Writer { tenant, quota: guard.quota(Flow::Produce).zip(Some(bytes)), now: Instant::now() };
            edge.admit(writer, Write::Durable(write), || {
                guard.check_transaction(request)?;
                guard.check_group(Operation::Read, group.as_deref())
            })
        };
        let (edge, caller) = (Rc::clone(self), Caller::of(call));
        let mut refusal = match admit(&mut request) {
            // A caller without the rights has nothing to wait for.
            Err(refusal) if refusal.code == Code::RateLimited && call.guard.checklist.require_named().is_ok() => {
                refusal
            }
            admitted => {
                let (admission, items) = (admitted?, items_of_parts(&request.pushes) + plan.changes.len());
                let commit = async move { edge.commit_cycle(admission, &caller, request, plan).await };
                return Ok(call.respond_with_items(items, commit));
            }
        };
        // A runner soon gives a refused cycle up, and its partition then stands still until the lease ends.
        let (Ok(permit), guard) = (self.park_permit(tenant), call.guard.clone()) else { return Err(refusal) };
        Ok(call.respond_until_stopped(|stop| async move {
            let (_permit, patience, since) = (permit, edge.patience(&caller, &plan).await?, Instant::now());
            loop {
                // `Retry-After` is rounded up.
                let least = Duration::from_secs(refusal.retry_after_s().map_or(0, |seconds| seconds - 1).into());
                if refusal.code != Code::RateLimited || since.elapsed() + least >= patience || !edge.requests.has_room()
                {
                    return Err(refusal);
                }
                let owed_ms = guard.quota(Flow::Produce).map(|quota| quota.charge(0, edge.now_ms()));
                let pause_ms = owed_ms.filter(|ms| (1..RETRY_MS).contains(ms)).unwrap_or(RETRY_MS);
                if rt::timeout(Duration::from_millis(pause_ms), stop.wait()).await.is_some() {
                    return Err(refusal);
                }
                // The gate would check the rights for all its queues each time.
                match edge.check_quota(guard.quota(Flow::Produce).as_ref()).and_then(|()| admit(&mut request)) {
                    Ok(admission) => return edge.commit_cycle(admission, &caller, request, plan).await,
                    Err(again) => refusal = again,
                }
            }
        }))
    }

    /// How long a cycle may wait for a rate.
    async fn patience(&self, caller: &Caller, plan: &CyclePlan) -> Result<Duration, ApiError> {
        let Some(PlannedAck { lease, .. }) = plan.ack else { return Ok(UNLEASED_WAIT) };
        let request = ExtendRequest { tenant: caller.tenant, lease, seconds: 0, clearance: caller.guard.clearance() };
        let until_us = payload_of!(Answer::Extended, self.ask_log(Request::Extend(request)).await?).until_us;
        Ok(Duration::from_millis((until_us.unwrap_or(0) / 1000 - unix_ms() - COMMIT_MS).max(0).unsigned_abs()))
    }

    async fn commit_cycle(
        &self,
        admission: Admission,
        caller: &Caller,
        mut request: TransactionRequest,
        plan: CyclePlan,
    ) -> Result<Reply, ApiError> {
        let (tenant, owner) = (caller.tenant, plan.owner);
        let Some(query) = self.stream_query(caller, owner.query).await? else { return Ok(unknown_query()) };
        self.check_partition(&caller.guard, tenant, owner.partition, &[Operation::Read]).await?;
        let has_limit = self.grants.durable_limits_of(tenant).is_some_and(|limits| limits.max_stored_bytes.is_some());
        let (mut growth_bytes, is_flush) = (plan.state_bytes(), plan.is_flush());
        if is_flush || has_limit && !plan.changes.is_empty() {
            let stamps = self.query(ReadStateStamps { owner, changes: Arc::clone(&plan.changes) }).await?;
            growth_bytes -= stamps.iter().flatten().map(|stamp| stamp.bytes).sum::<i64>();
            if is_flush {
                let Some(first) = stamps[0].filter(|_| !stamps.contains(&None)) else { return Ok(already_flushed()) };
                let row =
                    [&owner.query.0[..], &owner.partition.0, &first.updated_us.to_be_bytes(), &plan.changes[0].key];
                request.receipt = Some(receipt(tenant, &row.concat()));
            }
        }
        let ack = plan.ack.as_ref().map(|ack| CycleAck {
            group: plan.group.clone().unwrap_or_else(|| query.group()),
            lease: ack.lease,
            transaction_id: ack.transaction_id.clone(),
            progress: ack.progress,
        });
        let cycle = Cycle { owner, changes: Arc::clone(&plan.changes), growth_bytes, ack };
        caller.guard.checklist.require_all()?;
        request.stream = Some(Box::new(StreamStep::Cycle(cycle)));
        let outcome =
            payload_of!(Answer::Transaction, self.write_log(admission, Request::Transaction(Box::new(request))).await?);
        self.metrics.transaction(matches!(outcome, TransactionOutcome::Committed(_)));
        match outcome {
            TransactionOutcome::RolledBack(rollback) => rolled_back(&rollback, plan.group.as_deref()),
            TransactionOutcome::Committed(committed) if is_flush && committed.wrote_nothing => Ok(already_flushed()),
            TransactionOutcome::Committed(committed) => {
                let pushed = committed.pushes.iter().flat_map(|part| &part.messages);
                self.metrics.durable_pushed(pushed.filter(|it| matches!(it, Pushed::Queued { .. })).count() as u64);
                self.metrics.counters_mut().durable_acked +=
                    plan.ack.as_ref().filter(|_| !committed.wrote_nothing).map_or(0, |ack| ack.count);
                Ok(Reply::list(plan.items + plan.state_ops, move |body| plan.append(body, &query, &committed)).await)
            }
        }
    }
}

/// Copies a cycle out of its body. The transaction has only its pushes so far.
fn plan(body: CycleBody<'_>, producer: Option<&str>) -> Result<(TransactionRequest, CyclePlan), ApiError> {
    let (query, partition) = (parse_id("query_id", &body.query_id)?, parse_id("partition_id", &body.partition_id)?);
    let changes = changes(&body.state_ops)?;
    let messages = body.items.iter().map(|item| Message {
        queue: &item.queue,
        partition: &item.partition,
        id: item.transaction_id.as_deref(),
        trace: None,
        payload: item.payload.as_bytes(),
        kafka_time_ms: None,
        headers: item.headers,
    });
    let (pushes, planned_pushes) = push::plan(messages, producer, &QueueIds::new());
    let ack = body.ack.map(|ack| {
        let is_completed = AckStatus::from_word(ack.status.as_deref()) == AckStatus::Completed;
        let count = ack.count.filter(|_| is_completed).unwrap_or_default().min(u32::MAX.into());
        let progress = match (is_completed, body.release_lease) {
            (true, true) => Progress::All,
            (true, false) => Progress::Messages(count),
            (false, _) => Progress::Nothing,
        };
        PlannedAck {
            lease: Uuid::parse(&ack.lease_id),
            transaction_id: ack.transaction_id.map(Box::from),
            progress,
            count,
        }
    });
    let plan = CyclePlan {
        owner: StateOwner { query, partition },
        changes,
        state_ops: body.state_ops.len(),
        pushes: planned_pushes,
        items: body.items.len(),
        group: body.group.filter(|_| ack.is_some()).map(Arc::from),
        ack,
    };
    // A duplicate in the output would otherwise fail this cycle each time that its input comes again.
    Ok((TransactionRequest { pushes, skips_duplicates: true, ..TransactionRequest::default() }, plan))
}

/// The last operation on each key, in the order of the keys.
fn changes(ops: &[StateOp<'_>]) -> Result<Arc<[StateChange]>, ApiError> {
    let mut last = BTreeMap::new();
    for (index, op) in ops.iter().enumerate() {
        if let Some(bytes) = op.value.map(str::len).filter(|&bytes| bytes > STATE_VALUE_BYTES_MAX) {
            let message = format!(
                "The value of `state_ops[{index}]` has {bytes} bytes, and a value may have {STATE_VALUE_BYTES_MAX}; nothing was written"
            );
            return Err(ApiError::new(Code::StateTooLarge, message));
        }
        coop::spend(1);
        last.insert(&*op.key, op);
    }
    let change = |op: &StateOp<'_>| {
        coop::spend_bytes(coop::UNIT_BYTES / 4 + op.value.map_or(0, str::len));
        StateChange::new(&op.key, op.value.map(|value| value.as_bytes().into()), op.window_end)
    };
    Ok(last.into_values().map(change).collect())
}

impl CyclePlan {
    fn state_bytes(&self) -> i64 {
        self.changes.iter().map(|change| change.bytes).sum()
    }

    fn is_flush(&self) -> bool {
        self.ack.is_none() && self.items > 0 && !self.changes.is_empty() && self.state_bytes() == 0
    }

    /// Appends the members of the response to a cycle that was committed, now or before.
    fn append(&self, body: &mut Vec<u8>, query: &StreamQuery, committed: &Committed) {
        member(body, "success").boolean(true);
        member(body, "query_id").plain(query.id.text());
        member(body, "partition_id").plain(self.owner.partition.text());
        member(body, "queueName").text(&query.source_queue);
        member(body, "state_ops_applied").number(self.state_ops as u64);
        append_array(body, "push_results", self.pushes.results(&committed.pushes).flatten(), |body, message| {
            member(body, "queueName").json(message.queue);
            member(body, "messageId").plain(message.id.text());
            message.append_transaction_id(member(body, "transactionId"));
            member(body, "duplicate").boolean(message.is_duplicate);
            message.append_routing(body);
        });
        member(body, "ack_result").or_null(self.ack.as_ref(), |value, ack| {
            value.object(|body| {
                member(body, "success").boolean(true);
                member(body, "count").number(ack.count);
                member(body, "lease_released").boolean(!matches!(ack.progress, Progress::Messages(_)));
                member(body, "dlq").boolean(false);
            });
        });
    }
}

fn already_flushed() -> Reply {
    let why = "a row that the cycle deletes is gone, so its window is closed already; nothing was written";
    unsuccessful("already_flushed", why)
}

fn rolled_back(rollback: &Rollback, group: Option<&str>) -> Result<Reply, ApiError> {
    let (reason, why) = match rollback {
        Rollback::Lease { .. } if group.is_some_and(|group| !StreamQuery::is_group(group)) => (
            "bad_lease",
            "invalid or expired lease (if the source has leaseMode=message, the group's name has to begin with `streams.`)",
        ),
        Rollback::Lease { .. } => ("bad_lease", "invalid or expired lease"),
        Rollback::Ack { refusal: AckRefusal::NoConsumer, .. } => ("unknown_partition", "there is no such partition"),
        Rollback::Ack { .. } => ("ack_rejected", "`ack.transactionId` is not among the leased messages"),
        Rollback::QueueGone { .. } => (Code::QueueNotFound.word(), "the queue of an item has just been deleted"),
        Rollback::Placement { .. } => ("placement", "the queues of the items are not stored together"),
        Rollback::StorageQuota { is_reserved } => return Err(storage_exceeded(*is_reserved)),
        Rollback::Refused { reason } => return Err(ApiError::failed(&Failure::Unavailable(reason.clone()))),
        Rollback::Duplicate { .. }
        | Rollback::Key { .. }
        | Rollback::TimerLimit { .. }
        | Rollback::Letter { .. }
        | Rollback::LetterBytes { .. } => {
            unreachable!("a cycle skips duplicates, and has no keys, timers or dead letters")
        }
    };
    Ok(unsuccessful(reason, &format!("{why}; the cycle was rolled back")))
}
