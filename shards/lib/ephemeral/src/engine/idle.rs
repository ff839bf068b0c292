//! Idle queues: implicit ones that are drained and have no parked pops. Each is in two lists, longest idle first: the
//! engine's and its tenant's. Queues are removed from the engine's list after a time, or when the node is short of
//! room, and from a tenant's list when the tenant has reached its limit of queues.

use super::Engine;
use crate::partition::List;
use crate::queue::{Links, Queue};
use crate::slab::{NONE, Slab};

impl Engine {
    pub(super) fn is_idle(&self, queue: u32) -> bool {
        let queue = &self.queues[queue];
        queue.declared.is_none() && queue.contents.is_none() && queue.parked == 0
    }

    /// Restarts a queue's idle time after a push or a pop.
    pub(super) fn mark_used(&mut self, queue: u32) {
        self.unlink_idle(queue);
        self.update_idle(queue);
    }

    /// Updates the idle lists after a change that may have made the queue idle or ended its idle time.
    pub(super) fn update_idle(&mut self, queue: u32) {
        let is_idle = self.is_idle(queue);
        if is_idle == self.queues[queue].idle_since_ms().is_some() {
            return;
        }
        if !is_idle {
            self.unlink_idle(queue);
            return;
        }
        self.queues[queue].set_idle_since(Some(self.now_ms));
        append(&mut self.queues, &mut self.idle, queue, |record| &mut record.idle);
        if let Some(tenant) = self.tenants.get_mut(self.queues[queue].tenant) {
            append(&mut self.queues, &mut tenant.idle, queue, |record| &mut record.idle_of_tenant);
        }
    }

    pub(super) fn unlink_idle(&mut self, queue: u32) {
        let record = &mut self.queues[queue];
        if record.idle_since_ms().is_none() {
            return;
        }
        record.set_idle_since(None);
        let tenant = record.tenant;
        unlink(&mut self.queues, &mut self.idle, queue, |record| &mut record.idle);
        if let Some(tenant) = self.tenants.get_mut(tenant) {
            unlink(&mut self.queues, &mut tenant.idle, queue, |record| &mut record.idle_of_tenant);
        }
    }

    /// Removes idle queues, longest idle first, until there is room for `bytes` of memory and `queues` more queues.
    /// Never removes the queue `keep`. Returns whether there is enough room.
    pub(super) fn make_room(&mut self, bytes: u64, queues: u64, keep: Option<u32>) -> bool {
        let ceilings = Ceilings { memory_bytes: self.memory_limit, queues: self.queue_limit };
        self.make_room_under(ceilings, bytes, queues, keep)
    }

    /// As [`Engine::make_room`], with other limits than the engine's own.
    pub(super) fn make_room_under(&mut self, ceilings: Ceilings, bytes: u64, queues: u64, keep: Option<u32>) -> bool {
        let mut at = self.idle.head;
        loop {
            let memory_fits = bytes == 0 || self.memory.saturating_add(bytes) <= ceilings.memory_bytes;
            let queues_fit = queues == 0 || self.queues().saturating_add(queues) <= ceilings.queues;
            if memory_fits && queues_fit {
                return true;
            }
            if at == NONE {
                return false;
            }
            let next = self.queues[at].idle.next;
            if Some(at) != keep {
                self.remove_queue(at);
            }
            at = next;
        }
    }
}

/// Limits of memory and queues.
#[derive(Copy, Clone)]
pub(super) struct Ceilings {
    pub(super) memory_bytes: u64,
    pub(super) queues: u64,
}

/// Selects a queue's links in one of the two lists.
type LinksOf = fn(&mut Queue) -> &mut Links;

fn append(queues: &mut Slab<Queue>, list: &mut List, queue: u32, links: LinksOf) {
    let last = std::mem::replace(&mut list.tail, queue);
    *links(&mut queues[queue]) = Links { prev: last, next: NONE };
    if last == NONE {
        list.head = queue;
    } else {
        links(&mut queues[last]).next = queue;
    }
}

fn unlink(queues: &mut Slab<Queue>, list: &mut List, queue: u32, links: LinksOf) {
    let Links { prev, next } = *links(&mut queues[queue]);
    if prev == NONE {
        list.head = next;
    } else {
        links(&mut queues[prev]).next = next;
    }
    if next == NONE {
        list.tail = prev;
    } else {
        links(&mut queues[next]).prev = prev;
    }
}
