//! A broker's address, and an HTTP connection to it that reads while it writes.

use std::{
    collections::VecDeque,
    future::poll_fn,
    io,
    mem::MaybeUninit,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite},
    net::TcpStream,
    time::Instant,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{
    Config, Error, Result,
    json::append,
    response::Decoder,
    rustls::{ClientConfig, RootCertStore, crypto, pki_types::ServerName},
    silence::Pulse,
    token::Token,
};

/// Well below the 75 s after which a broker closes an idle connection, so that no request meets that close.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// A buffer that has grown beyond this is freed after use.
const KEPT_BYTES_MAX: usize = 256 << 10;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    fn socket(&self) -> SockRef<'_>;
}

impl Stream for TcpStream {
    fn socket(&self) -> SockRef<'_> {
        self.into()
    }
}

impl Stream for TlsStream<TcpStream> {
    fn socket(&self) -> SockRef<'_> {
        self.get_ref().0.into()
    }
}

#[cfg(unix)]
impl Stream for tokio::net::UnixStream {
    fn socket(&self) -> SockRef<'_> {
        self.into()
    }
}

enum Address {
    Tcp {
        host: ServerName<'static>,
        port: u16,
        tls: Option<TlsConnector>,
    },
    #[cfg(unix)]
    Unix(String),
}

/// One URL of a client.
pub(crate) struct Endpoint {
    pub url: String,
    pub pulse: Pulse,
    address: Address,
    token: Arc<Token>,
    /// What a request's head has between the method and the path, and between the path and the token.
    head: [String; 2],
}

impl Endpoint {
    pub fn new(url: &str, config: &Config, token: Arc<Token>) -> Result<Self> {
        let invalid =
            || Error::invalid_input(format!("{url:?} is not http://host:port, https://host:port or unix:///path"));
        let is_plain = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        let (address, authority, prefix) = match url.split_once("://") {
            #[cfg(unix)]
            Some(("unix", path)) if !path.is_empty() => (Address::Unix(path.to_owned()), "localhost", ""),
            _ if url.contains('@') => return Err(Error::invalid_input("a URL cannot have credentials: use a token")),
            Some((scheme @ ("http" | "https"), rest)) if is_plain(rest) && !rest.contains(['?', '#']) => {
                let (authority, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
                    Some((host, port)) => (host, port.parse().map_err(|_| invalid())?),
                    None => (authority, if scheme == "https" { 443 } else { 80 }),
                };
                let host = host.trim_matches(['[', ']']).to_owned().try_into().map_err(|_| invalid())?;
                if scheme == "http" && config.tls.is_some() {
                    return Err(Error::invalid_input(format!("TLS is configured, but {url} is not https")));
                }
                let tls = (scheme == "https").then(|| config.tls.clone().unwrap_or_else(system_trust).into());
                (Address::Tcp { host, port, tls }, authority, prefix.trim_end_matches('/'))
            }
            _ => return Err(invalid()),
        };
        let head = [format!(" {prefix}"), format!(" HTTP/1.1\r\nhost: {authority}\r\n")];
        Ok(Self { url: url.to_owned(), pulse: Pulse::default(), address, token, head })
    }

    pub async fn connect(self: &Arc<Self>) -> io::Result<Connection> {
        let stream: Box<dyn Stream> = match &self.address {
            Address::Tcp { host, port, tls } => {
                let stream = TcpStream::connect((&*host.to_str(), *port)).await?;
                stream.set_nodelay(true)?;
                match tls {
                    Some(tls) => Box::new(tls.connect(host.clone(), stream).await?),
                    None => Box::new(stream),
                }
            }
            #[cfg(unix)]
            Address::Unix(path) => Box::new(tokio::net::UnixStream::connect(path).await?),
        };
        let (endpoint, (decoder, out, token_versions)) = (Arc::clone(self), Default::default());
        Ok(Connection { endpoint, decoder, stream, out, token_versions, written: 0, heard_at: Instant::now() })
    }
}

