//! The outcome of a commit: the cursors that were written go into the cache and are answered, and the rest is planned again.

use std::sync::Arc;

use queen_model::{
    homes::LeaseTag,
    request::{Acked, Answer, Popped, Run, Slice},
    row::Lease,
    store::{Committed, JobId, StoreFailure},
};

use crate::{
    Core, Event, Feature, GroupSlot, Kind, OpKey, PartitionSlot, Wait,
    groups::CursorState,
    ops::{AckState, Op},
    picker::Position,
    pops::Progress,
    writes::{CursorPlan, Plan, PopPlan, Route, RunPlan, WritePurpose},
};

impl<F: Feature> Core<F> {
    pub(crate) fn committed(&mut self, job: JobId, mut plan: Plan, committed: Committed) {
        self.read_clock(committed.now_us);
        let (route, started_us) = (self.commits.ended(job), self.jobs.current_started_us());
        match route {
            Route::Plain => {
                self.pacing.note_commit(started_us, self.mono_us);
                self.turns.note_commit(self.mono_us - started_us);
            }
            Route::Direct => self.turns.note_direct_commit(self.mono_us - started_us),
        }
        self.advance_pipeline(job);
        self.counters.batches += 1;
        for moved in committed.moved {
            self.append_moved(&mut plan.appends[moved.append], moved);
        }
        let mut written = vec![false; plan.cursors.len()];
        for (append, &stamp_us) in plan.appends.into_iter().zip(&committed.stamps) {
            match stamp_us {
                Some(stamp_us) => self.appended(job, append, stamp_us),
                None => self.append_skipped(append),
            }
        }
        for (cursor, &done) in plan.cursors.into_iter().zip(&committed.cursors) {
            written[cursor.tag] = done;
            self.cursor_written(cursor, done.then_some(committed.now_us));
        }
        for pop in plan.pops {
            self.claimed(pop, &written);
        }
        if route == Route::Direct {
            self.wake_direct_writers();
        }
    }

    /// Handles a batch that is known not to be written. Its requests fail, or are retried.
    pub(crate) fn not_committed(&mut self, job: JobId, plan: Plan, failure: &StoreFailure) {
        self.commits.ended(job);
        let retry = matches!(failure, StoreFailure::Refused(_)) && self.commits.bisect(&plan, self.mono_us);
        self.give_back(plan, (!retry).then_some(failure));
        self.wake_direct_writers();
    }

    /// Has the writes of all batches that are not in commit yet planned again.
    pub(crate) fn give_back_unsent(&mut self) {
        let plain = self.commits.take_unsent();
        self.give_back(plain, None);
        while let Some(direct) = self.commits.direct_mut().take_unsent() {
            self.give_back(direct, None);
        }
        self.wake_direct_writers();
    }

    /// Gives the writes of a batch back to their requests. Without a failure, they are planned again.
    pub(crate) fn give_back(&mut self, plan: Plan, failure: Option<&StoreFailure>) {
        let ops: Vec<_> = plan.appends.iter().flat_map(|append| &append.parts).map(|part| part.op).collect();
        let has_messages = plan.appends.iter().any(|append| append.messages() > 0);
        for append in plan.appends {
            self.note_more_pending(append.partition);
            // Writes of other brokers were ignored during the append, so the partition's row may be out of date.
            self.append_failed(append);
        }
        for op in ops {
            // A store whose disk is full takes markers in a batch without messages.
            let is_finisher =
                matches!(self.ops.get(op).map(|op| &op.kind), Some(Kind::Produce(it)) if it.has_markers());
            self.fail_or_retry(op, failure.filter(|_| !(is_finisher && has_messages)));
        }
        for pop in &plan.pops {
            if let Some(asked) = self.ops.get_mut(pop.op).and_then(Op::pop) {
                asked.progress = Progress::Searching;
            }
            self.fail_or_retry(pop.op, failure);
        }
        for cursor in plan.cursors {
            match (cursor.purpose, failure) {
                (WritePurpose::Ack { op, group, results }, _) => {
                    self.acks_written(op, group, results, false);
                    self.fail_or_retry(op, failure);
                }
                (WritePurpose::Shared(write), _) => self.shared_failed(*write, failure),
                // If the operations that need this cursor were woken, they would plan the same write again at once.
                (WritePurpose::Start { .. } | WritePurpose::Internal { .. }, Some(failure)) => {
                    self.fail_all(&Wait::Cursor(cursor.group, cursor.partition), failure);
                }
                (
                    WritePurpose::Claim
                    | WritePurpose::Start { .. }
                    | WritePurpose::Internal { .. }
                    | WritePurpose::Bundle,
                    _,
                ) => {}
            }
            self.cursor_freed(cursor.group, cursor.partition);
        }
    }

