//! Sockets: TCP listeners, and streams over TCP and unix-domain sockets.
//!
//! They spend the task's budget. So `Pending` may also mean that it is spent, and a short write need not mean a full socket.

use std::{
    io::{self, IoSlice},
    net::{Shutdown, SocketAddr},
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::net::UnixListener,
    },
    path::Path,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use rustix::{
    io::Errno,
    net::{AddressFamily, SendFlags, SocketAddrUnix, SocketFlags, SocketType, ipproto, sockopt},
};

use crate::{
    backend::{Source, Stream},
    budget::{Direction, TRANSFER_BYTES_MAX, poll_budget, transfer},
};

/// Connections that may wait in the kernel to be accepted. The kernel limits this to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// What it costs to accept a connection and start its task.
const ACCEPT_UNITS: usize = 25;

/// Writing to a peer that is gone is an error, not a signal.
pub(crate) const SEND: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// Accepts connections for one shard. Every shard has one on the same address; the kernel spreads new connections over
/// them (`SO_REUSEPORT`).
pub struct TcpListener(Source, Family);

/// Whether its connections have the options of TCP.
#[derive(Clone, Copy)]
enum Family {
    Internet,
    Unix,
}

impl TcpListener {
    /// Listens on `address`, IPv4 or IPv6. Other listeners of this user may share the address if they were bound in the
    /// same way. See [`reserve_port`](crate::reserve_port) for how to keep other processes off it.
    ///
    /// # Errors
    ///
    /// When `socket`, `setsockopt`, `bind` or `listen` fails.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = reuse_port_socket(address)?;
        rustix::net::bind(&socket, &address)?;
        rustix::net::listen(&socket, BACKLOG)?;
        Ok(Self(Source::new(socket), Family::Internet))
    }

    /// Takes over a Unix socket, which only one shard can listen on. Its connections have no addresses and no options of TCP.
    ///
    /// # Errors
    ///
    /// When `fcntl` fails.
    pub fn of_unix(listener: UnixListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self(Source::new(listener.into()), Family::Unix))
    }

    fn connection(&self, socket: OwnedFd) -> io::Result<TcpStream> {
        if let Family::Internet = self.1 {
            sockopt::set_tcp_nodelay(&socket, true)?;
        }
        TcpStream::from_fd(socket)
    }

    /// Has the kernel note when packets arrive, for [`TcpStream::arrival`] of the connections that it accepts.
    ///
    /// # Errors
    ///
    /// When `setsockopt` fails.
    pub fn stamp_arrivals(&self) -> io::Result<()> {
        let (socket, on): (_, libc::c_int) = (self.0.as_fd().as_raw_fd(), 1);
        let (value, bytes) = ((&raw const on).cast(), size_of_val(&on) as libc::socklen_t);
        // SAFETY: the socket is open, and the value is an integer of the given size that outlives the call.
        let result = unsafe { libc::setsockopt(socket, libc::SOL_SOCKET, libc::SO_TIMESTAMPNS, value, bytes) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// The next connection, with nodelay set.
    ///
    /// # Errors
    ///
    /// When `accept` fails. `EMFILE` and `ENFILE` mean that no descriptor is left: back off before the next call.
    /// `ECONNABORTED` means that the client is gone already.
    pub fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<TcpStream>> {
        ready!(poll_budget(cx));
        let mut accepted = None;
        // An accepted connection does not tell whether more are waiting. So the count is what was wanted, and the next
        // call tries again.
        let accept = |listener: BorrowedFd<'_>| {
            accepted = Some(accept(listener)?);
            Ok(1)
        };
        ready!(self.0.poll_read(cx, 1, accept))?;
        queen_coop::spend(ACCEPT_UNITS);
        Poll::Ready(self.connection(accepted.expect("a connection was accepted")))
    }

    /// [`poll_accept`](Self::poll_accept) as a future.
    ///
    /// # Errors
    ///
    /// See [`poll_accept`](Self::poll_accept).
    pub async fn accept(&self) -> io::Result<TcpStream> {
        std::future::poll_fn(|cx| self.poll_accept(cx)).await
    }

    /// Accepts a connection if the kernel has one ready at this moment.
    ///
    /// # Errors
    ///
    /// See [`poll_accept`](Self::poll_accept).
    pub fn accept_now(&self) -> io::Result<Option<TcpStream>> {
        match accept(self.0.as_fd()) {
            Ok(socket) => self.connection(socket).map(Some),
            Err(Errno::AGAIN) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The address that it listens on.
    ///
    /// # Errors
    ///
    /// When `getsockname` fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        SocketAddr::try_from(rustix::net::getsockname(self.0.as_fd())?).map_err(io::Error::other)
    }
}

impl Drop for TcpListener {
    fn drop(&mut self) {
        // The ring keeps the socket open until its next turn. After the shutdown, the kernel refuses new connections at
        // once.
        if let Some(socket) = self.0.fd() {
            let _refused_or_failed = rustix::net::shutdown(socket, rustix::net::Shutdown::Both);
        }
    }
}

fn accept(listener: BorrowedFd<'_>) -> Result<OwnedFd, Errno> {
    rustix::net::accept_with(listener, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK)
}

/// A non-blocking TCP socket that may share its address with others like it.
pub(crate) fn reuse_port_socket(address: SocketAddr) -> io::Result<OwnedFd> {
    let socket = plain_socket(address)?;
    sockopt::set_socket_reuseport(&socket, true)?;
    // After a crash, connections of the last process in TIME_WAIT must not block the port.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    Ok(socket)
}

/// A non-blocking TCP socket of the address's family.
pub(crate) fn plain_socket(address: SocketAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(rustix::net::socket_with(family, SocketType::STREAM, flags, Some(ipproto::TCP))?)
}

fn read(stream: &mut Stream, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
    let wanted = buffer.len().min(TRANSFER_BYTES_MAX);
    transfer(Direction::Read, cx, |cx| stream.poll_read(cx, &mut buffer[..wanted]))
}

fn write(stream: &mut Stream, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
    transfer(Direction::Write, cx, |cx| stream.poll_write(cx, &bytes[..bytes.len().min(TRANSFER_BYTES_MAX)]))
}

/// A TCP connection, or one that a [Unix socket](TcpListener::of_unix) has accepted. Closed on drop.
///
/// Reads go straight into the caller's buffer. So a connection that waits for bytes holds no buffer, and a shard can
/// read all of its connections into one scratch buffer.
pub struct TcpStream(Stream);

impl TcpStream {
    /// Connects to `address`, with nodelay set.
    ///
    /// # Errors
    ///
    /// When `socket`, `connect` or `setsockopt` fails.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        let stream = Self(Stream::connect(address).await?);
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    /// Takes over a connection that another executor released with [`into_fd`](Self::into_fd).
    ///
    /// # Errors
    ///
    /// When the executor takes no more descriptors.
    pub fn from_fd(fd: OwnedFd) -> io::Result<Self> {
        Ok(Self(Stream::new(fd)))
    }

    /// Releases the connection without closing it, for another executor.
    #[must_use]
    pub fn into_fd(mut self) -> OwnedFd {
        self.0.release()
    }

    /// The same in place. Any further use of this stream panics.
    pub fn release(&mut self) -> OwnedFd {
        self.0.release()
    }

    /// Reads the available bytes into `buffer`; 0 means that the peer has closed its side. While this is pending, the
    /// task is woken as soon as there may be something to read.
    ///
    /// # Errors
    ///
    /// When `recv` fails.
    pub fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        read(&mut self.0, cx, buffer)
    }

    /// [`poll_read`](Self::poll_read) into the spare capacity of `buffer`, which must have some.
    ///
    /// # Errors
    ///
    /// When `recv` fails.
    pub fn poll_append(&mut self, cx: &mut Context<'_>, buffer: &mut Vec<u8>) -> Poll<io::Result<usize>> {
        transfer(Direction::Read, cx, |cx| self.0.poll_append(cx, buffer))
    }

    /// When the bytes of the last read have arrived. That is exact if they may have waited for longer than the threshold of
    /// the [`Timeline`](crate::Timeline), and the listener [has timestamps](TcpListener::stamp_arrivals). Otherwise it is the
    /// executor's last poll before the read. `None` before the first read, and on glommio.
    #[must_use]
    pub fn arrival(&self) -> Option<Instant> {
        self.0.arrival()
    }

    /// Whether a read may find something, including the end of the stream. Checks what the kernel knows at this moment.
    #[must_use]
    pub fn may_read_now(&self) -> bool {
        self.0.may_read_now()
    }

    /// Ready once the peer has closed its side or the connection has failed, even if there is something left to read.
    /// Until then the task may be woken for nothing.
    pub fn poll_ended(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.poll_ended(cx)
    }

    /// Whether the peer has closed its side or the connection has failed, as far as the kernel knows at this moment.
    #[must_use]
    pub fn has_ended_now(&self) -> bool {
        self.0.has_ended_now()
    }

    /// Writes as much of `bytes` as the socket takes. Pending when it takes nothing.
    ///
    /// # Errors
    ///
    /// When `send` fails.
    pub fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        write(&mut self.0, cx, bytes)
    }

    /// [`poll_write`](Self::poll_write) for several slices in one system call.
    ///
    /// # Errors
    ///
    /// When `sendmsg` fails.
    pub fn poll_write_vectored(&mut self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let mut room_bytes = TRANSFER_BYTES_MAX;
        let is_too_much =
            |slice: &IoSlice<'_>| room_bytes.checked_sub(slice.len()).map(|left| room_bytes = left).is_none();
        let cut = slices.iter().position(is_too_much);
        let cut = cut.map(|last| [&slices[..last], &[IoSlice::new(&slices[last][..room_bytes])]].concat());
        transfer(Direction::Write, cx, |cx| self.0.poll_write_vectored(cx, cut.as_deref().unwrap_or(slices)))
    }

    /// Sets whether small writes are sent at once.
    ///
    /// # Errors
    ///
    /// When `setsockopt` fails.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        Ok(sockopt::set_tcp_nodelay(self.as_fd(), nodelay)?)
    }

    /// Makes the kernel probe a peer that has been silent for `idle`, and close the connection when three probes, each
    /// after another `idle`, stay unanswered.
    ///
    /// # Errors
    ///
    /// When `setsockopt` fails.
    pub fn set_keepalive(&self, idle: Duration) -> io::Result<()> {
        const PROBES: u32 = 3;
        sockopt::set_socket_keepalive(self.as_fd(), true)?;
        sockopt::set_tcp_keepidle(self.as_fd(), idle)?;
        sockopt::set_tcp_keepintvl(self.as_fd(), idle)?;
        sockopt::set_tcp_keepcnt(self.as_fd(), PROBES)?;
        // The kernel sends no probes while sent bytes are not acknowledged. So these get the same time.
        self.set_unacknowledged_max(idle * (PROBES + 1))
    }

    /// Makes the kernel close the connection when the peer has not acknowledged sent bytes, or had no room for them,
    /// for this long.
    ///
    /// # Errors
    ///
    /// When `setsockopt` fails.
    pub fn set_unacknowledged_max(&self, time: Duration) -> io::Result<()> {
        let time_ms = u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        Ok(sockopt::set_tcp_user_timeout(self.as_fd(), time_ms)?)
    }

    /// Makes the connection reset when it is closed: bytes that were written and not sent yet are dropped.
    ///
    /// # Errors
    ///
    /// When `setsockopt` fails.
    pub fn reset_on_close(&self) -> io::Result<()> {
        Ok(sockopt::set_socket_linger(self.as_fd(), Some(Duration::ZERO))?)
    }

    /// Closes one or both directions now.
    ///
    /// # Errors
    ///
    /// When `shutdown` fails; `ENOTCONN` means that the peer is gone already.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        let how = match how {
            Shutdown::Read => rustix::net::Shutdown::Read,
            Shutdown::Write => rustix::net::Shutdown::Write,
            Shutdown::Both => rustix::net::Shutdown::Both,
        };
        Ok(rustix::net::shutdown(self.as_fd(), how)?)
    }

    /// This end's address.
    ///
    /// # Errors
    ///
    /// When `getsockname` fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        SocketAddr::try_from(rustix::net::getsockname(self.as_fd())?).map_err(io::Error::other)
    }

    /// Whether the other end has come through loopback or a Unix socket.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.peer_addr().is_ok_and(|peer| peer.ip().is_loopback())
            || sockopt::socket_domain(self.as_fd()) == Ok(AddressFamily::UNIX)
    }

    /// The other end's address.
    ///
    /// # Errors
    ///
    /// When `getpeername` fails.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        let address = rustix::net::getpeername(self.as_fd())?.ok_or(Errno::NOTCONN)?;
        SocketAddr::try_from(address).map_err(io::Error::other)
    }
}

