//! POST push: stores messages in the memory of their partition's owner, all or none.

use std::rc::Rc;

use queen_auth::{Flow, Operation::Write, Resource::Topic};
use queen_coop as coop;
use queen_ephemeral::{SharedPayloads, inbox};
use queen_ids::QueueKey;
use queen_wire::body::{ITEMS_MAX, PushBody, Span, parse_push};

use super::{Call, HandlerOutcome};
use crate::{
    http::{Edge, call::ResponseBuffer},
    peers::Owner,
    shard::{
        error::{ApiError, Code},
        held_pushes::Pushed,
        pending::Operation,
        protocol::{Ask, PushAsk, SharedPush},
    },
};

impl Edge {
    pub(crate) fn push(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> Result<HandlerOutcome, ApiError> {
        let mut spans = self.spans.take();
        let handled = self.push_spans(call, &mut spans, out);
        self.keep_spans(spans);
        handled
    }

    /// Keeps the memory of a request's spans for the next one, unless it is more than a single push can need.
    pub(super) fn keep_spans(&self, mut spans: Vec<Span>) {
        if spans.capacity() <= 2 * ITEMS_MAX {
            spans.clear();
            self.spans.set(spans);
        }
    }

    fn push_spans(
        self: &Rc<Self>,
        call: &Call<'_>,
        spans: &mut Vec<Span>,
        out: &mut ResponseBuffer,
    ) -> Result<HandlerOutcome, ApiError> {
        let body = call.request.body;
        let push = parse_push(body, call, spans)?;
        match self.start_push(call, push, spans)? {
            PushProgress::Done(messages) => {
                out.pushed(&call.frame, messages);
                Ok(HandlerOutcome::Done)
            }
            PushProgress::Forwarded(operation) => Ok(call.pending(operation)),
        }
    }

    /// Stores messages if this shard owns the partition, or else sends them to the owner. `spans` are their payloads in
    /// the call's body.
    pub(super) fn start_push(
        self: &Rc<Self>,
        call: &Call<'_>,
        push: PushBody<'_>,
        spans: &[Span],
    ) -> Result<PushProgress, ApiError> {
        let is_reply = inbox::is_inbox(&push.queue);
        if !is_reply {
            call.guard.check(Write, Topic(&push.queue))?;
        }
        if spans.is_empty() {
            return Ok(PushProgress::Done(0));
        }
        let body = call.request.body;
        let payloads = spans.iter().map(|span| &body[span.start as usize..span.end as usize]);
        let is_large = spans
            .first()
            .zip(spans.last())
            .is_some_and(|(first, last)| (last.end - first.start) as usize > coop::STEP_BYTES);
        let is_shared =
            is_large && !is_reply && self.owner_of(call.tenant, &push.queue, &push.partition) == Owner::Local;
        let shared = if is_shared { coop::pausable(|| SharedPayloads::copy(payloads.clone())) } else { None };
        if body.len() > coop::STEP_BYTES {
            // The request may have paused since it was admitted.
            self.check_ephemeral(call.tenant, call.identity.as_ref().is_some_and(|it| it.is_operator()))?;
        }
        self.rembus.check_room(call.tenant, &push.queue)?;
        self.take_rate(call, spans.len() as u64, spans[spans.len() - 1].end - spans[0].start)?;
        let owner = self.owner_of(call.tenant, &push.queue, &push.partition);
        let shard = self.owner(call.tenant, &push.queue, &push.partition);
        if !is_reply {
            self.note_owner(Some(shard));
        }
        if let (Some(shared), Owner::Local) = (shared, &owner) {
            let key = QueueKey { tenant: call.tenant, queue: push.queue.to_string() };
            let ask = SharedPush { key, partition: push.partition.into_owned(), payloads: shared };
            let progress = if shard == self.id() {
                self.progress_of(self.push_shared_here(ask)?)
            } else {
                PushProgress::Forwarded(self.follow_moves(self.ask_owner(Ask::PushShared(Box::new(ask)))?))
            };
            self.rembus.pushed(call.tenant, &push.queue, payloads);
            return Ok(progress);
        }
        // Rembus must not get it, since anybody may send one to an inbox that is not open.
        let is_checked_reply = is_reply && call.guard.has_limits();
        // The pump screens such a reply.
        let is_guarded = |name: &str| is_reply && self.is_guarded_inbox(call.tenant, name);
        if shard == self.id() && owner == Owner::Local && (!is_large || spans.len() > 1) && !is_guarded(&push.queue) {
            if is_checked_reply {
                call.guard.check_reply(self.queue_of_inbox(call.tenant, &push.queue).as_deref())?;
            }
            let pushed = self.push_here(call.now_ms, call.tenant, &push.queue, &push.partition, payloads.clone())?;
            if !is_checked_reply {
                self.rembus.pushed(call.tenant, &push.queue, payloads);
            }
            return Ok(self.progress_of(pushed));
        }
        if !is_checked_reply {
            self.rembus.pushed(call.tenant, &push.queue, payloads.clone());
        }
        // The request is in a buffer that connections share, so its payloads are copied for the owner.
        let mut bytes = Vec::with_capacity(payloads.clone().map(<[u8]>::len).sum());
        let copy = |payload| {
            coop::append(&mut bytes, payload);
            bytes.len()
        };
        // If the partition moves during a pause, its old owner refuses the push.
        let ends = coop::pausable(|| payloads.map(copy).collect());
        let key = QueueKey { tenant: call.tenant, queue: push.queue.into_owned() };
        let ask = PushAsk { key, partition: push.partition.into_owned(), bytes, ends, reply_to: None };
        if is_checked_reply {
            return Ok(PushProgress::Forwarded(self.forward_reply(call.guard.clone(), ask)));
        }
        if self.owner(call.tenant, &ask.key.queue, &ask.partition) == self.id()
            && owner == Owner::Local
            && self.owner_of(call.tenant, &ask.key.queue, &ask.partition) == Owner::Local
            && !is_guarded(&ask.key.queue)
        {
            // On the lane, the next push of an exchange would overtake it.
            return self.push_large_here(ask).map(|pushed| self.progress_of(pushed));
        }
        self.route_push(owner, Box::new(ask)).map(PushProgress::Forwarded)
    }

    fn progress_of(&self, pushed: Pushed) -> PushProgress {
        match pushed {
            Pushed::Now(messages) => PushProgress::Done(messages),
            Pushed::Held(answer) => PushProgress::Forwarded(self.follow_moves(answer.into_reply(self))),
        }
    }

    /// Counts a push towards the client's quota and the tenant's rate.
    pub(super) fn take_rate(&self, call: &Call<'_>, messages: u64, bytes: u32) -> Result<(), ApiError> {
        call.guard.take_quota(Flow::Produce, bytes as usize, self)?;
        let now_ns = call.now.saturating_duration_since(self.node.boot).as_nanos() as u64;
        let (rate, limit) = self.rate_of(call.tenant);
        self.node.rates.take(call.tenant, limit, messages, now_ns).map_err(|wait_ms| {
            ApiError::new(
                Code::RateLimited,
                format!("The tenant's rate of {rate} messages a second is used up; try again in {wait_ms} ms"),
            )
            .with_retry_after_s(wait_ms.div_ceil(1000))
        })
    }
}

/// A push that was accepted or forwarded.
pub(super) enum PushProgress {
    /// This shard has stored this number of messages.
    Done(u32),
    /// The partition's owner has been asked.
    Forwarded(Operation),
}
