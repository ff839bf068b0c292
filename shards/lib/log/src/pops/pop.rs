//! Pop: chooses the messages that a group gets next.
//!
//! A pop finds its [targets](super::targets) and checks their candidates. Then it [claims](super::claim) the messages
//! that it has chosen, or is [parked](super::park) until there are some.
//!
//! A pop checks as many candidates as it may claim before it claims any. So everything that is missing is read at once,
//! and the batch is filled in the order of the candidates.

use std::sync::Arc;

use queen_model::{
    request::{Answer, FacadeRule, Failure, Leasing, MESSAGE_METADATA_BYTES, PopRequest, Popped},
    store::Load,
};

use super::{
    CursorRef, PopOp, Progress,
    claim::{Claim, ClaimOptions},
    delays::DelayCheck,
    targets::Targets,
};
use crate::{
    Core, CursorKey, Feature, GroupSlot, OpKey, PartitionSlot, StepResult,
    groups::{Availability, CursorState},
    picker::{Limits, Verdict},
    reads::{Obstacle, ReadRange, Taken},
    rows::ReadFor,
};

/// The result of checking a candidate.
#[expect(clippy::large_enum_variant, reason = "it lives on the stack, between a check and its caller")]
enum CandidateCheck {
    Claim(Claim),
    Nothing,
    /// Something is being read.
    Pending,
    /// Its cursor is being moved past messages for another group.
    Passing,
}

/// What a pop may still claim.
struct PopBudget {
    partitions: usize,
    messages: u64,
    bytes: usize,
    /// Whether only its very first message may exceed `bytes`, and not the first of each partition.
    is_strict: bool,
    /// Room for what the answer says about each message besides its payload.
    metadata_bytes: usize,
    wait_for_more: bool,
    /// Whether it has passed over a partition whose bucket is away.
    lacks_bucket: bool,
    /// In how many partitions it moves the cursor without a claim.
    passes: usize,
    leasing: Leasing,
    /// Room for the spans of its cursors, which a write has decoded.
    ledger_bytes: usize,
}

const LEDGER_BYTES_MAX: usize = 512 * 1024;

/// What a cursor counts for that while it is being read.
const UNREAD_LEDGER_BYTES: usize = 16 * 1024;

/// Up to this many passes in one step let a pop check further partitions. A redrive for another group may leave it nothing but
/// passes in thousands of them, which would otherwise take a commit each.
const PASSES_MAX: usize = 64;

/// The metadata of an answer may be this many times as large as its payloads may be, or the minimum if that is more.
const METADATA_FACTOR: usize = 4;
const METADATA_BYTES_MIN: usize = 8 * 1024 * 1024;

impl PopBudget {
    /// Whether the pop takes nothing after a claim, however few messages it has.
    fn ends_with(&self, claim: &Claim) -> bool {
        claim.is_alone || claim.picks.is_some() && self.leasing == Leasing::ByQueueSingly
    }

    fn is_left(&self) -> bool {
        self.partitions > 0 && self.messages > 0 && self.bytes > 0 && self.metadata_bytes > 0 && self.ledger_bytes > 0
    }
}

impl<F: Feature> Core<F> {
    pub(crate) fn step_pop(&mut self, key: OpKey, pop: &mut PopOp) -> StepResult {
        if let Some(step) = self.admit_pop(key, pop) {
            return step;
        }
        let one = match self.targets(key, pop) {
            Targets::Pending => return StepResult::Pending,
            Targets::Absent => return self.found_nothing(key, pop, None),
            Targets::Forbidden(queue) => return Failure::needs_create(&queue).into(),
            Targets::One(group, partition) => Some((group, partition)),
            Targets::Groups => None,
        };
        self.note_queue_mode(&pop.groups);
        if let Some(share) = self.terms(key).and_then(|terms| terms.share) {
            pop.groups.iter().for_each(|&group| self.limit_to_share(group, share));
        }
        if self.await_other_brokers(key, pop) {
            return StepResult::Pending;
        }
        self.count_skipped(pop);
        let (claims, budget) = self.search(key, pop, one);
        if self.ops[key].waits() > 0 {
            if pop.progress == Progress::Outrun {
                pop.progress = Progress::Searching;
                // It would need that next.
                self.refresh_once(key, &mut pop.refreshed, &pop.groups);
            }
            return StepResult::Pending;
        }
        if pop.discovery.is_cut()
            && (claims.is_empty() || budget.is_left())
            && let Some(step) = self.widen(key, pop)
        {
            return step;
        }
        if claims.is_empty() {
            let wants_all = one.is_none() && self.terms(key).is_none_or(|terms| terms.share.is_none());
            if wants_all && pop.groups.iter().filter(|&&group| self.end_share(group)).count() > 0 {
                return self.step_pop(key, pop);
            }
            return if budget.lacks_bucket { self.fail_for_bucket() } else { self.found_nothing(key, pop, one) };
        }
        self.claim_or_wait(key, pop, one, claims, &budget)
    }

