//! Hands partitions over to their new owners, and adopts those that other nodes hand over to this one.
//!
//! When the members change, each shard releases its parked pops, which then go to the current owners of their
//! partitions. It searches its engine for partitions that another node owns now ([`Search`]). Each one is taken out of
//! the engine as a whole, sent in pieces, and kept until the other node has adopted it ([`OutgoingTransfers`]).
//!
//! A node that stops hands over everything. Partitions that are left when its shutdown grace period ends are lost. They
//! are logged and counted.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    future::poll_fn,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::Duration,
};

use queen_cluster::{Adopted, InquiryAnswer, OutgoingTransfers, Owner, Piece, PieceId, Reply, Search, Step, parcel};
use queen_coop as coop;
use queen_ephemeral::{PartitionSnapshot, PutInLimits, ScanPosition, inbox};
use queen_ids::{PartitionKey, TenantId};
use queen_runtime::{self as rt, Deadline, timeout};
use queen_wire::peer::{Answer, Ask, Chunk};

use super::{convert, link::OutstandingRequest};
use crate::{
    peers::Peers,
    shard::{
        changes::Changes,
        error::{ApiError, Code},
        protocol::{self, AdoptAsk},
        waiters::WaitResult,
    },
};

/// The largest piece of a partition. Other requests on its link wait for one piece at a time.
const PIECE_BYTES: usize = 252 << 10;

/// The places in the engine that one step looks at when the remaining partitions are listed.
const PLACES_PER_STEP: u32 = 2_000;

/// What a step of the hand-over takes of the budget, besides its partitions and bytes.
const STEP_UNITS: usize = 10;

/// The engine takes out or puts in so many messages in a unit of the budget.
const MESSAGES_PER_UNIT: usize = 128;

/// The delay of a search that is due only because messages were requeued. A node that stops searches at once.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// The maximum number of partitions that are noted because requests wait for them at the new owner. The new owner asks
/// again for the others.
const AWAITED_MAX: usize = 64;

/// The maximum number of pieces whose answers are awaited. Beyond that the oldest is dropped: it belongs to an attempt
/// that was given up.
const IN_FLIGHT_MAX: usize = 1_024;

/// The maximum number of lost partitions that are logged by name, each on its own line.
const LOSSES_LOGGED_MAX: usize = 100;

/// The partitions that a shard hands over, and those that it has adopted.
#[derive(Default)]
pub(crate) struct Handover {
    /// The count of [changes](crate::shard::changes::Changes) when the latest search began.
    checked: Cell<u64>,
    /// Whether that search still runs, or partitions of other nodes are still here.
    is_busy: Cell<bool>,
    /// Partitions that are still here, while requests wait for them at their new owner.
    awaited: RefCell<Vec<PartitionKey>>,
    /// Partitions that were taken out of the engine and are not adopted yet.
    transfers: RefCell<OutgoingTransfers>,
    /// The latest transfers of other nodes that this shard has adopted.
    adopted: RefCell<Adopted>,
}

impl Handover {
    /// Whether there are partitions that were taken out of the engine and are not adopted yet.
    pub(super) fn is_under_way(&self) -> bool {
        !self.transfers.borrow().is_empty()
    }

    /// Whether no partition is on its way or awaited.
    fn is_idle(&self) -> bool {
        !self.is_under_way() && self.awaited.borrow().is_empty()
    }

    /// Whether a partition was taken out of the engine and may soon be put back.
    pub(super) fn may_come_back(&self, key: &PartitionKey) -> bool {
        self.transfers.borrow().may_come_back(key)
    }

    /// Notes that requests wait for a partition at its new owner, so that it goes first.
    fn note_awaited(&self, key: &PartitionKey, changes: &Changes) {
        let mut awaited = self.awaited.borrow_mut();
        if awaited.len() < AWAITED_MAX && !awaited.contains(key) {
            awaited.push(key.clone());
            changes.notify();
        }
    }
}

/// The pieces that were sent and not answered yet.
type InFlightPieces = VecDeque<(PieceId, OutstandingRequest)>;

