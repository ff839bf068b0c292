//! Queen's transactions, and the keys and permits that only they write.

mod bundle_commit;
pub(crate) mod bundles;
mod contention;
mod key_reads;
mod keys;
mod locks;
mod permits;
pub(crate) mod transaction;

use self::{bundles::Bundles, key_reads::KeyReads, locks::Locks};

/// What transactions share.
#[derive(Debug)]
pub(crate) struct Transactions {
    locks: Locks,
    bundles: Bundles,
    key_reads: KeyReads,
}

impl Transactions {
    pub(crate) fn new(is_store_shared: bool) -> Self {
        Self { locks: Locks::default(), bundles: Bundles::new(is_store_shared), key_reads: KeyReads::default() }
    }

    #[cfg(feature = "invariants")]
    pub(crate) fn parts(&self) -> (&Locks, &Bundles, &KeyReads) {
        (&self.locks, &self.bundles, &self.key_reads)
    }
}