    /// Checks that its group may be popped. Returns what becomes of the pop if it cannot go on.
    fn admit_pop(&mut self, key: OpKey, pop: &mut PopOp) -> Option<StepResult> {
        if self.waitlists.are_pops_paused() {
            return Some(StepResult::Answer(Answer::Popped(Popped { paused: true, ..pop.empty() })));
        }
        pop.arrived_us.get_or_insert(self.now_us());
        if pop.request.yields_to_kafka
            && let Some(step) = self.yield_to_kafka(key, pop.request.tenant, &pop.request.group)
        {
            return Some(step);
        }
        // A pop that has waited for a message must not wait for the store as well, unless it may have to be refused.
        let PopRequest { tenant, group, facades, .. } = &pop.request;
        if *facades != FacadeRule::Ignore
            && (pop.progress == Progress::Arrived || self.kafka_members.facades().has_members(*tenant, group))
            && let Some(step) = self.follow_facades(key, *tenant, group, *facades)
        {
            return Some(step);
        }
        if pop.progress == Progress::Arrived {
            pop.progress = Progress::Searching;
        }
        None
    }

    /// Another broker may have written the newest message, one with a higher priority, or a queue that a listing lacks, or have
    /// paused the group. Returns whether the pop waits to learn that.
    fn await_other_brokers(&mut self, key: OpKey, pop: &mut PopOp) -> bool {
        let wants_newest = self.conflates_any(&pop.groups) || !pop.registered.is_empty();
        let wants_first = self.has_mixed_priorities(&pop.groups) || pop.discovery.is_from_listing();
        // Without a mesh, nothing tells it of a pause.
        let may_be_paused = self.shelving.is_some() && !self.config.tells && self.refresh.is_old(self.mono_us);
        (wants_newest || wants_first || may_be_paused)
            && self.refresh_once(key, &mut pop.refreshed, if wants_newest { &[] } else { &pop.groups })
    }

    /// Finds what a pop could claim, and has what is missing read.
    fn search(&mut self, key: OpKey, pop: &mut PopOp, one: Option<CursorKey>) -> (Vec<Claim>, PopBudget) {
        let mut claims = Vec::new();
        let wait_for_more = self.begin_read_round(key);
        let mut budget = PopBudget {
            partitions: if wait_for_more { pop.partitions_max() } else { 1 },
            messages: u64::from(pop.request.batch),
            bytes: pop.request.bytes_within(self.config.answer_bytes_max),
            is_strict: pop.request.bytes_max.is_some(),
            metadata_bytes: self.metadata_bytes_max(),
            wait_for_more,
            lacks_bucket: false,
            passes: 0,
            leasing: pop.request.leasing,
            ledger_bytes: LEDGER_BYTES_MAX,
        };
        if let Some((group, partition)) = one {
            if let CandidateCheck::Claim(claim) = self.check_candidate(key, group, partition, &mut budget) {
                claims.push(claim);
            } else if pop.has_just_refreshed() && self.ops[key].waits() == 0 {
                self.await_deferred_end(key, partition);
            }
        } else {
            self.check_groups_of(key, pop, &mut claims, &mut budget);
        }
        (claims, budget)
    }

