//! What is known of the pending messages of queues with a bound, and when the store counts them again.
//!
//! The store counts the [busy partitions](super::pages) of a queue. What this broker has appended or admitted since a count
//! began is added to it. Acks are not taken off, so the sum errs on the high side, except for what other brokers have done
//! meanwhile.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use queen_model::{
    bound::{PendingPage, Span},
    groups::ChangedGroup,
    id::QueueId,
    store::JobId,
};

use super::{PAGE_PARTITIONS, pages::Pages};
use crate::{OpKey, meter::HashMap};

/// After a count, the store rests for this many times as long as that took, within these limits.
const REST_FACTOR: u64 = 3;
const REST_MIN_US: u64 = 2000;
const REST_MAX_US: u64 = 500_000;

/// A count of this age is repeated when a push uses it. At the second, it no longer admits any.
const RENEW_US: u64 = 500_000;
const EXPIRY_US: u64 = 1_500_000;

/// How often the queues are forgotten that no push has asked for lately.
const SWEEP_US: u64 = 10_000_000;

/// How long one of several pages is kept, whose first count is costly.
const WIDE_KEPT_US: u64 = 7 * 86_400_000_000;

/// Once consumers have written many cursors and paused this long, a count finds out which partitions have become idle. So the
/// next push does not wait for that.
const QUIET_US: u64 = 500_000;

/// The most groups of a queue whose last change is remembered.
const CHANGES_MAX: usize = 256;

/// The queues with a bound that have had pushes lately.
#[derive(Debug, Default)]
pub(crate) struct Bounds {
    queues: HashMap<QueueId, Tally>,
    /// The counts that are to begin, by time.
    due: BTreeSet<(u64, QueueId)>,
    /// Those that wait to learn what other brokers have written, from a refresh that starts as this job or later.
    unrefreshed: Vec<(JobId, QueueId)>,
    /// When to look whether the consumers of a queue have paused.
    consuming: BTreeSet<(u64, QueueId)>,
    /// The messages of the operations that were admitted, and have not ended.
    admitted: HashMap<OpKey, Vec<(QueueId, u64)>>,
    next_sweep_us: u64,
}

#[derive(Debug, Default)]
struct Tally {
    last: Option<Count>,
    next: Next,
    /// All messages that were appended here since the tally began.
    appended: u64,
    admitted: u64,
    /// A count that began by this job may be too low.
    outdated_by: JobId,
    pages: Pages,
    /// The times of the groups' last changes, which a refresh reports again.
    changes: HashMap<Arc<str>, i64>,
    /// The writes of cursors since consumers last paused, and the time of the last.
    cursor_writes: u32,
    cursor_written_us: u64,
}

#[derive(Debug, Default)]
enum Next {
    #[default]
    Unwanted,
    Due,
    Refreshed,
    Running(Count),
}

#[derive(Debug, Default)]
struct Count {
    first_job: JobId,
    began_us: u64,
    ended_us: u64,
    appended_before: u64,
    unread: Vec<Span>,
    messages: u64,
    unstable: u64,
    groups: HashMap<Arc<str>, u64>,
}

/// The first step of a count.
pub(super) enum Begun {
    NeedsRefresh,
    Reads(QueueId, Span),
}

/// How many messages of a queue are pending.
#[derive(Clone, Copy, Debug)]
pub(super) struct Estimate {
    /// What the store has counted.
    pub(super) counted: u64,
    /// With all that may have come since.
    pub(super) most: u64,
    /// Whether the count began after the operation came.
    pub(super) is_fresh: bool,
}

impl Bounds {
    /// The estimate for an operation that came after this job, if there is one that it may use.
    pub(super) fn estimate(&mut self, queue: QueueId, last_job_before: JobId, mono_us: u64) -> Option<Estimate> {
        let tally = self.queues.get(&queue)?;
        let count = tally.last.as_ref()?;
        let (is_fresh, age_us) = (count.first_job > last_job_before, mono_us - count.ended_us);
        let most = count.messages + (tally.appended - count.appended_before) + tally.admitted;
        let estimate = Estimate { counted: count.messages, most, is_fresh };
        let is_usable = age_us < EXPIRY_US && (is_fresh || count.first_job > tally.outdated_by);
        if age_us >= RENEW_US {
            self.want_count(queue, mono_us);
        }
        is_usable.then_some(estimate)
    }

    /// The messages that open transactions held back at the last count.
    pub(super) fn unstable(&self, queue: QueueId) -> u64 {
        self.queues.get(&queue).and_then(|tally| tally.last.as_ref()).map_or(0, |count| count.unstable)
    }

