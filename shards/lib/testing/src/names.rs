//! Names and ports that no other test uses.

use std::{
    cell::RefCell,
    net::{Ipv4Addr, SocketAddr},
    os::fd::OwnedFd,
    sync::atomic::{AtomicU64, Ordering},
};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};

/// A name that starts with `stem` and that this process has not used before.
pub fn unique(stem: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("{stem}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// A port for a server whose address must be known before it starts, or must outlast a restart. Other servers choose
/// their own.
///
/// The kernel chooses it, and gives it to no other test and no outgoing connection until the calling thread ends: a socket
/// stays bound to it. That socket never listens, so a server with `SO_REUSEADDR` can.
///
/// # Panics
/// If no port is free.
pub fn free_port() -> u16 {
    thread_local!(static HELD: RefCell<Vec<OwnedFd>> = RefCell::default());
    let socket =
        net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).expect("a socket");
    sockopt::set_socket_reuseaddr(&socket, true).expect("SO_REUSEADDR");
    net::bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).expect("a free port");
    let address = SocketAddr::try_from(net::getsockname(&socket).expect("its address")).expect("an IP address");
    HELD.with_borrow_mut(|held| held.push(socket));
    address.port()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_free_port_is_held_but_refuses_connections_until_a_server_listens() {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let other = net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        assert_eq!(net::bind(&other, &address), Err(rustix::io::Errno::ADDRINUSE));
        assert!(TcpStream::connect(address).is_err());
        let _server = TcpListener::bind(address).unwrap();
        TcpStream::connect(address).unwrap();
    }
}