fn system_trust() -> Arc<ClientConfig> {
    let found = rustls_native_certs::load_native_certs();
    for error in found.errors {
        tracing::warn!(%error, "cannot load trusted certificates");
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    #[allow(deprecated, reason = "newer versions of rustls advise a provider with post-quantum algorithms")]
    let builder = ClientConfig::builder_with_provider(crypto::ring::default_provider().into());
    let builder = builder.with_safe_default_protocol_versions().expect("ring supports them");
    builder.with_root_certificates(roots).with_no_client_auth().into()
}

pub(crate) struct Connection {
    pub endpoint: Arc<Endpoint>,
    pub decoder: Decoder,
    stream: Box<dyn Stream>,
    out: Vec<u8>,
    /// That of each request whose response has not ended.
    token_versions: VecDeque<u64>,
    written: usize,
    heard_at: Instant,
}

impl Connection {
    /// Queues a request, which `poll_input` writes. The route lies below `/api/v1/` unless it begins with a slash.
    pub fn send(&mut self, method: &str, route: &str, body: &[u8]) {
        let [before, after] = &self.endpoint.head;
        for part in [method, before, if route.starts_with('/') { "" } else { "/api/v1/" }, route, after] {
            self.out.extend_from_slice(part.as_bytes());
        }
        self.token_versions.push_back(self.endpoint.token.append_to(&mut self.out));
        append(&mut self.out, "content-length: ", body.len());
        self.out.extend_from_slice(b"\r\n\r\n");
        self.out.extend_from_slice(body);
    }

    /// Whether a connection that awaits no response can take a request.
    pub fn is_reusable(&self, now: Instant) -> bool {
        let idle = now - self.heard_at;
        // Asks the kernel, because a runtime that has not run meanwhile knows of no close.
        let is_open = || {
            let peeked = self.stream.socket().peek(&mut [MaybeUninit::uninit()]);
            peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        };
        let is_clean = self.out.is_empty() && self.decoder.input.is_empty();
        is_clean && !self.is_closing() && (idle < Duration::from_millis(1) || idle < IDLE_MAX && is_open())
    }

    pub fn is_closing(&self) -> bool {
        self.decoder.head.closes || self.decoder.has_ended
    }

    /// Writes what is queued, and waits for more input for the decoder.
    pub fn poll_input(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        // If writing fails, a response may still say why. Otherwise reading fails too.
        let _ = self.poll_write(context);
        let lost =
            |cause: &dyn std::fmt::Display| Error::new("connection_lost", format!("{}: {cause}", self.endpoint.url));
        if self.decoder.has_ended {
            return Poll::Ready(Err(lost(&"the connection was closed")));
        }
        self.decoder.input.reserve(32 << 10);
        let read = ready!(pin!(self.stream.read_buf(&mut self.decoder.input)).poll(context));
        self.decoder.has_ended = read.map_err(|error| lost(&error))? == 0;
        self.heard_at = Instant::now();
        self.endpoint.pulse.note_read();
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.out.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.out[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.written += bytes,
            }
            if self.written > self.out.len() / 2 {
                self.out.drain(..std::mem::take(&mut self.written));
            }
        }
        self.out.shrink_to(KEPT_BYTES_MAX);
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// Decodes up to the end of a response, and returns whether it got there.
    pub fn advance(&mut self) -> Result<bool> {
        let is_complete = self.decoder.advance().map_err(Error::bad_response)?;
        if let Some(options) = self.decoder.head.ignored.take() {
            tracing::warn!(options, "the broker has ignored options");
        }
        Ok(is_complete)
    }

    /// Takes the first bytes of the body.
    pub fn take(&mut self, bytes: usize) -> Bytes {
        let taken = self.decoder.body.split_to(bytes).freeze();
        if bytes > KEPT_BYTES_MAX {
            self.decoder.body = BytesMut::from(&self.decoder.body[..]);
        }
        taken
    }

    /// Takes the body of a complete response, or its error.
    pub fn finish(&mut self) -> Result<Bytes> {
        let body = self.take(self.decoder.body.len());
        let token_version = self.token_versions.pop_front().unwrap_or_default();
        if self.decoder.head.status >= 300 {
            return Err(Error { token_version, ..Error::of_response(&self.decoder.head, &body) });
        }
        self.endpoint.token.note_success();
        Ok(body)
    }

    /// Waits for the whole of the next response.
    pub async fn response(&mut self) -> Result<Bytes> {
        while !self.advance()? {
            poll_fn(|context| self.poll_input(context)).await?;
        }
        self.finish()
    }
}