    /// The named group with the most pending messages at the last count.
    pub(super) fn slowest_group(&self, queue: QueueId) -> Option<Arc<str>> {
        let groups = &self.queues.get(&queue)?.last.as_ref()?.groups;
        groups.iter().max_by_key(|&(name, messages)| (messages, Reverse(name))).map(|(name, _)| Arc::clone(name))
    }

    /// Has a queue counted as soon as the store has rested, unless that is under way.
    pub(super) fn want_count(&mut self, queue: QueueId, mono_us: u64) {
        let tally = self.queues.entry(queue).or_default();
        if matches!(tally.next, Next::Unwanted) {
            let rested_us = tally.last.as_ref().map_or(0, |last| {
                last.ended_us + (REST_FACTOR * (last.ended_us - last.began_us)).clamp(REST_MIN_US, REST_MAX_US)
            });
            tally.next = Next::Due;
            self.due.insert((rested_us.max(mono_us), queue));
        }
    }

    pub(crate) fn due_us(&self) -> Option<u64> {
        self.due.first().into_iter().chain(self.consuming.first()).map(|&(due_us, _)| due_us).min()
    }

    /// Has the queues counted whose consumers have paused.
    pub(super) fn count_consumed(&mut self, mono_us: u64) {
        while let Some(queue) = pop_due(&mut self.consuming, mono_us) {
            let Some(tally) = self.queues.get_mut(&queue) else { continue };
            if mono_us < tally.cursor_written_us + QUIET_US {
                self.consuming.insert((tally.cursor_written_us + QUIET_US, queue));
            } else {
                tally.cursor_writes = 0;
                self.want_count(queue, mono_us);
            }
        }
    }

    /// Begins a count that is due. `job` is the next one, and will read its first page.
    pub(super) fn begin_count(&mut self, job: JobId, has_other_brokers: bool, mono_us: u64) -> Option<Begun> {
        let queue = pop_due(&mut self.due, mono_us)?;
        let tally = self.queues.get_mut(&queue).expect("a queue is kept while its count is due");
        if has_other_brokers && tally.pages.are_several() && matches!(tally.next, Next::Due) {
            self.unrefreshed.push((job, queue));
            return Some(Begun::NeedsRefresh);
        }
        let (appended_before, mut unread) = (tally.appended, tally.pages.begin_count());
        let first = unread.pop().expect("a count reads something");
        tally.next =
            Next::Running(Count { first_job: job, began_us: mono_us, appended_before, unread, ..Count::default() });
        Some(Begun::Reads(queue, first))
    }

    /// Lets the counts begin that have waited for this refresh. Unless it has found all changes, any partition may be busy.
    pub(crate) fn refresh_ended(&mut self, job: JobId, has_found_all: bool, mono_us: u64) {
        if !has_found_all {
            self.queues.values_mut().for_each(|tally| tally.pages.mark_all());
        }
        for (_, queue) in self.unrefreshed.extract_if(.., |(first_job, _)| *first_job <= job) {
            self.queues.get_mut(&queue).expect("a queue is kept while its count is due").next = Next::Refreshed;
            self.due.insert((mono_us, queue));
        }
    }

    /// Adds a page to a count, and returns what that has to read next.
    pub(super) fn add_page(&mut self, queue: QueueId, page: PendingPage) -> Option<Span> {
        let Some(Tally { next: Next::Running(count), pages, .. }) = self.queues.get_mut(&queue) else {
            unreachable!("a queue is kept while it is counted")
        };
        if !pages.note_read(&page) {
            (count.messages, count.unstable, count.groups) = Default::default();
            count.unread = pages.begin_count();
            return count.unread.pop();
        }
        count.messages += page.messages;
        count.unstable += page.unstable;
        for (group, messages) in page.groups {
            *count.groups.entry(group).or_default() += messages;
        }
        page.rest.or_else(|| count.unread.pop())
    }

    /// Ends a count. It replaces the last one if it has all pages.
    pub(super) fn end_count(&mut self, queue: QueueId, is_complete: bool, mono_us: u64) {
        let tally = self.queues.get_mut(&queue).expect("a queue is kept while it is counted");
        if let (Next::Running(count), true) = (std::mem::take(&mut tally.next), is_complete) {
            tally.last = Some(Count { ended_us: mono_us, ..count });
        } else {
            tally.pages.mark_all();
        }
        if self.next_sweep_us <= mono_us {
            self.next_sweep_us = mono_us + SWEEP_US;
            self.queues.retain(|_, tally| {
                let may_be_wide = tally.pages.are_several() || tally.cursor_writes >= PAGE_PARTITIONS;
                let kept_us = if may_be_wide { WIDE_KEPT_US } else { EXPIRY_US };
                let is_recent = tally.last.as_ref().is_some_and(|last| mono_us - last.ended_us < kept_us);
                is_recent || tally.admitted > 0 || !matches!(tally.next, Next::Unwanted)
            });
        }
    }

