//! Outcomes from the store: they update the cache, and operations are answered or continue.

use std::{ops::Range, sync::Arc};

use super::{
    Job, JobId, Log, RunningJob, STORE_RETRY_US,
    batch::{AppendPlan, CursorPlan, MessagePlan, PartPlan, Plan, PopPlan, RunPlan, WritePurpose},
    cache::Arrival,
    damage::DamagedSegment,
    dedup,
    first_read::FirstRead,
    group::{CursorState, Scan},
    op::{AckState, Kind, OpKey, PartState, Wait},
    produce::BatchState,
    table::{GroupSlot, PartitionSlot, QueueSlot},
};
use crate::{
    id::PartitionId,
    kafka::request::BatchOffsets,
    read::ReadAnswer,
    request::{Answer, Failure, Popped, PushPartResult, Pushed, Run, Slice},
    row::{GroupRow, Lease, PartitionRow, QueueRow, SegmentRow},
    segment::{Format, Segment, SegmentError},
    store::{Committed, Created, Done, Load, Loaded, StoreFailure},
};

impl<T: Copy> Log<T> {
    /// Processes the outcome of a piece of work.
    ///
    /// # Panics
    /// If there is no such job, or its outcome is of another kind.
    pub fn done(&mut self, job: JobId, outcome: Result<Done, StoreFailure>, mono_us: u64) {
        self.mono_us = mono_us;
        let number = job;
        self.current_job = number;
        let RunningJob { job, at_us } = self.jobs.remove(&number).expect("each job ends once");
        self.current_job_started_us = at_us;
        if let Job::Load(Load::PartitionById(id)) = &job {
            self.topics.partition_read(*id);
        }
        if let Job::Read(op) = job {
            self.read_ended(op);
        }
        match (job, outcome) {
            (Job::Load(load), Ok(Done::Loaded(loaded))) => self.loaded(&load, loaded),
            (Job::Load(load), Err(failure)) => self.fail_all(&Wait::Load(load), &failure),
            (Job::Convert(partition, wait), Ok(Done::Converted(segments))) => {
                self.converted(partition, &wait, segments)
            }
            (Job::Convert(_, wait), Err(failure)) => self.fail_all(&wait, &failure),
            (Job::Create(creates), Ok(Done::Created(created))) => {
                for ((wait, _), created) in creates.iter().zip(created) {
                    self.created(wait, created);
                }
            }
            (Job::Create(creates), Err(StoreFailure::Refused(_))) if creates.len() > 1 => {
                // The store may refuse only one of them, and the others must not fail with it.
                for create in creates {
                    self.create(vec![create]);
                }
            }
            (Job::Create(creates), Err(failure)) => {
                for (wait, _) in &creates {
                    self.fail_all(wait, &failure);
                }
            }
            (Job::Commit(plan), Ok(Done::Committed(committed))) => self.committed(number, *plan, &committed),
            (Job::Commit(plan), Err(failure)) => self.not_committed(number, *plan, &failure),
            (Job::Bundles(plans), Ok(Done::Bundled(bundled))) => self.bundles_done(number, plans, Ok(bundled)),
            (Job::Bundles(plans), Err(failure)) => self.bundles_done(number, plans, Err(failure)),
            (Job::Keys(reads), Ok(Done::Loaded(loaded))) => self.keys_read(reads, Ok(loaded)),
            (Job::Keys(reads), Err(failure)) => self.keys_read(reads, Err(failure)),
            (Job::Own(op, load), Ok(Done::Loaded(loaded))) => self.own_read(op, &load, Ok(loaded)),
            (Job::Own(op, load), Err(failure)) => self.own_read(op, &load, Err(failure)),
            (Job::Admin(op), Ok(Done::Admin(done))) => self.admin_done(op, done),
            (Job::Admin(op) | Job::Read(op), Err(failure)) => self.fail(op, &failure),
            (Job::Read(op), Ok(Done::Read(ReadAnswer::Positions(page)))) => self.positions_read(op, page),
            (Job::Read(op), Ok(Done::Read(answer))) => self.finish(op, Answer::Read(answer)),
            (Job::Clock, Ok(Done::Loaded(Loaded::Clock(now_us)))) => {
                self.clock_requested = false;
                self.read_clock(now_us);
            }
            (Job::Horizon, Ok(Done::Loaded(Loaded::Changed { safe_us, .. }))) => self.horizon_read(safe_us),
            (Job::Horizon | Job::Clock, Err(failure)) => self.clock_request_failed(&failure),
            (Job::Refresh, Ok(Done::Loaded(loaded))) => self.refresh_done(loaded),
            (Job::Refresh, Err(_)) => self.refresh_failed(),
            (Job::RetentionQueues, Ok(Done::Loaded(Loaded::Queues(queues)))) => self.retention_queues_loaded(queues),
            (Job::Retain, Ok(Done::Admin(done))) => self.retention_step_done(done),
            (Job::RetentionQueues | Job::Retain, Err(_)) => self.end_retention_round(),
            (_, Ok(done)) => panic!("unexpected outcome from the store: {done:?}"),
        }
    }

