//! Where converted bytes go. A value is converted twice: first into a [`Counter`], to find its size and its errors before
//! any memory is taken, then into a buffer of exactly that size.

use std::io;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use queen_coop as coop;

/// What it takes of the budget to make a few bytes, such as those of a number.
const PUT_WORK_BYTES: usize = 16;

pub(super) trait Sink {
    fn put(&mut self, bytes: &[u8]);

    fn put_base64(&mut self, bytes: &[u8]);

    /// The number of bytes so far.
    fn position(&self) -> usize;

    /// Replaces the byte at a position.
    fn set(&mut self, position: usize, byte: u8);

    /// Takes back everything from a position on.
    fn rewind(&mut self, position: usize);
}

/// Only counts.
#[derive(Debug, Default)]
pub(super) struct Counter(usize);

impl Sink for Counter {
    fn put(&mut self, bytes: &[u8]) {
        coop::spend_bytes(PUT_WORK_BYTES + bytes.len());
        self.0 += bytes.len();
    }

    fn put_base64(&mut self, bytes: &[u8]) {
        self.0 += base64_bytes(bytes);
    }

    fn position(&self) -> usize {
        self.0
    }

    fn set(&mut self, _: usize, _: u8) {}

    fn rewind(&mut self, position: usize) {
        self.0 = position;
    }
}

impl Sink for Vec<u8> {
    fn put(&mut self, bytes: &[u8]) {
        coop::spend_bytes(PUT_WORK_BYTES);
        coop::append(self, bytes);
    }

    fn put_base64(&mut self, bytes: &[u8]) {
        // Steps of a multiple of three bytes need no padding.
        for bytes in bytes.chunks(coop::STEP_BYTES / 4 * 3) {
            coop::spend_bytes(bytes.len());
            let start = self.len();
            self.resize(start + base64_bytes(bytes), 0);
            STANDARD.encode_slice(bytes, &mut self[start..]).expect("resized to the encoded length");
        }
    }

    fn position(&self) -> usize {
        self.len()
    }

    fn set(&mut self, position: usize, byte: u8) {
        self[position] = byte;
    }

    fn rewind(&mut self, position: usize) {
        self.truncate(position);
    }
}

fn base64_bytes(bytes: &[u8]) -> usize {
    bytes.len().div_ceil(3) * 4
}

/// Lets `serde_json` write into a sink.
pub(super) struct Writer<'s, S>(&'s mut S);

impl<S: Sink> io::Write for Writer<'_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.put(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn put_json<S: Sink>(out: &mut S, write: impl FnOnce(Writer<'_, S>) -> serde_json::Result<()>) {
    write(Writer(out)).expect("a sink takes everything");
}