impl Peers {
    /// Whether this shard holds nothing that another node owns, and no unconfirmed delivery can bring such messages
    /// back.
    pub(crate) fn is_handover_complete(&self) -> bool {
        self.has_checked_everything() && self.unconfirmed.get() == 0
    }

    /// Whether everything in this shard's engine is known to belong to this node.
    fn has_checked_everything(&self) -> bool {
        let Handover { checked, is_busy, .. } = &self.handover;
        !is_busy.get() && checked.get() == self.changes.count()
    }

    /// Hands partitions over to their new owners, for as long as the shard runs.
    pub(crate) async fn hand_over(self: Rc<Self>) {
        let nonce = rt::random::salt();
        let seed = u64::from_le_bytes(*nonce.first_chunk().expect("a nonce has more than 8 bytes"));
        self.handover.transfers.replace(OutgoingTransfers::new(seed, PIECE_BYTES));
        let (mut search, mut in_flight) = (Search::default(), InFlightPieces::new());
        loop {
            if self.has_checked_everything() {
                self.changes.changed().wait().await;
            }
            let are_messages_back = self.changes.take_messages_requeued();
            if self.changes.take_members_changed() {
                self.release_parked_pops();
                let (members, previous) = (self.mesh.members().clone(), self.deferrals.previous_owners.borrow());
                self.handover.transfers.borrow_mut().members_changed(self.now_ms(), members.as_deref(), &previous);
            } else if are_messages_back && self.handover.is_idle() && !self.node.is_stopping() {
                // Clients disconnect all the time, and each search goes through all partitions.
                let _notified = timeout(RECHECK_DELAY, self.changes.changed().wait()).await;
            }
            let changes = self.changes.count();
            if self.handover.checked.replace(changes) != changes {
                self.handover.is_busy.set(true);
                search.begin();
            }
            self.take_awaited_out();
            let is_searching = self.take_next_out(&mut search);
            rt::yield_if_spent().await;
            match self.next_step() {
                Step::Send(piece) => {
                    coop::spend_bytes(piece.bytes.len());
                    self.send(piece, &mut in_flight);
                    self.collect_answers(&mut in_flight).await;
                }
                Step::PossibleDuplicate { transfer, whom } => self.log_possible_duplicate(transfer, &whom),
                Step::PutBack(transfer) => self.put_back(transfer),
                Step::Wait(_) if is_searching => {}
                Step::Wait(end_ms) => {
                    let is_done = search.is_over() && self.handover.transfers.borrow().is_empty();
                    // A change during the search may concern a partition that the search had already passed.
                    self.handover.is_busy.set(!is_done || changes != self.changes.count());
                    if self.handover.is_busy.get() && changes == self.changes.count() {
                        self.wait_for_answers(&mut in_flight, end_ms).await;
                    }
                }
            }
            coop::spend(STEP_UNITS);
            rt::yield_if_spent().await;
        }
    }

    fn next_step(&self) -> Step {
        let (members, previous) = (self.mesh.members(), self.deferrals.previous_owners.borrow());
        self.handover.transfers.borrow_mut().next(self.now_ms(), members.as_deref(), &previous)
    }

    /// Releases all parked pops. Each goes again to the owner of its partition, which may still be this node.
    pub(crate) fn release_parked_pops(&self) {
        self.outlet.set_release_error(Some(ApiError::owner_moved()));
        self.engine.borrow_mut().release_pops(self.engine_now_ms(), &mut &self.outlet);
        self.outlet.set_release_error(None);
    }

    /// The id of the owner of a partition, if that is another node and this one does not stand in for it.
    fn remote_owner(&self, tenant: TenantId, queue: &str, partition: &str) -> Option<Arc<str>> {
        match self.owner_of(tenant, queue, partition) {
            Owner::Remote(member) => (!self.has_diverted_calls(tenant, queue, partition)).then_some(member.id),
            Owner::Local | Owner::Pending => None,
        }
    }

