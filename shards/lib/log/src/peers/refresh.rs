//! Finds out what other brokers have written to the same store.
//!
//! While an operation waits for messages, the log asks the store periodically which partitions have grown, and
//! what else has changed. This is a refresh.
//!
//! The interval doubles while there are no changes, up to a limit. A pop that finds nothing requests a refresh
//! at once. If a partition is leased, its cursor is read again too, because another broker may have ended the lease.
//!
//! Each refresh asks for the changes since the horizon: the store's time up to which all changes are known.

use queen_model::{
    id::Uuid,
    row::QueueRow,
    store::{Load, Loaded, Work},
};

use super::starts::reads_partitions;
use crate::{Core, Event, Feature, GroupSlot, Job, OpKey, QueueSlot, groups::Unread};

/// Maximum number of cursors that one refresh reads again.
pub(crate) const CURSORS_MAX: usize = 100;

/// A refresh names at most this many queues.
const QUEUES_MAX: usize = 256;
/// For this time after a deletion, the store certainly reports the deleted partitions.
const DELETIONS_KEPT_US: i64 = 50_000_000;

/// The same for operators' changes of groups.
const GROUP_CHANGES_KEPT_US: i64 = 86_000_000_000;

/// While the store has more changes than it reports, everything is read again at this interval.
const REREAD_US: u64 = 10_000_000;

/// A broker that delivers messages refreshes at least this often.
const AGE_MAX_US: u64 = 1_000_000;

/// The schedule of refreshes.
#[derive(Debug, Default)]
pub(crate) struct Refresh {
    due_us: Option<u64>,
    interval_us: u64,
    in_flight: bool,
    /// Another broker has reported a change: refresh at once.
    requested: bool,
    /// Whether the refresh in flight was due or requested. Otherwise it is only for `waiting_ops`.
    for_all: bool,
    /// The horizon. If the store's clock was set back, it is earlier than the last answer's.
    since_us: Option<i64>,
    /// The horizon when the refresh in flight started.
    query_since_us: Option<i64>,
    /// Whether changes of messages and of groups were left out since everything was last read again, and when that is due.
    missed_changes: bool,
    missed_groups: bool,
    reread_due_us: u64,
    /// When the last one started.
    started_us: u64,
    /// Operations that wait for the next refresh. The one in flight started before they came, so it may miss changes.
    queued_ops: Vec<OpKey>,
    /// Operations that wait for the refresh in flight.
    waiting_ops: Vec<OpKey>,
}

impl Refresh {
    pub(crate) fn due_us(&self) -> Option<u64> {
        self.due_us.filter(|_| !self.in_flight)
    }

    /// Requests a refresh at once, because another broker has reported a change.
    pub(crate) fn request(&mut self, refresh_intervals_us: Option<(u64, u64)>) {
        self.requested = refresh_intervals_us.is_some();
    }

    /// Whether none has started for a while. A broker whose pops always find messages needs one all the same, to hear of a pause.
    pub(crate) fn is_old(&self, mono_us: u64) -> bool {
        mono_us >= self.started_us + AGE_MAX_US
    }

    /// Moves the horizon back, because the store's clock was set back by at most this much.
    pub(crate) fn rewind(&mut self, back_us: i64) {
        self.since_us = self.since_us.map(|since_us| since_us - back_us);
    }

    /// Schedules the next refresh, because an operation waits for messages that another broker may write.
    pub(crate) fn schedule(&mut self, refresh_intervals_us: Option<(u64, u64)>, mono_us: u64) {
        let Some((least_us, _)) = refresh_intervals_us else { return };
        if self.due_us.is_none() {
            self.interval_us = least_us;
            self.due_us = Some(mono_us + least_us);
        }
    }

    /// Has a suspended operation resumed after the next refresh.
    pub(crate) fn add_waiter(&mut self, key: OpKey) {
        self.queued_ops.push(key);
    }
}

