//! Many calls on one connection to Queen, by the route `requests`, as its own clients make them.
//!
//! The calls of one turn leave as one pipelined batch. Responses are streamed, with a line for each call that ends.
//! Only callers have this driver. Their workers have `driver::serve`, and the steps around a run `driver::queen`.

use std::{collections::VecDeque, ops::Range};

use memchr::{memchr_iter, memmem::Finder};

use super::{
    AnswerCount, Batch, Destination, Driver, Event, NO_PIPELINING, ProtocolError, Reason, Source, append_number,
    exchange::{END_OF_HEAD, post_head, right_in},
    http::Responses,
    scan::{code_of, number_after, reason_of, string_after, value},
};

/// A batch ends once it has this size, so it stays below the broker's 10,000 calls.
const BATCH_BYTES: usize = 256 * 1024;

const BATCH_BEGIN: &[u8] = b"{\"requests\":[";
const BATCH_END: &[u8] = b"],\"pipelined\":true}";

/// The caller's side of one connection.
pub(super) struct Calls {
    /// The head of a request, up to the value of its content length.
    head: Vec<u8>,
    /// What follows the payload of each call.
    call_end: String,
    /// The calls of the next batch, and their ids.
    batch: Vec<u8>,
    ids: Range<u64>,
    responses: Responses,
    /// The start of a line whose end has not arrived.
    line: Vec<u8>,
    results: Results,
}

/// Turns responses into events.
struct Results {
    /// The ids of each batch whose response has not ended, oldest first.
    batches: VecDeque<Range<u64>>,
    /// How many responses of the handshake are missing.
    probes: usize,
    /// Whether a batch has ended the response to the one before it.
    can_pipeline: bool,
    /// The last batch was refused, so no response carries the results of the earlier ones.
    has_to_collect: bool,
    is_stopping: bool,
    reasons: Vec<Reason>,
    id: Finder<'static>,
    reply: Finder<'static>,
    status: Finder<'static>,
    code: Finder<'static>,
    reason: Finder<'static>,
}

impl Calls {
    /// With `is_deadline`, the broker drops a call that no worker has taken within its timeout.
    pub(super) fn new(headers: &str, timeout_ms: u128, is_deadline: bool) -> Self {
        let deadline = if is_deadline { format!(",\"deadline\":{timeout_ms}") } else { String::new() };
        Self {
            head: post_head("/api/v1/ephemeral/requests", headers),
            call_end: format!(",\"timeout\":{timeout_ms}{deadline}}}"),
            batch: Vec::new(),
            ids: 0..0,
            responses: Responses::default(),
            line: Vec::new(),
            results: Results {
                batches: VecDeque::new(),
                probes: 0,
                can_pipeline: false,
                has_to_collect: false,
                is_stopping: false,
                reasons: Vec::new(),
                id: Finder::new(b"\"id\":"),
                reply: Finder::new(b"\"reply\":"),
                status: Finder::new(b"\"status\":"),
                code: Finder::new(b"\"code\":"),
                reason: Finder::new(b"\"reason\":"),
            },
        }
    }

    fn send_batch(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.head);
        append_number((BATCH_BEGIN.len() + self.batch.len() + BATCH_END.len()) as u64, out);
        for piece in [END_OF_HEAD, BATCH_BEGIN, &self.batch, BATCH_END] {
            out.extend_from_slice(piece);
        }
        self.batch.clear();
        self.results.batches.push_back(std::mem::take(&mut self.ids));
    }
}

impl Driver for Calls {
    /// Sends two empty batches. If pipelining reaches the broker, the response to the first has a line.
    fn handshake(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        self.results.probes = 2;
        (0..self.results.probes).for_each(|_| self.send_batch(out));
        AnswerCount::One
    }

