//! Tables of bodies. With the feature `bodiesApart`, the bodies of a large commit lie in one of up to 64 tables, which
//! are used in turn and emptied by `TRUNCATE`. Unlike `DELETE` and vacuum, that writes nothing to the WAL for each byte.
//!
//! ```text
//! spare ──► open ──► sealed ──► condemned ──► spare
//!           appends  no appends  no rows       truncated
//! ```
//!
//! The statement that writes a segment reads which table is open, and writes the body there. If none is, the body stays in
//! its row. So nothing depends on what a broker believes about the feature. But a statement may be slow, and write to a
//! table that is not open any more. Whatever needs a table to be unused therefore locks it, and then looks for rows.
//!
//! ```text
//! pack      compresses the bodies of a commit      write     their part of its statement
//! read      resolves references                    rewrite   moves bodies out of a table
//! upkeep    looks after the tables                 plan      what is to be done
//! tables    the statements for that                index     the index on holders
//! replace   gives rows other bodies                claims    which broker compacts a partition
//! direct    uploads bodies to the bucket instead
//! ```

mod claims;
pub(crate) mod direct;
mod index;
pub(crate) mod pack;
mod plan;
pub(crate) mod read;
mod replace;
mod rewrite;
mod tables;
mod upkeep;
pub(crate) mod write;

use std::cell::RefCell;

use queen_model::stored::Packer;

pub(crate) use self::{
    index::{check_rights, is_valid as has_index},
    tables::{SEAL_IF_LEAVING, initialize, replace_open},
    upkeep::Upkeep,
};

/// The maximum number of tables, as in `schema_3_16.sql`.
pub(crate) const TABLES_MAX: i32 = 64;

thread_local! {
    static PACKER: RefCell<Packer> = RefCell::default();
}
