//! The [`Meter`]s of queues. A queue with a target always has one. Others get theirs at a push while there is room, because
//! request and reply may create millions of queues.

use std::collections::{BTreeSet, VecDeque};

use queen_coop as coop;
use queen_ids::TenantId;
use queen_sla::{Meter, Rates, Reading, Selection, Size, Target, VIEWED_MAX};

use super::Engine;
use crate::delivery::first_waits;
use crate::queue::{Partition, Queue};

/// The queues that have a meter.
#[derive(Default)]
pub(super) struct MeteredQueues {
    slots: BTreeSet<u32>,
    limit: usize,
    /// Those that got theirs beyond the limit, in the order in which their rates were first asked for.
    viewed: VecDeque<u32>,
}

/// How far a reading of all meters has come.
#[derive(Default)]
pub struct MeterScan {
    slot: u32,
    /// The next partition of that queue, and the overdue messages in those before it.
    place: u32,
    overdue: u64,
}

impl Engine {
    /// Sets the number of meters beyond which only queues with a target get one. At first it is 0.
    pub const fn set_meter_limit(&mut self, meters: usize) {
        self.metered.limit = meters;
    }

    pub(super) fn set_target(&mut self, queue: u32, target: Option<Target>) {
        if target.is_some() || self.queues[queue].meter.is_some() {
            let now_us = self.now_us;
            self.add_meter(queue).set_target(target, now_us);
        }
    }

    #[cold]
    pub(super) fn add_meter(&mut self, queue: u32) -> &mut Meter {
        self.metered.slots.insert(queue);
        self.queues[queue].meter.get_or_insert_default()
    }

    pub(super) fn remove_meter(&mut self, queue: u32) {
        if self.queues[queue].meter.take().is_some() {
            self.metered.slots.remove(&queue);
            self.metered.viewed.retain(|&viewed| viewed != queue);
        }
    }

    /// A queue's recent rates. `None` if there was no room to measure it, which there is from now on.
    pub fn rates(&mut self, tenant: TenantId, name: &str) -> Option<Rates> {
        let Some(queue) = self.find(tenant, name) else { return Some(Rates::default()) };
        if let Some(meter) = &self.queues[queue].meter {
            return Some(meter.rates(self.now_us));
        }
        if self.metered.slots.len() < self.metered.limit {
            return Some(Rates::default());
        }
        if self.metered.viewed.len() == VIEWED_MAX
            && let Some(oldest) = self.metered.viewed.pop_front()
            && self.queues[oldest].meter.as_deref().and_then(Meter::target).is_none()
        {
            self.remove_meter(oldest);
        }
        self.metered.viewed.push_back(queue);
        self.add_meter(queue);
        None
    }

    /// Counts a push, of whose messages `dropped` did not fit.
    #[inline]
    pub(super) fn meter_push(&mut self, queue: u32, messages: u64, bytes: u64, dropped: u64) {
        let (record, size) = (&mut self.queues[queue], Size { bytes, messages });
        if let Some(meter) = &mut record.meter {
            meter.pushed(size, self.now_us);
            if dropped > 0 {
                meter.dropped(dropped * u64::from(record.group_count.max(1)), self.now_us);
            }
        } else if self.metered.slots.len() < self.metered.limit {
            let now_us = self.now_us;
            self.add_meter(queue).pushed(size, now_us);
        }
    }

    /// Counts a push that was refused.
    #[cold]
    pub(super) fn meter_refusal(&mut self, queue: u32) {
        if self.queues[queue].meter.is_some() || self.metered.slots.len() < self.metered.limit {
            let now_us = self.now_us;
            self.add_meter(queue).refused(now_us);
        }
    }

    /// Counts the messages that a pop has just taken.
    pub(super) fn meter_delivery(&mut self, queue: u32) {
        let Some(meter) = &mut self.queues[queue].meter else { return };
        for (waited_us, messages) in first_waits(&self.entries, self.now_us) {
            meter.delivered(messages, waited_us, self.now_us);
        }
    }

    /// Counts a message that is about to be dropped as missed, for each group that has not had it.
    pub(super) fn meter_drop(&mut self, queue: u32, place: u32, at: usize) {
        let record = &mut self.queues[queue];
        if record.meter.as_deref().and_then(Meter::target).is_none() {
            return;
        }
        let partition = record.contents().partition(place);
        let has_had = |group| partition.cursor(group).is_some_and(|cursor| partition.ring[at].sequence < cursor.next);
        let missed = consumers(record).filter(|&group| !has_had(group)).count();
        record.meter.as_mut().expect("it has a target").dropped(missed as u64, self.now_us);
    }

    /// Reads meters until the budget is spent. Returns whether the scan is complete. A queue that changes between two calls
    /// may be counted as it was before, afterwards or in between.
    pub fn read_meters(&self, selection: Selection, scan: &mut MeterScan, readings: &mut Vec<Reading>) -> bool {
        for &slot in self.metered.slots.range(scan.slot..) {
            if slot != scan.slot {
                *scan = MeterScan { slot, ..MeterScan::default() };
            }
            let queue = &self.queues[slot];
            let meter = queue.meter.as_ref().expect("a listed queue has a meter");
            let is_selected = meter.is_in(selection, self.now_us);
            let target = meter.target().filter(|target| is_selected && !target.is_on_replies());
            if coop::is_spent() || target.is_some_and(|target| !self.count_overdue(queue, target, scan)) {
                return false;
            }
            coop::spend(1);
            if is_selected {
                let (tenant, (messages, bytes)) = (self.tenants.id(queue.tenant), queue.load());
                let reading = meter.read(tenant, queue.name().into(), Some(scan.overdue), self.now_us);
                readings.push(Reading { size: Some(Size { bytes, messages }), ..reading });
            }
        }
        true
    }

    /// Goes on with the partitions of a queue until the budget is spent. Returns whether it has all.
    fn count_overdue(&self, queue: &Queue, target: Target, scan: &mut MeterScan) -> bool {
        let Some(contents) = queue.contents.as_ref().filter(|contents| contents.depth > 0) else { return true };
        let overdue_in = |partition: &Partition| {
            let in_time =
                partition.ring.partition_point(|slot| slot.pushed_at.age_us(self.now_us) > target.within_us());
            let overdue = |group| (in_time.saturating_sub(partition.fresh_from(group)) as u64).min(partition.depth);
            consumers(queue).map(overdue).sum::<u64>()
        };
        while scan.place < contents.place_limit() {
            if coop::is_spent() {
                return false;
            }
            coop::spend(1 + queue.groups.len() / 8);
            scan.overdue += contents.get(scan.place).map_or(0, overdue_in);
            scan.place += 1;
        }
        true
    }
}

/// The slots of a queue's groups. If it has none, its messages wait for the first one.
fn consumers(queue: &Queue) -> impl Iterator<Item = u16> {
    queue.group_slots().chain((queue.group_count == 0).then_some(0))
}
