//! GET pop: messages from a queue, from one partition, or from all queues of a namespace or task.

use std::{rc::Rc, sync::Arc};

use queen_auth::{Flow, Operation, Quota, Resource};
use queen_model::{
    id::Uuid,
    request::{Conflation, FacadeRule, Leasing, PopRequest, Popped, Request, Scope, Start},
    row::QUEUE_MODE,
    spans::UNFINISHED_MAX,
    stream::StreamQuery,
};
use queen_wire::{
    durable::{self, PopQuery},
    json::write::{Value, member},
    name,
};

use super::{
    Plan, new_id,
    push::quoted,
    render::{Payloads, append_run},
};
use crate::{
    http::{
        handler::{
            ApiError, Call, Code, Edge, Frame, HandlerOutcome, HandlerResult, Reply, ResponseBuffer, Route, WaitKind,
            Work,
        },
        ignored::ignored_value,
        reply::POP_HINT,
    },
    shard::store::LeasedMessages,
};

/// `waitMs` in the response to an autopilot pop. It is the reference broker's value; clients only log it.
const AUTOPILOT_WAIT_MS: u64 = 100;

/// About what a response has for a message beside its payload and its group.
const METADATA_BYTES: usize = 512;

/// What the response to a pop needs from the request.
pub(super) struct PopPlan {
    /// The queue in the path. `None` for a pop by namespace or task.
    queue: Option<Arc<str>>,
    group: Arc<str>,
    /// The client asked for conflation: only the newest message of each partition.
    conflates: bool,
    /// Partitions and batch of the pop, if the broker chose one of them.
    autopilot: Option<(u32, u32)>,
    is_batch_default: bool,
    plain_payloads: Option<bool>,
}

impl Edge {
    pub(crate) fn durable_pop(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        let quota = call.guard.quota(Flow::Consume);
        self.check_quota(quota.as_ref())?;
        match parse_pop(call, quota) {
            Ok((pop, _)) if pop.auto_ack && (call.has_client_ended)() => {
                call.guard.checklist.waive();
                out.no_content(&call.frame);
                Ok(HandlerOutcome::Done)
            }
            Ok((pop, plan)) => self.start_pop(call, pop, plan),
            Err(message) => {
                let names_no_queue = call.segments[0].is_none();
                Ok(call.reply(out, &bad_request(&message, names_no_queue.then_some(POP_HINT))))
            }
        }
    }

    fn start_pop(self: &Rc<Self>, call: &Call<'_>, mut pop: PopRequest, plan: PopPlan) -> HandlerResult {
        call.guard.check_queues(Operation::Read, plan.queue.as_deref())?;
        call.guard.check(Operation::Read, Resource::Group(&pop.group))?;
        if pop.auto_ack && !self.node.unsent.has_room() {
            return Err(ApiError::unsent());
        }
        pop.yields_to_kafka &= self.kafka.is_some();
        if self.node.is_stopping() {
            pop.wait_ms = 0;
        }
        if pop.wait_ms == 0 && pop.auto_ack {
            call.guard.checklist.require_all()?;
            let work = Work::Stored(self.ask_store(Request::Pop(pop), Plan::Pop(plan))?);
            return Ok(call.pending_as(Route::DurablePop, work, WaitKind::ForAutoAck, ""));
        }
        if pop.wait_ms == 0 {
            return self.serve_from_store(call, Request::Pop(pop), Plan::Pop(plan));
        }
        let work = self.ask_store_parked(call, Request::Pop(pop), Plan::Pop(plan))?;
        Ok(call.waiting(work, Route::DurableWaitingPop))
    }
}

