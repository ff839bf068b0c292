//! What a port sends: per peer a lane, the queue behind it, and the credits.

use std::{collections::VecDeque, sync::Arc};

use super::{Envelope, PeerCounters, Protocol, mesh::Address};
use crate::{
    ShardId,
    lane::{
        LANE_DEPTH,
        ring::{Producer, ring},
    },
};

/// An empty queue keeps memory for at most this many envelopes.
const QUEUE_KEPT: usize = 1024;

/// Everything that goes to one peer.
struct Outbox<P: Protocol> {
    lane: Producer<Envelope<P>>,
    /// Envelopes that are not in the lane yet, oldest first. Bounded by credits: see the module's docs.
    queue: VecDeque<Envelope<P>>,
    /// Whether the peer is in `Outboxes::unflushed`.
    unflushed: bool,
    /// The lane was full. The peer will ring once it has taken something from it.
    waits_for_room: bool,
    credits: u32,
    full_events: u64,
    credits_refused: u64,
}

/// The outboxes of a port, by peer.
pub(super) struct Outboxes<P: Protocol> {
    id: ShardId,
    peers: Arc<[Address<P>]>,
    /// Each is made when it is first needed.
    outboxes: Box<[Option<Box<Outbox<P>>>]>,
    credits_max: u32,
    /// Peers with envelopes in their queue that no flush has tried to send.
    unflushed: Vec<ShardId>,
    /// Envelopes posted since the last flush.
    posted: usize,
}

impl<P: Protocol> Outboxes<P> {
    pub(super) fn new(id: ShardId, peers: Arc<[Address<P>]>, credits_max: u32) -> Self {
        let outboxes = peers.iter().map(|_| None).collect();
        Self { id, peers, outboxes, credits_max, unflushed: Vec::new(), posted: 0 }
    }

    #[inline]
    fn outbox(&mut self, to: ShardId) -> &mut Outbox<P> {
        let to = usize::from(to);
        self.outboxes[to].get_or_insert_with(|| Outbox::connect(self.id, &self.peers[to], self.credits_max))
    }

    /// Takes one of the credits towards `to`. Returns whether there was one.
    pub(super) fn take_credit(&mut self, to: ShardId) -> bool {
        let outbox = self.outbox(to);
        match outbox.credits.checked_sub(1) {
            Some(left) => outbox.credits = left,
            None => {
                outbox.credits_refused += 1;
                return false;
            }
        }
        true
    }

    /// Returns a credit towards `to`.
    pub(super) fn return_credit(&mut self, to: ShardId) {
        let credits_max = self.credits_max;
        let outbox = self.outbox(to);
        assert!(outbox.credits < credits_max, "a credit towards shard {to} was returned twice");
        outbox.credits += 1;
    }

    /// Puts an envelope at the end of the queue towards `to`, for the next [`flush`](Self::flush).
    pub(super) fn post(&mut self, to: ShardId, envelope: Envelope<P>) {
        self.posted += 1;
        let outbox = self.outbox(to);
        outbox.queue.push_back(envelope);
        if !outbox.unflushed && !outbox.waits_for_room {
            outbox.unflushed = true;
            self.unflushed.push(to);
        }
    }

    /// Envelopes posted since the last flush.
    pub(super) fn posted(&self) -> usize {
        self.posted
    }

    /// `peer` rang: its lane may have room.
    pub(super) fn on_ring(&mut self, peer: ShardId) {
        if let Some(outbox) = self.outboxes[usize::from(peer)].as_mut().filter(|outbox| outbox.waits_for_room) {
            outbox.waits_for_room = false;
            outbox.unflushed = true;
            self.unflushed.push(peer);
        }
    }

    /// Moves what fits from the queues into the lanes, and adds the peers whose lane has something new to `to_ring`.
    pub(super) fn flush(&mut self, to_ring: &mut Vec<ShardId>) {
        self.posted = 0;
        for peer in self.unflushed.drain(..) {
            let outbox = self.outboxes[usize::from(peer)].as_mut().expect("something was posted to it");
            outbox.unflushed = false;
            if outbox.flush() {
                to_ring.push(peer);
            }
        }
    }

    pub(super) fn counters(&self) -> Vec<PeerCounters> {
        let counters = |outbox: &Outbox<P>| PeerCounters {
            lane_depth: outbox.lane.len(),
            outbox_length: outbox.queue.len(),
            full_events: outbox.full_events,
            credits_in_use: self.credits_max - outbox.credits,
            credits_refused: outbox.credits_refused,
        };
        self.outboxes.iter().map(|outbox| outbox.as_deref().map(counters).unwrap_or_default()).collect()
    }
}

impl<P: Protocol> Outbox<P> {
    /// Makes a lane, and sends the peer its end. The peer takes that when the doorbell first rings for it.
    #[cold]
    fn connect(from: ShardId, to: &Address<P>, credits: u32) -> Box<Self> {
        let (lane, theirs) = ring(LANE_DEPTH);
        let _or_has_ended = to.new_lanes.send((from, theirs));
        let queue = VecDeque::new();
        Box::new(Self {
            lane,
            queue,
            unflushed: false,
            waits_for_room: false,
            credits,
            full_events: 0,
            credits_refused: 0,
        })
    }

    /// Moves what fits into the lane. Returns whether anything was published.
    fn flush(&mut self) -> bool {
        let mut published = false;
        while let Some(envelope) = self.queue.pop_front() {
            let Err(envelope) = self.lane.stage(envelope) else { continue };
            self.queue.push_front(envelope);
            published |= self.lane.publish();
            if self.lane.request_wake() {
                self.waits_for_room = true;
                self.full_events += 1;
                break;
            }
        }
        published |= self.lane.publish();
        if self.queue.is_empty() && self.queue.capacity() > QUEUE_KEPT {
            self.queue.shrink_to(QUEUE_KEPT);
        }
        published
    }
}
