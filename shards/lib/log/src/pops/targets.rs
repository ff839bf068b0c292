//! Finds where a pop takes messages from, and registers its group there if the group is new.

use std::{mem, sync::Arc};

use queen_model::{
    id::QueueId,
    request::{Conflation, Scope, Skipped, Start},
    row::{Failures, GroupRow, QUEUE_MODE},
    store::{Create, Load},
};

use super::{
    PopOp,
    first_pops::{Earlier, TRUSTED_US, TRUSTED_WITHOUT_QUEUE_US},
};
use crate::{
    Core, Feature, GroupSlot, OpKey, PartitionSlot, QueueSlot, Resolution, Wait,
    groups::{CursorState, Scan},
    picker::Position,
    rows::ReadFor,
    writes::WritePurpose,
};

/// Where a pop takes messages from.
pub(crate) enum Targets {
    /// The groups of queues.
    Groups,
    /// One partition.
    One(GroupSlot, PartitionSlot),
    /// No queue or partition has the name.
    Absent,
    /// The queue with this name is missing, and the client may not create it.
    Forbidden(Arc<str>),
    /// Something is being read or created.
    Pending,
}

impl<F: Feature> Core<F> {
    /// Finds the queues or the partition that a pop takes messages from. If the group is new, registers it.
    pub(crate) fn targets(&mut self, key: OpKey, pop: &mut PopOp) -> Targets {
        let tenant = pop.request.tenant;
        // Those of an earlier step may be gone by now.
        pop.groups.clear();
        match pop.request.scope.clone() {
            Scope::Partition(queue, partition) => {
                let queue = match self.resolve_queue(key, tenant, &queue, false) {
                    Resolution::Found(queue) => queue,
                    Resolution::Pending => return Targets::Pending,
                    Resolution::Absent => return self.absent(key, pop),
                };
                let partition = match self.resolve_partition(key, queue, &partition, false) {
                    Resolution::Found(partition) => partition,
                    Resolution::Pending => return Targets::Pending,
                    Resolution::Absent => return self.absent(key, pop),
                };
                if self.reread_partition(key, partition, ReadFor::Group(&pop.request.group)) {
                    return Targets::Pending;
                }
                let Some(group) = self.resolve_group(key, queue, &pop.request.group) else { return Targets::Pending };
                self.register_queue_mode(group);
                pop.groups = vec![group];
                if !self.create_pinned_cursor(key, pop, group, partition) {
                    return Targets::Pending;
                }
                self.set_conflation(pop, group);
                Targets::One(group, partition)
            }
            Scope::Queue(name) => {
                let may_create = !pop.request.clearance.is_limited()
                    || self.cache.queue(tenant, &name).is_none() && pop.request.clearance.may_create(&name);
                let may_create = may_create && self.terms(key).is_none_or(|terms| !terms.must_exist);
                let queue = match self.resolve_queue(key, tenant, &name, may_create) {
                    Resolution::Found(queue) => queue,
                    Resolution::Pending => return Targets::Pending,
                    Resolution::Absent => return Targets::Forbidden(name),
                };
                if self.prepare_group(key, pop, queue) { Targets::Groups } else { Targets::Pending }
            }
            Scope::Discover { .. } => {
                if !self.store_first_pop(key, pop, TRUSTED_US) {
                    return Targets::Pending;
                }
                let Some(queues) = self.discover(key, pop) else { return Targets::Pending };
                let mut prepared = true;
                for queue in queues {
                    if self.may_read(queue, &pop.request.clearance) {
                        prepared &= self.prepare_group(key, pop, queue);
                    }
                }
                match (prepared, pop.groups.is_empty()) {
                    (false, _) => Targets::Pending,
                    (true, true) => self.absent(key, pop),
                    (true, false) => {
                        self.keep_listing(pop);
                        Targets::Groups
                    }
                }
            }
        }
    }

    /// The targets of a pop whose partition or queues do not exist.
    fn absent(&mut self, key: OpKey, pop: &PopOp) -> Targets {
        if self.store_first_pop(key, pop, TRUSTED_WITHOUT_QUEUE_US) { Targets::Absent } else { Targets::Pending }
    }

    /// Registers a pop's group on a queue, and begins its scan. Returns `false` while that is in progress.
    fn prepare_group(&mut self, key: OpKey, pop: &mut PopOp, queue: QueueSlot) -> bool {
        let Some(group) = self.resolve_group(key, queue, &pop.request.group) else { return false };
        self.register_queue_mode(group);
        if self.groups[group].row.is_none() {
            let group = (self.cache[queue].row.id, Arc::clone(&pop.request.group));
            let start = pop.request.start.unwrap_or(self.config.default_start);
            self.register_group(key, group, (start, pop.arrived_us), pop.request.conflation.unwrap_or(false));
            return false;
        }
        let skips = self.groups[group].start_us() > 0;
        let is_first_sweep = self.groups[group].scan.get_or_insert_with(Scan::new).unread.is_first_sweep();
        // The pop that registers a group is told what that skips in all partitions.
        if is_first_sweep && skips && pop.registered.contains(&self.cache[queue].row.id) {
            self.read_page(key, group);
            return false;
        }
        self.set_conflation(pop, group);
        pop.groups.push(group);
        true
    }

