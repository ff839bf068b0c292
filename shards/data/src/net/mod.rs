//! What a connection needs in any protocol: the socket, TLS, timeouts, and the budgets for requests and for unsent
//! responses.
//!
//! This is the lowest layer of the crate. All others use it.

pub(crate) mod budget;
pub(crate) mod listener;
pub(crate) mod requests;
pub(crate) mod semaphore;
pub(crate) mod shared_reads;
pub(crate) mod stream;
pub(crate) mod timeouts;
pub(crate) mod tls;
pub(crate) mod upgrade;
