//! POST push: stores messages in the memory of their partition's owner, all or none.

use std::rc::Rc;

use futures_channel::oneshot;
use queen_auth::{Operation::Write, Resource::Topic};
use queen_coop as coop;
use queen_ephemeral::{SharedPayloads, inbox};
use queen_ids::QueueKey;
use queen_wire::{
    body::{ITEMS_MAX, PushBody, Span, missing_payload, parse_push},
    peer::Purpose,
};

use super::headers::all_with_headers;
use crate::{
    http::handler::{ApiError, Call, Code, Edge, HandlerOutcome, HandlerResult, ResponseBuffer, Right},
    peers::Owner,
    shard::{
        gate::{self, Admission},
        held_pushes::Pushed,
        pending::{Operation, Outcome},
        protocol::{Ask, PushAsk, SharedPush},
    },
};

impl Edge {
    pub(crate) fn push(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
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

    fn push_spans(self: &Rc<Self>, call: &Call<'_>, spans: &mut Vec<Span>, out: &mut ResponseBuffer) -> HandlerResult {
        let body = call.request.body;
        let push = parse_push(body, call, spans)?;
        match self.start_push(call, push, spans, &mut Publications::default())? {
            PushProgress::Done(messages) => {
                out.pushed(&call.frame, messages);
                Ok(HandlerOutcome::Done)
            }
            PushProgress::Forwarded(operation) => Ok(call.pending(operation)),
        }
    }

    /// Admits a push, stores it, and then publishes it to Rembus subscribers. `spans` are its payloads in the call's body.
    pub(super) fn start_push(
        self: &Rc<Self>,
        call: &Call<'_>,
        push: PushBody<'_>,
        spans: &[Span],
        publications: &mut Publications,
    ) -> Result<PushProgress, ApiError> {
        let is_reply = inbox::is_inbox(&push.queue);
        if let Some((index, _)) = push.error.filter(|_| !is_reply) {
            let message = format!("{}; only a push to an inbox may have an `error` instead", missing_payload(index));
            return Err(ApiError::new(Code::EphemeralBadRequest, message));
        }
        let copy = (!push.headers.is_empty()).then(|| all_with_headers(call.request.body, spans, &push.headers));
        let (text, stored) = copy.as_ref().map_or((call.request.body, spans), |(text, spans)| (text, spans));
        let bytes = stored.first().zip(stored.last()).map_or(0, |(first, last)| (last.end - first.start) as usize);
        if is_reply {
            // Only its inbox knows what a reply needs.
            call.guard.checklist.restart(if call.guard.has_limits() && !spans.is_empty() {
                &[Right::Inbox]
            } else {
                &[]
            });
        }
        let check = || if is_reply { Ok(()) } else { call.guard.check(Write, Topic(&push.queue)) };
        let admission = self.admit_ephemeral(call, spans.len() as u64, bytes, check)?;
        if spans.is_empty() {
            return Ok(PushProgress::Done(0));
        }
        self.rembus.check_room(call.tenant, &push.queue)?;

        let progress =
            match self.store_push(&admission, call, &push, payloads_at(text, stored), bytes > coop::STEP_BYTES)? {
                PushProgress::Forwarded(operation) => PushProgress::Forwarded(admission.sent_as(operation)),
                done @ PushProgress::Done(_) => {
                    admission.sent();
                    done
                }
            };

        // Anybody may reply to an inbox that is not open, so Rembus must not get that.
        let is_private = is_reply && call.guard.has_limits() || push.error.is_some();
        let payloads = payloads_at(call.request.body, spans);
        let publish =
            if is_private { None } else { self.rembus.prepare_publication(call.tenant, &push.queue, payloads) };
        Ok(match publish {
            Some(publish) => publications.add(progress, publish),
            None => progress,
        })
    }

    /// Stores messages if this shard owns the partition, or else sends them to the owner.
    fn store_push<'p>(
        self: &Rc<Self>,
        _: &Admission,
        call: &Call<'_>,
        PushBody { queue, partition, error, .. }: &PushBody<'_>,
        payloads: impl ExactSizeIterator<Item = &'p [u8]> + Clone + Send + Sync,
        is_large: bool,
    ) -> Result<PushProgress, ApiError> {
        let (tenant, is_reply) = (call.tenant, inbox::is_inbox(queue));
        let key = || QueueKey { tenant, queue: queue.to_string() };
        let is_shared = is_large && !is_reply && self.owner_of(tenant, queue, partition) == Owner::Local;
        let shared = if is_shared { coop::pausable(|| SharedPayloads::copy(payloads.clone())) } else { None };
        if call.request.body.len() > coop::STEP_BYTES {
            // The request may have paused since it was admitted.
            self.check_ephemeral(tenant, call.identity.as_ref().is_some_and(|it| it.is_operator()))?;
        }
        let (owner, shard) = (self.owner_of(tenant, queue, partition), self.owner(tenant, queue, partition));
        if !is_reply {
            self.note_owner(Some(shard));
        }
        if let (Some(payloads), Owner::Local) = (shared, &owner) {
            let ask = SharedPush { key: key(), partition: partition.to_string(), payloads };
            return Ok(if shard == self.id() {
                self.progress_of(self.push_shared_here(ask)?)
            } else {
                PushProgress::Forwarded(self.follow_moves(self.ask_owner(Ask::PushShared(Box::new(ask)))?))
            });
        }
        let is_checked_reply = is_reply && call.guard.has_limits();
        // Only the first message is a reply.
        let purpose = error.filter(|(index, _)| *index == 0).map_or(Purpose::Plain, |(_, purpose)| purpose);
        let needs_pump = || {
            purpose != Purpose::Plain || self.is_guarded_inbox(tenant, queue) || self.may_be_elsewhere(tenant, queue)
        };
        let is_here =
            |owner: &Owner, shard| shard == self.id() && *owner == Owner::Local && !(is_reply && needs_pump());
        if (!is_large || payloads.len() > 1) && is_here(&owner, shard) {
            if is_checked_reply {
                call.guard.check_reply(self.queue_of_inbox(tenant, queue))?;
            }
            return Ok(self.progress_of(self.push_here(
                call.now_ms,
                call.checked_tenant()?,
                queue,
                partition,
                payloads,
            )?));
        }
        // The request is in a buffer that connections share, so its payloads are copied for the owner.
        let ask = PushAsk { purpose, ..coop::pausable(|| PushAsk::copy(key(), partition.to_string(), payloads)) };
        if is_checked_reply || is_reply && owner != Owner::Local {
            return self.route_reply(call, &owner, ask).map(PushProgress::Forwarded);
        }
        call.guard.checklist.require_all()?;
        if is_large
            && ask.ends.len() == 1
            && is_here(&self.owner_of(tenant, queue, partition), self.owner(tenant, queue, partition))
        {
            // On the lane, the next push of an exchange would overtake it.
            return Ok(self.progress_of(self.push_large_here(ask)?));
        }
        self.route_push(owner, Box::new(ask)).map(PushProgress::Forwarded)
    }