impl<F: Feature> Core<F> {
    /// Starts a refresh, if one is due or an operation needs one. Without `needs_all_queues`, only the cached ones matter.
    pub(crate) fn start_refresh(&mut self, needs_all_queues: bool) {
        let refresh = &mut self.refresh;
        let for_all = refresh.requested || refresh.due_us.is_some_and(|due_us| due_us <= self.mono_us);
        if refresh.in_flight || !for_all && refresh.queued_ops.is_empty() {
            return;
        }
        (refresh.in_flight, refresh.started_us) = (true, self.mono_us);
        refresh.for_all = for_all;
        refresh.requested = false;
        self.refresh.waiting_ops = std::mem::take(&mut self.refresh.queued_ops);
        self.refresh.query_since_us = self.refresh.since_us;
        let since_us = self.refresh.since_us.expect("the horizon is read before anything else");
        // A read in flight may bring another queue, as it was before this refresh.
        let mut cached = self.cache.queues().map(|(_, queue)| queue.row.id);
        let queues = (for_all && !needs_all_queues && self.jobs.oldest(reads_partitions).is_none())
            .then(|| Vec::from_iter(cached.by_ref().take(QUEUES_MAX)));
        let queues = queues.filter(|_| cached.next().is_none());
        drop(cached);
        self.start(Job::Refresh, Work::Load(Load::Changed { since_us, limit: self.room.changes_max() as u32, queues }));
    }

    /// Asks for the first horizon, unless that is under way. All rows are read after it.
    pub(crate) fn read_horizon(&mut self) {
        if self.clock.begin_request() {
            self.start(Job::Horizon, Work::Load(Load::Changed { since_us: i64::MAX, limit: 0, queues: None }));
        }
    }

    /// Sets the first horizon, before any row is read. Then asks the store for its time.
    pub(crate) fn horizon_read(&mut self, safe_us: i64) {
        self.refresh.since_us = Some(safe_us);
        self.start(Job::Clock, Work::Load(Load::Clock));
    }

    pub(crate) fn refresh_done(&mut self, loaded: Loaded) {
        let Loaded::Changed { now_us, safe_us, partitions, starts, queues, dropped, groups } = loaded else {
            panic!("a refresh was answered with {loaded:?}")
        };
        self.read_clock(now_us);
        let before_us = self.refresh.query_since_us;
        if self.refresh.since_us == before_us {
            self.refresh.since_us = Some(safe_us);
        }
        if before_us.is_some_and(|before_us| safe_us - before_us > DELETIONS_KEPT_US) {
            // Deletions since then are no longer reported, so every row has to be read again before it is used.
            self.cache.mark_all_stale();
            self.topics.forget_all(&mut self.ops);
            self.listings.forget_all();
        }
        let most = [partitions.len(), starts.len(), queues.len(), dropped.len(), groups.len()].into_iter().max();
        self.refresh.missed_changes |= most >= Some(self.room.changes_max());
        if most >= Some(self.room.changes_max()) {
            self.listings.forget_all();
        }
        self.refresh.missed_groups |= groups.len() >= self.room.changes_max();
        let has_all_groups = before_us.is_none_or(|before_us| safe_us - before_us <= GROUP_CHANGES_KEPT_US);
        self.events.push_back(Event::Refreshed(has_all_groups && most < Some(self.room.changes_max())));
        let rereads = self.refresh.missed_changes && self.refresh.reread_due_us <= self.mono_us;
        if rereads {
            self.reread_all();
        }
        if rereads && std::mem::take(&mut self.refresh.missed_groups) || !has_all_groups {
            for group in self.groups.iter().map(|(group, _)| group).collect::<Vec<_>>() {
                self.forget_cursors(group);
            }
        }
        let mut found = false;
        for changed in &groups {
            found |= self.group_changed(changed);
        }
        for id in dropped {
            self.deletion_reported(id);
        }
        for row in &queues {
            self.reports.add_found(row);
            self.listings.note_row(self.cache.queue_by_id(row.id).map(|key| &self.cache[key].row), row);
            if let Some(key) = self.cache.queue_by_id(row.id) {
                self.row_reported(key, row);
            } else if let Some(old) = self.cache.queue(row.tenant, &row.name) {
                self.forget_queue(old);
                found = true;
            }
        }
        for changed in &partitions {
            let Some(queue) = self.cache.queue_by_id(changed.queue) else { continue };
            let cached = self.cache.partition_by_id(changed.partition);
            match cached {
                Some(key) => found |= self.observe_log_end(key, changed),
                None if self.topics.is_topic(queue) => {
                    self.read_new_partition(queue, changed.partition);
                    found = true;
                }
                None => {}
            }
            found |= self.announce_reported(queue, cached, changed.number) && cached.is_none();
        }
        self.events.push_back(Event::AppendsReported(partitions));
        self.starts_reported(&starts);
        if !queues.is_empty() || found {
            self.waitlists.wake_awaiting_creation(&mut self.ops);
        }
        self.next_refresh(found);
    }

