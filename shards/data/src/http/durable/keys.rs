//! The key-value routes: several operations in a POST, or one on the key in the path.
//!
//! A call is a transaction without messages. Its errors have a form of their own:
//! `{"error": class, "reason": word, "detail": text}`.

use std::{borrow::Cow, rc::Rc, sync::Arc};

use queen_coop as coop;
use queen_model::{
    key::{Change, Expiry, KeyName, KeyOp, KeyRange, KeyResult, KeyRow, Number, Written},
    permit,
    request::{Failure, Request},
    transaction::{Rollback, TransactionOutcome, TransactionRequest},
};
use queen_wire::{
    durable::{self, KeyAction, KeyChange, KeyFault, KeyReason, KeyVerb, Preconditions, parse_key, parse_keys},
    json::write::{element, member},
};

use super::{Plan, lock_break::LockBreak, render::append_time_with_zone};
use crate::{
    http::{
        handler::{
            ApiError, Call, Code, Edge, Frame, HandlerOutcome, HandlerResult, Reply, ResponseBuffer, Route,
            append_array,
        },
        preconditions,
    },
    shard::{
        gate::KEYS_DISABLED,
        key_counters::{KeyCounters, KeyOpKind, KeyOutcome},
        quotas::storage_exceeded,
    },
};

/// What the response needs from the request.
pub(super) struct KeysPlan {
    form: Form,
    ops: PlannedOps,
    /// The number of checks for conditional headers that come before the only operation.
    checks: usize,
    /// The conditional headers of a read.
    of_read: Option<Box<Preconditions>>,
}

/// The form of the response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// A list of results.
    List,
    /// The result of the only operation.
    Single,
}

/// Operations that were sent to the store.
#[derive(Default)]
pub(super) struct PlannedOps {
    ops: Vec<PlannedOp>,
    /// Bytes of the values in them.
    bytes: u64,
}

struct PlannedOp {
    kind: KeyOpKind,
    /// Empty if the operation reads several keys.
    key: Arc<str>,
    /// Whether it checks the token of a lock.
    is_guard: bool,
}

impl Edge {
    /// POST kv, and GET, PUT and DELETE of one key.
    pub(crate) fn keys(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        match Self::plan_keys(call) {
            _ if !self.grants.are_keys_enabled() => out.reply(&call.frame, &keys_disabled()),
            Ok((keys, plan)) if keys.is_empty() => plan.write_results(&[], &call.frame, out),
            Ok((keys, plan)) => {
                let mut request = TransactionRequest { tenant: call.tenant, keys, ..TransactionRequest::default() };
                call.guard.check_transaction(&mut request)?;
                let lock_break = LockBreak::of(call, &request.keys);
                let handled = self.serve_from_store(call, Request::Transaction(Box::new(request)), Plan::Keys(plan));
                return lock_break.attach(handled);
            }
            Err(fault) => out.reply(&call.frame, &refusal(&fault)),
        }
        Ok(HandlerOutcome::Done)
    }

    fn plan_keys(call: &Call<'_>) -> Result<(Vec<KeyOp>, KeysPlan), KeyFault> {
        let body = call.request.body;
        let verb = match call.frame.route {
            Route::GetKey => KeyVerb::Get,
            Route::PutKey => KeyVerb::Put,
            Route::DeleteKey => KeyVerb::Delete,
            _ => {
                let parsed = parse_keys(body, call)?;
                let (ops, planned) = coop::pausable(|| PlannedOps::new(parsed))?;
                return Ok((ops, KeysPlan { form: Form::List, ops: planned, checks: 0, of_read: None }));
            }
        };
        if call.request.query.is_some_and(|query| !query.is_empty()) {
            // A prefix or a cursor in a path would end up in the log of every proxy on the way.
            let detail = "the path of a key takes no query; POST /api/v1/kv has all operations".to_owned();
            return Err(KeyFault { reason: KeyReason::Query, detail });
        }
        let [Some(namespace), Some(key), _] = call.segments else { unreachable!("the route has both in its path") };
        let op = parse_key(verb, namespace, key, body, call)?;
        let (mut ops, planned) = PlannedOps::new(vec![op])?;
        let mut plan = KeysPlan { form: Form::Single, ops: planned, checks: 0, of_read: None };
        match (call.request.conditions.map(Preconditions::parse), &ops[0]) {
            (Some(read), KeyOp::Write { name, .. }) => {
                let checks: Vec<_> = preconditions::checks(read, name).collect();
                plan.checks = checks.len();
                ops.splice(..0, checks);
            }
            (read, _) => plan.of_read = read.map(Box::new),
        }
        Ok((ops, plan))
    }
}

