//! Tiering: old bodies move to a bucket in object storage, and the database stays the index.
//!
//! An object is one more kind of [holder](queen_storage::bodies). It has a row from before its upload until after its deletion, so a
//! crash at any step leaves nothing in the bucket that the index does not know:
//!
//! ```text
//! open ──► upload ──► sealed ──► condemned ──► delete ──► no row
//!   │                 rows name it   ▲      after a delay
//!   └────── unfinished for long ─────┘
//! ```
//!
//! A direct write takes the same steps, with a row that was reserved ahead of time. The commit of its segments seals it.
//! Only direct writes and readers of moved bodies wait for the bucket, and they hold up nobody else.
//!
//! ```text
//! mover         its steps, and the lease       pace     how fast bodies move
//! selection     which bodies are due           upload   packs them into an object
//! reaper        frees and deletes objects      recall   brings bodies back
//! ownership     whose the bucket is            check    the operator's commands
//! reserver      rows for direct writes         counter  counts the objects
//! late_uploads  objects that have come back
//! ```
//!
//! Tiering needs no store feature of its own: `bodiesApart` already keeps out the releases that know no holders. Bodies
//! in rows move too, or a queue with small commits would never leave the disk.

pub(crate) mod check;
mod counter;
mod late_uploads;
pub(super) mod mover;
pub(crate) mod ownership;
mod pace;
mod reaper;
mod recall;
pub(super) mod reserver;
mod selection;
mod upload;
