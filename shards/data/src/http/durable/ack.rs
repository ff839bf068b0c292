//! POST ack and ack/batch. The status is 200 even if acks fail: the body has the result of each.

use std::{rc::Rc, sync::Arc};

use queen_coop as coop;
use queen_model::{
    clearance::Clearance,
    id::Uuid,
    request::{Ack, AckRequest, AckStatus, Acked, Failure, Request},
    row::QUEUE_MODE,
};
use queen_wire::{
    durable::{self, Acks, parse_ack, parse_ack_batch},
    json::write::{Value, append_string, member},
};

use super::Plan;
use crate::http::handler::{ApiError, Call, Edge, Frame, HandlerOutcome, HandlerResult, ResponseBuffer};

/// What the response to acks needs from the request.
pub(super) struct AckPlan {
    form: Form,
    /// The transaction ids, as concatenated JSON strings.
    ids: Vec<u8>,
    /// End of each in `ids`.
    ends: Vec<u32>,
}

/// Which of the two routes was called. They report different errors when the store is unavailable.
#[derive(Clone, Copy)]
enum Form {
    Single,
    Batch,
}

impl Edge {
    pub(crate) fn durable_ack(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let acks = parse_ack(call.request.body, call).map_err(ApiError::bad_request)?;
        self.send_acks(call, acks, Form::Single)
    }

    pub(crate) fn durable_ack_batch(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        let acks = parse_ack_batch(call.request.body, call).map_err(ApiError::bad_request)?;
        if acks.acks.is_empty() {
            call.guard.checklist.waive();
            out.with_body(&call.frame, 200, |body| body.extend_from_slice(b"[]"));
            return Ok(HandlerOutcome::Done);
        }
        self.send_acks(call, acks, Form::Batch)
    }

    fn send_acks(self: &Rc<Self>, call: &Call<'_>, acks: Acks<'_>, form: Form) -> HandlerResult {
        call.name_unknown_status(acks.acks.iter().filter_map(|ack| ack.status.as_deref()));
        let mut plan = AckPlan { form, ids: Vec::new(), ends: Vec::with_capacity(acks.acks.len()) };
        let group = acks.group.as_deref().map_or_else(|| Arc::from(QUEUE_MODE), Arc::from);
        let convert = |ack: durable::Ack<'_>| {
            append_string(&mut plan.ids, ack.transaction_id.as_deref().unwrap_or_default());
            plan.ends.push(plan.ids.len() as u32);
            to_log_ack(ack)
        };
        let acks = coop::pausable(|| acks.acks.into_iter().map(convert).collect());
        let mut request = AckRequest { tenant: call.tenant, group, acks, clearance: Clearance::default() };
        call.guard.check_acks(&mut request)?;
        call.name_unused_delay(&request.acks);
        self.fit_errors(&mut request);
        self.serve_from_store(call, Request::Ack(request), Plan::Ack(plan))
    }

    /// Shortens the error texts for which the tenant's storage has no room. An ack is never refused for that.
    pub(super) fn fit_errors(&self, request: &mut AckRequest) {
        const KEPT_BYTES: usize = 1024;
        let mut bytes = 0;
        for error in request.acks.iter_mut().filter_map(|ack| ack.error.as_mut()) {
            bytes += error.len() as u64;
            if error.len() > KEPT_BYTES && self.check_durable_storage(request.tenant, bytes).is_err() {
                *error = error[..error.floor_char_boundary(KEPT_BYTES)].into();
            }
        }
    }
}

impl Call<'_> {
    /// Names the first of the statuses of acks that is unknown.
    pub(crate) fn name_unknown_status<'s>(&self, mut statuses: impl Iterator<Item = &'s str>) {
        if let Some(status) = statuses.find(|status| AckStatus::known(status).is_none()) {
            self.value_ignored("status", status, "it counts as failed; did you mean completed or retry?");
        }
    }

    /// Names the first `retryAfterMs` of an ack after which there is no retry.
    pub(super) fn name_unused_delay<'a>(&self, acks: impl IntoIterator<Item = &'a Ack>) {
        let is_final = |ack: &&Ack| matches!(ack.status, AckStatus::Completed | AckStatus::Dead);
        if let Some(delay_ms) = acks.into_iter().filter(is_final).find_map(|ack| ack.retry_after_ms) {
            self.value_ignored("retryAfterMs", &delay_ms.to_string(), "it only counts with failed and retry");
        }
    }
}

