//! What a connection needs in any protocol: the socket, TLS, timeouts, and the budgets for requests and for unsent
//! responses.

pub mod budget;
mod client_trust;
pub mod listener;
pub mod requests;
pub mod semaphore;
pub mod shared_reads;
pub mod stream;
pub mod tenant;
pub mod timeouts;
pub mod tls;
pub mod upgrade;
