//! The outcome of an append: its segment is cached and its pushes are answered, or they are planned again.

use queen_model::{
    homes::VALID_US,
    kafka::{
        request::BatchOffsets,
        transactions::{AbortedRange, Visibility},
    },
    request::{PushPartResult, Pushed},
    row::IndexRow,
    sharing::Moved,
    store::JobId,
};

use crate::{
    Core, Event, Feature, Kind, OpKey, PartitionSlot, Wait,
    appends::BatchState,
    meter::tick,
    ops::PartState,
    rows::{Arrival, ReadFor},
    writes::{AppendPlan, MessagePlan, PartPlan},
};

impl<F: Feature> Core<F> {
    pub(crate) fn appended(&mut self, job: JobId, append: AppendPlan, stamp_us: i64) {
        let key = append.partition;
        let next = append.next();
        let partition = &mut self.cache[key];
        partition.inflight.written(job);
        partition.sharing.note_own_append();
        partition.confirmed_by = job;
        // Another broker may have written after it since, which is known already then.
        if partition.next == append.base {
            partition.next = next;
            partition.stamp_us = stamp_us;
            partition.mark = Some(append.mark);
            partition.known_by = self.jobs.last();
            self.visibility_appended(key, append.visibility(), &append.transactions.aborted);
            self.events.push_back(Event::log_end(&self.cache[key], append.base));
        }
        let partition = &mut self.cache[key];
        // If the store's clock had been set back, the timestamp is earlier than planned.
        let earlier_us = (append.planned_us - stamp_us).max(0);
        partition.ahead_us = partition.ahead_us.max(append.ahead_us + earlier_us);
        let (number, log_start) = (partition.number, partition.log_start);
        let (queue, messages, bytes) = (self.cache.queue_of(key).row.id, append.len(), append.bytes.len());
        self.reports.add_changed(queue);
        self.events.push_back(Event::Appended { queue, partition: append.id, number, messages, bytes });
        self.counters.appends += 1;
        self.counters.messages_in += append.messages();
        let size = queen_sla::Size { bytes: append.bytes.len() as u64, messages: append.messages() };
        self.reports.meters().pushed(&self.cache.queue_of(key).row, size, self.mono_us);
        let has_window = self.cache.queue_of(key).row.options.dedup_window_s > 0;
        if has_window || self.is_store_shared() {
            self.cache.index_appended(key, append.base, stamp_us, &append.hashes);
        }
        if !has_window {
            // They are only kept for requests that are repeated after a home has fallen silent.
            self.cache.forget_ids_before(key, stamp_us - 4 * VALID_US);
        }
        append.ids.into_iter().for_each(|_| tick());
        let segment = append.bytes.into_segment(stamp_us);
        let arrivals = append.parts.iter().filter_map(|part| self.arrival(part)).collect();
        self.cache.put_appended(key, segment, append.hashes.into(), arrivals, self.jobs.current_started_us());
        for PartPlan { op, part, messages } in append.parts {
            let messages: Vec<_> = messages
                .into_iter()
                .inspect(|_| tick())
                .map(|message| match message {
                    MessagePlan::New { offset } => Pushed::Queued { offset, stamp_us },
                    MessagePlan::SegmentDuplicate { offset } => Pushed::Duplicate { offset, stamp_us },
                    MessagePlan::StoredDuplicate { offset, stamp_us } => Pushed::Duplicate { offset, stamp_us },
                })
                .collect();
            let new = messages.iter().filter(|message| matches!(message, Pushed::Queued { .. })).count();
            self.counters.duplicates += (messages.len() - new) as u64;
            self.part_done(op, part, PushPartResult { number, messages, ..Default::default() }, log_start);
        }
        self.ops.wake(&Wait::Append(key));
        self.write_won((key, None));
        self.tell_available(key);
        self.recount_partition(key);
        self.update_groups(key, true);
        self.append_is_over(key);
    }

    /// When the push came that one part of a segment is from. `None` if it has added no messages, or has timed out.
    fn arrival(&self, part: &PartPlan) -> Option<Arrival> {
        let new = part.messages.iter().rev().find_map(|message| match message {
            MessagePlan::New { offset } => Some(*offset),
            MessagePlan::SegmentDuplicate { .. } | MessagePlan::StoredDuplicate { .. } => None,
        });
        let op = self.ops.get(part.op)?;
        // Of a Kafka batch, only the first message is listed.
        let count =
            if let Kind::Produce(produce) = &op.kind { produce.request.parts[part.part].batch().offsets() } else { 1 };
        // Requests that write are due after the timeout.
        Some(Arrival { end: new? + count, at_us: op.due_us - self.config.timeout_us })
    }

