//! Collects the readings of all queues' meters from the shards and the store role, within the budget of each.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, btree_map::Entry},
    mem,
    sync::Arc,
    time::Instant,
};

use queen_contracts::{
    meters::QueueSizes,
    ranking::QueueKind,
    store::{StoreAnswer, StoreAsk},
};
use queen_coop as coop;
use queen_ephemeral::MeterScan;
use queen_fabric::ShardId;
use queen_runtime as rt;
use queen_sla::{Reading, Selection};

use super::LiveAsk;
use crate::shard::{
    Shard,
    protocol::{Answer, Ask, payload_of},
};

/// A reading, and the kind of its queue.
pub(crate) type QueueReading = (QueueKind, Box<Reading>);

/// What is measured of a node's queues.
pub(crate) struct NodeMeters {
    /// First the queues with a target, from the worst, then those that have refused pushes, and then the others, from the busiest.
    pub(crate) readings: Vec<QueueReading>,
    pub(crate) durable_sizes: Arc<QueueSizes>,
}

impl Shard {
    /// Reads the meters of this shard's queues.
    pub(crate) async fn read_meters_here(&self, selection: Selection) -> Vec<Reading> {
        let (mut scan, mut readings) = (MeterScan::default(), Vec::new());
        self.engine.borrow_mut().set_time_us(self.clock.engine_micros(Instant::now()));
        while !self.engine.borrow().read_meters(selection, &mut scan, &mut readings) {
            rt::yield_if_spent().await;
        }
        self.outlet.calls().read(selection, self.clock.engine_micros(Instant::now()), &mut readings).await;
        readings
    }

    /// Reads those of the whole node. That takes no credit of the lanes, so a shard runs one call at a time for each selection.
    pub(crate) async fn read_meters(&self, selection: Selection) -> NodeMeters {
        let (mut pages, mut from) = (Vec::new(), None);
        for shard in 0..self.lanes.shards() as ShardId {
            let readings = if shard == self.id() {
                self.read_meters_here(selection).await
            } else {
                let asked = self.lanes.ask_parked(shard, Ask::Live(Box::new(LiveAsk::Meters(selection))));
                payload_of!(Answer::Meters, asked.await.answer)
            };
            pages.push((QueueKind::Ephemeral, readings));
        }
        let durable_sizes = loop {
            let asked = self.store.ask_for_report(StoreAsk::Meters(selection, from));
            let page = *payload_of!(StoreAnswer::Meters, asked.await.answer);
            pages.push((QueueKind::Durable, page.readings));
            let Some(next) = page.next else { break page.sizes };
            from = Some(Box::new(next));
        };
        let count: usize = pages.iter().map(|(_, readings)| readings.len()).sum();
        NodeMeters { readings: rt::sliced(3 * count, || ranked(pages)).await, durable_sizes }
    }
}

fn ranked(pages: Vec<(QueueKind, Vec<Reading>)>) -> Vec<QueueReading> {
    let (mut sums, mut ranks) = (BTreeMap::<_, (usize, Box<Reading>)>::new(), BTreeMap::new());
    let mut of_calls = Vec::new();
    for (page, (kind, readings)) in pages.into_iter().enumerate() {
        for reading in readings {
            coop::spend(1);
            if reading.calls.is_some() {
                coop::push(&mut of_calls, reading);
                continue;
            }
            match sums.entry((Arc::clone(&reading.queue), kind, reading.tenant)) {
                Entry::Vacant(place) => drop(place.insert((page, Box::new(reading)))),
                // Each shard has a part of a sharded queue. Any other was deleted and made again during a scan.
                Entry::Occupied(sum) => {
                    let (last_page, sum) = sum.into_mut();
                    if kind == QueueKind::Ephemeral && mem::replace(last_page, page) != page {
                        **sum += reading;
                    }
                }
            }
        }
    }
    // They come last, because the engine says which target a queue has.
    for reading in of_calls {
        coop::spend(1);
        let (tenant, queue) = (reading.tenant, Arc::clone(&reading.queue));
        let sum = sums.entry((Arc::clone(&queue), QueueKind::Ephemeral, tenant));
        *sum.or_insert_with(|| (0, Box::new(Reading { tenant, queue, ..Reading::default() }))).1 += reading;
    }
    for (name, (_, reading)) in sums {
        coop::spend(1);
        let (kind, urgency) = (name.1, reading.sla.map(|sla| sla.urgency()));
        let has_refused = reading.traffic.refused_pushes > 0;
        let busyness = reading.traffic.pushed.messages.max(reading.calls.as_ref().map_or(0, |calls| calls.count()));
        ranks.insert((Reverse((urgency, has_refused, busyness)), name), (kind, reading));
    }
    ranks.into_values().inspect(|_| coop::spend(1)).collect()
}
