//! The search for partitions that a node holds but no longer owns.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use queen_ephemeral::{Engine, PartitionRow, ScanPosition};
use queen_ids::PartitionKey;

/// The places in the engine that one step looks at: well under a millisecond of work.
const PLACES_PER_STEP: u32 = 2_000;

/// The maximum number of partitions that were found and not taken yet. The search pauses when there are this many.
const FOUND_MAX: usize = 8_000;

/// A search through all partitions of an engine, in steps.
#[derive(Debug, Default)]
pub struct Search {
    /// Where the next step starts. `None` at the end.
    from: Option<ScanPosition>,
    /// The found partitions that were not taken yet, by the id of their owner.
    found: BTreeMap<Arc<str>, VecDeque<PartitionKey>>,
}

impl Search {
    /// Starts over. This finds partitions that have got another owner or new messages since the last search.
    pub fn begin(&mut self) {
        self.found.clear();
        self.from = Some(ScanPosition::default());
    }

    /// Takes a found partition whose owner `has_room` for it. Returns it with the owner's id.
    pub fn take(&mut self, has_room: impl Fn(&str) -> bool) -> Option<(PartitionKey, Arc<str>)> {
        let (owner, keys) = self.found.iter_mut().find(|(owner, _)| has_room(owner))?;
        let (key, owner) = (keys.pop_front().expect("owners without partitions are removed"), Arc::clone(owner));
        if keys.is_empty() {
            self.found.remove(&owner);
        }
        Some((key, owner))
    }

    /// Whether the search is complete and every found partition was taken.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.from.is_none() && self.found.is_empty()
    }

    /// Searches the next partitions. `owner_of` returns the id of the other node that owns a partition, or `None` if
    /// this node owns it. Returns false if the search is complete, or if it pauses until found partitions are taken. A
    /// step takes well under a millisecond.
    pub fn step(&mut self, engine: &Engine, owner_of: impl Fn(&PartitionRow<'_>) -> Option<Arc<str>>) -> bool {
        let count: usize = self.found.values().map(VecDeque::len).sum();
        let Some(from) = self.from.filter(|_| count < FOUND_MAX) else { return false };
        self.from = engine.scan_partitions(from, PLACES_PER_STEP, &mut |row| {
            if let Some(owner) = owner_of(&row) {
                let (queue, partition) = (row.queue.to_owned(), row.partition.to_owned());
                self.found.entry(owner).or_default().push_back(PartitionKey { tenant: row.tenant, queue, partition });
            }
        });
        true
    }
}