/// Parses a pop. The error is the message for the client.
fn parse_pop(call: &Call<'_>, quota: Option<Quota>) -> Result<(PopRequest, PopPlan), String> {
    let queue = call.path_segment(0, "queue", name::check_queue).map_err(|fault| fault.to_string())?;
    let partition = call.path_segment(1, "partition", name::check_partition).map_err(|fault| fault.to_string())?;
    let query = PopQuery::parse(call.request.query, partition.is_some()).map_err(|fault| fault.to_string())?;
    let scope = match (&queue, partition) {
        (Some(queue), Some(partition)) => Scope::Partition(Arc::clone(queue), partition),
        (Some(queue), None) => Scope::Queue(Arc::clone(queue)),
        (None, _) if query.namespace.is_none() && query.task.is_none() => {
            return Err("namespace or task is required".to_owned());
        }
        (None, _) => Scope::Discover {
            namespace: query.namespace.as_deref().map(Arc::from),
            task: query.task.as_deref().map(Arc::from),
        },
    };
    if let Some(mode) = &query.unknown_mode {
        call.value_ignored("subscriptionMode", mode, "it means all, as every mode but new does");
    }
    let group: Arc<str> = query.group.as_deref().unwrap_or(QUEUE_MODE).into();
    let plan = PopPlan {
        queue,
        group: Arc::clone(&group),
        conflates: query.conflation == Some(true),
        autopilot: query.autopilot.then_some((query.partitions, query.batch)),
        is_batch_default: query.is_batch_default,
        plain_payloads: call.plain_payloads().map_err(|error| error.message)?,
    };
    let (batch, bytes_max) =
        quota.map_or((query.batch, None), |it| it.pop_limits(query.batch, METADATA_BYTES + group.len()));
    let leasing = match query.is_batch_default {
        _ if StreamQuery::is_group(&group) => Leasing::Partition,
        true => Leasing::ByQueueSingly,
        false => Leasing::ByQueue,
    };
    let pop = PopRequest {
        tenant: call.tenant,
        scope,
        group,
        batch,
        bytes_max,
        partitions: query.partitions,
        wait_ms: if query.wait { query.timeout_ms } else { 0 },
        auto_ack: query.auto_ack,
        lease_s: query.lease_s,
        start: query.start.map(|start| match start {
            durable::Start::All => Start::All,
            durable::Start::New => Start::New,
            durable::Start::From(us) => Start::From(us),
        }),
        conflation: query.conflation,
        leasing,
        acks_renew: query.is_batch_default,
        yields_to_kafka: query.group.is_some() && !query.takeover,
        facades: match query.group {
            None => FacadeRule::Ignore,
            Some(_) if query.takeover => FacadeRule::Follow,
            Some(_) => FacadeRule::Yield,
        },
        holder: (!query.auto_ack).then(|| call.holder.get(call.identity.as_deref(), call.client)),
        clearance: call.guard.clearance(),
    };
    Ok((pop, plan))
}

/// The 400 of a pop, which has `success` and `messages` in addition to the usual members.
fn bad_request(message: &str, hint: Option<&str>) -> Reply {
    Reply::with_code(Some(Code::BadRequest), |body| {
        member(body, "success").boolean(false);
        member(body, "error").text(message);
        member(body, "code").plain(Code::BadRequest.word());
        member(body, "messages").json(b"[]");
        if let Some(hint) = hint {
            member(body, "hint").plain(hint);
        }
    })
}

impl PopPlan {
    /// 200 with messages, 204 without. There are two cases of 200 without messages: the group conflates, or pops are
    /// paused and the client asked for conflation.
    pub(super) fn write(&self, popped: &Popped, edge: &Edge, frame: &Frame, out: &mut ResponseBuffer) {
        let mut header_lines = skipped_header(popped.skipped);
        if let Some((partition, offset)) = popped.damage.as_deref().filter(|_| popped.runs.is_empty()) {
            header_lines += &format!("\r\nx-queen-damaged: partitionId={partition}; offset={offset}");
        }
        if popped.is_full && popped.runs.is_empty() {
            header_lines +=
                &format!("\r\nx-queen-full: a partition has {UNFINISHED_MAX} unfinished messages; acks make room");
        }
        if popped.conflation == Conflation::Conflict {
            let asked = if self.conflates { "true" } else { "false" };
            header_lines += &ignored_value("conflation", asked, "only a group's first pop of the whole queue sets it");
        }
        let frame = &frame.with_header_lines(&header_lines);
        if popped.paused && self.conflates {
            return out.with_body(frame, 200, |body| {
                body.extend_from_slice(br#"{"messages":[],"paused":true,"conflation":true}"#);
            });
        }
        let conflates = self.conflates || popped.conflation != Conflation::No;
        if popped.runs.is_empty() && (popped.paused || !conflates) {
            return out.no_content(frame);
        }
        let mut count = 0;
        let mark = out.mark();
        out.with_body(frame, 200, |body| count = self.render(popped, conflates, body));
        edge.metrics.counters_mut().durable_popped += count;
        match LeasedMessages::of(popped) {
            Some(leased) => out.add_leased_delivery(leased),
            // With autoAck the messages are consumed already, so the response must be sent.
            None => out.charge_anyway(mark, edge),
        }
    }

    /// Renders the body and returns the number of messages in it.
    fn render(&self, popped: &Popped, conflates: bool, body: &mut Vec<u8>) -> u64 {
        let group = quoted(&self.group);
        let lease = popped.lease.or_else(|| popped.runs.is_empty().then(new_id)).map(Uuid::text);
        let lease = lease.as_ref().map_or(&b""[..], |text| text);
        let mut count = 0;
        Value::new(body).object(|body| {
            member(body, "success").boolean(true);
            member(body, "queue").text(self.queue.as_deref().unwrap_or_default());
            match popped.runs.first() {
                Some(run) => {
                    member(body, "partition").text(&run.partition);
                    member(body, "partitionId").plain(run.partition_id.text());
                }
                None => {
                    member(body, "partition").plain("");
                    member(body, "partitionId").plain("");
                }
            }
            member(body, "leaseId").plain(lease);
            member(body, "consumerGroup").json(&group);
            member(body, "messages").elements(|body| {
                for run in &popped.runs {
                    let payloads = Payloads::new(self.plain_payloads.unwrap_or(run.plain_payloads));
                    count += append_run(body, run, lease, &group, payloads);
                }
            });
            member(body, "partitionsClaimed").number(popped.runs.len() as u64);
            if conflates {
                member(body, "conflation").boolean(true);
            }
            if popped.conflation == Conflation::Conflict {
                member(body, "conflationConflict").boolean(true);
            }
            if let Some((partitions, batch)) = self.autopilot {
                let leases_messages = popped.runs.first().is_some_and(|run| run.retried.is_some());
                let batch = if leases_messages && self.is_batch_default { 1 } else { batch };
                member(body, "autopilot").object(|body| {
                    member(body, "partitions").number(partitions.into());
                    member(body, "batch").number(batch.into());
                    member(body, "waitMs").number(AUTOPILOT_WAIT_MS);
                });
            }
        });
        count
    }
}

/// The header that tells a client what its new group skips. Empty if it skips nothing.
fn skipped_header(messages: u64) -> String {
    match messages {
        0 => String::new(),
        1 => "\r\nx-queen-skipped: 1 older message; subscriptionMode=all at a group's first pop delivers it".to_owned(),
        _ => format!(
            "\r\nx-queen-skipped: {messages} older messages; subscriptionMode=all at a group's first pop delivers them"
        ),
    }
}

#[cfg(test)]
mod tests {
    use queen_model::{record::Record, request::Run};

