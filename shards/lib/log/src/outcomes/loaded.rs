//! Rows that the store has read or created: they go into the cache, and the operations that wait for them continue.

use std::sync::Arc;

use queen_model::{
    id::{PartitionId, QueueId},
    kafka::epochs::SuspectedLoss,
    row::{CursorRow, GroupRow, PartitionRow, QueueRow},
    sharing::{CatchUp, CaughtUp},
    spans::Spans,
    store::{ChangedPartition, Created, GROUPS_PER_QUEUE, Load, Loaded, StoreFailure},
};

use crate::{
    Core, Event, Feature, GroupSlot, Kind, News, OpKey, PartitionSlot, QueueSlot, Wait,
    appends::{ProduceOp, Sender},
    groups::CursorState,
    ops::Awaited,
    reads::segment_at,
    rows::newest_below,
};

impl<F: Feature> Core<F> {
    pub(crate) fn loaded(&mut self, load: &Load, loaded: Loaded) {
        let waiters = self.ops.waiters(&Wait::Load(load.clone())).to_vec();
        let has_caught_up = matches!(&loaded, Loaded::CaughtUp(found) if found.rows.is_some());
        self.take_loaded(load, loaded, &waiters);
        self.ops.wake(&Wait::Load(load.clone()));
        // Only now can the same load start again.
        if let Load::CatchUp(asked) = load
            && let Some(partition) = self.cache.partition_by_id(asked.partition).filter(|_| has_caught_up)
        {
            self.follow_hint_again(partition);
        }
    }

    pub(crate) fn take_loaded(&mut self, load: &Load, loaded: Loaded, waiters: &[OpKey]) {
        self.note_encrypted(&loaded);
        let (mut absent, mut confirmed) = (false, None);
        match (load, loaded) {
            (Load::Queue { .. }, Loaded::Queue(found)) => match found {
                Some((row, groups)) => {
                    let queue = self.put_queue(&row, groups);
                    waiters.iter().for_each(|&key| self.hold_queue(key, queue));
                    confirmed = Some(row.id);
                }
                None => absent = true,
            },
            (Load::Discover { .. }, Loaded::Queues(found)) => self.discovered(load, found, waiters),
            (Load::Group { queue, group }, Loaded::Group(found)) => {
                if let Some(queue) = self.cache.queue_by_id(*queue) {
                    self.put_registration(queue, group, found);
                }
            }
            (Load::Partition { queue, .. }, Loaded::Partition(found)) => match found {
                Some(row) => self.put_partition_of(*queue, &row, waiters),
                None => absent = true,
            },
            (Load::PartitionById(id), Loaded::PartitionById(found)) => match found {
                Some((row, queue, groups)) => {
                    confirmed = Some(queue.id);
                    self.put_queue(&queue, groups);
                    self.put_partition_of(queue.id, &row, waiters);
                }
                None => {
                    absent = true;
                    self.suspect_lost_rows(*id);
                    self.partition_is_gone(*id);
                }
            },
            (Load::CatchUp(asked), Loaded::CaughtUp(found)) => self.caught_up(asked, *found, waiters),
            (Load::Partitions { .. }, Loaded::Partitions(rows)) => self.view_page_read(load, &rows),
            (Load::Cursor { partition, group }, Loaded::Cursor(found)) => {
                self.cursor_read(*partition, group, found.as_ref());
            }
            (Load::Shelf(read), Loaded::Shelf(page)) => absent = self.shelf_read(read, page),
            (&Load::Segments { partition, from, .. }, Loaded::Segments(rows)) => {
                absent = !self.take_segments(load, partition, from, rows, waiters.is_empty());
            }
            (&Load::Indexes { partition, since_us: i64::MAX, below }, Loaded::Indexes(rows)) => {
                self.confirm_messages(partition, below, rows.first());
            }
            (Load::Indexes { .. }, Loaded::Indexes(rows)) => self.take_indexes(load, &rows, waiters),
            (Load::OffsetAt { partition, .. }, Loaded::Offset(offset)) => {
                for key in waiters {
                    self.start_found(*key, *partition, offset);
                    self.events.push_back(Event::StartFound(*key, *partition, offset));
                }
            }
            (&Load::Tails { partition, below }, Loaded::Tails(tails)) => self.tails_read(partition, below, &tails),
            (&Load::Aborted { partition, from }, Loaded::Aborted { ranges, log_start }) => {
                self.aborted_read(partition, from, &ranges, log_start);
            }
            (Load::KafkaMembers(group), Loaded::KafkaMembers(any)) => {
                self.note_members(group.clone(), any, self.jobs.current())
            }
            (Load::FacadeUse(group), Loaded::FacadeUse(used)) => self.facade_use_read(group, used),
            (Load::Clock, Loaded::Clock(now_us)) => self.read_clock(now_us),
            (load, loaded) => panic!("{load:?} was answered with {loaded:?}"),
        }
        if absent || confirmed.is_some() {
            for key in waiters {
                // A read that was in flight when the operation came may be older than the row.
                let job = self.jobs.current();
                if let Some(op) = self.ops.get_mut(*key).filter(|op| op.last_job_before < job) {
                    op.absent.extend(absent.then(|| load.clone()));
                    if let Some(queue) = confirmed.filter(|queue| !op.confirmed.contains(queue)) {
                        op.confirmed.push(queue);
                    }
                }
            }
        }
    }

