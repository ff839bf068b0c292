//! A small HTTP load balancer. It follows `/readyz` of its brokers, and sends a request that got a 503 to another broker
//! once.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use crate::common::{Connection, Response, request};

/// How often it asks each broker whether it is ready.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// A running load balancer.
pub struct Balancer {
    /// Where clients connect.
    pub address: SocketAddr,
    backends: Arc<Backends>,
    /// Ends the probes when it is dropped.
    _probing: mpsc::Sender<()>,
}

struct Backends {
    all: Vec<Backend>,
    next: AtomicUsize,
}

struct Backend {
    /// A broker has another one after a restart.
    address: Mutex<SocketAddr>,
    is_ready: AtomicBool,
}

impl Backend {
    fn address(&self) -> SocketAddr {
        *self.address.lock().expect("an address")
    }

    fn probe(&self) {
        let ask = || -> io::Result<Response> {
            let mut connection = Connection::try_open(self.address())?;
            connection.try_send(request("GET", "/readyz", &[], b""))?;
            connection.try_response()
        };
        self.is_ready.store(ask().is_ok_and(|answer| answer.status == 200), Ordering::Relaxed);
    }
}

impl Balancer {
    /// Starts one for brokers at these addresses.
    pub fn start(brokers: impl IntoIterator<Item = SocketAddr>) -> Self {
        let backend = |address| Backend { address: Mutex::new(address), is_ready: AtomicBool::new(false) };
        let backends =
            Arc::new(Backends { all: brokers.into_iter().map(backend).collect(), next: AtomicUsize::new(0) });
        backends.all.iter().for_each(Backend::probe);
        let (probing, ended) = mpsc::channel::<()>();
        let probed = Arc::clone(&backends);
        thread::spawn(move || {
            while ended.recv_timeout(PROBE_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                probed.all.iter().for_each(Backend::probe);
            }
        });
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let served = Arc::clone(&backends);
        // Both threads end with the test process at the latest.
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let backends = Arc::clone(&served);
                thread::spawn(move || backends.serve(client));
            }
        });
        Self { address, backends, _probing: probing }
    }

    /// Sets the new address of a broker that was restarted.
    pub fn set_address(&self, broker: usize, address: SocketAddr) {
        *self.backends.all[broker].address.lock().expect("an address") = address;
    }

    /// Asks every broker now whether it is ready.
    pub fn probe(&self) {
        self.backends.all.iter().for_each(Backend::probe);
    }

    /// Whether it sends requests to this broker.
    pub fn uses(&self, broker: usize) -> bool {
        self.backends.all[broker].is_ready.load(Ordering::Relaxed)
    }
}

impl Backends {
    /// Forwards the requests of a client until it disconnects.
    fn serve(&self, client: TcpStream) {
        let mut input = BufReader::new(client);
        while let Ok(Some(request)) = read_request(&mut input) {
            let answer = match self.forward(&request) {
                Ok(answer) => answer,
                Err(error) => Response { status: 502, headers: Vec::new(), body: error.to_string().into_bytes() },
            };
            if write_response(input.get_mut(), &answer).is_err() {
                return;
            }
        }
    }

    fn forward(&self, request: &[u8]) -> io::Result<Response> {
        let first = self.choose(None).ok_or_else(|| io::Error::other("no broker is ready"))?;
        let answer = ask(first, request)?;
        match self.choose(Some(first)) {
            Some(other) if answer.status == 503 => ask(other, request),
            _ => Ok(answer),
        }
    }

    /// The next broker in turn that is ready, except for one.
    fn choose(&self, except: Option<&Backend>) -> Option<&Backend> {
        let start = self.next.fetch_add(1, Ordering::Relaxed);
        let in_turn = (0..self.all.len()).map(|step| &self.all[(start + step) % self.all.len()]);
        let is_other = |backend: &&Backend| except.is_none_or(|except| !std::ptr::eq(*backend, except));
        in_turn.filter(is_other).find(|backend| backend.is_ready.load(Ordering::Relaxed))
    }
}

fn ask(backend: &Backend, request: &[u8]) -> io::Result<Response> {
    let mut connection = Connection::try_open(backend.address())?;
    connection.try_send(request)?;
    connection.try_response()
}

/// Reads a request with its body. `None` if the client has disconnected.
fn read_request(input: &mut BufReader<TcpStream>) -> io::Result<Option<Vec<u8>>> {
    let (mut request, mut body_bytes) = (Vec::new(), 0);
    loop {
        let start = request.len();
        if input.read_until(b'\n', &mut request)? == 0 {
            return Ok(None);
        }
        let line = String::from_utf8_lossy(&request[start..]);
        if let Some(length) = line.strip_prefix("content-length: ") {
            body_bytes = length.trim().parse().map_err(io::Error::other)?;
        }
        if line == "\r\n" {
            break;
        }
    }
    let head_bytes = request.len();
    request.resize(head_bytes + body_bytes, 0);
    input.read_exact(&mut request[head_bytes..])?;
    Ok(Some(request))
}

fn write_response(client: &mut TcpStream, answer: &Response) -> io::Result<()> {
    let mut bytes =
        format!("HTTP/1.1 {} -\r\ncontent-length: {}\r\n\r\n", answer.status, answer.body.len()).into_bytes();
    bytes.extend_from_slice(&answer.body);
    client.write_all(&bytes)
}
