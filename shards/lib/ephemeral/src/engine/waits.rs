//! For how long recent calls have waited for a worker. The caller's broker asks about the few that it lists as slow.

use std::collections::VecDeque;

use queen_ids::TenantId;

use super::Engine;
use crate::partition::PushTime;

/// A shorter wait is not remembered.
const LONG_US: u64 = 250;

/// How many waits are remembered, and how many waiting messages are searched.
const WAITS_MAX: usize = 4096;

struct Wait {
    call: u64,
    waited_us: u64,
    ended_us: u64,
}

/// The last long waits that have ended, oldest first.
#[derive(Default)]
pub(super) struct LongWaits(VecDeque<Wait>);

impl LongWaits {
    /// Notes that a call has left its queue: to a worker, or for good.
    #[inline]
    pub(super) fn ended(&mut self, call: u64, pushed_at: PushTime, now_us: u64) {
        let waited_us = pushed_at.age_us(now_us);
        if waited_us >= LONG_US {
            if self.0.len() == WAITS_MAX {
                self.0.pop_front();
            }
            self.0.push_back(Wait { call, waited_us, ended_us: now_us });
        }
    }
}

impl Engine {
    /// For how long a call that began `age_us` ago has waited for a worker. `None` if that is not known any more.
    pub fn waited_us(&self, (tenant, queue, partition): (TenantId, &str, &str), call: u64, age_us: u64) -> Option<u64> {
        let waits = &self.long_waits.0;
        if let Some(wait) = waits.iter().rfind(|wait| wait.call == call) {
            return Some(wait.waited_us);
        }
        let queue = self.find(tenant, queue)?;
        if let Some(place) = self.find_partition(queue, partition) {
            let contents = self.queues[queue].contents();
            let partition = contents.partition(place);
            let fresh = partition.cursors.iter().map(|cursor| cursor.next).fold(partition.floor, u64::max);
            let waiting = partition.lower_bound(fresh)..partition.ring.len();
            let slots = waiting.clone().take(WAITS_MAX).map(|at| &partition.ring[at]);
            let terms =
                |slot: &&crate::partition::Slot| contents.chunks.terms(slot.span).is_some_and(|it| it.id == call);
            if let Some(slot) = slots.filter(|slot| !slot.is_dead()).find(terms) {
                return Some(slot.pushed_at.age_us(self.now_us));
            }
            if waiting.len() > WAITS_MAX {
                return None;
            }
        }
        let is_whole = waits.len() < WAITS_MAX || waits[0].ended_us + age_us < self.now_us;
        (is_whole && !self.is_new_owner(age_us / 1000)).then_some(0)
    }
}
