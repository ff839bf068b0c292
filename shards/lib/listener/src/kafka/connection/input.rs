//! Cuts what a client sends into frames, and limits the memory of the requests that are not answered yet.
//!
//! Small frames are read many at a time into the shard's scratch buffer, and copied from there. A large one is read
//! straight into a buffer of its size, which the log keeps if it has batches.

use std::{
    collections::VecDeque,
    io, mem,
    rc::Rc,
    task::{Context, Poll},
};

use bytes::Bytes;
use queen_fabric::{
    budget::{Pool, PoolPermit},
    memory::has_data_limit,
};
use queen_wire::kafka::{Api, DecodeError, LENGTH_BYTES, next_frame};

use crate::kafka::{host::Millis, throttle};
use crate::net::{
    budget::ResourceCounter,
    requests::{RequestBudget, Reservation, Turn, Turns},
    stream::Stream,
};

/// A connection is not read while it has this many frames waiting, or this many bytes of requests.
pub(super) const REQUESTS_MAX: usize = 16;
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// What a connection may hold whatever the others do. Heartbeats and fetches go on while large requests have to wait.
pub(in crate::kafka) const RESERVED_BYTES: usize = 16 * 1024;

/// From this size on, copying a frame costs more than a read of its own.
const LARGE_FRAME_BYTES: usize = 32 * 1024;

/// The read that completes a large frame takes this much of the next one: enough to tell its length and its API.
const PEEK_BYTES: usize = 8;

/// Behind a large frame, the first read takes only this much. The next frame is probably large too.
const PROBE_BYTES: usize = 2 * 1024;

/// The buffers that a shard has made for frames that are still arriving may have this size together, and those of all
/// shards a quarter of the limit. So clients that declare large frames and send nothing take no memory from others.
const ADVANCE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The most that a shard draws from the node's limits at a time.
const CHUNK_MAX_BYTES: u64 = 1024 * 1024;

/// Moving a buffer of more than this would delay other clients. So it then grows by many times what has arrived,
/// except under `RLIMIT_DATA`.
const MOVED_BYTES: usize = 256 * 1024;
const LARGE_GROWTH: usize = 64;

/// A shard's part of one of the node's limits.
struct Part {
    pool: Pool,
    counter: ResourceCounter,
}

/// The memory of the requests of all Kafka connections of a shard. Kafka has a limit of its own within the node's budget.
pub(in crate::kafka) struct RequestMemory {
    held: Part,
    in_advance: Part,
    budget: Rc<RequestBudget>,
    turns: Turns,
}

impl RequestMemory {
    /// `pools` are the node's limits for requests, and for buffers that are made in advance.
    pub(in crate::kafka) fn new(pools: [&Pool; 2], shards: usize, budget: Rc<RequestBudget>, turns: Turns) -> Rc<Self> {
        let [held, in_advance] = pools.map(|pool| Part {
            pool: pool.clone(),
            counter: ResourceCounter::new(pool.total(), shards, CHUNK_MAX_BYTES),
        });
        Rc::new(Self { held, in_advance, budget, turns })
    }

    pub(in crate::kafka) fn used(&self) -> usize {
        self.held.counter.used() as usize
    }

    pub(in crate::kafka) fn is_short(&self) -> bool {
        self.held.pool.overdrawn() > 0 || !self.held.counter.has_room(&self.held.pool) || !self.budget.has_room()
    }

