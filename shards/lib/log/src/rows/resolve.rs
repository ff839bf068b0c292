//! Finds the rows that a step needs. What is not cached, or not certain, is read or created while the operation waits.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    id::{PartitionId, QueueId},
    options::{QueueOptions, namespace_and_task},
    segment::Format,
    store::{Create, Load, Work},
};

use super::{GroupSlot, PartitionSlot, QueueSlot, ReadFor};
use crate::{Core, Feature, Job, OpKey, Wait, groups::Group};

/// Rounds of reading before a pop or fetch settles for what is cached.
const READ_ROUNDS_MAX: u32 = 4;

/// The result of looking up a name.
pub(crate) enum Resolution<S> {
    Found(S),
    /// It is being read or created.
    Pending,
    Absent,
}

impl<F: Feature> Core<F> {
    /// Reads rows for an operation and makes it wait for them.
    pub(crate) fn need(&mut self, key: OpKey, load: Load) {
        self.need_in(key, Format::Records, load);
    }

    /// Reads rows, unless the same read is in flight. Operations that need them meanwhile wait for the same answer.
    pub(crate) fn read(&mut self, load: Load) {
        if self.ops.begin_wait(Wait::Load(load.clone())) {
            let work = Work::Load(self.with_limit(load.clone()));
            self.start(Job::Load(load), work);
        }
    }

    /// Reads a partition's row again for an operation, if the cached one is stale. If the store may have another
    /// segment where the cached messages end, reads that segment's index too. During an append it does neither, because
    /// the results could not be used. Returns whether the operation has to wait, for that or for the epoch after a loss.
    pub(crate) fn reread_partition(&mut self, key: OpKey, partition: PartitionSlot, purpose: ReadFor<'_>) -> bool {
        self.hold_partition(key, partition);
        if self.await_epoch_of(key, partition) {
            return true;
        }
        let row = &self.cache[partition];
        if row.inflight.any() {
            return false;
        }
        let load = match row.unconfirmed {
            _ if row.stale => self.row_load(row.id, purpose),
            Some((end, _)) => newest_below(row.id, end),
            None => return false,
        };
        self.need(key, load);
        true
    }

    /// Whether the store has confirmed everything known about a partition since the operation came. If it has not, the
    /// operation waits until it does.
    pub(crate) fn confirm_partition(&mut self, key: OpKey, partition: PartitionSlot) -> bool {
        let row = &self.cache[partition];
        if !self.is_store_shared() || row.confirmed_by > self.ops[key].last_job_before {
            return true;
        }
        if row.inflight.any() {
            self.ops.wait(key, Wait::Append(partition));
        } else {
            let load = self.row_load(row.id, ReadFor::Append);
            self.need(key, load);
        }
        false
    }

    /// The same for a group's cursor in a partition.
    pub(crate) fn confirm_cursor(&mut self, key: OpKey, group: GroupSlot, partition: PartitionSlot) -> bool {
        if !self.may_cursor_be_old(key, group, partition) {
            return true;
        }
        self.need(key, self.cursor_load(group, partition));
        false
    }

    pub(crate) fn cursor_load(&self, group: GroupSlot, partition: PartitionSlot) -> Load {
        Load::Cursor { partition: self.cache[partition].id, group: Arc::clone(&self.groups[group].name) }
    }

    /// Whether another broker may have written a cursor before the operation came, without this one's notice.
    pub(crate) fn may_cursor_be_old(&self, key: OpKey, group: GroupSlot, partition: PartitionSlot) -> bool {
        let cursor = || self.groups[group].cursors.get(&partition);
        self.is_store_shared() && cursor().is_none_or(|cursor| cursor.confirmed_by <= self.ops[key].last_job_before)
    }

