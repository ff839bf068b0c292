//! What has to happen in the runs for their checks to mean anything.

use std::{collections::BTreeMap, iter::Sum};

macro_rules! events {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Event {
            $($(#[$doc])* $name,)*
        }

        const ALL: &[Event] = &[$(Event::$name),*];
    };
}

events! {
    CommitV1,
    CommitV2,
    AbortV1,
    AbortV2,
    /// An end has succeeded that was sent more than once.
    RepeatedEnd,
    /// Another process has committed for a producer that has died.
    CommitByHeir,
    OffsetCommitted,
    /// A producer was refused because its transaction had timed out.
    Timeout,
    /// A producer that was refused got a new epoch.
    Recovery,
    ZombieBatchRefused,
    ZombieCallRefused,
    /// The epochs of a producer id were used up.
    NewProducerId,
    TooManyOpen,
    DuplicateBatch,
    /// A copy of a request has arrived long after the original.
    LateRequest,
    /// Two brokers have worked on calls for one id at once.
    TwoCoordinators,
    /// A call had to start again, because its row had changed.
    RowConflict,
    CrashAfterDecision,
    LostCommit,
    LostOutcome,
    /// A record without a transaction was stored behind those of an open one.
    PlainBehindOpen,
    /// A transaction was committed behind the records of an open one.
    Interleaved,
    /// Messages were removed right up to an open transaction.
    RetentionHeldUp,
    CacheMiss,
    /// A reader of committed records has got all that precedes an open transaction.
    ReaderHeldUp,
    ConsumePassedAborted,
    FetchPassedAborted,
    PopPassedAborted,
    UncommittedRead,
    DeadLetter,
    /// A transaction was open when its producer and perhaps its broker went away for good.
    LeftOpen,
}

/// How often each event has happened.
#[derive(Debug, Default)]
pub struct Events(BTreeMap<Event, u64>);

impl Events {
    pub fn note(&mut self, event: Event) {
        *self.0.entry(event).or_default() += 1;
    }

    pub fn note_if(&mut self, has_happened: bool, event: Event) {
        if has_happened {
            self.note(event);
        }
    }

    pub fn missing(&self) -> Vec<Event> {
        ALL.iter().copied().filter(|event| !self.0.contains_key(event)).collect()
    }
}

impl Sum for Events {
    fn sum<I: Iterator<Item = Self>>(runs: I) -> Self {
        let mut sum = Self::default();
        for (event, count) in runs.flat_map(|run| run.0) {
            *sum.0.entry(event).or_default() += count;
        }
        sum
    }
}
