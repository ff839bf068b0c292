//! The [`Meter`]s of durable queues. A queue with a target always has one, and others get theirs while there is room.
//!
//! They go by name, as the metrics do, and outlast the cached rows of their queues.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use queen_ids::TenantId;
use queen_model::{id::QueueId, options::TopicOptions, row::QueueRow};
use queen_sla::{Meter, Rates, Reading, Selection, Size, Target, VIEWED_MAX};

/// While there is no room, a queue without a target loses its meter after this time without use.
const IDLE_US: u64 = 900_000_000;

/// The meters that one read looks at.
const PAGE_METERS: usize = 128;

/// A queue's tenant and name.
pub type QueueName = (TenantId, Arc<str>);

/// The meters of all queues.
#[derive(Debug, Default)]
pub struct QueueMeters {
    entries: BTreeMap<QueueName, Box<Entry>>,
    limit: usize,
    /// The queues that may have a meter beyond the limit, in the order in which their rates were first asked for.
    viewed: VecDeque<QueueName>,
    has_new_target: bool,
}

#[derive(Debug, Default)]
struct Entry {
    meter: Meter,
    queue: QueueId,
    /// The cached options that the target was last taken from, and when. That saves parsing it for each message.
    options: Arc<TopicOptions>,
    options_us: u64,
    used_us: u64,
    /// The messages that were stored since the last delivery, and when the first was.
    unread: Option<(u64, u64)>,
    delivered_us: u64,
    is_read_by_offset: bool,
    /// Whether the store had no group at the last look, and none has popped since.
    lacks_groups: bool,
    /// When a look at the store first found a group.
    groups_seen_us: Option<u64>,
    has_popped: bool,
    /// When the group that unread messages were waiting for was created, and the time of the last delivery before it.
    first_group: Option<(i64, u64)>,
}

impl Entry {
    /// A queue that another broker has deleted and created again starts with a full budget.
    fn set_target(&mut self, queue: QueueId, target: Option<Target>, mono_us: u64) {
        if std::mem::replace(&mut self.queue, queue) != queue {
            self.meter.set_target(None, mono_us);
            (self.groups_seen_us, self.has_popped) = (None, false);
        }
        self.meter.set_target(target, mono_us);
    }
}

impl QueueMeters {
    /// Sets the number of meters beyond which only queues with a target get one. At first it is 0.
    pub fn set_limit(&mut self, meters: usize) {
        self.limit = meters;
    }

    /// Changes a queue's entry, if it has one or may get one.
    fn update(&mut self, row: &QueueRow, mono_us: u64, change: impl FnOnce(&mut Entry)) {
        let (name, has_room) = ((row.tenant, Arc::clone(&row.name)), self.entries.len() < self.limit);
        let entry = match self.entries.get_mut(&name) {
            Some(entry) => entry,
            None if has_room || row.options.sla().is_some() || self.viewed.contains(&name) => {
                self.entries.entry(name).or_default()
            }
            None => return,
        };
        if !Arc::ptr_eq(&entry.options, &row.options.topic) {
            (entry.options, entry.options_us) = (Arc::clone(&row.options.topic), mono_us);
            entry.set_target(row.id, row.options.sla(), mono_us);
            self.has_new_target |= entry.meter.target().is_some();
        }
        entry.used_us = mono_us;
        change(entry);
    }

    pub(crate) fn configured(&mut self, row: &QueueRow, mono_us: u64) {
        self.update(row, mono_us, |_| {});
    }

    pub(crate) fn lease_expired(&mut self, row: &QueueRow, mono_us: u64) {
        self.update(row, mono_us, |entry| entry.meter.lease_expired());
    }

    pub(crate) fn refused(&mut self, row: &QueueRow, mono_us: u64) {
        self.update(row, mono_us, |entry| entry.meter.refused(mono_us));
    }

    pub(crate) fn deleted(&mut self, name: &QueueName) {
        self.entries.remove(name);
    }

    pub(crate) fn pushed(&mut self, row: &QueueRow, size: Size, mono_us: u64) {
        self.update(row, mono_us, |entry| {
            entry.meter.pushed(size, mono_us);
            entry.unread.get_or_insert((0, mono_us)).0 += size.messages;
        });
    }

