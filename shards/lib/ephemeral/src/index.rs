//! A hash table of slab indexes that resizes in steps. Hashing all leases again at once would stop the shard.

use hashbrown::HashTable;

/// Smaller tables grow at once, and never shrink.
const STEPPED_FROM: usize = 1024;

/// Each change moves this many entries. The new table has room for twice as many as the old one had.
const MOVED_PER_CHANGE: usize = 2;

#[derive(Default)]
pub(crate) struct Index {
    table: HashTable<u32>,
    /// The table before the last resize until it is empty, and its first bucket that may be full.
    old: Option<Box<(HashTable<u32>, usize)>>,
}

impl Index {
    #[inline]
    pub(crate) fn find(&self, hash: u64, is_same: impl Fn(&u32) -> bool) -> Option<u32> {
        self.table.find(hash, &is_same).or_else(|| self.old.as_ref()?.0.find(hash, is_same)).copied()
    }

    /// Adds an entry that it does not have.
    pub(crate) fn insert(&mut self, entry: u32, hash: impl Fn(&u32) -> u64) {
        self.step(&hash);
        self.table.insert_unique(hash(&entry), entry, hash);
    }

    /// Removes an entry that it has.
    pub(crate) fn remove(&mut self, entry: u32, hash: impl Fn(&u32) -> u64) {
        let remove = |table: &mut HashTable<u32>| {
            table.find_entry(hash(&entry), |&other| other == entry).ok().map(|found| found.remove().0)
        };
        remove(&mut self.table).or_else(|| remove(&mut self.old.as_mut()?.0)).expect("an indexed record");
        self.step(&hash);
    }

    /// Goes on with a resize, or begins one if the table is full or nearly empty.
    fn step(&mut self, hash: &impl Fn(&u32) -> u64) {
        let (len, buckets) = (self.table.len(), self.table.num_buckets());
        if let Some((old, next)) = self.old.as_deref_mut() {
            let left = old.len().saturating_sub(MOVED_PER_CHANGE);
            while old.len() > left {
                if let Ok(found) = old.get_bucket_entry(*next) {
                    let (entry, _) = found.remove();
                    self.table.insert_unique(hash(&entry), entry, hash);
                }
                *next += 1;
            }
            self.old.take_if(|_| left == 0);
        } else if buckets > STEPPED_FROM && (len == self.table.capacity() || len < buckets / 16) {
            self.old = Some(Box::new((std::mem::replace(&mut self.table, HashTable::with_capacity(2 * len)), 0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn no_change_hashes_all_entries_while_the_index_grows_churns_and_shrinks() {
        const LIVE: u32 = 20_000;
        let (mut index, hashed) = (Index::default(), Cell::new(0));
        let hash = |entry: &u32| {
            hashed.update(|count| count + 1);
            u64::from(*entry).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26)
        };
        for n in 0..4 * LIVE {
            if n < 3 * LIVE {
                index.insert(n, hash);
            }
            if let Some(oldest) = n.checked_sub(LIVE) {
                assert_eq!(index.find(hash(&oldest), |&entry| entry == oldest), Some(oldest));
                index.remove(oldest, hash);
                assert_eq!(index.find(hash(&oldest), |&entry| entry == oldest), None);
            }
            assert!(hashed.take() <= STEPPED_FROM);
        }
        assert!(index.old.is_none() && index.table.num_buckets() <= STEPPED_FROM);
    }
}
