//! Joins consecutive pushes of one tenant into the pushes of one transaction, with one part for each partition.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use queen_log::request::PushPart;

/// The pushes of a transaction.
#[derive(Default)]
pub(super) struct Batch {
    parts: Vec<PushPart>,
    /// The place in `parts` of each queue and partition.
    places: HashMap<(Arc<str>, Arc<str>), usize>,
    /// The place of each message's part, with the hash of its transaction id.
    ids: HashSet<(usize, u64)>,
}

impl Batch {
    /// Whether it may have the transaction id of one of this part's messages, in the same partition.
    pub(super) fn repeats(&self, part: &PushPart) -> bool {
        let place = self.places.get(&names(part));
        place.is_some_and(|&place| part.records.hashes.iter().any(|&hash| self.ids.contains(&(place, hash))))
    }

    pub(super) fn add(&mut self, part: PushPart) {
        let place = *self.places.entry(names(&part)).or_insert(self.parts.len());
        self.ids.extend(part.records.hashes.iter().map(|&hash| (place, hash)));
        let Some(joined) = self.parts.get_mut(place) else { return self.parts.push(part) };
        joined.time_max_ms = joined.time_max_ms.max(part.time_max_ms);
        (0..part.records.len()).for_each(|index| joined.records.push(&part.records.get(index)));
    }

    pub(super) fn into_parts(self) -> Vec<PushPart> {
        self.parts
    }
}

fn names(part: &PushPart) -> (Arc<str>, Arc<str>) {
    (Arc::clone(&part.queue), Arc::clone(&part.partition))
}
