//! A TCP relay in front of a server. It can fall silent, as a machine does that has hung or was cut off.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering},
    },
    thread,
};

pub struct Relay {
    pub port: u16,
    /// The server's port; 0 for none.
    target: Arc<AtomicU16>,
}

impl Relay {
    pub fn to(port: u16) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let relay = Self { port: listener.local_addr().expect("a port").port(), target: Arc::new(port.into()) };
        let target = Arc::clone(&relay.target);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let port = target.load(Ordering::Relaxed);
                let server = (port != 0).then(|| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()).flatten();
                let copy = |stream: &TcpStream| stream.try_clone().expect("a descriptor");
                if let Some(server) = &server {
                    pass_on(copy(server), Some(copy(&client)), port, Arc::clone(&target));
                }
                pass_on(client, server, port, Arc::clone(&target));
            }
        });
        relay
    }

    /// One that takes connections and never answers.
    pub fn silent() -> Self {
        Self::to(0)
    }

    /// Sends new connections to another port, or nowhere for 0. The open ones fall silent without being closed.
    pub fn redirect(&self, port: u16) {
        self.target.store(port, Ordering::Relaxed);
    }
}

fn pass_on(mut from: TcpStream, to: Option<TcpStream>, port: u16, target: Arc<AtomicU16>) {
    thread::spawn(move || {
        let _slower = from.set_nodelay(true);
        let open = || to.as_ref().filter(|_| target.load(Ordering::Relaxed) == port);
        let mut buffer = [0; 16 * 1024];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            let _gone = open().map(|mut to| to.write_all(&buffer[..count]));
        }
        let _gone = open().map(|to| to.shutdown(Shutdown::Both));
    });
}