    /// Registers a group on a queue for an operation that came at `arrived_us`, and makes it wait for that.
    pub(crate) fn register_group(
        &mut self,
        key: OpKey,
        (id, name): (QueueId, Arc<str>),
        (start, arrived_us): (Start, Option<i64>),
        conflation: bool,
    ) {
        let wait = Wait::CreateGroup(id, Arc::clone(&name));
        if self.ops.wait(key, wait.clone()) {
            let (mode, from_us) = match start {
                Start::All => ("all", Some(0)),
                // Pushes that were answered before the pop came have this timestamp at most. Messages that arrive
                // while the group is being registered count as new.
                Start::New => ("new", arrived_us.map(|arrived_us| arrived_us + 1)),
                Start::From(from_us) => ("timestamp", Some(from_us)),
            };
            let create = Create::Group { queue: id, group: name, mode: mode.into(), from_us, conflation };
            self.jobs.queue_create(self.ops[key].class, wait, create);
        }
    }

    /// Queue mode needs no registration, because it always starts at the oldest message.
    fn register_queue_mode(&mut self, group: GroupSlot) {
        let group = &mut self.groups[group];
        if &*group.name == QUEUE_MODE && group.row.is_none() {
            let name = Arc::clone(&group.name);
            group.row = Some(GroupRow {
                group: name,
                mode: "all".into(),
                from_us: 0,
                created_us: 0,
                conflation: false,
                is_paused: false,
            });
        }
    }

    /// Creates the cursor of an unregistered group in a partition that is new to it. Returns `false` while that is in
    /// progress.
    fn create_pinned_cursor(
        &mut self,
        key: OpKey,
        pop: &mut PopOp,
        group: GroupSlot,
        partition: PartitionSlot,
    ) -> bool {
        if self.is_open(group, partition) {
            return true;
        }
        if self.groups[group].is_busy(partition) {
            self.ops.wait(key, Wait::Cursor(group, partition));
            return false;
        }
        let row = &self.cache[partition];
        let known = self.groups[group].cursor_state(partition);
        let is_new = !matches!(known, CursorState::Row(_)) && self.groups[group].row.is_none();
        let is_shared = self.config.refresh_intervals_us.is_some();
        // Another broker may have registered the group, and so chosen its start in every partition.
        let groups = (is_new && is_shared && !mem::replace(&mut pop.has_read_groups, true))
            .then(|| Load::Group { queue: self.cache[row.queue].row.id, group: Arc::clone(&pop.request.group) });
        let cursor = matches!(known, CursorState::Unread).then(|| self.cursor_load(group, partition));
        if groups.is_some() || cursor.is_some() {
            groups.into_iter().chain(cursor).for_each(|load| self.need(key, load));
            return false;
        }
        if !is_new {
            return true;
        }
        let mut start = pop.request.start.unwrap_or(self.config.default_start);
        if start == Start::New && row.stable() > row.log_start {
            match self.earlier_pop(key, pop) {
                Earlier::Unasked => return false,
                Earlier::Never => {}
                Earlier::At(first_us) => start = Start::From(first_us + 1),
            }
        }
        let row = &self.cache[partition];
        let next = match (start, known) {
            (_, CursorState::Absent { start: Some(start) }) => start,
            (Start::All, _) => row.log_start,
            // The group waited before the partition existed, so every message in it is new.
            (Start::New, _) if pop.awaited_creation => row.log_start,
            (Start::New, _) => row.stable(),
            (Start::From(stamp_us), _) => {
                self.need(key, Load::OffsetAt { partition: row.id, stamp_us });
                return false;
            }
        };
        if !self.can_plan_writes() {
            self.ops.stall(key);
            return false;
        }
        let older = next.min(row.readable_end()).saturating_sub(row.log_start);
        let skipped = if pop.request.start.is_none() { older } else { 0 };
        let after = Position {
            version: self.new_version(),
            next,
            run_end: next,
            lease: None,
            failures: Failures::default(),
            consumed: 0,
        };
        self.ops.wait(key, Wait::Cursor(group, partition));
        self.plan_cursor(group, partition, None, after, None, WritePurpose::Start { op: key, skipped });
        false
    }

    /// Counts what a pop's group skips on the queues on which the pop has just registered it.
    pub(crate) fn count_skipped(&mut self, pop: &mut PopOp) {
        for queue in mem::take(&mut pop.registered) {
            let Some(queue) = self.cache.queue_by_id(queue) else { continue };
            let key = self.group_of(queue, &pop.request.group);
            let skipped = self.groups[key].scan.as_ref().map_or(0, |scan| scan.skipped);
            pop.skipped += skipped;
            self.report_skipped(key, skipped);
        }
    }

    /// Reports to the caller how many messages a new group skips, if there are any.
    pub(crate) fn report_skipped(&mut self, group: GroupSlot, messages: u64) {
        if messages > 0 {
            let group = &self.groups[group];
            let queue = &self.cache[group.queue].row;
            self.reports.meters().skipped(queue, messages, self.mono_us);
            let (queue, tenant) = (Arc::clone(&queue.name), queue.tenant);
            self.reports.add_skipped(Skipped { tenant, queue, group: Arc::clone(&group.name), messages });
        }
    }

    fn set_conflation(&self, pop: &mut PopOp, group: GroupSlot) {
        let conflates = self.groups[group].row.as_ref().is_some_and(|row| row.conflation);
        pop.conflation = match (conflates, pop.request.conflation) {
            (conflates, Some(asked)) if conflates != asked => Conflation::Conflict,
            (true, _) => Conflation::Yes,
            (false, _) => Conflation::No,
        };
    }
}
