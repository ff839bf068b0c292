//! How far a pop has come.

/// How far a pop is with its first look at the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstRead {
    /// It does not know yet whether there are messages for it.
    Pending,
    /// The same, and its wait is over: it is answered as soon as it knows.
    Late,
    /// It has found no messages, or the store is unavailable.
    Done,
}
