//! Queen's durable queues over HTTP, for any broker that has them.
//!
//! Pops use autoAck, so that the latency of a pop is that of one request. Only those for jobs take a lease. Answers are
//! searched, not parsed (`driver::scan`).

use std::time::Duration;

use memchr::{memchr, memmem, memrchr};

use super::{
    AnswerCount, Batch, Destination, Driver, Event, OverflowPolicy, ProtocolError, Reason, Source, append_number,
    exchange::{END_OF_HEAD, Exchange, post_head},
    scan::{string_after, value},
};
use crate::{Plan, payload, plan::LeaseMode};

/// The kind of a request. It determines how the answer is parsed.
#[derive(Clone, Copy, Debug)]
enum RequestKind {
    /// Only the status of the response matters.
    Plain,
    /// A broker may accept `leaseMode` without effect, and the run would then measure something else.
    MessageLeases,
    Push,
    Pop,
    Ack,
}

/// The client side of one connection.
pub(super) struct Durable {
    /// What follows `Host: `, see [`Target::headers`](crate::plan::Target::headers).
    headers: String,
    /// The head of a push, up to the value of its content length.
    push_head: Vec<u8>,
    exchange: Exchange<RequestKind>,
    data: memmem::Finder<'static>,
    queued: memmem::Finder<'static>,
    /// The body that is being rendered. It has its own buffer because its length precedes it in the output.
    body: Vec<u8>,
    /// Whether messages have ids, so that a retry stores none twice.
    has_ids: bool,
    lease: Option<Duration>,
    lease_mode: LeaseMode,
}

impl Durable {
    pub(super) fn new(headers: &str) -> Self {
        Self {
            headers: headers.to_owned(),
            push_head: post_head("/api/v1/push", headers),
            exchange: Exchange::new(),
            data: memmem::Finder::new(b"\"data\":"),
            queued: memmem::Finder::new(b"\"status\":\"queued\""),
            body: Vec::new(),
            has_ids: false,
            lease: None,
            lease_mode: LeaseMode::Partition,
        }
    }

    pub(super) fn with_options_of(self, plan: &Plan) -> Self {
        Self { has_ids: plan.has_ids(), lease: plan.lease(), lease_mode: plan.lease_mode, ..self }
    }

    fn send_without_body(&mut self, method_and_path: &str, out: &mut Vec<u8>) -> AnswerCount {
        out.extend_from_slice(format!("{method_and_path} HTTP/1.1\r\nHost: {}\r\n\r\n", self.headers).as_bytes());
        self.exchange.sent(RequestKind::Plain)
    }

    fn configure(&mut self, queue: &str, options: &str, out: &mut Vec<u8>) -> AnswerCount {
        let body = format!("{{\"queue\":\"{queue}\",\"options\":{options}}}");
        self.post(RequestKind::Plain, "/api/v1/configure", body.as_bytes(), out)
    }

    fn post(&mut self, kind: RequestKind, path: &str, body: &[u8], out: &mut Vec<u8>) -> AnswerCount {
        out.extend_from_slice(&post_head(path, &self.headers));
        append_number(body.len() as u64, out);
        out.extend_from_slice(END_OF_HEAD);
        out.extend_from_slice(body);
        self.exchange.sent(kind)
    }

    /// Appends a push of all messages, each to the next partition of `partitions`.
    fn push_items(
        &mut self,
        queue: &str,
        mut partitions: impl Iterator<Item = Option<usize>>,
        messages: &Batch,
        out: &mut Vec<u8>,
    ) -> AnswerCount {
        let body = &mut self.body;
        body.clear();
        body.extend_from_slice(b"{\"items\":[");
        for (number, payload) in messages.iter().enumerate() {
            if number > 0 {
                body.push(b',');
            }
            body.extend_from_slice(b"{\"queue\":\"");
            body.extend_from_slice(queue.as_bytes());
            if let Some(partition) = partitions.next().flatten() {
                body.extend_from_slice(b"\",\"partition\":\"p");
                append_number(partition as u64, body);
            }
            if self.has_ids {
                body.extend_from_slice(b"\",\"transactionId\":\"");
                body.extend_from_slice(payload::id(payload));
            }
            body.extend_from_slice(b"\",\"payload\":");
            body.extend_from_slice(payload);
            body.push(b'}');
        }
        body.extend_from_slice(b"]}");
        out.extend_from_slice(&self.push_head);
        append_number(self.body.len() as u64, out);
        out.extend_from_slice(END_OF_HEAD);
        out.extend_from_slice(&self.body);
        self.exchange.sent(RequestKind::Push)
    }
}

impl Driver for Durable {
    fn probe(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        self.send_without_body("GET /health", out)
    }