    /// Caches a queue's row and its groups. If the queue was deleted and created again under this name, the old one is
    /// removed.
    pub(crate) fn put_queue(&mut self, row: &QueueRow, groups: Vec<GroupRow>) -> QueueSlot {
        if self.cache.queue_by_id(row.id).is_none() {
            self.reports.add_found(row);
        }
        self.listings.note_row(self.cache.queue_by_id(row.id).map(|key| &self.cache[key].row), row);
        let (key, displaced) = self.cache.put_queue(row);
        self.cache[key].eviction_state.note_change(self.jobs.last());
        self.recount_queue(key);
        self.queue_checked(key);
        if let Some(old) = displaced {
            self.forget_queue(old);
        }
        self.cache[key].lacks_groups |= groups.len() >= GROUPS_PER_QUEUE;
        for row in groups {
            // Otherwise each read of a partition would bring back the groups that were evicted.
            if !self.cache[key].lacks_groups || self.cache[key].groups.contains_key(&row.group) {
                self.put_registration(key, &Arc::clone(&row.group), Some(row));
            }
        }
        self.topics.publish_row(key, &self.cache[key].row, &mut self.ops);
        key
    }

    /// Caches the registration of a group, or that the store has none.
    pub(crate) fn put_registration(&mut self, queue: QueueSlot, name: &Arc<str>, row: Option<GroupRow>) -> GroupSlot {
        let slot = self.group_of(queue, name);
        let group = &mut self.groups[slot];
        // An operator may have changed or deleted it since it was read.
        if self.jobs.current() > group.changed_by {
            group.row = row.or(group.row.take());
            group.is_row_unread = false;
            group.eviction_state.note_change(self.jobs.last());
        }
        slot
    }

    /// Caches a partition's row, and keeps it for the operations that have waited for it.
    fn put_partition_of(&mut self, queue: QueueId, row: &PartitionRow, waiters: &[OpKey]) {
        if let Some(queue) = self.cache.queue_by_id(queue) {
            let partition = self.put_partition(row, queue);
            waiters.iter().for_each(|&key| self.hold_partition(key, partition));
        }
    }