    /// Takes the next partition of another node out of the engine, if there is room for it, or else continues the
    /// search. Returns whether there was anything to do.
    fn take_next_out(&self, search: &mut Search) -> bool {
        let next = search.take(|owner| self.handover.transfers.borrow().has_room(owner));
        if let Some((key, _)) = next {
            if let Some(owner) = self.remote_owner(key.tenant, &key.queue, &key.partition) {
                self.detach(&key, owner);
            }
            return true;
        }
        search.step(&self.engine.borrow(), |row| {
            coop::spend_bytes(coop::UNIT_BYTES / 8);
            self.remote_owner(row.tenant, row.queue, row.partition)
        })
    }

    /// Sends the partitions first for which requests wait at the new owner.
    fn take_awaited_out(&self) {
        for key in self.handover.awaited.take() {
            let transfers = &self.handover.transfers;
            if !transfers.borrow_mut().prefer(&key)
                && let Some(owner) = self.remote_owner(key.tenant, &key.queue, &key.partition)
                && transfers.borrow().has_room_for_awaited(&owner)
            {
                self.detach(&key, owner);
                transfers.borrow_mut().prefer(&key);
            }
        }
    }

    /// Takes a partition out of the engine, and adds it to the transfers.
    fn detach(&self, key: &PartitionKey, owner: Arc<str>) {
        let taken = {
            let mut engine = self.engine.borrow_mut();
            engine.take_out(self.engine_now_ms(), key.tenant, &key.queue, &key.partition, &mut &self.outlet)
        };
        self.timers.rearm(self);
        // These pops were parked here by a shard that did not know of the change yet. They go to the new owner now.
        for pop in taken.pops {
            self.outlet.give(pop.waiter, WaitResult::Refused(ApiError::owner_moved()));
        }
        if let Some(snapshot) = taken.parcel {
            coop::spend(snapshot.messages().len() / MESSAGES_PER_UNIT);
            self.node.handed.rings.fetch_add(1, Ordering::Relaxed);
            self.handover.transfers.borrow_mut().add(self.now_ms(), snapshot, owner);
        }
    }

    fn send(&self, piece: Piece, in_flight: &mut InFlightPieces) {
        let Piece { id, to, key, bytes, terms_bytes: later_bytes } = piece;
        let PartitionKey { tenant, queue, partition } = key;
        let ask = Ask::Chunk(Chunk {
            transfer: id.transfer,
            index: id.index,
            last: id.is_last,
            queue,
            partition,
            bytes,
            later_bytes,
        });
        let link = self.links.get(&to);
        match link.and_then(|link| link.ask(&convert::request(tenant, ask)).ok()) {
            Some(answer) => in_flight.push_back((id, answer)),
            None => self.piece_answered(id, Reply::Unsent),
        }
        if in_flight.len() > IN_FLIGHT_MAX {
            in_flight.pop_front();
        }
    }