    fn declare(
        &mut self,
        queue: &str,
        _partitions: usize,
        _overflow: OverflowPolicy,
        out: &mut Vec<u8>,
    ) -> AnswerCount {
        if let (Some(lease), LeaseMode::Message) = (self.lease, self.lease_mode) {
            let body = format!(r#"{{"queue":"{queue}","leaseTime":{},"leaseMode":"message"}}"#, lease.as_secs());
            return self.post(RequestKind::MessageLeases, "/api/v1/configure", body.as_bytes(), out);
        }
        let options = self.lease.map(|lease| format!(r#"{{"leaseTime":{}}}"#, lease.as_secs()));
        self.configure(queue, options.as_deref().unwrap_or("{}"), out)
    }

    fn expire(&mut self, queue: &str, out: &mut Vec<u8>) -> AnswerCount {
        self.configure(queue, r#"{"retentionEnabled":true,"retentionSeconds":1}"#, out)
    }

    fn remove(&mut self, queue: &str, _partitions: usize, out: &mut Vec<u8>) -> AnswerCount {
        self.send_without_body(&format!("DELETE /api/v1/resources/queues/{queue}"), out)
    }

    fn push(&mut self, to: Destination<'_>, messages: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        self.push_items(to.queue, std::iter::repeat(to.partition), messages, out)
    }

    fn push_across(&mut self, queue: &str, partitions: &[usize], messages: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        self.push_items(queue, partitions.iter().copied().map(Some).cycle(), messages, out)
    }

    fn pop(&mut self, from: Source<'_>, max: usize, wait_ms: u64, out: &mut Vec<u8>) -> AnswerCount {
        out.extend_from_slice(b"GET /api/v1/pop/queue/");
        out.extend_from_slice(from.queue.as_bytes());
        out.extend_from_slice(if self.lease.is_some() { b"?batch=" } else { b"?autoAck=true&batch=" });
        append_number(max as u64, out);
        out.extend_from_slice(b"&partitions=");
        append_number(from.partitions_max as u64, out);
        if wait_ms > 0 {
            out.extend_from_slice(b"&wait=true&timeout=");
            append_number(wait_ms, out);
        }
        if let Some(group) = from.group {
            out.extend_from_slice(b"&subscriptionMode=all&consumerGroup=g");
            append_number(group as u64, out);
        }
        out.extend_from_slice(b" HTTP/1.1\r\nHost: ");
        out.extend_from_slice(self.headers.as_bytes());
        out.extend_from_slice(END_OF_HEAD);
        self.exchange.sent(RequestKind::Pop)
    }

    fn ack(&mut self, receipts: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        let acks = receipts.iter().collect::<Vec<_>>().join(&b',');
        self.post(RequestKind::Ack, "/api/v1/ack/batch", &[b"{\"acknowledgments\":[", &acks[..], b"]}"].concat(), out)
    }

    fn take_reasons(&mut self) -> Vec<Reason> {
        std::mem::take(&mut self.exchange.reasons)
    }

    fn decode(&mut self, input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<usize, ProtocolError> {
        self.exchange.decode(input, on, |kind, body, on| {
            let pushed = match kind {
                RequestKind::Ack if memmem::find(body, b"\"success\":false").is_some() => {
                    return on(Event::Refused { code: "ack_refused" });
                }
                RequestKind::MessageLeases if memmem::find(body, b"\"leaseMode\"").is_none() => {
                    return on(Event::Refused { code: "lease_mode_ignored" });
                }
                RequestKind::Plain | RequestKind::MessageLeases | RequestKind::Ack => 0,
                RequestKind::Push => {
                    // A `duplicate` was stored by an earlier attempt.
                    let repeated = self.has_ids.then(|| memmem::find_iter(body, b"\"status\":\"duplicate\"").count());
                    let mut accepted = self.queued.find_iter(body).count() + repeated.unwrap_or(0);
                    // A push is spooled as a whole.
                    if accepted == 0 {
                        accepted = memmem::find_iter(body, b"\"status\":\"buffered\"").count();
                        if accepted > 0 {
                            on(Event::Buffered);
                        }
                    }
                    accepted as u64
                }
                RequestKind::Pop => {
                    for at in self.data.find_iter(body) {
                        let (payload, _) = value(&body[at + self.data.needle().len()..]);
                        let receipt = self.lease.and_then(|_| receipt(body, at));
                        on(Event::Message { payload, reply_to: receipt.as_deref() });
                    }
                    0
                }
            };
            on(Event::Answered { pushed });
        })
    }
}

/// The ack for the message that `at` lies in. The load generator's messages are flat objects.
fn receipt(body: &[u8], at: usize) -> Option<Vec<u8>> {
    let message = &body[memrchr(b'{', &body[..at])?..at + memchr(b'}', &body[at..])?];
    let mut ack = b"{\"status\":\"completed\"".to_vec();
    for key in ["\"transactionId\":", "\"partitionId\":", "\"leaseId\":"] {
        let text = string_after(&memmem::Finder::new(key), message)?;
        ack.extend([b",", key.as_bytes(), b"\"", text, b"\""].concat());
    }
    ack.push(b'}');
    Some(ack)
}

#[cfg(test)]
mod tests {
    use super::{
        super::testing::{OwnedEvent, assert_decodes},
        *,
    };

    const SOURCE: Source<'_> = Source { queue: "q", partitions: 8, partitions_max: 2, group: None };

    fn batch(payloads: &[&str]) -> Batch {
        let mut batch = Batch::default();
        payloads.iter().for_each(|payload| batch.add(|out| out.extend_from_slice(payload.as_bytes())));
        batch
    }

    fn response(status: u16, body: &str) -> String {
        format!("HTTP/1.1 {status} x\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    }

    /// The body of a push. Asserts that its content length is correct.
    fn body(out: &[u8]) -> &str {
        let (head, body) = std::str::from_utf8(out).unwrap().split_once("\r\n\r\n").unwrap();
        assert_eq!(head.rsplit_once("Content-Length: ").unwrap().1.parse(), Ok(body.len()));
        assert!(head.starts_with("POST /api/v1/push HTTP/1.1\r\n"), "{head}");
        body
    }

    #[test]
    fn answers_are_decoded_however_the_bytes_are_split() {
        let asked = || {
            let mut durable = Durable::new("h");
            let out = &mut Vec::new();
            durable.push(Destination { queue: "q", partition: None }, &batch(&["1"]), out);
            (0..2).for_each(|_| {
                durable.pop(SOURCE, 2, 0, out);
            });
            (0..2).for_each(|_| {
                durable.push(Destination { queue: "q", partition: None }, &batch(&["1"]), out);
            });
            durable
        };
        let input = [
            response(
                201,
                r#"[{"index":0,"message_id":"a","status":"queued"},{"index":1,"status":"duplicate"},{"index":2,"status":"queued"}]"#,
            ),
            "HTTP/1.1 204 No Content\r\n\r\n".into(),
            response(
                200,
                r#"{"success":true,"messages":[{"id":"a","data":"ab","leaseId":""},{"data": "cd","x":null}],"partitionsClaimed":1}"#,
            ),
            response(503, r#"{"error":"the store is away","code":"store_unavailable"}"#),
            response(500, r#"{"error":"pool"}"#),
        ]
        .concat();
        let message = |payload: &str| OwnedEvent::Message(payload.into(), None);
        let expected = [
            OwnedEvent::Answered(2),
            OwnedEvent::Answered(0),
            message("\"ab\""),
            message("\"cd\""),
            OwnedEvent::Answered(0),
            OwnedEvent::Unavailable("store_unavailable".into()),
            OwnedEvent::Refused("http_5xx".into()),
        ];
        assert_decodes(asked, input.as_bytes(), &expected);
    }

    #[test]
    fn a_push_names_the_partition_of_each_message() {
        let (messages, mut out) = (batch(&["\"a\"", "\"b\"", "\"c\""]), Vec::new());
        Durable::new("h").push(Destination { queue: "q", partition: None }, &messages, &mut out);
        let items = r#"{"queue":"q","payload":"a"},{"queue":"q","payload":"b"},{"queue":"q","payload":"c"}"#;
        assert_eq!(body(&out), format!(r#"{{"items":[{items}]}}"#));
        out.clear();
        Durable::new("h").push_across("q", &[12, 3], &messages, &mut out);
        let item = |partition, payload| format!(r#"{{"queue":"q","partition":"p{partition}","payload":"{payload}"}}"#);
        assert_eq!(body(&out), format!(r#"{{"items":[{},{},{}]}}"#, item(12, 'a'), item(3, 'b'), item(12, 'c')));
    }

    #[test]
    fn a_queue_is_configured_by_the_durable_route() {
        let mut out = Vec::new();
        Durable::new("h").declare("q", 1, OverflowPolicy::Reject, &mut out);
        assert!(out.starts_with(b"POST /api/v1/configure HTTP/1.1\r\nHost: h\r\n"));
    }

    #[test]
    fn a_pop_sends_its_parameters() {
        let mut out = Vec::new();
        Durable::new("h").pop(Source { group: Some(3), ..SOURCE }, 10, 20_000, &mut out);
        let expected = "GET /api/v1/pop/queue/q?autoAck=true&batch=10&partitions=2&wait=true&timeout=20000\
                      &subscriptionMode=all&consumerGroup=g3 HTTP/1.1\r\nHost: h\r\n\r\n";
        assert_eq!(std::str::from_utf8(&out), Ok(expected));
    }
}