    /// Tells the log that the store is available again. It then retries the pops that wait for that.
    pub fn store_is_back(&mut self, mono_us: u64) {
        self.mono_us = mono_us;
        for key in std::mem::take(&mut self.awaiting_store) {
            self.make_ready(key);
        }
    }

    /// Handles a failed request for the store's time. It is repeated when the store is back, or when another operation
    /// needs it.
    fn clock_request_failed(&mut self, failure: &StoreFailure) {
        self.clock_requested = false;
        if self.clock.is_known() {
            return;
        }
        if self.retention.is_due(self.mono_us) {
            self.end_retention_round();
        }
        for key in std::mem::take(&mut self.ready) {
            if let Some(op) = self.op_mut(key) {
                op.queued = false;
                self.fail(key, failure);
            }
        }
    }

    pub(super) fn fail_all(&mut self, wait: &Wait, failure: &StoreFailure) {
        if let Wait::Load(load) = wait {
            self.scan_failed(load, failure);
        }
        if let Wait::Load(Load::PartitionById(id)) = wait
            && self.cache.partition_by_id(*id).is_none()
        {
            self.forget_topics();
        }
        for key in self.release(wait) {
            self.fail(key, failure);
        }
    }

    /// Fails an operation because of the store. A pop that waits for messages is not answered but keeps waiting.
    pub(super) fn fail(&mut self, key: OpKey, failure: &StoreFailure) {
        let mono_us = self.mono_us;
        let Some(op) = self.op_mut(key) else { return };
        let answer = match (&mut op.kind, failure) {
            (Kind::Pop(pop), StoreFailure::Unavailable(_) | StoreFailure::InDoubt(_)) if pop.request.wait_ms > 0 => {
                let is_late = std::mem::replace(&mut pop.first_read, FirstRead::Done) == FirstRead::Late;
                if op.due_us > mono_us && !is_late {
                    if self.awaiting_store.is_empty() {
                        self.store_retry_due_us = mono_us + STORE_RETRY_US;
                    }
                    self.awaiting_store.push(key);
                    return;
                }
                Answer::Popped(pop.empty())
            }
            (Kind::Ack(ack), _) => Answer::Acked(ack.unavailable()),
            (Kind::Produce(produce), StoreFailure::InDoubt(_)) => produce.answer_in_doubt(),
            (Kind::Produce(produce), _) => produce.answer(),
            (_, StoreFailure::Unavailable(why) | StoreFailure::InDoubt(why) | StoreFailure::Refused(why)) => {
                Answer::Failed(Failure::Unavailable(why.clone()))
            }
        };
        self.finish(key, answer);
    }

