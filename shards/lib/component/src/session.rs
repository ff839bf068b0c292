//! The client's end of a link, without a socket.

use std::mem;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use queen_wire::websocket::{self, Decoder, Opcode};

/// The largest message, in bytes. All Rembus brokers have this limit.
const MESSAGE_BYTES_MAX: usize = 60 << 20;

/// The largest response to the upgrade request, in bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// What a broker has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A frame.
    Frame(&'a [u8]),
    /// The answer to a [ping](Session::ping).
    Pong,
    /// A ping. [`Session::pong`] answers it.
    Ping(&'a [u8]),
    /// The broker ends the link.
    Closed,
}

/// The other side speaks another protocol, or refuses the link.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the broker does not accept a Rembus link: {0}")]
pub struct Refused(pub String);

/// Encodes what goes to a broker, and decodes what comes from it.
#[derive(Debug)]
pub struct Session {
    decoder: Decoder,
    is_open: bool,
    early_pongs: u32,
    /// What has arrived and is incomplete.
    rest: Vec<u8>,
    /// The state of the generator of masks.
    mask: u64,
}

impl Default for Session {
    fn default() -> Self {
        Self {
            decoder: Decoder::new(false, MESSAGE_BYTES_MAX),
            is_open: false,
            early_pongs: 0,
            rest: Vec::new(),
            mask: 1,
        }
    }
}

impl Session {
    /// Appends the request that opens the link. Frames may follow at once. `host` is the broker's host and port.
    pub fn open(&mut self, host: &str, out: &mut Vec<u8>) {
        *self = Self::default();
        let key = STANDARD.encode([b'q'; 16]);
        let head = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13";
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n{head}\r\nSec-WebSocket-Key: {key}\r\n\r\n");
        out.extend_from_slice(request.as_bytes());
    }

    /// Appends a frame.
    pub fn send(&mut self, frame: &[u8], out: &mut Vec<u8>) {
        self.append(Opcode::Binary, frame, out);
    }

    /// Appends a ping. Its answer shows that the broker has read everything before.
    pub fn ping(&mut self, out: &mut Vec<u8>) {
        self.append(Opcode::Ping, &[], out);
    }

    /// Appends the answer to a ping.
    pub fn pong(&mut self, payload: &[u8], out: &mut Vec<u8>) {
        self.append(Opcode::Pong, payload, out);
    }

    fn append(&mut self, opcode: Opcode, payload: &[u8], out: &mut Vec<u8>) {
        self.mask = self.mask.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        websocket::append(out, opcode, payload, Some(((self.mask >> 32) as u32).to_be_bytes()));
    }

    /// Decodes what has arrived, and passes each event to `on`.
    ///
    /// # Errors
    ///
    /// [`Refused`]: the link can no longer be used.
    pub fn receive(&mut self, input: &[u8], on: &mut dyn FnMut(Event<'_>)) -> Result<(), Refused> {
        self.rest.extend_from_slice(input);
        if !self.is_open {
            // The broker of the Python package answers a ping before the request that came first.
            const EARLY_PONG: &[u8] = &[0x8a, 0];
            while self.rest.starts_with(EARLY_PONG) {
                self.rest.drain(..EARLY_PONG.len());
                self.early_pongs += 1;
            }
            const END: &[u8] = b"\r\n\r\n";
            let Some(end) = self.rest.windows(END.len()).position(|window| window == END) else {
                let is_too_long = self.rest.len() > HEAD_BYTES_MAX;
                return if is_too_long { Err(Refused("it does not speak HTTP".into())) } else { Ok(()) };
            };
            if !self.rest.starts_with(b"HTTP/1.1 101 ") {
                let line = self.rest.split(|&byte| byte == b'\r').next().unwrap_or_default();
                return Err(Refused(String::from_utf8_lossy(line).into_owned()));
            }
            self.rest.drain(..end + END.len());
            self.is_open = true;
            (0..mem::take(&mut self.early_pongs)).for_each(|_| on(Event::Pong));
        }
        let mut bytes = mem::take(&mut self.rest);
        let decoded = self.decoder.decode(&mut bytes, &mut |event| match event {
            websocket::Event::Binary(frame) => on(Event::Frame(frame)),
            websocket::Event::Pong => on(Event::Pong),
            websocket::Event::Ping(payload) => on(Event::Ping(payload)),
            // A broker answers CBOR with CBOR, so a text message is an error.
            websocket::Event::Text(_) | websocket::Event::Close(_) => on(Event::Closed),
        });
        let consumed = decoded.map_err(|fault| Refused(format!("it {fault}")))?;
        bytes.drain(..consumed);
        self.rest = bytes;
        Ok(())
    }
}
