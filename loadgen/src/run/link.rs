//! A socket to one broker, with its driver and buffers.

use std::io;

use super::{
    role::Loss,
    socket::{Received, Socket},
};
use crate::driver::{AnswerCount, Driver, Event};

/// An open link.
pub(super) struct Link {
    socket: Socket,
    pub(super) driver: Box<dyn Driver>,
    /// The bytes of an incomplete answer.
    input: Vec<u8>,
    pub(super) out: Vec<u8>,
    /// How many bytes of `out` are written.
    written: usize,
    pub(super) opened_ns: u64,
    /// The driver's handshake is not answered yet.
    pub(super) is_in_handshake: bool,
}

impl Link {
    /// Begins the driver's handshake.
    pub(super) fn new(socket: Socket, mut driver: Box<dyn Driver>, opened_ns: u64) -> Self {
        let mut out = Vec::new();
        let is_in_handshake = driver.handshake(&mut out) == AnswerCount::One;
        Self { socket, driver, input: Vec::new(), out, written: 0, opened_ns, is_in_handshake }
    }

    pub(super) fn read(&mut self, buffer: &mut [u8]) -> Result<Received, Loss> {
        self.socket.read(buffer).map_err(|_| Loss::Disconnected)
    }

    /// Passes on the events that the bytes of a read complete, except the answer to the handshake. Each comes with
    /// whether that answer is still missing.
    pub(super) fn decode(&mut self, read: &[u8], mut on: impl FnMut(Event<'_>, bool)) -> Result<(), Loss> {
        let mut on_event = |event: Event<'_>| match event {
            Event::Answered { .. } if self.is_in_handshake => self.is_in_handshake = false,
            event => on(event, self.is_in_handshake),
        };
        let decoded = if self.input.is_empty() {
            self.driver.decode(read, &mut on_event).map(|taken| self.input.extend_from_slice(&read[taken..]))
        } else {
            self.input.extend_from_slice(read);
            self.driver.decode(&self.input, &mut on_event).map(|taken| drop(self.input.drain(..taken)))
        };
        self.driver.respond(&mut self.out);
        decoded.map_err(|_| if self.driver.is_closed() { Loss::Disconnected } else { Loss::Garbled })
    }

    /// Writes as much of `out` as the socket accepts now.
    pub(super) fn write(&mut self) -> io::Result<()> {
        if self.socket.write(&self.out, &mut self.written)? {
            self.out.clear();
            self.written = 0;
        }
        Ok(())
    }
}
