//! A worker's connection to Queen, by the route `serve`, as its own clients use it.
//!
//! Replies leave without waiting for a response, and carry new credit. Responses are streamed, with a line for each
//! delivery. At an older broker or behind a proxy, `driver::queen` takes the connection over after the handshake.

use std::collections::VecDeque;

use memchr::memchr_iter;

use super::{
    AnswerCount, Batch, Destination, Driver, Event, ProtocolError, Reason, Replies, Source, append_number,
    exchange::{END_OF_HEAD, on_refusal, post_head},
    http::Responses,
    parse_number,
    queen::{Finders, Queen, append_exchange, on_exchanged},
    scan::error_in,
};

/// The worker's side of one connection.
pub(super) struct Serve {
    /// The head of a request, up to the value of its content length.
    head: Vec<u8>,
    body: Vec<u8>,
    responses: Responses,
    /// The start of a line whose end has not arrived.
    line: Vec<u8>,
    ledger: Ledger,
    fallback: Queen,
}

/// Turns responses into events, and counts the credit.
#[derive(Default)]
struct Ledger {
    /// The credit of each request whose response has not ended, oldest first.
    batches: VecDeque<usize>,
    /// How many more messages the broker may deliver.
    credit: usize,
    /// How much of that the current response has passed on.
    open: usize,
    /// How many responses of the handshake are missing.
    probes: usize,
    /// Whether a request has ended the response to the one before it.
    can_pipeline: bool,
    is_stopping: bool,
    reasons: Vec<Reason>,
    finders: Finders,
}

impl Serve {
    pub(super) fn new(headers: &str) -> Self {
        Self {
            head: post_head("/api/v1/ephemeral/serve", headers),
            body: Vec::new(),
            responses: Responses::default(),
            line: Vec::new(),
            ledger: Ledger::default(),
            fallback: Queen::new(headers),
        }
    }

    fn has_fallen_back(&self) -> bool {
        self.ledger.probes == 0 && !self.ledger.can_pipeline
    }

    fn send_body(&mut self, batch: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.head);
        append_number(self.body.len() as u64, out);
        out.extend_from_slice(END_OF_HEAD);
        out.extend_from_slice(&self.body);
        self.ledger.batches.push_back(batch);
        self.ledger.credit += batch;
    }
}

impl Driver for Serve {
    /// Sends two empty requests. If the broker has the route and pipelining reaches it, the first response has a line.
    fn handshake(&mut self, out: &mut Vec<u8>) -> AnswerCount {
        (self.ledger.probes, self.body) = (2, b"{}".to_vec());
        (0..self.ledger.probes).for_each(|_| self.send_body(0, out));
        AnswerCount::One
    }

    fn takes_calls(&self) -> bool {
        !self.ledger.is_stopping
    }

    fn credit(&self) -> Option<usize> {
        self.ledger.can_pipeline.then_some(self.ledger.credit)
    }

    fn exchange(
        &mut self,
        replies: &Replies,
        from: Source<'_>,
        max: usize,
        wait_ms: u64,
        out: &mut Vec<u8>,
    ) -> AnswerCount {
        if self.has_fallen_back() {
            return self.fallback.exchange(replies, from, max, wait_ms, out);
        }
        self.body.clear();
        append_exchange(replies, from, max, wait_ms, &mut self.body);
        self.send_body(max, out);
        AnswerCount::One
    }

    fn take_reasons(&mut self) -> Vec<Reason> {
        let mut reasons = self.fallback.take_reasons();
        reasons.append(&mut self.ledger.reasons);
        reasons
    }

