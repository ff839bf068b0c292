//! The settings of the spool.

/// Where pushes wait while the database cannot take them, and when they do.
#[derive(Clone, Debug, Default)]
pub struct Spool {
    /// `FILE_BUFFER_DIR`
    pub directory: Option<String>,
    /// `QUEEN_SPOOL_MAX_BYTES`
    pub max_bytes: u64,
    /// `QUEEN_SPOOL_ON_MAINTENANCE`
    pub on_maintenance: bool,
    /// `QUEEN_SPOOL_ON_OUTAGE`
    pub on_outage: bool,
}
