//! Writing responses: [`ResponseBuffer`] is the buffer in which a shard assembles them, with the claims on the messages
//! in them.

use std::{cell::RefCell, rc::Rc, time::Instant};

use queen_coop as coop;
use queen_listener::net::budget::Charge;
use queen_wire::{
    http::HttpError,
    json::write::{Value, member},
    response::{self, ContentType, Head},
};

use crate::{
    http::{
        Edge,
        audit::AuditEntry,
        exchange::ExchangeResult,
        reply::{Reply, append_results},
        routes::Route,
    },
    shard::{
        claim::DeliveryClaim,
        error::{ApiError, Code},
        pending::Outcome,
        protocol::AckResults,
        reply::{Messages, UNCHARGED_MAX_BYTES},
        store::LeasedMessages,
    },
};

/// The largest capacity that a reused buffer keeps.
const KEEP_BYTES: usize = 1024 * 1024;

/// Empties a buffer for its next use. Frees its memory if that is more than [`KEEP_BYTES`].
pub(crate) fn empty(buffer: &mut Vec<u8>) {
    buffer.clear();
    if buffer.capacity() > KEEP_BYTES {
        *buffer = Vec::new();
    }
}

/// What a response needs to know about its request.
#[derive(Debug, Clone)]
pub(crate) struct Frame {
    pub(crate) route: Route,
    /// When the request was read.
    pub(crate) started: Instant,
    pub(crate) keep_alive: bool,
    pub(crate) http10: bool,
    /// The request is a HEAD, so the response has no body.
    pub(crate) head_only: bool,
    /// What few requests need.
    pub(crate) extra: Option<Rc<Extra>>,
}

/// What a response to a few requests needs in addition to a [`Frame`].
#[derive(Debug)]
pub(crate) struct Extra {
    /// Header lines, each beginning with CRLF.
    pub(crate) header_lines: String,
    /// The entry in the audit log that the response completes.
    pub(crate) audit: Option<Rc<AuditEntry>>,
}

impl Frame {
    /// The same frame with more header lines, each beginning with CRLF.
    pub(crate) fn with_header_lines(&self, lines: &str) -> Self {
        if lines.is_empty() {
            return self.clone();
        }
        let extra = self.extra.as_deref();
        let before = extra.map_or("", |extra| &extra.header_lines);
        let audit = extra.and_then(|extra| extra.audit.clone());
        Self { extra: Some(Rc::new(Extra { header_lines: format!("{before}{lines}"), audit })), ..self.clone() }
    }

    /// The frame of a last response: the connection closes after it, whatever the request was.
    pub(crate) fn last(started: Instant) -> Self {
        Self { route: Route::None, started, keep_alive: false, http10: false, head_only: false, extra: None }
    }
}

/// Messages in a response that is not written yet.
pub(crate) struct PendingDelivery {
    /// Where the response ends. Once this many bytes are written, the messages are delivered.
    end: usize,
    messages: Origin,
}

/// Where messages came from, and where they return if they are not delivered.
enum Origin {
    /// Ephemeral messages.
    Claimed(DeliveryClaim),
    /// Durable messages, under a lease.
    Leased(LeasedMessages),
}

/// Small buffers that connections borrow from their shard for responses that are deferred to the end of the turn.
#[derive(Default)]
pub(crate) struct Buffers(RefCell<Vec<Vec<u8>>>);

impl Buffers {
    /// The largest response that is deferred, and the largest buffer that is kept.
    pub(crate) const BYTES_MAX: usize = 4096;

    /// The maximum number of buffers that are kept: as many as one turn may need, at most half a megabyte.
    const KEPT_MAX: usize = 128;

    pub(crate) fn take(&self) -> Vec<u8> {
        self.0.borrow_mut().pop().unwrap_or_default()
    }

    /// Takes a buffer back, and keeps it if it is small.
    pub(crate) fn give(&self, mut buffer: Vec<u8>) {
        let mut kept = self.0.borrow_mut();
        if buffer.capacity() <= Self::BYTES_MAX && kept.len() < Self::KEPT_MAX {
            buffer.clear();
            kept.push(buffer);
        }
    }
}

/// Responses that wait for the socket, or for the end of the turn.
#[derive(Default)]
pub(crate) struct Unsent {
    pub(crate) bytes: Vec<u8>,
    /// How many of the bytes are written.
    pub(crate) written: usize,
    /// The messages in the responses.
    deliveries: Vec<PendingDelivery>,
    /// What the responses have taken from the node's budget.
    pub(crate) charges: Vec<Charge>,
    /// Whether they wait for the end of this turn.
    pub(crate) is_deferred: bool,
}