    fn decode(&mut self, input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<usize, ProtocolError> {
        if self.has_fallen_back() {
            return self.fallback.decode(input, on);
        }
        let mut taken = 0;
        while let Some((piece, is_last)) = self.responses.next_piece(&input[taken..])? {
            taken += piece.bytes;
            if piece.status != 200 {
                self.ledger.on_refusal(piece.status, piece.body, on)?;
                continue;
            }
            self.line.extend_from_slice(piece.body);
            let mut begin = 0;
            for end in memchr_iter(b'\n', &self.line) {
                self.ledger.on_line(&self.line[std::mem::replace(&mut begin, end + 1)..end], on);
            }
            self.line.drain(..begin);
            if is_last {
                self.ledger.on_end(on)?;
            }
        }
        Ok(taken)
    }

    fn probe(&mut self, _out: &mut Vec<u8>) -> AnswerCount {
        unreachable!("a worker only exchanges")
    }

    fn push(&mut self, _: Destination<'_>, _: &Batch, _out: &mut Vec<u8>) -> AnswerCount {
        unreachable!("a worker only exchanges")
    }

    fn pop(&mut self, _: Source<'_>, _max: usize, _wait_ms: u64, _out: &mut Vec<u8>) -> AnswerCount {
        unreachable!("a worker only exchanges")
    }
}

impl Ledger {
    fn on_line(&mut self, line: &[u8], on: &mut dyn FnMut(Event<'_>)) {
        if let Some(open) = line.strip_prefix(b"{\"open\":").and_then(|rest| parse_number(rest.strip_suffix(b"}")?)) {
            (self.open, self.can_pipeline) = (open as usize, true);
            return;
        }
        self.is_stopping |= line.starts_with(b"{\"stopping\":true");
        on_exchanged(&self.finders, line, &mut |event| {
            match event {
                Event::PartRefused { code } => self.reasons.extend(error_in(line).map(|text| Reason::new(code, text))),
                _ => self.credit = self.credit.saturating_sub(1),
            }
            on(event);
        });
    }

    fn on_end(&mut self, on: &mut dyn FnMut(Event<'_>)) -> Result<(), ProtocolError> {
        self.batches.pop_front().ok_or(ProtocolError)?;
        self.credit = std::mem::take(&mut self.open) + self.batches.iter().sum::<usize>();
        self.probes = self.probes.saturating_sub(1);
        if self.probes == 0 {
            on(Event::Answered { pushed: 0 });
        }
        Ok(())
    }

    /// The oldest request has done nothing, so the credit of earlier ones stays.
    fn on_refusal(&mut self, status: u16, body: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<(), ProtocolError> {
        if self.probes > 0 && status == 404 {
            return self.on_end(on);
        }
        self.credit = self.credit.saturating_sub(self.batches.pop_front().ok_or(ProtocolError)?);
        self.reasons.push(on_refusal(status, body, &self.finders.code, &mut |event| match event {
            // Without a handshake, the connection is of no use.
            Event::Unavailable { code } if self.probes > 0 => on(Event::Refused { code }),
            event => on(event),
        }));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::testing::{OwnedEvent, decode_in_pieces},
        *,
    };

    const SOURCE: Source<'_> = Source { queue: "q", partitions: 1, partitions_max: 1, group: None };

    fn whole(status: u16, body: &str) -> String {
        format!("HTTP/1.1 {status} x\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    }

    fn after_handshake(responses: &str) -> Serve {
        let mut serve = Serve::new("h");
        serve.handshake(&mut Vec::new());
        assert_eq!(decode_in_pieces(&mut serve, responses.as_bytes(), 3), [OwnedEvent::Answered(0)]);
        serve
    }

    fn request(serve: &mut Serve, batch: usize) -> String {
        let mut out = Vec::new();
        serve.exchange(&Replies::default(), SOURCE, batch, 1000, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn an_older_broker_or_a_proxy_gets_exchanges() {
        for status in [404, 200] {
            let mut serve = after_handshake(&whole(status, "").repeat(2));
            assert!(serve.credit().is_none() && request(&mut serve, 1).starts_with("POST /api/v1/ephemeral/exchange "));
            assert_eq!(decode_in_pieces(&mut serve, whole(200, "{}").as_bytes(), 3), [OwnedEvent::Answered(0)]);
        }
    }

    #[test]
    fn deliveries_use_credit_and_the_end_of_a_response_corrects_it() {
        let mut serve = after_handshake(&(whole(200, "{\"open\":0}\n") + &whole(200, "")));
        for batch in [8, 4, 2] {
            assert!(request(&mut serve, batch).starts_with("POST /api/v1/ephemeral/serve "));
        }
        assert!(request(&mut serve, 0).ends_with("\r\n\r\n{}"));
        let line = "{\"messages\":[{\"payload\":\"a\",\"replyTo\":\"i\"}]}\n";
        let begun = format!("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{:x}\r\n{line}\r\n", line.len());
        for (input, event, credit) in [
            (begun, OwnedEvent::Message("\"a\"".into(), Some("i".into())), 13),
            ("b\r\n{\"open\":5}\n\r\n0\r\n\r\n".into(), OwnedEvent::Answered(0), 11),
            (whole(429, ""), OwnedEvent::Refused("http_429".into()), 7),
            (whole(200, "{\"stopping\":true}\n"), OwnedEvent::Answered(0), 0),
        ] {
            assert!(serve.takes_calls());
            assert_eq!(
                (decode_in_pieces(&mut serve, input.as_bytes(), 3), serve.credit()),
                (vec![event], Some(credit))
            );
        }
        assert!(!serve.takes_calls());
    }
}
