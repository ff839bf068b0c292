//! Shrinks collections when most of their entries are gone. They do not do so by themselves, and memory use has to
//! follow what is stored now, not what was stored once.

use std::{collections::VecDeque, hash::Hash};

use crate::meter::{HashMap, HashSet};

/// A collection may always have this many empty slots.
const SPARE_SLOTS: usize = 16;

/// The capacity to shrink to, if more than three quarters of the slots are empty. Half of the new slots are free, so
/// that the next resize only comes after as many more entries are added or removed.
pub(crate) fn target_capacity(len: usize, capacity: usize) -> Option<usize> {
    (capacity > 4 * len + SPARE_SLOTS).then_some(2 * len)
}

/// Shrinks a map after a removal, if that is worthwhile.
pub(crate) fn map<K: Eq + Hash, V>(map: &mut HashMap<K, V>) {
    if let Some(capacity) = target_capacity(map.len(), map.capacity()) {
        map.shrink_to(capacity);
    }
}

/// Shrinks a set after a removal, if that is worthwhile.
pub(crate) fn set<K: Eq + Hash>(set: &mut HashSet<K>) {
    if let Some(capacity) = target_capacity(set.len(), set.capacity()) {
        set.shrink_to(capacity);
    }
}

/// Shrinks a list after a removal, if that is worthwhile.
pub(crate) fn list<T>(list: &mut Vec<T>) {
    if let Some(capacity) = target_capacity(list.len(), list.capacity()) {
        list.shrink_to(capacity);
    }
}

/// A queue without spare room. Unlike `shrink_to_fit`, it spends as it moves the items.
pub(crate) fn fitted<T>(items: impl ExactSizeIterator<Item = T>) -> VecDeque<T> {
    items.inspect(|_| crate::meter::tick()).collect()
}

/// Shrinks a queue after a removal, if that is worthwhile.
pub(crate) fn queue<T>(queue: &mut VecDeque<T>) {
    if let Some(capacity) = target_capacity(queue.len(), queue.capacity()) {
        queue.shrink_to(capacity);
    }
}