    fn respond(&mut self, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.results.has_to_collect) {
            self.send_batch(out);
        }
    }

    fn takes_calls(&self) -> bool {
        !self.results.is_stopping
    }

    fn call(&mut self, id: u64, queue: &str, payload: &[u8], out: &mut Vec<u8>) {
        if self.batch.is_empty() {
            self.ids.start = id;
        } else {
            self.batch.push(b',');
        }
        self.ids.end = id + 1;
        self.batch.extend_from_slice(b"{\"id\":");
        append_number(id, &mut self.batch);
        for piece in [b",\"queue\":\"", queue.as_bytes(), b"\",\"payload\":", payload, self.call_end.as_bytes()] {
            self.batch.extend_from_slice(piece);
        }
        if self.batch.len() >= BATCH_BYTES {
            self.send_batch(out);
        }
    }

    fn flush_calls(&mut self, out: &mut Vec<u8>) {
        if !self.batch.is_empty() {
            self.send_batch(out);
        }
    }

    fn take_reasons(&mut self) -> Vec<Reason> {
        std::mem::take(&mut self.results.reasons)
    }

    fn decode(&mut self, input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<usize, ProtocolError> {
        let mut taken = 0;
        while let Some((piece, is_last)) = self.responses.next_piece(&input[taken..])? {
            taken += piece.bytes;
            if piece.status != 200 {
                self.results.on_refusal(piece.status, piece.body, on)?;
                continue;
            }
            self.line.extend_from_slice(piece.body);
            let mut begin = 0;
            for end in memchr_iter(b'\n', &self.line) {
                self.results.on_line(&self.line[std::mem::replace(&mut begin, end + 1)..end], on)?;
            }
            self.line.drain(..begin);
            if is_last {
                self.results.on_end(on)?;
            }
        }
        Ok(taken)
    }

    fn probe(&mut self, _out: &mut Vec<u8>) -> AnswerCount {
        unreachable!("a caller only calls")
    }

    fn push(&mut self, _: Destination<'_>, _: &Batch, _out: &mut Vec<u8>) -> AnswerCount {
        unreachable!("a caller only calls")
    }

    fn pop(&mut self, _: Source<'_>, _max: usize, _wait_ms: u64, _out: &mut Vec<u8>) -> AnswerCount {
        unreachable!("a caller only calls")
    }
}

