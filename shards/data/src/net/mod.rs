//! What a connection needs in any protocol: the socket, TLS, and the budget for responses that are not sent yet.
//!
//! This is the lowest layer of the crate. All others use it.

pub(crate) mod budget;
pub(crate) mod listener;
pub(crate) mod stream;
pub(crate) mod tls;
pub(crate) mod upgrade;
