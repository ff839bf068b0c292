//! Cuts what a client sends into frames, and limits the memory of the requests that are not answered yet.

use std::{cell::Cell, collections::VecDeque, mem, rc::Rc};

use bytes::Bytes;
use queen_wire::kafka::{Api, DecodeError, LENGTH_BYTES, next_frame};

use crate::net::requests::{RequestBudget, Reservation, Turn, Turns};

/// A connection is not read while it has this many frames waiting, or this many bytes of requests.
pub(super) const REQUESTS_MAX: usize = 16;
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// What a connection may hold whatever the others do. Heartbeats and fetches go on while large requests have to wait.
pub(in crate::kafka) const RESERVED_BYTES: usize = 16 * 1024;

/// The memory of the requests of all Kafka connections of a shard. It has a limit of its own within the node's budget.
pub(in crate::kafka) struct RequestMemory {
    limit: usize,
    used: Cell<usize>,
    budget: Rc<RequestBudget>,
    turns: Turns,
}

impl RequestMemory {
    pub(in crate::kafka) fn new(limit: usize, budget: Rc<RequestBudget>, turns: Turns) -> Rc<Self> {
        Rc::new(Self { limit, used: Cell::new(0), budget, turns })
    }

    pub(in crate::kafka) fn used(&self) -> usize {
        self.used.get()
    }

    pub(in crate::kafka) fn is_short(&self) -> bool {
        self.used.get() >= self.limit || !self.budget.has_room()
    }
}

/// Whether a connection may be read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadLimit {
    /// For this many bytes.
    Available(usize),
    /// Not until one of its own requests is answered.
    ConnectionIsFull,
    /// Not until other connections release memory.
    NodeIsFull,
}

/// What has arrived on a connection.
pub(super) struct Input {
    memory: Rc<RequestMemory>,
    /// Complete frames, without their lengths.
    pub(super) frames: VecDeque<Bytes>,
    /// The start of the next frame. It grows with what arrives, never by the length that the client declares.
    partial: Vec<u8>,
    /// The size of all that, and of the frames that are being served.
    held: usize,
    reservation: Reservation,
    /// Present while it exceeds the limit to complete a frame.
    turn: Option<Turn>,
}

impl Input {
    pub(super) fn new(memory: Rc<RequestMemory>) -> Self {
        let reservation = memory.budget.reservation();
        Self { memory, frames: VecDeque::new(), partial: Vec::new(), held: 0, reservation, turn: None }
    }

    pub(super) fn has_partial_frame(&self) -> bool {
        !self.partial.is_empty()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held
    }

    /// Whether the incomplete frame is a request of this API.
    pub(super) fn is_receiving(&self, api: Api) -> bool {
        self.partial.get(LENGTH_BYTES..).is_some_and(|frame| frame.starts_with(&api.key().to_be_bytes()))
    }

    /// Whether the requests that have not started fill what a connection may always hold, and nobody waits for it to
    /// complete a frame.
    pub(super) fn can_rest(&self) -> bool {
        self.turn.is_none() && self.partial.len() + self.frames.iter().map(Bytes::len).sum::<usize>() >= RESERVED_BYTES
    }

    /// Whether more may be read.
    pub(super) fn reserve(&mut self) -> ReadLimit {
        let has_requests = self.held > self.partial.len();
        let is_short = self.memory.is_short();
        if !is_short {
            // Its request may have to wait for long, and other shards may need the turn.
            self.turn = None;
        }
        if is_short && self.held < RESERVED_BYTES && self.frames.len() < REQUESTS_MAX {
            return ReadLimit::Available(RESERVED_BYTES - self.held);
        }
        if has_requests && (is_short || self.frames.len() >= REQUESTS_MAX || self.held >= BYTES_MAX) {
            return ReadLimit::ConnectionIsFull;
        }
        if is_short && self.turn.is_none() {
            self.turn = self.memory.turns.take();
            if self.turn.is_none() {
                return ReadLimit::NodeIsFull;
            }
        }
        ReadLimit::Available(usize::MAX)
    }

    /// Adds bytes that have arrived.
    pub(super) fn push(&mut self, mut bytes: &[u8], frame_bytes_max: usize) -> Result<(), DecodeError> {
        self.held += bytes.len();
        self.reservation.resize(self.held);
        self.memory.used.update(|used| used + bytes.len());
        while !bytes.is_empty() {
            // Until the length has arrived and was checked, only the length is taken.
            let end =
                LENGTH_BYTES + self.partial.first_chunk().map_or(0, |length| u32::from_be_bytes(*length) as usize);
            let missing = end - self.partial.len();
            let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
            if self.partial.len() + taken.len() > self.partial.capacity() {
                self.partial.reserve_exact(missing.min(self.partial.len() + 2 * taken.len()));
            }
            self.partial.extend_from_slice(taken);
            bytes = rest;
            if next_frame(&self.partial, frame_bytes_max)?.is_some() {
                self.frames.push_back(Bytes::from(mem::take(&mut self.partial)).slice(LENGTH_BYTES..));
            }
        }
        Ok(())
    }

    /// Releases the memory of a frame that has been served, with its length.
    pub(super) fn release(&mut self, bytes: usize) {
        self.held -= bytes;
        self.memory.used.update(|used| used - bytes);
        self.reservation.resize(self.held);
        self.turn = None;
    }
}

impl Drop for Input {
    fn drop(&mut self) {
        self.release(self.held);
    }
}

#[cfg(test)]
mod tests {
    use queen_fabric::budget::Pool;

    use super::*;

    fn memory(kafka_bytes: usize, node_bytes: u64) -> Rc<RequestMemory> {
        RequestMemory::new(kafka_bytes, RequestBudget::new(&Pool::new(node_bytes), 1), Turns::default())
    }

    #[test]
    fn frames_are_found_however_the_bytes_are_split() {
        for step in 1..13 {
            let mut input = Input::new(memory(100, 100));
            b"\0\0\0\x03abc\0\0\0\x01d".chunks(step).for_each(|chunk| input.push(chunk, 3).unwrap());
            assert_eq!(input.frames, [&b"abc"[..], b"d"]);
        }
    }

    #[test]
    fn when_memory_is_short_one_connection_at_a_time_completes_its_frame() {
        // Kafka's own limit, and the node's.
        for memory in [memory(RESERVED_BYTES, 1 << 30), memory(1 << 30, RESERVED_BYTES as u64)] {
            let [mut first, mut second, mut quiet] = [(); 3].map(|()| Input::new(Rc::clone(&memory)));
            for input in [&mut first, &mut second] {
                input.push(&[1; RESERVED_BYTES], usize::MAX).unwrap();
            }
            assert!(
                [first.reserve(), second.reserve(), quiet.reserve()]
                    == [ReadLimit::Available(usize::MAX), ReadLimit::NodeIsFull, ReadLimit::Available(RESERVED_BYTES)]
            );
            drop(first);
            assert!(second.reserve() == ReadLimit::Available(usize::MAX) && memory.used() == RESERVED_BYTES);
        }
    }
}
