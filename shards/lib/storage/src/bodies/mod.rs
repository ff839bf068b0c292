//! Bodies that lie outside their rows: what is the same on every database.
//!
//! A body is the `data` of a segment. With the feature `bodiesApart`, a large one may lie in a holder: a file beside
//! SQLite, or a table in PostgreSQL. Its row then has a [`Reference`] as its `data`, the holder's number in `holder`, and
//! the body's size in `bytes`. The store resolves references, so the engine never sees one.
//!
//! A holder's live bytes are the sum of `bytes` over the rows that name it. Its space comes back when no row does.
//! [`rewrite`] says when the survivors of a thin holder are written again.
//!
//! Compaction and a change of key give rows other bodies: see [`replace`].

pub mod claim;
mod reference;
pub mod replace;
pub mod rewrite;

pub use reference::{BODY_APART_FROM_BYTES, Reference, checksum};