impl Results {
    fn on_line(&mut self, line: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<(), ProtocolError> {
        let Some(id) = number_after(&self.id, line) else {
            self.can_pipeline |= line.starts_with(b"{\"open\":");
            self.is_stopping |= line.starts_with(b"{\"stopping\":true");
            return Ok(());
        };
        if let Some(at) = self.reply.find(line) {
            on(Event::CallEnded { id, result: Ok(value(&line[at + self.reply.needle().len()..]).0) });
        } else {
            let status = number_after(&self.status, line).and_then(|status| u16::try_from(status).ok());
            let code = self.note_failure(status.ok_or(ProtocolError)?, line);
            on(Event::CallEnded { id, result: Err(&code) });
        }
        Ok(())
    }

    fn on_end(&mut self, on: &mut dyn FnMut(Event<'_>)) -> Result<(), ProtocolError> {
        self.batches.pop_front().ok_or(ProtocolError)?;
        match self.probes {
            1 if self.can_pipeline => on(Event::Answered { pushed: 0 }),
            // A stopping broker need not wait for the second batch.
            1 if !self.is_stopping => on(Event::Refused { code: NO_PIPELINING }),
            _ => {}
        }
        self.probes = self.probes.saturating_sub(1);
        Ok(())
    }

    /// The broker has pushed nothing of the oldest batch.
    fn on_refusal(&mut self, status: u16, body: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<(), ProtocolError> {
        let ids = self.batches.pop_front().ok_or(ProtocolError)?;
        let code = self.note_failure(status, body);
        if self.probes > 0 {
            on(Event::Refused { code: &code });
        }
        self.has_to_collect = !ids.is_empty() && self.batches.is_empty();
        ids.for_each(|id| on(Event::CallEnded { id, result: Err(&code) }));
        Ok(())
    }

    /// Keeps the broker's words, and returns the name of the failure: its reason if it has one, or else its code.
    fn note_failure(&mut self, status: u16, body: &[u8]) -> String {
        let reason = string_after(&self.reason, body).map(|reason| String::from_utf8_lossy(reason).into_owned());
        let name = if status == 403 { right_in(body) } else { reason };
        let name = name.unwrap_or_else(|| code_of(status, body, &self.code).to_owned());
        self.reasons.push(Reason::new(&name, reason_of(status, body)));
        name
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::testing::{OwnedEvent, assert_decodes, decode_in_pieces},
        *,
    };

    /// A driver that has sent a batch for each range of ids.
    fn calling(batches: &[Range<u64>], out: &mut Vec<u8>) -> Calls {
        let mut calls = Calls::new("h", 900, true);
        for ids in batches {
            ids.clone().for_each(|id| calls.call(id, "q", b"\"a\"", out));
            calls.flush_calls(out);
        }
        calls
    }

    fn whole(status: u16, body: &str) -> String {
        format!("HTTP/1.1 {status} x\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    }

    /// A response that has not ended.
    fn streamed(chunks: &[&str]) -> String {
        let chunks: Vec<_> = chunks.iter().map(|chunk| format!("{:x}\r\n{chunk}\r\n", chunk.len())).collect();
        format!("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{}", chunks.concat())
    }

    fn ended(id: u64, result: Result<&str, &str>) -> OwnedEvent {
        OwnedEvent::CallEnded(id, result.map(Into::into).map_err(Into::into))
    }

    #[test]
    fn the_calls_of_a_turn_leave_as_one_pipelined_batch() {
        let mut out = Vec::new();
        calling(&[7..9, 9..9], &mut out);
        let call = |id| format!(r#"{{"id":{id},"queue":"q","payload":"a","timeout":900,"deadline":900}}"#);
        let body = format!(r#"{{"requests":[{},{}],"pipelined":true}}"#, call(7), call(8));
        let (head, sent) = std::str::from_utf8(&out).unwrap().split_once("\r\n\r\n").unwrap();
        assert_eq!(sent, body);
        assert!(head.starts_with("POST /api/v1/ephemeral/requests ") && head.ends_with(&format!(" {}", body.len())));
    }

    #[test]
    fn no_batch_has_more_calls_than_the_broker_takes() {
        let calls = calling(&[0..25_000, 0..0], &mut Vec::new());
        let counts: Vec<_> = calls.results.batches.iter().map(|ids| ids.end - ids.start).collect();
        assert!(counts.iter().all(|count| *count <= 10_000) && counts.iter().sum::<u64>() == 25_000, "{counts:?}");
    }

    #[test]
    fn a_call_ends_with_its_line_while_the_response_goes_on() {
        let input = [
            streamed(&["{\"id\":1,\"rep", "ly\":\"b\"}\n{\"open\":2}\n"]),
            "0\r\n\r\n".into(),
            whole(503, r#"{"error":"busy","code":"overloaded"}"#),
            streamed(&[
                "{\"id\":2,\"status\":504,\"error\":\"x\",\"code\":\"no_reply\",\"reason\":\"too_late\"}\n",
                "{\"id\":5,\"status\":429,\"error\":\"x\",\"code\":\"queue_full\"}\n",
            ]),
        ];
        let expected = [
            ended(1, Ok("\"b\"")),
            ended(3, Err("overloaded")),
            ended(4, Err("overloaded")),
            ended(2, Err("too_late")),
            ended(5, Err("queue_full")),
        ];
        assert_decodes(|| calling(&[0..3, 3..5, 5..6], &mut Vec::new()), input.concat().as_bytes(), &expected);
    }

    #[test]
    fn after_a_refusal_one_empty_batch_collects_the_open_calls() {
        let mut calls = calling(&[0..1, 1..2], &mut Vec::new());
        let mut respond_to = |input: String| {
            let mut out = Vec::new();
            decode_in_pieces(&mut calls, input.as_bytes(), 64);
            calls.respond(&mut out);
            out
        };
        assert!(respond_to(whole(200, "{\"open\":1}\n")).is_empty());
        assert!(respond_to(whole(429, "")).ends_with(br#"{"requests":[],"pipelined":true}"#));
        assert!(respond_to(whole(429, "")).is_empty());
    }

    #[test]
    fn a_stopping_broker_gets_no_more_calls() {
        let mut calls = calling(&[0..1, 1..2], &mut Vec::new());
        assert!(calls.takes_calls());
        assert_eq!(decode_in_pieces(&mut calls, streamed(&["{\"stopping\":true}\n"]).as_bytes(), 64), []);
        assert!(!calls.takes_calls());
    }

    #[test]
    fn the_handshake_notices_a_proxy() {
        let opened = || {
            let mut calls = Calls::new("h", 1, false);
            calls.handshake(&mut Vec::new());
            calls
        };
        let direct = whole(200, "{\"open\":0}\n") + &whole(200, "");
        assert_decodes(opened, direct.as_bytes(), &[OwnedEvent::Answered(0)]);
        assert_decodes(opened, whole(200, "").repeat(2).as_bytes(), &[OwnedEvent::Refused(NO_PIPELINING.into())]);
    }
}
