//! Reserves a port for this process before several listeners share it.
//!
//! Listeners share an address through `SO_REUSEPORT`, and the kernel lets any other process of the same user join them.
//! So a second broker would start without an error and take half of the connections. To prevent that, the port is first
//! bound without that flag, which fails while another socket uses it, and held from then on.
//!
//! The socket that holds it is bound and never listens, so it gets no connections. `SO_REUSEPORT` is switched on after
//! the bind, which Linux allows, so that our own listeners may join.
//!
//! Connections of a process that has just ended are in `TIME_WAIT`, and block the port unless `SO_REUSEADDR` is set.
//! But with that flag, two sockets that do not listen may hold the same port. So the first attempt is made without it,
//! and only if that fails, a second one is made with it. The second one still fails while another socket listens.
//! However, two brokers that start at the same moment, within a minute of the end of a third one, may not notice each
//! other.

use std::{io, net::SocketAddr, os::fd::OwnedFd};

use rustix::net::sockopt;

use crate::net::plain_socket;

/// A port that no other process held when it was reserved. Keep it until the listeners are bound.
#[must_use = "dropping it frees the port for others"]
pub struct ReservedPort {
    address: SocketAddr,
    _socket: OwnedFd,
}

impl ReservedPort {
    /// The address to bind the listeners to. If port 0 was asked for, it has the port that the kernel chose.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Reserves the port of `address`; port 0 lets the kernel choose one.
///
/// # Errors
///
/// `EADDRINUSE` when another socket holds it. Otherwise when `socket`, `bind` or `getsockname` fails.
pub fn reserve_port(address: SocketAddr) -> io::Result<ReservedPort> {
    let socket = bind(address, Occupant::Nobody).or_else(|error| match error.kind() {
        io::ErrorKind::AddrInUse => bind(address, Occupant::EndedConnections),
        _ => Err(error),
    })?;
    sockopt::set_socket_reuseport(&socket, true)?;
    let address = rustix::net::getsockname(&socket)?;
    let address = SocketAddr::try_from(address).map_err(io::Error::other)?;
    Ok(ReservedPort { address, _socket: socket })
}

/// Who may still use an address that is bound nevertheless.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occupant {
    Nobody,
    EndedConnections,
}

fn bind(address: SocketAddr, occupant: Occupant) -> io::Result<OwnedFd> {
    let socket = plain_socket(address)?;
    sockopt::set_socket_reuseaddr(&socket, occupant == Occupant::EndedConnections)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket)
}
