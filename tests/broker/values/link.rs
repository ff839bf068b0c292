//! A Rembus link that sends chosen messages, in CBOR or in JSON.

use std::{
    collections::VecDeque,
    io::{Read, Write},
    net::TcpStream,
};

use queen_rembus::frame::{self, Frame, FrameId, Status};
use queen_testing::{TIMEOUT, values::Value};
use queen_wire::websocket::{self, Decoder, Event, Opcode};

use crate::common::Broker;

pub const ID: FrameId = FrameId([7, 0, 0, 0, 0, 0, 0, 0]);

/// What a broker has sent.
#[derive(Debug, PartialEq)]
pub enum Message {
    Cbor(Vec<u8>),
    Json(String),
    Closed,
}

pub struct Link {
    stream: TcpStream,
    decoder: Decoder,
    input: Vec<u8>,
    messages: VecDeque<Message>,
}

impl Link {
    pub fn open(broker: &Broker) -> Self {
        let mut stream = TcpStream::connect(broker.address()).expect("a connection");
        stream.set_nodelay(true).expect("a socket");
        stream.set_read_timeout(Some(6 * TIMEOUT)).expect("a socket");
        let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13";
        let request =
            format!("GET / HTTP/1.1\r\nHost: h\r\n{upgrade}\r\nSec-WebSocket-Key: cXFxcXFxcXFxcXFxcXFxcQ==\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("a request");
        let (mut head, mut byte) = (Vec::new(), [0]);
        while !head.ends_with(b"\r\n\r\n") {
            stream.read_exact(&mut byte).expect("a response");
            head.extend(byte);
        }
        assert!(head.starts_with(b"HTTP/1.1 101 "), "{}", String::from_utf8_lossy(&head));
        Self { stream, decoder: Decoder::new(false, 60 << 20), input: Vec::new(), messages: VecDeque::new() }
    }

    /// A link with a name.
    pub fn named(broker: &Broker, name: &str) -> Self {
        let mut link = Self::open(broker);
        link.ask(&frame::identity(ID, name, None));
        link
    }

    /// Gets a topic's publications from now on, and with `missed` from a place of its own.
    pub fn subscribe(mut self, topic: &str, missed: bool) -> Self {
        let from: &[u8] = if missed { b"\xf9\x7c\x00" } else { b"\x00" };
        self.ask(&frame::command(ID, topic, &[("cmd", b"\x69subscribe"), ("msg_from", from)]));
        self.ask(&frame::command(ID, "__config__", &[("cmd", b"\x68reactive"), ("status", b"\xf5")]));
        self
    }

    /// Has the broker write JSON from now on.
    pub fn in_json(mut self) -> Self {
        self.send_json(r#"{"id":7,"method":"version","params":[]}"#);
        self.next_json().member("result");
        self
    }

    /// Sends a frame, and waits for its success.
    pub fn ask(&mut self, message: &[u8]) {
        self.send_cbor(message);
        let response = self.next_cbor();
        assert!(matches!(Frame::read(&response), Ok(Frame::Response { status: Status::OK, .. })), "{response:x?}");
    }

    pub fn send_cbor(&mut self, message: &[u8]) {
        self.send(Opcode::Binary, message);
    }

    pub fn send_json(&mut self, text: &str) {
        self.send(Opcode::Text, text.as_bytes());
    }

    fn send(&mut self, opcode: Opcode, payload: &[u8]) {
        let mut out = Vec::new();
        websocket::append(&mut out, opcode, payload, Some([1, 2, 3, 4]));
        self.stream.write_all(&out).expect("the link is open");
    }

    /// The next frame but commands, with which a broker tells what others have.
    pub fn next_cbor(&mut self) -> Vec<u8> {
        loop {
            match self.next_message() {
                Message::Cbor(message) if matches!(Frame::read(&message), Ok(Frame::Command { .. })) => {}
                Message::Cbor(message) => return message,
                other => panic!("no CBOR: {other:?}"),
            }
        }
    }

    pub fn next_json(&mut self) -> Value {
        match self.next_message() {
            Message::Json(text) => Value::from_json(&text),
            other => panic!("no JSON: {other:?}"),
        }
    }

    /// The arguments of the next publication in CBOR, which is acked if it has to be.
    pub fn next_args(&mut self) -> Vec<u8> {
        let message = self.next_cbor();
        let Ok(Frame::Publication(publication)) = Frame::read(&message) else { panic!("no publication: {message:x?}") };
        if let Some(id) = publication.id.filter(|_| publication.flags.is_acked()) {
            self.send_cbor(&frame::ack(id));
        }
        publication.args.to_vec()
    }

    pub fn next_message(&mut self) -> Message {
        let mut buffer = vec![0; 64 << 10];
        loop {
            if let Some(message) = self.messages.pop_front() {
                return message;
            }
            let read = self.stream.read(&mut buffer).expect("a message in time");
            assert!(read > 0, "the link has ended");
            self.input.extend_from_slice(&buffer[..read]);
            let mut pings = Vec::new();
            let decoded = self.decoder.decode(&mut self.input, &mut |event| match event {
                Event::Binary(message) => self.messages.push_back(Message::Cbor(message.to_vec())),
                Event::Text(text) => self.messages.push_back(Message::Json(text.to_owned())),
                Event::Close(_) => self.messages.push_back(Message::Closed),
                Event::Ping(payload) => pings.push(payload.to_vec()),
                Event::Pong => {}
            });
            self.input.drain(..decoded.expect("WebSocket frames"));
            pings.iter().for_each(|payload| self.send(Opcode::Pong, payload));
        }
    }
}
