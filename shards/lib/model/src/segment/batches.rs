//! The body of a segment of Kafka's batches. It is made of pieces: each large batch that was produced here lies in the
//! buffer of its request, and the batches between those lie together.

use std::ops::Range;

use bytes::Bytes;

use super::Buffer;
use crate::kafka::{
    batch::{self, RecordBatch},
    buffer::{BatchBytes, RequestBuffer},
};

/// Batches that have their offsets. They follow each other, unless they were compacted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Batches {
    pieces: Box<[Piece]>,
    ends: Box<[BatchEnd]>,
    /// Whether any of them is part of a transaction, or a marker.
    pub(super) has_transactions: bool,
}

/// Whole batches in one buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Piece {
    bytes: Bytes,
    /// Where it ends in its segment's bytes.
    end: usize,
    memory: Memory,
}

/// What a piece keeps in memory beside its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Memory {
    Own { spare_bytes: usize },
    Request(RequestBuffer),
}

/// Where a batch ends: in its segment's bytes, and in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct BatchEnd {
    at: usize,
    next: u64,
}

impl BatchEnd {
    /// The end of the batch that follows.
    fn plus(self, batch: RecordBatch<'_>) -> Self {
        Self { at: self.at + batch.bytes().len(), next: self.next + batch.offsets() }
    }
}

impl Batches {
    /// The batches in a buffer from `start` on. They get the offsets from `base` on, in place.
    pub(super) fn of(buffer: Vec<u8>, start: usize, base: u64, leader_epoch: i32) -> Self {
        Self::place(buffer, start, leader_epoch, |_, next| next.unwrap_or(base))
    }

    /// The same for the batches of a compacted segment, which keep the offsets that they have. Holes may lie between them.
    pub(super) fn of_compacted(buffer: Vec<u8>, start: usize, leader_epoch: i32) -> Self {
        // A damaged base must not overflow.
        Self::place(buffer, start, leader_epoch, |batch, _| batch.base().min(u64::MAX / 2))
    }

    /// `base_of` is given each batch, and the offset behind the one before.
    fn place(
        mut buffer: Vec<u8>,
        start: usize,
        leader_epoch: i32,
        base_of: impl Fn(RecordBatch<'_>, Option<u64>) -> u64,
    ) -> Self {
        let (mut ends, mut end) = (Vec::new(), BatchEnd { at: 0, next: 0 });
        let (bytes, mut has_transactions) = (&mut buffer[start..], false);
        while let Some(batch) = RecordBatch::first(&bytes[end.at..]) {
            has_transactions |= batch.is_transactional();
            let before = BatchEnd { next: base_of(batch, (end.at > 0).then_some(end.next)), ..end };
            end = before.plus(batch);
            batch::set_base(&mut bytes[before.at..], before.next, leader_epoch);
            ends.push(end);
        }
        buffer.truncate(start + end.at);
        let Buffer { bytes, spare_bytes } = Buffer::of(buffer, start);
        let piece = Piece { bytes, end: end.at, memory: Memory::Own { spare_bytes } };
        Self { pieces: Box::new([piece]), ends: ends.into(), has_transactions }
    }

    /// The offset after the last batch, if there is one.
    pub(super) fn next(&self) -> Option<u64> {
        self.ends.last().map(|end| end.next)
    }

    pub(super) fn len_bytes(&self) -> usize {
        self.ends.last().map_or(0, |end| end.at)
    }

    /// What it takes beside its batches, and beside the rest of their requests.
    pub(super) fn overhead_bytes(&self) -> usize {
        let spare_bytes = self.pieces.iter().map(|piece| match piece.memory {
            Memory::Own { spare_bytes } => spare_bytes,
            Memory::Request(_) => 0,
        });
        size_of_val(&*self.ends) + size_of_val(&*self.pieces) + spare_bytes.sum::<usize>()
    }

    /// The requests that it keeps in memory, each with the size of its batch in there.
    pub(super) fn requests(&self) -> impl Iterator<Item = (RequestBuffer, usize)> {
        self.pieces.iter().filter_map(|piece| match piece.memory {
            Memory::Request(buffer) => Some((buffer, piece.bytes.len())),
            Memory::Own { .. } => None,
        })
    }

    /// The batches from the one that contains `offset`, or follows it, on.
    pub(super) fn starting_at(&self, offset: u64) -> impl Iterator<Item = RecordBatch<'_>> {
        let pieces = self.pieces_in(self.skip_to(offset).0..self.len_bytes());
        pieces.flat_map(|(bytes, range)| RecordBatch::all(&bytes[range]))
    }

