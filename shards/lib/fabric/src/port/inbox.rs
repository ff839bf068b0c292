//! What a port receives: the lanes from its peers, served in turn, and its doorbell.

use std::{sync::mpsc, task::Waker};

use super::{Envelope, Protocol, mesh::NewLane};
use crate::{
    ShardId,
    lane::{ring::Consumer, wake::Doorbell},
};

/// Envelopes taken from one lane before it is the next lane's turn: half of a ring, so that the sender can refill it
/// meanwhile.
const TURN_ENVELOPES: usize = 64;

/// The receiving side of a port.
pub(super) struct Inbox<P: Protocol> {
    doorbell: Doorbell,
    /// The pump's waker.
    pump: Option<Waker>,
    /// By peer, once that has sent anything.
    lanes: Box<[Option<Consumer<Envelope<P>>>]>,
    new_lanes: mpsc::Receiver<NewLane<P>>,
    /// A bit per peer, set if its lane may have envelopes.
    dirty: Box<[u64]>,
    /// The peers that rang, as `collect` finds them. Kept to reuse its memory.
    rung: Box<[u64]>,
    turn: Option<Turn>,
    /// The peer that had the last turn.
    served_last: usize,
    sleeps: u64,
}

/// A peer's turn.
struct Turn {
    peer: usize,
    envelopes_left: usize,
}

/// What [`Inbox::next`] found in the lanes.
pub(super) enum LaneEvent<P: Protocol> {
    /// An envelope from a peer.
    Envelope(ShardId, Envelope<P>),
    /// The turn of this peer's lane ended, and its sender waits to be woken now that there is room.
    SenderWaits(ShardId),
    /// There is nothing in any lane that is known to be dirty.
    Nothing,
}

impl<P: Protocol> Inbox<P> {
    pub(super) fn new(doorbell: Doorbell, new_lanes: mpsc::Receiver<NewLane<P>>, peers: usize) -> Self {
        let words = || vec![0; peers.div_ceil(64)].into_boxed_slice();
        let (dirty, rung) = (words(), words());
        Self {
            doorbell,
            pump: None,
            served_last: peers - 1,
            lanes: (0..peers).map(|_| None).collect(),
            new_lanes,
            dirty,
            rung,
            turn: None,
            sleeps: 0,
        }
    }

    /// The next envelope from the lanes that are known to be dirty. Each lane has a turn of at most [`TURN_ENVELOPES`].
    pub(super) fn next(&mut self) -> LaneEvent<P> {
        loop {
            let Some(turn) = &mut self.turn else {
                let Some(peer) = next_bit(&self.dirty, self.served_last + 1) else { return LaneEvent::Nothing };
                self.turn = Some(Turn { peer, envelopes_left: TURN_ENVELOPES });
                continue;
            };
            let peer = turn.peer;
            let lane = self.lanes[peer].as_mut().expect("only a lane can be dirty");
            let id = ShardId::try_from(peer).expect("mesh() numbers its lanes with shard ids");
            if turn.envelopes_left > 0 {
                turn.envelopes_left -= 1;
                if let Some(envelope) = lane.pop() {
                    return LaneEvent::Envelope(id, envelope);
                }
                self.dirty[peer / 64] &= !(1 << (peer % 64));
            }
            self.turn = None;
            self.served_last = peer;
            if lane.take_wake_request() {
                return LaneEvent::SenderWaits(id);
            }
        }
    }

    /// Marks the lanes of the peers that rang since the last call, and calls `on_ring` for each. Returns whether any
    /// rang.
    pub(super) fn collect(&mut self, mut on_ring: impl FnMut(ShardId)) -> bool {
        if !self.doorbell.collect(&mut self.rung) {
            return false;
        }
        for (word, (rung, dirty)) in self.rung.iter_mut().zip(&mut self.dirty).enumerate() {
            while *rung != 0 {
                let peer = word * 64 + rung.trailing_zeros() as usize;
                if self.lanes[peer].is_none() {
                    self.new_lanes.try_iter().for_each(|(from, lane)| self.lanes[usize::from(from)] = Some(lane));
                }
                // A peer without a lane to this port has rung because the lane to it has room.
                *dirty |= u64::from(self.lanes[peer].is_some()) << (peer % 64);
                on_ring(ShardId::try_from(peer).expect("mesh() numbers its lanes with shard ids"));
                *rung &= *rung - 1;
            }
        }
        true
    }

    /// Announces that the pump sleeps. Returns false if a peer rang in the meantime.
    pub(super) fn sleep(&mut self, waker: &Waker) -> bool {
        match &mut self.pump {
            Some(known) => known.clone_from(waker),
            None => self.pump = Some(waker.clone()),
        }
        let asleep = self.doorbell.sleep(waker);
        self.sleeps += u64::from(asleep);
        asleep
    }

    /// Announces that the pump runs.
    pub(super) fn awake(&self) {
        self.doorbell.awake();
    }

    /// The waker of the last sleep.
    pub(super) fn waker(&self) -> Option<Waker> {
        self.pump.clone()
    }

    /// How many times the pump went to sleep.
    pub(super) fn sleeps(&self) -> u64 {
        self.sleeps
    }
}

/// The first set bit from `start` on, wrapping around at the end.
fn next_bit(words: &[u64], start: usize) -> Option<usize> {
    let start = start % (words.len() * 64);
    let (first, below) = (start / 64, u64::MAX.unbounded_shl((start % 64) as u32));
    let bit_of = |word: usize, bits: u64| (bits != 0).then(|| word * 64 + bits.trailing_zeros() as usize);
    bit_of(first, words[first] & below).or_else(|| {
        (1..=words.len()).map(|step| (first + step) % words.len()).find_map(|word| bit_of(word, words[word]))
    })
}

#[cfg(test)]
mod tests {
    use super::next_bit;

    #[test]
    fn the_next_bit_wraps_around_all_words() {
        let words = [0b1010, 1 << 63];
        assert_eq!(next_bit(&words, 0), Some(1));
        assert_eq!(next_bit(&words, 2), Some(3));
        assert_eq!(next_bit(&words, 4), Some(127));
        assert_eq!(next_bit(&words, 128), Some(1));
        assert_eq!(next_bit(&[0b0001], 1), Some(0));
        assert_eq!(next_bit(&[0, 0], 77), None);
    }
}