    /// Whether a buffer of this size may be made in advance. It is counted then.
    fn take_in_advance(&self, bytes: usize) -> bool {
        let Part { pool, counter } = &self.in_advance;
        counter.used() as usize + bytes <= ADVANCE_BYTES_MAX && counter.try_take(pool, bytes as u64)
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
    /// The start of the next frame. It grows with what arrives, unless its buffer was made in advance.
    partial: Vec<u8>,
    /// The size of such a buffer, or 0.
    advance_bytes: usize,
    was_large: bool,
    /// The size of all that, and of the frames that are being served.
    held: usize,
    reservation: Reservation,
    /// Present while it exceeds the limit to complete a frame, or, with a permit, to keep one.
    turn: Option<(Turn, Option<PoolPermit>)>,
    /// When the incomplete frame first needed the turn.
    waiting_since_ms: Option<Millis>,
}

impl Input {
    pub(super) fn new(memory: Rc<RequestMemory>) -> Self {
        let reservation = memory.budget.reservation();
        let (frames, partial, turn, waiting_since_ms) = Default::default();
        Self {
            memory,
            frames,
            partial,
            advance_bytes: 0,
            was_large: false,
            held: 0,
            reservation,
            turn,
            waiting_since_ms,
        }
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

    /// Whether a pause holds back one of the requests that have not started, these fill what a connection may always hold,
    /// and nobody waits for it to complete a frame.
    pub(super) fn can_rest(&self) -> bool {
        let mut frames = self.frames.iter().map(|frame| &frame[..]).chain(self.partial.get(LENGTH_BYTES..));
        let bytes = self.partial.len() + self.frames.iter().map(Bytes::len).sum::<usize>();
        self.turn.is_none() && bytes >= RESERVED_BYTES && frames.any(throttle::carries_messages)
    }

    /// Whether more may be read. Storage may hold a request with `acks=0` for any time. So, while `holding` has room, that
    /// trades the node's turn for its credential's `own`, which only the produce requests of that credential wait for.
    pub(super) fn reserve<'t>(
        &mut self,
        has_unacked: bool,
        holding: &Pool,
        own: impl Fn() -> &'t Turns,
        now_ms: Millis,
    ) -> ReadLimit {
        let has_requests = self.held > self.partial.len();
        let is_short = self.memory.is_short();
        if !is_short {
            // Its request may have to wait for long, and other shards may need the turn.
            self.turn = None;
        } else if matches!(self.turn, Some((_, None)))
            && has_requests
            && has_unacked
            && holding.free() > 0
            && let Some(turn) = own().take()
        {
            self.turn = Some((turn, Some(PoolPermit::charge(holding, self.held as u64))));
        }
        if is_short && self.held < RESERVED_BYTES && self.frames.len() < REQUESTS_MAX {
            return ReadLimit::Available(RESERVED_BYTES - self.held);
        }
        if has_requests && (is_short || self.frames.len() >= REQUESTS_MAX || self.held >= BYTES_MAX) {
            return ReadLimit::ConnectionIsFull;
        }
        if is_short && self.turn.is_none() {
            if !self.is_receiving(Api::Produce) || own().take().is_some() {
                let since_ms = *self.waiting_since_ms.get_or_insert(now_ms);
                self.turn = self.memory.turns.take_in_order(since_ms, now_ms).map(|turn| (turn, None));
            }
            if self.turn.is_none() {
                return ReadLimit::NodeIsFull;
            }
        }
        ReadLimit::Available(usize::MAX)
    }

    /// Reads once, at most `room_bytes`, and takes in what has arrived. Returns how much that is, 0 at the end of the
    /// stream, unless a frame has an invalid length.
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut Stream,
        scratch: &mut [u8],
        room_bytes: usize,
        frame_bytes_max: usize,
    ) -> Poll<io::Result<Result<usize, DecodeError>>> {
        if let Stream::Plain(tcp) = stream
            && let Some(buffer) = self.whole_buffer(room_bytes)
        {
            return tcp.poll_append(cx, buffer).map_ok(|read| self.appended(read, frame_bytes_max).map(|()| read));
        }
        let is_probe = self.was_large && self.partial.len() < LENGTH_BYTES && matches!(stream, Stream::Plain(_));
        let room_bytes = room_bytes.min(if is_probe { PROBE_BYTES } else { usize::MAX }).min(scratch.len());
        let read = stream.poll_read(cx, &mut scratch[..room_bytes]);
        read.map_ok(|read| self.push(&scratch[..read], frame_bytes_max).map(|()| read))
    }

