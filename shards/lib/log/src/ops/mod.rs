//! The operations in progress and the store's jobs for them: their kinds, what they wait for, and their outcomes.

pub(crate) mod clock;
pub(crate) mod deadlines;
pub(crate) mod feature;
pub(crate) mod jobs;
pub(crate) mod kind;
pub(crate) mod operations;
pub(crate) mod waitlists;