    /// [The same](Self::confirm_partition) for the options of a partition's queue. Nothing is dropped by options that another broker has changed.
    pub(crate) fn confirm_options(&mut self, key: OpKey, partition: PartitionSlot) -> bool {
        let row = &self.cache.queue_of(partition).row;
        if !self.is_store_shared() || self.ops[key].confirmed.contains(&row.id) {
            return true;
        }
        let (tenant, name) = (row.tenant, Arc::clone(&row.name));
        // If the queue is gone, the store skips whatever is written to it.
        !matches!(self.confirm_queue(key, tenant, &name), Resolution::Pending)
    }

    /// Counts a round of reads. Returns whether an operation that has found messages may still wait for more.
    pub(crate) fn begin_read_round(&mut self, key: OpKey) -> bool {
        let op = &mut self.ops[key];
        op.rounds += 1;
        op.rounds <= READ_ROUNDS_MAX
    }

    /// Whether the store has told an operation that something does not exist.
    pub(crate) fn is_absent(&self, key: OpKey, load: &Load) -> bool {
        self.ops[key].absent.contains(load)
    }

    /// Finds a queue by name in the cache, or starts reading it. With `make`, creates it if it does not exist.
    pub(crate) fn resolve_queue(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        name: &Arc<str>,
        make: bool,
    ) -> Resolution<QueueSlot> {
        if let Some(queue) = self.cache.queue(tenant, name) {
            self.hold_queue(key, queue);
            return Resolution::Found(queue);
        }
        let load = Load::Queue { tenant, name: Arc::clone(name) };
        if !self.is_absent(key, &load) {
            self.need(key, load);
            return Resolution::Pending;
        }
        if !make {
            return Resolution::Absent;
        }
        self.create_queue(key, tenant, name, QueueOptions::implicit());
        Resolution::Pending
    }

    /// Finds a queue by name, as the store has had it since the operation came. It is never created.
    pub(crate) fn confirm_queue(&mut self, key: OpKey, tenant: TenantId, name: &Arc<str>) -> Resolution<QueueSlot> {
        let load = Load::Queue { tenant, name: Arc::clone(name) };
        if self.is_absent(key, &load) {
            return Resolution::Absent;
        }
        let is_confirmed =
            |queue: &QueueSlot| !self.is_store_shared() || self.ops[key].confirmed.contains(&self.cache[*queue].row.id);
        if let Some(queue) = self.cache.queue(tenant, name).filter(is_confirmed) {
            self.hold_queue(key, queue);
            return Resolution::Found(queue);
        }
        self.need(key, load);
        Resolution::Pending
    }

    /// Finds the queue with this name, if it has this id. It is never created.
    pub(crate) fn resolve_queue_with_id(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        name: &Arc<str>,
        id: QueueId,
    ) -> Resolution<QueueSlot> {
        if let Some(queue) = self.cache.queue(tenant, name).filter(|&queue| self.cache[queue].row.id == id) {
            self.hold_queue(key, queue);
            return Resolution::Found(queue);
        }
        // A cached queue may be one that another broker has replaced with the wanted one.
        match self.confirm_queue(key, tenant, name) {
            Resolution::Pending => Resolution::Pending,
            Resolution::Found(_) | Resolution::Absent => Resolution::Absent,
        }
    }

    /// Creates a queue unless it exists, and makes the operation wait for that. Returns the id that a new queue gets, or
    /// `None` if another operation is creating it already.
    pub(crate) fn create_queue(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        name: &Arc<str>,
        options: QueueOptions,
    ) -> Option<QueueId> {
        let wait = Wait::CreateQueue(tenant, Arc::clone(name));
        let id = self.ops.wait(key, wait.clone()).then(|| self.new_id())?;
        let (namespace, task) = namespace_and_task(name);
        let (name, namespace, task) = (Arc::clone(name), namespace.into(), task.into());
        self.jobs.queue_create(self.ops[key].class, wait, Create::Queue { id, tenant, name, namespace, task, options });
        Some(id)
    }