/// The response to a call that is not valid.
fn refusal(fault: &KeyFault) -> Reply {
    let code = if fault.reason.is_too_large() { Code::PayloadTooLarge } else { Code::KvBadRequest };
    error_reply(code, fault.reason.as_str(), &fault.detail)
}

/// The response to a request whose conditional header does not hold for a key with this version.
fn precondition_failed(version: u64) -> Reply {
    error_reply(Code::PreconditionFailed, "kv_precondition", &preconditions::failure(version))
}

/// The response to a call that would make its tenant store too much.
pub(super) fn over_quota(is_reserved: bool) -> Reply {
    let error = storage_exceeded(is_reserved);
    error_reply(error.code, error.code.word(), &error.message)
}

pub(super) fn keys_disabled() -> Reply {
    error_reply(Code::KvDisabled, "switched_off", KEYS_DISABLED)
}

/// The response to a call that the store did not serve. Its code is `invalid` if another attempt cannot help.
pub(super) fn unavailable(failure: &Failure, invalid: Code, unavailable: Code) -> Reply {
    let code = if matches!(failure, Failure::UnencodableName(_)) { invalid } else { unavailable };
    error_reply(code, ApiError::failed(failure).code.word(), &failure.to_string())
}

pub(super) fn error_reply(code: Code, reason: &str, detail: &str) -> Reply {
    Reply::with_code(Some(code), |body| {
        member(body, "error").plain(code.word());
        member(body, "reason").plain(reason);
        member(body, "detail").text(detail);
        member(body, "code").plain(code.word());
    })
}

impl KeysPlan {
    pub(super) fn write(&self, outcome: &TransactionOutcome, edge: &Edge, frame: &Frame, out: &mut ResponseBuffer) {
        match outcome {
            TransactionOutcome::Committed(committed) => {
                let results = &committed.keys[self.checks..];
                self.ops.count(results, &edge.metrics.keys);
                self.write_results(results, frame, out);
            }
            TransactionOutcome::RolledBack(rollback) => {
                self.ops.count_rollback(rollback, &edge.metrics.keys);
                match rollback {
                    Rollback::Key { op, written } if *op < self.checks => {
                        out.reply(frame, &precondition_failed(written.version));
                    }
                    Rollback::Key { op, written } => out.object(frame, 200, |body| {
                        member(body, "ok").boolean(false);
                        member(body, "reason").plain("kv_precondition");
                        append_lost(body, op - self.checks, written);
                    }),
                    Rollback::Placement { name } => {
                        let detail = format!("{name:?} is not stored together with the keys before it");
                        out.reply(frame, &refusal(&KeyFault { reason: KeyReason::Placement, detail }));
                    }
                    Rollback::StorageQuota { is_reserved } => out.reply(frame, &over_quota(*is_reserved)),
                    _ => unreachable!("the call has only keys"),
                }
            }
        }
    }

    /// Reports that the store is unavailable or overloaded.
    pub(super) fn fail(&self, failure: &Failure, edge: &Edge, frame: &Frame, out: &mut ResponseBuffer) {
        self.ops.count_all(KeyOutcome::Failed, &edge.metrics.keys);
        out.reply(frame, &unavailable(failure, Code::KvBadRequest, Code::KvUnavailable));
    }

