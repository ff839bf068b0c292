//! The ranges of objects that are read before they are asked for.
//!
//! A reader that takes a long range is expected to go on. It is kept one range ahead, each twice as long as the last, up to
//! 8 MiB. A range is dropped when a reader has got through it, or none has come for a while. It is never dropped for another,
//! so with more readers than memory some read ahead and the others do not.
//!
//! With direct writes, a partition's next bodies lie in other objects, so the database has to name them. Its reader is kept up
//! to eight loads ahead, in the same memory.

use std::{
    collections::HashMap,
    ops::Range,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{FutureExt, future::Shared};
use queen_bucket::{Bucket, Reply};
use queen_model::id::PartitionId;

use super::names::{ObjectExtent, ObjectId};

const RANGE_BYTES_MAX: u64 = 8 << 20;

/// A shorter read is taken for a look at one message.
pub(super) const STREAM_BYTES_MIN: u64 = 128 << 10;

const IDLE: Duration = Duration::from_secs(5);

const LOADS_AHEAD_MAX: usize = 8;

/// Single bodies are asked for while there are fewer ranges than this, and fewer on their way. The latter leaves half of the
/// connections to the reads that clients wait for.
const ENTRIES_MAX: usize = 256;
const REQUESTS_MAX: usize = 32;

const STREAMS_MAX: usize = 1024;

/// A range by its start. It may be on its way.
pub(super) type Piece = (u64, Shared<Reply<Bytes>>);

#[derive(Debug)]
struct Entry {
    object: ObjectId,
    range: Range<u64>,
    reply: Shared<Reply<Bytes>>,
    /// Whether the range after it has been asked for, or there is none.
    has_successor: bool,
    used_at: Instant,
}

#[derive(Debug)]
pub(super) struct ReadAhead {
    entries: Vec<Entry>,
    /// The readers of direct writes, by where their last load has ended: how many loads they were kept ahead, and when.
    streams: HashMap<(PartitionId, u64), (usize, Instant)>,
    bytes_max: u64,
}

impl ReadAhead {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { entries: Vec::new(), streams: HashMap::new(), bytes_max }
    }

    pub(super) fn set_bytes_max(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max;
    }

    pub(super) fn bytes(&self) -> u64 {
        self.entries.iter().map(|entry| entry.range.end - entry.range.start).sum()
    }

    /// The pieces that have the beginning of a range, and where they end.
    pub(super) fn pieces(&mut self, object: ObjectId, range: &Range<u64>) -> (Vec<Piece>, u64) {
        let (mut pieces, mut end) = (Vec::new(), range.start);
        while end < range.end
            && let Some(entry) = self.containing(object, end)
        {
            pieces.push((entry.range.start, entry.reply.clone()));
            (end, entry.used_at) = (entry.range.end, Instant::now());
        }
        (pieces, end)
    }

    /// Notes that a reader has come for a range, and asks for the one ahead of it if that is due. Returns whether it has.
    /// `is_stream` tells whether the range is part of a long read.
    pub(super) fn advance(
        &mut self,
        bucket: &dyn Bucket,
        object: ObjectId,
        range: &Range<u64>,
        is_stream: bool,
    ) -> bool {
        let last = match self.containing(object, range.end - 1) {
            Some(entry) if entry.has_successor => None,
            Some(entry) => Some(entry.range.clone()),
            None => is_stream.then(|| range.clone()),
        };
        self.entries
            .retain(|entry| entry.object != object || !(range.start + 1..=range.end).contains(&entry.range.end));
        let Some(last) = last.filter(|last| self.containing(object, last.end).is_none()) else { return false };
        let bytes = (2 * (last.end - last.start)).min(RANGE_BYTES_MAX).min(self.bytes_max / 2);
        if self.bytes() + bytes > self.bytes_max {
            return false;
        }
        if let Some(entry) = self.containing(object, last.end - 1) {
            entry.has_successor = true;
        }
        let range = last.end..last.end + bytes;
        let reply = bucket.get(&object.to_string(), range.clone()).shared();
        self.entries.push(Entry { object, range, reply, has_successor: false, used_at: Instant::now() });
        true
    }

    /// Notes a load of these offsets, and returns how many more to read ahead: none after the first, and then 2, 4 and 8.
    pub(super) fn loads_ahead(&mut self, partition: PartitionId, offsets: Range<u64>) -> usize {
        let before = self.streams.remove(&(partition, offsets.start)).filter(|(_, used_at)| used_at.elapsed() < IDLE);
        let loads = before.map_or(0, |(loads, _)| (2 * loads).clamp(2, LOADS_AHEAD_MAX));
        if self.streams.len() >= STREAMS_MAX {
            self.streams.retain(|_, (_, used_at)| used_at.elapsed() < IDLE);
        }
        if self.streams.len() < STREAMS_MAX {
            self.streams.insert((partition, offsets.end), (loads, Instant::now()));
        }
        loads
    }

    /// Asks for the first of a reader's next bodies, up to half of the memory. Returns how many requests that has taken.
    pub(super) fn request<'a>(&mut self, bucket: &dyn Bucket, places: impl Iterator<Item = &'a ObjectExtent>) -> u64 {
        self.settle();
        let on_their_way = self.entries.iter().filter(|entry| entry.reply.peek().is_none()).count();
        let (mut requests, mut own_bytes) = (0, 0);
        for place in places {
            let (object, range) = (place.object, place.range());
            let bytes = range.end - range.start;
            own_bytes += bytes;
            if let Some(entry) = self.containing(object, range.start) {
                entry.used_at = Instant::now();
                continue;
            }
            let has_memory = own_bytes <= self.bytes_max / 2 && self.bytes() + bytes <= self.bytes_max;
            if !has_memory || self.entries.len() >= ENTRIES_MAX || on_their_way + requests >= REQUESTS_MAX {
                break;
            }
            let reply = bucket.get(&object.to_string(), range.clone()).shared();
            self.entries.push(Entry { object, range, reply, has_successor: true, used_at: Instant::now() });
            requests += 1;
        }
        requests as u64
    }

    /// Drops the ranges that a reader has taken whole.
    pub(super) fn drop_within(&mut self, object: ObjectId, range: &Range<u64>) {
        self.entries
            .retain(|entry| entry.object != object || entry.range.start < range.start || entry.range.end > range.end);
    }

    /// Drops what was read of an object, so that it is read again.
    pub(super) fn forget(&mut self, object: ObjectId) {
        self.entries.retain(|entry| entry.object != object);
    }

    /// Drops the ranges that are idle or have failed, and shortens those that reach beyond their objects.
    pub(super) fn settle(&mut self) {
        self.entries.retain_mut(|entry| {
            let read_bytes = match entry.reply.clone().now_or_never() {
                None => return true,
                Some(read) => read.map_or(0, |read| read.len() as u64),
            };
            entry.has_successor |= entry.range.start + read_bytes < entry.range.end;
            entry.range.end = entry.range.start + read_bytes;
            read_bytes > 0 && entry.used_at.elapsed() < IDLE
        });
    }

    fn containing(&mut self, object: ObjectId, position: u64) -> Option<&mut Entry> {
        self.entries.iter_mut().find(|entry| entry.object == object && entry.range.contains(&position))
    }
}
