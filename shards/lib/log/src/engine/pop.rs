//! Pop: finds the partitions with messages for a group, and claims messages in them.
//!
//! A pop checks as many candidates as it may claim before it claims any. So everything that is missing is read at once,
//! and the batch is filled in the order of the candidates.

use std::{collections::VecDeque, sync::Arc};

use super::{
    Log, Resolution, StepResult,
    ack::CursorRef,
    attempts::Allowance,
    batch::{CursorPlan, PopPlan, RunPlan, WritePurpose},
    first_read::FirstRead,
    group::{Availability, CursorState, Position, Scan},
    op::{Kind, OpKey, PopOp, Wait},
    table::{GroupSlot, PartitionSlot, QueueSlot},
};
use crate::{
    request::{Answer, Conflation, PopRequest, Popped, Run, Scope, Skipped, Slice, Start},
    row::{Failures, GroupRow, QUEUE_MODE},
    segment::Format,
    store::{Create, LeaseWrite, Load},
};

/// Size in bytes of the stored segments that one request reads.
pub(super) const LOAD_BYTES: u32 = 1024 * 1024;

/// Messages that a pop can claim in one partition.
struct Claim {
    group: GroupSlot,
    partition: PartitionSlot,
    position: Option<Position>,
    /// The first offset of the run.
    next: u64,
    end: u64,
    slices: Vec<Slice>,
    messages: u64,
    bytes: usize,
}

/// How a pop claims messages.
#[derive(Clone, Copy)]
struct ClaimOptions {
    auto_ack: bool,
    lease_s: Option<i64>,
}

/// The result of checking a candidate.
#[expect(clippy::large_enum_variant, reason = "it lives on the stack, between a check and its caller")]
enum CandidateCheck {
    Claim(Claim),
    Nothing,
    /// Something is being read.
    Pending,
}

/// What a pop may still claim.
struct PopBudget {
    partitions: usize,
    messages: u64,
    bytes: usize,
    /// Room for what the answer says about each message besides its payload.
    metadata_bytes: usize,
    wait_for_more: bool,
}

/// The metadata of an answer may be this many times as large as its payloads may be, or the minimum if that is more.
const METADATA_FACTOR: usize = 4;
const METADATA_BYTES_MIN: usize = 8 * 1024 * 1024;

/// The size of a message's metadata without the names of its partition and its group.
const MESSAGE_METADATA_BYTES: usize = 256;

impl PopBudget {
    fn is_left(&self) -> bool {
        self.partitions > 0 && self.messages > 0 && self.bytes > 0 && self.metadata_bytes > 0
    }
}

/// The messages to take from a partition, and the limits.
pub(super) struct ReadRange {
    pub(super) from: u64,
    pub(super) messages: u64,
    pub(super) bytes: usize,
    /// Messages with a later timestamp are not visible yet.
    pub(super) stamped_until_us: i64,
    /// Whether to wait for uncached segments even if there are messages without them. If there are none, they are read
    /// in any case.
    pub(super) wait_for_more: bool,
}

/// Where a pop takes messages from.
enum Targets {
    /// The groups of queues.
    Groups,
    /// One partition.
    One(GroupSlot, PartitionSlot),
    /// No queue or partition has the name.
    Absent,
    /// Something is being read or created.
    Pending,
}

impl PopOp {
    pub(super) fn new(request: PopRequest) -> Self {
        Self {
            request,
            groups: Vec::new(),
            discovered: None,
            arrived_us: None,
            first_read: FirstRead::Pending,
            linger_until_us: None,
            refreshed: false,
            has_read_groups: false,
            awaited_creation: false,
            listed: false,
            conflation: Conflation::No,
            registered: Vec::new(),
            skipped: 0,
        }
    }

    /// An answer without messages.
    pub(super) fn empty(&self) -> Popped {
        Popped {
            tenant: self.request.tenant,
            group: Arc::clone(&self.request.group),
            conflation: self.conflation,
            skipped: self.skipped,
            ..Popped::default()
        }
    }
}