    /// Where the incomplete frame ends. Until its length has arrived and was checked, that is behind the length.
    fn partial_end(&self) -> usize {
        LENGTH_BYTES + self.partial.first_chunk().map_or(0, |length| u32::from_be_bytes(*length) as usize)
    }

    /// The buffer of the incomplete frame with room for the rest, if the frame is large and may be read to its end.
    fn whole_buffer(&mut self, room_bytes: usize) -> Option<&mut Vec<u8>> {
        let size = self.partial_end() + PEEK_BYTES;
        let missing = size - self.partial.len();
        if size < LARGE_FRAME_BYTES || missing > room_bytes {
            return None;
        }
        if self.advance_bytes == 0 {
            self.advance_bytes = self.memory.take_in_advance(size).then_some(size)?;
            self.partial.reserve_exact(missing);
        }
        Some(&mut self.partial)
    }

    /// Takes in bytes that were read into that buffer.
    fn appended(&mut self, bytes: usize, frame_bytes_max: usize) -> Result<(), DecodeError> {
        self.hold(bytes);
        let end = self.partial_end();
        let Some(peeked) = self.partial.get(end..) else { return Ok(()) };
        let (mut next, len) = ([0; PEEK_BYTES], peeked.len());
        next[..len].copy_from_slice(peeked);
        self.partial.truncate(end);
        self.complete_frame();
        self.cut(&next[..len], frame_bytes_max)
    }

    /// Takes in bytes that were read elsewhere.
    fn push(&mut self, bytes: &[u8], frame_bytes_max: usize) -> Result<(), DecodeError> {
        self.hold(bytes.len());
        self.cut(bytes, frame_bytes_max)
    }

    fn hold(&mut self, bytes: usize) {
        self.held += bytes;
        self.reservation.resize(self.held);
        self.memory.held.counter.charge(&self.memory.held.pool, bytes as u64);
    }

    /// Copies bytes into their frames.
    fn cut(&mut self, mut bytes: &[u8], frame_bytes_max: usize) -> Result<(), DecodeError> {
        while !bytes.is_empty() {
            let missing = self.partial_end() - self.partial.len();
            let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
            if self.partial.len() + taken.len() > self.partial.capacity() {
                let growth = if self.partial.len() < MOVED_BYTES || has_data_limit() { 1 } else { LARGE_GROWTH };
                self.partial.reserve_exact(missing.min(growth * self.partial.len() + 2 * taken.len()));
            }
            self.partial.extend_from_slice(taken);
            bytes = rest;
            if next_frame(&self.partial, frame_bytes_max)?.is_some() {
                self.complete_frame();
            }
        }
        Ok(())
    }

    fn complete_frame(&mut self) {
        self.waiting_since_ms = None;
        self.was_large = self.partial.len() >= LARGE_FRAME_BYTES;
        self.frames.push_back(Bytes::from(mem::take(&mut self.partial)).slice(LENGTH_BYTES..));
        self.end_advance();
    }

    fn end_advance(&mut self) {
        let bytes = mem::take(&mut self.advance_bytes);
        self.memory.in_advance.counter.give(&self.memory.in_advance.pool, bytes as u64);
    }

    /// Releases the memory of a frame that has been served, with its length.
    pub(super) fn release(&mut self, bytes: usize) {
        self.held -= bytes;
        self.memory.held.counter.give(&self.memory.held.pool, bytes as u64);
        self.reservation.resize(self.held);
        self.turn = None;
    }
}