    fn piece_answered(&self, id: PieceId, reply: Reply) {
        if self.handover.transfers.borrow_mut().answered(self.now_ms(), id, reply) {
            self.node.handed.delivered.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes the answers that have arrived. Returns whether there were any.
    fn poll_answers(&self, cx: &mut Context<'_>, in_flight: &mut InFlightPieces) -> bool {
        let before = in_flight.len();
        in_flight.retain_mut(|(id, answer)| match answer.poll(cx) {
            Poll::Pending => true,
            Poll::Ready(answer) => {
                self.piece_answered(*id, reply_of(answer.as_ref().ok()));
                false
            }
        });
        in_flight.len() < before
    }

    async fn collect_answers(&self, in_flight: &mut InFlightPieces) {
        poll_fn(|cx| {
            self.poll_answers(cx, in_flight);
            Poll::Ready(())
        })
        .await;
    }

    /// Waits for an answer, for a change, or until `end_ms`.
    async fn wait_for_answers(&self, in_flight: &mut InFlightPieces, end_ms: Option<u64>) {
        let mut deadline = Deadline::default();
        deadline.set(end_ms.map(|end_ms| self.clock.instant(end_ms)));
        poll_fn(|cx| {
            let is_answered = self.poll_answers(cx, in_flight);
            if is_answered || self.changes.changed().poll_wait(cx).is_ready() {
                Poll::Ready(())
            } else {
                deadline.poll(cx)
            }
        })
        .await;
    }

    fn log_possible_duplicate(&self, transfer: u64, node: &str) {
        if let Some(snapshot) = self.handover.transfers.borrow_mut().parcel(self.now_ms(), transfer) {
            let (queue, partition) = (snapshot.queue(), snapshot.partition());
            tracing::warn!(
                queue,
                partition,
                node,
                "messages may be delivered twice: the node may have adopted the partition before it became unreachable"
            );
        }
    }

    /// Puts the partition of a transfer back into the engine, because this node owns it again.
    fn put_back(&self, transfer: u64) {
        let mut transfers = self.handover.transfers.borrow_mut();
        // It has another shard only if its queue was deleted meanwhile.
        let put_in = |snapshot: &mut _| !self.is_shard_of(snapshot) || self.put_in(snapshot).is_ok();
        let is_back = transfers.parcel(self.now_ms(), transfer).is_some_and(put_in);
        transfers.put_back(self.now_ms(), transfer, is_back);
        if is_back {
            self.node.handed.rings.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Answers a new owner that asks whether this shard will hand over a partition.
    pub(crate) fn inquire_here(&self, key: &PartitionKey) -> protocol::Answer {
        let PartitionKey { tenant, queue, partition } = key;
        let holds = self.handover.transfers.borrow().contains(key)
            || self.engine.borrow().holds_messages(*tenant, queue, partition);
        match InquiryAnswer::new(&self.owner_of(*tenant, queue, partition), holds) {
            InquiryAnswer::Coming => {
                self.handover.note_awaited(key, &self.changes);
                protocol::Answer::Coming
            }
            InquiryAnswer::Empty => protocol::Answer::Empty,
            InquiryAnswer::StillOwner | InquiryAnswer::Lost => {
                protocol::Answer::Refused(Box::new(ApiError::owner_moved()))
            }
        }
    }

    /// Whether this shard still has messages that another node could take over at a stop.
    pub(crate) fn has_messages_to_hand_over(&self) -> bool {
        !self.handover.transfers.borrow().is_empty() || !self.remaining_here(1).is_empty()
    }

    /// Lists partitions in the engine that hold messages. Stops soon after `enough` were found. Inboxes are left out,
    /// because they are never handed over.
    fn remaining_here(&self, enough: usize) -> Vec<PartitionKey> {
        let (mut found, mut from) = (Vec::new(), Some(ScanPosition::default()));
        while let Some(position) = from
            && found.len() < enough
        {
            from = self.engine.borrow().scan_partitions(position, PLACES_PER_STEP, &mut |row| {
                if row.depth > 0 && !inbox::is_inbox(row.queue) {
                    let (queue, partition) = (row.queue.to_owned(), row.partition.to_owned());
                    found.push(PartitionKey { tenant: row.tenant, queue, partition });
                }
            });
        }
        found
    }

    /// Logs and counts the partitions that no other node has adopted by the end of a stop. Their contents are lost with
    /// this node.
    pub(crate) fn report_lost_partitions(&self) {
        let transfers = self.handover.transfers.take();
        let taken_out = transfers.parcels().map(|snapshot| PartitionKey {
            tenant: snapshot.tenant(),
            queue: snapshot.queue().to_owned(),
            partition: snapshot.partition().to_owned(),
        });
        let mut left: Vec<_> = taken_out.collect();
        let counted = left.len();
        left.extend(self.remaining_here(usize::MAX));
        self.node.handed.rings.fetch_add((left.len() - counted) as u64, Ordering::Relaxed);
        self.node.handed.wiped.fetch_add(left.len() as u64, Ordering::Relaxed);
        for PartitionKey { queue, partition, .. } in left.iter().take(LOSSES_LOGGED_MAX) {
            tracing::error!(queue, partition, "hand-over failed; the partition's contents are dropped");
        }
        if let Some(more @ 1..) = left.len().checked_sub(LOSSES_LOGGED_MAX) {
            tracing::error!(partitions = more, "hand-over failed; the contents of more partitions are dropped");
        }
    }

    /// Decodes the pieces of a partition, and has the shard that owns its queue adopt it.
    pub(super) async fn adopt(
        self: Rc<Self>,
        transfer: u64,
        key: PartitionKey,
        pieces: Vec<Vec<u8>>,
    ) -> Result<(), ApiError> {
        rt::set_tenant(key.tenant.turn_key());
        let units = pieces.iter().map(Vec::len).sum::<usize>() / (coop::UNIT_BYTES / 4);
        let snapshot = rt::sliced(units, || parcel::decode(pieces)).await;
        let snapshot = snapshot.map_err(|error| ApiError::piece_failed(&error.to_string()))?;
        if (snapshot.tenant(), snapshot.queue(), snapshot.partition()) != (key.tenant, &*key.queue, &*key.partition) {
            return Err(ApiError::piece_failed("the pieces contain another partition"));
        }
        let ask = protocol::Ask::Adopt(Box::new(AdoptAsk { transfer, parcel: Some(snapshot) }));
        let asked = self.ask(self.owner(key.tenant, &key.queue, &key.partition), ask);
        match asked.map_err(|_| ApiError::piece_failed("the node is busy"))?.await.answer {
            protocol::Answer::Adopted => Ok(()),
            protocol::Answer::Refused(error) => Err(*error),
            _ => unreachable!("a shard adopts a partition, or refuses it"),
        }
    }

    /// Adopts a partition that another node has handed over. A repeated transfer is adopted only once.
    pub(crate) fn adopt_here(&self, ask: AdoptAsk) -> Result<(), ApiError> {
        if self.handover.adopted.borrow().contains(ask.transfer) {
            return Ok(());
        }
        let Some(mut snapshot) = ask.parcel else { return Err(ApiError::owner_moved()) };
        // The shard that has the link may not know yet that another node owns the partition.
        if self.remote_owner(snapshot.tenant(), snapshot.queue(), snapshot.partition()).is_some() {
            return Err(ApiError::owner_moved());
        }
        if !self.is_shard_of(&snapshot) {
            return Err(ApiError::piece_failed("the queue is just being declared or deleted"));
        }
        self.put_in(&mut snapshot)?;
        self.handover.adopted.borrow_mut().note(ask.transfer);
        Ok(())
    }

    fn is_shard_of(&self, snapshot: &PartitionSnapshot) -> bool {
        self.owner(snapshot.tenant(), snapshot.queue(), snapshot.partition()) == self.id()
    }

    /// Puts a partition into the engine. The node's memory limit may be exceeded by a quarter for this.
    fn put_in(&self, snapshot: &mut PartitionSnapshot) -> Result<(), ApiError> {
        let messages = snapshot.messages().len();
        self.make_room(snapshot.tenant(), snapshot.queue(), snapshot.payload_bytes(), snapshot.memory_bytes());
        let limits = {
            let engine = self.engine.borrow();
            let needed = engine.memory_bytes() + snapshot.memory_bytes();
            let memory = self.memory.cover(&self.node.memory, needed);
            let beyond = self.adopted_memory.cover(&self.node.adopted_memory, needed.saturating_sub(memory));
            let queues = self.queues.cover(&self.node.queues, engine.queues() + 1);
            PutInLimits { memory_bytes: memory + beyond, queues }
        };
        let put = self.engine.borrow_mut().put_in(self.engine_now_ms(), snapshot, limits, &mut &self.outlet);
        self.timers.rearm(self);
        coop::spend(messages / MESSAGES_PER_UNIT);
        put.map_err(|error| ApiError::new(Code::Overloaded, format!("Queue {:?}: {error}", snapshot.queue())))
    }
}

/// The outcome of a piece. `None` is a lost connection.
fn reply_of(answer: Option<&Answer>) -> Reply {
    match answer {
        None => Reply::Lost,
        Some(Answer::Adopted) => Reply::Taken,
        // This comes from the shard that owns the queue, which knows what it has adopted.
        Some(Answer::Moved { .. }) => Reply::Refused,
        Some(Answer::Refused(refusal)) if Code::from_word(&refusal.code) == Some(Code::Overloaded) => Reply::Refused,
        // This comes from the shard that has the link. It does not know what was adopted in earlier attempts.
        Some(_) => Reply::Unsent,
    }
}