    fn loaded(&mut self, load: &Load, loaded: Loaded) {
        let waiters = self.waits.get(&Wait::Load(load.clone())).cloned().unwrap_or_default();
        let mut absent = false;
        match (load, loaded) {
            (Load::Queue { .. }, Loaded::Queue(found)) => match found {
                Some((row, groups)) => drop(self.put_queue(&row, groups)),
                None => absent = true,
            },
            (Load::Discover { .. }, Loaded::Queues(found)) => {
                let ids: Vec<_> = found.iter().map(|(row, _)| row.id).collect();
                for (row, groups) in found {
                    self.put_queue(&row, groups);
                }
                for key in &waiters {
                    if let Some(op) = self.op_mut(*key)
                        && let Kind::Pop(pop) = &mut op.kind
                    {
                        pop.discovered = Some(ids.clone());
                    }
                }
            }
            (Load::Partition { queue, .. }, Loaded::Partition(found)) => match found {
                Some(row) => self.put_partition_of(*queue, &row),
                None => absent = true,
            },
            (Load::PartitionById(id), Loaded::PartitionById(found)) => match found {
                Some((row, queue, groups)) => {
                    let queue = self.put_queue(&queue, groups);
                    self.put_partition(&row, queue);
                }
                None => {
                    absent = true;
                    self.partition_is_gone(*id);
                }
            },
            (Load::Partitions { .. }, Loaded::Partitions(rows)) => self.scanned_partitions(load, &rows),
            (Load::CursorsOf { .. }, Loaded::Cursors(rows)) => self.scanned_cursors(load, &rows),
            (Load::Cursor { partition, group }, Loaded::Cursor(found)) => {
                self.cursor_read(*partition, group, found.as_ref());
            }
            (Load::Segments { partition, from, .. }, Loaded::Segments(rows)) => {
                absent = !self.take_segments(*partition, *from, rows);
            }
            (&Load::Indexes { partition, since_us: i64::MAX, below }, Loaded::Indexes(rows)) => {
                self.confirm_messages(partition, below, rows.first());
            }
            (Load::Indexes { .. }, Loaded::Indexes(rows)) => self.take_indexes(load, &rows, &waiters),
            (Load::OffsetAt { partition, .. }, Loaded::Offset(offset)) => {
                for key in &waiters {
                    self.start_found(*key, *partition, offset);
                }
            }
            (&Load::Tails { partition, below }, Loaded::Tails(tails)) => self.tails_read(partition, below, &tails),
            (Load::KafkaMembers(group), Loaded::KafkaMembers(any)) => {
                self.note_members(group.clone(), any, self.current_job)
            }
            (Load::Clock, Loaded::Clock(now_us)) => self.read_clock(now_us),
            (load, loaded) => panic!("{load:?} was answered with {loaded:?}"),
        }
        if absent {
            for key in &waiters {
                // A read that was in flight when the operation came may be older than the row.
                let job = self.current_job;
                if let Some(op) = self.op_mut(*key).filter(|op| op.last_job_before < job) {
                    op.absent.push(load.clone());
                }
            }
        }
        self.wake(&Wait::Load(load.clone()));
    }

    /// Caches segments. Returns `false` if the one that holds `from` cannot be decoded.
    fn take_segments(&mut self, id: PartitionId, from: u64, rows: Vec<SegmentRow>) -> bool {
        let Some(key) = self.cache.partition_by_id(id) else { return true };
        if self.cache.partitions[key].forgotten_by >= self.current_job {
            return true;
        }
        let log_start = rows.first().map_or(self.cache.partitions[key].next, |first| first.base);
        if log_start > from {
            // Retention has removed the requested messages meanwhile.
            self.cache.set_log_start(key, log_start.min(self.cache.partitions[key].next));
            self.publish_head(key);
        }
        let mut readable = true;
        // Segments may be small when compressed and too large for the cache when decoded. One answer, or the acks for
        // one, need no more than this.
        let (mut read, mut behind_first) = (Vec::new(), 0);
        for row in rows {
            if behind_first > self.config.answer_bytes_max {
                break;
            }
            match self.unpack(&row) {
                Ok(segment) => {
                    self.counters.segments_loaded += 1;
                    behind_first += if read.is_empty() { 0 } else { segment.len_bytes() };
                    read.push((segment, dedup::unpack(&row.hashes).into()));
                }
                Err(error) => {
                    self.report_damage(key, row.base..row.next, error);
                    readable &= row.base > from;
                }
            }
        }
        self.cache.put_read(key, read);
        readable
    }

    fn unpack(&mut self, row: &SegmentRow) -> Result<Segment, SegmentError> {
        let segment = self.packer.unpack(&row.data, row.base, row.next, row.stamp_us)?;
        if !row.hashes.is_empty() && row.hashes.len() as u64 != 8 * (row.next - row.base) {
            return Err(SegmentError::Damaged { base: row.base, what: "its index differs from its record count" });
        }
        Ok(segment)
    }

    fn report_damage(&mut self, key: PartitionSlot, offsets: Range<u64>, error: SegmentError) {
        let row = &self.cache.partitions[key];
        let QueueRow { tenant, name, .. } = &self.cache.queues[row.queue].row;
        let (tenant, queue, partition) = (*tenant, Arc::clone(name), Arc::clone(&row.name));
        self.damaged.add(row.id, DamagedSegment { tenant, queue, partition, offsets, error }, self.mono_us);
    }

