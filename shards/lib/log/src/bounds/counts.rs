//! What is known of the pending messages of queues with a bound, and when the store counts them again.
//!
//! The store counts a queue page by page. What this broker has appended or admitted since a count began is added to it.
//! Acks are not taken off, so the sum errs on the high side, except for what other brokers have done meanwhile.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use queen_model::{bound::PendingPage, id::QueueId, store::JobId};

use crate::{meter::HashMap, ops::operations::OpKey};

/// After a count, the store rests for this many times as long as that took, within these limits.
const REST_FACTOR: u64 = 3;
const REST_MIN_US: u64 = 2000;
const REST_MAX_US: u64 = 500_000;

/// A count of this age is repeated when a push uses it. At the second, it no longer admits any.
const RENEW_US: u64 = 500_000;
const EXPIRY_US: u64 = 1_500_000;

/// How often the queues are forgotten that no push has asked for lately.
const SWEEP_US: u64 = 10_000_000;

/// The queues with a bound that have had pushes lately.
#[derive(Debug, Default)]
pub(crate) struct Bounds {
    queues: HashMap<QueueId, Tally>,
    /// The counts that are to begin, by time.
    due: BTreeSet<(u64, QueueId)>,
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
}

#[derive(Debug, Default)]
enum Next {
    #[default]
    Unwanted,
    Due,
    Running(Count),
}

#[derive(Debug, Default)]
struct Count {
    first_job: JobId,
    began_us: u64,
    ended_us: u64,
    appended_before: u64,
    messages: u64,
    unstable: u64,
    groups: HashMap<Arc<str>, u64>,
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
        self.due.first().map(|&(due_us, _)| due_us)
    }

    /// Begins a count that is due, whose first page `job` will read.
    pub(super) fn begin_count(&mut self, job: JobId, mono_us: u64) -> Option<QueueId> {
        self.due_us().filter(|&due_us| due_us <= mono_us)?;
        let (_, queue) = self.due.pop_first()?;
        let tally = self.queues.get_mut(&queue).expect("a queue is kept while its count is due");
        let count = Count { first_job: job, began_us: mono_us, appended_before: tally.appended, ..Count::default() };
        tally.next = Next::Running(count);
        Some(queue)
    }

    pub(super) fn add_page(&mut self, queue: QueueId, page: PendingPage) {
        let Some(Tally { next: Next::Running(count), .. }) = self.queues.get_mut(&queue) else {
            unreachable!("a queue is kept while it is counted")
        };
        count.messages += page.messages;
        count.unstable += page.unstable;
        for (group, messages) in page.groups {
            *count.groups.entry(group).or_default() += messages;
        }
    }

    /// Ends a count. It replaces the last one if it has all pages.
    pub(super) fn end_count(&mut self, queue: QueueId, is_complete: bool, mono_us: u64) {
        let tally = self.queues.get_mut(&queue).expect("a queue is kept while it is counted");
        if let (Next::Running(count), true) = (std::mem::take(&mut tally.next), is_complete) {
            tally.last = Some(Count { ended_us: mono_us, ..count });
        }
        if self.next_sweep_us <= mono_us {
            self.next_sweep_us = mono_us + SWEEP_US;
            self.queues.retain(|_, tally| {
                let is_recent = tally.last.as_ref().is_some_and(|last| mono_us - last.ended_us < EXPIRY_US);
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
    pub(crate) fn note_appended(&mut self, queue: QueueId, messages: u64) {
        if let Some(tally) = self.queues.get_mut(&queue) {
            tally.appended += messages;
        }
    }

    /// Notes that more may be pending than was counted: a group has come or was moved, or an append is in doubt.
    pub(crate) fn outdate(&mut self, queue: QueueId, last_job: JobId) {
        if let Some(tally) = self.queues.get_mut(&queue) {
            tally.outdated_by = last_job;
        }
    }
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
