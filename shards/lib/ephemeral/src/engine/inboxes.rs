//! One-time inboxes. Each waits for one reply, for a limited time, and stores nothing.
//!
//! The call that pushes a reply passes it to its sink at once. A push to an inbox that no longer exists, because it was
//! answered, closed or has timed out, is counted as late and discarded.

use hashbrown::HashTable;
use queen_coop as coop;
use queen_ids::TenantId;

use super::{Engine, INBOX_BYTES, Notice, NoticeKind, WaitTimer};
use crate::Millis;
use crate::delivery::Sink;
use crate::inbox::InboxId;
use crate::slab::{NONE, Slab};
use crate::types::{InboxAddress, InboxInUse, WaiterId};

/// The open inboxes of an engine.
pub(super) struct Inboxes {
    slab: Slab<Inbox>,
    /// Inboxes whose name the requester chose.
    chosen: HashTable<u32>,
    serials: u64,
    /// The id of the call of the first inbox. It is random, and the others count on from it.
    first_call: u64,
}

struct Inbox {
    serial: u64,
    tenant: TenantId,
    waiter: WaiterId,
    timer: u32,
    name: Option<Box<str>>,
    /// The queue of its request, if that decides who may reply.
    queue: Option<Box<str>>,
    /// The partition of its request, if that has to be delivered before a reply counts.
    partition: Option<Box<str>>,
    /// If its request has a deadline: the names of that queue and partition, and the length of the first.
    target: Option<(Box<str>, u16)>,
}

impl Inbox {
    fn memory_bytes(&self) -> u64 {
        let names =
            self.name.iter().chain(&self.queue).chain(&self.partition).chain(self.target.iter().map(|it| &it.0));
        INBOX_BYTES + names.map(|name| name.len() as u64).sum::<u64>()
    }
}

impl Inboxes {
    pub(super) const fn new(first_call: u64) -> Self {
        Self { slab: Slab::new(), chosen: HashTable::new(), serials: 0, first_call }
    }

    pub(super) const fn len(&self) -> u32 {
        self.slab.len()
    }

    /// The indexes of all open inboxes.
    fn indexes(&self) -> Vec<u32> {
        (0..self.slab.slots()).filter(|&index| self.slab.get(index).is_some()).collect()
    }
}

impl Engine {
    /// Opens an inbox for one reply, for at most `wait_ms`. [`Sink::reply`] is called once: with the reply, or with
    /// `None` at the timeout. With a `name`, replies are addressed to that name. Without one, they are addressed to the
    /// inbox's id, which the caller puts into a generated name ([`GeneratedName`](crate::inbox::GeneratedName)).
    ///
    /// # Errors
    /// [`InboxInUse`] if the tenant has another open inbox with this name.
    pub fn open_inbox(
        &mut self,
        now_ms: Millis,
        tenant: TenantId,
        name: Option<&str>,
        wait_ms: u64,
        waiter: WaiterId,
    ) -> Result<InboxId, InboxInUse> {
        self.set_time(now_ms);
        if name.is_some_and(|name| self.find_inbox(tenant, name).is_some()) {
            return Err(InboxInUse);
        }
        let serial = self.inboxes.serials;
        self.inboxes.serials += 1;
        let inbox = Inbox {
            serial,
            tenant,
            waiter,
            timer: NONE,
            name: name.map(Into::into),
            queue: None,
            partition: None,
            target: None,
        };
        self.memory += inbox.memory_bytes();
        let index = self.inboxes.slab.insert(inbox);
        let timer = self.wait_timers.insert(now_ms.saturating_add(wait_ms), WaitTimer::Inbox(index));
        self.inboxes.slab[index].timer = timer;
        if let Some(name) = name {
            let Inboxes { slab, chosen, .. } = &mut self.inboxes;
            let hasher = &self.hasher;
            let hash = |index: &u32| hash_of(hasher, slab[*index].tenant, slab[*index].name.as_deref());
            chosen.insert_unique(hash_of(hasher, tenant, Some(name)), index, hash);
        }
        Ok(InboxId { index, serial })
    }

    /// The [id](queen_ids::CallTerms::id) of an inbox's call.
    pub const fn call_of(&self, inbox: InboxId) -> u64 {
        self.inboxes.first_call.wrapping_add(inbox.serial)
    }

    /// Has an inbox that was just opened remember where its request goes, because that has a deadline.
    pub fn set_target_of_inbox(&mut self, inbox: InboxId, queue: &str, partition: &str) {
        self.inboxes.slab[inbox.index].target = Some(([queue, partition].concat().into(), queue.len() as u16));
        self.memory += (queue.len() + partition.len()) as u64;
    }