/// Converts a parsed ack to the log's type.
pub(super) fn to_log_ack(ack: durable::Ack<'_>) -> Ack {
    coop::spend_bytes(coop::UNIT_BYTES / 4);
    Ack {
        partition: ack.partition_id.as_deref().and_then(Uuid::parse),
        transaction_id: ack.transaction_id.map(|id| id.into_owned().into_boxed_str()),
        status: AckStatus::from_word(ack.status.as_deref()),
        // Messages that were delivered with autoAck have an empty lease id, which means none.
        lease: ack.lease_id.filter(|lease| !lease.is_empty()).map(|lease| Uuid::parse(&lease)),
        // A dead letter is stored with its error, in a column that does not accept U+0000.
        error: ack.error.map(|error| error.replace('\0', "\u{fffd}").into_boxed_str()),
        retry_after_ms: ack.retry_after_ms,
    }
}

impl AckPlan {
    pub(super) fn write(&self, acked: &[Acked], edge: &Edge, frame: &Frame, out: &mut ResponseBuffer) {
        out.with_body(frame, 200, |body| {
            self.render(body, |index, body| append_result(body, &acked[index]));
        });
        let accepted = acked.iter().filter(|acked| acked.result.is_ok()).count();
        edge.metrics.counters_mut().durable_acked += accepted as u64;
    }

    /// Reports every ack as failed, because the store is unavailable or overloaded.
    pub(super) fn fail(&self, failure: &Failure, frame: &Frame, out: &mut ResponseBuffer) {
        tracing::debug!(%failure, "acks failed");
        let error = match self.form {
            Form::Single => "ack flush failed; lease will expire and redeliver",
            Form::Batch => "pool",
        };
        out.with_body(frame, 200, |body| {
            self.render(body, |_, body| {
                member(body, "success").boolean(false);
                member(body, "error").plain(error);
                for flag in ["leaseReleased", "dlq", "noop"] {
                    member(body, flag).boolean(false);
                }
            });
        });
    }

    /// Renders `[{"index","transactionId", …}, …]`. `result` appends the other members of each.
    fn render(&self, body: &mut Vec<u8>, mut result: impl FnMut(usize, &mut Vec<u8>)) {
        body.reserve(self.ids.len() + self.ends.len() * 128);
        let mut start = 0;
        Value::new(body).array(self.ends.iter().enumerate(), |(index, &end), value| {
            value.object(|body| {
                member(body, "index").number(index as u64);
                member(body, "transactionId").json(&self.ids[start..end as usize]);
                start = end as usize;
                result(index, body);
            });
        });
    }
}

fn append_result(body: &mut Vec<u8>, acked: &Acked) {
    member(body, "success").boolean(acked.result.is_ok());
    member(body, "error").or_null(acked.result.err(), |value, refusal| value.text(&refusal.to_string()));
    let success = acked.result.unwrap_or_default();
    member(body, "leaseReleased").boolean(acked.lease_released);
    member(body, "dlq").boolean(success.dead);
    member(body, "noop").boolean(success.noop);
    if let Some(conflated) = success.conflated {
        member(body, "conflated").number(conflated);
    }
}

#[cfg(test)]
mod tests {
    use queen_model::request::{AckRefusal, AckSuccess};

    use super::*;

    #[test]
    fn each_ack_has_its_result() {
        let plan = AckPlan { form: Form::Batch, ids: b"\"a\"\"b\"".to_vec(), ends: vec![3, 6] };
        let acked = [
            Acked { result: Ok(AckSuccess { noop: false, dead: true, conflated: Some(2) }), lease_released: true },
            Acked { result: Err(AckRefusal::Lease), lease_released: false },
        ];
        let mut body = Vec::new();
        plan.render(&mut body, |index, body| append_result(body, &acked[index]));
        assert_eq!(
            String::from_utf8(body).expect("text"),
            r#"[{"index":0,"transactionId":"a","success":true,"error":null,"leaseReleased":true,"dlq":true,"noop":false,"conflated":2},{"index":1,"transactionId":"b","success":false,"error":"invalid or expired lease","leaseReleased":false,"dlq":false,"noop":false}]"#
        );
    }

    #[test]
    fn malformed_ids_are_none_and_an_empty_lease_is_no_lease() {
        let ack = |partition: &'static str, lease: Option<&'static str>| {
            to_log_ack(durable::Ack {
                partition_id: Some(partition.into()),
                lease_id: lease.map(Into::into),
                error: Some("a\0b".into()),
                ..durable::Ack::default()
            })
        };
        let id = "018f3a5b-7c00-7abc-8def-0123456789ab";
        let read = ack(id, Some(id));
        assert_eq!((read.partition, read.lease), (Uuid::parse(id), Some(Uuid::parse(id))));
        assert_eq!(read.error.as_deref(), Some("a\u{fffd}b"));
        assert_eq!((ack("no", Some("no")).partition, ack("no", Some("no")).lease), (None, Some(None)));
        assert_eq!((ack(id, None).lease, ack(id, Some("")).lease), (None, None));
    }
}