impl Drop for TcpStream {
    fn drop(&mut self) {
        // The ring keeps the socket open until its next turn. The shutdown tells the peer at once. It may fail, if the
        // peer is gone.
        if let Some(socket) = self.0.fd() {
            let _closed_or_gone = rustix::net::shutdown(socket, rustix::net::Shutdown::Both);
        }
    }
}

impl AsFd for TcpStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// A connection to a unix-domain socket. Closed on drop.
pub struct UnixStream(Stream);

impl UnixStream {
    /// Connects to the socket at `path`.
    ///
    /// # Errors
    ///
    /// When `socket` or `connect` fails; `EAGAIN` means that too many connections wait there to be accepted.
    pub fn connect(path: &Path) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
        rustix::net::connect(&socket, &SocketAddrUnix::new(path)?)?;
        Ok(Self(Stream::new(socket)))
    }

    /// Like [`TcpStream::poll_read`].
    ///
    /// # Errors
    ///
    /// When `recv` fails.
    pub fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        read(&mut self.0, cx, buffer)
    }

    /// Like [`TcpStream::poll_write`].
    ///
    /// # Errors
    ///
    /// When `send` fails.
    pub fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        write(&mut self.0, cx, bytes)
    }
}

impl Drop for UnixStream {
    fn drop(&mut self) {
        if let Some(socket) = self.0.fd() {
            let _closed_or_gone = rustix::net::shutdown(socket, rustix::net::Shutdown::Both);
        }
    }
}
