//! Keeps later pushes to a partition behind a [wide](Class::Wide) one, which gets there only after some steps.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use queen_coop as coop;
use queen_model::request::PushRequest;

use crate::{OpKey, Operations, writes::Class};

/// The parts of wide pushes that are not planned yet, and of the pushes behind them: by the hash of their partition's names,
/// the serial number of their operation, and their place in it. Partitions with the same hash only wait for each other.
#[derive(Debug, Default)]
pub(crate) struct PushOrder(BTreeMap<(u64, u64, usize), OpKey>);

fn hash_of(request: &PushRequest, part: usize) -> u64 {
    coop::spend_bytes(coop::UNIT_BYTES / 4);
    let part = &request.parts[part];
    BuildHasherDefault::<DefaultHasher>::default().hash_one((request.tenant, &part.queue, &part.partition))
}

impl PushOrder {
    /// Lists a new push, if it is wide or has to wait for another.
    pub(crate) fn add(&mut self, key: OpKey, class: Class, request: &PushRequest) {
        let parts = 0..request.parts.len();
        if matches!(class, Class::Wide { .. }) || parts.clone().any(|part| self.is_behind(key, request, part)) {
            self.0.extend(parts.map(|part| ((hash_of(request, part), key.serial(), part), key)));
        }
    }

    /// Whether an earlier push has yet to be planned for the partition of a part.
    pub(crate) fn is_behind(&self, key: OpKey, request: &PushRequest, part: usize) -> bool {
        !self.0.is_empty() && self.first(hash_of(request, part)).is_some_and(|first| first.serial() < key.serial())
    }

    /// Removes a part that is planned or given up, and wakes the push behind it.
    pub(crate) fn remove<F>(&mut self, key: OpKey, request: &PushRequest, part: usize, ops: &mut Operations<F>) {
        if self.0.is_empty() {
            return;
        }
        let hash = hash_of(request, part);
        if self.0.remove(&(hash, key.serial(), part)).is_some()
            && let Some(next) = self.first(hash)
        {
            ops.make_ready(next);
        }
    }

    fn first(&self, hash: u64) -> Option<OpKey> {
        self.0.range((hash, 0, 0)..).next().filter(|(place, _)| place.0 == hash).map(|(_, &key)| key)
    }

    #[cfg(feature = "invariants")]
    pub(crate) fn check<F>(&self, ops: &Operations<F>) {
        assert!(self.0.values().all(|&key| ops.get(key).is_some()), "no push waits for one that has ended");
    }
}