    /// Takes back the request of an open inbox if it has a deadline: at once if it is here, or else by a [`Notice`].
    pub fn withdraw_request(&mut self, now_ms: Millis, inbox: InboxId) {
        let Some(open) = self.inboxes.slab.get(inbox.index).filter(|open| open.serial == inbox.serial) else { return };
        let (tenant, call) = (open.tenant, self.call_of(inbox));
        if open.target.is_some()
            && !self.withdraw(now_ms, tenant, call)
            && let Some((names, queue_bytes)) = &self.inboxes.slab[inbox.index].target
        {
            let (queue, partition) = names.split_at(usize::from(*queue_bytes));
            let kind = NoticeKind::Withdrawn { queue: queue.to_owned(), partition: partition.to_owned() };
            self.notices.add(Notice { tenant, call, kind });
        }
    }

    /// The inbox that is open at an address.
    pub fn open_inbox_at(&self, tenant: TenantId, address: InboxAddress<'_>) -> Option<InboxId> {
        self.inbox_at(tenant, address).map(|index| InboxId { index, serial: self.inboxes.slab[index].serial })
    }

    /// Has an inbox that was just opened remember the queue of its request.
    pub fn set_queue_of_inbox(&mut self, inbox: InboxId, queue: &str) {
        self.inboxes.slab[inbox.index].queue = Some(queue.into());
        self.memory += queue.len() as u64;
    }

    /// That queue, if the inbox is open and remembers one.
    pub fn queue_of_inbox(&self, tenant: TenantId, address: InboxAddress<'_>) -> Option<&str> {
        self.inboxes.slab[self.inbox_at(tenant, address)?].queue.as_deref()
    }

    /// Has such an inbox remember the partition too, because replies to earlier requests may still come to its name.
    pub fn guard_inbox(&mut self, inbox: InboxId, partition: &str) {
        self.inboxes.slab[inbox.index].partition = Some(partition.into());
        self.memory += partition.len() as u64;
    }

    /// The open inbox of this name with the queue and partition of its request, if it is [guarded](Self::guard_inbox).
    pub fn guarded_inbox(&self, tenant: TenantId, name: &str) -> Option<(InboxId, &str, &str)> {
        let index = self.find_inbox(tenant, name)?;
        let inbox = &self.inboxes.slab[index];
        Some((InboxId { index, serial: inbox.serial }, inbox.queue.as_deref()?, inbox.partition.as_deref()?))
    }

    /// Whether a partition has a request with this inbox that no group has got yet. `None` if the budget is spent first: call it
    /// again with the same `from`, which begins at 0.
    pub fn has_undelivered_request(
        &self,
        (tenant, queue, partition): (TenantId, &str, &str),
        inbox: &str,
        from: &mut u64,
    ) -> Option<bool> {
        let Some(queue) = self.find(tenant, queue) else { return Some(false) };
        let Some(place) = self.find_partition(queue, partition) else { return Some(false) };
        let contents = self.queues[queue].contents();
        let partition = contents.partition(place);
        let fresh = partition.cursors.iter().map(|cursor| cursor.next).fold(partition.floor, u64::max);
        for slot in (partition.lower_bound(fresh.max(*from))..partition.ring.len()).map(|at| &partition.ring[at]) {
            if !slot.is_dead() && contents.chunks.request(slot.span).is_some_and(|(name, _)| name == inbox) {
                return Some(true);
            }
            *from = slot.sequence + 1;
            coop::spend_bytes(coop::UNIT_BYTES / 32);
            if coop::is_spent() {
                return None;
            }
        }
        Some(false)
    }

    /// Closes an inbox, in O(1), because its requester has gone or the request could not be pushed. Returns its waiter,
    /// for which the sink is not called, or `None` if the inbox was no longer open.
    pub fn close_inbox(&mut self, inbox: InboxId) -> Option<WaiterId> {
        self.is_inbox_open(inbox).then(|| self.remove_inbox(inbox.index))
    }

    /// Whether an inbox still waits for its reply.
    pub fn is_inbox_open(&self, inbox: InboxId) -> bool {
        self.inboxes.slab.get(inbox.index).is_some_and(|open| open.serial == inbox.serial)
    }

