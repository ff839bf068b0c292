//! What the bound `maxSize` is checked against: a queue's pending messages.
//!
//! In each partition, those are what the slowest named group has not completed. Queue mode only counts where no named
//! group does. What an open transaction of Kafka holds back counts too.

use std::{fmt, sync::Arc};

/// The partitions of a queue with consecutive numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Span {
    /// The number before the first.
    pub after: u64,
    /// The last number.
    pub last: u64,
}

impl Span {
    /// All partitions.
    pub const ALL: Self = Self { after: 0, last: u64::MAX };

    /// One partition. Numbers begin at 1.
    #[must_use]
    pub fn of(number: u64) -> Self {
        Self { after: number.saturating_sub(1), last: number }
    }

    /// Both, with all between them.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        Self { after: self.after.min(other.after), last: self.last.max(other.last) }
    }

    /// Those after a number, if there are any.
    #[must_use]
    pub fn rest(self, after: u64) -> Option<Self> {
        (after < self.last).then_some(Self { after, ..self })
    }
}

/// The pending messages in a page of a queue's partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingPage {
    /// Their number.
    pub messages: u64,
    /// Those of them that an open transaction holds back.
    pub unstable: u64,
    /// What each named group has not completed.
    pub groups: Vec<(Arc<str>, u64)>,
    /// It covers the partitions that have some.
    pub busy: Option<Span>,
    /// The groups that are registered on the queue, if the page has a partition that they read.
    pub registered: Vec<Arc<str>>,
    /// Whether facades keep offsets of the queue. Nothing reports when those move back.
    pub has_keys: bool,
    /// The partitions that were asked for, and did not fit.
    pub rest: Option<Span>,
}

/// Records of a Kafka producer that need room.
#[derive(Clone, Debug)]
pub struct Arrival {
    /// Their topic.
    pub queue: Arc<str>,
    /// Their number.
    pub messages: u64,
    /// Whether they are part of a transaction. Then they must not wait for what only its end can make readable.
    pub is_transactional: bool,
}

/// Acks that are not stored yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PlannedAcks {
    /// The partition's number.
    pub partition: u64,
    /// The group.
    pub group: Arc<str>,
    /// How many offsets its cursor will pass, or how many will leave its spans.
    pub offsets: u64,
}

/// A queue that has no room for a push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FullQueue {
    /// Its name.
    pub queue: Arc<str>,
    /// Its `maxSize`.
    pub max_size: u64,
    /// Its pending messages.
    pub pending: u64,
    /// The named group that has most of them, unless there is none or the client may not see it.
    pub slowest: Option<Arc<str>>,
}

impl fmt::Display for FullQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { queue, max_size, pending, slowest } = self;
        write!(
            f,
            "Queue {queue:?} has {pending} pending messages, and the push would exceed its maxSize of {max_size}"
        )?;
        if let Some(group) = slowest {
            write!(f, "; its slowest group is {group:?}")?;
        }
        f.write_str("; nothing was stored")
    }
}
