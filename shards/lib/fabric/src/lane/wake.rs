//! The doorbell: which senders have something for a receiver, and whether the receiver sleeps.
//!
//! A receiver has one doorbell for all of its lanes: a bitmap with a bit per sender, so that a lane without traffic
//! costs nothing, and a sleep flag. The handshake:
//!
//! - Before it sleeps, the receiver sets the sleep flag and then checks the bitmap once more. A bit that was set in the
//!   meantime keeps it awake.
//! - A sender sets its bit. Only the sender that changed the word from zero checks the sleep flag and wakes the
//!   receiver. A sender that finds the word already set relies on that one.
//!
//! Why no wake is lost: both sides change the bitmap and the flag with read-modify-writes, which each location orders.
//! Either the receiver's last check comes after the sender's bit and finds it, or the sender's write comes after that
//! check, reads from it, and so sees the sleep flag that was set before it. No sequential consistency is needed. At
//! most one wake is sent per change of the bitmap.

use std::task::Waker;

use crossbeam_utils::CachePadded;

use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering};

/// Senders per word of the bitmap.
const BITS: usize = u64::BITS as usize;

/// What the receiver and its senders share.
struct Bell {
    words: Box<[CachePadded<AtomicU64>]>,
    sleeping: CachePadded<AtomicBool>,
    /// Locked only when the receiver's waker changes and when a sender wakes the receiver, not for each value.
    waker: Mutex<Option<Waker>>,
}

/// The receiver's side of a doorbell.
pub struct Doorbell {
    bell: Arc<Bell>,
    /// A copy of `bell.waker`, so that no lock is taken when the waker has not changed.
    registered: Option<Waker>,
}

/// The senders' side of a doorbell.
pub struct Ringer {
    bell: Arc<Bell>,
}

impl Doorbell {
    /// A doorbell for senders numbered 0 to `senders` - 1.
    #[must_use]
    pub fn new(senders: usize) -> Self {
        let words = senders.div_ceil(BITS).max(1);
        let bell = Bell {
            words: (0..words).map(|_| CachePadded::new(AtomicU64::new(0))).collect(),
            sleeping: CachePadded::new(AtomicBool::new(false)),
            waker: Mutex::new(None),
        };
        Self { bell: Arc::new(bell), registered: None }
    }

    /// Returns the senders' side.
    #[must_use]
    pub fn ringer(&self) -> Ringer {
        Ringer { bell: Arc::clone(&self.bell) }
    }

    /// Adds the senders that rang since the last call to `dirty`, a word per 64 senders, and clears their bits here.
    /// Returns whether there were any.
    pub fn collect(&self, dirty: &mut [u64]) -> bool {
        let mut any = false;
        for (word, into) in self.bell.words.iter().zip(dirty) {
            // Check first: swapping a word that is clear would pull its cache line from the senders for nothing.
            if word.load(Ordering::Relaxed) != 0 {
                *into |= word.swap(0, Ordering::AcqRel);
                any = true;
            }
        }
        any
    }

    /// Announces that the receiver goes to sleep until `waker` is woken. Returns false if a sender rang in the
    /// meantime. The receiver then counts as awake and has to collect again.
    pub fn sleep(&mut self, waker: &Waker) -> bool {
        if !self.registered.as_ref().is_some_and(|known| known.will_wake(waker)) {
            self.registered = Some(waker.clone());
            let replaced = lock(&self.bell.waker).replace(waker.clone());
            drop(replaced);
        }
        self.bell.sleeping.swap(true, Ordering::AcqRel);
        // This read-modify-write changes nothing, but its release carries the sleep flag to the next sender.
        let rung = self.bell.words.iter().fold(0, |rung, word| rung | word.fetch_or(0, Ordering::AcqRel));
        if rung != 0 {
            self.awake();
            return false;
        }
        true
    }

    /// Announces that the receiver runs, whatever woke it: senders need not wake it.
    pub fn awake(&self) {
        self.bell.sleeping.swap(false, Ordering::AcqRel);
    }
}

impl Ringer {
    /// Signals that a sender has something. Whatever it published before is visible to the receiver that collects
    /// the bit. Returns whether the receiver slept and was woken.
    ///
    /// # Panics
    ///
    /// When the doorbell was made for fewer senders.
    pub fn ring(&self, sender: usize) -> bool {
        let before = self.bell.words[sender / BITS].fetch_or(1 << (sender % BITS), Ordering::AcqRel);
        if before != 0 || !self.bell.sleeping.load(Ordering::Relaxed) {
            return false;
        }
        // Two words may change at the same time: the swap lets only one of their senders wake the receiver.
        if !self.bell.sleeping.swap(false, Ordering::AcqRel) {
            return false;
        }
        let waker = lock(&self.bell.waker).clone();
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }
}

/// Locks the waker. A panic while it is locked leaves a valid `Option` behind, so poisoning is ignored.
fn lock(slot: &Mutex<Option<Waker>>) -> impl std::ops::DerefMut<Target = Option<Waker>> + '_ {
    slot.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
