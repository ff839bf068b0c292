//! Chooses the messages of a page: merges the partitions' segments by time, the newest first.
//!
//! Timestamps rise with offsets, so each partition is read from its end. A partition is read only when it may have the
//! next message, and twice as far each time. Segments that may have markers or aborted records are opened before their
//! offsets are counted, so that pages are full and continue each other. So are compacted ones, which count run by run.

use std::{
    collections::{BinaryHeap, VecDeque},
    ops::Range,
    sync::Arc,
};

use hashbrown::HashMap;

use super::{
    AbortedSearch, CursorFound, CursorRead, MessageList, MessagePage, MessageRow, MessageStatus, PartitionProgress,
};
use crate::{
    id::PartitionId,
    kafka::aborted::range_with,
    row::SegmentRow,
    segment::{Segment, compacted::is_compacted, layout::Layout},
    stored::{Packer, is_encrypted},
};

/// Number of segments that are looked at for one page. A page ends there, even if it is not full.
const SPANS_MAX: usize = 100_000;

/// The fewest segments that are read of a partition at once.
const READ_MIN: usize = 4;

/// Maximum size in bytes of the segments that are decoded for one page. A page ends there, but has one at least.
const DECODED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The same for the segments that are opened to find what they hide.
const OPENED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The same for the cursors that are read with all their spans.
const CURSOR_BYTES_MAX: usize = 8 * 1024 * 1024;

/// This many offsets are looked up on a shelf at once, or those of one segment.
const SHELVED_OFFSETS: u64 = 4096;

/// Maximum number of segments that are opened at once.
const OPENED_AT_ONCE_MAX: usize = 1000;

/// The offsets of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The partition.
    pub partition: PartitionId,
    /// The offset of its first message.
    pub base: u64,
    /// The offset after its last message.
    pub next: u64,
    /// Its timestamp.
    pub stamp_us: i64,
    /// The offsets of those messages that have a dead letter, sorted.
    pub dead: Vec<u64>,
    /// Whether it may have markers or aborted records: it has Kafka's batches, and a visibility.
    pub may_hide: bool,
    /// Whether it was compacted: it may have holes, and messages that are older than its timestamp.
    pub is_compacted: bool,
}

impl Span {
    /// Whether only its content tells which of its offsets have messages.
    fn is_opaque(&self) -> bool {
        self.may_hide || self.is_compacted
    }
}

/// What a [`Browser`] needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BrowseRead {
    /// The offsets of more segments, for [`Browser::add`].
    Spans(SpanRead),
    /// What some of them hold, for [`Browser::add_contents`].
    Contents(ContentRead),
    /// More of a cursor, for [`Browser::add_cursor`].
    Cursor(CursorRead),
}

/// Segments of one partition to open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContentRead {
    /// By partition and base, the newest first. The first ones are enough, if they are large.
    pub segments: Vec<(PartitionId, u64)>,
    /// The search for the transactions that are aborted in them.
    pub aborted: AbortedSearch,
}

/// Segments to read: of each partition the newest ones that begin below an offset, the newest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpanRead {
    /// The partitions and the offsets.
    pub partitions: Vec<(PartitionId, u64)>,
    /// Maximum number of segments of each partition.
    pub limit: u32,
}

/// Finds the messages of a page.
#[derive(Debug, Default)]
pub struct Browser {
    from_us: i64,
    to_us: i64,
    status: Option<MessageStatus>,
    skip: usize,
    limit: usize,
    sources: Vec<Source>,
    indexes: HashMap<PartitionId, usize>,
    /// For each partition that may have more messages: the latest possible timestamp of the next one, the partition's
    /// number, and its index in `sources`.
    newest: BinaryHeap<(i64, u64, usize)>,
    chosen: Vec<Chosen>,
    more: bool,
    /// Number of segments that may still be read.
    spans_left: usize,
    reads: u32,
    /// Number of segments that were opened, and their size.
    opened: usize,
    opened_bytes: usize,
    cursor_bytes: usize,
}

