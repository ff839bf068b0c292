//! Dead letters as clients see them: in a list, and when they are put back into a queue or deleted.

use std::sync::Arc;

use queen_ids::TenantId;

use crate::{clearance::Clearance, id::Uuid, row::DeadLetter, timer::DEAD_OFFSET};

/// A dead letter, and where its message was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LetterRow {
    /// The letter.
    pub letter: DeadLetter,
    /// When the message was dead-lettered.
    pub failed_us: i64,
    /// The queue's name.
    pub queue: Arc<str>,
    /// The partition's name.
    pub partition: Arc<str>,
    /// The partition's number.
    pub number: u64,
}

/// A page of a tenant's dead letters, the newest failure first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LetterList {
    /// The tenant.
    pub tenant: TenantId,
    /// Only letters of this queue, if given.
    pub queue: Option<Arc<str>>,
    /// Only letters of this group, if given.
    pub group: Option<Arc<str>>,
    /// Only letters after this one: `failed_us` and id of the last one of the page before.
    pub after: Option<(i64, Uuid)>,
    /// Number of letters to leave out at the beginning.
    pub skip: u32,
    /// Maximum number of letters.
    pub limit: u32,
    /// Maximum size of their records in bytes. The first letter is returned whatever its size.
    pub max_bytes: u32,
    /// Only letters of queues with Read.
    pub clearance: Clearance,
}

/// Dead letters of a queue, to be put back or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LetterSelection {
    /// The tenant.
    pub tenant: TenantId,
    /// The queue.
    pub queue: Arc<str>,
    /// Only letters of this partition, if given.
    pub partition: Option<Arc<str>>,
    /// Only letters of this group, if given.
    pub group: Option<Arc<str>>,
    /// Only letters with these ids, if given.
    pub ids: Option<Vec<Uuid>>,
    /// Only letters after this place.
    pub after: LetterPlace,
    /// Only letters that were dead at this time of the store. `None` means now.
    pub until_us: Option<i64>,
}

/// The place of a dead letter among those of its queue. Within a partition, letters are in the order of their messages.
/// The default is before all letters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LetterPlace {
    /// The partition's number.
    pub number: u64,
    /// The message's offset.
    pub offset: u64,
    /// The letter's id.
    pub id: Uuid,
}

impl LetterPlace {
    /// Whether two letters are of the same message, which two groups gave up. Those of timers all have the same offset.
    #[must_use]
    pub fn is_of_same_message(self, other: Self) -> bool {
        (self.number, self.offset) == (other.number, other.offset) && self.offset != DEAD_OFFSET
    }
}

impl LetterRow {
    /// Its place.
    #[must_use]
    pub fn place(&self) -> LetterPlace {
        LetterPlace { number: self.number, offset: self.letter.offset, id: self.letter.id }
    }
}

/// A page of dead letters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LetterPage {
    /// The letters.
    pub rows: Vec<LetterRow>,
    /// Whether there are more.
    pub more: bool,
    /// The store's time, in microseconds since 1970. 0 if there are no letters.
    pub now_us: i64,
}