    /// Pushes to an inbox. The first payload is its reply. All others are late: they are counted and discarded. If the
    /// inbox does not exist, or belongs to another tenant, all payloads are late.
    pub fn push_reply<'p, S: Sink>(
        &mut self,
        now_ms: Millis,
        tenant: TenantId,
        to: InboxAddress<'_>,
        mut payloads: impl ExactSizeIterator<Item = &'p [u8]>,
        sink: &mut S,
    ) {
        self.set_time(now_ms);
        self.totals.pushed += payloads.len() as u64;
        if let Some(open) = self.inbox_at(tenant, to)
            && let Some(reply) = payloads.next()
        {
            let waiter = self.remove_inbox(open);
            self.totals.popped += 1;
            sink.reply(waiter, Some(reply));
        }
        self.totals.late_replies += payloads.len() as u64;
    }

    /// Counts replies that have found their inbox nowhere.
    pub const fn count_late_replies(&mut self, replies: u64) {
        self.totals.pushed += replies;
        self.totals.late_replies += replies;
    }

    /// Ends every open inbox without a reply, because the node stops.
    pub fn release_inboxes<S: Sink>(&mut self, sink: &mut S) {
        for index in self.inboxes.indexes() {
            self.release_inbox(index, sink);
        }
    }

    fn release_inbox<S: Sink>(&mut self, index: u32, sink: &mut S) {
        self.withdraw_request(self.now_ms, InboxId { index, serial: self.inboxes.slab[index].serial });
        self.end_inbox(index, sink);
    }

    pub(super) fn release_inboxes_of<S: Sink>(&mut self, tenant: TenantId, sink: &mut S) {
        for index in self.inboxes.indexes() {
            if self.inboxes.slab[index].tenant == tenant {
                self.release_inbox(index, sink);
            }
        }
    }

    /// Ends an inbox whose timeout has passed.
    pub(super) fn on_inbox_timer<S: Sink>(&mut self, index: u32, sink: &mut S) {
        self.inboxes.slab[index].timer = NONE;
        self.end_inbox(index, sink);
    }

    fn end_inbox<S: Sink>(&mut self, index: u32, sink: &mut S) {
        let waiter = self.remove_inbox(index);
        sink.reply(waiter, None);
    }

    fn inbox_at(&self, tenant: TenantId, address: InboxAddress<'_>) -> Option<u32> {
        match address {
            InboxAddress::GeneratedName(inbox) => {
                let open = self.inboxes.slab.get(inbox.index);
                let same = open.is_some_and(|open| open.serial == inbox.serial && open.tenant == tenant);
                same.then_some(inbox.index)
            }
            InboxAddress::Chosen(name) => self.find_inbox(tenant, name),
        }
    }

    fn find_inbox(&self, tenant: TenantId, name: &str) -> Option<u32> {
        let slab = &self.inboxes.slab;
        let same = |&index: &u32| slab[index].tenant == tenant && slab[index].name.as_deref() == Some(name);
        self.inboxes.chosen.find(hash_of(&self.hasher, tenant, Some(name)), same).copied()
    }

    fn remove_inbox(&mut self, index: u32) -> WaiterId {
        let inbox = &self.inboxes.slab[index];
        if inbox.name.is_some() {
            let hash = hash_of(&self.hasher, inbox.tenant, inbox.name.as_deref());
            let entry = self.inboxes.chosen.find_entry(hash, |&other| other == index);
            entry.expect("an inbox with a chosen name is found by it").remove();
        }
        let inbox = self.inboxes.slab.remove(index);
        if inbox.timer != NONE {
            self.wait_timers.cancel(inbox.timer);
        }
        self.memory -= inbox.memory_bytes();
        inbox.waiter
    }

    /// Checks the inboxes and returns the memory that they add to the engine's.
    #[cfg(any(test, feature = "invariants"))]
    pub(super) fn check_inboxes(&self) -> u64 {
        let mut memory = 0;
        let mut named = 0;
        for index in self.inboxes.indexes() {
            let inbox = &self.inboxes.slab[index];
            assert!(inbox.serial < self.inboxes.serials, "serials are never reused");
            assert_ne!(inbox.timer, NONE, "every inbox has a timeout");
            memory += inbox.memory_bytes();
            if let Some(name) = inbox.name.as_deref() {
                named += 1;
                assert_eq!(self.find_inbox(inbox.tenant, name), Some(index), "the index finds the inbox");
            }
        }
        assert_eq!(self.inboxes.chosen.len(), named);
        memory
    }
}

fn hash_of(hasher: &hashbrown::DefaultHashBuilder, tenant: TenantId, name: Option<&str>) -> u64 {
    std::hash::BuildHasher::hash_one(hasher, (tenant.0, name))
}
