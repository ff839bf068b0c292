//! Tables of queues, partitions and groups. Each has a type of its own for its slots, so that one table's slot cannot be
//! used in another.

use std::{
    marker::PhantomData,
    ops::{Index, IndexMut},
};

use queen_coop as coop;
use slab::Slab;

use crate::meter::tick;

macro_rules! slots {
    ($($(#[$doc:meta])* $name:ident;)*) => { $(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub(crate) struct $name(usize);

        impl From<usize> for $name {
            fn from(key: usize) -> Self {
                Self(key)
            }
        }

        impl From<$name> for usize {
            fn from(slot: $name) -> Self {
                slot.0
            }
        }
    )* };
}

slots! {
    /// The slot of a cached queue. Another queue may get it later.
    QueueSlot;
    /// The slot of a cached partition. Another partition may get it later.
    PartitionSlot;
    /// The slot of a group. Another group may get it later.
    GroupSlot;
}

/// A group's cursor in a partition.
pub(crate) type CursorKey = (GroupSlot, PartitionSlot);

/// Values of type `V`, each in a slot of type `S`.
#[derive(Debug)]
pub(crate) struct Table<S, V> {
    /// Boxed, because the slab moves all its entries when it grows.
    values: Slab<Box<V>>,
    slots: PhantomData<S>,
}

impl<S, V> Default for Table<S, V> {
    fn default() -> Self {
        Self { values: Slab::new(), slots: PhantomData }
    }
}

impl<S: From<usize> + Into<usize>, V> Table<S, V> {
    pub(crate) fn insert(&mut self, value: V) -> S {
        coop::spend(1);
        self.values.insert(Box::new(value)).into()
    }

    /// Removes a value, which has to be there.
    #[track_caller]
    pub(crate) fn remove(&mut self, slot: S) -> V {
        coop::spend(1);
        *self.values.remove(slot.into())
    }

    pub(crate) fn contains(&self, slot: S) -> bool {
        self.values.contains(slot.into())
    }

    pub(crate) fn get(&self, slot: S) -> Option<&V> {
        tick();
        self.values.get(slot.into()).map(|value| &**value)
    }

    pub(crate) fn get_mut(&mut self, slot: S) -> Option<&mut V> {
        tick();
        self.values.get_mut(slot.into()).map(|value| &mut **value)
    }

    /// No slot has this number or a higher one.
    pub(crate) fn slots(&self) -> usize {
        self.values.capacity()
    }

    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (S, &V)> {
        self.values.iter().inspect(|_| tick()).map(|(key, value)| (key.into(), &**value))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (S, &mut V)> {
        self.values.iter_mut().inspect(|_| tick()).map(|(key, value)| (key.into(), &mut **value))
    }
}

impl<S: Into<usize>, V> Index<S> for Table<S, V> {
    type Output = V;

    #[track_caller]
    fn index(&self, slot: S) -> &V {
        tick();
        &self.values[slot.into()]
    }
}

impl<S: Into<usize>, V> IndexMut<S> for Table<S, V> {
    #[track_caller]
    fn index_mut(&mut self, slot: S) -> &mut V {
        tick();
        &mut self.values[slot.into()]
    }
}