    fn write_results(&self, results: &[KeyResult], frame: &Frame, out: &mut ResponseBuffer) {
        if self.form == Form::List {
            return out.object(frame, 200, |body| {
                let results = self.ops.ops.iter().zip(results).enumerate();
                append_array(body, "results", results, |body, (index, (op, result))| {
                    append_result(body, index, op, result)
                });
            });
        }
        let version = match &results[0] {
            KeyResult::Found(row) => row.as_ref().map(|row| row.version),
            _ => None,
        };
        let tag = version.map_or_else(String::new, |version| format!("\r\netag: \"{version}\""));
        let frame = &frame.with_header_lines(&tag);
        if let Some(read) = &self.of_read {
            let version = version.unwrap_or(0);
            if read.if_match.as_ref().is_some_and(|tags| !tags.matches(version)) {
                return out.reply(frame, &precondition_failed(version));
            }
            if read.if_none_match.as_ref().is_some_and(|tags| tags.matches(version)) {
                return out.with_body(frame, 304, |_| {});
            }
        }
        out.object(frame, 200, |body| append_result(body, 0, &self.ops.ops[0], &results[0]));
    }
}

impl PlannedOps {
    /// Converts parsed operations to the log's type.
    pub(super) fn new(parsed: Vec<durable::KeyOp<'_>>) -> Result<(Vec<KeyOp>, Self), KeyFault> {
        let mut ops = Vec::with_capacity(parsed.len());
        let mut planned = Self { ops: Vec::with_capacity(parsed.len()), bytes: 0 };
        for op in parsed {
            let (namespace, is_of_lock) = (Arc::from(&*op.namespace), op.namespace == permit::NAMESPACE);
            let (kind, key, op) = match op.action {
                KeyAction::Get(key) => {
                    let key = Arc::from(&*key);
                    (KeyOpKind::Get, Arc::clone(&key), KeyOp::Get(KeyName { namespace, key }))
                }
                KeyAction::GetMany(keys) => {
                    let keys = keys.iter().map(|key| Arc::from(&**key)).collect();
                    (KeyOpKind::GetMany, Arc::default(), KeyOp::GetMany { namespace, keys })
                }
                KeyAction::GetPrefix { prefix, after, limit, keys_only } => {
                    let after = after.map(|after: Cow<'_, str>| Arc::from(&*after));
                    let range = KeyRange { namespace, prefix: Arc::from(&*prefix), after, limit, keys_only };
                    (KeyOpKind::GetPrefix, Arc::default(), KeyOp::GetPrefix(range))
                }
                KeyAction::Write { key, change, required } => {
                    let key = Arc::from(&*key);
                    let (kind, change) = to_log_change(&change)?;
                    if let Change::Put { value, .. } = &change {
                        planned.bytes += value.len() as u64;
                        coop::spend_bytes(value.len());
                    }
                    let name = KeyName { namespace, key: Arc::clone(&key) };
                    (kind, key, KeyOp::Write { name, change, required })
                }
            };
            planned.ops.push(PlannedOp { kind, key, is_guard: is_of_lock && kind == KeyOpKind::Check });
            ops.push(op);
        }
        Ok((ops, planned))
    }

    /// Appends the results to the response to a transaction. `before` is the number of results that it has already.
    pub(super) fn append_to_transaction(&self, body: &mut Vec<u8>, before: usize, results: &[KeyResult]) {
        for (index, (op, result)) in self.ops.iter().zip(results).enumerate() {
            element(body).object(|body| {
                append_result(body, before + index, op, result);
                member(body, "opIndex").number(index as u64);
                member(body, "type").plain("kv");
            });
        }
    }

    /// Counts the operations of a committed call.
    pub(super) fn count(&self, results: &[KeyResult], counters: &KeyCounters) {
        let returned: usize = results.iter().map(value_bytes).sum();
        let outcomes = self.ops.iter().zip(results).map(|(op, result)| match result {
            KeyResult::Written(Written { refusal: Some(_), .. }) => (op.kind, KeyOutcome::Rejected),
            _ => (op.kind, KeyOutcome::Applied),
        });
        counters.count(outcomes, [self.bytes, returned as u64]);
    }

    /// Counts the operations of a call that was rolled back.
    pub(super) fn count_rollback(&self, rollback: &Rollback, counters: &KeyCounters) {
        self.count_all(KeyOutcome::Rejected, counters);
        if matches!(rollback, Rollback::Key { op, .. } if self.ops.get(*op).is_some_and(|op| op.is_guard)) {
            counters.count_lost_guard();
        }
    }

    /// Counts the operations of a call that committed nothing.
    pub(super) fn count_all(&self, outcome: KeyOutcome, counters: &KeyCounters) {
        counters.count(self.ops.iter().map(|op| (op.kind, outcome)), [0, 0]);
    }
}

/// The size of the values in a result.
pub(super) fn value_bytes(result: &KeyResult) -> usize {
    let of_rows = |rows: &[KeyRow]| rows.iter().map(|row| row.value.len()).sum();
    match result {
        KeyResult::Found(row) => of_rows(row.as_slice()),
        KeyResult::Many { rows, .. } | KeyResult::Page { rows, .. } => of_rows(rows),
        KeyResult::Written(written) => written.value.as_ref().map_or(0, |value| value.len()),
        KeyResult::Permit(_) => 0,
    }
}

fn to_log_change(change: &KeyChange<'_>) -> Result<(KeyOpKind, Change), KeyFault> {
    let expiry = |ttl_s: Option<u64>| ttl_s.map_or(Expiry::Never, |ttl_s| Expiry::After(ttl_s as i64 * 1_000_000));
    let number = |json: &str| {
        let detail = "a number may have 1000 digits before the decimal point, and as many after it";
        let fault = || KeyFault { reason: KeyReason::Request, detail: detail.to_owned() };
        Number::parse(json.as_bytes()).ok_or_else(fault)
    };
    Ok(match *change {
        KeyChange::Put { value, ttl_s, expect } => {
            (KeyOpKind::Put, Change::Put { value: value.as_bytes().into(), expiry: expiry(ttl_s), expect })
        }
        KeyChange::PutIfAbsent { value, ttl_s } => {
            let change = Change::Put { value: value.as_bytes().into(), expiry: expiry(ttl_s), expect: Some(0) };
            (KeyOpKind::PutIfAbsent, change)
        }
        KeyChange::Delete { expect } => (KeyOpKind::Delete, Change::Delete { expect }),
        KeyChange::Increment { delta, min, max, ttl_s } => {
            let (min, max) = (min.map(number).transpose()?, max.map(number).transpose()?);
            (KeyOpKind::Increment, Change::Increment { delta: number(delta)?, min, max, expiry: expiry(ttl_s) })
        }
        KeyChange::Check { expect } => (KeyOpKind::Check, Change::Check { expect }),
    })
}

/// Appends the members of a result.
fn append_result(body: &mut Vec<u8>, index: usize, op: &PlannedOp, result: &KeyResult) {
    member(body, "index").number(index as u64);
    member(body, "op").plain(op.kind.as_str());
    match result {
        KeyResult::Found(row) => {
            member(body, "found").boolean(row.is_some());
            match row {
                Some(row) => append_row(body, row),
                None => member(body, "key").text(&op.key),
            }
        }
        KeyResult::Many { rows, missing, truncated } => {
            append_rows(body, rows);
            member(body, "missing").array(missing, |key, value| value.text(key));
            member(body, "truncated").boolean(*truncated);
        }
        KeyResult::Page { rows, truncated, next_after } => {
            append_rows(body, rows);
            member(body, "truncated").boolean(*truncated);
            member(body, "nextAfter").or_null(next_after.as_ref(), |value, key| value.text(key));
        }
        KeyResult::Written(written) => {
            member(body, "applied").boolean(written.refusal.is_none());
            if let Some(refusal) = written.refusal {
                member(body, "reason").plain(refusal.as_str());
            }
            member(body, "key").text(&op.key);
            // A check that holds has read no value.
            if op.kind != KeyOpKind::Check || written.refusal.is_some() {
                member(body, "value").or_null(written.value.as_ref(), |value, json| value.json(json));
            }
            member(body, "version").number(written.version);
        }
        KeyResult::Permit(_) => unreachable!("only calls on locks change permits"),
    }
}

/// Appends what a required operation met that had no effect. `index` is its place in the results.
pub(super) fn append_lost(body: &mut Vec<u8>, index: usize, written: &Written) {
    member(body, "failedIndex").number(index as u64);
    member(body, "kvReason").or_null(written.refusal, |value, refusal| value.plain(refusal.as_str()));
    member(body, "value").or_null(written.value.as_ref(), |value, json| value.json(json));
    member(body, "version").number(written.version);
}

fn append_rows(body: &mut Vec<u8>, rows: &[KeyRow]) {
    append_array(body, "rows", rows, append_row);
}

fn append_row(body: &mut Vec<u8>, row: &KeyRow) {
    member(body, "key").text(&row.key);
    // No JSON value is empty: only the key was asked for.
    if !row.value.is_empty() {
        member(body, "value").json(&row.value);
    }
    member(body, "version").number(row.version);
    member(body, "expiresAt").or_null(row.expires_us, append_time_with_zone);
    append_time_with_zone(member(body, "updatedAt"), row.updated_us);
}

#[cfg(test)]
mod tests {
    use queen_model::key::KeyRefusal;

