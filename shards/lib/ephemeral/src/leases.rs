//! Leases: which message is delivered to which group, on which attempt, and until when.
//!
//! The whole engine has one slab. A lease is found by the sequence of its message (never reused) and the
//! slot of its group. A cursor lists its leases in the order in which they expire. The list's `tail` is where the latest
//! one was inserted, which is its end unless the queue's lease time has been shortened.

use std::hash::BuildHasher;

use hashbrown::DefaultHashBuilder;

use crate::Millis;
use crate::index::Index;
use crate::partition::{Cursor, List};
use crate::slab::{NONE, Slab};

const INDEXES: usize = 64;

/// Messages that are delivered together share an index.
const fn index_of(sequence: u64) -> usize {
    (sequence >> 8) as usize % INDEXES
}

pub(crate) struct Lease {
    pub(crate) sequence: u64,
    pub(crate) due_ms: Millis,
    pub(crate) attempts: u32,
    group: u16,
    prev: u32,
    next: u32,
}

pub(crate) struct Leases {
    slab: Slab<Lease>,
    /// By [`index_of`]. Nearly each first write to a new table is a page fault, so tables must not get large.
    indexes: Vec<Index>,
    hasher: DefaultHashBuilder,
}

impl Leases {
    pub(crate) fn new(hasher: DefaultHashBuilder) -> Self {
        Self { slab: Slab::new(), indexes: (0..INDEXES).map(|_| Index::default()).collect(), hasher }
    }

    pub(crate) const fn len(&self) -> u32 {
        self.slab.len()
    }

    /// The cursor's lease that expires first.
    pub(crate) fn first(&self, cursor: &Cursor) -> Option<&Lease> {
        self.slab.get(cursor.leases.head)
    }

    /// The attempts of a group's lease of a message, if there is one.
    pub(crate) fn attempts(&self, group: u16, sequence: u64) -> Option<u32> {
        self.find(group, sequence).map(|index| self.slab[index].attempts)
    }

    pub(crate) fn insert(&mut self, cursor: &mut Cursor, sequence: u64, attempts: u32, due_ms: Millis) {
        let group = cursor.group;
        let mut prev = cursor.leases.tail;
        while let Some(later) = self.slab.get(prev).filter(|lease| lease.due_ms > due_ms) {
            prev = later.prev;
        }
        let mut next = self.slab.get(prev).map_or(cursor.leases.head, |lease| lease.next);
        while let Some(earlier) = self.slab.get(next).filter(|lease| lease.due_ms <= due_ms) {
            (prev, next) = (next, earlier.next);
        }
        let index = self.slab.insert(Lease { sequence, due_ms, attempts, group, prev, next });
        if prev == NONE {
            cursor.leases.head = index;
        } else {
            self.slab[prev].next = index;
        }
        if next != NONE {
            self.slab[next].prev = index;
        }
        cursor.leases.tail = index;
        cursor.leased += 1;
        self.indexes[index_of(sequence)].insert(index, hash_in(&self.slab, &self.hasher));
    }

    /// Ends a group's lease of a message, if there is one, and returns its attempts.
    pub(crate) fn remove(&mut self, cursor: &mut Cursor, sequence: u64) -> Option<u32> {
        if cursor.leased == 0 {
            return None;
        }
        let index = self.find(cursor.group, sequence)?;
        self.indexes[index_of(sequence)].remove(index, hash_in(&self.slab, &self.hasher));
        let lease = self.slab.remove(index);
        if lease.prev == NONE {
            cursor.leases.head = lease.next;
        } else {
            self.slab[lease.prev].next = lease.next;
        }
        if cursor.leases.tail == index {
            cursor.leases.tail = lease.prev;
        }
        if lease.next != NONE {
            self.slab[lease.next].prev = lease.prev;
        }
        cursor.leased -= 1;
        Some(lease.attempts)
    }

    /// Ends all leases of a cursor.
    pub(crate) fn clear(&mut self, cursor: &mut Cursor) {
        while let Some(lease) = self.slab.get(cursor.leases.head) {
            let sequence = lease.sequence;
            self.remove(cursor, sequence).expect("the listed lease");
        }
        debug_assert!(cursor.leases == List::EMPTY && cursor.leased == 0);
    }

    fn find(&self, group: u16, sequence: u64) -> Option<u32> {
        let hash = self.hasher.hash_one((sequence, group));
        let same = |&index: &u32| self.slab[index].sequence == sequence && self.slab[index].group == group;
        self.indexes[index_of(sequence)].find(hash, same)
    }
}

fn hash_in(slab: &Slab<Lease>, hasher: &DefaultHashBuilder) -> impl Fn(&u32) -> u64 {
    |&index| hasher.hash_one((slab[index].sequence, slab[index].group))
}