impl<T: Copy> Log<T> {
    pub(super) fn step_pop(&mut self, key: OpKey, pop: &mut PopOp) -> StepResult {
        if self.pops_paused {
            return StepResult::Answer(Answer::Popped(Popped { paused: true, ..pop.empty() }));
        }
        let now_us = self.now_us();
        pop.arrived_us.get_or_insert(now_us);
        if pop.request.yields_to_kafka
            && let Some(step) = self.yield_to_kafka(key, pop.request.tenant, &pop.request.group)
        {
            return step;
        }
        let one = match self.targets(key, pop) {
            Targets::Pending => return StepResult::Pending,
            Targets::Absent => return self.found_nothing(key, pop, None),
            Targets::One(group, partition) => Some((group, partition)),
            Targets::Groups => None,
        };
        let mut claims = Vec::new();
        // The newest message may have been written by another broker.
        if (self.conflates_any(&pop.groups) || !pop.registered.is_empty())
            && self.refresh_once(key, &mut pop.refreshed, &[])
        {
            return StepResult::Pending;
        }
        self.count_skipped(pop);
        let wait_for_more = self.may_wait_for_more(key);
        let mut budget = PopBudget {
            partitions: if wait_for_more { pop.request.partitions as usize } else { 1 },
            messages: u64::from(pop.request.batch),
            bytes: self.config.answer_bytes_max,
            metadata_bytes: self.metadata_bytes_max(),
            wait_for_more,
        };
        if let Some((group, partition)) = one {
            if let CandidateCheck::Claim(claim) = self.check_candidate(key, group, partition, &budget) {
                claims.push(claim);
            }
        } else {
            for index in 0..pop.groups.len() {
                let group = pop.groups[index];
                self.check_group(key, group, &mut claims, &mut budget);
            }
        }
        if self.ops[key.slot].waits > 0 {
            return StepResult::Pending;
        }
        if claims.is_empty() {
            return self.found_nothing(key, pop, one);
        }
        let messages: u64 = claims.iter().map(|claim| claim.messages).sum();
        if messages < u64::from(pop.request.batch)
            && pop.request.batch > 1
            && self.should_linger(key, pop, claims[0].group)
        {
            return self.park(key, pop, one);
        }
        if !self.can_plan_writes() {
            return StepResult::Stalled;
        }
        let options = ClaimOptions { auto_ack: pop.request.auto_ack, lease_s: pop.request.lease_s };
        self.claim(key, options, claims);
        StepResult::Pending
    }

    /// Finds the queues or the partition that a pop takes messages from. If the group is new, registers it. Has its
    /// candidates read.
    fn targets(&mut self, key: OpKey, pop: &mut PopOp) -> Targets {
        let tenant = pop.request.tenant;
        // Those of an earlier step may be gone by now.
        pop.groups.clear();
        match pop.request.scope.clone() {
            Scope::Partition(queue, partition) => {
                let queue = match self.resolve_queue(key, tenant, &queue, false) {
                    Resolution::Found(queue) => queue,
                    Resolution::Pending => return Targets::Pending,
                    Resolution::Absent => return Targets::Absent,
                };
                let partition = match self.resolve_partition(key, queue, &partition, false) {
                    Resolution::Found(partition) => partition,
                    Resolution::Pending => return Targets::Pending,
                    Resolution::Absent => return Targets::Absent,
                };
                if self.reread_partition(key, partition) {
                    return Targets::Pending;
                }
                let group = self.group_of(queue, &pop.request.group);
                self.register_queue_mode(group);
                pop.groups = vec![group];
                if !self.create_pinned_cursor(key, pop, group, partition) {
                    return Targets::Pending;
                }
                self.set_conflation(pop, group);
                Targets::One(group, partition)
            }
            Scope::Queue(queue) => {
                let Resolution::Found(queue) = self.resolve_queue(key, tenant, &queue, true) else {
                    return Targets::Pending;
                };
                if self.prepare_group(key, pop, queue) { Targets::Groups } else { Targets::Pending }
            }
            Scope::Discover { namespace, task } => {
                let Some(queues) = pop.discovered.clone() else {
                    self.need(key, Load::Discover { tenant, namespace, task });
                    return Targets::Pending;
                };
                let mut prepared = true;
                for id in queues {
                    if let Some(queue) = self.cache.queue_by_id(id) {
                        prepared &= self.prepare_group(key, pop, queue);
                    }
                }
                match (prepared, pop.groups.is_empty()) {
                    (false, _) => Targets::Pending,
                    (true, true) => Targets::Absent,
                    (true, false) => Targets::Groups,
                }
            }
        }
    }

