//! What a port sends: per peer a lane, the queue behind it, and the credits.

use std::collections::VecDeque;

use super::{Envelope, PeerCounters, Protocol};
use crate::{ShardId, lane::ring::Producer};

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
    credits_max: u32,
    full_events: u64,
    credits_refused: u64,
}

/// The outboxes of a port, by peer.
pub(super) struct Outboxes<P: Protocol> {
    outboxes: Box<[Outbox<P>]>,
    /// Peers with envelopes in their queue that no flush has tried to send.
    unflushed: Vec<ShardId>,
    /// Envelopes posted since the last flush.
    posted: usize,
}

impl<P: Protocol> Outboxes<P> {
    pub(super) fn new(lanes: Vec<Producer<Envelope<P>>>, credits: u32) -> Self {
        let outbox = |lane| Outbox {
            lane,
            queue: VecDeque::new(),
            unflushed: false,
            waits_for_room: false,
            credits,
            credits_max: credits,
            full_events: 0,
            credits_refused: 0,
        };
        Self { outboxes: lanes.into_iter().map(outbox).collect(), unflushed: Vec::new(), posted: 0 }
    }

    /// Takes one of the credits towards `to`. Returns whether there was one.
    pub(super) fn take_credit(&mut self, to: ShardId) -> bool {
        let outbox = &mut self.outboxes[usize::from(to)];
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
        let outbox = &mut self.outboxes[usize::from(to)];
        assert!(outbox.credits < outbox.credits_max, "a credit towards shard {to} was returned twice");
        outbox.credits += 1;
    }

    /// Puts an envelope at the end of the queue towards `to`, for the next [`flush`](Self::flush).
    pub(super) fn post(&mut self, to: ShardId, envelope: Envelope<P>) {
        let outbox = &mut self.outboxes[usize::from(to)];
        outbox.queue.push_back(envelope);
        self.posted += 1;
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
        let outbox = &mut self.outboxes[usize::from(peer)];
        if outbox.waits_for_room {
            outbox.waits_for_room = false;
            outbox.unflushed = true;
            self.unflushed.push(peer);
        }
    }

    /// Moves what fits from the queues into the lanes, and adds the peers whose lane has something new to `to_ring`.
    pub(super) fn flush(&mut self, to_ring: &mut Vec<ShardId>) {
        self.posted = 0;
        for peer in self.unflushed.drain(..) {
            let outbox = &mut self.outboxes[usize::from(peer)];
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
            credits_in_use: outbox.credits_max - outbox.credits,
            credits_refused: outbox.credits_refused,
        };
        self.outboxes.iter().map(counters).collect()
    }
}

impl<P: Protocol> Outbox<P> {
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
