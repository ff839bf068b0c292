//! The audit log, to which every protocol writes its administrative requests.

/// The target of the audit log's lines, by which they are also written to a file of their own.
pub const AUDIT_TARGET: &str = "queen::audit";
