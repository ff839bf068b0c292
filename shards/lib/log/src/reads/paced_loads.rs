//! Loads segments for an operation that has to look into more of them than the cache holds, a few at a time.
//!
//! An operation goes on when all its loads have ended, and by then the later ones may have evicted the first. Only the last
//! is certain to be there. So such an operation keeps what it finds in each step, and asks for less when a load was in vain.
//! Otherwise it asks for twice as much: the segments may be small, and each step goes through the whole request again.

use queen_model::store::Load;

use super::LOAD_BYTES;
use crate::{Core, Feature, OpKey, meter::HashSet};

/// The first loads of an operation may take this part of the cache together, if they have their usual size.
const CACHE_PARTS: usize = 4;

/// What an operation has asked for so far.
#[derive(Debug, Default)]
pub(crate) struct PacedLoads {
    /// The loads that it waits for, and those that it has waited for before this step.
    asked: HashSet<Load>,
    asked_before: HashSet<Load>,
    /// How many it may wait for.
    loads_max: usize,
    /// Whether this step has found one of them evicted again.
    was_in_vain: bool,
}

impl PacedLoads {
    pub(crate) fn begin_step(&mut self) {
        if !std::mem::take(&mut self.was_in_vain) && self.asked.len() >= self.loads_max {
            self.loads_max *= 2;
        }
        self.asked_before = std::mem::take(&mut self.asked);
    }
}

impl<F: Feature> Core<F> {
    /// Makes an operation wait for segments, unless it waits for enough others. Then it has to ask again in its next step.
    pub(crate) fn need_in_turn(&mut self, key: OpKey, load: Load) {
        let Load::Segments { partition, from, .. } = load else { return self.need(key, load) };
        // Otherwise it only has to be converted.
        let is_missing =
            self.cache.partition_by_id(partition).is_none_or(|it| self.cache[it].stored_segment(from).is_none());
        let loads_max = (self.config.cache_bytes / (CACHE_PARTS * LOAD_BYTES as usize)).max(1);
        let paced = self.ops[key].paced.get_or_insert_with(|| Box::new(PacedLoads { loads_max, ..Default::default() }));
        if is_missing && paced.asked_before.remove(&load) {
            (paced.loads_max, paced.was_in_vain) = (paced.loads_max.div_ceil(2), true);
        }
        if paced.asked.len() < paced.loads_max && paced.asked.insert(load.clone()) {
            self.need(key, load);
        }
    }
}
