//! Messages as clients list and inspect them, without consuming them.
//!
//! The store lists the partitions in question, and a [`Browser`] chooses the messages among them. Like a pop, it only
//! sees what Kafka's transactions have committed, up to the last stable offset.

mod browser;
mod hidden;
mod span_index;

use std::{ops::Range, sync::Arc};

use queen_ids::TenantId;

pub use self::{
    browser::{BrowseRead, Browser, ContentRead, Span, SpanRead},
    hidden::AbortedSearch,
    span_index::SpanIndex,
};
use crate::{
    clearance::Clearance,
    id::{PartitionId, Uuid, message_id, offset_of_message_id},
    kafka::{aborted::range_with, transactions::Visibility},
    letter::LetterRow,
    row::{CursorRow, PartitionRow, QUEUE_MODE, QueueRow, SegmentRow},
    store::CursorName,
    stored::{Packer, is_encrypted},
};

/// Maximum size in bytes of the stored segments that are read for one page. The first one is read whatever its size.
pub const SEGMENT_BYTES_MAX: u32 = 8 * 1024 * 1024;

/// Number of the newest segments of a partition in which a message is looked for by its transaction id.
pub const SEARCHED_SEGMENTS_MAX: u32 = 100_000;

/// Maximum number of partitions that are looked at for a page of messages with a status or a latest time.
const PARTITIONS_MAX: u32 = 10_000;

/// How far back a page goes if it does not say, in microseconds.
const FROM_DEFAULT_US: i64 = 3_600_000_000;

/// A page of a tenant's messages, the newest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageList {
    /// The tenant.
    pub tenant: TenantId,
    /// Only messages of this queue, if given.
    pub queue: Option<Arc<str>>,
    /// Only messages of partitions with this name, if given.
    pub partition: Option<Arc<str>>,
    /// Only messages of queues with this namespace, if given.
    pub namespace: Option<Arc<str>>,
    /// Only messages of queues with this task, if given.
    pub task: Option<Arc<str>>,
    /// Only messages with this status, if given.
    pub status: Option<MessageStatus>,
    /// The earliest timestamp. `None` is an hour before the latest.
    pub from_us: Option<i64>,
    /// The latest timestamp. `None` is now.
    pub to_us: Option<i64>,
    /// Number of messages to leave out at the beginning.
    pub skip: u32,
    /// Maximum number of messages.
    pub limit: u32,
    /// Only messages of queues with Read.
    pub clearance: Clearance,
}

impl MessageList {
    /// The earliest timestamp, if the page is read at this time of the store.
    #[must_use]
    pub fn from_us(&self, now_us: i64) -> i64 {
        self.from_us.unwrap_or_else(|| self.to_us.map_or(now_us, |to_us| to_us.min(now_us)) - FROM_DEFAULT_US)
    }

    /// How many partitions are needed for the page: those with the newest messages.
    #[must_use]
    pub fn partitions_max(&self) -> u32 {
        match (self.status, self.to_us) {
            // Each of them has a message for the page.
            (None, None) => self.skip.saturating_add(self.limit).saturating_add(1),
            _ => PARTITIONS_MAX,
        }
    }
}

/// What has become of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageStatus {
    /// Not consumed yet.
    Pending,
    /// Leased to a consumer.
    Processing,
    /// Consumed by every named group, or by queue mode if there is no named group.
    Completed,
    /// A group has dead-lettered it.
    Dead,
}

impl MessageStatus {
    const WORDS: [(Self, &'static str); 4] = [
        (Self::Pending, "pending"),
        (Self::Processing, "processing"),
        (Self::Completed, "completed"),
        (Self::Dead, "dead_letter"),
    ];

    /// The status with this word.
    #[must_use]
    pub fn from_word(word: &str) -> Option<Self> {
        Self::WORDS.iter().find(|(_, known)| *known == word).map(|(status, _)| *status)
    }

    /// The word in the API.
    #[must_use]
    pub fn word(self) -> &'static str {
        Self::WORDS.iter().find(|(status, _)| *status == self).map_or("", |(_, word)| word)
    }
}

/// A partition with its queue, and where the groups are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionProgress {
    /// The queue.
    pub queue: QueueRow,
    /// The partition.
    pub partition: PartitionRow,
    /// The groups that have popped from the partition, and those that are registered on the queue, sorted by name.
    pub groups: Vec<GroupProgress>,
}

/// Where a group is in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupProgress {
    /// The group's name, or [`QUEUE_MODE`].
    pub group: Arc<str>,
    /// The next offset to deliver. Everything below is done.
    pub next: u64,
    /// The live lease on the messages from `next` on: the offset after the last one, and when it expires.
    pub leased: Option<(u64, i64)>,
    /// With leases per message, what has become of the messages from `next` on.
    pub spans: SpanIndex,
}

impl GroupProgress {
    /// A group without a cursor, which will start at this offset.
    #[must_use]
    pub fn starting_at(group: Arc<str>, next: u64) -> Self {
        Self { group, next, leased: None, spans: SpanIndex::default() }
    }

