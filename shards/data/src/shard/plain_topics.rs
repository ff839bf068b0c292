//! The Rembus topics that count as no queues. Any thread can end that at once, when it learns of such a queue.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use crossbeam_skiplist::SkipMap;

/// Beyond this many, others are looked up again.
const TOPICS_MAX: usize = 100_000;

/// By the [hash](queen_fabric::slice::slice) that their queues would have.
#[derive(Debug, Default)]
pub(crate) struct PlainTopics(SkipMap<u64, Doubt>);

/// Whether a topic may have become a queue since it was looked up.
#[derive(Clone, Debug, Default)]
pub(crate) struct Doubt(Arc<AtomicBool>);

impl Doubt {
    pub(crate) fn is_raised(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    fn raise(&self) {
        self.0.store(true, Ordering::Release);
    }
}

impl PlainTopics {
    /// Call it before the lookup, which may miss a queue that is created meanwhile.
    pub(crate) fn watch(&self, hash: u64) -> Doubt {
        if self.0.len() >= TOPICS_MAX && !self.0.contains_key(&hash) {
            // The neighbour of a hash is as good as a random choice.
            let other = self.0.range(hash..).next().or_else(|| self.0.front());
            other.inspect(|other| self.note_queue(*other.key()));
        }
        self.0.get_or_insert_with(hash, Doubt::default).value().clone()
    }

    pub(crate) fn note_queue(&self, hash: u64) {
        if !self.0.is_empty() {
            self.0.remove(&hash).inspect(|topic| topic.value().raise());
        }
    }
}
