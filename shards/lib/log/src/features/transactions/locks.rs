//! Locks for the rows that only transactions write: keys, timers, dead letters, receipts and the state of streams.
//!
//! A store checks each bundle of a commit against the rows as they were before that commit. So two bundles with a row in
//! common would both fit. Partitions and cursors are locked by their planned writes; all other rows are locked here.
//!
//! A transaction takes all its locks at once, and holds none while it waits for one. They are released when it is
//! answered, or when the outcome of its bundle is known if that is later.

use queen_model::{id::Uuid, transaction::TransactionRequest};

use super::{Transactions, keys, transaction::TransactionOp};
use crate::{
    OpKey, Wait,
    features::{Core, timers::Firing},
    meter::HashSet,
    ops::Lock,
    rows::shrink,
};

/// The locks that transactions of this broker hold.
#[derive(Debug, Default)]
pub(crate) struct Locks(HashSet<Lock>);

impl Locks {
    /// Takes one more lock, which is free.
    pub(crate) fn take(&mut self, lock: Lock) {
        let was_free = self.0.insert(lock);
        debug_assert!(was_free, "a lock has one holder");
    }

    pub(crate) fn is_held(&self, lock: &Lock) -> bool {
        self.0.contains(lock)
    }
}

impl Transactions {
    /// Takes all locks that a transaction needs. Returns `None` if it has to wait for one.
    pub(crate) fn lock(
        &mut self,
        core: &mut Core,
        key: OpKey,
        request: &TransactionRequest,
        firing: Option<&Firing>,
    ) -> Option<Vec<Lock>> {
        let keys = keys::names_to_lock(&request.keys).into_iter().map(|name| Lock::Key(request.tenant, name));
        let letters = request.letters.iter().copied().map(Lock::Letter);
        let receipt = request.receipt.map(|receipt| Lock::Receipt(request.tenant, receipt));
        let state = request.cycle().map(|cycle| Lock::State(cycle.owner));
        let mut locks: Vec<_> = keys.chain(letters).chain(receipt).chain(state).collect();
        let timers = request.timers.ops.iter().map(|op| op.name()).chain(firing.into_iter().flat_map(Firing::names));
        locks.extend(timers.map(|name| Lock::Timer(request.tenant, name.clone())));
        if let Some(taken) = locks.iter().find(|lock| self.locks.is_held(lock)) {
            core.ops.wait(key, Wait::Lock(taken.clone()));
            return None;
        }
        self.locks.0.extend(locks.iter().cloned());
        Some(locks)
    }

    pub(crate) fn unlock(&mut self, core: &mut Core, locks: Vec<Lock>) {
        for lock in locks {
            self.locks.0.remove(&lock);
            core.ops.wake(&Wait::Lock(lock));
        }
        shrink::set(&mut self.locks.0);
    }
}

/// Tells the transactions that wait for these dead letters that they are gone. Otherwise each would need a commit of
/// its own to find that out.
pub(crate) fn letters_removed(core: &mut Core, letters: &[Uuid]) {
    for &letter in letters {
        for key in core.ops.waiters(&Wait::Lock(Lock::Letter(letter))).to_vec() {
            if let Some(tx) = TransactionOp::of(&mut core.ops, key) {
                tx.letter_is_gone(letter);
            }
        }
    }
}

#[cfg(feature = "invariants")]
impl Locks {
    /// Checks that each lock has exactly one of these holders.
    pub(crate) fn check<'a>(&self, holders: impl Iterator<Item = &'a [Lock]>) {
        let mut held: Vec<&Lock> = Vec::new();
        for locks in holders {
            let of_others = held.len();
            for lock in locks {
                assert!(self.is_held(lock), "{lock:?} has a holder, but is free");
                assert!(!held[..of_others].contains(&lock), "{lock:?} has two holders");
                // A transaction may name a dead letter twice.
                if !held[of_others..].contains(&lock) {
                    held.push(lock);
                }
            }
        }
        assert_eq!(self.0.len(), held.len(), "each lock has a holder");
    }
}
