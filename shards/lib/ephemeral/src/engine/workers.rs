//! What a queue knows of the workers that take its calls. Its owner never sees replies, so it judges by pops and deliveries.

use super::{Engine, overload::Backlogs};
use crate::{Millis, queue::Queue};

/// For how long after a pop its worker is taken to be there.
const POP_COUNTS_MS: Millis = 1_000;

/// For how long workers may still be on their way to a new owner.
const ARRIVAL_MS: Millis = 2_000;

/// A queue has this from its first call on.
#[derive(Default)]
pub(crate) struct Workers {
    /// Until then, the caller of a delivered call waits.
    busy_until_ms: Millis,
    pub(super) backlogs: Backlogs,
}

impl Engine {
    /// Lets all calls wait for a while, because the node has just started or the members have changed.
    pub fn expect_workers(&mut self, now_ms: Millis) {
        self.workers_known_from_ms = now_ms.saturating_add(ARRIVAL_MS);
    }

    /// Whether the node has started or the members have changed within this time.
    pub(super) const fn is_new_owner(&self, within_ms: Millis) -> bool {
        self.workers_known_from_ms + within_ms > self.now_ms + ARRIVAL_MS
    }

    /// False if a queue surely has no worker. A busy one has no waiting pop.
    pub(super) fn may_have_worker(&self, queue: Option<u32>) -> bool {
        let has_worker = |record: &Queue| {
            let own_ms = record.workers().map_or(0, |workers| workers.busy_until_ms);
            record.parked > 0
                || record.groups.iter().flatten().any(|group| self.now_ms < group.last_pop_ms + POP_COUNTS_MS)
                || self.now_ms < record.part().map_or(own_ms, |part| part.busy_until_ms().max(own_ms))
        };
        self.now_ms < self.workers_known_from_ms || queue.is_some_and(|queue| has_worker(&self.queues[queue]))
    }

    /// Notes the messages that a pop has just taken.
    #[inline]
    pub(super) fn note_workers(&mut self, queue: u32, group: u16, names_partition: bool) {
        let record = &mut self.queues[queue];
        let workers = record.history.as_mut().and_then(|history| history.workers.as_mut());
        let (Some(workers), Some(contents)) = (workers, &record.contents) else { return };
        let ends = self.entries.iter().filter_map(|entry| {
            let terms = contents.chunks.terms(entry.span)?;
            if entry.attempts == 1 {
                self.long_waits.ended(terms.id, entry.pushed_at, self.now_us);
            }
            Some(entry.pushed_at.end_of(terms))
        });
        if let Some(until_ms) = ends.max().filter(|&until_ms| until_ms > workers.busy_until_ms) {
            workers.busy_until_ms = until_ms;
            record.part().inspect(|part| part.note_busy_until(until_ms));
        }
        self.note_backlog(queue, group, names_partition);
    }
}
