//! The byte stream of a connection, plain TCP or TLS. Both ends use it: the HTTP port for its clients, and a node for
//! the links that it dials to others.

use std::{
    io::{self, ErrorKind, IoSlice, Read, Write},
    net::Shutdown,
    os::fd::OwnedFd,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::UNIX_EPOCH,
};

use queen_auth::Subject;
use queen_runtime::{self as rt, TcpStream};
use rustix::{
    io::Errno,
    net::{RecvFlags, SendFlags},
};
use rustls::{ClientConnection, Connection};

use super::{
    client_trust::CertifiedClient,
    tls::{Enrolment, ServerSession},
};

/// The first byte of a TLS connection: the type of a handshake record.
const HANDSHAKE: u8 = 0x16;

/// What a step of a handshake costs, with its signature. So the helper offers its core after each.
const HANDSHAKE_UNITS: usize = queen_coop::BUDGET_UNITS;

/// A connection's byte stream.
pub enum Stream {
    /// Without encryption.
    Plain(TcpStream),
    /// With TLS.
    Tls(Box<TlsStream>),
}

/// A stream on its way to another executor.
#[derive(Debug)]
pub struct DetachedStream(OwnedFd, Option<Connection>, Option<Arc<CertifiedClient>>);

impl DetachedStream {
    /// Takes it over on this executor.
    ///
    /// # Errors
    /// The executor takes no more descriptors.
    pub fn attach(self) -> io::Result<Stream> {
        let (tcp, session) = (TcpStream::from_fd(self.0)?, self.1);
        Ok(match session {
            None => Stream::Plain(tcp),
            Some(session) => Stream::Tls(Box::new(TlsStream { client: self.2, ..TlsStream::new(tcp, session) })),
        })
    }
}

impl Stream {
    /// The server's end of a TLS connection. A client that does not begin with a handshake receives `plain_response`,
    /// and the connection ends.
    pub fn tls(tcp: TcpStream, session: ServerSession, plain_response: &'static [u8]) -> Self {
        let ServerSession { connection, enrolment } = session;
        Self::Tls(Box::new(TlsStream {
            checked: false,
            plain_response,
            enrolment,
            ..TlsStream::new(tcp, connection.into())
        }))
    }

    /// The client's end of a TLS connection. The handshake takes place with the first reads and writes.
    pub fn tls_client(tcp: TcpStream, session: ClientConnection) -> Self {
        Self::Tls(Box::new(TlsStream::new(tcp, session.into())))
    }

    /// Releases a stream for another executor. No handshake and no write may be under way. What is left can only be dropped.
    pub fn detach(&mut self) -> DetachedStream {
        debug_assert!(!self.is_handshaking());
        match self {
            Self::Plain(tcp) => DetachedStream(tcp.release(), None, None),
            Self::Tls(tls) => DetachedStream(tls.tcp.release(), tls.session.take(), tls.client.take()),
        }
    }