    fn part_done(&mut self, key: OpKey, part: usize, result: PushPartResult, log_start: u64) {
        let Some(op) = self.ops.get_mut(key) else { return };
        let push = match &mut op.kind {
            Kind::Push(push) => push,
            Kind::Feature(op) => return op.part_stored(part, result),
            Kind::Produce(produce) => {
                let (Pushed::Queued { offset: base, .. } | Pushed::Duplicate { offset: base, .. }) = result.messages[0];
                produce.parts[part] = BatchState::Done(Ok(BatchOffsets { base, log_start, is_duplicate: false }));
                return self.ops.make_ready(key);
            }
            _ => unreachable!("only these push"),
        };
        push.parts[part] = PartState::Done { number: result.number, messages: result.messages };
        push.left -= 1;
        let over = push.left == 0;
        if over || op.waits() == 0 {
            self.ops.make_ready(key);
        }
    }

    /// Handles an append that the store has skipped because another broker wrote first or the partition is gone. The
    /// partition's row is read, and the pushes are planned again.
    pub(crate) fn append_skipped(&mut self, append: AppendPlan) {
        self.counters.conflicts += 1;
        let id = append.id;
        self.write_lost((append.partition, None));
        self.append_failed(append);
        // Pops need the row too, because they deliver the other broker's messages.
        self.read(self.row_load(id, ReadFor::Append));
    }

    /// Gives records back to their pushes, because their segment was not written.
    pub(crate) fn return_parts(&mut self, append: AppendPlan) {
        let AppendPlan { partition, base, bytes, ends, hashes, parts, .. } = append;
        for PartPlan { op, part, messages } in parts {
            let Some(op_here) = self.ops.get_mut(op) else { continue };
            if let Kind::Produce(produce) = &mut op_here.kind {
                self.produce_queues.enqueue(op, produce, part);
                self.ops.make_ready(op);
                continue;
            }
            // A transaction has kept its records.
            let Kind::Push(push) = &mut op_here.kind else { continue };
            let records = &mut push.request.parts[part].records;
            if records.ends.is_empty() {
                // The segment had taken over its bytes. They are at the beginning, because this push was the first.
                let count = messages.len();
                let end = ends[count - 1];
                records.bytes = bytes.records()[..end as usize].to_vec();
                records.ends = ends[..count].to_vec();
                records.hashes = hashes[..count].to_vec();
                debug_assert!(matches!(messages[0], MessagePlan::New { offset } if offset == base));
            }
            push.parts[part] = PartState::Todo;
            if op_here.waits() == 0 {
                self.ops.make_ready(op);
            }
        }
        self.ops.wake(&Wait::Append(partition));
    }

    /// Handles an append that was not written. The pushes in it and in the segment that follows it are planned again,
    /// after the partition's row was read.
    pub(crate) fn append_failed(&mut self, append: AppendPlan) {
        let key = append.partition;
        let partition = &mut self.cache[key];
        partition.inflight.not_written();
        partition.stale = true;
        self.return_parts(append);
        if let Some(append) = self.commits.remove_chained(key) {
            self.cache[key].inflight.not_written();
            self.return_parts(append);
        }
        self.append_is_over(key);
    }

    /// Takes note of the segments that an append has passed, and gives it the offsets behind them.
    pub(crate) fn append_moved(&mut self, append: &mut AppendPlan, Moved { ahead_us, passed, .. }: Moved) {
        let &IndexRow { next: base, stamp_us, .. } = passed.last().expect("it has passed a segment");
        let (slot, row) = (append.partition, &self.cache[append.partition]);
        let before = IndexRow { base: row.next, next: row.next, stamp_us: row.stamp_us, hashes: Vec::new() };
        let unconfirmed = row.unconfirmed;
        self.cache.advance(slot, base, stamp_us, None);
        // The store has found the segment that it was to follow.
        self.cache[slot].unconfirmed = unconfirmed;
        self.cache[slot].sharing.note_conflict(self.mono_us);
        self.index_foreign(slot, [before].into_iter().chain(passed).collect());
        self.turns.gather(slot, append.parts.len() + self.ops.waiters(&Wait::Append(slot)).len(), self.mono_us);
        self.counters.moved_appends += 1;
        append.ahead_us = ahead_us;
        append.move_to(base);
    }

    /// Takes what an append of this broker says, which has just moved the partition's `next`.
    pub(crate) fn visibility_appended(
        &mut self,
        key: PartitionSlot,
        visibility: Option<Visibility>,
        aborted: &[AbortedRange],
    ) {
        if !aborted.is_empty() {
            self.cache.put_aborted(key, self.cache[key].visibility().aborted_end, aborted);
        }
        self.cache[key].isolation.set(visibility);
    }
}
