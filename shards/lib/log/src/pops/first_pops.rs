//! Where a named group starts in queues and partitions that did not exist at its first pop.
//!
//! A pop by namespace, task or partition cannot register its group on those. So the store keeps the time of the first such pop,
//! and the group gets all that was pushed from then on, at whichever broker it pops next.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use queen_model::{
    request::PopRequest,
    row::QUEUE_MODE,
    store::{Create, FirstPop},
};

use super::PopOp;
use crate::{Core, Feature, Kind, OpKey, Wait, meter::HashMap};

/// For how long a first pop counts as stored. Its group may be deleted at another broker.
pub(super) const TRUSTED_US: u64 = 60_000_000;

/// The same while the group has no queue, by which this broker would hear of that.
pub(super) const TRUSTED_WITHOUT_QUEUE_US: u64 = 500_000;

/// Maximum number of first pops that are remembered.
const KNOWN_MAX: usize = 8192;

/// The hashes of the first pops that the store has, and when it has last said so.
#[derive(Debug, Default)]
pub(crate) struct StoredFirstPops(HashMap<u64, u64>);

impl StoredFirstPops {
    pub(crate) fn forget(&mut self) {
        self.0.clear();
    }
}

fn hash(first: &FirstPop) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(first)
}

/// Queue mode needs none, because it starts at the oldest message.
fn first_pop_of(PopRequest { tenant, group, scope, .. }: &PopRequest) -> Option<FirstPop> {
    FirstPop::of(*tenant, group, scope).filter(|_| &**group != QUEUE_MODE)
}

/// What a pop knows about its group's first one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Earlier {
    #[default]
    Unasked,
    /// There was none, and this one is not stored either.
    Never,
    At(i64),
}

impl<F: Feature> Core<F> {
    /// Makes sure that the store has a first pop like this one. Returns `false` while that is in progress.
    pub(crate) fn store_first_pop(&mut self, key: OpKey, pop: &PopOp, trusted_us: u64) -> bool {
        let Some(first) = first_pop_of(&pop.request) else { return true };
        let is_stored =
            self.waitlists.first_pops().0.get(&hash(&first)).is_some_and(|seen_us| self.mono_us < seen_us + trusted_us);
        if !is_stored && pop.earlier == Earlier::Unasked {
            self.ask_first_pop(key, first, pop.arrived_us);
            return false;
        }
        true
    }

    /// Whether the group has popped this partition before, or its namespace or task.
    /// It is [`Earlier::Unasked`] while the pop has to wait.
    pub(crate) fn earlier_pop(&mut self, key: OpKey, pop: &PopOp) -> Earlier {
        let Some(first) = first_pop_of(&pop.request) else { return Earlier::Never };
        if pop.earlier == Earlier::Unasked {
            self.ask_first_pop(key, first, None);
        }
        pop.earlier
    }

    fn ask_first_pop(&mut self, key: OpKey, first: FirstPop, at_us: Option<i64>) {
        let wait = Wait::FirstPop(first.clone(), at_us.is_some());
        if self.ops.wait(key, wait.clone()) {
            self.jobs.queue_create(self.ops[key].class, wait, Create::FirstPop(first, at_us));
        }
    }

    /// Hands the store's answer to the pops that wait for it.
    pub(crate) fn first_pop_found(
        &mut self,
        first: &FirstPop,
        is_stored: bool,
        earlier_us: Option<i64>,
        waiters: &[OpKey],
    ) {
        let known = &mut self.waitlists.first_pops().0;
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.extend(is_stored.then(|| (hash(first), self.mono_us)));
        for &key in waiters {
            let Some(op) = self.ops.get_mut(key) else { continue };
            // What it has not found may have been created meanwhile.
            op.absent.clear();
            if let Kind::Pop(pop) = &mut op.kind {
                pop.earlier = earlier_us.or(pop.arrived_us.filter(|_| is_stored)).map_or(Earlier::Never, Earlier::At);
            }
        }
    }
}