    /// The socket below.
    pub fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(tcp) => tcp,
            Self::Tls(tls) => &tls.tcp,
        }
    }

    /// The holder of the client's certificate, if it has shown one and that is verified. Each call parses it.
    pub fn client_certificate(&self) -> Option<Subject> {
        let Self::Tls(tls) = self else { return None };
        let Some(Connection::Server(session)) = &tls.session else { return None };
        let chain = session.peer_certificates().filter(|_| !session.is_handshaking())?;
        // The certificate of a resumed session is not verified again.
        let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        Subject::of_certificate(chain.first()?).filter(|subject| now_s < subject.expires_s)
    }

    /// Whether the TLS handshake is not complete. Until then the client cannot be sent a response.
    pub fn is_handshaking(&self) -> bool {
        match self {
            Self::Plain(_) => false,
            Self::Tls(tls) => tls.is_handshaking(),
        }
    }

    /// Completes the TLS handshake, if there is one.
    pub fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(_) => Poll::Ready(Ok(())),
            Self::Tls(tls) => tls.poll_handshake(cx),
        }
    }

    /// The name that the client has dialled by TLS, in lower case. It is known once the client has sent something.
    pub(crate) fn server_name(&self) -> Option<&str> {
        let Self::Tls(tls) = self else { return None };
        let Some(Connection::Server(session)) = &tls.session else { return None };
        session.server_name()
    }

    /// Reads what has arrived into `buffer` and returns its length. 0 means that the client sends no more.
    pub fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Plain(tcp) => tcp.poll_read(cx, buffer),
            Self::Tls(tls) => tls.poll_read(cx, buffer),
        }
    }

    /// Writes some of `bytes` and returns how many of them the socket took. After `Pending`, call it again with the
    /// same bytes: TLS may have sent some of them already.
    pub fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Plain(tcp) => tcp.poll_write(cx, bytes),
            Self::Tls(tls) => tls.poll_write(cx, &[IoSlice::new(bytes)]),
        }
    }

    /// The same for bytes in several slices.
    pub fn poll_write_vectored(&mut self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        match self {
            Self::Plain(tcp) => tcp.poll_write_vectored(cx, slices),
            Self::Tls(tls) => tls.poll_write(cx, slices),
        }
    }

    /// Reads what the kernel has at this moment, without waiting for more. `None` if it has nothing.
    pub fn read_now(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        match self {
            Self::Plain(tcp) => receive_now(tcp, buffer),
            Self::Tls(tls) => tls.read_now(buffer),
        }
    }

    /// Reads like [`poll_read`](Self::poll_read), but does not decrypt. The bytes are only good for being discarded.
    pub fn poll_read_raw(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Plain(tcp) => tcp.poll_read(cx, buffer),
            Self::Tls(tls) => tls.tcp.poll_read(cx, buffer),
        }
    }

    /// Whether TLS has decrypted something that is not read yet.
    pub(crate) fn has_plaintext(&self) -> bool {
        matches!(self, Self::Tls(tls) if tls.session.as_ref().is_some_and(|session| !session.wants_read()))
    }

    /// Whether the kernel may have something to read at this moment.
    pub fn may_read_now(&self) -> bool {
        self.tcp().may_read_now()
    }

    /// Ready once the client has closed its side or the connection has failed, even if there is something left to read.
    pub fn poll_ended(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_revoked(Some(cx)) { Poll::Ready(()) } else { self.tcp().poll_ended(cx) }
    }

    /// Whether the client has closed its side or the connection has failed, as far as the kernel knows at this moment.
    pub fn has_ended_now(&self) -> bool {
        self.is_revoked(None) || self.tcp().has_ended_now()
    }

    fn is_revoked(&self, cx: Option<&Context<'_>>) -> bool {
        matches!(self, Self::Tls(tls) if tls.check_trust(cx).is_err())
    }

    /// Makes the kernel drop the bytes that the client has not read, as soon as the connection is closed.
    pub fn abandon(&self) {
        // This fails only if the connection is gone already.
        let _set_or_gone = self.tcp().reset_on_close();
    }

    /// Tells the client that nothing more will be sent.
    pub fn finish(&mut self) {
        match self {
            Self::Plain(tcp) => end_writes(tcp),
            Self::Tls(tls) => tls.finish(),
        }
    }
}

/// Closes the sending side. It does not matter whether the connection is gone already.
fn end_writes(tcp: &TcpStream) {
    let _closed_or_gone = tcp.shutdown(Shutdown::Write);
}

