//! Takes a follower back when a partition has lost messages, as in a restore, a failover, or a crash with write caching.
//!
//! New messages reuse the lost offsets, and may have passed the follower when it next looks. They are told by their times:
//! a message behind a cursor cannot be newer than the last write that the cursor knows of.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Cursor, ENTRIES_MAX, Message, Reader};
use crate::{error::Result, output::note, queue::offsets::Partition};

impl Cursor {
    fn predates(&self, message: &Message) -> bool {
        message.time.as_ref() > Some(&self.last_write_at)
    }

    /// The offset that tells whether the log behind the cursor is still the same. `None` if none of that log is left.
    fn checked_offset(&self, partition: &Partition) -> Option<u64> {
        (self.id == partition.id && partition.log_start < self.next)
            .then(|| self.last_read.unwrap_or(self.next - 1).max(partition.log_start))
    }
}

impl Reader<'_> {
    /// Moves the cursors of those `changed` partitions back that were truncated, to their first new messages.
    pub(super) fn rewind_truncated(&self, cursors: &mut BTreeMap<String, Cursor>, changed: &[Partition]) -> Result {
        let checks = changed.iter().filter_map(|partition| {
            let cursor = cursors.get(&partition.name)?;
            let is_news = (cursor.end, &cursor.last_write_at) != (partition.end(), &partition.last_write_at);
            cursor.checked_offset(partition).filter(|_| is_news).map(|offset| (partition, offset))
        });
        for checks in Vec::from_iter(checks).chunks(ENTRIES_MAX) {
            let entries =
                self.fetch_entries(checks.iter().map(|&(partition, offset)| self.probe(partition, offset)))?;
            for (&(partition, offset), entry) in checks.iter().zip(entries) {
                let Some(cursor) = cursors.get_mut(&partition.name) else { continue };
                // Without a message, the answer may have been full.
                let first = match entry.records.into_iter().next() {
                    None => self.first_message(partition, offset)?,
                    first => first,
                };
                let is_reused = first.is_some_and(|first| first.offset < Some(cursor.next) && cursor.predates(&first));
                if is_reused || cursor.next > partition.end() {
                    let next = self.first_new_offset(cursor, partition)?;
                    note(&format!(
                        "partition {:?} has gone back from offset {} to {next}, as after a restore; going on from there",
                        cursor.partition, cursor.next
                    ));
                    (cursor.next, cursor.last_read) = (next, None);
                }
            }
        }
        Ok(())
    }

    /// Finds the end of the old messages by bisection.
    fn first_new_offset(&self, cursor: &Cursor, partition: &Partition) -> Result<u64> {
        let (mut low, mut high) = (partition.log_start, cursor.next.min(partition.end()));
        while low < high {
            let middle = low.midpoint(high);
            if self.first_message(partition, middle)?.is_none_or(|message| cursor.predates(&message)) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(low)
    }

    /// The first message from an offset on.
    fn first_message(&self, partition: &Partition, mut offset: u64) -> Result<Option<Message>> {
        while let Some(entry) = self.fetch_entries([self.probe(partition, offset)].into_iter())?.pop() {
            if !entry.records.is_empty() || entry.error.is_some() || entry.next_offset <= offset {
                return Ok(entry.records.into_iter().next());
            }
            offset = entry.next_offset;
        }
        Ok(None)
    }

    /// An entry of a fetch that reads as little as possible.
    fn probe(&self, partition: &Partition, offset: u64) -> Value {
        json!({ "queue": self.tail.queue, "partition": partition.name, "offset": offset, "maxBytes": 1 })
    }
}
