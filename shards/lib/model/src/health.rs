//! Whether a database works.

/// The state of the database, by the last attempt to use it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// It works.
    #[default]
    Connected,
    /// Its disk is full, so pushes fail. Reads and deletions work.
    Full {
        /// Whether there is room left for the positions of consumers.
        pops_work: bool,
    },
    /// It does not work, for this reason.
    Disconnected(Box<str>),
}