    /// Claims what a pop has found, unless it waits for better, for more, or for room.
    fn claim_or_wait(
        &mut self,
        key: OpKey,
        pop: &mut PopOp,
        one: Option<CursorKey>,
        claims: Vec<Claim>,
        budget: &PopBudget,
    ) -> StepResult {
        if self.has_mixed_priorities(&pop.groups)
            && let Some(cursor) = self.moving.find(&pop.groups)
            && self.priority_of(self.groups[cursor.0].queue) > self.priority_of(self.groups[claims[0].group].queue)
            && self.await_moving(key, pop.arrived_us, cursor)
        {
            return StepResult::Pending;
        }
        let messages: u64 = claims.iter().map(|claim| claim.messages).sum();
        if messages < u64::from(pop.request.batch)
            && pop.request.batch > 1
            && claims.last().is_some_and(|last| !budget.ends_with(last))
            && self.should_linger(key, pop, claims[0].group)
        {
            return self.widen(key, pop).unwrap_or_else(|| self.park(key, pop, one));
        }
        if claims.iter().any(|claim| self.await_cursor_turn(key, claim.group, claim.partition)) {
            return StepResult::Pending;
        }
        if !self.can_plan_writes() {
            return StepResult::Stalled;
        }
        let bytes_of =
            |claim: &Claim| claim.bytes + claim.messages as usize * self.metadata_bytes(claim.group, claim.partition);
        if !self.take_answer_room(key, claims.iter().map(bytes_of).sum()) {
            return StepResult::Pending;
        }
        self.note_turn(pop, claims[claims.len() - 1].group);
        self.claim(key, ClaimOptions::of(&pop.request), claims);
        pop.progress = Progress::Claiming;
        StepResult::Pending
    }

    fn conflates_any(&self, groups: &[GroupSlot]) -> bool {
        groups.iter().any(|&group| self.groups[group].row.as_ref().is_some_and(|row| row.conflation))
    }

    /// Checks the candidates of a pop's groups in their order, and has further ones read if they are due or needed.
    fn check_groups_of(&mut self, key: OpKey, pop: &mut PopOp, claims: &mut Vec<Claim>, budget: &mut PopBudget) {
        let mut awaits_page = false;
        for &group in &pop.groups {
            if !budget.is_left() {
                break;
            }
            if self.top_up(key, pop, group, false) {
                awaits_page = true;
                break;
            }
            self.check_group(key, group, claims, budget);
            awaits_page |= budget.is_left() && self.top_up(key, pop, group, true);
            let has_nothing = claims.is_empty() && self.ops[key].waits() == 0;
            if has_nothing && pop.has_just_refreshed() && self.await_deferred_ends(key, self.groups[group].queue) {
                break;
            }
        }
        if awaits_page || claims.is_empty() && self.ops[key].waits() == 0 && self.await_pages(key, pop) {
            // That is no round of reading segments.
            (pop.page_rounds, self.ops[key].rounds) = (pop.page_rounds + 1, self.ops[key].rounds - 1);
        }
    }

    fn check_group(&mut self, key: OpKey, group: GroupSlot, claims: &mut Vec<Claim>, budget: &mut PopBudget) {
        self.groups[group].tidy();
        let has_share = self.terms(key).is_some_and(|terms| terms.share.is_some());
        // Cursors with an open write come last, since they are having their turn.
        let (mut at, mut open) = (0, self.commits.shared_of(group).into_iter());
        while budget.is_left() {
            let ready = self.groups[group].ready.get(at).copied();
            let Some(partition) = ready.or_else(|| open.next()) else { break };
            at += 1;
            if ready.is_some()
                && (!self.groups[group].is_ready(partition) || has_share && self.set_aside(group, partition))
            {
                continue;
            }
            match self.check_candidate(key, group, partition, budget) {
                CandidateCheck::Claim(claim)
                    if budget.is_strict && claim.bytes > budget.bytes && !claims.is_empty() =>
                {
                    budget.bytes = 0
                }
                // It stays ready for a pop that has nothing else.
                CandidateCheck::Claim(claim) if claim.is_alone && !claims.is_empty() => budget.partitions -= 1,
                CandidateCheck::Claim(claim) if budget.ends_with(&claim) => {
                    budget.messages = 0;
                    claims.extend(claims.is_empty().then_some(claim));
                }
                CandidateCheck::Claim(claim) => {
                    let ledger_bytes = claim.picks.as_ref().map_or(0, |picks| picks.ledger_bytes);
                    budget.ledger_bytes = budget.ledger_bytes.saturating_sub(ledger_bytes);
                    budget.partitions -= 1;
                    budget.messages -= claim.messages.min(budget.messages);
                    budget.bytes = budget.bytes.saturating_sub(claim.bytes);
                    let metadata_bytes = claim.messages as usize * self.metadata_bytes(group, partition);
                    budget.metadata_bytes = budget.metadata_bytes.saturating_sub(metadata_bytes);
                    claims.push(claim);
                }
                // The pop waits for that write, and so claims nothing in this step.
                CandidateCheck::Passing if budget.passes < PASSES_MAX && self.can_plan_writes() => {
                    (budget.passes, budget.partitions) = (budget.passes + 1, budget.partitions + 1);
                }
                CandidateCheck::Pending | CandidateCheck::Passing => budget.partitions -= 1,
                CandidateCheck::Nothing => self.cache[partition].eviction_state.release(key),
            }
        }
    }

