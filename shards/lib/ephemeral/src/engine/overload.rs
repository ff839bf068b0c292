//! Keeps an overloaded queue answering, by refusing calls with a deadline that have waited for too long.
//!
//! Served oldest first, such a queue would hand out each call just before its deadline. Its owner never sees replies, so it judges by
//! waits. Workers are overloaded if a call misses its deadline while they take others, or if the waits are still growing after two
//! deadlines and near half of one. A burst that they can clear in time does neither. The overload ends when they have
//! caught up, and nothing was refused for a deadline.

use hashbrown::HashMap;

use super::{Engine, messages::Cause};
use crate::{Millis, Pop, queue::Queue};

/// How many sixteenths of its deadline a call may wait in an overload. Each deadline for which that lasts brings the next value. The
/// first costs a short burst few calls, and the later ones leave time for slow handlers.
const WAIT_SIXTEENTHS: [u64; 4] = [14, 7, 4, 2];

/// The step at which an overload of growing waits begins, and after how many deadlines of them.
const GROWING_STEP: usize = 1;
const GROWING_DEADLINES: u64 = 2;

/// An overload is over after so many deadlines without a refusal, even if calls still wait.
const CALM_DEADLINES: u64 = 4;

/// The most calls that one pop refuses.
const REFUSED_AT_ONCE: usize = 256;

/// The place of the partition that a pop names. Each may have workers of its own.
type Scope = Option<u32>;

/// The calls of a queue that pops have left waiting.
#[derive(Default)]
pub(super) struct Backlogs(HashMap<Scope, Backlog>);

#[derive(Copy, Clone)]
struct Backlog {
    /// The time of the last delivery.
    delivered_ms: Millis,
    /// Since when all delivered calls have waited for long, and the longest of those waits.
    since_ms: Millis,
    longest_ms: u64,
    /// Whether that delivery has left no call waiting.
    is_drained: bool,
    overload: Option<Overload>,
}

#[derive(Copy, Clone)]
struct Overload {
    /// The longest deadline that was missed, or nearly. Calls with a much longer one may still make it.
    missed_ms: u64,
    /// The index into [`WAIT_SIXTEENTHS`], and since when it holds.
    step: usize,
    step_ms: Millis,
    /// When a call was last missed or refused.
    last_ms: Millis,
}

/// For how long a call has waited, and its deadline.
#[derive(Copy, Clone)]
struct Wait {
    waited_ms: u64,
    deadline_ms: u64,
}

impl Wait {
    const fn exceeds(self, step: usize) -> bool {
        16 * self.waited_ms > WAIT_SIXTEENTHS[step] * self.deadline_ms
    }

    const fn is_long(self) -> bool {
        self.exceeds(WAIT_SIXTEENTHS.len() - 1)
    }
}

impl Backlog {
    fn delivered(&mut self, wait: Wait, now_ms: Millis) {
        if !wait.is_long() || now_ms > self.delivered_ms + wait.deadline_ms {
            (self.since_ms, self.longest_ms) = (now_ms, 0);
        }
        // Near the deadline they stop growing, because workers skip what has expired in their hands.
        let is_growing = wait.waited_ms > self.longest_ms || wait.exceeds(0);
        if is_growing && wait.exceeds(GROWING_STEP) && now_ms >= self.since_ms + GROWING_DEADLINES * wait.deadline_ms {
            let (missed_ms, step) = (wait.deadline_ms, GROWING_STEP);
            self.overload.get_or_insert(Overload { missed_ms, step, step_ms: now_ms, last_ms: now_ms });
        }
        (self.delivered_ms, self.longest_ms) = (now_ms, self.longest_ms.max(wait.waited_ms));
    }

    /// Returns false if its workers have taken nothing meanwhile: they are gone, and not overloaded.
    fn missed(&mut self, wait: Wait, now_ms: Millis) -> bool {
        let before = self.overload.unwrap_or(Overload { missed_ms: 0, step: 0, step_ms: now_ms, last_ms: now_ms });
        self.overload = Some(Overload { missed_ms: before.missed_ms.max(wait.deadline_ms), last_ms: now_ms, ..before });
        self.delivered_ms + wait.waited_ms.max(before.missed_ms) > now_ms
    }
}

impl Queue {
    fn has_backlogs(&self) -> bool {
        self.workers().is_some_and(|workers| !workers.backlogs.0.is_empty())
    }

    fn backlogs(&mut self) -> &mut HashMap<Scope, Backlog> {
        &mut self.workers_mut().backlogs.0
    }
}