    /// Caches a queue's row and its groups. If the queue was deleted and created again under this name, the old one is
    /// removed.
    pub(super) fn put_queue(&mut self, row: &QueueRow, groups: Vec<GroupRow>) -> QueueSlot {
        let (key, displaced) = self.cache.put_queue(row);
        if let Some(old) = displaced {
            self.forget_queue(old);
        }
        for row in groups {
            self.put_group(key, row);
        }
        self.publish_row(key);
        key
    }

    fn put_group(&mut self, queue: QueueSlot, row: GroupRow) {
        let group = self.group_of(queue, &row.group);
        // An operator may have changed or deleted it since it was read.
        if self.current_job > self.groups[group].changed_by {
            self.groups[group].row = Some(row);
        }
    }

    fn put_partition_of(&mut self, queue: crate::id::QueueId, row: &PartitionRow) {
        if let Some(queue) = self.cache.queue_by_id(queue) {
            self.put_partition(row, queue);
        }
    }

    /// Caches a partition's row. Groups whose candidates are known check the partition.
    pub(super) fn put_partition(&mut self, row: &PartitionRow, queue: QueueSlot) -> PartitionSlot {
        if let Some(key) = self.cache.partition_by_id(row.id)
            && let mark = self.cache.partitions[key].mark
            && self.has_lost(key, row.next, mark.is_none() || mark == row.mark)
        {
            self.forget_messages(key, row.next, row.stamp_us);
        }
        let before = self.cache.partition_by_id(row.id).map(|key| self.cache.partitions[key].next);
        let new = before.is_none();
        let key = self.cache.put_partition(row, queue);
        let partition = &mut self.cache.partitions[key];
        if before != Some(partition.next) {
            partition.known_by = self.last_job;
        }
        if !partition.inflight.any() && partition.next == row.next {
            partition.confirmed_by = self.current_job;
        }
        if new {
            self.wake_awaiting_creation();
            if row.next > 0 {
                self.mark_cursors_unread(key, queue);
            }
        }
        self.evaluate_groups(key);
        key
    }

    /// Has the groups read their cursors in a partition that was found after they had read their cursors. It has
    /// messages, so they may have a cursor there.
    fn mark_cursors_unread(&mut self, partition: PartitionSlot, queue: QueueSlot) {
        for group in self.cache.groups_of(queue) {
            let group = &mut self.groups[group];
            if group.scan == Scan::Done && !group.cursors.contains_key(&partition) {
                group.cursor(partition).state = CursorState::Unread;
            }
        }
    }

    fn created(&mut self, wait: &Wait, created: Created) {
        match (wait, created) {
            (Wait::CreateQueue(..), Created::Queue(row, groups)) => {
                self.put_queue(&row, groups);
                self.wake_awaiting_creation();
            }
            (Wait::CreatePartition(queue, _), Created::Partition(row)) => self.put_partition_of(*queue, &row),
            (Wait::CreateGroup(queue, _), Created::Group { row, is_new }) => {
                if let Some(queue) = self.cache.queue_by_id(*queue) {
                    self.put_group(queue, row);
                }
                // The first one to wait for it has created it.
                let creator = self.waits.get(wait).and_then(|waiters| waiters.first().copied());
                if is_new
                    && let Some(op) = creator.and_then(|key| self.op_mut(key))
                    && let Kind::Pop(pop) = &mut op.kind
                    && pop.request.start.is_none()
                {
                    pop.registered.push(*queue);
                }
            }
            (Wait::CreatePartition(queue, _) | Wait::CreateGroup(queue, _), Created::Gone) => {
                if let Some(queue) = self.cache.queue_by_id(*queue) {
                    self.forget_queue(queue);
                }
            }
            (wait, created) => panic!("{wait:?} was answered with {created:?}"),
        }
        self.wake(wait);
    }

    fn committed(&mut self, job: JobId, plan: Plan, committed: &Committed) {
        self.read_clock(committed.now_us);
        self.commit_is_over(job);
        self.counters.batches += 1;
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
    }

