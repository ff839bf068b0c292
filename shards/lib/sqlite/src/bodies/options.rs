//! What operators may choose about the files.

/// Settings for the files in which the embedded store keeps large bodies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileOptions {
    /// A file is sealed when the next group of commits would take it beyond this size. Only a single group makes a
    /// larger one.
    pub file_bytes: u64,
    /// A commit's bodies go into a file if they have this size together, not counting those that fit into a page of the
    /// database. Below it, the second sync costs more than it saves.
    pub group_bytes: u64,
    /// Whether the store opens although files are missing. Their segments then count as damaged.
    pub accepts_loss: bool,
    /// Whether the journal may keep 12 MiB of buffers, which make large commits faster.
    pub keeps_buffers: bool,
}

impl FileOptions {
    /// The defaults.
    pub const DEFAULT: Self =
        Self { file_bytes: 64 << 20, group_bytes: 32 << 10, accepts_loss: false, keeps_buffers: true };
}

impl Default for FileOptions {
    fn default() -> Self {
        Self::DEFAULT
    }
}
