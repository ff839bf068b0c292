//! A sharded queue has a *part* in each engine of a node, with some of its partitions. The parts share only their size, so
//! that the queue's bounds hold for all of them together.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use crate::types::{Limits, Policy};

/// What all parts of a queue hold.
#[derive(Debug)]
struct SharedSize {
    messages: AtomicU64,
    bytes: AtomicU64,
    parts: u64,
}

/// What makes a queue a part of a sharded one.
#[derive(Clone, Debug)]
pub struct Part {
    size: Arc<SharedSize>,
    /// The queue counts once towards limits and statistics, where its first part is.
    pub(crate) is_first: bool,
    /// The messages and bytes of the other parts when this one last [looked](Self::read_others).
    others: (u64, u64),
}

impl Part {
    /// The first of this many parts.
    pub fn first_of(parts: usize) -> Self {
        let size = SharedSize { messages: AtomicU64::new(0), bytes: AtomicU64::new(0), parts: parts as u64 };
        Self { size: Arc::new(size), is_first: true, others: (0, 0) }
    }

    /// A part of the same queue for another engine.
    #[must_use]
    pub fn another(&self) -> Self {
        Self { size: Arc::clone(&self.size), is_first: false, others: (0, 0) }
    }

    /// The number of messages in all parts.
    pub fn messages(&self) -> u64 {
        self.size.messages.load(Relaxed)
    }

    pub(crate) fn add(&self, messages: u64, bytes: u64) {
        self.size.messages.fetch_add(messages, Relaxed);
        self.size.bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn remove(&self, messages: u64, bytes: u64) {
        self.size.messages.fetch_sub(messages, Relaxed);
        self.size.bytes.fetch_sub(bytes, Relaxed);
    }

    /// Notes what the others hold, so that all checks of one call see the same. Each may be taking a push meanwhile.
    pub(crate) fn read_others(&mut self, (own_messages, own_bytes): (u64, u64)) {
        self.others = (self.messages() - own_messages, self.size.bytes.load(Relaxed) - own_bytes);
    }

    /// The messages and bytes that this part may hold. It cannot drop those of another, so with `dropOldest` it keeps an equal
    /// share at least. Otherwise it would drop new messages while an idle part holds old ones.
    pub(crate) fn bounds(&self, limits: &Limits) -> (u64, u64) {
        let bound = |max: u64, others| {
            let share = if limits.policy == Policy::DropOldest { max / self.size.parts } else { 0 };
            max.saturating_sub(others).max(share)
        };
        (bound(limits.max_length, self.others.0), bound(limits.max_bytes, self.others.1))
    }
}