    fn check_candidate(
        &mut self,
        key: OpKey,
        group: GroupSlot,
        partition: PartitionSlot,
        budget: &mut PopBudget,
    ) -> CandidateCheck {
        let now_us = self.now_us();
        let row = &self.cache[partition];
        let queue = &self.cache[row.queue];
        self.groups[group].spans.keep_order(budget.leasing == Leasing::Partition);
        if self.is_open(group, partition) {
            return self.check_shared(key, group, partition, budget);
        }
        let is_shared = self.groups[group].is_shared(partition, queue);
        let availability = self.groups[group].availability(partition, row, queue, now_us);
        if availability != Availability::Now {
            self.set_availability(group, partition, availability);
            return CandidateCheck::Nothing;
        }
        let name = Arc::clone(&self.groups[group].name);
        if self.reread_partition(key, partition, ReadFor::Group(&name)) {
            return CandidateCheck::Pending;
        }
        match if is_shared { DelayCheck::Over } else { self.check_delay(key, group, partition, budget.wait_for_more) } {
            DelayCheck::Over => {}
            DelayCheck::Holds => return CandidateCheck::Nothing,
            DelayCheck::Pending => return CandidateCheck::Pending,
        }
        let row = &self.cache[partition];
        let (id, log_start, end) = (row.id, row.log_start, row.readable_end());
        let (position, next) = match self.groups[group].cursor_state(partition) {
            CursorState::Unread => {
                if is_shared {
                    budget.ledger_bytes = budget.ledger_bytes.saturating_sub(UNREAD_LEDGER_BYTES);
                    // If it has nothing, the pop never comes back, and would keep its spans from being evicted.
                    self.cache[partition].eviction_state.release(key);
                }
                self.need(key, Load::Cursor { partition: id, group: name });
                return CandidateCheck::Pending;
            }
            // The partition is available, so its lease has expired if it has one.
            CursorState::Row(position) => (Some(position.expired()), position.next),
            CursorState::Absent { start } => match start.or_else(|| self.groups[group].start(row)) {
                Some(start) => (None, start),
                None => {
                    let stamp_us = self.groups[group].start_us();
                    self.need(key, Load::OffsetAt { partition: id, stamp_us });
                    return CandidateCheck::Pending;
                }
            },
        };
        if is_shared {
            return self.check_shared(key, group, partition, budget);
        }
        let next = next.max(log_start);
        if next >= end {
            self.evaluate_or_drop(group, partition);
            return CandidateCheck::Nothing;
        }
        if row.sharing.is_contended()
            && budget.wait_for_more
            && row.stored_segment(next).is_none()
            && self.may_cursor_be_old(key, group, partition)
        {
            // Another broker may have delivered them.
            self.need(key, self.row_load(id, ReadFor::Group(&name)));
            return CandidateCheck::Pending;
        }
        let conflates = self.groups[group].row.as_ref().is_some_and(|row| row.conflation);
        if conflates && self.await_deferred_end(key, partition) {
            return CandidateCheck::Pending;
        }
        let (row, name) = (&mut self.cache[partition], &self.groups[group].name);
        let first = row.past_gaps_for(next, Some(name));
        let from =
            if conflates { row.find_newest_for(name).filter(|&newest| newest >= first).unwrap_or(end) } else { first };
        // A long way through aborted records or holes is stored step by step, so that it outlasts this pop and the cache.
        if from >= end || first > next && !budget.wait_for_more && row.segment(first).is_none() {
            self.pass_offsets(key, (group, partition), position, if from >= end { from } else { first }, 0);
            return if self.cache[partition].may_hide() { CandidateCheck::Passing } else { CandidateCheck::Pending };
        }
        let (row, queue) = (&self.cache[partition], self.cache.queue_of(partition));
        let delayed_s = queue.row.options.delayed_s;
        if let Some(cached) = row.segment(from).filter(|cached| cached.segment.unreadable().is_some()) {
            self.pass_unreadable(key, (group, partition), position, &Arc::clone(&cached.segment));
            return CandidateCheck::Pending;
        }
        let limits = Limits::of(&queue.row.options);
        let suspects_end = self.groups[group].cursors.get(&partition).map_or(0, |cursor| cursor.suspects_end);
        let (verdict, until) =
            position.map_or((Verdict::Deliver, u64::MAX), |at| limits.verdict_in_run(&at.failures, from, suspects_end));
        let range = ReadRange { from, until, ..self.read_range(group, partition, budget) };
        let Some(Taken { slices, bytes, obstacle }) = self.slices(key, partition, &range) else {
            return CandidateCheck::Pending;
        };
        let Some(last) = slices.last() else {
            let cached = self.cache[partition].segment(from);
            let visible_us = cached.map_or(0, |cached| cached.segment.stamp_at(from) + delayed_s * 1_000_000);
            match obstacle {
                Some(Obstacle::BucketOutage) => budget.lacks_bucket = true,
                Some(Obstacle::Damage) => self.put_off_damaged(group, partition),
                // A group that conflates waits for the newest message, whereas its availability goes by the oldest.
                None if from > first && visible_us > now_us => {
                    self.set_availability(group, partition, Availability::Later(visible_us));
                }
                // The message is not visible yet, which only the segment could tell.
                None => self.evaluate_or_drop(group, partition),
            }
            return CandidateCheck::Nothing;
        };
        if let (Some(position), Verdict::GiveUp) = (position, verdict) {
            self.give_up(key, CursorRef { group, partition, position }, from);
            return CandidateCheck::Pending;
        }
        let end = last.to;
        let messages = slices.iter().map(|slice| slice.to - slice.from).sum();
        CandidateCheck::Claim(Claim {
            group,
            partition,
            position,
            next: first,
            end,
            slices,
            messages,
            bytes,
            is_alone: verdict == Verdict::Alone,
            picks: None,
        })
    }