    pub(crate) fn cursor_written(&mut self, plan: CursorPlan, now_us: Option<i64>) {
        let (latest_us, job) = (self.clock.latest_us(self.mono_us), self.jobs.current());
        let is_outdated = job <= self.groups[plan.group].changed_by;
        self.reports.add_changed(self.cache.queue_of(plan.partition).row.id);
        // Its home would take the partition for leased when the next message comes.
        let mut has_ended_homes_lease = false;
        let cursor = self.groups[plan.group].cursor(plan.partition);
        match now_us {
            Some(now_us) => {
                if let CursorState::Row(Position { lease: Some(ended), next, run_end, .. }) = cursor.state
                    && plan.lease.is_none_or(|lease| lease.id != ended.id)
                    && plan.spans.is_none()
                {
                    has_ended_homes_lease = LeaseTag::of(ended.id).home().is_some() && !self.leases.knows(ended.id);
                    self.leases.remove(ended.id, plan.id);
                    let is_taken = matches!(plan.purpose, WritePurpose::Claim | WritePurpose::Internal { .. });
                    if is_taken && ended.until_us <= now_us && next < run_end {
                        self.reports.meters().lease_expired(&self.cache.queue_of(plan.partition).row, self.mono_us);
                    }
                }
                let lease = plan.lease.map(|lease| Lease {
                    id: lease.id,
                    until_us: lease.floor_us.max(now_us.saturating_add(lease.for_us)),
                    length_us: lease.length_us,
                });
                // The store's clock may have been set back between the write and its outcome.
                cursor.is_shortened = lease.is_some_and(|lease| lease.shortened(latest_us) != lease);
                let lease = lease.map(|lease| lease.shortened(latest_us));
                cursor.state = CursorState::Row(Position { lease, ..plan.after });
                cursor.confirmed_by = job;
            }
            None => {
                cursor.state = CursorState::Unread;
                self.counters.conflicts += 1;
                // The partition may be gone. Reading its row will tell.
                self.cache[plan.partition].stale = true;
            }
        }
        cursor.turn.written(now_us.is_some());
        if is_outdated {
            // An operator has changed the cursor, before or after this write.
            cursor.state = CursorState::Unread;
        }
        if now_us.is_some() {
            self.spans_written(&plan);
        }
        let claims = matches!(plan.purpose, WritePurpose::Claim | WritePurpose::Shared(_));
        match plan.purpose {
            WritePurpose::Shared(write) => self.shared_written((plan.group, plan.partition), *write, now_us.is_some()),
            WritePurpose::Bundle if !plan.spans.is_none() => {
                self.bundled_spans_written((plan.group, plan.partition), now_us.is_some())
            }
            WritePurpose::Ack { op, group, results } => self.acks_written(op, group, results, now_us.is_some()),
            WritePurpose::Start { op, skipped } if now_us.is_some() => {
                self.note_more_pending(plan.partition);
                self.report_skipped(plan.group, skipped);
                if let Some(pop) = self.ops.get_mut(op).and_then(Op::pop) {
                    pop.skipped += skipped;
                }
            }
            WritePurpose::Claim | WritePurpose::Start { .. } | WritePurpose::Internal { .. } | WritePurpose::Bundle => {
            }
        }
        self.cursor_freed(plan.group, plan.partition);
        let is_delayed = plan.after.failures.delay.until_us > self.now_us();
        let share = self.groups[plan.group].share(self.now_us());
        let is_left_to_me = share.is_some_and(|share| share.has(&self.cache[plan.partition].name));
        let has_messages = !is_left_to_me && (is_delayed || self.groups[plan.group].is_ready(plan.partition));
        if !claims && now_us.is_some() && (has_messages || has_ended_homes_lease) {
            // The lease has ended and there are messages, which pops on other brokers may want now or after the delay.
            self.tell_available(plan.partition);
        }
    }

    pub(crate) fn acks_written(&mut self, key: OpKey, group: usize, results: Vec<(usize, Acked)>, done: bool) {
        let Some(op) = self.ops.get_mut(key) else { return };
        let state = if done { AckState::Done } else { AckState::Todo };
        match &mut op.kind {
            Kind::Ack(ack) => {
                ack.groups[group].state = state;
                for (item, result) in results.into_iter().filter(|_| done) {
                    ack.results[item] = Some(result);
                }
            }
            Kind::Revoke(revoke) => revoke.written(group, state),
            _ => unreachable!("only these settle messages"),
        }
        if op.waits() == 0 {
            self.ops.make_ready(key);
        }
    }

