//! A peer that sends exactly what a test tells it to send.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream},
};

use queen_wire::mesh::{Dialer, Framing, Identity, Message, Next, Seal, Secret, append_frame};

use crate::common::TIMEOUT;

/// The label in the handshake of mesh connections.
pub const LABEL: &str = "queen-mesh/1";

/// A connection to a broker's mesh port.
pub struct Peer {
    stream: TcpStream,
    seal: Option<Seal>,
}

impl Peer {
    /// Connects and sends nothing.
    pub fn connect(port: u16) -> Self {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("the broker listens");
        stream.set_nodelay(true).expect("nodelay");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        Self { stream, seal: None }
    }

    /// Connects like a broker without a secret.
    pub fn connect_legacy(port: u16, id: &str) -> Self {
        let mut peer = Self::connect(port);
        peer.send_frame(&Dialer::legacy_handshake(None, id, &[1; 16]));
        peer
    }

    /// Connects and completes the handshake.
    pub fn authenticated(port: u16, secret: &str, id: &str, epoch: u64) -> Self {
        let mut peer = Self::connect(port);
        let (dialer, hello) = dialer(secret, id, epoch);
        peer.send_frame(&hello);
        let (tag, payload) = peer.read().expect("a challenge");
        let step = dialer.step(tag, &payload).expect("the broker's proof");
        peer.send_frame(&step.send);
        peer.seal = step.proven.seals.map(|seals| seals.forward);
        peer
    }

    /// Sends bytes. Ignores errors, since the broker may have closed the connection.
    pub fn send_bytes(&mut self, bytes: &[u8]) {
        let _closed = self.stream.write_all(bytes);
    }

    /// Sends a frame.
    pub fn send_frame(&mut self, (tag, payload): &(u8, Vec<u8>)) {
        let bytes = self.encode_frame(*tag, payload);
        self.send_bytes(&bytes);
    }

    /// The bytes of a frame, as the next one on this connection.
    pub fn encode_frame(&mut self, tag: u8, payload: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        append_frame(&mut out, tag, payload, self.seal.as_mut());
        out
    }

    /// Sends a message.
    pub fn send(&mut self, message: &Message) {
        self.send_frame(&message.render());
    }

    /// Reads the next frame, which must have no seal.
    pub fn read(&mut self) -> io::Result<(u8, Vec<u8>)> {
        read_frame(&mut self.stream)
    }

    /// Fails unless the broker closes the connection.
    pub fn assert_closed(mut self) {
        let mut rest = [0; 4096];
        loop {
            match self.stream.read(&mut rest) {
                Ok(0) => return,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return,
                Err(error) => panic!("the broker did not close the connection: {error}"),
            }
        }
    }
}

/// The dialer's side of a handshake, with its first frame.
pub fn dialer(secret: &str, id: &str, epoch: u64) -> (Dialer, (u8, Vec<u8>)) {
    let secret = Secret::new(secret).expect("a secret");
    let me = Identity { server_id: id.to_owned(), http_addr: "http://0.0.0.0:1".to_owned(), epoch, lacks_users: false };
    Dialer::new(secret, LABEL, &me, "127.0.0.1:1", &[epoch as u8; 16])
}

/// Reads the next frame, which must have no seal.
pub fn read_frame(stream: &mut TcpStream) -> io::Result<(u8, Vec<u8>)> {
    let mut framing = Framing::unauthenticated();
    framing.trust(None);
    let mut bytes = Vec::new();
    loop {
        match framing.next(&bytes).map_err(io::Error::other)? {
            Next::Frame { tag, payload, .. } => return Ok((tag, payload.to_vec())),
            Next::NeedMore { bytes: needed } => {
                let have = bytes.len();
                bytes.resize(needed, 0);
                stream.read_exact(&mut bytes[have..])?;
            }
        }
    }
}
