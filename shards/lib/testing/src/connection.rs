//! One TCP connection that sends exactly the bytes a test gives it and reads HTTP/1.1 responses by their
//! `content-length`. For hostile input, waiting pops and the verbs.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use rustix::net::sockopt::set_socket_linger;
use serde_json::Value;

use crate::TIMEOUT;

/// A keep-alive connection to the broker.
pub struct Connection {
    tcp: TcpStream,
    /// Present if the bytes are encrypted.
    session: Option<Box<dyn Session>>,
    /// Bytes read beyond the last response.
    unread: Vec<u8>,
}

/// What encrypts the bytes of a connection.
trait Session: Read + Write + Send + Sync {}

impl<S: Read + Write + Send + Sync> Session for S {}

/// An HTTP response, with its header names in lower case.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// Name and value of each header, in order.
    pub headers: Vec<(String, String)>,
    /// The body, `content-length` bytes long.
    pub body: Vec<u8>,
}

impl Connection {
    /// Connects.
    pub fn open(address: SocketAddr) -> Self {
        Self::try_open(address).expect("the broker accepts connections")
    }

    /// Connects, or returns the error.
    pub fn try_open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self { tcp: stream, session: None, unread: Vec::new() })
    }

    /// Connects to a Unix socket. Reading, writing and their timeouts are those of TCP.
    pub fn open_unix(path: &std::path::Path) -> io::Result<Self> {
        let tcp = TcpStream::from(std::os::fd::OwnedFd::from(std::os::unix::net::UnixStream::connect(path)?));
        tcp.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { tcp, session: None, unread: Vec::new() })
    }

    /// Connects, and encrypts the bytes with the session that `start` makes of the connection, such as one of TLS.
    pub fn open_session<S: Read + Write + Send + Sync + 'static>(
        address: SocketAddr,
        start: impl FnOnce(TcpStream) -> io::Result<S>,
    ) -> io::Result<Self> {
        let mut connection = Self::try_open(address)?;
        connection.session = Some(Box::new(start(connection.tcp.try_clone()?)?));
        Ok(connection)
    }

    /// Sets how long a read or a write may take. At first it is [`TIMEOUT`].
    pub fn set_timeout(&self, timeout: Duration) {
        self.tcp.set_read_timeout(Some(timeout)).expect("a read timeout");
        self.tcp.set_write_timeout(Some(timeout)).expect("a write timeout");
    }

    /// Sends the bytes unchanged.
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.try_send(bytes).expect("the broker reads");
    }

    /// Sends the bytes unchanged, or returns the error if the broker has closed the connection.
    pub fn try_send(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        match &mut self.session {
            Some(session) => session.write_all(bytes.as_ref()),
            None => self.tcp.write_all(bytes.as_ref()),
        }
    }

    /// Reads the next response.
    pub fn response(&mut self) -> Response {
        self.try_response().expect("an answer")
    }

    /// Reads the next response, or returns the error: `UnexpectedEof` if the broker closed the connection.
    pub fn try_response(&mut self) -> io::Result<Response> {
        let mut response = self.try_response_head()?;
        if response.header("transfer-encoding") == Some("chunked") {
            while self.read_chunk(&mut response.body)? > 0 {}
            return Ok(response);
        }
        let length = match response.header("content-length") {
            Some(length) => length.parse().map_err(io::Error::other)?,
            None => 0,
        };
        while self.unread.len() < length {
            self.read_more()?;
        }
        response.body = self.unread.drain(..length).as_slice().to_vec();
        Ok(response)
    }

    /// Appends a chunk to `body`, and returns its length.
    fn read_chunk(&mut self, body: &mut Vec<u8>) -> io::Result<usize> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\r') {
                let length = usize::from_str_radix(&String::from_utf8_lossy(&self.unread[..end]), 16)
                    .map_err(io::Error::other)?;
                if self.unread.len() >= end + length + 4 {
                    body.extend_from_slice(&self.unread.drain(..end + length + 4).as_slice()[end + 2..][..length]);
                    return Ok(length);
                }
            }
            self.read_more()?;
        }
    }

    /// Reads only the head of the next response, as for HEAD, which has no body.
    pub fn response_head(&mut self) -> Response {
        self.try_response_head().expect("the head of an answer")
    }

    fn try_response_head(&mut self) -> io::Result<Response> {
        let end = loop {
            if let Some(end) = self.unread.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                break end;
            }
            self.read_more()?;
        };
        let head: Vec<u8> = self.unread.drain(..end + 4).collect();
        let head = String::from_utf8(head).map_err(io::Error::other)?;
        let mut lines = head.trim_end().split("\r\n");
        let status_line = lines.next().expect("split gives a first piece");
        let status = status_line
            .strip_prefix("HTTP/1.1 ")
            .and_then(|rest| rest.split(' ').next())
            .and_then(|status| status.parse().ok())
            .ok_or_else(|| io::Error::other(format!("a status line, not {status_line:?}")))?;
        let headers = lines
            .map(|line| {
                let (name, value) =
                    line.split_once(": ").ok_or_else(|| io::Error::other(format!("a header line, not {line:?}")))?;
                Ok((name.to_ascii_lowercase(), value.to_owned()))
            })
            .collect::<io::Result<_>>()?;
        Ok(Response { status, headers, body: Vec::new() })
    }

    fn read_more(&mut self) -> io::Result<()> {
        self.read_some(64 * 1024)
    }

    /// Reads at most `most` of the available bytes into the buffer of the next response.
    pub fn read_some(&mut self, most: usize) -> io::Result<()> {
        let mut buffer = vec![0; most];
        let read = match &mut self.session {
            Some(session) => session.read(&mut buffer)?,
            None => self.tcp.read(&mut buffer)?,
        };
        match read {
            0 => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!("closed by the broker after {:?}", String::from_utf8_lossy(&self.unread)),
            )),
            read => {
                self.unread.extend_from_slice(&buffer[..read]);
                Ok(())
            }
        }
    }

    /// Sends a GET request and returns the response.
    pub fn get(&mut self, target: &str) -> Response {
        self.request("GET", target, b"")
    }

    /// Sends a POST request and returns the response.
    pub fn post(&mut self, target: &str, body: impl AsRef<[u8]>) -> Response {
        self.request("POST", target, body.as_ref())
    }

    /// Sends a request with these headers and returns the response.
    pub fn request_with(&mut self, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Response {
        self.send(request(method, target, headers, body));
        self.response()
    }

    /// Sends a request with any method and returns the response.
    pub fn request(&mut self, method: &str, target: &str, body: &[u8]) -> Response {
        self.send(request(method, target, &[], body));
        self.response()
    }

    /// Closes the sending half. Responses can still be read.
    pub fn finish_sending(&self) {
        self.tcp.shutdown(Shutdown::Write).expect("half a close");
    }

    /// Closes with RST, as a client that is killed with unread data does.
    pub fn reset(self) {
        set_socket_linger(&self.tcp, Some(Duration::ZERO)).expect("SO_LINGER");
    }

    /// Whether the broker has closed the connection: true at end of file or reset, false if it sent data.
    pub fn is_closed_by_peer(&mut self) -> bool {
        match self.read_more() {
            Ok(()) => false,
            Err(error) => matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
            ),
        }
    }

    /// Whether the connection stays open and nothing arrives on it within `time`.
    pub fn is_silent_for(&mut self, time: Duration) -> bool {
        assert!(self.unread.is_empty(), "unread: {:?}", String::from_utf8_lossy(&self.unread));
        self.set_timeout(time);
        let read = self.read_more();
        self.set_timeout(TIMEOUT);
        matches!(read, Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut))
    }
}

