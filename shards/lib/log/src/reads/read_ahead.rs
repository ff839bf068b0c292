//! Loads segments before they are asked for, so that the store works while a reader of old messages does.
//!
//! A load that ends before the log does begins a stream, and a load that follows it extends the stream. A reader that has
//! got through one load and comes back for more is taken to go on. Its stream is then kept [`WINDOW_BYTES`] ahead of it.
//!
//! An operation that needs what is being read ahead waits for the same load.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use queen_model::{
    id::PartitionId,
    store::{Load, SEGMENTS_PER_LOAD},
};

use super::LOAD_BYTES;
use crate::{Core, Feature, PartitionSlot};

/// A stream is extended while it has less than this in loads that its reader has not got through.
const WINDOW_BYTES: usize = 2 * LOAD_BYTES as usize;

/// So many loads read ahead at a time. A store does at least two at once, so no other load waits for these.
const LOADS_MAX: usize = 1;

/// Loads start while all that is read ahead should fit into this part of the cache. They may turn out larger, but what
/// would exceed twice that is dropped.
const CACHE_PARTS: usize = 8;

const STREAMS_MAX: usize = 256;

/// A stream is forgotten when its reader has been away for this long.
const IDLE_US: u64 = 10_000_000;

/// However large the segments were, a load looks at this many.
const LIMIT_MIN: u32 = 8;

/// A partition, and the offset at which the next load of a stream begins.
type NextLoad = (PartitionId, u64);

/// The readers of old messages.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    streams: BTreeMap<NextLoad, Stream>,
    loading: Vec<NextLoad>,
    /// Whether a load may be due that was not at the last look.
    has_changed: bool,
}

#[derive(Debug)]
struct Stream {
    /// The offset that its reader has reached.
    position: u64,
    /// The loads that end behind it, in order.
    unread: VecDeque<Chunk>,
    /// The size of its last load.
    load_bytes: usize,
    reader: Reader,
    used_us: u64,
}

/// What a reader has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reader {
    New,
    /// It has got through a load.
    Through,
    /// It has come back after that.
    Sequential,
}

/// What a load has brought.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Chunk {
    /// The offset after its last message.
    pub(crate) end: u64,
    pub(crate) bytes: usize,
    /// Whether nobody was waiting for it.
    pub(crate) is_ahead: bool,
}

impl Stream {
    fn unread_bytes(&self) -> usize {
        self.unread.iter().map(|chunk| chunk.bytes).sum()
    }
}

impl ReadAhead {
    /// The size of what was read ahead and is not read yet.
    fn ahead_bytes(&self) -> usize {
        let chunks = self.streams.values().flat_map(|stream| &stream.unread);
        chunks.filter(|chunk| chunk.is_ahead).map(|chunk| chunk.bytes).sum()
    }

    fn forget_idle(&mut self, mono_us: u64) {
        self.streams.retain(|_, stream| mono_us < stream.used_us + IDLE_US);
    }

    /// Notes the end of a load. Its stream ends too, unless it is [extended](Self::extend).
    fn end_load(&mut self, place: NextLoad) -> Option<Stream> {
        self.loading.retain(|loading| *loading != place);
        self.has_changed = true;
        self.streams.remove(&place)
    }

    /// Adds a load to its stream, or begins one.
    fn extend(&mut self, (id, from): NextLoad, stream: Option<Stream>, chunk: Chunk, mono_us: u64) {
        let mut stream = stream.unwrap_or_else(|| {
            // If a stream had these messages, they were evicted before its reader came.
            if let Some((&place, _)) =
                self.streams.range((id, from)..=(id, u64::MAX)).find(|(_, it)| it.position <= from)
            {
                self.streams.remove(&place);
            }
            Stream { position: from, unread: VecDeque::new(), load_bytes: 0, reader: Reader::New, used_us: mono_us }
        });
        stream.unread.push_back(chunk);
        stream.load_bytes = chunk.bytes;
        if self.streams.len() < STREAMS_MAX {
            self.streams.insert((id, chunk.end), stream);
        }
    }

    /// Notes that a reader has got these offsets of a partition.
    fn advance(&mut self, id: PartitionId, offsets: &Range<u64>, mono_us: u64) {
        let mut streams = self.streams.range_mut((id, offsets.start)..=(id, u64::MAX)).map(|(_, stream)| stream);
        let Some(stream) = streams.find(|stream| stream.position < offsets.end) else { return };
        let before = (stream.reader, stream.unread.len());
        (stream.position, stream.used_us) = (offsets.end, mono_us);
        stream.unread.retain(|chunk| chunk.end > offsets.end);
        stream.reader = match stream.reader {
            Reader::New if stream.unread.len() == before.1 => Reader::New,
            Reader::New => Reader::Through,
            Reader::Through | Reader::Sequential => Reader::Sequential,
        };
        self.has_changed |= before != (stream.reader, stream.unread.len());
    }