    pub(super) fn appended(&mut self, job: JobId, append: AppendPlan, stamp_us: i64) {
        let key = append.partition;
        let next = append.next();
        let partition = &mut self.cache.partitions[key];
        partition.inflight.written(job);
        partition.confirmed_by = job;
        // Another broker may have written after it since, which is known already then.
        if partition.next == append.base {
            partition.next = next;
            partition.stamp_us = stamp_us;
            partition.mark = Some(append.mark);
            partition.known_by = self.last_job;
        }
        // If the store's clock had been set back, the timestamp is earlier than planned.
        let earlier_us = (append.planned_us - stamp_us).max(0);
        partition.ahead_us = partition.ahead_us.max(append.ahead_us + earlier_us);
        let (number, log_start) = (partition.number, partition.log_start);
        self.counters.appends += 1;
        self.counters.messages_in += append.len();
        if self.cache.queues[self.cache.partitions[key].queue].row.options.dedup_window_s > 0 {
            self.cache.index_appended(key, append.base, stamp_us, &append.hashes);
        }
        let segment = match append.format {
            Format::Records => Segment::of_records(append.base, stamp_us, append.bytes, append.ends),
            Format::Batches => Segment::of_batches(append.base, stamp_us, append.bytes),
        };
        let arrivals = append.parts.iter().filter_map(|part| self.arrival(part)).collect();
        self.cache.put_appended(key, segment, append.hashes.into(), arrivals);
        for PartPlan { op, part, messages } in append.parts {
            let messages: Vec<_> = messages
                .into_iter()
                .map(|message| match message {
                    MessagePlan::New { offset } => Pushed::Queued { offset, stamp_us },
                    MessagePlan::SegmentDuplicate { offset } => Pushed::Duplicate { offset, stamp_us },
                    MessagePlan::StoredDuplicate { offset, stamp_us } => Pushed::Duplicate { offset, stamp_us },
                })
                .collect();
            let new = messages.iter().filter(|message| matches!(message, Pushed::Queued { .. })).count();
            self.counters.duplicates += (messages.len() - new) as u64;
            self.part_done(op, part, PushPartResult { number, messages }, log_start);
        }
        self.wake(&Wait::Append(key));
        self.tell_available(key);
        self.evaluate_groups(key);
        self.append_is_over(key);
    }

    /// When the push came that one part of a segment is from. `None` if it has added no messages, or has timed out.
    fn arrival(&self, part: &PartPlan) -> Option<Arrival> {
        let new = part.messages.iter().rev().find_map(|message| match message {
            MessagePlan::New { offset } => Some(*offset),
            MessagePlan::SegmentDuplicate { .. } | MessagePlan::StoredDuplicate { .. } => None,
        });
        // Pushes and transactions are due after the timeout.
        Some(Arrival { end: new? + 1, at_us: self.op(part.op)?.due_us - self.config.timeout_us })
    }

    fn part_done(&mut self, key: OpKey, part: usize, result: PushPartResult, log_start: u64) {
        let Some(op) = self.op_mut(key) else { return };
        let push = match &mut op.kind {
            Kind::Push(push) => push,
            Kind::Transaction(tx) => return tx.part_done(part, result),
            Kind::Produce(produce) => {
                let (Pushed::Queued { offset: base, .. } | Pushed::Duplicate { offset: base, .. }) = result.messages[0];
                produce.parts[part] = BatchState::Done(Ok(BatchOffsets { base, log_start, is_duplicate: false }));
                return self.make_ready(key);
            }
            _ => unreachable!("only these push"),
        };
        push.parts[part] = PartState::Done { number: result.number, messages: result.messages };
        push.left -= 1;
        let over = push.left == 0;
        if over || op.waits == 0 {
            self.make_ready(key);
        }
    }

    /// Handles an append that the store has skipped because another broker wrote first or the partition is gone. The
    /// partition's row is read, and the pushes are planned again.
    fn append_skipped(&mut self, append: AppendPlan) {
        self.counters.conflicts += 1;
        let id = append.id;
        self.append_failed(append);
        // Pops need the row too, because they deliver the other broker's messages.
        self.read(Load::PartitionById(id));
    }