    /// Caches a partition's row. Groups whose candidates are known check the partition.
    pub(crate) fn put_partition(&mut self, row: &PartitionRow, queue: QueueSlot) -> PartitionSlot {
        self.check_for_loss(row, queue);
        let before = self.cache.partition_by_id(row.id).map(|key| self.cache[key].next);
        let new = before.is_none();
        let key = self.cache.put_partition(row, queue);
        self.correct_start(key);
        self.check_for_restart(key);
        let partition = &mut self.cache[key];
        if before != Some(partition.next) {
            partition.known_by = self.jobs.last();
        }
        if !partition.inflight.any() && partition.next == row.next {
            partition.confirmed_by = self.jobs.current();
        } else if row.next > partition.next {
            // It has come during an append.
            let (&PartitionRow { id, number, next, stamp_us, visibility, .. }, queue) = (row, self.cache[queue].row.id);
            self.observe_log_end(key, &ChangedPartition { queue, partition: id, number, next, stamp_us, visibility });
        }
        if new {
            self.waitlists.wake_awaiting_creation(&mut self.ops);
            self.waitlists.wake_fetches(Awaited::NewPartition(queue), &mut self.ops);
        }
        self.confirm_for_kafka(key);
        self.events.push_back(Event::log_end(&self.cache[key], 0));
        self.recount_partition(key);
        self.update_groups(key, before.is_some_and(|before| before < self.cache[key].next));
        key
    }

    /// Stores the offset at which a group starts in a partition.
    fn start_found(&mut self, key: OpKey, partition: PartitionId, offset: u64) {
        let Some(partition) = self.cache.partition_by_id(partition) else { return };
        let Some(Kind::Pop(pop)) = self.ops.get(key).map(|op| &op.kind) else { return };
        let name = Arc::clone(&pop.request.group);
        for group in pop.groups.clone() {
            let Some(group) = self.groups.get_mut(group) else { continue };
            if self.jobs.current() > group.changed_by
                // Its group may have been evicted, and another one may have got the slot.
                && group.name == name
                && group.queue == self.cache[partition].queue
                && let CursorState::Absent { start } = &mut group.cursor(partition).state
            {
                *start = Some(offset);
            }
        }
    }

    pub(crate) fn cursor_read(&mut self, partition: PartitionId, group: &Arc<str>, found: Option<&CursorRow>) {
        let Some(partition) = self.cache.partition_by_id(partition) else { return };
        let queue = self.cache[partition].queue;
        let group = self.group_of(queue, group);
        let (latest_us, job) = (self.clock.latest_us(self.mono_us), self.jobs.current());
        let is_outdated = job <= self.groups[group].changed_by;
        let cursor = self.groups[group].cursor(partition);
        if cursor.busy || cursor.confirmed_by > job || is_outdated {
            // The read may have missed a write that is in flight or done.
            return;
        }
        if found.is_some_and(|row| row.run_end >= self.cache[partition].next && row.spans.is_none()) {
            cursor.lost_claims = 0;
        }
        match found {
            Some(row) => self.groups[group].read_cursor(partition, row, latest_us, job),
            None => {
                (cursor.state, cursor.confirmed_by) = (CursorState::Absent { start: None }, job);
                self.groups[group].spans.set(partition, Spans::NONE);
            }
        }
        self.evaluate(group, partition);
    }

    pub(crate) fn created(&mut self, wait: &Wait, created: Created) {
        let waiters = self.ops.waiters(wait).to_vec();
        match (wait, created) {
            (Wait::CreateQueue(..), Created::Queue(row, groups)) => {
                self.reports.add_created_or_deleted(row.id);
                let queue = self.put_queue(&row, groups);
                waiters.iter().for_each(|&key| self.hold_queue(key, queue));
                self.waitlists.wake_awaiting_creation(&mut self.ops);
            }
            // It was deleted right after its creation, so those that wait create it again.
            (Wait::CreateQueue(..), Created::Gone) => {}
            (Wait::CreatePartition(queue, _), Created::Partition(row)) => {
                self.put_partition_of(*queue, &row, &waiters);
                self.note_created(row.id);
            }
            (Wait::CreateGroup(queue, name), Created::Group { row, is_new }) => {
                self.reports.add_changed(*queue);
                self.events.push_back(Event::MorePending(*queue, None));
                if let Some(queue) = self.cache.queue_by_id(*queue) {
                    self.put_registration(queue, name, Some(row));
                }
                // The first one to wait for it has created it.
                let creator = waiters.first().copied();
                if is_new
                    && let Some(op) = creator.and_then(|key| self.ops.get_mut(key))
                    && let Kind::Pop(pop) = &mut op.kind
                    && pop.request.start.is_none()
                {
                    pop.registered.push(*queue);
                }
            }
            (Wait::FirstPop(first, is_stored), Created::FirstPop(earlier_us)) => {
                self.first_pop_found(first, *is_stored, earlier_us, &waiters);
            }
            (Wait::CreatePartition(queue, _) | Wait::CreateGroup(queue, _), Created::Gone) => {
                if let Some(queue) = self.cache.queue_by_id(*queue) {
                    self.forget_queue(queue);
                }
            }
            (wait, created) => panic!("{wait:?} was answered with {created:?}"),
        }
        self.ops.wake(wait);
    }

