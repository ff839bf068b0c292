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
//! No commit waits for the bucket. Only readers of moved bodies do, and they hold up nobody else.
//!
//! ```text
//! mover      its steps, and the lease         pace       how fast bodies move
//! selection  which bodies are due             upload     packs them into an object
//! reaper     frees and deletes objects        recall     brings bodies back
//! ownership  whose the bucket is              check      the operator's commands
//! ```
//!
//! Tiering needs no store feature of its own: `bodiesApart` already keeps out the releases that know no holders. Bodies
//! in rows move too, or a queue with small commits would never leave the disk.

pub(crate) mod check;
pub(super) mod mover;
pub(crate) mod ownership;
mod pace;
mod reaper;
mod recall;
mod selection;
mod upload;
