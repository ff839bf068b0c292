//! What SQLite and PostgreSQL share. Both build on this crate, and neither knows the other or the store role.
//!
//! | part | has |
//! |---|---|
//! | [`job`], [`queries`], [`outcomes`] | what the store role asks of a database, and the way back for the results |
//! | [`bodies`], [`encryption`], [`tier`] | the forms and places of stored bodies |
//! | [`facade`] | the offsets that facades keep in keys |
//! | [`migration`], [`retention`], [`traces`], [`unfinished`] | rules that are the same on both |
//! | [`key_range`], [`limit`], [`options_text`], [`transaction_row`] | the stored forms of some values |
//! | [`disk`], [`random`] | free space, and random numbers |
//!
//! Its log lines have targets below `queen_store`, by which operators filter them.

pub mod bodies;
pub mod disk;
pub mod encryption;
pub mod facade;
pub mod job;
pub mod jumps;
pub mod key_range;
pub mod leases;
pub mod limit;
pub mod migration;
pub mod options_text;
pub mod outcomes;
pub mod pending;
pub mod queries;
pub mod random;
pub mod retention;
pub mod tier;
pub mod traces;
pub mod transaction_row;
pub mod unfinished;

/// A [load of indexes](queen_model::store::Load::Indexes) ends with the row at which its hashes reach this size.
pub const INDEX_PAGE_BYTES: usize = 2 << 20;