/// A partition.
#[derive(Debug)]
struct Source {
    progress: Arc<PartitionProgress>,
    /// Segments that are read, the newest first.
    spans: VecDeque<Span>,
    /// The offsets without messages in those that were opened, by base.
    hidden: HashMap<u64, Vec<Range<u64>>>,
    /// The layouts of those among them that were compacted, by base.
    layouts: HashMap<u64, Layout>,
    /// Segments that begin below this offset are not read yet.
    unread_below: u64,
}

impl Source {
    /// Whether the newest segment has to be opened for a page that ends at this time.
    fn must_open(&self, to_us: i64) -> bool {
        self.spans.front().is_some_and(|span| {
            let earliest_us =
                if span.is_compacted { self.spans.get(1).map_or(i64::MIN, |it| it.stamp_us) } else { span.stamp_us };
            span.is_opaque() && earliest_us <= to_us && !self.hidden.contains_key(&span.base)
        })
    }

    /// Takes the newest messages that have the newest segment's timestamp, and returns them with their first offset.
    /// What is left of a compacted segment stays, with the timestamp of its last run.
    fn take_newest(&mut self) -> Option<(Span, u64)> {
        let span = self.spans.pop_front()?;
        let Some(layout) = self.layouts.get(&span.base) else {
            let from = span.base;
            return Some((span, from));
        };
        let run = layout.run_below(span.next).filter(|run| run.stamp_us >= span.stamp_us);
        if let Some(older) = layout.run_below(run.map_or(span.next, |run| run.from)) {
            let (next, stamp_us) = (older.to, older.stamp_us);
            self.spans.push_front(Span { next, stamp_us, may_hide: false, is_compacted: false, ..span.clone() });
        }
        run.map(|run| (Span { next: run.to, ..span }, run.from))
    }

    fn has_unread(&self) -> bool {
        self.unread_below > self.progress.partition.log_start
    }
}

/// A message of the page.
#[derive(Debug)]
struct Chosen {
    source: usize,
    base: u64,
    offset: u64,
    status: MessageStatus,
}

impl Browser {
    /// Begins a page. `partitions` has the partitions that match, as [`MessageList::partitions_max`] says, and `now_us` is the
    /// store's time.
    #[must_use]
    pub fn new(list: &MessageList, partitions: Vec<PartitionProgress>, now_us: i64) -> Self {
        let is_cut = partitions.len() >= list.partitions_max() as usize;
        let source = |progress: PartitionProgress| Source {
            unread_below: progress.readable_end(),
            progress: Arc::new(progress),
            spans: VecDeque::new(),
            hidden: HashMap::new(),
            layouts: HashMap::new(),
        };
        let sources: Vec<_> = partitions.into_iter().map(source).collect();
        let rows = || sources.iter().map(|source| &source.progress.partition).enumerate();
        Self {
            from_us: list.from_us(now_us),
            to_us: list.to_us.unwrap_or(i64::MAX),
            status: list.status,
            skip: list.skip as usize,
            limit: list.limit as usize,
            indexes: rows().map(|(index, partition)| (partition.id, index)).collect(),
            newest: rows().map(|(index, partition)| (partition.stamp_us, partition.number, index)).collect(),
            sources,
            more: is_cut,
            spans_left: SPANS_MAX,
            ..Self::default()
        }
    }

