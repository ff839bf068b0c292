//! Reserves the node's ports before its listeners open them.

use std::{
    io,
    net::SocketAddr,
    thread,
    time::{Duration, Instant},
};

use queen_runtime::{self as rt, ReservedPort};

/// How long a taken port is tried again, and how often. The requests of an io_uring hold their sockets until the kernel
/// has torn the ring down, which happens after the process is gone.
const PORT_TIMEOUT: Duration = Duration::from_secs(2);
const PORT_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Reserves a port for this process.
pub(super) fn reserve(address: SocketAddr) -> io::Result<ReservedPort> {
    retry_while_taken(|| rt::reserve_port(address))
}

/// If an address is taken, this tries again for a short time: the last process may have been killed a moment ago, and the
/// kernel closes its sockets a little later.
pub(super) fn retry_while_taken<T>(take: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let give_up = Instant::now() + PORT_TIMEOUT;
    loop {
        match take() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < give_up => {
                thread::sleep(PORT_RETRY_INTERVAL);
            }
            outcome => return outcome,
        }
    }
}
