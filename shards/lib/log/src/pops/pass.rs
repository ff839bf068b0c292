//! Moves a cursor past what a pop cannot or may not deliver.

use std::sync::Arc;

use queen_model::{
    id::message_id,
    row::{DeadLetter, Failures},
    segment::Segment,
};

use super::CursorRef;
use crate::{Core, CursorKey, Feature, OpKey, Wait, picker::Position, writes::WritePurpose};

impl<F: Feature> Core<F> {
    /// Moves a group's cursor past a batch that cannot be read, and leaves one dead letter that says why. The pop waits for that.
    pub(crate) fn pass_unreadable(&mut self, key: OpKey, cursor: CursorKey, before: Option<Position>, batch: &Segment) {
        let letter = self.letter_of_unreadable(cursor, batch);
        let tag = self.pass_offsets(key, cursor, before, batch.next(), batch.next() - batch.base);
        self.commits.add_letters(tag, [letter]);
        self.counters.dead += 1;
    }

    /// That letter. The batch's messages are counted as dropped.
    pub(crate) fn letter_of_unreadable(&mut self, (group, partition): CursorKey, batch: &Segment) -> DeadLetter {
        let (base, next, reason) = (batch.base, batch.next(), batch.unreadable().expect("the caller has checked"));
        let id = self.new_id();
        self.reports.meters().dropped(&self.cache.queue_of(partition).row, next - base, self.mono_us);
        let row = &self.cache[partition];
        DeadLetter {
            id,
            partition: row.id,
            offset: base,
            group: Arc::clone(&self.groups[group].name),
            transaction_id: message_id(row.number, base, batch.stamp_us).to_string(),
            error: format!("Cannot read the Kafka batch at offsets {base} to {}: {reason}", next - 1),
            retries: 0,
            record: Vec::new(),
            encrypted_in: None,
        }
    }

    /// Moves a group's cursor to `next` without a delivery, past this many messages. The pop waits for that. Returns the
    /// tag of the write.
    pub(crate) fn pass_offsets(
        &mut self,
        key: OpKey,
        (group, partition): CursorKey,
        before: Option<Position>,
        next: u64,
        messages: u64,
    ) -> usize {
        let after = Position {
            version: self.new_version(),
            next,
            run_end: before.map_or(next, |position| position.run_end.max(next)),
            lease: None,
            failures: before.map_or(Failures::default(), |position| position.failures_at(next)),
            consumed: before.map_or(0, |position| position.consumed) + messages,
        };
        let expect = before.map(|position| position.version);
        let tag = self.plan_cursor(group, partition, expect, after, None, WritePurpose::Internal { op: key });
        self.ops.wait(key, Wait::Cursor(group, partition));
        tag
    }

    /// The dead letter of a cached message that has used up the delivery limit, if its queue keeps any.
    pub(crate) fn letter_of_used_up(&mut self, cursor: CursorKey, offset: u64, deliveries: i64) -> Option<DeadLetter> {
        self.cache.queue_of(cursor.1).row.options.keeps_dead_letters().then(|| {
            let error = format!("Delivery limit reached: not completed in {deliveries} deliveries");
            self.letter_of(cursor, offset, deliveries - 1, error)
        })
    }

    /// Moves a cursor past a cached message that has used up the delivery limit. The pop waits for that.
    pub(crate) fn give_up(&mut self, key: OpKey, cursor: CursorRef, offset: u64) {
        let CursorRef { group, partition, position } = cursor;
        if !self.confirm_options(key, partition) {
            return;
        }
        let letter = self.letter_of_used_up((group, partition), offset, position.failures.attempts(offset));
        let (row, reader) = (&self.cache[partition], Some(&*self.groups[group].name));
        let next = row.past_gaps_for(offset + 1, reader);
        let passed = row.count_messages_for(position.next..offset + 1, reader);
        let tag = self.pass_offsets(key, (group, partition), Some(position), next, passed);
        self.counters.dead += u64::from(letter.is_some());
        self.commits.add_letters(tag, letter);
    }
}