    /// Chooses messages until it needs more segments. They have to be added before the next call. `None`
    /// if the page is complete.
    pub fn next_read(&mut self) -> Option<BrowseRead> {
        while let Some(&(latest_us, number, index)) = self.newest.peek() {
            let source = &mut self.sources[index];
            if source.spans.is_empty() && !source.has_unread() {
                self.newest.pop();
                continue;
            }
            if latest_us < self.from_us {
                return None;
            }
            if self.chosen.len() >= self.limit {
                self.more = true;
                return None;
            }
            match source.spans.front() {
                None => return self.read_more().map(BrowseRead::Spans),
                Some(span) if span.stamp_us < latest_us => {
                    let stamp_us = span.stamp_us;
                    self.newest.pop();
                    self.newest.push((stamp_us, number, index));
                }
                Some(_) if source.must_open(self.to_us) => return self.open_more(index).map(BrowseRead::Contents),
                Some(span) => {
                    let is_skipped = self.status.is_none() && self.skip as u64 >= span.next - span.base;
                    let needs_status = span.stamp_us <= self.to_us && !is_skipped;
                    let lowest = span.base.min(span.next.saturating_sub(SHELVED_OFFSETS));
                    if needs_status && let Some(read) = source.progress.missing(span.base..span.next, lowest) {
                        let has_room = self.cursor_bytes < CURSOR_BYTES_MAX;
                        self.more |= !has_room;
                        return has_room.then_some(BrowseRead::Cursor(read));
                    }
                    if let Some((span, from)) = source.take_newest() {
                        self.choose(index, &span, from);
                    }
                }
            }
        }
        None
    }

    /// Reads the partitions that may have the next messages, or ends the page if enough was read.
    fn read_more(&mut self) -> Option<SpanRead> {
        let wanted = self.skip + self.limit - self.chosen.len();
        let is_unread = |(_, _, index): &&(i64, u64, usize)| {
            let source = &self.sources[*index];
            source.spans.is_empty() && source.has_unread()
        };
        let mut unread: Vec<_> = self.newest.iter().filter(is_unread).copied().collect();
        unread.sort_unstable_by(|one, other| other.cmp(one));
        unread.truncate(wanted.min(self.spans_left));
        if unread.is_empty() {
            self.more = true;
            return None;
        }
        let limit = (wanted / unread.len()).max(READ_MIN << self.reads.min(16)).min(self.spans_left / unread.len());
        self.reads += 1;
        let partitions = unread.iter().map(|(_, _, index)| &self.sources[*index]);
        let partitions = partitions.map(|source| (source.progress.partition.id, source.unread_below)).collect();
        Some(SpanRead { partitions, limit: limit as u32 })
    }

    /// Takes the segments that were read.
    pub fn add(&mut self, read: &SpanRead, spans: Vec<Span>) {
        self.spans_left = self.spans_left.saturating_sub(spans.len());
        let mut counts: HashMap<PartitionId, u32> = read.partitions.iter().map(|(id, _)| (*id, 0)).collect();
        for span in spans {
            let Some(count) = counts.get_mut(&span.partition) else { continue };
            *count += 1;
            let source = &mut self.sources[self.indexes[&span.partition]];
            source.unread_below = span.base;
            source.spans.push_back(span);
        }
        for (id, _) in counts.into_iter().filter(|(_, count)| *count < read.limit) {
            // That was the partition's first segment.
            self.sources[self.indexes[&id]].unread_below = 0;
        }
    }

    /// Opens the next segments of a partition: enough for the page if half of their offsets are hidden, and at least as
    /// many as were opened before. Ends the page if enough were opened.
    fn open_more(&mut self, index: usize) -> Option<ContentRead> {
        if self.opened_bytes > OPENED_BYTES_MAX {
            self.more = true;
            return None;
        }
        let Source { progress, spans, .. } = &self.sources[index];
        let (end, wanted) = (spans.front()?.next, 2 * (self.skip + self.limit - self.chosen.len()) as u64);
        let hiding = spans.iter().filter(|span| span.is_opaque()).take(OPENED_AT_ONCE_MAX).enumerate();
        let needed = hiding.take_while(|(before, span)| end - span.next < wanted || *before < self.opened);
        let segments: Vec<_> = needed.map(|(_, span)| (span.partition, span.base)).collect();
        Some(ContentRead { aborted: AbortedSearch::new(&progress.partition, segments.last()?.1..end), segments })
    }

