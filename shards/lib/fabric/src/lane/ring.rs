//! The bounded single-producer single-consumer ring.
//!
//! Indices count up without bound and are masked on access, so full and empty differ without a spare slot. Each side
//! keeps a copy of the other's index and reads the shared one only when the copy says full or empty: a lane with
//! traffic in one direction costs one shared cache line per batch, not per value. A producer stages values and makes
//! the whole batch visible with one release store.
//!
//! Nothing here blocks on a full ring. A producer that wants to know when there is room calls
//! [`request_wake`](Producer::request_wake). A consumer that has taken a value calls
//! [`take_wake_request`](Consumer::take_wake_request) to find out whether it has to wake the producer.

use std::mem::MaybeUninit;

use crossbeam_utils::CachePadded;

use crate::sync::{Arc, AtomicBool, AtomicUsize, Ordering, UnsafeCell, fence};

/// What the two ends share.
struct Ring<T> {
    /// Values taken so far. Written by the consumer alone.
    taken: CachePadded<AtomicUsize>,
    /// Values published so far. Written by the producer alone.
    published: CachePadded<AtomicUsize>,
    /// The producer found the ring full and wants to be woken when there is room.
    wake_requested: CachePadded<AtomicBool>,
    slots: Box<[UnsafeCell<MaybeUninit<T>>]>,
    mask: usize,
}

// SAFETY: a slot is touched by the producer while it is free (published - taken < depth) and by the consumer while it
// is filled (taken < published), never by both: the indices hand it over with release stores and acquire loads. There
// is one producer and one consumer, because neither end is Clone. Values move between threads, hence T: Send.
unsafe impl<T: Send> Sync for Ring<T> {}
// SAFETY: as above; the ring owns the values in it.
unsafe impl<T: Send> Send for Ring<T> {}

impl<T> Drop for Ring<T> {
    fn drop(&mut self) {
        let published = self.published.load(Ordering::Acquire);
        let mut taken = self.taken.load(Ordering::Acquire);
        while taken != published {
            // SAFETY: both ends are gone, and the slots between the indices were filled and never taken.
            self.slots[taken & self.mask].with_mut(|slot| unsafe { (*slot).assume_init_drop() });
            taken = taken.wrapping_add(1);
        }
    }
}

/// The sending end of a ring.
pub struct Producer<T> {
    ring: Arc<Ring<T>>,
    /// Values written, including those that are staged and not in `ring.published` yet.
    staged: usize,
    /// This end's copy of `ring.published`.
    published: usize,
    /// `ring.taken` as it was last read.
    taken_seen: usize,
}

/// The receiving end of a ring.
pub struct Consumer<T> {
    ring: Arc<Ring<T>>,
    /// This end's copy of `ring.taken`.
    taken: usize,
    /// `ring.published` as it was last read.
    published_seen: usize,
}

/// Makes a ring of `depth` values.
///
/// # Panics
///
/// When `depth` is not a power of two.
#[must_use]
pub fn ring<T: Send>(depth: usize) -> (Producer<T>, Consumer<T>) {
    assert!(depth.is_power_of_two(), "a ring's depth must be a power of two, not {depth}");
    let ring = Arc::new(Ring {
        taken: CachePadded::new(AtomicUsize::new(0)),
        published: CachePadded::new(AtomicUsize::new(0)),
        wake_requested: CachePadded::new(AtomicBool::new(false)),
        slots: (0..depth).map(|_| UnsafeCell::new(MaybeUninit::uninit())).collect(),
        mask: depth - 1,
    });
    let producer = Producer { ring: Arc::clone(&ring), staged: 0, published: 0, taken_seen: 0 };
    (producer, Consumer { ring, taken: 0, published_seen: 0 })
}

impl<T: Send> Producer<T> {
    /// Writes one value. The consumer does not see it before [`publish`](Self::publish).
    ///
    /// # Errors
    ///
    /// Returns the value when the ring is full.
    pub fn stage(&mut self, value: T) -> Result<(), T> {
        if !self.has_room() {
            return Err(value);
        }
        self.ring.slots[self.staged & self.ring.mask].with_mut(|slot| {
            // SAFETY: the slot is free (has_room), and no consumer looks at it before it is published.
            unsafe { (*slot).write(value) };
        });
        self.staged = self.staged.wrapping_add(1);
        Ok(())
    }

    /// Makes all staged values visible with one release store. Returns whether there were any.
    pub fn publish(&mut self) -> bool {
        if self.staged == self.published {
            return false;
        }
        self.ring.published.store(self.staged, Ordering::Release);
        self.published = self.staged;
        true
    }

    /// Whether one more value fits. Reads the consumer's index only when this end's copy says full.
    pub fn has_room(&mut self) -> bool {
        let depth = self.ring.slots.len();
        if self.staged.wrapping_sub(self.taken_seen) < depth {
            return true;
        }
        self.taken_seen = self.ring.taken.load(Ordering::Acquire);
        self.staged.wrapping_sub(self.taken_seen) < depth
    }

    /// Asks the consumer for a wake when a full ring has room. Returns false, and asks for nothing, if there is room by
    /// now.
    ///
    /// After true, the consumer's [`take_wake_request`](Consumer::take_wake_request) returns true once it has taken a
    /// value.
    pub fn request_wake(&mut self) -> bool {
        self.ring.wake_requested.store(true, Ordering::Relaxed);
        // This fence stands between writing `wake_requested` and reading `taken`, and the consumer's stands between
        // writing `taken` and reading `wake_requested`: one of the two sees the other's write.
        fence(Ordering::SeqCst);
        if self.has_room() {
            self.ring.wake_requested.store(false, Ordering::Relaxed);
            return false;
        }
        true
    }

    /// The number of values that are published and not taken yet, as far as this end can see.
    #[must_use]
    pub fn len(&self) -> usize {
        self.published.wrapping_sub(self.ring.taken.load(Ordering::Relaxed))
    }

    /// Whether the consumer has taken everything that was published.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<T> Drop for Producer<T> {
    fn drop(&mut self) {
        // The ring only drops published values. Staged ones belong to it too, so they are published here.
        self.ring.published.store(self.staged, Ordering::Release);
    }
}

impl<T: Send> Consumer<T> {
    /// Takes the oldest published value.
    pub fn pop(&mut self) -> Option<T> {
        if self.taken == self.published_seen {
            self.published_seen = self.ring.published.load(Ordering::Acquire);
            if self.taken == self.published_seen {
                return None;
            }
        }
        let value = self.ring.slots[self.taken & self.ring.mask].with_mut(|slot| {
            // SAFETY: taken < published, so the slot is filled, and the producer leaves it alone until `taken` passes.
            unsafe { (*slot).assume_init_read() }
        });
        self.taken = self.taken.wrapping_add(1);
        self.ring.taken.store(self.taken, Ordering::Release);
        Some(value)
    }

    /// Returns whether the producer asked to be woken when there is room, and clears the request: the caller has to
    /// wake it. There is room after a [`pop`](Self::pop).
    pub fn take_wake_request(&mut self) -> bool {
        // Pairs with the fence in `request_wake`.
        fence(Ordering::SeqCst);
        self.ring.wake_requested.load(Ordering::Relaxed) && self.ring.wake_requested.swap(false, Ordering::AcqRel)
    }
}
