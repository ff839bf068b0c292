//! A call with a deadline goes to a worker at its caller's own broker, and crosses nothing. On one broker, the same holds among the
//! shards of a sharded queue.
//!
//! The pops that may be a worker's stand in a [`line`](mod@line) on the shard of their connection. While no calls arrive there, each also waits
//! at the owner, as any pop does. While calls do arrive, the pops wait only in the line ([`worker`]), and one look at the owner tells
//! them of other messages ([`watch`]). They then take those and the calls nearby in turns, so neither starves.

mod calls;
mod line;
mod watch;
mod worker;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use hashbrown::HashTable;
use queen_ephemeral::{Pop, Request};
use queen_fabric::{port::Ticket, slice::slice};
use queen_ids::{QueueKey, TenantId};
use queen_runtime as rt;

use self::{
    calls::{HeldCall, Origin},
    line::Line,
};
use super::{
    DEFAULT_PARTITION, Peers,
    inbox::{Caller, OutgoingCall},
};
use crate::shard::protocol::{Answer, Ask, PushAsk};

/// A larger call goes to the owner.
const PAYLOAD_BYTES_MAX: usize = queen_coop::STEP_BYTES;

/// The lines of a shard. One lasts while it has a pop or a watch.
#[derive(Default)]
pub(super) struct Nearby {
    lines: RefCell<HashTable<Rc<Line>>>,
    /// The size of their calls.
    held_bytes: Cell<usize>,
    /// The pops that wait in no engine.
    pops: Cell<u64>,
}

impl Nearby {
    fn line(&self, hash: u64, tenant: TenantId, queue: &str) -> Option<Rc<Line>> {
        self.lines.borrow().find(hash, |line| (line.pop.key.tenant, &*line.pop.key.queue) == (tenant, queue)).cloned()
    }

    fn remove_if_unused(&self, line: &Rc<Line>) {
        if line.is_unused()
            && let Ok(entry) = self.lines.borrow_mut().find_entry(line.hash, |other| Rc::ptr_eq(other, line))
        {
            entry.remove();
        }
    }
}

impl Peers {
    /// Whether a queue's calls and workers may be apart from its owner.
    fn has_distances(&self, tenant: TenantId, queue: &str) -> bool {
        self.node.cluster.is_some() || self.is_sharded(tenant, queue)
    }

    /// Whether a pop waits for calls nearby.
    pub(crate) fn may_wait_nearby(&self, pop: &Pop<'_>) -> bool {
        (pop.auto_ack && pop.wait_ms > 0 && pop.group.is_none())
            && self.has_distances(pop.tenant, pop.queue)
            && pop.partition.is_none_or(|partition| partition == DEFAULT_PARTITION)
            && self.engine.borrow().lets_calls_pass(pop.tenant, pop.queue)
    }

    /// Whether a sharded queue has workers on this shard, so that its callers had better stay here.
    pub(crate) fn has_workers_here(&self, tenant: TenantId, queue: &str) -> bool {
        self.is_sharded(tenant, queue) && self.nearby.line(slice(tenant, queue), tenant, queue).is_some()
    }

    /// The number of pops that wait only in a line.
    pub(crate) fn pops_nearby(&self) -> u64 {
        self.nearby.pops.get()
    }

    /// Gives a call to a line of this shard or of another one. Returns false if it has to go to the owner.
    pub(super) fn offer_nearby(self: &Rc<Self>, call: &OutgoingCall<'_>, caller: Caller) -> bool {
        let &OutgoingCall { tenant, queue, partition, payload, request: (_, terms) } = call;
        if !(terms.has_deadline && terms.wait_ms > 0 && self.has_distances(tenant, queue))
            || partition != DEFAULT_PARTITION
            || payload.len() > PAYLOAD_BYTES_MAX
        {
            return false;
        }
        let hash = slice(tenant, queue);
        if let Some(line) = self.nearby.line(hash, tenant, queue).filter(|line| line.takes_call(self)) {
            line.hold(self, HeldCall::new(payload, call.request, Origin::Here(caller)));
            return true;
        }
        let Some(shard) = self.node.worker_hints.next_after(hash, self.id()) else { return false };
        let (peers, offered) = (Rc::clone(self), self.lanes.ask_parked(shard, Ask::Offer(call.copy())));
        rt::spawn_local(async move {
            if let Answer::Moved(returned) = offered.await.answer
                && let Ask::Offer(push) = *returned
                && let Some(request) = push.request()
            {
                peers.send_to_owner(&push.key, &push.bytes, request, caller);
            }
        })
        .detach();
        true
    }

    /// Takes a call of another shard, or gives it back.
    pub(crate) fn take_offer(self: &Rc<Self>, call: Box<PushAsk>, ticket: Ticket) {
        let (tenant, queue) = (call.key.tenant, &call.key.queue);
        let hash = slice(tenant, queue);
        match self.nearby.line(hash, tenant, queue).filter(|line| line.takes_call(self)).zip(call.request()) {
            Some((line, request)) => line.hold(self, HeldCall::new(&call.bytes, request, Origin::Shard(ticket))),
            None => {
                self.node.worker_hints.set(hash, self.id(), false);
                self.lanes.answer(ticket, Answer::Moved(Box::new(Ask::Offer(call))));
            }
        }
    }

    /// Sends a call on that no worker nearby has got, unless it has ended.
    fn send_to_owner(self: &Rc<Self>, key: &QueueKey, payload: &[u8], request: Request<'_>, caller: Caller) {
        let call =
            OutgoingCall { tenant: key.tenant, queue: &key.queue, partition: DEFAULT_PARTITION, payload, request };
        let is_open = self.engine.borrow().is_inbox_open(caller.inbox);
        if is_open && let Err(refusal) = self.send_call(self.engine_now_ms(), &call, caller) {
            self.refuse_call(caller.inbox, refusal);
        }
    }
}