    /// Takes the segments to open that were found, once the search for their aborted transactions is finished.
    pub fn add_contents(&mut self, read: &ContentRead, rows: &[SegmentRow]) {
        let Some(&(partition, first)) = read.segments.first() else { return };
        let (source, mut packer) = (&mut self.sources[self.indexes[&partition]], Packer::default());
        if rows.first().is_none_or(|row| row.base != first) {
            // Retention has removed it since, with all before it. Or it was merged, and the page ends early.
            self.more |= source.spans.iter().any(|span| span.is_compacted);
            (source.spans, source.unread_below) = (VecDeque::new(), 0);
            return;
        }
        for row in rows {
            // A damaged segment is listed, without payloads.
            let segment = packer.unpack(row.clone()).ok();
            self.opened += 1;
            if is_compacted(&row.hashes) {
                source.layouts.insert(row.base, Layout::decode(&row.hashes, row.base..row.next).unwrap_or_default());
            }
            self.opened_bytes += segment.as_ref().map_or(row.data.len(), Segment::len_bytes);
            source.hidden.insert(row.base, segment.map_or_else(Vec::new, |segment| read.aborted.hidden_in(&segment)));
            if self.opened_bytes > OPENED_BYTES_MAX {
                break;
            }
        }
    }

    /// Takes a cursor, if it still exists.
    pub fn add_cursor(&mut self, read: CursorRead, found: CursorFound, now_us: i64) {
        let progress = Arc::make_mut(&mut self.sources[self.indexes[&read.name.0]].progress);
        self.cursor_bytes += progress.add(read, found, 0..u64::MAX, now_us);
    }

    /// Takes the messages of a segment down to an offset, the newest first.
    fn choose(&mut self, index: usize, span: &Span, from: u64) {
        if span.stamp_us > self.to_us {
            return;
        }
        let Source { progress, hidden, .. } = &mut self.sources[index];
        let hidden = hidden.remove(&span.base).unwrap_or_default();
        let offsets = from.max(progress.partition.log_start)..span.next.min(progress.readable_end());
        for offset in offsets.rev().filter(|&offset| range_with(&hidden, offset).is_none()) {
            let status = progress.status(offset, span.dead.binary_search(&offset).is_ok());
            if self.status.is_some_and(|wanted| wanted != status) {
                continue;
            }
            if self.skip > 0 {
                self.skip -= 1;
            } else if self.chosen.len() < self.limit {
                self.chosen.push(Chosen { source: index, base: span.base, offset, status });
            } else {
                self.more = true;
                return;
            }
        }
    }

    /// The segments that hold the chosen messages, by partition and base, in the order of the page.
    #[must_use]
    pub fn segments(&self) -> Vec<(PartitionId, u64)> {
        let segment = |chosen: &Chosen| (self.sources[chosen.source].progress.partition.id, chosen.base);
        let mut segments: Vec<_> = self.chosen.iter().map(segment).collect();
        segments.dedup();
        segments
    }