    use super::{
        super::render::tests::{run, slice},
        *,
    };

    fn plan() -> PopPlan {
        PopPlan {
            plain_payloads: None,
            queue: Some("q".into()),
            group: "g".into(),
            conflates: false,
            autopilot: None,
            is_batch_default: false,
        }
    }

    fn claimed(count: usize) -> Run {
        run(vec![slice(0, 0, &vec![Record { payload: b"1", ..Record::default() }; count])])
    }

    fn rendered(plan: &PopPlan, popped: &Popped, conflates: bool) -> (u64, String) {
        let mut body = Vec::new();
        let count = plan.render(popped, conflates, &mut body);
        (count, String::from_utf8(body).expect("text"))
    }

    #[test]
    fn a_response_names_the_first_partition_and_counts_all() {
        let popped = Popped { lease: Some(Uuid([0x33; 16])), runs: vec![claimed(2), claimed(1)], ..Popped::default() };
        let (count, text) = rendered(&plan(), &popped, false);
        assert_eq!(count, 3);
        let lease = "33333333-3333-3333-3333-333333333333";
        let head = format!(
            r#"{{"success":true,"queue":"q","partition":"p\"","partitionId":"11111111-1111-1111-1111-111111111111","leaseId":"{lease}","consumerGroup":"g","messages":[{{"#
        );
        assert!(text.starts_with(&head), "{text}");
        assert!(text.ends_with(r#"}],"partitionsClaimed":2}"#), "{text}");
        assert_eq!(text.matches(lease).count(), 4, "at the top and in every message");
    }

    #[test]
    fn lease_is_empty_with_auto_ack_and_queue_with_discovery() {
        let plan = PopPlan { queue: None, autopilot: Some((8, 100)), ..plan() };
        let (_, text) = rendered(&plan, &Popped { runs: vec![claimed(1)], ..Popped::default() }, false);
        assert!(text.contains(r#""queue":"""#) && text.matches(r#""leaseId":"""#).count() == 2, "{text}");
        assert!(text.ends_with(r#","autopilot":{"partitions":8,"batch":100,"waitMs":100}}"#), "{text}");
    }

    #[test]
    fn an_empty_pop_of_a_conflating_group_has_a_body() {
        let popped = Popped { conflation: Conflation::Conflict, ..Popped::default() };
        let (count, text) = rendered(&plan(), &popped, true);
        assert_eq!(count, 0);
        let (head, rest) = text.split_once(r#""leaseId":""#).expect("a lease");
        let (lease, rest) = rest.split_at(36);
        assert_eq!(head, r#"{"success":true,"queue":"q","partition":"","partitionId":"","#);
        assert!(Uuid::parse(lease).and_then(Uuid::v7_ms).is_some(), "{lease}");
        assert_eq!(
            rest,
            r#"","consumerGroup":"g","messages":[],"partitionsClaimed":0,"conflation":true,"conflationConflict":true}"#
        );
    }

    #[test]
    fn a_bad_request_has_the_members_of_a_pop() {
        let reply = bad_request("namespace or task is required", Some("a hint"));
        assert_eq!(reply.status, 400);
        assert_eq!(
            String::from_utf8(reply.body).expect("text"),
            r#"{"success":false,"error":"namespace or task is required","code":"bad_request","messages":[],"hint":"a hint"}"#
        );
    }
}
