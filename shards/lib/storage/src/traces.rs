//! The rule by which both databases limit the number of traces.

/// One in this many new traces makes the database check whether its tenant has too many. The check reads an index entry
/// for each trace of the tenant.
pub const CHECK_EVERY: i64 = 256;