    /// The page, from those [segments](Self::segments) that were read, in their order. Messages of the others are left
    /// out.
    #[must_use]
    pub fn page(self, segments: &[SegmentRow]) -> MessagePage {
        let mut page = MessagePage { rows: Vec::with_capacity(self.chosen.len()), more: self.more };
        let rows: HashMap<_, _> = segments.iter().map(|row| ((row.partition, row.base), row)).collect();
        let (mut packer, mut decoded_bytes) = (Packer::default(), 0);
        for chosen in self.chosen.chunk_by(|one, other| (one.source, one.base) == (other.source, other.base)) {
            let progress = &self.sources[chosen[0].source].progress;
            let row = rows.get(&(progress.partition.id, chosen[0].base)).filter(|_| decoded_bytes <= DECODED_BYTES_MAX);
            let Some(row) = row else {
                page.more = true;
                continue;
            };
            let segment = packer.unpack((*row).clone()).ok();
            // Of Kafka's batches, only those with a chosen message are decoded.
            let mut records: Option<Segment> = None;
            for &Chosen { base, offset, status, .. } in chosen {
                if segment.as_ref().is_some_and(|segment| segment.hole_at(offset).is_some()) {
                    // Compaction has removed it since.
                    continue;
                }
                let stamp_us = segment.as_ref().map_or(row.stamp_us, |segment| segment.stamp_at(offset));
                if records.as_ref().is_none_or(|records| !(records.base..records.next()).contains(&offset)) {
                    if decoded_bytes > DECODED_BYTES_MAX {
                        page.more = true;
                        break;
                    }
                    records = segment.as_ref().map(|segment| segment.records_at(offset));
                    decoded_bytes += records.as_ref().map_or(0, Segment::len_bytes);
                }
                let record = records.as_ref().map_or_else(Vec::new, |records| records.encoded(offset).to_vec());
                let (progress, is_encrypted) = (Arc::clone(progress), is_encrypted(row));
                page.rows.push(MessageRow { progress, offset, base, stamp_us, status, record, is_encrypted });
            }
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use queen_ids::TenantId;
    use queen_testing::short_or_long;

    use super::*;
    use crate::{
        browse::GroupProgress,
        id::Uuid,
        options::QueueOptions,
        row::{PartitionRow, QUEUE_MODE, QueueRow},
    };

    const HOUR_US: i64 = 3_600_000_000;

    fn list(skip: u32, limit: u32) -> MessageList {
        MessageList {
            tenant: TenantId::DEFAULT,
            queue: None,
            partition: None,
            namespace: None,
            task: None,
            status: None,
            from_us: Some(0),
            to_us: None,
            skip,
            limit,
            clearance: Default::default(),
        }
    }

    fn span(number: u64, base: u64, next: u64, stamp_us: i64) -> Span {
        Span {
            partition: Uuid([number as u8; 16]),
            base,
            next,
            stamp_us,
            dead: Vec::new(),
            may_hide: false,
            is_compacted: false,
        }
    }

    /// A partition with these segments, the oldest first.
    fn partition(number: u64, spans: &[Span]) -> PartitionProgress {
        let newest = spans.last().expect("a segment");
        PartitionProgress {
            queue: QueueRow {
                id: Uuid::default(),
                tenant: TenantId::DEFAULT,
                name: "q".into(),
                namespace: "".into(),
                task: "".into(),
                created_us: 0,
                options: QueueOptions::default(),
            },
            partition: PartitionRow {
                id: Uuid([number as u8; 16]),
                number,
                queue: Uuid::default(),
                name: "p".into(),
                log_start: 0,
                next: newest.next,
                stamp_us: newest.stamp_us,
                mark: None,
                ahead_us: 0,
                has_tail: false,
                visibility: None,
                epochs: Default::default(),
            },
            groups: Vec::new(),
        }
    }

    /// The partitions' numbers and the offsets of a page, and the number of segments that were read for it.
    fn browse(
        list: &MessageList,
        partitions: &[(PartitionProgress, Vec<Span>)],
        now_us: i64,
    ) -> (Vec<(u64, u64)>, usize, bool) {
        let mut browser = Browser::new(list, partitions.iter().map(|(progress, _)| progress.clone()).collect(), now_us);
        let mut count = 0;
        while let Some(read) = browser.next_read() {
            let BrowseRead::Spans(read) = read else { panic!("no segment hides anything") };
            let mut found = Vec::new();
            for (id, below) in &read.partitions {
                let (_, spans) =
                    partitions.iter().find(|(progress, _)| progress.partition.id == *id).expect("it is listed");
                let newest = spans.iter().rev().filter(|span| span.base < *below);
                found.extend(newest.take(read.limit as usize).cloned());
            }
            count += found.len();
            browser.add(&read, found);
        }
        let number = |chosen: &Chosen| browser.sources[chosen.source].progress.partition.number;
        let messages = browser.chosen.iter().map(|chosen| (number(chosen), chosen.offset)).collect();
        (messages, count, browser.more)
    }

    /// Partition 1 has a segment of two messages every 10 µs, partition 2 one of a message every 100 µs.
    fn busy_and_quiet() -> Vec<(PartitionProgress, Vec<Span>)> {
        busy_and_quiet_for(10_000)
    }

    fn busy_and_quiet_for(time_us: u64) -> Vec<(PartitionProgress, Vec<Span>)> {
        let busy: Vec<_> = (0..time_us / 10).map(|n| span(1, 2 * n, 2 * n + 2, 10 * n as i64)).collect();
        let quiet: Vec<_> = (0..time_us / 100).map(|n| span(2, n, n + 1, 100 * n as i64 + 5)).collect();
        vec![(partition(1, &busy), busy), (partition(2, &quiet), quiet)]
    }

    #[test]
    fn pages_continue_each_other_from_the_newest_message_to_the_oldest() {
        let partitions = busy_and_quiet_for(short_or_long(2_000, 10_000));
        let mut expected = Vec::new();
        for (progress, spans) in &partitions {
            let number = progress.partition.number;
            let messages = spans.iter().flat_map(|span| (span.base..span.next).map(|offset| (span.stamp_us, offset)));
            expected.extend(messages.map(|(stamp_us, offset)| (stamp_us, number, offset)));
        }
        expected.sort_unstable_by(|one, other| other.cmp(one));
        let expected: Vec<_> = expected.into_iter().map(|(_, number, offset)| (number, offset)).collect();
        for limit in [1, 7, 300] {
            let (mut all, mut more) = (Vec::new(), true);
            while more {
                let (page, _, has_more) = browse(&list(all.len() as u32, limit), &partitions, 0);
                assert!(!page.is_empty() || !has_more);
                all.extend(page);
                more = has_more;
            }
            assert_eq!(all, expected, "{limit}");
        }
    }

    #[test]
    fn a_page_reads_little_more_than_it_shows() {
        let (page, read, more) = browse(&list(0, 10), &busy_and_quiet(), 0);
        assert_eq!((page.len(), more), (10, true));
        assert!(read <= 20, "{read}");
    }

    #[test]
    fn a_page_has_messages_of_its_time_only() {
        let partitions = busy_and_quiet();
        let page =
            |from_us, to_us, now_us| browse(&MessageList { from_us, to_us, ..list(0, 10_000) }, &partitions, now_us).0;
        assert_eq!(page(Some(9_900), Some(9_910), 0), [(1, 1983), (1, 1982), (2, 99), (1, 1981), (1, 1980)]);
        assert_eq!(page(None, None, HOUR_US + 9_980), [(1, 1999), (1, 1998), (1, 1997), (1, 1996)]);
    }

    #[test]
    fn a_page_of_one_status_goes_on_until_it_is_full() {
        let mut partitions = busy_and_quiet();
        let group =
            |group: &str, next, leased| GroupProgress { leased, ..GroupProgress::starting_at(group.into(), next) };
        partitions[0].0.groups = vec![group(QUEUE_MODE, 5, None), group("g", 3, Some((6, 99)))];
        partitions[0].1[1].dead = vec![2];
        let page = |status| browse(&MessageList { status: Some(status), ..list(0, 3) }, &partitions[..1], 0).0;
        assert_eq!(page(MessageStatus::Pending), [(1, 1999), (1, 1998), (1, 1997)]);
        assert_eq!(page(MessageStatus::Processing), [(1, 5), (1, 4), (1, 3)], "the leased run alone");
        assert_eq!(page(MessageStatus::Dead), [(1, 2)]);
        assert_eq!(page(MessageStatus::Completed), [(1, 1), (1, 0)], "completed by every named group");
    }

    #[test]
    fn a_page_ends_when_too_much_was_read() {
        let spans: Vec<_> = (0..SPANS_MAX as u64 + 10).map(|n| span(1, n, n + 1, n as i64)).collect();
        let partitions = [(partition(1, &spans), spans)];
        let dead = MessageList { status: Some(MessageStatus::Dead), ..list(0, 3) };
        assert_eq!(browse(&dead, &partitions, 0), (Vec::new(), SPANS_MAX, true));
    }
}
