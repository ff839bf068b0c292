//! The last offset of each key, in a table of fixed size.
//!
//! A key is known by 128 bits of its hash, so its length does not matter. The table never grows: that would take half as
//! much memory again, just when it is largest.

use queen_coop as coop;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The hash, and then the offset counted from one before the map's first. So an empty slot is all zeros, and takes no memory
/// until it is written.
type Slot = [u32; 5];

/// Linear probing stays quick up to this many keys in ten slots.
const KEYS_IN_TEN_SLOTS: usize = 8;
const SLOTS_MIN: usize = 4;

/// A look-up misses the CPU's cache, which takes as much of the budget as this many bytes.
const LOOK_UP_WORK_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct KeyMap {
    slots: Vec<Slot>,
    /// How many more keys it takes.
    room: usize,
    first: u64,
    seed: u64,
}

impl KeyMap {
    /// A map for the keys of `count` offsets from `first` on, or for as many as fit into `bytes_max`.
    pub(super) fn new(first: u64, count: u64, bytes_max: usize, seed: u64) -> Self {
        let wanted = usize::try_from(count.saturating_mul(2)).unwrap_or(usize::MAX);
        let slots = wanted.min(bytes_max / size_of::<Slot>()).max(SLOTS_MIN);
        Self { slots: vec![[0; 5]; slots], room: slots * KEYS_IN_TEN_SLOTS / 10, first, seed }
    }

    /// Notes a later offset of a key. Returns `false` if it has no room for that.
    pub(super) fn insert(&mut self, key: &[u8], offset: u64) -> bool {
        let Ok(place) = u32::try_from(offset - self.first + 1) else { return false };
        let (at, [a, b, c, d]) = self.find(key);
        if self.slots[at][4] == 0 {
            let Some(room) = self.room.checked_sub(1) else { return false };
            self.room = room;
            // The slot may be the first of its page.
            coop::spend(1);
        }
        self.slots[at] = [a, b, c, d, place];
        true
    }

    /// Whether a key has a later offset than this one.
    pub(super) fn has_later(&self, key: &[u8], offset: u64) -> bool {
        let place = self.slots[self.find(key).0][4];
        place > 0 && self.first + u64::from(place) - 1 > offset
    }

    /// The slot that has a key or would get it, and the key's hash.
    fn find(&self, key: &[u8]) -> (usize, [u32; 4]) {
        coop::spend_bytes(LOOK_UP_WORK_BYTES);
        let hash = xxh3_128_with_seed(key, self.seed);
        let words = [0, 32, 64, 96].map(|shift| (hash >> shift) as u32);
        let mut at = (((hash >> 64) * self.slots.len() as u128) >> 64) as usize;
        while self.slots[at][4] != 0 && self.slots[at][..4] != words {
            at = if at + 1 == self.slots.len() { 0 } else { at + 1 };
        }
        (at, words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_map_takes_later_offsets_of_its_keys_and_no_new_key() {
        let mut map = KeyMap::new(100, 1000, 10 * size_of::<Slot>(), 7);
        assert!((0..8).all(|key| map.insert(&[key], 100 + u64::from(key))));
        assert!(!map.insert(&[8], 108) && map.insert(&[0], 109));
        assert!(map.has_later(&[0], 108) && !map.has_later(&[0], 109));
        assert!(map.has_later(&[1], 0) && !map.has_later(&[1], 101) && !map.has_later(&[8], 0));
    }

    #[test]
    fn an_offset_too_far_ahead_does_not_fit() {
        let mut map = KeyMap::new(5, u64::MAX, 1000, 7);
        assert!(map.insert(b"a", 4 + u64::from(u32::MAX)) && !map.insert(b"a", 5 + u64::from(u32::MAX)));
    }
}