    fn progress_of(&self, pushed: Pushed) -> PushProgress {
        match pushed {
            Pushed::Now(messages) => PushProgress::Done(messages),
            Pushed::Held(answer) => PushProgress::Forwarded(self.follow_moves(answer.into_reply(self))),
        }
    }

    /// Takes messages of this size in all through the gate.
    #[inline]
    pub(super) fn admit_ephemeral(
        &self,
        call: &Call<'_>,
        messages: u64,
        bytes: usize,
        check_rights: impl FnOnce() -> Result<(), ApiError>,
    ) -> Result<Admission, ApiError> {
        let by_operator = call.identity.as_ref().is_some_and(|identity| identity.is_operator());
        self.admit(call.writer(bytes), gate::Write::Ephemeral { messages, by_operator }, || {
            check_rights()?;
            call.guard.checklist.require_named()
        })
    }
}

fn payloads_at<'p>(text: &'p [u8], spans: &[Span]) -> impl ExactSizeIterator<Item = &'p [u8]> + Clone + Send + Sync {
    spans.iter().map(|span| &text[span.start as usize..span.end as usize])
}

/// A push that was accepted or forwarded.
pub(super) enum PushProgress {
    /// This shard has stored this number of messages.
    Done(u32),
    /// The partition's owner has been asked.
    Forwarded(Operation),
}

/// Publishes the pushes of one request in their order, whichever owner answers first.
#[derive(Default)]
pub(super) struct Publications {
    /// Ends when the last push that had to wait is published or refused.
    last: Option<oneshot::Receiver<()>>,
}

impl Publications {
    /// Calls `publish` once a push is stored, even if its client has gone by then.
    fn add(&mut self, progress: PushProgress, publish: Box<dyn FnOnce()>) -> PushProgress {
        let operation = match progress {
            PushProgress::Done(_) if self.last.is_none() => {
                publish();
                return progress;
            }
            PushProgress::Done(messages) => Operation::Ended(Some(Outcome::Pushed(messages))),
            PushProgress::Forwarded(operation) => operation,
        };
        let (end, ended) = oneshot::channel();
        let (needs_peer, before) = (operation.needs_peer(), self.last.replace(ended));
        let published = async move {
            let outcome = operation.outcome().await;
            if let Some(before) = before {
                let _ended = before.await;
            }
            if matches!(outcome, Outcome::Pushed(_)) {
                publish();
            }
            drop(end);
            outcome
        };
        PushProgress::Forwarded(Operation::detached(published, needs_peer))
    }
}
