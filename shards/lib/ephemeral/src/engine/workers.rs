//! What a queue knows of the workers that take its calls: whether there are any, and whether they keep up.
//!
//! Its owner never sees replies, so it judges by pops and deliveries. Served oldest first, an overloaded queue would hand out each
//! call just before its deadline. So once a call has missed its deadline although others were delivered meanwhile, pops first refuse
//! the calls that have waited for too long. That ends when a pop finds nothing. No estimate of a rate is involved, so nothing is
//! refused while the workers keep up.

use super::{Engine, messages::Cause};
use crate::{Millis, queue::Queue};

/// For how long after a pop its worker is taken to be there.
const POP_COUNTS_MS: Millis = 1_000;

/// For how long workers may still be on their way to a new owner.
const ARRIVAL_MS: Millis = 2_000;

/// How many eighths of its deadline a call may wait in an overload. Each deadline for which that lasts brings the next value. The
/// first costs a short burst few calls, and the last leaves time for slow handlers.
const WAIT_EIGHTHS: [u64; 4] = [7, 4, 2, 1];

/// An overload is also over after so many deadlines without a refusal.
const CALM_DEADLINES: u64 = 4;

/// The most calls that one pop refuses.
const REFUSED_AT_ONCE: usize = 256;

/// A queue has this from its first call on.
#[derive(Default)]
pub(crate) struct Workers {
    /// The time of the last delivery.
    delivered_ms: Option<Millis>,
    /// Until then, the caller of a delivered call waits.
    busy_until_ms: Millis,
    overload: Option<Overload>,
}

#[derive(Copy, Clone)]
struct Overload {
    /// The longest deadline that was missed. Calls with a much longer one may still make it.
    missed_ms: u64,
    /// The index into [`WAIT_EIGHTHS`], and since when it holds.
    step: usize,
    step_ms: Millis,
    /// When a call was last missed or refused.
    last_ms: Millis,
}

impl Queue {
    fn overload(&self) -> Option<Overload> {
        self.workers()?.overload
    }

    fn set_overload(&mut self, overload: Option<Overload>) {
        self.workers_mut().overload = overload;
    }
}

impl Engine {
    /// Lets all calls wait for a while, because the node has just started or the members have changed.
    pub fn expect_workers(&mut self, now_ms: Millis) {
        self.workers_known_from_ms = now_ms.saturating_add(ARRIVAL_MS);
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
    pub(super) fn note_workers(&mut self, queue: u32) {
        let record = &mut self.queues[queue];
        let workers = record.history.as_mut().and_then(|history| history.workers.as_mut());
        let (Some(workers), Some(contents)) = (workers, &record.contents) else { return };
        workers.delivered_ms = Some(self.now_ms);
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
    }

    /// Notes that a call with a deadline is about to be dropped. A caller with a timer of its own may leave a little early.
    pub(super) fn note_missed_deadline(&mut self, queue: u32, place: u32, at: usize) {
        let (record, now_ms) = (&mut self.queues[queue], self.now_ms);
        let Some((waited_ms, wait_ms)) = undelivered_call(record, place, at, now_ms) else { return };
        if 8 * waited_ms < WAIT_EIGHTHS[0] * wait_ms {
            return;
        }
        let delivered_ms = record.workers().and_then(|workers| workers.delivered_ms);
        let overload = delivered_ms
            .filter(|&at_ms| at_ms + waited_ms.max(record.overload().map_or(0, |it| it.missed_ms)) > now_ms);
        record.set_overload(overload.map(|_| {
            let before =
                record.overload().unwrap_or(Overload { missed_ms: 0, step: 0, step_ms: now_ms, last_ms: now_ms });
            Overload { missed_ms: before.missed_ms.max(wait_ms), last_ms: now_ms, ..before }
        }));
    }

    /// Before a pop: refuses the calls at the head of an overloaded queue that have waited for too long.
    #[inline]
    pub(super) fn refuse_late_calls(&mut self, queue: u32, group: u16, partition: Option<&str>) {
        if let Some(overload) = self.queues[queue].overload() {
            let is_calm = self.now_ms > overload.last_ms + CALM_DEADLINES * overload.missed_ms;
            let overload = if is_calm { None } else { self.refuse_in(queue, group, partition, overload) };
            self.queues[queue].set_overload(overload);
        }
    }

    #[cold]
    fn refuse_in(&mut self, queue: u32, group: u16, only: Option<&str>, mut overload: Overload) -> Option<Overload> {
        for _ in 0..REFUSED_AT_ONCE {
            let place = match only {
                Some(name) => self.find_partition(queue, name),
                None => self.first_place(queue, group),
            };
            let record = &self.queues[queue];
            let head = place.and_then(|place| Some((place, record.contents().partition(place).head(group)?)));
            let Some((place, head)) = head else { return (only.is_some() && record.load().0 > 0).then_some(overload) };
            let partition = record.contents().partition(place);
            let at = partition.find(head).expect("an available message is live");
            // The worker is better off with a late call than with none.
            let has_more = partition.available(group) > 1 || only.is_none() && record.load().0 > partition.depth;
            let is_late = |(waited_ms, wait_ms)| {
                wait_ms <= overload.missed_ms + overload.missed_ms / 4
                    && 8 * waited_ms > WAIT_EIGHTHS[overload.step] * wait_ms
            };
            if !has_more || !undelivered_call(record, place, at, self.now_ms).is_some_and(is_late) {
                break;
            }
            self.drop_call(queue, place, at, Cause::TooLate);
            self.refresh(queue, place);
            self.tidy(queue, place);
            overload.last_ms = self.now_ms;
        }
        if overload.last_ms >= overload.step_ms + overload.missed_ms {
            (overload.step, overload.step_ms) = ((overload.step + 1).min(WAIT_EIGHTHS.len() - 1), overload.last_ms);
        }
        Some(overload)
    }
}

/// For how long a counted message has waited and may wait, if it is a call with a deadline that no worker has had.
fn undelivered_call(record: &Queue, place: u32, at: usize, now_ms: Millis) -> Option<(u64, u64)> {
    let (contents, partition) = (record.contents(), record.contents().partition(place));
    let slot = &partition.ring[at];
    let terms =
        contents.chunks.terms(slot.span).filter(|terms| terms.has_deadline && partition.is_undelivered(slot))?;
    Some((slot.pushed_at.age_ms(now_ms), terms.wait_ms.into()))
}
