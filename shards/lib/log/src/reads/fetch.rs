//! Fetch: reads messages at given offsets, without a lease, a cursor or a group.

use std::{mem, sync::Arc};

use queen_model::request::{Answer, FetchError, Fetched};

use super::{Obstacle, ReadRange, Taken};
use crate::{
    Core, Feature, OpKey, Resolution, StepResult,
    ops::{Awaited, FetchOp},
    rows::{Partition, ReadFor},
};

impl<F: Feature> Core<F> {
    pub(crate) fn step_fetch(&mut self, key: OpKey, fetch: &mut FetchOp) -> StepResult {
        // Other brokers may have written more, or deleted the queue.
        if self.refresh_once(key, &mut fetch.refreshed, &[]) {
            return StepResult::Pending;
        }
        let wait_for_more = self.begin_read_round(key);
        let mut bytes_left = fetch.request.max_bytes;
        let mut bytes = 0;
        let mut answer = Vec::with_capacity(fetch.request.entries.len());
        let mut awaited = Vec::new();
        fetch.lacks_bucket = false;
        for index in 0..fetch.request.entries.len() {
            let Some((fetched, more, size)) = self.fetch_entry(key, fetch, index, bytes_left, wait_for_more) else {
                // The segments of several entries may not fit into the cache together.
                bytes_left = if wait_for_more { bytes_left } else { 0 };
                continue;
            };
            bytes_left = bytes_left.saturating_sub(size);
            // An empty payload counts too, because it is a new message.
            bytes += size;
            if !wait_for_more && bytes > 0 {
                // The client asks for the messages of the other entries again if it wants them.
                bytes_left = 0;
            }
            awaited.extend(more);
            answer.push(fetched);
        }
        if self.ops[key].waits() > 0 {
            return StepResult::Pending;
        }
        let has_error = answer.iter().any(|fetched| fetched.error.is_some());
        if fetch.lacks_bucket && bytes == 0 && !has_error {
            return self.fail_for_bucket();
        }
        let may_wait = fetch.request.max_wait_ms > 0 && self.room.may_await(answer.len());
        if has_error || !may_wait || bytes >= fetch.request.min_bytes {
            if !self.take_answer_room(key, answer.iter().map(Fetched::response_bytes).sum()) {
                return StepResult::Pending;
            }
            for Fetched { partition, slices, next, .. } in &answer {
                if let Some(first) = slices.first()
                    && let Some(key) = partition.and_then(|id| self.cache.partition_by_id(id))
                {
                    if !fetch.request.is_peek {
                        self.measure_read(key, slices);
                    }
                    self.cache.pass(key, &(first.from..*next));
                }
            }
            return StepResult::Answer(Answer::Fetched(answer));
        }
        fetch.last = answer;
        self.room.leave(key, &mut self.ops);
        let op = &mut self.ops[key];
        op.parked = true;
        op.absent.clear();
        self.refresh.schedule(self.config.refresh_intervals_us, self.mono_us);
        awaited.dedup();
        self.waitlists.remove_fetch(key, &mem::replace(&mut fetch.awaited, awaited));
        for &awaited in &fetch.awaited {
            self.waitlists.add_fetch(key, awaited);
        }
        StepResult::Pending
    }

    /// Reads one entry. Returns its result, what would bring more, and its size in bytes, or `None` while something is
    /// being read.
    fn fetch_entry(
        &mut self,
        key: OpKey,
        fetch: &mut FetchOp,
        index: usize,
        bytes_left: u64,
        wait_for_more: bool,
    ) -> Option<(Fetched, Option<Awaited>, u64)> {
        let entry = &mut fetch.request.entries[index];
        let unknown = || Some((Fetched { error: Some(FetchError::Unknown), ..Fetched::default() }, None, 0));
        let (queue, name) = (Arc::clone(&entry.queue), Arc::clone(&entry.partition));
        let queue = match fetch.request.queue_ids.get(&queue) {
            Some(&id) => self.resolve_queue_with_id(key, fetch.request.tenant, &queue, id),
            None => self.resolve_queue(key, fetch.request.tenant, &queue, false),
        };
        let queue = match queue {
            Resolution::Found(queue) => queue,
            Resolution::Pending => return None,
            Resolution::Absent => return unknown(),
        };
        let partition = if fetch.request.missing_is_empty && entry.offset == 0 {
            self.resolve_unwritten_partition(key, queue, &name, wait_for_more)
        } else {
            self.resolve_partition(key, queue, &name, false)
        };
        let partition = match partition {
            Resolution::Found(partition) => partition,
            Resolution::Pending => return None,
            Resolution::Absent if fetch.request.missing_is_empty => {
                let error = (entry.offset > 0).then_some(FetchError::OutOfRange);
                let empty = Fetched { error, next: entry.offset, ..Fetched::default() };
                return Some((empty, Some(Awaited::NewPartition(queue)), 0));
            }
            Resolution::Absent => return unknown(),
        };
        // Another broker may have written up to there.
        let is_ahead = entry.offset > self.cache[partition].next;
        if self.reread_partition(key, partition, ReadFor::Fetch(entry.offset))
            || is_ahead && !self.confirm_partition(key, partition)
            || fetch.request.max_wait_ms == 0 && self.await_deferred_end(key, partition)
        {
            return None;
        }
        let (row, more) = (&self.cache[partition], Some(Awaited::Messages(partition)));
        let mut fetched = Fetched {
            error: None,
            is_at_damage: false,
            partition: Some(row.id),
            plain_payloads: self.cache[queue].row.options.topic.plain_payloads,
            number: row.number,
            slices: Vec::new(),
            high_watermark: row.readable_end().max(row.log_start),
            next: entry.offset,
            watermarks: row.watermarks(),
        };
        if entry.offset < row.log_start || entry.offset > row.next {
            fetched.error = Some(FetchError::OutOfRange);
            return Some((fetched, more, 0));
        }
        // The next step goes on behind the gaps and holes, even if they are evicted by then.
        entry.offset = row.past_gaps_for(entry.offset, None);
        if bytes_left == 0 {
            fetched.next = next_readable(row, entry.offset);
            return Some((fetched, more, 0));
        }
        let bytes = usize::try_from(entry.max_bytes.min(bytes_left)).unwrap_or(usize::MAX);
        let range = ReadRange {
            group: None,
            from: entry.offset,
            until: u64::MAX,
            messages: u64::MAX,
            bytes: bytes.min(self.config.answer_bytes_max),
            stamped_until_us: i64::MAX,
            wait_for_more,
        };
        let Taken { slices, bytes: size, obstacle } = self.slices(key, partition, &range)?;
        fetch.lacks_bucket |= obstacle == Some(Obstacle::BucketOutage);
        fetched.next = next_readable(&self.cache[partition], slices.last().map_or(range.from, |last| last.to));
        fetched.is_at_damage = obstacle == Some(Obstacle::Damage) && slices.is_empty();
        fetched.slices = slices;
        let size = (size as u64).max(u64::from(!fetched.slices.is_empty()));
        Some((fetched, more, size))
    }
}

/// Where a reader at this offset goes on: behind the gaps, holes, hidden messages and unreadable batches that are known to
/// follow.
fn next_readable(partition: &Partition, mut offset: u64) -> u64 {
    while offset < partition.readable_end() {
        let unreadable = partition.segment(offset).filter(|cached| cached.segment.unreadable().is_some());
        match unreadable.map_or_else(|| partition.past_gaps_for(offset, None), |cached| cached.segment.next()) {
            next if next > offset => offset = next,
            _ => return offset,
        }
    }
    offset.max(partition.watermarks().stable)
}