    use super::*;

    fn planned(body: &str) -> (Vec<KeyOp>, PlannedOps) {
        PlannedOps::new(parse_keys(body.as_bytes(), 8).expect("operations")).expect("numbers")
    }

    /// The results as they are in a transaction that has one result before them.
    fn rendered(ops: &PlannedOps, results: &[KeyResult]) -> String {
        let mut body = b"[".to_vec();
        ops.append_to_transaction(&mut body, 1, results);
        String::from_utf8(body).expect("text")
    }

    fn row(value: &str, expires_us: Option<i64>) -> KeyRow {
        KeyRow { key: "k".into(), value: value.as_bytes().into(), version: 7, expires_us, updated_us: 1 }
    }

    #[test]
    fn a_change_has_its_expiry_in_microseconds_and_its_value_as_sent() {
        let (ops, planned) = planned(
            r#"[{"op":"putIfAbsent","ns":"n","key":"k","value": 1.50 ,"ttlSeconds":2},
            {"op":"incr","ns":"n","key":"l","delta":0.5,"max":2,"forever":true,"required":true}]"#,
        );
        let name = |key: &str| KeyName { namespace: "n".into(), key: key.into() };
        let put = Change::Put { value: b"1.50"[..].into(), expiry: Expiry::After(2_000_000), expect: Some(0) };
        let delta = Number::parse(b"0.5").expect("a number");
        let increment = Change::Increment { delta, min: None, max: Some(Number::from(2)), expiry: Expiry::Never };
        let expected = [
            KeyOp::Write { name: name("k"), change: put, required: false },
            KeyOp::Write { name: name("l"), change: increment, required: true },
        ];
        assert_eq!(ops, expected);
        assert_eq!(planned.bytes, 4);
        let huge = r#"[{"op":"incr","ns":"n","key":"k","delta":1e999999999,"forever":true}]"#;
        let fault =
            PlannedOps::new(parse_keys(huge.as_bytes(), 8).expect("operations")).err().expect("too many digits");
        assert_eq!(fault.reason, KeyReason::Request);
    }