    /// Where those of them are that fit into `max_bytes`, and the offset after them. With `at_least_one`, the first is
    /// taken whatever its size.
    pub(super) fn fitting(&self, offset: u64, max_bytes: usize, at_least_one: bool) -> Option<(Range<usize>, u64)> {
        let (start, ends) = self.skip_to(offset);
        let fitting = ends.partition_point(|end| end.at - start <= max_bytes).max(usize::from(at_least_one));
        let end = ends.get(fitting.checked_sub(1)?)?;
        Some((start..end.at, end.next))
    }

    /// A range of its bytes, without a copy.
    pub(super) fn share(&self, range: Range<usize>) -> impl Iterator<Item = Bytes> {
        self.pieces_in(range).map(|(bytes, range)| bytes.slice(range))
    }

    /// The pieces that a range of its bytes lies in, each with its part of the range.
    fn pieces_in(&self, Range { start, end }: Range<usize>) -> impl Iterator<Item = (&Bytes, Range<usize>)> {
        self.pieces[self.pieces.partition_point(|piece| piece.end <= start)..].iter().map_while(move |piece| {
            let at = piece.end - piece.bytes.len();
            (at < end).then(|| (&piece.bytes, start.saturating_sub(at)..end.min(piece.end) - at))
        })
    }

    /// Where the batch that contains `offset` starts, and the ends of the batches from that one on.
    fn skip_to(&self, offset: u64) -> (usize, &[BatchEnd]) {
        let (before, rest) = self.ends.split_at(self.ends.partition_point(|end| end.next <= offset));
        (before.last().map_or(0, |end| end.at), rest)
    }
}

/// Collects the batches of a new segment. Of a large batch it touches only the header.
#[derive(Debug)]
pub struct BatchesBuilder {
    leader_epoch: i32,
    batches: Vec<Added>,
    end: BatchEnd,
    has_transactions: bool,
}

#[derive(Debug)]
struct Added {
    bytes: Bytes,
    base: u64,
    end: BatchEnd,
    /// Its buffer, if it has got its offset there. Otherwise it is yet to be copied.
    placed_in: Option<RequestBuffer>,
}

impl BatchesBuilder {
    /// An empty body whose first batch gets the offset `base`.
    pub fn new(base: u64, leader_epoch: i32) -> Self {
        Self { leader_epoch, batches: Vec::new(), end: BatchEnd { at: 0, next: base }, has_transactions: false }
    }

    /// The size of the batches so far.
    pub fn len_bytes(&self) -> usize {
        self.end.at
    }

    /// Adds a whole batch.
    pub fn push(&mut self, bytes: &mut BatchBytes) {
        let (base, batch) = (self.end.next, RecordBatch::first(bytes).expect("the batch was validated"));
        self.has_transactions |= batch.is_transactional();
        self.end = self.end.plus(batch);
        let placed_in = bytes.place(base, self.leader_epoch);
        self.batches.push(Added { bytes: bytes.share(), base, end: self.end, placed_in });
    }

    pub(super) fn finish(&self) -> Batches {
        let runs = self.batches.chunk_by(|one, next| one.placed_in.is_none() && next.placed_in.is_none());
        let pieces = runs.map(|run| {
            let (bytes, memory) = match run[0].placed_in {
                Some(buffer) => (run[0].bytes.clone(), Memory::Request(buffer)),
                None => (self.gather(run).into(), Memory::Own { spare_bytes: 0 }),
            };
            Piece { bytes, end: run[run.len() - 1].end.at, memory }
        });
        let ends = self.batches.iter().map(|added| added.end).collect();
        Batches { pieces: pieces.collect(), ends, has_transactions: self.has_transactions }
    }

    /// Copies batches into a buffer of their size, and gives them their offsets.
    fn gather(&self, run: &[Added]) -> Vec<u8> {
        let mut gathered = Vec::with_capacity(run.iter().map(|added| added.bytes.len()).sum());
        for Added { bytes, base, .. } in run {
            let start = gathered.len();
            gathered.extend_from_slice(bytes);
            batch::set_base(&mut gathered[start..], *base, self.leader_epoch);
        }
        gathered
    }
}