impl Engine {
    /// Notes the wait of the first message that a pop has just taken from a queue with calls.
    pub(super) fn note_backlog(&mut self, queue: u32, group: u16, names_partition: bool) {
        let (record, first, now_ms) = (&self.queues[queue], self.entries[0], self.now_ms);
        let Some(terms) = record.contents().chunks.terms(first.span).filter(|it| it.has_deadline) else { return };
        let wait = Wait { waited_ms: first.pushed_at.age_ms(now_ms), deadline_ms: terms.wait_ms.into() };
        if !wait.is_long() && !record.has_backlogs() {
            return;
        }
        let scope = names_partition.then_some(first.partition);
        let is_left = self.next_for(queue, group, scope).is_some();
        let backlogs = self.queues[queue].backlogs();
        let new = Backlog { delivered_ms: now_ms, since_ms: now_ms, longest_ms: 0, is_drained: false, overload: None };
        if is_left || backlogs.get(&scope).is_some_and(|backlog| backlog.overload.is_some()) {
            let backlog = backlogs.entry(scope).or_insert(new);
            backlog.is_drained = !is_left;
            backlog.delivered(wait, now_ms);
        } else {
            backlogs.remove(&scope);
        }
    }

    /// Notes that a call with a deadline is about to be dropped. A caller with a timer of its own may leave a little early.
    pub(super) fn note_missed_deadline(&mut self, queue: u32, place: u32, at: usize) {
        let (record, now_ms) = (&mut self.queues[queue], self.now_ms);
        let Some(wait) = undelivered_call(record, place, at, now_ms).filter(|wait| wait.exceeds(0)) else { return };
        for scope in [None, Some(place)] {
            if record.backlogs().get_mut(&scope).is_some_and(|backlog| !backlog.missed(wait, now_ms)) {
                record.backlogs().remove(&scope);
            }
        }
    }

    /// Before a pop: refuses the calls at the head of an overloaded queue that have waited for too long.
    #[inline]
    pub(super) fn refuse_late_calls(&mut self, queue: u32, group: u16, pop: &Pop<'_>) {
        if self.queues[queue].has_backlogs()
            && let Some(scope) = pop.partition.map_or(Some(None), |name| self.find_partition(queue, name).map(Some))
            && let Some(&backlog) = self.queues[queue].backlogs().get(&scope)
            && let Some(overload) = backlog.overload
        {
            let calm_ms = overload.missed_ms * if backlog.is_drained { 1 } else { CALM_DEADLINES };
            let lasts = self.now_ms <= overload.last_ms + calm_ms;
            let overload = lasts.then(|| self.refuse_in(queue, (group, scope, pop.batch), overload));
            let since_ms = if overload.is_some() { backlog.since_ms } else { self.now_ms };
            self.queues[queue].backlogs().insert(scope, Backlog { since_ms, overload, ..backlog });
        }
    }

    #[cold]
    fn refuse_in(&mut self, queue: u32, (group, scope, batch): (u16, Scope, u32), mut overload: Overload) -> Overload {
        for _ in 0..REFUSED_AT_ONCE {
            let Some((place, head)) = self.next_for(queue, group, scope) else { break };
            let record = &self.queues[queue];
            let partition = record.contents().partition(place);
            let at = partition.find(head).expect("an available message is live");
            // The worker is better off with a late call than with none.
            let elsewhere = if scope.is_none() { record.load().0.saturating_sub(partition.depth) } else { 0 };
            let has_more = partition.available(group) + elsewhere > batch.into();
            let is_late = |wait: Wait| {
                wait.deadline_ms <= overload.missed_ms + overload.missed_ms / 4 && wait.exceeds(overload.step)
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
            (overload.step, overload.step_ms) = ((overload.step + 1).min(WAIT_SIXTEENTHS.len() - 1), overload.last_ms);
        }
        overload
    }

    /// The place and the sequence of the message that a pop would take.
    fn next_for(&mut self, queue: u32, group: u16, scope: Scope) -> Option<(u32, u64)> {
        let place = scope.or_else(|| self.first_place(queue, group))?;
        Some((place, self.queues[queue].contents.as_ref()?.get(place)?.head(group)?))
    }
}

/// The wait of a counted message, if it is a call with a deadline that no worker has had.
fn undelivered_call(record: &Queue, place: u32, at: usize, now_ms: Millis) -> Option<Wait> {
    let (contents, partition) = (record.contents(), record.contents().partition(place));
    let slot = &partition.ring[at];
    let terms =
        contents.chunks.terms(slot.span).filter(|terms| terms.has_deadline && partition.is_undelivered(slot))?;
    Some(Wait { waited_ms: slot.pushed_at.age_ms(now_ms), deadline_ms: terms.wait_ms.into() })
}
