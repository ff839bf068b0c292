//! A sharded queue has a *part* in each engine of a node, with some of its partitions. The parts share their size, so
//! that the queue's bounds hold for all of them together, and whether pops are about to make room.

use std::sync::{
    Arc,
    atomic::{
        AtomicU64,
        Ordering::{Acquire, Relaxed, Release},
        fence,
    },
};

use crate::types::{Limits, Policy};

/// What all parts of a queue hold.
#[derive(Debug)]
struct SharedSize {
    messages: AtomicU64,
    bytes: AtomicU64,
    /// Until then, the caller of a call that any part has delivered waits.
    busy_until_ms: AtomicU64,
    parts: u64,
    woken: WokenPops,
}

/// Exists while waiting pops have yet to take what a part has for them. Until then, a push that does not fit
/// [has to wait](crate::PushError::PopsUnderWay).
#[derive(Clone, Debug, Default)]
pub struct WokenPops(Arc<()>);

/// What makes a queue a part of a sharded one.
#[derive(Clone, Debug)]
pub struct Part {
    size: Arc<SharedSize>,
    /// The queue counts once towards limits and statistics, where its first part is.
    pub(crate) is_first: bool,
    /// The messages and bytes of the other parts when this one last [looked](Self::read_others).
    others: (u64, u64),
    woken: WokenPops,
}

impl Part {
    /// The first of this many parts.
    pub fn first_of(parts: usize) -> Self {
        let size = SharedSize {
            messages: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            busy_until_ms: AtomicU64::new(0),
            parts: parts as u64,
            woken: WokenPops::default(),
        };
        Self { size: Arc::new(size), is_first: true, others: (0, 0), woken: WokenPops::default() }
    }

    /// A part of the same queue for another engine.
    #[must_use]
    pub fn another(&self) -> Self {
        Self { size: Arc::clone(&self.size), is_first: false, others: (0, 0), woken: WokenPops::default() }
    }

    /// The number of messages in all parts.
    pub fn messages(&self) -> u64 {
        self.size.messages.load(Relaxed)
    }

    /// Clone it for pops that are told of messages. A part drops only its own, so then no other has to wait for them.
    pub fn woken_pops(&self, policy: Policy) -> &WokenPops {
        if policy == Policy::DropOldest { &self.woken } else { &self.size.woken }
    }

    /// Whether pops are about to take messages, or have done so since this part has [looked](Self::read_others).
    pub(crate) fn expects_room(&self, policy: Policy, own_messages: u64) -> bool {
        // Messages are added after their `WokenPops` is made, and taken before it is dropped.
        fence(Acquire);
        let are_woken = Arc::strong_count(&self.woken_pops(policy).0) > 1;
        fence(Acquire);
        are_woken || policy == Policy::Reject && self.messages() < own_messages + self.others.0
    }

    pub(crate) fn busy_until_ms(&self) -> u64 {
        self.size.busy_until_ms.load(Relaxed)
    }

    pub(crate) fn note_busy_until(&self, until_ms: u64) {
        self.size.busy_until_ms.fetch_max(until_ms, Relaxed);
    }

    pub(crate) fn add(&self, messages: u64, bytes: u64) {
        self.size.messages.fetch_add(messages, Release);
        self.size.bytes.fetch_add(bytes, Release);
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