/// Reads what the kernel has at this moment, even if the executor does not know of it yet.
fn receive_now(tcp: &TcpStream, buffer: &mut [u8]) -> io::Result<Option<usize>> {
    if !tcp.may_read_now() {
        return Ok(None);
    }
    match rustix::net::recv(tcp, buffer, RecvFlags::DONTWAIT) {
        Ok((n, _)) => Ok(Some(n)),
        Err(Errno::AGAIN) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// This broker's end of a TLS connection.
pub struct TlsStream {
    tcp: TcpStream,
    /// `None` while `step` has it, and after the stream was detached.
    session: Option<Connection>,
    step: Option<HandshakeStep>,
    /// Plaintext bytes that the session has accepted from the caller. The records for them are not all sent yet.
    accepted: usize,
    /// Whether the first byte was checked to begin a handshake. On a connection to a server that is not necessary.
    checked: bool,
    /// The response to a client that does not speak TLS.
    plain_response: &'static [u8],
    /// On a port that takes client certificates.
    enrolment: Option<Enrolment>,
    /// Once the client has shown one.
    client: Option<Arc<CertifiedClient>>,
}

/// A step of the server's handshake, on the helper thread: an RSA signature takes a millisecond, and cannot pause.
type HandshakeStep = Pin<Box<dyn Future<Output = (Connection, Result<Option<Arc<CertifiedClient>>, rustls::Error>)>>>;

impl TlsStream {
    fn new(tcp: TcpStream, session: Connection) -> Self {
        Self {
            tcp,
            session: Some(session),
            step: None,
            accepted: 0,
            checked: true,
            plain_response: &[],
            enrolment: None,
            client: None,
        }
    }

    /// Fails once the authority of the client's certificate is removed.
    fn check_trust(&self, cx: Option<&Context<'_>>) -> io::Result<()> {
        let is_revoked = self.client.as_ref().is_some_and(|client| client.is_revoked(cx));
        if is_revoked { Err(ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }

    fn is_handshaking(&self) -> bool {
        self.step.is_some() || self.session.as_ref().is_some_and(|session| session.is_handshaking())
    }

    /// The session, once the helper has returned it, and the socket for it.
    fn poll_session<'s, 'c, 'w>(
        &'s mut self,
        cx: &'c mut Context<'w>,
    ) -> Poll<io::Result<(&'s mut Connection, PolledSocket<'s, 'c, 'w>)>> {
        if let Some(step) = &mut self.step {
            let (session, processed) = ready!(step.as_mut().poll(cx));
            (self.session, self.step) = (Some(session), None);
            self.client = processed.map_err(|error| self.alert(error))?;
        }
        self.check_trust(Some(cx))?;
        let socket =
            PolledSocket { tcp: &mut self.tcp, cx, checked: &mut self.checked, plain_response: self.plain_response };
        Poll::Ready(Ok((self.session.as_mut().expect("no step has it"), socket)))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.poll_session(cx))?;
            if let Some(n) = self.read_plaintext(buffer)? {
                return Poll::Ready(Ok(n));
            }
            // Handshake records have to go out before more is read. What a peer has sent before it left can still be read.
            ready!(self.poll_flush(cx)).or_else(|error| if self.is_handshaking() { Err(error) } else { Ok(()) })?;
            ready!(self.poll_records(cx))?;
        }
    }

    fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_flush(cx))?;
            if !self.is_handshaking() {
                return Poll::Ready(Ok(()));
            }
            if ready!(self.poll_records(cx))? == 0 {
                return Poll::Ready(Err(ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    /// Reads records and processes them. Returns the number of bytes, which is 0 at the end of the stream.
    fn poll_records(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let (session, mut socket) = ready!(self.poll_session(cx))?;
        let records = session.read_tls(&mut socket);
        let is_step = |session: &mut Connection| matches!(session, Connection::Server(_)) && session.is_handshaking();
        if matches!(records, Ok(1..))
            && let Some(mut session) = self.session.take_if(is_step)
        {
            let enrolment = self.enrolment.clone();
            self.step = Some(Box::pin(rt::offload_unsliced(move || {
                queen_coop::spend(HANDSHAKE_UNITS);
                let processed = session.process_new_packets().map(drop);
                let processed = processed.map(|()| enrolment?.enrol(&session));
                (session, processed)
            })));
            return Poll::Ready(records);
        }
        match self.process_records(records) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Poll::Pending,
            processed => Poll::Ready(processed),
        }
    }

    fn read_now(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        self.check_trust(None)?;
        if self.enrolment.is_some() && self.is_handshaking() {
            // Only the helper can enrol the client.
            return Ok(None);
        }
        loop {
            if let Some(n) = self.read_plaintext(buffer)? {
                return Ok(Some(n));
            }
            let Some(session) = &mut self.session else { return Ok(None) };
            let records = session.read_tls(&mut NonblockingSocket(&self.tcp));
            match self.process_records(records) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                processed => processed?,
            };
        }
    }

    /// Takes decrypted bytes out of the session. `None` if it needs more records first.
    fn read_plaintext(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let Some(session) = &mut self.session else { return Ok(None) };
        match session.reader().read(buffer) {
            Ok(n) => Ok(Some(n)),
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock => Ok(None),
                // The client closed the connection without a `close_notify`. HTTP knows where its messages end.
                ErrorKind::UnexpectedEof => Ok(Some(0)),
                _ => Err(error),
            },
        }
    }

    /// Has the session process the records that it has just read.
    fn process_records(&mut self, records: io::Result<usize>) -> io::Result<usize> {
        let bytes = records?;
        let processed = self.session.as_mut().expect("it has just read").process_new_packets();
        processed.map(|_| bytes).map_err(|error| self.alert(error))
    }

    /// Sends the alert that names the error, as far as the socket takes it.
    fn alert(&mut self, error: rustls::Error) -> io::Error {
        self.flush_now();
        io::Error::new(ErrorKind::InvalidData, error)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if self.accepted == 0 {
            self.accepted = ready!(self.poll_session(cx))?.0.writer().write_vectored(slices)?;
        }
        ready!(self.poll_flush(cx))?;
        Poll::Ready(Ok(std::mem::take(&mut self.accepted)))
    }

    /// Sends the records that the session has ready.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (session, mut socket) = ready!(self.poll_session(cx))?;
        while session.wants_write() {
            match session.write_tls(&mut socket) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Poll::Pending,
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Sends what the socket takes at once. For the last records of a connection, which nothing waits for.
    fn flush_now(&mut self) {
        let Some(session) = &mut self.session else { return };
        while session.wants_write() && session.write_tls(&mut NonblockingSocket(&self.tcp)).is_ok() {}
    }

    fn finish(&mut self) {
        self.session.iter_mut().for_each(|session| session.send_close_notify());
        self.flush_now();
        end_writes(&self.tcp);
    }
}

/// The socket as the TLS session reads and writes it. `cx` is woken when it is ready again.
struct PolledSocket<'s, 'c, 'w> {
    tcp: &'s mut TcpStream,
    cx: &'c mut Context<'w>,
    checked: &'s mut bool,
    plain_response: &'static [u8],
}