    /// From the group's cursor, at this time of the store.
    #[must_use]
    pub fn of(cursor: &CursorRow, now_us: i64) -> Self {
        Self::within(cursor, 0..u64::MAX, now_us)
    }

    fn within(cursor: &CursorRow, wanted: Range<u64>, now_us: i64) -> Self {
        let lease = cursor.lease.map(|lease| lease.shortened(now_us)).filter(|lease| lease.until_us > now_us);
        Self {
            group: Arc::clone(&cursor.group),
            next: cursor.next,
            leased: lease.map(|lease| (cursor.run_end, lease.until_us)),
            spans: SpanIndex::of(cursor, wanted, now_us),
        }
    }

    /// Whether the group has consumed a message.
    #[must_use]
    pub fn has_consumed(&self, offset: u64) -> bool {
        offset < self.next || self.spans.is_done(offset)
    }

    /// When the group's lease on a message expires, if the message is leased.
    #[must_use]
    pub fn leased_until_us(&self, offset: u64) -> Option<i64> {
        let run = self.leased.filter(|(end, _)| (self.next..*end).contains(&offset));
        run.map(|(_, until_us)| until_us).or_else(|| self.spans.leased_until_us(offset))
    }

    /// The status of a message for this group alone.
    #[must_use]
    pub fn status(&self, offset: u64) -> MessageStatus {
        if self.has_consumed(offset) {
            MessageStatus::Completed
        } else if self.leased_until_us(offset).is_some() {
            MessageStatus::Processing
        } else {
            MessageStatus::Pending
        }
    }
}

/// A part of a cursor that the status of messages depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorRead {
    /// The cursor.
    pub name: CursorName,
    /// Its shelf, and the offsets to look up there. Without that, it is the cursor with all its spans.
    pub shelved: Option<(i64, Range<u64>)>,
}

/// The answer to a [`CursorRead`].
#[derive(Debug)]
pub enum CursorFound {
    /// The cursor, if it still exists.
    Cursor(Option<CursorRow>),
    /// The offsets that are on the shelf, in order.
    Shelved(Vec<u64>),
}

impl PartitionProgress {
    /// The offset after the messages that can be read.
    fn readable_end(&self) -> u64 {
        self.partition.visibility.map_or(self.partition.next, Visibility::readable_end)
    }

    /// What the status of these offsets depends on, and is not known yet. A shelf is looked up from `lowest` on.
    fn missing(&self, offsets: Range<u64>, lowest: u64) -> Option<CursorRead> {
        self.groups.iter().filter(|group| group.next < offsets.end).find_map(|group| {
            let shelved = group.spans.lacks_shelved(offsets.clone()).map(|shelf| (shelf, lowest..offsets.end));
            let name = || (self.partition.id, Arc::clone(&group.group));
            (shelved.is_some() || group.spans.lacks(offsets.start)).then(|| CursorRead { name: name(), shelved })
        })
    }

    /// Takes that, and keeps the spans in `wanted`. Returns their size in memory.
    fn add(&mut self, read: CursorRead, found: CursorFound, wanted: Range<u64>, now_us: i64) -> usize {
        let Some(group) = self.groups.iter_mut().find(|group| group.group == read.name.1) else { return 0 };
        match (found, read.shelved) {
            (CursorFound::Shelved(offsets), Some((_, looked_up))) => group.spans.set_shelved(looked_up, offsets),
            (CursorFound::Cursor(Some(cursor)), _) if !cursor.spans.is_omitted() => {
                *group = GroupProgress::within(&cursor, wanted, now_us);
            }
            _ => group.spans = SpanIndex::default(),
        }
        group.spans.bytes()
    }

    /// The progress of queue mode, if anybody has popped without a group.
    #[must_use]
    pub fn queue_mode(&self) -> Option<&GroupProgress> {
        self.groups.iter().find(|group| &*group.group == QUEUE_MODE)
    }

    /// The progress of the named groups.
    pub fn named_groups(&self) -> impl Iterator<Item = &GroupProgress> {
        self.groups.iter().filter(|group| &*group.group != QUEUE_MODE)
    }

    /// The status of a message. `is_dead` is whether there is a dead letter of it.
    #[must_use]
    pub fn status(&self, offset: u64, is_dead: bool) -> MessageStatus {
        if is_dead {
            return MessageStatus::Dead;
        }
        if self.groups.iter().any(|group| group.leased_until_us(offset).is_some()) {
            return MessageStatus::Processing;
        }
        let mut named = self.named_groups().peekable();
        let is_completed = match named.peek() {
            Some(_) => named.all(|group| group.has_consumed(offset)),
            None => self.queue_mode().is_some_and(|group| group.has_consumed(offset)),
        };
        if is_completed { MessageStatus::Completed } else { MessageStatus::Pending }
    }
}

