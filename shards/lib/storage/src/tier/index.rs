//! What the [queries](crate::queries) of tiering take and return.

use std::ops::Range;

use queen_contracts::tier::ObjectCounts;
use queen_model::id::{PartitionId, QueueId};

use super::{
    TierError,
    names::{ObjectExtent, ObjectId},
};
use crate::bodies::replace::RowVersion;

/// The result of a step of tiering.
pub type Outcome<T> = Result<T, TierError>;

/// How many rows are looked at for a page of bodies.
pub const PAGE_ROWS: u32 = 8192;

/// The most segments that are summed to tell the producers' rate.
pub const RECENT_ROWS: u32 = 16_384;

/// How many objects are counted with one query.
pub const COUNTED_ROWS: u32 = 50_000;

/// For how long a broker is the mover after it has last said so.
pub const LEASE_US: i64 = 15_000_000;

/// What ties a store to its bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketOwner {
    /// The same in all copies of the store.
    pub cluster: String,
    /// Differs in a restored copy, unless that was made block by block.
    pub identity: String,
    /// That of PostgreSQL's server, unless it does not tell. Restores on two new servers may have the same `identity`.
    pub system_identifier: Option<String>,
    /// Differs in every copy that runs beside its original. It may also change with a restart or a failover.
    pub instance: String,
    /// The last tokens, with spaces between them. The newest is last.
    pub tokens: String,
    /// Whether any object is sealed.
    pub has_objects: bool,
}

/// Where an object is between its upload and its deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectState {
    /// It is being uploaded, or is reserved for that. No segment names it.
    Open,
    /// Segments may name it.
    Sealed,
    /// No segment names it, or ever will. Backups may.
    Condemned,
}

impl ObjectState {
    /// Its name in the table `object`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Sealed => "sealed",
            Self::Condemned => "condemned",
        }
    }

    /// The reverse of [`name`](Self::name). An unknown name counts as sealed.
    pub fn named(name: &str) -> Self {
        [Self::Open, Self::Condemned].into_iter().find(|state| state.name() == name).unwrap_or(Self::Sealed)
    }
}

/// The counts of the objects up to a number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The sums so far.
    pub counts: ObjectCounts,
    /// The highest number among them, or 0.
    pub last: i32,
}

impl Tally {
    /// Adds objects in one state: their count, size and live bytes, and their highest number.
    pub fn add(&mut self, state: ObjectState, objects: u64, bytes: u64, live_bytes: u64, last: i32) {
        let counts = &mut self.counts;
        match state {
            ObjectState::Open => counts.open += objects,
            ObjectState::Sealed => {
                counts.objects += objects;
                counts.bytes += bytes;
                counts.live_bytes += live_bytes;
            }
            ObjectState::Condemned => {
                counts.condemned += objects;
                counts.condemned_bytes += bytes;
            }
        }
        self.last = self.last.max(last);
    }

    /// The objects in all states.
    pub fn rows(&self) -> u64 {
        self.counts.open + self.counts.objects + self.counts.condemned
    }

    /// Whether the page that was added to `before` was the last.
    pub fn is_complete_after(&self, before: &Self) -> bool {
        self.rows() - before.rows() < COUNTED_ROWS.into()
    }
}

/// The row of an object in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Object {
    /// What its name is made of.
    pub id: ObjectId,
    /// Whether segments may name it.
    pub state: ObjectState,
    /// Its size.
    pub bytes: u64,
    /// As they were last [measured](crate::queries::MeasureObjects).
    pub live_bytes: u64,
}

/// The body of a segment that has messages above the start of its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    /// The segment's queue.
    pub queue: QueueId,
    /// Its partition.
    pub partition: PartitionId,
    /// Its offsets.
    pub offsets: Range<u64>,
    /// When it was stored.
    pub stamp_us: i64,
    /// The size of the stored body.
    pub bytes: u64,
    /// `None` for a local one.
    pub place: Option<ObjectExtent>,
}

/// The state of the store feature `bodiesApart`. It counts as off until its index is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Apart {
    /// Bodies stay in their rows.
    Off,
    /// Large bodies lie in holders.
    On,
    /// It is being turned off, and bodies return to their rows.
    Leaving,
}

impl Apart {
    /// From the feature's row, if it has one.
    pub fn of(is_leaving: Option<bool>) -> Self {
        is_leaving.map_or(Self::Off, |is_leaving| if is_leaving { Self::Leaving } else { Self::On })
    }
}

/// What the mover has to know of the database before it chooses bodies.
#[derive(Clone, Copy, Debug)]
pub struct Status {
    /// The database's time.
    pub now_us: i64,
    /// Whether bodies may lie outside their rows.
    pub apart: Apart,
    /// The bodies in rows have moved up to this timestamp.
    pub inline_us: i64,
    /// The first timestamp of a segment after that.
    pub next_inline_us: Option<i64>,
}

/// A table or a file that has bodies.
#[derive(Clone, Copy, Debug)]
pub struct Holder {
    /// The number by which segments name it.
    pub number: i64,
    /// Its size.
    pub bytes: u64,
    /// The timestamp of one of its segments.
    pub stamp_us: i64,
}

/// What the database's disk has.
#[derive(Clone, Debug, Default)]
pub struct Local {
    /// What is compared with the limit.
    pub bytes: u64,
    /// Whether that gets less when bodies leave their rows.
    pub counts_inline: bool,
    /// The holder that new bodies go into.
    pub open: Option<Holder>,
    /// At least the oldest ones.
    pub sealed: Vec<Holder>,
}

/// The newest segments.
#[derive(Clone, Copy, Debug)]
pub struct Recent {
    /// Their number.
    pub rows: u64,
    /// The size of those of their bodies that move in time.
    pub bytes: u64,
    /// The timestamp of the oldest.
    pub oldest_us: i64,
}

/// A segment's key.
pub type Key = (PartitionId, u64);

/// Some bodies of a holder.
#[derive(Debug)]
pub struct HolderPage {
    /// Those of this page.
    pub bodies: Vec<Body>,
    /// Where the next page begins, unless this is the last.
    pub next: Option<Key>,
}

/// A body that an object has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packed {
    /// The partition of its segment.
    pub partition: PartitionId,
    /// The row that it was read from.
    pub version: RowVersion,
    /// That row's new `data`.
    pub reference: Vec<u8>,
    /// Its size.
    pub bytes: u32,
}