    /// Processes each part as if it had been loaded alone.
    pub(crate) fn caught_up(&mut self, asked: &CatchUp, found: CaughtUp, waiters: &[OpKey]) {
        let (id, CaughtUp { rows, mut indexes, tails, cursors, mut segments }) = (asked.partition, found);
        // Otherwise the row would start a load of that index.
        let confirming = Wait::Load(newest_below(id, asked.end));
        let is_only_one = self.ops.begin_wait(confirming.clone());
        let exists = rows.is_some();
        self.take_loaded(&Load::PartitionById(id), Loaded::PartitionById(rows), waiters);
        self.confirm_messages(id, asked.end, indexes.first().filter(|first| first.base < asked.end));
        if is_only_one {
            self.topics.load_ended(&newest_below(id, asked.end));
            self.ops.wake(&confirming);
        }
        let Some(slot) = self.cache.partition_by_id(id).filter(|_| exists) else { return };
        // Nothing would tell if the store lost what lies beyond the known end.
        indexes.retain(|row| row.next <= self.cache[slot].next);
        segments.retain(|row| row.next <= self.cache[slot].next);
        self.index_foreign(slot, indexes);
        if let Some(&(end, _)) = tails.first() {
            self.tails_read(id, end, &tails.into_iter().map(|(_, tail)| tail).collect::<Vec<_>>());
        }
        if let Some(load) = segments.first().map(|first| segment_at(id, first.base)) {
            self.take_loaded(&load, Loaded::Segments(segments), waiters);
        }
        for (group, cursor) in asked.groups.iter().zip(&cursors) {
            self.cursor_read(id, group, cursor.as_ref());
        }
    }

    pub(crate) fn epochs_begun(&mut self, id: QueueId, rows: &[PartitionRow]) {
        if let Some(queue) = self.cache.queue_by_id(id) {
            for row in rows {
                self.put_partition(row, queue);
            }
            if self.losses.stops_queue(id) {
                // The store has moved back those that had passed lost messages.
                self.cache.groups_of(queue).into_iter().for_each(|group| self.forget_cursors(group));
            }
            let row = &self.cache[queue].row;
            self.tell(News::Configured { tenant: row.tenant, queue: Arc::clone(&row.name) });
        }
        // Without rows, the queue is gone.
        self.losses.sent(id, rows.is_empty());
        self.ops.wake(&Wait::Epochs(id));
    }

    pub(crate) fn epochs_not_begun(&mut self, id: QueueId, sent: Vec<SuspectedLoss>, failure: &StoreFailure) {
        if let StoreFailure::Refused(_) = failure {
            // It would refuse them again, and the queue must not stop for good.
            self.losses.sent(id, true);
            return self.ops.wake(&Wait::Epochs(id));
        }
        self.losses.not_sent(id, sent, self.mono_us);
        self.fail_all(&Wait::Epochs(id), failure);
    }

    pub(crate) fn topic_checked(&mut self, key: OpKey, topic: QueueId, found: Option<(QueueRow, Vec<GroupRow>)>) {
        let found = found.filter(|(row, _)| row.id == topic);
        if let Some(Kind::Produce(ProduceOp { sender: Sender::Finisher(markers), .. })) =
            self.ops.get_mut(key).map(|op| &mut op.kind)
        {
            markers.checked.insert(topic, found.is_some());
        }
        if let Some((row, groups)) = found {
            let queue = self.put_queue(&row, groups);
            self.topics.forget(queue, &mut self.ops);
        }
        self.ops.wake(&Wait::Own(key));
    }
}
