//! The byte stream of a connection, plain or with TLS. Its handshake is over before a role sees it, so no latency has it.

use std::{
    future::poll_fn,
    io::{self, ErrorKind, Read, Write},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    task::{Context, Poll},
    time::Duration,
};

use queen_runtime::{TcpStream, timeout};
use rustix::net::{RecvFlags, SendFlags};
use rustls::ClientConnection;

use crate::plan::{Address, Plan};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// An open connection that never blocks. Its owner polls the descriptor.
pub(super) struct Socket {
    fd: OwnedFd,
    tls: Option<Box<ClientConnection>>,
}

/// The result of a read.
pub(super) struct Received {
    /// How many bytes there were, perhaps none.
    pub(super) bytes: usize,
    /// Whether the next read may have more. Otherwise the descriptor becomes readable again first.
    pub(super) has_more: bool,
}

impl Socket {
    /// Connects to one of the plan's brokers, and does the handshake of TLS if it has that.
    pub(super) async fn connect(plan: &Plan, broker: usize) -> io::Result<Self> {
        let target = &plan.brokers()[broker];
        let mut stream = match &target.address {
            Address::Tcp(address) => TcpStream::connect(*address).await?,
            Address::Unix(path) => return Ok(Self { fd: UnixStream::connect(path)?.into(), tls: None }),
        };
        let Some(tls) = &target.tls else { return Ok(Self { fd: stream.into_fd(), tls: None }) };
        let mut session = Box::new(tls.session()?);
        let handshake = async {
            if plan.driver.greets_before_tls() {
                poll_fn(|cx| pending_if_blocked(skip_greeting(&mut Polled { stream: &mut stream, cx }))).await?;
            }
            poll_fn(|cx| pending_if_blocked(shake_hands(&mut session, &mut Polled { stream: &mut stream, cx }))).await
        };
        timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|| Err(ErrorKind::TimedOut.into()))?;
        Ok(Self { fd: stream.into_fd(), tls: Some(session) })
    }

    /// Reads what has arrived. The end of the stream is an error.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<Received> {
        let mut raw = Raw { fd: self.fd.as_fd(), is_drained: false };
        let Some(session) = &mut self.tls else {
            return match unless_blocked(raw.read(buffer))? {
                Some(0) => Err(ErrorKind::UnexpectedEof.into()),
                bytes => Ok(Received { bytes: bytes.unwrap_or(0), has_more: !raw.is_drained }),
            };
        };
        let mut bytes = 0;
        while bytes < buffer.len() {
            match unless_blocked(session.reader().read(&mut buffer[bytes..])) {
                Ok(Some(more @ 1..)) => bytes += more,
                Ok(None) if raw.is_drained => return Ok(Received { bytes, has_more: false }),
                Ok(None) => {
                    unless_blocked(session.read_tls(&mut raw))?;
                    session.process_new_packets().map_err(io::Error::other)?;
                }
                // The next read reports the end.
                Ok(Some(0)) | Err(_) if bytes > 0 => break,
                Ok(Some(0)) | Err(_) => return Err(ErrorKind::UnexpectedEof.into()),
            }
        }
        Ok(Received { bytes, has_more: true })
    }

    /// Writes `out` from `written` on, and advances that. False if the socket accepts no more bytes now.
    pub(super) fn write(&mut self, out: &[u8], written: &mut usize) -> io::Result<bool> {
        let mut raw = Raw { fd: self.fd.as_fd(), is_drained: false };
        loop {
            let rest = &out[*written..];
            let taken = match &mut self.tls {
                Some(session) if session.wants_write() => session.write_tls(&mut raw).map(|_| 0),
                _ if rest.is_empty() => return Ok(true),
                Some(session) => session.writer().write(rest),
                None => raw.write(rest),
            };
            let Some(taken) = unless_blocked(taken)? else { return Ok(false) };
            *written += taken;
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Reads the line that a NATS server sends first. Nothing follows it until the client has spoken.
pub(super) fn skip_greeting(stream: &mut impl Read) -> io::Result<()> {
    const READS_MAX: usize = 1024;
    let mut chunk = [0; 4096];
    for _ in 0..READS_MAX {
        match BeforeTls(stream).read(&mut chunk)? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            bytes if chunk[..bytes].contains(&b'\n') => return Ok(()),
            _ => {}
        }
    }
    Err(ErrorKind::InvalidData.into())
}

/// Does the handshake of TLS, or goes on with it after `WouldBlock`.
pub(super) fn shake_hands(session: &mut ClientConnection, stream: &mut (impl Read + Write)) -> io::Result<()> {
    while session.is_handshaking() || session.wants_write() {
        session.complete_io(&mut BeforeTls(stream))?;
    }
    Ok(())
}

fn pending_if_blocked(result: io::Result<()>) -> Poll<io::Result<()>> {
    unless_blocked(result).transpose().map_or(Poll::Pending, Poll::Ready)
}

fn unless_blocked<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        result => result.map(Some),
    }
}

/// A stream on which TLS has not begun. A NATS server with too many connections says so there, in plain text. That
/// becomes an error of the kind `ConnectionRefused`.
struct BeforeTls<'a, S>(&'a mut S);

impl<S: Read> Read for BeforeTls<'_, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.0.read(buffer)?;
        let Some(rest) = buffer[..bytes].split(|&byte| byte == b'\n').find_map(|line| line.strip_prefix(b"-ERR '"))
        else {
            return Ok(bytes);
        };
        let reason = rest.split(|&byte| byte == b'\'').next().unwrap_or_default();
        Err(io::Error::new(ErrorKind::ConnectionRefused, reason.escape_ascii().to_string()))
    }
}

impl<S: Write> Write for BeforeTls<'_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A descriptor as rustls wants it.
struct Raw<'a> {
    fd: BorrowedFd<'a>,
    /// A read that does not fill its buffer has emptied the socket.
    is_drained: bool,
}

impl Read for Raw<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.is_drained = true;
        let (bytes, _) = rustix::net::recv(self.fd, &mut *buffer, RecvFlags::DONTWAIT)?;
        self.is_drained = bytes < buffer.len();
        Ok(bytes)
    }
}

impl Write for Raw<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::net::send(self.fd, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A stream of the runtime as rustls wants it. After `WouldBlock`, the task is woken.
struct Polled<'a, 'b> {
    stream: &'a mut TcpStream,
    cx: &'a mut Context<'b>,
}

impl Read for Polled<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        blocked_if_pending(self.stream.poll_read(self.cx, buffer))
    }
}

impl Write for Polled<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        blocked_if_pending(self.stream.poll_write(self.cx, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn blocked_if_pending(poll: Poll<io::Result<usize>>) -> io::Result<usize> {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => Err(ErrorKind::WouldBlock.into()),
    }
}
