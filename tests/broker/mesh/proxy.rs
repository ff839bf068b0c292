//! A proxy between a broker and its peer that forwards, loses, changes or records bytes.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, Shutdown, SocketAddrV4, TcpListener, TcpStream},
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
};

use socket2::{Domain, Socket, Type};

/// Changes bytes on their way to the listener.
pub type Change = Box<dyn Fn(Vec<u8>) -> Vec<u8> + Send + Sync>;

/// What happens to bytes that are sent during an outage, in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// They are lost, and the connections continue without them.
    Lost,
    /// They arrive after the outage, as with TCP if neither end has given up.
    Delayed,
}

/// A running proxy. Its threads run until the test process ends.
pub struct Proxy {
    /// The port on which it accepts connections.
    pub port: u16,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    /// Whether bytes to the listener are lost without an error.
    loses: AtomicBool,
    lost_bytes: AtomicUsize,
    /// The dialers' connections whose first bytes were lost.
    stuck: Mutex<Vec<TcpStream>>,
    /// The number of connections that were dropped silently.
    forgotten: AtomicUsize,
    cut: Mutex<Option<Cut>>,
    restored: Condvar,
    change: Mutex<Option<Change>>,
    /// The bytes sent to the listener, by connection.
    sent: Mutex<Vec<Vec<u8>>>,
}

impl Proxy {
    /// Starts a proxy to this port.
    pub fn to(target: u16) -> Self {
        Self::between(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0), Ipv4Addr::LOCALHOST, target)
    }

    /// Starts a proxy that listens on `listen` and connects to the port `target` from the address `source`.
    pub fn between(listen: SocketAddrV4, source: Ipv4Addr, target: u16) -> Self {
        let listener = TcpListener::bind(listen).expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let state = Arc::new(State::default());
        let of_thread = Arc::clone(&state);
        thread::spawn(move || {
            for dialer in listener.incoming().map_while(Result::ok) {
                let state = Arc::clone(&of_thread);
                thread::spawn(move || {
                    // A connection that is opened during an outage is established after it.
                    state.wait_until_restored();
                    if let Ok(listener) = connect(source, target) {
                        serve(dialer, listener, &state);
                    }
                });
            }
        });
        Self { port, state }
    }

    /// Begins an outage. Neither bytes nor new or closed connections get through in either direction.
    pub fn cut(&self, cut: Cut) {
        *self.state.cut.lock().expect("the cut") = Some(cut);
    }

    /// Ends the outage.
    pub fn restore(&self) {
        *self.state.cut.lock().expect("the cut") = None;
        self.state.restored.notify_all();
    }

    /// Drops all current connections silently, like a firewall that restarts. Nothing passes on them any more, not even
    /// their end. New connections work.
    pub fn forget_connections(&self) {
        self.state.forgotten.store(self.connections(), Ordering::SeqCst);
    }

    /// Whether a connection has been opened since the last call of [`forget_connections`](Self::forget_connections).
    pub fn has_new_connections(&self) -> bool {
        self.connections() > self.state.forgotten.load(Ordering::SeqCst)
    }

    fn connections(&self) -> usize {
        self.state.sent.lock().expect("what was sent").len()
    }

    /// Starts or stops losing the bytes to the listener. Connections that were opened meanwhile are closed, so that their
    /// dialers need not wait for the timeout of a handshake.
    pub fn lose(&self, loses: bool) {
        self.state.loses.store(loses, Ordering::SeqCst);
        for dialer in self.state.stuck.lock().expect("the connections").drain(..) {
            let _closed = dialer.shutdown(Shutdown::Both);
        }
    }

    /// The number of lost bytes to the listener.
    pub fn lost_bytes(&self) -> usize {
        self.state.lost_bytes.load(Ordering::SeqCst)
    }

    /// Applies `change` to all further bytes to the listener.
    pub fn change(&self, change: impl Fn(Vec<u8>) -> Vec<u8> + Send + Sync + 'static) {
        *self.state.change.lock().expect("the change") = Some(Box::new(change));
    }

    /// The bytes sent to the listener, by connection.
    pub fn sent(&self) -> Vec<Vec<u8>> {
        self.state.sent.lock().expect("what was sent").clone()
    }
}

impl State {
    /// Waits for the end of the outage.
    fn wait_until_restored(&self) {
        let cut = self.cut.lock().expect("the cut");
        drop(self.restored.wait_while(cut, |cut| cut.is_some()).expect("the cut"));
    }

    /// Whether bytes get through. With delayed bytes it waits for the end of the outage first.
    fn gets_through(&self) -> bool {
        let cut = *self.cut.lock().expect("the cut");
        match cut {
            None => true,
            Some(Cut::Lost) => false,
            Some(Cut::Delayed) => {
                self.wait_until_restored();
                true
            }
        }
    }
}

fn connect(from: Ipv4Addr, target: u16) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddrV4::new(from, 0).into())?;
    socket.connect(&SocketAddrV4::new(Ipv4Addr::LOCALHOST, target).into())?;
    Ok(socket.into())
}

fn serve(dialer: TcpStream, listener: TcpStream, state: &Arc<State>) {
    let connection = {
        let mut sent = state.sent.lock().expect("what was sent");
        sent.push(Vec::new());
        sent.len() - 1
    };
    if state.loses.load(Ordering::SeqCst) {
        state.stuck.lock().expect("the connections").push(dialer.try_clone().expect("a socket"));
    }
    // Brokers do not delay small writes, so the proxy must not either.
    let _closed = (dialer.set_nodelay(true), listener.set_nodelay(true));
    let (back_from, back_to) = (listener.try_clone().expect("a socket"), dialer.try_clone().expect("a socket"));
    let (there, back) = (Arc::clone(state), Arc::clone(state));
    thread::spawn(move || {
        pass(connection, (dialer, listener), &there, |bytes| {
            if there.loses.load(Ordering::SeqCst) {
                there.lost_bytes.fetch_add(bytes.len(), Ordering::SeqCst);
                return Vec::new();
            }
            let bytes = match &*there.change.lock().expect("the change") {
                Some(change) => change(bytes),
                None => bytes,
            };
            there.sent.lock().expect("what was sent")[connection].extend_from_slice(&bytes);
            bytes
        });
    });
    thread::spawn(move || pass(connection, (back_from, back_to), &back, |bytes| bytes));
}

fn pass(
    connection: usize,
    (mut from, mut to): (TcpStream, TcpStream),
    state: &State,
    through: impl Fn(Vec<u8>) -> Vec<u8>,
) {
    let is_forgotten = || connection < state.forgotten.load(Ordering::SeqCst);
    let mut buffer = [0; 64 << 10];
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        let passes = !is_forgotten() && state.gets_through();
        if passes && to.write_all(&through(buffer[..read].to_vec())).is_err() {
            break;
        }
    }
    if is_forgotten() {
        // The socket stays open, so that the other end does not notice.
        return std::mem::forget(to);
    }
    state.wait_until_restored();
    let _closed = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
