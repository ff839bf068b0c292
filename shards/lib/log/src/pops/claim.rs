//! Plans the claims of a pop: for each partition, the write of a cursor that leases or passes a run of messages.

use std::{cmp::Reverse, sync::Arc};

use queen_model::{
    delay::Delay,
    homes::LeaseTag,
    record::any_for_one_group,
    request::{PopRequest, Run, Slice},
    row::{Failures, Lease},
    segment::Format,
    store::LeaseWrite,
};

use super::{Progress, renewal, shared::pick::Picks};
use crate::{
    Core, Feature, GroupSlot, Kind, OpKey, PartitionSlot,
    groups::CursorState,
    picker::Position,
    writes::{Class, PopPlan, RunPlan, WritePurpose},
};

/// Messages that a pop can claim in one partition.
pub(crate) struct Claim {
    pub(crate) group: GroupSlot,
    pub(crate) partition: PartitionSlot,
    pub(crate) position: Option<Position>,
    /// The first offset of the run.
    pub(crate) next: u64,
    pub(crate) end: u64,
    pub(crate) slices: Vec<Slice>,
    pub(crate) messages: u64,
    pub(crate) bytes: usize,
    /// Whether it is a [last attempt](crate::picker::Verdict::Alone).
    pub(crate) is_alone: bool,
    /// What else it has found, if leases are per message.
    pub(crate) picks: Option<Box<Picks>>,
}

/// How a pop claims messages.
#[derive(Clone, Copy)]
pub(crate) struct ClaimOptions {
    auto_ack: bool,
    lease_s: Option<i64>,
    acks_renew: bool,
}

impl ClaimOptions {
    pub(crate) fn of(request: &PopRequest) -> Self {
        Self { auto_ack: request.auto_ack, lease_s: request.lease_s, acks_renew: request.acks_renew }
    }
}

impl<F: Feature> Core<F> {
    pub(crate) fn claim(&mut self, key: OpKey, options: ClaimOptions, claims: Vec<Claim>) {
        let (tag, until_us) = self.terms(key).map_or((None, None), |terms| (Some(terms.tag()), terms.until_us));
        let lease_id = (!options.auto_ack)
            .then(|| renewal::lease_id(LeaseTag::put(tag, self.new_id()), options.acks_renew, claims.len()));
        let mut runs = Vec::with_capacity(claims.len());
        for claim in claims {
            let row = &self.cache[claim.partition];
            let queue = &self.cache[row.queue].row;
            let lease_s = options.lease_s.unwrap_or(queue.options.lease_s);
            let for_us = lease_s.saturating_mul(1_000_000);
            let lease = lease_id.map(|id| LeaseWrite { id, floor_us: i64::MIN, for_us, length_us: Some(for_us) });
            let (before, reader) = (claim.position, Some(&*self.groups[claim.group].name));
            let mut run = Run {
                queue: Arc::clone(&queue.name),
                partition: Arc::clone(&row.name),
                partition_id: row.id,
                number: row.number,
                redelivered_below: before.map_or(0, |position| position.run_end.max(position.failures.expiries.end())),
                failures: before.map_or(Failures::default(), |position| position.failures),
                retried: None,
                plain_payloads: queue.options.topic.plain_payloads,
                slices: claim.slices,
            };
            let (group, partition, from, to) = (claim.group, claim.partition, claim.next, claim.end);
            if let Some(picks) = claim.picks {
                let lease = lease_id.map(|id| Lease {
                    id,
                    until_us: self.now_us().saturating_add(for_us),
                    length_us: Some(for_us),
                });
                let (tag, version) = self.claim_picked(key, (group, partition), (&run.slices, &picks), lease);
                (run.redelivered_below, run.retried) = (picks.run_end, Some(picks.retried));
                let group_since_us = self.measure_claim(group, partition, false);
                runs.push(RunPlan { tag, group, partition, before: None, version, from, to, group_since_us, run });
                continue;
            }

            let passed = if options.auto_ack { row.count_messages_for(from..to, reader) } else { 0 };
            let next = if options.auto_ack { row.past_gaps_for(to, reader) } else { from };
            let failures = before.map_or(Failures::default(), |position| position.failures_at(next));
            let after = Position {
                version: self.new_version(),
                next,
                run_end: claim.end.max(next),
                lease: None,
                failures: Failures { delay: Delay::NONE, ..failures },
                consumed: before.map_or(0, |position| position.consumed) + passed,
            };
            let expect = before.map(|position| position.version);
            let tag = self.plan_cursor(claim.group, claim.partition, expect, after, lease, WritePurpose::Claim);
            if run.slices.is_empty() {
                self.commits.require_append(tag);
            }
            if let Some(failed) = before.filter(|before| claim.is_alone && before.failures.of(from) > 0) {
                let cursor = self.groups[group].cursor(partition);
                cursor.suspects_end = cursor.suspects_end.max(failed.run_end);
            }
            let group_since_us = self.measure_claim(claim.group, claim.partition, claim.end < run.redelivered_below);
            let (failures, consumed) = (Failures::default(), 0);
            let before = before.unwrap_or(Position { next: from, run_end: from, failures, consumed, ..after });
            let (version, before) = (after.version, Some(Position { lease: None, ..before }));
            runs.push(RunPlan { tag, group, partition, before, version, from, to, group_since_us, run });
        }

        self.commits.add_pop(PopPlan { op: key, lease: lease_id, runs, is_undone: false, until_us });
    }

