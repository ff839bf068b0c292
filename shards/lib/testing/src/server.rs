//! An HTTP server, to stand in for a broker in tests of clients.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    thread,
};

/// A request.
#[derive(Debug)]
pub struct Request {
    /// Its path and query.
    pub target: String,
    /// Its body.
    pub body: String,
}

/// Starts a server and returns its address. It runs until this process ends.
///
/// `answer` returns the status and the body of a response in JSON, or `None` to close the connection instead. Each
/// connection has a thread of its own, so `answer` may block.
pub fn serve(answer: impl Fn(&Request) -> Option<(u16, String)> + Send + Sync + 'static) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let address = listener.local_addr().expect("its address");
    let answer = Arc::new(answer);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let answer = Arc::clone(&answer);
            // An error means that the client has closed the connection.
            thread::spawn(move || serve_connection(stream, &*answer));
        }
    });
    address
}

fn serve_connection(stream: TcpStream, answer: &dyn Fn(&Request) -> Option<(u16, String)>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut output = stream.try_clone()?;
    let mut input = BufReader::new(stream);
    while let Some(request) = read(&mut input)? {
        let Some((status, body)) = answer(&request) else { return Ok(()) };
        let head = format!("HTTP/1.1 {status} OK\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        output.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    }
    Ok(())
}

/// Reads the next request, or returns `None` if the client has closed the connection.
fn read(input: &mut impl BufRead) -> io::Result<Option<Request>> {
    let mut line = String::new();
    if input.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let target = line.split(' ').nth(1).unwrap_or_default().to_owned();
    let mut length = 0;
    loop {
        line.clear();
        input.read_line(&mut line)?;
        let Some((name, value)) = line.split_once(':') else { break };
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }
    }
    let mut body = vec![0; length];
    input.read_exact(&mut body)?;
    Ok(Some(Request { target, body: String::from_utf8(body).map_err(io::Error::other)? }))
}
