//! The audit log, to which every protocol writes its administrative requests.

/// The target of the audit log's lines, by which they are also written to a file of their own.
pub const AUDIT_TARGET: &str = "queen::audit";

/// The most bytes of a request that one line shows. The log bounds the number of lines that wait, not their size.
pub const TEXT_BYTES_MAX: usize = 4096;
