//! Cuts what a client sends into frames, and limits the memory of the requests that are not answered yet.

use std::{cell::Cell, collections::VecDeque, mem, rc::Rc};

use bytes::Bytes;
use queen_wire::kafka::{DecodeError, LENGTH_BYTES, next_frame};

/// A connection is not read while it has this many frames waiting, or this many bytes of requests.
pub(super) const REQUESTS_MAX: usize = 16;
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// What a connection may hold whatever the others do. Heartbeats and fetches go on while large requests have to wait.
const RESERVED_BYTES: usize = 16 * 1024;

/// The memory of the requests of all Kafka connections of a shard.
pub(in crate::kafka) struct RequestMemory {
    limit: usize,
    used: Cell<usize>,
    /// Whether a connection exceeds the limit to complete a frame. If none could, halves of frames might fill all memory.
    is_overdrawn: Cell<bool>,
}

impl RequestMemory {
    pub(in crate::kafka) fn new(limit: usize) -> Rc<Self> {
        Rc::new(Self { limit, used: Cell::new(0), is_overdrawn: Cell::new(false) })
    }

    pub(in crate::kafka) fn used(&self) -> usize {
        self.used.get()
    }
}

/// Whether a connection may be read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    Available,
    /// Not until one of its own requests is answered.
    ConnectionIsFull,
    /// Not until other connections release memory.
    ShardIsFull,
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
    overdraws: bool,
}

impl Input {
    pub(super) fn new(memory: Rc<RequestMemory>) -> Self {
        Self { memory, frames: VecDeque::new(), partial: Vec::new(), held: 0, overdraws: false }
    }

    pub(super) fn has_partial_frame(&self) -> bool {
        !self.partial.is_empty()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held
    }

    /// Whether more may be read.
    pub(super) fn reserve(&mut self) -> Room {
        let has_requests = self.held > self.partial.len();
        let is_short = self.memory.used.get() >= self.memory.limit && self.held >= RESERVED_BYTES;
        if has_requests && (is_short || self.frames.len() >= REQUESTS_MAX || self.held >= BYTES_MAX) {
            return Room::ConnectionIsFull;
        }
        if is_short && !self.overdraws && self.memory.is_overdrawn.replace(true) {
            return Room::ShardIsFull;
        }
        self.overdraws |= is_short;
        Room::Available
    }

    /// Adds bytes that have arrived.
    pub(super) fn push(&mut self, mut bytes: &[u8], frame_bytes_max: usize) -> Result<(), DecodeError> {
        self.held += bytes.len();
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
        if mem::take(&mut self.overdraws) {
            self.memory.is_overdrawn.set(false);
        }
    }
}

impl Drop for Input {
    fn drop(&mut self) {
        self.release(self.held);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_found_however_the_bytes_are_split() {
        for step in 1..13 {
            let mut input = Input::new(RequestMemory::new(100));
            b"\0\0\0\x03abc\0\0\0\x01d".chunks(step).for_each(|chunk| input.push(chunk, 3).unwrap());
            assert_eq!(input.frames, [&b"abc"[..], b"d"]);
        }
    }

    #[test]
    fn when_memory_is_short_one_connection_at_a_time_completes_its_frame() {
        let memory = RequestMemory::new(RESERVED_BYTES);
        let [mut first, mut second, mut quiet] = [(); 3].map(|()| Input::new(Rc::clone(&memory)));
        for input in [&mut first, &mut second] {
            input.push(&[1; RESERVED_BYTES], usize::MAX).unwrap();
        }
        assert!(
            [first.reserve(), second.reserve(), quiet.reserve()]
                == [Room::Available, Room::ShardIsFull, Room::Available]
        );
        drop(first);
        assert!(second.reserve() == Room::Available && memory.used() == RESERVED_BYTES);
    }
}
