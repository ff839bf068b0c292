//! The timers of the store in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
};

use queen_ids::TenantId;
use queen_model::timer::{
    DELETION_STEP, Due, PendingTimers, TimerChange, TimerLoad, TimerMessage, TimerName, TimerRow, TimerWrite,
    TimersFound, first_due_us,
};

#[derive(Clone, Default)]
pub struct TimerTable {
    pub rows: BTreeMap<(TenantId, TimerName), TimerRow>,
    last_number: u64,
    /// The transaction ids of the timers that were ever postponed.
    pub postponed: BTreeSet<Arc<str>>,
}

fn place(row: &TimerRow) -> (i64, u64) {
    (row.due.at_us, row.number)
}

fn without_payload(row: &TimerRow) -> TimerRow {
    TimerRow { message: TimerMessage { payload: Arc::default(), ..row.message.clone() }, ..row.clone() }
}

fn page(rows: impl Iterator<Item = TimerRow>, limit: u32) -> TimersFound {
    let Ok(page) = TimersFound::page(rows.map(Ok::<_, Infallible>), limit);
    page
}

fn sum<'a>(rows: impl Iterator<Item = &'a TimerRow>) -> PendingTimers {
    rows.fold(PendingTimers::default(), |sum, row| PendingTimers { count: sum.count + 1, bytes: sum.bytes + row.bytes })
}

impl TimerTable {
    fn get(&self, tenant: TenantId, name: &TimerName) -> Option<&TimerRow> {
        self.rows.get(&(tenant, name.clone()))
    }

    pub(super) fn load(&self, load: &TimerLoad, now_us: i64) -> TimersFound {
        match load {
            TimerLoad::Named(tenant, names) => TimersFound {
                rows: names.iter().filter_map(|name| self.get(*tenant, name)).map(without_payload).collect(),
                pending: Some(sum(self.rows.values().filter(|row| row.tenant == *tenant))),
                ..TimersFound::default()
            },
            TimerLoad::Peek(tenant, name) => page(self.get(*tenant, name).cloned().into_iter(), 1),
            TimerLoad::Page { tenant, queue, after, limit } => {
                let rows = self.rows.values().filter(|row| row.tenant == *tenant && row.name.queue == *queue);
                page(rows.filter(|row| Some(&row.name.key) > after.as_ref()).map(without_payload), *limit)
            }
            TimerLoad::Due { limit, upcoming, counts, except, from_tenant } => {
                let mut rows: Vec<_> = self.rows.values().collect();
                rows.sort_by_key(|row| place(row));
                let (due, later) = rows.split_at(rows.partition_point(|row| row.due.at_us <= now_us));
                let due =
                    due.iter().copied().filter(|row| !except.contains(&(row.tenant, Arc::clone(&row.name.queue))));
                let mut due: Vec<_> = due.filter(|row| Some(row.tenant) >= *from_tenant).collect();
                due.sort_by_key(|row| from_tenant.map(|_| row.tenant));
                TimersFound {
                    upcoming: later.iter().take(*upcoming as usize).map(|row| row.due).collect(),
                    pending: counts.then(|| sum(self.rows.values())),
                    now_us,
                    ..page(due.into_iter().cloned(), *limit)
                }
            }
        }
    }

    /// The first of a bundle's writes that does not fit.
    pub(super) fn misfit(&self, writes: &[TimerWrite]) -> Option<usize> {
        writes.iter().position(|write| {
            let held = self.get(write.tenant, &write.name);
            let is_left_out = |other: &TimerRow, row: &TimerRow| {
                (other.tenant, &other.name.queue, &other.message.partition)
                    == (row.tenant, &row.name.queue, &row.message.partition)
                    && other.attempts == 0
                    && place(other) < place(row)
                    && writes.iter().all(|write| write.expect != Some(other.number))
            };
            held.map(|row| row.number) != write.expect
                || write.change == TimerChange::RemoveInOrder
                    && held.is_some_and(|row| self.rows.values().any(|other| is_left_out(other, row)))
        })
    }

    pub(super) fn write(&mut self, writes: &[TimerWrite], now_us: i64) -> Vec<u64> {
        let first = self.last_number + 1;
        for TimerWrite { tenant, name, change, .. } in writes {
            let held = self.rows.remove(&(*tenant, name.clone()));
            let row = match change {
                TimerChange::Schedule { delay_us, message, bytes, broker, follows_ack, .. } => {
                    self.last_number += 1;
                    TimerRow {
                        follows_ack: *follows_ack,
                        tenant: *tenant,
                        name: name.clone(),
                        number: self.last_number,
                        message: message.clone(),
                        bytes: *bytes,
                        is_encrypted: false,
                        unreadable: None,
                        deliver_us: now_us + delay_us,
                        due: Due { at_us: first_due_us(now_us, *delay_us), broker: *broker, written_us: now_us },
                        attempts: 0,
                        last_error: None,
                        created_us: held.map_or(now_us, |held| held.created_us),
                    }
                }
                TimerChange::Postpone { for_us, attempts, error } => {
                    let (held, due) =
                        (held.expect("it fits"), Due { at_us: now_us + for_us, broker: 0, written_us: now_us });
                    self.postponed.insert(Arc::clone(&held.message.transaction_id));
                    TimerRow { due, attempts: *attempts, last_error: Some(error.clone()), ..held }
                }
                TimerChange::Remove | TimerChange::RemoveInOrder => continue,
            };
            self.rows.insert((*tenant, name.clone()), row);
        }
        (first..=self.last_number).collect()
    }

    /// Removes some timers of a queue. Returns whether there may be more.
    pub(super) fn remove_of_queue(&mut self, tenant: TenantId, queue: &str) -> bool {
        let of_queue = self.rows.keys().filter(|(of, name)| *of == tenant && &*name.queue == queue);
        let gone: Vec<_> = of_queue.take(DELETION_STEP as usize).cloned().collect();
        self.rows.retain(|key, _| !gone.contains(key));
        gone.len() == DELETION_STEP as usize
    }
}