    /// Counts first deliveries: how long some messages have waited, and their number. Goes through them only if the queue
    /// has a meter.
    pub(crate) fn delivered(&mut self, row: &QueueRow, waits: impl Iterator<Item = (u64, u64)>, mono_us: u64) {
        self.update(row, mono_us, |entry| {
            (entry.unread, entry.delivered_us) = (None, mono_us);
            for (waited_us, messages) in waits {
                entry.meter.delivered(messages, waited_us.saturating_sub(row.options.delay_us()), mono_us);
            }
        });
    }

    /// Counts messages that a group will never get.
    pub(crate) fn dropped(&mut self, row: &QueueRow, messages: u64, mono_us: u64) {
        self.update(row, mono_us, |entry| entry.meter.dropped(messages, mono_us));
    }

    /// Counts what a new group skips, if it is the first and nobody has read that.
    pub(crate) fn skipped(&mut self, row: &QueueRow, messages: u64, mono_us: u64) {
        self.update(row, mono_us, |entry| {
            if let Some((unread, _)) = entry.unread.as_mut().filter(|_| entry.lacks_groups) {
                entry.meter.dropped(messages.min(*unread), mono_us);
                *unread = unread.saturating_sub(messages);
            }
        });
    }

    pub(crate) fn note_read_by_offset(&mut self, row: &QueueRow, mono_us: u64) {
        self.update(row, mono_us, |entry| entry.is_read_by_offset = true);
    }

    pub(crate) fn is_read_by_offset(&self, row: &QueueRow) -> bool {
        self.entry(row).is_some_and(|entry| entry.is_read_by_offset)
    }

    /// Whether this broker has stored messages in a queue, and never delivered one.
    pub(crate) fn is_never_read(&self, row: &QueueRow) -> bool {
        self.entry(row).is_some_and(|entry| entry.unread.is_some() && entry.delivered_us == 0)
    }

    fn entry(&self, row: &QueueRow) -> Option<&Entry> {
        self.entries.get(&(row.tenant, Arc::clone(&row.name))).map(Box::as_ref)
    }

    /// Notes a pop of the group that was created at `created_us`. If that is the queue's first, returns since when messages have
    /// been waiting for it. `is_oldest` gets the time at which the store was first seen to have a group.
    pub(crate) fn note_pop(
        &mut self,
        row: &QueueRow,
        created_us: i64,
        is_oldest: impl FnOnce(Option<u64>) -> bool,
        mono_us: u64,
    ) -> Option<u64> {
        let mut first_group = None;
        self.update(row, mono_us, |entry| {
            let was_awaited = std::mem::take(&mut entry.lacks_groups) && entry.unread.is_some();
            let is_first_pop = !std::mem::replace(&mut entry.has_popped, true);
            // Kafka's consumers may have read a topic at another broker, without any group.
            let may_be_unread = entry.unread.is_some() || !row.options.is_topic();
            if was_awaited || (is_first_pop && may_be_unread && is_oldest(entry.groups_seen_us)) {
                entry.first_group = Some((created_us, entry.delivered_us));
            }
            first_group = entry.first_group;
        });
        first_group.and_then(|(first_us, since_us)| (first_us == created_us).then_some(since_us))
    }

    /// Takes whether the store has any group of a queue.
    pub fn set_has_groups(&mut self, name: &QueueName, has_groups: bool, mono_us: u64) {
        if let Some(entry) = self.entries.get_mut(name) {
            entry.lacks_groups = !has_groups;
            entry.groups_seen_us = entry.groups_seen_us.or(has_groups.then_some(mono_us));
        }
    }

    /// A queue's recent rates. `None` if there was no room to measure it, which there is from now on.
    pub fn rates(&mut self, name: QueueName, mono_us: u64) -> Option<Rates> {
        if let Some(entry) = self.entries.get(&name) {
            return Some(entry.meter.rates(mono_us));
        }
        if self.entries.len() < self.limit || self.viewed.contains(&name) {
            return Some(Rates::default());
        }
        if self.viewed.len() == VIEWED_MAX
            && let Some(oldest) = self.viewed.pop_front()
            && self.entries.get(&oldest).is_some_and(|entry| entry.meter.target().is_none())
        {
            self.entries.remove(&oldest);
        }
        self.viewed.push_back(name);
        None
    }

    /// Whether a queue may have got a target since the last call.
    pub fn take_has_new_target(&mut self) -> bool {
        std::mem::take(&mut self.has_new_target)
    }

