//! Rembus links byte by byte: the rules of WebSocket, what a link may cost, and what the log says about it.

#[path = "../common/mod.rs"]
mod common;
mod handshake;
mod log;
mod socket;
