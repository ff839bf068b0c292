//! Queen's ephemeral queues over HTTP, for any broker that has them.
//!
//! Requests are assembled from pieces that are rendered once. Answers are searched, not parsed (`driver::scan`): the
//! keys that are searched for (`"payload":`, `"replyTo":`, `"pushed":`, `"reply":`, `"code":`) cannot occur anywhere
//! else in them.

use memchr::{memchr, memmem};

use super::{
    AnswerCount, Batch, Destination, Driver, Event, OverflowPolicy, ProtocolError, Reason, Replies, Source,
    append_number, decimal_digits,
    exchange::{END_OF_HEAD, Exchange, post_head},
    scan::{number_after, quoted, string_after, value},
};

/// The longest wait that a broker accepts, in milliseconds.
const WAIT_MAX_MS: u64 = 300_000;

/// The limits of a queue that refuses pushes when it is full. A run never fills such a queue. The broker lowers the
/// limits to those of its node.
const QUEUE_BYTES: u64 = 1 << 30;
const QUEUE_LENGTH: u64 = 1_000_000;
/// The limit of a queue without consumers.
const KEPT_LENGTH: u64 = 10_000;

/// The kind of a request. It determines how the answer is parsed.
#[derive(Clone, Copy, Debug)]
enum RequestKind {
    /// Only the status of the response matters.
    Plain,
    Probe,
    Push,
    Pop,
    Request,
    Exchange,
}

/// The client side of one connection.
pub(super) struct Queen {
    /// What follows `Host: `, see [`Target::headers`](crate::plan::Target::headers).
    headers: String,
    /// Heads of requests, each up to the value of its content length.
    push_head: Vec<u8>,
    request_head: Vec<u8>,
    exchange_head: Vec<u8>,
    exchange: Exchange<RequestKind>,
    finders: Finders,
    /// The body that is being rendered. It has its own buffer because its length precedes it in the output.
    body: Vec<u8>,
    /// Whether the broker is one of a cluster. There a pop without a partition gets only what that broker owns.
    is_in_cluster: bool,
    /// The partition that pops name.
    partition: Option<usize>,
    is_sharded: bool,
}

pub(super) struct Finders {
    payload: memmem::Finder<'static>,
    reply_to: memmem::Finder<'static>,
    pushed: memmem::Finder<'static>,
    reply: memmem::Finder<'static>,
    pub(super) code: memmem::Finder<'static>,
}

impl Default for Finders {
    fn default() -> Self {
        Self {
            payload: memmem::Finder::new(b"\"payload\":"),
            reply_to: memmem::Finder::new(b"\"replyTo\":"),
            pushed: memmem::Finder::new(b"\"pushed\":"),
            reply: memmem::Finder::new(b"\"reply\":"),
            code: memmem::Finder::new(b"\"code\":"),
        }
    }
}

impl Queen {
    pub(super) fn new(headers: &str) -> Self {
        Self {
            headers: headers.to_owned(),
            push_head: post_head("/api/v1/ephemeral/push", headers),
            request_head: post_head("/api/v1/ephemeral/request", headers),
            exchange_head: post_head("/api/v1/ephemeral/exchange", headers),
            exchange: Exchange::new(),
            finders: Finders::default(),
            body: Vec::new(),
            is_in_cluster: false,
            partition: None,
            is_sharded: false,
        }
    }

    pub(super) fn sharded(self, is_sharded: bool) -> Self {
        Self { is_sharded, ..self }
    }

    fn send_without_body(&mut self, kind: RequestKind, method_and_path: &str, out: &mut Vec<u8>) -> AnswerCount {
        out.extend_from_slice(format!("{method_and_path} HTTP/1.1\r\nHost: {}\r\n\r\n", self.headers).as_bytes());
        self.exchange.sent(kind)
    }
}

const MESSAGE_BEGIN: &[u8] = b"{\"payload\":";
const QUEUE_BEGIN: &[u8] = b"{\"queue\":\"";
const PARTITION_BEGIN: &[u8] = b"\",\"partition\":\"p";
const MESSAGES_BEGIN: &[u8] = b"\",\"messages\":[";

impl Driver for Queen {
    fn probe(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        self.send_without_body(RequestKind::Probe, "GET /api/v1/ephemeral/queues?limit=1", out)
    }

