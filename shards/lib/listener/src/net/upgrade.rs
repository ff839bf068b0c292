//! Dials an HTTP port and upgrades the connection to another protocol, or probes a route.

use std::{future::poll_fn, io, sync::Arc};

use queen_runtime::TcpStream;
use rustls::{ClientConfig, ClientConnection, pki_types::ServerName};

use super::stream::Stream;

/// The largest head of the response to the upgrade request.
const HEAD_BYTES_MAX: usize = 4 << 10;

/// Where to dial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    is_tls: bool,
    host: String,
    port: u16,
    /// The name that its certificate has to have, if not `host`.
    certified_name: Option<String>,
}

impl Address {
    /// Parses a URL such as `http://host:port`. `schemes` are those for plain and for encrypted connections. An IPv6
    /// address is in brackets.
    pub fn parse(url: &str, schemes: [&str; 2]) -> Option<Self> {
        let (scheme, authority) = url.split_once("://")?;
        let is_tls = schemes.iter().position(|known| *known == scheme)? == 1;
        let (host, port) = authority.rsplit_once(':')?;
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        Some(Self { is_tls, host: host.to_owned(), port: port.parse().ok()?, certified_name: None })
    }

    /// The same address, whose certificate has to be for this name.
    pub fn certified_as(self, name: &str) -> Self {
        Self { certified_name: Some(name.to_owned()), ..self }
    }

    /// Connects, and sends a request for `/PATH` with these lines in its head. The status of the response has to be 101.
    /// Returns the connection with the bytes that arrived after the response head.
    ///
    /// `tls` verifies the other side, and is needed for an encrypted connection only.
    pub async fn upgrade(
        &self,
        tls: Option<&Arc<ClientConfig>>,
        path: &str,
        lines: &str,
    ) -> io::Result<(Stream, Vec<u8>)> {
        self.upgrade_if(tls, path, lines, |_| Ok(())).await
    }

    /// The same for a protocol that has rules for the response. `check` gets its head.
    pub async fn upgrade_if(
        &self,
        tls: Option<&Arc<ClientConfig>>,
        path: &str,
        lines: &str,
        check: impl FnOnce(&[u8]) -> io::Result<()>,
    ) -> io::Result<(Stream, Vec<u8>)> {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        let lines = format!("Host: {host}:{}\r\nConnection: Upgrade\r\n{lines}", self.port);
        let mut stream = self.get(tls, path, &lines).await?;
        let (head, early) = read_head(&mut stream).await?;
        if !head.starts_with(b"HTTP/1.1 101 ") {
            let line = String::from_utf8_lossy(head.split(|&byte| byte == b'\r').next().unwrap_or_default());
            return Err(io::Error::other(format!("the peer rejected the upgrade with {line:?}")));
        }
        check(&head)?;
        Ok((stream, early))
    }

    /// Whether a broker responds to `path` with 200. Its `QUEEN_ALLOWED_HOSTS` need not have the name that peers use.
    pub async fn probe(&self, tls: Option<&Arc<ClientConfig>>, path: &str) -> io::Result<bool> {
        let mut stream = self.get(tls, path, "Host: localhost\r\nConnection: close\r\n").await?;
        Ok(read_head(&mut stream).await?.0.starts_with(b"HTTP/1.1 200 "))
    }

    /// Connects, and sends a request with these lines in its head.
    async fn get(&self, tls: Option<&Arc<ClientConfig>>, path: &str, lines: &str) -> io::Result<Stream> {
        let tcp = self.connect().await?;
        let mut stream = match (self.is_tls, tls) {
            (false, _) => Stream::Plain(tcp),
            (true, None) => return Err(io::Error::other("encrypted connections are not possible here")),
            (true, Some(tls)) => {
                let name = self.certified_name.as_ref().unwrap_or(&self.host);
                let name = ServerName::try_from(name.clone()).map_err(io::Error::other)?;
                let session = ClientConnection::new(Arc::clone(tls), name).map_err(io::Error::other)?;
                Stream::tls_client(tcp, session)
            }
        };
        let request = format!("GET {path} HTTP/1.1\r\n{lines}\r\n");
        write_all(&mut stream, request.as_bytes()).await?;
        Ok(stream)
    }

    /// Connects without sending anything.
    pub async fn connect(&self) -> io::Result<TcpStream> {
        TcpStream::connect_to(&self.host, self.port).await
    }
}

async fn write_all(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    let mut sent = 0;
    while sent < bytes.len() {
        sent += poll_fn(|cx| stream.poll_write(cx, &bytes[sent..])).await?;
    }
    Ok(())
}

/// Reads the response head. Returns it, and the bytes after it.
async fn read_head(stream: &mut Stream) -> io::Result<(Vec<u8>, Vec<u8>)> {
    const END: &[u8] = b"\r\n\r\n";
    let mut head = Vec::new();
    loop {
        if let Some(at) = head.windows(END.len()).position(|window| window == END) {
            let early = head.split_off(at + END.len());
            return Ok((head, early));
        }
        if head.len() > HEAD_BYTES_MAX {
            return Err(io::Error::other(format!("the response head is larger than {HEAD_BYTES_MAX} bytes")));
        }
        let mut buffer = [0; 1024];
        match poll_fn(|cx| stream.poll_read(cx, &mut buffer)).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => head.extend_from_slice(&buffer[..read]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_scheme_a_host_and_a_port() {
        let parts = |text: &str| {
            let address = Address::parse(text, ["http", "https"])?;
            Some((address.is_tls, address.host, address.port))
        };
        assert_eq!(parts("http://10.0.0.1:6632"), Some((false, "10.0.0.1".to_owned(), 6632)));
        assert_eq!(parts("https://queen-1.internal:443"), Some((true, "queen-1.internal".to_owned(), 443)));
        assert_eq!(parts("http://[fe80::1]:6632"), Some((false, "fe80::1".to_owned(), 6632)));
        for text in ["10.0.0.1:6632", "http://10.0.0.1", "ftp://a:1", "http://a:99999", ""] {
            assert_eq!(parts(text), None, "{text}");
        }
    }
}
