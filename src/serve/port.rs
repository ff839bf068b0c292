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

/// Reserves a port for this process. If it is taken, this tries again for a short time: the last process may have been
/// killed a moment ago, and the kernel closes its sockets a little later.
pub(super) fn reserve(address: SocketAddr) -> io::Result<ReservedPort> {
    let give_up = Instant::now() + PORT_TIMEOUT;
    loop {
        match rt::reserve_port(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < give_up => {
                thread::sleep(PORT_RETRY_INTERVAL);
            }
            outcome => return outcome,
        }
    }
}