    /// Lets waiting pops claim messages in the commit that appends them, so that a message is delivered after one
    /// commit instead of two. Only does so if a pop would certainly get the message afterwards: it is the group's next
    /// one, the partition is not leased, and neither a delay nor an open transaction holds it back.
    pub(crate) fn claim_on_append(&mut self) {
        let of_records = self.commits.next_appends().filter(|append| append.format == Format::Records);
        let mut appended: Vec<_> = of_records.map(|append| append.partition).collect();
        appended.sort_unstable_by_key(|&partition| (Reverse(self.priority_of(self.cache[partition].queue)), partition));
        for partition in appended {
            let queue = self.cache[partition].queue;
            let options = &self.cache[queue].row.options;
            if options.delayed_s > 0 || options.window_buffer_s > 0 || options.min_pop_wait_ms > 0 {
                continue;
            }
            let row = &self.cache[partition];
            // A claim ties the append to its offsets, which another broker may well have taken.
            if row.stable() < row.next || row.is_behind_hint() || row.sharing.lost_appends > 0 {
                continue;
            }
            let mut claims = 0;
            for group in self.cache.groups_of(queue) {
                // The others are woken after the commit, as a herd.
                if self.pacing.class_by_width(claims + 1, self.mono_us) != Class::Ordinary {
                    break;
                }
                if let Some(position) = self.would_claim(group, partition)
                    && let Some(key) = self.groups[group].first_waiting(partition, &mut self.ops)
                {
                    self.claim_appended(key, group, partition, position);
                    claims += 1;
                }
            }
        }
    }

    /// Returns the cursor of a group if the group could claim the append that is being built for a partition. The inner
    /// `None` is a cursor that does not exist yet.
    fn would_claim(&self, key: GroupSlot, partition: PartitionSlot) -> Option<Option<Position>> {
        let group = &self.groups[key];
        let row = &self.cache[partition];
        if group.is_busy(partition)
            || group.is_paused()
            || group.is_shared(partition, &self.cache[row.queue])
            || group.row.as_ref().is_some_and(|row| row.conflation)
        {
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

    fn claim_appended(&mut self, key: OpKey, group: GroupSlot, partition: PartitionSlot, position: Option<Position>) {
        let metadata_bytes = self.metadata_bytes(group, partition);
        let messages_max = (self.metadata_bytes_max() / metadata_bytes) as u64;
        let op = &mut self.ops[key];
        // A member of a share group keeps its place, and claims after the commit.
        let Kind::Pop(pop) = &op.kind else {
            return self.groups[group].pinned.entry(partition).or_default().push_front(key);
        };
        op.parked = false;
        let options = ClaimOptions::of(&pop.request);
        let append = self.commits.open_append(partition).expect("the next batch appends to it");
        debug_assert!(!any_for_one_group(append.bytes.records(), &append.ends), "a redrive is a transaction");
        let bytes_max = pop.request.bytes_within(self.config.answer_bytes_max);
        let messages = append.fitting(messages_max.min(pop.request.batch.into()), bytes_max);
        let payload_bytes = append.ends[..messages as usize].last().map_or(0, |&end| end as usize);
        let base = append.base;
        if !self.take_answer_room(key, payload_bytes + messages as usize * metadata_bytes) {
            return;
        }
        self.counters.claims_on_append += 1;
        self.ops[key].pop().expect("just seen").progress = Progress::Claiming;
        let claim = Claim {
            group,
            partition,
            position,
            next: base,
            end: base + messages,
            slices: Vec::new(),
            messages,
            bytes: 0,
            is_alone: false,
            picks: None,
        };
        self.claim(key, options, vec![claim]);
    }
}
