//! Takes the next messages of a partition from the cache, for a pop or a fetch. Only gaps, holes and messages
//! for another group lie between them.

use std::sync::Arc;

use queen_model::{request::Slice, segment::Format, store::Load};

use super::segments_from;
use crate::{Core, Feature, GroupSlot, OpKey, PartitionSlot};

/// Size in bytes of the stored segments that one request reads.
pub(crate) const LOAD_BYTES: u32 = 1024 * 1024;

/// The messages to take from a partition, and the limits.
#[derive(Clone, Copy)]
pub(crate) struct ReadRange {
    /// The group that reads, if any.
    pub(crate) group: Option<GroupSlot>,
    pub(crate) from: u64,
    /// No message from this offset on is taken.
    pub(crate) until: u64,
    pub(crate) messages: u64,
    pub(crate) bytes: usize,
    /// Messages with a later timestamp are not visible yet.
    pub(crate) stamped_until_us: i64,
    /// Whether to wait for uncached segments even if there are messages without them. If there are none, they are read
    /// in any case.
    pub(crate) wait_for_more: bool,
}

/// The messages that were taken.
#[derive(Default)]
pub(crate) struct Taken {
    pub(crate) slices: Vec<Slice>,
    pub(crate) bytes: usize,
    /// What they end at, if the next segment cannot be had.
    pub(crate) obstacle: Option<Obstacle>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Damage,
    BucketOutage,
}

impl<F: Feature> Core<F> {
    /// Why an operation cannot have the segments of a load.
    pub(crate) fn obstacle(&self, key: OpKey, load: &Load) -> Option<Obstacle> {
        if self.is_absent(key, load) {
            Some(Obstacle::Damage)
        } else {
            self.is_unreachable(key, load).then_some(Obstacle::BucketOutage)
        }
    }

    /// Takes messages of a partition from the cache: at least one if there is one, however large. Returns `None` while
    /// segments are being read.
    pub(crate) fn slices(&mut self, key: OpKey, partition: PartitionSlot, range: &ReadRange) -> Option<Taken> {
        self.cache.expire(partition, self.mono_us);
        let row = &self.cache[partition];
        let (mut offset, mut left, mut bytes) = (range.from, range.messages, 0);
        let (end, mut hidden_bytes, mut slices) = (row.readable_end().min(range.until), 0, Vec::new());
        let (mut obstacle, reader) = (None, range.group.map(|group| &*self.groups[group].name));
        while offset < end && left > 0 && (bytes < range.bytes || slices.is_empty()) {
            let Some(cached) = row.segment(offset) else {
                let load = segments_from(row.id, offset);
                obstacle = self.obstacle(key, &load);
                if obstacle.is_some() || !range.wait_for_more && !slices.is_empty() {
                    break;
                }
                self.need(key, load);
                return None;
            };
            let segment = &cached.segment;
            let hidden = segment.hidden_at(offset, reader).map(|run| (segment.bytes_between(offset, run.end), run.end));
            if let Some((gap_bytes, gap_end)) = hidden.or_else(|| Some((segment.hidden_bytes()?, segment.next()))) {
                // An ack may have to read all that lies between the messages again, so that has a limit too.
                hidden_bytes += if slices.is_empty() { 0 } else { gap_bytes };
                if hidden_bytes > self.config.answer_bytes_max {
                    break;
                }
                offset = gap_end;
                continue;
            }
            let Some(run) = segment.run_from(offset).filter(|run| run.from == offset) else {
                offset = segment.hole_at(offset).map_or(segment.next(), |hole| hole.end);
                continue;
            };
            if run.stamp_us > range.stamped_until_us {
                break;
            }
            if segment.unreadable().is_some() {
                // It gets a dead letter, so the slices end at it or begin behind it.
                if !slices.is_empty() {
                    break;
                }
                offset = segment.next();
                continue;
            }
            let mut to = run.to.min(range.until).min(offset.saturating_add(left));
            to = segment.hidden_in(offset..to, reader).next().map_or(to, |hidden| hidden.start);
            while to > offset + 1 && bytes + segment.bytes_between(offset, to) > range.bytes {
                to = offset + (to - offset).div_ceil(2);
            }
            let size = segment.bytes_between(offset, to);
            if bytes + size > range.bytes && !slices.is_empty() {
                break;
            }
            bytes += size;
            left -= to - offset;
            slices.push(Slice { segment: Arc::clone(segment), from: offset, to });
            offset = to;
        }
        for of_segment in slices.chunk_by(|one, next| one.segment.base == next.segment.base) {
            self.cache.touch(partition, (Format::Records, of_segment[0].segment.base));
        }
        self.reader_advances(partition, &(range.from..offset));
        Some(Taken { slices, bytes, obstacle })
    }
}
