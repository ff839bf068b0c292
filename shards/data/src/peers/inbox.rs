//! Requests that wait for a reply. The shard that owns the inbox opens it, and then pushes the message to its queue,
//! which any shard or node may own.

use std::rc::Rc;

use queen_coop as coop;
use queen_ephemeral::{InboxId, Millis, Request, WaiterId, inbox::GeneratedName, reply_to_bytes};
use queen_ids::{CallTerms, QueueKey, TenantId};
use queen_runtime as rt;
use queen_wire::peer::{BatchedPush, Purpose};

use super::{Owner, Peers};
use crate::shard::{
    call_meters::NewCall,
    error::{ApiError, Code},
    held_pushes::Pushed,
    pending::Outcome,
    protocol::PushAsk,
    waiters::{WaitResult, WaiterPosition},
};

/// A request from a client of this shard, or from another shard.
pub(crate) struct InboxRequest<'r> {
    pub(crate) tenant: TenantId,
    pub(crate) queue: &'r str,
    pub(crate) partition: &'r str,
    pub(crate) payload: &'r [u8],
    /// The inbox that the client chose. Without one, the broker generates a name.
    pub(crate) reply_to: Option<&'r str>,
    /// How long to wait for the reply.
    pub(crate) wait_ms: u64,
    /// A hash of the user's name, if it has chosen the inbox. Otherwise 0.
    pub(crate) requester: u64,
    /// Whether the wait is a deadline.
    pub(crate) has_deadline: bool,
    /// Whether it is refused if its queue has no worker.
    pub(crate) fails_fast: bool,
}

/// Who waits on this shard for the reply to a call.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    pub(super) inbox: InboxId,
    pub(super) waiter: WaiterId,
    /// That of the call.
    pub(super) id: u64,
}

/// The message of a call whose inbox is open.
pub(super) struct OutgoingCall<'c> {
    pub(super) tenant: TenantId,
    pub(super) queue: &'c str,
    pub(super) partition: &'c str,
    pub(super) payload: &'c [u8],
    pub(super) request: Request<'c>,
}

impl OutgoingCall<'_> {
    pub(super) fn copy(&self) -> Box<PushAsk> {
        let &Self { tenant, queue, partition, payload, request: (reply_to, terms) } = self;
        // The queue keeps a large buffer as it is, with the inbox's name at its end.
        let mut bytes = Vec::with_capacity(payload.len() + reply_to_bytes(Some(reply_to)));
        coop::pausable(|| coop::append(&mut bytes, payload));
        Box::new(PushAsk {
            key: QueueKey { tenant, queue: queue.to_owned() },
            partition: partition.to_owned(),
            bytes,
            ends: vec![payload.len()],
            reply_to: Some(reply_to.to_owned()),
            purpose: Purpose::Call(terms),
        })
    }
}