/// Turns `Pending` into the `WouldBlock` of the standard traits.
fn or_would_block<T>(polled: Poll<io::Result<T>>) -> io::Result<T> {
    match polled {
        Poll::Ready(outcome) => outcome,
        Poll::Pending => Err(ErrorKind::WouldBlock.into()),
    }
}

impl Read for PolledSocket<'_, '_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = or_would_block(self.tcp.poll_read(self.cx, buffer))?;
        if !*self.checked && n > 0 {
            if buffer[0] != HANDSHAKE && (buffer[0].is_ascii_alphabetic() || buffer[0] == b'\r') {
                reject_plaintext(self.tcp, self.plain_response);
                return Err(ErrorKind::InvalidData.into());
            }
            *self.checked = true;
        }
        Ok(n)
    }
}

impl Write for PolledSocket<'_, '_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        or_would_block(self.tcp.poll_write(self.cx, bytes))
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        or_would_block(self.tcp.poll_write_vectored(self.cx, slices))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The socket for a single read or write that does not wait.
struct NonblockingSocket<'s>(&'s TcpStream);

impl Read for NonblockingSocket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        receive_now(self.0, buffer)?.ok_or_else(|| ErrorKind::WouldBlock.into())
    }
}

impl Write for NonblockingSocket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::net::send(self.0, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends the response for a client that does not speak TLS, as far as the socket takes it at once.
fn reject_plaintext(tcp: &TcpStream, response: &[u8]) {
    let _sent_or_gone = NonblockingSocket(tcp).write(response);
    end_writes(tcp);
}
