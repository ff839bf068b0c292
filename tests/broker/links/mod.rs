//! Rembus links byte by byte: the rules of WebSocket, what a link may cost, and what the log says about it.

mod above;
mod budget;
mod frames;
mod handshake;
mod log;
mod memory;
mod roles;
mod socket;