    /// Finds a partition by name in the cache, or starts reading it. With `make`, creates it if it does not exist.
    pub(crate) fn resolve_partition(
        &mut self,
        key: OpKey,
        queue: QueueSlot,
        name: &Arc<str>,
        make: bool,
    ) -> Resolution<PartitionSlot> {
        if let Some(partition) = self.cache.partition(queue, name) {
            self.hold_partition(key, partition);
            return Resolution::Found(partition);
        }
        let (id, complete) = (self.cache[queue].row.id, self.cache[queue].is_complete());
        let load = Load::Partition { queue: id, name: Arc::clone(name) };
        // Another broker may have created it since the queue was read. The attempt to create it will tell.
        let absent = self.is_absent(key, &load) || make && complete;
        if !absent {
            self.need(key, load);
            return Resolution::Pending;
        }
        if !make {
            return Resolution::Absent;
        }
        let wait = Wait::CreatePartition(id, Arc::clone(name));
        if self.ops.wait(key, wait.clone()) {
            let create = Create::Partition { id: self.new_id(), queue: id, name: Arc::clone(name) };
            self.jobs.queue_create(self.ops[key].class, wait, create);
        }
        Resolution::Pending
    }

    /// Finds a queue's group by name, and adds it to the cache if necessary. It may not be registered yet.
    pub(crate) fn group_of(&mut self, queue: QueueSlot, name: &Arc<str>) -> GroupSlot {
        if let Some(&group) = self.cache[queue].groups.get(name) {
            return group;
        }
        let group = self.groups.insert(Group::new(queue, Arc::clone(name), self.cache[queue].lacks_groups));
        self.groups[group].changed_by = self.cache[queue].groups_changed_by;
        if self.shelving.is_some() {
            self.groups[group].spans.enable_shelves();
        }
        self.cache[queue].groups.insert(Arc::clone(name), group);
        self.recount_group(group);
        group
    }

    /// Finds a queue's group for an operation. Returns `None` while its registration is being read.
    pub(crate) fn resolve_group(&mut self, key: OpKey, queue: QueueSlot, name: &Arc<str>) -> Option<GroupSlot> {
        let group = self.group_of(queue, name);
        self.groups[group].eviction_state.hold(key, &self.ops);
        if self.groups[group].is_row_unread {
            self.need(key, Load::Group { queue: self.cache[queue].row.id, group: Arc::clone(name) });
            return None;
        }
        Some(group)
    }

    /// A load as the store gets it: with the limit that suits the partition's segments.
    pub(crate) fn with_limit(&self, mut load: Load) -> Load {
        if let Load::Segments { partition, limit, .. } = &mut load
            && let Some(key) = self.cache.partition_by_id(*partition)
        {
            *limit = self.cache[key].load_limit.min(*limit);
        }
        load
    }

    /// Finds the queue of a tenant's partition in the cache, or starts reading it.
    pub(crate) fn resolve_queue_of(&mut self, key: OpKey, tenant: TenantId, id: PartitionId) -> Resolution<QueueSlot> {
        let load = Load::PartitionById(id);
        if self.is_absent(key, &load) {
            return Resolution::Absent;
        }
        let Some(partition) = self.cache.partition_by_id(id) else {
            self.need(key, load);
            return Resolution::Pending;
        };
        self.hold_partition(key, partition);
        let queue = self.cache[partition].queue;
        if self.cache[queue].row.tenant == tenant { Resolution::Found(queue) } else { Resolution::Absent }
    }

    /// Reads something for one operation alone, which waits for it.
    pub(crate) fn read_own(&mut self, key: OpKey, load: Load) {
        if self.ops.wait(key, Wait::Own(key)) {
            self.start(Job::Own(key, load.clone()), Work::Load(load));
        }
    }
}

/// The index of the newest segment that begins below an offset.
pub(crate) fn newest_below(partition: PartitionId, below: u64) -> Load {
    Load::Indexes { partition, since_us: i64::MAX, below }
}
