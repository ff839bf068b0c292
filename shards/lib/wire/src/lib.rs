//! The broker's wire formats as state machines: HTTP/1.1, JSON, the request bodies and queries of the routes, Kafka's
//! messages, and the protocols between brokers. No sockets, no clock, no runtime.
//!
//! The data shard is the caller. It reads bytes into its own buffer, gets the next request from
//! [`http::Decoder::decode`], parses the body with [`body`] or [`durable`] and the query with [`target`], and appends
//! the response with [`response`]. This crate keeps only a connection's progress. Parsed values borrow the input, so a
//! payload is not copied before the engine takes it.
//!
//! ```
//! use queen_wire::http::{Decoded, Decoder, Limits};
//!
//! let mut decoder = Decoder::new();
//! let bytes = b"GET /health HTTP/1.1\r\nhost: localhost\r\n\r\n";
//! match decoder.decode(bytes, &Limits::default()) {
//!     Decoded::Request { request, consumed } => {
//!         assert_eq!(request.path, "/health");
//!         assert_eq!(consumed, bytes.len());
//!     }
//!     other => panic!("{other:?}"),
//! }
//! ```

pub mod binary;
pub mod body;
pub mod durable;
pub mod headers;
pub mod http;
pub mod json;
pub mod kafka;
pub mod mesh;
pub mod name;
pub mod peer;
pub mod pem;
pub mod response;
mod scan;
pub mod target;
pub mod terminal;
pub mod time;
pub mod websocket;