    /// Unlocks a cursor whose write is done.
    pub(crate) fn cursor_freed(&mut self, group: GroupSlot, partition: PartitionSlot) {
        self.groups[group].cursor(partition).busy = false;
        self.moving.end((group, partition));
        let (queue, number) = (self.cache.queue_of(partition).row.id, self.cache[partition].number);
        self.events.push_back(Event::CursorWritten(queue, number));
        self.note_cursor_write(group, partition);
        self.ops.wake(&Wait::Cursor(group, partition));
        self.evaluate(group, partition);
    }

    fn claimed(&mut self, pop: PopPlan, written: &[bool]) {
        let is_outrun = self.note_race(&pop, written);
        let mut runs = pop.runs;
        runs.retain(|plan| written[plan.tag] != pop.is_undone);
        for RunPlan { partition, from, to, run, .. } in runs.iter_mut().filter(|plan| plan.run.slices.is_empty()) {
            let cached = self.cache[*partition].segment(*from).expect("the same batch appended it");
            run.slices.push(Slice { segment: Arc::clone(&cached.segment), from: *from, to: *to });
        }
        let is_cancelled = self.ops.get_mut(pop.op).and_then(Op::pop).is_some_and(|asked| asked.is_cancelled);
        if let Some(lease) = pop.lease {
            let name = |plan: &RunPlan| (plan.run.partition_id, Arc::clone(&self.groups[plan.group].name));
            let holder = match self.ops.get(pop.op).map(|op| &op.kind) {
                Some(Kind::Pop(asked)) => asked.request.holder.as_ref(),
                _ => None,
            };
            self.leases.add(lease, holder, runs.iter().map(name));
        } else if is_cancelled && !pop.is_undone && !runs.is_empty() && self.can_unclaim(&runs) {
            return self.unclaim(pop.op, runs);
        }
        let runs: Vec<_> = runs.into_iter().map(|plan| self.delivered_run(plan)).collect();
        let Some(asked) = self.ops.get_mut(pop.op).and_then(Op::pop) else { return };
        asked.progress = if is_outrun { Progress::Outrun } else { Progress::Searching };
        if runs.is_empty() && !is_cancelled {
            // Other pops have claimed all of it.
            self.ops.make_ready(pop.op);
            return;
        }
        let popped = Popped { lease: pop.lease.filter(|_| !runs.is_empty()), runs, ..asked.empty() };
        let slices = popped.runs.iter().flat_map(|run| &run.slices);
        self.counters.messages_out += slices.map(|slice| slice.to - slice.from).sum::<u64>();
        self.finish(pop.op, Answer::Popped(popped));
    }

    /// Notes which claims of a pop have come before those of other brokers. Returns whether it is [outrun](Progress::Outrun).
    fn note_race(&mut self, plan: &PopPlan, written: &[bool]) -> bool {
        for run in plan.runs.iter().filter(|run| run.before.is_some()) {
            let row = (run.partition, Some(run.group));
            if written[run.tag] { self.write_won(row) } else { self.write_lost(row) }
        }
        plan.runs.iter().all(|run| !written[run.tag] && run.to >= self.cache[run.partition].next)
    }

    /// The messages of a claim that was written. Those that the group gets for the first time are measured, unless they
    /// are older than the group.
    fn delivered_run(&mut self, plan: RunPlan) -> Run {
        let RunPlan { group, partition, to, group_since_us, run, .. } = plan;
        let mut new_from = run.redelivered_below.max(self.replay_end(group, partition).0);
        if let Some(cursor) = self.groups.get_mut(group).and_then(|group| group.cursors.get_mut(&partition)) {
            new_from = new_from.max(cursor.delivered_until);
            cursor.delivered_until = new_from.max(to);
        }
        for Slice { segment, from, to } in &run.slices {
            let stamp_us = segment.stamp_at(*from);
            if stamp_us >= group_since_us {
                self.measure_delivery(partition, stamp_us, new_from.max(*from)..*to, |_| 0);
            }
        }
        self.cache[partition].popped_until = self.cache[partition].popped_until.max(to);
        run
    }

    fn note_more_pending(&mut self, partition: PartitionSlot) {
        let (queue, number) = (self.cache.queue_of(partition).row.id, self.cache[partition].number);
        self.events.push_back(Event::MorePending(queue, Some(number)));
    }
}