impl Unsent {
    /// Confirms the messages that are written completely, and requeues the others.
    pub(crate) fn finish_deliveries(&mut self, edge: &Rc<Edge>) {
        finish_deliveries(edge, self.deliveries.drain(..), self.written);
    }
}

/// The beginning of a response in [`ResponseBuffer`].
#[derive(Clone, Copy)]
pub(crate) struct Mark {
    bytes: usize,
    deliveries: usize,
    charges: usize,
}

/// The responses that one connection writes in one turn. Each shard has one; it is empty between turns.
///
/// Large work has its own, and may pause while it writes a body. So hold no borrow across those calls.
#[derive(Default)]
pub(crate) struct ResponseBuffer {
    bytes: Vec<u8>,
    deliveries: Vec<PendingDelivery>,
    /// What the responses have taken from the node's budget.
    charges: Vec<Charge>,
    /// Scratch space for bodies: their length has to be known before the head is written.
    body: Vec<u8>,
    refused: Refusals,
}

/// The number of refused requests, by error code.
pub(crate) struct Refusals([u64; Code::COUNT]);

impl Default for Refusals {
    fn default() -> Self {
        Self([0; Code::COUNT])
    }
}

impl ResponseBuffer {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn take_deliveries(&mut self) -> impl Iterator<Item = PendingDelivery> + '_ {
        self.deliveries.drain(..)
    }

    pub(crate) fn clear(&mut self) {
        debug_assert!(self.deliveries.is_empty(), "every claim is confirmed or requeued before the buffer is cleared");
        empty(&mut self.bytes);
        self.charges.clear();
    }

    /// Where the next response begins.
    pub(crate) fn mark(&self) -> Mark {
        Mark { bytes: self.bytes.len(), deliveries: self.deliveries.len(), charges: self.charges.len() }
    }

    /// The size of the responses from `mark` on.
    pub(crate) fn bytes_since(&self, mark: Mark) -> usize {
        self.bytes.len() - mark.bytes
    }

    /// Adds header lines, each beginning with CRLF, to the complete response that begins at `mark`.
    pub(crate) fn add_header_lines(&mut self, mark: Mark, lines: &str) {
        let status_line =
            self.bytes[mark.bytes..].iter().position(|byte| *byte == b'\r').expect("a response has a head");
        let at = mark.bytes + status_line;
        self.bytes.reserve_exact(lines.len());
        self.bytes.splice(at..at, lines.bytes());
        for delivery in &mut self.deliveries[mark.deliveries..] {
            delivery.end += lines.len();
        }
    }

    /// Charges the response that begins at `mark` to the node's budget, if it is large. Without room for it the
    /// response is replaced by an error and its messages are requeued, provided that its route allows that.
    pub(crate) fn charge_since(&mut self, mark: Mark, edge: &Rc<Edge>, frame: &Frame) {
        let bytes = self.bytes_since(mark);
        if bytes <= UNCHARGED_MAX_BYTES || self.charges.len() > mark.charges {
            return;
        }
        // Operators need their reports most when the budget is used up, so those may overdraw it for a while.
        let is_spare_report = frame.route.only_reads() && edge.node.unsent.is_overdrawn();
        if !frame.route.allows_late_error() && !is_spare_report {
            return self.charge_anyway(mark, edge);
        }
        if let Some(charge) = edge.node.unsent.charge(bytes) {
            return self.charges.push(charge);
        }
        self.take_back(mark, edge);
        self.reply(frame, &ApiError::unsent().into());
    }

    /// Whether the response that begins at `mark` has a status of 2xx.
    pub(crate) fn is_success(&self, mark: Mark) -> bool {
        self.bytes.get(mark.bytes + "HTTP/1.1 ".len()) == Some(&b'2')
    }

    /// Removes the response that begins at `mark`, and requeues its messages.
    pub(crate) fn take_back(&mut self, mark: Mark, edge: &Rc<Edge>) {
        self.bytes.truncate(mark.bytes);
        finish_deliveries(edge, self.deliveries.split_off(mark.deliveries).into_iter(), 0);
    }

    /// Charges the response that begins at `mark` to the node's budget, if it is large. The response stays even if the
    /// budget has no room for it.
    pub(crate) fn charge_anyway(&mut self, mark: Mark, edge: &Edge) {
        let bytes = self.bytes.len() - mark.bytes;
        if bytes > UNCHARGED_MAX_BYTES {
            self.charges.push(edge.node.unsent.charge_anyway(bytes));
        }
    }

    /// Moves all responses to the end of a connection's own buffer.
    pub(crate) fn append_to(&mut self, unsent: &mut Unsent) {
        let before = unsent.bytes.len();
        if before == 0 && self.bytes.len() > Buffers::BYTES_MAX {
            unsent.bytes = std::mem::take(&mut self.bytes);
        } else {
            unsent.bytes.append(&mut self.bytes);
        }
        unsent.deliveries.extend(
            self.deliveries.drain(..).map(|delivery| PendingDelivery { end: delivery.end + before, ..delivery }),
        );
        unsent.charges.append(&mut self.charges);
    }

    /// Puts bytes before all responses.
    pub(crate) fn prepend(&mut self, bytes: &[u8]) {
        self.bytes.splice(..0, bytes.iter().copied());
        self.deliveries.iter_mut().for_each(|delivery| delivery.end += bytes.len());
    }

    pub(crate) fn append_raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Writes the error for input that is not a valid request. The connection closes after it.
    pub(crate) fn fail(&mut self, error: &HttpError) {
        let mut body = Vec::with_capacity(128);
        response::append_error(&mut body, &error.to_string(), error.code());
        let reply = Reply { code: Code::from_word(error.code()), ..Reply::json(error.status(), body) };
        self.reply(&Frame::last(Instant::now()), &reply);
    }

    /// The number of refused requests since boot, in the order of the error codes.
    pub(crate) fn refused(&self) -> [u64; Code::COUNT] {
        self.refused.0
    }

    /// Adds the refusals in another buffer to its own.
    pub(crate) fn count_refusals_of(&mut self, other: &Self) {
        self.refused.0.iter_mut().zip(other.refused.0).for_each(|(count, more)| *count += more);
    }

    pub(super) fn count_refusal(&mut self, code: Code) {
        self.refused.0[code as usize] += 1;
    }

    /// Writes a complete response.
    pub(crate) fn reply(&mut self, frame: &Frame, reply: &Reply) {
        if let Some(code) = reply.code {
            self.count_refusal(code);
        }
        let frame = &frame.with_header_lines(&reply.header_lines);
        let head = Head {
            retry_after_s: reply.retry_after_s,
            allow: reply.allow,
            wants_token: reply.status == 401,
            no_cache: reply.content_type == ContentType::Prometheus,
            ..head(frame, reply.status, reply.content_type)
        };
        coop::pausable(|| response::write(&mut self.bytes, &head, &reply.body));
    }

    /// Writes a JSON response with the body that `render` appends.
    pub(crate) fn with_body(&mut self, frame: &Frame, status: u16, render: impl FnOnce(&mut Vec<u8>) + Send) {
        let head = head(frame, status, ContentType::Json);
        self.assemble(|body, bytes| {
            render(body);
            if body.len() > KEEP_BYTES && !head.body_omitted {
                response::write_head(bytes, &head, body.len());
                join(bytes, std::mem::take(body));
            } else {
                response::write(bytes, &head, body);
            }
        });
    }

    /// Calls `write` with empty scratch space for a body, and with the responses so far. It may pause.
    pub(super) fn assemble(&mut self, write: impl FnOnce(&mut Vec<u8>, &mut Vec<u8>) + Send) {
        let Self { bytes, body, .. } = self;
        body.clear();
        coop::pausable(|| write(body, bytes));
        empty(body);
    }

    /// Writes a response with a JSON object. `append` writes its members.
    pub(crate) fn object(&mut self, frame: &Frame, status: u16, append: impl FnOnce(&mut Vec<u8>) + Send) {
        self.with_body(frame, status, |body| Value::new(body).object(append));
    }

    /// Writes `201 {"pushed":N}`.
    pub(crate) fn pushed(&mut self, frame: &Frame, messages: u32) {
        self.object(frame, 201, |body| member(body, "pushed").number(messages.into()));
    }

    /// Writes a 204.
    pub(crate) fn no_content(&mut self, frame: &Frame) {
        response::write(&mut self.bytes, &head(frame, 204, ContentType::Json), &[]);
    }

    /// Writes `200 {"queue":…,"messages":[…]}`, and keeps the claim on the messages.
    pub(crate) fn popped(&mut self, frame: &Frame, queue: &str, messages: &[u8], claimed: Option<DeliveryClaim>) {
        begin_popped(frame, queue, messages.len(), &mut self.body, &mut self.bytes);
        if !frame.head_only {
            self.bytes.reserve(messages.len() + MESSAGES_END.len());
            self.bytes.extend_from_slice(messages);
            self.bytes.extend_from_slice(MESSAGES_END);
        }
        self.add_claimed_delivery(claimed);
    }

    /// Writes `200 {"reply":…}`.
    pub(crate) fn replied(&mut self, frame: &Frame, payload: &[u8]) {
        self.with_body(frame, 200, |body| Value::new(body).object(|body| member(body, "reply").json(payload)));
    }

    /// Writes `200 {"results":[{"id","outcome"},…]}`.
    pub(crate) fn acked(&mut self, frame: &Frame, results: &AckResults) {
        self.with_body(frame, 200, |body| Value::new(body).object(|body| append_results(body, results)));
    }

    /// Writes the response to an exchange, and keeps the claim on the messages in it.
    pub(crate) fn exchanged(&mut self, frame: &Frame, queue: &str, mut result: ExchangeResult) {
        let body = result.body(queue);
        self.with_body(frame, 200, |out| body.render(out));
        if let Some(Outcome::Popped(messages, claimed)) = result.pop.take() {
            self.charges.extend(messages.charge);
            self.add_claimed_delivery(claimed);
        }
    }

    /// Writes the response to a pop that had to wait, and keeps the claim on the messages in it.
    pub(crate) fn popped_later(
        &mut self,
        frame: &Frame,
        queue: &str,
        mut messages: Messages,
        claimed: Option<DeliveryClaim>,
    ) {
        let (json, charge) = (messages.take_json(), messages.charge);
        if charge.is_none() || frame.head_only || !self.bytes.is_empty() {
            self.popped(frame, queue, &json, claimed);
        } else {
            begin_popped(frame, queue, json.len(), &mut self.body, &mut self.bytes);
            coop::pausable(|| join(&mut self.bytes, json));
            self.bytes.extend_from_slice(MESSAGES_END);
            self.add_claimed_delivery(claimed);
        }
        self.charges.extend(charge);
    }

    /// Keeps the lease on the durable messages in the last response until it is written.
    pub(crate) fn add_leased_delivery(&mut self, leased: LeasedMessages) {
        self.deliveries.push(PendingDelivery { end: self.bytes.len(), messages: Origin::Leased(leased) });
    }

    /// Keeps the claim on the ephemeral messages in the last response until it is written.
    pub(super) fn add_claimed_delivery(&mut self, claimed: Option<DeliveryClaim>) {
        if let Some(claimed) = claimed {
            self.deliveries.push(PendingDelivery { end: self.bytes.len(), messages: Origin::Claimed(claimed) });
        }
    }
}