    fn needs_named_partitions(&self) -> bool {
        self.is_in_cluster
    }

    fn name_partition(&mut self, partition: usize) {
        self.partition = Some(partition);
    }

    /// A queue keeps a message only for the groups that it knows, and the first push may overtake a consumer's first pop.
    fn create_group(&mut self, source: Source<'_>, out: &mut Vec<u8>) -> AnswerCount {
        if source.group.is_some() { self.pop(source, 1, 1, out) } else { AnswerCount::None }
    }

    fn declare(&mut self, queue: &str, _partitions: usize, overflow: OverflowPolicy, out: &mut Vec<u8>) -> AnswerCount {
        let (length, policy) = match overflow {
            OverflowPolicy::DropOldest => (KEPT_LENGTH, "dropOldest"),
            OverflowPolicy::Reject => (QUEUE_LENGTH, "reject"),
        };
        let sharded = if self.is_sharded { ",\"sharded\":true" } else { "" };
        let body = format!(
            "{{\"queue\":\"{queue}\",\"options\":{{\"maxLength\":{length},\"maxBytes\":{QUEUE_BYTES},\"policy\":\"{policy}\"{sharded}}}}}"
        );
        out.extend_from_slice(&post_head("/api/v1/ephemeral/configure", &self.headers));
        out.extend_from_slice(format!("{}\r\n\r\n{body}", body.len()).as_bytes());
        self.exchange.sent(RequestKind::Plain)
    }

    fn remove(&mut self, queue: &str, _partitions: usize, out: &mut Vec<u8>) -> AnswerCount {
        self.send_without_body(RequestKind::Plain, &format!("DELETE /api/v1/ephemeral/queue/{queue}"), out)
    }

    fn push(&mut self, to: Destination<'_>, messages: &Batch, out: &mut Vec<u8>) -> AnswerCount {
        let partition_bytes =
            to.partition.map_or(0, |partition| PARTITION_BEGIN.len() + decimal_digits(partition as u64));
        // Each message with its braces and a comma. The last one has no comma, and the closing "]}" adds two bytes: one
        // more in all.
        let body_bytes = QUEUE_BEGIN.len()
            + to.queue.len()
            + partition_bytes
            + MESSAGES_BEGIN.len()
            + messages.bytes()
            + messages.len() * (MESSAGE_BEGIN.len() + 2)
            + 1;
        out.extend_from_slice(&self.push_head);
        append_number(body_bytes as u64, out);
        out.extend_from_slice(END_OF_HEAD);
        let begin = out.len();
        out.extend_from_slice(QUEUE_BEGIN);
        out.extend_from_slice(to.queue.as_bytes());
        if let Some(partition) = to.partition {
            out.extend_from_slice(PARTITION_BEGIN);
            append_number(partition as u64, out);
        }
        out.extend_from_slice(MESSAGES_BEGIN);
        for (number, payload) in messages.iter().enumerate() {
            if number > 0 {
                out.push(b',');
            }
            out.extend_from_slice(MESSAGE_BEGIN);
            out.extend_from_slice(payload);
            out.push(b'}');
        }
        out.extend_from_slice(b"]}");
        debug_assert_eq!(out.len() - begin, body_bytes, "the content length is wrong");
        self.exchange.sent(RequestKind::Push)
    }

    fn pop(&mut self, from: Source<'_>, max: usize, wait_ms: u64, out: &mut Vec<u8>) -> AnswerCount {
        out.extend_from_slice(b"GET /api/v1/ephemeral/pop?queue=");
        out.extend_from_slice(from.queue.as_bytes());
        if let Some(partition) = self.partition {
            out.extend_from_slice(b"&partition=p");
            append_number(partition as u64, out);
        }
        if max > 1 {
            out.extend_from_slice(b"&batch=");
            append_number(max as u64, out);
        }
        if let Some(group) = from.group {
            out.extend_from_slice(b"&group=g");
            append_number(group as u64, out);
        }
        out.extend_from_slice(b"&wait=true&timeout=");
        append_number(wait_ms.min(WAIT_MAX_MS), out);
        out.extend_from_slice(b"&autoAck=true HTTP/1.1\r\nHost: ");
        out.extend_from_slice(self.headers.as_bytes());
        out.extend_from_slice(END_OF_HEAD);
        self.exchange.sent(RequestKind::Pop)
    }

