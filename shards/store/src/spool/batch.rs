//! Joins consecutive pushes of one tenant into the pushes of one transaction, with one part for each partition.

use std::sync::Arc;

use hashbrown::HashMap;
use queen_model::request::PushPart;

/// The pushes of a transaction.
#[derive(Default)]
pub(super) struct Batch {
    parts: Vec<PushPart>,
    /// The place in `parts` of each queue and partition.
    places: HashMap<(Arc<str>, Arc<str>), usize>,
    /// The place of each message's part, with the hash of its transaction id. The first with that was pushed at this time.
    ids: HashMap<(usize, u64), i64>,
}

impl Batch {
    /// If it may have transaction ids of this part's messages, in the same partition: the longest time between two such pushes.
    pub(super) fn repeats_after_ms(&self, part: &PushPart) -> Option<u64> {
        let place = *self.places.get(&names(part))?;
        ids(part).filter_map(|(hash, time_ms)| Some(time_ms.abs_diff(*self.ids.get(&(place, hash))?))).max()
    }

    pub(super) fn add(&mut self, part: PushPart) {
        let place = *self.places.entry(names(&part)).or_insert(self.parts.len());
        for (hash, time_ms) in ids(&part) {
            self.ids.entry((place, hash)).or_insert(time_ms);
        }
        let Some(joined) = self.parts.get_mut(place) else { return self.parts.push(part) };
        joined.time_max_ms = joined.time_max_ms.max(part.time_max_ms);
        (0..part.records.len()).for_each(|index| joined.records.push(&part.records.get(index)));
    }

    pub(super) fn into_parts(self) -> Vec<PushPart> {
        self.parts
    }
}

/// The hash of each message's id, and the time of its push. Older brokers did not note that.
fn ids(part: &PushPart) -> impl Iterator<Item = (u64, i64)> {
    let places = (0..part.records.len()).inspect(|_| queen_coop::spend(1));
    places.map(|at| (part.records.hashes[at], part.records.get(at).time_ms.unwrap_or(0)))
}

fn names(part: &PushPart) -> (Arc<str>, Arc<str>) {
    (Arc::clone(&part.queue), Arc::clone(&part.partition))
}