/// Appends a large body to `start` within the body's own memory. A copy would need the same amount again, which is not
/// charged to the budget.
fn join(start: &mut Vec<u8>, mut body: Vec<u8>) {
    let (body_bytes, all_bytes) = (body.len(), start.len() + body.len());
    body.reserve_exact(start.len() + MESSAGES_END.len());
    body.resize(all_bytes, 0);
    for from in (0..body_bytes).step_by(coop::STEP_BYTES).rev() {
        body.copy_within(from..body_bytes.min(from + coop::STEP_BYTES), from + start.len());
        coop::spend_bytes(coop::STEP_BYTES / 4);
    }
    body[..start.len()].copy_from_slice(start);
    *start = body;
}

/// The end of the response to a pop.
const MESSAGES_END: &[u8] = b"]}";

/// Appends the part of the response to a pop that comes before the messages: the head and the beginning of the body.
/// `around` is scratch space.
fn begin_popped(frame: &Frame, queue: &str, messages_bytes: usize, around: &mut Vec<u8>, out: &mut Vec<u8>) {
    around.clear();
    around.push(b'{');
    member(around, "queue").text(queue);
    member(around, "messages").json(b"[");
    let head = head(frame, 200, ContentType::Json);
    response::write_head(out, &head, around.len() + messages_bytes + MESSAGES_END.len());
    if !head.body_omitted {
        out.extend_from_slice(around);
    }
}

pub(super) fn head(frame: &Frame, status: u16, content_type: ContentType) -> Head<'_> {
    let extra = frame.extra.as_deref();
    if let Some(audit) = extra.and_then(|extra| extra.audit.as_ref()) {
        audit.log(status);
    }
    Head {
        extra: extra.map_or("", |extra| &extra.header_lines),
        keep_alive: frame.keep_alive,
        content_type,
        body_omitted: frame.head_only,
        http10: frame.http10,
        ..Head::json(status)
    }
}

/// Ends deliveries after `written_bytes` bytes of their responses were written. Claims on messages that were written
/// completely are confirmed; all other messages are requeued.
pub(crate) fn finish_deliveries(
    edge: &Rc<Edge>,
    deliveries: impl Iterator<Item = PendingDelivery>,
    written_bytes: usize,
) {
    for PendingDelivery { end, messages } in deliveries {
        match messages {
            Origin::Claimed(claimed) if end > written_bytes => claimed.requeue(edge),
            Origin::Claimed(claimed) => claimed.confirm(edge),
            Origin::Leased(leased) if end > written_bytes => edge.store.requeue(leased),
            // The client has the messages. Their lease runs until an ack ends it.
            Origin::Leased(_) => {}
        }
    }
}