    #[test]
    fn every_result_has_the_members_of_its_kind() {
        let (_, ops) = planned(
            r#"[{"op":"get","ns":"n","key":"k"},{"op":"get","ns":"n","key":"\""},{"op":"getMany","ns":"n","keys":["k","l"]},
            {"op":"getPrefix","ns":"n","prefix":"k"},{"op":"delete","ns":"n","key":"k"},{"op":"check","ns":"n","key":"k","expect":7},
            {"op":"putIfAbsent","ns":"n","key":"m","value":1,"forever":true}]"#,
        );
        let results = [
            KeyResult::Found(Some(row("{}", Some(1_500_000)))),
            KeyResult::Found(None),
            KeyResult::Many { rows: vec![row("null", None)], missing: vec!["l".into()], truncated: false },
            KeyResult::Page { rows: vec![row("", None)], truncated: true, next_after: Some("k".into()) },
            KeyResult::Written(Written { refusal: Some(KeyRefusal::Absent), value: None, version: 0 }),
            KeyResult::Written(Written { refusal: None, value: None, version: 7 }),
            KeyResult::Written(Written { refusal: None, value: Some(b"1"[..].into()), version: 8 }),
        ];
        let updated = r#""updatedAt":"1970-01-01T00:00:00.000001+00:00""#;
        let expected = [
            format!(
                r#"[{{"index":1,"op":"get","found":true,"key":"k","value":{{}},"version":7,"expiresAt":"1970-01-01T00:00:01.500000+00:00",{updated},"opIndex":0,"type":"kv"}}"#
            ),
            r#"{"index":2,"op":"get","found":false,"key":"\"","opIndex":1,"type":"kv"}"#.to_owned(),
            format!(
                r#"{{"index":3,"op":"getMany","rows":[{{"key":"k","value":null,"version":7,"expiresAt":null,{updated}}}],"missing":["l"],"truncated":false,"opIndex":2,"type":"kv"}}"#
            ),
            format!(
                r#"{{"index":4,"op":"getPrefix","rows":[{{"key":"k","version":7,"expiresAt":null,{updated}}}],"truncated":true,"nextAfter":"k","opIndex":3,"type":"kv"}}"#
            ),
            r#"{"index":5,"op":"delete","applied":false,"reason":"absent","key":"k","value":null,"version":0,"opIndex":4,"type":"kv"}"#.to_owned(),
            r#"{"index":6,"op":"check","applied":true,"key":"k","version":7,"opIndex":5,"type":"kv"}"#.to_owned(),
            r#"{"index":7,"op":"putIfAbsent","applied":true,"key":"m","value":1,"version":8,"opIndex":6,"type":"kv"}"#.to_owned(),
        ];
        assert_eq!(rendered(&ops, &results), expected.join(","));
        let counters = KeyCounters::default();
        ops.count(&results, &counters);
        ops.count_all(KeyOutcome::Failed, &counters);
        let counts = counters.counts();
        let of = |kind| KeyOutcome::ALL.map(|outcome| counts.ops(kind, outcome));
        assert_eq!((of(KeyOpKind::Get), of(KeyOpKind::Delete)), ([2, 0, 2], [0, 1, 1]));
        assert_eq!(counts.bytes, [1, 7]);
    }

    #[test]
    fn an_error_names_its_class_and_its_reason() {
        let reply = refusal(&KeyFault { reason: KeyReason::ValueTooLarge, detail: "\"".to_owned() });
        assert_eq!(reply.status, 413);
        assert_eq!(
            String::from_utf8(reply.body).expect("text"),
            r#"{"error":"payload_too_large","reason":"kv_value_too_large","detail":"\"","code":"payload_too_large"}"#
        );
        assert_eq!(refusal(&KeyFault { reason: KeyReason::Ttl, detail: String::new() }).code, Some(Code::KvBadRequest));
    }
}
