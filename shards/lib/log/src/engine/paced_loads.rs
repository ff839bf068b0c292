//! Loads segments for an operation that has to look into more of them than the cache holds, a few at a time.
//!
//! An operation goes on when all its loads have ended, and by then the later ones may have evicted the first. Only the last
//! is certain to be there. So such an operation keeps what it finds in each step, and asks for less when a load was in vain.

use super::{Log, operations::OpKey, slices::LOAD_BYTES};
use crate::store::Load;

/// The loads of one operation may take this part of the cache together, if they have their usual size.
const CACHE_PARTS: usize = 4;

/// What an operation has asked for so far.
#[derive(Debug, Default)]
pub(super) struct PacedLoads {
    /// The loads that it waits for, and those that it has waited for before this step.
    asked: Vec<Load>,
    asked_before: Vec<Load>,
    /// How many of them had been evicted again.
    in_vain: u32,
}

impl PacedLoads {
    pub(super) fn begin_step(&mut self) {
        self.asked_before = std::mem::take(&mut self.asked);
    }
}

impl<T: Copy> Log<T> {
    /// Makes an operation wait for segments, unless it waits for enough others. Then it has to ask again in its next step.
    pub(super) fn need_in_turn(&mut self, key: OpKey, load: Load) {
        let Load::Segments { partition, from, .. } = load else { return self.need(key, load) };
        // Otherwise it only has to be converted.
        let is_missing =
            self.cache.partition_by_id(partition).is_none_or(|it| self.cache[it].stored_segment(from).is_none());
        let loads_max = self.config.cache_bytes / (CACHE_PARTS * LOAD_BYTES as usize);
        let paced = self.ops[key].paced.get_or_insert_default();
        if let Some(at) = paced.asked_before.iter().position(|asked| is_missing && *asked == load) {
            paced.asked_before.swap_remove(at);
            paced.in_vain += 1;
        }
        let loads_max = loads_max.checked_shr(paced.in_vain).unwrap_or(0).max(1);
        if paced.asked.len() < loads_max && !paced.asked.contains(&load) {
            paced.asked.push(load.clone());
            self.need(key, load);
        }
    }
}