    /// Registers a pop's group on a queue, and has its candidates read. Returns `false` while that is in progress.
    fn prepare_group(&mut self, key: OpKey, pop: &mut PopOp, queue: QueueSlot) -> bool {
        let group = self.group_of(queue, &pop.request.group);
        self.register_queue_mode(group);
        if self.groups[group].row.is_none() {
            let id = self.cache.queues[queue].row.id;
            let name = Arc::clone(&pop.request.group);
            let wait = Wait::CreateGroup(id, Arc::clone(&name));
            if self.wait(key, wait.clone()) {
                let (mode, from_us) = match pop.request.start.unwrap_or(self.config.default_start) {
                    Start::All => ("all", Some(0)),
                    // Pushes that were answered before the pop came have this timestamp at most. Messages that arrive
                    // while the group is being registered count as new.
                    Start::New => ("new", pop.arrived_us.map(|arrived_us| arrived_us + 1)),
                    Start::From(from_us) => ("timestamp", Some(from_us)),
                };
                let conflation = pop.request.conflation.unwrap_or(false);
                let create = Create::Group { queue: id, group: name, mode: mode.into(), from_us, conflation };
                self.creates.push((wait, create));
            }
            return false;
        }
        if self.groups[group].scan != Scan::Done {
            self.scan(group);
            self.wait(key, Wait::Scan(group));
            return false;
        }
        self.set_conflation(pop, group);
        pop.groups.push(group);
        true
    }

