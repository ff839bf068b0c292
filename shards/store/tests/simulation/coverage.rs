//! Counts the states that make a run worth its time, so that the checks cannot pass for lack of them.

use std::collections::BTreeMap;

macro_rules! states {
    ($($state:ident,)*) => {
        /// Something that has happened.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Seen { $($state,)* }

        const ALL: &[Seen] = &[$(Seen::$state,)*];
    };
}

states! {
    // Faults.
    Crash,
    Pause,
    AppliedButFailed,
    BucketWriteAfterItsCaller,
    ColdReadFailed,
    // Compaction.
    ClaimRefused,
    ClaimTakenOver,
    ClaimLostBeforeWrite,
    RowsMerged,
    ValueRemoved,
    TombstoneExpired,
    ColdRowCompacted,
    // Key rotation.
    LeadRefused,
    LeadTakenOver,
    ColdRowRotated,
    LetterRotated,
    TimerRotated,
    KeyRetired,
    PlaintextRetired,
    // Tiering.
    LeaseTakenOver,
    HeldBodyMoved,
    InlineBodyMoved,
    BodyRecalled,
    RowChangedDuringUpload,
    UploadGivenUp,
    DeletionPostponed,
    ObjectDeleted,
    // Direct writes.
    DirectAppend,
    DirectAppendSkipped,
    SealRefused,
    // Any of them.
    RowChangedBeforeWrite,
    HoldersStep,
    ObsoleteStep,
}

/// How often each state was reached.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<Seen, u64>);

impl Coverage {
    pub fn note(&mut self, state: Seen) {
        *self.0.entry(state).or_default() += 1;
    }

    pub fn note_if(&mut self, has_happened: bool, state: Seen) {
        if has_happened {
            self.note(state);
        }
    }

    pub fn count(&self, state: Seen) -> u64 {
        self.0.get(&state).copied().unwrap_or_default()
    }

    pub fn add(&mut self, other: &Self) {
        for (&state, count) in &other.0 {
            *self.0.entry(state).or_default() += count;
        }
    }

    pub fn missing(&self) -> Vec<Seen> {
        ALL.iter().copied().filter(|&state| self.count(state) == 0).collect()
    }
}