    /// Takes a target that was read from the store after `read_us`, unless the log has seen the queue's options since.
    pub fn set_stored_target(&mut self, name: &QueueName, target: Option<(QueueId, Target)>, read_us: u64) {
        let entry = match target {
            Some(_) => Some(self.entries.entry(name.clone()).or_default()),
            None => self.entries.get_mut(name),
        };
        if let Some(entry) = entry.filter(|entry| entry.options_us < read_us) {
            let (queue, target) = target.unzip();
            entry.set_target(queue.unwrap_or_default(), target, read_us);
        }
    }

    /// The queues that have a target.
    pub fn with_target(&self) -> impl Iterator<Item = &QueueName> {
        let entries = self.entries.iter().inspect(|_| queen_coop::spend(1));
        entries.filter_map(|(name, entry)| entry.meter.target().map(|_| name))
    }

    /// The messages that this broker has stored in a queue since it last delivered any, if the first came before a time.
    #[must_use]
    pub fn unread(&self, name: &QueueName, before_us: u64) -> u64 {
        let unread = self.entries.get(name).and_then(|entry| entry.unread);
        unread.filter(|&(_, since_us)| since_us < before_us).map_or(0, |(messages, _)| messages)
    }

    /// Reads a page of meters, and returns where the next begins. `overdue` has what only the store knows.
    pub fn read(
        &mut self,
        selection: Selection,
        from: Option<QueueName>,
        overdue: impl Fn(&QueueName) -> Option<u64>,
        mono_us: u64,
    ) -> (Vec<Reading>, Option<QueueName>) {
        let (mut readings, mut idle, is_full) = (Vec::new(), Vec::new(), self.entries.len() >= self.limit);
        let mut entries = self.entries.range(from.unwrap_or((TenantId([0; 16]), Arc::default()))..);
        for (name, entry) in entries.by_ref().take(PAGE_METERS) {
            queen_coop::spend(1);
            if is_full && entry.meter.target().is_none() && entry.used_us + IDLE_US < mono_us {
                idle.push(name.clone());
            } else if entry.meter.is_in(selection, mono_us) {
                let reading = entry.meter.read(name.0, Arc::clone(&name.1), overdue(name), mono_us);
                readings.push(Reading { lacks_groups: entry.lacks_groups, ..reading });
            }
        }
        let next = entries.next().map(|(name, _)| name.clone());
        idle.iter().for_each(|name| self.deleted(name));
        (readings, next)
    }
}

#[cfg(test)]
mod tests {
    use queen_model::options::{QueueOptions, SLA};

    use super::*;

    fn row(name: &str, sla: Option<&str>) -> QueueRow {
        let configs = sla.map(|text| (SLA.to_owned(), text.to_owned())).into_iter().collect();
        let options =
            QueueOptions { topic: Arc::new(TopicOptions { configs, ..Default::default() }), ..Default::default() };
        let (id, tenant, namespace, task) = Default::default();
        QueueRow { id, tenant, name: name.into(), namespace, task, created_us: 0, options }
    }

    fn names(meters: &mut QueueMeters, mono_us: u64) -> Vec<String> {
        meters.read(Selection::All, None, |_| None, mono_us).0.iter().map(|of| of.queue.to_string()).collect()
    }

    #[test]
    fn a_queue_with_a_target_needs_no_room_and_an_idle_one_makes_room() {
        let mut meters = QueueMeters { limit: 1, ..Default::default() };
        for row in [row("a", None), row("b", None), row("c", Some("99% within 1s"))] {
            meters.configured(&row, 0);
        }
        assert_eq!(names(&mut meters, IDLE_US), ["a", "c"]);
        assert_eq!(names(&mut meters, IDLE_US + 1), ["c"]);
    }

    #[test]
    fn the_newer_of_a_cached_and_a_stored_target_holds() {
        let (mut meters, cached) = (QueueMeters::default(), row("q", Some("99% within 1s")));
        meters.configured(&cached, 10);
        for (read_us, targets) in [(9, 1), (11, 0)] {
            meters.set_stored_target(&(cached.tenant, "q".into()), None, read_us);
            meters.pushed(&cached, Size::default(), 12);
            assert_eq!(meters.with_target().count(), targets);
        }
    }

    #[test]
    fn a_delay_that_the_queue_asks_for_is_no_miss() {
        let (mut meters, mut row) = (QueueMeters::default(), row("q", Some("99% within 1s")));
        row.options.delayed_s = 5;
        meters.delivered(&row, [(6_000_000, 3), (6_000_001, 1)].into_iter(), 0);
        let total = meters.read(Selection::All, None, |_| None, 0).0[0].sla.expect("a target").total;
        assert_eq!((total.messages, total.missed), (4, 1));
    }
}