    /// Begins the load of the stream whose reader has the least left, among those that `is_missing` the next messages.
    fn begin_load(
        &mut self,
        cache_bytes: usize,
        mono_us: u64,
        is_missing: impl Fn(NextLoad) -> bool,
    ) -> Option<NextLoad> {
        if !self.has_changed || self.loading.len() >= LOADS_MAX {
            return None;
        }
        self.forget_idle(mono_us);
        let room_bytes = (cache_bytes / CACHE_PARTS).saturating_sub(self.ahead_bytes());
        let due = self.streams.iter().filter(|&(place, stream)| {
            stream.reader == Reader::Sequential
                && stream.position <= place.1
                && stream.unread_bytes() < WINDOW_BYTES
                && stream.load_bytes <= room_bytes
                && !self.loading.contains(place)
                && is_missing(*place)
        });
        let place = due.min_by_key(|(_, stream)| stream.unread_bytes()).map(|(place, _)| *place);
        self.has_changed = place.is_some();
        self.loading.extend(place);
        place
    }
}

/// The load of the segments from an offset on. Operations and streams name it alike, whatever [limit](limit_for) the
/// store is given.
pub(crate) fn segments_from(partition: PartitionId, from: u64) -> Load {
    Load::Segments { partition, from, max_bytes: LOAD_BYTES, limit: SEGMENTS_PER_LOAD }
}

/// The load of the segment that holds an offset.
pub(crate) fn segment_at(partition: PartitionId, from: u64) -> Load {
    Load::Segments { partition, from, max_bytes: 1, limit: 1 }
}

/// How many rows to look at after a load that had these: enough to fill the next even if they are half as large.
pub(crate) fn limit_for(rows: usize, bytes: usize) -> u32 {
    let fitting = 2 * LOAD_BYTES as usize * rows / bytes.max(1);
    (fitting.min(SEGMENTS_PER_LOAD as usize) as u32).max(LIMIT_MIN)
}

impl<F: Feature> Core<F> {
    /// Notes the end of a load, with what it has brought if that can be read. Returns whether the cache should take it.
    pub(crate) fn note_load_end(&mut self, load: &Load, chunk: Option<Chunk>) -> bool {
        let &Load::Segments { partition: id, from, max_bytes: LOAD_BYTES, .. } = load else { return true };
        let stream = self.read_ahead.end_load((id, from));
        let (Some(chunk), Some(key)) = (chunk, self.cache.partition_by_id(id)) else { return true };
        if chunk.is_ahead {
            let own = stream.iter().flat_map(|stream| &stream.unread).filter(|chunk| chunk.is_ahead);
            let bytes = self.read_ahead.ahead_bytes() + own.map(|chunk| chunk.bytes).sum::<usize>() + chunk.bytes;
            if bytes > 2 * (self.config.cache_bytes / CACHE_PARTS) {
                return false;
            }
        }
        if chunk.is_ahead || chunk.end < self.cache[key].next {
            self.read_ahead.extend((id, from), stream, chunk, self.mono_us);
        }
        true
    }

    /// Notes that a reader is getting these offsets of a partition.
    pub(crate) fn reader_advances(&mut self, key: PartitionSlot, offsets: &Range<u64>) {
        if !offsets.is_empty() {
            self.read_ahead.advance(self.cache[key].id, offsets, self.mono_us);
        }
    }

    /// Starts the loads that are due.
    pub(crate) fn emit_read_ahead(&mut self) {
        loop {
            let is_missing = |(id, from): NextLoad| {
                self.cache.partition_by_id(id).map(|key| &self.cache[key]).is_some_and(|row| {
                    let is_certain = !row.stale && row.unconfirmed.is_none();
                    is_certain && (row.log_start..row.next).contains(&from) && row.stored_segment(from).is_none()
                })
            };
            let Some((id, from)) = self.read_ahead.begin_load(self.config.cache_bytes, self.mono_us, is_missing) else {
                return;
            };
            self.counters.loads_ahead += 1;
            self.read(segments_from(id, from));
        }
    }
}

#[cfg(feature = "invariants")]
impl ReadAhead {
    /// Checks its limits, the order of each stream, and that its loads are in flight.
    pub(crate) fn check(&self, cache_bytes: usize, is_in_flight: impl Fn(&Load) -> bool) {
        assert!(self.streams.len() <= STREAMS_MAX && self.loading.len() <= LOADS_MAX, "reading ahead is limited");
        assert!(self.ahead_bytes() <= 2 * (cache_bytes / CACHE_PARTS), "what is read ahead leaves room in the cache");
        let mut loads = self.loading.iter().map(|&(id, from)| segments_from(id, from));
        assert!(loads.all(|load| is_in_flight(&load)), "a load that reads ahead is in flight");
        for (&(_, end), stream) in &self.streams {
            assert!(stream.unread.iter().is_sorted_by(|one, next| one.end < next.end), "a stream's loads are in order");
            assert!(stream.unread.back().is_none_or(|last| last.end == end), "a stream goes on behind its last load");
        }
    }
}
