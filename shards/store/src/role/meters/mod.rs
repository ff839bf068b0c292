//! Adds to the log's meters what only the database knows: the [`sizes`] of queues, and their [`overdue`] messages.
//!
//! While any queue has a target, rounds go through all of those, also the ones that this broker has never served.

mod overdue;
mod sizes;

use std::{
    mem,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use hashbrown::HashMap;
use queen_contracts::{
    meters::{MeterPage, Selection},
    queries::reads::{ListSlaQueues, ListUndelivered},
    store::StoreAnswer,
};
use queen_fabric::port::Ticket;
use queen_log::queue_meters::QueueName;
use queen_model::{groups::SplitRetries, health::Health, row::QueueRow, store::StoreFailure};
use queen_runtime as rt;
use queen_sla::Target;

use self::{overdue::Watch, sizes::Sizes};
use super::{Role, usage::PAUSE_FACTOR};
use crate::database::Database;

/// The queues of a page, and the partitions.
const PAGE_ROWS: u32 = 32;

/// The shortest pause between two rounds, and the longest.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(30);

type Watches = HashMap<QueueName, Watch>;

/// The results of the last round, and whether another is to begin.
pub(super) struct Meters {
    watches: Rc<Watches>,
    is_wanted: bool,
    /// Whether a round or the pause after it is under way.
    is_busy: bool,
    has_failed: bool,
    sizes: Sizes,
}

impl Meters {
    pub(super) fn new(names_max: usize) -> Self {
        Self {
            watches: Rc::default(),
            is_wanted: true,
            is_busy: false,
            has_failed: false,
            sizes: Sizes::new(names_max),
        }
    }
}

impl Role {
    /// Answers with a page of meters.
    pub(super) fn read_meters(&mut self, ticket: Ticket, selection: Selection, from: Option<QueueName>) {
        // Another broker may have set the first target.
        self.meters.is_wanted |= matches!(selection, Selection::All | Selection::WithTarget);
        if selection == Selection::All {
            self.meters.sizes.measure_if_due(&self.database);
        }
        let (now_us, is_known) =
            (self.now_us(), !self.meters.has_failed && !matches!(self.health, Health::Disconnected(_)));
        let overdue = |name: &QueueName| self.meters.watches.get(name).filter(|_| is_known).map(Watch::overdue);
        let (mut readings, next) = self.log.queue_meters().read(selection, from, overdue, now_us);
        for reading in &mut readings {
            let watch = self.meters.watches.get(&(reading.tenant, Arc::clone(&reading.queue)));
            reading.is_provisional = watch.is_some_and(Watch::is_provisional);
        }
        self.port.answer(
            ticket,
            StoreAnswer::Meters(Box::new(MeterPage { readings, next, sizes: self.meters.sizes.latest() })),
        );
    }

    pub(super) fn read_rates(&mut self, ticket: Ticket, queue: QueueName) {
        let now_us = self.now_us();
        let rates = self.log.queue_meters().rates(queue, now_us);
        self.port.answer(ticket, StoreAnswer::Rates(rates.map(Box::new)));
    }

    /// Begins a round if one is due.
    pub(super) fn watch_targets(&mut self) {
        if self.meters.is_busy || matches!(self.health, Health::Disconnected(_)) {
            return;
        }
        if mem::take(&mut self.meters.is_wanted) | self.log.queue_meters().take_has_new_target() {
            self.meters.is_busy = true;
            let (since, since_us) = (Instant::now(), self.now_us());
            let retries = Arc::new(self.log.split_retries());
            let round = round(Database::clone(&self.database), Rc::clone(&self.meters.watches), retries);
            self.database.spawn(round, move |role, watches| {
                role.meters.has_failed = watches.is_err();
                match watches {
                    Ok(watches) => role.take_watches(watches, since_us),
                    Err(failure) => tracing::debug!("overdue messages not counted: {failure}"),
                }
                role.meters.is_wanted |= role.meters.has_failed || !role.meters.watches.is_empty();
                let pause = (since.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
                role.database.spawn(rt::sleep(pause), |role, ()| role.meters.is_busy = false);
            });
        }
    }

    fn take_watches(&mut self, mut watches: Watches, since_us: u64) {
        let (now_us, meters) = (self.now_us(), self.log.queue_meters());
        let gone: Vec<_> = meters.with_target().filter(|name| !watches.contains_key(*name)).cloned().collect();
        gone.iter().for_each(|name| meters.set_stored_target(name, None, since_us));
        for (name, watch) in &mut watches {
            queen_coop::spend(1);
            meters.set_stored_target(name, Some((watch.queue(), watch.target())), since_us);
            meters.set_has_groups(name, watch.has_groups(), now_us);
            watch.settle(
                meters.unread(name, since_us.saturating_sub(watch.overdue_after_us())),
                self.database.is_shared(),
            );
        }
        self.log.replays().set_overdue(watches.values_mut().flat_map(Watch::take_partitions));
        self.meters.watches = Rc::new(watches);
    }
}

async fn round(database: Database, before: Rc<Watches>, retries: Arc<SplitRetries>) -> Result<Watches, StoreFailure> {
    let (mut watches, mut next) = (Watches::with_capacity(before.len()), Some((i64::MIN, Default::default())));
    while let Some(after) = next {
        let rows = database.query(ListSlaQueues { after, limit: PAGE_ROWS }).await?;
        next = rows.get(PAGE_ROWS as usize - 1).map(|last| (last.created_us, last.id));
        for row in rows {
            let (name, Some(target)) = ((row.tenant, Arc::clone(&row.name)), row.options.sla()) else { continue };
            let watch = look_at(&database, &row, target, before.get(&name), &retries).await?;
            watches.insert(name, watch);
        }
    }
    Ok(watches)
}

async fn look_at(
    database: &Database,
    queue: &QueueRow,
    target: Target,
    before: Option<&Watch>,
    retries: &Arc<SplitRetries>,
) -> Result<Watch, StoreFailure> {
    let (mut watch, mut next) = (Watch::new(queue.id, target, &queue.options), Some(0));
    while let Some(after) = next {
        let (queue, retries) = (Box::new(queue.clone()), Arc::clone(retries));
        let (now_us, page) = database.query(ListUndelivered { queue, retries, after, limit: PAGE_ROWS }).await?;
        watch.add(&page.rows, now_us, before);
        next = page.end.map(|end| end.partition);
    }
    watch.compare(before);
    Ok(watch)
}
