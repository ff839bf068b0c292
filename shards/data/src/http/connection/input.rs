//! The input of a connection: the request that is being received, and those that the client has pipelined.

use queen_coop as coop;
use queen_listener::net::requests::Reservation;
use queen_runtime as rt;
use queen_wire::http::{Decoder, Limits, Phase, without_blank_lines};

use super::{head::HeadCheck, large::is_ephemeral};
use crate::http::Edge;

/// A connection may hold this much without charging it to the node's budget.
const UNCHARGED_BYTES: usize = 4 * 1024;

/// A buffer with this much unused capacity, beyond what doubling leaves, gives it back.
const SPARE_BYTES_MAX: usize = 64 * 1024;

/// A body is scanned, copied and answered.
const PASSES: usize = 3;

pub(super) struct Input {
    pub(super) decoder: Decoder,
    /// Bytes that were read, but not served yet.
    pub(super) bytes: Vec<u8>,
    /// The memory of `bytes` and of the decoder.
    reservation: Reservation,
    pub(super) head_check: HeadCheck,
    /// A request was refused before its end, so the client may still be sending.
    pub(super) is_cut_off: bool,
    /// The client has sent its last byte.
    pub(super) has_ended: bool,
}

impl Input {
    pub(super) fn new(edge: &Edge) -> Self {
        let (reservation, head_check) = (edge.requests.reservation(), HeadCheck::Due);
        Self {
            decoder: Decoder::new(),
            bytes: Vec::new(),
            reservation,
            head_check,
            is_cut_off: false,
            has_ended: false,
        }
    }

    /// Whether nothing of the next request has arrived.
    pub(super) fn is_between_requests(&self) -> bool {
        self.decoder.phase() == Phase::Idle && self.bytes.is_empty()
    }

    /// Whether what was read ahead is more than empty lines.
    pub(super) fn has_next_request(&self) -> bool {
        !matches!(without_blank_lines(&self.bytes), b"" | b"\r")
    }

    /// Whether it may take more than one poll to serve what is here, with this many more bytes.
    pub(super) fn is_large_with(&self, more_bytes: usize) -> bool {
        let bytes = self.bytes.len() + more_bytes;
        let bytes = match self.decoder.declared_bytes() {
            Some(declared) if declared > bytes => 0,
            Some(declared) => declared,
            None => self.decoder.buffered_bytes() + bytes.min(coop::STEP_BYTES),
        };
        PASSES * bytes.div_ceil(coop::UNIT_BYTES) > rt::budget_units()
    }

    /// The most to read next. The start of another request would not fit the buffer of a large one, which would have to move.
    pub(super) fn wanted_bytes(&self) -> usize {
        let declared =
            self.decoder.declared_bytes().filter(|declared| *declared > self.bytes.len().max(coop::STEP_BYTES));
        declared.map_or(usize::MAX, |declared| declared - self.bytes.len())
    }

    /// What the buffer should grow to before the next read, if moving it takes more than one poll.
    pub(super) fn next_capacity(&self) -> Option<usize> {
        let (bytes, capacity) = (self.bytes.len(), self.bytes.capacity());
        let declared = self.decoder.declared_bytes().filter(|declared| *declared > capacity)?;
        let is_large = bytes > coop::BUDGET_UNITS * coop::UNIT_BYTES;
        (is_large && capacity - bytes < coop::STEP_BYTES).then(|| declared.min(2 * capacity))
    }

    /// Charges a buffer of this capacity. Returns false if the node's budget has no room for it.
    pub(super) fn reserve(&mut self, capacity: usize, limits: &Limits) -> bool {
        self.reservation.try_resize(self.charge(capacity, limits))
    }

    /// Appends bytes that were read. Returns false if the node's budget has no room for them, or for the next piece of
    /// a chunked body.
    pub(super) fn keep(&mut self, bytes: &[u8], limits: &Limits) -> bool {
        self.decoder.forget_request();
        let (needed, mut capacity) = (self.bytes.len() + bytes.len(), self.bytes.capacity());
        if needed > capacity {
            // The head may not be parsed yet.
            let start = if self.has_next_request() { &self.bytes } else { bytes };
            if let Some(target) = without_blank_lines(start).strip_prefix(b"POST ") {
                self.reservation.set_ephemeral(is_ephemeral(target));
            }
            // The buffer grows with what arrives, never by the length that the client declares. That only stops it.
            let declared = self.decoder.declared_bytes().filter(|declared| *declared >= needed);
            capacity = (2 * capacity).min(declared.unwrap_or(needed + SPARE_BYTES_MAX)).max(needed);
        }
        if !self.reserve(capacity, limits) {
            return false;
        }
        self.bytes.reserve_exact(capacity - self.bytes.len());
        self.bytes.extend_from_slice(bytes);
        true
    }

    /// Appends bytes behind a request that has started, whether the budget has room or not.
    pub(super) fn keep_ahead(&mut self, bytes: &[u8], limits: &Limits) {
        self.decoder.forget_request();
        self.bytes.extend_from_slice(bytes);
        self.reservation.resize(self.charge(self.bytes.capacity(), limits));
    }

    /// Removes the first bytes, and frees the memory that is no longer needed. Returns false as [`Input::keep`] does.
    pub(super) fn discard(&mut self, consumed: usize, limits: &Limits) -> bool {
        self.bytes.drain(..consumed);
        if self.bytes.is_empty() || consumed > 0 && self.bytes.capacity() > 2 * self.bytes.len() + SPARE_BYTES_MAX {
            self.bytes = self.bytes.to_vec();
        }
        self.keep(&[], limits)
    }

    /// Frees all memory, because no more requests are served. Returns the bytes that were not served.
    pub(super) fn take_rest(&mut self) -> Vec<u8> {
        self.decoder = Decoder::new();
        self.reservation.resize(0);
        std::mem::take(&mut self.bytes)
    }

    fn charge(&self, capacity: usize, limits: &Limits) -> usize {
        let bytes = capacity + self.decoder.memory_bytes(limits);
        if bytes > UNCHARGED_BYTES { bytes } else { 0 }
    }
}
