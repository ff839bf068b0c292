//! One end of a WebSocket that sends what it is told to, and the few Rembus frames that the tests need.

use std::{
    io::{self, Read, Write},
    net::TcpStream,
    time::Duration,
};

use queen_wire::websocket::{self, Opcode};

/// A valid request for a link, without its empty line.
pub const UPGRADE: &str = "GET / HTTP/1.1\r\nHost: queen\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                           Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

/// The id of all frames, as an item.
pub const ID: &[u8] = b"\x4812345678";

pub struct Socket(pub TcpStream);

impl Socket {
    pub fn new(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(Duration::from_secs(120))).expect("a socket");
        stream.set_write_timeout(Some(Duration::from_secs(120))).expect("a socket");
        stream.set_nodelay(true).expect("a socket");
        Self(stream)
    }

    /// An anonymous link.
    pub fn open(broker: &queen_testing::Broker) -> Self {
        let mut socket = Self::new(TcpStream::connect(broker.address()).expect("a connection"));
        socket.write(format!("{UPGRADE}\r\n").as_bytes());
        let head = socket.head();
        assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
        socket
    }

    /// Reads the head of a request or a response.
    pub fn head(&mut self) -> String {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.extend(self.read(1).expect("a head"));
        }
        String::from_utf8(head).expect("text")
    }

    pub fn write(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("the other side reads");
    }

    /// Sends a Rembus frame as a client.
    pub fn send(&mut self, frame: &[u8]) {
        self.write(&masked(Opcode::Binary, frame));
    }

    fn read(&mut self, bytes: usize) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; bytes];
        self.0.read_exact(&mut buffer).map(|()| buffer)
    }

    /// The next WebSocket frame: its opcode, its mask if it has one, and its payload.
    pub fn try_frame(&mut self) -> io::Result<(u8, Vec<u8>, Vec<u8>)> {
        let head = self.read(2)?;
        let number = |bytes: Vec<u8>| bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte));
        let length = match head[1] & 0x7f {
            126 => number(self.read(2)?),
            127 => number(self.read(8)?),
            length => length.into(),
        };
        let mask = self.read(if head[1] & 0x80 == 0 { 0 } else { 4 })?;
        let mut payload = self.read(length)?;
        payload.iter_mut().zip(mask.iter().cycle()).for_each(|(byte, mask)| *byte ^= mask);
        Ok((head[0] & 15, mask, payload))
    }

    /// The payload of the next frame of a kind. The link must not be closed before it.
    pub fn next(&mut self, opcode: Opcode) -> Vec<u8> {
        loop {
            let (kind, _, payload) = self.try_frame().expect("a frame");
            if kind == opcode as u8 {
                return payload;
            }
            assert_ne!(kind, Opcode::Close as u8, "{}", String::from_utf8_lossy(&payload));
        }
    }

    /// The code and the reason with which the link is closed.
    pub fn closing(&mut self) -> (u16, String) {
        let payload = self.next(Opcode::Close);
        (u16::from_be_bytes([payload[0], payload[1]]), String::from_utf8(payload[2..].to_vec()).expect("UTF-8"))
    }

    /// Whether the other side ends the connection without another byte, and without a reset.
    pub fn ends(&mut self) -> bool {
        self.0.read(&mut [0]).is_ok_and(|bytes| bytes == 0)
    }

    /// Waits until the broker has read all that was sent.
    pub fn settle(&mut self) {
        self.write(&masked(Opcode::Ping, b"settle"));
        while self.next(Opcode::Pong) != b"settle" {}
    }

    /// Asks for the publications of a topic.
    pub fn subscribe(&mut self, topic: &str) {
        assert_eq!(self.ask(&command("subscribe", topic, &[])), 0);
        assert_eq!(self.ask(&command("reactive", "__config__", &[("status", b"\xf5")])), 0);
    }

    /// Sends a frame, and returns the status of the next response.
    pub fn ask(&mut self, frame: &[u8]) -> u8 {
        self.send(frame);
        loop {
            if let [_, 4, rest @ ..] = &self.next(Opcode::Binary)[..] {
                return rest[ID.len()];
            }
        }
    }
}

/// A frame of a client. Its mask changes nothing, which saves time.
pub fn masked(opcode: Opcode, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    websocket::append(&mut frame, opcode, payload, Some([0; 4]));
    frame
}

/// The head of a CBOR item, from the first byte of its kind.
pub fn head(kind: u8, length: usize) -> Vec<u8> {
    [&[kind | 26][..], &(length as u32).to_be_bytes()].concat()
}

pub fn text(text: &str) -> Vec<u8> {
    [head(0x60, text.len()), text.into()].concat()
}

pub fn bytes(length: usize) -> Vec<u8> {
    [head(0x40, length), vec![7; length]].concat()
}

pub fn call(topic: &str, args: &[u8]) -> Vec<u8> {
    [b"\x85\x02", ID, &text(topic), b"\xf6", args].concat()
}

pub fn publication(topic: &str, args: &[u8]) -> Vec<u8> {
    [b"\x83\x01", &text(topic)[..], args].concat()
}

pub fn identity(name: &str) -> Vec<u8> {
    [b"\x83\x00", ID, &text(name)].concat()
}

/// A command with more members, each of which has an item.
pub fn command(name: &str, topic: &str, members: &[(&str, &[u8])]) -> Vec<u8> {
    let mut frame = [b"\x84\x03", ID, &text(topic), &head(0xa0, 1 + members.len()), &text("cmd"), &text(name)].concat();
    members.iter().for_each(|(name, item)| frame.extend([&text(name), *item].concat()));
    frame
}