impl Peers {
    /// A request that has just arrived, for the meter of its queue.
    pub(crate) fn new_call<'r>(
        &self,
        &InboxRequest { tenant, queue, partition, .. }: &InboxRequest<'r>,
    ) -> NewCall<'r> {
        let arrived = rt::poll_started();
        NewCall { tenant, queue, partition, arrived, arrived_us: self.clock.engine_micros(arrived) }
    }

    /// Opens the inbox, and then pushes the message. On an error neither has taken effect, and the waiter is removed.
    pub(crate) fn request_here(
        self: &Rc<Self>,
        now_ms: Millis,
        request: &InboxRequest<'_>,
        waiter: WaiterId,
    ) -> Result<(), ApiError> {
        let &InboxRequest { tenant, queue, partition, payload, reply_to, wait_ms, requester, has_deadline, fails_fast } =
            request;
        // The shard that sent this may not know yet that ephemeral queues are disabled.
        if !self.grants.is_ephemeral_enabled() {
            self.outlet.waiters().borrow_mut().remove(waiter);
            return Err(ApiError::ephemeral_disabled());
        }
        let opened = self.engine.borrow_mut().open_inbox(now_ms, tenant, reply_to, wait_ms, waiter);
        let inbox = opened.map_err(|error| {
            self.outlet.waiters().borrow_mut().remove(waiter);
            self.outlet.calls().refused(&self.new_call(request));
            ApiError::new(Code::InboxInUse, format!("Inbox {:?}: {error}", reply_to.unwrap_or_default()))
        })?;
        if has_deadline {
            self.engine.borrow_mut().set_target_of_inbox(inbox, queue, partition);
            self.note_deadline(now_ms);
        }
        let terms =
            CallTerms { id: self.engine.borrow().call_of(inbox), wait_ms: wait_ms as u32, has_deadline, fails_fast };
        if self.users.is_some() {
            self.engine.borrow_mut().set_queue_of_inbox(inbox, queue);
            if reply_to.is_some_and(|name| self.inbox_holders.hold((tenant, name), requester, now_ms, wait_ms)) {
                self.engine.borrow_mut().guard_inbox(inbox, partition);
            }
        }
        self.outlet.waiters().borrow_mut().set_position(waiter, WaiterPosition::Inbox(inbox));
        self.outlet.calls().begin(waiter, terms.id, &self.new_call(request));
        self.timers.rearm(self);
        let generated;
        let reply_to = match reply_to {
            Some(chosen) => chosen,
            None => {
                generated = GeneratedName { epoch: self.node.boot_epoch, shard: self.id(), inbox }.text();
                &generated
            }
        };
        let call = OutgoingCall { tenant, queue, partition, payload, request: (reply_to, terms) };
        let caller = Caller { inbox, waiter, id: terms.id };
        // A chosen inbox need not be at its caller's broker.
        if request.reply_to.is_none() && self.offer_nearby(&call, caller) {
            return Ok(());
        }
        self.send_call(now_ms, &call, caller).inspect_err(|error| {
            self.outlet.calls().end(waiter, || error.call_end());
            // The inbox's name was not sent yet, so the inbox was not answered and is still open.
            self.engine.borrow_mut().close_inbox(inbox);
            self.outlet.waiters().borrow_mut().remove(waiter);
        })
    }

    /// Pushes the message of a call to the owner of its partition.
    pub(super) fn send_call(
        self: &Rc<Self>,
        now_ms: Millis,
        call: &OutgoingCall<'_>,
        caller: Caller,
    ) -> Result<(), ApiError> {
        let &OutgoingCall { tenant, queue, partition, payload, request: (reply_to, terms) } = call;
        let (owner, purpose) = (self.owner_of(tenant, queue, partition), Purpose::Call(terms));
        let push = BatchedPush { queue, partition, payload: Some(payload), reply_to: Some(reply_to), purpose };
        match &owner {
            Owner::Local if payload.len() <= coop::STEP_BYTES && self.owner(tenant, queue, partition) == self.id() => {
                if let Pushed::Held(answer) =
                    self.push_request_here(now_ms, tenant, queue, partition, payload, call.request)?
                {
                    self.finish_push(caller, false, self.follow_moves(answer.into_reply(self)).outcome());
                }
            }
            Owner::Remote(member)
                if terms.wait_ms > 0
                    && self.stand_in(tenant, queue).is_none()
                    && self.batch_call(member, tenant, &push, caller) =>
            {
                self.outlet.calls().note_way(caller.waiter, caller.id, false);
            }
            _ => self.finish_push(caller, owner != Owner::Local, self.forward_call(&owner, call.copy())?),
        }
        Ok(())
    }

    /// Awaits the push of a call in a task, and ends the call if it is refused.
    pub(super) fn finish_push(
        self: &Rc<Self>,
        caller: Caller,
        is_remote: bool,
        push: impl Future<Output = Outcome> + 'static,
    ) {
        let peers = Rc::clone(self);
        if is_remote {
            self.outlet.calls().note_way(caller.waiter, caller.id, false);
        }
        rt::spawn_local(async move {
            let outcome = push.await;
            if is_remote {
                peers.outlet.calls().note_way(caller.waiter, caller.id, true);
            }
            if let Outcome::Refused(refusal) = outcome {
                peers.refuse_call(caller.inbox, refusal);
            }
        })
        .detach();
    }

    pub(super) fn refuse_call(&self, inbox: InboxId, refusal: ApiError) {
        if refusal.code == Code::EphemeralForwardFailed && !refusal.is_not_sent {
            // It may have arrived.
            self.engine.borrow_mut().withdraw_request(self.engine_now_ms(), inbox);
            self.timers.rearm(self);
        }
        let waiter = self.engine.borrow_mut().close_inbox(inbox);
        if let Some(waiter) = waiter {
            self.outlet.give(waiter, WaitResult::Refused(refusal));
        }
    }
}
