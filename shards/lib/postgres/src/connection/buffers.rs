//! Closes connections whose buffers have grown large. The client library keeps them at the size of the largest message, and
//! no budget counts them.

use std::cell::Cell;

/// The largest messages of all idle connections of a kind may have this size together.
const KEPT_BYTES_MAX: usize = 12 * 1024 * 1024;
/// A connection that has had none but usual messages stays in any case.
const USUAL_BYTES: usize = 2 * 1024 * 1024;

/// Whether a connection is to be closed, if the others of its kind keep `kept_bytes`.
pub(crate) fn is_too_large(largest_bytes: usize, kept_bytes: usize) -> bool {
    largest_bytes > USUAL_BYTES && kept_bytes + largest_bytes > KEPT_BYTES_MAX
}

/// The sizes of a connection's messages. Below TLS their borders are unknown, so all that goes one way counts as one.
#[derive(Default)]
pub(crate) struct MessageSizes {
    is_reading: Cell<bool>,
    bytes: Cell<usize>,
    largest_bytes: Cell<usize>,
    had_large_one: Cell<bool>,
}

impl MessageSizes {
    pub(crate) fn note(&self, is_reading: bool, bytes: usize) {
        let before = if self.is_reading.replace(is_reading) == is_reading { self.bytes.get() } else { 0 };
        self.bytes.set(before + bytes);
        if before + bytes > USUAL_BYTES {
            self.largest_bytes.update(|largest| largest.max(before + bytes));
            self.had_large_one.set(true);
        }
    }

    /// The size of the largest message, unless there was a large one since the last call: the buffers are needed then.
    pub(crate) fn spare_bytes(&self) -> Option<usize> {
        (!self.had_large_one.take()).then(|| self.largest_bytes.get())
    }
}