    fn request(&mut self, queue: &str, payload: &[u8], timeout_ms: u64, out: &mut Vec<u8>) -> AnswerCount {
        const PAYLOAD: &[u8] = b"\",\"payload\":";
        const TIMEOUT: &[u8] = b",\"timeout\":";
        let timeout_ms = timeout_ms.min(WAIT_MAX_MS);
        let body_bytes = QUEUE_BEGIN.len()
            + queue.len()
            + PAYLOAD.len()
            + payload.len()
            + TIMEOUT.len()
            + decimal_digits(timeout_ms)
            + 1;
        out.extend_from_slice(&self.request_head);
        append_number(body_bytes as u64, out);
        out.extend_from_slice(END_OF_HEAD);
        for piece in [QUEUE_BEGIN, queue.as_bytes(), PAYLOAD, payload, TIMEOUT] {
            out.extend_from_slice(piece);
        }
        append_number(timeout_ms, out);
        out.push(b'}');
        self.exchange.sent(RequestKind::Request)
    }

    fn exchange(
        &mut self,
        replies: &Replies,
        from: Source<'_>,
        max: usize,
        wait_ms: u64,
        out: &mut Vec<u8>,
    ) -> AnswerCount {
        self.body.clear();
        append_exchange(replies, from, max, wait_ms, &mut self.body);
        out.extend_from_slice(&self.exchange_head);
        append_number(self.body.len() as u64, out);
        out.extend_from_slice(END_OF_HEAD);
        out.extend_from_slice(&self.body);
        self.exchange.sent(RequestKind::Exchange)
    }

    fn take_reasons(&mut self) -> Vec<Reason> {
        std::mem::take(&mut self.exchange.reasons)
    }