impl Drop for Input {
    fn drop(&mut self) {
        self.release(self.held);
        self.end_advance();
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn memory(kafka_bytes: usize, node_bytes: u64) -> Rc<RequestMemory> {
        let pools = [kafka_bytes, kafka_bytes / 4].map(|bytes| Pool::new(bytes as u64));
        RequestMemory::new(pools.each_ref(), 1, RequestBudget::new(&Pool::new(node_bytes), 1), Turns::default())
    }

    #[test]
    fn frames_are_found_however_the_bytes_are_split() {
        for step in 1..13 {
            let mut input = Input::new(memory(100, 100));
            b"\0\0\0\x03abc\0\0\0\x01d".chunks(step).for_each(|chunk| input.push(chunk, 3).unwrap());
            assert_eq!(input.frames, [&b"abc"[..], b"d"]);
        }
    }

    fn frame(bytes: usize, fill: u8) -> Vec<u8> {
        [&(bytes as u32).to_be_bytes()[..], &vec![fill; bytes]].concat()
    }

    /// Reads as from a socket that has `step` bytes at a time. Returns how many bytes went straight into their frames.
    fn receive(input: &mut Input, mut bytes: &[u8], step: usize) -> usize {
        let mut direct_bytes = 0;
        while !bytes.is_empty() {
            let mut read = step.min(bytes.len());
            if let Some(buffer) = input.whole_buffer(usize::MAX) {
                read = read.min(buffer.capacity() - buffer.len());
                buffer.extend_from_slice(&bytes[..read]);
                input.appended(read, usize::MAX).unwrap();
                direct_bytes += read;
            } else {
                read = read.min(PROBE_BYTES);
                input.push(&bytes[..read], usize::MAX).unwrap();
            }
            bytes = &bytes[read..];
        }
        direct_bytes
    }

    #[test]
    fn large_frames_are_read_into_their_own_buffers_however_the_bytes_are_split() {
        let frames = [frame(40_000, 1), frame(1, 2), frame(50_000, 3), frame(33_000, 4), frame(9, 5)];
        for step in [1, 3, 7, 40_003, 40_004, 40_005, 40_008, usize::MAX] {
            let memory = memory(1 << 20, 1 << 20);
            let mut input = Input::new(Rc::clone(&memory));
            assert!(receive(&mut input, &frames.concat(), step) > 123_000 - 3 * PROBE_BYTES);
            assert!(input.frames.iter().eq(frames.iter().map(|frame| &frame[LENGTH_BYTES..])), "{step}");
            assert_eq!((memory.used(), memory.in_advance.counter.used()), (frames.concat().len(), 0));
        }
    }

    #[test]
    fn frames_that_are_declared_and_not_sent_take_little_memory_and_stop_nobody() {
        let (memory, large) = (memory(1 << 20, 1 << 20), frame(100_000, 1));
        let mut silent: Vec<_> = (0..100).map(|_| Input::new(Rc::clone(&memory))).collect();
        for input in &mut silent {
            receive(input, &large[..10], LENGTH_BYTES);
        }
        assert!(silent.iter().map(|input| input.partial.capacity()).sum::<usize>() <= 1 << 18 && !memory.is_short());
        let mut input = Input::new(Rc::clone(&memory));
        assert_eq!(receive(&mut input, &large, usize::MAX), 0);
        drop(silent);
        assert!(receive(&mut input, &large, usize::MAX) > 0);
        assert_eq!(input.frames, [&large[LENGTH_BYTES..]; 2]);
    }

    #[test]
    fn when_memory_is_short_one_connection_at_a_time_completes_its_frame() {
        let own = Turns::default();
        let reserve = |input: &mut Input| input.reserve(false, &Pool::new(0), || &own, 0);
        // Kafka's own limit, and the node's.
        for memory in [memory(RESERVED_BYTES, 1 << 30), memory(1 << 30, RESERVED_BYTES as u64)] {
            let [mut first, mut second, mut quiet] = [(); 3].map(|()| Input::new(Rc::clone(&memory)));
            for input in [&mut first, &mut second] {
                input.push(&[1; RESERVED_BYTES], usize::MAX).unwrap();
            }
            assert!(
                [&mut first, &mut second, &mut quiet].map(reserve)
                    == [ReadLimit::Available(usize::MAX), ReadLimit::NodeIsFull, ReadLimit::Available(RESERVED_BYTES)]
            );
            drop(first);
            assert!(reserve(&mut second) == ReadLimit::Available(usize::MAX) && memory.used() == RESERVED_BYTES);
        }
    }
}