    /// Queue mode needs no registration, because it always starts at the oldest message.
    fn register_queue_mode(&mut self, group: GroupSlot) {
        let group = &mut self.groups[group];
        if &*group.name == QUEUE_MODE && group.row.is_none() {
            let name = Arc::clone(&group.name);
            group.row =
                Some(GroupRow { group: name, mode: "all".into(), from_us: 0, created_us: 0, conflation: false });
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
        if self.groups[group].is_busy(partition) {
            self.wait(key, Wait::Cursor(group, partition));
            return false;
        }
        let row = &self.cache.partitions[partition];
        let known = self.groups[group].cursor_state(partition);
        let is_new = !matches!(known, CursorState::Row(_)) && self.groups[group].row.is_none();
        let is_shared = self.config.refresh_intervals_us.is_some();
        // Another broker may have registered the group, and so chosen its start in every partition.
        let groups = (is_new && is_shared && !std::mem::replace(&mut pop.has_read_groups, true)).then(|| {
            let queue = &self.cache.queues[row.queue].row;
            Load::Queue { tenant: queue.tenant, name: Arc::clone(&queue.name) }
        });
        let cursor = matches!(known, CursorState::Unread)
            .then(|| Load::Cursor { partition: row.id, group: Arc::clone(&self.groups[group].name) });
        if groups.is_some() || cursor.is_some() {
            groups.into_iter().chain(cursor).for_each(|load| self.need(key, load));
            return false;
        }
        if !is_new {
            return true;
        }
        let next = match (pop.request.start.unwrap_or(self.config.default_start), known) {
            (_, CursorState::Absent { start: Some(start) }) => start,
            (Start::All, _) => row.log_start,
            // The group waited before the partition existed, so every message in it is new.
            (Start::New, _) if pop.awaited_creation => row.log_start,
            (Start::New, _) => row.next,
            (Start::From(stamp_us), _) => {
                self.need(key, Load::OffsetAt { partition: row.id, stamp_us });
                return false;
            }
        };
        if !self.can_plan_writes() {
            self.stalled.push(key);
            return false;
        }
        let skipped = if pop.request.start.is_none() { next - row.log_start } else { 0 };
        let after = Position {
            version: self.new_version(),
            next,
            run_end: next,
            lease: None,
            failures: Failures::default(),
            consumed: 0,
        };
        self.wait(key, Wait::Cursor(group, partition));
        self.plan_cursor(group, partition, None, after, None, WritePurpose::Start { op: key, skipped });
        false
    }

    /// Counts what a pop's group skips on the queues on which the pop has just registered it.
    fn count_skipped(&mut self, pop: &mut PopOp) {
        for queue in std::mem::take(&mut pop.registered) {
            let Some(queue) = self.cache.queue_by_id(queue) else { continue };
            let key = self.group_of(queue, &pop.request.group);
            let group = &self.groups[key];
            let from_us = group.row.as_ref().map_or(0, |row| row.from_us);
            let partitions = self.cache.partitions_of(queue).into_iter().filter(|&partition| {
                // Where it has a cursor, it was created by a pop of that partition.
                !matches!(group.cursor_state(partition), CursorState::Row(_))
            });
            let skipped = partitions.map(|partition| {
                let row = &self.cache.partitions[partition];
                let start = group.start(row).unwrap_or_else(|| row.cached_offset_at(from_us));
                start.saturating_sub(row.log_start)
            });
            let skipped = skipped.sum();
            pop.skipped += skipped;
            self.report_skipped(key, skipped);
        }
    }

    /// Reports to the caller how many messages a new group skips, if there are any.
    pub(super) fn report_skipped(&mut self, group: GroupSlot, messages: u64) {
        if messages > 0 {
            let group = &self.groups[group];
            let queue = &self.cache.queues[group.queue].row;
            let (queue, tenant) = (Arc::clone(&queue.name), queue.tenant);
            self.skipped.push(Skipped { tenant, queue, group: Arc::clone(&group.name), messages });
        }
    }

    fn conflates_any(&self, groups: &[GroupSlot]) -> bool {
        groups.iter().any(|&group| self.groups[group].row.as_ref().is_some_and(|row| row.conflation))
    }

    fn set_conflation(&self, pop: &mut PopOp, group: GroupSlot) {
        let conflates = self.groups[group].row.as_ref().is_some_and(|row| row.conflation);
        pop.conflation = match (conflates, pop.request.conflation) {
            (conflates, Some(asked)) if conflates != asked => Conflation::Conflict,
            (true, _) => Conflation::Yes,
            (false, _) => Conflation::No,
        };
    }

    fn check_group(&mut self, key: OpKey, group: GroupSlot, claims: &mut Vec<Claim>, budget: &mut PopBudget) {
        self.groups[group].tidy();
        let mut at = 0;
        while budget.is_left() && at < self.groups[group].ready.len() {
            let partition = self.groups[group].ready[at];
            at += 1;
            if !self.groups[group].is_ready(partition) {
                continue;
            }
            match self.check_candidate(key, group, partition, budget) {
                CandidateCheck::Claim(claim) => {
                    budget.partitions -= 1;
                    budget.messages -= claim.messages.min(budget.messages);
                    budget.bytes = budget.bytes.saturating_sub(claim.bytes);
                    let metadata_bytes = claim.messages as usize * self.metadata_bytes(group, partition);
                    budget.metadata_bytes = budget.metadata_bytes.saturating_sub(metadata_bytes);
                    claims.push(claim);
                }
                CandidateCheck::Pending => budget.partitions -= 1,
                CandidateCheck::Nothing => {}
            }
        }
    }

    fn check_candidate(
        &mut self,
        key: OpKey,
        group: GroupSlot,
        partition: PartitionSlot,
        budget: &PopBudget,
    ) -> CandidateCheck {
        let now_us = self.now_us();
        let row = &self.cache.partitions[partition];
        let queue = &self.cache.queues[row.queue];
        let availability = self.groups[group].availability(partition, row, queue, now_us);
        if availability != Availability::Now {
            self.groups[group].update_candidate(partition, availability);
            self.set_group_timer(group);
            return CandidateCheck::Nothing;
        }
        if self.reread_partition(key, partition) {
            return CandidateCheck::Pending;
        }
        let row = &self.cache.partitions[partition];
        let queue = &self.cache.queues[row.queue];
        let (id, log_start, end) = (row.id, row.log_start, row.next);
        let (position, next) = match self.groups[group].cursor_state(partition) {
            CursorState::Unread => {
                let name = Arc::clone(&self.groups[group].name);
                self.need(key, Load::Cursor { partition: id, group: name });
                return CandidateCheck::Pending;
            }
            // The partition is available, so its lease has expired if it has one.
            CursorState::Row(position) => (Some(position.expired()), position.next),
            CursorState::Absent { start } => match start.or_else(|| self.groups[group].start(row)) {
                Some(start) => (None, start),
                None => {
                    let stamp_us = self.groups[group].row.as_ref().map_or(0, |row| row.from_us);
                    self.need(key, Load::OffsetAt { partition: id, stamp_us });
                    return CandidateCheck::Pending;
                }
            },
        };
        let next = next.max(log_start);
        if next >= end {
            self.evaluate_or_drop(group, partition);
            return CandidateCheck::Nothing;
        }
        let conflates = self.groups[group].row.as_ref().is_some_and(|row| row.conflation);
        // Without a delay, every stored message is visible, even if its timestamp is ahead of the time as known here.
        let delayed_s = queue.row.options.delayed_s;
        let stamped_until_us = if delayed_s == 0 { i64::MAX } else { now_us - delayed_s * 1_000_000 };
        let from = if conflates { end - 1 } else { next };
        if let Some(hole) = row.segment(from).filter(|cached| cached.segment.hole().is_some()) {
            self.pass_hole(key, group, partition, position, &Arc::clone(&hole.segment));
            return CandidateCheck::Pending;
        }
        let allowance = position.map(|position| position.allowance(&queue.row.options, from));
        let messages =
            budget.messages.min(budget.metadata_bytes.div_ceil(self.metadata_bytes(group, partition)) as u64);
        let range = ReadRange {
            from,
            messages: match allowance {
                None => messages,
                Some(Allowance::Messages(allowed)) => messages.min(allowed),
                Some(Allowance::UsedUp) => 1,
            },
            bytes: budget.bytes,
            stamped_until_us,
            wait_for_more: budget.wait_for_more,
        };
        let Some((slices, bytes)) = self.slices(key, partition, &range) else { return CandidateCheck::Pending };
        let Some(last) = slices.last() else {
            // Either the message is not visible yet, which only the segment could tell, or the segment cannot be
            // decoded.
            self.evaluate_or_drop(group, partition);
            return CandidateCheck::Nothing;
        };
        if let (Some(position), Some(Allowance::UsedUp)) = (position, allowance) {
            self.give_up(key, CursorRef { group, partition, position }, from);
            return CandidateCheck::Pending;
        }
        let end = last.to;
        let messages = slices.iter().map(|slice| slice.to - slice.from).sum();
        CandidateCheck::Claim(Claim { group, partition, position, next, end, slices, messages, bytes })
    }

    fn metadata_bytes_max(&self) -> usize {
        self.config.answer_bytes_max.saturating_mul(METADATA_FACTOR).max(METADATA_BYTES_MIN)
    }

    /// The size of the metadata of each message that a group gets from a partition.
    fn metadata_bytes(&self, group: GroupSlot, partition: PartitionSlot) -> usize {
        MESSAGE_METADATA_BYTES + self.groups[group].name.len() + self.cache.partitions[partition].name.len()
    }

    fn evaluate_or_drop(&mut self, group: GroupSlot, partition: PartitionSlot) {
        let now_us = self.now_us();
        let row = &self.cache.partitions[partition];
        let availability = match self.groups[group].availability(partition, row, &self.cache.queues[row.queue], now_us)
        {
            Availability::Now => Availability::Nothing,
            later => later,
        };
        self.groups[group].update_candidate(partition, availability);
        self.set_group_timer(group);
    }

    /// Takes messages of a partition from the cache: at least one if there is one, however large. Returns them with
    /// their size in bytes, or `None` while segments are being read.
    pub(super) fn slices(
        &mut self,
        key: OpKey,
        partition: PartitionSlot,
        range: &ReadRange,
    ) -> Option<(Vec<Slice>, usize)> {
        let row = &self.cache.partitions[partition];
        let (mut offset, mut left, mut bytes) = (range.from, range.messages, 0);
        let mut slices = Vec::new();
        while offset < row.next && left > 0 && (bytes < range.bytes || slices.is_empty()) {
            let Some(cached) = row.segment(offset) else {
                let load = Load::Segments { partition: row.id, from: offset, max_bytes: LOAD_BYTES };
                if self.is_absent(key, &load) || !range.wait_for_more && !slices.is_empty() {
                    break;
                }
                self.need(key, load);
                return None;
            };
            let segment = &cached.segment;
            if segment.stamp_us > range.stamped_until_us {
                break;
            }
            if segment.hole().is_some() {
                // The slices are consecutive, so they end at a hole or begin behind it.
                if !slices.is_empty() {
                    break;
                }
                offset = segment.next();
                continue;
            }
            let mut to = segment.next().min(offset.saturating_add(left));
            while to > offset + 1 && bytes + segment.bytes_between(offset, to) > range.bytes {
                to = offset + (to - offset).div_ceil(2);
            }
            let size = segment.bytes_between(offset, to);
            if bytes + size > range.bytes && !slices.is_empty() {
                break;
            }
            bytes += size;
            left -= to - offset;
            slices.push(Slice { segment: Arc::clone(segment), from: offset, to });
            offset = to;
        }
        for slice in &slices {
            self.cache.touch(partition, (Format::Records, slice.segment.base));
        }
        Some((slices, bytes))
    }

    fn claim(&mut self, key: OpKey, options: ClaimOptions, claims: Vec<Claim>) {
        let lease_id = (!options.auto_ack).then(|| self.new_id());
        let mut runs = Vec::with_capacity(claims.len());
        for claim in claims {
            let row = &self.cache.partitions[claim.partition];
            let queue = &self.cache.queues[row.queue].row;
            let lease_s = options.lease_s.unwrap_or(queue.options.lease_s);
            let for_us = lease_s.saturating_mul(1_000_000);
            let lease = lease_id.map(|id| LeaseWrite { id, floor_us: i64::MIN, for_us, length_us: Some(for_us) });
            let before = claim.position;
            let passed = if options.auto_ack { claim.end - claim.next } else { 0 };
            let next = claim.next + passed;
            let run = Run {
                queue: Arc::clone(&queue.name),
                partition: Arc::clone(&row.name),
                partition_id: row.id,
                number: row.number,
                redelivered_below: before.map_or(0, |position| position.run_end.max(position.failures.expiries.end())),
                failures: before.map_or(Failures::default(), |position| position.failures),
                plain_payloads: queue.options.topic.plain_payloads,
                slices: claim.slices,
            };
            let after = Position {
                version: self.new_version(),
                next,
                run_end: claim.end,
                lease: None,
                failures: before.map_or(Failures::default(), |position| position.failures_at(next)),
                consumed: before.map_or(0, |position| position.consumed) + passed,
            };
            let expect = before.map(|position| position.version);
            let tag = self.plan_cursor(claim.group, claim.partition, expect, after, lease, WritePurpose::Claim);
            if run.slices.is_empty() {
                self.next_batch.cursors[tag].needs_append = true;
            }
            let group = &self.groups[claim.group];
            let group_since_us = group.row.as_ref().map_or(0, |row| row.created_us).max(group.changed_us);
            let (partition, from, to) = (claim.partition, claim.next, claim.end);
            runs.push(RunPlan { tag, partition, from, to, group_since_us, run });
        }
        self.ops[key.slot].committing = true;
        self.next_batch.pops.push(PopPlan { op: key, lease: lease_id, runs });
    }

    /// Lets waiting pops claim messages in the commit that appends them, so that a message is delivered after one
    /// commit instead of two. Only does so if a pop would certainly get the message afterwards: it is the group's next
    /// one, the partition is not leased, and nothing delays it.
    pub(super) fn claim_on_append(&mut self) {
        let of_records = self.next_batch.appends.values().filter(|append| append.format == Format::Records);
        let mut appended: Vec<_> = of_records.map(|append| append.partition).collect();
        appended.sort_unstable();
        for partition in appended {
            let queue = self.cache.partitions[partition].queue;
            let options = &self.cache.queues[queue].row.options;
            if options.delayed_s > 0 || options.window_buffer_s > 0 || options.min_pop_wait_ms > 0 {
                continue;
            }
            for group in self.cache.groups_of(queue) {
                if let Some(position) = self.would_claim(group, partition)
                    && let Some(key) = self.first_waiting(group, partition)
                {
                    self.claim_appended(key, group, partition, position);
                }
            }
        }
    }

    /// Returns the cursor of a group if the group could claim the append that is being built for a partition. The inner
    /// `None` is a cursor that does not exist yet.
    fn would_claim(&self, key: GroupSlot, partition: PartitionSlot) -> Option<Option<Position>> {
        let group = &self.groups[key];
        let row = &self.cache.partitions[partition];
        if group.is_busy(partition) || group.row.as_ref().is_some_and(|row| row.conflation) {
            return None;
        }
        match group.cursor_state(partition) {
            CursorState::Unread => None,
            CursorState::Absent { start } => (start.or_else(|| group.start(row)) == Some(row.next)).then_some(None),
            CursorState::Row(position) => {
                let is_free = position.lease.is_none_or(|lease| lease.until_us <= self.now_us());
                (is_free && position.next.max(row.log_start) == row.next).then_some(Some(position))
            }
        }
    }

    /// Removes and returns the first pop that waits for this partition, or else for any partition of the group.
    fn first_waiting(&mut self, group: GroupSlot, partition: PartitionSlot) -> Option<OpKey> {
        let pinned = self.groups[group].pinned.get_mut(&partition).map(std::mem::take).unwrap_or_default();
        let (first, pinned) = self.take_first(pinned);
        if pinned.is_empty() {
            self.groups[group].pinned.remove(&partition);
        } else {
            self.groups[group].pinned.insert(partition, pinned);
        }
        first.or_else(|| {
            let parked = std::mem::take(&mut self.groups[group].parked);
            let (first, parked) = self.take_first(parked);
            self.groups[group].parked = parked;
            first
        })
    }

    fn take_first(&mut self, mut waiting: VecDeque<OpKey>) -> (Option<OpKey>, VecDeque<OpKey>) {
        while let Some(key) = waiting.pop_front() {
            let Some(op) = self.op_mut(key) else { continue };
            if let Kind::Pop(pop) = &mut op.kind {
                pop.listed = false;
            }
            if op.parked {
                return (Some(key), waiting);
            }
        }
        (None, waiting)
    }

    fn claim_appended(&mut self, key: OpKey, group: GroupSlot, partition: PartitionSlot, position: Option<Position>) {
        self.counters.claims_on_append += 1;
        let messages_max = (self.metadata_bytes_max() / self.metadata_bytes(group, partition)) as u64;
        let op = &mut self.ops[key.slot];
        op.parked = false;
        let Kind::Pop(pop) = &op.kind else { unreachable!("only pops wait in a group") };
        let options = ClaimOptions { auto_ack: pop.request.auto_ack, lease_s: pop.request.lease_s };
        let append = &self.next_batch.appends[&partition];
        let messages = append.fitting(messages_max.min(pop.request.batch.into()), self.config.answer_bytes_max);
        let claim = Claim {
            group,
            partition,
            position,
            next: append.base,
            end: append.base + messages,
            slices: Vec::new(),
            messages,
            bytes: 0,
        };
        self.claim(key, options, vec![claim]);
    }

    /// Plans a cursor's write in the next batch.
    pub(super) fn plan_cursor(
        &mut self,
        group: GroupSlot,
        partition: PartitionSlot,
        expect: Option<i64>,
        after: Position,
        lease: Option<LeaseWrite>,
        purpose: WritePurpose,
    ) -> usize {
        self.write_cursor(self.cursor_plan(group, partition, expect, after, lease, purpose))
    }

    /// The write of a cursor.
    pub(super) fn cursor_plan(
        &self,
        group: GroupSlot,
        partition: PartitionSlot,
        expect: Option<i64>,
        after: Position,
        lease: Option<LeaseWrite>,
        purpose: WritePurpose,
    ) -> CursorPlan {
        let id = self.cache.partitions[partition].id;
        let name = Arc::clone(&self.groups[group].name);
        let (tag, needs_append, dead) = (0, false, None);
        CursorPlan { tag, group, partition, id, name, expect, after, lease, needs_append, dead, purpose }
    }

    /// Whether a pop with less than a full batch waits for more messages.
    fn should_linger(&mut self, key: OpKey, pop: &mut PopOp, group: GroupSlot) -> bool {
        let queue = self.groups[group].queue;
        let wait_us = self.cache.queues[queue].row.options.min_pop_wait_ms.unsigned_abs() * 1000;
        if wait_us == 0 || pop.request.wait_ms == 0 || pop.first_read == FirstRead::Late {
            return false;
        }
        let until_us = *pop.linger_until_us.get_or_insert_with(|| {
            let due_us = self.ops[key.slot].due_us;
            // It ends before the pop's own timeout, so that the pop is answered with these messages, not with none.
            (self.mono_us + wait_us).min(due_us.saturating_sub(1000))
        });
        if self.mono_us >= until_us {
            return false;
        }
        self.timers.wake_at(until_us, key);
        pop.first_read = FirstRead::Pending;
        true
    }

    /// Handles a pop that has found no messages: it waits, or is answered without any.
    fn found_nothing(&mut self, key: OpKey, pop: &mut PopOp, one: Option<(GroupSlot, PartitionSlot)>) -> StepResult {
        if self.refresh_once(key, &mut pop.refreshed, &pop.groups) {
            return StepResult::Pending;
        }
        if pop.request.wait_ms == 0 || pop.first_read == FirstRead::Late {
            return StepResult::Answer(Answer::Popped(pop.empty()));
        }
        pop.first_read = FirstRead::Done;
        self.park(key, pop, one)
    }

    fn park(&mut self, key: OpKey, pop: &mut PopOp, one: Option<(GroupSlot, PartitionSlot)>) -> StepResult {
        let op = &mut self.ops[key.slot];
        if op.due_us <= self.mono_us {
            return StepResult::Answer(Answer::Popped(pop.empty()));
        }
        op.parked = true;
        // The next time it asks the store again what exists.
        op.absent.clear();
        self.refresh.schedule(self.config.refresh_intervals_us, self.mono_us);
        if pop.groups.is_empty() || matches!(pop.request.scope, Scope::Discover { .. }) {
            pop.awaited_creation = true;
            pop.discovered = None;
            if !self.awaiting_creation.contains(&key) {
                self.awaiting_creation.push(key);
            }
        }
        if let Some((group, partition)) = one {
            let waiting = self.groups[group].pinned.entry(partition).or_default();
            if !waiting.contains(&key) {
                waiting.push_back(key);
            }
        } else if pop.groups.len() == 1 {
            if !std::mem::replace(&mut pop.listed, true) {
                self.groups[pop.groups[0]].parked.push_back(key);
            }
        } else {
            for &group in &pop.groups {
                if !self.groups[group].parked.contains(&key) {
                    self.groups[group].parked.push_back(key);
                }
            }
        }
        StepResult::Pending
    }

    /// Wakes one pop that waits for a partition, which has messages for the group now.
    pub(super) fn wake_parked(&mut self, group: GroupSlot, partition: PartitionSlot) {
        if let Some(key) = self.first_waiting(group, partition) {
            self.make_ready(key);
        }
    }

    /// Wakes another pop if candidates are left, because the pop that was woken for them is done.
    pub(super) fn wake_next(&mut self, groups: &[GroupSlot]) {
        for &key in groups {
            let Some(group) = self.groups.get_mut(key) else { continue };
            group.tidy();
            if let Some(&partition) = group.ready.front() {
                self.wake_parked(key, partition);
            }
        }
    }

    /// Wakes the operations that wait for a queue or a partition, because one was created.
    pub(super) fn wake_awaiting_creation(&mut self) {
        for key in std::mem::take(&mut self.awaiting_creation) {
            self.make_ready(key);
        }
    }

    /// Stores the offset at which a group starts in a partition.
    pub(super) fn start_found(&mut self, key: OpKey, partition: crate::id::PartitionId, offset: u64) {
        let Some(partition) = self.cache.partition_by_id(partition) else { return };
        let Some(Kind::Pop(pop)) = self.op(key).map(|op| &op.kind) else { return };
        for group in pop.groups.clone() {
            let Some(group) = self.groups.get_mut(group) else { continue };
            if self.current_job > group.changed_by
                && group.queue == self.cache.partitions[partition].queue
                && let CursorState::Absent { start } = &mut group.cursor(partition).state
            {
                *start = Some(offset);
            }
        }
    }

    pub(super) fn cursor_read(
        &mut self,
        partition: crate::id::PartitionId,
        group: &Arc<str>,
        found: Option<&crate::row::CursorRow>,
    ) {
        let Some(partition) = self.cache.partition_by_id(partition) else { return };
        let queue = self.cache.partitions[partition].queue;
        let group = self.group_of(queue, group);
        let (latest_us, job) = (self.clock.latest_us(self.mono_us), self.current_job);
        let is_outdated = job <= self.groups[group].changed_by;
        let cursor = self.groups[group].cursor(partition);
        if cursor.busy || cursor.confirmed_by > job || is_outdated {
            // The read may have missed a write that is in flight or done.
            return;
        }
        match found {
            Some(row) => cursor.read(row, latest_us, job),
            None => (cursor.state, cursor.confirmed_by) = (CursorState::Absent { start: None }, job),
        }
        self.evaluate(group, partition);
    }
}