    /// Keeps room for an operation's messages until it is [released](Self::release).
    pub(crate) fn admit(&mut self, key: OpKey, messages: impl IntoIterator<Item = (QueueId, u64)>) {
        if self.queues.is_empty() {
            return;
        }
        for (queue, messages) in messages {
            if let Some(tally) = self.queues.get_mut(&queue) {
                tally.admitted += messages;
                self.admitted.entry(key).or_default().push((queue, messages));
            }
        }
    }

    pub(crate) fn release(&mut self, key: OpKey) {
        if self.admitted.is_empty() {
            return;
        }
        for (queue, messages) in self.admitted.remove(&key).unwrap_or_default() {
            self.queues.entry(queue).or_default().admitted -= messages;
        }
    }

    /// Notes messages that were appended, whether or not the bound applies to them.
    pub(crate) fn note_appended(&mut self, queue: QueueId, partition: u64, messages: u64) {
        if let Some(tally) = self.queues.get_mut(&queue) {
            tally.appended += messages;
            tally.pages.mark(Span::of(partition));
        }
    }

    /// Notes that some broker has appended to a partition.
    pub(crate) fn append_reported(&mut self, queue: QueueId, partition: u64) {
        self.note_appended(queue, partition, 0);
    }

    /// Whether it needs the appends of queues that may not be cached.
    pub(crate) fn follows_appends(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Notes the write of a cursor, which may also have moved it back.
    pub(crate) fn note_cursor_write(&mut self, queue: QueueId, partition: u64, mono_us: u64) {
        let Some(tally) = self.queues.get_mut(&queue) else { return };
        tally.pages.mark(Span::of(partition));
        (tally.cursor_writes, tally.cursor_written_us) = (tally.cursor_writes.saturating_add(1), mono_us);
        if tally.cursor_writes == PAGE_PARTITIONS {
            self.consuming.insert((mono_us + QUIET_US, queue));
        }
    }

    /// Notes the change of a group in these partitions or in any, unless it is known.
    pub(crate) fn note_group_change(&mut self, changed: &ChangedGroup, partitions: Option<&[u64]>, last_job: JobId) {
        let Some(Tally { changes, .. }) = self.queues.get_mut(&changed.queue) else { return };
        if changes.len() >= CHANGES_MAX {
            changes.clear();
        }
        let is_known = changes.insert(Arc::clone(&changed.group), changed.changed_us) == Some(changed.changed_us);
        self.outdate(changed.queue, partitions.or(is_known.then_some(&[])), last_job);
    }

    /// Notes that more may be pending than was counted, in these partitions or in any: a group has come or was moved, or an
    /// append is in doubt.
    pub(crate) fn outdate(&mut self, queue: QueueId, partitions: Option<&[u64]>, last_job: JobId) {
        let Some(tally) = self.queues.get_mut(&queue) else { return };
        tally.outdated_by = last_job;
        match partitions {
            Some(numbers) => numbers.iter().for_each(|&number| tally.pages.mark(Span::of(number))),
            None => tally.pages.mark_all(),
        }
    }
}

fn pop_due(times: &mut BTreeSet<(u64, QueueId)>, mono_us: u64) -> Option<QueueId> {
    times.first().filter(|&&(due_us, _)| due_us <= mono_us)?;
    times.pop_first().map(|(_, queue)| queue)
}

#[cfg(feature = "invariants")]
impl Bounds {
    pub(crate) fn will_count(&self, queue: QueueId) -> bool {
        self.queues.get(&queue).is_some_and(|tally| !matches!(tally.next, Next::Unwanted))
    }

    pub(crate) fn check(&self, is_live: impl Fn(OpKey) -> bool) {
        assert!(self.admitted.keys().all(|&key| is_live(key)), "an operation that ends gives its room back");
        let listed: u64 = self.admitted.values().flatten().map(|(_, messages)| messages).sum();
        assert_eq!(listed, self.queues.values().map(|tally| tally.admitted).sum::<u64>(), "admitted messages");
    }
}
