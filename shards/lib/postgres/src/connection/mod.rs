//! Connections to the primary, and what is known of that server.
//!
//! ```text
//! access    opens connections                dial      one socket and its login
//! search    finds the primary                primary   which server that is
//! watch     checks it all the time           standby   waits for its standby
//! settings  what sessions set                encoding  which names the database can hold
//! tls       encryption, with certificate     session   one connection and its statements
//! socket    the executor's streams           pool      sharing at the connection limit
//! faults    errors, counted and logged       restarts  when cached commits may be lost
//! silence   ends connections that hang       splice    large parameters, without a copy
//! ```

pub(crate) mod access;
pub(crate) mod buffers;
mod certificate;
pub(crate) mod dial;
pub(crate) mod encoding;
pub(crate) mod faults;
pub(crate) mod observations;
pub(crate) mod pool;
pub(crate) mod primary;
mod restarts;
mod search;
pub(crate) mod session;
pub(crate) mod settings;
mod silence;
mod socket;
pub(crate) mod splice;
pub(crate) mod standby;
pub(crate) mod tls;
pub(crate) mod watch;