    /// Has all rows read again, since anything may have changed.
    fn reread_all(&mut self) {
        (self.refresh.missed_changes, self.refresh.reread_due_us) = (false, self.mono_us + REREAD_US);
        self.cache.mark_all_stale();
        self.topics.forget_all(&mut self.ops);
        for group in self.groups.iter().map(|(group, _)| group).collect::<Vec<_>>() {
            self.change_unread(group, Unread::add_all);
        }
        for key in self.ops.iter().filter(|(_, op)| op.parked).map(|(key, _)| key).collect::<Vec<_>>() {
            self.ops.make_ready(key);
        }
    }

    /// Removes a deleted queue, given its id or that of one of its partitions.
    fn deletion_reported(&mut self, id: Uuid) {
        match self.cache.queue_by_id(id) {
            Some(queue) => self.forget_queue(queue),
            None => self.partition_is_gone(id),
        }
    }

    fn row_reported(&mut self, key: QueueSlot, row: &QueueRow) {
        let before = self.cache[key].replace_row(row).options;
        self.topics.publish_row(key, &self.cache[key].row, &mut self.ops);
        if (before.delayed_s, before.window_buffer_s) != (row.options.delayed_s, row.options.window_buffer_s) {
            self.evaluate_queue(key);
        }
    }

    pub(crate) fn refresh_failed(&mut self) {
        self.events.push_back(Event::Refreshed(false));
        self.next_refresh(false);
    }

    fn next_refresh(&mut self, found: bool) {
        self.refresh.in_flight = false;
        for key in std::mem::take(&mut self.refresh.waiting_ops) {
            self.ops.resume(key);
        }
        let Some((least_us, most_us)) = self.config.refresh_intervals_us else { return };
        if self.refresh.for_all || self.refresh.due_us.is_some_and(|due_us| due_us <= self.mono_us) {
            let waits = self.reread_for_waiting_ops();
            self.refresh.interval_us = if found { least_us } else { (self.refresh.interval_us * 2).min(most_us) };
            self.refresh.due_us = waits.then(|| self.mono_us + self.refresh.interval_us);
        }
    }

    /// Reads the cursors of leased or delayed partitions again, for the groups that operations wait for. Returns
    /// `false` if no operation waits.
    fn reread_for_waiting_ops(&mut self) -> bool {
        let waiting = self.groups.iter().filter(|(_, group)| !group.parked.is_empty() || !group.pinned.is_empty());
        let groups: Vec<GroupSlot> = waiting.map(|(key, _)| key).collect();
        let mut blocking = Vec::new();
        for &key in &groups {
            let mut partitions = self.groups[key].timed.take_rereads(CURSORS_MAX - blocking.len());
            partitions.retain(|&partition| !self.expects_ack(key, partition));
            blocking.extend(partitions.into_iter().map(|partition| self.cursor_load(key, partition)));
        }
        for load in blocking {
            self.read(load);
        }
        !groups.is_empty()
            || self.waitlists.any_awaits_creation()
            || self.waitlists.awaited_by_fetches().next().is_some()
            || self.topics.watched().next().is_some()
    }
}

#[cfg(feature = "invariants")]
impl Refresh {
    /// Checks it against the number of refreshes in flight.
    pub(crate) fn check(&self, jobs: usize) {
        assert_eq!(usize::from(self.in_flight), jobs, "refreshes in flight");
        assert!(self.in_flight || self.waiters().next().is_none(), "a refresh runs while operations wait for one");
    }

    /// The operations that wait for a refresh.
    pub(crate) fn waiters(&self) -> impl Iterator<Item = OpKey> {
        self.queued_ops.iter().chain(&self.waiting_ops).copied()
    }
}
