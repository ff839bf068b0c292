//! Counters of the operations on keys and locks.

use std::cell::Cell;

/// Makes an enum whose variants have names.
macro_rules! named {
    ($(#[$doc:meta])* $type:ident { $($(#[$variant_doc:meta])* $variant:ident $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $type {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $type {
            pub(crate) const ALL: [Self; [$($name),*].len()] = [$(Self::$variant),*];

            /// Its name in metrics. An operation has the same in requests and responses.
            pub(crate) const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

named! {
    /// The kind of an operation on keys.
    KeyOpKind {
        Get "get",
        GetMany "getMany",
        GetPrefix "getPrefix",
        Put "put",
        PutIfAbsent "putIfAbsent",
        Delete "delete",
        Increment "incr",
        Check "check",
    }
}

named! {
    /// The kind of an operation on a lock.
    LockOpKind {
        Acquire "acquire",
        Renew "renew",
        Release "release",
        Get "get",
    }
}

named! {
    /// What became of an operation on keys or on a lock.
    KeyOutcome {
        /// It was a read, or it had an effect.
        Applied "applied",
        /// It had no effect: the key was not as expected, or another part of the call failed.
        Rejected "rejected",
        /// The store did not serve it.
        Failed "error",
    }
}

/// The counts since boot.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeyCounts {
    ops: [[u64; KeyOutcome::ALL.len()]; KeyOpKind::ALL.len()],
    /// Bytes of values in requests and in responses.
    pub(crate) bytes: [u64; 2],
    pub(crate) locks: LockCounts,
}

/// The counts of locks since boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LockCounts {
    ops: [[u64; KeyOutcome::ALL.len()]; LockOpKind::ALL.len()],
    /// Calls that were rolled back because their guard had a token that is no longer valid.
    pub(crate) lost_guards: u64,
}

impl LockCounts {
    pub(crate) fn ops(&self, kind: LockOpKind, outcome: KeyOutcome) -> u64 {
        self.ops[kind as usize][outcome as usize]
    }

    /// The sum of the counts of several shards.
    pub(crate) fn sum(shards: impl Iterator<Item = Self>) -> Self {
        shards.fold(Self::default(), |mut sum, shard| {
            for (total, count) in sum.ops.as_flattened_mut().iter_mut().zip(shard.ops.as_flattened()) {
                *total += count;
            }
            Self { lost_guards: sum.lost_guards + shard.lost_guards, ..sum }
        })
    }
}

impl KeyCounts {
    pub(crate) fn ops(&self, kind: KeyOpKind, outcome: KeyOutcome) -> u64 {
        self.ops[kind as usize][outcome as usize]
    }
}

/// The counters of a shard.
#[derive(Debug, Default)]
pub(crate) struct KeyCounters(Cell<KeyCounts>);

impl KeyCounters {
    /// Counts operations with their outcomes, and the bytes of their values in the request and in the response.
    pub(crate) fn count(&self, ops: impl Iterator<Item = (KeyOpKind, KeyOutcome)>, bytes: [u64; 2]) {
        let mut counts = self.0.get();
        for (kind, outcome) in ops {
            counts.ops[kind as usize][outcome as usize] += 1;
        }
        for (total, bytes) in counts.bytes.iter_mut().zip(bytes) {
            *total += bytes;
        }
        self.0.set(counts);
    }

    /// Counts operations on locks with their outcomes.
    pub(crate) fn count_locks(&self, ops: impl Iterator<Item = (LockOpKind, KeyOutcome)>) {
        let mut counts = self.0.get();
        for (kind, outcome) in ops {
            counts.locks.ops[kind as usize][outcome as usize] += 1;
        }
        self.0.set(counts);
    }

    pub(crate) fn count_lost_guard(&self) {
        let mut counts = self.0.get();
        counts.locks.lost_guards += 1;
        self.0.set(counts);
    }

    pub(crate) fn counts(&self) -> KeyCounts {
        self.0.get()
    }
}