    /// Checks a candidate whose leases are per message, once its cursor is known.
    fn check_shared(
        &mut self,
        key: OpKey,
        group: GroupSlot,
        partition: PartitionSlot,
        budget: &mut PopBudget,
    ) -> CandidateCheck {
        let mut range = self.read_range(group, partition, budget);
        if budget.leasing == Leasing::ByQueueSingly {
            range.messages = 1;
        }
        let Some((Taken { slices, bytes, obstacle }, picks)) = self.pick(key, (group, partition), range) else {
            // Otherwise it would go on reading or writing for partitions that it has no room for.
            budget.ledger_bytes =
                budget.ledger_bytes.saturating_sub(self.groups[group].spans.get(partition).bytes() * 8);
            budget.messages -= if budget.leasing == Leasing::ByQueueSingly { budget.messages } else { 0 };
            return CandidateCheck::Pending;
        };
        if let (Some(first), Some(last)) = (slices.first(), slices.last()) {
            let (next, end) = (first.from, last.to);
            let messages = slices.iter().map(|slice| slice.to - slice.from).sum();
            return CandidateCheck::Claim(Claim {
                group,
                partition,
                position: None,
                next,
                end,
                slices,
                messages,
                bytes,
                is_alone: picks.is_alone,
                picks: Some(Box::new(picks)),
            });
        }
        match obstacle {
            Some(Obstacle::BucketOutage) => budget.lacks_bucket = true,
            _ if self.is_open(group, partition) => {}
            Some(Obstacle::Damage) => self.put_off_damaged(group, partition),
            None => self.evaluate_or_drop(group, partition),
        }
        CandidateCheck::Nothing
    }

    /// What a pop may take from anywhere in a partition.
    fn read_range(&self, group: GroupSlot, partition: PartitionSlot, budget: &PopBudget) -> ReadRange {
        let delayed_s = self.cache.queue_of(partition).row.options.delayed_s;
        ReadRange {
            group: Some(group),
            from: 0,
            until: u64::MAX,
            messages: budget.messages.min(budget.metadata_bytes.div_ceil(self.metadata_bytes(group, partition)) as u64),
            bytes: budget.bytes,
            // Without a delay, every stored message is visible, even if its timestamp is ahead of the time as known here.
            stamped_until_us: if delayed_s == 0 { i64::MAX } else { self.now_us() - delayed_s * 1_000_000 },
            wait_for_more: budget.wait_for_more,
        }
    }

    pub(crate) fn metadata_bytes_max(&self) -> usize {
        self.config.answer_bytes_max.saturating_mul(METADATA_FACTOR).max(METADATA_BYTES_MIN)
    }

    /// The size of the metadata of each message that a group gets from a partition.
    pub(crate) fn metadata_bytes(&self, group: GroupSlot, partition: PartitionSlot) -> usize {
        MESSAGE_METADATA_BYTES + self.groups[group].name.len() + self.cache[partition].name.len()
    }
}