    /// Gives records back to their pushes, because their segment was not written.
    pub(super) fn return_parts(&mut self, append: AppendPlan) {
        let AppendPlan { partition, base, bytes, ends, hashes, parts, .. } = append;
        for PartPlan { op, part, messages } in parts {
            let Some(op_here) = self.ops.get_mut(op.slot).filter(|here| here.serial == op.serial) else { continue };
            if let Kind::Produce(produce) = &mut op_here.kind {
                self.lines.join(op, produce, part);
                self.make_ready(op);
                continue;
            }
            // A transaction has kept its records.
            let Kind::Push(push) = &mut op_here.kind else { continue };
            let records = &mut push.request.parts[part].records;
            if records.ends.is_empty() {
                // The segment had taken over its bytes. They are at the beginning, because this push was the first.
                let count = messages.len();
                let end = ends[count - 1];
                records.bytes = bytes[..end as usize].to_vec();
                records.ends = ends[..count].to_vec();
                records.hashes = hashes[..count].to_vec();
                debug_assert!(matches!(messages[0], MessagePlan::New { offset } if offset == base));
            }
            push.parts[part] = PartState::Todo;
            if op_here.waits == 0 {
                self.make_ready(op);
            }
        }
        self.wake(&Wait::Append(partition));
    }

    /// Handles a batch of which the store has certainly written nothing. Its requests fail, or are retried.
    fn not_committed(&mut self, job: JobId, plan: Plan, failure: &StoreFailure) {
        self.commit_is_over(job);
        let retry = matches!(failure, StoreFailure::Refused(_)) && self.bisect(&plan);
        let failure = (!retry).then_some(failure);
        let ops: Vec<_> = plan.appends.iter().flat_map(|append| &append.parts).map(|part| part.op).collect();
        for append in plan.appends {
            // Writes of other brokers were ignored during the append, so the partition's row may be out of date.
            self.append_failed(append);
        }
        for op in ops {
            self.fail_or_retry(op, failure);
        }
        for pop in &plan.pops {
            if let Some(op) = self.op_mut(pop.op) {
                op.committing = false;
            }
            self.fail_or_retry(pop.op, failure);
        }
        for cursor in plan.cursors {
            match (cursor.purpose, failure) {
                (WritePurpose::Ack { op, .. }, Some(failure)) => self.fail(op, failure),
                (WritePurpose::Ack { op, group, results }, None) => self.acks_written(op, group, results, false),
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

    fn fail_or_retry(&mut self, key: OpKey, failure: Option<&StoreFailure>) {
        match failure {
            Some(failure) => self.fail(key, failure),
            None => self.make_ready(key),
        }
    }

    pub(super) fn cursor_written(&mut self, plan: CursorPlan, now_us: Option<i64>) {
        let (latest_us, job) = (self.clock.latest_us(self.mono_us), self.current_job);
        let is_outdated = job <= self.groups[plan.group].changed_by;
        let cursor = self.groups[plan.group].cursor(plan.partition);
        match now_us {
            Some(now_us) => {
                let lease = plan.lease.map(|lease| Lease {
                    id: lease.id,
                    until_us: lease.floor_us.max(now_us.saturating_add(lease.for_us)),
                    length_us: lease.length_us,
                });
                // The store's clock may have been set back between the write and its outcome.
                let lease = lease.map(|lease| lease.shortened(latest_us));
                cursor.state = CursorState::Row(super::group::Position { lease, ..plan.after });
                cursor.confirmed_by = job;
            }
            None => {
                cursor.state = CursorState::Unread;
                self.counters.conflicts += 1;
                // The partition may be gone. Reading its row will tell.
                self.cache.partitions[plan.partition].stale = true;
            }
        }
        if is_outdated {
            // An operator has changed the cursor, before or after this write.
            cursor.state = CursorState::Unread;
        }
        let claims = matches!(plan.purpose, WritePurpose::Claim);
        match plan.purpose {
            WritePurpose::Ack { op, group, results } => self.acks_written(op, group, results, now_us.is_some()),
            WritePurpose::Start { op, skipped } if now_us.is_some() => {
                self.report_skipped(plan.group, skipped);
                if let Some(Kind::Pop(pop)) = self.op_mut(op).map(|op| &mut op.kind) {
                    pop.skipped += skipped;
                }
            }
            WritePurpose::Claim | WritePurpose::Start { .. } | WritePurpose::Internal { .. } | WritePurpose::Bundle => {
            }
        }
        self.cursor_freed(plan.group, plan.partition);
        if !claims && now_us.is_some() && self.groups[plan.group].is_ready(plan.partition) {
            // The partition is free again and has messages, which pops on other brokers may want.
            self.tell_available(plan.partition);
        }
    }

    fn acks_written(&mut self, key: OpKey, group: usize, results: Vec<(usize, crate::request::Acked)>, done: bool) {
        let Some(op) = self.op_mut(key) else { return };
        let Kind::Ack(ack) = &mut op.kind else { unreachable!("acks are acks") };
        ack.groups[group].state = if done { AckState::Done } else { AckState::Todo };
        if done {
            for (item, result) in results {
                ack.results[item] = Some(result);
            }
        }
        if op.waits == 0 {
            self.make_ready(key);
        }
    }

    /// Unlocks a cursor whose write is done.
    pub(super) fn cursor_freed(&mut self, group: GroupSlot, partition: PartitionSlot) {
        self.groups[group].cursor(partition).busy = false;
        self.wake(&Wait::Cursor(group, partition));
        self.evaluate(group, partition);
    }

    fn claimed(&mut self, pop: PopPlan, written: &[bool]) {
        let written = pop.runs.into_iter().filter(|plan| written[plan.tag]);
        let runs: Vec<_> = written.map(|plan| self.delivered_run(plan)).collect();
        let Some(op) = self.op_mut(pop.op) else { return };
        op.committing = false;
        let Kind::Pop(asked) = &op.kind else { unreachable!("a pop is a pop") };
        if runs.is_empty() {
            // Other pops have claimed all of it.
            self.make_ready(pop.op);
            return;
        }
        let popped = Popped { lease: pop.lease, runs, ..asked.empty() };
        let slices = popped.runs.iter().flat_map(|run| &run.slices);
        self.counters.messages_out += slices.map(|slice| slice.to - slice.from).sum::<u64>();
        self.finish(pop.op, Answer::Popped(popped));
    }

    /// The messages of a claim that was written. Those that the group gets for the first time are measured, unless they
    /// are older than the group or than an operator's last change of it.
    fn delivered_run(&mut self, plan: RunPlan) -> Run {
        let RunPlan { partition, from, to, group_since_us, mut run, .. } = plan;
        if run.slices.is_empty() {
            let cached = self.cache.partitions[partition].segment(from).expect("the same batch appended it");
            run.slices.push(Slice { segment: Arc::clone(&cached.segment), from, to });
        }
        for Slice { segment, from, to } in &run.slices {
            if segment.stamp_us >= group_since_us {
                self.measure_delivery(partition, segment.stamp_us, run.redelivered_below.max(*from), *to);
            }
        }
        run
    }

    /// Measures how long consecutive messages of one segment have waited for their delivery: those that were pushed here
    /// since they came, and all others since their timestamp.
    fn measure_delivery(&mut self, partition: PartitionSlot, stamp_us: i64, mut from: u64, to: u64) {
        let (mono_us, now_us) = (self.mono_us, self.now_us());
        let cached = self.cache.partitions[partition].segment(from);
        let arrivals = cached.map_or(&[][..], |cached| &cached.arrivals);
        let first = arrivals.partition_point(|arrival| arrival.end <= from);
        for Arrival { end, at_us } in &arrivals[first..] {
            if from < to {
                let end = to.min(*end);
                self.delivery_times.record(mono_us.saturating_sub(*at_us), end - from);
                from = end;
            }
        }
        if from < to {
            self.delivery_times.record(u64::try_from(now_us - stamp_us).unwrap_or(0), to - from);
        }
    }

    /// Updates a group's candidates for one partition, and wakes a pop if there are messages for it.
    pub(super) fn evaluate(&mut self, group: GroupSlot, partition: PartitionSlot) {
        let now_us = self.now_us();
        let Some(row) = self.cache.partitions.get(partition) else { return };
        let queue = &self.cache.queues[row.queue];
        let group_row = &mut self.groups[group];
        let availability = group_row.availability(partition, row, queue, now_us);
        let ready = group_row.update_candidate(partition, availability);
        self.set_group_timer(group);
        if ready {
            self.wake_parked(group, partition);
        }
    }

    /// Updates the candidates of all groups of the partition's queue.
    pub(super) fn evaluate_groups(&mut self, partition: PartitionSlot) {
        let queue = self.cache.partitions[partition].queue;
        for group in self.cache.groups_of(queue) {
            let reads_all = self.groups[group].scan == Scan::Done;
            if reads_all || self.groups[group].cursors.contains_key(&partition) {
                self.evaluate(group, partition);
            }
        }
        self.wake_fetches(partition);
        self.publish_head(partition);
    }
}
