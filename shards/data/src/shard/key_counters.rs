//! Counters of the operations on keys and locks.

use std::cell::Cell;

/// Makes [`KeyOpKind`] and the names of the operations.
macro_rules! kinds {
    ($($kind:ident $name:literal,)*) => {
        /// The kind of an operation on keys.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum KeyOpKind {
            $($kind,)*
        }

        impl KeyOpKind {
            pub(crate) const ALL: [Self; [$($name),*].len()] = [$(Self::$kind),*];

            /// Its name in requests, responses and metrics.
            pub(crate) const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

kinds! {
    Get "get",
    GetMany "getMany",
    GetPrefix "getPrefix",
    Put "put",
    PutIfAbsent "putIfAbsent",
    Delete "delete",
    Increment "incr",
    Check "check",
}

/// The kind of an operation on a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockOpKind {
    Acquire,
    Renew,
    Release,
    Get,
}

impl LockOpKind {
    pub(crate) const ALL: [Self; 4] = [Self::Acquire, Self::Renew, Self::Release, Self::Get];

    /// Its name in requests, responses and metrics.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Acquire => "acquire",
            Self::Renew => "renew",
            Self::Release => "release",
            Self::Get => "get",
        }
    }
}

/// What became of an operation on keys or on a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyOutcome {
    /// It was a read, or it had an effect.
    Applied,
    /// It had no effect: the key was not as expected, or another part of the call failed.
    Rejected,
    /// The store did not serve it.
    Failed,
}

impl KeyOutcome {
    pub(crate) const ALL: [Self; 3] = [Self::Applied, Self::Rejected, Self::Failed];

    /// Its name in the metrics.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Rejected => "rejected",
            Self::Failed => "error",
        }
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