    fn decode(&mut self, input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<usize, ProtocolError> {
        let (finders, is_in_cluster) = (&self.finders, &mut self.is_in_cluster);
        self.exchange.decode(input, on, |kind, body, on| {
            if matches!(kind, RequestKind::Probe) {
                *is_in_cluster = memmem::find(body, b"\"node\":").is_some();
            }
            on_success(finders, kind, body, on);
        })
    }
}

/// Appends the body of an `exchange` or a `serve`. It has no pop if `max` is 0.
pub(super) fn append_exchange(replies: &Replies, from: Source<'_>, max: usize, wait_ms: u64, body: &mut Vec<u8>) {
    body.push(b'{');
    if !replies.is_empty() {
        body.extend_from_slice(b"\"pushes\":[");
        for (number, (name, payload)) in replies.iter().enumerate() {
            if number > 0 {
                body.push(b',');
            }
            for piece in [QUEUE_BEGIN, name, MESSAGES_BEGIN, MESSAGE_BEGIN, payload, b"}]}"] {
                body.extend_from_slice(piece);
            }
        }
        body.extend_from_slice(if max > 0 { b"]," } else { b"]" });
    }
    if max == 0 {
        return body.push(b'}');
    }
    body.extend_from_slice(b"\"pop\":{\"queue\":\"");
    body.extend_from_slice(from.queue.as_bytes());
    body.extend_from_slice(b"\",\"batch\":");
    append_number(max as u64, body);
    if let Some(group) = from.group {
        body.extend_from_slice(b",\"group\":\"g");
        append_number(group as u64, body);
        body.push(b'"');
    }
    body.extend_from_slice(b",\"wait\":true,\"timeout\":");
    append_number(wait_ms.min(WAIT_MAX_MS), body);
    body.extend_from_slice(b",\"autoAck\":true}}");
}

fn on_success(finders: &Finders, kind: RequestKind, body: &[u8], on: &mut dyn FnMut(Event<'_>)) {
    match kind {
        RequestKind::Plain | RequestKind::Probe => on(Event::Answered { pushed: 0 }),
        RequestKind::Push => on(Event::Answered { pushed: number_after(&finders.pushed, body).unwrap_or(0) }),
        RequestKind::Request => {
            if let Some(at) = finders.reply.find(body) {
                let value = body[at + finders.reply.needle().len()..].trim_ascii_start();
                let value = value.strip_suffix(b"}").unwrap_or(value);
                on(Event::Message { payload: value.trim_ascii_end(), reply_to: None });
            }
            on(Event::Answered { pushed: 0 });
        }
        RequestKind::Pop => {
            on_messages(finders, body, on);
            on(Event::Answered { pushed: 0 });
        }
        RequestKind::Exchange => {
            on_exchanged(finders, body, on);
            on(Event::Answered { pushed: 0 });
        }
    }
}

/// Finds the refused parts and the messages in the answer to an `exchange`, or in a line of `serve`.
pub(super) fn on_exchanged(finders: &Finders, body: &[u8], on: &mut dyn FnMut(Event<'_>)) {
    for at in finders.code.find_iter(body) {
        let code = quoted(&body[at + finders.code.needle().len()..]);
        if let Some(code) = code.and_then(|code| std::str::from_utf8(code).ok()) {
            on(Event::PartRefused { code });
        }
    }
    on_messages(finders, body, on);
}

/// Finds each message by its payload. The reply destination can precede or follow the payload in the same object. The
/// object ends at the next brace, because no name or payload of the load generator contains one.
fn on_messages(finders: &Finders, body: &[u8], on: &mut dyn FnMut(Event<'_>)) {
    let mut message_begin = 0;
    while let Some(found) = finders.payload.find(&body[message_begin..]) {
        let payload_begin = message_begin + found + finders.payload.needle().len();
        let (payload, rest) = value(&body[payload_begin..]);
        let payload_end = body.len() - rest.len();
        let object_end = payload_end + memchr(b'}', rest).unwrap_or(rest.len());
        let reply_to = string_after(&finders.reply_to, &body[message_begin..payload_begin])
            .or_else(|| string_after(&finders.reply_to, &body[payload_end..object_end]));
        on(Event::Message { payload, reply_to });
        message_begin = object_end;
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::testing::{OwnedEvent, assert_decodes},
        *,
    };

    const SOURCE: Source<'_> = Source { queue: "q", partitions: 1, partitions_max: 1, group: None };

    fn batch(payloads: &[&str]) -> Batch {
        let mut batch = Batch::default();
        payloads.iter().for_each(|payload| batch.add(|out| out.extend_from_slice(payload.as_bytes())));
        batch
    }

    fn response(status: u16, body: &str) -> String {
        format!("HTTP/1.1 {status} x\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    }

    fn message(payload: &str, reply_to: Option<&str>) -> OwnedEvent {
        OwnedEvent::Message(payload.into(), reply_to.map(Into::into))
    }

    /// The first line and the body of a request. Asserts that its content length is correct.
    fn split(out: &[u8]) -> (&str, &str) {
        let (head, body) = std::str::from_utf8(out).unwrap().split_once("\r\n\r\n").unwrap();
        let length = head.rsplit_once("Content-Length: ").unwrap().1;
        assert_eq!(length.parse(), Ok(body.len()));
        (head.lines().next().unwrap(), body)
    }

    #[test]
    fn answers_are_decoded_however_the_bytes_are_split() {
        let with_requests = || {
            let mut queen = Queen::new("h");
            let out = &mut Vec::new();
            queen.push(Destination { queue: "q", partition: None }, &batch(&["1"]), out);
            (0..3).for_each(|_| {
                queen.pop(SOURCE, 1, 0, out);
            });
            queen.request("q", b"1", 0, out);
            queen.exchange(&Replies::default(), SOURCE, 1, 0, out);
            queen.push(Destination { queue: "q", partition: None }, &batch(&["1"]), out);
            queen
        };
        let input = [
            response(201, r#"{"pushed":12}"#),
            response(200, r#"{"queue":"q","messages":[]}"#),
            response(200, r#"{"queue":"q","messages":[{"id":"e:1","payload":"ab"},{"payload": "cd","replyTo":"i"}]}"#),
            // In alphabetical order, as some brokers render it, and with a payload that we did not send.
            response(200, r#"{"messages":[{"payload":12,"replyTo":"i"},{"payload":"c","x":1}],"queue":"q"}"#),
            response(200, r#"{"reply":"xyz"}"#),
            response(
                200,
                r#"{"pushes":[{"status":429,"code":"queue_full"}],"queue":"q","messages":[{"replyTo":"j","payload":"e"}]}"#,
            ),
            response(429, r#"{"error":"the queue is full","code":"queue_full"}"#),
        ]
        .concat();
        let expected = [
            OwnedEvent::Answered(12),
            OwnedEvent::Answered(0),
            message("\"ab\"", None),
            message("\"cd\"", Some("i")),
            OwnedEvent::Answered(0),
            message("12", Some("i")),
            message("\"c\"", None),
            OwnedEvent::Answered(0),
            message("\"xyz\"", None),
            OwnedEvent::Answered(0),
            OwnedEvent::PartRefused("queue_full".into()),
            message("\"e\"", Some("j")),
            OwnedEvent::Answered(0),
            OwnedEvent::Refused("queue_full".into()),
        ];
        assert_decodes(with_requests, input.as_bytes(), &expected);
    }

    #[test]
    fn a_failure_without_a_code_is_named_after_its_status() {
        let mut queen = Queen::new("h");
        queen.pop(SOURCE, 1, 0, &mut Vec::new());
        let mut codes = Vec::new();
        let input = response(503, "<html>");
        queen
            .decode(input.as_bytes(), &mut |event| match event {
                Event::Unavailable { code } => codes.push(code.to_owned()),
                other => panic!("{other:?}"),
            })
            .unwrap();
        assert_eq!(codes, ["http_503"]);
    }

    #[test]
    fn an_answer_without_a_request_is_a_protocol_error() {
        assert_eq!(Queen::new("h").decode(response(200, "{}").as_bytes(), &mut |_| {}), Err(ProtocolError));
    }

    #[test]
    fn a_push_sends_its_messages_with_their_length() {
        for partition in [None, Some(7), Some(12)] {
            let mut out = Vec::new();
            Queen::new("h").push(Destination { queue: "q", partition }, &batch(&["\"a\"", "\"bc\""]), &mut out);
            let (line, body) = split(&out);
            assert_eq!(line, "POST /api/v1/ephemeral/push HTTP/1.1");
            let named = partition.map_or(String::new(), |number| format!(r#","partition":"p{number}""#));
            assert_eq!(body, format!(r#"{{"queue":"q"{named},"messages":[{{"payload":"a"}},{{"payload":"bc"}}]}}"#));
        }
    }

    #[test]
    fn a_queue_is_configured_by_the_ephemeral_route() {
        let mut out = Vec::new();
        Queen::new("h").declare("q", 1, OverflowPolicy::Reject, &mut out);
        assert!(out.starts_with(b"POST /api/v1/ephemeral/configure HTTP/1.1\r\nHost: h\r\n"));
    }

    #[test]
    fn a_pop_sends_its_parameters() {
        let mut out = Vec::new();
        let source = Source { group: Some(3), ..SOURCE };
        Queen::new("h:1").pop(source, 10, 400_000, &mut out);
        let expected = "GET /api/v1/ephemeral/pop?queue=q&batch=10&group=g3&wait=true&timeout=300000&autoAck=true \
                      HTTP/1.1\r\nHost: h:1\r\n\r\n";
        assert_eq!(std::str::from_utf8(&out), Ok(expected));
    }

    #[test]
    fn request_and_exchange_send_their_bodies_with_their_lengths() {
        let mut out = Vec::new();
        Queen::new("h").request("q", b"\"a\"", 2_500, &mut out);
        let (line, body) = split(&out);
        assert_eq!(line, "POST /api/v1/ephemeral/request HTTP/1.1");
        assert_eq!(body, r#"{"queue":"q","payload":"a","timeout":2500}"#);

        let mut replies = Replies::default();
        replies.add(|out| out.extend_from_slice(b"i1"), b"\"r\"");
        replies.add(|out| out.extend_from_slice(b"i2"), b"\"s\"");
        out.clear();
        Queen::new("h").exchange(&replies, SOURCE, 1, 20_000, &mut out);
        let (line, body) = split(&out);
        assert_eq!(line, "POST /api/v1/ephemeral/exchange HTTP/1.1");
        let pushes = r#"{"queue":"i1","messages":[{"payload":"r"}]},{"queue":"i2","messages":[{"payload":"s"}]}"#;
        let pop = r#"{"queue":"q","batch":1,"wait":true,"timeout":20000,"autoAck":true}"#;
        assert_eq!(body, format!(r#"{{"pushes":[{pushes}],"pop":{pop}}}"#));
    }
}