/// A message and what has become of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageRow {
    /// Its partition.
    pub progress: Arc<PartitionProgress>,
    /// Its offset.
    pub offset: u64,
    /// The offset of the first message in its segment.
    pub base: u64,
    /// Its timestamp.
    pub stamp_us: i64,
    /// Its status.
    pub status: MessageStatus,
    /// Its encoded record. Empty if its segment is damaged.
    pub record: Vec<u8>,
    /// Whether the store has it encrypted.
    pub is_encrypted: bool,
}

impl MessageRow {
    /// Its id.
    #[must_use]
    pub fn id(&self) -> Uuid {
        let own = crate::record::decode(&self.record).and_then(|(record, _)| record.message_id);
        own.unwrap_or_else(|| message_id(self.progress.partition.number, self.offset, self.stamp_us))
    }
}

/// A digest of a transaction id, for listings.
#[must_use]
pub fn digest_of_id(id: &[u8]) -> Uuid {
    Uuid(xxhash_rust::xxh3::xxh3_128(id).to_be_bytes())
}

/// A page of messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessagePage {
    /// The messages.
    pub rows: Vec<MessageRow>,
    /// Whether there may be more.
    pub more: bool,
}

/// A single message to inspect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageAddress {
    /// The tenant.
    pub tenant: TenantId,
    /// The partition.
    pub partition: PartitionId,
    /// The message's transaction id.
    pub transaction_id: Arc<str>,
}

/// A message with its dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageDetail {
    /// The message. If only its dead letter is left, its timestamp may be the time of the failure.
    pub row: MessageRow,
    /// The error and the number of retries of its newest dead letter.
    pub letter: Option<(String, i64)>,
}

impl MessageDetail {
    /// Finds a message by its transaction id in its partition, or its dead letter if it is gone. `segments` has the
    /// segments that may hold it, and `letters` its dead letters. `aborted` is the finished
    /// [search for it](AbortedSearch::for_message).
    #[must_use]
    pub fn find(
        progress: PartitionProgress,
        id: &str,
        segments: &[SegmentRow],
        aborted: &AbortedSearch,
        letters: &[LetterRow],
    ) -> Option<Self> {
        let (number, mut packer) = (progress.partition.number, Packer::default());
        let stable = progress.partition.visibility.map_or(progress.partition.next, |visibility| visibility.stable);
        let is_message_id = |id: &str| offset_of_message_id(id, number).is_some();
        let found = segments.iter().find_map(|row| {
            let segment = packer.unpack(row.clone()).ok()?;
            let kept = segment.base.max(progress.partition.log_start)..segment.next().min(stable);
            let mut offsets = Vec::from_iter(segment.runs_in(kept)).into_iter().flat_map(|run| run.from..run.to);
            let offset = offsets.rfind(|&offset| segment.has_id(offset, id.as_bytes(), number))?;
            if range_with(&aborted.hidden_in(&segment), offset).is_some() {
                return None;
            }
            let record = segment.records_at(offset).encoded(offset).to_vec();
            Some((offset, segment.base, segment.stamp_at(offset), record, is_encrypted(row)))
        });
        let of_message =
            |letter: &&LetterRow| found.as_ref().is_none_or(|(offset, ..)| letter.letter.offset == *offset);
        let letter = letters.iter().filter(of_message).max_by_key(|letter| letter.failed_us);
        let (offset, base, stamp_us, record, is_encrypted) = match (found, letter) {
            (Some(found), _) => found,
            (None, Some(LetterRow { letter, failed_us, .. })) => {
                // A message without a transaction id of its own has its message id, which tells its time.
                let own_ms = Uuid::parse(&letter.transaction_id).filter(|_| is_message_id(&letter.transaction_id));
                let own_us = own_ms.and_then(Uuid::v7_ms).map(|ms| ms as i64 * 1000);
                let stamp_us = own_us.unwrap_or(*failed_us);
                (letter.offset, letter.offset, stamp_us, letter.record.clone(), letter.encrypted_in.is_some())
            }
            (None, None) => return None,
        };
        let status = progress.status(offset, letter.is_some());
        let letter = letter.map(|LetterRow { letter, .. }| (letter.error.clone(), letter.retries));
        let row = MessageRow { progress: Arc::new(progress), offset, base, stamp_us, status, record, is_encrypted };
        Some(Self { row, letter })
    }

    /// What has to be [added](Self::add_cursor) next, before the status is right.
    #[must_use]
    pub fn missing_cursor(&self) -> Option<CursorRead> {
        self.row.progress.missing(self.row.offset..self.row.offset + 1, self.row.offset)
    }

    /// Takes that.
    pub fn add_cursor(&mut self, read: CursorRead, found: CursorFound, now_us: i64) {
        let (progress, offset) = (Arc::make_mut(&mut self.row.progress), self.row.offset);
        progress.add(read, found, offset..offset + 1, now_us);
        self.row.status = progress.status(offset, self.letter.is_some());
    }
}