impl Response {
    /// A header's value.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(have, _)| have == name).map(|(_, value)| value.as_str())
    }

    /// The body as text.
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("a body in UTF-8")
    }

    /// The body as JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("JSON ({error}) in {self:?}"))
    }

    /// The `code` of an error response. Checks the envelope that every error has: a sentence under `error` and a word
    /// under `code`.
    pub fn code(&self) -> String {
        assert!(self.status >= 400, "an error, not {} {}", self.status, self.text());
        assert_eq!(self.header("content-type"), Some("application/json"), "{self:?}");
        let body = self.json();
        let sentence = body["error"].as_str().unwrap_or_default();
        assert!(!sentence.is_empty(), "a sentence under `error` in {body}");
        body["code"].as_str().unwrap_or_else(|| panic!("`code` in {body}")).to_owned()
    }

    /// Status and code of an error response, to compare both at once.
    pub fn failure(&self) -> (u16, String) {
        (self.status, self.code())
    }
}

/// The bytes of a request with the usual headers, the `extra` headers and a body.
pub fn request(method: &str, target: &str, extra: &[(&str, &str)], body: &[u8]) -> Vec<u8> {
    let mut bytes = format!("{method} {target} HTTP/1.1\r\nhost: broker\r\n").into_bytes();
    for (name, value) in extra {
        bytes.extend_from_slice(format!("{name}: {value}\r\n").as_bytes());
    }
    if !body.is_empty() || method == "POST" {
        bytes.extend_from_slice(format!("content-length: {}\r\n", body.len()).as_bytes());
    }
    bytes.extend_from_slice(b"\r\n");
    bytes.extend_from_slice(body);
    bytes
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// A connection that receives these pieces one after the other and is then closed.
    fn receiving(pieces: &'static [&[u8]]) -> Connection {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let connection = Connection::open(listener.local_addr().expect("its address"));
        std::thread::spawn(move || {
            let (mut peer, _) = listener.accept().expect("a client");
            peer.set_nodelay(true).expect("nodelay");
            for piece in pieces {
                peer.write_all(piece).expect("the client reads");
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        connection
    }

    #[test]
    fn responses_are_complete_wherever_their_bytes_are_split() {
        let mut connection = receiving(&[
            b"HTTP/1.1 200 OK\r",
            b"\nContent-Length: 4\r\n\r\n[1",
            b"2]HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n",
        ]);
        assert_eq!(connection.response().json(), serde_json::json!([12]));
        let last = connection.response();
        assert_eq!((last.status, last.header("connection"), last.text()), (204, Some("close"), ""));
    }

    #[test]
    fn a_connection_that_closes_within_a_response_is_an_error() {
        let mut connection = receiving(&[b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\n[12"]);
        let error = connection.try_response().expect_err("an incomplete response");
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }
}
