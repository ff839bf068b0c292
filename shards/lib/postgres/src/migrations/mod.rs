//! The schema: its versions, and what is checked before a broker uses it.

pub(crate) mod rights;
pub(crate) mod schema;
pub(crate) mod sequences;
